//! Decides which keys an import may change.
//!
//! Without `--overwrite`, those are absent keys and the import's *own* keys: the ones that this run
//! wrote last. Each write carries the [`KeyState`] that it expects, so a client's write between the
//! check and the import's write makes the latter fail.
//!
//! A key is recognized as the import's own by its modification index. So the import needs no list
//! of keys, but only one bit per log entry.

use std::collections::HashMap;
use std::sync::{Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use raft_client::{InspectedKey, KeyExpiry};
use raft_commands::redis::WatchedKey;
use raft_model::{Index, LogTime};

/// Shared by everything that writes for one import.
pub struct WriteGuard {
    /// Whether the import may change any key.
    pub(super) overwrites: bool,
    /// Whether an earlier `--follow` of this source may have left postponed TTLs.
    pub(super) expects_postponed_ttls: bool,
    /// The log entries that the import has written, as a sparse bitmap.
    own_entries: Mutex<HashMap<u64, u64>>,
}

/// What a conditional write expects of its key.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct KeyState {
    pub(super) mod_index: Index,
    /// 0 if the key has no TTL.
    pub(super) expires_at: LogTime,
}

impl WriteGuard {
    pub(super) fn new(overwrites: bool, expects_postponed_ttls: bool) -> WriteGuard {
        WriteGuard { overwrites, expects_postponed_ttls, own_entries: Mutex::default() }
    }

    /// Records a log entry of the import.
    pub(super) fn add_entry(&self, index: Index) {
        let (word, bit) = bit_position(index);
        *self.own_entries().entry(word).or_default() |= bit;
    }

    /// Whether the import has written the key's current value.
    pub(super) fn owns(&self, key: &InspectedKey) -> bool {
        self.has_entry(key.mod_index)
    }

    pub(super) fn has_created(&self, key: &InspectedKey) -> bool {
        self.has_entry(key.created)
    }

    fn has_entry(&self, index: Index) -> bool {
        let (word, bit) = bit_position(index);
        self.own_entries().get(&word).is_some_and(|bits| bits & bit != 0)
    }

    fn own_entries(&self) -> MutexGuard<'_, HashMap<u64, u64>> {
        self.own_entries.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn bit_position(index: Index) -> (u64, u64) {
    (index.0 / 64, 1 << (index.0 % 64))
}

impl KeyState {
    pub(super) const ABSENT: KeyState = KeyState::without_ttl(Index::ZERO);

    pub(super) const fn without_ttl(mod_index: Index) -> KeyState {
        KeyState { mod_index, expires_at: LogTime(0) }
    }

    pub(super) fn of(key: &InspectedKey) -> KeyState {
        match key.life {
            KeyExpiry::Until(expires_at) => KeyState { mod_index: key.mod_index, expires_at },
            _ => KeyState::without_ttl(key.mod_index),
        }
    }

    /// The condition for a transaction of Redis commands.
    pub(super) fn watch(self, key: &[u8]) -> WatchedKey {
        let KeyState { mod_index, expires_at } = self;
        WatchedKey { key: Bytes::copy_from_slice(key), mod_index, expires_at }
    }
}
