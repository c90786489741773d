//! What a client is told about keys: values, pages, and what a command found.

use raft_model::{ByteReader, DecodeError, Index, MAX_ENTRY_BYTES, PutBytes};

use super::limits::{MAX_KEYS, read_key};

const STATE_ABSENT: u8 = 0;
const STATE_WITH_VALUE: u8 = 1;
const STATE_VALUE_OMITTED: u8 = 2;

/// How a command found a key.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum PreviousState<'a> {
    /// The key doesn't exist.
    Absent,
    /// It has this value.
    Value(Item<'a>),
    /// It has a value that was left out, because the answer would have become too long; see
    /// [`MAX_RETURNED_VALUE_BYTES`](super::MAX_RETURNED_VALUE_BYTES).
    Longer {
        /// The length of the value.
        length: u32,
        /// How often the key was written.
        version: u64,
        /// Which entry wrote it last.
        mod_index: Index,
    },
}

/// The value of a key.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Item<'a> {
    /// The value.
    pub value: &'a [u8],
    /// How often the key was written since it was created.
    pub version: u64,
    /// Which entry wrote it last.
    pub mod_index: Index,
}

/// The value of a key, and which entry created the key.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct StoredItem<'a> {
    pub(super) item: Item<'a>,
    /// [`UNKNOWN_CREATION`] if the state doesn't know it.
    pub(super) create_index: Index,
}

/// The feature level from which on the state remembers which entry created a key that was written
/// more than once.
pub(super) const CREATE_INDEX_LEVEL: u32 = 5;

/// What is told as the creation index of a key that was written a second time before the cluster
/// reached feature level 5. No key has been created by the first entry, which bootstraps the
/// cluster.
pub const UNKNOWN_CREATION: Index = Index(1);

impl<'a> StoredItem<'a> {
    /// What is known of a key without its creation index: a version of 1 tells it.
    pub(super) const fn from_item(item: Item<'a>) -> StoredItem<'a> {
        let create_index = if item.version == 1 { item.mod_index } else { UNKNOWN_CREATION };
        StoredItem { item, create_index }
    }

    /// The creation index, if it is known and doesn't follow from the others.
    pub(super) fn explicit_create_index(&self) -> Option<Index> {
        (self.item.version > 1 && self.create_index > UNKNOWN_CREATION).then_some(self.create_index)
    }
}

/// A key of a page.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct PageItem<'a> {
    /// The key.
    pub key: &'a [u8],
    /// Its value; `None` if only the keys were asked for.
    pub value: Option<&'a [u8]>,
    /// How often the key was written since it was created.
    pub version: u64,
    /// Which entry wrote it last.
    pub mod_index: Index,
}

/// The encoded length of one value of an answer with values.
pub(super) fn encoded_value_len(item: Option<Item<'_>>) -> usize {
    1 + item.map_or(0, |item| 8 + 8 + 4 + item.value.len())
}

/// Appends one value of an answer with values.
pub(super) fn put_value(item: Option<Item<'_>>, out: &mut impl PutBytes) {
    out.put_bool(item.is_some());
    if let Some(item) = item {
        item.encode(out);
    }
}

/// One of these bytes comes before each item and after the last one, and says what follows.
const PAGE_KEY: u8 = 1;
const PAGE_ITEM: u8 = 2;
const PAGE_CURSOR: u8 = 3;
const PAGE_LAST: u8 = 0;

/// The encoded length of one key of a page.
pub(super) fn encoded_page_item_len(item: PageItem<'_>) -> usize {
    1 + 4 + item.key.len() + 8 + 8 + item.value.map_or(0, |value| 4 + value.len())
}

pub(super) fn put_page_item(item: PageItem<'_>, out: &mut impl PutBytes) {
    out.put_u8(if item.value.is_some() { PAGE_ITEM } else { PAGE_KEY });
    out.put_long_bytes(item.key);
    out.put_u64_le(item.version);
    out.put_u64_le(item.mod_index.0);
    if let Some(value) = item.value {
        out.put_long_bytes(value);
    }
}

pub(super) fn put_page_end(cursor: Option<&[u8]>, out: &mut impl PutBytes) {
    match cursor {
        Some(key) => {
            out.put_u8(PAGE_CURSOR);
            out.put_long_bytes(key);
        }
        None => out.put_u8(PAGE_LAST),
    }
}

/// The longest value that the encoding allows.
const MAX_ENCODED_VALUE_BYTES: u32 = MAX_ENTRY_BYTES as u32;

pub(super) fn read_values<'a>(
    reader: &mut ByteReader<'a>,
) -> Result<Vec<Option<Item<'a>>>, DecodeError> {
    let count = reader.count("values", MAX_KEYS, 1)?;
    let mut values = Vec::with_capacity(count);
    for _ in 0..count {
        let present = reader.bool("present")?;
        values.push(if present { Some(Item::decode(reader)?) } else { None });
    }
    Ok(values)
}

/// The keys of a page, and where the next one begins.
pub(super) fn read_page<'a>(
    reader: &mut ByteReader<'a>,
) -> Result<(Vec<PageItem<'a>>, Option<&'a [u8]>), DecodeError> {
    let mut items = Vec::new();
    loop {
        let tag = reader.u8("what follows")?;
        match tag {
            PAGE_LAST => return Ok((items, None)),
            PAGE_CURSOR => return Ok((items, Some(read_key(reader)?))),
            PAGE_KEY | PAGE_ITEM => {
                let key = read_key(reader)?;
                let version = reader.u64("version")?;
                let mod_index = Index(reader.u64("modification index")?);
                let value = match tag {
                    PAGE_ITEM => Some(reader.long_bytes("value", MAX_ENCODED_VALUE_BYTES)?),
                    _ => None,
                };
                items.push(PageItem { key, value, version, mod_index });
            }
            other => return Err(reader.invalid("what follows", 1, u64::from(other))),
        }
    }
}

impl<'a> Item<'a> {
    fn encode(&self, out: &mut impl PutBytes) {
        out.put_u64_le(self.version);
        out.put_u64_le(self.mod_index.0);
        out.put_long_bytes(self.value);
    }

    fn decode(reader: &mut ByteReader<'a>) -> Result<Item<'a>, DecodeError> {
        let version = reader.u64("version")?;
        let mod_index = Index(reader.u64("modification index")?);
        let value = reader.long_bytes("value", MAX_ENCODED_VALUE_BYTES)?;
        Ok(Item { value, version, mod_index })
    }
}

impl<'a> PreviousState<'a> {
    pub(super) fn encode(&self, out: &mut impl PutBytes) {
        match self {
            PreviousState::Absent => out.put_u8(STATE_ABSENT),
            PreviousState::Value(item) => {
                out.put_u8(STATE_WITH_VALUE);
                item.encode(out);
            }
            PreviousState::Longer { length, version, mod_index } => {
                out.put_u8(STATE_VALUE_OMITTED);
                out.put_u64_le(*version);
                out.put_u64_le(mod_index.0);
                out.put_u32_le(*length);
            }
        }
    }

    pub(super) fn decode(reader: &mut ByteReader<'a>) -> Result<PreviousState<'a>, DecodeError> {
        Ok(match reader.u8("found")? {
            STATE_ABSENT => PreviousState::Absent,
            STATE_WITH_VALUE => PreviousState::Value(Item::decode(reader)?),
            STATE_VALUE_OMITTED => {
                let version = reader.u64("version")?;
                let mod_index = Index(reader.u64("modification index")?);
                PreviousState::Longer { version, mod_index, length: reader.u32("length")? }
            }
            other => return Err(reader.invalid("found", 1, u64::from(other))),
        })
    }
}
