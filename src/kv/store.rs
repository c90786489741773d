//! The ordered map of keys to values.

mod effects;
pub(super) mod journal;

use std::convert::Infallible;
use std::ops::Bound;

use arrayvec::ArrayVec;
use byteorder::{ByteOrder, LittleEndian};

pub use self::effects::Typed;
use self::journal::Journal;
use super::expirations::Expirations;
use super::item::{Item, Stored, UNKNOWN_CREATION};
use super::lifetime::KeyEnd;
use super::map::{Map, MapKind};
use super::snapshot::Restoring;
use super::value::Value;
use crate::machine::key::{Key, Sought};
use crate::machine::tree::{self, Tree};
use crate::model::{Hash128, Index, LogTime};

/// The tags of a key's element in the state hash, of that of a key with a map, and of that with its
/// creation index.
const ELEMENT: u8 = 1;
const MAP_ELEMENT: u8 = 12;
const CREATION_ELEMENT: u8 = 10;

/// What a key takes in addition to its own bytes and those of its value. A key that expires takes as
/// much again, since it is also found by its end.
pub(crate) const KEY_BYTES: u64 = 96;

/// Finding a key takes about as long as copying this many bytes.
const VISITED_BYTES: usize = 1024;

/// The map. Cloning it takes no time and shares all nodes.
#[derive(Clone, Debug, Default)]
pub struct Store {
    map: Tree<Key, Record>,
    /// Which keys expire. All of them are in the map.
    pub(super) expirations: Expirations,
    pub(crate) journal: Journal,
    /// Whether the creation index of a key is kept when the key is written again.
    pub(super) keeps_creation: bool,
    /// The creation indexes of the keys that the present entry has written again, in the order of
    /// the writes.
    pub(super) rewritten: Vec<Index>,
    /// The keys that it has deleted with ranges, and an empty one after those of each range.
    pub(super) swept: Vec<Key>,
    /// The keys that it has deleted because they had expired or their session had ended.
    pub(super) expired: Vec<Key>,
    /// How many of those it deleted before its own work.
    pub(super) expired_before: usize,
    /// The keys that its effects have written (true) or deleted.
    touched: Vec<(Key, bool)>,
    /// The large maps that it has dropped. A node frees them on another thread.
    pub(crate) garbage: Vec<Value>,
    /// The keys so far, while a snapshot is read.
    pub(super) restoring: Option<Box<Restoring>>,
    bytes: u64,
    sum: u128,
}

#[derive(Clone, Debug)]
struct Record {
    value: Value,
    version: u64,
    mod_index: Index,
    created: Index,
}

impl tree::Value for Record {
    fn count(&self) -> usize {
        self.value.count()
    }
}

impl Record {
    fn new(Stored { item, created }: Stored<'_>) -> Record {
        let Item { value, version, mod_index } = item;
        Record { value: Value::new(value), version, mod_index, created }
    }

    fn item(&self) -> Item<'_> {
        Item { value: self.value.bytes(), version: self.version, mod_index: self.mod_index }
    }

    fn stored(&self) -> Stored<'_> {
        Stored { item: self.item(), created: self.created }
    }

    /// The hash of its element.
    fn element(&self, key: &[u8]) -> u128 {
        element_of(key, self.item(), self.value.map())
    }
}

impl Store {
    /// Forgets what the last entry has done.
    pub(crate) fn forget_effects(&mut self) {
        self.rewritten.clear();
        self.swept.clear();
        self.expired.clear();
        self.expired_before = 0;
        self.touched.clear();
        self.garbage.clear();
    }

    pub(super) fn get(&self, key: &[u8]) -> Option<Item<'_>> {
        self.map.get(&Sought::new(key)).map(Record::item)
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
        self.map.from(bound).map(|(key, record)| (key.bytes(), record.stored()))
    }

    /// The same, with their maps.
    pub(super) fn with_maps<'a>(
        &'a self,
        bound: Bound<&[u8]>,
    ) -> impl Iterator<Item = (&'a [u8], Stored<'a>, Option<Map<'a>>)> + use<'a> {
        self.map.from(bound).map(|(key, record)| (key.bytes(), record.stored(), record.value.map()))
    }

    /// The keys before `to`, the last one first; all keys if it is `None`.
    pub(super) fn before<'a>(
        &'a self,
        to: Option<&[u8]>,
    ) -> impl Iterator<Item = (&'a [u8], Item<'a>)> + use<'a> {
        self.map.before(to).map(|(key, record)| (key.bytes(), record.item()))
    }

    /// Sets the value of `key` and returns its new version.
    pub(super) fn put(&mut self, key: &[u8], value: &[u8], index: Index) -> u64 {
        let Ok(version) = self.put_with(key, index, |_| Ok::<_, Infallible>(value));
        version
    }

    /// Sets the value of `key` to what `decide` makes of the present one, and returns its new
    /// version. An error changes nothing.
    pub(super) fn put_with<V: AsRef<[u8]>, E>(
        &mut self,
        key: &[u8],
        index: Index,
        decide: impl FnOnce(Option<Item<'_>>) -> Result<V, E>,
    ) -> Result<u64, E> {
        self.journal.skip(key);
        let (sum, bytes) = (&mut self.sum, &mut self.bytes);
        let (keeps_creation, rewritten) = (self.keeps_creation, &mut self.rewritten);
        let (mut version, garbage) = (Ok(1), &mut self.garbage);
        self.map.alter(&Sought::new(key), |mut present| {
            let value = match decide(present.as_deref().map(Record::item)) {
                Ok(value) => value,
                Err(error) => {
                    version = Err(error);
                    return None;
                }
            };
            let value = value.as_ref();
            *bytes += value.len() as u64;
            if let Some(record) = &mut present {
                *sum = sum.wrapping_sub(record.element(key));
                *bytes -= record.value.size();
                if record.value.map().is_some() {
                    record.value.take().discard(garbage);
                }
                record.value.set(value);
                record.version += 1;
                record.mod_index = index;
                *sum = sum.wrapping_add(element(key, record.item()));
                // Later writes leave the element with the creation index as it is.
                if record.version == 2 {
                    if !keeps_creation {
                        record.created = UNKNOWN_CREATION;
                    }
                    *sum = sum.wrapping_add(creation_element(key, record.stored()));
                }
                rewritten.push(record.created);
                version = Ok(record.version);
                return None;
            }
            let record = Record::new(Stored::of(Item { value, version: 1, mod_index: index }));
            *sum = sum.wrapping_add(element(key, record.item()));
            *bytes += key.len() as u64;
            Some((Key::new(key), record))
        });
        version
    }

    /// Removes `key` and returns whether it existed.
    pub(super) fn remove(&mut self, key: &[u8]) -> bool {
        let Some(record) = self.map.remove(&Sought::new(key)) else { return false };
        self.subtract(key, &record);
        self.journal.skip(key);
        self.expirations.clear(key);
        record.value.discard(&mut self.garbage);
        true
    }

    /// Takes a key that was removed out of the hash and the size.
    fn subtract(&mut self, key: &[u8], record: &Record) {
        self.sum = self.sum.wrapping_sub(record.element(key));
        self.sum = self.sum.wrapping_sub(creation_element(key, record.stored()));
        self.bytes -= key.len() as u64 + record.value.size();
    }

    /// Removes the first keys from `from` up to `to`, `most` of them, and returns whether there were
    /// any.
    pub(super) fn remove_range(&mut self, from: &[u8], to: &[u8], most: u32) -> bool {
        let all = self.map.from(Bound::Included(from)).map(|(key, _)| key);
        let range = all.take_while(|key| to.is_empty() || key.bytes() < to);
        let keys: Vec<Key> = range.take(most as usize).cloned().collect();
        for key in &keys {
            self.remove(key.bytes());
        }
        let existed = !keys.is_empty();
        self.swept.extend(keys);
        self.swept.push(Key::new(b""));
        existed
    }

    /// Gives the values of the keys after `after` another place in memory, until that has taken about as
    /// long as copying `most` bytes. Returns the last of these keys, or `None` if no more follow.
    pub(super) fn relocate_some(&mut self, after: &[u8], most: usize) -> Option<Key> {
        let mut left = most;
        let rest = self.map.from(Bound::Excluded(&Sought::new(after)));
        let part = rest.take_while(|(key, record)| {
            let is_wanted = left > 0;
            let bytes = key.bytes().len() + record.value.bytes().len();
            left = left.saturating_sub(VISITED_BYTES + bytes);
            is_wanted
        });
        let keys: Vec<Key> = part.map(|(key, _)| key.clone()).collect();
        for key in &keys {
            if let Some(record) = self.map.get_mut(&Sought::new(key.bytes())) {
                record.value.relocate();
            }
        }
        keys.into_iter().next_back()
    }

    pub(crate) fn len(&self) -> u64 {
        self.map.len() as u64
    }

    /// When a key that exists expires.
    pub(crate) fn end_of(&self, key: &[u8]) -> KeyEnd<'_> {
        self.expirations.get(key)
    }

    /// How many keys expire, by time or with their sessions.
    pub(crate) const fn expiring_keys(&self) -> u64 {
        self.expirations.len()
    }

    /// The earliest end of a time to live.
    pub(crate) fn next_expiry(&self) -> Option<LogTime> {
        self.expirations.due()
    }

    /// The bytes of all keys and values.
    pub(crate) const fn bytes(&self) -> u64 {
        self.bytes
    }

    /// What the keys and values take in memory, with the structures around them.
    pub(crate) fn size(&self) -> u64 {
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
    map: tree::Builder<Key, Record>,
    expirations: Expirations,
    bytes: u64,
    sum: u128,
}

impl Builder {
    /// Adds a key. Returns false if it doesn't come after the last one.
    pub(super) fn push(&mut self, key: &[u8], stored: Stored<'_>) -> bool {
        if !self.map.push(Key::new(key), Record::new(stored)) {
            return false;
        }
        self.sum = self.sum.wrapping_add(element(key, stored.item));
        self.sum = self.sum.wrapping_add(creation_element(key, stored));
        self.bytes += (key.len() + stored.item.value.len()) as u64;
        true
    }

    /// Adds a field to the last key. Returns false unless that has an empty value, or a map of this kind
    /// whose fields are all less.
    pub(super) fn push_field(&mut self, kind: MapKind, field: &[u8], value: &[u8]) -> bool {
        let Some((key, record)) = self.map.last_mut() else { return false };
        let follows = |map: Map<'_>| map.kind() == kind && map.rank(field) == map.len();
        if !record.value.map().map_or(record.value.bytes().is_empty(), follows) {
            return false;
        }
        let before = (record.element(key.bytes()), record.value.size());
        record.value = record.value.take().with_field(kind, field, value);
        self.sum = self.sum.wrapping_sub(before.0).wrapping_add(record.element(key.bytes()));
        self.bytes = self.bytes - before.1 + record.value.size();
        true
    }

    /// How many keys belong to this session so far.
    pub(super) fn count_of(&self, session: &[u8]) -> u32 {
        self.expirations.count(session)
    }

    /// Sets when a key that was added expires.
    pub(super) fn set_expiration(&mut self, key: &[u8], end: KeyEnd<'_>) {
        self.expirations.set(key, end);
    }

    pub(super) fn finish(self) -> Store {
        let Builder { map, expirations, bytes, sum } = self;
        Store { map: map.finish(), expirations, bytes, sum, ..Store::default() }
    }
}

/// An element of at most this many bytes is copied into one slice before it is hashed.
const TOGETHER_BYTES: usize = 512;

/// The hash of the element of a key, which may have a map.
pub(super) fn element_of(key: &[u8], item: Item<'_>, map: Option<Map<'_>>) -> u128 {
    let Some(map) = map else { return element(key, item) };
    let head = Hash128::element(MAP_ELEMENT).u64(item.version).u64(item.mod_index.0);
    head.bytes(&[map.kind() as u8]).u64(map.sum()).bytes(key).finish()
}

/// The hash of the element of a key with a plain value.
fn element(key: &[u8], item: Item<'_>) -> u128 {
    let mut head = [ELEMENT; 21];
    LittleEndian::write_u64(&mut head[1..9], item.version);
    LittleEndian::write_u64(&mut head[9..17], item.mod_index.0);
    LittleEndian::write_u32(&mut head[17..21], key.len() as u32);
    // Hashing one slice takes half the time of hashing three, and hashing is most of the work of a
    // start.
    let mut whole = ArrayVec::<u8, TOGETHER_BYTES>::new();
    let slices = [&head, key, item.value];
    match slices.iter().try_for_each(|slice| whole.try_extend_from_slice(slice)) {
        Ok(()) => Hash128::new().bytes(&whole).finish(),
        Err(_) => slices.iter().fold(Hash128::new(), |hash, slice| hash.bytes(slice)).finish(),
    }
}

/// The hash of the element with a key's creation index. If that isn't known or follows from the
/// version, there is no such element, which counts as 0.
pub(super) fn creation_element(key: &[u8], stored: Stored<'_>) -> u128 {
    let told = stored.told_creation();
    told.map_or(0, |index| Hash128::element(CREATION_ELEMENT).u64(index.0).bytes(key).finish())
}

#[cfg(test)]
mod tests {
    use bytes::BytesMut;

    use super::*;
    use crate::machine::state::Replicated;

    fn has_sound_image(store: &Store) -> bool {
        let mut image = Replicated { machine: store.clone(), ..Replicated::default() }.image();
        while image.next(&mut BytesMut::new(), 1000) {}
        image.is_sound()
    }

    #[test]
    fn a_leaf_of_the_map_with_its_counters_fits_into_1024_bytes() {
        let counters = 2 * size_of::<usize>();
        assert!(counters + tree::WIDTH * size_of::<(Key, Record)>() <= 1024);
    }

    #[test]
    fn values_that_move_in_memory_stay_what_they_are() {
        let mut store = Store::default();
        for number in 0..100 {
            store.put(&[number], &[number; 50], Index(u64::from(number) + 2));
        }
        let place = |store: &Store| store.get(&[7]).unwrap().value.as_ptr();
        let (before, first) = (store.clone(), place(&store));
        let mut after = Vec::new();
        let mut steps = 0;
        while let Some(key) = store.relocate_some(&after, 20 * (VISITED_BYTES + 51)) {
            after = key.bytes().to_vec();
            steps += 1;
        }
        assert_eq!(steps, 5, "20 keys each time: also short values take time");
        assert_ne!(place(&store), first);
        assert_eq!((store.sum(), store.bytes(), store.len()), (before.sum(), before.bytes(), 100));
        assert!(store.from(b"").eq(before.from(b"")) && has_sound_image(&store));
    }

    #[test]
    fn an_image_tells_that_memory_has_changed_a_value() {
        let mut store = Store::default();
        for number in 1..100 {
            store.put(&[number], b"value", Index(u64::from(number)));
        }
        assert!(has_sound_image(&store));
        store.map.get_mut(&[7][..]).unwrap().value = Value::new(b"valuf");
        assert!(!has_sound_image(&store));
    }
}
