//! Charges work and reply bytes to the [`Budget`] of a batch of commands.

use bytes::Bytes;

use super::{Budget, Keyspace};
use crate::redis::error::{AbortError, Result};
use crate::redis::{Reply, glob};

/// Copying or hashing this many bytes costs one step.
const BYTES_PER_STEP: usize = 512;

/// This many glob comparisons cost one step.
const COMPARISONS_PER_STEP: usize = 32;

/// The cost of each value in a reply, in addition to its length.
const REPLY_OVERHEAD_BYTES: usize = 8;

const TOO_MANY_STEPS: AbortError = AbortError::BudgetExhausted("takes too many steps");

/// Work accounting and replies.
impl Keyspace<'_> {
    /// Charges work that isn't charged elsewhere. Every loop over elements calls this or
    /// [`Keyspace::bulk_reply`].
    pub(in crate::redis) fn charge_steps(&self, steps: usize) -> Result<()> {
        let budget = self.budget.get();
        let steps = budget.steps.checked_sub(steps).ok_or(TOO_MANY_STEPS)?;
        self.budget.set(Budget { steps, ..budget });
        Ok(())
    }

    /// Charges the work of visiting an element, or of processing `len` bytes.
    pub(in crate::redis) fn charge_visit(&self, len: usize) -> Result<()> {
        self.charge_steps(1 + len / BYTES_PER_STEP)
    }

    /// Copies stored bytes, and charges them as work and as part of a reply.
    pub(in crate::redis) fn copy_bytes(&self, bytes: &[u8]) -> Result<Bytes> {
        self.charge_value(bytes)?;
        self.reserve_value(bytes.len())?;
        Ok(Bytes::copy_from_slice(bytes))
    }

    /// Charges stored bytes as work and as part of a reply.
    pub(in crate::redis) fn charge_value(&self, bytes: &[u8]) -> Result<()> {
        self.charge_visit(bytes.len())?;
        self.charge_reply_bytes(bytes.len() + REPLY_OVERHEAD_BYTES)
    }

    /// Deducts `len` bytes from the reply budget.
    pub(in crate::redis) fn charge_reply_bytes(&self, len: usize) -> Result<()> {
        let budget = self.budget.get();
        let remaining = budget.reply_bytes.checked_sub(len);
        self.budget.set(Budget { reply_bytes: remaining.unwrap_or(0), ..budget });
        remaining.ok_or(AbortError::BudgetExhausted("reads or returns too many bytes"))?;
        Ok(())
    }

    /// A [copy](Keyspace::copy_bytes) of stored bytes, as a reply.
    pub(in crate::redis) fn bulk_reply(&self, bytes: &[u8]) -> Result {
        self.copy_bytes(bytes).map(Reply::Bulk)
    }

    pub(in crate::redis) fn bulk_or_null(&self, bytes: Option<&[u8]>) -> Result {
        bytes.map_or(Ok(Reply::Null), |bytes| self.bulk_reply(bytes))
    }

    /// Whether a text matches a glob pattern. The comparisons count as work.
    pub(in crate::redis) fn matches_glob(&self, pattern: &[u8], text: &[u8]) -> Result<bool> {
        let max_comparisons = self.budget.get().steps * COMPARISONS_PER_STEP;
        let mut remaining = max_comparisons;
        let is_match =
            glob::matches_with_budget(pattern, text, &mut remaining).ok_or(TOO_MANY_STEPS)?;
        let comparisons = max_comparisons - remaining;
        self.charge_steps(1 + comparisons / COMPARISONS_PER_STEP)?;
        Ok(is_match)
    }
}
