//! Keeps a compare-and-swap or a transaction from taking a Redis collection for an empty value.
//!
//! Such an entry must be applied as it always was, so the leader doesn't log it. It can't wait for
//! the entries before it, since a connection's writes keep their order. But only executed entries
//! create collections, and their effects name the keys.

use std::collections::BTreeMap;

use raft_model::{Batch, Index, LogId};
use raft_server::driver::{RequestError, UnappliedEntries};
use raft_state::kv::{Effect, ExecutedCommand, State, TypedValue, keys_compared_as_empty};

/// A rejection quotes this much of the key.
const MAX_QUOTED_KEY_BYTES: usize = 64;

/// Remembers what it has found in the unapplied entries, so that it reads each of them only once.
#[derive(Default)]
pub(super) struct CollectionGuard {
    /// The keys to which unapplied entries add elements, each with the last such entry.
    pending: BTreeMap<Vec<u8>, Index>,
    /// The last entry that was applied when `pending` was updated.
    applied: LogId,
    /// The last entry that `pending` covers.
    scanned: Index,
}

impl CollectionGuard {
    /// Rejects a valid command if one of its comparisons might hold because of a collection.
    #[inline(always)]
    pub(super) fn check(
        &mut self,
        command: &[u8],
        state: &State,
        unapplied: UnappliedEntries<'_>,
    ) -> Result<(), RequestError> {
        let Some((keys, session)) = keys_compared_as_empty(command) else { return Ok(()) };
        self.catch_up(state.applied(), unapplied)?;
        // A retry gets the original response, whatever has become of the keys.
        let is_retry = session.is_some_and(|header| {
            state.common.cached_response(&header, state.session_owner(header.id.name)).is_some()
        });
        let is_collection = |key: &&[u8]| {
            let view = state.live_view();
            let is_map = matches!(view.store.get_typed(key), Some((TypedValue::Map(_), _)));
            (is_map && !view.is_hidden(key)) || self.pending.contains_key(*key)
        };
        match keys.into_iter().find(is_collection) {
            Some(key) if !is_retry => {
                let start = &key[..key.len().min(MAX_QUOTED_KEY_BYTES)];
                Err(RequestError::ComparesCollection { key: start.escape_ascii().to_string() })
            }
            _ => Ok(()),
        }
    }

    fn catch_up(
        &mut self,
        applied: LogId,
        unapplied: UnappliedEntries<'_>,
    ) -> Result<(), RequestError> {
        // Another leader may have replaced the entries of an earlier term.
        if applied.term != self.applied.term {
            *self = CollectionGuard::default();
        }
        if applied != self.applied {
            self.pending.retain(|_, index| *index > applied.index);
            self.applied = applied;
        }
        let batches = unapplied(applied, self.scanned.max(applied.index));
        for entry in batches.ok_or(RequestError::Busy)?.iter().flat_map(Batch::iter) {
            self.scanned = entry.id().index;
            let Some(executed) = ExecutedCommand::from_entry(entry) else { continue };
            for (key, effect) in executed.effects() {
                if matches!(effect, Effect::SetField { .. } | Effect::CopyMap(_)) {
                    self.pending.insert(key.to_vec(), self.scanned);
                }
            }
        }
        Ok(())
    }
}
