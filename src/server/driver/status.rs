//! Collects the status, the health and the metrics of all parts. It changes nothing.

use std::collections::BTreeMap;

use raft_consensus::RoleKind;
use raft_model::{Index, NodeId};
use raft_ops::metrics::Histogram;
use raft_wire::{HealthReason, PeerReport, StatusReply, StatusRole};

use super::Driver;
use super::access::RefusalCounts;
use super::core::{PeerFigures, Problem};
use super::log::sync_problem;
use super::members::is_still_joining;
use crate::bootstrap::missing_votes;

/// The health problems with which a node should get no new clients.
const UNREADY: &[&str] = &[
    "votes_missing",
    "no_leader",
    "disk_full",
    "disk_still",
    "commit_stalled",
    "writes_blocked",
    "clients_full",
    "replaying",
];

/// How much work waits for the disk, for a quorum or for clients.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Waiting {
    /// How many bytes of entries are in memory. Some are kept only for followers that lag a little.
    pub entry_bytes: usize,
    /// How many proposals have no outcome yet.
    pub proposals: usize,
    /// How many reads aren't answered yet.
    pub queries: usize,
    /// How many bytes these queries have, together with those that wait until their clients have
    /// read earlier replies.
    pub query_bytes: usize,
}

/// Counters and histograms since the node was started. All times are those of the turns, so recording them reads
/// no clock.
#[derive(Debug, Default)]
pub struct Figures {
    /// How long the writes of the log took, with their sync.
    pub syncs: Histogram,
    /// How long it took from a client's write until its entry was committed.
    pub commits: Histogram,
    /// How long clients waited for the answers to reads.
    pub reads: Histogram,
    /// How long clients waited for the answers to writes.
    pub writes: Histogram,
    /// Writes whose clients were told that the outcome is unknown, or that another leader has
    /// replaced them.
    pub failed_writes: u64,
    /// How often the node has found another leader, or the same in another term.
    pub leader_changes: u64,
    /// What the node has refused.
    pub own_refusals: RefusalCounts,
    /// What gates have reported to it as refused.
    pub reported_refusals: RefusalCounts,
    /// The changes that it has written for clients, of users and roles.
    pub permission_changes: u64,
    /// The same of members.
    pub member_changes: u64,
    /// What was sent to each other member.
    pub peers: BTreeMap<NodeId, PeerFigures>,
}

impl Driver {
    #[must_use]
    pub fn status(&self) -> StatusReply {
        let raft = self.core.raft().status();
        let about = self.core.about();
        let (snapshot, snapshot_time) = self.snapshots.newest();
        let checkpoint = self.replica.latest_checkpoint();
        let state_hash_index = checkpoint.map_or(Index::ZERO, |report| report.index);
        let state_hash = checkpoint.map_or(0, |report| report.hash);
        let role = match raft.role {
            RoleKind::Leader => StatusRole::Leader,
            RoleKind::Candidate => StatusRole::Candidate,
            RoleKind::PreCandidate => StatusRole::PreCandidate,
            RoleKind::Follower if raft.voter => StatusRole::Follower,
            RoleKind::Follower => StatusRole::Learner,
        };
        let peers = raft.peers.iter().map(|peer| PeerReport {
            member: peer.member,
            connected: self.core.peers().is_connected(peer.member),
            matched: peer.matched,
            next: peer.next,
            inflight_bytes: peer.inflight_bytes,
            round_trip: peer.round_trip,
            heard_ago: peer.heard_ago,
        });
        StatusReply {
            node: self.core.me(),
            label: about.label.clone(),
            address: about.address.clone(),
            version: about.version.clone(),
            boot: about.boot,
            uptime: self.core.uptime(),
            cluster_name: about.cluster_name.clone(),
            cluster: Some(about.cluster),
            epoch: about.epoch,
            role,
            role_for: self.core.now().since(self.members.role_since()),
            term: raft.term,
            leader: raft.leader.map(|leader| leader.id),
            heard_ago: self.core.raft().leader_heard_ago(),
            voter: raft.voter,
            first: raft.base.index.next(),
            last: raft.last.index,
            durable: raft.durable,
            commit: raft.commit,
            applied: self.replica.state().applied().index,
            applied_time: self.replica.state().log_time(),
            log_time: raft.log_time,
            snapshot,
            snapshot_time,
            log_bytes: self.log.disk_bytes(),
            segments: self.log.figures().segments,
            writes: self.log.figures().writes,
            storage: about.storage,
            disk_ok: self.log.disk_problem(&self.core).is_none(),
            sync_p99: self.log.writes().sync_p99(self.core.now()),
            feature_level: self.replica.state().feature_level(),
            state_hash,
            state_hash_index,
            keys: self.replica.machine().usage().keys,
            state_bytes: self.replica.machine().usage().bytes,
            clients: self.clients.count(),
            configuration_index: raft.configuration.0,
            configuration: raft.configuration.1,
            peers: peers.collect(),
            waits_for: Vec::new(),
            reasons: self.reasons(),
        }
    }

    /// The health problems, in the order in which they are shown.
    fn reasons(&self) -> Vec<HealthReason> {
        let Driver {
            core,
            clients,
            log,
            replica,
            access,
            members,
            snapshots,
            execution,
            capacity,
            ..
        } = self;
        let (_, leader) = core.raft().term_and_leader();
        let mut problems = vec![
            leader.is_none().then(|| ("no_leader", "the node knows no leader".to_owned())),
            log.disk_problem(core),
            capacity.volume_problem(snapshots),
            log.commit_problem(core, members.role_since()),
            execution.problem(core),
            capacity.memory_problem(core, replica),
            clients.problem(),
            replica.replay_problem(),
        ];
        problems.extend(access.problems());
        problems.extend([replica.dispute_problem(), log.damage_problem(), sync_problem(core)]);
        let node = Some(core.me().id);
        let reason =
            |(code, message): Problem| HealthReason { code: code.to_owned(), node, message };
        let mut reasons: Vec<_> = problems.into_iter().flatten().map(reason).collect();
        if let Some(message) = self.missing_votes() {
            // Every node that is up says the same.
            reasons.push(HealthReason { code: "votes_missing".to_owned(), node: None, message });
        }
        reasons.extend(members.identity_reasons(core));
        reasons.extend(log.archive_reasons(core));
        reasons
    }

    /// Why no leader can be elected, if that is because initial members were absent.
    pub(crate) fn missing_votes(&self) -> Option<String> {
        let (_, leader) = self.core.raft().term_and_leader();
        let (_, members) = self.core.raft().configuration();
        let is_there = |member| member == self.core.me() || self.core.peers().is_connected(member);
        leader.is_none().then(|| missing_votes(members, is_there)).flatten()
    }

    /// Why new clients should use another node for now, if there is a reason.
    #[must_use]
    pub fn unready(&self) -> Option<String> {
        if self.core.is_stopping() {
            return Some("the node is shutting down".to_owned());
        }
        let mut reasons = self.reasons();
        if let Some(at) = reasons.iter().position(|one| UNREADY.contains(&one.code.as_str())) {
            return Some(reasons.swap_remove(at).message);
        }
        if is_still_joining(&self.core) {
            return Some("the node is still joining the cluster".to_owned());
        }
        self.replica.lag_reason(&self.core)
    }

    /// Whether this node could serve as leader. Otherwise it tells the others no priority: a leader sees
    /// only whether its log keeps up. A short replay doesn't count, since each change needs new hellos.
    #[must_use]
    pub fn is_fit_to_lead(&self) -> bool {
        !self.log.is_full_or_damaged()
            && !self.capacity.is_full()
            && !self.clients.is_full()
            && !self.replica.lags(&self.core)
    }

    /// Whether everything is durable, the other threads are idle, and no output waits.
    #[must_use]
    pub fn is_idle(&self) -> bool {
        self.log.is_idle()
            && self.execution.is_idle()
            && !self.core.has_output()
            && self.core.raft().is_all_durable()
    }

    /// How much work waits in this node.
    #[must_use]
    pub fn waiting(&self) -> Waiting {
        Waiting {
            entry_bytes: self.log.recent().bytes(),
            proposals: self.core.unanswered_proposals() + self.replica.pending_writes(),
            queries: self.replica.pending_reads(),
            query_bytes: self.replica.query_bytes(&self.clients),
        }
    }

    #[must_use]
    pub fn figures(&self) -> Figures {
        let requests = self.clients.figures();
        let audit = self.access.figures();
        Figures {
            syncs: self.log.figures().syncs.clone(),
            commits: self.replica.commit_times().clone(),
            reads: requests.reads.clone(),
            writes: requests.writes.clone(),
            failed_writes: requests.failed_writes,
            leader_changes: self.members.leader_changes(),
            own_refusals: audit.own_refusals.clone(),
            reported_refusals: audit.reported_refusals.clone(),
            permission_changes: audit.permission_changes,
            member_changes: audit.member_changes,
            peers: self.core.peers().figures().clone(),
        }
    }
}
