//! Getters and setters that the shell calls directly, rather than through a `DriverInput`. Most
//! delegate to a component, where they are documented.

use std::any::Any;
use std::sync::Arc;
use std::time::Duration;

use raft_consensus::Raft;
use raft_model::events::LogEvent;
use raft_model::{BootstrapEntry, Index, LogTime, NodeId, PermissionEntries, Term, Time};
use raft_ops::config::MaxArchiveAge;
use raft_state::machine::state::CommonState;
use raft_storage::{LineageWork, MetadataUpdate, Quarantine};
use raft_wire::{DataAge, HealthReason};

use super::Driver;
use super::clients::RequestError;
use super::consensus::FatalError;
use super::consensus::{ClientId, NodeLimits};
use super::flow::Load;
use super::members::{DataLoss, JoinError, JoiningNode, LinkFailureKind};
use super::replica::ReplayProgress;
use super::service::{LocalReads, MachineType};
use crate::identity::conflicts::IdConflictKind;

/// Settings and measurements.
impl Driver {
    pub fn set_limits(&mut self, limits: NodeLimits) {
        self.consensus.set_limits(limits);
    }

    /// Disables permission checks for all clients of this node.
    pub fn ignore_permissions(&mut self) {
        self.access.ignore_permissions();
    }

    /// Makes the node serve no client while permissions are off, and turn them on if it leads.
    pub const fn require_permissions(&mut self) {
        self.access.require_permissions();
    }

    /// Records the permission changes that were found in the log at startup.
    pub fn set_permission_entries(&mut self, entries: PermissionEntries) {
        self.access.init_from_log(&self.consensus, entries);
    }

    /// Makes the node handle small snapshots and entries as it does large ones, for the simulator.
    pub const fn treat_data_as_large(&mut self) {
        self.replica.treat_data_as_large();
    }

    pub(crate) const fn fix_write_window(&mut self, bytes: u64, entries: u64) {
        self.flow.fix_window(Load { bytes, entries });
    }

    pub(crate) const fn disable_gathering(&mut self) {
        self.flow.disable_gathering();
    }

    pub fn set_max_archive_age(&mut self, max_age: MaxArchiveAge) {
        self.log.set_max_archive_age(max_age);
    }

    pub(crate) const fn set_wall_clock(&mut self, now: Time, wall_time: LogTime) {
        self.log.set_wall_clock(now, wall_time);
    }

    /// Records that the following requests may have been sent as late as `now`, so that an earlier
    /// process pause doesn't count against their TTLs.
    pub(crate) fn record_arrival_time(&mut self, now: Time) {
        self.consensus.record_arrival_time(now);
    }

    pub fn record_memory_usage(&mut self, usage: u64) {
        self.capacity.record_memory_usage(
            &self.consensus,
            &self.replica,
            &mut self.snapshots,
            usage,
        );
    }
}

/// The state of the node.
impl Driver {
    #[must_use]
    pub const fn raft(&self) -> &Raft {
        self.consensus.raft()
    }

    #[must_use]
    pub const fn bootstrap_entry(&self) -> &BootstrapEntry {
        self.consensus.bootstrap_entry()
    }

    /// The part of the replicated state that is common to all state machines.
    #[must_use]
    pub fn state(&self) -> &CommonState {
        self.replica.common_state()
    }

    #[must_use]
    pub fn state_hash(&self) -> u128 {
        self.replica.machine().state_hash()
    }

    #[must_use]
    pub fn machine_type(&self) -> MachineType {
        self.replica.machine().machine_type()
    }

    /// The state machine, if it has type `M`.
    #[must_use]
    pub fn machine<M: Any>(&self) -> Option<&M> {
        self.replica.machine().as_any().downcast_ref()
    }

    /// Whether to read more requests from this client.
    #[must_use]
    pub fn can_accept_requests(&self, client: ClientId) -> bool {
        self.clients.can_accept_requests(client) && self.flow.can_accept_requests(client)
    }

    /// The client's user name, if it has authenticated as a user.
    pub fn user_name(&mut self, client: ClientId) -> Option<String> {
        let requester = self.clients.requester(client, self.replica.common_state().permissions());
        requester.user().map(str::to_owned)
    }

    /// Whether the node has dropped its data to load a snapshot.
    #[must_use]
    pub const fn is_loading_in_place(&self) -> bool {
        self.replica.is_loading_in_place()
    }

    /// The bound on the age of stale reads, or the error with which they are rejected.
    pub fn data_age(&self, now: Time) -> Result<DataAge, RequestError> {
        self.replica.data_age(&self.consensus, now)
    }

    pub(crate) fn replay_progress(&self) -> Option<ReplayProgress> {
        self.replica.replay_progress()
    }

    /// The number of committed entries that aren't applied or aren't stored, and the log time since
    /// the last applied entry.
    #[must_use]
    pub fn apply_lag(&self) -> (u64, Duration) {
        let (unapplied, lag_time) = self.replica.apply_lag(&self.consensus);
        // A node with a full disk still applies entries, from memory.
        let applied = self.replica.common_state().applied().index;
        let unstored = applied.0.saturating_sub(self.consensus.raft().durable_index().0);
        (unapplied + unstored, lag_time)
    }

    #[must_use]
    pub fn estimated_memory(&self) -> u64 {
        self.capacity.estimated_memory(&self.consensus, &self.replica)
    }

    /// How much more data a leader takes, within the limits of memory and volume.
    pub(crate) fn free_data_bytes(&self) -> u64 {
        let Driver { consensus, replica, snapshots, capacity, .. } = self;
        capacity.write_headroom(consensus, replica, snapshots).for_all.max(0).cast_unsigned()
    }

    /// This node's memory limit.
    #[must_use]
    pub const fn max_memory(&self) -> Option<u64> {
        self.consensus.limits().max_memory
    }

    pub fn is_defragmenting(&self) -> bool {
        self.capacity.is_defragmenting(&self.replica, &self.execution)
    }

    /// Whether a shutdown has recorded that the whole log is durable.
    pub(crate) fn is_log_closed(&self) -> bool {
        self.log.writes().is_stopped()
    }

    /// The fatal error with which the node is about to halt.
    pub(crate) const fn pending_failure(&self) -> Option<&FatalError> {
        self.consensus.pending_failure()
    }

    /// A lower bound on the age of the archive, if there is one.
    pub(crate) fn archive_age(&self) -> Option<Duration> {
        self.log.archive_age(&self.consensus)
    }
}

/// Support for an application that embeds the node.
impl Driver {
    /// The term that this node leads, once its state machine has applied an entry of that term, and
    /// with it every earlier entry. `None` from the start of a shutdown.
    pub(crate) fn ready_leader_term(&self) -> Option<Term> {
        let term = self.raft().leadership_term()?;
        let is_current = self.raft().has_committed_in_term() && self.state().applied().term == term;
        (is_current && !self.consensus.is_stopping()).then_some(term)
    }

    pub(crate) fn schedule_local_reads(&mut self, reads: Arc<dyn LocalReads>) {
        self.execution.schedule_local_reads(reads);
    }

    /// An idle leader sends its commit index only with the next heartbeat, which a read brings
    /// forward.
    pub(crate) fn hasten_commit(&mut self, index: Index) {
        if !self.consensus.is_leader() && self.consensus.raft().commit_index() < index {
            self.replica.add_empty_read();
        }
    }
}

/// Support for the handshake, and for the rollback protocol, which detects nodes that have lost
/// durable state (docs/internals/rollback-protocol.md).
impl Driver {
    pub(crate) fn required_feature_level(&self) -> u32 {
        self.members.required_level(&self.replica)
    }

    /// The leader that this node follows, with the address from its hello.
    pub(crate) fn followed_leader(&self) -> Option<(NodeId, String)> {
        let leader = self.members.followed_leader()?.id;
        Some((leader, self.consensus.peers().address(leader)?.to_owned()))
    }

    pub(crate) fn start_auto_join(
        &mut self,
        now: Time,
        joiner: &JoiningNode<'_>,
    ) -> Result<(), JoinError> {
        self.consensus.advance_clock(now);
        self.members.start_auto_join(&mut self.consensus, joiner)
    }

    /// Whether this node is the leader, has had no recent contact with `node`, and can commit
    /// without that member.
    pub(crate) fn is_member_expendable(&mut self, now: Time, node: NodeId) -> bool {
        self.consensus.advance_clock(now);
        self.members.is_member_expendable(&mut self.consensus, node)
    }

    pub(crate) fn record_id_conflict(
        &mut self,
        now: Time,
        node: NodeId,
        kind: IdConflictKind,
        location: &str,
    ) -> Option<(LogEvent, String)> {
        self.members.record_id_conflict(now, node, kind, location)
    }

    pub(crate) fn set_rollback_reasons(&mut self, reasons: Vec<HealthReason>) {
        self.members.set_rollback_reasons(reasons);
    }

    pub(crate) fn set_quarantines(&mut self, quarantines: Vec<Quarantine>) {
        self.members.set_quarantines(quarantines);
    }

    /// The data that this node has moved to `set-aside/`.
    pub(crate) fn quarantines(&self) -> &[Quarantine] {
        self.members.quarantines()
    }

    pub(crate) fn record_data_loss(&mut self, node: NodeId, address: &str, loss: DataLoss) {
        self.members.record_data_loss(&self.consensus, node, address, loss);
    }

    pub(crate) fn record_link_failure(
        &mut self,
        node: NodeId,
        kind: LinkFailureKind,
        reason: &str,
    ) {
        self.members.record_link_failure(&self.consensus, node, kind, reason);
    }

    /// Replaces the percentages of lost packets, by peer, that the node reports.
    pub(crate) fn record_packet_loss(&mut self, percentages: Vec<(NodeId, i64)>) {
        self.members.record_packet_loss(percentages);
    }

    /// Records whether the sockets of all peers are full.
    pub(crate) const fn record_full_links(&mut self, are_full: bool) {
        self.consensus.record_full_links(are_full);
    }

    pub(crate) fn probe_links(&mut self) {
        self.members.probe_links(&mut self.consensus);
    }

    /// Gives [`RollbackProtection`](crate::identity::RollbackProtection) access to the core.
    pub(crate) fn raft_mut(&mut self) -> &mut Raft {
        self.consensus.raft_mut()
    }

    /// Queues `update` for the log thread, which persists it for the next start.
    pub(crate) fn persist_metadata(&mut self, update: MetadataUpdate) {
        self.log.queue_metadata(update);
    }

    /// Queues `work` for the lineage thread.
    pub(crate) fn save_lineage(&mut self, work: LineageWork) {
        self.log.lineage().push(work);
    }

    #[must_use]
    pub fn has_unwritten_metadata(&self) -> bool {
        self.log.has_unwritten_metadata()
    }
}
