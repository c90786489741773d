//! This node's priority for becoming leader, which it tells the others in its handshakes.

use std::time::Duration;

use raft_model::Time;

use super::Server;
use crate::driver::{Driver, DriverInput};
use crate::outside::Outside;

/// The least time between two changes. Each needs new handshakes, and so replaces the connections.
const CHANGE_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Debug, Default)]
pub(super) struct Priority {
    /// The `Priority` in raft.ini.
    configured: u16,
    /// What the others are told: 0 while this node is unfit to lead.
    pub(super) told: u16,
    /// `told` doesn't change before this time.
    next_change: Time,
}

impl<O: Outside> Server<O> {
    /// Sets the `Priority` of this node's section in raft.ini.
    pub fn set_priority(&mut self, priority: u16) {
        self.priority.configured = priority;
        // Without connections, there is no handshake to repeat.
        if self.state.connections.is_empty() {
            self.priority.told = priority;
        }
        self.tell_own_priority();
    }

    /// Passes the configured priority on to the driver.
    pub(super) fn tell_own_priority(&mut self) {
        self.tell_driver(DriverInput::Priority {
            node: self.me,
            priority: self.priority.configured,
        });
    }

    /// Tells the other nodes if the priority has changed, or whether this node is fit to lead.
    pub(super) fn check_priority(&mut self) {
        let Priority { configured, told, next_change } = self.priority;
        let is_fit = self.driver().is_none_or(Driver::is_fit_to_lead);
        let effective = if is_fit { configured } else { 0 };
        if effective != told && next_change <= self.now {
            self.priority.told = effective;
            self.priority.next_change = self.now + CHANGE_INTERVAL;
            self.repeat_hellos("the priority has changed");
        }
    }
}
