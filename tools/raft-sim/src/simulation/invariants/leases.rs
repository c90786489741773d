//! Checks that a leader serves lease reads only while a quorum's lease grants are valid. A *grant*
//! is a voter's promise not to vote for another node for some time.
//!
//! Clients hardly ever expose an invalid lease: a new leader must commit a write, and a client must
//! read that key from the old leader, all within a fraction of an election timeout. So the
//! simulation probes clones of the Raft cores instead.

use raft_consensus::{Input, Output, Raft, RequestToken};
use raft_model::{Member, MemberInfo, Time};

use super::quorum::is_quorum;
use crate::simulation::Simulation;

/// No client's request has this token.
const PROBE_TOKEN: RequestToken = RequestToken(u64::MAX);

impl Simulation {
    /// Checks what each leader would do with a read that arrives now.
    pub(crate) fn check_leases(&mut self) {
        for host_id in 0..self.hosts.len() {
            self.check_lease(host_id, self.local_time(host_id));
        }
    }

    /// Called after an iteration in the middle of which the process was paused. Checks how it would
    /// have handled a read that arrived during the pause.
    pub(crate) fn check_lease_after_pause(&mut self, host_id: usize) {
        // A core's time never decreases, so passing zero keeps the time that it had in this
        // iteration.
        self.check_lease(host_id, Time::ZERO);
    }

    /// Checks that whenever a leader would serve a read locally, a quorum is bound not to vote for
    /// another node.
    fn check_lease(&mut self, host_id: usize, time: Time) {
        if self.would_serve_lease_read(host_id, time) && !self.has_lease_quorum(host_id) {
            let problem = "would serve a lease read while the other nodes may elect a leader";
            self.report_violation(format!("node {} {problem}", host_id + 1));
        }
    }

    fn would_serve_lease_read(&self, host_id: usize, time: Time) -> bool {
        if self.observed[host_id].leader_term.is_none() {
            return false;
        }
        let read = Input::Read { token: PROBE_TOKEN, allow_lease: true };
        let Some(mut core) = self.probe_core(host_id, time, read) else { return false };
        let mut outputs = std::iter::from_fn(|| core.poll());
        outputs.any(|output| matches!(output, Output::ReadAt { token: PROBE_TOKEN, .. }))
    }

    fn has_lease_quorum(&self, leader_host: usize) -> bool {
        let (_, configuration) =
            self.hosts[leader_host].raft().expect("the leader is running").configuration();
        let leader_member = self.ledgers.member(leader_host);
        let has_granted = |voter| Some(voter) == leader_member || !self.may_vote_for_another(voter);
        is_quorum(configuration, |info: &MemberInfo| info.identity().is_some_and(has_granted))
    }

    /// Whether a member is running without an active lease grant. A member that may have lost
    /// durable state is exempt: its host now has another member's directory, its directory is
    /// tainted, or a copy of it is on `clone_host`.
    fn may_vote_for_another(&self, member: Member) -> bool {
        let host_id = usize::from(member.id.number()) - 1;
        let has_clone = self
            .clone_host
            .is_some_and(|clone_host| self.ledgers.member(clone_host) == Some(member));
        if self.ledgers.member(host_id) != Some(member)
            || self.hosts[host_id].is_tainted
            || has_clone
        {
            return false;
        }
        let core = self.probe_core(host_id, self.local_time(host_id), Input::ClockUpdate);
        core.is_some_and(|core| !core.has_granted_lease())
    }

    /// Clones a host's core and passes `input` to the clone. Returns `None` if no core is running
    /// there.
    pub(crate) fn probe_core(&self, host_id: usize, time: Time, input: Input) -> Option<Raft> {
        let mut core = self.hosts[host_id].raft()?.clone();
        core.handle(time, input);
        Some(core)
    }

    pub(crate) fn local_time(&self, host_id: usize) -> Time {
        self.hosts[host_id].clock.get().monotonic_time(self.now)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::simulation::host::clock::SimClock;
    use crate::simulation::{Fault, Scenario, ScenarioOverrides};

    #[test]
    fn lease_outlasting_quorum_grants_is_detected() {
        let overrides = ScenarioOverrides {
            node_count: Some(3),
            faults: Some(Vec::new()),
            ..ScenarioOverrides::default()
        };
        // With drills, all nodes grant leases.
        let scenario = Scenario {
            lease_reads: true,
            faults: vec![Fault::Drills],
            ..Scenario::generate(5, &overrides)
        };
        let mut sim = Simulation::new(&scenario, false);
        while sim.now < 3 * sim.faults.election_timeout {
            sim.advance();
        }
        let leader = sim.leader_host().unwrap();
        assert!(sim.would_serve_lease_read(leader, sim.local_time(leader)));
        for follower in [(leader + 1) % 3, (leader + 2) % 3] {
            assert_eq!(sim.violation, None);
            // At twice the clock speed, this follower's grant has already expired.
            let clock = &sim.hosts[follower].clock;
            clock.set(SimClock { drift_ppm: 1_000_000, ..clock.get() });
            sim.check_leases();
        }
        assert!(sim.violation.take().unwrap().text.contains("would serve a lease read"));
    }
}
