//! The `CLIENT TRACKING` table: which clients of one user have read which keys, and so may have
//! cached them.
//!
//! Read responses and change notifications arrive over different connections, in either order. Both
//! carry a log index, so the table can tell which came first.

use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hasher};

use bytes::Bytes;
use raft_model::Index;

use crate::redis::gate::types::ClientId;

/// The length of [`TrackingTable::last_changes`].
const HASH_BUCKET_COUNT: usize = 4096;

/// The memory overhead per key, excluding the key bytes and the readers.
const KEY_OVERHEAD_BYTES: usize = 112;

#[derive(Debug, Default)]
pub(crate) struct TrackingTable {
    /// The readers of each key, sorted by client serial number. As in Redis, a disconnected reader
    /// stays until the key changes or is evicted.
    readers: BTreeMap<Bytes, Vec<KeyReader>>,
    /// The total number of readers over all keys.
    pub(super) reader_count: usize,
    key_bytes: usize,
    /// For each hash bucket, the log index of the last change to a key in that bucket. A collision
    /// only causes a spurious invalidation. Empty until the first change.
    last_changes: Vec<Index>,
    /// The log index up to which the last flush of all client caches covers changes. The table has
    /// no record of those changes, so any key may have changed up to this index.
    pub(super) flushed_through: Index,
    /// Eviction cycles through the table, and resumes at this key.
    last_evicted: Bytes,
}

#[derive(Debug)]
struct KeyReader {
    client: ClientId,
    /// The client's read reflects all changes up to this log index.
    read_at: Index,
}

impl TrackingTable {
    /// Records that all caches were flushed, which covers all changes up to log index `through`.
    pub(super) fn flush(&mut self, through: Index) {
        let flushed_through = self.flushed_through.max(through);
        *self = TrackingTable { flushed_through, ..TrackingTable::default() };
    }

    pub(crate) fn key_count(&self) -> usize {
        self.readers.len()
    }

    /// The table's approximate memory usage.
    pub(crate) fn memory_bytes(&self) -> usize {
        self.key_bytes
            + self.key_count() * KEY_OVERHEAD_BYTES
            + self.reader_count * size_of::<KeyReader>()
    }

    /// Whether a change to `key` after log index `index` may already have been reported.
    pub(super) fn may_have_changed(&self, key: &[u8], index: Index) -> bool {
        let last_change = self.last_changes.get(bucket_index(key)).copied().unwrap_or_default();
        last_change.max(self.flushed_through) > index
    }

    /// Records that a client has read `key` as of log index `read_at`.
    pub(super) fn record_read(&mut self, key: &[u8], client: ClientId, read_at: Index) {
        let reader = KeyReader { client, read_at };
        let Some(readers) = self.readers.get_mut(key) else {
            self.readers.insert(Bytes::copy_from_slice(key), vec![reader]);
            self.key_bytes += key.len();
            self.reader_count += 1;
            return;
        };
        // Keep an earlier read by the same client, which may have cached another part of the value.
        if let Err(position) =
            readers.binary_search_by_key(&client.serial, |other| other.client.serial)
        {
            readers.insert(position, reader);
            self.reader_count += 1;
        }
    }

    /// Records that `key` changed at log index `index`. Removes and returns the clients that read
    /// it earlier.
    pub(super) fn take_stale_readers(&mut self, key: &[u8], index: Index) -> Vec<ClientId> {
        self.last_changes.resize(HASH_BUCKET_COUNT, Index::ZERO);
        self.last_changes[bucket_index(key)] = index;
        self.take_readers(key, |reader| reader.read_at < index)
    }

    /// Evicts one key, and returns it with its readers.
    pub(super) fn evict(&mut self) -> Option<(Bytes, Vec<ClientId>)> {
        let tail = self.readers.range(self.last_evicted.clone()..);
        let (key, _) = tail.chain(&self.readers).next()?;
        let key = key.clone();
        let readers = self.take_readers(&key, |_| true);
        self.last_evicted = key.clone();
        Some((key, readers))
    }

    fn take_readers(
        &mut self,
        key: &[u8],
        should_remove: impl Fn(&KeyReader) -> bool,
    ) -> Vec<ClientId> {
        let Some(readers) = self.readers.get_mut(key) else { return Vec::new() };
        let removed = readers.extract_if(.., |reader| should_remove(reader));
        let clients: Vec<ClientId> = removed.map(|reader| reader.client).collect();
        self.reader_count -= clients.len();
        if readers.is_empty() {
            self.readers.remove(key);
            self.key_bytes -= key.len();
        }
        clients
    }
}

fn bucket_index(key: &[u8]) -> usize {
    let mut hasher = DefaultHasher::new();
    hasher.write(key);
    hasher.finish() as usize % HASH_BUCKET_COUNT
}
