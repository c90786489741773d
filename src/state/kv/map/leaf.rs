//! A leaf of a map's B+ tree: a run of adjacent *items* (field-value pairs) packed into one
//! allocation.
//!
//! ```text
//! leaf:  sum of the items' hashes (8) | number of items (1) | offsets (2 each) | items
//! item:  length of the field (1)      | field | value
//!   or:  255 | length of the field (4) | field | value
//! ```
//!
//! Sizes are in bytes. Each offset is the start of an item relative to the first item, whose own
//! offset isn't stored. A value ends where the next item starts. Integers are little-endian. This
//! layout exists only in memory.
//!
//! The wrapping sum of the hashes is part of the state hash. A modification subtracts the hashes of
//! removed items and adds those of new items, so unchanged items are rarely rehashed.
//!
//! Only [`try_overwrite`] changes a leaf in place. Every other change describes the result as a list
//! of [`Segment`]s, from which [`pack`] builds a new leaf.

use std::mem;
use std::ops::Range;

use arrayvec::ArrayVec;
use triomphe::{Arc, ThinArc};

use super::field_hash;
use crate::machine::key::binary_search;

/// The maximum size and item count of a leaf. A leaf with a single item may be larger. Leaves are
/// small because resizing an item copies the whole leaf.
pub(super) const MAX_LEAF_BYTES: usize = 1000;
const MAX_LEAF_ITEMS: usize = 100;

const HASH_SUM_BYTES: usize = size_of::<u64>();
const HEADER_BYTES: usize = HASH_SUM_BYTES + 1;
const OFFSET_BYTES: usize = size_of::<u16>();

/// Stored in place of a field's one-byte length to indicate that a four-byte length follows.
const LONG_FIELD_MARKER: u8 = u8::MAX;

/// The reference-counted bytes of a leaf.
pub(crate) type PackedLeaf = ThinArc<(), u8>;

/// A borrowed view of a leaf's bytes.
#[derive(Clone, Copy)]
pub(super) struct LeafRef<'a>(pub(super) &'a [u8]);

impl<'a> LeafRef<'a> {
    pub(super) const EMPTY: LeafRef<'static> = LeafRef(&[0; HEADER_BYTES]);

    /// The number of items.
    pub(super) fn len(self) -> usize {
        self.0[HASH_SUM_BYTES].into()
    }

    pub(super) fn hash_sum(self) -> u64 {
        u64::from_le_bytes(*self.0.first_chunk().expect("every leaf has a header"))
    }

    /// The bytes of all items.
    #[inline]
    fn item_bytes(self) -> &'a [u8] {
        let offset_count = self.len().saturating_sub(1);
        &self.0[HEADER_BYTES + OFFSET_BYTES * offset_count..]
    }

    /// The offset in [`LeafRef::item_bytes`] of the item at `position`. For `position == len`,
    /// returns the end of the last item.
    #[inline(always)]
    fn offset(self, position: usize) -> usize {
        if position == 0 {
            return 0;
        }
        if position == self.len() {
            return self.item_bytes().len();
        }
        let table_offset = HEADER_BYTES + OFFSET_BYTES * (position - 1);
        u16::from_le_bytes([self.0[table_offset], self.0[table_offset + 1]]).into()
    }

    /// The field and the value at a position.
    #[inline(always)]
    pub(super) fn item(self, position: usize) -> (&'a [u8], &'a [u8]) {
        match &self.item_bytes()[self.offset(position)..self.offset(position + 1)] {
            [LONG_FIELD_MARKER, b0, b1, b2, b3, field_and_value @ ..] => {
                let field_len = u32::from_le_bytes([*b0, *b1, *b2, *b3]);
                field_and_value.split_at(field_len as usize)
            }
            item => {
                let field_len = item[0];
                item[1..].split_at(field_len.into())
            }
        }
    }

    /// Returns `Ok` with the position of `field`, or `Err` with the position at which it would be
    /// inserted.
    pub(super) fn find(self, field: &[u8]) -> Result<usize, usize> {
        binary_search(self.len(), field, |position| self.item(position).0)
    }

    /// The sum of the hashes of the items at these positions.
    fn range_hash_sum(self, positions: Range<usize>) -> u64 {
        let hash_range = |positions: Range<usize>| {
            let items = positions.map(|position| self.item(position));
            items.map(|(field, value)| field_hash(field, value)).fold(0, u64::wrapping_add)
        };
        if 2 * positions.len() <= self.len() {
            return hash_range(positions);
        }
        // There are fewer items outside the range, so hash those and subtract them from the total.
        let sum_before = hash_range(0..positions.start);
        let sum_after = hash_range(positions.end..self.len());
        self.hash_sum().wrapping_sub(sum_before).wrapping_sub(sum_after)
    }

    /// Builds a leaf with one item.
    pub(super) fn pack_single(field: &[u8], value: &[u8]) -> PackedLeaf {
        pack(&[Segment::New(field, value)], field_hash(field, value))
    }

    /// A copy of this leaf without the items at these positions.
    pub(super) fn without_items(self, positions: Range<usize>) -> PackedLeaf {
        let remaining = [
            Segment::Existing(self, 0..positions.start),
            Segment::Existing(self, positions.end..self.len()),
        ];
        pack(&remaining, self.hash_sum().wrapping_sub(self.range_hash_sum(positions)))
    }

    /// Merges this leaf with its right sibling, if their items fit in one leaf.
    pub(super) fn try_merge(self, right: LeafRef<'a>) -> Option<PackedLeaf> {
        let segments =
            [Segment::Existing(self, 0..self.len()), Segment::Existing(right, 0..right.len())];
        fits_one_leaf(&segments)
            .then(|| pack(&segments, self.hash_sum().wrapping_add(right.hash_sum())))
    }
}

/// Sets a field, and returns the one to three leaves that replace `packed`. `search_result` comes
/// from [`LeafRef::find`].
pub(super) fn set_item(
    packed: &PackedLeaf,
    search_result: Result<usize, usize>,
    field: &[u8],
    value: &[u8],
) -> ArrayVec<PackedLeaf, 3> {
    let leaf = LeafRef(&packed.slice);
    let replaced = match search_result {
        Ok(position) => position..position + 1,
        Err(position) => position..position,
    };
    let segments = [
        Segment::Existing(leaf, 0..replaced.start),
        Segment::New(field, value),
        Segment::Existing(leaf, replaced.end..leaf.len()),
    ];
    if fits_one_leaf(&segments) {
        let unchanged_hash_sum = leaf.hash_sum().wrapping_sub(leaf.range_hash_sum(replaced));
        let new_leaf = pack(&segments, unchanged_hash_sum.wrapping_add(field_hash(field, value)));
        return ArrayVec::from_iter([new_leaf]);
    }

    // Split the leaf at the new item rather than in the middle, so that sequential inserts produce
    // full leaves. The new item joins the preceding items if it fits, otherwise the following
    // items, and otherwise gets its own leaf. Each group becomes one leaf.
    let groups: &[&[Segment<'_>]] = if fits_one_leaf(&segments[..2]) {
        &[&segments[..2], &segments[2..]]
    } else if fits_one_leaf(&segments[1..]) {
        &[&segments[..1], &segments[1..]]
    } else {
        &[&segments[..1], &segments[1..2], &segments[2..]]
    };
    let leaves = groups.iter().filter_map(|group| match group {
        [Segment::Existing(_, positions)] if positions.is_empty() => None,
        // The old leaf is unchanged. It may hold a long value, so share it instead of copying it.
        [Segment::Existing(_, positions)] if positions.len() == leaf.len() => Some(packed.clone()),
        _ => {
            let hash_sum = group.iter().map(Segment::hash_sum).fold(0, u64::wrapping_add);
            Some(pack(group, hash_sum))
        }
    });
    leaves.collect()
}

/// Overwrites the value at `position` in place. Returns false if the new value has a different
/// length. A shared leaf is copied first.
pub(super) fn try_overwrite(packed: &mut PackedLeaf, position: usize, value: &[u8]) -> bool {
    let leaf = LeafRef(&packed.slice);
    let (field, old_value) = leaf.item(position);
    if old_value.len() != value.len() {
        return false;
    }
    let unchanged_hash_sum = leaf.hash_sum().wrapping_sub(field_hash(field, old_value));
    let hash_sum = unchanged_hash_sum.wrapping_add(field_hash(field, value));
    let items_start = leaf.0.len() - leaf.item_bytes().len();
    let value_end = items_start + leaf.offset(position + 1);
    if PackedLeaf::strong_count(packed) > 1 {
        *packed = ThinArc::from_header_and_slice((), &packed.slice);
    }
    packed.with_arc_mut(|packed| {
        let bytes = Arc::get_mut(packed).expect("the leaf is not shared").slice_mut();
        bytes[..HASH_SUM_BYTES].copy_from_slice(&hash_sum.to_le_bytes());
        bytes[value_end - value.len()..value_end].copy_from_slice(value);
    });
    true
}

/// Collects the items of a new leaf, in order.
#[derive(Clone, Default)]
pub(super) struct LeafBuilder {
    item_count: usize,
    hash_sum: u64,
    offsets: Vec<u8>,
    item_bytes: Vec<u8>,
}

impl LeafBuilder {
    pub(super) fn has_capacity_for(&self, field: &[u8], value: &[u8]) -> bool {
        let item_bytes = self.item_bytes.len() + Segment::New(field, value).size().item_bytes;
        SegmentSize { item_count: self.item_count + 1, item_bytes }.fits_one_leaf()
    }

    pub(super) fn push(&mut self, field: &[u8], value: &[u8]) {
        if self.item_count > 0 {
            self.offsets.extend((self.item_bytes.len() as u16).to_le_bytes());
        }
        Segment::New(field, value).put_items(&mut self.item_bytes);
        self.item_count += 1;
        self.hash_sum = self.hash_sum.wrapping_add(field_hash(field, value));
    }

    /// Returns the leaf and resets the builder.
    pub(super) fn finish(&mut self) -> PackedLeaf {
        let hash_sum = mem::take(&mut self.hash_sum).to_le_bytes();
        let item_count = [mem::take(&mut self.item_count) as u8];
        let bytes = [&hash_sum[..], &item_count, &self.offsets, &self.item_bytes].concat();
        self.offsets.clear();
        self.item_bytes.clear();
        ThinArc::from_header_and_slice((), &bytes)
    }
}

/// Consecutive items that go into a new leaf.
enum Segment<'a> {
    /// The items at these positions of an existing leaf.
    Existing(LeafRef<'a>, Range<usize>),
    /// One field with its value.
    New(&'a [u8], &'a [u8]),
}

/// The size of one or more segments.
#[derive(Clone, Copy, Default)]
struct SegmentSize {
    item_count: usize,
    /// Excludes the leaf's header and offsets.
    item_bytes: usize,
}

impl SegmentSize {
    fn total(segments: &[Segment<'_>]) -> SegmentSize {
        segments.iter().map(Segment::size).fold(SegmentSize::default(), |total, size| SegmentSize {
            item_count: total.item_count + size.item_count,
            item_bytes: total.item_bytes + size.item_bytes,
        })
    }

    /// A single item always fits, however long it is.
    const fn fits_one_leaf(self) -> bool {
        self.item_count <= 1
            || (self.item_count <= MAX_LEAF_ITEMS && self.leaf_bytes() <= MAX_LEAF_BYTES)
    }

    /// An upper bound for the length of a leaf with these items.
    const fn leaf_bytes(self) -> usize {
        HEADER_BYTES + OFFSET_BYTES * self.item_count + self.item_bytes
    }
}

const fn is_long_field(field: &[u8]) -> bool {
    field.len() >= LONG_FIELD_MARKER as usize
}

impl Segment<'_> {
    fn size(&self) -> SegmentSize {
        match self {
            Segment::Existing(leaf, positions) => {
                let item_bytes = leaf.offset(positions.end) - leaf.offset(positions.start);
                SegmentSize { item_count: positions.len(), item_bytes }
            }
            Segment::New(field, value) => {
                let length_bytes = if is_long_field(field) { 1 + size_of::<u32>() } else { 1 };
                SegmentSize { item_count: 1, item_bytes: length_bytes + field.len() + value.len() }
            }
        }
    }

    fn hash_sum(&self) -> u64 {
        match self {
            Segment::Existing(leaf, positions) => leaf.range_hash_sum(positions.clone()),
            Segment::New(field, value) => field_hash(field, value),
        }
    }

    fn put_items(&self, out: &mut Vec<u8>) {
        match self {
            Segment::Existing(leaf, positions) => {
                let byte_range = leaf.offset(positions.start)..leaf.offset(positions.end);
                out.extend_from_slice(&leaf.item_bytes()[byte_range]);
            }
            Segment::New(field, value) => {
                if is_long_field(field) {
                    out.push(LONG_FIELD_MARKER);
                    out.extend((field.len() as u32).to_le_bytes());
                } else {
                    out.push(field.len() as u8);
                }
                out.extend_from_slice(field);
                out.extend_from_slice(value);
            }
        }
    }
}

fn fits_one_leaf(segments: &[Segment<'_>]) -> bool {
    SegmentSize::total(segments).fits_one_leaf()
}

/// Builds a leaf from segments that fit into one.
fn pack(segments: &[Segment<'_>], hash_sum: u64) -> PackedLeaf {
    let size = SegmentSize::total(segments);
    let mut out = Vec::with_capacity(size.leaf_bytes());
    out.extend(hash_sum.to_le_bytes());
    out.push(size.item_count as u8);
    put_offsets(segments, &mut out);
    for segment in segments {
        segment.put_items(&mut out);
    }
    ThinArc::from_header_and_slice((), &out)
}

/// Appends the offsets of all items but the very first.
fn put_offsets(segments: &[Segment<'_>], out: &mut Vec<u8>) {
    // Where the current segment starts within the item bytes of the new leaf.
    let mut segment_offset = 0;
    for segment in segments {
        let size = segment.size();
        if size.item_count > 0 && segment_offset > 0 {
            out.extend((segment_offset as u16).to_le_bytes());
        }
        // Copy the offsets of the segment's remaining items, shifted by the distance that the
        // segment has moved.
        if let Segment::Existing(leaf, positions) = segment
            && size.item_count > 1
        {
            let shift = (segment_offset as u16).wrapping_sub(leaf.offset(positions.start) as u16);
            // A leaf's first item has no stored offset, so this slice starts at the offset of the
            // segment's second item.
            let old_offsets = &leaf.0[HEADER_BYTES + OFFSET_BYTES * positions.start..];
            let copy_start = out.len();
            out.extend_from_slice(&old_offsets[..OFFSET_BYTES * (size.item_count - 1)]);
            let (copied_offsets, _) = out[copy_start..].as_chunks_mut();
            for offset in copied_offsets {
                *offset = u16::from_le_bytes(*offset).wrapping_add(shift).to_le_bytes();
            }
        }
        segment_offset += size.item_bytes;
    }
}
