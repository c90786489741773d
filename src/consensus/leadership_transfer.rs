//! Leadership transfer (dissertation, section 3.10). An operator can request one, and so can a node
//! that is shutting down. A leader also starts one automatically if its disk is stalled, it is no
//! longer a voter, or it was elected with a backlog of entries to apply. A follower with such a
//! backlog *declines* leadership; see apply_backlog.rs.

use raft_model::{Member, MemberRole, MessageBody, NodeId, Time};

use super::core::{Raft, Role};
use super::event::Event;
use super::interface::{Output, RaftError, RequestToken};
use super::progress::Progress;
use super::timers::Timer;

/// A leadership transfer in progress. The leader rejects proposals until it finishes.
#[derive(Clone, Debug)]
pub(super) struct LeadershipTransfer {
    /// The request that started the transfer, or `None` for an automatic transfer.
    token: Option<RequestToken>,
    pub(super) target: Member,
    /// Whether only this target is acceptable, because the request named it.
    is_explicit_target: bool,
    /// When TimeoutNow was last sent to the target.
    timeout_now_sent_at: Option<Time>,
    /// Whether the leader should step down even if the target doesn't take over. `abort_transfer`
    /// has the exceptions, such as a disk that has recovered.
    must_step_down: bool,
    /// A short reason for the transfer.
    reason: &'static str,
}

impl Raft {
    /// Handles a request to transfer leadership to the node `to`, or to the best peer if that is
    /// `None`.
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
                    let transfer = LeadershipTransfer {
                        token: Some(token),
                        target,
                        is_explicit_target: to.is_some(),
                        timeout_now_sent_at: None,
                        must_step_down: false,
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

    /// Gives up leadership voluntarily, for example because the disk is stalled.
    pub(super) fn yield_leadership(&mut self, reason: &'static str) {
        let Role::Leader(leader_state) = &mut self.role else { return };
        if let Some(transfer) = &mut leader_state.transfer {
            transfer.must_step_down = true;
        } else if let Some(target) = self.select_transfer_target(None) {
            let transfer = LeadershipTransfer {
                token: None,
                target,
                is_explicit_target: false,
                timeout_now_sent_at: None,
                must_step_down: true,
                reason,
            };
            self.start_transfer(transfer);
        } else {
            self.become_follower(self.durability.current_term(), None, reason);
        }
    }

    /// Starts a transfer without a request. No other transfer may be in progress. If it fails, this
    /// node remains the leader.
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

    /// Cancels a transfer started by [`Raft::start_automatic_transfer`], unless the leader now has
    /// to step down.
    pub(super) fn cancel_automatic_transfer(&mut self) {
        let Role::Leader(leader_state) = &self.role else { return };
        let is_automatic =
            |transfer: &LeadershipTransfer| transfer.token.is_none() && !transfer.must_step_down;
        if leader_state.transfer.as_ref().is_some_and(is_automatic) {
            self.abort_transfer();
        }
    }

    /// Whether a peer will remain a voter and has responded within an election timeout.
    pub(super) fn is_eligible_target(&self, progress: &Progress) -> bool {
        let remains_voter =
            self.configurations.current().member(progress.member).is_some_and(|info| {
                info.standing.votes() && info.standing.target_role() == Some(MemberRole::Voter)
            });
        remains_voter && progress.is_live(self.now, self.config.election_timeout)
    }

    /// Whether a peer could serve soon: it hasn't declined leadership, and has all committed
    /// entries.
    fn is_preferred_target(&self, progress: &Progress) -> bool {
        !progress.leadership_readiness.has_declined() && progress.match_index >= self.commit_index
    }

    /// Selects the best transfer target: preferred targets first, then by longest log. A node named
    /// by `to` is not selected while it declines leadership, since writes would be blocked for
    /// nothing.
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

    /// Switches to a preferred target if the current target declines and wasn't explicitly
    /// requested. If there is none, the target is kept, since it may clear its backlog in time.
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

    /// Selects another target if the disconnected `peer` was the transfer target. If there is none,
    /// the transfer fails immediately.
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
            // A removed leader never learns about the new leader, because the remaining members
            // close their connections to it. The disconnect therefore counts as success.
            None if !is_member && leader_state.has_sent_timeout_now => {
                self.report_transfer_outcome(&transfer, true);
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

    /// Sends TimeoutNow once the target has the entire log. Resends it every heartbeat interval,
    /// since the message may be lost.
    pub(super) fn maybe_send_timeout_now(&mut self) {
        let Role::Leader(leader_state) = &mut self.role else { return };
        let Some(transfer) = &mut leader_state.transfer else { return };
        let (target, last_index) = (transfer.target, self.log.last_index());
        let interval = self.config.heartbeat_interval;
        let is_due =
            transfer.timeout_now_sent_at.is_none_or(|sent_at| self.now >= sent_at + interval);
        let progress = leader_state.peers.iter().find(|progress| progress.member == target);
        // Wait for inflight writes to commit, or their outcome would be unknown. Without an
        // explicit target, the leader has to leave and doesn't wait.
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

    /// Fails the transfer in progress, and steps down if that is still necessary.
    pub(super) fn abort_transfer(&mut self) {
        let Role::Leader(leader_state) = &mut self.role else { return };
        let Some(transfer) = leader_state.transfer.take() else { return };
        self.report_transfer_outcome(&transfer, false);
        if !transfer.must_step_down {
            return;
        }
        // If no peer could store the entire log, the peers' disks are no better. Stepping down
        // might then leave no candidate at all.
        let reason = if self.is_disk_stalled() && transfer.timeout_now_sent_at.is_some() {
            "the local disk is stalled and no other node took over"
        } else if !self.is_voter() {
            "this node is no longer a voter and no other node took over"
        } else {
            return;
        };
        self.become_follower(self.durability.current_term(), None, reason);
    }

    /// Reports the outcome of a transfer as an event, and to its requester, if any.
    pub(super) fn report_transfer_outcome(
        &mut self,
        transfer: &LeadershipTransfer,
        succeeded: bool,
    ) {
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
