//! Replays entries against the store to determine their outcomes.

use bytes::BytesMut;
use raft_model::{EntryKind, Index, LogId};
use raft_state::kv::{
    ApplyResult, EventKind, FOREIGN_SESSION_RESPONSE, Machine, PermissionChange, Response,
};

use super::decoded::{DecodedEntry, EntryBody};
use crate::commands::snapshot::state::custom_machine_error;
use crate::error::CliError;

pub(in crate::commands) struct EntryReplayer {
    machine: Machine,
    response: BytesMut,
}

/// The result of applying one entry.
pub(super) struct ReplayResult {
    pub(super) outcome: EntryOutcome,
    /// The keys that a command changed. Empty for an *executed* entry: the leader ran its command,
    /// and the entry itself lists the resulting writes (its effects).
    pub(super) changes: Vec<KeyChange>,
    /// The keys that expired before and after the entry's own writes.
    pub(super) expired_keys: [Vec<Vec<u8>>; 2],
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum EntryOutcome {
    Applied,
    /// A comparison failed, or the key was absent.
    Unchanged,
    /// The request was rejected for this reason.
    Rejected(&'static str),
    /// The earlier entry at this index already executed the request.
    DuplicateOf(Index),
}

pub(super) struct KeyChange {
    /// `put`, `del` or `ttl`.
    pub(super) type_name: &'static str,
    pub(super) key: Vec<u8>,
    pub(super) value: Option<Vec<u8>>,
}

impl EntryReplayer {
    pub(in crate::commands) fn new(machine: Machine) -> EntryReplayer {
        EntryReplayer { machine, response: BytesMut::new() }
    }

    pub(in crate::commands) fn last_applied(&self) -> LogId {
        self.machine.applied()
    }

    /// Applies the next entry.
    pub(super) fn apply(&mut self, decoded: &DecodedEntry<'_>) -> Result<ReplayResult, CliError> {
        if let EntryBody::Custom { machine, .. } = decoded.body {
            return Err(custom_machine_error(machine));
        }
        self.response.clear();
        let apply_result =
            self.machine.apply(decoded.entry, &mut self.response).map_err(|error| {
                CliError::usage(format!("the replay has failed: {error}"))
                    .hint("use the raft-ctl of the version that the nodes run")
            })?;
        let changes = match decoded.body {
            EntryBody::Command(_) => {
                self.machine.changes(decoded.entry).filter_map(KeyChange::from_event).collect()
            }
            _ => Vec::new(),
        };
        let mut has_writes = false;
        if let EntryBody::Command(_) = decoded.body {
            decoded.for_each_write(&mut |_| has_writes = true);
        }
        let outcome = match (apply_result, self.rejection_reason(decoded, &changes)) {
            (ApplyResult::Answered { id }, _) if id != decoded.entry.id() => {
                EntryOutcome::DuplicateOf(id.index)
            }
            (_, Some(reason)) => EntryOutcome::Rejected(reason),
            _ if has_writes && changes.is_empty() => EntryOutcome::Unchanged,
            _ => EntryOutcome::Applied,
        };
        let (before, after) = self.machine.expired();
        let expired_keys =
            [before.map(<[u8]>::to_vec).collect(), after.map(<[u8]>::to_vec).collect()];
        Ok(ReplayResult { outcome, changes, expired_keys })
    }

    fn rejection_reason(
        &self,
        decoded: &DecodedEntry<'_>,
        changes: &[KeyChange],
    ) -> Option<&'static str> {
        if decoded.entry.kind() == EntryKind::PERMISSIONS {
            let outcome = PermissionChange::decode_response(&self.response).ok()?;
            return outcome.err().map(|rejection| rejection.name());
        }
        if self.response == FOREIGN_SESSION_RESPONSE {
            return Some("permission_denied");
        }
        // For an executed command, the leader logs only effects that take place. Its response may
        // still be a rejection, if it was too large to cache.
        if matches!(decoded.body, EntryBody::Executed(_)) || !changes.is_empty() {
            return None;
        }
        find_rejection(&Response::decode(&self.response).ok()?)
    }
}

fn find_rejection(response: &Response<'_>) -> Option<&'static str> {
    match response {
        Response::Refused(rejection) => Some(rejection.name()),
        Response::Transacted { answers: responses, .. } => {
            responses.iter().find_map(find_rejection)
        }
        _ => None,
    }
}

impl KeyChange {
    /// An `event` of `None` means that only the key's expiry changed. Expired keys yield no change,
    /// since `expired_keys` lists them.
    fn from_event((key, event): (&[u8], Option<EventKind<'_>>)) -> Option<KeyChange> {
        let (type_name, value) = match event {
            Some(EventKind::Put { value, .. }) => ("put", Some(value.into_owned())),
            Some(EventKind::Deleted) => ("del", None),
            Some(EventKind::Expired) => return None,
            None => ("ttl", None),
        };
        Some(KeyChange { type_name, key: key.to_vec(), value })
    }
}
