//! The health issues that nodes report about each other. One fault shows at several nodes, so each
//! is listed once, and only for nodes that are up.

use std::collections::BTreeSet;
use std::time::Duration;

use raft_ctl_core::commands::cluster_status::ClusterStatus;
use raft_model::NodeId;
use raft_model::events::HealthCode;
use raft_ops::metrics::quorum;
use raft_wire::StatusReply;

use super::HealthIssue;

pub(super) const PEER_CODES: [HealthCode; 3] =
    [HealthCode::Rejected, HealthCode::LinkDown, HealthCode::OutOfSync];

/// If a follower has heard the leader this much more recently than the leader has heard the
/// follower, messages get through in one direction only.
const ONE_WAY_MARGIN: Duration = Duration::from_secs(1);

/// Returns the issues, causes before their effects.
pub(super) fn peer_issues(cluster: &ClusterStatus) -> Vec<HealthIssue> {
    let mut issues = Vec::new();
    let mut add_issue = |code, node: NodeId, message: &str| {
        issues.push(HealthIssue::new(code, Some(node.number()), format!("node {node}: {message}")));
    };
    let mut rejected_nodes = BTreeSet::new();
    for (_, node, message) in reports(cluster, HealthCode::Rejected) {
        if rejected_nodes.insert(node) {
            add_issue(HealthCode::Rejected, node, message);
        }
    }
    let mut links = BTreeSet::new();
    for (reporter, node, message) in reports(cluster, HealthCode::LinkDown) {
        let is_explained = rejected_nodes.contains(&reporter) || rejected_nodes.contains(&node);
        if !is_explained && links.insert((reporter.min(node), reporter.max(node))) {
            add_issue(HealthCode::LinkDown, node, message);
        }
    }
    let Some(leader) = cluster.leader() else { return issues };
    for peer in leader.peers.iter().filter(|peer| !is_down(cluster, peer.member.id)) {
        let Some(problem) = quorum::sync_problem(leader, peer.member) else { continue };
        let silence = peer.heard_ago.unwrap_or(leader.role_for);
        let hears_leader = |status: &StatusReply| {
            status.node == peer.member
                && status.leader == Some(leader.node.id)
                && status.heard_ago.is_some_and(|ago| silence.saturating_sub(ago) > ONE_WAY_MARGIN)
                // A node doesn't respond until it has stored the leader's term.
                && status.disk_ok
        };
        let direction = if cluster.live_statuses().any(hears_leader) {
            ". It hears the leader, so the network works in one direction only"
        } else {
            ""
        };
        add_issue(HealthCode::OutOfSync, peer.member.id, &format!("{problem}{direction}"));
    }
    issues
}

/// The reporting member, the reported member and the message of each report with this code.
fn reports(cluster: &ClusterStatus, code: HealthCode) -> Vec<(NodeId, NodeId, &str)> {
    let mut reports = Vec::new();
    for status in
        cluster.live_statuses().filter(|status| cluster.may_be_member(Some(status.node.id)))
    {
        for reason in status.reasons.iter().filter(|reason| reason.has_code(code)) {
            if let Some(node) = reason.node
                && cluster.may_be_member(reason.node)
                && !is_down(cluster, node)
            {
                reports.push((status.node.id, node, reason.message.as_str()));
            }
        }
    }
    reports
}

/// Whether the node was queried and counts as down, which is an issue of its own.
fn is_down(cluster: &ClusterStatus, id: NodeId) -> bool {
    cluster.nodes.iter().any(|node| node.id() == Some(id) && node.status().is_none())
}
