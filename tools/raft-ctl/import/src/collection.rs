//! Parses JSON lines that contain the elements of a hash, list, set, sorted set or stream.
//!
//! A large collection spans several consecutive lines:
//!
//! ```text
//! {"key":"todo","type":"list","elements":["a","b"],"more":true}
//! {"key":"todo","type":"list","elements":["c"],"offset":2}
//! ```

use bytes::Bytes;
use raft_commands::redis::Database;
use raft_commands::redis::elements::{self, Element};
use raft_ctl_core::output::{self, OwnedBlob};
use raft_state::kv::MapKind;
use serde::Deserialize;
use serde::de::{Error as _, IgnoredAny};
use serde_json::Error;

use super::lines::{ImportLine, LineError};
use super::source::{CollectionPart, ImportRecord, RecordExpiry, RecordValue};

#[derive(Deserialize)]
struct CollectionLineJson {
    #[serde(deserialize_with = "super::lines::deserialize_key")]
    key: OwnedBlob,
    #[serde(rename = "type")]
    kind: String,
    elements: Vec<serde_json::Value>,
    /// The number of elements in the collection's earlier lines.
    #[serde(default)]
    offset: u64,
    /// Whether another line of the collection follows.
    #[serde(default)]
    more: bool,
    expires_at_ms: Option<i64>,
}

/// Whether a line has the field `type`, and no `value`.
pub(super) fn is_collection(line: &[u8]) -> bool {
    #[derive(Deserialize)]
    struct MarkerFields {
        #[serde(rename = "type")]
        _kind: IgnoredAny,
        value: Option<IgnoredAny>,
    }
    serde_json::from_slice::<MarkerFields>(line).is_ok_and(|fields| fields.value.is_none())
}

pub(super) fn parse(line: &[u8]) -> Result<ImportRecord, Error> {
    let object: CollectionLineJson = serde_json::from_slice(line)?;
    let OwnedBlob(key) = object.key;
    let Some(kind) = MapKind::ALL.into_iter().find(|kind| kind.name() == object.kind) else {
        return Err(Error::custom("\"type\" must be hash, list, set, zset or stream"));
    };
    let database = Database::from_key(&key).ok_or_else(|| {
        Error::custom(
            "a collection's key may start with the byte 0xff only as part of a Redis database \
             prefix",
        )
    })?;
    let mut elements = Vec::new();
    for (json, position) in object.elements.into_iter().zip(1_usize..) {
        let element = parse_element(kind, json)
            .map_err(|reason| Error::custom(format!("element {position}: {reason}")))?;
        elements.push(element);
    }
    if object.more && elements.is_empty() {
        return Err(Error::custom("a line with \"more\" must have elements"));
    }
    let part =
        CollectionPart { kind, database, elements, offset: object.offset, has_more: object.more };
    Ok(ImportRecord {
        key,
        value: RecordValue::Part(part),
        expiry: RecordExpiry::from_unix_ms(object.expires_at_ms),
    })
}

/// Parses an element: a single string for a list or set, and an array of strings otherwise.
fn parse_element(kind: MapKind, json: serde_json::Value) -> Result<Element, String> {
    let fields = if elements::has_scalar_elements(kind) {
        OwnedBlob::deserialize(json).map(|field| vec![field])
    } else {
        Vec::deserialize(json)
    };
    let fields = fields.map_err(|error| error.to_string())?;
    let element: Element = fields.into_iter().map(|OwnedBlob(field)| Bytes::from(field)).collect();
    elements::validate(kind, &element)?;
    Ok(element)
}

/// Checks that the lines of a collection are consecutive, so that no collection is imported with a
/// missing or duplicate part.
#[derive(Default)]
pub(super) struct CollectionTracker {
    open_collection: Option<OpenCollection>,
}

/// A collection whose last line is still to come.
struct OpenCollection {
    key: Vec<u8>,
    kind: MapKind,
    /// The offset that its next line must have.
    next_offset: u64,
    first_line: u64,
}

impl CollectionTracker {
    /// Returns the first line number of the collection that is still incomplete, if any.
    pub(super) fn open_collection_start(&self) -> Option<u64> {
        self.open_collection.as_ref().map(|open| open.first_line)
    }

    /// Call this before [`CollectionTracker::add_line`] with the next line's key, or with `None` if
    /// that line is invalid or the input has ended. Returns an error if this leaves a collection
    /// incomplete.
    ///
    /// A line with the same key never causes this error: it continues the collection, replaces it,
    /// or is itself invalid.
    pub(super) fn close_on_key_change(&mut self, next_key: Option<&[u8]>) -> Option<LineError> {
        let incomplete = self.open_collection.take_if(|open| next_key != Some(&open.key))?;
        let kind = incomplete.kind.name();
        let key = output::quote_short(&incomplete.key);
        let reason = format!("the {kind} {key} is incomplete: its last line is missing");
        Some(LineError { number: incomplete.first_line, reason })
    }

    /// Accepts the next line. If it continues a collection, its `key_start_line` is set to the
    /// collection's first line.
    pub(super) fn add_line(&mut self, mut line: ImportLine) -> Result<ImportLine, LineError> {
        // `close_on_key_change` has run, so any collection that is still open has this line's key.
        let previous = self.open_collection.take();
        let RecordValue::Part(part) = &line.record.value else { return Ok(line) };
        if part.offset > 0 {
            let continued =
                previous.filter(|open| open.kind == part.kind && open.next_offset == part.offset);
            let Some(continued) = continued else {
                let reason =
                    "it continues a collection, but not the one on the previous line".to_owned();
                return Err(LineError { number: line.number, reason });
            };
            line.key_start_line = continued.first_line;
        }
        if part.has_more {
            self.open_collection = Some(OpenCollection {
                key: line.record.key.clone(),
                kind: part.kind,
                next_offset: part.offset + part.elements.len() as u64,
                first_line: line.key_start_line,
            });
        }
        Ok(line)
    }
}
