//! Some neighbouring fields of a map, packed into one allocation.
//!
//! A leaf has the sum of its fields' hashes (8 bytes), their number (1), where each item but the first
//! begins (2 each), and the items. An item is the length of its field (1, or 255 and 4), the field and
//! the value. This layout is only in memory.

use std::cmp::Ordering;
use std::hint::black_box;
use std::ops::Range;

use arrayvec::ArrayVec;
use triomphe::{Arc, ThinArc};

use super::field_hash;
use crate::kv::records::touch;
use crate::machine::key::order;

/// The most bytes and items of a leaf. A single item may be longer. A change of length copies the leaf.
pub(super) const MAX_BYTES: usize = 1000;
const MAX_ITEMS: usize = 100;

const HEAD_BYTES: usize = 8 + 1;
const LONG_FIELD: u8 = u8::MAX;

/// The bytes of a leaf. Clones share them.
pub(crate) type Packed = ThinArc<(), u8>;

#[derive(Clone, Copy)]
pub(super) struct Leaf<'a>(pub(super) &'a [u8]);

/// What a new leaf is made of.
enum Part<'a> {
    Items(Leaf<'a>, Range<usize>),
    New(&'a [u8], &'a [u8]),
}

impl<'a> Leaf<'a> {
    pub(super) const EMPTY: Leaf<'static> = Leaf(&[0; HEAD_BYTES]);

    pub(super) fn len(self) -> usize {
        self.0[8].into()
    }

    pub(super) fn sum(self) -> u64 {
        u64::from_le_bytes(*self.0.first_chunk().expect("it has a head"))
    }

    #[inline]
    fn items(self) -> &'a [u8] {
        &self.0[HEAD_BYTES + 2 * self.len().saturating_sub(1)..]
    }

    /// Where an item begins among the items.
    #[inline(always)]
    fn start(self, at: usize) -> usize {
        match at {
            0 => 0,
            _ if at == self.len() => self.items().len(),
            _ => {
                let offset = HEAD_BYTES + 2 * (at - 1);
                u16::from_le_bytes([self.0[offset], self.0[offset + 1]]).into()
            }
        }
    }

    /// The field and the value at this position.
    #[inline(always)]
    pub(super) fn item(self, at: usize) -> (&'a [u8], &'a [u8]) {
        match &self.items()[self.start(at)..self.start(at + 1)] {
            [LONG_FIELD, a, b, c, d, rest @ ..] => {
                rest.split_at(u32::from_le_bytes([*a, *b, *c, *d]) as usize)
            }
            item => item[1..].split_at(item[0].into()),
        }
    }

    /// The position of a field, or the one where it would be inserted.
    pub(super) fn find(self, field: &[u8]) -> Result<usize, usize> {
        // As in a branch, all that the search may need is fetched together.
        black_box(touch(&self.0[..self.0.len().min(MAX_BYTES)]));
        let (mut low, mut high) = (0, self.len());
        while low < high {
            let middle = low.midpoint(high);
            match order(self.item(middle).0, field) {
                Ordering::Less => low = middle + 1,
                Ordering::Equal => return Ok(middle),
                Ordering::Greater => high = middle,
            }
        }
        Err(low)
    }

    /// The sum of the hashes at these positions. It hashes the others if they are fewer.
    fn sum_of(self, positions: Range<usize>) -> u64 {
        let sum = |positions: Range<usize>| {
            let items = positions.map(|at| self.item(at));
            items.map(|(field, value)| field_hash(field, value)).fold(0, u64::wrapping_add)
        };
        if 2 * positions.len() <= self.len() {
            return sum(positions);
        }
        self.sum()
            .wrapping_sub(sum(0..positions.start))
            .wrapping_sub(sum(positions.end..self.len()))
    }

    /// The leaves that replace this one when a field is set at its `place`. `whole` is this leaf, if it isn't empty.
    pub(super) fn with(
        self,
        whole: Option<&Packed>,
        place: Result<usize, usize>,
        field: &'a [u8],
        value: &'a [u8],
    ) -> ArrayVec<Packed, 3> {
        let (at, after) = place.map_or_else(|at| (at, at), |at| (at, at + 1));
        let parts = [
            Part::Items(self, 0..at),
            Part::New(field, value),
            Part::Items(self, after..self.len()),
        ];
        if fit(&parts) {
            let sum = self.sum().wrapping_sub(self.sum_of(at..after));
            return [pack(&parts, sum.wrapping_add(field_hash(field, value)))]
                .into_iter()
                .collect();
        }
        // The leaf is cut at the new item, so that fields which come in order leave full leaves.
        let groups: &[Range<usize>] = match (fit(&parts[..2]), fit(&parts[1..])) {
            (true, _) => &[0..2, 2..3],
            (_, true) => &[0..1, 1..3],
            _ => &[0..1, 1..2, 2..3],
        };
        let leaves = groups.iter().filter_map(|group| match &parts[group.clone()] {
            [Part::Items(_, positions)] if positions.is_empty() => None,
            // It may be a long value, which a small neighbour shouldn't have to copy.
            [Part::Items(_, positions)] if positions.len() == self.len() => whole.cloned(),
            group => Some(pack(group, group.iter().map(Part::sum).fold(0, u64::wrapping_add))),
        });
        leaves.collect()
    }

    /// This leaf without some of its items.
    pub(super) fn without(self, positions: Range<usize>) -> Packed {
        let parts =
            [Part::Items(self, 0..positions.start), Part::Items(self, positions.end..self.len())];
        pack(&parts, self.sum().wrapping_sub(self.sum_of(positions)))
    }

    /// One leaf with the items of both, if they fit.
    pub(super) fn merged(self, right: Leaf<'a>) -> Option<Packed> {
        let parts = [Part::Items(self, 0..self.len()), Part::Items(right, 0..right.len())];
        fit(&parts).then(|| pack(&parts, self.sum().wrapping_add(right.sum())))
    }
}

impl Part<'_> {
    /// The number of its items, and their bytes.
    fn size(&self) -> (usize, usize) {
        match self {
            Part::Items(leaf, at) => (at.len(), leaf.start(at.end) - leaf.start(at.start)),
            Part::New(field, value) => {
                let head = if field.len() < LONG_FIELD.into() { 1 } else { 5 };
                (1, head + field.len() + value.len())
            }
        }
    }

    fn sum(&self) -> u64 {
        match self {
            Part::Items(leaf, positions) => leaf.sum_of(positions.clone()),
            Part::New(field, value) => field_hash(field, value),
        }
    }
}

/// Replaces the value at a position in place, if it keeps its length and no clone shares the leaf.
pub(super) fn overwrite(packed: &mut Packed, at: usize, value: &[u8]) -> bool {
    let leaf = Leaf(&packed.slice);
    let (field, old) = leaf.item(at);
    if old.len() != value.len() || Packed::strong_count(packed) > 1 {
        return false;
    }
    let sum =
        leaf.sum().wrapping_sub(field_hash(field, old)).wrapping_add(field_hash(field, value));
    let end = leaf.0.len() - leaf.items().len() + leaf.start(at + 1);
    packed.with_arc_mut(|packed| {
        let bytes = Arc::get_mut(packed).expect("nobody else can clone it").slice_mut();
        bytes[..8].copy_from_slice(&sum.to_le_bytes());
        bytes[end - value.len()..end].copy_from_slice(value);
    });
    true
}

fn size(parts: &[Part<'_>]) -> (usize, usize) {
    parts.iter().map(Part::size).fold((0, 0), |all, one| (all.0 + one.0, all.1 + one.1))
}

fn fit(parts: &[Part<'_>]) -> bool {
    let (count, bytes) = size(parts);
    count <= 1 || count <= MAX_ITEMS && HEAD_BYTES + 2 * count + bytes <= MAX_BYTES
}

/// Makes a leaf of parts that fit into one.
fn pack(parts: &[Part<'_>], sum: u64) -> Packed {
    let (count, bytes) = size(parts);
    let mut out = Vec::with_capacity(HEAD_BYTES + 2 * count + bytes);
    out.extend(sum.to_le_bytes());
    out.push(count as u8);
    let mut offset = 0;
    for part in parts {
        let (items, bytes) = part.size();
        if items > 0 && offset > 0 {
            out.extend((offset as u16).to_le_bytes());
        }
        if let (Part::Items(leaf, at), 2..) = (part, items) {
            let (end, shift) =
                (out.len(), (offset as u16).wrapping_sub(leaf.start(at.start) as u16));
            out.extend_from_slice(&leaf.0[HEAD_BYTES + 2 * at.start..][..2 * (items - 1)]);
            for start in out[end..].as_chunks_mut().0 {
                *start = u16::from_le_bytes(*start).wrapping_add(shift).to_le_bytes();
            }
        }
        offset += bytes;
    }
    for part in parts {
        match part {
            Part::Items(leaf, at) => {
                out.extend_from_slice(&leaf.items()[leaf.start(at.start)..leaf.start(at.end)]);
            }
            Part::New(field, value) => {
                out.push(field.len().min(LONG_FIELD.into()) as u8);
                if field.len() >= LONG_FIELD.into() {
                    out.extend((field.len() as u32).to_le_bytes());
                }
                out.extend_from_slice(field);
                out.extend_from_slice(value);
            }
        }
    }
    ThinArc::from_header_and_slice((), &out)
}
