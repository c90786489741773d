//! Faults and checks during a leadership transfer. A leader chooses a successor that has just kept up, so
//! random faults hardly ever meet one that can't take over.

use raft_storage::LogWork;

use super::journal;
use super::queue::Event;
use super::{Fault, World};

impl World {
    /// A leader begins a transfer. Sometimes its message arrives so late that the successor has
    /// already given up on this leader.
    pub(super) fn disturb_leadership_transfer(&mut self, machine: usize) {
        let successor = self.hosts[machine].raft().and_then(|raft| raft.status().transferring);
        let Some(successor) = successor.filter(|_| self.may_strike(Fault::Cuts)) else { return };
        if self.faults.random.permille(300) {
            journal::mark_case("asks a successor too late");
            let election = self.faults.election;
            let until = self.now + self.faults.random.spread(election, 4 * election);
            self.cut(machine, usize::from(successor.id.number()) - 1, until);
        }
    }

    /// A leader transfers leadership to a node that it prefers. That must lead upwards, or it would never
    /// end, and takes ten election timeouts of watching that node.
    pub(super) fn check_preferred_transfer(&mut self, machine: usize) {
        let host = &self.hosts[machine];
        let Some(driver) = host.driver() else { return };
        let Some(to) = driver.raft().status().transferring else { return };
        let (from, to) = (host.number(), usize::from(to.id.number()) - 1);
        let what = if self.scenario.priority_of(to) <= self.scenario.priority_of(from) {
            "whose priority isn't higher"
        } else if driver.status().role_for < 10 * host.config.cluster.election_timeout {
            "which it hasn't seen steady"
        } else {
            return;
        };
        self.found(format!("node {} prefers node {}, {what}", from + 1, to + 1));
    }

    /// A node begins to write to its log. If there was nothing to write for a while, it has kept up
    /// with its leader. Sometimes its disk then stalls at once, and the leader is replaced
    /// meanwhile.
    pub(super) fn begins_to_write(&mut self, machine: usize, work: &LogWork) {
        let is_calm = matches!(work, LogWork::Mark) && self.seen[machine].leads.is_none();
        if !is_calm || !self.may_strike(Fault::SlowDisks) || !self.faults.random.permille(100) {
            return;
        }
        let election = self.faults.election;
        let until = self.now + self.faults.random.spread(3 * election, 10 * election);
        self.stall(machine, until);
        let at = self.now + self.faults.random.spread(election, 3 * election);
        self.queue.push(at, Event::Upset);
    }
}
