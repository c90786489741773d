//! The sparse encoding: a sequence of *runs* of registers with the same rank.
//!
//! | Bits | Rank | Registers |
//! |---|---|---|
//! | `00nnnnnn` | 0 | n + 1, up to 64 |
//! | `01nnnnnn nnnnnnnn` | 0 | n + 1, up to 16,384 |
//! | `1rrrrrnn` | r + 1, up to 32 | n + 1, up to 4 |
//!
//! The same registers can be cut into runs in several ways. [`raise`] splits and joins runs where
//! Redis does, so the same commands give the same bytes.

use std::ops::Range;

use super::hash::REGISTERS;

const LONG_ZEROS_TAG: u8 = 0b0100_0000;
const RANKED_TAG: u8 = 0b1000_0000;

const MAX_SHORT_ZEROS: usize = 64;
const MAX_RANKED_LENGTH: u8 = 4;
const MAX_SPARSE_RANK: u8 = 32;

/// How often Redis tries to join two runs after a change.
const JOIN_ATTEMPTS: usize = 5;

/// The runs don't cover exactly all registers.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Corrupt;

/// The result of [`raise`].
pub(super) enum Raised {
    Changed,
    Unchanged,
    /// The rank is too high, or the body would get too long. Nothing has changed.
    NeedsDense,
}

#[derive(Clone, Copy)]
struct Run {
    rank: u8,
    length: usize,
}

impl Run {
    /// The run at this offset, and the offset of the next. `None` if no whole run is left.
    fn decode(body: &[u8], offset: usize) -> Option<(Run, usize)> {
        let first = *body.get(offset)?;
        if first >= RANKED_TAG {
            let rank = (first - RANKED_TAG) / MAX_RANKED_LENGTH + 1;
            let length = usize::from(first % MAX_RANKED_LENGTH) + 1;
            Some((Run { rank, length }, offset + 1))
        } else if first >= LONG_ZEROS_TAG {
            let stored = u16::from_be_bytes([first - LONG_ZEROS_TAG, *body.get(offset + 1)?]);
            Some((Run { rank: 0, length: usize::from(stored) + 1 }, offset + 2))
        } else {
            Some((Run { rank: 0, length: usize::from(first) + 1 }, offset + 1))
        }
    }

    /// Appends the run, unless it is empty.
    fn encode(self, out: &mut Vec<u8>) {
        let Some(stored) = self.length.checked_sub(1) else { return };
        let [high, low] = (stored as u16).to_be_bytes();
        if self.rank > 0 {
            out.push(RANKED_TAG + (self.rank - 1) * MAX_RANKED_LENGTH + low);
        } else if self.length > MAX_SHORT_ZEROS {
            out.extend([LONG_ZEROS_TAG + high, low]);
        } else {
            out.push(low);
        }
    }

    /// One run for both, if their rank is the same and not 0, and a run can be that long.
    fn joined(self, next: Run) -> Option<Run> {
        let length = self.length + next.length;
        let fits = length <= usize::from(MAX_RANKED_LENGTH);
        (self.rank > 0 && self.rank == next.rank && fits).then_some(Run { length, ..self })
    }
}

/// Encodes these runs, without the empty ones.
fn encode(runs: &[Run]) -> Vec<u8> {
    let mut bytes = Vec::new();
    runs.iter().for_each(|run| run.encode(&mut bytes));
    bytes
}

/// The body in which all registers are 0.
pub(super) fn empty() -> Vec<u8> {
    encode(&[Run { rank: 0, length: REGISTERS }])
}

/// Calls `visit` with the indexes and the rank of each run. It gets only valid indexes, even if the
/// body is corrupt.
pub(super) fn for_each_run(
    body: &[u8],
    mut visit: impl FnMut(Range<usize>, u8),
) -> Result<(), Corrupt> {
    let mut offset = 0;
    let mut start = 0;
    while offset < body.len() {
        let (run, next_offset) = Run::decode(body, offset).ok_or(Corrupt)?;
        let end = start + run.length;
        if end > REGISTERS {
            return Err(Corrupt);
        }
        visit(start..end, run.rank);
        start = end;
        offset = next_offset;
    }
    if start == REGISTERS { Ok(()) } else { Err(Corrupt) }
}

/// Raises a register to `rank`, unless the body would grow beyond `max_bytes`. Like Redis, it
/// doesn't notice damage after that register.
pub(super) fn raise(
    body: &mut Vec<u8>,
    index: usize,
    rank: u8,
    max_bytes: usize,
) -> Result<Raised, Corrupt> {
    if rank > MAX_SPARSE_RANK {
        return Ok(Raised::NeedsDense);
    }
    let mut previous_offset = 0;
    let mut offset = 0;
    // The number of registers between the start of the run at `offset` and the wanted one.
    let mut before = index;
    let (run, old_bytes) = loop {
        let (run, next_offset) = Run::decode(body, offset).ok_or(Corrupt)?;
        if before < run.length {
            break (run, offset..next_offset);
        }
        before -= run.length;
        previous_offset = offset;
        offset = next_offset;
    };
    if run.rank >= rank {
        return Ok(Raised::Unchanged);
    }

    let replacement = encode(&[
        Run { length: before, ..run },
        Run { length: 1, rank },
        Run { length: run.length - before - 1, ..run },
    ]);
    // Redis checks the length before it joins runs, and only if the body grows.
    let growth = replacement.len().saturating_sub(old_bytes.len());
    if growth > 0 && body.len() + growth > max_bytes {
        return Ok(Raised::NeedsDense);
    }
    body.splice(old_bytes, replacement);
    join_runs(body, previous_offset);
    Ok(Raised::Changed)
}

/// Joins neighbours among the first few runs from `offset` on.
fn join_runs(body: &mut Vec<u8>, mut offset: usize) {
    for _ in 0..JOIN_ATTEMPTS {
        let Some((run, next_offset)) = Run::decode(body, offset) else { return };
        let Some((next, end)) = Run::decode(body, next_offset) else { return };
        if let Some(joined) = run.joined(next) {
            // The offset stays, since the joined run may take the following one, too.
            body.splice(offset..end, encode(&[joined]));
        } else {
            offset = next_offset;
        }
    }
}
