//! Faults and checks during a leadership transfer. A leader chooses a successor that has just kept up, so
//! random faults hardly ever meet one that can't take over.

use raft_storage::LogWork;

use super::event_queue::SimEvent;
use super::recorder;
use super::{Fault, Simulation};

impl Simulation {
    /// A leader begins a transfer. Sometimes its message arrives so late that the successor has
    /// already given up on this leader.
    pub(super) fn maybe_delay_leadership_transfer(&mut self, host_id: usize) {
        let transferee = self.hosts[host_id].raft().and_then(|raft| raft.status().transfer_target);
        let Some(transferee) = transferee.filter(|_| self.is_fault_active(Fault::Cuts)) else {
            return;
        };
        if self.faults.rng.permille(300) {
            recorder::mark_regression("asks a successor too late");
            let election_timeout = self.faults.election_timeout;
            let until =
                self.now + self.faults.rng.log_uniform(election_timeout, 4 * election_timeout);
            self.cut_link(host_id, usize::from(transferee.id.number()) - 1, until);
        }
    }

    /// A leader transfers leadership to a node that it prefers. That must lead upwards, or it would never
    /// end, and takes ten election timeouts of watching that node.
    pub(super) fn check_priority_transfer(&mut self, host_id: usize) {
        let host = &self.hosts[host_id];
        let Some(driver) = host.driver() else { return };
        let Some(to) = driver.raft().status().transfer_target else { return };
        let (from, to) = (host.node_index(), usize::from(to.id.number()) - 1);
        let problem = if self.scenario.node_priority(to) <= self.scenario.node_priority(from) {
            "whose priority isn't higher"
        } else if driver.status().role_for < 10 * host.config.cluster.election_timeout {
            "which it hasn't seen steady"
        } else {
            return;
        };
        self.report_violation(format!("node {} prefers node {}, {problem}", from + 1, to + 1));
    }

    /// A node begins to write to its log. If there was nothing to write for a while, it has kept up
    /// with its leader. Sometimes its disk then stalls at once, and the leader is replaced
    /// meanwhile.
    pub(super) fn maybe_stall_idle_follower(&mut self, host_id: usize, work: &LogWork) {
        let is_idle_follower =
            matches!(work, LogWork::Mark) && self.observed[host_id].leader_term.is_none();
        if !is_idle_follower
            || !self.is_fault_active(Fault::SlowDisks)
            || !self.faults.rng.permille(100)
        {
            return;
        }
        let election_timeout = self.faults.election_timeout;
        let until =
            self.now + self.faults.rng.log_uniform(3 * election_timeout, 10 * election_timeout);
        self.stall_disk(host_id, until);
        let at = self.now + self.faults.rng.log_uniform(election_timeout, 3 * election_timeout);
        self.queue.push(at, SimEvent::DisruptLeader);
    }
}
