//! The memory budget for replies, from when they are built until they are written to the socket.
//!
//! The budget is `max(MaxMemory - estimated memory, reserve)`, so that a full node can still serve
//! reads. Three things *hold* a part of it:
//!
//! - replies that clients haven't read, including large responses that aren't encoded yet;
//! - the replies and the copied pages of executed writes, until their entries are applied;
//! - the running executor job, with its entire allowance.
//!
//! Work gets an *allowance*, a [`MemoryBudget`], before it starts, and reserves from it before
//! allocating. Neither a job nor the event loop gets all the free memory, so that both can make
//! progress.
//!
//! Other clients' unread replies never make a request fail permanently. A job always gets at least
//! the *working* memory that it would have on a full node without pending replies. If it needs
//! more, or if its own reply doesn't fit, the request is rejected as busy.

use super::CapacityTracker;
use crate::driver::clients::Clients;
use crate::driver::consensus::{ClientId, RaftHandle};
use crate::driver::execution::JobScheduler;
use crate::driver::replica::Replica;
use crate::driver::service::MemoryBudget;

/// The reserve is `max(MaxMemory / RESERVE_DIVISOR, MIN_RESERVE_BYTES)`.
const RESERVE_DIVISOR: u64 = 16;
const MIN_RESERVE_BYTES: u64 = 24 << 20;

/// A job leaves `1 / HEADROOM_DIVISOR` of the budget to the event loop, and the event loop leaves
/// as much to the next job.
const HEADROOM_DIVISOR: usize = 4;

/// Lets small requests be served even if large replies hold the whole budget.
const MIN_ALLOWANCE_BYTES: usize = MemoryBudget::FOR_SMALL_READ.bytes;

/// The budget is congested if earlier replies hold more than `total / CONGESTION_DIVISOR`.
const CONGESTION_DIVISOR: usize = 16;

/// No write job starts while uncommitted writes hold more than `total / UNCOMMITTED_DIVISOR`.
const UNCOMMITTED_DIVISOR: usize = 8;

/// The state of the reply budget at one point in time, in bytes.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ReplyBudget {
    total: usize,
    /// The minimum of `total`, which is available even on a full node.
    reserve: usize,
    /// The memory in use, excluding the running job's allowance.
    held_bytes: usize,
    /// The running job's allowance.
    job_bytes: usize,
}

/// The share of `bytes` that a job may use.
const fn job_share(bytes: usize) -> usize {
    bytes - bytes / HEADROOM_DIVISOR
}

/// The memory that replies may use even if the data fills the limit.
pub(crate) fn reply_reserve_bytes(consensus: &RaftHandle) -> u64 {
    let share = consensus.limits().max_memory.unwrap_or(0) / RESERVE_DIVISOR;
    share.max(MIN_RESERVE_BYTES)
}

/// The part of the budget that is in use, excluding the running job's allowance.
pub(crate) fn held_reply_bytes(
    clients: &Clients,
    replica: &Replica,
    execution: &JobScheduler,
) -> usize {
    clients.held_bytes() + execution.retained_bytes(replica.common_state().applied())
}

impl CapacityTracker {
    pub(crate) fn reply_budget(
        &self,
        consensus: &RaftHandle,
        clients: &Clients,
        replica: &Replica,
        execution: &JobScheduler,
    ) -> ReplyBudget {
        ReplyBudget {
            total: self.memory_for_replies(consensus, replica),
            reserve: reply_reserve_bytes(consensus) as usize,
            held_bytes: held_reply_bytes(clients, replica, execution),
            job_bytes: execution.job_bytes(),
        }
    }

    /// The total size of the budget.
    fn memory_for_replies(&self, consensus: &RaftHandle, replica: &Replica) -> usize {
        let Some(limit) = consensus.limits().max_memory else { return usize::MAX };
        let bytes = limit
            .saturating_sub(self.estimated_memory(consensus, replica))
            .max(reply_reserve_bytes(consensus));
        usize::try_from(bytes).unwrap_or(usize::MAX)
    }
}

impl ReplyBudget {
    /// Whether new writes should wait until earlier writes commit and free their memory.
    pub(super) const fn should_wait_for_commit(&self, uncommitted_bytes: usize) -> bool {
        uncommitted_bytes > self.total / UNCOMMITTED_DIVISOR
    }

    /// The allowance for the next executor job. `bytes` is its working memory, and `free_bytes` is
    /// the part of it that its reply may retain.
    pub(super) fn allowance_for_job(&self) -> MemoryBudget {
        let ReplyBudget { total, reserve, held_bytes, .. } = *self;
        let free_bytes = job_share(total.saturating_sub(held_bytes)).max(MIN_ALLOWANCE_BYTES);
        let bytes = free_bytes.max(job_share(reserve));
        let is_congested = held_bytes > total / CONGESTION_DIVISOR;
        MemoryBudget { bytes, free_bytes, can_grow: is_congested && bytes < job_share(total) }
    }

    /// The allowance for a read by `client` that is served on the event loop.
    pub(crate) fn allowance_on_event_loop(
        &self,
        clients: &Clients,
        client: ClientId,
    ) -> MemoryBudget {
        let ReplyBudget { total, held_bytes, job_bytes, .. } = *self;
        let job_reserve = job_bytes.max(total / HEADROOM_DIVISOR);
        let free = total.saturating_sub(held_bytes).saturating_sub(job_reserve);
        let min_bytes = MIN_ALLOWANCE_BYTES.saturating_sub(clients.unsent_bytes(client));
        let bytes = free.max(min_bytes);
        // An executor job may get a larger allowance.
        MemoryBudget { bytes, free_bytes: bytes, can_grow: true }
    }
}
