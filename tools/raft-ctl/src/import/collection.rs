//! Lines with elements of a hash, list, set, sorted set or stream.

use bytes::Bytes;
use raft_node::kv::MapKind;
use raft_node::redis::Database;
use raft_node::redis::elements::{self, Element};
use serde::Deserialize;
use serde::de::{Error as _, IgnoredAny};
use serde_json::Error;

use super::lines::{Line, WrongLine, life};
use super::source::{Part, Record, Value};
use crate::output::{self, OwnedBlob};

#[derive(Deserialize)]
struct Object {
    #[serde(deserialize_with = "super::lines::key")]
    key: OwnedBlob,
    #[serde(rename = "type")]
    kind: String,
    elements: Vec<serde_json::Value>,
    #[serde(default)]
    offset: u64,
    #[serde(default)]
    more: bool,
    expires_at_ms: Option<i64>,
}

impl Part {
    /// Whether an object has a type in place of a value.
    pub(super) fn is_kind_of(object: &[u8]) -> bool {
        #[derive(Deserialize)]
        struct Marks {
            #[serde(rename = "type")]
            _kind: IgnoredAny,
            value: Option<IgnoredAny>,
        }
        serde_json::from_slice::<Marks>(object).is_ok_and(|marks| marks.value.is_none())
    }

    pub(super) fn parse(object: &[u8]) -> Result<Record, Error> {
        let Object { key: OwnedBlob(key), kind, elements, offset, more, expires_at_ms } =
            serde_json::from_slice(object)?;
        let kind = MapKind::ALL.into_iter().find(|it| it.name() == kind);
        let kind =
            kind.ok_or_else(|| Error::custom("\"type\" must be hash, list, set, zset or stream"))?;
        let database = Database::of(&key).ok_or_else(|| {
            Error::custom("the key of a collection begins with the byte 0xff only as in a database")
        })?;
        let element = |(at, element): (usize, serde_json::Value)| {
            let words = match elements::has_single_words(kind) {
                true => OwnedBlob::deserialize(element).map(|word| vec![word]),
                false => Vec::deserialize(element),
            };
            let words = words.map(|it| it.into_iter().map(|word| Bytes::from(word.0)).collect());
            let checked = words.map_err(|error| error.to_string()).and_then(|words: Element| {
                elements::check(kind, &words).map(|()| words).map_err(str::to_owned)
            });
            checked.map_err(|why| Error::custom(format!("element {}: {why}", at + 1)))
        };
        let elements: Vec<_> =
            elements.into_iter().enumerate().map(element).collect::<Result<_, _>>()?;
        if more && elements.is_empty() {
            return Err(Error::custom("a line with \"more\" must have elements"));
        }
        let value = Value::Part(Part { kind, database, elements, offset, more });
        Ok(Record { key, value, life: life(expires_at_ms) })
    }
}

/// Checks that the lines of a collection follow each other, so that none is imported with a gap or
/// twice without an error.
#[derive(Default)]
pub(super) struct Sequence {
    open: Option<Open>,
}

/// A collection whose last line is still to come.
struct Open {
    key: Vec<u8>,
    kind: MapKind,
    /// The offset of its next line.
    offset: u64,
    start: u64,
}

type Read = Option<Result<Line, WrongLine>>;

impl Sequence {
    /// The first line of the collection that isn't complete yet.
    pub(super) fn start(&self) -> Option<u64> {
        self.open.as_ref().map(|open| open.start)
    }

    /// Takes the next line, or the end of the input. Also returns the collection that it leaves incomplete.
    pub(super) fn check(&mut self, mut read: Read) -> (Option<WrongLine>, Read) {
        let mut open = self.open.take();
        if let Some(Ok(Line { number, start, record: Record { key, value, .. } })) = &mut read {
            let before = open.take_if(|open| open.key == *key);
            if let Value::Part(part) = value {
                if part.offset > 0 {
                    match before.filter(|it| (it.kind, it.offset) == (part.kind, part.offset)) {
                        Some(before) => *start = before.start,
                        None => {
                            let reason = "it continues a collection, but not the line before it";
                            let wrong = WrongLine { number: *number, reason: reason.to_owned() };
                            return (open.map(Open::incomplete), Some(Err(wrong)));
                        }
                    }
                }
                let (kind, start) = (part.kind, *start);
                let offset = part.offset + part.elements.len() as u64;
                self.open = part.more.then(|| Open { key: key.clone(), kind, offset, start });
            }
        }
        (open.map(Open::incomplete), read)
    }
}

impl Open {
    fn incomplete(self) -> WrongLine {
        let (kind, key) = (self.kind.name(), output::quoted_within(&self.key, 60));
        let reason = format!("the {kind} {key} is incomplete: its last line is missing");
        WrongLine { number: self.start, reason }
    }
}
