//! The first pre-vote after a leader is lost. It needs no random timeout: all followers ask as soon
//! as they miss the leader, and each gives way to a better candidate. If it elects nobody, ordinary
//! rounds follow. Without PreVote there are only those.

use std::cmp::Reverse;

use super::core::{Raft, Role};
use super::election::{NO_MESSAGE, Votes};
use super::timers::Timer;
use crate::model::{LogId, Member, NodeId, Time};

/// The grace period is the election timeout divided by this.
const GRACE_DIVISOR: u32 = 20;

/// What a pre-candidate knows in this round.
#[derive(Clone, Copy, Debug)]
pub(super) struct Succession {
    /// The leader that it has lost.
    lost: Member,
    /// Until then a majority isn't enough: a better candidate may miss the leader a moment later.
    grace_until: Option<Time>,
}

impl Raft {
    /// Restarts the election timer after a message of the leader.
    pub(super) fn await_leader(&mut self, leader: Member) {
        if !self.config.pre_vote {
            return self.set_election_timer();
        }
        (self.followed, self.leader_gone) = (Some(leader), None);
        self.timers.set(Timer::Election, self.now + self.config.election_timeout);
    }

    /// A node's port has refused a connection.
    pub(super) fn port_closed(&mut self, node: NodeId) {
        if self.leader().is_some_and(|leader| leader.id == node && !self.is_connected(leader)) {
            self.give_up_leader("the leader's port is closed");
        }
    }

    /// The leader's process seems to have ended, so the timeout needn't pass. That is no proof, as a
    /// firewall gives the same signs: the pre-vote and a lease grant still protect the leader.
    pub(super) fn give_up_leader(&mut self, sign: &'static str) {
        if self.config.pre_vote && matches!(self.role, Role::Follower(_)) {
            self.leader_gone = Some(sign);
            self.election_timeout();
        }
    }

    pub(super) fn begin_succession(&mut self, lost: Member) {
        // The next round comes when nodes that have seen no sign have missed the leader, too.
        let timeout = self.config.election_timeout;
        let missed = self.leader_heard.map_or(self.now, |heard| self.now.max(heard + timeout));
        self.timers.set(Timer::Election, missed + self.random.between(timeout / 4, timeout / 2));
        self.ask_as_successor(lost);
    }

    /// Asks for pre-votes. Earlier ones don't count, since their senders may hear the leader again.
    fn ask_as_successor(&mut self, lost: Member) {
        let grace_until = Some(self.now + self.config.election_timeout / GRACE_DIVISOR);
        let votes = Votes::of_successor(Succession { lost, grace_until });
        self.change_role(Role::PreCandidate(votes), self.leader_gone.unwrap_or(NO_MESSAGE));
        self.ask_for_votes();
    }

    pub(super) fn succession(&self) -> Option<Succession> {
        let Role::PreCandidate(votes) = &self.role else { return None };
        votes.succession
    }

    /// Whether this node refuses a pre-vote in favour of its own. Of two equal logs, the node with
    /// the lower number goes first.
    pub(super) fn goes_before(&self, other: Member, last: LogId) -> bool {
        self.succession().is_some()
            && (self.log.last(), Reverse(self.config.me)) > (last, Reverse(other))
    }

    /// This node has answered a request for its pre-vote. It gives way to a better candidate. A worse
    /// one has only now missed the leader and may have refused before, so this node asks again.
    pub(super) fn meet_rival(&mut self, is_better: bool) {
        let Some(Succession { lost, .. }) = self.succession() else { return };
        if is_better {
            self.become_follower(self.gates.term(), None, "another node is the better candidate");
        } else {
            self.ask_as_successor(lost);
        }
    }

    /// Whether the grace period lasts, and a connected voter hasn't granted its pre-vote yet.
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

    /// From now on a majority is enough. Without one, this node asks once more: a voter that doesn't
    /// stand itself, or runs an earlier version, doesn't say when it misses the leader.
    pub(super) fn end_grace(&mut self) {
        if let Role::PreCandidate(Votes { succession: Some(succession), .. }) = &mut self.role {
            succession.grace_until = None;
        }
        self.count_votes();
        if self.succession().is_some() {
            self.ask_for_votes();
        }
    }
}
