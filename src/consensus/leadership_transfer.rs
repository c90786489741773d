//! Leadership transfer (dissertation, section 3.10). An operator can ask for it, and so can a node
//! that shuts down. A leader also starts one by itself if its disk is stalled, it has lost its
//! vote, or it was elected with a backlog.

use raft_model::{Body, Member, MemberRole, NodeId, Time};

use super::core::{Raft, Role};
use super::event::Event;
use super::io::{Output, Refusal, Token};
use super::progress::Progress;
use super::timers::Timer;

/// A leadership transfer that is under way. Meanwhile the leader accepts no proposals.
#[derive(Clone, Debug)]
pub(super) struct LeadershipTransfer {
    /// The request that asked for the transfer. `None` if the leader started it by itself.
    token: Option<Token>,
    pub(super) target: Member,
    /// Whether only this target is acceptable, because the request named it.
    is_chosen: bool,
    /// When the target was last told to stand for election.
    timeout_now_sent: Option<Time>,
    /// Whether the leader steps down even if the target doesn't take over. It keeps leading only if
    /// its disk has recovered and it still votes.
    step_down: bool,
    /// Why leadership is transferred, in a few words.
    reason: &'static str,
}

impl Raft {
    pub(super) fn transfer_leadership(
        &mut self,
        token: Token,
        to: Option<NodeId>,
        reason: &'static str,
    ) {
        let refusal = match &self.role {
            Role::Leader(_) if to == Some(self.config.me.id) => {
                return self.outputs.push_back(Output::Transferred(token));
            }
            Role::Leader(leading) if leading.transfer.is_some() => Refusal::Transferring,
            Role::Leader(_) => match self.successor(to) {
                Some(target) => {
                    let (token, is_chosen) = (Some(token), to.is_some());
                    let (timeout_now_sent, step_down) = (None, false);
                    let transfer = LeadershipTransfer {
                        token,
                        target,
                        is_chosen,
                        timeout_now_sent,
                        step_down,
                        reason,
                    };
                    return self.begin_transfer(transfer);
                }
                None => Refusal::NoTarget,
            },
            _ => Refusal::NotLeader(self.leader()),
        };
        self.outputs.push_back(Output::Refused { token, reason: refusal });
    }

    /// Gives up leadership without being asked, for example because the disk is stalled.
    pub(super) fn yield_leadership(&mut self, reason: &'static str) {
        let Role::Leader(leading) = &mut self.role else { return };
        if let Some(transfer) = &mut leading.transfer {
            transfer.step_down = true;
        } else if let Some(target) = self.successor(None) {
            let (token, timeout_now_sent) = (None, None);
            let transfer = LeadershipTransfer {
                token,
                target,
                is_chosen: false,
                timeout_now_sent,
                step_down: true,
                reason,
            };
            self.begin_transfer(transfer);
        } else {
            self.become_follower(self.gates.term(), None, reason);
        }
    }

    /// Begins a transfer that nobody has asked for. None may be under way. If it fails, this node keeps
    /// leading.
    pub(super) fn transfer_unasked(&mut self, target: Member, reason: &'static str) {
        self.begin_transfer(LeadershipTransfer {
            token: None,
            target,
            is_chosen: false,
            timeout_now_sent: None,
            step_down: false,
            reason,
        });
    }

    /// Ends a transfer that [`Raft::transfer_unasked`] has begun, unless the leader must step down by now.
    pub(super) fn cancel_unasked_transfer(&mut self) {
        let Role::Leader(leading) = &self.role else { return };
        let is_unasked =
            |transfer: &LeadershipTransfer| transfer.token.is_none() && !transfer.step_down;
        if leading.transfer.as_ref().is_some_and(is_unasked) {
            self.transfer_timeout();
        }
    }

    /// Whether a member remains a voter, and was heard within an election timeout.
    pub(super) fn may_succeed(&self, progress: &Progress) -> bool {
        let stays = self.configurations.current().member(progress.member).is_some_and(|info| {
            info.standing.votes() && info.standing.goal() == Some(MemberRole::Voter)
        });
        stays && progress.is_live(self.now, self.config.election_timeout)
    }

    /// Whether a member could serve soon: it doesn't decline, and has all committed entries.
    fn is_promising(&self, progress: &Progress) -> bool {
        !progress.fitness.declines() && progress.matched >= self.commit
    }

    /// The best target for a transfer: a promising one if there is any, and the one with the longest log.
    /// A node that `to` names is no target while it declines, since writes would stop in vain.
    fn successor(&self, to: Option<NodeId>) -> Option<Member> {
        let Role::Leader(leading) = &self.role else { return None };
        let able = leading.peers.iter().filter(|progress| {
            let is_wanted = |id| progress.member.id == id && !progress.fitness.declines();
            self.may_succeed(progress) && to.is_none_or(is_wanted)
        });
        able.max_by_key(|progress| (self.is_promising(progress), progress.matched, progress.heard))
            .map(|progress| progress.member)
    }

    /// If the target of the transfer declines and any other may take its place, chooses a promising one.
    /// Without one the target stays, since its backlog may end in time.
    pub(super) fn replace_declining_successor(&mut self) {
        let Role::Leader(leading) = &self.role else { return };
        let Some(transfer) = leading.transfer.as_ref().filter(|transfer| !transfer.is_chosen)
        else {
            return;
        };
        if !leading.peer(transfer.target).is_some_and(|progress| progress.fitness.declines()) {
            return;
        }
        let best = self.successor(None).and_then(|member| leading.peer(member));
        if let Some(progress) = best.filter(|progress| self.is_promising(progress)) {
            self.redirect_transfer(progress.member);
        }
    }

    fn redirect_transfer(&mut self, target: Member) {
        let Role::Leader(leading) = &mut self.role else { return };
        let Some(transfer) = &mut leading.transfer else { return };
        transfer.target = target;
        transfer.timeout_now_sent = None;
        let reason = transfer.reason;
        self.event(Event::Transfer { to: target, what: "goes to another node", reason });
    }

    fn begin_transfer(&mut self, transfer: LeadershipTransfer) {
        let Role::Leader(leading) = &mut self.role else { return };
        let (to, reason) = (transfer.target, transfer.reason);
        leading.transfer = Some(transfer);
        self.timers.set(Timer::Transfer, self.now + self.config.election_timeout);
        self.event(Event::Transfer { to, what: "begins", reason });
    }

    /// The connection to a member has ended. If it was the target of the transfer, another target
    /// is chosen. If there is none, the transfer fails at once.
    pub(super) fn successor_disconnected(&mut self, gone: Member) {
        let next = self.successor(None);
        let is_member = self.configurations.current().member(self.config.me).is_some();
        let Role::Leader(leading) = &mut self.role else { return };
        let Some(transfer) = leading.transfer.take_if(|now| now.target == gone) else { return };
        match next.filter(|_| !transfer.is_chosen) {
            Some(target) => {
                leading.transfer = Some(transfer);
                self.redirect_transfer(target);
            }
            // A removed leader never learns that another node leads, because the others close their
            // connections to it. So the lost connection counts as success.
            None if !is_member && leading.has_sent_timeout_now => {
                self.end_transfer(&transfer, true);
                self.become_follower(self.gates.term(), None, "this node is no longer a voter");
            }
            None => {
                leading.transfer = Some(transfer);
                self.transfer_timeout();
            }
        }
    }

    /// Tells the target to stand for election once it holds the whole log. Repeats that after each
    /// heartbeat interval, since the message may be lost.
    pub(super) fn send_timeout_now(&mut self) {
        let Role::Leader(leading) = &mut self.role else { return };
        let Some(transfer) = &mut leading.transfer else { return };
        let (target, last) = (transfer.target, self.log.last_index());
        let interval = self.config.heartbeat_interval;
        let due = transfer.timeout_now_sent.is_none_or(|at| self.now >= at + interval);
        let progress = leading.peers.iter().find(|progress| progress.member == target);
        // The writes in flight would have an unknown outcome. Without a chosen target, the leader must go.
        if transfer.is_chosen && !transfer.step_down && self.commit < last {
            return;
        }
        // With a shorter log the target would lose the election.
        if due && progress.is_some_and(|progress| progress.matched == last) {
            transfer.timeout_now_sent = Some(self.now);
            leading.has_sent_timeout_now = true;
            self.send(target, Body::TimeoutNow);
        }
    }

    pub(super) fn transfer_timeout(&mut self) {
        let Role::Leader(leading) = &mut self.role else { return };
        let Some(transfer) = leading.transfer.take() else { return };
        self.end_transfer(&transfer, false);
        if !transfer.step_down {
            return;
        }
        // If no member could take the whole log, the others' disks are no better. If this node
        // stepped down then, there might be no candidate at all.
        let reason = if self.disk_is_stalled() && transfer.timeout_now_sent.is_some() {
            "the local disk is stalled and no other node took over"
        } else if !self.is_voter() {
            "this node is no longer a voter and no other node took over"
        } else {
            return;
        };
        self.become_follower(self.gates.term(), None, reason);
    }

    pub(super) fn end_transfer(&mut self, transfer: &LeadershipTransfer, succeeded: bool) {
        let what = if succeeded { "done" } else { "failed" };
        self.event(Event::Transfer { to: transfer.target, what, reason: transfer.reason });
        self.outputs.extend(transfer.token.map(|token| {
            if succeeded {
                Output::Transferred(token)
            } else {
                Output::Refused { token, reason: Refusal::TransferFailed }
            }
        }));
    }
}
