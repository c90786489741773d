//! Reads and updates a stream's consumer group, including its consumers and its pending (delivered
//! but unacknowledged) entries.
//!
//! A stream is stored as one ordered map, in which the first byte of a field, its *tag*, gives the
//! kind of record. Each pending entry has [two fields](super::layout): one in the group's pending
//! list, and one in the index of the consumer that owns it. This module keeps the two in sync.
//!
//! The `charge_*` and `reserve_*` calls count work and memory against the budgets of the current
//! batch.

use std::ops::RangeInclusive;

use bytes::Bytes;
use raft_state::kv::{Map, MapKind};

use super::codec::FieldWriter;
use super::id::StreamId;
use super::layout::{
    ConsumerState, GroupProgress, PendingEntry, field_with_id, fields_by_id, set_if_changed, tag,
};
use super::stream::StreamHandle;
use crate::redis::error::{CommandError, Result};
use crate::redis::keyspace::Keyspace;
use crate::redis::notifications::EventClass;
use crate::redis::{Reply, truncate_for_error};

/// A handle to a consumer group. It doesn't borrow the store, so the store can be modified while
/// the handle exists.
pub(super) struct ConsumerGroup {
    stream_key: Bytes,
    pub(super) name: Bytes,
    /// How far the group has read. This is a copy; after changing it, call [`ConsumerGroup::save`].
    pub(super) progress: GroupProgress,
}

/// Selects pending entries by the consumer that owns them.
#[derive(Clone, Copy)]
pub(super) enum OwnerFilter<'a> {
    Any,
    Consumer(&'a [u8]),
}

/// The kind of interaction to record for a consumer.
#[derive(Clone, Copy)]
pub(super) enum ConsumerActivity {
    /// The consumer requested entries, but no entry became pending for it.
    Polled,
    /// An entry became pending for the consumer.
    Received,
}

/// Returns the milliseconds elapsed since the wall-clock time `since`. The result is clamped to 0,
/// because `since` may come from another gate whose clock is ahead.
pub(super) fn elapsed_ms(keyspace: &Keyspace<'_>, since: i64) -> i64 {
    (keyspace.batch.wall_clock_ms - since).max(0)
}

/// Returns the error for a missing stream or group. `suffix` is appended to the message.
pub(super) fn no_such_key_or_group_error(
    key_name: &[u8],
    group_name: &[u8],
    suffix: &str,
) -> CommandError {
    let key_name = truncate_for_error(key_name);
    let group_name = truncate_for_error(group_name);
    let message =
        format!("NOGROUP No such key '{key_name}' or consumer group '{group_name}'{suffix}");
    CommandError::Redis(Reply::Error(message.into()))
}

/// Returns the error for a missing group of an existing stream.
pub(super) fn no_such_group_error(
    keyspace: &Keyspace<'_>,
    stream: &StreamHandle,
    group_name: &[u8],
) -> CommandError {
    let key_name = truncate_for_error(keyspace.database.strip_prefix(&stream.key));
    let group_name = truncate_for_error(group_name);
    let message =
        format!("NOGROUP No such consumer group '{group_name}' for key name '{key_name}'");
    CommandError::Redis(Reply::Error(message.into()))
}

/// Opens a stream and one of its groups. Both must exist.
pub(super) fn open_group(
    keyspace: &Keyspace<'_>,
    key: Bytes,
    group_name: &Bytes,
) -> Result<(StreamHandle, ConsumerGroup)> {
    let stream = StreamHandle::open(keyspace, key)?;
    match ConsumerGroup::find(keyspace, &stream, group_name)? {
        Some(group) => Ok((stream, group)),
        None => Err(no_such_key_or_group_error(
            keyspace.database.strip_prefix(&stream.key),
            group_name,
            "",
        )),
    }
}

fn group_field(name: &[u8]) -> Vec<u8> {
    [&[tag::GROUP], name].concat()
}

/// Group lifecycle.
impl ConsumerGroup {
    /// Creates a handle without saving the group.
    pub(super) fn new(
        stream: &StreamHandle,
        name: Bytes,
        progress: GroupProgress,
    ) -> ConsumerGroup {
        ConsumerGroup { stream_key: stream.key.clone(), name, progress }
    }

    pub(super) fn find(
        keyspace: &Keyspace<'_>,
        stream: &StreamHandle,
        name: &Bytes,
    ) -> Result<Option<ConsumerGroup>> {
        keyspace.charge_visit(name.len())?;
        let value = stream.map(keyspace)?.get(&group_field(name));
        Ok(value
            .map(|value| ConsumerGroup::new(stream, name.clone(), GroupProgress::decode(value))))
    }

    /// Iterates over all groups of a stream. Their names are charged to the reply budget.
    pub(super) fn list(
        keyspace: &Keyspace<'_>,
        stream: &StreamHandle,
    ) -> Result<impl ExactSizeIterator<Item = Result<ConsumerGroup>>> {
        const PREFIX: &[u8] = &[tag::GROUP];
        let map = stream.map(keyspace)?;
        Ok(map.range(map.prefix_ranks(PREFIX)).map(|(field, value)| {
            let name = keyspace.copy_bytes(&field[PREFIX.len()..])?;
            Ok(ConsumerGroup::new(stream, name, GroupProgress::decode(value)))
        }))
    }

    pub(super) fn save(&self, keyspace: &mut Keyspace<'_>) -> Result<()> {
        set_if_changed(
            keyspace,
            &self.stream_key,
            &group_field(&self.name),
            &self.progress.encode(),
        )
    }

    /// Removes the group with its consumers and pending entries.
    pub(super) fn destroy(&self, keyspace: &mut Keyspace<'_>) -> Result<()> {
        self.remove_field(keyspace, &group_field(&self.name))?;
        for record_tag in [tag::CONSUMER, tag::PENDING, tag::PENDING_BY_CONSUMER] {
            self.remove_fields_with_prefix(keyspace, &self.field_prefix(record_tag).finish())?;
        }
        Ok(())
    }
}

/// Consumers.
impl ConsumerGroup {
    pub(super) fn consumer(
        &self,
        keyspace: &Keyspace<'_>,
        name: &[u8],
    ) -> Result<Option<ConsumerState>> {
        let value = self.get_field(keyspace, &self.consumer_field(name))?;
        Ok(value.map(ConsumerState::decode))
    }

    /// Iterates over all consumers with their names.
    pub(super) fn consumers<'a>(
        &self,
        keyspace: &'a Keyspace<'_>,
    ) -> Result<impl ExactSizeIterator<Item = (&'a [u8], ConsumerState)> + use<'a>> {
        let map = self.map(keyspace)?;
        let prefix = self.field_prefix(tag::CONSUMER).finish();
        let fields = map.range(map.prefix_ranks(&prefix));
        Ok(fields.map(move |(field, value)| (&field[prefix.len()..], ConsumerState::decode(value))))
    }

    /// Updates a consumer's timestamps, creating the consumer if it doesn't exist.
    pub(super) fn touch_consumer(
        &self,
        keyspace: &mut Keyspace<'_>,
        name: &[u8],
        activity: ConsumerActivity,
    ) -> Result<()> {
        let now_ms = keyspace.batch.wall_clock_ms;
        let existing = self.consumer(keyspace, name)?;
        if existing.is_none() {
            keyspace.notify(EventClass::Stream, "xgroup-createconsumer", &self.stream_key)?;
        }
        let active_at = match activity {
            ConsumerActivity::Received => Some(now_ms),
            ConsumerActivity::Polled => existing.and_then(|consumer| consumer.active_at),
        };
        let consumer = ConsumerState { seen_at: now_ms, active_at };
        set_if_changed(keyspace, &self.stream_key, &self.consumer_field(name), &consumer.encode())
    }

    /// Removes a consumer and its pending entries, and returns the number of those entries.
    pub(super) fn remove_consumer(
        &self,
        keyspace: &mut Keyspace<'_>,
        name: &[u8],
    ) -> Result<usize> {
        let owner = OwnerFilter::Consumer(name);
        let ids = self.pending_ids(keyspace, owner, StreamId::ALL)?;
        keyspace.charge_steps(ids.len())?;
        keyspace.reserve_items(ids.len())?;
        let ids: Vec<StreamId> = ids.collect();
        for id in &ids {
            self.remove_field(keyspace, &self.pending_field(OwnerFilter::Any, *id))?;
        }
        self.remove_fields_with_prefix(keyspace, &self.pending_prefix(owner))?;
        let existed = self.remove_field(keyspace, &self.consumer_field(name))?;
        if existed {
            keyspace.notify(EventClass::Stream, "xgroup-delconsumer", &self.stream_key)?;
        }
        Ok(ids.len())
    }
}

/// Pending entries.
impl ConsumerGroup {
    pub(super) fn pending_ids<'a>(
        &self,
        keyspace: &'a Keyspace<'_>,
        owner: OwnerFilter<'_>,
        ids: RangeInclusive<StreamId>,
    ) -> Result<impl DoubleEndedIterator<Item = StreamId> + ExactSizeIterator + use<'a>> {
        let prefix = self.pending_prefix(owner);
        keyspace.charge_visit(prefix.len())?;
        Ok(fields_by_id(self.map(keyspace)?, &prefix, ids).map(|(id, _)| id))
    }

    pub(super) fn pending_count(
        &self,
        keyspace: &Keyspace<'_>,
        owner: OwnerFilter<'_>,
    ) -> Result<usize> {
        Ok(self.pending_ids(keyspace, owner, StreamId::ALL)?.len())
    }

    pub(super) fn pending_entry<'a>(
        &self,
        keyspace: &'a Keyspace<'_>,
        id: StreamId,
    ) -> Result<Option<PendingEntry<'a>>> {
        let value = self.get_field(keyspace, &self.pending_field(OwnerFilter::Any, id))?;
        Ok(value.map(PendingEntry::decode))
    }

    /// Marks an entry as pending for a consumer, taking it from its previous owner if there is one.
    pub(super) fn set_pending(
        &self,
        keyspace: &mut Keyspace<'_>,
        id: StreamId,
        pending: &PendingEntry<'_>,
    ) -> Result<()> {
        let old_consumer = self.pending_entry(keyspace, id)?.map(|old| old.consumer);
        if old_consumer != Some(pending.consumer) {
            if let Some(old_consumer) = old_consumer {
                let old_index_field = self.pending_field(OwnerFilter::Consumer(old_consumer), id);
                self.remove_field(keyspace, &old_index_field)?;
            }
            let index_field = self.pending_field(OwnerFilter::Consumer(pending.consumer), id);
            keyspace.set_field(&self.stream_key, MapKind::Stream, &index_field, b"")?;
        }
        set_if_changed(
            keyspace,
            &self.stream_key,
            &self.pending_field(OwnerFilter::Any, id),
            &pending.encode(),
        )
    }

    /// Removes a pending entry, and returns whether it was pending.
    pub(super) fn acknowledge(&self, keyspace: &mut Keyspace<'_>, id: StreamId) -> Result<bool> {
        let Some(pending) = self.pending_entry(keyspace, id)? else { return Ok(false) };
        let index_field = self.pending_field(OwnerFilter::Consumer(pending.consumer), id);
        self.remove_field(keyspace, &index_field)?;
        self.remove_field(keyspace, &self.pending_field(OwnerFilter::Any, id))
    }
}

/// Access to the group's fields in the stream's map.
impl ConsumerGroup {
    /// Returns the common prefix of this group's fields with the given tag.
    fn field_prefix(&self, tag: u8) -> FieldWriter {
        FieldWriter::with_tag(tag).put_length_prefixed(&self.name)
    }

    fn consumer_field(&self, name: &[u8]) -> Vec<u8> {
        self.field_prefix(tag::CONSUMER).put_raw(name).finish()
    }

    /// Returns the field prefix of the group's pending list, or of one consumer's index.
    fn pending_prefix(&self, owner: OwnerFilter<'_>) -> Vec<u8> {
        match owner {
            OwnerFilter::Any => self.field_prefix(tag::PENDING).finish(),
            OwnerFilter::Consumer(name) => {
                self.field_prefix(tag::PENDING_BY_CONSUMER).put_length_prefixed(name).finish()
            }
        }
    }

    fn pending_field(&self, owner: OwnerFilter<'_>, id: StreamId) -> Vec<u8> {
        field_with_id(&self.pending_prefix(owner), id)
    }

    fn map<'a>(&self, keyspace: &'a Keyspace<'_>) -> Result<Map<'a>> {
        keyspace.get_map(&self.stream_key, MapKind::Stream)
    }

    fn get_field<'a>(&self, keyspace: &'a Keyspace<'_>, field: &[u8]) -> Result<Option<&'a [u8]>> {
        keyspace.charge_visit(field.len())?;
        Ok(self.map(keyspace)?.get(field))
    }

    fn remove_field(&self, keyspace: &mut Keyspace<'_>, field: &[u8]) -> Result<bool> {
        keyspace.remove_field(&self.stream_key, MapKind::Stream, field)
    }

    fn remove_fields_with_prefix(&self, keyspace: &mut Keyspace<'_>, prefix: &[u8]) -> Result<()> {
        let ranks = self.map(keyspace)?.prefix_ranks(prefix);
        keyspace.remove_ranks(&self.stream_key, MapKind::Stream, ranks)
    }
}
