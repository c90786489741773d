//! Finds the events for each etcd watch in a poll response, the list of changes that the gate has
//! fetched from the leader.
//!
//! One response serves many watches. So its events are sorted by key once, and each watch finds its
//! range by binary search. An event is copied at most once, and the messages of all matching
//! watches share that copy.

use std::cell::OnceCell;
use std::sync::Arc;

use bytes::Bytes;
use prost::Message;

use super::key_range::{KeyBound, WatchRange};
use crate::etcd::messages::{Event, KeyValue};

/// An event that is shared by all watches that it matches.
pub(super) struct SharedEvent {
    pub(super) event: Event,
    pub(super) memory_bytes: usize,
}

/// The events of one poll, indexed by key.
pub(super) struct EventIndex<'a> {
    /// In revision order.
    events: &'a [Event],
    /// The key of each event and its position in `events`, sorted by key.
    by_key: Vec<(&'a Bytes, usize)>,
    /// The copy of each event, at the same position as in `events`. It is made when the first watch wants it.
    copies: Vec<OnceCell<Arc<SharedEvent>>>,
}

impl<'a> EventIndex<'a> {
    pub(super) fn new(events: &'a [Event]) -> EventIndex<'a> {
        let mut by_key = Vec::with_capacity(events.len());
        for (position, event) in events.iter().enumerate() {
            if let Some(kv) = &event.kv {
                by_key.push((&kv.key, position));
            }
        }
        by_key.sort_unstable();
        EventIndex { events, by_key, copies: vec![OnceCell::new(); events.len()] }
    }

    /// The keys that have changed, each once.
    pub(super) fn keys(&self) -> impl Iterator<Item = &'a Bytes> {
        let runs = self.by_key.chunk_by(|(key, _), (next_key, _)| key == next_key);
        runs.map(|run| run[0].0)
    }

    /// Returns the events for `keys` that satisfy `predicate`, in revision order.
    pub(super) fn select(
        &self,
        keys: &WatchRange,
        predicate: impl Fn(&Event) -> bool,
    ) -> Vec<Arc<SharedEvent>> {
        let count_before =
            |bound: &KeyBound| self.by_key.partition_point(|(key, _)| bound.is_after(key));
        let start = count_before(&keys.bounds.start);
        let end = count_before(&keys.bounds.end);
        let in_range = &self.by_key[start..end];
        let mut positions: Vec<usize> = in_range.iter().map(|(_, position)| *position).collect();
        positions.retain(|position| predicate(&self.events[*position]));
        positions.sort_unstable();
        positions.into_iter().map(|position| self.shared_event(position)).collect()
    }

    fn shared_event(&self, position: usize) -> Arc<SharedEvent> {
        Arc::clone(self.copies[position].get_or_init(|| deep_copy(&self.events[position])))
    }
}

/// Makes a deep copy of an event. Its keys and values are slices of the poll response, so a shallow
/// clone in a slow client's outbox would keep the whole response in memory.
fn deep_copy(event: &Event) -> Arc<SharedEvent> {
    let copy_kv = |kv: &KeyValue| KeyValue {
        key: Bytes::copy_from_slice(&kv.key),
        value: Bytes::copy_from_slice(&kv.value),
        ..*kv
    };
    let memory_bytes = size_of::<SharedEvent>() + event.encoded_len();
    let event = Event {
        r#type: event.r#type,
        kv: event.kv.as_ref().map(copy_kv),
        prev_kv: event.prev_kv.as_ref().map(copy_kv),
    };
    Arc::new(SharedEvent { event, memory_bytes })
}

pub(super) fn event_revision(event: &Event) -> u64 {
    event.kv.as_ref().map_or(0, |kv| kv.mod_revision.cast_unsigned())
}
