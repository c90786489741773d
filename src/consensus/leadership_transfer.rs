//! Leadership transfer (dissertation, section 3.10). An operator can request one, and so can a node
//! that is shutting down. A leader also starts one automatically if its disk is stalled, it is no
//! longer a voter, or it was elected with a backlog of entries to apply. A follower with such a
//! backlog *declines* leadership; see apply_backlog.rs.
//!
//! Every transfer has two phases:
//!
//! 1. *Catch-up*: the leader keeps serving until the target doesn't decline and has nearly the
//!    entire log. Under load every follower lacks some entries, so "nearly" is measured in time, by
//!    rounds as for a new voter (section 4.2.1).
//! 2. *Handover*: the leader rejects proposals, and sends TimeoutNow once the target has the rest.

use std::time::Duration;

use raft_model::events::{RoleChangeReason, TransferStatus};
use raft_model::{Index, Member, MemberRole, MessageBody, NodeId, Time};

use super::core::{Raft, Role};
use super::event::Event;
use super::interface::{Output, RaftError, RequestToken};
use super::progress::Progress;
use super::replication::LeaderState;
use super::timers::Timer;

/// How many election timeouts a named target gets to catch up, if the request's deadline allows.
/// Any other target gets one, since it is the best peer and the leader may have to leave. For a
/// client's request, a timeout in which the target has advanced or declines doesn't count.
const NAMED_TARGET_TIMEOUTS: u32 = 8;

/// A leadership transfer in progress.
#[derive(Clone, Debug)]
pub(super) struct LeadershipTransfer {
    /// The request that started the transfer, or `None` for an automatic transfer.
    token: Option<RequestToken>,
    pub(super) target: Member,
    /// Whether only this target is acceptable, because the request named it.
    is_explicit_target: bool,
    /// When TimeoutNow was last sent to the target.
    timeout_now_sent_at: Option<Time>,
    /// Whether any target of this transfer was sent TimeoutNow.
    has_sent_timeout_now: bool,
    /// When to stop waiting for the target, so that the requester still learns the outcome.
    give_up_at: Option<Time>,
    /// Whether the leader should step down even if the target doesn't take over. `abort_transfer`
    /// has the exceptions, such as a disk that has recovered.
    must_step_down: bool,
    /// A short reason for the transfer.
    reason: RoleChangeReason,
    /// `None` during the handover.
    catch_up: Option<TransferRound>,
    /// How often the timer may still be restarted. The last restart is reserved for the handover.
    timer_restarts_left: u32,
    /// The target's match index when the timer was last set.
    checked_index: Index,
}

/// A round of the catch-up phase, in which the target must store the entries up to `last_index`.
/// The rounds of [`Progress`] won't do: they count a peer whose disk has just stalled as caught up.
#[derive(Clone, Copy, Debug)]
struct TransferRound {
    started_at: Time,
    /// The target's match index at the start of the round.
    start_index: Index,
    /// The leader's last index at the start of the round.
    last_index: Index,
}

impl TransferRound {
    /// Estimates how long the target needs from `match_index` to `last_index` at the speed of this
    /// round. That is at least the round's duration, since a snapshot overstates the speed.
    fn estimate_pause(&self, now: Time, match_index: Index, last_index: Index) -> Duration {
        let stored = match_index.0.saturating_sub(self.start_index.0).max(1);
        let missing = last_index.0 - match_index.0;
        let elapsed = now.since(self.started_at).as_nanos();
        let nanos = elapsed * u128::from(missing.max(stored)) / u128::from(stored);
        u64::try_from(nanos).map_or(Duration::MAX, Duration::from_nanos)
    }
}

impl LeadershipTransfer {
    /// An automatic transfer, which leaves this node the leader if it fails.
    const fn new(target: Member, reason: RoleChangeReason) -> LeadershipTransfer {
        LeadershipTransfer {
            token: None,
            target,
            is_explicit_target: false,
            timeout_now_sent_at: None,
            has_sent_timeout_now: false,
            give_up_at: None,
            must_step_down: false,
            reason,
            catch_up: None,
            timer_restarts_left: 1,
            checked_index: Index::ZERO,
        }
    }

    /// Whether a client's request decides how long the transfer may take.
    fn has_waiting_client(&self, now: Time) -> bool {
        self.give_up_at.is_some_and(|give_up_at| now < give_up_at) && !self.must_step_down
    }

    /// The outcome if the leader steps down. Only after TimeoutNow can a higher term be the result
    /// of this transfer.
    pub(super) const fn step_down_outcome(&self, has_higher_term: bool) -> Result<(), RaftError> {
        if !has_higher_term {
            Err(RaftError::TransferFailed)
        } else if self.has_sent_timeout_now {
            Ok(())
        } else {
            Err(RaftError::LeadershipLost)
        }
    }
}

impl LeaderState {
    /// Whether a transfer is in its handover phase, in which the leader rejects proposals.
    #[inline]
    pub(super) fn is_handing_over(&self) -> bool {
        self.transfer.as_ref().is_some_and(|transfer| transfer.catch_up.is_none())
    }
}

impl Raft {
    /// Whether this leader has a transfer in progress, in either phase.
    #[inline]
    #[must_use]
    pub const fn is_transferring(&self) -> bool {
        matches!(&self.role, Role::Leader(leader_state) if leader_state.transfer.is_some())
    }

    /// Whether this leader's transfer is in its handover phase, in which it rejects proposals.
    #[inline]
    #[must_use]
    pub fn is_handing_over(&self) -> bool {
        matches!(&self.role, Role::Leader(leader_state) if leader_state.is_handing_over())
    }

    /// Handles a request to transfer leadership to the node `to`, or to the best peer if that is
    /// `None`.
    pub(super) fn transfer_leadership(
        &mut self,
        token: RequestToken,
        to: Option<NodeId>,
        reason: RoleChangeReason,
    ) {
        if to.is_none() {
            self.stop_waiting_for_named_target();
        }
        // A client's transfer may wait for long, and the node's own must not.
        if to.is_none() && reason != RoleChangeReason::ClientRequest {
            self.stop_catching_up_if(|transfer| transfer.give_up_at.is_some());
        }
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
                        is_explicit_target: to.is_some(),
                        timer_restarts_left: if to.is_some() { NAMED_TARGET_TIMEOUTS } else { 1 },
                        ..LeadershipTransfer::new(target, reason)
                    };
                    return self.start_transfer(transfer);
                }
                None => RaftError::NoTransferTarget,
            },
            _ => RaftError::NotLeader(self.leader()),
        };
        self.outputs.push_back(Output::Rejected { token, reason: error });
    }

    /// Limits the wait for the target. A quarter of the time, but at most an election timeout, is
    /// reserved for the election and the response.
    pub(super) fn set_transfer_deadline(&mut self, token: RequestToken, deadline: Time) {
        let remaining = deadline.since(self.now);
        let give_up_at = self.now + (remaining - self.config.election_timeout.min(remaining / 4));
        if let Some(transfer) = self.transfer_mut().filter(|transfer| transfer.token == Some(token))
        {
            transfer.give_up_at = Some(give_up_at);
            self.timers.set(Timer::TransferDeadline, give_up_at);
        }
    }

    /// Fails a transfer that is out of time, unless its target may already be campaigning or the
    /// leader has to leave anyway.
    pub(super) fn abort_overdue_transfer(&mut self) {
        if let Some((transfer, _)) = self.transfer_and_target()
            && transfer.give_up_at.is_some_and(|give_up_at| give_up_at <= self.now)
            && (transfer.catch_up.is_some() || !transfer.has_sent_timeout_now)
            && !transfer.must_step_down
        {
            self.abort_transfer();
        }
    }

    /// Fails a transfer whose named target is still catching up, so that it doesn't hold back a
    /// leader that has to leave.
    pub(super) fn stop_waiting_for_named_target(&mut self) {
        self.stop_catching_up_if(|transfer| transfer.is_explicit_target);
    }

    fn stop_catching_up_if(&mut self, condition: fn(&LeadershipTransfer) -> bool) {
        let Role::Leader(leader_state) = &mut self.role else { return };
        let waiting = leader_state
            .transfer
            .take_if(|transfer| condition(transfer) && transfer.catch_up.is_some());
        if let Some(transfer) = waiting {
            self.report_transfer_outcome(&transfer, Err(RaftError::TransferFailed));
        }
    }

    /// Gives up leadership voluntarily, for example because the disk is stalled.
    pub(super) fn yield_leadership(&mut self, reason: RoleChangeReason) {
        self.stop_waiting_for_named_target();
        let Role::Leader(leader_state) = &mut self.role else { return };
        if let Some(transfer) = &mut leader_state.transfer {
            transfer.must_step_down = true;
        } else if let Some(target) = self.select_transfer_target(None) {
            let transfer = LeadershipTransfer {
                must_step_down: true,
                ..LeadershipTransfer::new(target, reason)
            };
            self.start_transfer(transfer);
        } else {
            self.become_follower(self.durability.current_term(), None, reason);
        }
    }

    /// Starts a transfer without a request. No other transfer may be in progress. If it fails, this
    /// node remains the leader.
    pub(super) fn start_automatic_transfer(&mut self, target: Member, reason: RoleChangeReason) {
        self.start_transfer(LeadershipTransfer::new(target, reason));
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
    /// by `to` is not selected while it declines leadership.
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

    /// The transfer in progress, and the progress of its target.
    fn transfer_and_target(&self) -> Option<(&LeadershipTransfer, &Progress)> {
        let Role::Leader(leader_state) = &self.role else { return None };
        let transfer = leader_state.transfer.as_ref()?;
        Some((transfer, leader_state.peer(transfer.target)?))
    }

    fn transfer_mut(&mut self) -> Option<&mut LeadershipTransfer> {
        let Role::Leader(leader_state) = &mut self.role else { return None };
        leader_state.transfer.as_mut()
    }

    /// Moves the transfer in progress to the phase that the state of its target calls for.
    pub(super) fn advance_transfer(&mut self) {
        self.abort_overdue_transfer();
        if let Some(target) = self.better_transfer_target() {
            self.retarget_transfer(target);
        }
        let Some((transfer, target)) = self.transfer_and_target() else { return };
        let has_declined = target.leadership_readiness.has_declined();
        match transfer.catch_up {
            None if has_declined => self.start_catch_up_round(),
            Some(round) if !has_declined && target.match_index >= round.last_index => {
                let pause =
                    round.estimate_pause(self.now, target.match_index, self.log.last_index());
                // However slow a target with all committed entries is, the quorum is no faster.
                if pause < self.config.election_timeout / 2 || self.is_preferred_target(target) {
                    self.start_handover();
                } else {
                    self.start_catch_up_round();
                }
            }
            _ => {}
        }
    }

    /// Starts the catch-up phase, or its next round.
    fn start_catch_up_round(&mut self) {
        let Some((_, target)) = self.transfer_and_target() else { return };
        let round = TransferRound {
            started_at: self.now,
            start_index: target.match_index,
            last_index: self.log.last_index(),
        };
        let Some(transfer) = self.transfer_mut() else { return };
        if transfer.catch_up.replace(round).is_none() {
            self.report_transfer_status(TransferStatus::CatchingUp);
        }
    }

    fn start_handover(&mut self) {
        let Some(transfer) = self.transfer_mut() else { return };
        transfer.catch_up = None;
        transfer.timeout_now_sent_at = None;
        self.restart_transfer_timer();
        // `raft-ctl explain` takes this event for the start of the pause.
        self.report_transfer_status(TransferStatus::Started);
    }

    fn restart_transfer_timer(&mut self) {
        if let Some(transfer) = self.transfer_mut()
            && transfer.timer_restarts_left > 0
        {
            transfer.timer_restarts_left -= 1;
            self.set_transfer_timer();
        }
    }

    fn set_transfer_timer(&mut self) {
        let match_index = self.transfer_and_target().map(|(_, target)| target.match_index);
        if let Some(transfer) = self.transfer_mut() {
            transfer.checked_index = match_index.unwrap_or_default();
        }
        self.timers.set(Timer::Transfer, self.now + self.config.election_timeout);
    }

    /// Fails the transfer, unless its target still responds and has time left to catch up.
    pub(super) fn on_transfer_timeout(&mut self) {
        // Under overload, the entries in flight may take longer than an election timeout.
        if self.has_requested_target_advanced() || self.awaits_declining_target() {
            return self.set_transfer_timer();
        }
        let may_wait = self.transfer_and_target().is_some_and(|(transfer, target)| {
            transfer.catch_up.is_some()
                && transfer.timer_restarts_left > 1
                && self.is_eligible_target(target)
        });
        if may_wait {
            self.restart_transfer_timer();
        } else {
            self.abort_transfer();
        }
    }

    /// Whether the transfer's requester is still waiting, and its target is still storing entries.
    fn has_requested_target_advanced(&self) -> bool {
        self.transfer_and_target().is_some_and(|(transfer, target)| {
            transfer.checked_index < target.match_index
                && transfer.timeout_now_sent_at.is_none()
                && transfer.has_waiting_client(self.now)
        })
    }

    /// Whether a client's transfer waits for its target to apply a backlog. The request's deadline
    /// ends that wait.
    #[must_use]
    pub fn awaits_declining_target(&self) -> bool {
        self.transfer_and_target().is_some_and(|(transfer, target)| {
            transfer.has_waiting_client(self.now)
                && target.leadership_readiness.has_declined()
                && self.is_eligible_target(target)
        })
    }

    /// A preferred target to switch to, if the current target wasn't named, and either declines or
    /// is slower to finish the round.
    fn better_transfer_target(&self) -> Option<Member> {
        let Role::Leader(leader_state) = &self.role else { return None };
        let (transfer, target) =
            self.transfer_and_target().filter(|(transfer, _)| !transfer.is_explicit_target)?;
        let best = leader_state.peer(self.select_transfer_target(None)?)?;
        let is_overtaken = transfer.catch_up.is_some_and(|round| {
            target.match_index < round.last_index && round.last_index <= best.match_index
        });
        let should_switch = is_overtaken || target.leadership_readiness.has_declined();
        (should_switch && self.is_preferred_target(best)).then_some(best.member)
    }

    /// Whether the target has the entire log and doesn't decline.
    fn is_target_ready(&self) -> bool {
        self.transfer_and_target().is_some_and(|(_, target)| {
            target.match_index == self.log.last_index() && self.is_preferred_target(target)
        })
    }

    fn retarget_transfer(&mut self, target: Member) {
        let Role::Leader(leader_state) = &mut self.role else { return };
        let match_index = leader_state.peer(target).map(|progress| progress.match_index);
        let Some(transfer) = &mut leader_state.transfer else { return };
        (transfer.target, transfer.checked_index) = (target, match_index.unwrap_or_default());
        transfer.timeout_now_sent_at = None;
        self.report_transfer_status(TransferStatus::Retargeted);
        if self.transfer_and_target().is_some_and(|(_, target)| !self.is_preferred_target(target)) {
            self.start_catch_up_round();
        }
    }

    fn start_transfer(&mut self, transfer: LeadershipTransfer) {
        let Role::Leader(leader_state) = &mut self.role else { return };
        leader_state.transfer = Some(transfer);
        self.set_transfer_timer();
        if self.is_target_ready() {
            self.start_handover();
        } else {
            self.start_catch_up_round();
        }
    }

    fn report_transfer_status(&mut self, status: TransferStatus) {
        let Some(transfer) = self.transfer_mut() else { return };
        let (to, reason) = (transfer.target, transfer.reason);
        self.emit_event(Event::LeadershipTransfer { to, status, reason });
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
                self.report_transfer_outcome(&transfer, Ok(()));
                self.become_follower(
                    self.durability.current_term(),
                    None,
                    RoleChangeReason::Removed,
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
        // With a shorter log the target would lose the election.
        if !self.is_target_ready() {
            return;
        }
        let Role::Leader(leader_state) = &mut self.role else { return };
        let Some(transfer) = &mut leader_state.transfer else { return };
        let (target, last_index) = (transfer.target, self.log.last_index());
        let interval = self.config.heartbeat_interval;
        let is_due =
            transfer.timeout_now_sent_at.is_none_or(|sent_at| self.now >= sent_at + interval);
        // Wait for inflight writes to commit, or their outcome would be unknown. Without an
        // explicit target, the leader has to leave and doesn't wait.
        if transfer.is_explicit_target && !transfer.must_step_down && self.commit_index < last_index
        {
            return;
        }
        if is_due {
            // A client's target may have used up most of the timeout. If writes resumed during its
            // election, their outcome would be unknown, and the client would be told of a failure.
            if transfer.timeout_now_sent_at.is_none() && transfer.has_waiting_client(self.now) {
                self.timers.set(Timer::Transfer, self.now + self.config.election_timeout);
            }
            transfer.timeout_now_sent_at = Some(self.now);
            transfer.has_sent_timeout_now = true;
            leader_state.has_sent_timeout_now = true;
            self.send(target, MessageBody::TimeoutNow);
        }
    }

    /// Fails the transfer in progress, and steps down if that is still necessary.
    fn abort_transfer(&mut self) {
        // A target that declines gets no TimeoutNow, even if it has finished its round.
        let has_stored_log = self.transfer_and_target().is_some_and(|(transfer, target)| {
            transfer.timeout_now_sent_at.is_some()
                || transfer.catch_up.is_some_and(|round| target.match_index >= round.last_index)
        });
        let Role::Leader(leader_state) = &mut self.role else { return };
        let Some(transfer) = leader_state.transfer.take() else { return };
        self.report_transfer_outcome(&transfer, Err(RaftError::TransferFailed));
        if !transfer.must_step_down {
            return;
        }
        // If no peer could store the entire log, the peers' disks are no better. Stepping down
        // might then leave no candidate at all.
        let reason = if self.is_disk_stalled() && has_stored_log {
            RoleChangeReason::DiskStalledWithoutSuccessor
        } else if !self.is_voter() {
            RoleChangeReason::RemovedWithoutSuccessor
        } else {
            return;
        };
        self.become_follower(self.durability.current_term(), None, reason);
    }

    /// Reports the outcome of a transfer as an event, and to its requester, if any.
    pub(super) fn report_transfer_outcome(
        &mut self,
        transfer: &LeadershipTransfer,
        outcome: Result<(), RaftError>,
    ) {
        self.timers.stop(Timer::TransferDeadline);
        let status = if outcome.is_ok() { TransferStatus::Done } else { TransferStatus::Failed };
        self.emit_event(Event::LeadershipTransfer {
            to: transfer.target,
            status,
            reason: transfer.reason,
        });
        self.outputs.extend(transfer.token.map(|token| match outcome {
            Ok(()) => Output::LeadershipTransferred(token),
            Err(reason) => Output::Rejected { token, reason },
        }));
    }
}
