//! Queries: read-only requests, which aren't written to the log.

use raft_model::{ByteReader, DecodeError, PutBytes};

use super::KeyRange;
use super::limits::{MAX_KEY_BYTES, MAX_KEYS, read_bounded_u8, read_key};
use crate::machine::sessions::SessionQuery;

/// The maximum total size of the items in one response: 1 MiB. The first item may exceed it.
pub const MAX_RESPONSE_BYTES: u32 = 1 << 20;

const GET_TAG: u8 = 1;
const SCAN_TAG: u8 = 2;
const EXPIRY_TAG: u8 = 6;

// Flags of an encoded `Scan`.
const KEYS_ONLY_FLAG: u8 = 1;
const BACKWARD_FLAG: u8 = 2;

/// A read of the state at one log index, borrowed from its encoding.
///
/// ```
/// # mod raft_node { pub use raft_state::kv; }
/// use raft_node::kv::Query;
///
/// let query = Query::Get { keys: vec![b"user:1", b"user:2"] };
/// let mut bytes = Vec::new();
/// query.encode(&mut bytes);
/// assert_eq!(Query::decode(&bytes).unwrap(), query);
/// ```
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Query<'a> {
    /// Gets the values of the given keys, in order. The response covers as many of the leading keys
    /// as fit in [`MAX_RESPONSE_BYTES`], and at least one. Send another query for the remaining
    /// keys.
    Get {
        /// The keys, 1 to [`MAX_KEYS`].
        keys: Vec<&'a [u8]>,
    },
    /// Gets one page of the keys with a given prefix, in order.
    Scan(Scan<'a>),
    /// Gets the state of a session.
    Session {
        /// The session's name.
        name: &'a [u8],
    },
    /// Lists up to [`MAX_KEYS`] known sessions, ordered by name.
    Sessions {
        /// The name after which to start. Empty means start at the first session.
        #[doc(alias = "after")]
        behind: &'a [u8],
    },
    /// Gets the outcome of one command of a session.
    Outcome {
        /// The session's name.
        name: &'a [u8],
        /// The command's sequence number.
        #[doc(alias = "seq")]
        number: u64,
    },
    /// Gets the expiry of a key.
    #[doc(alias("Expiry", "TTL"))]
    Lifetime {
        /// The key.
        key: &'a [u8],
    },
}

/// A query for one page of keys, in order.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Scan<'a> {
    /// The key prefix. An empty prefix matches all keys.
    pub prefix: &'a [u8],
    /// The inclusive lower bound; empty means unbounded. To continue a forward scan, set it to the
    /// cursor of the previous page.
    pub from: &'a [u8],
    /// The exclusive upper bound; empty means unbounded. To continue a backward scan, set it to the
    /// cursor of the previous page.
    pub to: &'a [u8],
    /// The maximum number of keys to return. Must be at least 1.
    pub limit: u32,
    /// The maximum total size of the items, capped at [`MAX_RESPONSE_BYTES`]. The first item may
    /// exceed both limits.
    pub max_bytes: u32,
    /// Whether to omit the values.
    pub keys_only: bool,
    /// Whether to scan in descending key order.
    pub backward: bool,
}

impl Scan<'_> {
    /// All keys, a full page at a time.
    pub const ALL: Scan<'static> = Scan {
        prefix: &[],
        from: &[],
        to: &[],
        limit: u32::MAX,
        max_bytes: MAX_RESPONSE_BYTES,
        keys_only: false,
        backward: false,
    };

    /// Where this page starts, expressed as the cursor of the previous page.
    #[must_use]
    pub const fn cursor(&self) -> &[u8] {
        if self.backward { self.to } else { self.from }
    }

    /// Whether `key` is within the scanned range.
    #[must_use]
    pub fn covers(&self, key: &[u8]) -> bool {
        key.starts_with(self.prefix) && key >= self.from && (self.to.is_empty() || key < self.to)
    }

    /// The exclusive upper bound implied by `prefix` and `to`, or `None` if the scan is unbounded.
    pub(super) fn upper_bound(&self) -> Option<Vec<u8>> {
        // The smallest key after all keys with the prefix: drop trailing 0xff bytes, and increment
        // the last remaining byte.
        let prefix_end = self.prefix.iter().rposition(|&byte| byte < u8::MAX).map(|position| {
            let mut end = self.prefix[..=position].to_vec();
            end[position] += 1;
            end
        });
        match (prefix_end, self.to) {
            (prefix_end, []) => prefix_end,
            (Some(prefix_end), to) if &prefix_end[..] < to => Some(prefix_end),
            (_, to) => Some(to.to_vec()),
        }
    }

    /// The scanned key range.
    #[must_use]
    pub fn range(&self) -> KeyRange {
        KeyRange::between(self.prefix.max(self.from), &self.upper_bound().unwrap_or_default())
    }

    const fn flags(&self) -> u8 {
        (if self.keys_only { KEYS_ONLY_FLAG } else { 0 })
            | (if self.backward { BACKWARD_FLAG } else { 0 })
    }
}

impl<'a> Scan<'a> {
    /// Returns the query for the next page, given the cursor of the previous page.
    #[must_use]
    pub const fn next_page(self, cursor: &'a [u8]) -> Scan<'a> {
        if self.backward { Scan { to: cursor, ..self } } else { Scan { from: cursor, ..self } }
    }
}

impl<'a> Query<'a> {
    /// Whether an encoded query has the tag of a [`Query::Scan`].
    #[doc(hidden)]
    pub fn is_scan(bytes: &[u8]) -> bool {
        bytes.first() == Some(&SCAN_TAG)
    }

    /// Appends the encoding to `out`. docs/specs/state-machine.md specifies the format.
    ///
    /// # Panics
    ///
    /// Panics if a session name is longer than 255 bytes, or if another field is 4 GiB or larger.
    pub fn encode(&self, out: &mut impl PutBytes) {
        match self {
            Query::Get { keys } => {
                out.put_u8(GET_TAG);
                put_keys(keys, out);
            }
            Query::Scan(scan) => {
                out.put_u8(SCAN_TAG);
                out.put_u8(scan.flags());
                out.put_long_bytes(scan.prefix);
                out.put_long_bytes(scan.from);
                out.put_long_bytes(scan.to);
                out.put_u32_le(scan.limit);
                out.put_u32_le(scan.max_bytes);
            }
            Query::Session { name } => SessionQuery::Session { name }.encode(out),
            Query::Sessions { behind } => SessionQuery::Sessions { after: behind }.encode(out),
            &Query::Outcome { name, number: seq } => {
                SessionQuery::Outcome { name, seq }.encode(out)
            }
            Query::Lifetime { key } => {
                out.put_u8(EXPIRY_TAG);
                out.put_long_bytes(key);
            }
        }
    }

    /// Decodes the output of [`Query::encode`]. Trailing bytes are an error.
    pub fn decode(bytes: &'a [u8]) -> Result<Query<'a>, DecodeError> {
        if SessionQuery::matches_tag(bytes) {
            return Ok(match SessionQuery::decode(bytes)? {
                SessionQuery::Session { name } => Query::Session { name },
                SessionQuery::Sessions { after } => Query::Sessions { behind: after },
                SessionQuery::Outcome { name, seq } => Query::Outcome { name, number: seq },
            });
        }
        let mut reader = ByteReader::new(bytes);
        let query = match reader.u8("query")? {
            GET_TAG => Query::Get { keys: read_keys(&mut reader)? },
            SCAN_TAG => Query::Scan(Scan::decode(&mut reader)?),
            EXPIRY_TAG => Query::Lifetime { key: read_key(&mut reader)? },
            other => return Err(reader.invalid("query", 1, u64::from(other))),
        };
        reader.finish()?;
        Ok(query)
    }
}

/// The encoded length of the shortest key: a length prefix and one byte.
const MIN_ENCODED_KEY_BYTES: usize = 4 + 1;

pub(super) fn put_keys(keys: &[&[u8]], out: &mut impl PutBytes) {
    out.put_u32_le(u32::try_from(keys.len()).expect("there are less than 2^32 keys"));
    for key in keys {
        out.put_long_bytes(key);
    }
}

pub(super) fn read_keys<'a>(reader: &mut ByteReader<'a>) -> Result<Vec<&'a [u8]>, DecodeError> {
    let count = reader.count("keys", MAX_KEYS, MIN_ENCODED_KEY_BYTES)?;
    if count == 0 {
        return Err(reader.invalid("keys", 4, 0));
    }
    let mut keys = Vec::with_capacity(count);
    for _ in 0..count {
        keys.push(read_key(reader)?);
    }
    Ok(keys)
}

impl<'a> Scan<'a> {
    fn decode(reader: &mut ByteReader<'a>) -> Result<Scan<'a>, DecodeError> {
        let flags = read_bounded_u8(KEYS_ONLY_FLAG | BACKWARD_FLAG, "flags", reader)?;
        let prefix = reader.long_bytes("prefix", MAX_KEY_BYTES)?;
        let from = reader.long_bytes("from", MAX_KEY_BYTES)?;
        let to = reader.long_bytes("to", MAX_KEY_BYTES)?;
        let limit = reader.u32("limit")?;
        if limit == 0 {
            return Err(reader.invalid("limit", 4, 0));
        }
        let max_bytes = reader.u32("bytes")?;
        let (keys_only, backward) = (flags & KEYS_ONLY_FLAG != 0, flags & BACKWARD_FLAG != 0);
        Ok(Scan { prefix, from, to, limit, max_bytes, keys_only, backward })
    }
}
