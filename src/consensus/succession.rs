//! The *succession*: the first pre-vote round after a follower has lost its leader.
//!
//! It needs no random timeout, so a leader is replaced sooner. All followers ask for pre-votes as soon as
//! they miss the leader, and these rules choose one of them:
//!
//! 1. The *better* candidate has the newer log, or with equal logs the lower node number. A candidate that
//!    is asked by a better one grants its pre-vote and withdraws.
//! 2. A candidate that is asked by a worse one refuses, and asks everybody again.
//! 3. During a short *grace period*, a majority isn't enough: all connected voters except the lost leader
//!    must agree. So two candidates don't both win the pre-vote and then split the votes.
//! 4. If nobody is elected, ordinary rounds with random timeouts follow.
//!
//! A follower misses its leader after exactly one election timeout, or earlier at a *sign* that the leader's
//! process has ended: a closed port or a restart. Without PreVote there are only ordinary rounds.

use std::cmp::Reverse;

use raft_model::{LogId, Member, NodeId, Time};

use super::core::{Raft, Role};
use super::election::{NO_MESSAGE, Votes};
use super::timers::Timer;

/// The grace period is the election timeout divided by this.
const GRACE_DIVISOR: u32 = 20;

/// What a pre-candidate knows during a succession. It is part of that role, and ends with it.
#[derive(Clone, Copy, Debug)]
pub(super) struct Succession {
    /// The leader that it has lost.
    lost: Member,
    /// The end of the grace period, in which a better candidate may still miss the leader. `None` once it
    /// is over.
    grace_until: Option<Time>,
}

impl Raft {
    /// Restarts the election timer after a message of the leader.
    pub(super) fn await_leader(&mut self, leader: Member) {
        if !self.config.pre_vote {
            return self.set_election_timer();
        }
        self.followed = Some(leader);
        self.leader_gone = None;
        // The timeout isn't random, so that all followers miss the leader at about the same time.
        self.timers.set(Timer::Election, self.now + self.config.election_timeout);
    }

    /// Handles the report that a node's port has refused a connection. It matters only if that node is the
    /// leader, and no connection to it is left.
    pub(super) fn port_closed(&mut self, node: NodeId) {
        if self.leader().is_some_and(|leader| leader.id == node && !self.is_connected(leader)) {
            self.give_up_leader("the leader's port is closed");
        }
    }

    /// Acts as if the election timeout had passed, because the leader's process seems to have ended. `sign`
    /// says why, for the log. It is no proof, since a firewall can look the same. So the pre-vote and a lease
    /// that this node has granted still protect the leader.
    pub(super) fn give_up_leader(&mut self, sign: &'static str) {
        if self.config.pre_vote && matches!(self.role, Role::Follower(_)) {
            self.leader_gone = Some(sign);
            self.election_timeout();
        }
    }

    /// Begins the succession, and sets the timer for the first ordinary round in case it elects nobody.
    pub(super) fn begin_succession(&mut self, lost: Member) {
        // Nodes that have seen no sign refuse pre-votes until the leader has been silent for a whole timeout.
        // So the ordinary round begins a random time after that.
        let timeout = self.config.election_timeout;
        let missed_by_all =
            self.leader_heard.map_or(self.now, |heard| self.now.max(heard + timeout));
        let jitter = self.random.between(timeout / 4, timeout / 2);
        self.timers.set(Timer::Election, missed_by_all + jitter);
        self.ask_as_successor(lost);
    }

    /// Asks for pre-votes, with a new grace period. Earlier pre-votes no longer count, since their senders
    /// may hear the leader again.
    fn ask_as_successor(&mut self, lost: Member) {
        let grace_until = Some(self.now + self.config.election_timeout / GRACE_DIVISOR);
        let votes = Votes::of_successor(Succession { lost, grace_until });
        self.change_role(Role::PreCandidate(votes), self.leader_gone.unwrap_or(NO_MESSAGE));
        self.ask_for_votes();
    }

    /// `Some` while this node is a pre-candidate in a succession.
    pub(super) fn succession(&self) -> Option<Succession> {
        let Role::PreCandidate(votes) = &self.role else { return None };
        votes.succession
    }

    /// Whether this node is in a succession and is a better candidate than `other`, whose log ends with
    /// `last`. It then refuses its pre-vote.
    pub(super) fn outranks(&self, other: Member, last: LogId) -> bool {
        self.succession().is_some()
            && (self.log.last(), Reverse(self.config.me)) > (last, Reverse(other))
    }

    /// Reacts to another candidate, after this node has answered its request for a pre-vote. `is_better`
    /// means that this node has granted it, and so withdraws.
    ///
    /// Otherwise the request shows that the rival has only now missed the leader. It may have refused this
    /// node before, so this node asks again.
    pub(super) fn meet_rival(&mut self, is_better: bool) {
        let Some(Succession { lost, .. }) = self.succession() else { return };
        if is_better {
            self.become_follower(self.gates.term(), None, "another node is the better candidate");
        } else {
            self.ask_as_successor(lost);
        }
    }

    /// Whether a pre-candidate with a majority must still wait: the grace period lasts, and a connected
    /// voter, which may be a better candidate, hasn't granted its pre-vote yet.
    pub(super) fn awaits_rival(&self, votes: &Votes) -> bool {
        let Some(Succession { lost, grace_until: Some(_) }) = votes.succession else {
            return false;
        };
        let mut voters = self
            .others()
            .into_iter()
            .filter(|other| *other != lost && self.configurations.voters().contains(*other));
        voters.any(|voter| self.is_connected(voter) && votes.answer(voter) != Some(true))
    }

    pub(super) fn grace_deadline(&self) -> Option<Time> {
        self.succession()?.grace_until
    }

    /// Ends the grace period. From now on a majority is enough.
    pub(super) fn end_grace(&mut self) {
        if let Role::PreCandidate(Votes { succession: Some(succession), .. }) = &mut self.role {
            succession.grace_until = None;
        }
        self.count_votes();
        // With a majority, this node has just become a candidate. Without one it asks once more: a voter that
        // refused may have missed the leader since. One that doesn't stand itself, or runs an earlier
        // version, sends no request that would show it.
        if self.succession().is_some() {
            self.ask_for_votes();
        }
    }
}
