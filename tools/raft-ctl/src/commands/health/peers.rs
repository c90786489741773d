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
use crate::commands::network::{Link, LossSite, Network, is_down, reports};

pub(super) const PEER_CODES: [HealthCode; 4] =
    [HealthCode::Rejected, HealthCode::LinkDown, HealthCode::PacketLoss, HealthCode::OutOfSync];

/// If a follower has heard the leader this much more recently than the leader has heard the
/// follower, messages get through in one direction only.
const ONE_WAY_MARGIN: Duration = Duration::from_secs(1);

/// Returns the issues, causes before their effects.
pub(super) fn peer_issues(cluster: &ClusterStatus, raft_ctl: &str) -> Vec<HealthIssue> {
    let network = Network::observe(cluster);
    let mut issues = connection_issues(cluster);
    issues.extend(loss_issues(cluster, &network));
    if let (Some(last), Some(advice)) = (issues.last_mut(), network.transfer_advice(raft_ctl)) {
        last.message += &format!(". {advice}");
    }
    // Loss at the leader delays all followers, none of which is at fault.
    if !network.is_leader_lossy() {
        issues.extend(sync_issues(cluster));
    }
    issues
}

fn node_issue(code: HealthCode, node: NodeId, message: &str) -> HealthIssue {
    HealthIssue::new(code, Some(node.number()), format!("node {node}: {message}"))
}

fn connection_issues(cluster: &ClusterStatus) -> Vec<HealthIssue> {
    let mut issues = Vec::new();
    let mut rejected_nodes = BTreeSet::new();
    for (_, node, message) in reports(cluster, HealthCode::Rejected) {
        if rejected_nodes.insert(node) {
            issues.push(node_issue(HealthCode::Rejected, node, message));
        }
    }
    let mut links = BTreeSet::new();
    for (reporter, node, message) in reports(cluster, HealthCode::LinkDown) {
        let is_explained = rejected_nodes.contains(&reporter) || rejected_nodes.contains(&node);
        if !is_explained && links.insert(Link::new(reporter.number(), node.number())) {
            issues.push(node_issue(HealthCode::LinkDown, node, message));
        }
    }
    issues
}

fn sync_issues(cluster: &ClusterStatus) -> Vec<HealthIssue> {
    let mut issues = Vec::new();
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
        let message = format!("{problem}{direction}");
        issues.push(node_issue(HealthCode::OutOfSync, peer.member.id, &message));
    }
    issues
}

/// An issue for each host or link that loses packets, with the nodes' measurements.
fn loss_issues(cluster: &ClusterStatus, network: &Network) -> Vec<HealthIssue> {
    let reports = reports(cluster, HealthCode::PacketLoss);
    let to_issue = |site: LossSite| {
        let measurements: Vec<&str> = reports
            .iter()
            .filter(|(by, about, _)| site.explains(Link::new(by.number(), about.number())))
            .map(|(_, _, message)| *message)
            .collect();
        let message = format!("{site} loses packets: {}", measurements.join(", "));
        HealthIssue::new(HealthCode::PacketLoss, site.host(), message)
    };
    network.loss_sites().into_iter().map(to_issue).collect()
}
