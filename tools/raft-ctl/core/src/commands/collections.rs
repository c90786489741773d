//! Formats hashes, lists, sets, sorted sets and streams.

use raft_commands::redis::elements::{self, Element};
use raft_commands::redis::typed_scan::Collection;
use raft_state::kv::MapKind;
use serde::{Serialize, Serializer};

use crate::output::{self, Blob};

/// A word of an element gets at least so many columns, even if the line then wraps.
const MIN_WORD_COLUMNS: usize = 24;

/// The fields that JSON has in place of a value.
#[derive(Serialize)]
pub struct CollectionObject<'a> {
    #[serde(rename = "type")]
    kind: &'static str,
    length: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    elements: Option<Elements<'a>>,
}

impl CollectionObject<'_> {
    pub(super) fn without_elements(collection: &Collection) -> CollectionObject<'_> {
        CollectionObject { kind: collection.kind.name(), length: collection.length, elements: None }
    }

    pub fn with_elements(collection: &Collection) -> CollectionObject<'_> {
        let elements = Some(Elements(collection));
        CollectionObject { elements, ..CollectionObject::without_elements(collection) }
    }
}

/// The elements of a list or set are plain values, all others are arrays.
struct Elements<'a>(&'a Collection);

/// One element as an array.
struct Words<'a>(&'a Element);

impl Serialize for Elements<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let all = self.0.elements.iter();
        match elements::has_single_words(self.0.kind) {
            true => serializer.collect_seq(all.flatten().map(|word| Blob(word))),
            false => serializer.collect_seq(all.map(Words)),
        }
    }
}

impl Serialize for Words<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_seq(self.0.iter().map(|word| Blob(word)))
    }
}

/// `(hash, 3 fields)`. Values are always in quotes, so this can't be taken for one.
pub fn summary(collection: &Collection) -> String {
    let (singular, plural) = match collection.kind {
        MapKind::Hash => ("field", "fields"),
        MapKind::Set | MapKind::SortedSet => ("member", "members"),
        MapKind::Stream => ("entry", "entries"),
        _ => ("element", "elements"),
    };
    format!(
        "({}, {})",
        collection.kind.name(),
        output::counted(collection.length, singular, plural)
    )
}

/// The words of an element, each cut to its share of `room` columns.
pub fn element(kind: MapKind, element: &Element, room: usize) -> String {
    // The first word of a stream's element names its kind. Only entries are shown, so it says
    // nothing.
    let skipped_words = if kind == MapKind::Stream { 1 } else { 0 };
    let words = element.iter().skip(skipped_words);
    let room = (room / words.len().max(1)).max(MIN_WORD_COLUMNS);
    words.map(|word| output::quoted_within(word, room)).collect::<Vec<_>>().join(" ")
}
