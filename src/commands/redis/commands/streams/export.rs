//! Exports the stored records of a stream as [elements](crate::redis::elements), from which an
//! import can restore the stream.

use bytes::Bytes;
use raft_state::kv::Map;

use super::codec::FieldReader;
use super::layout::{
    ConsumerState, GroupProgress, PendingEntry, StreamEntry, StreamMeta, id_from_field, tag,
};

/// The record tags, in the order in which an import must restore their records.
const EXPORT_ORDER: &[u8] = &[tag::GROUP, tag::PENDING, tag::CONSUMER, tag::ENTRY, tag::META];

/// The placeholder for an unknown number.
const UNKNOWN_NUMBER: i64 = -1;

/// Iterates over the elements of a stream, skipping the first `offset`.
pub(in crate::redis) fn stream_elements(
    map: Map<'_>,
    offset: usize,
) -> impl Iterator<Item = Vec<Bytes>> {
    elements_with_tags(map, EXPORT_ORDER, offset)
}

/// Iterates over only the elements that represent stream entries.
pub(in crate::redis) fn stream_entries(map: Map<'_>) -> impl Iterator<Item = Vec<Bytes>> {
    elements_with_tags(map, &[tag::ENTRY], 0)
}

fn elements_with_tags(
    map: Map<'_>,
    tags: &'static [u8],
    mut offset: usize,
) -> impl Iterator<Item = Vec<Bytes>> {
    let fields = tags.iter().flat_map(move |tag| {
        let ranks = map.prefix_ranks(&[*tag]);
        let skip_count = offset.min(ranks.len());
        offset -= skip_count;
        map.range(ranks.start + skip_count..ranks.end)
    });
    fields.map(|(field, value)| field_to_element(field, value))
}

/// Converts one [stored field](super::layout) to an element, which is a list of strings.
fn field_to_element(field: &[u8], value: &[u8]) -> Vec<Bytes> {
    let copy = Bytes::copy_from_slice;
    let format_number = |number: i64| Bytes::from(number.to_string());
    let mut reader = FieldReader::new(field.get(1..).unwrap_or_default());
    match field.first() {
        Some(&tag::GROUP) => {
            let progress = GroupProgress::decode(value);
            let name = copy(reader.remaining());
            let last_delivered_id = progress.last_delivered_id.to_string().into();
            let entries_read = format_number(progress.entries_read.unwrap_or(UNKNOWN_NUMBER));
            vec!["group".into(), name, last_delivered_id, entries_read]
        }
        Some(&tag::PENDING) => {
            let pending = PendingEntry::decode(value);
            let group = copy(reader.read_length_prefixed());
            let id = id_from_field(field).to_string().into();
            let consumer = copy(pending.consumer);
            let delivered_at = format_number(pending.delivered_at);
            vec![
                "pending".into(),
                group,
                id,
                consumer,
                delivered_at,
                format_number(pending.delivery_count),
            ]
        }
        Some(&tag::CONSUMER) => {
            let consumer = ConsumerState::decode(value);
            let group = copy(reader.read_length_prefixed());
            let name = copy(reader.remaining());
            let active_at = format_number(consumer.active_at.unwrap_or(UNKNOWN_NUMBER));
            vec!["consumer".into(), group, name, format_number(consumer.seen_at), active_at]
        }
        Some(&tag::ENTRY) => {
            let entry = StreamEntry { id: id_from_field(field), body: value };
            let mut element = vec!["entry".into(), entry.id.to_string().into()];
            element.extend(entry.names_and_values().map(copy));
            element
        }
        // The only remaining record type is the metadata.
        _ => {
            let meta = StreamMeta::decode(value);
            let last_id = meta.last_id.to_string().into();
            let max_deleted_id = meta.max_deleted_id.to_string().into();
            vec!["end".into(), last_id, format_number(meta.entries_added), max_deleted_id]
        }
    }
}
