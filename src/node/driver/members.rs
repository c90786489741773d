//! Membership changes: those that operators ask for, and those that a leader makes on its own when
//! nodes arrive.

use super::asked::OWN;
use super::proposals::Waiter;
use super::{Asked, Driver};
use crate::model::{Index, Member, MemberInfo};
use crate::raft::{Input, Refusal};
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
        // If a change is under way, this one keeps its goal.
        let before = configuration.goal();
        let mut members = before.clone();
        let me = (self.about.me, self.about.address.as_str());
        for (member, address) in self.peers.connected().chain([me]) {
            if let Some(info) = members.iter_mut().find(|info| info.identity() == Some(member)) {
                address.clone_into(&mut info.address);
            } else if self.about.storage == StorageKind::Memory {
                self.replace_incarnation(&mut members, member, address);
            }
        }
        let token = Asked::Change(OWN).token();
        (members != before).then_some(Input::ChangeMembers { token, expected, members })
    }

    /// A node that keeps its data in memory has restarted. The votes and entries of its old
    /// incarnation are lost for good, so the new one replaces it.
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
