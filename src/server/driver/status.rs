//! Collects status, health and metrics from all components of the `Driver`, without modifying them.

use std::collections::BTreeMap;
use std::time::Duration;

use raft_consensus::{RoleKind, VoterCount, is_quorum};
use raft_model::events::{HealthCode, OverloadedResource};
use raft_model::{Index, Member, NodeId};
use raft_ops::metrics::Histogram;
use raft_wire::{HealthReason, PeerReport, StatusReply, StatusRole};

use super::Driver;
use super::access::{RejectionCounts, anonymous_admin_reason};
use super::consensus::{HealthProblem, PeerMetrics};
use super::log::sync_problem;
use super::members::is_still_joining;
use crate::bootstrap::describe_missing_votes;

/// The health codes that make a node unready for new clients. `disk_still` means that a disk write
/// is stalled, and `votes_missing` comes from `missing_votes_reason`.
const UNREADY_CODES: &[HealthCode] = &[
    HealthCode::VotesMissing,
    HealthCode::NoLeader,
    HealthCode::DiskFull,
    HealthCode::DiskStill,
    HealthCode::CommitStalled,
    HealthCode::WritesBlocked,
    HealthCode::ClientsFull,
    HealthCode::PermissionsOff,
    HealthCode::Replaying,
];

/// The work that is waiting for the disk, a quorum or clients.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct PendingWork {
    /// The size of the log entries in memory. Some are kept only for slightly lagging followers.
    pub entry_bytes: usize,
    /// The number of proposals without an outcome.
    pub proposal_count: usize,
    /// The number of pending reads.
    pub read_count: usize,
    /// The total size of the pending queries, including those that are parked until their client
    /// has read earlier replies.
    pub query_bytes: usize,
}

/// Counters and histograms since the node started. Durations use the timestamps of event loop
/// iterations, so recording them doesn't read the clock.
#[derive(Debug, Default)]
pub struct Metrics {
    /// The duration of log writes, including the sync.
    pub sync_latency: Histogram,
    /// The time from the arrival of a write to the commit of its entry.
    pub commit_latency: Histogram,
    /// The time from the arrival of a read to its response.
    pub read_latency: Histogram,
    /// The time from the arrival of a write to its response.
    pub write_latency: Histogram,
    /// The number of writes that ended with an unknown outcome, or were overwritten by another
    /// leader.
    pub failed_writes: u64,
    /// The number of writes that were rejected after, or instead of, waiting for the log.
    pub shed_writes: u64,
    /// The resource that is too slow for the requests, if this node is overloaded.
    pub overloaded_resource: Option<OverloadedResource>,
    /// The total duration of the executor's jobs.
    pub executor_time: Duration,
    /// How often the node has seen a new leader, or the same leader in a new term.
    pub leader_changes: u64,
    /// The requests and logins that this node has rejected.
    pub local_rejections: RejectionCounts,
    /// The rejections that gates have reported to this node.
    pub gate_rejections: RejectionCounts,
    /// The number of user and role changes that this node has appended for clients.
    pub permission_changes: u64,
    /// The number of membership changes that this node has appended for clients.
    pub membership_changes: u64,
    /// The traffic sent to each peer.
    pub peers: BTreeMap<NodeId, PeerMetrics>,
}

impl Driver {
    #[must_use]
    pub fn status(&self) -> StatusReply {
        let raft_status = self.consensus.raft().status();
        let metadata = self.consensus.metadata();
        let (snapshot, snapshot_time) = self.snapshots.newest();
        let checkpoint = self.replica.latest_checkpoint();
        let state_hash_index = checkpoint.map_or(Index::ZERO, |report| report.index);
        let state_hash = checkpoint.map_or(0, |report| report.hash);
        let role = match raft_status.role {
            RoleKind::Leader => StatusRole::Leader,
            RoleKind::Candidate => StatusRole::Candidate,
            RoleKind::PreCandidate => StatusRole::PreCandidate,
            RoleKind::Follower if raft_status.is_voter => StatusRole::Follower,
            RoleKind::Follower => StatusRole::Learner,
        };
        let peers = raft_status.peers.iter().map(|peer| PeerReport {
            member: peer.member,
            connected: self.consensus.peers().is_connected(peer.member),
            matched: peer.match_index,
            next: peer.next_index,
            inflight_bytes: peer.inflight_bytes,
            round_trip: peer.round_trip,
            heard_ago: peer.since_last_contact,
        });
        StatusReply {
            node: self.consensus.local_member(),
            label: metadata.label.clone(),
            address: metadata.address.clone(),
            version: metadata.version.clone(),
            boot: metadata.boot,
            uptime: self.consensus.uptime(),
            cluster_name: metadata.cluster_name.clone(),
            cluster: Some(metadata.cluster),
            epoch: metadata.epoch,
            role,
            role_for: self.consensus.now().since(self.members.role_since()),
            term: raft_status.term,
            leader: raft_status.leader.map(|leader| leader.id),
            heard_ago: self.consensus.raft().since_leader_contact(),
            voter: raft_status.is_voter,
            first: raft_status.log_base.index.next(),
            last: raft_status.last_log_id.index,
            durable: raft_status.durable_index,
            commit: raft_status.commit_index,
            applied: self.replica.common_state().applied().index,
            applied_time: self.replica.common_state().log_time(),
            log_time: raft_status.log_time,
            snapshot,
            snapshot_time,
            log_bytes: self.log.disk_bytes(),
            segments: self.log.metrics().segment_count,
            writes: self.log.metrics().write_count,
            storage: metadata.storage,
            disk_ok: self.log.disk_problem(&self.consensus).is_none(),
            sync_p99: self.log.writes().sync_p99(self.consensus.now()),
            feature_level: self.replica.common_state().feature_level(),
            state_hash,
            state_hash_index,
            keys: self.replica.machine().usage().key_count,
            state_bytes: self.replica.machine().usage().bytes,
            clients: self.clients.count(),
            configuration_index: raft_status.configuration.0,
            configuration: raft_status.configuration.1,
            peers: peers.collect(),
            // Only a node that is still bootstrapping waits for other nodes.
            waits_for: Vec::new(),
            reasons: self.health_reasons(),
        }
    }

    /// The node's health problems, in display order.
    fn health_reasons(&self) -> Vec<HealthReason> {
        let Driver {
            consensus,
            clients,
            log,
            replica,
            access,
            members,
            snapshots,
            flow,
            execution,
            capacity,
            ..
        } = self;
        let (_, leader) = consensus.raft().term_and_leader();
        let mut problems = vec![
            leader.is_none().then(|| (HealthCode::NoLeader, "the node knows no leader".to_owned())),
            log.disk_problem(consensus),
            capacity.volume_problem(snapshots),
            log.commit_problem(consensus, members.role_since()),
            execution.health_problem(consensus),
            [flow.health_problem(), clients.overload_problem(consensus.now())]
                .into_iter()
                .flatten()
                .reduce(|(code, writes), (_, reads)| (code, format!("{writes}; {reads}"))),
            capacity.memory_problem(consensus, replica),
            clients.health_problem(),
            replica.replay_problem(),
            access.closed_problem(consensus, replica),
        ];
        problems.extend(access.health_problems());
        problems.extend([
            replica.dispute_problem(),
            snapshots.health_problem(),
            log.file_problem(snapshots.describe_loss()),
            capacity.measurement_problem(consensus.now()),
            sync_problem(consensus),
        ]);
        let node = Some(consensus.local_member().id);
        let to_reason = |(code, message): HealthProblem| HealthReason::new(code, node, message);
        let mut reasons: Vec<_> = problems.into_iter().flatten().map(to_reason).collect();
        if let Some(message) = self.missing_votes_reason() {
            // Not attributed to this node, because every running node reports the same problem.
            reasons.push(HealthReason::new(HealthCode::VotesMissing, None, message));
        }
        reasons.extend(members.identity_health_reasons(consensus));
        reasons.extend(anonymous_admin_reason(consensus, clients, replica));
        reasons.extend(log.archive_health_reasons(consensus));
        reasons.extend(members.peer_health_reasons(consensus));
        reasons
    }

    /// Why no leader can be elected, if the cause is that some members were absent at bootstrap.
    /// Such a member can't vote until a leader has recorded its identity.
    pub(crate) fn missing_votes_reason(&self) -> Option<String> {
        let (_, leader) = self.consensus.raft().term_and_leader();
        let (_, members) = self.consensus.raft().configuration();
        let is_up = |member| self.is_reachable(member);
        leader.is_none().then(|| describe_missing_votes(members, is_up)).flatten()
    }

    /// The voters that this node is connected to, if it has no leader and they are no quorum.
    pub(crate) fn reachable_minority(&self) -> Option<VoterCount> {
        let (_, None) = self.consensus.raft().term_and_leader() else { return None };
        let (_, members) = self.consensus.raft().configuration();
        let is_up = |member| self.is_reachable(member);
        (!is_quorum(members, is_up)).then(|| VoterCount::new(members, is_up))
    }

    fn is_reachable(&self, member: Member) -> bool {
        member == self.consensus.local_member() || self.consensus.peers().is_connected(member)
    }

    /// Why new clients should use another node for now, if there is a reason.
    #[must_use]
    pub fn unready_reason(&self) -> Option<String> {
        if self.consensus.is_stopping() {
            return Some("the node is shutting down".to_owned());
        }
        let mut reasons = self.health_reasons();
        if let Some(index) = reasons.iter().position(|reason| reason.has_any_code(UNREADY_CODES)) {
            return Some(reasons.swap_remove(index).message);
        }
        if is_still_joining(&self.consensus) {
            return Some("the node is still joining the cluster".to_owned());
        }
        self.replica.lag_reason(&self.consensus)
    }

    /// Whether this node is healthy enough to lead. If it isn't, it advertises no leadership
    /// priority. The node must decide that itself, since a leader can only see whether this node's
    /// log keeps up. A short replay is ignored, because every priority change requires new
    /// handshakes.
    #[must_use]
    pub fn is_eligible_leader(&self) -> bool {
        !self.log.is_full_or_corrupt()
            && !self.capacity.is_full()
            && !self.clients.is_full()
            && !self.replica.is_lagging(&self.consensus)
    }

    /// Whether everything is durable, the worker threads are idle, and no output is pending.
    #[must_use]
    pub fn is_idle(&self) -> bool {
        self.log.is_idle()
            && self.execution.is_idle()
            && self.flow.waiting_write_count() == 0
            && !self.consensus.has_output()
            && self.consensus.raft().is_all_durable()
    }

    /// The work that is pending on this node.
    #[must_use]
    pub fn pending_work(&self) -> PendingWork {
        PendingWork {
            entry_bytes: self.log.cache().bytes(),
            proposal_count: self.replica.pending_write_count() + self.flow.waiting_write_count(),
            read_count: self.replica.pending_read_count(),
            query_bytes: self.replica.query_bytes(&self.clients),
        }
    }

    #[must_use]
    pub fn metrics(&self) -> Metrics {
        let requests = self.clients.metrics();
        let audit = self.access.metrics();
        Metrics {
            sync_latency: self.log.metrics().sync_latency.clone(),
            commit_latency: self.replica.commit_latency().clone(),
            read_latency: requests.read_latency.clone(),
            write_latency: requests.write_latency.clone(),
            failed_writes: requests.failed_writes,
            shed_writes: self.flow.shed_write_count(),
            overloaded_resource: self.flow.overloaded_resource().or_else(|| {
                let problem = self.clients.overload_problem(self.consensus.now());
                problem.map(|_| OverloadedResource::Network)
            }),
            executor_time: self.execution.busy_time(),
            leader_changes: self.members.leader_changes(),
            local_rejections: audit.local_rejections.clone(),
            gate_rejections: audit.gate_rejections.clone(),
            permission_changes: audit.permission_changes,
            membership_changes: audit.membership_changes,
            peers: self.consensus.peers().metrics().clone(),
        }
    }
}
