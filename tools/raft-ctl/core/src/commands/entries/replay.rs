//! Applies entries to the store, to learn what they have done.

use bytes::BytesMut;
use raft_model::{EntryKind, Index, LogId};
use raft_state::kv::{
    Answer, Applied, EventKind, FOREIGN_SESSION_ANSWER, Machine, PermissionChange,
};

use super::decoded::{Body, Decoded};
use crate::commands::snapshot::state::not_the_store;
use crate::error::CliError;

pub(in crate::commands) struct Replay {
    machine: Machine,
    answer: BytesMut,
}

/// What an entry has done.
pub(super) struct Replayed {
    pub(super) verdict: Verdict,
    /// The writes of a command. Executed entries have theirs in the log.
    pub(super) changes: Vec<KeyChange>,
    /// The keys that have expired before the entry's own work, and after it.
    pub(super) expired: [Vec<Vec<u8>>; 2],
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Verdict {
    Applied,
    /// A comparison has failed, or the key was absent.
    Unchanged,
    /// With the name of the reason.
    Refused(&'static str),
    /// This earlier entry has carried the request out.
    Repeats(Index),
}

pub(super) struct KeyChange {
    /// `put`, `del` or `ttl`.
    pub(super) type_name: &'static str,
    pub(super) key: Vec<u8>,
    pub(super) value: Option<Vec<u8>>,
}

impl Replay {
    pub(in crate::commands) fn new(machine: Machine) -> Replay {
        Replay { machine, answer: BytesMut::new() }
    }

    /// The last entry that the state has.
    pub(in crate::commands) fn applied(&self) -> LogId {
        self.machine.applied()
    }

    /// Applies the next entry.
    pub(super) fn apply(&mut self, decoded: &Decoded<'_>) -> Result<Replayed, CliError> {
        if let Body::Own { machine, .. } = decoded.body {
            return Err(not_the_store(machine));
        }
        self.answer.clear();
        let applied = self.machine.apply(decoded.entry, &mut self.answer).map_err(|error| {
            CliError::usage(format!("the replay has failed: {error}"))
                .hint("use the raft-ctl of the version that the nodes run")
        })?;
        let changes = match decoded.body {
            Body::Command(_) => {
                self.machine.changes(decoded.entry).filter_map(KeyChange::of).collect()
            }
            _ => Vec::new(),
        };
        let mut asks_for_writes = false;
        if let Body::Command(_) = decoded.body {
            decoded.each_write(&mut |_| asks_for_writes = true);
        }
        let verdict = match (applied, self.refusal(decoded, &changes)) {
            (Applied::Answered { id }, _) if id != decoded.entry.id() => Verdict::Repeats(id.index),
            (_, Some(reason)) => Verdict::Refused(reason),
            _ if asks_for_writes && changes.is_empty() => Verdict::Unchanged,
            _ => Verdict::Applied,
        };
        let (before, after) = self.machine.expired();
        let expired = [before.map(<[u8]>::to_vec).collect(), after.map(<[u8]>::to_vec).collect()];
        Ok(Replayed { verdict, changes, expired })
    }

    fn refusal(&self, decoded: &Decoded<'_>, changes: &[KeyChange]) -> Option<&'static str> {
        if decoded.entry.kind() == EntryKind::PERMISSIONS {
            let outcome = PermissionChange::decode_answer(&self.answer).ok()?;
            return outcome.err().map(|refusal| refusal.name());
        }
        if self.answer == FOREIGN_SESSION_ANSWER {
            return Some("permission_denied");
        }
        // The leader logs only effects that happen. Their answer is a refusal if it is too long to keep.
        if matches!(decoded.body, Body::Executed(_)) || !changes.is_empty() {
            return None;
        }
        refusal_in(&Answer::decode(&self.answer).ok()?)
    }
}

fn refusal_in(answer: &Answer<'_>) -> Option<&'static str> {
    match answer {
        Answer::Refused(refusal) => Some(refusal.name()),
        Answer::Transacted { answers, .. } => answers.iter().find_map(refusal_in),
        _ => None,
    }
}

impl KeyChange {
    fn of((key, event): (&[u8], Option<EventKind<'_>>)) -> Option<KeyChange> {
        let (type_name, value) = match event {
            Some(EventKind::Put { value, .. }) => ("put", Some(value.into_owned())),
            Some(EventKind::Deleted) => ("del", None),
            Some(EventKind::Expired) => return None,
            None => ("ttl", None),
        };
        Some(KeyChange { type_name, key: key.to_vec(), value })
    }
}
