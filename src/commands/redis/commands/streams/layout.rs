//! The storage layout of a stream in the fields of an ordered map. This is a persistent format.
//!
//! | Record | Field | Value |
//! |---|---|---|
//! | entry | 0, id | alternating names and values, each length-prefixed |
//! | metadata | 1 | last id, max deleted id, entries added |
//! | group | 2, group | last delivered id, entries read (optional) |
//! | consumer | 3, length-prefixed group, consumer | seen time, active time (optional) |
//! | pending entry | 4, length-prefixed group, id | delivery time, delivery count, consumer |
//! | pending index by consumer | 5, length-prefixed group, length-prefixed consumer, id | empty |
//!
//! An id in a field is 16 big-endian bytes, so that the fields sort by id. [`codec`](super::codec)
//! describes the other encodings. Times are Unix times in milliseconds.
//!
//! Every stream has a metadata record, so the key exists even if the stream has no entries.

use std::iter;
use std::ops::RangeInclusive;

use bytes::Bytes;
use raft_state::kv::{Map, MapKind};

use super::codec::{FieldReader, FieldWriter};
use super::id::StreamId;
use crate::redis::error::Result;
use crate::redis::keyspace::Keyspace;

/// The first byte of a field, which identifies the record type.
pub(super) mod tag {
    pub(in crate::redis) const ENTRY: u8 = 0;
    pub(in crate::redis) const META: u8 = 1;
    pub(in crate::redis) const GROUP: u8 = 2;
    pub(in crate::redis) const CONSUMER: u8 = 3;
    pub(in crate::redis) const PENDING: u8 = 4;
    pub(in crate::redis) const PENDING_BY_CONSUMER: u8 = 5;
}

pub(super) const META_FIELD: &[u8] = &[tag::META];

/// Returns the number of entries, which are exactly the fields before the metadata.
pub(in crate::redis) fn stream_length(map: Map<'_>) -> usize {
    map.rank(META_FIELD)
}

/// Builds the field of an entry or a pending entry.
pub(super) fn field_with_id(prefix: &[u8], id: StreamId) -> Vec<u8> {
    [prefix, &id.0.to_be_bytes()].concat()
}

/// Returns the id at the end of a field built by `field_with_id`.
pub(super) fn id_from_field(field: &[u8]) -> StreamId {
    field.last_chunk().map_or(StreamId::ZERO, |bytes| StreamId(u128::from_be_bytes(*bytes)))
}

/// Iterates over the ids and values of the fields that consist of `prefix` and an id in `ids`.
pub(super) fn fields_by_id<'a>(
    map: Map<'a>,
    prefix: &[u8],
    ids: RangeInclusive<StreamId>,
) -> impl DoubleEndedIterator<Item = (StreamId, &'a [u8])> + ExactSizeIterator + use<'a> {
    let start = map.rank(&field_with_id(prefix, *ids.start()));
    let end = map.rank_after(&field_with_id(prefix, *ids.end())).max(start);
    map.range(start..end).map(|(field, value)| (id_from_field(field), value))
}

/// Sets a field unless it already has that value, because every write wakes the clients that are
/// blocked on the stream.
pub(super) fn set_if_changed(
    keyspace: &mut Keyspace<'_>,
    key: &[u8],
    field: &[u8],
    value: &[u8],
) -> Result<()> {
    keyspace.charge_visit(field.len() + value.len())?;
    let old_value = keyspace.get_map(key, MapKind::Stream)?.get(field);
    if old_value == Some(value) {
        return Ok(());
    }
    keyspace.set_field(key, MapKind::Stream, field, value)
}

/// A stream entry in its stored form.
#[derive(Clone, Copy)]
pub(super) struct StreamEntry<'a> {
    pub(super) id: StreamId,
    pub(super) body: &'a [u8],
}

impl<'a> StreamEntry<'a> {
    /// Encodes an entry body from alternating names and values.
    pub(super) fn encode_body(names_and_values: &[Bytes]) -> Vec<u8> {
        names_and_values
            .iter()
            .fold(FieldWriter::default(), |body, item| body.put_length_prefixed(item))
            .finish()
    }

    /// Iterates over the entry's alternating names and values.
    pub(super) fn names_and_values(self) -> impl Iterator<Item = &'a [u8]> {
        let mut reader = FieldReader::new(self.body);
        iter::from_fn(move || {
            if reader.remaining().is_empty() { None } else { Some(reader.read_length_prefixed()) }
        })
    }
}

/// The metadata of a stream.
pub(super) struct StreamMeta {
    /// New entries get ids greater than this one, even if its entry has been deleted.
    pub(super) last_id: StreamId,
    /// The greatest id that `XDEL` has deleted.
    pub(super) max_deleted_id: StreamId,
    /// The number of entries ever added to the stream.
    pub(super) entries_added: i64,
}

impl StreamMeta {
    pub(super) fn encode(&self) -> Vec<u8> {
        FieldWriter::default()
            .put_id(self.last_id)
            .put_id(self.max_deleted_id)
            .put_integer(self.entries_added)
            .finish()
    }

    pub(super) fn decode(value: &[u8]) -> StreamMeta {
        let mut reader = FieldReader::new(value);
        StreamMeta {
            last_id: reader.read_id(),
            max_deleted_id: reader.read_id(),
            entries_added: reader.read_integer(),
        }
    }
}

/// How far a consumer group has read.
#[derive(Clone, Copy)]
pub(super) struct GroupProgress {
    pub(super) last_delivered_id: StreamId,
    /// The number of entries ever added up to `last_delivered_id`, if known.
    pub(super) entries_read: Option<i64>,
}

impl GroupProgress {
    pub(super) fn encode(&self) -> Vec<u8> {
        FieldWriter::default()
            .put_id(self.last_delivered_id)
            .put_optional(self.entries_read)
            .finish()
    }

    pub(super) fn decode(value: &[u8]) -> GroupProgress {
        let mut reader = FieldReader::new(value);
        GroupProgress { last_delivered_id: reader.read_id(), entries_read: reader.read_optional() }
    }
}

pub(super) struct ConsumerState {
    /// When the consumer last requested entries.
    pub(super) seen_at: i64,
    /// When the consumer last received an entry.
    pub(super) active_at: Option<i64>,
}

impl ConsumerState {
    pub(super) fn encode(&self) -> Vec<u8> {
        FieldWriter::default().put_integer(self.seen_at).put_optional(self.active_at).finish()
    }

    pub(super) fn decode(value: &[u8]) -> ConsumerState {
        let mut reader = FieldReader::new(value);
        ConsumerState { seen_at: reader.read_integer(), active_at: reader.read_optional() }
    }
}

/// An entry that has been delivered but not acknowledged.
pub(super) struct PendingEntry<'a> {
    /// When the entry was last delivered.
    pub(super) delivered_at: i64,
    pub(super) delivery_count: i64,
    pub(super) consumer: &'a [u8],
}

impl PendingEntry<'_> {
    pub(super) fn encode(&self) -> Vec<u8> {
        FieldWriter::default()
            .put_integer(self.delivered_at)
            .put_integer(self.delivery_count)
            .put_raw(self.consumer)
            .finish()
    }

    pub(super) fn decode(value: &[u8]) -> PendingEntry<'_> {
        let mut reader = FieldReader::new(value);
        PendingEntry {
            delivered_at: reader.read_integer(),
            delivery_count: reader.read_integer(),
            consumer: reader.remaining(),
        }
    }
}

#[cfg(test)]
mod tests {
    use raft_state::kv::TypedValue;

    use crate::redis::LocalExecutor;

    /// The name and the value of a field.
    type StoredField = (Vec<u8>, Vec<u8>);

    /// Concatenates the parts of a field's name and the parts of its value.
    fn build_field(name: &[&[u8]], value: &[&[u8]]) -> StoredField {
        (name.concat(), value.concat())
    }

    fn run_command(executor: &mut LocalExecutor, command: &str) {
        executor.call(&command.split(' ').collect::<Vec<_>>());
    }

    fn stored_fields(executor: &LocalExecutor, key: &[u8]) -> Vec<StoredField> {
        let store = executor.machine.live_view().store;
        let Some((TypedValue::Map(map), _)) = store.get_typed(key) else {
            panic!("the key does not hold a map")
        };
        map.iter().map(|(name, value)| (name.to_vec(), value.to_vec())).collect()
    }

    /// The expected bytes are literals rather than codec output, so that any format change fails
    /// this test.
    #[test]
    fn stored_layout_matches_documentation() {
        let mut executor = LocalExecutor::new(Box::new(()));
        executor.wall_clock_ms = 300;
        run_command(&mut executor, "XADD s 1-2 f vv");
        run_command(&mut executor, "XADD s 200-0 a b");
        run_command(&mut executor, "XDEL s 200");
        run_command(&mut executor, "XGROUP CREATE s g 0");
        run_command(&mut executor, "XREADGROUP GROUP g c STREAMS s >");

        // In a field name, an id is two 8-byte big-endian numbers.
        let id_1_2_in_name: &[u8] = &[0, 0, 0, 0, 0, 0, 0, 1, 0, 0, 0, 0, 0, 0, 0, 2];
        // In a value, numbers are LEB128: 200 is 0xc8 0x01, and 300 is 0xac 0x02.
        let id_1_2: &[u8] = &[1, 2];
        let id_200_0: &[u8] = &[0xc8, 0x01, 0];
        let time_300: &[u8] = &[0xac, 0x02];
        // An optional number n is stored as n + 1, and 0 means none.
        let optional_time_300: &[u8] = &[0xad, 0x02];
        let unknown_entries_read: &[u8] = &[0];
        let two_entries_added: &[u8] = &[2];
        let one_delivery: &[u8] = &[1];
        // Length-prefixed bytes.
        let prefixed_f: &[u8] = &[1, b'f'];
        let prefixed_vv: &[u8] = &[2, b'v', b'v'];
        let prefixed_g: &[u8] = &[1, b'g'];
        let prefixed_c: &[u8] = &[1, b'c'];

        // One field for each row of the table at the top of this file. Each name starts with its
        // tag.
        let entry = build_field(&[&[0], id_1_2_in_name], &[prefixed_f, prefixed_vv]);
        let meta = build_field(&[&[1]], &[id_200_0, id_200_0, two_entries_added]);
        let group = build_field(&[&[2], b"g"], &[id_1_2, unknown_entries_read]);
        let consumer = build_field(&[&[3], prefixed_g, b"c"], &[time_300, optional_time_300]);
        let pending =
            build_field(&[&[4], prefixed_g, id_1_2_in_name], &[time_300, one_delivery, b"c"]);
        let pending_by_consumer = build_field(&[&[5], prefixed_g, prefixed_c, id_1_2_in_name], &[]);
        let expected = [entry, meta, group, consumer, pending, pending_by_consumer];
        assert_eq!(stored_fields(&executor, b"s"), expected);

        // Only the entry and the metadata remain after the group is destroyed.
        run_command(&mut executor, "XGROUP DESTROY s g");
        assert_eq!(stored_fields(&executor, b"s"), expected[..2]);
    }
}
