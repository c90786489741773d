//! Checks that a leader answers reads by its lease only while the grants of a quorum last.
//!
//! Clients hardly ever show a wrong lease: a new leader must commit a write, and a client must read that key at
//! the old one, all within a fraction of an election timeout. So the world asks copies of the cores instead.

use raft_consensus::{Input, Output, Raft, Token};
use raft_model::{Member, MemberInfo, Time};

use super::World;
use super::majorities::decides;

/// No client's request has this token.
const PROBE: Token = Token(u64::MAX);

impl World {
    /// Checks what each leader would do with a read that arrives now.
    pub(super) fn check_leases(&mut self) {
        for machine in 0..self.hosts.len() {
            self.check_lease(machine, self.time_at(machine));
        }
    }

    /// A process has ended a turn in the middle of which it was paused. Checks what it would have done with a
    /// read that arrived during the pause.
    pub(super) fn check_lease_after_pause(&mut self, machine: usize) {
        // A core's time never goes back, so it keeps the one that it had in this turn.
        self.check_lease(machine, Time::ZERO);
    }

    /// While a leader would answer a read at once, a quorum must be bound to vote for nobody else.
    fn check_lease(&mut self, machine: usize, time: Time) {
        if self.reads_alone(machine, time) && !self.has_grants_of_quorum(machine) {
            let what = "would answer a read alone, while the others may elect a leader";
            self.found(format!("node {} {what}", machine + 1));
        }
    }

    fn reads_alone(&self, machine: usize, time: Time) -> bool {
        if self.seen[machine].leads.is_none() {
            return false;
        }
        let read = Input::Read { token: PROBE, by_lease: true };
        let Some(mut core) = self.core_after(machine, time, read) else { return false };
        let mut outputs = std::iter::from_fn(|| core.poll());
        outputs.any(|output| matches!(output, Output::ReadAt { token: PROBE, .. }))
    }

    fn has_grants_of_quorum(&self, leader: usize) -> bool {
        let (_, configuration) = self.hosts[leader].raft().expect("it leads").configuration();
        let me = self.ledgers.member(leader);
        let grants = |voter| Some(voter) == me || !self.may_vote_for_another(voter);
        decides(configuration, |info: &MemberInfo| info.identity().is_some_and(grants))
    }

    /// Whether a member runs without a lease grant. One that may have lost its promises isn't blamed for that.
    fn may_vote_for_another(&self, member: Member) -> bool {
        let machine = usize::from(member.id.number()) - 1;
        let has_clone = self.spare.is_some_and(|spare| self.ledgers.member(spare) == Some(member));
        if self.ledgers.member(machine) != Some(member) || self.hosts[machine].may_end || has_clone
        {
            return false;
        }
        let core = self.core_after(machine, self.time_at(machine), Input::Clock);
        core.is_some_and(|core| !core.has_granted_lease())
    }

    /// A copy of a machine's core that has just got this input. `None` if no core runs there.
    pub(super) fn core_after(&self, machine: usize, time: Time, input: Input) -> Option<Raft> {
        let mut core = self.hosts[machine].raft()?.clone();
        core.handle(time, input);
        Some(core)
    }

    pub(super) fn time_at(&self, machine: usize) -> Time {
        self.hosts[machine].clock.get().time(self.now)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::world::clock::Clock;
    use crate::world::{Choices, Fault, Scenario};

    #[test]
    fn a_lease_that_outlasts_the_grants_of_a_quorum_is_found() {
        let choices = Choices { nodes: Some(3), faults: Some(Vec::new()), ..Choices::default() };
        // With drills, all nodes grant leases.
        let scenario = Scenario {
            lease_reads: true,
            faults: vec![Fault::Drills],
            ..Scenario::draw(5, &choices)
        };
        let mut world = World::new(&scenario, false);
        while world.now < 3 * world.faults.election {
            world.advance();
        }
        let leader = world.leader().unwrap();
        assert!(world.reads_alone(leader, world.time_at(leader)));
        for follower in [(leader + 1) % 3, (leader + 2) % 3] {
            assert_eq!(world.finding, None);
            let clock = &world.hosts[follower].clock;
            clock.set(Clock { drift: 1_000_000, ..clock.get() });
            world.check_leases();
        }
        assert!(world.finding.take().unwrap().text.contains("would answer a read alone"));
    }
}
