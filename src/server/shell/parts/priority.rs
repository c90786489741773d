//! This node's leadership priority, which it advertises to its peers in handshakes.

use std::time::Duration;

use raft_model::Time;

/// The minimum time between changes. Each change requires new handshakes, and therefore replaces
/// the connections.
const MIN_CHANGE_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Debug)]
pub(crate) struct LeaderPriority {
    /// The priority sent to peers, which is 0 while this node is unfit to lead.
    advertised: u16,
    /// The earliest time at which `advertised` may change.
    next_change_at: Time,
}

impl LeaderPriority {
    pub(crate) const fn new(advertised: u16) -> LeaderPriority {
        LeaderPriority { advertised, next_change_at: Time::ZERO }
    }

    pub(crate) const fn advertised(&self) -> u16 {
        self.advertised
    }

    pub(crate) const fn set_advertised(&mut self, priority: u16) {
        self.advertised = priority;
    }

    /// Updates the advertised priority. Returns whether it changed, in which case the peers must be
    /// notified.
    pub(crate) fn update(&mut self, now: Time, effective: u16) -> bool {
        let should_change = effective != self.advertised && self.next_change_at <= now;
        if should_change {
            (self.advertised, self.next_change_at) = (effective, now + MIN_CHANGE_INTERVAL);
        }
        should_change
    }
}
