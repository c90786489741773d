//! Checks that a node sends no term, vote or acknowledgement before it is durable, and no client
//! response before it is committed.
//!
//! A message's *claim* is the state that it implies is durable. It is compared with the sender's
//! *ledger*, the simulator's own record of the completed disk writes.

use raft_model::{Index, LogId, Term};

use super::tap::{DurabilityClaim, ObservedEvent, ObservedResponse};
use super::{CheckError, GrantedVote};
use crate::simulation::Simulation;

impl Simulation {
    /// Checks the messages that a node sent in an iteration against its state at the end of that
    /// iteration.
    pub(crate) fn check_sent_messages(
        &mut self,
        host_id: usize,
        events: &[ObservedEvent],
    ) -> Result<(), CheckError> {
        for event in events {
            match event {
                ObservedEvent::MessageSent { to, term, claim } => {
                    self.check_claim(host_id, *to, *term, *claim)?
                }
                // The follower only closes the connection, which no other check would notice.
                ObservedEvent::GapSent { prev, first } => {
                    return Err(format!("sent entry {first} as the successor of entry {prev}"));
                }
                ObservedEvent::ResponseSent(response) => self.check_response(*response)?,
                _ => {}
            }
        }
        Ok(())
    }

    /// Checks the claim of a message to the node with the zero-based index `to`.
    fn check_claim(
        &mut self,
        host_id: usize,
        to: usize,
        term: Term,
        claim: DurabilityClaim,
    ) -> Result<(), CheckError> {
        let ledger = &self.ledgers[host_id];
        if term > ledger.term() {
            return Err(format!(
                "durability: sent a message in term {term}, but the durable term is {}",
                ledger.term()
            ));
        }
        let Some(local_member) = self.ledgers.member(host_id) else {
            return Err("sent a message without having a directory".to_owned());
        };
        match claim {
            DurabilityClaim::SelfVote => {
                self.check_vote(GrantedVote { voter: local_member, term, candidate: local_member })
            }
            DurabilityClaim::Vote => {
                let durable_vote = ledger.vote(term);
                let vote_for_recipient =
                    durable_vote.filter(|member| usize::from(member.id.number()) == to + 1);
                let Some(candidate) = vote_for_recipient else {
                    return Err(format!(
                        "durability: voted for node {} in term {term}, but the durable vote is \
                         {durable_vote:?}",
                        to + 1
                    ));
                };
                let vote = GrantedVote { voter: local_member, term, candidate };
                let host = &self.hosts[host_id];
                // Also check the disk itself, unless it is tainted.
                if !host.is_tainted && !host.disk.has_durable_vote(self.now, &vote) {
                    return Err(format!("granted a vote that isn't on disk: {vote:?}"));
                }
                self.check_vote(vote)
            }
            DurabilityClaim::Durable(index) => self.check_durable_index(host_id, to, term, index),
            DurabilityClaim::TermOnly => Ok(()),
        }
    }

    /// Checks for a second vote in one term. An undetected directory copy may have lost its vote,
    /// which counts as a fork of the log instead (see `forks.rs`).
    fn check_vote(&mut self, vote: GrantedVote) -> Result<(), CheckError> {
        let may_have_lost_vote = self.forks.has_undetected_copy_voted
            && self.hosts.iter().any(|host| host.is_tainted && host.node_id == vote.voter.id);
        match self.checker.record_vote(vote) {
            Err(second_vote) if may_have_lost_vote => {
                self.record_fork(&second_vote);
                Ok(())
            }
            result => result,
        }
    }

    /// Checks the durable index that a node reports to the leader of `term`.
    fn check_durable_index(
        &self,
        host_id: usize,
        leader: usize,
        term: Term,
        index: Index,
    ) -> Result<(), CheckError> {
        let Some(raft) = self.hosts[leader].raft() else { return Ok(()) };
        if index == Index::ZERO || raft.leadership_term() != Some(term) {
            return Ok(());
        }
        if index > raft.last_log_id().index {
            return Err(format!(
                "reported the log of term {term} as durable up to {index}, but the leader's log \
                 ends at {}",
                raft.last_log_id()
            ));
        }
        match raft.log_id_at(index) {
            Some(id) if !self.ledgers[host_id].was_ever_durable(id) => Err(format!(
                "durability: reported {id} as durable, but the durable log ends at {}",
                self.ledgers[host_id].last_id()
            )),
            _ => Ok(()),
        }
    }

    /// Checks that a client response reflects only committed entries, which are durable on a
    /// quorum.
    fn check_response(&self, response: ObservedResponse) -> Result<(), CheckError> {
        let is_committed = match response {
            ObservedResponse::Write(LogId { term, index }) => {
                self.checker.committed_term(index) == Some(term)
            }
            ObservedResponse::Read(index) => index <= self.checker.commit_index(),
        };
        if is_committed {
            Ok(())
        } else {
            Err(format!(
                "response before commit: a client received {response:?}, but the commit index \
                 is {}",
                self.checker.commit_index()
            ))
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use raft_model::{HardState, WriteSeq};
    use raft_storage::LogWork;

    use super::*;
    use crate::simulation::invariants::durability_ledger::LogWorkOutcome;
    use crate::simulation::{Scenario, ScenarioOverrides};

    /// Returns a fault-free simulation that has committed some entries.
    fn running_simulation() -> Simulation {
        let overrides = ScenarioOverrides {
            node_count: Some(3),
            faults: Some(Vec::new()),
            duration: Some(Duration::from_secs(60)),
            ..ScenarioOverrides::default()
        };
        let mut sim = Simulation::new(&Scenario::generate(5, &overrides), false);
        while sim.checker.commit_index() < Index(30) && sim.violation.is_none() {
            sim.advance();
        }
        assert_eq!(sim.violation, None);
        sim
    }

    /// The leader, its term, and a follower.
    fn leader_and_follower(sim: &Simulation) -> (usize, Term, usize) {
        let leader = sim.leader_host().expect("something was committed");
        (leader, sim.observed[leader].term, (leader + 1) % 3)
    }

    /// Returns the violation that `event` causes, or an empty string if there is none.
    fn violation_for(sim: &mut Simulation, host_id: usize, event: ObservedEvent) -> String {
        sim.check_sent_messages(host_id, &[event]).err().unwrap_or_default()
    }

    #[test]
    fn non_durable_vote_is_detected() {
        let mut sim = running_simulation();
        let (_, term, follower) = leader_and_follower(&sim);
        let to = (follower + 1) % 3;
        let wrong_vote =
            ObservedEvent::MessageSent { to: follower, term, claim: DurabilityClaim::Vote };
        assert!(violation_for(&mut sim, follower, wrong_vote).contains("voted for node"));
        let later_term = ObservedEvent::MessageSent {
            to,
            term: Term(term.0 + 1),
            claim: DurabilityClaim::TermOnly,
        };
        assert!(violation_for(&mut sim, follower, later_term).contains("sent a message in term"));
        let same_term = ObservedEvent::MessageSent { to, term, claim: DurabilityClaim::TermOnly };
        assert_eq!(violation_for(&mut sim, follower, same_term), "");
    }

    #[test]
    fn non_durable_acknowledgement_is_detected() {
        let mut sim = running_simulation();
        let (leader, term, follower) = leader_and_follower(&sim);
        let ack = |index| ObservedEvent::MessageSent {
            to: leader,
            term,
            claim: DurabilityClaim::Durable(index),
        };
        let last_index = sim.ledgers[follower].last_id().index;
        assert_eq!(violation_for(&mut sim, follower, ack(last_index)), "");
        // This node has the term but no entries.
        let hard_state = Some(HardState { term, vote: None, ..HardState::default() });
        let (seq, prev, batches) = (WriteSeq(1), LogId::ORIGIN, Vec::new());
        sim.ledgers[follower] = Default::default();
        sim.ledgers[follower].start_work(&LogWork::Write { seq, hard_state, prev, batches });
        sim.ledgers[follower].finish_work(LogWorkOutcome::Durable);
        assert!(
            violation_for(&mut sim, follower, ack(last_index)).contains("the durable log ends at")
        );
        let beyond_log = ack(Index(1 << 40));
        assert!(violation_for(&mut sim, follower, beyond_log).contains("the leader's log ends at"));
    }

    #[test]
    fn response_before_commit_is_detected() {
        let mut sim = running_simulation();
        let (leader, _, _) = leader_and_follower(&sim);
        let commit_index = sim.checker.commit_index();
        let term = sim.checker.committed_term(commit_index).expect("the entry is committed");
        let write =
            |index| ObservedEvent::ResponseSent(ObservedResponse::Write(LogId::new(term, index)));
        assert_eq!(violation_for(&mut sim, leader, write(commit_index)), "");
        assert!(
            violation_for(&mut sim, leader, write(commit_index.next()))
                .contains("response before commit")
        );
        let read = ObservedEvent::ResponseSent(ObservedResponse::Read(commit_index.next()));
        assert!(violation_for(&mut sim, leader, read).contains("response before commit"));
    }
}
