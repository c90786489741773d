//! The compact form of changes in memory.
//!
//! Every write pays for its record, even without watches. So a change has a fixed size and no allocation of its
//! own, and a write points into its entry for the key and the value. Other bytes are copied into a buffer: the key
//! of a removal, the result of an increment, and the last value that the effects of Redis commands give a key.
//!
//! The store has one [`EntryChanges`], and reuses it for each entry: [`EntryChanges::begin`] clears it, and the
//! `push` methods add a [`Packed`] for each change. A reader needs the entry again, to resolve the pointers into
//! it ([`Source::unpack`]).

use std::ops::Range;

use raft_model::{Index, LogTime};

use super::{Change, ChangeId, ChangeKind, KeyVersion};
use crate::kv::KeyEnd;
use crate::kv::records::Record;
use crate::kv::value::ValueRef;

/// A [`Span`] that starts below this offset points into the entry's payload, which is always shorter. Any other
/// span points into the copied bytes, at `start - COPIES_START`.
const COPIES_START: usize = 1 << 28;

/// A reused buffer shrinks to this many elements, so that one huge entry doesn't hold memory for ever.
const KEPT_CAPACITY: usize = 1 << 14;

/// A key, a value or the name of a session: a part of the entry's payload, or of the copied bytes.
#[derive(Clone, Copy, Debug)]
pub(super) struct Span {
    pub(super) start: u32,
    pub(super) length: u32,
}

/// One change, without its bytes.
#[derive(Clone, Copy, Debug)]
pub(super) enum Packed {
    /// A key got a value. `version` is its new version, and `created` the entry that has created it.
    Write {
        key: Span,
        value: Span,
        version: u64,
        created: Index,
        end: PackedEnd,
        is_increment: bool,
    },
    /// A removal, or a change of the expiry alone. Its key is always copied, so that it can be read without the entry.
    Other { key: Span, kind: ChangeKind },
    /// A marker after the keys of one deleted range, for [`Machine::swept`](crate::kv::Machine::swept).
    EndOfRange,
}

/// What a write has done to the key's expiry.
#[derive(Clone, Copy, Debug)]
pub(super) enum PackedEnd {
    Unchanged,
    Never,
    At(LogTime),
    WithSession(Span),
}

/// The changes of the entry that the store is applying, or has applied last.
#[derive(Clone, Debug, Default)]
pub struct EntryChanges {
    /// The index of that entry.
    index: Index,
    /// The addresses of the entry's payload. They are only compared, to tell whether a slice is a part of it.
    payload: Range<usize>,
    /// The changes, in the order in which they were made.
    pub(super) packed: Vec<Packed>,
    /// The keys, values and names that the changes can't point to in the payload.
    pub(super) copied: Vec<u8>,
    /// Whether the entry has the effects of a request that the leader has executed, instead of a plain command.
    pub(in crate::kv) is_executed: bool,
}

/// What the spans of one entry refer to.
#[derive(Clone, Copy)]
pub(super) struct Source<'a> {
    pub(super) payload: &'a [u8],
    pub(super) copied: &'a [u8],
}

impl EntryChanges {
    /// Begins the record of the next entry. `payload` is empty if that entry isn't encoded yet.
    pub(in crate::kv) fn begin(&mut self, index: Index, payload: &[u8]) {
        let start = payload.as_ptr().addr();
        self.index = index;
        self.is_executed = false;
        self.payload = start..start + payload.len().min(COPIES_START);
        clear(&mut self.packed);
        clear(&mut self.copied);
    }

    pub(in crate::kv) const fn is_empty(&self) -> bool {
        self.packed.is_empty()
    }

    /// Records that a key got a value. `end` is `None` if it has kept its expiry.
    #[inline]
    pub(in crate::kv) fn push_write(
        &mut self,
        key: &[u8],
        written: Record<&[u8]>,
        end: Option<KeyEnd<'_>>,
    ) -> ChangeId {
        let key = self.refer_to(key);
        let value = self.refer_to(written.value);
        let end = match end {
            None => PackedEnd::Unchanged,
            Some(KeyEnd::Never) => PackedEnd::Never,
            Some(KeyEnd::At(time)) => PackedEnd::At(time),
            Some(KeyEnd::WithSession(name)) => PackedEnd::WithSession(self.refer_to(name)),
        };
        let Record { version, created, .. } = written;
        self.push(Packed::Write { key, value, version, created, end, is_increment: false })
    }

    /// Notes that the write that was just recorded is an increment.
    pub(in crate::kv) fn mark_increment(&mut self) {
        if let Some(Packed::Write { is_increment, .. }) = self.packed.last_mut() {
            *is_increment = true;
        }
    }

    /// Records a removal, or a change of the expiry alone.
    pub(in crate::kv) fn push_other(&mut self, key: &[u8], kind: ChangeKind) -> ChangeId {
        let key = self.copy(key);
        self.push(Packed::Other { key, kind })
    }

    pub(in crate::kv) fn push_end_of_range(&mut self) {
        self.push(Packed::EndOfRange);
    }

    #[inline]
    fn push(&mut self, packed: Packed) -> ChangeId {
        let position = self.packed.len() as u32;
        self.packed.push(packed);
        ChangeId { index: self.index, position }
    }

    /// Makes a span for these bytes. If they are a slice of the entry's payload, the span points there. Otherwise
    /// they are copied.
    #[inline]
    fn refer_to(&mut self, bytes: &[u8]) -> Span {
        let start = bytes.as_ptr().addr();
        if self.payload.start <= start && start + bytes.len() <= self.payload.end {
            return Span { start: (start - self.payload.start) as u32, length: bytes.len() as u32 };
        }
        self.copy(bytes)
    }

    fn copy(&mut self, bytes: &[u8]) -> Span {
        let start = narrow(COPIES_START + self.copied.len());
        self.copied.extend_from_slice(bytes);
        Span { start, length: bytes.len() as u32 }
    }

    /// All changes in order. `payload` is that of the entry.
    pub(in crate::kv) fn iter<'a>(&'a self, payload: &'a [u8]) -> impl Iterator<Item = Change<'a>> {
        let source = Source { payload, copied: &self.copied };
        let unpack = move |(packed, position): (&Packed, u32)| {
            source.unpack(*packed, ChangeId { index: self.index, position })
        };
        self.packed.iter().zip(0..).filter_map(unpack)
    }

    /// The keys that have had a change of this kind. Writes are never found.
    pub(in crate::kv) fn keys(&self, wanted: ChangeKind) -> impl Iterator<Item = &[u8]> + Clone {
        self.packed.iter().filter_map(move |packed| match *packed {
            Packed::Other { key, kind } if kind == wanted => Some(self.copied_bytes(key)),
            _ => None,
        })
    }

    /// The keys that deletions of ranges have removed. An empty key marks the end of each range.
    pub(in crate::kv) fn ranges(&self) -> impl Iterator<Item = &[u8]> + Clone {
        self.packed.iter().filter_map(|packed| match *packed {
            Packed::Other { key, kind: ChangeKind::DeletedWithRange } => {
                Some(self.copied_bytes(key))
            }
            Packed::EndOfRange => Some(&[]),
            _ => None,
        })
    }

    /// The creation index of each existing key that a plain command has overwritten.
    pub(in crate::kv) fn creations(&self) -> impl Iterator<Item = Index> {
        self.packed.iter().filter_map(|packed| match *packed {
            // Version 1 would mean that the write has created the key.
            Packed::Write { version: 2.., created, .. } if !self.is_executed => Some(created),
            _ => None,
        })
    }

    /// The bytes of a span that is known to be copied.
    fn copied_bytes(&self, span: Span) -> &[u8] {
        Source { payload: &[], copied: &self.copied }.bytes(span)
    }
}

impl<'a> Source<'a> {
    fn bytes(self, span: Span) -> &'a [u8] {
        let start = span.start as usize;
        let from_start = match start.checked_sub(COPIES_START) {
            Some(offset) => &self.copied[offset..],
            None => &self.payload[start..],
        };
        &from_start[..span.length as usize]
    }

    /// The change with its bytes. `None` for a marker, which is no change.
    pub(super) fn unpack(self, packed: Packed, id: ChangeId) -> Option<Change<'a>> {
        match packed {
            Packed::Write { key, value, version, created, end, is_increment } => {
                let key = self.bytes(key);
                let value = ValueRef::Plain(self.bytes(value));
                let (kind, end) = match end {
                    PackedEnd::Unchanged => (ChangeKind::Replaced, KeyEnd::Never),
                    PackedEnd::Never => (ChangeKind::Put, KeyEnd::Never),
                    PackedEnd::At(time) => (ChangeKind::Put, KeyEnd::At(time)),
                    PackedEnd::WithSession(name) => {
                        (ChangeKind::Put, KeyEnd::WithSession(self.bytes(name)))
                    }
                };
                let written = KeyVersion { key, value, version, mod_index: id.index, created, end };
                Some(Change { id, key, kind, written: Some(written), is_increment })
            }
            Packed::Other { key, kind } => {
                Some(Change { id, key: self.bytes(key), kind, written: None, is_increment: false })
            }
            Packed::EndOfRange => None,
        }
    }
}

#[inline]
fn clear<T>(buffer: &mut Vec<T>) {
    buffer.clear();
    buffer.shrink_to(KEPT_CAPACITY);
}

/// Converts a count or an offset within one entry's changes to the 32 bits in which it is kept.
pub(super) fn narrow(count: usize) -> u32 {
    u32::try_from(count).expect("the work of an entry is bounded")
}
