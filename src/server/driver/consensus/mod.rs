//! [`RaftHandle`] wraps [`Raft`] together with the time of the current event loop iteration and the
//! outputs for the shell.
//!
//! This module keeps effects in order: the shell receives outputs in the order in which they were
//! produced. Every other driver component depends on this one, which depends on none of them. A
//! function that takes `&RaftHandle` only reads. With `&mut RaftHandle` it may also propose entries,
//! send messages, log events, or stop the node.

mod event;
mod job;
mod outbox;
mod output;
mod peers;
mod shutdown;
mod staleness;
mod tokens;
mod waiter;

use std::mem;
use std::time::Duration;

use raft_consensus::{AppendPermit, Input, LogLimits, Output, Raft, RaftError};
use raft_model::events::{HealthCode, RoleChangeReason};
use raft_model::{
    Boot, BootstrapEntry, ClusterId, EntryHeader, EntryKind, Epoch, Index, Member, Term, Time,
};
use raft_wire::{LeaderHint, StorageKind, VersionRange};

pub use self::event::{AuditedChange, ChangeSubject, DownloadKind, NodeEvent, Overload};
pub(crate) use self::job::Stopwatch;
pub use self::job::{Job, JobReport};
pub(crate) use self::outbox::Outbox;
pub use self::output::{ClientId, DriverOutput, FatalError};
pub use self::peers::PeerMetrics;
use self::peers::Peers;
use self::shutdown::ShutdownState;
use self::staleness::ProcessPause;
pub(crate) use self::tokens::{INTERNAL_REQUEST_ID, PREFERRED_TRANSFER_ID, TokenKind};
pub(crate) use self::waiter::Waiter;

/// Why a node with file storage is unhealthy: a power failure may lose acknowledged writes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum DurabilityRisk {
    /// raft.ini sets `Sync = none`.
    SyncNone,
    /// A part of the data directory is on tmpfs or ramfs.
    FilesInMemory,
}

/// Properties of a node that are fixed while it runs.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct NodeMetadata {
    /// The node's id and incarnation.
    pub local_member: Member,
    /// The node's label in raft.ini.
    pub label: String,
    /// The node's address, as `host:port`.
    pub address: String,
    pub version: String,
    /// The feature levels at which the node can run a cluster.
    pub feature_levels: VersionRange,
    /// The boot count: the number of starts on this data directory, including this one.
    pub boot: Boot,
    pub cluster_name: String,
    pub cluster: ClusterId,
    /// The cluster's generation, which increases when an operator recovers from a lost quorum.
    pub epoch: Epoch,
    /// How the log is stored.
    pub storage: StorageKind,
    pub durability_risk: Option<DurabilityRisk>,
    pub election_timeout: Duration,
    /// The size of the log on disk at startup.
    pub log_bytes: u64,
    /// The number of log segments at startup.
    pub segment_count: u32,
}

/// Limits on client requests and on the node's memory use.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct NodeLimits {
    pub max_value_bytes: u64,
    /// The maximum Lua execution time for the scripts of one request.
    pub max_script_time: Duration,
    /// The timeout of requests that don't set one.
    pub request_timeout: Duration,
    /// How many bytes of applied entries are kept for watches.
    pub history_bytes: usize,
    /// The node's memory limit, in bytes.
    pub max_memory: Option<u64>,
    /// The measured memory use of the whole process, while it exceeds `max_memory` by more than a
    /// tolerance. It is independent of the estimate of what the data needs.
    pub over_limit_usage: Option<u64>,
}

/// The code and message of a health problem of this node.
pub(crate) type HealthProblem = (HealthCode, String);

#[derive(Debug)]
pub(crate) struct RaftHandle {
    raft: Raft,
    metadata: NodeMetadata,
    limits: NodeLimits,
    /// The cluster's first entry. Snapshots contain it, and nodes that missed it request it.
    bootstrap_entry: BootstrapEntry,
    started_at: Time,
    /// The clock after the latest read from a socket.
    last_arrival: Time,
    last_pause: Option<ProcessPause>,
    leader_term: Option<Term>,
    shutdown: ShutdownState,
    peers: Peers,
    /// The queued outputs for the shell. It also holds the time of the current iteration.
    outbox: Outbox,
}

impl RaftHandle {
    pub(crate) fn new(
        raft: Raft,
        metadata: NodeMetadata,
        limits: NodeLimits,
        bootstrap_entry: BootstrapEntry,
        now: Time,
    ) -> RaftHandle {
        RaftHandle {
            raft,
            metadata,
            limits,
            bootstrap_entry,
            started_at: now,
            last_arrival: now,
            last_pause: None,
            leader_term: None,
            shutdown: ShutdownState::Running,
            peers: Peers::default(),
            outbox: Outbox::new(now),
        }
    }

    pub(crate) const fn now(&self) -> Time {
        self.outbox.now
    }

    /// A time by which all requests so far had been sent. After a process pause within this
    /// iteration, that is later than [`RaftHandle::now`].
    pub(crate) fn arrival_time(&self) -> Time {
        self.last_arrival.max(self.outbox.now)
    }

    pub(crate) const fn uptime(&self) -> Duration {
        self.outbox.now.since(self.started_at)
    }

    pub(crate) const fn metadata(&self) -> &NodeMetadata {
        &self.metadata
    }

    pub(crate) const fn local_member(&self) -> Member {
        self.metadata.local_member
    }

    pub(crate) const fn election_timeout(&self) -> Duration {
        self.metadata.election_timeout
    }

    pub(crate) const fn bootstrap_entry(&self) -> &BootstrapEntry {
        &self.bootstrap_entry
    }

    pub(crate) const fn limits(&self) -> &NodeLimits {
        &self.limits
    }

    pub(crate) fn set_limits(&mut self, limits: NodeLimits) {
        self.raft.set_max_cache_bytes(limits.history_bytes as u64);
        self.limits = limits;
    }

    pub(crate) fn deadline(&self) -> Option<Time> {
        earliest([self.raft.deadline(), self.shutdown.deadline()])
    }
}

/// Access to the Raft core.
impl RaftHandle {
    pub(crate) const fn raft(&self) -> &Raft {
        &self.raft
    }

    /// Only for the rollback protocol, which the shell runs. Driver components use the methods
    /// below.
    pub(crate) const fn raft_mut(&mut self) -> &mut Raft {
        &mut self.raft
    }

    pub(crate) fn handle(&mut self, input: Input) {
        self.raft.handle(self.outbox.now, input);
    }

    pub(crate) fn poll_raft(&mut self) -> Option<Output> {
        self.raft.poll()
    }

    pub(crate) fn pop_queued_output(&mut self) -> Option<Output> {
        self.raft.pop_queued_output()
    }

    pub(crate) fn start_run(&mut self) -> Result<AppendPermit, RaftError> {
        self.raft.start_run(self.outbox.now)
    }

    #[inline]
    pub(crate) fn append(
        &mut self,
        permit: &mut AppendPermit,
        kind: EntryKind,
        bytes: u64,
    ) -> Result<EntryHeader, RaftError> {
        self.raft.append(permit, kind, bytes)
    }

    pub(crate) fn hold_entries_after(&mut self, index: Index) {
        self.raft.hold_entries_after(index);
    }

    /// Appends a no-op, if this node accepts proposals and all its entries are committed.
    pub(crate) fn append_noop_if_idle(&mut self) {
        self.raft.append_noop_if_idle();
    }

    pub(crate) fn record_arrival_time(&mut self, now: Time) {
        self.last_arrival = now;
        self.raft.record_arrival_time(now);
    }

    pub(crate) fn confirm_commit(&mut self) {
        self.raft.confirm_commit();
    }

    pub(crate) fn set_apply_backlog(&mut self, has_backlog: bool) {
        self.raft.set_apply_backlog(has_backlog);
    }

    pub(crate) fn set_writes_blocked(&mut self, is_blocked: bool) {
        self.raft.set_writes_blocked(is_blocked);
    }

    pub(crate) fn set_log_limits(&mut self, limits: LogLimits) {
        self.raft.set_log_limits(limits);
    }

    pub(crate) fn retry_compaction(&mut self) {
        self.raft.retry_compaction();
    }

    /// The term in which this node was leader when the core's outputs were last processed. Between
    /// an input and the next poll, [`Raft::leadership_term`] is more recent.
    pub(crate) const fn leader_term(&self) -> Option<Term> {
        self.leader_term
    }

    /// Refreshes [`RaftHandle::leader_term`]. Returns whether it changed.
    pub(crate) fn update_leader_term(&mut self) -> bool {
        let current = self.raft.leadership_term();
        mem::replace(&mut self.leader_term, current) != current
    }

    /// Whether this node is the leader according to [`RaftHandle::leader_term`].
    pub(crate) const fn is_leader(&self) -> bool {
        self.leader_term.is_some()
    }

    /// Whether this node is the leader and isn't shutting down.
    pub(crate) fn is_active_leader(&self) -> bool {
        self.is_leader() && !self.is_stopping()
    }

    /// The leader and its address. `None` if this node is the leader or doesn't know of one.
    pub(crate) fn leader_hint(&self) -> Option<LeaderHint> {
        let (term, leader) = self.raft.term_and_leader();
        let leader = leader.filter(|leader| *leader != self.local_member())?;
        let (_, configuration) = self.raft.configuration();
        let advertised = self.peers.address(leader.id);
        let address = advertised
            .or_else(|| configuration.member(leader).map(|member| member.address.as_str()));
        let address = address.unwrap_or_default().to_owned();
        Some(LeaderHint { id: leader.id, term, address })
    }

    /// Transfers leadership to any suitable node, if this node is the leader. `reason` appears in
    /// the event log.
    pub(crate) fn transfer_leadership(&mut self, reason: RoleChangeReason) {
        let token = TokenKind::Transfer(INTERNAL_REQUEST_ID).to_token();
        self.handle(Input::TransferLeadership { token, to: None, reason });
    }
}

/// Outputs.
impl RaftHandle {
    pub(crate) const fn outbox(&mut self) -> &mut Outbox {
        &mut self.outbox
    }

    pub(crate) fn push_output(&mut self, output: DriverOutput) {
        self.outbox.push_output(output);
    }

    pub(crate) fn emit_event(&mut self, event: NodeEvent) {
        self.outbox.emit_event(event);
    }

    pub(crate) fn has_output(&self) -> bool {
        self.outbox.has_output()
    }

    /// Whether any values are waiting to be dropped on the file thread.
    pub(crate) fn has_garbage(&self) -> bool {
        self.outbox.has_garbage()
    }
}

pub(crate) fn earliest(deadlines: impl IntoIterator<Item = Option<Time>>) -> Option<Time> {
    deadlines.into_iter().flatten().min()
}
