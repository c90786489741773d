//! Keeps leadership away from a node with a *backlog*: one that replays its log after a start, or applies
//! committed entries late. Such a node could lead, but its clients would wait until it has applied everything.
//!
//! The caller decides whether this node has one. That changes only who stands for election and when, never
//! who gets a vote, so safety doesn't depend on it.
//!
//! 1. A follower with a backlog *declines* leadership: it sends its leader a refused vote before each answer
//!    to a heartbeat, and in answer to `TimeoutNow`. Leaders of earlier versions ignore that.
//! 2. When it loses its leader, it *holds back*: it lets a random election timeout pass before it stands.
//! 3. It may be elected all the same, for example because it has the newest log. It then transfers leadership
//!    as soon as a voter that doesn't decline has the whole log.

use raft_model::{Body, LogId, Member, Term, Time};

use super::core::{Raft, Role};
use super::progress::Progress;
use super::timers::Timer;

pub(super) const HAS_BACKLOG: &str = "the node has too much of its log left to apply";

/// What a leader knows of a member's backlog.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Fitness {
    /// The member has neither declined nor answered a heartbeat of this leader.
    Unknown,
    /// It has declined since its last answer to a heartbeat.
    JustDeclined,
    /// It declined before that answer.
    Declined,
    /// It didn't decline before that answer, so it could serve clients.
    Fit,
}

impl Fitness {
    pub(super) const fn after_heartbeat_reply(self) -> Fitness {
        match self {
            Fitness::JustDeclined => Fitness::Declined,
            Fitness::Unknown | Fitness::Declined | Fitness::Fit => Fitness::Fit,
        }
    }

    pub(super) const fn declines(self) -> bool {
        matches!(self, Fitness::JustDeclined | Fitness::Declined)
    }
}

/// A request for a pre-vote that arrived while this node had a backlog and still heard its leader.
#[derive(Clone, Copy, Debug)]
pub(super) struct EarlyPreVote {
    from: Member,
    candidate_term: Term,
    last: LogId,
    arrived: Time,
}

impl Raft {
    /// Says whether the state machine has so much left to apply that this node couldn't serve clients soon.
    /// A change may move [`Raft::deadline`].
    pub fn note_backlog(&mut self, has_backlog: bool) {
        self.has_backlog = has_backlog;
        if !has_backlog {
            self.stand_if_holding_back();
        }
    }

    /// Tells the leader that this node can't take over, if it has a backlog or abstains.
    pub(super) fn decline_if_unfit(&mut self, leader: Member) {
        if self.has_backlog || self.abstains() {
            self.send(leader, Body::VoteReply { granted: false });
        }
    }

    /// Gives up the leader without standing. Unless another node takes over, this one stands at the next
    /// timeout.
    pub(super) fn hold_back(&mut self) {
        let Role::Follower(following) = &self.role else { return };
        let lost = following.leader;
        let early = following.early_pre_vote;
        self.become_follower(self.gates.term(), None, HAS_BACKLOG);
        if let Role::Follower(following) = &mut self.role {
            following.holds_back_after = lost;
        }
        // In a succession, this node's own request would make an earlier candidate ask again. It sends
        // none, so it answers that candidate a second time.
        if let Some(EarlyPreVote { from, candidate_term, last, arrived }) = early
            && self.now < arrived + self.config.election_timeout
        {
            self.on_pre_vote(from, candidate_term, last);
        }
    }

    /// Lets a node that holds back join the succession at the next tick. In an ordinary round it would
    /// neither wait for a better candidate nor give way to one, and the two could split the votes.
    fn stand_if_holding_back(&mut self) {
        let Role::Follower(following) = &mut self.role else { return };
        let Some(lost) = following.holds_back_after.take() else { return };
        self.followed = self.config.pre_vote.then_some(lost);
        self.timers.set(Timer::Election, self.now);
    }

    /// This node has answered a request for a pre-vote from a candidate whose log ends with `last`.
    pub(super) fn note_candidate(&mut self, from: Member, candidate_term: Term, last: LogId) {
        let is_early = self.has_backlog && self.has_heard_leader();
        let Role::Follower(following) = &mut self.role else { return };
        if is_early {
            // The latest request is enough, since the better of two candidates asks again.
            let arrived = self.now;
            following.early_pre_vote = Some(EarlyPreVote { from, candidate_term, last, arrived });
        }
        if last < self.log.last() {
            // The candidate may be unable to win, so it is no use to hold back for its sake.
            self.stand_if_holding_back();
        } else {
            // The candidate may win. Standing before the next timeout would only disturb it.
            following.holds_back_after = None;
        }
    }

    /// Whether this node leads but can't serve yet, while another voter could. It then refuses requests, which
    /// would otherwise wait here for the whole backlog.
    pub(super) fn awaits_relief(&self) -> bool {
        self.relievers().next().is_some()
    }

    /// Transfers leadership if this node awaits relief, and a voter that could serve has the whole log.
    /// Gives such a transfer up once the node no longer awaits relief.
    pub(super) fn seek_relief(&mut self) {
        if !self.awaits_relief() {
            return self.cancel_unasked_transfer();
        }
        let Role::Leader(leading) = &self.role else { return };
        if leading.transfer.is_some() {
            return;
        }
        // The voters take turns, since one of an earlier version may fail to take over without declining.
        let had_its_turn = |member: Member| Some(member) <= leading.last_reliever;
        let last = self.log.last_index();
        let complete = self.relievers().filter(|progress| progress.matched == last);
        let members = complete.map(|progress| progress.member);
        let Some(target) = members.min_by_key(|member| (had_its_turn(*member), *member)) else {
            return;
        };
        if let Role::Leader(leading) = &mut self.role {
            leading.last_reliever = Some(target);
        }
        self.transfer_unasked(target, HAS_BACKLOG);
    }

    /// The voters that could serve in place of this leader. There are none once it has applied the first
    /// entry of its term: a backlog that arises later is due to the load, which would follow leadership.
    fn relievers(&self) -> impl Iterator<Item = &Progress> {
        let peers: &[Progress] = match &self.role {
            Role::Leader(leading) if self.has_backlog && self.applied < leading.term_start => {
                &leading.peers
            }
            _ => &[],
        };
        peers
            .iter()
            .filter(|progress| progress.fitness == Fitness::Fit && self.may_succeed(progress))
    }
}
