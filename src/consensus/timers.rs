//! The core's timers, stored as deadlines that are checked on each tick.

use raft_model::Time;

/// Identifies a timer.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Timer {
    /// No message arrived from a leader, or a candidate got no response.
    Election,
    /// The leader sends heartbeats.
    Heartbeat,
    /// The leader checks whether a quorum still responds.
    CheckQuorum,
    /// A leadership transfer has taken too long.
    Transfer,
    /// The requester of a leadership transfer is about to stop waiting.
    TransferDeadline,
}

const TIMER_COUNT: usize = Timer::TransferDeadline as usize + 1;

/// The deadline of each timer that is running.
#[derive(Clone, Debug, Default)]
pub(super) struct Timers([Option<Time>; TIMER_COUNT]);

impl Timers {
    pub(super) const fn set(&mut self, timer: Timer, deadline: Time) {
        self.0[timer as usize] = Some(deadline);
    }

    pub(super) const fn stop(&mut self, timer: Timer) {
        self.0[timer as usize] = None;
    }

    /// Returns whether `timer` has expired, and stops it if so.
    pub(super) fn take_expired(&mut self, timer: Timer, now: Time) -> bool {
        let is_expired = self.0[timer as usize].is_some_and(|deadline| deadline <= now);
        if is_expired {
            self.stop(timer);
        }
        is_expired
    }

    pub(super) fn next_deadline(&self) -> Option<Time> {
        self.0.iter().flatten().min().copied()
    }
}
