//! The account of the memory for replies, from the work that builds them until the socket has taken them.
//!
//! The account has what the data leaves of `MaxMemory`, and at least a reserve, so that a full node can be read.
//! Three things *hold* a part of it:
//!
//! - replies that clients haven't read, also the long answers that aren't encoded yet;
//! - the replies and the copied pages of executed writes, until their entries are applied;
//! - the running job, with all of its allowance.
//!
//! Work gets an [`Allowance`] before it begins, and reserves from that before it allocates. Neither a job nor the
//! event loop gets all that is free, so that the other can go on.
//!
//! Replies that others haven't read never make a request fail for good. A job may always *work* with as much as on a
//! full node without any replies. If it needs more, or if its own reply finds no room, the request is refused as busy.

use super::Capacity;
use crate::driver::clients::Clients;
use crate::driver::core::{ClientId, Core};
use crate::driver::execution::Execution;
use crate::driver::replica::Replica;
use crate::driver::service::Allowance;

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

/// The account at one moment.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ReplyAccount {
    total: usize,
    reserve: usize,
    /// What is held, without the allowance of the running job.
    held: usize,
    job_bytes: usize,
}

/// The part of this memory that a job may take.
const fn part_for_job(bytes: usize) -> usize {
    bytes - bytes / LEFT_DIVISOR
}

/// What replies may take even if the data needs all memory.
pub(crate) fn reserve_for_replies(core: &Core) -> u64 {
    let part = core.limits().max_memory.unwrap_or(0) / RESERVE_DIVISOR;
    part.max(LEAST_RESERVE_BYTES)
}

/// What is held of the account, without the allowance of the running job.
pub(crate) fn held_by_replies(
    clients: &Clients,
    replica: &Replica,
    execution: &Execution,
) -> usize {
    clients.held_bytes() + execution.held_bytes(replica.state().applied())
}

impl Capacity {
    pub(crate) fn reply_account(
        &self,
        core: &Core,
        clients: &Clients,
        replica: &Replica,
        execution: &Execution,
    ) -> ReplyAccount {
        ReplyAccount {
            total: self.memory_for_replies(core, replica),
            reserve: reserve_for_replies(core) as usize,
            held: held_by_replies(clients, replica, execution),
            job_bytes: execution.job_bytes(),
        }
    }

    /// The size of the account.
    fn memory_for_replies(&self, core: &Core, replica: &Replica) -> usize {
        let Some(limit) = core.limits().max_memory else { return usize::MAX };
        let bytes =
            limit.saturating_sub(self.needed_memory(core, replica)).max(reserve_for_replies(core));
        usize::try_from(bytes).unwrap_or(usize::MAX)
    }
}

impl ReplyAccount {
    /// Whether the next writes should wait for the memory that the commit of earlier ones will free.
    pub(super) const fn awaits_commit(&self, uncommitted_bytes: usize) -> bool {
        uncommitted_bytes > self.total / UNCOMMITTED_DIVISOR
    }

    pub(super) fn allowance_for_job(&self) -> Allowance {
        let ReplyAccount { total, reserve, held, .. } = *self;
        let free_bytes = part_for_job(total.saturating_sub(held)).max(LEAST_ALLOWANCE_BYTES);
        let bytes = free_bytes.max(part_for_job(reserve));
        let is_crowded = held > total / CROWDED_DIVISOR;
        Allowance { bytes, free_bytes, may_grow: is_crowded && bytes < part_for_job(total) }
    }

    /// What the answer to a read of this client may take, if the event loop makes it.
    pub(crate) fn allowance_on_event_loop(&self, clients: &Clients, client: ClientId) -> Allowance {
        let ReplyAccount { total, held, job_bytes, .. } = *self;
        let for_jobs = job_bytes.max(total / LEFT_DIVISOR);
        let free = total.saturating_sub(held).saturating_sub(for_jobs);
        let least = LEAST_ALLOWANCE_BYTES.saturating_sub(clients.unsent_bytes(client));
        let bytes = free.max(least);
        // A job may have more.
        Allowance { bytes, free_bytes: bytes, may_grow: true }
    }
}
