//! Membership changes: those that operators ask for, and those that a leader makes on its own when
//! nodes arrive.

use super::asked::OWN;
use super::proposals::Waiter;
use super::{Asked, Driver};
use crate::model::{Index, Member, MemberInfo, MemberRole};
use crate::raft::{Input, PeerStatus, Refusal};
use crate::wire::{Reply, ReplyBody, StorageKind};

impl Driver {
    /// An operator wants these members, and has seen the configuration at `expected`. The answer
    /// comes when the first configuration of the change is committed. From then on the cluster
    /// completes the change under any leader, and the status shows its progress.
    pub(super) fn change_members(
        &mut self,
        waiter: Waiter,
        expected: Index,
        members: Vec<MemberInfo>,
    ) {
        if self.stopping.is_stopping() {
            return self.refuse_stopping(waiter.client, waiter.request);
        }
        let token = Asked::Change(self.requests.member_changes.ask(waiter)).token();
        self.note_membership_request(token, waiter.client, &members);
        self.core(Input::ChangeMembers { token, expected, members });
    }

    /// The configuration at `index` is committed. It is the first one of the operator's change, or
    /// already has the members that the operator wants.
    pub(super) fn members_are(&mut self, waiter: Waiter, index: Index) {
        let body = ReplyBody::Members { index };
        self.reply(waiter.client, Reply { id: waiter.request, body });
    }

    pub(super) fn change_unneeded(&mut self, number: u64, index: Index) {
        if let Some(waiter) = self.requests.member_changes.answered(number) {
            self.members_are(waiter, index);
        }
    }

    pub(super) fn change_refused(&mut self, number: u64, reason: Refusal) {
        match self.requests.member_changes.answered(number) {
            Some(waiter) => self.refuse(waiter.client, waiter.request, reason),
            None => self.peers.check_arrivals_later(self.now),
        }
    }

    /// Changes the configuration for one member that has arrived: it fills the vacancy that is
    /// meant for it, or its new address is recorded. A node that keeps its data in memory returns
    /// with a new incarnation, which replaces the old one.
    fn receive_arrivals(&mut self) {
        let found = self.configure_arrival().or_else(|| self.change_for_arrivals());
        if let Some(input) = found {
            self.core(input);
            // There may be others.
            self.peers.check_arrivals_later(self.now);
        } else if self.running_nodes().any(|(member, at)| self.has_successor_at(member, at)) {
            // It may turn out to have returned.
            self.peers.check_arrivals_later(self.now);
        }
    }

    fn configure_arrival(&self) -> Option<Input> {
        let (_, configuration) = self.raft.configuration();
        let vacant = |member: Member| {
            let mut members = configuration.members().iter().filter(|info| info.id == member.id);
            members.any(|info| info.incarnation.is_none())
        };
        let (member, address) = self.peers.connected().find(|(member, _)| vacant(*member))?;
        let token = Asked::Change(OWN).token();
        Some(Input::FillVacancy { token, member, address: address.to_owned() })
    }

    fn change_for_arrivals(&self) -> Option<Input> {
        let (expected, configuration) = self.raft.configuration();
        let mut members = self.goal_with_present_addresses();
        for (member, address) in self.running_nodes() {
            if members.iter().any(|info| info.identity() == Some(member)) {
                continue;
            }
            if self.about.storage == StorageKind::Memory || self.has_returned(member, address) {
                self.replace_incarnation(&mut members, member, address);
            }
        }
        let token = Asked::Change(OWN).token();
        let differs = members != configuration.goal();
        differs.then_some(Input::ChangeMembers { token, expected, members })
    }

    /// The members after the change that is under way, if any, with the addresses from their hellos.
    pub(super) fn goal_with_present_addresses(&self) -> Vec<MemberInfo> {
        let (_, configuration) = self.raft.configuration();
        let mut members = configuration.goal();
        for (member, address) in self.running_nodes() {
            if let Some(info) = members.iter_mut().find(|info| info.identity() == Some(member)) {
                address.clone_into(&mut info.address);
            }
        }
        members
    }

    /// This node and those that are connected to it, with their addresses.
    fn running_nodes(&self) -> impl Iterator<Item = (Member, &str)> {
        let me = (self.about.me, self.about.address.as_str());
        self.peers.connected().chain([me])
    }

    /// Whether a member that is being replaced has its directory again, so that its successor will never
    /// catch up.
    fn has_returned(&self, member: Member, address: &str) -> bool {
        if !self.has_successor_at(member, address) {
            return false;
        }
        // Its connection may be left over from before the loss, unless it has stored the replacement.
        let status = self.raft.status();
        let (index, _) = status.configuration;
        let has_stored = |peer: &PeerStatus| peer.member == member && peer.matched >= index;
        member == self.about.me || status.peers.iter().any(has_stored)
    }

    /// Whether a member is being replaced by a node with its number at this address.
    fn has_successor_at(&self, member: Member, address: &str) -> bool {
        let (_, configuration) = self.raft.configuration();
        let is_leaving = |info: &MemberInfo| info.standing == MemberRole::Leaving;
        let is_successor = |info: &MemberInfo| {
            info.standing == MemberRole::Joining && info.id == member.id && info.address == address
        };
        configuration.member(member).is_some_and(is_leaving)
            && configuration.members().iter().any(is_successor)
    }

    /// Puts a running node in the place of the incarnation with its number, if that one is gone.
    fn replace_incarnation(&self, members: &mut [MemberInfo], member: Member, address: &str) {
        let is_gone = |info: &MemberInfo| {
            info.identity().is_some_and(|old| old != self.about.me && !self.peers.is_connected(old))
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

    /// If members may have arrived, a leader changes the configuration for them and raises the
    /// feature level if it can.
    pub(super) fn handle_arrivals(&mut self) {
        if self.peers.is_arrivals_check_due(self.now) && self.leadership.leads.is_some() {
            self.receive_arrivals();
            self.raise_level();
        }
    }
}
