//! Formats hashes, lists, sets, sorted sets and streams.

use raft_commands::redis::elements::{self, Element};
use raft_commands::redis::typed_scan::CollectionChunk;
use raft_state::kv::MapKind;
use serde::{Serialize, Serializer};

use crate::output::{self, Blob};

/// A word of an element gets at least so many columns, even if the line then wraps.
const MIN_FIELD_WIDTH: usize = 24;

/// The fields that JSON has in place of a value.
#[derive(Serialize)]
pub struct CollectionObject<'a> {
    #[serde(rename = "type")]
    kind: &'static str,
    length: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    elements: Option<ElementsJson<'a>>,
}

impl CollectionObject<'_> {
    pub(super) fn without_elements(collection: &CollectionChunk) -> CollectionObject<'_> {
        CollectionObject { kind: collection.kind.name(), length: collection.length, elements: None }
    }

    pub fn with_elements(collection: &CollectionChunk) -> CollectionObject<'_> {
        let elements = Some(ElementsJson(collection));
        CollectionObject { elements, ..CollectionObject::without_elements(collection) }
    }
}

/// The elements of a list or set are plain values, all others are arrays.
struct ElementsJson<'a>(&'a CollectionChunk);

/// One element as an array.
struct ElementArray<'a>(&'a Element);

impl Serialize for ElementsJson<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let items = self.0.elements.iter();
        if elements::has_scalar_elements(self.0.kind) {
            serializer.collect_seq(items.flatten().map(|field| Blob(field)))
        } else {
            serializer.collect_seq(items.map(ElementArray))
        }
    }
}

impl Serialize for ElementArray<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_seq(self.0.iter().map(|field| Blob(field)))
    }
}

/// `(hash, 3 fields)`. Values are always in quotes, so this can't be taken for one.
pub fn format_summary(collection: &CollectionChunk) -> String {
    let (singular, plural) = match collection.kind {
        MapKind::Hash => ("field", "fields"),
        MapKind::Set | MapKind::SortedSet => ("member", "members"),
        MapKind::Stream => ("entry", "entries"),
        _ => ("element", "elements"),
    };
    format!(
        "({}, {})",
        collection.kind.name(),
        output::pluralize(collection.length, singular, plural)
    )
}

/// The words of an element, each cut to its share of `width` columns.
pub fn format_element(kind: MapKind, element: &Element, width: usize) -> String {
    // The first word of a stream's element names its kind. Only entries are shown, so it says
    // nothing.
    let skipped_fields = if kind == MapKind::Stream { 1 } else { 0 };
    let fields = element.iter().skip(skipped_fields);
    let width = (width / fields.len().max(1)).max(MIN_FIELD_WIDTH);
    fields.map(|field| output::quote_truncated(field, width)).collect::<Vec<_>>().join(" ")
}
