//! How a stream is stored in the fields of a map. This is a stored format.
//!
//! | Part | Field | Value |
//! |---|---|---|
//! | entry | 0, id | the entry's names and values in turn, each counted |
//! | head | 1 | last id, greatest deleted id, entries added |
//! | group | 2, group | last delivered id, entries read (optional) |
//! | consumer | 3, counted group, consumer | time seen, time active (optional) |
//! | pending entry | 4, counted group, id | time delivered, deliveries, consumer |
//! | its index by consumer | 5, counted group, counted consumer, id | nothing |
//!
//! An id in a field has 16 bytes, big-endian, so that the fields sort by id.
//! [`codec`](super::codec) has the other encodings. Times are milliseconds since 1970.
//!
//! Every stream has a head, so the key exists even without entries.

use std::iter;
use std::ops::RangeInclusive;

use bytes::Bytes;
use raft_state::kv::{Map, MapKind};

use super::codec::{Reader, Writer};
use super::id::Id;
use crate::redis::keyspace::Keyspace;
use crate::redis::stop::Result;

/// The first byte of a field, which says what part of the stream it is.
pub(super) mod tag {
    pub(in crate::redis) const ENTRY: u8 = 0;
    pub(in crate::redis) const HEAD: u8 = 1;
    pub(in crate::redis) const GROUP: u8 = 2;
    pub(in crate::redis) const CONSUMER: u8 = 3;
    pub(in crate::redis) const PENDING: u8 = 4;
    pub(in crate::redis) const PENDING_BY_CONSUMER: u8 = 5;
}

pub(super) const HEAD_FIELD: &[u8] = &[tag::HEAD];

/// The number of entries. They are exactly the fields before the head.
pub(in crate::redis) fn stream_length(map: Map<'_>) -> usize {
    map.rank(HEAD_FIELD)
}

/// The field of an entry or a pending entry.
pub(super) fn field_with_id(prefix: &[u8], id: Id) -> Vec<u8> {
    [prefix, &id.0.to_be_bytes()].concat()
}

/// The id at the end of such a field.
pub(super) fn id_in_field(field: &[u8]) -> Id {
    field.last_chunk().map_or(Id::ZERO, |bytes| Id(u128::from_be_bytes(*bytes)))
}

/// The ids and values of the fields that consist of this prefix and an id in this range.
pub(super) fn fields_by_id<'a>(
    map: Map<'a>,
    prefix: &[u8],
    ids: RangeInclusive<Id>,
) -> impl DoubleEndedIterator<Item = (Id, &'a [u8])> + ExactSizeIterator + use<'a> {
    let start = map.rank(&field_with_id(prefix, *ids.start()));
    let end = map.rank_after(&field_with_id(prefix, *ids.end())).max(start);
    map.range(start..end).map(|(field, value)| (id_in_field(field), value))
}

/// Sets a field, unless it has that value already. Every change would wake the clients that wait
/// for the stream.
pub(super) fn set_if_changed(
    keyspace: &mut Keyspace<'_>,
    key: &[u8],
    field: &[u8],
    value: &[u8],
) -> Result<()> {
    keyspace.visit(field.len() + value.len())?;
    let old_value = keyspace.map(key, MapKind::Stream)?.get(field);
    if old_value == Some(value) {
        return Ok(());
    }
    keyspace.set_field(key, MapKind::Stream, field, value)
}

/// An entry as it is stored.
#[derive(Clone, Copy)]
pub(super) struct StreamEntry<'a> {
    pub(super) id: Id,
    pub(super) body: &'a [u8],
}

impl<'a> StreamEntry<'a> {
    /// The body of an entry with these names and values.
    pub(super) fn encode_body(words: &[Bytes]) -> Vec<u8> {
        words.iter().fold(Writer::default(), |body, word| body.counted(word)).finish()
    }

    /// Its names and values in turn.
    pub(super) fn words(self) -> impl Iterator<Item = &'a [u8]> {
        let mut reader = Reader::new(self.body);
        iter::from_fn(move || if reader.rest().is_empty() { None } else { Some(reader.counted()) })
    }
}

/// The counters of a stream.
pub(super) struct Head {
    /// New entries get greater ids, even if the entry with this one has been deleted.
    pub(super) last_id: Id,
    /// The greatest id that `XDEL` has deleted.
    pub(super) max_deleted_id: Id,
    /// How many entries the stream has ever had.
    pub(super) entries_added: i64,
}

impl Head {
    pub(super) fn encode(&self) -> Vec<u8> {
        Writer::default()
            .id(self.last_id)
            .id(self.max_deleted_id)
            .integer(self.entries_added)
            .finish()
    }

    pub(super) fn decode(value: &[u8]) -> Head {
        let mut reader = Reader::new(value);
        Head { last_id: reader.id(), max_deleted_id: reader.id(), entries_added: reader.integer() }
    }
}

/// How far a group has read.
#[derive(Clone, Copy)]
pub(super) struct Progress {
    pub(super) last_delivered_id: Id,
    /// How many entries the stream has ever had up to that id, if that is known.
    pub(super) entries_read: Option<i64>,
}

impl Progress {
    pub(super) fn encode(&self) -> Vec<u8> {
        Writer::default().id(self.last_delivered_id).optional(self.entries_read).finish()
    }

    pub(super) fn decode(value: &[u8]) -> Progress {
        let mut reader = Reader::new(value);
        Progress { last_delivered_id: reader.id(), entries_read: reader.optional() }
    }
}

pub(super) struct Consumer {
    /// When it last asked for entries.
    pub(super) seen_at: i64,
    /// When it last got one.
    pub(super) active_at: Option<i64>,
}

impl Consumer {
    pub(super) fn encode(&self) -> Vec<u8> {
        Writer::default().integer(self.seen_at).optional(self.active_at).finish()
    }

    pub(super) fn decode(value: &[u8]) -> Consumer {
        let mut reader = Reader::new(value);
        Consumer { seen_at: reader.integer(), active_at: reader.optional() }
    }
}

/// An entry that was delivered and not acknowledged.
pub(super) struct Pending<'a> {
    /// When it was last delivered.
    pub(super) delivered_at: i64,
    pub(super) deliveries: i64,
    pub(super) consumer: &'a [u8],
}

impl Pending<'_> {
    pub(super) fn encode(&self) -> Vec<u8> {
        Writer::default()
            .integer(self.delivered_at)
            .integer(self.deliveries)
            .rest(self.consumer)
            .finish()
    }

    pub(super) fn decode(value: &[u8]) -> Pending<'_> {
        let mut reader = Reader::new(value);
        Pending {
            delivered_at: reader.integer(),
            deliveries: reader.integer(),
            consumer: reader.rest(),
        }
    }
}

#[cfg(test)]
mod tests {
    use raft_state::kv::Typed;

    use crate::redis::Local;

    /// The name and the value of a field.
    type Field = (Vec<u8>, Vec<u8>);

    /// Joins the parts of a name, and those of a value.
    fn field(name: &[&[u8]], value: &[&[u8]]) -> Field {
        (name.concat(), value.concat())
    }

    fn run(local: &mut Local, command: &str) {
        local.call(&command.split(' ').collect::<Vec<_>>());
    }

    fn stored_fields(local: &Local, key: &[u8]) -> Vec<Field> {
        let store = local.machine.living().store;
        let Some((Typed::Map(map), _)) = store.typed(key) else { panic!("no map") };
        map.iter().map(|(name, value)| (name.to_vec(), value.to_vec())).collect()
    }

    /// The expected bytes are spelled out, not made by the codec, so that a change of the format fails here.
    #[test]
    fn the_layout_is_as_documented() {
        let mut local = Local::new(Box::new(()));
        local.wall = 300;
        run(&mut local, "XADD s 1-2 f vv");
        run(&mut local, "XADD s 200-0 a b");
        run(&mut local, "XDEL s 200");
        run(&mut local, "XGROUP CREATE s g 0");
        run(&mut local, "XREADGROUP GROUP g c STREAMS s >");

        // In the name of a field, an id is two big-endian numbers of 8 bytes.
        let id_1_2_in_name: &[u8] = &[0, 0, 0, 0, 0, 0, 0, 1, 0, 0, 0, 0, 0, 0, 0, 2];
        // In a value, numbers are LEB128: 200 is 0xc8 0x01, and 300 is 0xac 0x02.
        let id_1_2: &[u8] = &[1, 2];
        let id_200_0: &[u8] = &[0xc8, 0x01, 0];
        let time_300: &[u8] = &[0xac, 0x02];
        // An optional number is stored plus 1, and 0 stands for none.
        let optional_time_300: &[u8] = &[0xad, 0x02];
        let unknown_entries_read: &[u8] = &[0];
        let two_entries_added: &[u8] = &[2];
        let one_delivery: &[u8] = &[1];
        // Counted bytes follow their length.
        let counted_f: &[u8] = &[1, b'f'];
        let counted_vv: &[u8] = &[2, b'v', b'v'];
        let counted_g: &[u8] = &[1, b'g'];
        let counted_c: &[u8] = &[1, b'c'];

        // One field for each row of the table at the top of this file. Each name begins with its tag.
        let entry = field(&[&[0], id_1_2_in_name], &[counted_f, counted_vv]);
        let head = field(&[&[1]], &[id_200_0, id_200_0, two_entries_added]);
        let group = field(&[&[2], b"g"], &[id_1_2, unknown_entries_read]);
        let consumer = field(&[&[3], counted_g, b"c"], &[time_300, optional_time_300]);
        let pending = field(&[&[4], counted_g, id_1_2_in_name], &[time_300, one_delivery, b"c"]);
        let pending_by_consumer = field(&[&[5], counted_g, counted_c, id_1_2_in_name], &[]);
        let expected = [entry, head, group, consumer, pending, pending_by_consumer];
        assert_eq!(stored_fields(&local, b"s"), expected);

        // Only the entry and the head outlast the group.
        run(&mut local, "XGROUP DESTROY s g");
        assert_eq!(stored_fields(&local, b"s"), expected[..2]);
    }
}
