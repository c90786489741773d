//! What executed commands read of the store, and what their effects do to it.

use std::mem;
use std::ops::Bound;

use super::{Store, creation_element};
use crate::kv::effect::{Effect, Executed};
use crate::kv::map::Map;
use crate::kv::records::{Record, RecordRef};
use crate::kv::value::Value;
use crate::kv::{DetailedEvent, Event, EventKind, KeyEnd, Written};
use crate::machine::Context;
use crate::machine::key::Key;
use crate::model::Index;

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
    pub(crate) fn typed(&self, key: &[u8]) -> Option<(Typed<'_>, Index)> {
        self.map.get(key).map(|record| (record.typed(), record.mod_index))
    }

    /// The keys from this one on, in order.
    pub(crate) fn typed_from<'a>(
        &'a self,
        from: &[u8],
    ) -> impl Iterator<Item = (&'a [u8], Typed<'a>)> + use<'a> {
        self.map.from(Bound::Included(from)).map(|(key, record)| (key, record.typed()))
    }

    /// How many keys are less than this one.
    pub(crate) fn rank(&self, key: &[u8]) -> usize {
        self.map.rank(key)
    }

    /// How many keys belong to the session of this name.
    pub(crate) fn keys_of_session(&self, name: &[u8]) -> u32 {
        self.expirations.count(name)
    }

    /// The key that has so many before it.
    pub(crate) fn nth(&self, rank: usize) -> Option<&[u8]> {
        self.map.nth(rank)
    }

    /// Applies the effects of the present entry.
    pub(in crate::kv) fn apply_effects(&mut self, executed: &Executed<'_>, context: &Context<'_>) {
        let mut effects = executed.effects().peekable();
        while let Some((key, effect)) = effects.next() {
            if let Effect::SetField { kind, field, value } = effect {
                // Changes of one map mostly come together. Its key is found, hashed and written once.
                self.rewrite(key, context.index(), |old| {
                    let mut map = mem::take(old).with_field(kind, field, value);
                    while effects.next_if(|it| it.0 == key && change_map(&mut map, it.1)).is_some()
                    {
                    }
                    map
                });
                continue;
            }
            self.apply_effect(key, effect, context.index());
            // It is short, but the whole value is copied and hashed.
            if let Effect::Patch { .. } = effect {
                context.count_steps(self.get(key).map_or(0, |it| it.value.len() / 512));
            }
        }
    }

    /// Applies an effect of the entry at `index`.
    pub(crate) fn apply_effect(&mut self, key: &[u8], effect: Effect<'_>, index: Index) {
        match effect {
            Effect::Put(value) => self.rewrite(key, index, |_| Value::new(value)),
            Effect::Patch { offset, bytes } => {
                self.rewrite(key, index, |old| old.patched(offset as usize, bytes));
            }
            Effect::Delete => self.delete(key, index),
            Effect::Expire if self.remove(key) => {
                self.expired.push(Key::new(key));
                self.expired_before = self.expired.len();
            }
            Effect::SetEnd(end) if self.get(key).is_some() => {
                self.journal.skip(key);
                self.expirations.set(key, end.map_or(KeyEnd::Never, KeyEnd::At));
            }
            Effect::SetField { kind, field, value } => {
                self.rewrite(key, index, |old| mem::take(old).with_field(kind, field, value));
            }
            Effect::RemoveFields { first, last } => {
                let Some((Typed::Map(map), _)) = self.typed(key) else { return };
                let ranks = map.ranks(first, last);
                if ranks.len() == map.len() {
                    self.delete(key, index);
                } else if !ranks.is_empty() {
                    self.rewrite(key, index, |old| mem::take(old).without_fields(ranks));
                }
            }
            Effect::CopyMap(source) => {
                let source = self.map.get(source).filter(|it| it.value.map().is_some());
                if let Some(map) = source.map(|it| it.value.to_owned()) {
                    self.rewrite(key, index, |_| map);
                }
            }
            Effect::JournaledPut { value, end } => self.journaled(key, |store| {
                store.rewrite(key, index, |_| Value::new(value));
                store.expirations.set(key, end);
            }),
            Effect::JournaledDelete => self.journaled(key, |store| store.delete(key, index)),
            Effect::Compact(revision) => {
                self.journal.compacted = self.journal.compacted.max(revision.min(index));
            }
            Effect::Expire | Effect::SetEnd(_) | Effect::Publish(_) => {}
        }
    }

    fn delete(&mut self, key: &[u8], index: Index) {
        // Nobody has seen a key that this entry created.
        let was_seen = self.map.get(key).is_some_and(|record| record.created != index);
        if self.remove(key) && was_seen {
            self.touched.push((Key::new(key), false));
        }
    }

    /// Sets the value of a key to what `change` makes of it; that of an absent key is empty. The version
    /// rises once for each entry.
    fn rewrite(&mut self, key: &[u8], index: Index, change: impl FnOnce(&mut Value) -> Value) {
        self.journal.skip(key);
        let Store { map, sum, bytes, touched, garbage, .. } = self;
        map.alter(key, |mut slot| {
            let numbers = match slot.record() {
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
            old.discard(garbage);
            let mut record = numbers.with(value.as_ref());
            if record.mod_index != index {
                (record.version, record.mod_index) = (record.version + 1, index);
                touched.push((Key::new(key), true));
                // Later writes leave the element with the creation index as it is.
                if record.version == 2 {
                    *sum = sum.wrapping_add(creation_element(key, record.stored()));
                }
            }
            *sum = sum.wrapping_add(record.element(key));
            *bytes += record.value.size();
            slot.set(record);
        });
    }

    /// What the effects of the last entry, at `index`, have done to keys: for each key its deletion, or
    /// the value that it ends with, or both. A map shows as an empty value.
    pub(crate) fn effect_events(
        &mut self,
        index: Index,
    ) -> impl Iterator<Item = DetailedEvent<'_>> {
        self.touched.sort_unstable();
        self.touched.dedup();
        self.touched
            .iter()
            .filter_map(|(key, is_written)| {
                let key = key.bytes();
                if !is_written {
                    return Some((key, EventKind::Deleted, None));
                }
                let record = self.map.get(key)?;
                let kind =
                    EventKind::Put { version: record.version, value: record.value.bytes().into() };
                let end = Some(self.expirations.get(key));
                Some((key, kind, Some(Written { created: record.created, end })))
            })
            .map(move |(key, kind, written)| DetailedEvent {
                event: Event { index, key, kind },
                written,
            })
    }
}

/// Applies an effect to a map, if that stays one of its kind. Returns whether it has.
fn change_map(map: &mut Value, effect: Effect<'_>) -> bool {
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
