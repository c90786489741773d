//! The in-memory store: an ordered copy-on-write map from keys to values. Every write also
//! maintains the expiry index, the change records, and the store's contribution to the *state
//! hash*, which nodes compare to detect divergence.
//!
//! An `Item` is a key's value bytes, version and modification index, and a `StoredItem` adds its
//! creation index. A `Record` has the same metadata, but its value may also be a *map* (a Redis
//! collection). The *current entry* is the log entry that is being applied.

mod effects;
pub(super) mod journal;
mod prepared;
mod recording;
pub(super) mod revisions;

use std::convert::Infallible;
use std::ops::Bound;
use std::sync::Arc;

use raft_model::{Hash128, Index, LogTime};

pub use self::effects::TypedValue;
use self::journal::{ChangeJournal, PreviousVersion};
pub use self::prepared::PreparedStore;
use self::recording::PendingChanges;
use super::changes::{ChangeKind, EntryChanges, KeyVersion};
use super::expiry::Expiry;
use super::expiry_index::{self, ExpiryIndex};
use super::item::{Item, StoredItem, UNKNOWN_CREATION};
use super::map::{Map, MapBuilder, MapKind};
use super::records::{self, Record, RecordMap, RecordRef};
use super::snapshot::StoreRestorer;
use super::value::{Value, ValueRef};

/// The tags that distinguish the elements of the state hash: a key with a plain value, a key with a
/// map, and a key's creation index.
const KEY_HASH_TAG: u8 = 1;
const MAP_HASH_TAG: u8 = 12;
const CREATE_INDEX_HASH_TAG: u8 = 10;

/// The maximum memory overhead of a key, beyond the bytes of the key and its value. An expiring key
/// has twice this overhead, because it is also in the expiry index.
pub const KEY_OVERHEAD_BYTES: u64 = 96;

/// The key-value store. Cloning is O(1), and the clone shares all tree nodes.
#[derive(Clone, Debug, Default)]
pub struct Store {
    pub(super) records: RecordMap,
    /// The keys that expire. Each of them is also in `records`.
    pub(super) expiry_index: ExpiryIndex,
    /// The undo log for reads at earlier revisions.
    pub journal: ChangeJournal,
    /// Whether a key's creation index is preserved when the key is overwritten. This depends on the
    /// cluster's feature level.
    pub(super) keeps_create_index: bool,
    /// The changes made by the current entry.
    pub changes: EntryChanges,
    pending_changes: PendingChanges,
    /// Whether the current entry has finished deleting expired keys and has reached its command.
    pub(super) has_started_command: bool,
    /// The large maps that the current entry has discarded. A node frees them on another thread.
    pub garbage: Vec<Value>,
    /// The keys restored so far, while a snapshot is being loaded.
    pub(super) restorer: Option<Box<StoreRestorer>>,
    /// The store as of the next entry, if this node has already executed that entry.
    pub prepared: Option<PreparedStore>,
    /// Whether applying the next entry saves its result in `prepared`. Only set on a clone.
    pub(super) is_preparing: bool,
    /// Replaced whenever defragmentation moves blocks, and so shared only with the clones that were
    /// made since.
    pub(super) placement: Arc<()>,
    /// The number of keys that have expired since the store was loaded. Not part of the replicated
    /// state.
    pub expired_key_count: u64,
    /// The total size of all keys and values.
    bytes: u64,
    /// The keys' contribution to the state hash: the wrapping sum of their hashes. A write
    /// subtracts the old hash and adds the new one.
    hash_sum: u128,
}

impl<'a> RecordRef<'a> {
    const fn new(StoredItem { item, create_index }: StoredItem<'a>) -> RecordRef<'a> {
        let Item { value, version, mod_index } = item;
        Record { value: ValueRef::Plain(value), version, mod_index, create_index }
    }

    fn item(self) -> Item<'a> {
        Item { value: self.value.bytes(), version: self.version, mod_index: self.mod_index }
    }

    pub(super) fn stored_item(self) -> StoredItem<'a> {
        StoredItem { item: self.item(), create_index: self.create_index }
    }

    const fn to_key_version(self, key: &'a [u8], expiry: Expiry<'a>) -> KeyVersion<'a> {
        let Record { value, version, mod_index, create_index } = self;
        KeyVersion { key, value, version, mod_index, create_index, expiry }
    }

    /// The record's contribution to the state hash, excluding its creation index.
    fn hash_with_key(self, key: &[u8]) -> u128 {
        key_hash(key, self.item(), self.value.as_map())
    }
}

impl Store {
    pub(super) fn get(&self, key: &[u8]) -> Option<Item<'_>> {
        self.records.get(key).map(Record::item)
    }

    /// The current value and metadata of `key`.
    pub fn key_version<'a>(&'a self, key: &'a [u8]) -> Option<KeyVersion<'a>> {
        Some(self.records.get(key)?.to_key_version(key, self.expiry(key)))
    }

    /// Iterates over the keys >= `from` in ascending order.
    pub(super) fn iter_from(&self, from: &[u8]) -> impl Iterator<Item = (&[u8], Item<'_>)> {
        self.iter_stored(Bound::Included(from)).map(|(key, stored)| (key, stored.item))
    }

    /// Iterates over the keys starting at `bound` in ascending order, with their creation indexes.
    pub(super) fn iter_stored<'a>(
        &'a self,
        bound: Bound<&[u8]>,
    ) -> impl Iterator<Item = (&'a [u8], StoredItem<'a>)> + use<'a> {
        self.records.iter_from(bound).map(|(key, record)| (key, record.stored_item()))
    }

    /// Iterates over the keys < `to` in descending order. `None` means unbounded.
    pub(super) fn iter_before<'a>(
        &'a self,
        to: Option<&[u8]>,
    ) -> impl Iterator<Item = (&'a [u8], Item<'a>)> + use<'a> {
        self.records.iter_before(to).map(|(key, record)| (key, record.item()))
    }

    /// Sets the value and the expiry of `key`, and returns its new version. If `expiry` is `None`,
    /// the key keeps its current expiry.
    pub(super) fn put(
        &mut self,
        key: &[u8],
        value: &[u8],
        expiry: Option<Expiry<'_>>,
        index: Index,
    ) -> u64 {
        let Ok(version) = self.put_with(key, expiry, index, |_| Ok::<_, Infallible>(value));
        version
    }

    /// Like [`Store::put`], but `compute_value` derives the new value from the current one. If it
    /// fails, nothing changes.
    pub(super) fn put_with<V: AsRef<[u8]>, E>(
        &mut self,
        key: &[u8],
        expiry: Option<Expiry<'_>>,
        index: Index,
        compute_value: impl FnOnce(Option<Item<'_>>) -> Result<V, E>,
    ) -> Result<u64, E> {
        let previous = self.capture_previous(key);
        let Store { records, hash_sum, bytes, keeps_create_index, garbage, .. } = self;
        let new_record = records.update(
            key,
            #[inline(always)]
            |mut slot| {
                let current = slot.record();
                let value = compute_value(current.map(Record::item))?;
                let item = Item { value: value.as_ref(), version: 1, mod_index: index };
                let mut record = Record::new(StoredItem::from_item(item));
                *bytes += item.value.len() as u64;
                if let Some(old) = current {
                    let old_hash = slot.cached_hash().unwrap_or_else(|| old.hash_with_key(key));
                    *hash_sum = hash_sum.wrapping_sub(old_hash);
                    *bytes -= old.value.size();
                    record.version = old.version + 1;
                    record.create_index = old.create_index;
                    // In version 1, the creation index equals `mod_index`. So it gets its own element in the state
                    // hash only with version 2, and later versions don't change that element.
                    if record.version == 2 {
                        if !*keeps_create_index {
                            record.create_index = UNKNOWN_CREATION;
                        }
                        *hash_sum =
                            hash_sum.wrapping_add(create_index_hash(key, record.stored_item()));
                    }
                    if old.value.as_map().is_some() {
                        slot.take_value().discard(garbage);
                    }
                } else {
                    *bytes += key.len() as u64;
                }
                let hash = plain_key_hash(key, record.item());
                *hash_sum = hash_sum.wrapping_add(hash);
                slot.set_with_hash(record, hash);
                let Record { version, create_index, .. } = record;
                Ok(Record { value, version, mod_index: index, create_index })
            },
        )?;
        if let Some(expiry) = expiry {
            self.expiry_index.set(key, expiry);
        }
        self.record_write(key, new_record.with_value(new_record.value.as_ref()), expiry, previous);
        Ok(new_record.version)
    }

    /// Sets the expiry of an existing key.
    pub(super) fn set_expiry(&mut self, key: &[u8], expiry: Expiry<'_>) {
        let previous = self.capture_previous(key);
        self.expiry_index.set(key, expiry);
        self.record_non_write(key, ChangeKind::ExpiryChanged, previous);
    }

    /// Removes `key` and records the change as `reason`. Returns whether the key existed.
    pub(super) fn remove(&mut self, key: &[u8], reason: ChangeKind) -> bool {
        let previous = self.capture_previous(key);
        let existed = self.remove_unrecorded(key);
        if existed {
            self.record_non_write(key, reason, previous);
        }
        existed
    }

    /// Removes the keys attached to a session that has ended, and returns their number.
    pub(super) fn remove_session_keys(&mut self, session: &[u8]) -> usize {
        let Some(keys) = self.expiry_index.take_session_keys(session) else { return 0 };
        let reason = self.expiry_change_kind();
        for (key, ()) in keys.iter() {
            // One entry may remove a very large number of keys here, so look up each key only once.
            let key = key.as_bytes();
            let record =
                self.records.remove(key).expect("every key in the expiry index has a record");
            self.subtract_from_totals(key, record.as_ref(), record.as_ref().hash_with_key(key));
            let last_version = record.as_ref().to_key_version(key, Expiry::WithSession(session));
            let previous = if self.journal.covers(key) {
                PreviousVersion::capture(Some(last_version))
            } else {
                PreviousVersion::Uncovered
            };
            self.record_non_write(key, reason, previous);
            record.value.discard(&mut self.garbage);
        }
        keys.len()
    }

    /// The change kind for a key that expires now: before or after the entry's command.
    pub(super) const fn expiry_change_kind(&self) -> ChangeKind {
        if self.has_started_command { ChangeKind::ExpiredAfter } else { ChangeKind::ExpiredBefore }
    }

    /// Removes `key` and returns whether it existed. The caller must record the change.
    fn remove_unrecorded(&mut self, key: &[u8]) -> bool {
        // Check first, because `remove` copies the nodes shared with a clone even if the key is
        // absent.
        let Some(hash) = self.records.get_hash(key, |record| record.hash_with_key(key)) else {
            return false;
        };
        let Some(record) = self.records.remove(key) else { return false };
        self.subtract_from_totals(key, record.as_ref(), hash);
        self.expiry_index.remove(key);
        record.value.discard(&mut self.garbage);
        true
    }

    /// Subtracts a removed key from the hash sum and the total size.
    fn subtract_from_totals(&mut self, key: &[u8], record: RecordRef<'_>, hash: u128) {
        self.hash_sum = self.hash_sum.wrapping_sub(hash);
        self.hash_sum = self.hash_sum.wrapping_sub(create_index_hash(key, record.stored_item()));
        self.bytes -= key.len() as u64 + record.value.size();
    }

    /// The number of keys.
    #[expect(clippy::len_without_is_empty, reason = "no caller needs it")]
    pub fn len(&self) -> u64 {
        self.records.len() as u64
    }

    /// The expiry of an existing key.
    pub fn expiry(&self, key: &[u8]) -> Expiry<'_> {
        self.expiry_index.get(key)
    }

    /// The number of keys that have a TTL or are attached to a session.
    pub const fn expiring_key_count(&self) -> u64 {
        self.expiry_index.len()
    }

    /// The earliest time at which a key's TTL elapses.
    pub(crate) fn next_expiry(&self) -> Option<LogTime> {
        self.expiry_index.next_expiry()
    }

    /// The total size of all keys and values.
    pub const fn bytes(&self) -> u64 {
        self.bytes
    }

    /// The estimated memory used by the keys and values, including data structure overhead.
    pub fn memory_usage(&self) -> u64 {
        let overhead_bytes = (self.len() + self.expiring_key_count()) * KEY_OVERHEAD_BYTES;
        self.bytes + overhead_bytes + self.expiry_index.long_key_bytes()
    }

    /// The store's contribution to the state hash: the sum of the hashes of all keys and their
    /// expiries.
    pub(super) const fn hash_sum(&self) -> u128 {
        self.hash_sum.wrapping_add(self.expiry_index.hash_sum())
    }
}

/// Builds a store from the keys of a snapshot, which arrive in ascending order.
#[derive(Clone, Debug, Default)]
pub(super) struct StoreBuilder {
    records: records::RecordMapBuilder,
    last_key: Vec<u8>,
    /// The record of the last key, if its value is empty. It isn't in `records` yet, because fields
    /// may follow and turn it into a map.
    pending_record: Option<Record<Value>>,
    /// The fields of the pending record so far.
    fields: MapBuilder,
    expiry_index: expiry_index::ExpiryIndexBuilder,
    bytes: u64,
    hash_sum: u128,
}

impl StoreBuilder {
    /// Adds a key. Returns false if it isn't greater than the previous key.
    pub(super) fn push(&mut self, key: &[u8], stored: StoredItem<'_>) -> bool {
        if *key <= *self.last_key {
            return false;
        }
        self.flush_pending();
        key.clone_into(&mut self.last_key);
        match stored.item.value {
            // A snapshot encodes a map as a key with an empty value, followed by its fields.
            [] => self.pending_record = Some(Record::new(stored).with_value(Value::Empty)),
            _ => self.push_record(Record::new(stored)),
        }
        true
    }

    /// Adds a field to the last key. Returns false unless that key has an empty value, or holds a
    /// map of the same kind whose fields are all less than `field`.
    pub(super) fn push_field(&mut self, kind: MapKind, field: &[u8], value: &[u8]) -> bool {
        self.pending_record.is_some() && self.fields.push(kind, field, value)
    }

    /// Adds the pending record, if any, together with its fields.
    fn flush_pending(&mut self) {
        let Some(mut record) = self.pending_record.take() else { return };
        if let Some((kind, root)) = self.fields.finish() {
            record.value = Value::from_root(kind, root);
        }
        self.push_record(record.as_ref());
    }

    /// Adds `record` under `last_key`, and updates the hash sum and the total size.
    fn push_record(&mut self, record: RecordRef<'_>) {
        let key = &self.last_key;
        self.records.push(key, record);
        self.hash_sum = self.hash_sum.wrapping_add(record.hash_with_key(key));
        self.hash_sum = self.hash_sum.wrapping_add(create_index_hash(key, record.stored_item()));
        self.bytes += key.len() as u64 + record.value.size();
    }

    /// The number of keys attached to `session` so far.
    pub(super) fn session_key_count(&self, session: &[u8]) -> u32 {
        self.expiry_index.session_key_count(session)
    }

    /// Sets the expiry of a key that has already been added.
    pub(super) fn set_expiry(&mut self, key: &[u8], expiry: Expiry<'_>) {
        self.expiry_index.push(key, expiry);
    }

    pub(super) fn finish(mut self) -> Store {
        self.flush_pending();
        let StoreBuilder { records, expiry_index, bytes, hash_sum, .. } = self;
        Store {
            records: records.finish(),
            expiry_index: expiry_index.finish(),
            bytes,
            hash_sum,
            ..Store::default()
        }
    }
}

/// The contribution to the state hash of a key that holds either a plain value or a map.
pub(super) fn key_hash(key: &[u8], item: Item<'_>, map: Option<Map<'_>>) -> u128 {
    let Some(map) = map else { return plain_key_hash(key, item) };
    let hasher = Hash128::element(MAP_HASH_TAG).u64(item.version).u64(item.mod_index.0);
    hasher.bytes(&[map.kind() as u8]).u64(map.hash_sum()).bytes(key).finish()
}

/// The contribution to the state hash of a key with a plain value.
fn plain_key_hash(key: &[u8], item: Item<'_>) -> u128 {
    let hasher = Hash128::element(KEY_HASH_TAG).u64(item.version).u64(item.mod_index.0);
    hasher.u32(key.len() as u32).bytes(key).bytes(item.value).finish()
}

/// The contribution of a key's creation index to the state hash; 0 if the index is unknown or can
/// be inferred from the version.
pub(super) fn create_index_hash(key: &[u8], stored: StoredItem<'_>) -> u128 {
    let create_index = stored.explicit_create_index();
    create_index
        .map_or(0, |index| Hash128::element(CREATE_INDEX_HASH_TAG).u64(index.0).bytes(key).finish())
}

#[cfg(test)]
mod tests {
    use bytes::BytesMut;

    use super::*;
    use crate::kv::Effect;
    use crate::machine::state::ReplicatedState;

    fn snapshot_passes_hash_check(store: &Store) -> bool {
        let mut image =
            ReplicatedState { machine: store.clone(), ..ReplicatedState::default() }.image();
        while image.next_chunk(&mut BytesMut::new(), 1000) {}
        image.is_intact()
    }

    #[test]
    fn snapshot_releases_keys_once_written() {
        let mut store = Store::default();
        for number in 0..2000_u16 {
            store.put(&number.to_be_bytes(), &[0; 300], None, Index(2));
        }
        let mut image =
            ReplicatedState { machine: store.clone(), ..ReplicatedState::default() }.image();
        // This writes about half of the keys: key 100, but not key 1900. A later put has to copy a
        // value only if the snapshot still shares it.
        image.next_chunk(&mut BytesMut::new(), 300_000);
        let is_copied = [100_u16, 1900].map(u16::to_be_bytes).map(|key| {
            let old_address = store.get(&key).unwrap().value.as_ptr();
            store.put(&key, &[1; 300], None, Index(3));
            store.get(&key).unwrap().value.as_ptr() != old_address
        });
        assert_eq!(is_copied, [false, true]);
    }

    #[test]
    fn snapshot_releases_map_fields_once_written() {
        // Sets a field and returns the address of its value.
        let set_field = |store: &mut Store, number: u16| {
            let field = &number.to_be_bytes();
            let effect = Effect::SetField { kind: MapKind::Hash, field, value: &[0; 300] };
            store.apply_effect(b"hash", effect, Index(2));
            let Some((TypedValue::Map(map), _)) = store.get_typed(b"hash") else {
                panic!("expected a map")
            };
            map.get(field).unwrap().as_ptr()
        };
        let mut store = Store::default();
        for number in 0..2000 {
            set_field(&mut store, number);
        }
        let [early_address, late_address] = [100, 1900].map(|number| set_field(&mut store, number));
        let mut image =
            ReplicatedState { machine: store.clone(), ..ReplicatedState::default() }.image();
        // This writes about half of the fields, so the snapshot still shares field 1900, but not
        // field 100.
        image.next_chunk(&mut BytesMut::new(), 300_000);
        assert_eq!(set_field(&mut store, 100), early_address);
        assert_ne!(set_field(&mut store, 1900), late_address);
        while image.next_chunk(&mut BytesMut::new(), 300_000) {}
        assert!(image.is_intact());
    }

    #[test]
    fn cached_hash_is_right_after_any_two_writes() {
        let writes: [fn(&mut Store, Index); 6] = [
            |store, index| _ = store.put(b"k", &[index.0 as u8; 2000], None, index),
            |store, index| _ = store.put(b"k", &[1; 500], None, index),
            // This inline value is as long as a hash.
            |store, index| _ = store.put(b"k", &[1; 16], None, index),
            |store, _| _ = store.remove(b"k", ChangeKind::ExpiredAfter),
            |store, _| _ = store.records.relocate_after(b"", 1),
            |store, index| {
                let effect =
                    Effect::SetField { kind: MapKind::Hash, field: b"f", value: &[0; 2000] };
                store.apply_effect(b"k", effect, index);
            },
        ];
        // The high index needs a wide record.
        for start in [2, 1 << 50] {
            for (second, third) in writes.into_iter().flat_map(|a| writes.map(|b| (a, b))) {
                let mut store = Store::default();
                writes[0](&mut store, Index(start));
                assert!(store.records.get_hash(b"k", |_| panic!("it isn't cached")).is_some());
                second(&mut store, Index(start + 1));
                third(&mut store, Index(start + 2));
                assert!(snapshot_passes_hash_check(&store));
            }
        }
    }

    #[test]
    fn snapshot_detects_memory_corruption() {
        let mut store = Store::default();
        for number in 1..100 {
            store.put(&[number], b"value", None, Index(u64::from(number)));
        }
        assert!(snapshot_passes_hash_check(&store));
        // Bypass `put`, so that the hash sum isn't updated.
        let corrupted = store.records.get(&[7]).unwrap().with_value(ValueRef::Plain(b"valuf"));
        store.records.update(&[7], |slot| slot.set(corrupted));
        assert!(!snapshot_passes_hash_check(&store));
    }
}
