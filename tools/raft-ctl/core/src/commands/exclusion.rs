//! Detects nodes that respond with a member's node id but are not that member, because they have
//! lost their data or belong to another cluster.

use std::time::{Duration, UNIX_EPOCH};

use raft_model::events::HealthCode;
use raft_model::{Configuration, NodeId};
use raft_server::identity::lost_member_advice;
use raft_wire::{StatusReply, StatusRole, StorageKind};

use super::cluster_status::{ClusterStatus, QueriedNode};
use crate::output::{self, pluralize};

/// Why a reachable node has no vote, and therefore counts as down.
pub enum ExclusionReason {
    /// The node has lost its data. The message includes the remedy.
    LostData(String),
    OtherCluster,
}

impl ExclusionReason {
    pub(super) fn describe(&self) -> &str {
        match self {
            ExclusionReason::LostData(text) => text,
            ExclusionReason::OtherCluster => "it holds the data of another cluster",
        }
    }
}

impl QueriedNode {
    /// The node's status, if it belongs to a cluster.
    fn bootstrapped_status(&self) -> Option<&StatusReply> {
        self.response.as_deref().ok().filter(|status| status.cluster.is_some())
    }

    /// Whether both nodes belong to a cluster, but not to the same one.
    fn is_in_different_cluster(&self, other: &QueriedNode) -> bool {
        let Some((left, right)) = self.bootstrapped_status().zip(other.bootstrapped_status())
        else {
            return false;
        };
        // The history distinguishes clusters that have the same id.
        let histories = self.info.history.zip(other.info.history);
        left.cluster != right.cluster || histories.is_some_and(|(left, right)| left != right)
    }
}

impl ClusterStatus {
    /// Marks the nodes that have a member's id but are not that member. The most up-to-date node is
    /// the reference for the cluster's identity and membership.
    pub(super) fn mark_excluded_nodes(&mut self) {
        let Some(reference) = self.most_up_to_date() else { return };
        let is_reference =
            |node: &&QueriedNode| node.status().is_some_and(|status| status.node == reference.node);
        let Some(reference_node) = self.nodes.iter().find(is_reference) else { return };
        let configuration = &reference.configuration;
        let has_lost_data = |node: &&QueriedNode| {
            node.status().and_then(|status| detect_data_loss(status, configuration)).is_some()
        };
        let mut lost_ids: Vec<NodeId> =
            self.nodes.iter().filter(has_lost_data).filter_map(QueriedNode::id).collect();
        // Nodes that have exited are known only to the members that rejected them.
        let reasons = self.live_statuses().flat_map(|status| &status.reasons);
        lost_ids.extend(
            reasons
                .filter(|reason| reason.has_code(HealthCode::DataLost))
                .filter_map(|reason| reason.node),
        );
        let exclusion = |node: &QueriedNode| {
            let status = node.status()?;
            if node.is_in_different_cluster(reference_node) {
                return Some(ExclusionReason::OtherCluster);
            }
            if let Some(message) = self_reported_data_loss(status) {
                return Some(ExclusionReason::LostData(message.to_owned()));
            }
            let description = detect_data_loss(status, configuration)?;
            let remedy = lost_member_advice(status.node.id, &lost_ids, configuration);
            Some(ExclusionReason::LostData(format!("{description}, so it has no vote. {remedy}")))
        };
        let exclusions: Vec<_> = self.nodes.iter().map(exclusion).collect();
        for (node, exclusion) in self.nodes.iter_mut().zip(exclusions) {
            node.exclusion = exclusion;
        }
    }

    /// Whether more than one node claims to lead, counting the excluded ones.
    pub(super) fn has_several_leaders(&self) -> bool {
        let statuses = self.nodes.iter().filter_map(QueriedNode::bootstrapped_status);
        statuses.filter(|status| status.role == StatusRole::Leader).count() > 1
    }

    /// Describes the clusters if the nodes belong to more than one. Only the operator can decide
    /// which is correct.
    pub fn describe_cluster_conflict(&self) -> Option<String> {
        let mut clusters: Vec<Vec<&QueriedNode>> = Vec::new();
        for node in self.nodes.iter().filter(|node| node.bootstrapped_status().is_some()) {
            match clusters.iter_mut().find(|nodes| !nodes[0].is_in_different_cluster(node)) {
                Some(nodes) => nodes.push(node),
                None => clusters.push(vec![node]),
            }
        }
        let descriptions: Vec<String> =
            clusters.iter().filter_map(|nodes| describe_cluster(nodes)).collect();
        (clusters.len() > 1).then(|| {
            format!(
                "the nodes are in different clusters: {}. Delete nothing. If a cluster was formed \
                 while volumes were missing, stop its nodes, move their directories away, mount the \
                 volumes, and start them again",
                descriptions.join("; ")
            )
        })
    }
}

/// Returns the message and advice of a node that reports running on an outdated copy of its
/// directory.
fn self_reported_data_loss(status: &StatusReply) -> Option<&str> {
    let mut reasons = status.reasons.iter().filter(|_| status.cluster.is_some());
    let data_loss = reasons.find(|reason| {
        reason.has_code(HealthCode::DataLost) && reason.node == Some(status.node.id)
    });
    data_loss.map(|reason| reason.message.as_str())
}

/// Returns a description if the node has a member's id but not that member's data.
fn detect_data_loss(status: &StatusReply, configuration: &Configuration) -> Option<&'static str> {
    let id = status.node.id;
    // A node with an in-memory log is a new node after every start. The leader knows this and
    // replaces it.
    let is_persistent = status.storage != StorageKind::Memory;
    let is_listed = configuration.members().iter().any(|member| member.id == id);
    (is_persistent && is_listed && !configuration.has_slot_for(status.node))
        .then_some("it has lost its data or is new")
}

/// Describes a cluster's nodes, age and size. The log size is included because a node without a
/// leader doesn't apply its log.
fn describe_cluster(nodes: &[&QueriedNode]) -> Option<String> {
    let newest = nodes
        .iter()
        .filter_map(|node| node.bootstrapped_status())
        .max_by_key(|status| (status.applied, status.last))?;
    let names: Vec<String> = nodes.iter().map(|node| node.name()).collect();
    let history = nodes.iter().find_map(|node| node.info.history);
    let bootstrapped_at =
        history.map(|history| UNIX_EPOCH + Duration::from_nanos(history.created_at.0));
    let age = match bootstrapped_at.and_then(|bootstrapped_at| bootstrapped_at.elapsed().ok()) {
        Some(age) => format!("{} old", output::format_elapsed(age)),
        None => "of unknown age".to_owned(),
    };
    let mut size = format!(
        "{} and a log of {}",
        pluralize(newest.last.0, "entry", "entries"),
        output::format_bytes(newest.log_bytes)
    );
    if newest.keys > 0 || newest.leader.is_some() {
        size = format!("{}, {size}", pluralize(newest.keys, "key", "keys"));
    }
    Some(format!("cluster {} of {}, {age}, with {size}", newest.cluster?, names.join(" and ")))
}
