//! Inspections: queries for the values and full metadata of several key ranges and sessions, all
//! read at one log index.

use std::time::Duration;

use raft_model::{ByteReader, DecodeError, Index, LogId, LogTime, PutBytes};

use super::KeyRange;
use super::expiry::Expiry;
use super::limits::{
    MAX_ENCODED_VALUE_BYTES, MAX_KEY_BYTES, MAX_KEYS, put_capped_timeout, put_log_id, put_timeout,
    read_bounded_u8, read_key, read_log_id, read_session_name, read_timeout, reader_after_tag,
};

/// The tags of the query and of each response page.
const INSPECTION_TAG: u8 = 9;
const RESPONSE_PAGE_TAG: u8 = 40;

// Flags of an encoded `RangeQuery`.
const KEYS_ONLY_FLAG: u8 = 1;
const COUNT_ALL_FLAG: u8 = 2;

/// The tags of the response parts.
const KEY_TAG: u8 = 1;
const KEY_AND_VALUE_TAG: u8 = 2;
const RANGE_END_TAG: u8 = 3;
const SESSION_KEY_TAG: u8 = 4;
const NO_SESSION_TAG: u8 = 5;
const SESSION_TAG: u8 = 6;

/// A query for the full state of some key ranges and sessions at one log index, with no limit on
/// the total size. The response is paginated, like the response to a full [`Scan`](super::Scan).
///
/// ```
/// # mod raft_node { pub use raft_state::kv; pub use raft_model as model; }
/// use bytes::BytesMut;
/// use raft_node::kv::{
///     InspectedPart, InspectedPage, Inspection, InspectionPosition, Machine, RangeQuery,
/// };
///
/// let users = RangeQuery { is_counted: true, ..RangeQuery::new(b"user:", b"user;") };
/// let inspection = Inspection { ranges: vec![users], sessions: vec![b"lease"] };
/// let (mut position, mut page) = (InspectionPosition::default(), BytesMut::new());
/// assert!(Machine::new().inspect(&inspection, &mut position, 65_536, &mut page).is_last);
/// let end = InspectedPart::RangeEnd { has_more: false, keys: 0 };
/// assert_eq!(InspectedPage::decode(&page)?.parts, [end, InspectedPart::Session(None)]);
/// # Ok::<(), raft_node::model::DecodeError>(())
/// ```
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Inspection<'a> {
    /// The ranges, at most [`MAX_KEYS`].
    pub ranges: Vec<RangeQuery<'a>>,
    /// The names of the sessions, at most [`MAX_KEYS`].
    pub sessions: Vec<&'a [u8]>,
}

/// One key range of an [`Inspection`], with its options.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct RangeQuery<'a> {
    /// The inclusive start of the range.
    pub from: &'a [u8],
    /// The exclusive end of the range. Empty means unbounded.
    pub to: &'a [u8],
    /// The maximum number of keys to return. `u32::MAX` means unlimited.
    pub limit: u32,
    /// The maximum total size of the keys and values to return. The first key may exceed it.
    /// `u32::MAX` means unlimited.
    pub max_bytes: u32,
    /// Whether to omit the values.
    pub keys_only: bool,
    /// Whether to also count the keys that aren't returned. This takes as long as iterating over
    /// all of them.
    pub is_counted: bool,
}

/// A page of the response to an [`Inspection`].
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct InspectedPage<'a> {
    /// The last applied entry. It is the same in all pages of a response.
    pub id: LogId,
    /// The highest log time of any entry up to and including `id`.
    pub log_time: LogTime,
    /// The session timeout in the [settings](super::Settings), which caps the timeout of every
    /// session.
    pub session_timeout: Duration,
    /// The parts of the response, continuing from the previous page.
    pub parts: Vec<InspectedPart<'a>>,
}

/// A part of the response to an [`Inspection`]. The ranges come first, in query order, each as its
/// keys followed by an end marker. The sessions follow in the same way.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum InspectedPart<'a> {
    /// A key of a range.
    Key(InspectedKey<'a>),
    /// The end of a range: all its keys were returned, or a limit of the query was reached.
    RangeEnd {
        /// Whether the range contains keys that weren't returned.
        has_more: bool,
        /// The total number of keys in the range if the query requested a count, otherwise the
        /// number of keys returned.
        keys: u64,
    },
    /// A key that is attached to a session.
    SessionKey(&'a [u8]),
    /// The session, after all of its keys. `None` if no session of this name is open.
    Session(Option<InspectedSession>),
}

/// A key and its metadata, as returned by an [`Inspection`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct InspectedKey<'a> {
    /// The key.
    pub key: &'a [u8],
    /// The number of writes to the key since it was created.
    pub version: u64,
    /// The index of the entry that created the key, or
    /// [`UNKNOWN_CREATION`](super::UNKNOWN_CREATION).
    pub created: Index,
    /// The index of the entry that last wrote the key.
    pub mod_index: Index,
    /// The key's expiry.
    #[doc(alias = "expiry")]
    pub end: Expiry<'a>,
    /// The length of the value.
    pub length: u32,
    /// The value, or `None` if only keys were requested.
    pub value: Option<&'a [u8]>,
}

/// An open session, as returned by an [`Inspection`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct InspectedSession {
    /// The log time with which the session was opened.
    pub opened_at: LogTime,
    /// The session expires after this much log time without a command.
    pub timeout: Duration,
    /// The log time at which the session expires unless it gets another command.
    pub expires_at: LogTime,
}

impl<'a> RangeQuery<'a> {
    /// Creates a query for all keys in `from..to` and their values. An empty `to` means unbounded.
    #[must_use]
    pub const fn new(from: &'a [u8], to: &'a [u8]) -> RangeQuery<'a> {
        let (limit, max_bytes) = (u32::MAX, u32::MAX);
        RangeQuery { from, to, limit, max_bytes, keys_only: false, is_counted: false }
    }

    /// The requested key range.
    #[must_use]
    pub fn range(&self) -> KeyRange {
        KeyRange::between(self.from, self.to)
    }

    fn encode(&self, out: &mut impl PutBytes) {
        let keys_only = if self.keys_only { KEYS_ONLY_FLAG } else { 0 };
        out.put_u8(keys_only | if self.is_counted { COUNT_ALL_FLAG } else { 0 });
        out.put_long_bytes(self.from);
        out.put_long_bytes(self.to);
        out.put_u32_le(self.limit);
        out.put_u32_le(self.max_bytes);
    }

    fn decode(reader: &mut ByteReader<'a>) -> Result<RangeQuery<'a>, DecodeError> {
        let flags = read_bounded_u8(KEYS_ONLY_FLAG | COUNT_ALL_FLAG, "flags", reader)?;
        Ok(RangeQuery {
            from: reader.long_bytes("from", MAX_KEY_BYTES)?,
            // A single-key range ends at that key plus one byte.
            to: reader.long_bytes("to", MAX_KEY_BYTES + 1)?,
            limit: reader.u32("limit")?,
            max_bytes: reader.u32("bytes")?,
            keys_only: flags & KEYS_ONLY_FLAG != 0,
            is_counted: flags & COUNT_ALL_FLAG != 0,
        })
    }
}

/// The minimum encoded length of a range query: the flags, two length prefixes and two limits.
const MIN_ENCODED_RANGE_BYTES: usize = 1 + 4 * 4;

impl<'a> Inspection<'a> {
    /// Appends the encoding to `out`. docs/specs/state-machine.md specifies the format.
    ///
    /// # Panics
    ///
    /// Panics if a session name is longer than 255 bytes, or if another field is 4 GiB or larger.
    pub fn encode(&self, out: &mut impl PutBytes) {
        out.put_u8(INSPECTION_TAG);
        out.put_u32_le(u32::try_from(self.ranges.len()).expect("less than 2^32 ranges"));
        for range in &self.ranges {
            range.encode(out);
        }
        out.put_u32_le(u32::try_from(self.sessions.len()).expect("less than 2^32 sessions"));
        for name in &self.sessions {
            out.put_short_bytes(name);
        }
    }

    /// Decodes the output of [`Inspection::encode`]. Trailing bytes are an error.
    pub fn decode(bytes: &'a [u8]) -> Result<Inspection<'a>, DecodeError> {
        let mut reader = reader_after_tag(INSPECTION_TAG, "query", bytes)?;
        let range_count = reader.count("ranges", MAX_KEYS, MIN_ENCODED_RANGE_BYTES)?;
        let ranges =
            (0..range_count).map(|_| RangeQuery::decode(&mut reader)).collect::<Result<_, _>>()?;
        // An encoded session name takes at least 2 bytes, including its length.
        let session_count = reader.count("sessions", MAX_KEYS, 2)?;
        let sessions =
            (0..session_count).map(|_| read_session_name(&mut reader)).collect::<Result<_, _>>()?;
        reader.finish()?;
        Ok(Inspection { ranges, sessions })
    }

    /// Whether an encoded query is an inspection.
    #[must_use]
    pub fn matches_tag(query: &[u8]) -> bool {
        query.first() == Some(&INSPECTION_TAG)
    }
}

impl<'a> InspectedPage<'a> {
    /// Decodes the output of [`InspectedPage::encode`].
    pub fn decode(bytes: &'a [u8]) -> Result<InspectedPage<'a>, DecodeError> {
        let mut reader = reader_after_tag(RESPONSE_PAGE_TAG, "answer", bytes)?;
        let id = read_log_id(&mut reader)?;
        let log_time = LogTime(reader.u64("log time")?);
        let session_timeout = Duration::from_nanos(reader.u64("session timeout")?);
        let mut parts = Vec::new();
        while reader.remaining() > 0 {
            parts.push(InspectedPart::decode(&mut reader)?);
        }
        Ok(InspectedPage { id, log_time, session_timeout, parts })
    }

    /// Appends the encoding to `out`. docs/specs/state-machine.md specifies the format.
    ///
    /// # Panics
    ///
    /// Panics if a value is 4 GiB or larger.
    pub fn encode(&self, out: &mut impl PutBytes) {
        out.put_u8(RESPONSE_PAGE_TAG);
        put_log_id(self.id, out);
        out.put_u64_le(self.log_time.0);
        put_timeout(Some(self.session_timeout), out);
        for part in &self.parts {
            part.encode(out);
        }
    }
}

impl<'a> InspectedPart<'a> {
    pub(super) fn encode(&self, out: &mut impl PutBytes) {
        match self {
            InspectedPart::Key(key) => key.encode(out),
            InspectedPart::RangeEnd { has_more, keys } => {
                out.put_u8(RANGE_END_TAG);
                out.put_bool(*has_more);
                out.put_u64_le(*keys);
            }
            InspectedPart::SessionKey(key) => {
                out.put_u8(SESSION_KEY_TAG);
                out.put_long_bytes(key);
            }
            InspectedPart::Session(None) => out.put_u8(NO_SESSION_TAG),
            InspectedPart::Session(Some(session)) => {
                out.put_u8(SESSION_TAG);
                out.put_u64_le(session.opened_at.0);
                out.put_u64_le(session.expires_at.0);
                put_capped_timeout(Some(session.timeout), out);
            }
        }
    }

    fn decode(reader: &mut ByteReader<'a>) -> Result<InspectedPart<'a>, DecodeError> {
        Ok(match reader.u8("part")? {
            tag @ (KEY_TAG | KEY_AND_VALUE_TAG) => {
                InspectedPart::Key(InspectedKey::decode(tag, reader)?)
            }
            RANGE_END_TAG => {
                let has_more = reader.bool("has more")?;
                InspectedPart::RangeEnd { has_more, keys: reader.u64("keys")? }
            }
            SESSION_KEY_TAG => InspectedPart::SessionKey(read_key(reader)?),
            NO_SESSION_TAG => InspectedPart::Session(None),
            SESSION_TAG => {
                let opened_at = LogTime(reader.u64("opening time")?);
                let expires_at = LogTime(reader.u64("log time")?);
                let timeout = read_timeout(reader)?;
                let timeout = timeout.ok_or_else(|| reader.invalid("session timeout", 8, 0))?;
                InspectedPart::Session(Some(InspectedSession { opened_at, timeout, expires_at }))
            }
            other => return Err(reader.invalid("part", 1, u64::from(other))),
        })
    }
}

impl<'a> InspectedKey<'a> {
    fn encode(&self, out: &mut impl PutBytes) {
        out.put_u8(if self.value.is_some() { KEY_AND_VALUE_TAG } else { KEY_TAG });
        out.put_long_bytes(self.key);
        out.put_u64_le(self.version);
        out.put_u64_le(self.created.0);
        out.put_u64_le(self.mod_index.0);
        self.end.encode(out);
        match self.value {
            Some(value) => out.put_long_bytes(value),
            None => out.put_u32_le(self.length),
        }
    }

    fn decode(tag: u8, reader: &mut ByteReader<'a>) -> Result<InspectedKey<'a>, DecodeError> {
        let key = read_key(reader)?;
        let version = reader.u64("version")?;
        let created = Index(reader.u64("creation index")?);
        let mod_index = Index(reader.u64("modification index")?);
        let expiry = Expiry::decode(reader)?;
        let (length, value) = match tag {
            KEY_AND_VALUE_TAG => {
                let value = reader.long_bytes("value", MAX_ENCODED_VALUE_BYTES)?;
                (value.len() as u32, Some(value))
            }
            _ => (reader.u32("length")?, None),
        };
        Ok(InspectedKey { key, version, created, mod_index, end: expiry, length, value })
    }
}
