//! Diffs the session table against an earlier clone of itself, so that a persistent state machine
//! stores only the sessions and responses that changed.

use super::SessionTable;
use crate::machine::snapshot::{ResponseRecord, SessionRecord};
use crate::machine::tree::{Tree, ValueDiff};

/// The new state of a session, or of its cached response for a sequence number. `None` means that
/// it was removed.
pub(crate) enum SessionChange<'a> {
    Session(Option<SessionRecord<'a>>),
    Response(u64, Option<ResponseRecord<'a>>),
}

impl SessionTable {
    /// Calls `visit` with the name of the session for each change since `earlier`.
    pub(crate) fn visit_changes(
        &self,
        earlier: &SessionTable,
        mut visit: impl FnMut(&[u8], SessionChange<'_>),
    ) {
        let no_responses = Tree::default();
        for (name, ValueDiff { old, new }) in self.by_name.diff_candidates(&earlier.by_name) {
            let name = name.as_bytes();
            let record = new.map(|session| session.to_record(name));
            if record != old.map(|session| session.to_record(name)) {
                visit(name, SessionChange::Session(record));
            }

            let old_responses = old.map_or(&no_responses, |session| &session.responses);
            let new_responses = new.map_or(&no_responses, |session| &session.responses);
            for (&seq, ValueDiff { old, new }) in new_responses.diff_candidates(old_responses) {
                let record = new.map(|response| response.to_record(seq));
                if record != old.map(|response| response.to_record(seq)) {
                    visit(name, SessionChange::Response(seq, record));
                }
            }
        }
    }
}
