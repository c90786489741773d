//! The results of a run of applied entries.
//!
//! A state machine applies a whole run before the driver looks at any result. Each side then stays
//! in one tight loop, and the responses share one buffer.

use std::ops::Range;

use bytes::BytesMut;
use raft_model::LogId;
use raft_state::machine::apply::ApplyResult;

/// A run of entries or queries ends once its responses have this size.
pub(crate) const MAX_RESPONSE_BYTES: usize = 4 << 20;

/// A response buffer that grew beyond this size isn't reused.
const MAX_REUSED_BYTES: usize = 256 << 10;

/// The results of consecutive entries.
#[derive(Debug, Default)]
pub struct AppliedRun {
    pub(crate) entries: Vec<AppliedEntry>,
    /// The results of the entries that have no response.
    pub(crate) other_results: Vec<ApplyResult>,
    /// The state machine appends an entry's response here, and then calls [`AppliedRun::push`].
    pub responses: BytesMut,
    /// The total cost of the entries, in units of state machine work.
    pub(crate) steps: usize,
}

#[derive(Debug)]
pub(crate) struct AppliedEntry {
    /// If the entry has a response, the entry that produced it: for a retry, the first attempt.
    pub(crate) executed_by: Option<LogId>,
    pub(crate) steps: usize,
    /// A range of [`AppliedRun::responses`].
    pub(crate) response: Range<usize>,
}

impl AppliedRun {
    /// Records the next entry, and returns whether the run may continue. A checkpoint ends the run,
    /// because a snapshot needs the state as of that entry.
    #[inline(always)]
    #[must_use]
    pub fn push(&mut self, result: &ApplyResult, steps: usize) -> bool {
        let start = self.entries.last().map_or(0, |previous| previous.response.end);
        let executed_by = if let ApplyResult::Answered { id } = result {
            Some(LogId::new(id.term, id.index))
        } else {
            self.other_results.push(*result);
            None
        };
        self.entries.push(AppliedEntry {
            executed_by,
            steps,
            response: start..self.responses.len(),
        });
        self.steps += steps;
        !matches!(result, ApplyResult::Point { .. }) && self.responses.len() < MAX_RESPONSE_BYTES
    }

    pub(crate) fn clear(&mut self) {
        self.entries.clear();
        self.other_results.clear();
        self.responses.clear();
        self.steps = 0;
        if self.responses.capacity() > MAX_REUSED_BYTES {
            self.responses = BytesMut::new();
        }
    }
}
