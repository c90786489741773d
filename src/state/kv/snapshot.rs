//! Writes and reads the store's share of a snapshot. That is a sequence of [*parts*](Part). For each key, in order:
//!
//! ```text
//! Key (with its value) | KeyEnd, if the key expires | a Field for each field, if the key holds a map
//! ```
//!
//! [`chunks`] writes them, a chunk at a time, and [`Restoring`] checks them and builds a store from them.
//! [`Loader`] is the public way to read a whole snapshot, including the parts that aren't the store's.
//!
//! The store's share of the state hash is a wrapping sum, with one *element* for each key, for each expiry, and
//! for each creation index that is stored. Writing a snapshot computes that sum anew, to detect damaged memory.

use std::iter;
use std::ops::Bound;

use raft_model::{ByteReader, Index, Malformed, PutBytes};

use super::fields::{MAX_STEPS, VALUE_BOUND, read_key};
use super::item::{CREATION_LEVEL, Item, Stored, UNKNOWN_CREATION};
use super::lifetime::KeyEnd;
use super::map::{MAPS_LEVEL, Map, MapKind, field_hash};
use super::store::{self, Store, Typed};
use super::{Machine, State, expirations};
use crate::machine::snapshot::{self, BadPart, LoadError, require};
use crate::machine::state::Common;
use crate::machine::{Chunks, Error, own};

// The first byte of each part.
const KEY: u8 = 4;
const KEY_END: u8 = 6;
/// A key that was written again after its creation, and whose part therefore also has its creation index.
const REWRITTEN_KEY: u8 = 8;
const FIELD: u8 = 10;

/// A chunk ends with the key that makes it this long. That much stays in the processor's cache.
const CHUNK_BYTES: usize = 32 << 10;

/// A part, borrowed from its encoding or from the store.
pub(super) enum Part<'a> {
    Key(&'a [u8], Stored<'a>),
    /// When the key before it expires.
    KeyEnd(KeyEnd<'a>),
    /// The next field of the last key's map, and its value.
    Field(MapKind, &'a [u8], &'a [u8]),
}

impl<'a> Part<'a> {
    /// Appends the encoding to `out`. docs/state-machine.md describes it byte by byte.
    fn encode(&self, out: &mut impl PutBytes) {
        match self {
            Part::Key(key, stored) => {
                let item = stored.item;
                // This is `None` if the creation index is unknown, or equals `mod_index` because the version is 1.
                let creation = stored.explicit_creation();
                out.put_u8(if creation.is_some() { REWRITTEN_KEY } else { KEY });
                out.put_u64_le(item.version);
                out.put_u64_le(item.mod_index.0);
                if let Some(created) = creation {
                    out.put_u64_le(created.0);
                }
                out.put_long_bytes(key);
                out.put_long_bytes(item.value);
            }
            Part::KeyEnd(end) => {
                out.put_u8(KEY_END);
                end.encode(out);
            }
            Part::Field(kind, field, value) => {
                out.put_slice(&[FIELD, *kind as u8]);
                out.put_long_bytes(field);
                out.put_long_bytes(value);
            }
        }
    }

    /// Reads the part at the beginning of `bytes`, and returns its length.
    #[inline]
    pub(super) fn decode(bytes: &'a [u8]) -> Result<(Part<'a>, usize), Malformed> {
        let mut reader = ByteReader::new(bytes);
        let part = match reader.u8("part")? {
            KEY => {
                let (version, mod_index) = read_version_and_mod_index(&mut reader)?;
                let (key, value) = read_key_and_value(&mut reader)?;
                Part::Key(key, Stored::of(Item { value, version, mod_index }))
            }
            REWRITTEN_KEY => {
                let (version, mod_index) = read_version_and_mod_index(&mut reader)?;
                let created = Index(reader.u64("creation index")?);
                // Such a key would have been written with the tag `KEY`.
                if version < 2 || created <= UNKNOWN_CREATION {
                    return Err(reader.invalid("creation index", 8, created.0));
                }
                let (key, value) = read_key_and_value(&mut reader)?;
                Part::Key(key, Stored { item: Item { value, version, mod_index }, created })
            }
            KEY_END => Part::KeyEnd(KeyEnd::decode(&mut reader)?),
            FIELD => Part::Field(
                MapKind::decode(&mut reader)?,
                reader.long_bytes("field", VALUE_BOUND)?,
                reader.long_bytes("value", VALUE_BOUND)?,
            ),
            other => return Err(reader.invalid("part", 1, u64::from(other))),
        };
        Ok((part, reader.offset()))
    }
}

fn read_version_and_mod_index(reader: &mut ByteReader<'_>) -> Result<(u64, Index), Malformed> {
    Ok((reader.u64("version")?, Index(reader.u64("modification index")?)))
}

fn read_key_and_value<'a>(reader: &mut ByteReader<'a>) -> Result<(&'a [u8], &'a [u8]), Malformed> {
    Ok((read_key(reader)?, reader.long_bytes("value", VALUE_BOUND)?))
}

/// The parts of all keys, in chunks. `store` is a clone of the node's store. In the end, the hashes of the parts
/// must add up to the sum that the store has updated with each change; otherwise the last chunk is an error.
pub(super) fn chunks(mut store: Store) -> Chunks {
    // This becomes `None` with the last chunk, which is empty.
    let mut position = Some(Position::default());
    let mut sum = 0;
    Box::new(iter::from_fn(move || {
        let mut chunk = Vec::with_capacity(2 * CHUNK_BYTES);
        position = put_keys(&store, position.take()?, &mut chunk, &mut sum);
        // Release the pages that are written. While this clone shares a page with the node's store, a write to
        // that page must copy it, and both copies take memory.
        if let Some(position) = &mut position {
            store.map.release_before(&position.key);
            release_fields(&mut store, position);
        }
        let is_damaged = position.is_none() && sum != store.sum();
        Some(if is_damaged { Err("the keys don't add up to their hash".into()) } else { Ok(chunk) })
    }))
}

/// Releases the written fields of a map that was written only in part. One map may be most of the data.
fn release_fields(store: &mut Store, position: &mut Position) {
    let Some(written) = position.next_field.filter(|rank| *rank > 0) else { return };
    store.map.alter(&position.key, |mut slot| {
        let without_value = slot.record().expect("the key was just written").with(());
        let rest = slot.take_value().without_fields(0..written);
        slot.set(without_value.with(rest.as_ref()));
    });
    position.next_field = Some(0);
}

/// Where the next chunk begins.
#[derive(Default)]
struct Position {
    /// The last key that was written. At first it is empty, which is before all keys.
    key: Vec<u8>,
    /// If that key holds a map that was written only in part, the rank of the next field.
    next_field: Option<usize>,
}

/// Appends the next parts, and adds their hashes to `sum`. Returns where the next chunk begins, or `None` if
/// nothing was left to append.
fn put_keys(
    store: &Store,
    from: Position,
    chunk: &mut Vec<u8>,
    sum: &mut u128,
) -> Option<Position> {
    if let (Some(rank), Some((Typed::Map(map), _))) = (from.next_field, store.typed(&from.key)) {
        // The previous chunk has ended within this map.
        let next_field = put_fields(map, rank, chunk, sum);
        return Some(Position { next_field, ..from });
    }
    let mut ends = store.expirations.from(&from.key).peekable();
    // The previous chunk has this one.
    ends.next_if(|(key, _)| *key == from.key);
    let mut last = None;
    let mut count = 0;
    let mut next_field = None;
    for (key, stored, map) in store.with_maps(Bound::Excluded(&from.key)) {
        Part::Key(key, stored).encode(chunk);
        if let Some((_, end)) = ends.next_if(|(expiring, _)| *expiring == key) {
            *sum = sum.wrapping_add(expirations::element(key, end));
            Part::KeyEnd(end).encode(chunk);
        }
        if let Some(map) = map {
            // The upper 64 bits of `sum` also check the map: subtract its stored sum here, and `put_fields` adds
            // the hash of each field. The two cancel out, unless a field is damaged.
            *sum = sum.wrapping_sub(u128::from(map.sum()) << 64);
            next_field = put_fields(map, 0, chunk, sum);
        }
        last = Some(key);
        count += 1;
        if chunk.len() >= CHUNK_BYTES {
            break;
        }
    }
    // A second pass hashes the same keys. Their values are in the processor's cache by now, which halves its time.
    for (key, stored, map) in store.with_maps(Bound::Excluded(&from.key)).take(count) {
        *sum = sum.wrapping_add(store::element_of(key, stored.item, map));
        *sum = sum.wrapping_add(store::creation_element(key, stored));
    }
    last.map(|key| Position { key: key.to_vec(), next_field })
}

/// Appends fields from this rank on. Returns the next rank if the chunk is full.
fn put_fields(map: Map<'_>, from: usize, chunk: &mut Vec<u8>, sum: &mut u128) -> Option<usize> {
    for (rank, (field, value)) in (from..).zip(map.range(from..usize::MAX)) {
        if chunk.len() >= CHUNK_BYTES {
            return Some(rank);
        }
        *sum = sum.wrapping_add(u128::from(field_hash(field, value)) << 64);
        Part::Field(map.kind(), field, value).encode(chunk);
    }
    None
}

/// A store while it is restored.
#[derive(Clone, Debug, Default)]
pub(super) struct Restoring {
    keys: store::Builder,
    /// The key of the previous part, if that was a `Part::Key`, and otherwise empty. Only then may a
    /// `Part::KeyEnd` follow.
    key: Vec<u8>,
}

impl Restoring {
    /// Adds the next part, unless no store could have written it there. `common` has what the snapshot has before
    /// the keys: the last entry, the feature level and the sessions.
    pub(super) fn take(&mut self, part: Part<'_>, common: &Common) -> Result<(), BadPart> {
        match part {
            Part::Key(key, stored) => self.take_key(key, stored, common),
            Part::KeyEnd(_) if self.key.is_empty() => Err(BadPart::Misplaced("part")),
            Part::KeyEnd(end) => self.take_key_end(end, common),
            Part::Field(kind, field, value) => {
                let level = common.feature_level;
                require(level >= MAPS_LEVEL, "feature level", level.into())?;
                self.key.clear();
                let is_in_order = self.keys.push_field(kind, field, value);
                if is_in_order { Ok(()) } else { Err(BadPart::Misplaced("field")) }
            }
        }
    }

    fn take_key(&mut self, key: &[u8], stored: Stored<'_>, common: &Common) -> Result<(), BadPart> {
        let Item { version, mod_index, .. } = stored.item;
        let created = stored.created;
        let level = common.feature_level;
        require(mod_index <= common.applied.index, "modification index", mod_index.0)?;
        if stored.explicit_creation().is_some() {
            require(level >= CREATION_LEVEL, "feature level", level.into())?;
            require(created <= mod_index, "creation index", created.0)?;
        }
        // The version counts the writes since the key was created. Each entry from `created` through `mod_index`
        // can have written the key at most once in each step of a transaction.
        let entries = mod_index.0.saturating_add(1).saturating_sub(created.0.max(1));
        let most = entries.saturating_mul(MAX_STEPS as u64);
        require((1..=most).contains(&version), "version", version)?;
        let is_in_order = self.keys.push(key, stored);
        if !is_in_order {
            return Err(BadPart::Misplaced("key"));
        }
        self.key.clear();
        self.key.extend_from_slice(key);
        Ok(())
    }

    fn take_key_end(&mut self, end: KeyEnd<'_>, common: &Common) -> Result<(), BadPart> {
        if let KeyEnd::WithSession(name) = end {
            let session = common.session(name);
            let is_open = session.is_some_and(|session| !session.is_closed());
            let count = self.keys.count_of(name);
            require(is_open && count < common.max_keys_of(name), "session of a key", count.into())?;
        }
        require(end != KeyEnd::Never, "end of the key", 0)?;
        self.keys.set_expiration(&self.key, end);
        self.key.clear();
        Ok(())
    }

    pub(super) fn finish(self) -> Store {
        self.keys.finish()
    }
}

/// Builds a machine from the bytes of an [`Image`](super::Image), which may arrive in chunks of any
/// size. In addition to the state, the loader holds at most one part of the content: 8 MiB.
///
/// The machine equals the one that the image was taken of, in every respect. Bytes that no image
/// can contain are refused; see [`LoadError`].
#[derive(Debug, Default)]
pub struct Loader {
    loader: snapshot::Loader<Store>,
    /// The first error, which every later call repeats.
    failed: Option<LoadError>,
}

impl Loader {
    /// A loader that has read nothing.
    #[must_use]
    pub fn new() -> Loader {
        Loader::default()
    }

    /// Reads the next bytes.
    ///
    /// # Errors
    ///
    /// The bytes so far can't be the content of a snapshot. Every later call returns the same
    /// error.
    pub fn take(&mut self, bytes: &[u8]) -> Result<(), LoadError> {
        if self.failed.is_none() {
            self.failed = self.loader.take(bytes).err().map(load_error);
        }
        match self.failed {
            Some(error) => Err(error),
            None => Ok(()),
        }
    }

    /// The machine, once all bytes have been read.
    ///
    /// # Errors
    ///
    /// The content isn't complete, or an earlier call has returned an error.
    pub fn finish(self) -> Result<Machine, LoadError> {
        if let Some(error) = self.failed {
            return Err(error);
        }
        let state = self.loader.finish()?;
        Ok(Machine::of(State(state)))
    }
}

/// Converts an error of the generic loader. Each is a [`LoadError`] already, except the one which says that the
/// snapshot belongs to another state machine.
fn load_error(error: Error) -> LoadError {
    error.downcast().map_or(LoadError::UnknownLayout { layout: own::OWN }, |error| *error)
}
