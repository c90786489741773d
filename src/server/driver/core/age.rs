//! How old this node's state may be: the time since it last heard a leader. The node tells that
//! with each answer, so that a client can judge a stale read.

use std::time::Duration;

use raft_model::Time;

use super::Core;

/// The latest time in which the process didn't run. The messages that it reads afterwards have waited
/// in its sockets, and may be as old as the pause is long.
#[derive(Clone, Copy, Debug)]
pub(super) struct Pause {
    /// When a leader was last heard before the pause.
    last_heard: Option<Time>,
    /// By this time the node has read all messages that have waited.
    caught_up_at: Time,
}

/// A node that hasn't heard from a leader for this many election timeouts may miss changes, so it
/// serves no watches.
const CUT_OFF_TIMEOUTS: u32 = 4;

impl Core {
    /// Sets the time, and notes a pause if the driver is called much too late.
    #[inline]
    pub(crate) fn advance_to(&mut self, now: Time) {
        // Most inputs have the time of the one before.
        if now <= self.outbox.now {
            return;
        }
        let timeout = self.election_timeout();
        let is_long_past = |time: Time| now.since(time) > timeout / 2;
        // A long time since the last turn is no pause by itself: there may have been nothing to do.
        if is_long_past(self.outbox.now) && self.raft.deadline().is_some_and(is_long_past) {
            self.pause = Some(Pause { last_heard: self.heard_at(), caught_up_at: now + timeout });
        }
        self.outbox.now = now;
    }

    /// How long ago this node heard a leader, not counting messages that waited during a pause. Zero on
    /// a leader, unless it has just been paused: then another one may lead.
    pub(crate) fn heard_ago(&self) -> Option<Duration> {
        self.heard_at().map(|heard| self.outbox.now.since(heard))
    }

    /// Whether the node has heard no leader for so long that it may miss changes.
    pub(crate) fn is_cut_off(&self) -> bool {
        self.raft
            .leader_heard_ago()
            .is_none_or(|ago| ago > self.election_timeout() * CUT_OFF_TIMEOUTS)
    }

    /// When this node last had reason to think that its state was current.
    fn heard_at(&self) -> Option<Time> {
        let leads = self.raft.leads().is_some();
        let (_, configuration) = self.raft.configuration();
        // Nobody can have replaced the only member, however long it has paused.
        if leads && configuration.members().len() == 1 {
            return Some(self.outbox.now);
        }
        let heard = if leads { self.outbox.now } else { self.raft.leader_heard_at()? };
        match self.pause {
            // What was read soon after the pause may have been sent before it.
            Some(pause) if heard <= pause.caught_up_at => pause.last_heard,
            _ => Some(heard),
        }
    }
}
