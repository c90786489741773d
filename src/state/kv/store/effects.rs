//! The store's interface for Redis and etcd commands: typed reads, and applying [effects](Effect).
//! The leader's executor applies each effect as a command produces it, and every node applies the
//! effects of a committed entry.
//!
//! Every change must also reach the change records, which feed watches, and the change journal,
//! which keeps old values. Redis effects do that in three steps, so that many effects on one key
//! coalesce into one change:
//!
//! 1. [`Store::save_previous`] saves the key's old version. It must be called before the key
//!    changes.
//! 2. [`Store::touch`] marks how the key was modified.
//! 3. After the entry's last effect, `Store::record_effects` records the result for each touched
//!    key.
//!
//! Expirations and etcd effects are recorded immediately.

use std::mem;
use std::ops::Bound;

use raft_model::Index;

use super::recording::TouchKind;
use super::{Store, create_index_hash};
use crate::kv::Expiry;
use crate::kv::changes::ChangeKind;
use crate::kv::effect::{Effect, ExecutedCommand};
use crate::kv::map::Map;
use crate::kv::records::{Record, RecordRef};
use crate::kv::value::Value;
use crate::machine::Context;

/// A node limits the work per event loop iteration in *steps*. Copying and hashing this many value
/// bytes counts as one step.
const BYTES_PER_STEP: usize = 512;

/// The value of a key, of any type.
#[derive(Clone, Copy, Debug)]
pub enum TypedValue<'a> {
    /// Plain bytes.
    String(&'a [u8]),
    /// An ordered map of fields.
    Map(Map<'a>),
}

impl TypedValue<'_> {
    /// The type name that the Redis `TYPE` command returns.
    #[must_use]
    pub const fn type_name(self) -> &'static str {
        match self {
            TypedValue::String(_) => "string",
            TypedValue::Map(map) => map.kind().name(),
        }
    }
}

impl<'a> RecordRef<'a> {
    fn typed_value(self) -> TypedValue<'a> {
        self.value.as_map().map_or(TypedValue::String(self.value.bytes()), TypedValue::Map)
    }
}

impl Store {
    /// Returns a key's value and modification index.
    pub fn get_typed(&self, key: &[u8]) -> Option<(TypedValue<'_>, Index)> {
        self.records.get(key).map(|record| (record.typed_value(), record.mod_index))
    }

    /// Iterates over the keys and values in order, starting at `from`.
    pub fn iter_typed_from<'a>(
        &'a self,
        from: &[u8],
    ) -> impl Iterator<Item = (&'a [u8], TypedValue<'a>)> + use<'a> {
        self.records
            .iter_from(Bound::Included(from))
            .map(|(key, record)| (key, record.typed_value()))
    }

    /// Returns the number of keys that sort before `key`.
    pub fn rank(&self, key: &[u8]) -> usize {
        self.records.rank(key)
    }

    /// Returns the number of keys attached to the named session.
    pub fn session_key_count(&self, name: &[u8]) -> u32 {
        self.expiry_index.session_key_count(name)
    }

    /// Returns the key with the given zero-based rank.
    pub fn nth_key(&self, rank: usize) -> Option<&[u8]> {
        self.records.nth(rank)
    }

    /// Applies the effects of the current entry.
    pub(in crate::kv) fn apply_effects(
        &mut self,
        executed: &ExecutedCommand<'_>,
        context: &Context<'_>,
    ) {
        let mut effects = executed.effects().peekable();
        while let Some((key, effect)) = effects.next() {
            if let Effect::SetField { kind, field, value } = effect {
                // A command such as `HSET` has many consecutive effects on one map. Apply them in
                // one update, so that the key is looked up, hashed and written only once.
                self.update_value(key, context.index(), |old_value| {
                    let mut map = mem::take(old_value).with_field(kind, field, value);
                    while let Some(&(next_key, next_effect)) = effects.peek() {
                        if next_key != key {
                            break;
                        }
                        let was_applied = try_apply_to_map(&mut map, next_effect);
                        if !was_applied {
                            break;
                        }
                        effects.next();
                    }
                    map
                });
                continue;
            }
            self.apply_effect(key, effect, context.index());
            // A patch is short, but applying it copies and hashes the whole value. Count that as work.
            if let Effect::Patch { .. } = effect {
                let value_bytes = self.get(key).map_or(0, |item| item.value.len());
                context.count_steps(value_bytes / BYTES_PER_STEP);
            }
        }
        self.record_effects();
    }

    /// Applies an effect of the entry at `index`. `Store::record_effects` must follow the last one.
    pub fn apply_effect(&mut self, key: &[u8], effect: Effect<'_>, index: Index) {
        match effect {
            Effect::Put(value) => self.update_value(key, index, |_| Value::new(value)),
            Effect::Patch { offset, bytes } => {
                self.update_value(key, index, |old_value| {
                    old_value.with_patch(offset as usize, bytes)
                });
            }
            Effect::Delete => self.apply_redis_delete(key, index),
            // Record the expiration immediately, so that it precedes a write that recreates the
            // key.
            Effect::Expire if self.get(key).is_some() => {
                self.save_previous(key);
                self.remove_unrecorded(key);
                let previous = self.take_previous(key);
                self.record_non_write(key, ChangeKind::ExpiredBefore, previous);
            }
            Effect::SetExpiry(expiry) if self.get(key).is_some() => {
                self.save_previous(key);
                self.expiry_index.set(key, expiry.map_or(Expiry::Never, Expiry::At));
                self.touch(key, TouchKind::ExpiryChanged);
            }
            Effect::SetField { kind, field, value } => {
                self.update_value(key, index, |old_value| {
                    mem::take(old_value).with_field(kind, field, value)
                });
            }
            Effect::RemoveFields { first, last } => {
                let Some((TypedValue::Map(map), _)) = self.get_typed(key) else { return };
                let ranks = map.rank_range(first, last);
                // The store holds no empty map.
                if ranks.len() == map.len() {
                    self.apply_redis_delete(key, index);
                } else if !ranks.is_empty() {
                    self.update_value(key, index, |old_value| {
                        mem::take(old_value).without_fields(ranks)
                    });
                }
            }
            Effect::CopyMap(source_key) => {
                let source =
                    self.records.get(source_key).filter(|record| record.value.as_map().is_some());
                if let Some(map) = source.map(|record| record.value.to_owned()) {
                    self.update_value(key, index, |_| map);
                }
            }
            // The next three effects come from etcd requests.
            Effect::JournaledPut { value, expiry } => {
                self.apply_etcd_put(key, value, expiry, index)
            }
            Effect::JournaledDelete => {
                self.journal.cover(key);
                self.remove(key, ChangeKind::Deleted);
            }
            Effect::Compact(revision) => {
                // The compaction revision never decreases, and never exceeds this entry's index.
                self.journal.compact_revision =
                    self.journal.compact_revision.max(revision.min(index));
            }
            // `Expire` and `SetExpiry` get here only for a missing key, and `Publish` changes no
            // key.
            Effect::Expire | Effect::SetExpiry(_) | Effect::Publish(_) => {}
        }
    }

    /// Applies an etcd put. Unlike a Redis effect, it is recorded immediately: a later operation in
    /// the same transaction may read an earlier revision, and etcd watches receive changes in
    /// operation order.
    fn apply_etcd_put(&mut self, key: &[u8], value: &[u8], expiry: Expiry<'_>, index: Index) {
        // From now on, the journal keeps old values for all keys with the same first byte.
        self.journal.cover(key);
        let previous = self.capture_previous(key);
        let (metadata, _) = self.set_value(key, index, |_| Value::new(value));
        self.expiry_index.set(key, expiry);
        self.record_write(key, metadata.with_value(value), Some(expiry), previous);
    }

    /// Deletes a key for a Redis effect.
    fn apply_redis_delete(&mut self, key: &[u8], index: Index) {
        let Some(record) = self.records.get(key) else { return };
        // If the same entry created the key, no client has seen it, so watches get no delete event.
        let was_visible = record.create_index != index;
        self.save_previous(key);
        self.remove_unrecorded(key);
        if was_visible {
            self.touch(key, TouchKind::Deleted);
        }
    }

    /// Replaces a key's value with `update(old value)` for a Redis effect.
    fn update_value(&mut self, key: &[u8], index: Index, update: impl FnOnce(&mut Value) -> Value) {
        self.save_previous(key);
        let (_, is_first_write) = self.set_value(key, index, update);
        // If the entry has written the key before, it has already been touched.
        if is_first_write {
            self.touch(key, TouchKind::Written);
        }
    }

    /// Replaces a key's value with `update(old value)`. A missing key has an empty old value. The
    /// version is incremented once per entry. Returns the key's new metadata, and whether the
    /// version was incremented.
    fn set_value(
        &mut self,
        key: &[u8],
        index: Index,
        update: impl FnOnce(&mut Value) -> Value,
    ) -> (Record<()>, bool) {
        // `hash_sum` is the store's contribution to the state hash, and `bytes` is its size.
        // Subtract the old record from both, and add the new one.
        let Store { records, hash_sum, bytes, garbage, .. } = self;
        records.update(key, |mut slot| {
            let metadata = match slot.record() {
                Some(old) => {
                    *hash_sum = hash_sum.wrapping_sub(old.hash_with_key(key));
                    *bytes -= old.value.size();
                    old.with_value(())
                }
                None => {
                    *bytes += key.len() as u64;
                    Record { value: (), version: 0, mod_index: Index::ZERO, create_index: index }
                }
            };
            let mut old_value = slot.take_value();
            let value = update(&mut old_value);
            // If `update` left a large map behind, another thread frees it.
            old_value.discard(garbage);
            let mut record = metadata.with_value(value.as_ref());
            let is_first_write = record.mod_index != index;
            if is_first_write {
                record.version += 1;
                record.mod_index = index;
                // In version 1, the creation index equals `mod_index`. So it gets its own element in the state
                // hash only with version 2, and later versions don't change that element.
                if record.version == 2 {
                    *hash_sum = hash_sum.wrapping_add(create_index_hash(key, record.stored_item()));
                }
            }
            *hash_sum = hash_sum.wrapping_add(record.hash_with_key(key));
            *bytes += record.value.size();
            slot.set(record);
            (record.with_value(()), is_first_write)
        })
    }
}

/// Applies an effect that sets or removes fields of this map, and returns true. Returns false, and changes
/// nothing, for any effect that [`Store::apply_effect`] must handle: one that replaces the value, empties the map,
/// or removes no field.
fn try_apply_to_map(map: &mut Value, effect: Effect<'_>) -> bool {
    let fields = map.as_ref().as_map().expect("a field was just set");
    *map = match effect {
        Effect::SetField { kind, field, value } if kind == fields.kind() => {
            mem::take(map).with_field(kind, field, value)
        }
        Effect::RemoveFields { first, last } => match fields.rank_range(first, last) {
            ranks if ranks.is_empty() || ranks.len() == fields.len() => return false,
            ranks => mem::take(map).without_fields(ranks),
        },
        _ => return false,
    };
    true
}
