//! This node's priority for becoming leader, which it tells the others in its handshakes.

use std::time::Duration;

use raft_model::Time;

/// The least time between two changes. Each needs new handshakes, and so replaces the connections.
const MIN_CHANGE_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Debug, Default)]
pub(crate) struct LeaderPriority {
    /// The `LeaderPriority` in raft.ini.
    configured: u16,
    /// What the others are told: 0 while this node is unfit to lead.
    advertised: u16,
    /// `told` doesn't change before this time.
    next_change: Time,
}

impl LeaderPriority {
    pub(crate) const fn configured(&self) -> u16 {
        self.configured
    }

    pub(crate) const fn advertised(&self) -> u16 {
        self.advertised
    }

    pub(crate) const fn configure(&mut self, priority: u16, has_connections: bool) {
        self.configured = priority;
        // Without connections, there is no handshake to repeat.
        if !has_connections {
            self.advertised = priority;
        }
    }

    /// Returns whether the peers must be told a new priority.
    pub(crate) fn update(&mut self, now: Time, is_fit_to_lead: bool) -> bool {
        let effective = if is_fit_to_lead { self.configured } else { 0 };
        let should_change = effective != self.advertised && self.next_change <= now;
        if should_change {
            (self.advertised, self.next_change) = (effective, now + MIN_CHANGE_INTERVAL);
        }
        should_change
    }
}
