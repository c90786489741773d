//! Tracks how stale this node's state may be, measured as the time since its last contact with a
//! leader. Read responses include this value so that a client can decide whether a stale read is
//! recent enough.

use std::time::Duration;

use raft_model::Time;

use super::RaftHandle;

/// A period in which the process wasn't running. Messages that it reads afterwards were buffered in
/// its sockets, and may date from the start of the pause.
#[derive(Clone, Copy, Debug)]
pub(super) struct ProcessPause {
    /// The last contact with a leader before the pause.
    last_leader_contact: Option<Time>,
    /// The time by which the node has read all buffered messages.
    caught_up_at: Time,
}

/// A node without leader contact for this many election timeouts may be missing writes, so it
/// doesn't serve watches.
const ISOLATION_ELECTION_TIMEOUTS: u32 = 4;

impl RaftHandle {
    /// Advances the clock, and records a process pause if the driver is called long after its
    /// deadline.
    #[inline]
    pub(crate) fn advance_clock(&mut self, now: Time) {
        // Most inputs have the same timestamp as the previous one.
        if now <= self.outbox.now {
            return;
        }
        let timeout = self.election_timeout();
        let is_overdue = |time: Time| now.since(time) > timeout / 2;
        // A long gap since the last iteration doesn't imply a pause: the node may have been idle.
        if is_overdue(self.outbox.now) && self.raft.deadline().is_some_and(is_overdue) {
            self.last_pause = Some(ProcessPause {
                last_leader_contact: self.last_leader_contact(),
                caught_up_at: now + timeout,
            });
        }
        self.outbox.now = now;
    }

    /// The time since the last leader contact, ignoring messages that were buffered during a pause.
    /// Zero on a leader, unless it was just paused, in which case another node may have been
    /// elected.
    pub(crate) fn staleness(&self) -> Option<Duration> {
        self.last_leader_contact().map(|last_contact| self.outbox.now.since(last_contact))
    }

    /// Whether the node has been without leader contact for so long that it may be missing writes.
    pub(crate) fn is_isolated(&self) -> bool {
        self.raft
            .since_leader_contact()
            .is_none_or(|elapsed| elapsed > self.election_timeout() * ISOLATION_ELECTION_TIMEOUTS)
    }

    /// The last time this node had evidence that its state was current.
    fn last_leader_contact(&self) -> Option<Time> {
        let is_leader = self.raft.leadership_term().is_some();
        let (_, configuration) = self.raft.configuration();
        // The leader of a single-node cluster can't have been replaced, however long it was paused.
        if is_leader && configuration.members().len() == 1 {
            return Some(self.outbox.now);
        }
        let last_contact =
            if is_leader { self.outbox.now } else { self.raft.leader_contact_time()? };
        match self.last_pause {
            // A message that was read soon after the pause may have been sent before it.
            Some(pause) if last_contact <= pause.caught_up_at => pause.last_leader_contact,
            _ => Some(last_contact),
        }
    }
}
