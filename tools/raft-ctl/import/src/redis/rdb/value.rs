//! Parses the value of a key in an RDB file, according to its value type.
//!
//! Collections aren't held in memory: each *element* is passed to a callback as it is read. An
//! element is a list of byte strings: a single member for a list or set, a field and its value for
//! a hash, or a member and its score for a sorted set. A *packed* string is an intset, a zipmap, a
//! ziplist or a listpack.

use std::io::{Read, Seek};

use bytes::Bytes;
use raft_commands::redis::elements::has_scalar_elements;
use raft_commands::redis::format_double;
use raft_state::kv::MapKind::{self, Hash, List, Set, SortedSet};

use super::input::{RdbInput, Result};
use super::packed::PackedEncoding::{self, Intset, Listpack, Ziplist, Zipmap};
use super::packed::PackedReader;
use super::stream::StreamVersion;
use super::{ElementCallback, RdbValue};

// The value types, named after `RDB_TYPE_*` in Redis' rdb.h.

const STRING: u8 = 0;
const MODULE_2: u8 = 7;

// A count, and that many elements.
const LIST: u8 = 1;
const SET: u8 = 2;
const ZSET: u8 = 3;
const HASH: u8 = 4;
const ZSET_2: u8 = 5;

// One packed string with all elements.
const HASH_ZIPMAP: u8 = 9;
const LIST_ZIPLIST: u8 = 10;
const SET_INTSET: u8 = 11;
const ZSET_ZIPLIST: u8 = 12;
const HASH_ZIPLIST: u8 = 13;
const HASH_LISTPACK: u8 = 16;
const ZSET_LISTPACK: u8 = 17;
const SET_LISTPACK: u8 = 20;

// A count, and that many nodes, each with some of the elements.
const LIST_QUICKLIST: u8 = 14;
const LIST_QUICKLIST_2: u8 = 18;

// The versions of a stream. Valkey has only the first three.
const STREAM_LISTPACKS: u8 = 15;
const STREAM_LISTPACKS_2: u8 = 19;
const STREAM_LISTPACKS_3: u8 = 21;
const STREAM_LISTPACKS_4: u8 = 26;
const STREAM_LISTPACKS_5: u8 = 27;

// Hashes whose fields can expire. The first is Valkey's, the others are Redis'.
const HASH_2: u8 = 22;
const HASH_METADATA: u8 = 24;
const HASH_LISTPACK_EX: u8 = 25;

pub(super) const FIELD_TTL_MESSAGE: &str = "fields of this hash have TTLs";
const MALFORMED_PACKED_MESSAGE: &str = "a packed collection is malformed";

/// The server that wrote the dump. Value types 22 and above differ between Redis and Valkey.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum RdbDialect {
    Redis,
    Valkey,
}

impl<R: Read + Seek> RdbInput<R> {
    /// Returns `None`, and reads nothing, if the type is unknown.
    pub(super) fn read_value(
        &mut self,
        value_type: u8,
        dialect: RdbDialect,
        on_element: ElementCallback<'_>,
    ) -> Result<Option<RdbValue>> {
        let is_redis = dialect == RdbDialect::Redis;
        let value = match value_type {
            STRING => RdbValue::String(self.read_string()?),
            MODULE_2 => {
                let module = self.skip_module_data()?;
                RdbValue::Unsupported(format!("its value belongs to the module {module}"))
            }

            LIST => self.read_members(List, on_element)?,
            SET => self.read_members(Set, on_element)?,
            HASH => self.read_pairs(Hash, Self::read_string, on_element)?,
            ZSET => self.read_pairs(SortedSet, Self::read_text_score, on_element)?,
            ZSET_2 => self.read_pairs(SortedSet, Self::read_binary_score, on_element)?,

            HASH_ZIPMAP => self.read_packed(Zipmap, Hash, on_element)?,
            LIST_ZIPLIST => self.read_packed(Ziplist, List, on_element)?,
            SET_INTSET => self.read_packed(Intset, Set, on_element)?,
            ZSET_ZIPLIST => self.read_packed(Ziplist, SortedSet, on_element)?,
            HASH_ZIPLIST => self.read_packed(Ziplist, Hash, on_element)?,
            HASH_LISTPACK => self.read_packed(Listpack, Hash, on_element)?,
            ZSET_LISTPACK => self.read_packed(Listpack, SortedSet, on_element)?,
            SET_LISTPACK => self.read_packed(Listpack, Set, on_element)?,

            LIST_QUICKLIST => self.read_quicklist(on_element)?,
            LIST_QUICKLIST_2 => self.read_quicklist_2(on_element)?,

            STREAM_LISTPACKS => self.read_stream(StreamVersion::Redis5_0, on_element)?,
            STREAM_LISTPACKS_2 => self.read_stream(StreamVersion::Redis7_0, on_element)?,
            STREAM_LISTPACKS_3 => self.read_stream(StreamVersion::Redis7_2, on_element)?,
            STREAM_LISTPACKS_4 if is_redis => {
                self.read_stream(StreamVersion::Redis8_6, on_element)?
            }
            STREAM_LISTPACKS_5 if is_redis => {
                self.read_stream(StreamVersion::Redis8_8, on_element)?
            }

            HASH_2 if dialect == RdbDialect::Valkey => self.read_hash_2(on_element)?,
            HASH_METADATA if is_redis => self.read_hash_metadata(on_element)?,
            HASH_LISTPACK_EX if is_redis => self.read_hash_listpack_ex(on_element)?,

            _ => return Ok(None),
        };
        Ok(Some(value))
    }

    /// Layout: a count, and a string for each element.
    fn read_members(&mut self, kind: MapKind, on_element: ElementCallback<'_>) -> Result<RdbValue> {
        let count = self.read_number()?;
        for _ in 0..count {
            let member = self.read_string()?;
            on_element(kind, vec![member])?;
        }
        Ok(RdbValue::Collection)
    }

    /// Layout: a count, and for each element a string and what `read_second` reads: a field and its
    /// value, or a member and its score.
    fn read_pairs(
        &mut self,
        kind: MapKind,
        read_second: fn(&mut Self) -> Result<Bytes>,
        on_element: ElementCallback<'_>,
    ) -> Result<RdbValue> {
        let count = self.read_number()?;
        for _ in 0..count {
            let first = self.read_string()?;
            let second = read_second(self)?;
            on_element(kind, vec![first, second])?;
        }
        Ok(RdbValue::Collection)
    }

    /// Layout: a count, and that many ziplists.
    fn read_quicklist(&mut self, on_element: ElementCallback<'_>) -> Result<RdbValue> {
        let node_count = self.read_number()?;
        for _ in 0..node_count {
            self.read_packed(Ziplist, List, on_element)?;
        }
        Ok(RdbValue::Collection)
    }

    /// Layout: a count, and for each node its container type and a string.
    fn read_quicklist_2(&mut self, on_element: ElementCallback<'_>) -> Result<RdbValue> {
        /// The node is one large element. Any other node is a listpack.
        const PLAIN_CONTAINER: u64 = 1;

        let node_count = self.read_number()?;
        for _ in 0..node_count {
            let container = self.read_number()?;
            if container == PLAIN_CONTAINER {
                let element = self.read_string()?;
                on_element(List, vec![element])?;
            } else {
                self.read_packed(Listpack, List, on_element)?;
            }
        }
        Ok(RdbValue::Collection)
    }

    /// Layout: one packed string with the items of all elements.
    fn read_packed(
        &mut self,
        encoding: PackedEncoding,
        kind: MapKind,
        on_element: ElementCallback<'_>,
    ) -> Result<RdbValue> {
        let items_per_element = if has_scalar_elements(kind) { 1 } else { 2 };
        let mut packed = self.open_packed(encoding)?;
        while !packed.is_done() {
            let mut element = self.read_packed_items(&mut packed, items_per_element)?;
            if kind == SortedSet {
                element[1] = self.normalize_score(&element[1])?;
            }
            on_element(kind, element)?;
        }
        Ok(RdbValue::Collection)
    }

    fn open_packed(&mut self, encoding: PackedEncoding) -> Result<PackedReader> {
        let string = self.read_string()?;
        PackedReader::new(encoding, string)
            .ok_or_else(|| self.corruption_error(MALFORMED_PACKED_MESSAGE))
    }

    fn read_packed_items(&self, packed: &mut PackedReader, count: i64) -> Result<Vec<Bytes>> {
        packed.next_items(count).ok_or_else(|| self.corruption_error(MALFORMED_PACKED_MESSAGE))
    }

    /// Layout: a count, and for each field its name, value and expiry time.
    fn read_hash_2(&mut self, on_element: ElementCallback<'_>) -> Result<RdbValue> {
        const NO_EXPIRY: i64 = -1;

        let mut has_field_ttls = false;
        let count = self.read_number()?;
        for _ in 0..count {
            let field = self.read_string()?;
            let value = self.read_string()?;
            let expires_at_ms = self.read_time_ms()?;
            has_field_ttls |= expires_at_ms != NO_EXPIRY;
            on_element(Hash, vec![field, value])?;
        }
        Ok(classify_hash(has_field_ttls))
    }

    /// Layout: the earliest expiry time, a count, and for each field its expiry relative to the
    /// earliest one, its name and its value.
    fn read_hash_metadata(&mut self, on_element: ElementCallback<'_>) -> Result<RdbValue> {
        const NO_EXPIRY: u64 = 0;

        let mut has_field_ttls = false;
        let _min_expiry_ms = self.read_time_ms()?;
        let count = self.read_number()?;
        for _ in 0..count {
            let relative_expiry_ms = self.read_number()?;
            let field = self.read_string()?;
            let value = self.read_string()?;
            has_field_ttls |= relative_expiry_ms != NO_EXPIRY;
            on_element(Hash, vec![field, value])?;
        }
        Ok(classify_hash(has_field_ttls))
    }

    /// Layout: the earliest expiry time, and a listpack with the name, value and expiry time of
    /// each field.
    fn read_hash_listpack_ex(&mut self, on_element: ElementCallback<'_>) -> Result<RdbValue> {
        const ITEMS_PER_FIELD: i64 = 3;
        const NO_EXPIRY: &str = "0";

        let mut has_field_ttls = false;
        let _min_expiry_ms = self.read_time_ms()?;
        let mut packed = self.open_packed(Listpack)?;
        while !packed.is_done() {
            let mut items = self.read_packed_items(&mut packed, ITEMS_PER_FIELD)?;
            let expires_at_ms = items.pop();
            has_field_ttls |= expires_at_ms.is_some_and(|expiry| expiry != NO_EXPIRY);
            on_element(Hash, items)?;
        }
        Ok(classify_hash(has_field_ttls))
    }

    /// Layout: a little-endian double.
    fn read_binary_score(&mut self) -> Result<Bytes> {
        let score = f64::from_le_bytes(self.read_array()?);
        self.format_score(score)
    }

    /// Layout: a byte with the length, and that many characters. Two lengths stand for infinities.
    fn read_text_score(&mut self) -> Result<Bytes> {
        const INFINITY: u8 = 254;
        const NEGATIVE_INFINITY: u8 = 255;

        let text = match self.read_byte()? {
            INFINITY => "inf".into(),
            NEGATIVE_INFINITY => "-inf".into(),
            length => self.read_bytes(length.into())?,
        };
        self.normalize_score(&text)
    }

    /// Rewrites a score in the form that the cluster prints.
    fn normalize_score(&self, text: &[u8]) -> Result<Bytes> {
        let score = str::from_utf8(text).ok().and_then(|text| text.parse().ok());
        self.format_score(score.unwrap_or(f64::NAN))
    }

    fn format_score(&self, score: f64) -> Result<Bytes> {
        if score.is_nan() {
            return Err(self.corruption_error("a score isn't a number"));
        }
        Ok(format_double(score).into())
    }

    /// Skips a module's data, and returns the module's name.
    ///
    /// Layout: the module id, and its values.
    pub(super) fn skip_module_data(&mut self) -> Result<String> {
        let id = self.read_number()?;
        self.skip_module_values()?;
        Ok(module_name(id))
    }

    /// Layout: a count, and for each class of metadata four bytes that identify it, and its values.
    pub(super) fn skip_key_metadata(&mut self) -> Result<()> {
        const CLASS_ID_BYTES: u64 = 4;

        for _ in 0..self.read_number()? {
            self.skip_bytes(CLASS_ID_BYTES)?;
            self.skip_module_values()?;
        }
        Ok(())
    }

    /// Layout: a sequence of values, each preceded by a type code.
    fn skip_module_values(&mut self) -> Result<()> {
        const END_OF_DATA: u64 = 0;
        const SIGNED: u64 = 1;
        const UNSIGNED: u64 = 2;
        const FLOAT: u64 = 3;
        const DOUBLE: u64 = 4;
        const TEXT: u64 = 5;

        loop {
            match self.read_number()? {
                END_OF_DATA => return Ok(()),
                SIGNED | UNSIGNED => self.skip_numbers(1)?,
                FLOAT => self.skip_bytes(size_of::<f32>() as u64)?,
                DOUBLE => self.skip_bytes(size_of::<f64>() as u64)?,
                TEXT => self.skip_string()?,
                _ => return Err(self.corruption_error("module data is malformed")),
            }
        }
    }
}

/// The cluster doesn't support per-field TTLs. The value type alone doesn't show whether a hash has
/// any, because a hash keeps its type after its last expiring field is gone.
fn classify_hash(has_field_ttls: bool) -> RdbValue {
    if has_field_ttls {
        RdbValue::Unsupported(FIELD_TTL_MESSAGE.to_owned())
    } else {
        RdbValue::Collection
    }
}

/// A module id consists of the name, as nine 6-bit characters, followed by a 10-bit version.
fn module_name(id: u64) -> String {
    const ALPHABET: &[u8] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789-_";
    const NAME_LEN: u32 = 9;
    const BITS_PER_CHAR: u32 = 6;

    let char_at = |ordinal: u32| {
        let shifted = id >> (u64::BITS - ordinal * BITS_PER_CHAR);
        let code = shifted % (1 << BITS_PER_CHAR);
        char::from(ALPHABET[code as usize])
    };
    (1..=NAME_LEN).map(char_at).collect()
}
