//! Watch queries, and detailed watch events, which add a written key's creation index and expiry.

use std::borrow::Cow;

use raft_model::{ByteReader, DecodeError, EntryRef, Index, PutBytes};

use super::KeyRange;
use super::event::{Event, EventKind, for_each_event};
use super::expiry::Expiry;
use super::limits::{MAX_ENCODED_VALUE_BYTES, read_key};

/// The tag of a put event with details. Other events are encoded like an [`Event`].
const DETAILED_PUT_TAG: u8 = 4;

/// Encoded in place of the expiry if the write didn't change it.
const EXPIRY_UNCHANGED_TAG: u8 = 3;

/// Which changes a watch reports, and in which form.
///
/// ```
/// # mod raft_node { pub use raft_state::kv; }
/// use raft_node::kv::{KeyRange, WatchQuery};
///
/// let query = WatchQuery { keys: KeyRange::prefix(b"user:"), is_detailed: true };
/// let mut bytes = Vec::new();
/// query.encode(&mut bytes);
/// assert_eq!(WatchQuery::decode(&bytes), Ok(query));
/// ```
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct WatchQuery {
    /// The keys to watch.
    pub keys: KeyRange,
    /// Whether the watch reports each change as a [`DetailedEvent`] instead of an [`Event`]. Nodes
    /// that don't support feature level 5 reject a detailed watch.
    pub is_detailed: bool,
}

/// An [`Event`] with the full metadata of a written key.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct DetailedEvent<'a> {
    /// The change itself.
    pub event: Event<'a>,
    /// The details of a [write](EventKind::Put); `None` if the key was deleted or has expired.
    pub written: Option<WriteDetails<'a>>,
}

/// The details of a write.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct WriteDetails<'a> {
    /// The index of the entry that created the key, or
    /// [`UNKNOWN_CREATION`](super::UNKNOWN_CREATION).
    pub created: Index,
    /// The key's expiry, or `None` if the write kept it, as an increment or a
    /// [`Replace`](super::Action::Replace) of an existing key does.
    #[doc(alias = "expiry")]
    pub end: Option<Expiry<'a>>,
}

impl WatchQuery {
    /// Appends the encoding to `out`. docs/specs/state-machine.md specifies the format.
    ///
    /// # Panics
    ///
    /// Panics if a key is 4 GiB or larger.
    pub fn encode(&self, out: &mut impl PutBytes) {
        self.keys.encode(out);
        if self.is_detailed {
            out.put_bool(true);
        }
    }

    /// Decodes the output of [`WatchQuery::encode`]. Trailing bytes are an error.
    pub fn decode(bytes: &[u8]) -> Result<WatchQuery, DecodeError> {
        let mut reader = ByteReader::new(bytes);
        let keys = KeyRange::decode_from(&mut reader)?;
        let is_detailed = reader.remaining() > 0;
        // The flag is encoded only if it is true.
        if is_detailed && !reader.bool("details")? {
            return Err(reader.invalid("details", 1, 0));
        }
        reader.finish()?;
        Ok(WatchQuery { keys, is_detailed })
    }
}

impl<'a> DetailedEvent<'a> {
    /// Appends the changes made by an entry's command to `events`, like
    /// [`Event::collect_from_entry`]. The two iterators must come from
    /// [`Machine::creation_indexes`](super::Machine::creation_indexes) and
    /// [`Machine::range_deleted_keys`](super::Machine::range_deleted_keys), called right after the
    /// entry was applied.
    pub fn collect_from_entry(
        entry: EntryRef<'a>,
        response: &'a [u8],
        creation_indexes: &mut impl Iterator<Item = Index>,
        range_deleted_keys: &mut impl Iterator<Item = &'a [u8]>,
        events: &mut Vec<DetailedEvent<'a>>,
    ) {
        for_each_event(entry, response, range_deleted_keys, &mut |event, expiry| {
            let details = match event.kind {
                // Version 1 means that this write created the key, so there is no expiry to keep.
                EventKind::Put { version: 1, .. } => {
                    Some(WriteDetails { created: event.index, end: expiry.or(Some(Expiry::Never)) })
                }
                EventKind::Put { .. } => {
                    let created =
                        creation_indexes.next().expect("every overwrite has a creation index");
                    Some(WriteDetails { created, end: expiry })
                }
                EventKind::Deleted | EventKind::Expired => None,
            };
            events.push(DetailedEvent { event, written: details });
        });
    }

    /// Appends the encoding to `out`. docs/specs/state-machine.md specifies the format.
    ///
    /// # Panics
    ///
    /// Panics if a field is 4 GiB or larger.
    pub fn encode(&self, out: &mut impl PutBytes) {
        let (EventKind::Put { version, value }, Some(details)) = (&self.event.kind, &self.written)
        else {
            return self.event.encode(out);
        };
        out.put_u8(DETAILED_PUT_TAG);
        out.put_u64_le(self.event.index.0);
        out.put_long_bytes(self.event.key);
        out.put_u64_le(*version);
        out.put_u64_le(details.created.0);
        match details.end {
            Some(expiry) => expiry.encode(out),
            None => out.put_u8(EXPIRY_UNCHANGED_TAG),
        }
        out.put_long_bytes(value);
    }

    /// The length of the encoding, in bytes.
    #[must_use]
    pub fn encoded_len(&self) -> usize {
        // The details are the 8-byte creation index, and the expiry or the "unchanged" tag.
        let details_len = self
            .written
            .map_or(0, |details| 8 + details.end.map_or(1, |expiry| expiry.encoded_len()));
        self.event.encoded_len() + details_len
    }

    /// Decodes a sequence of concatenated events.
    pub fn decode_all(bytes: &'a [u8]) -> Result<Vec<DetailedEvent<'a>>, DecodeError> {
        let mut reader = ByteReader::new(bytes);
        let mut events = Vec::new();
        while reader.remaining() > 0 {
            events.push(DetailedEvent::decode(&mut reader)?);
        }
        Ok(events)
    }

    fn decode(reader: &mut ByteReader<'a>) -> Result<DetailedEvent<'a>, DecodeError> {
        if reader.clone().u8("event")? != DETAILED_PUT_TAG {
            let event = Event::decode(reader)?;
            return match event.kind {
                // In a detailed watch, a put without details (tag 1) is invalid.
                EventKind::Put { .. } => Err(reader.invalid("event", 1, 1)),
                _ => Ok(DetailedEvent { event, written: None }),
            };
        }
        reader.u8("event")?;
        let index = Index(reader.u64("index")?);
        let key = read_key(reader)?;
        let version = reader.u64("version")?;
        let created = Index(reader.u64("creation index")?);
        let expiry = match reader.clone().u8("expiry")? {
            EXPIRY_UNCHANGED_TAG => {
                reader.u8("expiry")?;
                None
            }
            _ => Some(Expiry::decode(reader)?),
        };
        let value = Cow::Borrowed(reader.long_bytes("value", MAX_ENCODED_VALUE_BYTES)?);
        let event = Event { index, key, kind: EventKind::Put { version, value } };
        Ok(DetailedEvent { event, written: Some(WriteDetails { created, end: expiry }) })
    }
}
