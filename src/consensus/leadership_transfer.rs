//! Leadership transfer (dissertation, section 3.10). An operator can ask for it, and so can a node
//! that shuts down. A leader also starts one by itself if its disk is stalled, it has lost its
//! vote, or it was elected with a backlog.

use raft_model::{Member, MemberRole, MessageBody, NodeId, Time};

use super::core::{Raft, Role};
use super::event::Event;
use super::interface::{Output, RaftError, RequestToken};
use super::progress::Progress;
use super::timers::Timer;

/// A leadership transfer that is under way. Meanwhile the leader accepts no proposals.
#[derive(Clone, Debug)]
pub(super) struct LeadershipTransfer {
    /// The request that asked for the transfer. `None` if the leader started it by itself.
    token: Option<RequestToken>,
    pub(super) target: Member,
    /// Whether only this target is acceptable, because the request named it.
    is_explicit_target: bool,
    /// When the target was last told to stand for election.
    timeout_now_sent_at: Option<Time>,
    /// Whether the leader steps down even if the target doesn't take over. It keeps leading only if
    /// its disk has recovered and it still votes.
    must_step_down: bool,
    /// Why leadership is transferred, in a few words.
    reason: &'static str,
}

impl Raft {
    pub(super) fn transfer_leadership(
        &mut self,
        token: RequestToken,
        to: Option<NodeId>,
        reason: &'static str,
    ) {
        let error = match &self.role {
            Role::Leader(_) if to == Some(self.config.local_member.id) => {
                return self.outputs.push_back(Output::LeadershipTransferred(token));
            }
            Role::Leader(leader_state) if leader_state.transfer.is_some() => {
                RaftError::TransferInProgress
            }
            Role::Leader(_) => match self.select_transfer_target(to) {
                Some(target) => {
                    let (token, is_explicit_target) = (Some(token), to.is_some());
                    let (timeout_now_sent_at, must_step_down) = (None, false);
                    let transfer = LeadershipTransfer {
                        token,
                        target,
                        is_explicit_target,
                        timeout_now_sent_at,
                        must_step_down,
                        reason,
                    };
                    return self.start_transfer(transfer);
                }
                None => RaftError::NoTransferTarget,
            },
            _ => RaftError::NotLeader(self.leader()),
        };
        self.outputs.push_back(Output::Rejected { token, reason: error });
    }

    /// Gives up leadership without being asked, for example because the disk is stalled.
    pub(super) fn yield_leadership(&mut self, reason: &'static str) {
        let Role::Leader(leader_state) = &mut self.role else { return };
        if let Some(transfer) = &mut leader_state.transfer {
            transfer.must_step_down = true;
        } else if let Some(target) = self.select_transfer_target(None) {
            let (token, timeout_now_sent_at) = (None, None);
            let transfer = LeadershipTransfer {
                token,
                target,
                is_explicit_target: false,
                timeout_now_sent_at,
                must_step_down: true,
                reason,
            };
            self.start_transfer(transfer);
        } else {
            self.become_follower(self.durability.current_term(), None, reason);
        }
    }

    /// Begins a transfer that nobody has asked for. None may be under way. If it fails, this node keeps
    /// leading.
    pub(super) fn start_automatic_transfer(&mut self, target: Member, reason: &'static str) {
        self.start_transfer(LeadershipTransfer {
            token: None,
            target,
            is_explicit_target: false,
            timeout_now_sent_at: None,
            must_step_down: false,
            reason,
        });
    }

    /// Ends a transfer that [`Raft::start_automatic_transfer`] has begun, unless the leader must step down by now.
    pub(super) fn cancel_automatic_transfer(&mut self) {
        let Role::Leader(leader_state) = &self.role else { return };
        let is_automatic =
            |transfer: &LeadershipTransfer| transfer.token.is_none() && !transfer.must_step_down;
        if leader_state.transfer.as_ref().is_some_and(is_automatic) {
            self.abort_transfer();
        }
    }

    /// Whether a member remains a voter, and was heard within an election timeout.
    pub(super) fn is_eligible_target(&self, progress: &Progress) -> bool {
        let remains_voter =
            self.configurations.current().member(progress.member).is_some_and(|info| {
                info.standing.votes() && info.standing.target_role() == Some(MemberRole::Voter)
            });
        remains_voter && progress.is_live(self.now, self.config.election_timeout)
    }

    /// Whether a member could serve soon: it doesn't decline, and has all committed entries.
    fn is_preferred_target(&self, progress: &Progress) -> bool {
        !progress.leadership_readiness.has_declined() && progress.match_index >= self.commit_index
    }

    /// The best target for a transfer: a promising one if there is any, and the one with the longest log.
    /// A node that `to` names is no target while it declines, since writes would stop in vain.
    fn select_transfer_target(&self, to: Option<NodeId>) -> Option<Member> {
        let Role::Leader(leader_state) = &self.role else { return None };
        let eligible_peers = leader_state.peers.iter().filter(|progress| {
            let is_requested =
                |id| progress.member.id == id && !progress.leadership_readiness.has_declined();
            self.is_eligible_target(progress) && to.is_none_or(is_requested)
        });
        eligible_peers
            .max_by_key(|progress| {
                (self.is_preferred_target(progress), progress.match_index, progress.last_contact)
            })
            .map(|progress| progress.member)
    }

    /// If the target of the transfer declines and any other may take its place, chooses a promising one.
    /// Without one the target stays, since its backlog may end in time.
    pub(super) fn retarget_declined_transfer(&mut self) {
        let Role::Leader(leader_state) = &self.role else { return };
        let Some(transfer) =
            leader_state.transfer.as_ref().filter(|transfer| !transfer.is_explicit_target)
        else {
            return;
        };
        if !leader_state
            .peer(transfer.target)
            .is_some_and(|progress| progress.leadership_readiness.has_declined())
        {
            return;
        }
        let best_peer =
            self.select_transfer_target(None).and_then(|member| leader_state.peer(member));
        if let Some(progress) = best_peer.filter(|progress| self.is_preferred_target(progress)) {
            self.retarget_transfer(progress.member);
        }
    }

    fn retarget_transfer(&mut self, target: Member) {
        let Role::Leader(leader_state) = &mut self.role else { return };
        let Some(transfer) = &mut leader_state.transfer else { return };
        transfer.target = target;
        transfer.timeout_now_sent_at = None;
        let reason = transfer.reason;
        self.emit_event(Event::LeadershipTransfer {
            to: target,
            status: "goes to another node",
            reason,
        });
    }

    fn start_transfer(&mut self, transfer: LeadershipTransfer) {
        let Role::Leader(leader_state) = &mut self.role else { return };
        let (to, reason) = (transfer.target, transfer.reason);
        leader_state.transfer = Some(transfer);
        self.timers.set(Timer::Transfer, self.now + self.config.election_timeout);
        self.emit_event(Event::LeadershipTransfer { to, status: "begins", reason });
    }

    /// The connection to a member has ended. If it was the target of the transfer, another target
    /// is chosen. If there is none, the transfer fails at once.
    pub(super) fn retarget_transfer_on_disconnect(&mut self, peer: Member) {
        let next_target = self.select_transfer_target(None);
        let is_member = self.configurations.current().member(self.config.local_member).is_some();
        let Role::Leader(leader_state) = &mut self.role else { return };
        let Some(transfer) = leader_state.transfer.take_if(|current| current.target == peer) else {
            return;
        };
        match next_target.filter(|_| !transfer.is_explicit_target) {
            Some(target) => {
                leader_state.transfer = Some(transfer);
                self.retarget_transfer(target);
            }
            // A removed leader never learns that another node leads, because the others close their
            // connections to it. So the lost connection counts as success.
            None if !is_member && leader_state.has_sent_timeout_now => {
                self.finish_transfer(&transfer, true);
                self.become_follower(
                    self.durability.current_term(),
                    None,
                    "this node is no longer a voter",
                );
            }
            None => {
                leader_state.transfer = Some(transfer);
                self.abort_transfer();
            }
        }
    }

    /// Tells the target to stand for election once it holds the whole log. Repeats that after each
    /// heartbeat interval, since the message may be lost.
    pub(super) fn maybe_send_timeout_now(&mut self) {
        let Role::Leader(leader_state) = &mut self.role else { return };
        let Some(transfer) = &mut leader_state.transfer else { return };
        let (target, last_index) = (transfer.target, self.log.last_index());
        let interval = self.config.heartbeat_interval;
        let is_due =
            transfer.timeout_now_sent_at.is_none_or(|sent_at| self.now >= sent_at + interval);
        let progress = leader_state.peers.iter().find(|progress| progress.member == target);
        // The writes in flight would have an unknown outcome. Without a chosen target, the leader must go.
        if transfer.is_explicit_target && !transfer.must_step_down && self.commit_index < last_index
        {
            return;
        }
        // With a shorter log the target would lose the election.
        if is_due && progress.is_some_and(|progress| progress.match_index == last_index) {
            transfer.timeout_now_sent_at = Some(self.now);
            leader_state.has_sent_timeout_now = true;
            self.send(target, MessageBody::TimeoutNow);
        }
    }

    pub(super) fn abort_transfer(&mut self) {
        let Role::Leader(leader_state) = &mut self.role else { return };
        let Some(transfer) = leader_state.transfer.take() else { return };
        self.finish_transfer(&transfer, false);
        if !transfer.must_step_down {
            return;
        }
        // If no member could take the whole log, the others' disks are no better. If this node
        // stepped down then, there might be no candidate at all.
        let reason = if self.is_disk_stalled() && transfer.timeout_now_sent_at.is_some() {
            "the local disk is stalled and no other node took over"
        } else if !self.is_voter() {
            "this node is no longer a voter and no other node took over"
        } else {
            return;
        };
        self.become_follower(self.durability.current_term(), None, reason);
    }

    pub(super) fn finish_transfer(&mut self, transfer: &LeadershipTransfer, succeeded: bool) {
        let status = if succeeded { "done" } else { "failed" };
        self.emit_event(Event::LeadershipTransfer {
            to: transfer.target,
            status,
            reason: transfer.reason,
        });
        self.outputs.extend(transfer.token.map(|token| {
            if succeeded {
                Output::LeadershipTransferred(token)
            } else {
                Output::Rejected { token, reason: RaftError::TransferFailed }
            }
        }));
    }
}
