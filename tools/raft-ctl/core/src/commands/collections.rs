//! Formats Redis collections: hashes, lists, sets, sorted sets and streams.

use raft_commands::redis::elements::{self, Element};
use raft_commands::redis::typed_scan::CollectionChunk;
use raft_state::kv::MapKind;
use serde::{Serialize, Serializer};

use crate::output::{self, Blob};

/// Each field of an element gets at least this many columns, even if the line then wraps.
const MIN_FIELD_WIDTH: usize = 24;

/// The JSON fields that replace `value` for a collection.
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

/// Serializes list and set elements as scalars, and the elements of other collections as arrays.
struct ElementsJson<'a>(&'a CollectionChunk);

/// Serializes one element as an array of its fields.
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

/// Formats a summary such as `(hash, 3 fields)`. Values are always quoted, so it can't be mistaken
/// for one.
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

/// Formats the fields of an element, each truncated to its share of `width` columns.
pub fn format_element(kind: MapKind, element: &Element, width: usize) -> String {
    // The first field of a stream element is its kind. Only entries are displayed, so that field is
    // redundant.
    let skipped_fields = if kind == MapKind::Stream { 1 } else { 0 };
    let fields = element.iter().skip(skipped_fields);
    let width = (width / fields.len().max(1)).max(MIN_FIELD_WIDTH);
    fields.map(|field| output::quote_truncated(field, width)).collect::<Vec<_>>().join(" ")
}
