//! A leader has applied an entry's effects once already, to the clone on which it executed the commands. So it
//! adopts that clone, instead of applying them again.

use std::mem;
use std::sync::Arc;

use super::Store;

/// The store after the effects of an entry. It is right only for that entry, after the entries that its
/// execution has seen.
#[derive(Clone, Debug)]
pub(crate) struct Prepared(Arc<Store>);

impl Store {
    /// Runs what makes the effects of an entry. Also returns the outcome, unless it is partly in the journal.
    pub(in crate::kv) fn prepare(&mut self, run: impl FnOnce(&mut Store)) -> Option<Prepared> {
        let recorded = self.journal.count;
        run(self);
        (self.journal.count == recorded).then(|| Prepared(Arc::new(self.clone())))
    }

    /// Takes what was prepared for the present entry. Returns false if its effects must be applied.
    pub(in crate::kv) fn adopt(&mut self) -> bool {
        // Values that have moved since would return to their scattered places.
        let prepared = self.prepared.take().filter(|it| it.0.relocations == self.relocations);
        let Some(Prepared(store)) = prepared else { return false };
        let old = mem::replace(self, Arc::unwrap_or_clone(store));
        // A node also trims its journal between entries.
        let new = mem::replace(&mut self.journal, old.journal);
        (self.journal.gaps, self.journal.compacted) = (new.gaps, new.compacted);
        true
    }
}
