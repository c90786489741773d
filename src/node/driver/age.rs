//! How old the state of this node may be, which it tells with each answer.

use std::time::Duration;

use super::Driver;
use crate::model::Time;

/// The latest time in which the process didn't run. The messages that it reads afterwards have waited
/// in its sockets, and may be as old as the pause is long.
#[derive(Clone, Copy, Debug)]
pub(super) struct Pause {
    /// When a leader was last heard before it.
    heard: Option<Time>,
    /// By this time the node has read all that has waited.
    caught_up: Time,
}

impl Driver {
    /// Sets the time, and notes a pause if the driver is called much too late.
    pub(super) fn advance_to(&mut self, now: Time) {
        let timeout = self.about.election_timeout;
        let is_late = |due: Time| now.since(due) > timeout / 2;
        if is_late(self.now) && self.raft.deadline().is_some_and(is_late) {
            self.pause = Some(Pause { heard: self.heard_at(), caught_up: now + timeout });
        }
        self.now = self.now.max(now);
    }

    /// See [`Raft::note_arrival`](crate::raft::Raft::note_arrival).
    pub(crate) fn note_arrival(&mut self, now: Time) {
        self.raft.note_arrival(now);
    }

    /// How long ago this node heard a leader, not counting messages that waited during a pause. Zero on
    /// a leader, unless it has just been paused: then another one may lead.
    pub(super) fn heard_ago(&self) -> Option<Duration> {
        self.heard_at().map(|heard| self.now.since(heard))
    }

    fn heard_at(&self) -> Option<Time> {
        let heard = match self.raft.leads() {
            Some(_) if self.raft.configuration().1.members().len() == 1 => return Some(self.now),
            Some(_) => self.now,
            None => self.raft.leader_heard_at()?,
        };
        match self.pause {
            Some(pause) if heard <= pause.caught_up => pause.heard,
            _ => Some(heard),
        }
    }
}
