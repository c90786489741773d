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
        let added_before = self.journal.added;
        run(self);
        (self.journal.added == added_before).then(|| Prepared(Arc::new(self.clone())))
    }

    /// Takes what was prepared for the present entry, with its record of changes. Returns false if the entry's
    /// effects must be applied.
    pub(in crate::kv) fn adopt(&mut self) -> bool {
        let Some(Prepared(prepared)) = self.prepared.take() else { return false };
        // Values that have moved since would return to their scattered places.
        if prepared.relocations != self.relocations {
            return false;
        }
        let mut prepared = Arc::unwrap_or_clone(prepared);
        // The own journal stays, since a node also trims that between entries.
        self.journal.last_uncovered = prepared.journal.last_uncovered;
        self.journal.compacted = prepared.journal.compacted;
        mem::swap(&mut self.journal, &mut prepared.journal);
        *self = prepared;
        true
    }
}
