//! The continuous backup's connection to the cluster. It queries the leader for the end of the
//! committed log, and fetches the committed entries from a follower if possible, or else from the
//! leader.

use std::time::Duration;

use raft_archive::archiver::{self, LogHead};
use raft_archive::{ArchiveError, ClusterHash, DualTimestamp};
use raft_client::{Client, ClientError, Endpoint};
use raft_model::feature_level::{MIN_FEATURE_LEVEL, UPGRADE_ADVICE};
use raft_model::{Index, LogId, Member, Term};
use raft_state::kv::CheckpointReport;
use raft_storage::SnapshotHeader;
use raft_wire::{HelloRejection, LogPage, LogRequest, StatusRole};

use super::followers::FollowerReader;
use crate::archive::wall_time;
use crate::codes::ErrorCode;
use crate::commands::cluster_status::{ClusterStatus, QueriedNode};
use crate::context::Context;
use crate::diagnose;
use crate::error::CliError;

/// The default request timeout. After this long, another node may have become leader.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);

const BOOTSTRAP_LOG_ID: LogId = LogId { term: Term::ZERO, index: Index(1) };

/// A client for one specific leader.
pub(super) struct LeaderClient {
    connection: NodeConnection,
    follower_reader: FollowerReader,
    /// Identifies the leader's data directory. A wiped node at the same address may lead another
    /// cluster.
    member: Member,
    /// The hash of the bootstrap entry, which identifies the cluster.
    cluster_hash: ClusterHash,
}

struct NodeConnection {
    client: Client,
    context: Context,
}

impl LeaderClient {
    pub(super) fn find(context: &Context) -> Result<LeaderClient, CliError> {
        let cluster = ClusterStatus::query(context);
        if let Some(error) = replaced_cluster_error(&cluster, &context.endpoints) {
            return Err(diagnose::to_cli_error(error, context));
        }
        cluster.require_reachable()?;
        let member = cluster.leader().ok_or(ArchiveError::NoLeader)?.node;
        let mut candidates = cluster.nodes.iter();
        let node =
            candidates.find(|node| node.status().is_some_and(|status| status.node == member));
        let endpoint = &node.expect("the leader is one of the nodes").endpoint;
        let client = context.direct_client(endpoint, context.timeout_or(REQUEST_TIMEOUT));
        let mut connection = NodeConnection { client, context: context.clone() };
        let cluster_hash = connection.read_cluster_hash()?;
        Ok(LeaderClient {
            connection,
            follower_reader: FollowerReader::new(&cluster, context),
            member,
            cluster_hash,
        })
    }
}

impl archiver::LeaderConnection for LeaderClient {
    fn cluster_hash(&self) -> ClusterHash {
        self.cluster_hash
    }

    fn log_head(&mut self) -> Result<LogHead, ArchiveError> {
        let status = self.connection.request(Client::status)?;
        let timestamp = DualTimestamp::new(wall_time(), status.log_time);
        if status.role != StatusRole::Leader || status.node != self.member {
            return Err(ArchiveError::NoLeader);
        }
        // This log id doesn't exist until a new leader has applied an entry of its own term.
        // Reading the empty range after it checks that, and also returns where the log starts.
        let last = LogId::new(status.term, status.applied);
        let page = self.connection.read_log(last, last)?;
        // `behind` is `None` if the leader's log doesn't contain that entry.
        if page.behind.is_none() {
            return Err(ArchiveError::NoLeader);
        }
        // An older leader may record no dates, without which the archive's times would be wrong.
        match status.feature_level {
            0 => return Err(ArchiveError::NoLeader),
            1..MIN_FEATURE_LEVEL => return Err(ArchiveError::Transient(UPGRADE_ADVICE)),
            _ => {}
        }
        self.follower_reader.select_follower(&status);
        let checkpoint =
            CheckpointReport { index: status.state_hash_index, hash: status.state_hash };
        Ok(LogHead {
            last,
            last_time: status.applied_time,
            timestamp,
            checkpoint,
            compacted: page.base,
        })
    }

    fn read_log(&mut self, request: LogRequest) -> Result<LogPage, ArchiveError> {
        match self.follower_reader.read_log(request.clone()) {
            Some(page) => Ok(page),
            None => Ok(self.connection.request(|client| client.log(request))?),
        }
    }
}

impl NodeConnection {
    /// Hashes the bootstrap entry, which is read from the log or else from a snapshot.
    fn read_cluster_hash(&mut self) -> Result<ClusterHash, CliError> {
        let bootstrap_entry = self.read_log(LogId::ORIGIN, BOOTSTRAP_LOG_ID)?.entries;
        if !bootstrap_entry.is_empty() {
            return Ok(ClusterHash::from_bootstrap_entry(&bootstrap_entry));
        }
        let snapshots = self.request(Client::snapshots)?;
        let newest = snapshots
            .first()
            .ok_or_else(|| CliError::new(ErrorCode::NotYet, "the leader has no snapshot"))?;
        cluster_hash_from_snapshot(&self.request(|client| client.snapshot_chunk(newest.id, 0))?)
    }

    /// Reads a page of the entries in `(after, last]`.
    fn read_log(&mut self, after: LogId, last: LogId) -> Result<LogPage, CliError> {
        self.request(|client| client.log(LogRequest { behind: vec![after], until: Some(last) }))
    }

    fn request<T>(
        &mut self,
        send: impl FnOnce(&mut Client) -> Result<T, ClientError>,
    ) -> Result<T, CliError> {
        send(&mut self.client).map_err(|error| diagnose::to_cli_error(&error, &self.context))
    }
}

fn cluster_hash_from_snapshot(first_chunk: &[u8]) -> Result<ClusterHash, CliError> {
    let header = SnapshotHeader::from_prefix(first_chunk);
    let header = header
        .ok_or_else(|| CliError::new(ErrorCode::Corrupt, "a node's snapshot can't be read"))?;
    Ok(ClusterHash::from_bootstrap_entry(&header.founding.batch().bytes()))
}

/// Returns one node's rejection if another cluster has replaced the archiver's: there is no leader,
/// and more nodes belong to another cluster than to this one. Addresses without a node don't count,
/// since a restored cluster may have fewer nodes. Nor do those that the archiver has dropped from
/// `endpoints`, though a member may still list them.
fn replaced_cluster_error<'a>(
    cluster: &'a ClusterStatus,
    endpoints: &[Endpoint],
) -> Option<&'a ClientError> {
    let is_known = |node: &&QueriedNode| {
        let has_its_id = |known: &Endpoint| known.node.is_some() && known.node == node.id();
        endpoints.contains(&node.endpoint) || endpoints.iter().any(has_its_id)
    };
    let own_count = cluster.live_statuses().filter(|status| status.cluster.is_some()).count();
    let rejections: Vec<_> =
        cluster.nodes.iter().filter(is_known).filter_map(wrong_cluster_error).collect();
    (cluster.leader().is_none() && rejections.len() > own_count).then(|| rejections[0])
}

/// Returns the node's rejection if it belongs to another cluster than the archiver.
pub(super) fn wrong_cluster_error(node: &QueriedNode) -> Option<&ClientError> {
    let error = node.response.as_ref().err()?;
    let codes = [HelloRejection::WRONG_CLUSTER, HelloRejection::WRONG_NAME];
    error.is_handshake_rejected_as(&codes).then_some(error)
}
