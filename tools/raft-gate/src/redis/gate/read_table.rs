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
    readers: BTreeMap<Bytes, Vec<Reader>>,
    /// The number of all readers.
    pub(super) items: usize,
    name_bytes: usize,
    /// For each hash of a name, the last entry that has changed such a key. A collision only costs a needless
    /// invalidation. It is empty until the first change.
    last_changes: Vec<Index>,
    /// Up to this entry, any key may have changed.
    pub(super) flushed_through: Index,
    /// Evictions go round the table, and continue at this name.
    last_evicted: Bytes,
}

#[derive(Debug)]
struct Reader {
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

    pub(super) fn keys(&self) -> usize {
        self.readers.len()
    }

    /// About how much memory it takes.
    pub(super) fn bytes(&self) -> usize {
        self.name_bytes + self.keys() * KEY_OVERHEAD_BYTES + self.items * size_of::<Reader>()
    }

    /// Whether a change of this key after the entry `index` may have been noticed already.
    pub(super) fn may_have_changed(&self, name: &[u8], index: Index) -> bool {
        let last_change = self.last_changes.get(bucket_of(name)).copied().unwrap_or_default();
        last_change.max(self.flushed_through) > index
    }

    /// Notes that a client has read a key as it was after the entry `read_at`.
    pub(super) fn add(&mut self, name: &[u8], client: ClientId, read_at: Index) {
        let reader = Reader { client, read_at };
        let Some(readers) = self.readers.get_mut(name) else {
            self.readers.insert(Bytes::copy_from_slice(name), vec![reader]);
            self.name_bytes += name.len();
            self.items += 1;
            return;
        };
        // An earlier read of this client stays: it may have cached another part of the key.
        if let Err(at) = readers.binary_search_by_key(&client.number, |other| other.client.number) {
            readers.insert(at, reader);
            self.items += 1;
        }
    }

    /// Notes that this entry has changed a key. Takes the clients that have read it before.
    pub(super) fn take_outdated(&mut self, name: &[u8], index: Index) -> Vec<ClientId> {
        self.last_changes.resize(HASH_BUCKETS, Index::ZERO);
        self.last_changes[bucket_of(name)] = index;
        self.take_readers(name, |reader| reader.read_at < index)
    }

    /// Removes a key, and returns its name and its readers.
    pub(super) fn evict(&mut self) -> Option<(Bytes, Vec<ClientId>)> {
        let following = self.readers.range(self.last_evicted.clone()..);
        let (name, _) = following.chain(&self.readers).next()?;
        let name = name.clone();
        let readers = self.take_readers(&name, |_| true);
        self.last_evicted = name.clone();
        Some((name, readers))
    }

    fn take_readers(&mut self, name: &[u8], is_taken: impl Fn(&Reader) -> bool) -> Vec<ClientId> {
        let Some(readers) = self.readers.get_mut(name) else { return Vec::new() };
        let taken = readers.extract_if(.., |reader| is_taken(reader));
        let clients: Vec<ClientId> = taken.map(|reader| reader.client).collect();
        self.items -= clients.len();
        if readers.is_empty() {
            self.readers.remove(name);
            self.name_bytes -= name.len();
        }
        clients
    }
}

fn bucket_of(name: &[u8]) -> usize {
    let mut hasher = DefaultHasher::new();
    hasher.write(name);
    hasher.finish() as usize % HASH_BUCKETS
}
