//! The range of keys that a watch has.

use std::ops::{Range, RangeInclusive};

use bytes::Bytes;
use raft_commands::etcd::Span;

/// As `range_end` of a request, this means all keys from `key` on.
const NO_END: &[u8] = &[0];

/// A bound of a range: the point just before or just after a key. A single key is the range from just
/// before it to just after it. So it needs no special case, and no copy with a zero byte appended.
///
/// The derived order is that of these points: by key, then by side, and `End` last.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum Edge {
    At(Bytes, Side),
    /// After all keys.
    End,
}

/// The derived order matters: `Before` sorts first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum Side {
    Before,
    After,
}

/// A range of keys that isn't empty.
#[derive(Clone, Debug)]
pub(super) struct Keys {
    pub(super) edges: Range<Edge>,
}

impl Keys {
    /// The keys that `key` and `range_end` of a request select. `None` if the range is empty.
    pub(super) fn of(key: &[u8], range_end: &[u8]) -> Option<Keys> {
        // A slice would keep the whole buffer of the request alive.
        let key = Bytes::copy_from_slice(key);
        let end = match range_end {
            [] => return Some(Keys::single(&key)),
            NO_END => Edge::End,
            end => Edge::At(Bytes::copy_from_slice(end), Side::Before),
        };
        let start = Edge::At(key, Side::Before);
        (start < end).then_some(Keys { edges: start..end })
    }

    pub(super) fn single(key: &Bytes) -> Keys {
        Keys { edges: Edge::At(key.clone(), Side::Before)..Edge::At(key.clone(), Side::After) }
    }

    /// The smallest range that has these keys and the others.
    pub(super) fn hull(self, other: &Keys) -> Keys {
        let start = self.edges.start.min(other.edges.start.clone());
        let end = self.edges.end.max(other.edges.end.clone());
        Keys { edges: start..end }
    }

    /// Converts the range back to `key` and `range_end` of a request.
    pub(super) fn span(&self) -> Span {
        let key = match &self.edges.start {
            Edge::At(key, _) => key.clone(),
            // No range begins there, since it would be empty.
            Edge::End => Bytes::new(),
        };
        let range_end = match &self.edges.end {
            // A single key has an empty `range_end`.
            Edge::At(last, Side::After) if *last == key => Bytes::new(),
            // `range_end` is exclusive. The smallest key after `last` is `last` with a zero byte appended.
            Edge::At(last, Side::After) => [last, &[0][..]].concat().into(),
            Edge::At(end, Side::Before) => end.clone(),
            Edge::End => Bytes::from_static(NO_END),
        };
        Span { key, range_end }
    }

    /// The bytes with which a key of this range can begin.
    pub(super) fn first_bytes(&self) -> RangeInclusive<u8> {
        let last = match &self.edges.end {
            // A range that ends before "c" has no key that begins with "c".
            Edge::At(end, Side::Before) if end.len() == 1 => end[0].saturating_sub(1),
            end => end.first_byte(),
        };
        self.edges.start.first_byte()..=last
    }
}

impl Edge {
    /// Whether this edge sorts after the key `other`.
    pub(super) fn is_after(&self, other: &[u8]) -> bool {
        match self {
            Edge::At(key, Side::Before) => key[..] > *other,
            Edge::At(key, Side::After) => key[..] >= *other,
            Edge::End => true,
        }
    }

    fn first_byte(&self) -> u8 {
        match self {
            Edge::At(key, _) => key.first().copied().unwrap_or(0),
            Edge::End => u8::MAX,
        }
    }
}
