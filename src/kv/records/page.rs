//! Some neighbouring keys with their records, packed into one allocation.
//!
//! A page has the number of its keys (1 byte), where each *cell* ends (2 each), and the cells: first all keys,
//! so that a search reads little memory, then their records. A record is a tag, the version and two indexes
//! (5 bytes each, or 8 if one needs more), and the value unless it is [outside](Page). This layout is only in memory.

use std::fmt;
use std::hint::black_box;
use std::mem;
use std::ops::Range;

use triomphe::{Arc, ThinArc};

use super::Record;
use crate::kv::map::MapKind;
use crate::kv::value::{Value, ValueRef};
use crate::machine::key::order;
use crate::machine::tree;
use crate::model::Index;

/// A page with more bytes or keys is split. A change of a record's length copies the page.
const MAX_BYTES: usize = 2000;
const MAX_KEYS: usize = 32;

/// Copying a shared page increments the reference count of each value outside, which may be anywhere in memory.
const MAX_KEYS_WITH_OUTSIDE: usize = 16;

/// A longer value stays outside.
const INSIDE_BYTES: usize = 400;

/// The tag is one of these or a [`MapKind`], and may have the bit `WIDE`.
const PLAIN: u8 = 0;
const OUTSIDE: u8 = 0x7f;
const WIDE: u8 = 0x80;

const NARROW_BYTES: usize = 5;
const CACHE_LINE_BYTES: usize = 64;

/// Clones share it.
#[derive(Clone)]
pub(super) struct Page {
    /// As in the bytes. Counting the keys below a branch needn't read those.
    len: usize,
    /// The header has the values outside, by position. It is empty if there are none, and otherwise has
    /// [`Value::Empty`] for those inside.
    packed: ThinArc<Vec<Value>, u8>,
}

/// The bytes of a page.
#[derive(Clone, Copy)]
struct Cells<'a>(&'a [u8]);

impl<'a> Cells<'a> {
    fn len(self) -> usize {
        self.0[0].into()
    }

    /// Where a cell begins, or the one before it ends.
    #[inline(always)]
    fn start(self, cell: usize) -> usize {
        match cell {
            0 => 1 + 4 * self.len(),
            _ => u16::from_le_bytes([self.0[2 * cell - 1], self.0[2 * cell]]).into(),
        }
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

impl Page {
    pub(super) fn empty() -> Page {
        Page::pack(&[], Vec::new())
    }

    pub(super) const fn len(&self) -> usize {
        self.len
    }

    fn cells(&self) -> Cells<'_> {
        Cells(&self.packed.slice)
    }

    fn outside(&self) -> &[Value] {
        &self.packed.header.header
    }

    pub(super) fn key(&self, at: usize) -> &[u8] {
        self.cells().cell(at)
    }

    #[inline]
    pub(super) fn record(&self, at: usize) -> Record<ValueRef<'_>> {
        let (tag, rest) = self.cells().cell(self.len + at).split_first().expect("it has a tag");
        let ([version, mod_index, created], bytes) = match tag & WIDE {
            0 => read_numbers::<NARROW_BYTES>(rest),
            _ => read_numbers::<8>(rest),
        };
        let value = match tag & !WIDE {
            PLAIN => ValueRef::Plain(bytes),
            OUTSIDE => ValueRef::Owned(&self.outside()[at]),
            kind => ValueRef::SmallMap(MapKind::ALL[usize::from(kind) - 1], bytes),
        };
        Record { value, version, mod_index: Index(mod_index), created: Index(created) }
    }

    /// The position of a key, or the one where it would be inserted.
    pub(super) fn find(&self, key: &[u8]) -> Result<usize, usize> {
        let (cells, mut low, mut high) = (self.cells(), 0, self.len);
        while low < high {
            let middle = low.midpoint(high);
            match order(cells.cell(middle), key) {
                std::cmp::Ordering::Less => low = middle + 1,
                std::cmp::Ordering::Equal => return Ok(middle),
                std::cmp::Ordering::Greater => high = middle,
            }
        }
        Err(low)
    }

    /// Replaces the record at a position, or inserts one with its key.
    pub(super) fn set(
        &mut self,
        place: Result<usize, usize>,
        key: &[u8],
        record: Record<ValueRef<'_>>,
    ) {
        let encoded = Encoded::new(record);
        if place.is_ok_and(|at| self.overwrite(at, &encoded)) {
            return;
        }
        let (at, after) = place.map_or_else(|at| (at, at), |at| (at, at + 1));
        let mut outside = self.take_outside();
        if encoded.outside.is_some() || !outside.is_empty() {
            outside.resize(self.len, Value::Empty);
            outside.splice(at..after, [encoded.outside.map_or(Value::Empty, ValueRef::to_owned)]);
        }
        let mut new = Vec::new();
        encoded.put_page(key, &mut new);
        let parts = [(self.cells(), 0..at), (Cells(&new), 0..1), (self.cells(), after..self.len)];
        *self = Page::pack(&parts, outside);
    }

    /// Replaces a record in place, if it keeps its length and no clone shares the page.
    fn overwrite(&mut self, at: usize, new: &Encoded<'_>) -> bool {
        let (cells, cell) = (self.cells(), self.len + at);
        let place = cells.start(cell)..cells.start(cell + 1);
        let was_outside = cells.0[place.start] & !WIDE == OUTSIDE;
        if place.len() != new.len() || was_outside != new.outside.is_some() {
            return false;
        }
        self.packed.with_arc_mut(|packed| {
            let Some(own) = Arc::get_mut(packed) else { return false };
            let (head, inside) = own.slice_mut()[place].split_at_mut(new.head().len());
            head.copy_from_slice(new.head());
            inside.copy_from_slice(new.inside);
            if let Some(value) = new.outside {
                own.header_mut()[at].set(value);
            }
            true
        })
    }

    /// The value at a position, whose record is set or removed next. If only this page has a large map, so has
    /// the caller, who can then change it in place.
    pub(super) fn take_value(&mut self, at: usize) -> Value {
        let is_outside = matches!(self.record(at).value, ValueRef::Owned(_));
        let taken = is_outside.then(|| self.change_outside(|outside| mem::take(&mut outside[at])));
        taken.flatten().unwrap_or_else(|| self.record(at).value.to_owned())
    }

    /// The values outside, for the page that replaces this one.
    fn take_outside(&mut self) -> Vec<Value> {
        self.change_outside(mem::take).unwrap_or_else(|| {
            // See `tree::make_mut`.
            black_box(self.outside().iter().map(Value::count).sum::<usize>());
            self.outside().to_vec()
        })
    }

    /// `None` if a clone shares the page.
    fn change_outside<T>(&mut self, change: impl FnOnce(&mut Vec<Value>) -> T) -> Option<T> {
        self.packed.with_arc_mut(|packed| Arc::get_mut(packed).map(|own| change(own.header_mut())))
    }

    pub(super) fn remove(&mut self, at: usize) {
        let mut outside = self.take_outside();
        if !outside.is_empty() {
            outside.remove(at);
        }
        *self = Page::pack(&[(self.cells(), 0..at), (self.cells(), at + 1..self.len)], outside);
    }

    /// Whether it should become part of its left neighbour.
    pub(super) fn is_sparse(&self) -> bool {
        self.len < MAX_KEYS / 8 && self.cells().0.len() < MAX_BYTES / 4
    }

    pub(super) fn append(&mut self, mut right: Page) {
        let mut outside = self.take_outside();
        if !(outside.is_empty() && right.outside().is_empty()) {
            outside.resize(self.len, Value::Empty);
            outside.append(&mut right.take_outside());
            outside.resize(self.len + right.len, Value::Empty);
        }
        *self = Page::pack(&[(self.cells(), 0..self.len), (right.cells(), 0..right.len)], outside);
    }

    /// Gives away the right half of the keys, if the page has grown too large. A half with long keys may be
    /// too large still, but only by a few of them, since each change halves it again.
    pub(super) fn split(&mut self) -> Option<Page> {
        if fits(self.len, self.cells().0.len(), !self.outside().is_empty()) {
            return None;
        }
        let (half, mut outside) = (self.len / 2, self.take_outside());
        let right = outside.split_off(half.min(outside.len()));
        let right = Page::pack(&[(self.cells(), half..self.len)], right);
        *self = Page::pack(&[(self.cells(), 0..half)], outside);
        Some(right)
    }

    /// Gives the page and its values another place in memory, and returns about how many bytes that copied.
    pub(super) fn relocate(&mut self) -> usize {
        let outside: Vec<Value> = self.outside().iter().map(Value::relocated).collect();
        let bytes: usize = outside.iter().map(|value| value.as_ref().bytes().len()).sum();
        *self = Page::pack(&[(self.cells(), 0..self.len)], outside);
        bytes + self.cells().0.len()
    }

    /// Reads from the memory that a search needs.
    pub(super) fn touch_keys(&self) -> usize {
        /// Where the keys really end is in that memory.
        const USUAL_KEY_BYTES: usize = 24;
        touch(&self.cells().0[..self.cells().0.len().min(self.len * (4 + USUAL_KEY_BYTES))])
    }

    /// Reads from the memory of a record.
    pub(super) fn touch_record(&self, at: usize) -> usize {
        touch(self.cells().cell(self.len + at))
    }

    /// A page with the keys at these positions of other pages.
    fn pack(parts: &[(Cells<'_>, Range<usize>)], mut outside: Vec<Value>) -> Page {
        let len: usize = parts.iter().map(|(_, positions)| positions.len()).sum();
        let records =
            |(cells, at): &(Cells<'_>, Range<usize>)| cells.len() + at.start..cells.len() + at.end;
        let runs = (parts.iter().cloned()).chain(parts.iter().map(|part| (part.0, records(part))));
        let mut out = Vec::with_capacity(2 * MAX_BYTES);
        out.resize(1 + 4 * len, 0);
        out[0] = u8::try_from(len).expect("a page is split in time");
        let mut table = 1;
        for (cells, run) in runs {
            let shift = (out.len() as u16).wrapping_sub(cells.start(run.start) as u16);
            let ends = cells.0[1 + 2 * run.start..1 + 2 * run.end].as_chunks().0;
            for (new, old) in out[table..].as_chunks_mut().0.iter_mut().zip(ends) {
                *new = u16::from_le_bytes(*old).wrapping_add(shift).to_le_bytes();
            }
            table += 2 * run.len();
            out.extend_from_slice(cells.bytes(run));
        }
        assert!(u16::try_from(out.len()).is_ok(), "a page is split in time");
        if outside.iter().all(|value| matches!(value, Value::Empty)) {
            outside.clear();
        }
        outside.shrink_to_fit();
        Page { len, packed: ThinArc::from_header_and_slice(outside, &out) }
    }
}

impl tree::Value for Page {
    fn count(&self) -> usize {
        ThinArc::strong_count(&self.packed)
    }

    fn weight(&self) -> u32 {
        self.len as u32
    }
}

impl fmt::Debug for Page {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let item = |at| (self.key(at).escape_ascii().to_string(), self.record(at));
        f.debug_map().entries((0..self.len).map(item)).finish()
    }
}

const fn fits(keys: usize, bytes: usize, has_outside: bool) -> bool {
    let max_keys = if has_outside { MAX_KEYS_WITH_OUTSIDE } else { MAX_KEYS };
    keys <= 1 || keys <= max_keys && bytes <= MAX_BYTES
}

/// Reads from each cache line of these bytes.
pub(in crate::kv) fn touch(bytes: &[u8]) -> usize {
    let lines = bytes.iter().step_by(CACHE_LINE_BYTES).chain(bytes.last());
    lines.map(|byte| usize::from(*byte)).sum()
}

#[inline(always)]
fn read_numbers<const BYTES: usize>(bytes: &[u8]) -> ([u64; 3], &[u8]) {
    let (numbers, rest) = bytes.split_at(3 * BYTES);
    let number = |at: usize| {
        let mut whole = [0; 8];
        whole[..BYTES].copy_from_slice(&numbers[at * BYTES..][..BYTES]);
        u64::from_le_bytes(whole)
    };
    ([number(0), number(1), number(2)], rest)
}

/// A record on its way into a page.
struct Encoded<'a> {
    head: [u8; 1 + 3 * 8],
    head_bytes: usize,
    inside: &'a [u8],
    outside: Option<ValueRef<'a>>,
}

impl<'a> Encoded<'a> {
    #[inline]
    fn new(Record { value, version, mod_index, created }: Record<ValueRef<'a>>) -> Encoded<'a> {
        let (tag, inside, outside) = match value.flat() {
            Some((kind, bytes)) if bytes.len() <= INSIDE_BYTES => {
                (kind.map_or(PLAIN, |kind| kind as u8), bytes, None)
            }
            _ => (OUTSIDE, &[][..], Some(value)),
        };
        let is_narrow = (version | mod_index.0 | created.0) >> (8 * NARROW_BYTES) == 0;
        let (tag, width) = if is_narrow { (tag, NARROW_BYTES) } else { (tag | WIDE, 8) };
        let mut head = [tag; 1 + 3 * 8];
        for (at, number) in [version, mod_index.0, created.0].into_iter().enumerate() {
            // The next number overwrites the zeros above a narrow one.
            head[1 + at * width..][..8].copy_from_slice(&number.to_le_bytes());
        }
        Encoded { head, head_bytes: 1 + 3 * width, inside, outside }
    }

    fn head(&self) -> &[u8] {
        &self.head[..self.head_bytes]
    }

    const fn len(&self) -> usize {
        self.head_bytes + self.inside.len()
    }

    /// Appends the bytes of a page that has only this record.
    fn put_page(&self, key: &[u8], out: &mut Vec<u8>) {
        let ends = [5 + key.len(), 5 + key.len() + self.len()];
        out.reserve(ends[1]);
        out.push(1);
        for end in ends {
            out.extend(u16::try_from(end).expect("keys are bounded").to_le_bytes());
        }
        for bytes in [key, self.head(), self.inside] {
            out.extend_from_slice(bytes);
        }
    }
}

/// Fills pages with keys that come in order.
#[derive(Clone, Debug, Default)]
pub(super) struct Draft {
    /// A page for each key, one after the other.
    singles: Vec<u8>,
    starts: Vec<usize>,
    outside: Vec<Value>,
}

impl Draft {
    /// Adds a key. If it begins a new page, returns the one before.
    pub(super) fn push(&mut self, key: &[u8], record: Record<ValueRef<'_>>) -> Option<Page> {
        let encoded = Encoded::new(record);
        let bytes = self.singles.len() + 5 + key.len() + encoded.len();
        let has_outside = encoded.outside.is_some() || !self.outside.is_empty();
        let full = (!fits(self.starts.len() + 1, bytes, has_outside)).then(|| self.finish());
        if let Some(value) = encoded.outside {
            self.outside.resize(self.starts.len(), Value::Empty);
            self.outside.push(value.to_owned());
        }
        self.starts.push(self.singles.len());
        encoded.put_page(key, &mut self.singles);
        full
    }

    /// The page with the keys since the last one.
    pub(super) fn finish(&mut self) -> Page {
        if !self.outside.is_empty() {
            self.outside.resize(self.starts.len(), Value::Empty);
        }
        let parts = self.starts.drain(..).map(|start| (Cells(&self.singles[start..]), 0..1));
        let page = Page::pack(&parts.collect::<Vec<_>>(), mem::take(&mut self.outside));
        self.singles.clear();
        page
    }
}
