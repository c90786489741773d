//! Reads and changes the entries and the head of a stream. The *head* is the field with the stream's counters, such
//! as its last id; [`layout`](super::layout) describes all fields.

use std::ops::RangeInclusive;

use bytes::Bytes;
use raft_state::kv::{Map, MapKind};

use super::id::Id;
use super::layout::{
    HEAD_FIELD, Head, StreamEntry, field_with_id, fields_by_id, id_in_field, set_if_changed,
    stream_length, tag,
};
use crate::redis::Reply;
use crate::redis::keyspace::Keyspace;
use crate::redis::stop::Result;

const ENTRY_PREFIX: &[u8] = &[tag::ENTRY];

/// A handle to a stream, with what was read when it was opened. It borrows nothing, so that the
/// store can change. Only [`Stream::append`] updates `len`; `exists` and `first_id` always stay as they were read.
pub(super) struct Stream {
    pub(super) key: Bytes,
    pub(super) exists: bool,
    pub(super) len: usize,
    /// The id of the first entry; 0-0 if there is none.
    pub(super) first_id: Id,
    /// A copy of the stored head. After changing it, call [`Stream::save_head`].
    pub(super) head: Head,
}

impl Stream {
    /// Opens a key that is a stream or absent.
    pub(super) fn open(keyspace: &Keyspace<'_>, key: Bytes) -> Result<Stream> {
        let map = keyspace.map(&key, MapKind::Stream)?;
        let len = stream_length(map);
        let head = Head::decode(map.get(HEAD_FIELD).unwrap_or_default());
        let first_id = match map.range(0..len).next() {
            Some((field, _)) => id_in_field(field),
            None => Id::ZERO,
        };
        Ok(Stream { key, exists: !map.is_empty(), len, first_id, head })
    }

    /// Its fields as they are now.
    pub(super) fn map<'a>(&self, keyspace: &'a Keyspace<'_>) -> Result<Map<'a>> {
        keyspace.map(&self.key, MapKind::Stream)
    }

    /// Writes the head. That creates the stream if it is absent.
    pub(super) fn save_head(&self, keyspace: &mut Keyspace<'_>) -> Result<()> {
        set_if_changed(keyspace, &self.key, HEAD_FIELD, &self.head.encode())
    }

    pub(super) fn entries<'a>(
        &self,
        keyspace: &'a Keyspace<'_>,
        ids: RangeInclusive<Id>,
    ) -> Result<impl DoubleEndedIterator<Item = StreamEntry<'a>> + ExactSizeIterator + use<'a>>
    {
        let fields = fields_by_id(self.map(keyspace)?, ENTRY_PREFIX, ids);
        Ok(fields.map(|(id, body)| StreamEntry { id, body }))
    }

    pub(super) fn entry<'a>(
        &self,
        keyspace: &'a Keyspace<'_>,
        id: Id,
    ) -> Result<Option<StreamEntry<'a>>> {
        let body = self.map(keyspace)?.get(&field_with_id(ENTRY_PREFIX, id));
        Ok(body.map(|body| StreamEntry { id, body }))
    }

    /// The id of the newest entry that hasn't been deleted.
    pub(super) fn newest_id(&self, keyspace: &Keyspace<'_>) -> Result<Option<Id>> {
        let newest = self.entries(keyspace, Id::ALL)?.next_back();
        Ok(newest.map(|entry| entry.id))
    }

    /// Adds an entry with these names and values. Its id must be greater than the last one.
    pub(super) fn append(
        &mut self,
        keyspace: &mut Keyspace<'_>,
        id: Id,
        words: &[Bytes],
    ) -> Result<()> {
        let body = StreamEntry::encode_body(words);
        keyspace.visit(body.len())?;
        keyspace.set_field(&self.key, MapKind::Stream, &field_with_id(ENTRY_PREFIX, id), &body)?;
        self.len += 1;
        self.head.last_id = id;
        self.head.entries_added = self.head.entries_added.saturating_add(1);
        self.save_head(keyspace)
    }

    /// Removes an entry, and returns whether it existed.
    pub(super) fn remove(&self, keyspace: &mut Keyspace<'_>, id: Id) -> Result<bool> {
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

/// An id that is charged to the budget for replies. Replies that may have very many ids use this.
pub(super) fn charged_id_reply(keyspace: &Keyspace<'_>, id: Id) -> Result {
    keyspace.bulk(id.text().as_bytes())
}

/// The reply `[id, [name, value, ...]]`.
pub(super) fn entry_reply(keyspace: &Keyspace<'_>, entry: StreamEntry<'_>) -> Result {
    let mut words = Vec::new();
    for word in entry.words() {
        words.push(keyspace.bulk(word)?);
    }
    Ok(Reply::Array(vec![charged_id_reply(keyspace, entry.id)?, Reply::Array(words)]))
}

pub(super) fn entries_reply<'a>(
    keyspace: &Keyspace<'_>,
    entries: impl Iterator<Item = StreamEntry<'a>>,
) -> Result {
    let replies = entries.map(|entry| entry_reply(keyspace, entry));
    replies.collect::<Result<_>>().map(Reply::Array)
}
