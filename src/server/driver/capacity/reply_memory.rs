//! The account of the memory for replies, from the work that builds them until the socket has taken them.
//!
//! The account has what the data leaves of `MaxMemory`, and at least a reserve, so that a full node can be read.
//! Three things *hold* a part of it:
//!
//! - replies that clients haven't read, also the long answers that aren't encoded yet;
//! - the replies and the copied pages of executed writes, until their entries are applied;
//! - the running job, with all of its allowance.
//!
//! Work gets an [`MemoryBudget`] before it begins, and reserves from that before it allocates. Neither a job nor the
//! event loop gets all that is free, so that the other can go on.
//!
//! Replies that others haven't read never make a request fail for good. A job may always *work* with as much as on a
//! full node without any replies. If it needs more, or if its own reply finds no room, the request is refused as busy.

use super::CapacityTracker;
use crate::driver::clients::Clients;
use crate::driver::consensus::{ClientId, RaftHandle};
use crate::driver::execution::JobScheduler;
use crate::driver::replica::Replica;
use crate::driver::service::MemoryBudget;

/// The reserve is this part of `MaxMemory`, and at least so many bytes.
const RESERVE_DIVISOR: u64 = 16;
const MIN_RESERVE_BYTES: u64 = 24 << 20;

/// The part of the account that a job leaves to the event loop, and the event loop to the next job.
const HEADROOM_DIVISOR: usize = 4;

/// Short requests are served even if long replies hold the whole account.
const MIN_ALLOWANCE_BYTES: usize = 32 << 10;

/// The account is crowded if earlier replies hold more than this part of it.
const CONGESTION_DIVISOR: usize = 16;

/// No job of writes begins while earlier writes hold more than this part of the account.
const UNCOMMITTED_DIVISOR: usize = 8;

/// The account at one moment.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ReplyBudget {
    total: usize,
    reserve: usize,
    /// What is held, without the allowance of the running job.
    held: usize,
    job_bytes: usize,
}

/// The part of this memory that a job may take.
const fn job_share(bytes: usize) -> usize {
    bytes - bytes / HEADROOM_DIVISOR
}

/// What replies may take even if the data needs all memory.
pub(crate) fn reply_reserve_bytes(consensus: &RaftHandle) -> u64 {
    let share = consensus.limits().max_memory.unwrap_or(0) / RESERVE_DIVISOR;
    share.max(MIN_RESERVE_BYTES)
}

/// What is held of the account, without the allowance of the running job.
pub(crate) fn held_reply_bytes(
    clients: &Clients,
    replica: &Replica,
    execution: &JobScheduler,
) -> usize {
    clients.held_bytes() + execution.retained_bytes(replica.state().applied())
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
            held: held_reply_bytes(clients, replica, execution),
            job_bytes: execution.job_bytes(),
        }
    }

    /// The size of the account.
    fn memory_for_replies(&self, consensus: &RaftHandle, replica: &Replica) -> usize {
        let Some(limit) = consensus.limits().max_memory else { return usize::MAX };
        let bytes = limit
            .saturating_sub(self.estimated_memory(consensus, replica))
            .max(reply_reserve_bytes(consensus));
        usize::try_from(bytes).unwrap_or(usize::MAX)
    }
}

impl ReplyBudget {
    /// Whether the next writes should wait for the memory that the commit of earlier ones will free.
    pub(super) const fn should_wait_for_commit(&self, uncommitted_bytes: usize) -> bool {
        uncommitted_bytes > self.total / UNCOMMITTED_DIVISOR
    }

    pub(super) fn allowance_for_job(&self) -> MemoryBudget {
        let ReplyBudget { total, reserve, held, .. } = *self;
        let free_bytes = job_share(total.saturating_sub(held)).max(MIN_ALLOWANCE_BYTES);
        let bytes = free_bytes.max(job_share(reserve));
        let is_congested = held > total / CONGESTION_DIVISOR;
        MemoryBudget { bytes, free_bytes, can_grow: is_congested && bytes < job_share(total) }
    }

    /// What the answer to a read of this client may take, if the event loop makes it.
    pub(crate) fn allowance_on_event_loop(
        &self,
        clients: &Clients,
        client: ClientId,
    ) -> MemoryBudget {
        let ReplyBudget { total, held, job_bytes, .. } = *self;
        let job_reserve = job_bytes.max(total / HEADROOM_DIVISOR);
        let free = total.saturating_sub(held).saturating_sub(job_reserve);
        let min_bytes = MIN_ALLOWANCE_BYTES.saturating_sub(clients.unsent_bytes(client));
        let bytes = free.max(min_bytes);
        // A job may have more.
        MemoryBudget { bytes, free_bytes: bytes, can_grow: true }
    }
}
