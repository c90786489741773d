//! Queries all nodes concurrently for their retained snapshots, and compares them.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use raft_client::Endpoint;
use raft_model::events::HealthCode;
use raft_model::{Index, NodeId, SnapshotId};
use raft_wire::RetainedSnapshot;

use crate::commands::cluster_status::{ClusterStatus, QueriedNode};
use crate::context::Context;
use crate::diagnose::{self, short_reason};
use crate::error::CliError;

/// The snapshots of all nodes.
pub(in crate::commands) struct SnapshotInventory {
    cluster: ClusterStatus,
    /// Each node's snapshots, or why the query failed, in the same order as `cluster.nodes`.
    responses: Vec<Result<Vec<RetainedSnapshot>, String>>,
}

/// A node that a snapshot can be downloaded from.
#[derive(Clone, Debug)]
pub(in crate::commands) struct DownloadSource {
    pub(super) node_id: Option<u16>,
    pub(super) name: String,
    pub(super) endpoint: Endpoint,
}

impl DownloadSource {
    pub(in crate::commands) fn new(id: NodeId, endpoint: Endpoint) -> DownloadSource {
        DownloadSource { node_id: Some(id.number()), name: format!("node {id}"), endpoint }
    }
}

impl SnapshotInventory {
    /// Queries the nodes. Fails if none responds, or if none succeeds and one denies permission.
    pub(in crate::commands) fn query(context: &Context) -> Result<SnapshotInventory, CliError> {
        let cluster = ClusterStatus::query_reachable(context)?;
        let results = cluster.request_each(context, |client| client.snapshots());
        let responses = || results.iter().flatten();
        let mut errors = responses().filter_map(|response| response.as_ref().err());
        if !responses().any(Result::is_ok)
            && let Some(denied) = errors.find(|error| error.is_permission_denied())
        {
            return Err(diagnose::to_cli_error(denied, context));
        }
        let responses = cluster.nodes.iter().zip(results).map(|(node, response)| match response {
            Some(response) => response.map_err(|error| short_reason(&error)),
            None => Err(node.down_reason().unwrap_or_default()),
        });
        Ok(SnapshotInventory { responses: responses.collect(), cluster })
    }

    pub(super) const fn cluster(&self) -> &ClusterStatus {
        &self.cluster
    }

    /// Returns each node with its snapshots, or with the reason why the query failed.
    pub(super) fn by_node(
        &self,
    ) -> impl Iterator<Item = (&QueriedNode, Result<&[RetainedSnapshot], &str>)> {
        let responses =
            self.responses.iter().map(|response| response.as_deref().map_err(String::as_str));
        self.cluster.nodes.iter().zip(responses)
    }

    /// Returns each snapshot with the node that has it.
    pub(super) fn snapshots(&self) -> impl Iterator<Item = (&QueriedNode, RetainedSnapshot)> {
        self.by_node().flat_map(|(node, snapshots)| {
            snapshots.unwrap_or_default().iter().map(move |snapshot| (node, *snapshot))
        })
    }

    /// Returns the snapshots taken at `index`, the leader's first.
    pub(super) fn at_index(&self, index: Index) -> Vec<(&QueriedNode, RetainedSnapshot)> {
        let leader = self.cluster.leader().map(|leader| leader.node.id);
        let mut snapshots: Vec<_> =
            self.snapshots().filter(|(_, snapshot)| snapshot.id.last.index == index).collect();
        snapshots.sort_by_key(|(node, _)| node.id() != leader);
        snapshots
    }

    /// Returns the nodes that have this snapshot, the leader first.
    pub(in crate::commands) fn sources(&self, id: SnapshotId) -> Vec<DownloadSource> {
        let holders =
            self.at_index(id.last.index).into_iter().filter(|(_, snapshot)| snapshot.id == id);
        let to_source = |node: &QueriedNode| DownloadSource {
            node_id: node.raw_id(),
            name: node.name(),
            endpoint: node.endpoint.clone(),
        };
        holders.map(|(node, _)| to_source(node)).collect()
    }

    pub(super) fn has_custom_machine(&self) -> bool {
        self.cluster.nodes.iter().any(|node| node.status().is_some() && node.info.has_own_machine)
    }

    /// Whether two snapshots count as the same state.
    ///
    /// A custom state machine may serialize the same state differently on each node. But the nodes
    /// compare state hashes at each snapshot's index: a node that differs from the majority
    /// quarantines its snapshots, and without a majority all nodes report a dispute. So unless
    /// there is a dispute, snapshots that end at the same entry hold the same state.
    pub(super) fn is_same_state(&self, left: SnapshotId, right: SnapshotId) -> bool {
        let mut reasons = self.cluster.live_statuses().flat_map(|status| &status.reasons);
        let is_disputed = reasons.any(|reason| reason.has_code(HealthCode::StateDisputed));
        left == right || (left.last == right.last && self.has_custom_machine() && !is_disputed)
    }

    /// Returns whether all snapshots at the same index agree (`None` if no two share an index), and
    /// the indexes at which they differ.
    pub(super) fn compare_snapshots(&self) -> (Option<bool>, BTreeSet<Index>) {
        let mut ids_by_index: BTreeMap<Index, Vec<SnapshotId>> = BTreeMap::new();
        for (_, snapshot) in self.snapshots() {
            ids_by_index.entry(snapshot.id.last.index).or_default().push(snapshot.id);
        }
        let has_mismatch =
            |ids: &[SnapshotId]| ids.iter().any(|id| !self.is_same_state(*id, ids[0]));
        let mismatches: BTreeSet<Index> = ids_by_index
            .iter()
            .filter(|(_, ids)| has_mismatch(ids))
            .map(|(index, _)| *index)
            .collect();
        let is_comparable = ids_by_index.values().any(|ids| ids.len() > 1);
        (is_comparable.then_some(mismatches.is_empty()), mismatches)
    }

    /// Returns the current log time in nanoseconds, or 0 if no node reports it.
    pub(super) fn log_time(&self) -> u64 {
        self.cluster.live_statuses().map(|status| status.log_time.0).max().unwrap_or(0)
    }

    /// The log time that has passed since the snapshot's last entry.
    pub(super) fn age(&self, snapshot: &RetainedSnapshot) -> Duration {
        Duration::from_nanos(self.log_time().saturating_sub(snapshot.log_time.0))
    }
}
