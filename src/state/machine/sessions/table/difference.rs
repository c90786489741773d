//! What has changed in the sessions since an earlier clone of them.

use super::Sessions;
use crate::machine::snapshot::{AnswerRecord, SessionRecord};
use crate::machine::tree::{Tree, Versions};

/// The new state of a session, or of its answer to a number. `None` if it is gone.
pub(crate) enum SessionChange<'a> {
    Session(Option<SessionRecord<'a>>),
    Answer(u64, Option<AnswerRecord<'a>>),
}

impl Sessions {
    /// Calls `visit` with the name of the session for each change since `earlier`.
    pub(crate) fn visit_changes(
        &self,
        earlier: &Sessions,
        mut visit: impl FnMut(&[u8], SessionChange<'_>),
    ) {
        let no_answers = Tree::default();
        for (name, Versions { old, new }) in self.table.unshared_with(&earlier.table) {
            let name = name.bytes();
            let record = new.map(|session| session.record(name));
            if record != old.map(|session| session.record(name)) {
                visit(name, SessionChange::Session(record));
            }

            let old_answers = old.map_or(&no_answers, |session| &session.answers);
            let new_answers = new.map_or(&no_answers, |session| &session.answers);
            for (&number, Versions { old, new }) in new_answers.unshared_with(old_answers) {
                let record = new.map(|answer| answer.record(number));
                if record != old.map(|answer| answer.record(number)) {
                    visit(name, SessionChange::Answer(number, record));
                }
            }
        }
    }
}
