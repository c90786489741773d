//! This node's priority for becoming leader, which it tells the others in its handshakes.

use std::time::Duration;

use raft_model::Time;

/// The least time between two changes. Each needs new handshakes, and so replaces the connections.
const CHANGE_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Debug, Default)]
pub(crate) struct Priority {
    /// The `Priority` in raft.ini.
    configured: u16,
    /// What the others are told: 0 while this node is unfit to lead.
    told: u16,
    /// `told` doesn't change before this time.
    next_change: Time,
}

impl Priority {
    pub(crate) const fn configured(&self) -> u16 {
        self.configured
    }

    pub(crate) const fn told(&self) -> u16 {
        self.told
    }

    pub(crate) const fn configure(&mut self, priority: u16, has_connections: bool) {
        self.configured = priority;
        // Without connections, there is no handshake to repeat.
        if !has_connections {
            self.told = priority;
        }
    }

    /// Returns whether the peers must be told a new priority.
    pub(crate) fn update(&mut self, now: Time, is_fit_to_lead: bool) -> bool {
        let effective = if is_fit_to_lead { self.configured } else { 0 };
        let changes = effective != self.told && self.next_change <= now;
        if changes {
            (self.told, self.next_change) = (effective, now + CHANGE_INTERVAL);
        }
        changes
    }
}
