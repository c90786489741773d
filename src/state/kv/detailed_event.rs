//! The changes of keys with all details, as a watch can ask for them.

use std::borrow::Cow;

use raft_model::{ByteReader, EntryRef, Index, Malformed, PutBytes};

use super::KeyRange;
use super::event::{Event, EventKind, each_event};
use super::fields::{VALUE_BOUND, read_key};
use super::lifetime::KeyEnd;

/// The first byte of a write with its details. The others are as for [`Event`].
const WRITTEN: u8 = 4;

/// What follows instead of a key's end if the write has left it as it was.
const UNCHANGED: u8 = 3;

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
    /// The keys.
    pub keys: KeyRange,
    /// Whether it reports a [`DetailedEvent`] for each change, and not an [`Event`]. Nodes that don't
    /// support feature level 5 refuse that.
    pub is_detailed: bool,
}

/// An [`Event`] with everything that is known of a key that was written.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct DetailedEvent<'a> {
    /// The change itself.
    pub event: Event<'a>,
    /// The details of a [write](EventKind::Put); `None` if the key was deleted or has expired.
    pub written: Option<Written<'a>>,
}

/// The details of a write.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Written<'a> {
    /// Which entry created the key, or [`UNKNOWN_CREATION`](super::UNKNOWN_CREATION).
    pub created: Index,
    /// When the key expires. `None` if the write has left that as it was: an increment or a
    /// [`Replace`](super::Action::Replace) of a key that existed.
    pub end: Option<KeyEnd<'a>>,
}

impl WatchQuery {
    /// Appends the encoding to `out`. docs/state-machine.md describes it byte by byte.
    ///
    /// # Panics
    ///
    /// If a key has 4 GiB or more: that has no encoding.
    pub fn encode(&self, out: &mut impl PutBytes) {
        self.keys.encode(out);
        if self.is_detailed {
            out.put_bool(true);
        }
    }

    /// Reads what [`WatchQuery::encode`] wrote; nothing may follow it.
    pub fn decode(bytes: &[u8]) -> Result<WatchQuery, Malformed> {
        let mut reader = ByteReader::new(bytes);
        let keys = KeyRange::read(&mut reader)?;
        let is_detailed = reader.left() > 0;
        if is_detailed && !reader.bool("details")? {
            return Err(reader.invalid("details", 1, 0));
        }
        reader.finish()?;
        Ok(WatchQuery { keys, is_detailed })
    }
}

impl<'a> DetailedEvent<'a> {
    /// Appends the changes that the command of an entry made, like [`Event::add`]. `rewritten` and
    /// `swept` are what the machine said after the entry: see
    /// [`Machine::rewritten`](super::Machine::rewritten) and [`Machine::swept`](super::Machine::swept).
    pub fn add(
        entry: EntryRef<'a>,
        answer: &'a [u8],
        rewritten: &mut impl Iterator<Item = Index>,
        swept: &mut impl Iterator<Item = &'a [u8]>,
        events: &mut Vec<DetailedEvent<'a>>,
    ) {
        each_event(entry, answer, swept, &mut |event, end| {
            let written = match event.kind {
                EventKind::Put { version: 1, .. } => {
                    Some(Written { created: event.index, end: end.or(Some(KeyEnd::Never)) })
                }
                EventKind::Put { .. } => {
                    let created = rewritten.next().expect("each such write has one");
                    Some(Written { created, end })
                }
                EventKind::Deleted | EventKind::Expired => None,
            };
            events.push(DetailedEvent { event, written });
        });
    }

    /// Appends the encoding to `out`. docs/state-machine.md describes it byte by byte.
    ///
    /// # Panics
    ///
    /// If a field has 4 GiB or more: that has no encoding.
    pub fn encode(&self, out: &mut impl PutBytes) {
        let (EventKind::Put { version, value }, Some(written)) = (&self.event.kind, &self.written)
        else {
            return self.event.encode(out);
        };
        out.put_u8(WRITTEN);
        out.put_u64_le(self.event.index.0);
        out.put_long_bytes(self.event.key);
        out.put_u64_le(*version);
        out.put_u64_le(written.created.0);
        match written.end {
            Some(end) => end.encode(out),
            None => out.put_u8(UNCHANGED),
        }
        out.put_long_bytes(value);
    }

    /// How long the encoding is.
    #[must_use]
    pub fn encoded_bytes(&self) -> usize {
        let details = self.written.map_or(0, |it| 8 + it.end.map_or(1, |end| end.encoded_bytes()));
        self.event.encoded_bytes() + details
    }

    /// Reads events that were encoded one after the other.
    pub fn decode_all(bytes: &'a [u8]) -> Result<Vec<DetailedEvent<'a>>, Malformed> {
        let mut reader = ByteReader::new(bytes);
        let mut events = Vec::new();
        while reader.left() > 0 {
            events.push(DetailedEvent::decode(&mut reader)?);
        }
        Ok(events)
    }

    fn decode(reader: &mut ByteReader<'a>) -> Result<DetailedEvent<'a>, Malformed> {
        if reader.clone().u8("event")? != WRITTEN {
            let event = Event::decode(reader)?;
            return match event.kind {
                EventKind::Put { .. } => Err(reader.invalid("event", 1, 1)),
                _ => Ok(DetailedEvent { event, written: None }),
            };
        }
        reader.u8("event")?;
        let index = Index(reader.u64("index")?);
        let key = read_key(reader)?;
        let version = reader.u64("version")?;
        let created = Index(reader.u64("creation index")?);
        let end = match reader.clone().u8("end of the key")? {
            UNCHANGED => {
                reader.u8("end of the key")?;
                None
            }
            _ => Some(KeyEnd::decode(reader)?),
        };
        let value = Cow::Borrowed(reader.long_bytes("value", VALUE_BOUND)?);
        let event = Event { index, key, kind: EventKind::Put { version, value } };
        Ok(DetailedEvent { event, written: Some(Written { created, end }) })
    }
}
