//! Finds the watches of a key, and the events of a watch.

use std::cell::OnceCell;
use std::collections::BTreeSet;
use std::ops::{Range, RangeInclusive};
use std::sync::Arc;

use bytes::Bytes;
use interavl::IntervalTree;
use prost::Message;
use raft_node::etcd::Span;

use crate::etcd::messages::{Event, KeyValue};

/// Identifies a watch or a stream within its feed. It is never used again.
pub(super) type Serial = u64;

/// A place between two keys.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum Edge {
    /// Just before this key, or else just after it.
    At {
        key: Bytes,
        is_after: bool,
    },
    End,
}

/// The keys of a watch.
#[derive(Clone, Debug)]
pub(super) struct Keys(Range<Edge>);

impl Keys {
    /// The keys that a request means. `None` if the range is empty.
    pub(super) fn of(key: &[u8], range_end: &[u8]) -> Option<Keys> {
        // A slice would keep the whole buffer of the request alive.
        let key = Bytes::copy_from_slice(key);
        let end = match range_end {
            [] => return Some(Keys::one(&key)),
            [0] => Edge::End,
            end => Edge::At { key: Bytes::copy_from_slice(end), is_after: false },
        };
        let start = Edge::At { key, is_after: false };
        (start < end).then_some(Keys(start..end))
    }

    fn one(key: &Bytes) -> Keys {
        let edge = |is_after| Edge::At { key: key.clone(), is_after };
        Keys(edge(false)..edge(true))
    }

    /// The least range that has these keys and the others.
    pub(super) fn hull(self, other: &Keys) -> Keys {
        Keys(self.0.start.min(other.0.start.clone())..self.0.end.max(other.0.end.clone()))
    }

    pub(super) fn span(&self) -> Span {
        let key = match &self.0.start {
            Edge::At { key, .. } => key.clone(),
            Edge::End => Bytes::new(),
        };
        let range_end = match &self.0.end {
            Edge::At { key: last, is_after: true } if *last == key => Bytes::new(),
            Edge::At { key, is_after: true } => [key, &[0][..]].concat().into(),
            Edge::At { key, is_after: false } => key.clone(),
            Edge::End => Bytes::from_static(&[0]),
        };
        Span { key, range_end }
    }

    /// The bytes with which the keys begin.
    pub(super) fn first_bytes(&self) -> RangeInclusive<u8> {
        let first = |edge: &Edge| match edge {
            Edge::At { key, .. } => key.first().copied().unwrap_or(0),
            Edge::End => u8::MAX,
        };
        let ends_before =
            matches!(&self.0.end, Edge::At { key, is_after: false } if key.len() == 1);
        first(&self.0.start)..=first(&self.0.end).saturating_sub(ends_before.into())
    }
}

impl Edge {
    fn is_after(&self, other: &[u8]) -> bool {
        match self {
            Edge::At { key, is_after } => (&key[..], *is_after) > (other, false),
            Edge::End => true,
        }
    }
}

/// Watches by their keys.
#[derive(Default)]
pub(super) struct Index(IntervalTree<Edge, BTreeSet<Serial>>);

impl Index {
    pub(super) fn insert(&mut self, keys: &Keys, watch: Serial) {
        self.0.entry(keys.0.clone()).or_default().insert(watch);
    }

    pub(super) fn remove(&mut self, keys: &Keys, watch: Serial) {
        if self.0.get_mut(&keys.0).is_some_and(|all| all.remove(&watch) && all.is_empty()) {
            self.0.remove(&keys.0);
        }
    }

    /// The watches of any key of these events.
    pub(super) fn concerned(&self, batch: &Batch) -> BTreeSet<Serial> {
        let mut found = BTreeSet::new();
        for same in batch.by_key.chunk_by(|one, other| one.0 == other.0) {
            for (_, watches) in self.0.iter_overlaps(&Keys::one(same[0].0).0) {
                if watches.first().is_some_and(|first| !found.contains(first)) {
                    found.extend(watches);
                }
            }
        }
        found
    }
}

/// An event that all its watches share.
pub(super) struct SharedEvent {
    pub(super) event: Event,
    /// What it takes in memory.
    pub(super) bytes: usize,
}

/// The events of one poll.
pub(super) struct Batch<'a> {
    events: &'a [Event],
    /// The key and the position of each event.
    by_key: Vec<(&'a Bytes, usize)>,
    shared: Vec<OnceCell<Arc<SharedEvent>>>,
}

impl<'a> Batch<'a> {
    pub(super) fn new(events: &'a [Event]) -> Batch<'a> {
        let keys = events.iter().zip(0..).filter_map(|(it, at)| Some((&it.kv.as_ref()?.key, at)));
        let mut by_key: Vec<_> = keys.collect();
        by_key.sort_unstable();
        Batch { events, by_key, shared: vec![OnceCell::new(); events.len()] }
    }

    /// The wanted events of these keys, in order.
    pub(super) fn select(
        &self,
        keys: &Keys,
        is_wanted: impl Fn(&Event) -> bool,
    ) -> Vec<Arc<SharedEvent>> {
        let place = |edge: &Edge| self.by_key.partition_point(|(key, _)| edge.is_after(key));
        let within = self.by_key[place(&keys.0.start)..place(&keys.0.end)].iter().map(|it| it.1);
        let mut wanted: Vec<usize> = within.filter(|at| is_wanted(&self.events[*at])).collect();
        wanted.sort_unstable();
        let share = |at: usize| self.shared[at].get_or_init(|| share(&self.events[at]));
        wanted.into_iter().map(share).cloned().collect()
    }
}

/// Copies an event. In the queue of a slow client, a slice would keep the whole answer to the poll alive.
fn share(event: &Event) -> Arc<SharedEvent> {
    let copy = |kv: &KeyValue| KeyValue {
        key: Bytes::copy_from_slice(&kv.key),
        value: Bytes::copy_from_slice(&kv.value),
        ..*kv
    };
    let (kv, prev_kv) = (event.kv.as_ref().map(copy), event.prev_kv.as_ref().map(copy));
    let bytes = size_of::<SharedEvent>() + event.encoded_len();
    Arc::new(SharedEvent { event: Event { kv, prev_kv, ..*event }, bytes })
}

pub(super) fn revision_of(event: &Event) -> u64 {
    event.kv.as_ref().map_or(0, |kv| kv.mod_revision.cast_unsigned())
}
