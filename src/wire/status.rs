//! The status that a node reports to clients, and its encoding.

use std::time::Duration;

use bytes::{BufMut, BytesMut};
use raft_model::events::HealthCode;
use raft_model::{
    Boot, ByteReader, ClusterId, Configuration, DecodeError, Epoch, Index, LogTime, MAX_MEMBERS,
    Member, NodeId, PutBytes, Term,
};

use super::fields;

/// The maximum number of health problems in one status reply.
const MAX_HEALTH_REASONS: u32 = 16;

/// The status of a node.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct StatusReply {
    /// The responding node.
    pub node: Member,
    /// The node's label in raft.ini.
    pub label: String,
    /// The advertised address, as `host:port`.
    pub address: String,
    /// The software version.
    pub version: String,
    /// The boot count: how many times a node has started on this data directory.
    pub boot: Boot,
    /// The time since the process started.
    pub uptime: Duration,
    /// The cluster name.
    pub cluster_name: String,
    /// The cluster id. `None` before bootstrap.
    pub cluster: Option<ClusterId>,
    /// The cluster's generation, which increases when an operator abandons a lost quorum.
    pub epoch: Epoch,
    /// The current role.
    pub role: StatusRole,
    /// The time spent in the current role.
    pub role_for: Duration,
    /// The current term.
    pub term: Term,
    /// The leader, if the node knows it.
    pub leader: Option<NodeId>,
    /// The time since the last contact with a leader. Zero on the leader, and `None` if there has
    /// been no contact since startup.
    #[doc(alias = "last_contact")]
    pub heard_ago: Option<Duration>,
    /// Whether the node is a voter.
    pub voter: bool,
    /// The first index in the log.
    pub first: Index,
    /// The last index in the log.
    pub last: Index,
    /// The last index that is durable on the node's disk.
    pub durable: Index,
    /// The commit index, as far as the node knows.
    pub commit: Index,
    /// The last index that the state machine has applied.
    pub applied: Index,
    /// The log time of the last applied entry.
    pub applied_time: LogTime,
    /// The log time that a new entry would carry now, as far as the node knows.
    pub log_time: LogTime,
    /// The last index that the newest snapshot covers, or 0 without a snapshot.
    pub snapshot: Index,
    /// The log time of the newest snapshot's last entry.
    pub snapshot_time: LogTime,
    /// The size of the log in bytes.
    pub log_bytes: u64,
    /// The number of log segments.
    pub segments: u32,
    /// The number of log writes since startup. Each write makes all data durable that was pending
    /// at the time.
    pub writes: u64,
    /// How the log is stored.
    pub storage: StorageKind,
    /// Whether the disk is healthy.
    pub disk_ok: bool,
    /// The 99th percentile of recent sync latencies. `None` if there were no syncs.
    pub sync_p99: Option<Duration>,
    /// The feature level of the cluster; see docs/guide/how-to/upgrade.md.
    pub feature_level: u32,
    /// The state hash at the latest checkpoint.
    pub state_hash: u128,
    /// The index of the latest checkpoint, or 0 before the first.
    pub state_hash_index: Index,
    /// The number of keys.
    pub keys: u64,
    /// The size of all keys and values in bytes.
    pub state_bytes: u64,
    /// The number of connected clients.
    pub clients: u32,
    /// The log index of the active configuration.
    pub configuration_index: Index,
    /// The active configuration: the members, their roles and their addresses.
    pub configuration: Configuration,
    /// The replication progress of every other member. Empty unless the node is the leader.
    pub peers: Vec<PeerReport>,
    /// The missing nodes that bootstrap is waiting for.
    #[doc(alias = "missing_nodes")]
    pub waits_for: Vec<MissingNode>,
    /// The health problems that this node knows of.
    pub reasons: Vec<HealthReason>,
}

/// The role of a node.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub enum StatusRole {
    /// Bootstrapping: waits for the other initial members of the cluster.
    #[doc(alias = "Bootstrapping")]
    Forming = 0,
    /// Follows a leader, or waits for one.
    Follower = 1,
    /// Runs a pre-vote, to check whether it could win an election.
    PreCandidate = 2,
    /// Campaigns in an election.
    Candidate = 3,
    /// Leads the cluster.
    Leader = 4,
    /// Replicates the log, but doesn't vote.
    Learner = 5,
}

impl StatusRole {
    /// The name in JSON and documentation.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            StatusRole::Forming => "forming",
            StatusRole::Follower => "follower",
            StatusRole::PreCandidate => "pre_candidate",
            StatusRole::Candidate => "candidate",
            StatusRole::Leader => "leader",
            StatusRole::Learner => "learner",
        }
    }
}

/// How a node stores its log.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub enum StorageKind {
    /// In files that are synced before anything is acknowledged.
    Synced = 0,
    /// In files that are never synced, or are on tmpfs. A power loss may destroy acknowledged data.
    Unsynced = 1,
    /// In memory. A restart loses everything.
    Memory = 2,
}

impl StorageKind {
    /// The name in JSON and documentation.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            StorageKind::Synced => "synced",
            StorageKind::Unsynced => "unsynced",
            StorageKind::Memory => "memory",
        }
    }
}

/// The leader's view of a peer's connection and replication progress.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct PeerReport {
    /// The peer.
    pub member: Member,
    /// Whether the leader is connected to the peer.
    pub connected: bool,
    /// The last index up to which the peer's log matches the leader's and is durable.
    pub matched: Index,
    /// The next entry to send.
    pub next: Index,
    /// Bytes of entries in flight.
    pub inflight_bytes: u64,
    /// The last round trip time of a heartbeat.
    pub round_trip: Option<Duration>,
    /// The time since the last message from the peer. `None` if there has been none since this node
    /// became leader.
    #[doc(alias = "last_contact")]
    pub heard_ago: Option<Duration>,
}

/// A node that the cluster's bootstrap is waiting for.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct MissingNode {
    /// The id of the node.
    pub id: NodeId,
    /// The address at which the node is expected.
    pub address: String,
    /// A human-readable reason why the node counts as missing.
    #[doc(alias = "reason")]
    pub why: String,
}

/// A health problem.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct HealthReason {
    /// The name of the problem, in snake_case.
    pub code: String,
    /// The affected node, if there is one.
    pub node: Option<NodeId>,
    /// A human-readable description.
    pub message: String,
}

// The code is a string, because a node of a later release may report codes that this one lacks.
#[doc(hidden)]
impl HealthReason {
    #[must_use]
    pub fn new(code: HealthCode, node: Option<NodeId>, message: String) -> HealthReason {
        HealthReason { code: code.to_string(), node, message }
    }

    #[must_use]
    pub fn has_code(&self, code: HealthCode) -> bool {
        self.code == code.as_str()
    }

    #[must_use]
    pub fn has_any_code(&self, codes: &[HealthCode]) -> bool {
        codes.iter().any(|code| self.has_code(*code))
    }
}

/// Appends the fields of `status` to `out`, truncating lists that exceed their limits.
pub(super) fn encode(status: &StatusReply, out: &mut BytesMut) {
    put_identity_and_role(status, out);
    put_log_fields(status, out);
    put_storage_and_state(status, out);
    out.put_u64_le(status.configuration_index.0);
    status.configuration.encode(out);
    for peer in put_list_len(&status.peers, MAX_MEMBERS, out) {
        put_peer_report(peer, out);
    }
    for missing_node in put_list_len(&status.waits_for, MAX_MEMBERS, out) {
        out.put_u16_le(missing_node.id.number());
        fields::put_short_text(&missing_node.address, out);
        fields::put_text(&missing_node.why, out);
    }
    for reason in put_list_len(&status.reasons, MAX_HEALTH_REASONS, out) {
        fields::put_short_text(&reason.code, out);
        fields::put_optional_node_id(reason.node, out);
        fields::put_text(&reason.message, out);
    }
}

/// Writes the length of `list`, capped at `max_len`, and returns the items to encode.
fn put_list_len<'a, T>(list: &'a [T], max_len: u32, out: &mut BytesMut) -> &'a [T] {
    let items = &list[..list.len().min(max_len as usize)];
    out.put_u32_le(items.len() as u32);
    items
}

fn put_identity_and_role(status: &StatusReply, out: &mut BytesMut) {
    fields::put_member(status.node, out);
    fields::put_short_text(&status.label, out);
    fields::put_short_text(&status.address, out);
    fields::put_short_text(&status.version, out);
    out.put_u64_le(status.boot.0);
    fields::put_duration(status.uptime, out);
    fields::put_short_text(&status.cluster_name, out);
    out.put_u128_le(status.cluster.map_or(0, |cluster| cluster.0));
    out.put_u64_le(status.epoch.0);
    out.put_u8(status.role as u8);
    fields::put_duration(status.role_for, out);
    out.put_u64_le(status.term.0);
    fields::put_optional_node_id(status.leader, out);
    fields::put_optional_duration(status.heard_ago, out);
    out.put_bool(status.voter);
}

fn put_log_fields(status: &StatusReply, out: &mut BytesMut) {
    for index in [status.first, status.last, status.durable, status.commit, status.applied] {
        out.put_u64_le(index.0);
    }
    out.put_u64_le(status.applied_time.0);
    out.put_u64_le(status.log_time.0);
    out.put_u64_le(status.snapshot.0);
    out.put_u64_le(status.snapshot_time.0);
    out.put_u64_le(status.log_bytes);
    out.put_u32_le(status.segments);
    out.put_u64_le(status.writes);
}

fn put_storage_and_state(status: &StatusReply, out: &mut BytesMut) {
    out.put_u8(status.storage as u8);
    out.put_bool(status.disk_ok);
    fields::put_optional_duration(status.sync_p99, out);
    out.put_u32_le(status.feature_level);
    out.put_u128_le(status.state_hash);
    out.put_u64_le(status.state_hash_index.0);
    out.put_u64_le(status.keys);
    out.put_u64_le(status.state_bytes);
    out.put_u32_le(status.clients);
}

/// The encoded size of a peer report: node id, incarnation, connected flag, match index, next
/// index, bytes in flight, and two optional durations.
const PEER_REPORT_BYTES: usize = 2 + 16 + 1 + 8 + 8 + 8 + 9 + 9;

fn put_peer_report(peer: &PeerReport, out: &mut BytesMut) {
    fields::put_member(peer.member, out);
    out.put_bool(peer.connected);
    out.put_u64_le(peer.matched.0);
    out.put_u64_le(peer.next.0);
    out.put_u64_le(peer.inflight_bytes);
    fields::put_optional_duration(peer.round_trip, out);
    fields::put_optional_duration(peer.heard_ago, out);
}

/// Decodes a status reply, skipping any trailing tagged fields.
pub(super) fn decode(reader: &mut ByteReader<'_>) -> Result<StatusReply, DecodeError> {
    let status = StatusReply {
        node: fields::read_member(reader, ["node", "incarnation"])?,
        label: fields::read_short_text(reader, "label")?,
        address: fields::read_short_text(reader, "address")?,
        version: fields::read_short_text(reader, "version")?,
        boot: Boot(fields::read_counter(reader, "boot")?),
        uptime: fields::read_duration(reader, "uptime")?,
        cluster_name: fields::read_short_text(reader, "cluster name")?,
        cluster: Some(ClusterId(reader.u128("cluster id")?)).filter(|cluster| cluster.0 != 0),
        epoch: Epoch(fields::read_counter(reader, "epoch")?),
        role: read_role(reader)?,
        role_for: fields::read_duration(reader, "time in role")?,
        term: fields::read_term(reader, "term")?,
        leader: fields::read_optional_node_id(reader, "leader")?,
        heard_ago: fields::read_optional_duration(
            reader,
            ["has leader contact", "time since leader contact"],
        )?,
        voter: reader.bool("voter")?,
        first: fields::read_index(reader, "first index")?,
        last: fields::read_index(reader, "last index")?,
        durable: fields::read_index(reader, "durable index")?,
        commit: fields::read_index(reader, "commit index")?,
        applied: fields::read_index(reader, "applied index")?,
        applied_time: fields::read_log_time(reader, "applied time")?,
        log_time: fields::read_log_time(reader, "log time")?,
        snapshot: fields::read_index(reader, "snapshot index")?,
        snapshot_time: fields::read_log_time(reader, "snapshot time")?,
        log_bytes: reader.u64("log bytes")?,
        segments: reader.u32("segments")?,
        writes: reader.u64("writes")?,
        storage: read_storage_kind(reader)?,
        disk_ok: reader.bool("disk ok")?,
        sync_p99: fields::read_optional_duration(reader, ["has sync p99", "sync p99"])?,
        feature_level: reader.u32("feature level")?,
        state_hash: reader.u128("state hash")?,
        state_hash_index: fields::read_index(reader, "state hash index")?,
        keys: reader.u64("keys")?,
        state_bytes: reader.u64("state bytes")?,
        clients: reader.u32("clients")?,
        configuration_index: fields::read_index(reader, "configuration index")?,
        configuration: Configuration::decode(reader)?,
        peers: read_list(reader, "peers", MAX_MEMBERS, PEER_REPORT_BYTES, read_peer_report)?,
        // The minimum size of these items is a node id plus the length prefixes of two strings.
        waits_for: read_list(reader, "missing nodes", MAX_MEMBERS, 2 + 1 + 2, read_missing_node)?,
        reasons: read_list(reader, "reasons", MAX_HEALTH_REASONS, 1 + 2 + 2, read_health_reason)?,
    };
    fields::read_tagged_fields(reader, |_, _| Ok(()))?;
    Ok(status)
}

fn read_list<T>(
    reader: &mut ByteReader<'_>,
    field: &'static str,
    max_len: u32,
    min_item_bytes: usize,
    read_item: impl Fn(&mut ByteReader<'_>) -> Result<T, DecodeError>,
) -> Result<Vec<T>, DecodeError> {
    let count = reader.count(field, max_len, min_item_bytes)?;
    let mut list = Vec::with_capacity(count);
    for _ in 0..count {
        list.push(read_item(reader)?);
    }
    Ok(list)
}

fn read_role(reader: &mut ByteReader<'_>) -> Result<StatusRole, DecodeError> {
    Ok(match reader.u8("role")? {
        0 => StatusRole::Forming,
        1 => StatusRole::Follower,
        2 => StatusRole::PreCandidate,
        3 => StatusRole::Candidate,
        4 => StatusRole::Leader,
        5 => StatusRole::Learner,
        other => return Err(reader.invalid("role", 1, u64::from(other))),
    })
}

fn read_storage_kind(reader: &mut ByteReader<'_>) -> Result<StorageKind, DecodeError> {
    Ok(match reader.u8("storage")? {
        0 => StorageKind::Synced,
        1 => StorageKind::Unsynced,
        2 => StorageKind::Memory,
        other => return Err(reader.invalid("storage", 1, u64::from(other))),
    })
}

fn read_peer_report(reader: &mut ByteReader<'_>) -> Result<PeerReport, DecodeError> {
    Ok(PeerReport {
        member: fields::read_member(reader, ["peer", "peer incarnation"])?,
        connected: reader.bool("peer connected")?,
        matched: fields::read_index(reader, "peer match")?,
        next: fields::read_index(reader, "peer next")?,
        inflight_bytes: reader.u64("peer bytes in flight")?,
        round_trip: fields::read_optional_duration(
            reader,
            ["has peer round trip", "peer round trip"],
        )?,
        heard_ago: fields::read_optional_duration(
            reader,
            ["has peer contact", "time since peer contact"],
        )?,
    })
}

fn read_missing_node(reader: &mut ByteReader<'_>) -> Result<MissingNode, DecodeError> {
    Ok(MissingNode {
        id: fields::read_node_id(reader, "missing node")?,
        address: fields::read_short_text(reader, "missing node address")?,
        why: fields::read_text(reader, "missing node reason")?,
    })
}

fn read_health_reason(reader: &mut ByteReader<'_>) -> Result<HealthReason, DecodeError> {
    Ok(HealthReason {
        code: fields::read_short_text(reader, "reason code")?,
        node: fields::read_optional_node_id(reader, "reason node")?,
        message: fields::read_text(reader, "reason message")?,
    })
}
