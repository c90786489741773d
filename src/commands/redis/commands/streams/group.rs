//! Reads and changes a consumer group of a stream, with its consumers and its pending entries.
//!
//! Each pending entry has [two fields](super::layout): one in the list of the group, and one in the
//! index of the consumer that owns it. This module keeps the two in step.

use std::ops::RangeInclusive;

use bytes::Bytes;
use raft_state::kv::{Map, MapKind};

use super::codec::Writer;
use super::id::Id;
use super::layout::{
    Consumer, Pending, Progress, field_with_id, fields_by_id, set_if_changed, tag,
};
use super::stream::Stream;
use crate::redis::keyspace::Keyspace;
use crate::redis::notifications::Class;
use crate::redis::stop::{Result, Stop};
use crate::redis::{Reply, quoted};

/// A handle to a group. It borrows nothing, so that the store can change.
pub(super) struct Group {
    /// The key of its stream.
    key: Bytes,
    pub(super) name: Bytes,
    /// How far the group has read. This is a copy; after changing it, call [`Group::save`].
    pub(super) progress: Progress,
}

/// Whose pending entries are meant.
#[derive(Clone, Copy)]
pub(super) enum Owner<'a> {
    Any,
    Consumer(&'a [u8]),
}

/// What a consumer has done.
#[derive(Clone, Copy)]
pub(super) enum Activity {
    /// It has asked for entries, but no entry has become pending for it.
    Asked,
    /// An entry has become pending for it.
    Received,
}

/// The milliseconds since a time of the wall clock. They are never negative, though another gate's
/// clock may be ahead.
pub(super) fn idle_milliseconds(keyspace: &Keyspace<'_>, since: i64) -> i64 {
    (keyspace.batch.wall - since).max(0)
}

/// The error for a stream or group that doesn't exist. `suffix` ends its text.
pub(super) fn no_such_key_or_group(key_name: &[u8], group: &[u8], suffix: &str) -> Stop {
    let key_name = quoted(key_name);
    let group = quoted(group);
    let text = format!("NOGROUP No such key '{key_name}' or consumer group '{group}'{suffix}");
    Stop::Error(Reply::Error(text.into()))
}

/// The error for a group that an existing stream doesn't have.
pub(super) fn no_such_group(keyspace: &Keyspace<'_>, stream: &Stream, group: &[u8]) -> Stop {
    let key_name = quoted(keyspace.database.name(&stream.key));
    let group = quoted(group);
    let text = format!("NOGROUP No such consumer group '{group}' for key name '{key_name}'");
    Stop::Error(Reply::Error(text.into()))
}

/// Opens a stream and one of its groups. Both must exist.
pub(super) fn open_group(
    keyspace: &Keyspace<'_>,
    key: Bytes,
    name: &Bytes,
) -> Result<(Stream, Group)> {
    let stream = Stream::open(keyspace, key)?;
    match Group::find(keyspace, &stream, name)? {
        Some(group) => Ok((stream, group)),
        None => Err(no_such_key_or_group(keyspace.database.name(&stream.key), name, "")),
    }
}

fn group_field(name: &[u8]) -> Vec<u8> {
    [&[tag::GROUP], name].concat()
}

/// The group itself.
impl Group {
    /// A handle to a group that isn't saved yet.
    pub(super) fn new(stream: &Stream, name: Bytes, progress: Progress) -> Group {
        Group { key: stream.key.clone(), name, progress }
    }

    pub(super) fn find(
        keyspace: &Keyspace<'_>,
        stream: &Stream,
        name: &Bytes,
    ) -> Result<Option<Group>> {
        keyspace.visit(name.len())?;
        let value = stream.map(keyspace)?.get(&group_field(name));
        Ok(value.map(|value| Group::new(stream, name.clone(), Progress::decode(value))))
    }

    /// All groups of a stream. Their names are charged to the budget for replies.
    pub(super) fn all(
        keyspace: &Keyspace<'_>,
        stream: &Stream,
    ) -> Result<impl ExactSizeIterator<Item = Result<Group>>> {
        const PREFIX: &[u8] = &[tag::GROUP];
        let map = stream.map(keyspace)?;
        Ok(map.range(map.with_prefix(PREFIX)).map(|(field, value)| {
            let name = keyspace.copy(&field[PREFIX.len()..])?;
            Ok(Group::new(stream, name, Progress::decode(value)))
        }))
    }

    pub(super) fn save(&self, keyspace: &mut Keyspace<'_>) -> Result<()> {
        set_if_changed(keyspace, &self.key, &group_field(&self.name), &self.progress.encode())
    }

    /// Removes the group with its consumers and pending entries.
    pub(super) fn destroy(&self, keyspace: &mut Keyspace<'_>) -> Result<()> {
        self.remove_field(keyspace, &group_field(&self.name))?;
        for part in [tag::CONSUMER, tag::PENDING, tag::PENDING_BY_CONSUMER] {
            self.remove_fields_with_prefix(keyspace, &self.prefix(part).finish())?;
        }
        Ok(())
    }
}

/// Its consumers.
impl Group {
    pub(super) fn consumer(
        &self,
        keyspace: &Keyspace<'_>,
        name: &[u8],
    ) -> Result<Option<Consumer>> {
        let value = self.get(keyspace, &self.consumer_field(name))?;
        Ok(value.map(Consumer::decode))
    }

    /// All consumers with their names.
    pub(super) fn consumers<'a>(
        &self,
        keyspace: &'a Keyspace<'_>,
    ) -> Result<impl ExactSizeIterator<Item = (&'a [u8], Consumer)> + use<'a>> {
        let map = self.map(keyspace)?;
        let prefix = self.prefix(tag::CONSUMER).finish();
        let fields = map.range(map.with_prefix(&prefix));
        Ok(fields.map(move |(field, value)| (&field[prefix.len()..], Consumer::decode(value))))
    }

    /// Updates the times of a consumer, and creates it if it is absent.
    pub(super) fn touch_consumer(
        &self,
        keyspace: &mut Keyspace<'_>,
        name: &[u8],
        activity: Activity,
    ) -> Result<()> {
        let now = keyspace.batch.wall;
        let before = self.consumer(keyspace, name)?;
        if before.is_none() {
            keyspace.notify(Class::Stream, "xgroup-createconsumer", &self.key)?;
        }
        let active_at = match activity {
            Activity::Received => Some(now),
            Activity::Asked => before.and_then(|consumer| consumer.active_at),
        };
        let consumer = Consumer { seen_at: now, active_at };
        set_if_changed(keyspace, &self.key, &self.consumer_field(name), &consumer.encode())
    }

    /// Removes a consumer with its pending entries, and returns how many it had.
    pub(super) fn remove_consumer(
        &self,
        keyspace: &mut Keyspace<'_>,
        name: &[u8],
    ) -> Result<usize> {
        let owner = Owner::Consumer(name);
        let ids = self.pending_ids(keyspace, owner, Id::ALL)?;
        keyspace.spend(ids.len())?;
        keyspace.reserve_items(ids.len())?;
        let ids: Vec<Id> = ids.collect();
        for id in &ids {
            self.remove_field(keyspace, &self.pending_field(Owner::Any, *id))?;
        }
        self.remove_fields_with_prefix(keyspace, &self.pending_prefix(owner))?;
        let existed = self.remove_field(keyspace, &self.consumer_field(name))?;
        if existed {
            keyspace.notify(Class::Stream, "xgroup-delconsumer", &self.key)?;
        }
        Ok(ids.len())
    }
}

/// Its pending entries.
impl Group {
    pub(super) fn pending_ids<'a>(
        &self,
        keyspace: &'a Keyspace<'_>,
        owner: Owner<'_>,
        ids: RangeInclusive<Id>,
    ) -> Result<impl DoubleEndedIterator<Item = Id> + ExactSizeIterator + use<'a>> {
        let prefix = self.pending_prefix(owner);
        keyspace.visit(prefix.len())?;
        Ok(fields_by_id(self.map(keyspace)?, &prefix, ids).map(|(id, _)| id))
    }

    pub(super) fn pending_count(&self, keyspace: &Keyspace<'_>, owner: Owner<'_>) -> Result<usize> {
        Ok(self.pending_ids(keyspace, owner, Id::ALL)?.len())
    }

    pub(super) fn pending<'a>(
        &self,
        keyspace: &'a Keyspace<'_>,
        id: Id,
    ) -> Result<Option<Pending<'a>>> {
        let value = self.get(keyspace, &self.pending_field(Owner::Any, id))?;
        Ok(value.map(Pending::decode))
    }

    /// Makes an entry pending for a consumer. If another consumer had it, that one loses it.
    pub(super) fn set_pending(
        &self,
        keyspace: &mut Keyspace<'_>,
        id: Id,
        pending: &Pending<'_>,
    ) -> Result<()> {
        let old_consumer = self.pending(keyspace, id)?.map(|old| old.consumer);
        if old_consumer != Some(pending.consumer) {
            if let Some(old_consumer) = old_consumer {
                let old_index_field = self.pending_field(Owner::Consumer(old_consumer), id);
                self.remove_field(keyspace, &old_index_field)?;
            }
            let index_field = self.pending_field(Owner::Consumer(pending.consumer), id);
            keyspace.set_field(&self.key, MapKind::Stream, &index_field, b"")?;
        }
        set_if_changed(keyspace, &self.key, &self.pending_field(Owner::Any, id), &pending.encode())
    }

    /// Removes a pending entry, and returns whether it was pending.
    pub(super) fn acknowledge(&self, keyspace: &mut Keyspace<'_>, id: Id) -> Result<bool> {
        let Some(pending) = self.pending(keyspace, id)? else { return Ok(false) };
        let index_field = self.pending_field(Owner::Consumer(pending.consumer), id);
        self.remove_field(keyspace, &index_field)?;
        self.remove_field(keyspace, &self.pending_field(Owner::Any, id))
    }
}

/// Its fields in the stream's map.
impl Group {
    /// What the fields of this group with this tag begin with.
    fn prefix(&self, tag: u8) -> Writer {
        Writer::tagged(tag).counted(&self.name)
    }

    fn consumer_field(&self, name: &[u8]) -> Vec<u8> {
        self.prefix(tag::CONSUMER).rest(name).finish()
    }

    fn pending_prefix(&self, owner: Owner<'_>) -> Vec<u8> {
        match owner {
            Owner::Any => self.prefix(tag::PENDING).finish(),
            Owner::Consumer(name) => self.prefix(tag::PENDING_BY_CONSUMER).counted(name).finish(),
        }
    }

    fn pending_field(&self, owner: Owner<'_>, id: Id) -> Vec<u8> {
        field_with_id(&self.pending_prefix(owner), id)
    }

    fn map<'a>(&self, keyspace: &'a Keyspace<'_>) -> Result<Map<'a>> {
        keyspace.map(&self.key, MapKind::Stream)
    }

    fn get<'a>(&self, keyspace: &'a Keyspace<'_>, field: &[u8]) -> Result<Option<&'a [u8]>> {
        keyspace.visit(field.len())?;
        Ok(self.map(keyspace)?.get(field))
    }

    fn remove_field(&self, keyspace: &mut Keyspace<'_>, field: &[u8]) -> Result<bool> {
        keyspace.remove_field(&self.key, MapKind::Stream, field)
    }

    fn remove_fields_with_prefix(&self, keyspace: &mut Keyspace<'_>, prefix: &[u8]) -> Result<()> {
        let ranks = self.map(keyspace)?.with_prefix(prefix);
        keyspace.remove_ranks(&self.key, MapKind::Stream, ranks)
    }
}
