//! The status of the node, for clients and metrics.

use std::time::Duration;

use super::Driver;
use crate::model::{Boot, ClusterId, Epoch, Index, Member, Time};
use crate::node::bootstrap::missing_votes;
use crate::raft::RoleKind;
use crate::storage::{LogDone, LogReport, Rotated};
use crate::wire::{HealthReason, PeerReport, StatusReply, StatusRole, StorageKind};

/// A node has few file descriptors left if less than one in so many is free for clients.
const FREE_PART: u64 = 10;

/// A leader's commits are stalled after this time without one, or after an election timeout if that is longer.
const STALLED_COMMIT: Duration = Duration::from_secs(2);

/// What doesn't change about a node while it runs.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct About {
    /// The node's id and incarnation.
    pub me: Member,
    /// The node's label in raft.ini.
    pub label: String,
    /// The node's address, as `host:port`.
    pub address: String,
    pub version: String,
    /// The highest feature level that the node supports.
    pub feature_level: u32,
    /// How many times this data directory was started, this start included.
    pub boot: Boot,
    pub cluster_name: String,
    pub cluster: ClusterId,
    pub epoch: Epoch,
    /// How the log is stored.
    pub storage: StorageKind,
    pub election_timeout: Duration,
    /// How many bytes the log took on disk at the start.
    pub log_bytes: u64,
    /// How many segments the log had at the start.
    pub segments: u32,
}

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

/// Figures for the status that no other part of the driver keeps.
#[derive(Debug)]
pub(super) struct Facts {
    started: Time,
    role: RoleKind,
    pub(super) role_since: Time,
    /// How many bytes the log takes on disk.
    pub(super) log_bytes: u64,
    segments: u32,
    writes: u64,
    /// Since when durable entries have waited without any commit.
    pub(super) uncommitted_since: Option<Time>,
    /// What to say about the end of the node's certificate, if it is near.
    pub(super) certificate_ends: Option<String>,
    /// Why the changed files of `[Tls]` can't be loaded, if they can't.
    pub(super) certificates_not_loaded: Option<String>,
    /// For how many clients the file descriptors suffice, if these are fewer than `MaxConnections`.
    pub(super) descriptors_for: Option<u64>,
}

impl Facts {
    pub(super) fn new(about: &About, now: Time) -> Facts {
        Facts {
            started: now,
            role: RoleKind::Follower,
            role_since: now,
            log_bytes: about.log_bytes,
            segments: about.segments,
            writes: 0,
            uncommitted_since: None,
            certificate_ends: None,
            certificates_not_loaded: None,
            descriptors_for: None,
        }
    }

    pub(super) fn role_changed(&mut self, role: RoleKind, now: Time) {
        if role != self.role {
            self.role = role;
            self.role_since = now;
        }
    }

    pub(super) fn log_done(&mut self, report: &LogReport) {
        self.log_bytes += report.overhead;
        if let LogDone::Written { bytes, rotated, .. } = report.done {
            self.log_bytes += bytes;
            self.writes += 1;
            self.segments += u32::from(rotated != Rotated::No);
        }
    }

    /// Segments were removed, and the log now takes `log_bytes`.
    pub(super) fn log_removed(&mut self, segments: usize, log_bytes: u64) {
        self.segments = self.segments.saturating_sub(segments as u32);
        self.log_bytes = log_bytes;
    }
}

impl Driver {
    /// How much work waits in this node.
    #[must_use]
    pub fn waiting(&self) -> Waiting {
        Waiting {
            entry_bytes: self.recent.bytes(),
            proposals: self.requests.proposals.pending(),
            queries: self.requests.reads.unanswered(),
            query_bytes: self.requests.reads.bytes() + self.clients.parked_bytes(),
        }
    }

    #[must_use]
    pub fn status(&self) -> StatusReply {
        let core = self.raft.status();
        let (snapshot, snapshot_time) = self.newest_snapshot();
        let checkpoint = self.replica.checkpoints.latest;
        let state_hash_index = checkpoint.map_or(Index::ZERO, |report| report.index);
        let state_hash = checkpoint.map_or(0, |report| report.hash);
        let role = match core.role {
            RoleKind::Leader => StatusRole::Leader,
            RoleKind::Candidate => StatusRole::Candidate,
            RoleKind::PreCandidate => StatusRole::PreCandidate,
            RoleKind::Follower if core.voter => StatusRole::Follower,
            RoleKind::Follower => StatusRole::Learner,
        };
        let peers = core.peers.iter().map(|peer| PeerReport {
            member: peer.member,
            connected: self.peers.is_connected(peer.member),
            matched: peer.matched,
            next: peer.next,
            inflight_bytes: peer.inflight_bytes,
            round_trip: peer.round_trip,
            heard_ago: peer.heard_ago,
        });
        StatusReply {
            node: self.about.me,
            label: self.about.label.clone(),
            address: self.about.address.clone(),
            version: self.about.version.clone(),
            boot: self.about.boot,
            uptime: self.now.since(self.facts.started),
            cluster_name: self.about.cluster_name.clone(),
            cluster: Some(self.about.cluster),
            epoch: self.about.epoch,
            role,
            role_for: self.now.since(self.facts.role_since),
            term: core.term,
            leader: core.leader.map(|leader| leader.id),
            heard_ago: self.raft.leader_heard_ago(),
            voter: core.voter,
            first: core.base.index.next(),
            last: core.last.index,
            durable: core.durable,
            commit: core.commit,
            applied: self.state().applied().index,
            applied_time: self.state().log_time(),
            log_time: core.log_time,
            snapshot,
            snapshot_time,
            log_bytes: self.facts.log_bytes,
            segments: self.facts.segments,
            writes: self.facts.writes,
            storage: self.about.storage,
            disk_ok: self.disk_is_ok(),
            sync_p99: self.log.sync_p99(self.now),
            feature_level: self.state().feature_level(),
            state_hash,
            state_hash_index,
            keys: self.replica.machine.usage().keys,
            state_bytes: self.replica.machine.usage().bytes,
            clients: self.clients.count(),
            configuration_index: core.configuration.0,
            configuration: core.configuration.1,
            peers: peers.collect(),
            waits_for: Vec::new(),
            reasons: self.reasons(),
        }
    }

    fn disk_is_ok(&self) -> bool {
        let waits = self.log.busy_for(self.now).unwrap_or_default();
        !self.log.is_full() && waits < self.about.election_timeout.max(Duration::from_secs(1))
    }

    /// How long this leader has committed none of its durable entries, if that is too long. Followers with full
    /// or stuck disks still answer heartbeats, so it keeps leading.
    fn commit_stall(&self) -> Option<Duration> {
        self.raft.leads()?;
        let since = self.facts.uncommitted_since?.max(self.facts.role_since);
        let age = self.now.since(since);
        let is_waiting = self.raft.durable() > self.raft.commit();
        (is_waiting && age >= STALLED_COMMIT.max(self.about.election_timeout)).then_some(age)
    }

    /// What has kept this leader's executor from all writes for long, if anything has.
    fn write_blocker(&self) -> Option<String> {
        let blocked = self.execution.holds_log_for(self.now);
        if blocked >= STALLED_COMMIT {
            return Some(format!("a script or command has blocked all writes for {blocked:.1?}"));
        }
        self.raft.leads()?;
        let (method, busy) = self.machine_stall(STALLED_COMMIT)?;
        Some(format!("the state machine has been busy with `{method}` for {busy:.1?}"))
    }

    pub(super) fn reasons(&self) -> Vec<HealthReason> {
        let mut reasons = Vec::new();
        let mut tell = |code: &str, message: String| {
            let node = Some(self.about.me.id);
            reasons.push(HealthReason { code: code.to_owned(), node, message });
        };
        let (_, leader) = self.raft.term_and_leader();
        if leader.is_none() {
            tell("no_leader", "the node knows no leader".to_owned());
        }
        if self.log.is_full() {
            tell("disk_full", "the disk is full, so the log can't grow".to_owned());
        } else if !self.disk_is_ok() {
            let age = self.log.busy_for(self.now).unwrap_or_default();
            tell("disk_still", format!("the disk has been busy with one write for {age:.1?}"));
        }
        if let Some((code, text)) = self.volume_reason() {
            tell(code, text);
        }
        if let Some(age) = self.commit_stall() {
            tell("commit_stalled", format!("no majority has stored a write for {age:.1?}"));
        }
        if let Some(text) = self.write_blocker() {
            tell("writes_blocked", text);
        }
        if let Some((code, text)) = self.memory_reason() {
            tell(code, text);
        }
        if self.clients.is_full {
            let text = "clients have taken all places (MaxConnections, or the file descriptors that \
                        the process may have): others can neither read nor write here";
            tell("clients_full", text.to_owned());
        } else if let Some(most) = self.facts.descriptors_for
            && u64::from(self.clients.count()) >= most - most / FREE_PART
        {
            let text = format!(
                "{} of the {most} clients are connected for which the process has file \
                 descriptors: raise its limit (LimitNOFILE, `ulimit -Hn`)",
                self.clients.count()
            );
            tell("few_descriptors", text);
        }
        if self.is_loading_in_place() {
            tell("replaying", "the node loads a snapshot in place of its data".to_owned());
        } else if let Some(replay) = self.replay() {
            tell("replaying", format!("the node {replay}"));
        }
        if self.access.is_ignored {
            let text = "all its clients may do everything, because it was started with \
                        --ignore-permissions: restart it without";
            tell("permissions_ignored", text.to_owned());
        }
        if let Some(text) = &self.facts.certificate_ends {
            tell("certificate_ends", text.clone());
        }
        if let Some(text) = &self.facts.certificates_not_loaded {
            tell("certificates_not_loaded", text.clone());
        }
        if let Some(index) = self.replica.checkpoints.disputed() {
            tell("state_disputed", format!("the nodes have different states at entry {index}"));
        }
        if self.disk.has_damage {
            let text = "the node couldn't read data that another node asked for: restart it while \
                        the others run, and it repairs itself";
            tell("bad_read", text.to_owned());
        }
        if self.about.storage == StorageKind::Unsynced {
            tell("sync_none", "writes aren't synced: a power cut may lose some".to_owned());
        }
        if let Some(message) = self.missing_votes() {
            // Every node that is up says the same.
            reasons.push(HealthReason { code: "votes_missing".to_owned(), node: None, message });
        }
        reasons.extend(self.identity_reasons());
        reasons.extend(self.archive_reasons());
        reasons
    }

    /// Why no leader can be elected, if that is because initial members were absent.
    pub(crate) fn missing_votes(&self) -> Option<String> {
        let (_, leader) = self.raft.term_and_leader();
        let (_, members) = self.raft.configuration();
        let is_there = |member| member == self.about.me || self.peers.is_connected(member);
        leader.is_none().then(|| missing_votes(members, is_there)).flatten()
    }
}
