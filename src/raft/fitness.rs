//! Keeps leadership away from a node with a *backlog*: one that replays its log after a start, or applies
//! committed entries late. Such a node could lead, but its clients would wait until it has applied everything.
//!
//! The caller decides whether this node has one. That changes only who stands for election and when, never
//! who gets a vote, so safety doesn't depend on it.
//!
//! 1. A follower with a backlog *declines* leadership: it sends its leader a refused vote before each answer
//!    to a heartbeat, and in answer to `TimeoutNow`. Leaders of earlier versions ignore that.
//! 2. When it loses its leader, it *holds back*: it lets one election timeout pass before it stands.
//! 3. It may be elected all the same, for example because it has the newest log. It then transfers leadership
//!    as soon as a voter that doesn't decline has the whole log.

use super::core::{Raft, Role};
use super::progress::Progress;
use super::timers::Timer;
use crate::model::{Body, LogId, Member};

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

impl Raft {
    /// Says whether the state machine has so much left to apply that this node couldn't serve clients soon.
    /// A change may move [`Raft::deadline`].
    pub fn note_backlog(&mut self, has_backlog: bool) {
        self.has_backlog = has_backlog;
        if !has_backlog && self.stop_holding_back() {
            self.timers.set(Timer::Election, self.now);
        }
    }

    /// Tells the leader that this node has a backlog, if it has.
    pub(super) fn decline_if_backlog(&mut self, leader: Member) {
        if self.has_backlog {
            self.send(leader, Body::VoteReply { granted: false });
        }
    }

    /// Gives up the leader without standing. Unless another node takes over, this one stands at the next
    /// timeout.
    pub(super) fn hold_back(&mut self) {
        self.become_follower(self.gates.term(), None, HAS_BACKLOG);
        if let Role::Follower(following) = &mut self.role {
            following.holds_back = true;
        }
    }

    /// Returns whether this node was holding back.
    fn stop_holding_back(&mut self) -> bool {
        let Role::Follower(following) = &mut self.role else { return false };
        std::mem::take(&mut following.holds_back)
    }

    /// Another node, whose log ends with `last`, has asked for a pre-vote. If that log is older, the node
    /// may be unable to win, so one that holds back for its sake stands at once.
    pub(super) fn note_candidate(&mut self, last: LogId) {
        if self.stop_holding_back() && last < self.log.last() {
            self.timers.set(Timer::Election, self.now);
        }
    }

    /// Whether this node leads but can't serve yet, while another voter could. It then refuses requests, which
    /// would otherwise wait here for the whole backlog.
    pub(super) fn awaits_relief(&self) -> bool {
        self.relievers().next().is_some()
    }

    /// Transfers leadership if this node awaits relief, and a voter that could serve has the whole log.
    pub(super) fn seek_relief(&mut self) {
        let last = self.log.last_index();
        let reliever = self.relievers().find(|progress| progress.matched == last);
        if let Some(target) = reliever.map(|progress| progress.member) {
            self.transfer_unasked(target, HAS_BACKLOG);
        }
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
