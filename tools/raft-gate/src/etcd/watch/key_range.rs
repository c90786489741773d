//! The key range of a watch.

use std::ops::{Range, RangeInclusive};

use bytes::Bytes;
use raft_commands::etcd::KeySpan;

/// The `range_end` that selects all keys from `key` on.
const UNBOUNDED_END: &[u8] = &[0];

/// A bound of a range: the point just before or just after a key. A single key is the range from just
/// before it to just after it. So it needs no special case, and no copy with a zero byte appended.
///
/// The derived order is that of these points: by key, then by side, and `End` last.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum KeyBound {
    At(Bytes, BoundSide),
    /// After all keys.
    End,
}

/// The derived order matters: `Before` sorts first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum BoundSide {
    Before,
    After,
}

/// A non-empty key range.
#[derive(Clone, Debug)]
pub(super) struct WatchRange {
    pub(super) bounds: Range<KeyBound>,
}

impl WatchRange {
    /// The keys that `key` and `range_end` of a request select. `None` if the range is empty.
    pub(super) fn from_request(key: &[u8], range_end: &[u8]) -> Option<WatchRange> {
        // A slice would keep the whole buffer of the request alive.
        let key = Bytes::copy_from_slice(key);
        let end = match range_end {
            [] => return Some(WatchRange::single(&key)),
            UNBOUNDED_END => KeyBound::End,
            end => KeyBound::At(Bytes::copy_from_slice(end), BoundSide::Before),
        };
        let start = KeyBound::At(key, BoundSide::Before);
        (start < end).then_some(WatchRange { bounds: start..end })
    }

    pub(super) fn single(key: &Bytes) -> WatchRange {
        WatchRange {
            bounds: KeyBound::At(key.clone(), BoundSide::Before)
                ..KeyBound::At(key.clone(), BoundSide::After),
        }
    }

    /// Returns the smallest range that contains both `self` and `other`.
    pub(super) fn extend_to(self, other: &WatchRange) -> WatchRange {
        let start = self.bounds.start.min(other.bounds.start.clone());
        let end = self.bounds.end.max(other.bounds.end.clone());
        WatchRange { bounds: start..end }
    }

    /// Converts the range back to `key` and `range_end` of a request.
    pub(super) fn to_span(&self) -> KeySpan {
        let key = match &self.bounds.start {
            KeyBound::At(key, _) => key.clone(),
            // No range begins there, since it would be empty.
            KeyBound::End => Bytes::new(),
        };
        let range_end = match &self.bounds.end {
            // A single key has an empty `range_end`.
            KeyBound::At(last, BoundSide::After) if *last == key => Bytes::new(),
            // `range_end` is exclusive. The smallest key after `last` is `last` with a zero byte appended.
            KeyBound::At(last, BoundSide::After) => [last, &[0][..]].concat().into(),
            KeyBound::At(end, BoundSide::Before) => end.clone(),
            KeyBound::End => Bytes::from_static(UNBOUNDED_END),
        };
        KeySpan { key, range_end }
    }

    /// The bytes with which a key of this range can begin.
    pub(super) fn first_bytes(&self) -> RangeInclusive<u8> {
        let last = match &self.bounds.end {
            // A range that ends before "c" has no key that begins with "c".
            KeyBound::At(end, BoundSide::Before) if end.len() == 1 => end[0].saturating_sub(1),
            end => end.first_byte(),
        };
        self.bounds.start.first_byte()..=last
    }
}

impl KeyBound {
    /// Whether this bound sorts after the key `other`.
    pub(super) fn is_after(&self, other: &[u8]) -> bool {
        match self {
            KeyBound::At(key, BoundSide::Before) => key[..] > *other,
            KeyBound::At(key, BoundSide::After) => key[..] >= *other,
            KeyBound::End => true,
        }
    }

    fn first_byte(&self) -> u8 {
        match self {
            KeyBound::At(key, _) => key.first().copied().unwrap_or(0),
            KeyBound::End => u8::MAX,
        }
    }
}
