//! How old this node's state may be: the time since it last heard a leader. The node tells that
//! with each answer, so that a client can judge a stale read.

use std::time::Duration;

use raft_model::Time;

use super::RaftHandle;

/// The latest time in which the process didn't run. The messages that it reads afterwards have waited
/// in its sockets, and may be as old as the pause is long.
#[derive(Clone, Copy, Debug)]
pub(super) struct ProcessPause {
    /// When a leader was last heard before the pause.
    last_leader_contact: Option<Time>,
    /// By this time the node has read all messages that have waited.
    caught_up_at: Time,
}

/// A node that hasn't heard from a leader for this many election timeouts may miss changes, so it
/// serves no watches.
const ISOLATION_ELECTION_TIMEOUTS: u32 = 4;

impl RaftHandle {
    /// Sets the time, and notes a pause if the driver is called much too late.
    #[inline]
    pub(crate) fn advance_to(&mut self, now: Time) {
        // Most inputs have the time of the one before.
        if now <= self.outbox.now {
            return;
        }
        let timeout = self.election_timeout();
        let is_overdue = |time: Time| now.since(time) > timeout / 2;
        // A long time since the last turn is no pause by itself: there may have been nothing to do.
        if is_overdue(self.outbox.now) && self.raft.deadline().is_some_and(is_overdue) {
            self.last_pause = Some(ProcessPause {
                last_leader_contact: self.last_leader_contact(),
                caught_up_at: now + timeout,
            });
        }
        self.outbox.now = now;
    }

    /// How long ago this node heard a leader, not counting messages that waited during a pause. Zero on
    /// a leader, unless it has just been paused: then another one may lead.
    pub(crate) fn staleness(&self) -> Option<Duration> {
        self.last_leader_contact().map(|last_contact| self.outbox.now.since(last_contact))
    }

    /// Whether the node has heard no leader for so long that it may miss changes.
    pub(crate) fn is_isolated(&self) -> bool {
        self.raft
            .since_leader_contact()
            .is_none_or(|elapsed| elapsed > self.election_timeout() * ISOLATION_ELECTION_TIMEOUTS)
    }

    /// When this node last had reason to think that its state was current.
    fn last_leader_contact(&self) -> Option<Time> {
        let is_leader = self.raft.leadership_term().is_some();
        let (_, configuration) = self.raft.configuration();
        // Nobody can have replaced the only member, however long it has paused.
        if is_leader && configuration.members().len() == 1 {
            return Some(self.outbox.now);
        }
        let last_contact =
            if is_leader { self.outbox.now } else { self.raft.leader_contact_time()? };
        match self.last_pause {
            // What was read soon after the pause may have been sent before it.
            Some(pause) if last_contact <= pause.caught_up_at => pause.last_leader_contact,
            _ => Some(last_contact),
        }
    }
}
