//! The order in which read batches are sent, so that small replies don't wait behind large ones.
//!
//! The size of a reply is unknown in advance. So a batch that has waited for a while takes another
//! connection, as an *express* batch, in which the leader skips the calls with large replies. Those
//! return to the queue in a *bulk* batch, which stays there until its turn.

use std::time::Duration;

use raft_commands::redis::Express;

use super::Outboxes;
use crate::redis::gate::environment::Environment;
use crate::redis::gate::types::Batch;
use crate::redis::gate::users::UserId;

/// How long a read batch waits for an ordinary connection.
pub(super) const EXPRESS_AFTER: Duration = Duration::from_millis(20);

impl Outboxes {
    /// Takes the read batch with the earliest deadline. But a bulk batch with little time left goes
    /// last, or an overloaded gate would only fetch replies that come too late.
    pub(crate) fn poll_read(&mut self, user: UserId, env: &Environment) -> Option<Batch> {
        let reads = &mut self.by_user[user].reads;
        let rank = |(index, batch): (usize, &Batch)| {
            let lacks = |time| batch.is_bulk && batch.deadline.since(env.now()) < time;
            let is_stale = lacks(2 * env.min_useful_time());
            (!lacks(env.min_useful_time())).then_some((is_stale, batch.deadline, index))
        };
        let (_, _, index) = reads.iter().enumerate().filter_map(rank).min()?;
        reads.remove(index)
    }

    pub(crate) fn poll_express_read(&mut self, user: UserId, env: &Environment) -> Option<Batch> {
        let (reads, now) = (&mut self.by_user[user].reads, env.now());
        let index = reads.iter().position(|it| !it.is_bulk && it.linger_deadline <= now);
        let mut batch = reads.remove(index?)?;
        let delay = reads.iter().filter_map(|it| it.skipped_at).min().map(|at| now.since(at));
        let queue_delay_ms = delay.unwrap_or_default().as_millis().try_into().unwrap_or(u32::MAX);
        batch.calls.express = Some(Express { queue_delay_ms });
        Some(batch)
    }
}
