//! The state of a node, as it reports it to clients.

use std::time::Duration;

use bytes::{BufMut, BytesMut};
use raft_model::{
    Boot, ByteReader, ClusterId, Configuration, DecodeError, Epoch, Index, LogTime, MAX_MEMBERS,
    Member, NodeId, PutBytes, Term,
};

use super::fields;

/// The most health problems in one status.
const MAX_HEALTH_REASONS: u32 = 16;

/// The state of a node.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct StatusReply {
    /// The node that answers.
    pub node: Member,
    /// Its label in raft.ini.
    pub label: String,
    /// Where it is reached, as `host:port`.
    pub address: String,
    /// The version of its program.
    pub version: String,
    /// How many times its data directory was started.
    pub boot: Boot,
    /// How long it has been running.
    pub uptime: Duration,
    /// The name of its cluster.
    pub cluster_name: String,
    /// The id of its cluster. `None` if the cluster hasn't formed.
    pub cluster: Option<ClusterId>,
    /// The epoch of its cluster.
    pub epoch: Epoch,
    /// Its present role.
    pub role: StatusRole,
    /// How long it has had this role.
    pub role_for: Duration,
    /// Its term.
    pub term: Term,
    /// The leader, if the node knows it.
    pub leader: Option<NodeId>,
    /// How long ago it last heard from a leader. Zero if it leads, `None` if it hasn't heard from
    /// one since its start.
    pub heard_ago: Option<Duration>,
    /// Whether it votes.
    pub voter: bool,
    /// The first index of its log.
    pub first: Index,
    /// The last index of its log.
    pub last: Index,
    /// The last index that is durable on its disk.
    pub durable: Index,
    /// The last index that it knows to be committed.
    pub commit: Index,
    /// The last index that its state machine has applied.
    pub applied: Index,
    /// The log time of the last entry that it has applied.
    pub applied_time: LogTime,
    /// The log time that a new entry would carry now, as far as it knows.
    pub log_time: LogTime,
    /// The last index that its newest snapshot covers. 0 without a snapshot.
    pub snapshot: Index,
    /// The log time of that entry.
    pub snapshot_time: LogTime,
    /// The size of its log in bytes.
    pub log_bytes: u64,
    /// The number of segments of its log.
    pub segments: u32,
    /// How many writes to its log it has made since its start. Each write makes everything durable
    /// that was waiting at that time.
    pub writes: u64,
    /// Where it keeps its log.
    pub storage: StorageKind,
    /// Whether its disk works as it should.
    pub disk_ok: bool,
    /// The 99th percentile of the duration of recent syncs. `None` if there were none.
    pub sync_p99: Option<Duration>,
    /// The feature level of the cluster.
    pub feature_level: u32,
    /// The hash of its state at the latest checkpoint.
    pub state_hash: u128,
    /// The index of that checkpoint. 0 before the first.
    pub state_hash_index: Index,
    /// The number of keys.
    pub keys: u64,
    /// The size of all keys and values in bytes.
    pub state_bytes: u64,
    /// The number of connected clients.
    pub clients: u32,
    /// The log index of the configuration in force.
    pub configuration_index: Index,
    /// The configuration in force: members, their roles and their addresses.
    pub configuration: Configuration,
    /// The state of each other member. Only on a leader.
    pub peers: Vec<PeerReport>,
    /// The nodes that are missing to form the cluster.
    pub waits_for: Vec<MissingNode>,
    /// The health problems that this node knows of.
    pub reasons: Vec<HealthReason>,
}

/// The role of a node.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub enum StatusRole {
    /// Waits for the other nodes, to form a cluster.
    Forming = 0,
    /// Follows a leader, or waits for one.
    Follower = 1,
    /// Asks the others whether it would win an election.
    PreCandidate = 2,
    /// Stands for election.
    Candidate = 3,
    /// Leads the cluster.
    Leader = 4,
    /// Receives the log without a vote.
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

/// Where a node keeps its log.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub enum StorageKind {
    /// In files that are synced before anything is acknowledged.
    Synced = 0,
    /// In files that are never synced. A power cut may lose acknowledged data.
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

/// What a leader knows of another member.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct PeerReport {
    /// The member that this is about.
    pub member: Member,
    /// Whether there is a connection to it.
    pub connected: bool,
    /// The last index up to which its log equals the leader's and is durable.
    pub matched: Index,
    /// The next entry to send.
    pub next: Index,
    /// Bytes of entries in flight.
    pub inflight_bytes: u64,
    /// The last round trip time of a heartbeat.
    pub round_trip: Option<Duration>,
    /// How long ago it was last heard. `None` if it wasn't heard since leadership began.
    pub heard_ago: Option<Duration>,
}

/// A node that is missing to form the cluster.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct MissingNode {
    /// The number of the node.
    pub id: NodeId,
    /// The address at which it is expected.
    pub address: String,
    /// What is missing, for people.
    pub why: String,
}

/// A health problem.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct HealthReason {
    /// Its name, in snake_case.
    pub code: String,
    /// The affected node, if there is one.
    pub node: Option<NodeId>,
    /// A description for people.
    pub message: String,
}

/// Appends the fields of a status to `out`. Lists that are too long for a status are cut.
pub(super) fn encode(status: &StatusReply, out: &mut BytesMut) {
    put_identity(status, out);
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

/// Writes the length of `list`, cut to `max_len` elements, and returns that part.
fn put_list_len<'a, T>(list: &'a [T], max_len: u32, out: &mut BytesMut) -> &'a [T] {
    let items = &list[..list.len().min(max_len as usize)];
    out.put_u32_le(items.len() as u32);
    items
}

fn put_identity(status: &StatusReply, out: &mut BytesMut) {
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

/// The length of one peer: node, incarnation, connected, match, next, bytes in flight, and two
/// optional durations.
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

/// Reads the fields of a status, and skips the tagged fields after them.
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
        heard_ago: fields::read_optional_duration(reader, ["heard at all", "heard ago"])?,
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
        sync_p99: fields::read_optional_duration(reader, ["synced at all", "sync p99"])?,
        feature_level: reader.u32("feature level")?,
        state_hash: reader.u128("state hash")?,
        state_hash_index: fields::read_index(reader, "state hash index")?,
        keys: reader.u64("keys")?,
        state_bytes: reader.u64("state bytes")?,
        clients: reader.u32("clients")?,
        configuration_index: fields::read_index(reader, "configuration index")?,
        configuration: Configuration::decode(reader)?,
        peers: read_list(reader, "peers", MAX_MEMBERS, PEER_REPORT_BYTES, read_peer_report)?,
        waits_for: read_list(reader, "awaited nodes", MAX_MEMBERS, 2 + 1 + 2, read_missing_node)?,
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
            ["peer timed at all", "peer round trip"],
        )?,
        heard_ago: fields::read_optional_duration(reader, ["peer heard at all", "peer heard ago"])?,
    })
}

fn read_missing_node(reader: &mut ByteReader<'_>) -> Result<MissingNode, DecodeError> {
    Ok(MissingNode {
        id: fields::read_node_id(reader, "awaited node")?,
        address: fields::read_short_text(reader, "awaited address")?,
        why: fields::read_text(reader, "awaited reason")?,
    })
}

fn read_health_reason(reader: &mut ByteReader<'_>) -> Result<HealthReason, DecodeError> {
    Ok(HealthReason {
        code: fields::read_short_text(reader, "reason code")?,
        node: fields::read_optional_node_id(reader, "reason node")?,
        message: fields::read_text(reader, "reason message")?,
    })
}
