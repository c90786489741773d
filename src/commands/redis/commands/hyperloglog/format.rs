//! The format in which Redis stores a HyperLogLog (a *sketch*) in a string.
//!
//! | Bytes | Content |
//! |---|---|
//! | 0 to 3 | `HYLL` |
//! | 4 | the encoding of the body: 0 for dense, 1 for sparse |
//! | 5 to 7 | unused |
//! | 8 to 15 | the cached count, little-endian. Its highest bit is set if it is stale. |
//! | from 16 | the *body*, with the registers |

use std::borrow::Cow;
use std::ops::Range;

use super::dense;
use super::estimator::{EMPTY_HISTOGRAM, estimate_cardinality};
use super::hash::REGISTER_COUNT;
use super::sparse::{self, CorruptSketchError, UpdateOutcome};

const MAGIC: &[u8] = b"HYLL";
const HEADER_BYTES: usize = 16;

const ENCODING_OFFSET: usize = 4;
const DENSE_ENCODING: u8 = 0;
const SPARSE_ENCODING: u8 = 1;

/// Marks the cached count as stale. The flag is in the last byte of the header.
const STALE_FLAG: u8 = 0x80;

/// The length of a dense sketch, including its header.
pub(super) const DENSE_BYTES: usize = HEADER_BYTES + dense::BODY_BYTES;

/// A sparse sketch that would grow beyond this size is converted to dense. This is Redis' default
/// `hll-sparse-max-bytes`.
const MAX_SPARSE_BYTES: usize = 3000;

/// A sketch with a valid header. A sparse body may still be corrupt.
pub(super) struct Sketch<'a> {
    header: [u8; HEADER_BYTES],
    body: Cow<'a, [u8]>,
}

impl<'a> Sketch<'a> {
    pub(super) fn empty() -> Sketch<'a> {
        let mut header = [0; HEADER_BYTES];
        header[..MAGIC.len()].copy_from_slice(MAGIC);
        header[ENCODING_OFFSET] = SPARSE_ENCODING;
        Sketch { header, body: sparse::empty_body().into() }
    }

    /// Returns `None` if `value` is not a HyperLogLog.
    pub(super) fn parse(value: &'a [u8]) -> Option<Sketch<'a>> {
        let (header, body) = value.split_first_chunk::<HEADER_BYTES>()?;
        let is_valid_encoding = match header[ENCODING_OFFSET] {
            DENSE_ENCODING => value.len() == DENSE_BYTES,
            SPARSE_ENCODING => true,
            _ => false,
        };
        let is_valid = header.starts_with(MAGIC) && is_valid_encoding;
        is_valid.then_some(Sketch { header: *header, body: body.into() })
    }

    /// Encodes the sketch for storing after an update, and marks its cached count as stale.
    pub(super) fn into_bytes(mut self) -> Vec<u8> {
        self.header[HEADER_BYTES - 1] |= STALE_FLAG;
        [&self.header[..], &self.body].concat()
    }

    pub(super) const fn is_dense(&self) -> bool {
        self.header[ENCODING_OFFSET] == DENSE_ENCODING
    }

    pub(super) fn body_len(&self) -> usize {
        self.body.len()
    }

    /// Returns the count cached in the parsed header, or `None` if it is stale.
    pub(super) fn cached_count(&self) -> Option<i64> {
        let count = i64::from_le_bytes(*self.header.last_chunk()?);
        // The stale flag is the sign bit.
        (count >= 0).then_some(count)
    }

    /// Estimates the cardinality from the registers.
    pub(super) fn count(&self) -> Result<i64, CorruptSketchError> {
        let mut histogram = EMPTY_HISTOGRAM;
        self.for_each_run(|indexes, rank| histogram[usize::from(rank)] += indexes.len() as u32)?;
        Ok(estimate_cardinality(&histogram))
    }

    /// Raises the register at `index` to `rank` if it is lower, and returns whether it changed.
    pub(super) fn update_register(
        &mut self,
        index: usize,
        rank: u8,
    ) -> Result<bool, CorruptSketchError> {
        if !self.is_dense() {
            match sparse::update_register(
                self.body.to_mut(),
                index,
                rank,
                MAX_SPARSE_BYTES - HEADER_BYTES,
            )? {
                UpdateOutcome::Changed => return Ok(true),
                UpdateOutcome::Unchanged => return Ok(false),
                UpdateOutcome::NeedsDense => self.make_dense()?,
            }
        }
        Ok(dense::update_register(self.body.to_mut(), index, rank))
    }

    pub(super) fn make_dense(&mut self) -> Result<(), CorruptSketchError> {
        if self.is_dense() {
            return Ok(());
        }
        let mut body = vec![0; dense::BODY_BYTES];
        self.for_each_nonzero_register(|index, rank| {
            dense::update_register(&mut body, index, rank);
        })?;
        self.body = body.into();
        self.header[ENCODING_OFFSET] = DENSE_ENCODING;
        Ok(())
    }

    /// Calls `visit` with the index and rank of each nonzero register.
    fn for_each_nonzero_register(
        &self,
        mut visit: impl FnMut(usize, u8),
    ) -> Result<(), CorruptSketchError> {
        self.for_each_run(|indexes, rank| {
            if rank > 0 {
                indexes.for_each(|index| visit(index, rank));
            }
        })
    }

    /// Calls `visit` with the index range and rank of each run of equal registers. In a dense
    /// sketch, every register is its own run.
    fn for_each_run(
        &self,
        mut visit: impl FnMut(Range<usize>, u8),
    ) -> Result<(), CorruptSketchError> {
        if !self.is_dense() {
            return sparse::for_each_run(&self.body, visit);
        }
        dense::ranks(&self.body)
            .enumerate()
            .for_each(|(index, rank)| visit(index..index + 1, rank));
        Ok(())
    }
}

/// The union of several sketches.
pub(super) struct SketchUnion {
    /// For each register, its highest rank in any of the sketches.
    pub(super) ranks: Vec<u8>,
    pub(super) has_dense_source: bool,
}

impl SketchUnion {
    pub(super) fn empty() -> SketchUnion {
        SketchUnion { ranks: vec![0; REGISTER_COUNT], has_dense_source: false }
    }

    pub(super) fn merge(&mut self, sketch: &Sketch<'_>) -> Result<(), CorruptSketchError> {
        self.has_dense_source |= sketch.is_dense();
        sketch.for_each_nonzero_register(|index, rank| {
            self.ranks[index] = self.ranks[index].max(rank)
        })
    }

    pub(super) fn count(&self) -> i64 {
        let mut histogram = EMPTY_HISTOGRAM;
        self.ranks.iter().for_each(|rank| histogram[usize::from(*rank)] += 1);
        estimate_cardinality(&histogram)
    }
}

/// Returns the registers of a HyperLogLog, one byte each, or `None` if `value` is not a valid
/// HyperLogLog. Unlike the stored string, the result doesn't depend on the encoding or the cached
/// count.
pub fn hyperloglog_registers(value: &[u8]) -> Option<Vec<u8>> {
    let sketch = Sketch::parse(value)?;
    let mut union = SketchUnion::empty();
    union.merge(&sketch).ok()?;
    Some(union.ranks)
}
