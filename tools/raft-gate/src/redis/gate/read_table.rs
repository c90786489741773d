//! Which clients of one user have read which keys, and may have them in their caches.
//!
//! The answer to a read and the notice of a change come over different connections, in either order. But both name an
//! entry of the log, so the table can tell which was first.

use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hasher};

use bytes::Bytes;
use raft_model::Index;

use super::clients::ClientId;

/// The length of [`ReadTable::last_changes`].
const HASH_BUCKETS: usize = 4096;

/// What a key takes beside its name and its readers.
const KEY_OVERHEAD_BYTES: usize = 112;

#[derive(Debug, Default)]
pub(super) struct ReadTable {
    /// The readers of each name, by the number of their connection. As in Redis, one that has left stays until
    /// the key changes or is evicted.
    readers: BTreeMap<Bytes, Vec<KeyReader>>,
    /// The number of all readers.
    pub(super) reader_count: usize,
    key_bytes: usize,
    /// For each hash of a name, the last entry that has changed such a key. A collision only costs a needless
    /// invalidation. It is empty until the first change.
    last_changes: Vec<Index>,
    /// Up to this entry, any key may have changed.
    pub(super) flushed_through: Index,
    /// Evictions go round the table, and continue at this name.
    last_evicted: Bytes,
}

#[derive(Debug)]
struct KeyReader {
    client: ClientId,
    /// What it has read includes the changes up to this entry.
    read_at: Index,
}

impl ReadTable {
    /// Notes that all caches were flushed in the place of the changes up to this entry.
    pub(super) fn flush(&mut self, through: Index) {
        let flushed_through = self.flushed_through.max(through);
        *self = ReadTable { flushed_through, ..ReadTable::default() };
    }

    pub(super) fn key_count(&self) -> usize {
        self.readers.len()
    }

    /// About how much memory it takes.
    pub(super) fn memory_bytes(&self) -> usize {
        self.key_bytes
            + self.key_count() * KEY_OVERHEAD_BYTES
            + self.reader_count * size_of::<KeyReader>()
    }

    /// Whether a change of this key after the entry `index` may have been noticed already.
    pub(super) fn may_have_changed(&self, key: &[u8], index: Index) -> bool {
        let last_change = self.last_changes.get(bucket_index(key)).copied().unwrap_or_default();
        last_change.max(self.flushed_through) > index
    }

    /// Notes that a client has read a key as it was after the entry `read_at`.
    pub(super) fn record_read(&mut self, key: &[u8], client: ClientId, read_at: Index) {
        let reader = KeyReader { client, read_at };
        let Some(readers) = self.readers.get_mut(key) else {
            self.readers.insert(Bytes::copy_from_slice(key), vec![reader]);
            self.key_bytes += key.len();
            self.reader_count += 1;
            return;
        };
        // An earlier read of this client stays: it may have cached another part of the key.
        if let Err(position) =
            readers.binary_search_by_key(&client.serial, |other| other.client.serial)
        {
            readers.insert(position, reader);
            self.reader_count += 1;
        }
    }

    /// Notes that this entry has changed a key. Takes the clients that have read it before.
    pub(super) fn take_stale_readers(&mut self, key: &[u8], index: Index) -> Vec<ClientId> {
        self.last_changes.resize(HASH_BUCKETS, Index::ZERO);
        self.last_changes[bucket_index(key)] = index;
        self.take_readers(key, |reader| reader.read_at < index)
    }

    /// Removes a key, and returns its name and its readers.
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
    hasher.finish() as usize % HASH_BUCKETS
}
