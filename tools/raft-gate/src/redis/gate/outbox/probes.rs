//! Decides whether an attempt of a blocking command, such as `BRPOP`, goes through the log.
//!
//! Idle workers repeat such a command for days, and each logged attempt would cost a synced entry.
//! So an attempt is normally a *probe*: the same call in a read batch. The leader checks the
//! arguments, types and permissions as usual, and blocks the client if there is nothing to pop.
//! Otherwise the call fails at its first write, and the gate resends it in an executed batch.
//!
//! That extra round trip would slow a busy queue down, so its attempts skip the probe.

use std::collections::BTreeMap;
use std::time::Duration;

use raft_commands::redis::link::WakeCondition;
use raft_commands::redis::{CallOutcome, ErrorCode, Reply};
use raft_model::Time;

use crate::redis::gate::types::{BatchKind, BlockingCall, QueueId};

/// A queue is busy for this long after a delivery, even if it is empty in between.
const BUSY_TIME: Duration = Duration::from_millis(100);

/// The maximum number of queues to remember. Forgetting a busy one only costs a probe.
const MAX_QUEUES: usize = 4096;

/// The queues that have delivered an element to a client of this gate.
#[derive(Debug, Default)]
pub(crate) struct BusyQueues {
    queues: BTreeMap<QueueId, QueueActivity>,
}

#[derive(Debug)]
struct QueueActivity {
    delivered_at: Time,
    /// Whether an attempt has found nothing since then. Until one does, the queue may have a
    /// backlog, however slow its workers are.
    is_drained: bool,
}

impl BusyQueues {
    /// The kind of batch for the next attempt. `awaited` is what the client has waited for, if an
    /// earlier attempt has blocked it.
    pub(crate) fn attempt_kind(
        &self,
        call: BlockingCall,
        awaited: Option<WakeCondition>,
        now: Time,
    ) -> BatchKind {
        let Some(queue) = call.queue else { return BatchKind::Read };
        // The leader wakes these clients only for an element, but stream readers for any change.
        let has_element = matches!(awaited, Some(WakeCondition::List | WakeCondition::SortedSet));
        let is_busy = self.queues.get(&queue).is_some_and(|activity| {
            !activity.is_drained || now.since(activity.delivered_at) < BUSY_TIME
        });
        if has_element || is_busy { BatchKind::Executed } else { BatchKind::Read }
    }

    pub(crate) fn record_outcome(&mut self, call: BlockingCall, outcome: &CallOutcome, now: Time) {
        let Some(queue) = call.queue else { return };
        if matches!(outcome, CallOutcome::Wait(_) | CallOutcome::Reply(Reply::Error(_))) {
            self.queues.entry(queue).and_modify(|activity| activity.is_drained = true);
            return;
        }
        if self.queues.len() == MAX_QUEUES && !self.queues.contains_key(&queue) {
            self.queues.clear();
        }
        self.queues.insert(queue, QueueActivity { delivered_at: now, is_drained: false });
    }
}

/// Whether a probe that got `reply` must be repeated in an executed batch.
pub(crate) fn needs_logged_attempt(call: BlockingCall, reply: &Reply) -> bool {
    match reply {
        // A write fails in a read batch, with no code of its own. Other errors, such as `WRONGTYPE`
        // and `NOPERM`, would only be repeated.
        Reply::Error(_) => {
            matches!(reply.error_code(), Some(ErrorCode::Generic | ErrorCode::OutOfMemory))
        }
        // Even a `BLMOVE` that changes nothing must publish its keyspace notifications.
        _ => call.queue.is_some(),
    }
}
