//! Lists the parts of a stream as [elements](crate::redis::elements), from which an import can
//! restore it.

use bytes::Bytes;
use raft_state::kv::Map;

use super::codec::Reader;
use super::layout::{Consumer, Head, Pending, Progress, StreamEntry, id_in_field, tag};

/// The order in which an import must restore the parts.
const ALL_PARTS: &[u8] = &[tag::GROUP, tag::PENDING, tag::CONSUMER, tag::ENTRY, tag::HEAD];

/// Stands for a number that is unknown.
const UNKNOWN: i64 = -1;

/// The elements of a stream, without the first `skipped` ones.
pub(in crate::redis) fn stream_elements(
    map: Map<'_>,
    skipped: usize,
) -> impl Iterator<Item = Vec<Bytes>> {
    elements_of_parts(map, ALL_PARTS, skipped)
}

/// Only those elements that are the stream's entries.
pub(in crate::redis) fn stream_entries(map: Map<'_>) -> impl Iterator<Item = Vec<Bytes>> {
    elements_of_parts(map, &[tag::ENTRY], 0)
}

fn elements_of_parts(
    map: Map<'_>,
    parts: &'static [u8],
    mut skipped: usize,
) -> impl Iterator<Item = Vec<Bytes>> {
    let fields = parts.iter().flat_map(move |part| {
        let ranks = map.with_prefix(&[*part]);
        let skipped_here = skipped.min(ranks.len());
        skipped -= skipped_here;
        map.range(ranks.start + skipped_here..ranks.end)
    });
    fields.map(|(field, value)| element(field, value))
}

/// Converts one field of [the layout](super::layout) to the words of an element.
fn element(field: &[u8], value: &[u8]) -> Vec<Bytes> {
    let copy = Bytes::copy_from_slice;
    let number = |number: i64| Bytes::from(number.to_string());
    let mut after_tag = Reader::new(field.get(1..).unwrap_or_default());
    match field.first() {
        Some(&tag::GROUP) => {
            let progress = Progress::decode(value);
            let name = copy(after_tag.rest());
            let last_delivered_id = progress.last_delivered_id.text().into();
            let entries_read = number(progress.entries_read.unwrap_or(UNKNOWN));
            vec!["group".into(), name, last_delivered_id, entries_read]
        }
        Some(&tag::PENDING) => {
            let pending = Pending::decode(value);
            let group = copy(after_tag.counted());
            let id = id_in_field(field).text().into();
            let consumer = copy(pending.consumer);
            let delivered_at = number(pending.delivered_at);
            vec!["pending".into(), group, id, consumer, delivered_at, number(pending.deliveries)]
        }
        Some(&tag::CONSUMER) => {
            let consumer = Consumer::decode(value);
            let group = copy(after_tag.counted());
            let name = copy(after_tag.rest());
            let active_at = number(consumer.active_at.unwrap_or(UNKNOWN));
            vec!["consumer".into(), group, name, number(consumer.seen_at), active_at]
        }
        Some(&tag::ENTRY) => {
            let entry = StreamEntry { id: id_in_field(field), body: value };
            let mut words = vec!["entry".into(), entry.id.text().into()];
            words.extend(entry.words().map(copy));
            words
        }
        // Only the head is left.
        _ => {
            let head = Head::decode(value);
            let last_id = head.last_id.text().into();
            let max_deleted_id = head.max_deleted_id.text().into();
            vec!["end".into(), last_id, number(head.entries_added), max_deleted_id]
        }
    }
}
