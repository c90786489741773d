//! No promise before it is durable: compares what a node sends with what is on its disk.

use raft_model::{Index, LogId, Term};

use super::World;
use super::invariants::{Broken, Vote};
use super::tap::{Answered, Heard, Promise};

impl World {
    /// Checks what a node has sent in a turn, after all changes of that turn.
    pub(super) fn check_heard(&mut self, machine: usize, heard: &[Heard]) -> Result<(), Broken> {
        for one in heard {
            match one {
                Heard::Promise { to, term, what } => {
                    self.check_promise(machine, *to, *term, *what)?
                }
                Heard::Answered(answered) => self.check_answered(*answered)?,
                _ => {}
            }
        }
        Ok(())
    }

    fn check_promise(
        &mut self,
        machine: usize,
        to: usize,
        term: Term,
        what: Promise,
    ) -> Result<(), Broken> {
        let ledger = &self.ledgers[machine];
        if term > ledger.term() {
            return Err(format!(
                "no promise before it is durable: it speaks in term {term}, and on its disk is {}",
                ledger.term()
            ));
        }
        let Some(me) = self.ledgers.member(machine) else {
            return Err("it speaks and has no directory".to_owned());
        };
        match what {
            Promise::Candidate => self.check_vote(Vote { voter: me, term, candidate: me }),
            Promise::Vote => {
                let durable = ledger.vote(term);
                let meant = durable.filter(|member| usize::from(member.id.number()) == to + 1);
                let Some(candidate) = meant else {
                    return Err(format!(
                        "no promise before it is durable: it votes for node {} in term {term}, \
                         and on its disk is {durable:?}",
                        to + 1
                    ));
                };
                let vote = Vote { voter: me, term, candidate };
                let host = &self.hosts[machine];
                if !host.may_end && !host.disk.holds_vote(self.now, &vote) {
                    return Err(format!("it gives a vote that isn't on its disk: {vote:?}"));
                }
                self.check_vote(vote)
            }
            Promise::Durable(index) => self.check_durable(machine, to, term, index),
            Promise::Nothing => Ok(()),
        }
    }

    /// An unexposed copy may have forgotten its vote.
    fn check_vote(&mut self, vote: Vote) -> Result<(), Broken> {
        match self.cluster.voted(vote) {
            Err(second_vote) if self.branches.has_unexposed_voter => {
                self.fork_history(&second_vote);
                Ok(())
            }
            result => result,
        }
    }

    /// A node tells the leader of this term up to where its log is durable.
    fn check_durable(
        &self,
        machine: usize,
        leader: usize,
        term: Term,
        index: Index,
    ) -> Result<(), Broken> {
        let Some(raft) = self.hosts[leader].raft() else { return Ok(()) };
        if index == Index::ZERO || raft.leads() != Some(term) {
            return Ok(());
        }
        if index > raft.last().index {
            return Err(format!(
                "it says that the log of term {term} is durable up to {index}, and that ends at {}",
                raft.last()
            ));
        }
        match raft.id(index) {
            Some(id) if !self.ledgers[machine].has_held(id) => Err(format!(
                "no promise before it is durable: it says that {id} is durable, and its disk has {}",
                self.ledgers[machine].last()
            )),
            _ => Ok(()),
        }
    }

    /// Whatever a client is told must be committed, and so durable on a quorum.
    fn check_answered(&self, answered: Answered) -> Result<(), Broken> {
        let is_true = match answered {
            Answered::Done(LogId { term, index }) => {
                self.cluster.committed_term(index) == Some(term)
            }
            Answered::Read(index) => index <= self.cluster.committed(),
        };
        match is_true {
            true => Ok(()),
            false => Err(format!(
                "no answer before it is committed: a client is told {answered:?}, and up to {} all \
                 is committed",
                self.cluster.committed()
            )),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use raft_model::{HardState, WriteSeq};
    use raft_storage::LogWork;

    use super::*;
    use crate::world::ledger::Done;
    use crate::world::{Choices, Scenario};

    /// A world without faults that has committed something.
    fn world() -> World {
        let choices = Choices {
            nodes: Some(3),
            faults: Some(Vec::new()),
            time: Some(Duration::from_secs(60)),
            ..Choices::default()
        };
        let mut world = World::new(&Scenario::draw(5, &choices), false);
        while world.cluster.committed() < Index(30) && world.finding.is_none() {
            world.advance();
        }
        assert_eq!(world.finding, None);
        world
    }

    /// The leader, its term, and a follower.
    fn places(world: &World) -> (usize, Term, usize) {
        let leader = world.leader().expect("something was committed");
        (leader, world.seen[leader].term, (leader + 1) % 3)
    }

    fn says(world: &mut World, machine: usize, heard: Heard) -> String {
        world.check_heard(machine, &[heard]).err().unwrap_or_default()
    }

    #[test]
    fn a_vote_that_is_not_on_the_disk_is_found() {
        let mut world = world();
        let (_, term, follower) = places(&world);
        let to = (follower + 1) % 3;
        let other = Heard::Promise { to: follower, term, what: Promise::Vote };
        assert!(says(&mut world, follower, other).contains("it votes for node"));
        let later = Heard::Promise { to, term: Term(term.0 + 1), what: Promise::Nothing };
        assert!(says(&mut world, follower, later).contains("it speaks in term"));
        let same = Heard::Promise { to, term, what: Promise::Nothing };
        assert_eq!(says(&mut world, follower, same), "");
    }

    #[test]
    fn an_acknowledged_index_that_is_not_on_the_disk_is_found() {
        let mut world = world();
        let (leader, term, follower) = places(&world);
        let durable = |index| Heard::Promise { to: leader, term, what: Promise::Durable(index) };
        let last = world.ledgers[follower].last().index;
        assert_eq!(says(&mut world, follower, durable(last)), "");
        // This node has the term but no entries.
        let hard_state = Some(HardState { term, vote: None, ..HardState::default() });
        let (seq, keep, batches) = (WriteSeq(1), LogId::ORIGIN, Vec::new());
        world.ledgers[follower] = Default::default();
        world.ledgers[follower].give(&LogWork::Write { seq, hard_state, keep, batches });
        world.ledgers[follower].done(Done::All);
        assert!(says(&mut world, follower, durable(last)).contains("is durable, and its disk has"));
        let beyond = durable(Index(1 << 40));
        assert!(says(&mut world, follower, beyond).contains("and that ends at"));
    }

    #[test]
    fn an_answer_to_what_is_not_committed_is_found() {
        let mut world = world();
        let (leader, _, _) = places(&world);
        let committed = world.cluster.committed();
        let term = world.cluster.committed_term(committed).expect("it is committed");
        let done = |index| Heard::Answered(Answered::Done(LogId::new(term, index)));
        assert_eq!(says(&mut world, leader, done(committed)), "");
        assert!(says(&mut world, leader, done(committed.next())).contains("no answer before"));
        let read = Heard::Answered(Answered::Read(committed.next()));
        assert!(says(&mut world, leader, read).contains("no answer before"));
    }
}
