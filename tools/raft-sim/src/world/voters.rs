//! What changes of the members must guarantee. A node that becomes a voter has nearly the whole
//! log, since otherwise nothing is committed until it does. And without faults, no node ends the
//! term of a leader that most voters know.

use std::collections::VecDeque;

use raft_model::{Index, Member, MemberRole, Term};

use super::invariants::Broken;
use super::majorities::decides;
use super::{Phase, World};

/// How many checks of a leader are remembered. There are two in each election timeout. A node has
/// caught up if it has all entries that existed two timeouts ago.
const REMEMBERED_CHECKS: usize = 8;

/// What is known of a node that leads.
#[derive(Clone, Debug, Default)]
pub(super) struct Watched {
    /// The end of its log at the last checks, and the term in which it led.
    ends: VecDeque<(Option<Term>, Index)>,
    /// Its configuration after its last turn.
    members_at: Index,
    /// The term in which it led at the last check, and its configuration, if no node had a reason
    /// to end that term.
    steady: Option<(Term, Index)>,
    /// The last term in which it transferred leadership, or began to.
    transferred_in: Option<Term>,
    /// When it last heard a leader, as it knew after its last turn.
    leader_heard_at: Option<u64>,
}

impl World {
    /// Checks all nodes, twice in each election timeout.
    pub(super) fn watch(&mut self) {
        for machine in 0..self.hosts.len() {
            // When it goes on, it may finish a turn for which it has read the clock long ago.
            if self.hosts[machine].paused_until > self.now {
                self.watched[machine].ends.clear();
            }
            let (leads, last) = (self.seen[machine].leads, self.seen[machine].last.index);
            let steady = self.is_steady(machine);
            let watched = &mut self.watched[machine];
            watched.ends.push_back((leads, last));
            if watched.ends.len() > REMEMBERED_CHECKS {
                watched.ends.pop_front();
            }
            watched.steady = steady;
        }
    }

    /// The term of a leader that no node has a reason to replace: most voters have just heard from
    /// it, there are no faults, no node is in a later term, and neither a leadership transfer nor a
    /// change of the members is in progress. An answer of the voters proves nothing, because it may
    /// have been sent before the faults ended. So may the request to take over, from a transfer
    /// that was given up since.
    fn is_steady(&self, machine: usize) -> Option<(Term, Index)> {
        let term = self.seen[machine].leads?;
        if self.watched[machine].transferred_in == Some(term) {
            return None;
        }
        let is_calm = matches!(self.phase, Phase::Healed | Phase::Quiet)
            && self.seen.iter().all(|seen| seen.term <= term);
        let driver = self.hosts[machine].server.as_ref().filter(|_| is_calm)?.driver()?;
        let status = driver.raft().status();
        let (index, members) = driver.raft().configuration();
        if status.transferring.is_some() || members.is_joint() || members.is_prepared() {
            return None;
        }
        let recently = self.faults.election / 3;
        let me = self.ledgers.member(machine)?;
        let has_heard = |member: Member| {
            (0..self.hosts.len()).any(|voter| {
                let heard = self.watched[voter].leader_heard_at;
                self.ledgers.member(voter) == Some(member)
                    && self.is_up(voter)
                    && self.seen[voter].term == term
                    && heard.is_some_and(|at| self.now < at + recently)
            })
        };
        let votes = members.is_voter(me);
        let is_heard = decides(members, |info| info.identity().is_some_and(has_heard));
        (votes && is_heard).then_some((term, index))
    }

    /// A leader transfers leadership, for whatever reason.
    pub(super) fn transfers_leadership(&mut self, machine: usize) {
        let term = self.hosts[machine].raft().and_then(|raft| raft.leads());
        let watched = &mut self.watched[machine];
        (watched.steady, watched.transferred_in) = (None, term);
        self.disturb_leadership_transfer(machine);
    }

    /// Checks a node after one of its turns.
    pub(super) fn check_voters(&mut self, machine: usize) -> Result<(), Broken> {
        let Some(raft) = self.hosts[machine].raft() else { return Ok(()) };
        let (index, configuration) = raft.configuration();
        let (leads, term) = (raft.leads(), self.seen[machine].term);
        // A node that led itself in an earlier term may not have heard this one's leader yet.
        let heard_ago = raft.term_and_leader().1.and_then(|_| raft.leader_heard_ago());
        let heard_ago = heard_ago.map(|ago| ago.as_nanos() as u64);
        let leader_heard_at = heard_ago.map(|ago| self.now.saturating_sub(ago));
        let watched = &mut self.watched[machine];
        let is_new = std::mem::replace(&mut watched.members_at, index) != index;
        watched.leader_heard_at = leader_heard_at;
        if let Some((steady, members_at)) = watched.steady
            && leads.is_none()
        {
            watched.steady = None;
            if term > steady && members_at == index {
                return Err(format!(
                    "term {term} ends term {steady} while its leader is heard, without any fault"
                ));
            }
        }
        let Some(term) = leads.filter(|_| is_new && configuration.is_joint()) else {
            return Ok(());
        };
        let is_long = watched.ends.len() == REMEMBERED_CHECKS
            && watched.ends.iter().all(|(leads, _)| *leads == Some(term));
        let Some((_, end)) = watched.ends.front().copied().filter(|_| is_long) else {
            return Ok(());
        };
        for info in
            configuration.members().iter().filter(|info| info.standing == MemberRole::Incoming)
        {
            let ledger = info
                .identity()
                .and_then(|member| self.ledgers.of(member).max_by_key(|ledger| ledger.last()));
            let last = ledger.map_or(Index::ZERO, |ledger| ledger.last().index);
            if last < end && info.identity() != self.ledgers.member(machine) {
                return Err(format!(
                    "node {} is to vote with a log up to {last}, and more than three election \
                     timeouts ago the leader's ended at {end}",
                    info.id
                ));
            }
        }
        Ok(())
    }
}
