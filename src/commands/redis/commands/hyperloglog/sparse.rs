//! The sparse HyperLogLog encoding. The *body* of the value, after its header, is a sequence of
//! *runs* of registers with the same rank.
//!
//! | Bits | Rank | Registers |
//! |---|---|---|
//! | `00nnnnnn` | 0 | n + 1, up to 64 |
//! | `01nnnnnn nnnnnnnn` | 0 | n + 1, up to 16,384 |
//! | `1rrrrrnn` | r + 1, up to 32 | n + 1, up to 4 |
//!
//! The same registers can be divided into runs in several ways. [`update_register`] splits and
//! merges runs exactly as Redis does, so the same commands produce the same bytes.

use std::ops::Range;

use super::hash::REGISTER_COUNT;

const LONG_ZERO_RUN_TAG: u8 = 0b0100_0000;
const VALUE_RUN_TAG: u8 = 0b1000_0000;

const MAX_SHORT_ZERO_RUN_LEN: usize = 64;
const MAX_VALUE_RUN_LEN: u8 = 4;
const MAX_SPARSE_RANK: u8 = 32;

/// The number of times that Redis tries to merge adjacent runs after an update.
const MERGE_ATTEMPTS: usize = 5;

/// The runs of a sparse sketch don't add up to exactly the number of registers.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct CorruptSketchError;

/// The result of [`update_register`].
pub(super) enum UpdateOutcome {
    Changed,
    Unchanged,
    /// The rank is too high for the sparse encoding, or the body would grow too large. The body is
    /// unchanged.
    NeedsDense,
}

#[derive(Clone, Copy)]
struct RegisterRun {
    rank: u8,
    length: usize,
}

impl RegisterRun {
    /// Returns the run at `offset` and the offset of the next run, or `None` if no complete run
    /// remains.
    fn decode(body: &[u8], offset: usize) -> Option<(RegisterRun, usize)> {
        let first_byte = *body.get(offset)?;
        if first_byte >= VALUE_RUN_TAG {
            let rank = (first_byte - VALUE_RUN_TAG) / MAX_VALUE_RUN_LEN + 1;
            let length = usize::from(first_byte % MAX_VALUE_RUN_LEN) + 1;
            Some((RegisterRun { rank, length }, offset + 1))
        } else if first_byte >= LONG_ZERO_RUN_TAG {
            let encoded_length =
                u16::from_be_bytes([first_byte - LONG_ZERO_RUN_TAG, *body.get(offset + 1)?]);
            Some((RegisterRun { rank: 0, length: usize::from(encoded_length) + 1 }, offset + 2))
        } else {
            Some((RegisterRun { rank: 0, length: usize::from(first_byte) + 1 }, offset + 1))
        }
    }

    /// Appends the run, unless it is empty.
    fn encode(self, out: &mut Vec<u8>) {
        let Some(encoded_length) = self.length.checked_sub(1) else { return };
        let [high, low] = (encoded_length as u16).to_be_bytes();
        if self.rank > 0 {
            out.push(VALUE_RUN_TAG + (self.rank - 1) * MAX_VALUE_RUN_LEN + low);
        } else if self.length > MAX_SHORT_ZERO_RUN_LEN {
            out.extend([LONG_ZERO_RUN_TAG + high, low]);
        } else {
            out.push(low);
        }
    }

    /// Merges two runs if they have the same nonzero rank and their combined length fits in one
    /// run.
    fn try_merge(self, next: RegisterRun) -> Option<RegisterRun> {
        let length = self.length + next.length;
        let fits = length <= usize::from(MAX_VALUE_RUN_LEN);
        (self.rank > 0 && self.rank == next.rank && fits).then_some(RegisterRun { length, ..self })
    }
}

/// Encodes `runs`, skipping empty runs.
fn encode_runs(runs: &[RegisterRun]) -> Vec<u8> {
    let mut bytes = Vec::new();
    runs.iter().for_each(|run| run.encode(&mut bytes));
    bytes
}

/// Returns a body in which all registers are 0.
pub(super) fn empty_body() -> Vec<u8> {
    encode_runs(&[RegisterRun { rank: 0, length: REGISTER_COUNT }])
}

/// Calls `visit` with the index range and rank of each run. The indexes are always in bounds, even
/// if the body is corrupt.
pub(super) fn for_each_run(
    body: &[u8],
    mut visit: impl FnMut(Range<usize>, u8),
) -> Result<(), CorruptSketchError> {
    let mut offset = 0;
    let mut start = 0;
    while offset < body.len() {
        let (run, next_offset) = RegisterRun::decode(body, offset).ok_or(CorruptSketchError)?;
        let end = start + run.length;
        if end > REGISTER_COUNT {
            return Err(CorruptSketchError);
        }
        visit(start..end, run.rank);
        start = end;
        offset = next_offset;
    }
    if start == REGISTER_COUNT { Ok(()) } else { Err(CorruptSketchError) }
}

/// Raises the register at `index` to `rank`, unless the body would grow beyond `max_bytes`. As in
/// Redis, corruption after that register is not detected.
pub(super) fn update_register(
    body: &mut Vec<u8>,
    index: usize,
    rank: u8,
    max_bytes: usize,
) -> Result<UpdateOutcome, CorruptSketchError> {
    if rank > MAX_SPARSE_RANK {
        return Ok(UpdateOutcome::NeedsDense);
    }
    let mut previous_offset = 0;
    let mut offset = 0;
    // The target register's index relative to the start of the run at `offset`.
    let mut index_in_run = index;
    let (run, old_range) = loop {
        let (run, next_offset) = RegisterRun::decode(body, offset).ok_or(CorruptSketchError)?;
        if index_in_run < run.length {
            break (run, offset..next_offset);
        }
        index_in_run -= run.length;
        previous_offset = offset;
        offset = next_offset;
    };
    if run.rank >= rank {
        return Ok(UpdateOutcome::Unchanged);
    }

    let replacement = encode_runs(&[
        RegisterRun { length: index_in_run, ..run },
        RegisterRun { length: 1, rank },
        RegisterRun { length: run.length - index_in_run - 1, ..run },
    ]);
    // Redis checks the length before merging runs, and only if the body grows.
    let growth = replacement.len().saturating_sub(old_range.len());
    if growth > 0 && body.len() + growth > max_bytes {
        return Ok(UpdateOutcome::NeedsDense);
    }
    body.splice(old_range, replacement);
    merge_runs(body, previous_offset);
    Ok(UpdateOutcome::Changed)
}

/// Merges adjacent runs among the first few that start at `offset`.
fn merge_runs(body: &mut Vec<u8>, mut offset: usize) {
    for _ in 0..MERGE_ATTEMPTS {
        let Some((run, next_offset)) = RegisterRun::decode(body, offset) else { return };
        let Some((next, end)) = RegisterRun::decode(body, next_offset) else { return };
        if let Some(merged_run) = run.try_merge(next) {
            // Don't advance, since the merged run may also absorb the following run.
            body.splice(offset..end, encode_runs(&[merged_run]));
        } else {
            offset = next_offset;
        }
    }
}
