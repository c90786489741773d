//! Checks that a leader doesn't replicate a retry of a write that is still pending: no command may
//! have the user, session, opening time and number of an unapplied entry of the same term.
//!
//! The simulator sees an entry only when it goes to the disk, which can be long after the append.
//! So it notes what the leader had applied at the end of each iteration that appended entries.

use std::collections::{BTreeMap, VecDeque};

use raft_model::{Batch, EntryKind, EntryRef, Index, LogId, LogTime};
use raft_state::kv::UserCommand;
use raft_state::machine::command::Envelope;

use super::CheckError;

/// The user, the session's name and opening time, and the sequence number.
type WriteId = (Option<String>, Vec<u8>, LogTime, u64);

/// The state of the check for one process.
#[derive(Debug, Default)]
pub(crate) struct RetryChecker {
    /// The last entry and the applied index after each iteration whose entries aren't all checked.
    appends: VecDeque<(LogId, Index)>,
    /// The last entry that was appended.
    last_appended: LogId,
    /// The latest entry of each numbered write that this process has appended.
    entries: BTreeMap<WriteId, LogId>,
}

impl RetryChecker {
    /// Records the state of a leader after an iteration.
    pub(crate) fn record_iteration(&mut self, last: LogId, applied: Index) {
        if last != self.last_appended {
            self.last_appended = last;
            self.appends.push_back((last, applied));
        }
    }

    /// Checks the entries that the process starts to write, as far as it has appended them itself.
    pub(crate) fn check_written(&mut self, batches: &[Batch]) -> Result<(), CheckError> {
        for entry in batches.iter().flat_map(Batch::iter) {
            let id = entry.id();
            let is_before = |last: &LogId| (last.term, last.index) < (id.term, id.index);
            while self.appends.front().is_some_and(|(last, _)| is_before(last)) {
                self.appends.pop_front();
            }
            let append = self.appends.front().filter(|(last, _)| last.term == id.term);
            // After a failed write, the same entries are written again.
            if let Some(&(_, applied)) = append
                && let Some(write_id) = write_id(entry)
                && let Some(earlier) = self.entries.insert(write_id, id)
                && earlier.term == id.term
                && (applied.next()..id.index).contains(&earlier.index)
            {
                return Err(format!(
                    "retries: the leader appended {id}, a retry of {earlier}, when it had applied \
                     only entry {applied}"
                ));
            }
        }
        Ok(())
    }
}

/// Returns `None` unless the entry has a command with a sequence number.
fn write_id(entry: EntryRef<'_>) -> Option<WriteId> {
    let (user, command) = match entry.kind() {
        EntryKind::COMMAND => (None, entry.payload()),
        EntryKind::USER_COMMAND => {
            let UserCommand { user, command, .. } = UserCommand::decode(entry.payload()).ok()?;
            (Some(user), command)
        }
        _ => return None,
    };
    let Ok(Envelope::Command(Some(header))) = Envelope::decode(command) else { return None };
    Some((user.map(str::to_owned), header.id.name.to_vec(), header.id.opened_at, header.number))
}

#[cfg(test)]
mod tests {
    use raft_model::{BatchBuilder, EntryHeader, Term};
    use raft_state::kv::{Command, Operation, SessionHeader, SessionId};

    use super::*;

    /// A leader appends write 1 as entry 2 of term 1. Then it appends write `number` as entry 3 of
    /// `term`, when it has applied the entry `applied`.
    fn check(term: u64, number: u64, applied: u64) -> Result<(), CheckError> {
        let mut checker = RetryChecker::default();
        let mut batches = Vec::new();
        for (term, index, number, applied) in [(1, 2, 1, 1), (term, 3, number, applied)] {
            let id = SessionId { name: b"s", opened_at: LogTime(1) };
            let session = Some(SessionHeader { id, number, lowest: 1 });
            let mut payload = Vec::new();
            let operation = Operation::Delete { key: b"k" };
            Command::Change { session, operation }.encode(&mut payload);
            let id = LogId::new(Term(term), Index(index));
            let mut builder = BatchBuilder::default();
            builder.push(EntryHeader { kind: EntryKind::COMMAND, id, time: LogTime(1) }, &payload);
            batches.extend(builder.take());
            checker.record_iteration(id, Index(applied));
        }
        checker.check_written(&batches)
    }

    #[test]
    fn only_retry_of_unapplied_entry_of_same_term_is_violation() {
        assert!(check(1, 1, 1).unwrap_err().contains("a retry of"));
        assert_eq!(check(1, 2, 1), Ok(()));
        assert_eq!(check(1, 1, 2), Ok(()));
        assert_eq!(check(2, 1, 1), Ok(()));
    }
}
