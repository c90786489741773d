//! The `status` table: one row per node, with as many columns as fit the width.

use std::time::Duration;

use raft_ctl_core::commands::cluster_status::{ClusterStatus, QueriedNode};
use raft_ctl_core::output::{
    self, DIM, ERROR_STYLE, SUCCESS_STYLE, Table, WARNING_STYLE, node_cell, or_dash,
};
use raft_model::Index;
use raft_wire::{StatusReply, StatusRole};

/// A node with a smaller lag is only waiting for the next message.
const MIN_DISPLAYED_LAG: Duration = Duration::from_secs(1);

/// The column headings. A leading `>` right-aligns the column.
const COLUMNS: &[&str] = &[
    "NODE",
    "LABEL",
    "ADDRESS",
    "ROLE",
    ">MATCH",
    ">BEHIND",
    ">RTT",
    ">LOG",
    ">SNAPSHOT",
    "VERSION",
];

/// The columns that are dropped, in this order, until the table fits the width.
const OPTIONAL_COLUMNS: &[&str] = &["SNAPSHOT", "LABEL", "LOG", "RTT"];

/// Returns the version of the responding nodes, if they all run the same one.
fn common_version(cluster: &ClusterStatus) -> Option<&str> {
    let mut versions = cluster.live_statuses().map(|status| status.version.as_str());
    let first = versions.next()?;
    versions.all(|version| version == first).then_some(first)
}

/// Returns the table and, if the VERSION column doesn't fit, the version that all nodes run. The
/// column is always kept if versions differ, since they matter during an upgrade.
pub(super) fn build_table(cluster: &ClusterStatus, width: usize) -> (Table, Option<&str>) {
    let mut table = Table::new(COLUMNS);
    for node in cluster.listed_nodes() {
        let status = node.status();
        let (role, style) = match status.map(|status| status.role) {
            Some(StatusRole::Leader) => ("LEADER", Some(SUCCESS_STYLE)),
            Some(role) if cluster.is_in_sync(node) == Some(false) => {
                (role.name(), Some(WARNING_STYLE))
            }
            Some(role) => (role.name(), None),
            None if cluster.is_absent_non_member(node) => ("non-member", Some(DIM)),
            None => ("DOWN", Some(ERROR_STYLE)),
        };
        let last_index = match_index(cluster, node).or(status.map(|status| status.durable));
        let cells = vec![
            node_cell(node.raw_id()),
            or_dash(node.label(), str::to_owned),
            node.endpoint.address.to_string(),
            role.to_owned(),
            or_dash(last_index, |last_index| output::format_count(last_index.0)),
            behind_cell(cluster, node),
            or_dash(round_trip_time(cluster, node), output::format_duration),
            or_dash(status, |status| output::format_bytes(status.log_bytes)),
            or_dash(status.filter(|status| status.snapshot.0 > 0), snapshot_cell),
            or_dash(status, |status| status.version.clone()),
        ];
        table.add_row(cells, style);
    }
    if cluster.live_statuses().all(|status| status.snapshot.0 == 0) {
        table.remove_column("SNAPSHOT");
    }
    let version = common_version(cluster).filter(|_| table.width() > width);
    if version.is_some() {
        table.remove_column("VERSION");
    }
    table.fit_to_width(width, OPTIONAL_COLUMNS);
    (table, version)
}

/// Returns the index up to which the leader knows that the node's log matches its own. A new leader
/// doesn't know it for a node that is down.
pub(super) fn match_index(cluster: &ClusterStatus, node: &QueriedNode) -> Option<Index> {
    let matched = cluster.peer_report(node.id())?.matched;
    (node.status().is_some() || matched > Index::ZERO).then_some(matched)
}

fn behind_cell(cluster: &ClusterStatus, node: &QueriedNode) -> String {
    let Some(status) = node.status() else {
        let progress = cluster.leader().zip(match_index(cluster, node));
        return or_dash(progress, |(leader, index)| {
            output::format_count(leader.commit.0.saturating_sub(index.0))
        });
    };
    match cluster.lag(status) {
        _ if status.role == StatusRole::Leader => "-".to_owned(),
        (lag_entries, lag_time) if lag_time < MIN_DISPLAYED_LAG => {
            output::format_count(lag_entries)
        }
        (lag_entries, lag_time) => {
            format!("{} ({})", output::format_count(lag_entries), output::format_duration(lag_time))
        }
    }
}

/// Returns the leader's latest RTT measurement, if the node is up.
pub(super) fn round_trip_time(cluster: &ClusterStatus, node: &QueriedNode) -> Option<Duration> {
    node.status()?;
    cluster.peer_report(node.id())?.round_trip
}

/// Formats the index and the age of the node's snapshot.
fn snapshot_cell(status: &StatusReply) -> String {
    let age = Duration::from_nanos(status.log_time.0.saturating_sub(status.snapshot_time.0));
    format!("{} {}", output::format_count(status.snapshot.0), output::format_ago(age))
}
