//! What has happened in a cluster, as far as the checks need it, and the checks.

use raft_model::Index;

use super::entries::Entries;
use super::event::{LIMITED, Limited};
use super::nodes::{Answer, NodeView};

/// The highest term that an exploration can reach.
pub(super) const MAX_TERMS: usize = 7;

/// The most reads.
pub(super) const MAX_READS: usize = 2;

/// What has happened on the way to a state of the cluster.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Default, Debug)]
pub(super) struct History {
    /// All entries that were ever committed.
    committed: Entries,
    /// The last one of them that was committed by then in each term.
    committed_in: [u8; MAX_TERMS + 1],
    /// The number of the node that led each term, from 1. Zero if none did.
    leaders: [u8; MAX_TERMS + 1],
    /// How many of the limited events have happened.
    used: [u8; LIMITED],
    reads: [Read; MAX_READS],
}

#[derive(Clone, Copy, PartialEq, Eq, Hash, Default, Debug)]
enum Read {
    #[default]
    NotAsked,
    /// The last entry that was committed when the client asked. The answer must include it.
    Asked(u8),
    Answered,
}

impl History {
    /// What these nodes know of the time before the exploration.
    pub(super) fn of(nodes: &[&NodeView]) -> History {
        let mut history = History::default();
        for node in nodes {
            let committed = node.log.up_to(node.commit);
            if committed.begins_with(history.committed) {
                history.committed = committed;
                history.committed_in[node.term.0 as usize] = node.commit.0 as u8;
            }
            if node.leads {
                history.leaders[node.term.0 as usize] = node.at + 1;
            }
        }
        history
    }

    /// How many events of this kind have happened.
    pub(super) const fn used(&self, kind: Limited) -> u8 {
        self.used[kind as usize]
    }

    /// Counts an event. A read is asked for when all entries up to now are committed.
    pub(super) fn count(&mut self, kind: Limited) {
        if kind == Limited::Read {
            self.reads[usize::from(self.used(kind))] = Read::Asked(self.committed.last().0 as u8);
        }
        self.used[kind as usize] += 1;
    }

    /// Checks the answers to reads.
    pub(super) fn answered(&mut self, answers: &[Answer]) -> Result<(), String> {
        for (number, index) in answers {
            let read = &mut self.reads[usize::from(*number) - 1];
            let before = std::mem::replace(read, Read::Answered);
            if let (Read::Asked(committed), Some(index)) = (before, index)
                && index.0 < committed.into()
            {
                return Err(format!(
                    "a read is answered as of entry {index}, although entry {committed} was \
                     committed before the client asked"
                ));
            }
        }
        Ok(())
    }

    /// Checks a cluster after a step of the node `now`, which was in the state `before`. `all` are
    /// the nodes after the step.
    pub(super) fn check(
        &mut self,
        before: &NodeView,
        now: &NodeView,
        all: &[&NodeView],
    ) -> Result<(), String> {
        let me = now.at + 1;
        if now.log != before.log
            && let Some(other) = all.iter().find(|other| !now.log.matches(other.log))
        {
            let other = other.at + 1;
            return Err(format!("the logs of nodes {me} and {other} differ below a match"));
        }
        if now.leads && !(before.leads && before.term == now.term) {
            let leader = &mut self.leaders[now.term.0 as usize];
            if *leader != 0 && *leader != me {
                return Err(format!("nodes {leader} and {me} both lead term {}", now.term));
            }
            *leader = me;
            let earlier = self.committed_in[..now.term.0 as usize].iter().max();
            let before = earlier
                .map_or(Entries::default(), |last| self.committed.up_to(Index((*last).into())));
            if !now.log.begins_with(before) {
                return Err(format!(
                    "node {me} leads term {} without an entry that was committed before",
                    now.term
                ));
            }
        }
        if now.commit > before.commit { self.commit(before, now, all) } else { Ok(()) }
    }

    /// The node has learned that more entries are committed.
    fn commit(
        &mut self,
        before: &NodeView,
        now: &NodeView,
        all: &[&NodeView],
    ) -> Result<(), String> {
        let (me, commit) = (now.at + 1, now.commit);
        let own = now.log.up_to(commit);
        if self.committed.begins_with(own) {
            return Ok(());
        }
        if !own.begins_with(self.committed) {
            return Err(format!("node {me} commits other entries up to {commit} than another"));
        }
        let holders = all.iter().filter(|one| one.disk.begins_with(own));
        let holders = holders.fold(0_u8, |set, one| set | 1 << one.at);
        for voters in before.voters {
            if (holders & voters).count_ones() * 2 <= voters.count_ones() {
                return Err(format!("node {me} commits entry {commit} without a quorum of disks"));
            }
        }
        let later =
            all.iter().find(|one| one.leads && one.term > now.term && !one.log.begins_with(own));
        if let Some(later) = later {
            let (leader, term) = (later.at + 1, later.term);
            return Err(format!(
                "node {me} commits entry {commit}, which the leader of term {term}, node {leader}, \
                 lacks"
            ));
        }
        self.committed = own;
        self.committed_in[now.term.0 as usize] = commit.0 as u8;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use raft_model::{LogId, Term};

    use super::*;

    fn node(at: u8, term: u64, leads: bool, log: &[u64], commit: u64) -> NodeView {
        let ids = log.iter().zip(1..).map(|(term, index)| LogId::new(Term(*term), Index(index)));
        let log = Entries::new(ids);
        let (term, commit, voters) = (Term(term), Index(commit), [0b111; 2]);
        NodeView { at, term, leads, log, disk: log, commit, voters }
    }

    fn check(history: &mut History, before: &NodeView, all: &[NodeView]) -> Result<(), String> {
        history.check(before, &all[usize::from(before.at)], &all.iter().collect::<Vec<_>>())
    }

    #[test]
    fn a_second_leader_in_a_term_is_found_even_if_the_first_has_gone() {
        let mut history = History::default();
        let followers = [0, 1, 2].map(|at| node(at, 1, false, &[0], 0));
        let mut first = followers;
        first[0] = node(0, 1, true, &[0, 1], 0);
        assert_eq!(check(&mut history, &followers[0], &first), Ok(()));
        let mut second = followers;
        second[2] = node(2, 1, true, &[0, 1], 0);
        let finding = check(&mut history, &followers[2], &second).unwrap_err();
        assert_eq!(finding, "nodes 1 and 3 both lead term 1");
    }

    #[test]
    fn what_is_committed_is_on_a_quorum_of_disks_and_stays() {
        let mut history = History::default();
        let mut all = [0, 1, 2].map(|at| node(at, 1, at == 0, &[0, 1, 1], 0));
        (all[1].disk, all[2].disk) = (Entries::default(), Entries::default());
        let before = all[0];
        all[0].commit = Index(3);
        let finding = check(&mut history.clone(), &before, &all).unwrap_err();
        assert_eq!(finding, "node 1 commits entry 3 without a quorum of disks");
        all[1].disk = all[1].log;
        assert_eq!(check(&mut history, &before, &all), Ok(()));
        let follower = node(2, 2, false, &[0, 1], 0);
        all[2] = node(2, 2, true, &[0, 1, 2], 0);
        let finding = check(&mut history.clone(), &follower, &all).unwrap_err();
        assert_eq!(finding, "node 3 leads term 2 without an entry that was committed before");
        all[2] = node(2, 2, false, &[0, 1, 2], 3);
        let finding = check(&mut history, &follower, &all).unwrap_err();
        assert_eq!(finding, "node 3 commits other entries up to 3 than another");
    }

    #[test]
    fn a_read_includes_what_was_committed_before_it() {
        let mut history = History::of(&[&node(0, 1, true, &[0, 1, 1], 3)]);
        history.count(Limited::Read);
        assert_eq!(history.clone().answered(&[(1, Some(Index(3)))]), Ok(()));
        assert_eq!(history.clone().answered(&[(1, None)]), Ok(()));
        assert!(history.answered(&[(1, Some(Index(2)))]).unwrap_err().contains("entry 3"));
    }
}
