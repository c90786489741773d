//! Membership changes: those that operators ask for, and those that a leader makes on its own when
//! nodes arrive.

use std::time::Duration;

use raft_consensus::{Input, PeerStatus, Refusal, Token};
use raft_model::{Member, MemberInfo, MemberRole, Time};
use raft_wire::StorageKind;

use super::Members;
use crate::driver::clients::{Clients, RequestRefusal};
use crate::driver::core::{Core, OWN, TokenKind, Waiter};
use crate::driver::replica::Replica;

/// How long a leader waits before it checks again for members that have arrived.
const ARRIVALS_INTERVAL: Duration = Duration::from_secs(1);

impl Members {
    /// Returns the token for an operator's change. The answer comes when the first configuration of the change is
    /// committed. From then on the cluster completes the change under any leader, and the status shows its progress.
    pub(crate) fn await_change(&mut self, waiter: Waiter) -> Token {
        TokenKind::Change(self.changes.ask(waiter)).token()
    }

    /// The core has begun a change, or found it needless. Returns its client, unless it is the node's own.
    pub(crate) fn change_accepted(&mut self, number: u64) -> Option<Waiter> {
        self.changes.answered(number)
    }

    pub(crate) fn change_refused(
        &mut self,
        core: &Core,
        clients: &mut Clients,
        number: u64,
        reason: Refusal,
    ) {
        match self.changes.answered(number) {
            Some(waiter) => clients.refuse(
                waiter.client,
                waiter.request,
                &RequestRefusal::of_core(reason, core),
            ),
            None => self.delay_arrivals_check(core.now()),
        }
    }

    /// A member may have arrived: the leader checks in this turn.
    pub(crate) fn schedule_arrivals_check(&mut self) {
        self.check_arrivals_at = Some(Time::ZERO);
    }

    /// The leader checks again after a while.
    pub(crate) fn delay_arrivals_check(&mut self, now: Time) {
        self.check_arrivals_at = Some(now + ARRIVALS_INTERVAL);
    }

    /// If members may have arrived, a leader changes the configuration for them and raises the
    /// feature level if it can.
    pub(crate) fn handle_arrivals(&mut self, core: &mut Core, replica: &Replica) {
        let is_due = self.check_arrivals_at.take_if(|at| *at <= core.now()).is_some();
        if is_due && core.is_leader() {
            self.receive_arrivals(core);
            self.raise_level(core, replica);
        }
    }

    /// Changes the configuration for one member that has arrived: it fills the vacancy that is
    /// meant for it, or its new address is recorded. A node that keeps its data in memory returns
    /// with a new incarnation, which replaces the old one.
    fn receive_arrivals(&mut self, core: &mut Core) {
        let found = configure_arrival(core).or_else(|| change_for_arrivals(core));
        if let Some(input) = found {
            core.handle(input);
            // There may be others.
            self.delay_arrivals_check(core.now());
        } else if running_nodes(core).any(|(member, at)| has_successor_at(core, member, at)) {
            // It may turn out to have returned.
            self.delay_arrivals_check(core.now());
        }
    }
}

fn configure_arrival(core: &Core) -> Option<Input> {
    let (_, configuration) = core.raft().configuration();
    let vacant = |member: Member| {
        let mut members = configuration.members().iter().filter(|info| info.id == member.id);
        members.any(|info| info.incarnation.is_none())
    };
    let (member, address) = core.peers().connected().find(|(member, _)| vacant(*member))?;
    let token = TokenKind::Change(OWN).token();
    Some(Input::FillVacancy { token, member, address: address.to_owned() })
}

fn change_for_arrivals(core: &Core) -> Option<Input> {
    let (expected, configuration) = core.raft().configuration();
    let mut members = goal_with_present_addresses(core);
    for (member, address) in running_nodes(core) {
        if members.iter().any(|info| info.identity() == Some(member)) {
            continue;
        }
        if core.about().storage == StorageKind::Memory || has_returned(core, member, address) {
            replace_incarnation(core, &mut members, member, address);
        }
    }
    let token = TokenKind::Change(OWN).token();
    let differs = members != configuration.goal();
    differs.then_some(Input::ChangeMembers { token, expected, members })
}

/// The members after the change that is under way, if any, with the addresses from their hellos.
pub(super) fn goal_with_present_addresses(core: &Core) -> Vec<MemberInfo> {
    let (_, configuration) = core.raft().configuration();
    let mut members = configuration.goal();
    for (member, address) in running_nodes(core) {
        if let Some(info) = members.iter_mut().find(|info| info.identity() == Some(member)) {
            address.clone_into(&mut info.address);
        }
    }
    members
}

/// This node and those that are connected to it, with their addresses.
fn running_nodes(core: &Core) -> impl Iterator<Item = (Member, &str)> {
    let me = (core.me(), core.about().address.as_str());
    core.peers().connected().chain([me])
}

/// Whether a member that is being replaced has its directory again, so that its successor will never
/// catch up.
fn has_returned(core: &Core, member: Member, address: &str) -> bool {
    if !has_successor_at(core, member, address) {
        return false;
    }
    // Its connection may be left over from before the loss, unless it has stored the replacement.
    let status = core.raft().status();
    let (index, _) = status.configuration;
    let has_stored = |peer: &PeerStatus| peer.member == member && peer.matched >= index;
    member == core.me() || status.peers.iter().any(has_stored)
}

/// Whether a member is being replaced by a node with its number at this address.
fn has_successor_at(core: &Core, member: Member, address: &str) -> bool {
    let (_, configuration) = core.raft().configuration();
    let is_leaving = |info: &MemberInfo| info.standing == MemberRole::Leaving;
    let is_successor = |info: &MemberInfo| {
        info.standing == MemberRole::Joining && info.id == member.id && info.address == address
    };
    configuration.member(member).is_some_and(is_leaving)
        && configuration.members().iter().any(is_successor)
}

/// Puts a running node in the place of the incarnation with its number, if that one is gone.
fn replace_incarnation(core: &Core, members: &mut [MemberInfo], member: Member, address: &str) {
    let is_gone = |info: &MemberInfo| {
        info.identity().is_some_and(|old| old != core.me() && !core.peers().is_connected(old))
    };
    // Two incarnations with this number mean that a replacement is under way already.
    let mut with_same_id = members.iter_mut().filter(|info| info.id == member.id);
    let Some(info) = with_same_id.next() else { return };
    let is_only_one = with_same_id.next().is_none();
    if is_only_one && is_gone(info) {
        info.incarnation = Some(member.incarnation);
        address.clone_into(&mut info.address);
    }
}
