//! A page: a run of adjacent keys and their [records](super::record), packed into one allocation.
//!
//! ```text
//! n (1) | 2n end offsets (2 each) | key 0 | ... | key n-1 | record 0 | ... | record n-1 | free space
//! ```
//!
//! Each key and each record is a *cell*. The offset table after `n` holds the end of each cell as a
//! little-endian offset from the start of the page. All keys come first, so that a search touches
//! little memory.
//!
//! A short value is stored *inline*, in its record. Any other value is *external*: it has its own
//! allocation, which the page references. This layout exists only in memory.

mod builder;
mod splice;

use std::ops::Range;
use std::{fmt, mem};

use triomphe::{Arc, ThinArc};

pub(super) use self::builder::PageBuilder;
use super::RecordRef;
use super::record::{self, EncodedRecord};
use crate::kv::value::{Value, ValueRef};
use crate::machine::key::{SearchKey, binary_search};
use crate::machine::prefetch::{prefetch, prefetch_start};
use crate::machine::relocation::Block;
use crate::machine::tree;

/// A page that exceeds either limit is split. Pages are small because resizing a record moves all
/// later records, and any write copies a shared page.
const MAX_PAGE_BYTES: usize = 2000;
const MAX_PAGE_KEYS: usize = 32;

/// A page with external values has a lower key limit, because copying it increments the reference
/// count of each such value, and those are scattered in memory.
const MAX_KEYS_WITH_EXTERNAL: usize = 16;

/// A page below both thresholds is merged into its left sibling.
const SPARSE_KEY_THRESHOLD: usize = MAX_PAGE_KEYS / 8;
const SPARSE_BYTE_THRESHOLD: usize = MAX_PAGE_BYTES / 4;

const KEY_COUNT_BYTES: usize = 1;
const OFFSET_BYTES: usize = size_of::<u16>();

/// Each key has two entries in the offset table: one for the key's cell and one for its record's.
const TABLE_BYTES_PER_KEY: usize = 2 * OFFSET_BYTES;

/// The bytes that precede the page in its allocation: the reference count, the list of external
/// values, and the length.
const ALLOCATION_HEADER_BYTES: usize = 2 * size_of::<usize>() + size_of::<Vec<Value>>();

/// The number of size classes between consecutive powers of two in mimalloc, the allocator that
/// `raft` uses.
const SIZE_CLASSES_PER_DOUBLING: usize = 4;

/// Left unused, because mimalloc rounds most requests that would exactly fill a block up to the
/// next size class.
const SLACK_BYTES: usize = size_of::<usize>();

/// The usable capacity of the block that mimalloc would allocate anyway for a page of `byte_len`
/// bytes.
fn capacity_for(byte_len: usize) -> usize {
    let needed_bytes = ALLOCATION_HEADER_BYTES + byte_len + SLACK_BYTES;
    let size_class_step = (1 << needed_bytes.ilog2()) / SIZE_CLASSES_PER_DOUBLING;
    needed_bytes.next_multiple_of(size_class_step) - ALLOCATION_HEADER_BYTES - SLACK_BYTES
}

/// The size of the key count and the offset table, which is also the offset of the first cell.
const fn header_len(key_count: usize) -> usize {
    KEY_COUNT_BYTES + TABLE_BYTES_PER_KEY * key_count
}

const fn fits_one_page(key_count: usize, byte_len: usize, has_external: bool) -> bool {
    let max_keys = if has_external { MAX_KEYS_WITH_EXTERNAL } else { MAX_PAGE_KEYS };
    key_count <= 1 || (key_count <= max_keys && byte_len <= MAX_PAGE_BYTES)
}

/// A view of the bytes of a page.
#[derive(Clone, Copy)]
struct PageCells<'a>(&'a [u8]);

impl<'a> PageCells<'a> {
    fn key_count(self) -> usize {
        self.0[0].into()
    }

    /// The offset at which a cell starts, which is where the previous cell ends.
    #[inline(always)]
    fn start_offset(self, cell: usize) -> usize {
        if cell == 0 {
            return header_len(self.key_count());
        }
        let (ends, _) = self.0[KEY_COUNT_BYTES..].as_chunks();
        u16::from_le_bytes(ends[cell - 1]).into()
    }

    /// The offset table entries for `cells`.
    fn end_offsets(self, cells: &Range<usize>) -> &'a [[u8; OFFSET_BYTES]] {
        let table = &self.0[KEY_COUNT_BYTES..];
        let (ends, _) = table[OFFSET_BYTES * cells.start..OFFSET_BYTES * cells.end].as_chunks();
        ends
    }

    #[inline(always)]
    fn bytes(self, cells: Range<usize>) -> &'a [u8] {
        &self.0[self.start_offset(cells.start)..self.start_offset(cells.end)]
    }

    #[inline(always)]
    fn cell(self, cell: usize) -> &'a [u8] {
        self.bytes(cell..cell + 1)
    }
}

/// The keys at these positions of a page, with their records. [`Page::pack`] builds a page from a list of these.
type Segment<'a> = (PageCells<'a>, Range<usize>);

/// An owned page, whose bytes are shared between clones. The *position* of a key is its zero-based
/// index in the page.
#[derive(Clone)]
pub(super) struct Page {
    /// The number of keys. It duplicates the page's first byte, so that counting the keys below a
    /// branch doesn't have to load the pages.
    len: u8,
    /// The end offsets of the last key and of the last record, so that the page can be prefetched
    /// before any of it is read.
    keys_end: u16,
    byte_len: u16,
    /// The slice holds the page's bytes, and the header holds the external values, indexed by
    /// position. That list is empty if there are no external values, and otherwise contains
    /// [`Value::Empty`] for each inline value.
    packed: ThinArc<Vec<Value>, u8>,
}

/// Read access.
impl Page {
    pub(super) const fn len(&self) -> usize {
        self.len as usize
    }

    fn cells(&self) -> PageCells<'_> {
        PageCells(&self.packed.slice)
    }

    fn byte_len(&self) -> usize {
        self.byte_len as usize
    }

    /// Prefetches the bytes that a write touches: one record for an existing key, or all records
    /// for a new key.
    #[inline(always)]
    pub(super) fn prefetch_for_write(&self, search_result: Result<usize, usize>) {
        let bytes = match search_result {
            Ok(position) => self.cells().cell(self.record_cell(position)),
            Err(_) => &self.packed.slice[self.keys_end.into()..],
        };
        prefetch(bytes, bytes.len());
    }

    /// Prefetches the reference count, the offset table and the keys.
    #[inline(always)]
    pub(super) fn prefetch_keys(&self) {
        prefetch_start(&self.packed.header);
        prefetch(&self.packed.slice, self.keys_end.into());
    }

    pub(super) fn prefetch(&self) {
        prefetch(&self.packed.slice, self.byte_len());
    }

    fn external_values(&self) -> &[Value] {
        &self.packed.header.header
    }

    fn segment(&self, positions: Range<usize>) -> Segment<'_> {
        (self.cells(), positions)
    }

    /// The cell index of the record at `position`.
    const fn record_cell(&self, position: usize) -> usize {
        self.len() + position
    }

    #[inline(always)]
    pub(super) fn key(&self, position: usize) -> &[u8] {
        self.cells().cell(position)
    }

    pub(super) fn last_key(&self) -> &[u8] {
        self.key(self.len() - 1)
    }

    #[inline(always)]
    pub(super) fn record(&self, position: usize) -> RecordRef<'_> {
        let bytes = self.cells().cell(self.record_cell(position));
        record::decode(bytes, || &self.external_values()[position])
    }

    #[inline(always)]
    pub(super) fn cached_hash(&self, position: usize) -> Option<u128> {
        record::cached_hash(self.cells().cell(self.record_cell(position)))
    }

    /// Returns `Ok` with the position of `key`, or `Err` with the position at which it would be
    /// inserted.
    pub(super) fn find(&self, key: &[u8]) -> Result<usize, usize> {
        prefetch(&self.packed.slice, self.keys_end.into());
        let cells = self.cells();
        binary_search(self.len(), key, |position| cells.cell(position))
    }

    /// The position of the last key that is at most `key`, or 0 if there is none.
    #[inline(always)]
    pub(super) fn floor_position(&self, key: &SearchKey<'_>) -> usize {
        let cells = self.cells();
        let ends = cells.end_offsets(&(0..self.len()));
        let end = |position: usize| usize::from(u16::from_le_bytes(ends[position]));
        tree::last_matching(
            ends.len(),
            #[inline(always)]
            |position| key.is_at_least_bytes(&cells.0[end(position - 1)..end(position)]),
        )
    }

    /// The number of keys in the page that are less than `key`.
    pub(super) fn rank(&self, key: &[u8]) -> usize {
        let (Ok(position) | Err(position)) = self.find(key);
        position
    }

    /// Whether the page should be merged into its left sibling.
    pub(super) fn is_sparse(&self) -> bool {
        self.len() < SPARSE_KEY_THRESHOLD && self.byte_len() < SPARSE_BYTE_THRESHOLD
    }
}

/// Construction and modification.
impl Page {
    pub(super) fn empty() -> Page {
        Page::pack(&[], Vec::new())
    }

    /// Replaces a record, or inserts a new key with its record. `search_result` comes from
    /// [`Page::find`].
    #[inline(always)]
    pub(super) fn set(
        &mut self,
        search_result: Result<usize, usize>,
        key: &[u8],
        record: RecordRef<'_>,
        hash: Option<u128>,
    ) {
        match search_result {
            Ok(position) if self.try_overwrite(position, record) => {}
            _ => self.splice_record(search_result, key, record, hash),
        }
    }

    /// Overwrites an inline record with one of the same length, unless the page is shared.
    #[inline(always)]
    fn try_overwrite(&mut self, position: usize, record: RecordRef<'_>) -> bool {
        let encoded = EncodedRecord::new(record);
        let cell = self.record_cell(position);
        let range = self.cells().start_offset(cell)..self.cells().start_offset(cell + 1);
        range.len() == encoded.len()
            && encoded.external.is_none()
            && self.external_values().is_empty()
            && self.packed.with_arc_mut(|packed| {
                let Some(unshared) = Arc::get_mut(packed) else { return false };
                encoded.write_to(&mut unshared.slice_mut()[range]);
                true
            })
    }

    /// The general case of [`Page::set`], which may move other cells or the whole page.
    #[inline(never)]
    fn splice_record(
        &mut self,
        search_result: Result<usize, usize>,
        key: &[u8],
        record: RecordRef<'_>,
        hash: Option<u128>,
    ) {
        let hash = hash.map(u128::to_le_bytes);
        let encoded = EncodedRecord::new(record).with_hash(hash.as_ref());
        let len_without_record = match search_result {
            Ok(position) => self.byte_len() - self.cells().cell(self.record_cell(position)).len(),
            Err(_) => self.byte_len() + TABLE_BYTES_PER_KEY + key.len(),
        };
        let old_key_count = self.len();
        self.resize_and_update(len_without_record + encoded.len(), |bytes, external| {
            let cell = match search_result {
                Ok(position) => splice::resize_record(bytes, position, encoded.len()),
                Err(position) => splice::insert(bytes, position, key, encoded.len()),
            };
            encoded.write_to(&mut bytes[cell]);
            if encoded.external.is_some() || !external.is_empty() {
                set_external_value(external, old_key_count, search_result, encoded.external);
            }
        });
        if search_result.is_err() {
            self.len += 1;
            self.keys_end = self.cells().start_offset(self.len()) as u16;
        }
    }

    /// Calls `update` to edit the page in place, after which the page is `byte_len` bytes long.
    /// Reallocates only if the page is shared or needs a different size class.
    fn resize_and_update(
        &mut self,
        byte_len: usize,
        update: impl FnOnce(&mut [u8], &mut Vec<Value>),
    ) {
        let is_shrinking = byte_len < self.byte_len();
        if byte_len > self.packed.slice.len() || ThinArc::strong_count(&self.packed) > 1 {
            self.reallocate(byte_len.max(self.byte_len()));
        }
        self.packed.with_arc_mut(|packed| {
            let unshared = Arc::get_mut(packed).expect("the page is not shared");
            let mut external = mem::take(unshared.header_mut());
            update(unshared.slice_mut(), &mut external);
            *unshared.header_mut() = external;
        });
        self.byte_len =
            u16::try_from(byte_len).expect("a page is split before its size overflows a u16");
        if is_shrinking && capacity_for(byte_len) < self.packed.slice.len() {
            self.reallocate(byte_len);
        }
    }

    /// Moves the page to a new block with capacity for `byte_len` bytes.
    #[inline(never)]
    fn reallocate(&mut self, byte_len: usize) {
        let capacity = capacity_for(byte_len);
        let external = self.take_external_values();
        let mut padded = Vec::new();
        let bytes = self.packed.slice.get(..capacity).unwrap_or_else(|| {
            padded.reserve_exact(capacity);
            padded.extend_from_slice(&self.packed.slice);
            padded.resize(capacity, 0);
            &padded
        });
        self.packed = ThinArc::from_header_and_slice(external, bytes);
    }

    /// Takes the value at a position. The caller must set or remove that record next.
    ///
    /// If the page isn't shared, an external value is moved rather than cloned, so that the caller
    /// can modify a large map in place.
    pub(super) fn take_value(&mut self, position: usize) -> Value {
        let is_external = matches!(self.record(position).value, ValueRef::Owned(_));
        if is_external
            && let Some(value) =
                self.update_external_if_unshared(|external| mem::take(&mut external[position]))
        {
            return value;
        }
        self.record(position).value.to_owned()
    }

    /// Takes the external values for the page that replaces this one. They are moved if possible,
    /// and otherwise cloned.
    fn take_external_values(&mut self) -> Vec<Value> {
        if let Some(external) = self.update_external_if_unshared(mem::take) {
            return external;
        }
        self.external_values().iter().for_each(Value::prefetch_refcount);
        self.external_values().to_vec()
    }

    /// Calls `update` to modify the external values in place. Returns `None` without calling it if
    /// the page is shared.
    fn update_external_if_unshared<T>(
        &mut self,
        update: impl FnOnce(&mut Vec<Value>) -> T,
    ) -> Option<T> {
        self.packed.with_arc_mut(|packed| {
            let unshared = Arc::get_mut(packed)?;
            Some(update(unshared.header_mut()))
        })
    }

    pub(super) fn remove(&mut self, position: usize) {
        let mut external = self.take_external_values();
        if !external.is_empty() {
            external.remove(position);
        }
        *self = Page::pack(
            &[self.segment(0..position), self.segment(position + 1..self.len())],
            external,
        );
    }

    /// Appends the keys of the page's right sibling.
    pub(super) fn append(&mut self, mut right: Page) {
        let mut external = self.take_external_values();
        if !external.is_empty() || !right.external_values().is_empty() {
            // Either list may be empty, but together they need a value for each position.
            external.resize(self.len(), Value::Empty);
            external.append(&mut right.take_external_values());
            external.resize(self.len() + right.len(), Value::Empty);
        }
        *self = Page::pack(&[self.segment(0..self.len()), right.segment(0..right.len())], external);
    }

    #[inline]
    pub(super) fn is_too_large(&self) -> bool {
        !fits_one_page(self.len(), self.byte_len(), !self.external_values().is_empty())
    }

    /// Splits off the right half of the keys. A half with long keys may still be oversized, but
    /// only by a few keys, because every write splits it again.
    #[inline(never)]
    pub(super) fn split(&mut self) -> Page {
        let has_external = !self.external_values().is_empty();
        let half = self.len() / 2;
        let mut left_external = self.take_external_values();
        let right_external = if has_external { left_external.split_off(half) } else { Vec::new() };
        let right = Page::pack(&[self.segment(half..self.len())], right_external);
        *self = Page::pack(&[self.segment(0..half)], left_external);
        right
    }

    /// Calls `update` with the external values, if there are any. Copies a shared page first.
    pub(super) fn update_external<T>(
        &mut self,
        update: impl FnOnce(&mut Vec<Value>) -> T,
    ) -> Option<T> {
        if self.external_values().is_empty() {
            return None;
        }
        if ThinArc::strong_count(&self.packed) > 1 {
            *self = self.copy();
        }
        self.update_external_if_unshared(update)
    }

    /// Builds a page from segments of other pages. `external` either has one value per key or is
    /// empty.
    fn pack(segments: &[Segment<'_>], external: Vec<Value>) -> Page {
        let key_count: usize = segments.iter().map(|(_, positions)| positions.len()).sum();
        // A key's position is also its cell index. The record cells follow all key cells.
        let key_cells = segments.iter().cloned();
        let record_cells = segments.iter().map(|(source, positions)| {
            let first_record = source.key_count();
            (*source, first_record + positions.start..first_record + positions.end)
        });

        let mut out = Vec::with_capacity(2 * MAX_PAGE_BYTES);
        out.resize(header_len(key_count), 0);
        out[0] =
            u8::try_from(key_count).expect("a page is split before its key count overflows a u8");
        let mut table_offset = KEY_COUNT_BYTES;
        for (source, cells) in key_cells.chain(record_cells) {
            // The cells are copied as one block, so all their ends shift by the same distance.
            let shift = (out.len() as u16).wrapping_sub(source.start_offset(cells.start) as u16);
            let (new_ends, _) = out[table_offset..].as_chunks_mut();
            for (new_end, old_end) in new_ends.iter_mut().zip(source.end_offsets(&cells)) {
                *new_end = u16::from_le_bytes(*old_end).wrapping_add(shift).to_le_bytes();
            }
            table_offset += OFFSET_BYTES * cells.len();
            out.extend_from_slice(source.bytes(cells));
        }
        Page::from_bytes(&mut out, external)
    }

    /// Pads `buffer` to the capacity of its block, and copies it into a new page.
    fn from_bytes(buffer: &mut Vec<u8>, mut external: Vec<Value>) -> Page {
        let len = buffer[0];
        let keys_end = PageCells(buffer).start_offset(len.into()) as u16;
        let byte_len =
            u16::try_from(buffer.len()).expect("a page is split before its size overflows a u16");
        buffer.resize(capacity_for(buffer.len()), 0);
        trim_external_values(&mut external);
        Page { len, keys_end, byte_len, packed: ThinArc::from_header_and_slice(external, buffer) }
    }
}

/// Sets or inserts an element in the external values of a page that had `key_count` keys. `None`
/// means that the value is inline.
fn set_external_value(
    external: &mut Vec<Value>,
    key_count: usize,
    search_result: Result<usize, usize>,
    value: Option<ValueRef<'_>>,
) {
    let (Ok(position) | Err(position)) = search_result;
    external.reserve_exact(key_count + usize::from(search_result.is_err()) - external.len());
    external.resize(key_count, Value::Empty);
    if search_result.is_err() {
        external.insert(position, Value::Empty);
    }
    if let Some(value) = value {
        return external[position].set(value);
    }
    external[position] = Value::Empty;
    trim_external_values(external);
}

/// Clears the list if it contains no external values, and releases its spare capacity.
fn trim_external_values(external: &mut Vec<Value>) {
    if external.iter().all(|value| matches!(value, Value::Empty)) {
        external.clear();
    }
    external.shrink_to_fit();
}

impl Block for Page {
    fn location(&self) -> Option<(usize, usize)> {
        let bytes = &self.packed.slice;
        Some((bytes.as_ptr().addr(), ALLOCATION_HEADER_BYTES + bytes.len()))
    }

    fn copy(&self) -> Page {
        let external = self.external_values().to_vec();
        Page { packed: ThinArc::from_header_and_slice(external, &self.packed.slice), ..*self }
    }
}

impl tree::TreeValue for Page {
    fn prefetch_refcount(&self) {
        prefetch_start(&self.packed.header);
    }

    /// With this weight, the tree's lengths and ranks count keys instead of pages.
    fn weight(&self) -> u32 {
        self.len.into()
    }
}

impl fmt::Debug for Page {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let entry =
            |position| (self.key(position).escape_ascii().to_string(), self.record(position));
        f.debug_map().entries((0..self.len()).map(entry)).finish()
    }
}

#[cfg(test)]
mod tests {
    use raft_test_support::allocator::block_bytes;

    use super::*;

    #[test]
    fn spare_capacity_never_increases_size_class() {
        let block_size = |bytes: usize| block_bytes(ALLOCATION_HEADER_BYTES + bytes);
        // A page that would exactly fill its block may get the next size class.
        let word_bytes = size_of::<usize>();
        for byte_len in KEY_COUNT_BYTES..=2 * MAX_PAGE_BYTES {
            let padded_size = block_size(capacity_for(byte_len));
            let unpadded_size = block_size(byte_len + word_bytes);
            assert!(padded_size <= unpadded_size, "{byte_len} bytes take a block of {padded_size}");
        }
    }
}
