//! How a stream lies in the fields of a map. This is a stored format.
//!
//! | Part | Field | Value |
//! |---|---|---|
//! | entry | 0, id | the names and values in turn, each *counted* |
//! | head | 1 | last id, greatest deleted id, entries added |
//! | group | 2, group | last delivered id, entries read (optional) |
//! | consumer | 3, counted group, consumer | time seen, time active (optional) |
//! | pending entry | 4, counted group, id | time delivered, deliveries, consumer |
//! | its index by consumer | 5, counted group, counted consumer, id | nothing |
//!
//! An id in a field has 16 bytes, big-endian, so that fields sort by it. In a value it is two numbers. Numbers
//! are unsigned LEB128; an optional one is 0 or the number plus 1. Counted bytes follow their length. Times
//! are milliseconds since 1970. Every stream has a head, whose rank is the number of entries.

use std::ops::RangeInclusive;

use bytes::Bytes;

use super::id::Id;
use crate::kv::{Map, MapKind};
use crate::redis::Reply;
use crate::redis::keyspace::Keyspace;
use crate::redis::stop::Result;

const KIND: MapKind = MapKind::Stream;

const ENTRY: u8 = 0;
const HEAD: u8 = 1;
const GROUP: u8 = 2;
const CONSUMER: u8 = 3;
const PENDING: u8 = 4;
const OWNED: u8 = 5;

/// A stream as it was opened. Its head is written by [`Stream::save`].
pub(super) struct Stream {
    pub(super) key: Bytes,
    pub(super) exists: bool,
    pub(super) len: usize,
    /// The id of the first entry; 0-0 if there is none.
    pub(super) first: Id,
    /// New entries have greater ids, even if the entry with this one is deleted.
    pub(super) last: Id,
    /// The greatest id that `XDEL` has deleted.
    pub(super) max_deleted: Id,
    /// How many entries it has ever had.
    pub(super) added: i64,
}

pub(super) struct Group {
    key: Bytes,
    pub(super) name: Bytes,
    /// The last id that was delivered.
    pub(super) last: Id,
    /// How many entries the stream had ever had up to that id, if that is known.
    pub(super) read: Option<i64>,
}

pub(super) struct Consumer {
    /// When it last asked for entries.
    pub(super) seen: i64,
    /// When it last got one.
    pub(super) active: Option<i64>,
}

/// An entry that was delivered and not acknowledged.
pub(super) struct Pending<'a> {
    pub(super) consumer: &'a [u8],
    /// When it was last delivered.
    pub(super) time: i64,
    pub(super) deliveries: i64,
}

/// Fields that end with an id: that id, and the value.
pub(super) trait ById<'a>:
    DoubleEndedIterator<Item = (Id, &'a [u8])> + ExactSizeIterator
{
}

impl<'a, T: DoubleEndedIterator<Item = (Id, &'a [u8])> + ExactSizeIterator> ById<'a> for T {}

impl Stream {
    pub(super) fn open(keys: &Keyspace<'_>, key: Bytes) -> Result<Stream> {
        let map = keys.map(&key, KIND)?;
        let (len, mut head) = (map.rank(&[HEAD]), Reader(map.get(&[HEAD]).unwrap_or_default()));
        let first = map.range(0..len).next().map_or(Id::ZERO, |(field, _)| id_of(field));
        let (last, max_deleted, added) = (head.id(), head.id(), head.integer());
        Ok(Stream { key, exists: !map.is_empty(), len, first, last, max_deleted, added })
    }

    pub(super) fn save(&self, keys: &mut Keyspace<'_>) -> Result<()> {
        let head = Writer::default().id(self.last).id(self.max_deleted).integer(self.added);
        update(keys, &self.key, &[HEAD], &head.0)
    }

    /// The entries with these ids, as [`entry_reply`] takes them.
    pub(super) fn entries<'a>(
        &self,
        keys: &'a Keyspace<'_>,
        ids: RangeInclusive<Id>,
    ) -> Result<impl ById<'a> + use<'a>> {
        Ok(by_id(keys.map(&self.key, KIND)?, &[ENTRY], ids))
    }

    pub(super) fn entry<'a>(&self, keys: &'a Keyspace<'_>, id: Id) -> Result<Option<&'a [u8]>> {
        Ok(keys.map(&self.key, KIND)?.get(&with_id(&[ENTRY], id)))
    }

    /// The id of the last entry that exists.
    pub(super) fn top(&self, keys: &Keyspace<'_>) -> Result<Option<Id>> {
        Ok(self.entries(keys, Id::ALL)?.next_back().map(|(id, _)| id))
    }

    pub(super) fn append(
        &mut self,
        keys: &mut Keyspace<'_>,
        id: Id,
        words: &[Bytes],
    ) -> Result<()> {
        let entry = words.iter().fold(Writer::default(), |entry, word| entry.counted(word));
        keys.visit(entry.0.len())?;
        keys.set_field(&self.key, KIND, &with_id(&[ENTRY], id), &entry.0)?;
        (self.len, self.last, self.added) = (self.len + 1, id, self.added.saturating_add(1));
        self.save(keys)
    }

    pub(super) fn remove(&self, keys: &mut Keyspace<'_>, id: Id) -> Result<bool> {
        keys.remove_field(&self.key, KIND, &with_id(&[ENTRY], id))
    }

    pub(super) fn remove_oldest(&self, keys: &mut Keyspace<'_>, count: usize) -> Result<()> {
        if count == 0 { Ok(()) } else { keys.remove_ranks(&self.key, KIND, 0..count) }
    }

    pub(super) fn group(&self, keys: &Keyspace<'_>, name: &Bytes) -> Result<Option<Group>> {
        keys.visit(name.len())?;
        let value = keys.map(&self.key, KIND)?.get(&[&[GROUP], &name[..]].concat());
        Ok(value.map(|value| self.read_group(name.clone(), value)))
    }

    /// Its groups. Their names count as part of the reply.
    pub(super) fn groups(
        &self,
        keys: &Keyspace<'_>,
    ) -> Result<impl ExactSizeIterator<Item = Result<Group>>> {
        let map = keys.map(&self.key, KIND)?;
        let fields = map.range(map.with_prefix(&[GROUP]));
        Ok(fields.map(|(field, value)| Ok(self.read_group(keys.copy(&field[1..])?, value))))
    }

    /// A group that isn't saved yet.
    pub(super) fn new_group(&self, name: Bytes, last: Id, read: Option<i64>) -> Group {
        Group { key: self.key.clone(), name, last, read }
    }

    fn read_group(&self, name: Bytes, value: &[u8]) -> Group {
        let mut value = Reader(value);
        self.new_group(name, value.id(), value.optional())
    }
}

/// The id of an entry, and its names and values.
pub(super) fn entry_reply(keys: &Keyspace<'_>, (id, entry): (Id, &[u8])) -> Result {
    let (mut entry, mut words) = (Reader(entry), Vec::new());
    while !entry.0.is_empty() {
        words.push(keys.bulk(entry.counted())?);
    }
    Ok(Reply::Array(vec![keys.bulk(id.text().as_bytes())?, Reply::Array(words)]))
}

pub(super) fn entries_reply<'a>(
    keys: &Keyspace<'_>,
    entries: impl Iterator<Item = (Id, &'a [u8])>,
) -> Result {
    entries.map(|entry| entry_reply(keys, entry)).collect::<Result<_>>().map(Reply::Array)
}

impl Group {
    pub(super) fn save(&self, keys: &mut Keyspace<'_>) -> Result<()> {
        let value = Writer::default().id(self.last).optional(self.read);
        update(keys, &self.key, &self.field(), &value.0)
    }

    /// Removes it with its consumers and pending entries.
    pub(super) fn destroy(&self, keys: &mut Keyspace<'_>) -> Result<()> {
        keys.remove_field(&self.key, KIND, &self.field())?;
        let mut parts = [CONSUMER, PENDING, OWNED].into_iter();
        parts.try_for_each(|part| self.remove_all(keys, &self.prefix(part).0))
    }

    pub(super) fn consumer(&self, keys: &Keyspace<'_>, name: &[u8]) -> Result<Option<Consumer>> {
        Ok(self.get(keys, &self.prefix(CONSUMER).rest(name).0)?.map(Consumer::read))
    }

    pub(super) fn consumers<'a>(
        &self,
        keys: &'a Keyspace<'_>,
    ) -> Result<impl ExactSizeIterator<Item = (&'a [u8], Consumer)> + use<'a>> {
        let (map, prefix) = (keys.map(&self.key, KIND)?, self.prefix(CONSUMER).0);
        let fields = map.range(map.with_prefix(&prefix));
        Ok(fields.map(move |(field, value)| (&field[prefix.len()..], Consumer::read(value))))
    }

    /// Creates a consumer if it is absent, and records that it has asked for entries, or even got some.
    pub(super) fn see(&self, keys: &mut Keyspace<'_>, name: &[u8], is_active: bool) -> Result<()> {
        let (now, before) = (keys.batch.wall, self.consumer(keys, name)?);
        let active = if is_active { Some(now) } else { before.and_then(|it| it.active) };
        let value = Writer::default().integer(now).optional(active);
        update(keys, &self.key, &self.prefix(CONSUMER).rest(name).0, &value.0)
    }

    /// Removes a consumer with its pending entries, and returns how many it had.
    pub(super) fn remove_consumer(&self, keys: &mut Keyspace<'_>, name: &[u8]) -> Result<usize> {
        let owned = self.pending_ids(keys, Some(name), Id::ALL)?;
        keys.spend(owned.len())?;
        let ids: Vec<Id> = owned.collect();
        for id in &ids {
            keys.remove_field(&self.key, KIND, &self.pending_field(None, *id))?;
        }
        self.remove_all(keys, &self.pending_prefix(Some(name)))?;
        keys.remove_field(&self.key, KIND, &self.prefix(CONSUMER).rest(name).0)?;
        Ok(ids.len())
    }

    /// The pending ids in a range: those of a consumer, or all.
    pub(super) fn pending_ids<'a>(
        &self,
        keys: &'a Keyspace<'_>,
        consumer: Option<&[u8]>,
        ids: RangeInclusive<Id>,
    ) -> Result<impl DoubleEndedIterator<Item = Id> + ExactSizeIterator + use<'a>> {
        let prefix = self.pending_prefix(consumer);
        keys.visit(prefix.len())?;
        Ok(by_id(keys.map(&self.key, KIND)?, &prefix, ids).map(|(id, _)| id))
    }

    pub(super) fn pending<'a>(
        &self,
        keys: &'a Keyspace<'_>,
        id: Id,
    ) -> Result<Option<Pending<'a>>> {
        Ok(self.get(keys, &self.pending_field(None, id))?.map(|value| {
            let mut value = Reader(value);
            let (time, deliveries) = (value.integer(), value.integer());
            Pending { consumer: value.0, time, deliveries }
        }))
    }

    /// Makes an entry pending, and takes it from the consumer that had it.
    pub(super) fn assign(&self, keys: &mut Keyspace<'_>, id: Id, to: &Pending<'_>) -> Result<()> {
        let owner = self.pending(keys, id)?.map(|it| it.consumer);
        if owner != Some(to.consumer) {
            if let Some(field) = owner.map(|owner| self.pending_field(Some(owner), id)) {
                keys.remove_field(&self.key, KIND, &field)?;
            }
            keys.set_field(&self.key, KIND, &self.pending_field(Some(to.consumer), id), &[])?;
        }
        let value = Writer::default().integer(to.time).integer(to.deliveries).rest(to.consumer);
        update(keys, &self.key, &self.pending_field(None, id), &value.0)
    }

    /// Removes a pending entry, and returns whether it was one.
    pub(super) fn acknowledge(&self, keys: &mut Keyspace<'_>, id: Id) -> Result<bool> {
        let Some(pending) = self.pending(keys, id)? else { return Ok(false) };
        let owned = self.pending_field(Some(pending.consumer), id);
        keys.remove_field(&self.key, KIND, &owned)?;
        keys.remove_field(&self.key, KIND, &self.pending_field(None, id))
    }

    fn field(&self) -> Vec<u8> {
        [&[GROUP], &self.name[..]].concat()
    }

    fn prefix(&self, part: u8) -> Writer {
        Writer(vec![part]).counted(&self.name)
    }

    fn pending_prefix(&self, consumer: Option<&[u8]>) -> Vec<u8> {
        consumer.map_or_else(|| self.prefix(PENDING), |name| self.prefix(OWNED).counted(name)).0
    }

    fn pending_field(&self, consumer: Option<&[u8]>, id: Id) -> Vec<u8> {
        with_id(&self.pending_prefix(consumer), id)
    }

    fn get<'a>(&self, keys: &'a Keyspace<'_>, field: &[u8]) -> Result<Option<&'a [u8]>> {
        keys.visit(field.len())?;
        Ok(keys.map(&self.key, KIND)?.get(field))
    }

    fn remove_all(&self, keys: &mut Keyspace<'_>, prefix: &[u8]) -> Result<()> {
        let ranks = keys.map(&self.key, KIND)?.with_prefix(prefix);
        keys.remove_ranks(&self.key, KIND, ranks)
    }
}

impl Consumer {
    fn read(value: &[u8]) -> Consumer {
        let mut value = Reader(value);
        Consumer { seen: value.integer(), active: value.optional() }
    }
}

pub(in crate::redis) fn stream_length(map: Map<'_>) -> usize {
    map.rank(&[HEAD])
}

/// A stream as [elements](crate::redis::elements), without the first `skipped` ones.
pub(in crate::redis) fn stream_elements(
    map: Map<'_>,
    mut skipped: usize,
    only_entries: bool,
) -> impl Iterator<Item = Vec<Bytes>> {
    let parts: &[u8] =
        if only_entries { &[ENTRY] } else { &[GROUP, PENDING, CONSUMER, ENTRY, HEAD] };
    let fields = parts.iter().flat_map(move |part| {
        let ranks = map.with_prefix(&[*part]);
        let here = skipped.min(ranks.len());
        skipped -= here;
        map.range(ranks.start + here..ranks.end)
    });
    fields.map(|(field, value)| element(field, Reader(value)))
}

fn element(field: &[u8], mut value: Reader<'_>) -> Vec<Bytes> {
    let (copy, id) = (Bytes::copy_from_slice, |id: Id| Bytes::from(id.text()));
    let number = |number: i64| Bytes::from(number.to_string());
    let mut rest = Reader(field.get(1..).unwrap_or_default());
    match field.first() {
        Some(&GROUP) => {
            vec![
                "group".into(),
                copy(rest.0),
                id(value.id()),
                number(value.optional().unwrap_or(-1)),
            ]
        }
        Some(&PENDING) => {
            let (time, deliveries) = (number(value.integer()), number(value.integer()));
            vec![
                "pending".into(),
                copy(rest.counted()),
                id(id_of(field)),
                copy(value.0),
                time,
                deliveries,
            ]
        }
        Some(&CONSUMER) => {
            let Consumer { seen, active } = Consumer::read(value.0);
            let (seen, active) = (number(seen), number(active.unwrap_or(-1)));
            vec!["consumer".into(), copy(rest.counted()), copy(rest.0), seen, active]
        }
        Some(&ENTRY) => {
            let words = std::iter::from_fn(|| (!value.0.is_empty()).then(|| copy(value.counted())));
            ["entry".into(), id(id_of(field))].into_iter().chain(words).collect()
        }
        _ => {
            let (last, max_deleted) = (id(value.id()), id(value.id()));
            vec!["end".into(), last, number(value.integer()), max_deleted]
        }
    }
}

/// Sets a field, unless it has that value already.
fn update(keys: &mut Keyspace<'_>, key: &[u8], field: &[u8], value: &[u8]) -> Result<()> {
    keys.visit(field.len() + value.len())?;
    let is_same = keys.map(key, KIND)?.get(field) == Some(value);
    if is_same { Ok(()) } else { keys.set_field(key, KIND, field, value) }
}

fn with_id(prefix: &[u8], id: Id) -> Vec<u8> {
    [prefix, &id.0.to_be_bytes()].concat()
}

fn id_of(field: &[u8]) -> Id {
    field.last_chunk().map_or(Id::ZERO, |id| Id(u128::from_be_bytes(*id)))
}

fn by_id<'a>(map: Map<'a>, prefix: &[u8], ids: RangeInclusive<Id>) -> impl ById<'a> + use<'a> {
    let start = map.rank(&with_id(prefix, *ids.start()));
    let end = map.rank_after(&with_id(prefix, *ids.end())).max(start);
    map.range(start..end).map(|(field, value)| (id_of(field), value))
}

#[derive(Default)]
struct Writer(Vec<u8>);

impl Writer {
    fn number(mut self, mut number: u64) -> Writer {
        while number >= 0x80 {
            self.0.push(number as u8 | 0x80);
            number >>= 7;
        }
        self.0.push(number as u8);
        self
    }

    /// A time or count, which isn't negative.
    fn integer(self, number: i64) -> Writer {
        self.number(number.cast_unsigned())
    }

    fn optional(self, number: Option<i64>) -> Writer {
        self.number(number.map_or(0, |number| number.cast_unsigned() + 1))
    }

    fn id(self, id: Id) -> Writer {
        self.number(id.milliseconds()).number(id.sequence())
    }

    fn counted(self, bytes: &[u8]) -> Writer {
        self.number(bytes.len() as u64).rest(bytes)
    }

    fn rest(mut self, bytes: &[u8]) -> Writer {
        self.0.extend_from_slice(bytes);
        self
    }
}

/// Reads what [`Writer`] wrote. Nothing fails: what is missing is 0.
struct Reader<'a>(&'a [u8]);

impl<'a> Reader<'a> {
    fn number(&mut self) -> u64 {
        let mut number = 0;
        for shift in (0..64).step_by(7) {
            let byte = self.0.split_off_first().copied().unwrap_or(0);
            number |= u64::from(byte & 0x7f) << shift;
            if byte < 0x80 {
                break;
            }
        }
        number
    }

    fn integer(&mut self) -> i64 {
        self.number().try_into().unwrap_or(i64::MAX)
    }

    fn optional(&mut self) -> Option<i64> {
        self.number().checked_sub(1)?.try_into().ok()
    }

    fn id(&mut self) -> Id {
        Id::new(self.number(), self.number())
    }

    fn counted(&mut self) -> &'a [u8] {
        let length = self.number().min(self.0.len() as u64);
        self.0.split_off(..length as usize).unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use crate::kv::Typed;
    use crate::redis::Local;

    #[test]
    fn the_layout_is_as_documented() {
        let mut local = Local::new(Box::new(()));
        local.wall = 300;
        let mut fields_after = |lines: &str| -> Vec<_> {
            for line in lines.split("; ") {
                local.call(&line.split(' ').collect::<Vec<_>>());
            }
            let Some((Typed::Map(map), _)) = local.machine.0.machine.typed(b"s") else {
                panic!("no map")
            };
            map.iter().map(|(field, value)| (field.to_vec(), value.to_vec())).collect()
        };
        let id = b"\0\0\0\0\0\0\0\x01\0\0\0\0\0\0\0\x02";
        let expected: [(&[&[u8]], &[u8]); 6] = [
            (&[b"\0", id], b"\x01f\x02vv"),
            (&[b"\x01"], b"\xc8\x01\0\xc8\x01\0\x02"),
            (&[b"\x02g"], b"\x01\x02\0"),
            (&[b"\x03\x01gc"], b"\xac\x02\xad\x02"),
            (&[b"\x04\x01g", id], b"\xac\x02\x01c"),
            (&[b"\x05\x01g\x01c", id], b""),
        ];
        let expected = expected.map(|(field, value)| (field.concat(), value.to_vec()));
        fields_after("XADD s 1-2 f vv; XADD s 200-0 a b; XDEL s 200; XGROUP CREATE s g 0");
        assert_eq!(fields_after("XREADGROUP GROUP g c STREAMS s >"), expected);
        assert_eq!(fields_after("XGROUP DESTROY s g"), expected[..2]);
    }
}
