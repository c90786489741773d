//! The store's parts of a snapshot: each key, and when it expires.

use std::iter;
use std::ops::Bound;

use super::fields::{MAX_STEPS, VALUE_BOUND, read_key};
use super::item::{CREATION_LEVEL, Item, Stored, UNKNOWN_CREATION};
use super::lifetime::KeyEnd;
use super::store::{self, Store};
use super::{MAX_SESSION_KEYS, Machine, State, expirations};
use crate::machine::snapshot::{self, BadPart, LoadError, require};
use crate::machine::state::Common;
use crate::machine::{Chunks, Error, own};
use crate::model::{ByteReader, Index, Malformed, PutBytes};

/// The first byte of each part.
const KEY: u8 = 4;
const KEY_END: u8 = 6;
const REWRITTEN_KEY: u8 = 8;

/// A chunk ends with the key that makes it this long. That much stays in the processor's cache.
const CHUNK_BYTES: usize = 32 << 10;

/// A part, borrowed from its encoding or from the store.
pub(super) enum Part<'a> {
    Key(&'a [u8], Stored<'a>),
    /// When the key before it expires.
    KeyEnd(KeyEnd<'a>),
}

impl<'a> Part<'a> {
    /// Appends the encoding to `out`. docs/state-machine.md describes it byte by byte.
    fn encode(&self, out: &mut impl PutBytes) {
        match self {
            Part::Key(key, stored) => {
                let (item, told) = (stored.item, stored.told_creation());
                out.put_u8(if told.is_some() { REWRITTEN_KEY } else { KEY });
                out.put_u64_le(item.version);
                out.put_u64_le(item.mod_index.0);
                if let Some(created) = told {
                    out.put_u64_le(created.0);
                }
                out.put_long_bytes(key);
                out.put_long_bytes(item.value);
            }
            Part::KeyEnd(end) => {
                out.put_u8(KEY_END);
                end.encode(out);
            }
        }
    }

    /// Reads the part at the beginning of `bytes`, and returns its length.
    #[inline]
    pub(super) fn decode(bytes: &'a [u8]) -> Result<(Part<'a>, usize), Malformed> {
        let mut reader = ByteReader::new(bytes);
        let part = match reader.u8("part")? {
            KEY => {
                let (version, mod_index) = read_writes(&mut reader)?;
                let (key, value) = read_key_and_value(&mut reader)?;
                Part::Key(key, Stored::of(Item { value, version, mod_index }))
            }
            REWRITTEN_KEY => {
                let (version, mod_index) = read_writes(&mut reader)?;
                let created = Index(reader.u64("creation index")?);
                if version < 2 || created <= UNKNOWN_CREATION {
                    return Err(reader.invalid("creation index", 8, created.0));
                }
                let (key, value) = read_key_and_value(&mut reader)?;
                Part::Key(key, Stored { item: Item { value, version, mod_index }, created })
            }
            KEY_END => Part::KeyEnd(KeyEnd::decode(&mut reader)?),
            other => return Err(reader.invalid("part", 1, u64::from(other))),
        };
        Ok((part, reader.offset()))
    }
}

/// The version and the modification index of a key.
fn read_writes(reader: &mut ByteReader<'_>) -> Result<(u64, Index), Malformed> {
    Ok((reader.u64("version")?, Index(reader.u64("modification index")?)))
}

fn read_key_and_value<'a>(reader: &mut ByteReader<'a>) -> Result<(&'a [u8], &'a [u8]), Malformed> {
    Ok((read_key(reader)?, reader.long_bytes("value", VALUE_BOUND)?))
}

/// The parts of all keys. In the end, their hashes must add up to the sum that was updated with each
/// change; otherwise memory was damaged.
pub(super) fn chunks(store: Store) -> Chunks {
    let (mut after, mut sum) = (Some(Vec::new()), 0);
    Box::new(iter::from_fn(move || {
        let mut chunk = Vec::with_capacity(2 * CHUNK_BYTES);
        after = put_keys(&store, &after.take()?, &mut chunk, &mut sum);
        let is_damaged = after.is_none() && sum != store.sum();
        Some(if is_damaged { Err("the keys don't add up to their hash".into()) } else { Ok(chunk) })
    }))
}

/// Appends the next keys, adds their hashes to `sum`, and returns the last one, if there was any.
fn put_keys(store: &Store, after: &[u8], chunk: &mut Vec<u8>, sum: &mut u128) -> Option<Vec<u8>> {
    let (mut last, mut count) = (None, 0);
    for (key, stored) in store.stored(Bound::Excluded(after)) {
        Part::Key(key, stored).encode(chunk);
        let end = store.expirations.get(key);
        if end != KeyEnd::Never {
            *sum = sum.wrapping_add(expirations::element(key, end));
            Part::KeyEnd(end).encode(chunk);
        }
        (last, count) = (Some(key), count + 1);
        if chunk.len() >= CHUNK_BYTES {
            break;
        }
    }
    // The values are in the processor's cache by now, so hashing them takes half the time.
    for (key, stored) in store.stored(Bound::Excluded(after)).take(count) {
        *sum = sum.wrapping_add(store::element(key, stored.item));
        *sum = sum.wrapping_add(store::creation_element(key, stored));
    }
    last.map(<[u8]>::to_vec)
}

/// A store while it is restored.
#[derive(Clone, Debug, Default)]
pub(super) struct Restoring {
    keys: store::Builder,
    /// The last key, empty once its expiration has been read. At most one can follow a key.
    key: Vec<u8>,
}

impl Restoring {
    pub(super) fn take(&mut self, part: Part<'_>, common: &Common) -> Result<(), BadPart> {
        match part {
            Part::Key(key, stored) => self.take_key(key, stored, common),
            Part::KeyEnd(_) if self.key.is_empty() => Err(BadPart::Misplaced("part")),
            Part::KeyEnd(end) => self.take_key_end(end, common),
        }
    }

    fn take_key(&mut self, key: &[u8], stored: Stored<'_>, common: &Common) -> Result<(), BadPart> {
        let (version, mod_index) = (stored.item.version, stored.item.mod_index);
        let (created, level) = (stored.created, common.feature_level);
        require(mod_index <= common.applied.index, "modification index", mod_index.0)?;
        let is_told = stored.told_creation().is_some();
        require(!is_told || level >= CREATION_LEVEL, "feature level", level.into())?;
        require(!is_told || created <= mod_index, "creation index", created.0)?;
        // An entry can write a key once in each step of a transaction.
        let entries = mod_index.0.saturating_add(1).saturating_sub(created.0.max(1));
        let most = entries.saturating_mul(MAX_STEPS as u64);
        require((1..=most).contains(&version), "version", version)?;
        if !self.keys.push(key, stored) {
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
            require(is_open && count < MAX_SESSION_KEYS, "session of a key", count.into())?;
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
        self.failed = self.failed.or_else(|| self.loader.take(bytes).err().map(load_error));
        self.failed.map_or(Ok(()), Err)
    }

    /// The machine, once all bytes have been read.
    ///
    /// # Errors
    ///
    /// The content isn't complete, or an earlier call has returned an error.
    pub fn finish(self) -> Result<Machine, LoadError> {
        self.failed
            .map_or_else(|| self.loader.finish(), Err)
            .map(|state| Machine { state: State(state) })
    }
}

/// The store's only error that is no [`LoadError`] is that the content is of another machine.
fn load_error(error: Error) -> LoadError {
    error.downcast().map_or(LoadError::UnknownLayout { layout: own::OWN }, |error| *error)
}
