//! The representations of keys and values in responses, and their encodings.

use raft_model::{ByteReader, DecodeError, Index, MAX_ENTRY_BYTES, PutBytes};

use super::limits::{MAX_KEYS, read_key};

// The tags of an encoded `PreviousState`.
const STATE_ABSENT: u8 = 0;
const STATE_WITH_VALUE: u8 = 1;
const STATE_VALUE_OMITTED: u8 = 2;

/// The state of a key when a command read it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum PreviousState<'a> {
    /// The key doesn't exist.
    Absent,
    /// The key has this value.
    Value(Item<'a>),
    /// The key exists, but its value was omitted to bound the size of the response; see
    /// [`MAX_RETURNED_VALUE_BYTES`](super::MAX_RETURNED_VALUE_BYTES).
    #[doc(alias = "ValueOmitted")]
    Longer {
        /// The length of the value.
        length: u32,
        /// The number of writes to the key since it was created.
        version: u64,
        /// The index of the entry that last wrote the key.
        mod_index: Index,
    },
}

/// A key's value, version and modification index.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Item<'a> {
    /// The value.
    pub value: &'a [u8],
    /// The number of writes to the key since it was created.
    pub version: u64,
    /// The index of the entry that last wrote the key.
    pub mod_index: Index,
}

/// An item together with the index of the entry that created its key.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct StoredItem<'a> {
    pub(super) item: Item<'a>,
    /// [`UNKNOWN_CREATION`] if the creation index wasn't recorded.
    pub(super) create_index: Index,
}

/// The minimum feature level at which the state keeps a key's creation index when the key is
/// overwritten.
pub(super) const CREATE_INDEX_FEATURE_LEVEL: u32 = 5;

/// The creation index reported for a key that was overwritten before the cluster reached feature
/// level 5. It can't be a real creation index, because the first entry bootstraps the cluster and
/// creates no key.
pub const UNKNOWN_CREATION: Index = Index(1);

impl<'a> StoredItem<'a> {
    /// Wraps an item without a recorded creation index. The index can be inferred only for
    /// version 1.
    pub(super) const fn from_item(item: Item<'a>) -> StoredItem<'a> {
        let create_index = if item.version == 1 { item.mod_index } else { UNKNOWN_CREATION };
        StoredItem { item, create_index }
    }

    /// The creation index, if it is known and can't be inferred from the version and the
    /// modification index.
    pub(super) fn explicit_create_index(&self) -> Option<Index> {
        (self.item.version > 1 && self.create_index > UNKNOWN_CREATION).then_some(self.create_index)
    }
}

/// One key in a page of scan results.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct PageItem<'a> {
    /// The key.
    pub key: &'a [u8],
    /// The value, or `None` if only keys were requested.
    pub value: Option<&'a [u8]>,
    /// The number of writes to the key since it was created.
    pub version: u64,
    /// The index of the entry that last wrote the key.
    pub mod_index: Index,
}

/// The encoded length of one element of a `Values` response: a presence flag, and for an existing
/// key the version, the modification index and the length-prefixed value.
pub(super) fn encoded_value_len(item: Option<Item<'_>>) -> usize {
    1 + item.map_or(0, |item| 8 + 8 + 4 + item.value.len())
}

/// Appends one element of a `Values` response.
pub(super) fn put_value(item: Option<Item<'_>>, out: &mut impl PutBytes) {
    out.put_bool(item.is_some());
    if let Some(item) = item {
        item.encode(out);
    }
}

/// The tags in a page of scan results. Each item is a key, with or without its value. The page ends
/// with a cursor, or with a marker if it is the last page.
const PAGE_KEY: u8 = 1;
const PAGE_KEY_AND_VALUE: u8 = 2;
const PAGE_CURSOR: u8 = 3;
const PAGE_LAST: u8 = 0;

/// The number of bytes that `put_page_item` appends: the tag, the length-prefixed key, the version,
/// the modification index, and the length-prefixed value, if any.
pub(super) fn encoded_page_item_len(item: PageItem<'_>) -> usize {
    1 + 4 + item.key.len() + 8 + 8 + item.value.map_or(0, |value| 4 + value.len())
}

pub(super) fn put_page_item(item: PageItem<'_>, out: &mut impl PutBytes) {
    out.put_u8(if item.value.is_some() { PAGE_KEY_AND_VALUE } else { PAGE_KEY });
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

/// The maximum value size that the response encoding allows.
const MAX_RESPONSE_VALUE_BYTES: u32 = MAX_ENTRY_BYTES as u32;

pub(super) fn read_values<'a>(
    reader: &mut ByteReader<'a>,
) -> Result<Vec<Option<Item<'a>>>, DecodeError> {
    let count = reader.count("values", MAX_KEYS, 1)?;
    let mut values = Vec::with_capacity(count);
    for _ in 0..count {
        let is_present = reader.bool("present")?;
        values.push(if is_present { Some(Item::decode(reader)?) } else { None });
    }
    Ok(values)
}

/// Decodes the items of a page and the cursor for the next page.
pub(super) fn read_page<'a>(
    reader: &mut ByteReader<'a>,
) -> Result<(Vec<PageItem<'a>>, Option<&'a [u8]>), DecodeError> {
    let mut items = Vec::new();
    loop {
        let tag = reader.u8("item tag")?;
        match tag {
            PAGE_LAST => return Ok((items, None)),
            PAGE_CURSOR => return Ok((items, Some(read_key(reader)?))),
            PAGE_KEY | PAGE_KEY_AND_VALUE => {
                let key = read_key(reader)?;
                let version = reader.u64("version")?;
                let mod_index = Index(reader.u64("modification index")?);
                let value = match tag {
                    PAGE_KEY_AND_VALUE => {
                        Some(reader.long_bytes("value", MAX_RESPONSE_VALUE_BYTES)?)
                    }
                    _ => None,
                };
                items.push(PageItem { key, value, version, mod_index });
            }
            other => return Err(reader.invalid("item tag", 1, u64::from(other))),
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
        let value = reader.long_bytes("value", MAX_RESPONSE_VALUE_BYTES)?;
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
