//! This node's leadership priority, which it advertises to its peers in handshakes.

use std::time::Duration;

use raft_model::Time;

/// The minimum time between changes. Each change requires new handshakes, and therefore replaces
/// the connections.
const MIN_CHANGE_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Debug, Default)]
pub(crate) struct LeaderPriority {
    /// The value of the Priority key in raft.ini.
    configured: u16,
    /// The priority sent to peers, which is 0 while this node is unfit to lead.
    advertised: u16,
    /// The earliest time at which `advertised` may change.
    next_change_at: Time,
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

    /// Updates the advertised priority. Returns whether it changed, in which case the peers must be
    /// notified.
    pub(crate) fn update(&mut self, now: Time, is_fit_to_lead: bool) -> bool {
        let effective = if is_fit_to_lead { self.configured } else { 0 };
        let should_change = effective != self.advertised && self.next_change_at <= now;
        if should_change {
            (self.advertised, self.next_change_at) = (effective, now + MIN_CHANGE_INTERVAL);
        }
        should_change
    }
}
