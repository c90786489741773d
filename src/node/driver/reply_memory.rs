//! The account of the memory for replies, from the work that builds them until the socket has taken them.
//!
//! The account has what the data leaves of `MaxMemory`, and at least a reserve, so that a full node can be read.
//! Three things *hold* a part of it:
//!
//! - replies that clients haven't read, also the [long answers](super::long_answers) that aren't encoded yet;
//! - the replies and the copied pages of executed writes, until their entries are applied;
//! - the running job, with all of its allowance.
//!
//! Work gets an [`Allowance`] before it begins, and reserves from that before it allocates. Neither a job nor the
//! event loop gets all that is free, so that the other can go on.
//!
//! Replies that others haven't read never make a request fail for good. A job may always *work* with as much as on a
//! full node without any replies. If it needs more, or if its own reply finds no room, the request is refused as busy.

use super::{ClientId, Driver};

/// The reserve is this part of `MaxMemory`, and at least so many bytes.
const RESERVE_DIVISOR: u64 = 16;
const LEAST_RESERVE_BYTES: u64 = 24 << 20;

/// The part of the account that a job leaves to the event loop, and the event loop to the next job.
const LEFT_DIVISOR: usize = 4;

/// Short requests are served even if long replies hold the whole account.
const LEAST_ALLOWANCE_BYTES: usize = 32 << 10;

/// The account is crowded if earlier replies hold more than this part of it.
const CROWDED_DIVISOR: usize = 16;

/// No job of writes begins while earlier writes hold more than this part of the account.
const UNCOMMITTED_DIVISOR: usize = 8;

/// The memory that a piece of work may take.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Allowance {
    pub(crate) bytes: usize,
    /// The part of it that is free in the account, and so may stay with the reply.
    free_bytes: usize,
    /// Whether a request that doesn't fit may get more later, so that it mustn't be refused for good.
    pub(crate) may_grow: bool,
}

impl Allowance {
    /// Whether a reply of this size must wait until earlier ones are read.
    pub(crate) const fn is_too_crowded_for(self, reply_bytes: usize) -> bool {
        self.free_bytes < self.bytes && self.free_bytes < reply_bytes
    }

    /// What is left once earlier requests of the job hold so much.
    pub(crate) const fn without(self, held_bytes: usize) -> Allowance {
        Allowance { bytes: self.bytes - held_bytes, ..self }
    }
}

/// The part of this memory that a job may take.
const fn part_for_job(bytes: usize) -> usize {
    bytes - bytes / LEFT_DIVISOR
}

impl Driver {
    /// What replies may take even if the data needs all memory.
    pub(super) fn reserve_for_replies(&self) -> u64 {
        let part = self.max_memory().unwrap_or(0) / RESERVE_DIVISOR;
        part.max(LEAST_RESERVE_BYTES)
    }

    /// The size of the account.
    fn memory_for_replies(&self) -> usize {
        let Some(limit) = self.max_memory() else { return usize::MAX };
        let bytes = limit.saturating_sub(self.needed_memory()).max(self.reserve_for_replies());
        usize::try_from(bytes).unwrap_or(usize::MAX)
    }

    /// What is held of the account, without the allowance of the running job.
    pub(super) fn held_by_replies(&self) -> usize {
        self.clients.held_bytes() + self.long_answers.held_bytes() + self.held_by_uncommitted()
    }

    fn held_by_uncommitted(&self) -> usize {
        self.execution.uncommitted_bytes(self.state().applied())
    }

    /// Whether the next writes should wait for the memory that the commit of earlier ones will free.
    pub(super) fn awaits_memory_of_uncommitted(&self) -> bool {
        self.held_by_uncommitted() > self.memory_for_replies() / UNCOMMITTED_DIVISOR
    }

    pub(super) fn allowance_for_job(&self) -> Allowance {
        let total = self.memory_for_replies();
        let held = self.held_by_replies();
        let free_bytes = part_for_job(total.saturating_sub(held)).max(LEAST_ALLOWANCE_BYTES);
        let bytes = free_bytes.max(part_for_job(self.reserve_for_replies() as usize));
        let is_crowded = held > total / CROWDED_DIVISOR;
        Allowance { bytes, free_bytes, may_grow: is_crowded && bytes < part_for_job(total) }
    }

    /// What the answer to a read of this client may take, if the event loop makes it.
    pub(super) fn allowance_on_event_loop(&self, client: ClientId) -> Allowance {
        let total = self.memory_for_replies();
        let for_jobs = self.execution.job_bytes().max(total / LEFT_DIVISOR);
        let free = total.saturating_sub(self.held_by_replies()).saturating_sub(for_jobs);
        let least = LEAST_ALLOWANCE_BYTES.saturating_sub(self.clients.unsent_bytes(client));
        let bytes = free.max(least);
        // A job may have more.
        Allowance { bytes, free_bytes: bytes, may_grow: true }
    }
}
