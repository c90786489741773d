//! The memory that a batch may take. Commands reserve from it before they allocate.
//!
//! The node gives each batch its *room*: a part of what its data leaves of `MaxMemory`. Two things fill it:
//!
//! - What commands *hold*: their replies, and their lists of elements. When a command ends, only its reply stays.
//! - What *writes* take until their entry is applied: their effects, and the copies of the pages and leaves that
//!   they change, since the batch runs on a clone of the store.
//!
//! Removals and their notifications are exempt: a full node must be able to get rid of its data. The limits of an
//! entry bound them.
//!
//! All sizes are estimates from above, in bytes. A vector that grows takes three times its length for a moment.

use std::cell::Cell;

use bytes::Bytes;
use raft_state::kv::execution::PAGE_BYTES;
use raft_state::kv::{Effect, MapKind, Typed};

use super::{Keyspace, Target};
use crate::redis::Halt;
use crate::redis::notifications::is_notification;
use crate::redis::reply::COPIES_OF_VALUE;
use crate::redis::stop::Result;

/// What a word of a command or a value of a reply takes beside its bytes: its places in one or two vectors.
const VALUE_BYTES: usize = 192;

/// What a reference to a stored element takes in a vector or a tree.
const ITEM_BYTES: usize = 96;

/// What an effect takes in the store's record of changes.
const EFFECT_BYTES: usize = 128;

/// The bytes of an effect are there four times: in the store, in its record of changes, in the log of effects, and
/// in the entry.
const COPIES_OF_EFFECT: usize = 4;

/// A patch makes a whole new value in the store, and another in its record of changes.
const COPIES_OF_PATCHED: usize = 2;

/// The change of a field copies its leaf of the map.
const LEAF_BYTES: usize = 1 << 10;

/// The memory of a batch.
#[derive(Debug)]
pub(in crate::redis) struct Room {
    pub(in crate::redis) total: usize,
    /// What commands hold. It is a cell, since reads reserve through `&self`.
    pub(in crate::redis) held: Cell<usize>,
    /// A call that is rolled back restores this.
    pub(in crate::redis) writes: Writes,
}

/// What the writes of a batch take.
#[derive(Clone, Copy, Debug, Default)]
pub(in crate::redis) struct Writes {
    effects: usize,
    /// The length of the encoded effects.
    logged_bytes: usize,
    /// The keys that were changed. Their pages are at most the whole store before the batch.
    keys: usize,
    store_bytes: usize,
    /// The changes of fields in [scattered](is_scattered) maps. Their leaves are at most the whole of these maps
    /// before the batch.
    fields: usize,
    map_bytes: usize,
    /// Whether the key of the last effect has such a map.
    is_in_scattered_map: bool,
    /// The copies of the strings that were patched.
    patched_bytes: usize,
    /// The part of all this that removals have caused. It doesn't fill the room.
    exempt_bytes: usize,
    /// Whether the last effect is a removal, or a notification that follows one.
    is_exempt: bool,
}

impl Room {
    pub(in crate::redis) fn new(total: usize, store_bytes: u64) -> Room {
        let writes = Writes { store_bytes: store_bytes as usize, ..Writes::default() };
        Room { total, held: Cell::new(0), writes }
    }
}

impl Writes {
    /// What the clone no longer shares with the node's store.
    pub(in crate::redis) fn copied_bytes(&self) -> usize {
        let pages = (self.keys * PAGE_BYTES).min(self.store_bytes);
        let leaves = (self.fields * LEAF_BYTES).min(self.map_bytes);
        pages + leaves + self.patched_bytes
    }

    fn bytes(&self) -> usize {
        self.copied_bytes() + self.effects * EFFECT_BYTES + COPIES_OF_EFFECT * self.logged_bytes
    }

    fn charged_bytes(&self) -> usize {
        self.bytes().saturating_sub(self.exempt_bytes)
    }
}

const fn is_removal(effect: Effect<'_>) -> bool {
    matches!(effect, Effect::Delete | Effect::Expire | Effect::RemoveFields { .. })
}

/// Whether each change of a field usually hits another leaf. Lists and streams mostly change at their ends.
const fn is_scattered(kind: MapKind) -> bool {
    !matches!(kind, MapKind::List | MapKind::Stream)
}

impl Keyspace<'_> {
    /// How much can still be reserved.
    pub(in crate::redis) fn free_memory(&self) -> usize {
        self.room.total.saturating_sub(self.room.held.get() + self.room.writes.charged_bytes())
    }

    /// Reserves memory until the present command ends, or halts the call.
    pub(in crate::redis) fn reserve(&self, bytes: usize) -> Result<()> {
        if bytes > self.free_memory() {
            return Err(Halt::NoMemory.into());
        }
        self.room.held.set(self.room.held.get() + bytes);
        Ok(())
    }

    /// Reserves for a list of so many references to elements, or of their ranks or ids.
    pub(in crate::redis) fn reserve_items(&self, count: usize) -> Result<()> {
        self.reserve(count.saturating_mul(ITEM_BYTES))
    }

    /// Reserves for a value of this length in a reply.
    pub(super) fn reserve_value(&self, length: usize) -> Result<()> {
        self.reserve(VALUE_BYTES + COPIES_OF_VALUE * length)
    }

    /// Reserves for what a command makes of each of its words: a key with its prefix, or a number in the reply.
    pub(in crate::redis) fn reserve_words(&self, words: &[Bytes]) -> Result<()> {
        self.reserve(words.iter().map(|word| VALUE_BYTES + word.len()).sum())
    }

    /// Notes the new value of a string that is about to be patched. The patch's effect checks that it fits.
    pub(super) const fn note_patched(&mut self, length: usize) {
        self.room.writes.patched_bytes += COPIES_OF_PATCHED * length;
    }

    /// Reserves for an effect until its entry is applied, or halts the call. This must precede the effect, which
    /// marks its key as written.
    pub(super) fn reserve_effect(&mut self, key: &[u8], effect: Effect<'_>) -> Result<()> {
        let bytes_before = self.room.writes.bytes();
        self.note_copies(key, effect);
        if !is_notification(key, effect) {
            self.room.writes.is_exempt = is_removal(effect);
        }
        if self.room.writes.is_exempt {
            self.room.writes.exempt_bytes += self.room.writes.bytes() - bytes_before;
            return Ok(());
        }
        let value_bytes = match effect {
            Effect::Put(value) | Effect::Publish(value) => value.len(),
            Effect::Patch { bytes, .. } => bytes.len(),
            Effect::SetField { field, value, .. } => field.len() + value.len(),
            _ => 0,
        };
        let fits = COPIES_OF_EFFECT * value_bytes < self.free_memory();
        if fits { Ok(()) } else { Err(Halt::NoMemory.into()) }
    }

    /// Notes what an effect is about to copy.
    fn note_copies(&mut self, key: &[u8], effect: Effect<'_>) {
        let Target::Write(store, log, index) = &self.target else { return };
        let writes = &mut self.room.writes;
        writes.effects += 1;
        if !log.ends_with_key(key) && !matches!(effect, Effect::Publish(_)) {
            let found = store.typed(key);
            let scattered_map = match found {
                Some((Typed::Map(map), _)) if is_scattered(map.kind()) => Some(map),
                _ => None,
            };
            writes.is_in_scattered_map = scattered_map.is_some();
            let is_first_change = found.is_none_or(|(_, written_by)| written_by != *index);
            if is_first_change {
                writes.keys += 1;
                writes.map_bytes += scattered_map.map_or(0, |map| map.bytes() as usize);
            }
        }
        let changes_field = matches!(effect, Effect::SetField { .. } | Effect::RemoveFields { .. });
        if changes_field && writes.is_in_scattered_map {
            writes.fields += 1;
        }
    }

    /// Notes by how much the last effect has lengthened the log.
    pub(super) const fn note_logged(&mut self, bytes: usize) {
        self.room.writes.logged_bytes += bytes;
        if self.room.writes.is_exempt {
            self.room.writes.exempt_bytes += COPIES_OF_EFFECT * bytes;
        }
    }
}
