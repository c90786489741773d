//! Faults and checks during a leadership transfer. A leader chooses a transferee that is up to
//! date, so random faults hardly ever produce one that can't take over.

use raft_storage::LogWork;

use crate::simulation::event_queue::SimEvent;
use crate::simulation::report::recorder;
use crate::simulation::{Fault, Simulation};

impl Simulation {
    /// Called when a leader starts a transfer. Sometimes delays its message until the transferee
    /// has given up on this leader.
    pub(crate) fn maybe_delay_leadership_transfer(&mut self, host_id: usize) {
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

    /// Checks a transfer that is caused by priorities. The target must have a higher priority, or
    /// the transfers would never end, and the leader must have observed it for ten election
    /// timeouts.
    pub(crate) fn check_priority_transfer(&mut self, host_id: usize) {
        let host = &self.hosts[host_id];
        let Some(driver) = host.driver() else { return };
        let Some(transferee) = driver.raft().status().transfer_target else { return };
        let (from, to) = (host.node_index(), usize::from(transferee.id.number()) - 1);
        let problem = if self.scenario.node_priority(to) <= self.scenario.node_priority(from) {
            "whose priority isn't higher"
        } else if driver.status().role_for < 10 * host.config.cluster.election_timeout {
            "which it hasn't observed for long enough"
        } else {
            return;
        };
        self.report_violation(format!("node {} prefers node {}, {problem}", from + 1, to + 1));
    }

    /// Called when a node starts a log write. A follower that had nothing to write for a while is
    /// up to date with its leader. Sometimes stalls that follower's disk, and disrupts the leader
    /// during the stall.
    pub(crate) fn maybe_stall_idle_follower(&mut self, host_id: usize, work: &LogWork) {
        // A node writes a mark when its log has been idle for a while.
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
