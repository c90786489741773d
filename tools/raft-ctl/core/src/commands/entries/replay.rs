//! Replays entries against the store to determine their outcomes.

use std::collections::HashSet;
use std::time::Duration;

use bytes::BytesMut;
use raft_model::{EntryKind, EntryRef, Index, LogId, LogTime};
use raft_state::kv::{
    ApplyResult, ChangeKind, EventKind, Expiry, FOREIGN_SESSION_RESPONSE, Machine,
    PermissionChange, Response,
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
    /// and the entry itself lists the effects.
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
    /// `None` for a deletion, and possibly if the same entry replaces the expiry.
    pub(super) expiry: Option<KeyExpiry>,
}

/// When a key expires after a change.
pub(super) enum KeyExpiry {
    Never,
    After(Duration),
    WithSession(Vec<u8>),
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
            EntryBody::Command(_) => self.key_changes(decoded.entry),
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

    /// Returns the changes of the entry that was just applied, without the expired keys.
    fn key_changes(&self, entry: EntryRef<'_>) -> Vec<KeyChange> {
        let store = &self.machine.machine;
        let recorded: Vec<_> = store.changes.iter(entry.payload()).collect();
        // Only a put records its expiry. That of another change is still in the store, unless a
        // later change has replaced it.
        let mut replaced_later = HashSet::new();
        let mut changes = Vec::new();
        for change in recorded.iter().rev() {
            let expiry = match change.kind {
                ChangeKind::Put => change.new_version.map(|version| version.expiry),
                kind if kind.is_removal() || replaced_later.contains(change.key) => None,
                _ => Some(store.expiry(change.key)),
            };
            if change.kind != ChangeKind::Replaced {
                replaced_later.insert(change.key);
            }
            let (type_name, value) = match change.to_event().map(|detailed| detailed.event.kind) {
                Some(EventKind::Put { value, .. }) => ("put", Some(value.into_owned())),
                Some(EventKind::Deleted) => ("del", None),
                Some(EventKind::Expired) => continue,
                None => ("ttl", None),
            };
            let expiry = expiry.map(|expiry| KeyExpiry::new(expiry, self.machine.log_time()));
            changes.push(KeyChange { type_name, key: change.key.to_vec(), value, expiry });
        }
        changes.reverse();
        changes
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

impl KeyExpiry {
    fn new(expiry: Expiry<'_>, now: LogTime) -> KeyExpiry {
        match expiry {
            Expiry::Never => KeyExpiry::Never,
            Expiry::At(time) => {
                let milliseconds = time.0.saturating_sub(now.0).div_ceil(1_000_000);
                KeyExpiry::After(Duration::from_millis(milliseconds))
            }
            Expiry::WithSession(name) => KeyExpiry::WithSession(name.to_vec()),
        }
    }
}
