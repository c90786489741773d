//! Lookups: queries for the metadata, and optionally the values, of individual keys.

use raft_model::{ByteReader, DecodeError, Index, PutBytes};

use super::expiry::Expiry;
use super::limits::{MAX_ENCODED_VALUE_BYTES, MAX_KEYS, reader_after_tag};
use super::query::{put_keys, read_keys};

const LOOKUP_TAG: u8 = 7;
const LOOKUP_RESPONSE_TAG: u8 = 38;

/// The tags of an encoded key state.
const ABSENT_TAG: u8 = 0;
const WITHOUT_VALUE_TAG: u8 = 1;
const WITH_VALUE_TAG: u8 = 2;

/// A query for the version, size and expiry of each key, and optionally its value.
///
/// The response covers as many of the leading keys as fit in
/// [`MAX_RESPONSE_BYTES`](super::MAX_RESPONSE_BYTES), and at least one. Send another query for the
/// remaining keys.
///
/// ```
/// # mod raft_node { pub use raft_state::kv; pub use raft_model as model; }
/// use bytes::BytesMut;
/// use raft_node::kv::{KeyState, Lookup, Machine};
///
/// let mut query = Vec::new();
/// Lookup { keys: vec![b"user:1", b"user:2"], with_values: false }.encode(&mut query);
/// let mut response = BytesMut::new();
/// Machine::new().query(&query, &mut response)?;
/// assert_eq!(KeyState::decode_all(&response)?, [None, None]);
/// # Ok::<(), raft_node::model::DecodeError>(())
/// ```
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Lookup<'a> {
    /// The keys, 1 to [`MAX_KEYS`].
    pub keys: Vec<&'a [u8]>,
    /// Whether the response should include the values.
    pub with_values: bool,
}

/// The result of a lookup for one key.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct KeyState<'a> {
    /// The number of writes to the key since it was created.
    pub version: u64,
    /// The index of the entry that last wrote the key.
    pub mod_index: Index,
    /// The key's expiry.
    #[doc(alias = "expiry")]
    pub end: Expiry<'a>,
    /// The length of the value.
    pub length: u32,
    /// The value, if the lookup requested it.
    pub value: Option<&'a [u8]>,
}

impl<'a> Lookup<'a> {
    /// Appends the encoding to `out`. docs/specs/state-machine.md specifies the format.
    ///
    /// # Panics
    ///
    /// Panics if a key is 4 GiB or larger.
    pub fn encode(&self, out: &mut impl PutBytes) {
        out.put_u8(LOOKUP_TAG);
        out.put_bool(self.with_values);
        put_keys(&self.keys, out);
    }

    /// Decodes the output of [`Lookup::encode`]. Trailing bytes are an error.
    pub fn decode(bytes: &'a [u8]) -> Result<Lookup<'a>, DecodeError> {
        let mut reader = reader_after_tag(LOOKUP_TAG, "query", bytes)?;
        let with_values = reader.bool("with values")?;
        let keys = read_keys(&mut reader)?;
        reader.finish()?;
        Ok(Lookup { keys, with_values })
    }

    /// Whether an encoded query is a lookup.
    pub(super) fn matches_tag(query: &[u8]) -> bool {
        query.first() == Some(&LOOKUP_TAG)
    }
}

impl<'a> KeyState<'a> {
    /// Decodes the response to a [`Lookup`]. Returns the state of each key that it covers, in query
    /// order, with `None` for keys that don't exist.
    pub fn decode_all(response: &'a [u8]) -> Result<Vec<Option<KeyState<'a>>>, DecodeError> {
        let mut reader = reader_after_tag(LOOKUP_RESPONSE_TAG, "answer", response)?;
        let count = reader.count("keys", MAX_KEYS, 1)?;
        let mut states = Vec::with_capacity(count);
        for _ in 0..count {
            states.push(KeyState::decode(&mut reader)?);
        }
        reader.finish()?;
        Ok(states)
    }

    /// Appends the response to a [`Lookup`] to `out`.
    ///
    /// # Panics
    ///
    /// Panics if a value is 4 GiB or larger.
    pub fn encode_all(states: &[Option<KeyState<'_>>], out: &mut impl PutBytes) {
        out.put_u8(LOOKUP_RESPONSE_TAG);
        out.put_u32_le(u32::try_from(states.len()).expect("there are less than 2^32 keys"));
        for state in states {
            match state {
                None => out.put_u8(ABSENT_TAG),
                Some(state) => state.encode(out),
            }
        }
    }

    /// The encoded length of one element of the response: a tag, and for an existing key the
    /// version, the modification index, the expiry, the value's length and the value if requested.
    pub(super) fn encoded_len(state: Option<&KeyState<'_>>) -> usize {
        1 + state.map_or(0, |state| {
            8 + 8 + state.end.encoded_len() + 4 + state.value.map_or(0, <[u8]>::len)
        })
    }

    fn encode(&self, out: &mut impl PutBytes) {
        out.put_u8(if self.value.is_some() { WITH_VALUE_TAG } else { WITHOUT_VALUE_TAG });
        out.put_u64_le(self.version);
        out.put_u64_le(self.mod_index.0);
        self.end.encode(out);
        match self.value {
            Some(value) => out.put_long_bytes(value),
            None => out.put_u32_le(self.length),
        }
    }

    fn decode(reader: &mut ByteReader<'a>) -> Result<Option<KeyState<'a>>, DecodeError> {
        let tag = reader.u8("key")?;
        if tag == ABSENT_TAG {
            return Ok(None);
        }
        if !matches!(tag, WITHOUT_VALUE_TAG | WITH_VALUE_TAG) {
            return Err(reader.invalid("key", 1, u64::from(tag)));
        }
        let version = reader.u64("version")?;
        let mod_index = Index(reader.u64("modification index")?);
        let expiry = Expiry::decode(reader)?;
        let (length, value) = match tag {
            WITH_VALUE_TAG => {
                let value = reader.long_bytes("value", MAX_ENCODED_VALUE_BYTES)?;
                (value.len() as u32, Some(value))
            }
            _ => (reader.u32("length")?, None),
        };
        Ok(Some(KeyState { version, mod_index, end: expiry, length, value }))
    }
}
