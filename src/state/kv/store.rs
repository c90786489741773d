//! The ordered map of keys to values.

mod effects;
pub(super) mod journal;
pub(super) mod past;
mod prepared;
mod recording;

use std::convert::Infallible;
use std::ops::Bound;

use raft_model::{Hash128, Index, LogTime};

pub use self::effects::Typed;
use self::journal::{Before, Journal};
pub use self::prepared::Prepared;
use self::recording::Unrecorded;
use super::changes::{ChangeKind, EntryChanges, KeyVersion};
use super::expirations::{self, Expirations};
use super::item::{Item, Stored, UNKNOWN_CREATION};
use super::lifetime::KeyEnd;
use super::map::{Map, MapBuilder, MapKind};
use super::records::{self, Record, RecordRef, Records};
use super::snapshot::Restoring;
use super::value::{Value, ValueRef};

/// The tags of a key's element in the state hash, of that of a key with a map, and of that with its
/// creation index.
const ELEMENT: u8 = 1;
const MAP_ELEMENT: u8 = 12;
const CREATION_ELEMENT: u8 = 10;

/// What a key takes at most in addition to its own bytes and those of its value. A key that expires takes as
/// much again, since it is also found by its end.
pub const KEY_BYTES: u64 = 96;

/// The map. Cloning it takes no time and shares all nodes.
#[derive(Clone, Debug, Default)]
pub struct Store {
    pub(super) map: Records,
    /// Which keys expire. All of them are in the map.
    pub(super) expirations: Expirations,
    /// The undo log for reads at earlier revisions.
    pub journal: Journal,
    /// Whether the creation index of a key is kept when the key is written again.
    pub(super) keeps_creation: bool,
    /// What the present entry has changed.
    pub changes: EntryChanges,
    unrecorded: Unrecorded,
    /// Whether the present entry has finished deleting expired keys, and has reached its command.
    pub(super) has_begun_work: bool,
    /// The large maps that the present entry has dropped. A node frees them on another thread.
    pub garbage: Vec<Value>,
    /// While a snapshot is loaded, the keys that were read so far.
    pub(super) restoring: Option<Box<Restoring>>,
    /// The store after the next entry, if this node has executed that.
    pub prepared: Option<Prepared>,
    /// Whether applying the next entry leaves its result in `prepared`. Only for a clone.
    pub(super) is_preparing: bool,
    /// How often values were moved to defragment memory. A prepared store from before such a move is dropped.
    pub(super) relocations: u64,
    /// How many keys have expired since the store was loaded. It isn't replicated state.
    pub expired_keys: u64,
    /// The bytes of all keys and values.
    bytes: u64,
    /// The keys' share of the state hash: the wrapping sum of the hashes of their *elements*. A change subtracts
    /// the old hash and adds the new one.
    sum: u128,
}

impl<'a> RecordRef<'a> {
    const fn new(Stored { item, created }: Stored<'a>) -> RecordRef<'a> {
        let Item { value, version, mod_index } = item;
        Record { value: ValueRef::Plain(value), version, mod_index, created }
    }

    fn item(self) -> Item<'a> {
        Item { value: self.value.bytes(), version: self.version, mod_index: self.mod_index }
    }

    fn stored(self) -> Stored<'a> {
        Stored { item: self.item(), created: self.created }
    }

    const fn version_of(self, key: &'a [u8], end: KeyEnd<'a>) -> KeyVersion<'a> {
        let Record { value, version, mod_index, created } = self;
        KeyVersion { key, value, version, mod_index, created, end }
    }

    /// The record's share of the state hash, without the element for its creation index.
    fn element(self, key: &[u8]) -> u128 {
        element_of(key, self.item(), self.value.map())
    }
}

impl Store {
    pub(super) fn get(&self, key: &[u8]) -> Option<Item<'_>> {
        self.map.get(key).map(Record::item)
    }

    /// All that is known of a key.
    pub fn version_of<'a>(&'a self, key: &'a [u8]) -> Option<KeyVersion<'a>> {
        Some(self.map.get(key)?.version_of(key, self.end_of(key)))
    }

    /// The keys from `from` on, in order.
    pub(super) fn from(&self, from: &[u8]) -> impl Iterator<Item = (&[u8], Item<'_>)> {
        self.stored(Bound::Included(from)).map(|(key, stored)| (key, stored.item))
    }

    /// The keys from this bound on, in order, with their creation indexes.
    pub(super) fn stored<'a>(
        &'a self,
        bound: Bound<&[u8]>,
    ) -> impl Iterator<Item = (&'a [u8], Stored<'a>)> + use<'a> {
        self.map.from(bound).map(|(key, record)| (key, record.stored()))
    }

    /// Like [`Store::stored`], and with the map of each key that holds one.
    pub(super) fn with_maps<'a>(
        &'a self,
        bound: Bound<&[u8]>,
    ) -> impl Iterator<Item = (&'a [u8], Stored<'a>, Option<Map<'a>>)> + use<'a> {
        self.map.from(bound).map(|(key, record)| (key, record.stored(), record.value.map()))
    }

    /// The keys before `to`, the last one first; all keys if it is `None`.
    pub(super) fn before<'a>(
        &'a self,
        to: Option<&[u8]>,
    ) -> impl Iterator<Item = (&'a [u8], Item<'a>)> + use<'a> {
        self.map.before(to).map(|(key, record)| (key, record.item()))
    }

    /// Sets the value of `key` and when it expires, and returns its new version. Without an `end`, the key
    /// keeps its expiry.
    pub(super) fn put(
        &mut self,
        key: &[u8],
        value: &[u8],
        end: Option<KeyEnd<'_>>,
        index: Index,
    ) -> u64 {
        let Ok(version) = self.put_with(key, end, index, |_| Ok::<_, Infallible>(value));
        version
    }

    /// Like [`Store::put`], but `decide` computes the new value from the present one. If it fails, nothing changes.
    pub(super) fn put_with<V: AsRef<[u8]>, E>(
        &mut self,
        key: &[u8],
        end: Option<KeyEnd<'_>>,
        index: Index,
        decide: impl FnOnce(Option<Item<'_>>) -> Result<V, E>,
    ) -> Result<u64, E> {
        let before = self.before_change(key);
        let Store { map, sum, bytes, keeps_creation, garbage, .. } = self;
        let written = map.alter(key, |mut slot| {
            let present = slot.record();
            let value = decide(present.map(Record::item))?;
            let item = Item { value: value.as_ref(), version: 1, mod_index: index };
            let mut record = Record::new(Stored::of(item));
            *bytes += item.value.len() as u64;
            if let Some(old) = present {
                *sum = sum.wrapping_sub(old.element(key));
                *bytes -= old.value.size();
                record.version = old.version + 1;
                record.created = old.created;
                // In version 1, the creation index equals `mod_index`. So it gets its own element in the state
                // hash only with version 2, and later versions don't change that element.
                if record.version == 2 {
                    if !*keeps_creation {
                        record.created = UNKNOWN_CREATION;
                    }
                    *sum = sum.wrapping_add(creation_element(key, record.stored()));
                }
                if old.value.map().is_some() {
                    slot.take_value().discard(garbage);
                }
            } else {
                *bytes += key.len() as u64;
            }
            *sum = sum.wrapping_add(element(key, record.item()));
            slot.set(record);
            let Record { version, created, .. } = record;
            Ok(Record { value, version, mod_index: index, created })
        })?;
        if let Some(end) = end {
            self.expirations.set(key, end);
        }
        self.record_write(key, written.with(written.value.as_ref()), end, before);
        Ok(written.version)
    }

    /// Sets the expiry of an existing key.
    pub(super) fn set_end(&mut self, key: &[u8], end: KeyEnd<'_>) {
        let before = self.before_change(key);
        self.expirations.set(key, end);
        self.record(key, ChangeKind::ExpiryChanged, before);
    }

    /// Removes `key` for this reason, and returns whether it existed.
    pub(super) fn remove(&mut self, key: &[u8], reason: ChangeKind) -> bool {
        let before = self.before_change(key);
        let existed = self.erase(key);
        if existed {
            self.record(key, reason, before);
        }
        existed
    }

    /// Removes the keys of a session that has ended, and returns how many they were.
    pub(super) fn remove_with_session(&mut self, session: &[u8]) -> usize {
        let Some(keys) = self.expirations.take_session(session) else { return 0 };
        let reason = self.expiry_kind();
        for (key, ()) in keys.iter() {
            // One entry may do this for very many keys, so it seeks each only once.
            let key = key.bytes();
            let record = self.map.take(key).expect("the keys that expire are in the map");
            self.subtract(key, record.as_ref());
            let last = record.as_ref().version_of(key, KeyEnd::WithSession(session));
            let before =
                if self.journal.covers(key) { Before::of(Some(last)) } else { Before::Uncovered };
            self.record(key, reason, before);
            record.value.discard(&mut self.garbage);
        }
        keys.len()
    }

    /// The kind of change for a key that expires now: before or after the entry's command.
    pub(super) const fn expiry_kind(&self) -> ChangeKind {
        if self.has_begun_work { ChangeKind::ExpiredAfter } else { ChangeKind::ExpiredBefore }
    }

    /// Removes `key` and returns whether it existed. The caller records that.
    fn erase(&mut self, key: &[u8]) -> bool {
        // Look first, because `take` copies the nodes that a clone shares even if it finds no key.
        if self.map.get(key).is_none() {
            return false;
        }
        let Some(record) = self.map.take(key) else { return false };
        self.subtract(key, record.as_ref());
        self.expirations.clear(key);
        record.value.discard(&mut self.garbage);
        true
    }

    /// Takes a key that was removed out of the hash and the size.
    fn subtract(&mut self, key: &[u8], record: RecordRef<'_>) {
        self.sum = self.sum.wrapping_sub(record.element(key));
        self.sum = self.sum.wrapping_sub(creation_element(key, record.stored()));
        self.bytes -= key.len() as u64 + record.value.size();
    }

    /// The number of keys.
    #[expect(clippy::len_without_is_empty, reason = "no caller needs it")]
    pub fn len(&self) -> u64 {
        self.map.len() as u64
    }

    /// The expiry of an existing key.
    pub fn end_of(&self, key: &[u8]) -> KeyEnd<'_> {
        self.expirations.get(key)
    }

    /// How many keys expire, by time or with their sessions.
    pub const fn expiring_keys(&self) -> u64 {
        self.expirations.len()
    }

    /// The earliest end of a time to live.
    pub(crate) fn next_expiry(&self) -> Option<LogTime> {
        self.expirations.due()
    }

    /// The bytes of all keys and values.
    pub const fn bytes(&self) -> u64 {
        self.bytes
    }

    /// What the keys and values take in memory, with the structures around them.
    pub fn size(&self) -> u64 {
        self.bytes + (self.len() + self.expiring_keys()) * KEY_BYTES
    }

    /// The sum of the hashes of all keys and their expirations.
    pub(super) const fn sum(&self) -> u128 {
        self.sum.wrapping_add(self.expirations.sum())
    }
}

/// Builds a map from the keys of a snapshot, which come in order.
#[derive(Clone, Debug, Default)]
pub(super) struct Builder {
    map: records::Builder,
    last_key: Vec<u8>,
    /// The record of the last key, if its value is empty. Fields may follow and make it a map, so it isn't in
    /// `map` yet.
    open: Option<Record<Value>>,
    /// The fields of that key so far.
    fields: MapBuilder,
    expirations: expirations::Builder,
    bytes: u64,
    sum: u128,
}

impl Builder {
    /// Adds a key. Returns false if it doesn't come after the last one.
    pub(super) fn push(&mut self, key: &[u8], stored: Stored<'_>) -> bool {
        if *key <= *self.last_key {
            return false;
        }
        self.close();
        key.clone_into(&mut self.last_key);
        match stored.item.value {
            // A snapshot has a map as a key with an empty value, followed by its fields.
            [] => self.open = Some(Record::new(stored).with(Value::Empty)),
            _ => self.add_last_key(Record::new(stored)),
        }
        true
    }

    /// Adds a field to the last key. Returns false unless that has an empty value, or a map of this kind
    /// whose fields are all less.
    pub(super) fn push_field(&mut self, kind: MapKind, field: &[u8], value: &[u8]) -> bool {
        self.open.is_some() && self.fields.push(kind, field, value)
    }

    /// Adds the last key to the map, if it was held back for its fields.
    fn close(&mut self) {
        let Some(mut record) = self.open.take() else { return };
        if let Some((kind, root)) = self.fields.take() {
            record.value = Value::of_root(kind, root);
        }
        self.add_last_key(record.as_ref());
    }

    fn add_last_key(&mut self, record: RecordRef<'_>) {
        let key = &self.last_key;
        self.map.push(key, record);
        self.sum = self.sum.wrapping_add(record.element(key));
        self.sum = self.sum.wrapping_add(creation_element(key, record.stored()));
        self.bytes += key.len() as u64 + record.value.size();
    }

    /// How many keys belong to this session so far.
    pub(super) fn count_of(&self, session: &[u8]) -> u32 {
        self.expirations.count(session)
    }

    /// Sets when a key that was added expires.
    pub(super) fn set_expiration(&mut self, key: &[u8], end: KeyEnd<'_>) {
        self.expirations.push(key, end);
    }

    pub(super) fn finish(mut self) -> Store {
        self.close();
        let Builder { map, expirations, bytes, sum, .. } = self;
        Store {
            map: map.finish(),
            expirations: expirations.finish(),
            bytes,
            sum,
            ..Store::default()
        }
    }
}

/// The hash of the element of a key, which may have a map.
pub(super) fn element_of(key: &[u8], item: Item<'_>, map: Option<Map<'_>>) -> u128 {
    let Some(map) = map else { return element(key, item) };
    let head = Hash128::element(MAP_ELEMENT).u64(item.version).u64(item.mod_index.0);
    head.bytes(&[map.kind() as u8]).u64(map.sum()).bytes(key).finish()
}

/// The hash of the element of a key with a plain value.
fn element(key: &[u8], item: Item<'_>) -> u128 {
    let head = Hash128::element(ELEMENT).u64(item.version).u64(item.mod_index.0);
    head.u32(key.len() as u32).bytes(key).bytes(item.value).finish()
}

/// The hash of the element with a key's creation index. If that isn't known or follows from the
/// version, there is no such element, which counts as 0.
pub(super) fn creation_element(key: &[u8], stored: Stored<'_>) -> u128 {
    let told = stored.explicit_creation();
    told.map_or(0, |index| Hash128::element(CREATION_ELEMENT).u64(index.0).bytes(key).finish())
}

#[cfg(test)]
mod tests {
    use bytes::BytesMut;

    use super::*;
    use crate::kv::Effect;
    use crate::machine::key::Key;
    use crate::machine::state::Replicated;

    fn has_sound_image(store: &Store) -> bool {
        let mut image = Replicated { machine: store.clone(), ..Replicated::default() }.image();
        while image.next(&mut BytesMut::new(), 1000) {}
        image.is_sound()
    }

    #[test]
    fn values_that_move_in_memory_stay_what_they_are() {
        let mut store = Store::default();
        for number in 0..100 {
            store.put(&[number], &[number; 50], None, Index(u64::from(number) + 2));
        }
        let place = |store: &Store| store.get(&[7]).unwrap().value.as_ptr();
        let (before, first) = (store.clone(), place(&store));
        let (mut from, mut steps) = (Key::new(b""), 0);
        while let Some(key) = store.map.relocate_some(from.bytes(), 10_000) {
            (from, steps) = (key, steps + 1);
        }
        assert_eq!(steps, 4, "two pages each time: also short values take time");
        assert_ne!(place(&store), first);
        assert_eq!((store.sum(), store.bytes(), store.len()), (before.sum(), before.bytes(), 100));
        assert!(store.from(b"").eq(before.from(b"")) && has_sound_image(&store));
    }

    #[test]
    fn an_image_shares_only_the_keys_that_it_has_yet_to_write() {
        let mut store = Store::default();
        for number in 0..2000_u16 {
            store.put(&number.to_be_bytes(), &[0; 300], None, Index(2));
        }
        let mut image = Replicated { machine: store.clone(), ..Replicated::default() }.image();
        image.next(&mut BytesMut::new(), 300_000);
        let is_copied = [100_u16, 1900].map(u16::to_be_bytes).map(|key| {
            let before = store.get(&key).unwrap().value.as_ptr();
            store.put(&key, &[1; 300], None, Index(3));
            store.get(&key).unwrap().value.as_ptr() != before
        });
        assert_eq!(is_copied, [false, true]);
    }

    #[test]
    fn an_image_shares_only_the_fields_that_it_has_yet_to_write() {
        // Returns where the field's value is in memory afterwards.
        let set = |store: &mut Store, number: u16| {
            let field = &number.to_be_bytes();
            let effect = Effect::SetField { kind: MapKind::Hash, field, value: &[0; 300] };
            store.apply_effect(b"hash", effect, Index(2));
            let Some((Typed::Map(map), _)) = store.typed(b"hash") else { panic!("it is no map") };
            map.get(field).unwrap().as_ptr()
        };
        let mut store = Store::default();
        for number in 0..2000 {
            set(&mut store, number);
        }
        let [early, late] = [100, 1900].map(|number| set(&mut store, number));
        let mut image = Replicated { machine: store.clone(), ..Replicated::default() }.image();
        image.next(&mut BytesMut::new(), 300_000);
        assert_eq!(set(&mut store, 100), early);
        assert_ne!(set(&mut store, 1900), late);
        while image.next(&mut BytesMut::new(), 300_000) {}
        assert!(image.is_sound());
    }

    #[test]
    fn an_image_tells_that_memory_has_changed_a_value() {
        let mut store = Store::default();
        for number in 1..100 {
            store.put(&[number], b"value", None, Index(u64::from(number)));
        }
        assert!(has_sound_image(&store));
        let changed = store.map.get(&[7]).unwrap().with(ValueRef::Plain(b"valuf"));
        store.map.alter(&[7], |slot| slot.set(changed));
        assert!(!has_sound_image(&store));
    }
}
