//! Reads and updates the entries and the metadata of a Redis stream, which is stored as an ordered
//! map with one field per entry. The metadata holds the stream's counters, such as its last id;
//! [`layout`](super::layout) describes all stored fields.

use std::ops::RangeInclusive;

use bytes::Bytes;
use raft_state::kv::{Map, MapKind};

use super::id::StreamId;
use super::layout::{
    META_FIELD, StreamEntry, StreamMeta, field_with_id, fields_by_id, id_from_field,
    set_if_changed, stream_length, tag,
};
use crate::redis::Reply;
use crate::redis::error::Result;
use crate::redis::keyspace::Keyspace;

const ENTRY_PREFIX: &[u8] = &[tag::ENTRY];

/// A handle to a stream that caches the state read when it was opened. It doesn't borrow the store,
/// so the store can be modified while the handle exists. Only [`StreamHandle::append`] updates
/// `len`; `exists` and `first_id` are never updated.
pub(super) struct StreamHandle {
    pub(super) key: Bytes,
    pub(super) exists: bool,
    pub(super) len: usize,
    /// The id of the first entry, or 0-0 if the stream is empty.
    pub(super) first_id: StreamId,
    /// A copy of the stored metadata. After changing it, call [`StreamHandle::save_meta`].
    pub(super) meta: StreamMeta,
}

impl StreamHandle {
    /// Opens the stream at `key`. The key may be missing, but must not have another type.
    pub(super) fn open(keyspace: &Keyspace<'_>, key: Bytes) -> Result<StreamHandle> {
        let map = keyspace.get_map(&key, MapKind::Stream)?;
        let len = stream_length(map);
        let meta = StreamMeta::decode(map.get(META_FIELD).unwrap_or_default());
        let first_id = match map.range(0..len).next() {
            Some((field, _)) => id_from_field(field),
            None => StreamId::ZERO,
        };
        Ok(StreamHandle { key, exists: !map.is_empty(), len, first_id, meta })
    }

    /// Returns the map that currently stores the stream.
    pub(super) fn map<'a>(&self, keyspace: &'a Keyspace<'_>) -> Result<Map<'a>> {
        keyspace.get_map(&self.key, MapKind::Stream)
    }

    /// Writes the metadata, which creates the stream if it doesn't exist.
    pub(super) fn save_meta(&self, keyspace: &mut Keyspace<'_>) -> Result<()> {
        set_if_changed(keyspace, &self.key, META_FIELD, &self.meta.encode())
    }

    pub(super) fn entries<'a>(
        &self,
        keyspace: &'a Keyspace<'_>,
        ids: RangeInclusive<StreamId>,
    ) -> Result<impl DoubleEndedIterator<Item = StreamEntry<'a>> + ExactSizeIterator + use<'a>>
    {
        let fields = fields_by_id(self.map(keyspace)?, ENTRY_PREFIX, ids);
        Ok(fields.map(|(id, body)| StreamEntry { id, body }))
    }

    pub(super) fn entry<'a>(
        &self,
        keyspace: &'a Keyspace<'_>,
        id: StreamId,
    ) -> Result<Option<StreamEntry<'a>>> {
        let body = self.map(keyspace)?.get(&field_with_id(ENTRY_PREFIX, id));
        Ok(body.map(|body| StreamEntry { id, body }))
    }

    /// The id of the newest entry that hasn't been deleted.
    pub(super) fn newest_id(&self, keyspace: &Keyspace<'_>) -> Result<Option<StreamId>> {
        let newest = self.entries(keyspace, StreamId::ALL)?.next_back();
        Ok(newest.map(|entry| entry.id))
    }

    /// Appends an entry with the given alternating names and values. `id` must be greater than the
    /// stream's last id.
    pub(super) fn append(
        &mut self,
        keyspace: &mut Keyspace<'_>,
        id: StreamId,
        names_and_values: &[Bytes],
    ) -> Result<()> {
        let body = StreamEntry::encode_body(names_and_values);
        keyspace.charge_visit(body.len())?;
        keyspace.set_field(&self.key, MapKind::Stream, &field_with_id(ENTRY_PREFIX, id), &body)?;
        self.len += 1;
        self.meta.last_id = id;
        self.meta.entries_added = self.meta.entries_added.saturating_add(1);
        self.save_meta(keyspace)
    }

    /// Removes an entry, and returns whether it existed.
    pub(super) fn remove(&self, keyspace: &mut Keyspace<'_>, id: StreamId) -> Result<bool> {
        keyspace.remove_field(&self.key, MapKind::Stream, &field_with_id(ENTRY_PREFIX, id))
    }

    pub(super) fn remove_oldest(&self, keyspace: &mut Keyspace<'_>, count: usize) -> Result<()> {
        if count == 0 {
            return Ok(());
        }
        // The entries are the first fields of the map.
        keyspace.remove_ranks(&self.key, MapKind::Stream, 0..count)
    }
}

/// Builds the reply for an id and charges it to the reply budget. Used for replies that can contain
/// a large number of ids.
pub(super) fn charged_id_reply(keyspace: &Keyspace<'_>, id: StreamId) -> Result {
    keyspace.bulk_reply(id.to_string().as_bytes())
}

/// Builds the reply `[id, [name, value, ...]]`.
pub(super) fn entry_reply(keyspace: &Keyspace<'_>, entry: StreamEntry<'_>) -> Result {
    let mut items = Vec::new();
    for item in entry.names_and_values() {
        items.push(keyspace.bulk_reply(item)?);
    }
    Ok(Reply::Array(vec![charged_id_reply(keyspace, entry.id)?, Reply::Array(items)]))
}

pub(super) fn entries_reply<'a>(
    keyspace: &Keyspace<'_>,
    entries: impl Iterator<Item = StreamEntry<'a>>,
) -> Result {
    let replies = entries.map(|entry| entry_reply(keyspace, entry));
    replies.collect::<Result<_>>().map(Reply::Array)
}
