//! A page: some neighbouring keys with their [records](super::record), packed into one allocation.
//!
//! ```text
//! n (1) | 2n ends of cells (2 each) | key 0 | ... | key n-1 | record 0 | ... | record n-1
//! ```
//!
//! Each key and each record is a *cell*. The table after `n` says where each cell ends, counted
//! from the page's first byte, in little-endian. All keys come first, so that a search reads little
//! memory.
//!
//! A short value is *inline*, within its record. Any other is *outside*: it has its own allocation,
//! which the page refers to. This layout exists only in memory.

use std::cmp::Ordering;
use std::hint::black_box;
use std::ops::Range;
use std::{fmt, mem};

use triomphe::{Arc, ThinArc};

use super::RecordRef;
use super::record::{self, EncodedRecord};
use crate::kv::value::{Value, ValueRef};
use crate::machine::key::order;
use crate::machine::tree;

/// A page with more bytes or keys is split. Pages are small, because a change of a record's length
/// copies the page.
const MAX_BYTES: usize = 2000;
const MAX_KEYS: usize = 32;

/// A page with values outside has fewer keys. Copying it increments the reference count of each
/// such value, which may be anywhere in memory.
const MAX_KEYS_WITH_OUTSIDE: usize = 16;

/// A page below both of these is merged into its left neighbour.
const SPARSE_KEYS: usize = MAX_KEYS / 8;
const SPARSE_BYTES: usize = MAX_BYTES / 4;

const COUNT_BYTES: usize = 1;
const END_BYTES: usize = size_of::<u16>();

/// What a key takes in the table: the end of its own cell, and that of its record.
const TABLE_BYTES_PER_KEY: usize = 2 * END_BYTES;

/// Where the first cell of a page with so many keys begins.
const fn head_bytes(keys: usize) -> usize {
    COUNT_BYTES + TABLE_BYTES_PER_KEY * keys
}

const fn fits_one_page(keys: usize, bytes: usize, has_outside: bool) -> bool {
    let max_keys = if has_outside { MAX_KEYS_WITH_OUTSIDE } else { MAX_KEYS };
    keys <= 1 || (keys <= max_keys && bytes <= MAX_BYTES)
}

/// A view of the bytes of a page.
#[derive(Clone, Copy)]
struct Cells<'a>(&'a [u8]);

impl<'a> Cells<'a> {
    fn key_count(self) -> usize {
        self.0[0].into()
    }

    /// Where a cell begins, which is where the one before it ends.
    #[inline(always)]
    fn start(self, cell: usize) -> usize {
        if cell == 0 {
            return head_bytes(self.key_count());
        }
        let stored_at = COUNT_BYTES + END_BYTES * (cell - 1);
        u16::from_le_bytes([self.0[stored_at], self.0[stored_at + 1]]).into()
    }

    /// The part of the table with the ends of these cells.
    fn ends(self, cells: &Range<usize>) -> &'a [[u8; END_BYTES]] {
        let table = &self.0[COUNT_BYTES..];
        let (ends, _) = table[END_BYTES * cells.start..END_BYTES * cells.end].as_chunks();
        ends
    }

    #[inline(always)]
    fn bytes(self, cells: Range<usize>) -> &'a [u8] {
        &self.0[self.start(cells.start)..self.start(cells.end)]
    }

    #[inline(always)]
    fn cell(self, cell: usize) -> &'a [u8] {
        self.bytes(cell..cell + 1)
    }
}

/// The keys at these positions of a page, with their records. [`Page::pack`] builds a page from a list of these.
type Segment<'a> = (Cells<'a>, Range<usize>);

/// A page that owns its bytes. Clones share them. The *position* of a key is its number in the page, from 0.
#[derive(Clone)]
pub(super) struct Page {
    /// The number of keys. The bytes have it too, but counting the keys below a branch shouldn't
    /// have to load those.
    len: usize,
    /// The slice has the bytes. The header has the values outside, by position. It is empty if there are none,
    /// and otherwise has [`Value::Empty`] in the place of each inline value.
    packed: ThinArc<Vec<Value>, u8>,
}

/// Reading.
impl Page {
    pub(super) const fn len(&self) -> usize {
        self.len
    }

    fn cells(&self) -> Cells<'_> {
        Cells(&self.packed.slice)
    }

    fn byte_len(&self) -> usize {
        self.packed.slice.len()
    }

    fn outside(&self) -> &[Value] {
        &self.packed.header.header
    }

    fn segment(&self, positions: Range<usize>) -> Segment<'_> {
        (self.cells(), positions)
    }

    /// The number of the cell with the record at this position.
    const fn record_cell(&self, position: usize) -> usize {
        self.len + position
    }

    pub(super) fn key(&self, position: usize) -> &[u8] {
        self.cells().cell(position)
    }

    pub(super) fn last_key(&self) -> &[u8] {
        self.key(self.len - 1)
    }

    #[inline]
    pub(super) fn record(&self, position: usize) -> RecordRef<'_> {
        let bytes = self.cells().cell(self.record_cell(position));
        record::decode(bytes, || &self.outside()[position])
    }

    /// The position of a key, or as the error, the position where it would be inserted.
    pub(super) fn find(&self, key: &[u8]) -> Result<usize, usize> {
        let cells = self.cells();
        let mut low = 0;
        let mut high = self.len;
        while low < high {
            let middle = low.midpoint(high);
            match order(cells.cell(middle), key) {
                Ordering::Less => low = middle + 1,
                Ordering::Equal => return Ok(middle),
                Ordering::Greater => high = middle,
            }
        }
        Err(low)
    }

    /// How many of its keys are less than this one.
    pub(super) fn rank(&self, key: &[u8]) -> usize {
        let (Ok(position) | Err(position)) = self.find(key);
        position
    }

    /// Whether it should become part of its left neighbour.
    pub(super) fn is_sparse(&self) -> bool {
        self.len < SPARSE_KEYS && self.byte_len() < SPARSE_BYTES
    }
}

/// Changing. Most changes build a new page.
impl Page {
    pub(super) fn empty() -> Page {
        Page::pack(&[], Vec::new())
    }

    /// Replaces a record, or inserts one with its key. `place` is the result of [`Page::find`].
    pub(super) fn set(&mut self, place: Result<usize, usize>, key: &[u8], record: RecordRef<'_>) {
        let encoded = EncodedRecord::new(record);
        let replaced = match place {
            Ok(position) => {
                let is_overwritten = self.try_overwrite(position, &encoded);
                if is_overwritten {
                    return;
                }
                position..position + 1
            }
            Err(position) => position..position,
        };
        // The page is rebuilt. If it has any value outside, that list needs an element for each position.
        let mut outside = self.take_outside();
        if encoded.outside.is_some() || !outside.is_empty() {
            outside.resize(self.len, Value::Empty);
            let new_value = encoded.outside.map_or(Value::Empty, ValueRef::to_owned);
            outside.splice(replaced.clone(), [new_value]);
        }
        let mut single = Vec::new();
        put_single_page(key, &encoded, &mut single);
        let segments = [
            self.segment(0..replaced.start),
            (Cells(&single), 0..1),
            self.segment(replaced.end..self.len),
        ];
        *self = Page::pack(&segments, outside);
    }

    /// Replaces a record in place, and returns whether that was possible: the record must keep its
    /// length and the place of its value, and no clone may share the page.
    fn try_overwrite(&mut self, position: usize, new: &EncodedRecord<'_>) -> bool {
        let cells = self.cells();
        let cell = self.record_cell(position);
        let old_bytes = cells.start(cell)..cells.start(cell + 1);
        let was_outside = record::is_outside(cells.0[old_bytes.start]);
        if old_bytes.len() != new.len() || was_outside != new.outside.is_some() {
            return false;
        }
        self.packed.with_arc_mut(|packed| {
            let Some(unshared) = Arc::get_mut(packed) else { return false };
            let (head, inline) = unshared.slice_mut()[old_bytes].split_at_mut(new.head().len());
            head.copy_from_slice(new.head());
            inline.copy_from_slice(new.inline);
            if let Some(value) = new.outside {
                unshared.header_mut()[position].set(value);
            }
            true
        })
    }

    /// Takes the value at a position. The caller must set or remove that record next.
    ///
    /// A value outside is moved, not cloned, if no clone shares the page. So the caller can change
    /// a large map in place.
    pub(super) fn take_value(&mut self, position: usize) -> Value {
        let is_outside = matches!(self.record(position).value, ValueRef::Owned(_));
        if is_outside
            && let Some(value) =
                self.change_outside_if_unshared(|outside| mem::take(&mut outside[position]))
        {
            return value;
        }
        self.record(position).value.to_owned()
    }

    /// The values outside, for the page that replaces this one. They are moved if possible, and
    /// otherwise cloned.
    fn take_outside(&mut self) -> Vec<Value> {
        if let Some(outside) = self.change_outside_if_unshared(mem::take) {
            return outside;
        }
        // Each clone would wait for the memory of its reference count. Reading all first lets these
        // waits overlap.
        black_box(self.outside().iter().map(Value::count).sum::<usize>());
        self.outside().to_vec()
    }

    /// Lets `change` change the values outside in place. Returns `None`, without calling it, if a clone
    /// shares the page.
    fn change_outside_if_unshared<T>(
        &mut self,
        change: impl FnOnce(&mut Vec<Value>) -> T,
    ) -> Option<T> {
        self.packed.with_arc_mut(|packed| {
            let unshared = Arc::get_mut(packed)?;
            Some(change(unshared.header_mut()))
        })
    }

    pub(super) fn remove(&mut self, position: usize) {
        let mut outside = self.take_outside();
        if !outside.is_empty() {
            outside.remove(position);
        }
        *self =
            Page::pack(&[self.segment(0..position), self.segment(position + 1..self.len)], outside);
    }

    /// Adds the keys of its right neighbour.
    pub(super) fn append(&mut self, mut right: Page) {
        let mut outside = self.take_outside();
        if !outside.is_empty() || !right.outside().is_empty() {
            // Either list may be empty, but together they need a value for each position.
            outside.resize(self.len, Value::Empty);
            outside.append(&mut right.take_outside());
            outside.resize(self.len + right.len, Value::Empty);
        }
        *self = Page::pack(&[self.segment(0..self.len), right.segment(0..right.len)], outside);
    }

    /// Splits the right half of the keys off, if the page has grown too large. A half with long
    /// keys may still be too large, but only by a few of them, since each change halves it again.
    pub(super) fn split_if_too_large(&mut self) -> Option<Page> {
        let has_outside = !self.outside().is_empty();
        if fits_one_page(self.len, self.byte_len(), has_outside) {
            return None;
        }
        let half = self.len / 2;
        let mut left_outside = self.take_outside();
        let right_outside = if has_outside { left_outside.split_off(half) } else { Vec::new() };
        let right = Page::pack(&[self.segment(half..self.len)], right_outside);
        *self = Page::pack(&[self.segment(0..half)], left_outside);
        Some(right)
    }

    /// Copies the page and its values to new allocations, to defragment memory. Returns about how
    /// many bytes that copied.
    pub(super) fn relocate(&mut self) -> usize {
        let outside: Vec<Value> = self.outside().iter().map(Value::relocated).collect();
        let outside_bytes: usize = outside.iter().map(|value| value.as_ref().bytes().len()).sum();
        *self = Page::pack(&[self.segment(0..self.len)], outside);
        outside_bytes + self.byte_len()
    }

    /// Builds a page from segments of other pages. `outside` has a value for each of their keys, or
    /// is empty.
    fn pack(segments: &[Segment<'_>], mut outside: Vec<Value>) -> Page {
        let len: usize = segments.iter().map(|(_, positions)| positions.len()).sum();
        // A key's position is also the number of its cell. The records' cells follow those of all keys.
        let key_cells = segments.iter().cloned();
        let record_cells = segments.iter().map(|(source, positions)| {
            let first_record = source.key_count();
            (*source, first_record + positions.start..first_record + positions.end)
        });

        let mut out = Vec::with_capacity(2 * MAX_BYTES);
        out.resize(head_bytes(len), 0);
        out[0] = u8::try_from(len).expect("a page is split in time");
        let mut table_offset = COUNT_BYTES;
        for (source, cells) in key_cells.chain(record_cells) {
            // The cells are copied as one block, so all their ends shift by the same distance.
            let shift = (out.len() as u16).wrapping_sub(source.start(cells.start) as u16);
            let (new_ends, _) = out[table_offset..].as_chunks_mut();
            for (new_end, old_end) in new_ends.iter_mut().zip(source.ends(&cells)) {
                *new_end = u16::from_le_bytes(*old_end).wrapping_add(shift).to_le_bytes();
            }
            table_offset += END_BYTES * cells.len();
            out.extend_from_slice(source.bytes(cells));
        }
        assert!(u16::try_from(out.len()).is_ok(), "a page is split in time");

        // A page without values outside has an empty list.
        if outside.iter().all(|value| matches!(value, Value::Empty)) {
            outside.clear();
        }
        outside.shrink_to_fit();
        Page { len, packed: ThinArc::from_header_and_slice(outside, &out) }
    }
}

/// Appends the bytes of a page with one key. In that form, [`Page::pack`] takes a new record like
/// any other.
fn put_single_page(key: &[u8], record: &EncodedRecord<'_>, out: &mut Vec<u8>) {
    let key_end = head_bytes(1) + key.len();
    let record_end = key_end + record.len();
    out.reserve(record_end);
    out.push(1);
    for end in [key_end, record_end] {
        out.extend(u16::try_from(end).expect("keys are bounded").to_le_bytes());
    }
    out.extend_from_slice(key);
    out.extend_from_slice(record.head());
    out.extend_from_slice(record.inline);
}

impl tree::Value for Page {
    /// The reference count. The tree reads it only to load it into the processor's cache.
    fn count(&self) -> usize {
        ThinArc::strong_count(&self.packed)
    }

    /// With this weight, the tree's lengths and ranks count keys instead of pages.
    fn weight(&self) -> u32 {
        self.len as u32
    }
}

impl fmt::Debug for Page {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let entry =
            |position| (self.key(position).escape_ascii().to_string(), self.record(position));
        f.debug_map().entries((0..self.len).map(entry)).finish()
    }
}

/// Fills pages with keys that arrive in order.
#[derive(Clone, Debug, Default)]
pub(super) struct PageBuilder {
    /// The keys so far, each as a page of its own, and where each of those pages begins.
    singles: Vec<u8>,
    starts: Vec<usize>,
    /// Their values outside, up to the last key that has one.
    outside: Vec<Value>,
}

impl PageBuilder {
    /// Adds a key. If it has to begin a new page, returns the one that is full.
    pub(super) fn push(&mut self, key: &[u8], record: RecordRef<'_>) -> Option<Page> {
        let encoded = EncodedRecord::new(record);
        // The size of the page with this key. `bytes` is slightly too high, as each single page has a count.
        let keys = self.starts.len() + 1;
        let bytes = self.singles.len() + head_bytes(1) + key.len() + encoded.len();
        let has_outside = encoded.outside.is_some() || !self.outside.is_empty();
        let full_page =
            if fits_one_page(keys, bytes, has_outside) { None } else { Some(self.finish()) };

        if let Some(value) = encoded.outside {
            self.outside.resize(self.starts.len(), Value::Empty);
            self.outside.push(value.to_owned());
        }
        self.starts.push(self.singles.len());
        put_single_page(key, &encoded, &mut self.singles);
        full_page
    }

    /// Returns the page with the keys so far, and begins an empty one.
    pub(super) fn finish(&mut self) -> Page {
        if !self.outside.is_empty() {
            self.outside.resize(self.starts.len(), Value::Empty);
        }
        let segments: Vec<Segment<'_>> =
            self.starts.drain(..).map(|start| (Cells(&self.singles[start..]), 0..1)).collect();
        let page = Page::pack(&segments, mem::take(&mut self.outside));
        self.singles.clear();
        page
    }
}
