//! What the commands of Redis and etcd read of the store, and what their [effects](Effect) do to it. The leader's
//! executor applies each effect as a command makes it, and every node applies the effects of a committed entry.
//!
//! Each change must also reach the record of changes, for watches, and the journal of old values. An effect of
//! Redis does that in three steps, so that many effects on one key become one change:
//!
//! 1. [`Store::remember_before`] saves the key's old version. It must come before the key changes.
//! 2. [`Store::touch`] notes what has happened to the key.
//! 3. After the entry's last effect, `Store::record_effects` records the result for each touched key.
//!
//! The effects of etcd, and expiries, are recorded at once.
//!
//! `self.map` has all keys of the store. A [`Map`] is something else: the value of one key, with fields.

use std::mem;
use std::ops::Bound;

use raft_model::Index;

use super::recording::Touch;
use super::{Store, creation_element};
use crate::kv::KeyEnd;
use crate::kv::changes::ChangeKind;
use crate::kv::effect::{Effect, Executed};
use crate::kv::map::Map;
use crate::kv::records::{Record, RecordRef};
use crate::kv::value::Value;
use crate::machine::Context;

/// A node limits the work of a turn in *steps*. Copying and hashing so many bytes of a value counts as one.
const STEP_BYTES: usize = 512;

/// The value of a key, of any type.
#[derive(Clone, Copy, Debug)]
pub enum Typed<'a> {
    /// Plain bytes.
    String(&'a [u8]),
    /// An ordered map of fields.
    Map(Map<'a>),
}

impl Typed<'_> {
    /// The name that `TYPE` of Redis has for it.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Typed::String(_) => "string",
            Typed::Map(map) => map.kind().name(),
        }
    }
}

impl<'a> RecordRef<'a> {
    fn typed(self) -> Typed<'a> {
        self.value.map().map_or(Typed::String(self.value.bytes()), Typed::Map)
    }
}

impl Store {
    /// The value of a key, and the entry that wrote it last.
    pub fn typed(&self, key: &[u8]) -> Option<(Typed<'_>, Index)> {
        self.map.get(key).map(|record| (record.typed(), record.mod_index))
    }

    /// The keys from this one on, in order.
    pub fn typed_from<'a>(
        &'a self,
        from: &[u8],
    ) -> impl Iterator<Item = (&'a [u8], Typed<'a>)> + use<'a> {
        self.map.from(Bound::Included(from)).map(|(key, record)| (key, record.typed()))
    }

    /// How many keys are less than this one.
    pub fn rank(&self, key: &[u8]) -> usize {
        self.map.rank(key)
    }

    /// How many keys belong to the session of this name.
    pub fn keys_of_session(&self, name: &[u8]) -> u32 {
        self.expirations.count(name)
    }

    /// The key at this position in the order of all keys, counted from 0.
    pub fn nth(&self, rank: usize) -> Option<&[u8]> {
        self.map.nth(rank)
    }

    /// Applies the effects of the present entry.
    pub(in crate::kv) fn apply_effects(&mut self, executed: &Executed<'_>, context: &Context<'_>) {
        let mut effects = executed.effects().peekable();
        while let Some((key, effect)) = effects.next() {
            if let Effect::SetField { kind, field, value } = effect {
                // A command such as `HSET` has many consecutive effects on one map. Apply them in one rewrite,
                // so that the key is looked up, hashed and written only once.
                self.rewrite(key, context.index(), |old| {
                    let mut map = mem::take(old).with_field(kind, field, value);
                    while let Some(&(next_key, next_effect)) = effects.peek() {
                        if next_key != key {
                            break;
                        }
                        let was_applied = try_change_map(&mut map, next_effect);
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
                context.count_steps(value_bytes / STEP_BYTES);
            }
        }
        self.record_effects();
    }

    /// Applies an effect of the entry at `index`. `Store::record_effects` must follow the last one.
    pub fn apply_effect(&mut self, key: &[u8], effect: Effect<'_>, index: Index) {
        match effect {
            Effect::Put(value) => self.rewrite(key, index, |_| Value::new(value)),
            Effect::Patch { offset, bytes } => {
                self.rewrite(key, index, |old| old.patched(offset as usize, bytes));
            }
            Effect::Delete => self.delete(key, index),
            // This is recorded at once, so that it comes before a write that creates the key anew.
            Effect::Expire if self.get(key).is_some() => {
                self.remember_before(key);
                self.erase(key);
                let before = self.take_before(key);
                self.record(key, ChangeKind::ExpiredBefore, before);
            }
            Effect::SetEnd(end) if self.get(key).is_some() => {
                self.remember_before(key);
                self.expirations.set(key, end.map_or(KeyEnd::Never, KeyEnd::At));
                self.touch(key, Touch::ExpiryChanged);
            }
            Effect::SetField { kind, field, value } => {
                self.rewrite(key, index, |old| mem::take(old).with_field(kind, field, value));
            }
            Effect::RemoveFields { first, last } => {
                let Some((Typed::Map(map), _)) = self.typed(key) else { return };
                let ranks = map.ranks(first, last);
                // The store holds no empty map.
                if ranks.len() == map.len() {
                    self.delete(key, index);
                } else if !ranks.is_empty() {
                    self.rewrite(key, index, |old| mem::take(old).without_fields(ranks));
                }
            }
            Effect::CopyMap(source) => {
                let source = self.map.get(source).filter(|record| record.value.map().is_some());
                if let Some(map) = source.map(|record| record.value.to_owned()) {
                    self.rewrite(key, index, |_| map);
                }
            }
            Effect::JournaledPut { value, end } => self.put_for_etcd(key, value, end, index),
            Effect::JournaledDelete => {
                self.journal.cover(key);
                self.remove(key, ChangeKind::Deleted);
            }
            Effect::Compact(revision) => {
                // A compaction never goes back, and never beyond its own entry.
                self.journal.compacted = self.journal.compacted.max(revision.min(index));
            }
            // The key of the first two doesn't exist, and a message changes no key.
            Effect::Expire | Effect::SetEnd(_) | Effect::Publish(_) => {}
        }
    }

    /// Applies a put of etcd. Unlike an effect of Redis, it is recorded at once: a later operation of the same
    /// transaction may read an earlier revision, and etcd's watches get changes in the order of the operations.
    fn put_for_etcd(&mut self, key: &[u8], value: &[u8], end: KeyEnd<'_>, index: Index) {
        self.journal.cover(key);
        let before = self.before_change(key);
        let (metadata, _) = self.set_value(key, index, |_| Value::new(value));
        self.expirations.set(key, end);
        self.record_write(key, metadata.with(value), Some(end), before);
    }

    /// Deletes a key for an effect of Redis.
    fn delete(&mut self, key: &[u8], index: Index) {
        let Some(record) = self.map.get(key) else { return };
        // If this entry has also created the key, no client has seen it, and watches get no deletion.
        let was_seen = record.created != index;
        self.remember_before(key);
        self.erase(key);
        if was_seen {
            self.touch(key, Touch::Deleted);
        }
    }

    /// Replaces a key's value with `change(old value)`, for an effect of Redis.
    fn rewrite(&mut self, key: &[u8], index: Index, change: impl FnOnce(&mut Value) -> Value) {
        self.remember_before(key);
        let (_, is_first_write) = self.set_value(key, index, change);
        // If the entry has written the key before, it has already been touched.
        if is_first_write {
            self.touch(key, Touch::Written);
        }
    }

    /// Replaces a key's value with `change(old value)`. An absent key has an empty old value. The version
    /// rises once for each entry. Returns the key's new record without the value, and whether the version has
    /// risen.
    fn set_value(
        &mut self,
        key: &[u8],
        index: Index,
        change: impl FnOnce(&mut Value) -> Value,
    ) -> (Record<()>, bool) {
        // `sum` is the store's share of the state hash, and `bytes` its size. Subtract the old record from both,
        // and add the new one.
        let Store { map, sum, bytes, garbage, .. } = self;
        map.alter(key, |mut slot| {
            let metadata = match slot.record() {
                Some(old) => {
                    *sum = sum.wrapping_sub(old.element(key));
                    *bytes -= old.value.size();
                    old.with(())
                }
                None => {
                    *bytes += key.len() as u64;
                    Record { value: (), version: 0, mod_index: Index::ZERO, created: index }
                }
            };
            let mut old = slot.take_value();
            let value = change(&mut old);
            // If `change` has left a large map behind, another thread frees it.
            old.discard(garbage);
            let mut record = metadata.with(value.as_ref());
            let is_first_write = record.mod_index != index;
            if is_first_write {
                record.version += 1;
                record.mod_index = index;
                // In version 1, the creation index equals `mod_index`. So it gets its own element in the state
                // hash only with version 2, and later versions don't change that element.
                if record.version == 2 {
                    *sum = sum.wrapping_add(creation_element(key, record.stored()));
                }
            }
            *sum = sum.wrapping_add(record.element(key));
            *bytes += record.value.size();
            slot.set(record);
            (record.with(()), is_first_write)
        })
    }
}

/// Applies an effect that sets or removes fields of this map, and returns true. Returns false, and changes
/// nothing, for any effect that [`Store::apply_effect`] must handle: one that replaces the value, empties the map,
/// or removes no field.
fn try_change_map(map: &mut Value, effect: Effect<'_>) -> bool {
    let fields = map.as_ref().map().expect("a field was just set");
    *map = match effect {
        Effect::SetField { kind, field, value } if kind == fields.kind() => {
            mem::take(map).with_field(kind, field, value)
        }
        Effect::RemoveFields { first, last } => match fields.ranks(first, last) {
            ranks if ranks.is_empty() || ranks.len() == fields.len() => return false,
            ranks => mem::take(map).without_fields(ranks),
        },
        _ => return false,
    };
    true
}
