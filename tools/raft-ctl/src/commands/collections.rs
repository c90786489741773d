//! Formats hashes, lists, sets, sorted sets and streams.

use raft_node::kv::MapKind;
use raft_node::redis::elements::{self, Element};
use raft_node::redis::typed_scan::Collection;
use serde::{Serialize, Serializer};

use crate::output::{self, Blob};

/// The fields that JSON has in place of a value.
#[derive(Serialize)]
pub(super) struct CollectionObject<'a> {
    #[serde(rename = "type")]
    kind: &'static str,
    length: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    elements: Option<Elements<'a>>,
}

impl CollectionObject<'_> {
    pub(super) fn new(collection: &Collection, with_elements: bool) -> CollectionObject<'_> {
        let elements = with_elements.then_some(Elements(collection));
        CollectionObject { kind: collection.kind.name(), length: collection.length, elements }
    }
}

/// The elements of a list or set are plain values, all others are arrays.
struct Elements<'a>(&'a Collection);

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
pub(super) fn summary(collection: &Collection) -> String {
    let (one, more) = match collection.kind {
        MapKind::Hash => ("field", "fields"),
        MapKind::Set | MapKind::SortedSet => ("member", "members"),
        MapKind::Stream => ("entry", "entries"),
        _ => ("element", "elements"),
    };
    format!("({}, {})", collection.kind.name(), output::counted(collection.length, one, more))
}

/// The words of an element, each cut to its share of `room` columns.
pub(super) fn element(kind: MapKind, element: &Element, room: usize) -> String {
    // All are entries, so the word that says so is left out.
    let words = element.iter().skip(usize::from(kind == MapKind::Stream));
    let room = (room / words.len().max(1)).max(24);
    words.map(|word| output::quoted_within(word, room)).collect::<Vec<_>>().join(" ")
}
