//! What the shell asks or sets directly, without an input. The part that gets the call documents it.

use std::any::Any;
use std::time::Duration;

use raft_consensus::Raft;
use raft_model::{BootstrapEntry, LogTime, NodeId, PermissionEntries, Time};
use raft_ops::config::MaxArchiveAge;
use raft_state::machine::state::Common;
use raft_storage::{Memo, SetAside};
use raft_wire::HealthReason;

use super::Driver;
use super::core::{ClientId, Limits};
use super::members::{Applicant, JoinRefusal, Loss};
use super::replica::ReplayProgress;
use super::service::MachineType;
use crate::identity::claimants::Claim;

/// Settings and measurements.
impl Driver {
    pub fn set_limits(&mut self, limits: Limits) {
        self.core.set_limits(limits);
    }

    /// Lets all clients of this node do everything, whatever the permissions are.
    pub fn ignore_permissions(&mut self) {
        self.access.ignore_permissions();
    }

    pub fn set_permission_entries(&mut self, entries: PermissionEntries) {
        self.access.start_with(&self.core, entries);
    }

    pub const fn treat_as_large(&mut self) {
        self.replica.treat_as_large();
    }

    pub(crate) const fn set_max_archive_age(&mut self, max_age: MaxArchiveAge) {
        self.log.set_max_archive_age(max_age);
    }

    pub(crate) const fn set_wall_clock(&mut self, now: Time, wall: LogTime) {
        self.log.set_wall_clock(now, wall);
    }

    pub(crate) fn note_arrival(&mut self, now: Time) {
        self.core.note_arrival(now);
    }

    pub fn note_memory(&mut self, taken: u64) {
        self.capacity.note_memory(&self.core, &self.replica, &mut self.snapshots, taken);
    }
}

/// The state of the node.
impl Driver {
    #[must_use]
    pub const fn raft(&self) -> &Raft {
        self.core.raft()
    }

    #[must_use]
    pub const fn bootstrap(&self) -> &BootstrapEntry {
        self.core.bootstrap()
    }

    /// The part of the replicated state that every machine has.
    #[must_use]
    pub fn state(&self) -> &Common {
        self.replica.state()
    }

    #[must_use]
    pub fn state_hash(&self) -> u128 {
        self.replica.machine().state_hash()
    }

    #[must_use]
    pub fn machine_type(&self) -> MachineType {
        self.replica.machine().machine_type()
    }

    /// The store, if it has this type.
    #[must_use]
    pub fn machine<M: Any>(&self) -> Option<&M> {
        self.replica.machine().as_any().downcast_ref()
    }

    /// Whether to read more requests from this client.
    #[must_use]
    pub fn has_room(&self, client: ClientId) -> bool {
        self.clients.has_room(client)
    }

    /// The name of the client's user, if it has shown that it is one.
    pub fn user_of(&mut self, client: ClientId) -> Option<String> {
        let requester = self.clients.requester(client, self.replica.state().permissions());
        requester.user().map(str::to_owned)
    }

    #[must_use]
    pub const fn is_loading_in_place(&self) -> bool {
        self.replica.is_loading_in_place()
    }

    pub(crate) fn replay(&self) -> Option<ReplayProgress> {
        self.replica.replay()
    }

    #[must_use]
    pub fn behind(&self) -> (u64, Duration) {
        self.replica.behind(&self.core)
    }

    #[must_use]
    pub fn needed_memory(&self) -> u64 {
        self.capacity.needed_memory(&self.core, &self.replica)
    }

    /// The most memory that this node may take.
    #[must_use]
    pub const fn max_memory(&self) -> Option<u64> {
        self.core.limits().max_memory
    }

    pub fn relocates_values(&self) -> bool {
        self.capacity.relocates_values(&self.replica, &self.snapshots, &self.execution)
    }

    pub(crate) fn archive_age(&self) -> Option<Duration> {
        self.log.archive_age(&self.core)
    }
}

/// For the handshake.
impl Driver {
    pub(crate) fn required_level(&self) -> u32 {
        self.members.required_level(&self.replica)
    }

    pub fn initial_members_support(&mut self, level: u32) {
        self.members.initial_members_support(level);
    }

    /// The leader that this node follows, with the address from its hello.
    pub(crate) fn followed_leader(&self) -> Option<(NodeId, String)> {
        let leader = self.members.follows()?.id;
        Some((leader, self.core.peers().address(leader)?.to_owned()))
    }

    pub(crate) fn add_applicant(
        &mut self,
        now: Time,
        applicant: &Applicant<'_>,
    ) -> Result<(), JoinRefusal> {
        self.core.advance_to(now);
        self.members.add_applicant(&mut self.core, applicant)
    }

    pub(crate) fn can_spare_member(&mut self, now: Time, node: NodeId) -> bool {
        self.core.advance_to(now);
        self.members.can_spare_member(&mut self.core, node)
    }

    pub(crate) fn note_claimant(
        &mut self,
        now: Time,
        node: NodeId,
        claim: Claim,
        place: &str,
    ) -> Option<HealthReason> {
        self.members.note_claimant(now, node, claim, place)
    }

    pub(crate) fn set_rollback_reasons(&mut self, reasons: Vec<HealthReason>) {
        self.members.set_rollback_reasons(reasons);
    }

    pub(crate) fn note_set_aside(&mut self, folders: Vec<SetAside>) {
        self.members.note_set_aside(folders);
    }

    pub(crate) fn set_aside(&self) -> &[SetAside] {
        self.members.set_aside()
    }

    pub(crate) fn note_loss(&mut self, node: NodeId, address: &str, loss: Loss) {
        self.members.note_loss(&self.core, node, address, loss);
    }

    /// For the [`RollbackProtection`](crate::identity::RollbackProtection).
    pub(crate) fn raft_mut(&mut self) -> &mut Raft {
        self.core.raft_mut()
    }

    /// Has the log thread store this for the next start.
    pub(crate) fn remember(&mut self, memo: Memo) {
        self.log.remember(memo);
    }

    pub(crate) fn has_unwritten_memos(&self) -> bool {
        self.log.writes().has_unwritten_memos()
    }
}
