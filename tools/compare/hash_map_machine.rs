//! A node whose custom state machine is a hash map, with the hasher and the allocator of the
//! servers in `peers/`. `run libraries` measures it.
//!
//! A command is a 16-byte key followed by the value. A query is a key.

use std::collections::hash_map::Entry;
use std::iter;
use std::process::ExitCode;

use mimalloc::MiMalloc;
use raft_node::machine::{BytesMut, Context, Error, Machine, SnapshotChunks};
use rustc_hash::FxHashMap;
use triomphe::Arc;

#[global_allocator]
static ALLOCATOR: MiMalloc = MiMalloc;

const CHUNK_BYTES: usize = 256 << 10;

type Key = [u8; 16];

struct Put<'a> {
    key: &'a Key,
    value: &'a [u8],
    encoded: &'a [u8],
}

struct Record {
    /// Shared with a snapshot in progress, and otherwise overwritten in place.
    value: Arc<[u8]>,
    /// The CRC-32 of key and value. Unlike the map's hasher, it is the same on every platform.
    checksum: u32,
}

#[derive(Default)]
struct HashMapMachine {
    records: FxHashMap<Key, Record>,
    /// The state hash. A sum doesn't depend on the order of the records.
    checksum_sum: u128,
    value_bytes: usize,
}

impl HashMapMachine {
    fn put(&mut self, Put { key, value, encoded }: Put<'_>) {
        let checksum = crc32fast::hash(encoded);
        self.checksum_sum += u128::from(checksum);
        self.value_bytes += value.len();
        match self.records.entry(*key) {
            Entry::Vacant(entry) => {
                entry.insert(Record { value: value.into(), checksum });
            }
            Entry::Occupied(entry) => {
                let record = entry.into_mut();
                self.checksum_sum -= u128::from(record.checksum);
                self.value_bytes -= record.value.len();
                record.checksum = checksum;
                match Arc::get_mut(&mut record.value) {
                    Some(old) if old.len() == value.len() => old.copy_from_slice(value),
                    _ => record.value = value.into(),
                }
            }
        }
    }
}

impl Machine for HashMapMachine {
    const NAME: &'static str = "map";

    type Command<'a> = Put<'a>;

    fn decode(encoded: &[u8]) -> Result<Put<'_>, Error> {
        let (key, value) = encoded.split_first_chunk().ok_or("a command needs a 16-byte key")?;
        Ok(Put { key, value, encoded })
    }

    fn apply(&mut self, _: &Context<'_>, put: Put<'_>, _: &mut BytesMut) -> Result<(), Error> {
        self.put(put);
        Ok(())
    }

    fn query(&mut self, _: &Context<'_>, key: &[u8], reply: &mut BytesMut) -> Result<(), Error> {
        let record = self.records.get(&Key::try_from(key)?).ok_or("no such key")?;
        reply.extend_from_slice(&record.value);
        Ok(())
    }

    fn snapshot(&mut self) -> Result<SnapshotChunks, Error> {
        let pairs = self.records.iter().map(|(key, record)| (*key, record.value.clone())).collect();
        // The iterator is lazy, so the snapshot thread does the sorting and the encoding.
        Ok(Box::new(iter::once(pairs).flat_map(encode_chunks).map(Ok)))
    }

    fn clear(&mut self) -> Result<(), Error> {
        *self = Self::default();
        Ok(())
    }

    fn restore(&mut self, _: &Context<'_>, mut chunk: &[u8]) -> Result<(), Error> {
        while !chunk.is_empty() {
            let (length, rest) = chunk.split_first_chunk().ok_or("truncated length")?;
            let length = u32::from_le_bytes(*length) as usize;
            let (command, rest) = rest.split_at_checked(length).ok_or("truncated record")?;
            self.put(Self::decode(command)?);
            chunk = rest;
        }
        Ok(())
    }

    fn hash(&mut self) -> Result<u128, Error> {
        Ok(self.checksum_sum)
    }

    fn bytes(&self) -> u64 {
        (self.records.len() * size_of::<(Key, Record)>() + self.value_bytes) as u64
    }
}

/// Encodes the pairs in key order, each as a length-prefixed command.
fn encode_chunks(mut pairs: Vec<(Key, Arc<[u8]>)>) -> impl Iterator<Item = Vec<u8>> {
    pairs.sort_unstable_by_key(|(key, _)| u128::from_be_bytes(*key));
    let mut pairs = pairs.into_iter();
    iter::from_fn(move || {
        // The last record extends beyond `CHUNK_BYTES`.
        let mut chunk = Vec::with_capacity(2 * CHUNK_BYTES);
        while chunk.len() < CHUNK_BYTES
            && let Some((key, value)) = pairs.next()
        {
            chunk.extend_from_slice(&((key.len() + value.len()) as u32).to_le_bytes());
            chunk.extend_from_slice(&key);
            chunk.extend_from_slice(&value);
        }
        (!chunk.is_empty()).then_some(chunk)
    })
}

fn main() -> ExitCode {
    raft_node::cli::run_with(|_| Ok(HashMapMachine::default()))
}
