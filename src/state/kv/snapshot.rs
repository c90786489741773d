//! Writes and reads the store's section of a snapshot, which is a sequence of [*parts*](StorePart).
//! For each key, in order:
//!
//! ```text
//! Key (with its value) | Expiry, if the key expires | a Field for each field, if the key holds a map
//! ```
//!
//! [`encode_chunks`] writes the parts one chunk at a time, and [`StoreRestorer`] validates them and
//! rebuilds a store. [`Loader`] is the public API for reading a whole snapshot, including the parts
//! that don't belong to the store.
//!
//! The store's contribution to the state hash is a wrapping sum with one term for each key, each
//! expiry and each stored creation index. Writing a snapshot recomputes that sum to detect memory
//! corruption.

use std::iter;
use std::ops::ControlFlow;

use raft_model::{ByteReader, DecodeError, Index, PutBytes};

use super::expiry::Expiry;
use super::item::{CREATE_INDEX_FEATURE_LEVEL, Item, StoredItem, UNKNOWN_CREATION};
use super::limits::{MAX_ENCODED_VALUE_BYTES, MAX_STEPS, read_key};
use super::map::{MAPS_LEVEL, Map, MapKind, field_hash};
use super::store::{self, Store, TypedValue};
use super::{Machine, State, expiry_index};
use crate::machine::snapshot::{self, LoadError, PartError, ensure_field};
use crate::machine::state::CommonState;
use crate::machine::{Error, SnapshotChunks, custom};

// The tag with which each part starts.
const KEY_TAG: u8 = 4;
const EXPIRY_TAG: u8 = 6;
/// A key that was overwritten after its creation, so that its part also contains the creation
/// index.
const KEY_WITH_CREATE_INDEX_TAG: u8 = 8;
const FIELD_TAG: u8 = 10;

/// A chunk ends with the first key that takes it to this size, which fits in the CPU cache.
const CHUNK_BYTES: usize = 32 << 10;

/// One part of the store's snapshot section, borrowed from its encoding or from the store.
pub(super) enum StorePart<'a> {
    Key(&'a [u8], StoredItem<'a>),
    /// The expiry of the preceding key.
    Expiry(Expiry<'a>),
    /// The next field of the preceding key's map, and the field's value.
    Field(MapKind, &'a [u8], &'a [u8]),
}

impl<'a> StorePart<'a> {
    /// Appends the encoding to `out`. docs/specs/state-machine.md specifies the format.
    fn encode(&self, out: &mut impl PutBytes) {
        match self {
            StorePart::Key(key, stored) => {
                let item = stored.item;
                // This is `None` if the creation index is unknown, or equals `mod_index` because the version is 1.
                let explicit_index = stored.explicit_create_index();
                out.put_u8(if explicit_index.is_some() {
                    KEY_WITH_CREATE_INDEX_TAG
                } else {
                    KEY_TAG
                });
                out.put_u64_le(item.version);
                out.put_u64_le(item.mod_index.0);
                if let Some(create_index) = explicit_index {
                    out.put_u64_le(create_index.0);
                }
                out.put_long_bytes(key);
                out.put_long_bytes(item.value);
            }
            StorePart::Expiry(expiry) => {
                out.put_u8(EXPIRY_TAG);
                expiry.encode(out);
            }
            StorePart::Field(kind, field, value) => {
                out.put_slice(&[FIELD_TAG, *kind as u8]);
                out.put_long_bytes(field);
                out.put_long_bytes(value);
            }
        }
    }

    /// Decodes the part at the start of `bytes`, and returns it with its encoded length.
    #[inline]
    pub(super) fn decode(bytes: &'a [u8]) -> Result<(StorePart<'a>, usize), DecodeError> {
        let mut reader = ByteReader::new(bytes);
        let part = match reader.u8("part")? {
            KEY_TAG => {
                let (version, mod_index) = read_version_and_mod_index(&mut reader)?;
                let (key, value) = read_key_and_value(&mut reader)?;
                StorePart::Key(key, StoredItem::from_item(Item { value, version, mod_index }))
            }
            KEY_WITH_CREATE_INDEX_TAG => {
                let (version, mod_index) = read_version_and_mod_index(&mut reader)?;
                let create_index = Index(reader.u64("creation index")?);
                // Such a key would have been written with `KEY_TAG`.
                if version < 2 || create_index <= UNKNOWN_CREATION {
                    return Err(reader.invalid("creation index", 8, create_index.0));
                }
                let (key, value) = read_key_and_value(&mut reader)?;
                StorePart::Key(
                    key,
                    StoredItem { item: Item { value, version, mod_index }, create_index },
                )
            }
            EXPIRY_TAG => StorePart::Expiry(Expiry::decode(&mut reader)?),
            FIELD_TAG => StorePart::Field(
                MapKind::decode(&mut reader)?,
                reader.long_bytes("field", MAX_ENCODED_VALUE_BYTES)?,
                reader.long_bytes("value", MAX_ENCODED_VALUE_BYTES)?,
            ),
            other => return Err(reader.invalid("part", 1, u64::from(other))),
        };
        Ok((part, reader.offset()))
    }
}

fn read_version_and_mod_index(reader: &mut ByteReader<'_>) -> Result<(u64, Index), DecodeError> {
    Ok((reader.u64("version")?, Index(reader.u64("modification index")?)))
}

fn read_key_and_value<'a>(
    reader: &mut ByteReader<'a>,
) -> Result<(&'a [u8], &'a [u8]), DecodeError> {
    Ok((read_key(reader)?, reader.long_bytes("value", MAX_ENCODED_VALUE_BYTES)?))
}

/// Encodes all keys as a sequence of chunks. `store` is a clone of the node's store. If the hashes
/// of the parts don't add up to the store's incrementally maintained hash sum, the last chunk is an
/// error.
pub(super) fn encode_chunks(mut store: Store) -> SnapshotChunks {
    // This becomes `None` with the last chunk, which is empty.
    let mut cursor = Some(SnapshotCursor::default());
    let mut hash_sum = 0;
    Box::new(iter::from_fn(move || {
        let mut chunk = Vec::with_capacity(2 * CHUNK_BYTES);
        cursor = put_keys(&store, cursor.take()?, &mut chunk, &mut hash_sum);
        // Release the pages that have been written. While this clone shares a page with the node's
        // store, a write to that page must copy it, and both copies take memory.
        if let Some(cursor) = &mut cursor {
            store.records.release_before(&cursor.last_key);
            release_written_fields(&mut store, cursor);
        }
        let is_corrupt = cursor.is_none() && hash_sum != store.hash_sum();
        Some(if is_corrupt {
            Err("the keys in memory don't match the state hash".into())
        } else {
            Ok(chunk)
        })
    }))
}

/// Releases the written fields of a partially written map, because a single map may hold most of
/// the data.
fn release_written_fields(store: &mut Store, cursor: &mut SnapshotCursor) {
    let Some(written_count) = cursor.next_field_rank.filter(|rank| *rank > 0) else { return };
    store.records.update(&cursor.last_key, |mut slot| {
        let metadata = slot.record().expect("the key was just written").with_value(());
        let remaining = slot.take_value().without_fields(0..written_count);
        slot.set(metadata.with_value(remaining.as_ref()));
    });
    cursor.next_field_rank = Some(0);
}

/// Where the next chunk starts.
#[derive(Default)]
struct SnapshotCursor {
    /// The last key that was written. Initially empty, which sorts before all keys.
    last_key: Vec<u8>,
    /// The rank of the next field, if `last_key` holds a partially written map.
    next_field_rank: Option<usize>,
}

/// Appends the next parts to `chunk`, and adds their hashes to `hash_sum`. Returns where the next
/// chunk starts, or `None` if there was nothing left to append.
fn put_keys(
    store: &Store,
    cursor: SnapshotCursor,
    chunk: &mut Vec<u8>,
    hash_sum: &mut u128,
) -> Option<SnapshotCursor> {
    if let (Some(rank), Some((TypedValue::Map(map), _))) =
        (cursor.next_field_rank, store.get_typed(&cursor.last_key))
    {
        // The previous chunk ended inside this map.
        let next_field_rank = put_fields(map, rank, chunk, hash_sum);
        return Some(SnapshotCursor { next_field_rank, ..cursor });
    }
    let mut expiries = store.expiry_index.iter_from(&cursor.last_key).peekable();
    // Skip the expiry that the previous chunk already contains.
    expiries.next_if(|(key, _)| *key == cursor.last_key);
    let mut last_key = None;
    let mut next_field_rank = None;
    store.records.scan_after(&cursor.last_key, |key, record| {
        let (stored, map) = (record.stored_item(), record.value.as_map());
        StorePart::Key(key, stored).encode(chunk);
        *hash_sum = hash_sum.wrapping_add(store::key_hash(key, stored.item, map));
        *hash_sum = hash_sum.wrapping_add(store::create_index_hash(key, stored));
        if let Some((_, expiry)) = expiries.next_if(|(expiring_key, _)| *expiring_key == key) {
            *hash_sum = hash_sum.wrapping_add(expiry_index::expiry_hash(key, expiry));
            StorePart::Expiry(expiry).encode(chunk);
        }
        if let Some(map) = map {
            // The upper 64 bits of `hash_sum` also verify the map: its stored sum is subtracted
            // here, and `put_fields` adds the hash of each field. The two cancel out unless a field
            // is corrupt.
            *hash_sum = hash_sum.wrapping_sub(u128::from(map.hash_sum()) << 64);
            next_field_rank = put_fields(map, 0, chunk, hash_sum);
        }
        last_key = Some(key);
        if chunk.len() < CHUNK_BYTES { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
    });
    last_key.map(|key| SnapshotCursor { last_key: key.to_vec(), next_field_rank })
}

/// Appends the fields starting at `start_rank`. Returns the next rank if the chunk fills up first.
fn put_fields(
    map: Map<'_>,
    start_rank: usize,
    chunk: &mut Vec<u8>,
    hash_sum: &mut u128,
) -> Option<usize> {
    for (rank, (field, value)) in (start_rank..).zip(map.range(start_rank..usize::MAX)) {
        if chunk.len() >= CHUNK_BYTES {
            return Some(rank);
        }
        *hash_sum = hash_sum.wrapping_add(u128::from(field_hash(field, value)) << 64);
        StorePart::Field(map.kind(), field, value).encode(chunk);
    }
    None
}

/// Validates the parts of a snapshot and rebuilds a store from them.
#[derive(Clone, Debug, Default)]
pub(super) struct StoreRestorer {
    builder: store::StoreBuilder,
    /// The key of the previous part if that was a `StorePart::Key`, otherwise empty. A
    /// `StorePart::Expiry` may only follow a key.
    pending_key: Vec<u8>,
}

impl StoreRestorer {
    /// Adds the next part, or fails if a valid snapshot can't contain it at this position. `common`
    /// holds the state that precedes the keys in the snapshot: the last applied entry, the feature
    /// level and the sessions.
    pub(super) fn add_part(
        &mut self,
        part: StorePart<'_>,
        common: &CommonState,
    ) -> Result<(), PartError> {
        match part {
            StorePart::Key(key, stored) => self.add_key(key, stored, common),
            StorePart::Expiry(_) if self.pending_key.is_empty() => {
                Err(PartError::OutOfOrder("part"))
            }
            StorePart::Expiry(expiry) => self.add_expiry(expiry, common),
            StorePart::Field(kind, field, value) => {
                let level = common.feature_level;
                ensure_field(level >= MAPS_LEVEL, "feature level", level.into())?;
                self.pending_key.clear();
                let is_in_order = self.builder.push_field(kind, field, value);
                if is_in_order { Ok(()) } else { Err(PartError::OutOfOrder("field")) }
            }
        }
    }

    fn add_key(
        &mut self,
        key: &[u8],
        stored: StoredItem<'_>,
        common: &CommonState,
    ) -> Result<(), PartError> {
        let Item { version, mod_index, .. } = stored.item;
        let create_index = stored.create_index;
        let level = common.feature_level;
        ensure_field(mod_index <= common.applied.index, "modification index", mod_index.0)?;
        if stored.explicit_create_index().is_some() {
            ensure_field(level >= CREATE_INDEX_FEATURE_LEVEL, "feature level", level.into())?;
            ensure_field(create_index <= mod_index, "creation index", create_index.0)?;
        }
        // The version counts the writes since the key was created. Each entry in
        // `create_index..=mod_index` can have written the key at most once per transaction action.
        let entry_count = mod_index.0.saturating_add(1).saturating_sub(create_index.0.max(1));
        let max_version = entry_count.saturating_mul(MAX_STEPS as u64);
        ensure_field((1..=max_version).contains(&version), "version", version)?;
        let is_in_order = self.builder.push(key, stored);
        if !is_in_order {
            return Err(PartError::OutOfOrder("key"));
        }
        self.pending_key.clear();
        self.pending_key.extend_from_slice(key);
        Ok(())
    }

    fn add_expiry(&mut self, expiry: Expiry<'_>, common: &CommonState) -> Result<(), PartError> {
        if let Expiry::WithSession(name) = expiry {
            let session = common.session(name);
            let is_open = session.is_some_and(|session| !session.is_closed());
            let count = self.builder.session_key_count(name);
            ensure_field(
                is_open && count < common.max_session_keys(name),
                "session of a key",
                count.into(),
            )?;
        }
        ensure_field(expiry != Expiry::Never, "expiry", 0)?;
        self.builder.set_expiry(&self.pending_key, expiry);
        self.pending_key.clear();
        Ok(())
    }

    pub(super) fn finish(self) -> Store {
        self.builder.finish()
    }
}

/// Rebuilds a state machine from the bytes of a [snapshot image](super::SnapshotImage), which may
/// arrive in chunks of any size. Besides the state itself, the loader buffers at most one snapshot
/// part (8 MiB).
///
/// The result is identical to the state machine from which the image was taken. Invalid input is
/// rejected; see [`LoadError`].
#[derive(Debug, Default)]
pub struct Loader {
    inner: snapshot::ImageLoader<Store>,
    /// The first error, which every later call repeats.
    error: Option<LoadError>,
}

impl Loader {
    /// Creates a loader that hasn't read anything yet.
    #[must_use]
    pub fn new() -> Loader {
        Loader::default()
    }

    /// Processes the next chunk of the snapshot.
    ///
    /// # Errors
    ///
    /// Fails if the bytes so far aren't a prefix of a valid snapshot. Every later call returns the
    /// same error.
    pub fn feed(&mut self, bytes: &[u8]) -> Result<(), LoadError> {
        if self.error.is_none() {
            self.error = self.inner.feed(bytes).err().map(into_load_error);
        }
        match self.error {
            Some(error) => Err(error),
            None => Ok(()),
        }
    }

    /// Returns the state machine once all bytes have been processed.
    ///
    /// # Errors
    ///
    /// Fails if the snapshot is incomplete, or if an earlier call failed.
    pub fn finish(self) -> Result<Machine, LoadError> {
        if let Some(error) = self.error {
            return Err(error);
        }
        let state = self.inner.finish()?;
        Ok(Machine::from_state(State(state)))
    }
}

/// Converts an error of the generic loader. Every such error is already a [`LoadError`], except the
/// one for a snapshot of a different state machine.
fn into_load_error(error: Error) -> LoadError {
    error.downcast().map_or(LoadError::UnknownLayout { layout: custom::CUSTOM_TAG }, |error| *error)
}
