//! The compact in-memory form of the changes made by one entry.
//!
//! Every write is recorded, even if there are no watches, so recording must be cheap. A change has
//! a fixed size and no allocation of its own, and a write points into its entry for the key and the
//! value. Other bytes are copied into a buffer: the key of a removal, the result of an increment,
//! and the final value that the effects of Redis commands give a key.
//!
//! The store has one [`EntryChanges`], which it reuses for every entry: [`EntryChanges::reset`]
//! clears it, and the `push` methods add a [`PackedChange`] for each change. Readers need the entry
//! to resolve the spans that point into it ([`SpanResolver::unpack`]).

use std::ops::Range;

use raft_model::{Index, LogTime};

use super::{Change, ChangeId, ChangeKind, KeyVersion};
use crate::kv::Expiry;
use crate::kv::records::Record;
use crate::kv::value::ValueRef;

/// A [`ByteSpan`] that starts below this offset points into the entry's payload, which is always
/// shorter. Any other span points into the copied bytes, at `start - COPIES_START`.
const COPIES_START: usize = 1 << 28;

/// A reused buffer shrinks to this many elements, so that one huge entry doesn't pin memory
/// forever.
const MAX_RETAINED_CAPACITY: usize = 1 << 14;

/// The location of a key, a value or a session name, either in the entry's payload or in the copied
/// bytes.
#[derive(Clone, Copy, Debug)]
pub(super) struct ByteSpan {
    pub(super) start: u32,
    pub(super) len: u32,
}

/// One change, with spans in place of its byte strings.
#[derive(Clone, Copy, Debug)]
pub(super) enum PackedChange {
    /// A key's value was set. `version` is its new version, and `create_index` identifies the entry
    /// that created it.
    Write {
        key: ByteSpan,
        value: ByteSpan,
        version: u64,
        create_index: Index,
        expiry: PackedExpiry,
        is_increment: bool,
    },
    /// A removal or an expiry change. The key is always copied, so that it can be read without the
    /// entry.
    NonWrite { key: ByteSpan, kind: ChangeKind },
    /// A marker after the keys of one deleted range, for [`Machine::range_deleted_keys`](crate::kv::Machine::range_deleted_keys).
    EndOfRange,
}

/// The effect of a write on the key's expiry.
#[derive(Clone, Copy, Debug)]
pub(super) enum PackedExpiry {
    Unchanged,
    Never,
    At(LogTime),
    WithSession(ByteSpan),
}

/// The changes made by the entry that the store is applying or applied last.
#[derive(Clone, Debug, Default)]
pub struct EntryChanges {
    /// The index of that entry.
    index: Index,
    /// The address range of the entry's payload. It is never dereferenced, only used to check
    /// whether a slice lies within the payload.
    payload_addrs: Range<usize>,
    /// The changes, in the order in which they were made.
    pub(super) packed: Vec<PackedChange>,
    /// Copies of the keys, values and session names that can't be referenced in the payload.
    pub(super) copied: Vec<u8>,
    /// Whether the entry contains the effects of a request that the leader has executed, rather
    /// than a plain command that each node executes.
    pub(in crate::kv) is_executed: bool,
}

/// The two buffers that the spans of one entry point into.
#[derive(Clone, Copy)]
pub(super) struct SpanResolver<'a> {
    pub(super) payload: &'a [u8],
    pub(super) copied: &'a [u8],
}

impl EntryChanges {
    /// Starts recording the next entry. `payload` is empty if that entry hasn't been encoded yet.
    #[inline(always)]
    pub(in crate::kv) fn reset(&mut self, index: Index, payload: &[u8]) {
        let start = payload.as_ptr().addr();
        self.index = index;
        self.is_executed = false;
        self.payload_addrs = start..start + payload.len().min(COPIES_START);
        clear_and_shrink(&mut self.packed);
        clear_and_shrink(&mut self.copied);
    }

    pub(in crate::kv) const fn is_empty(&self) -> bool {
        self.packed.is_empty()
    }

    /// Records a write. `expiry` is `None` if the key kept its expiry.
    #[inline(always)]
    pub(in crate::kv) fn push_write(
        &mut self,
        key: &[u8],
        record: Record<&[u8]>,
        expiry: Option<Expiry<'_>>,
    ) -> ChangeId {
        let key = self.borrow_or_copy(key);
        let value = self.borrow_or_copy(record.value);
        let expiry = match expiry {
            None => PackedExpiry::Unchanged,
            Some(Expiry::Never) => PackedExpiry::Never,
            Some(Expiry::At(time)) => PackedExpiry::At(time),
            Some(Expiry::WithSession(name)) => PackedExpiry::WithSession(self.borrow_or_copy(name)),
        };
        let Record { version, create_index, .. } = record;
        self.push(PackedChange::Write {
            key,
            value,
            version,
            create_index,
            expiry,
            is_increment: false,
        })
    }

    /// Marks the most recently recorded write as an increment.
    pub(in crate::kv) fn mark_increment(&mut self) {
        if let Some(PackedChange::Write { is_increment, .. }) = self.packed.last_mut() {
            *is_increment = true;
        }
    }

    /// Records a removal or an expiry change.
    pub(in crate::kv) fn push_non_write(&mut self, key: &[u8], kind: ChangeKind) -> ChangeId {
        let key = self.copy_bytes(key);
        self.push(PackedChange::NonWrite { key, kind })
    }

    pub(in crate::kv) fn push_end_of_range(&mut self) {
        self.push(PackedChange::EndOfRange);
    }

    #[inline]
    fn push(&mut self, packed: PackedChange) -> ChangeId {
        let position = self.packed.len() as u32;
        self.packed.push(packed);
        ChangeId { index: self.index, position }
    }

    /// Returns a span for `bytes`. If they lie within the entry's payload, the span points there.
    /// Otherwise they are copied.
    #[inline]
    fn borrow_or_copy(&mut self, bytes: &[u8]) -> ByteSpan {
        let start = bytes.as_ptr().addr();
        if self.payload_addrs.start <= start && start + bytes.len() <= self.payload_addrs.end {
            return ByteSpan {
                start: (start - self.payload_addrs.start) as u32,
                len: bytes.len() as u32,
            };
        }
        self.copy_bytes(bytes)
    }

    fn copy_bytes(&mut self, bytes: &[u8]) -> ByteSpan {
        let start = to_u32(COPIES_START + self.copied.len());
        self.copied.extend_from_slice(bytes);
        ByteSpan { start, len: bytes.len() as u32 }
    }

    /// Iterates over all changes in order. `payload` must be the entry's payload.
    pub fn iter<'a>(&'a self, payload: &'a [u8]) -> impl Iterator<Item = Change<'a>> {
        let resolver = SpanResolver { payload, copied: &self.copied };
        let unpack = move |(packed, position): (&PackedChange, u32)| {
            resolver.unpack(*packed, ChangeId { index: self.index, position })
        };
        self.packed.iter().zip(0..).filter_map(unpack)
    }

    /// Iterates over the keys that had a change of `target_kind`. Yields nothing for kinds that are
    /// writes.
    pub(in crate::kv) fn keys_with_kind(
        &self,
        target_kind: ChangeKind,
    ) -> impl Iterator<Item = &[u8]> + Clone {
        self.packed.iter().filter_map(move |packed| match *packed {
            PackedChange::NonWrite { key, kind } if kind == target_kind => {
                Some(self.resolve_copied(key))
            }
            _ => None,
        })
    }

    /// Iterates over the keys removed by range deletions. An empty key marks the end of each range.
    pub(in crate::kv) fn range_deleted_keys(&self) -> impl Iterator<Item = &[u8]> + Clone {
        self.packed.iter().filter_map(|packed| match *packed {
            PackedChange::NonWrite { key, kind: ChangeKind::DeletedWithRange } => {
                Some(self.resolve_copied(key))
            }
            PackedChange::EndOfRange => Some(&[]),
            _ => None,
        })
    }

    /// The creation index of each existing key that a plain command has overwritten.
    pub(in crate::kv) fn creation_indexes(&self) -> impl Iterator<Item = Index> {
        self.packed.iter().filter_map(|packed| match *packed {
            // Version 1 would mean that the write has created the key.
            PackedChange::Write { version: 2.., create_index, .. } if !self.is_executed => {
                Some(create_index)
            }
            _ => None,
        })
    }

    /// Resolves a span that is known to point into the copied bytes.
    fn resolve_copied(&self, span: ByteSpan) -> &[u8] {
        SpanResolver { payload: &[], copied: &self.copied }.resolve(span)
    }
}

impl<'a> SpanResolver<'a> {
    fn resolve(self, span: ByteSpan) -> &'a [u8] {
        let start = span.start as usize;
        let tail = match start.checked_sub(COPIES_START) {
            Some(offset) => &self.copied[offset..],
            None => &self.payload[start..],
        };
        &tail[..span.len as usize]
    }

    /// Resolves the spans of a change. Returns `None` for an end-of-range marker.
    pub(super) fn unpack(self, packed: PackedChange, id: ChangeId) -> Option<Change<'a>> {
        match packed {
            PackedChange::Write { key, value, version, create_index, expiry, is_increment } => {
                let key = self.resolve(key);
                let value = ValueRef::Plain(self.resolve(value));
                let (kind, expiry) = match expiry {
                    PackedExpiry::Unchanged => (ChangeKind::Replaced, Expiry::Never),
                    PackedExpiry::Never => (ChangeKind::Put, Expiry::Never),
                    PackedExpiry::At(time) => (ChangeKind::Put, Expiry::At(time)),
                    PackedExpiry::WithSession(name) => {
                        (ChangeKind::Put, Expiry::WithSession(self.resolve(name)))
                    }
                };
                let new_version =
                    KeyVersion { key, value, version, mod_index: id.index, create_index, expiry };
                Some(Change { id, key, kind, new_version: Some(new_version), is_increment })
            }
            PackedChange::NonWrite { key, kind } => Some(Change {
                id,
                key: self.resolve(key),
                kind,
                new_version: None,
                is_increment: false,
            }),
            PackedChange::EndOfRange => None,
        }
    }
}

#[inline]
fn clear_and_shrink<T>(buffer: &mut Vec<T>) {
    buffer.clear();
    buffer.shrink_to(MAX_RETAINED_CAPACITY);
}

/// Converts a count or an offset within one entry's changes to its stored 32-bit form.
#[inline]
pub(super) fn to_u32(count: usize) -> u32 {
    u32::try_from(count).expect("the work of an entry is bounded")
}
