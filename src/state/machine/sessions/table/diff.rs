//! Diffs the session table against an earlier clone of itself, so that a persistent state machine
//! stores only the sessions and responses that changed.

use super::SessionTable;
use super::responses::ResponseRing;
use crate::machine::snapshot::{ResponseRecord, SessionRecord};
use crate::machine::tree::ValueDiff;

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
        let no_responses = ResponseRing::default();
        let (sessions, earlier) = (self.by_name.to_tree(), earlier.by_name.to_tree());
        for (name, ValueDiff { old, new }) in sessions.diff_candidates(&earlier) {
            let name = name.as_bytes();
            let record = new.map(|session| session.to_record(name));
            if record != old.map(|session| session.to_record(name)) {
                visit(name, SessionChange::Session(record));
            }

            let old_responses = old.map_or(&no_responses, |session| &session.responses);
            let new_responses = new.map_or(&no_responses, |session| &session.responses);
            if new_responses.is_shared_with(old_responses) {
                continue;
            }
            for dropped in old_responses.iter().filter(|old| new_responses.get(old.seq).is_none()) {
                visit(name, SessionChange::Response(dropped.seq, None));
            }
            for record in new_responses.iter().map(|new| new.to_record()) {
                if old_responses.get(record.seq) != Some(record) {
                    visit(name, SessionChange::Response(record.seq, Some(record)));
                }
            }
        }
    }
}
