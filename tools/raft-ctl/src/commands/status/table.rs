//! The table of `status`: a line for each node, with as many columns as fit the width.

use std::time::Duration;

use raft_ctl_core::commands::nodes::{Node, Nodes};
use raft_ctl_core::output::{self, BAD, GOOD, Table, node_cell, or_dash};
use raft_model::Index;
use raft_wire::{StatusReply, StatusRole};

/// A node with a smaller lag is only waiting for the next message.
const SHOWN_LAG: Duration = Duration::from_secs(1);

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

/// The columns that are left out, in this order, until the table fits the width.
const DISPENSABLE: &[&str] = &["SNAPSHOT", "LABEL", "LOG", "RTT"];

/// The version of all nodes that answer, if it is the same.
fn common_version(nodes: &Nodes) -> Option<&str> {
    let mut versions = nodes.up().map(|status| status.version.as_str());
    let first = versions.next()?;
    versions.all(|version| version == first).then_some(first)
}

/// The table and, if the column of versions doesn't fit, the version that all nodes run. Versions
/// that differ always have their column, since they matter during an upgrade.
pub(super) fn table(nodes: &Nodes, width: usize) -> (Table, Option<&str>) {
    let mut table = Table::new(COLUMNS);
    for node in &nodes.nodes {
        let status = node.status();
        let (role, style) = match status.map(|status| status.role) {
            Some(StatusRole::Leader) => ("LEADER", Some(GOOD)),
            Some(role) => (role.name(), None),
            None => ("DOWN", Some(BAD)),
        };
        let held = matched(nodes, node).or(status.map(|status| status.durable));
        let cells = vec![
            node_cell(node.number()),
            or_dash(node.label(), str::to_owned),
            node.endpoint.address.to_string(),
            role.to_owned(),
            or_dash(held, |held| output::count(held.0)),
            behind_cell(nodes, node),
            or_dash(round_trip(nodes, node), output::duration),
            or_dash(status, |status| output::bytes(status.log_bytes)),
            or_dash(status.filter(|status| status.snapshot.0 > 0), snapshot_cell),
            or_dash(status, |status| status.version.clone()),
        ];
        table.row(cells, style);
    }
    if nodes.up().all(|status| status.snapshot.0 == 0) {
        table.remove("SNAPSHOT");
    }
    let version = common_version(nodes).filter(|_| table.width() > width);
    if version.is_some() {
        table.remove("VERSION");
    }
    table.fit(width, DISPENSABLE);
    (table, version)
}

/// The last entry up to which the leader knows the node's log to be identical. A new leader doesn't
/// know that of a node that is down.
pub(super) fn matched(nodes: &Nodes, node: &Node) -> Option<Index> {
    let matched = nodes.peer(node.id())?.matched;
    (node.status().is_some() || matched > Index::ZERO).then_some(matched)
}

fn behind_cell(nodes: &Nodes, node: &Node) -> String {
    let Some(status) = node.status() else {
        let known = nodes.leader().zip(matched(nodes, node));
        return or_dash(known, |(leader, index)| {
            output::count(leader.commit.0.saturating_sub(index.0))
        });
    };
    match nodes.behind(status) {
        _ if status.role == StatusRole::Leader => "-".to_owned(),
        (entries, time) if time < SHOWN_LAG => output::count(entries),
        (entries, time) => format!("{} ({})", output::count(entries), output::duration(time)),
    }
}

/// The leader's last measurement, while the node is up.
pub(super) fn round_trip(nodes: &Nodes, node: &Node) -> Option<Duration> {
    node.status()?;
    nodes.peer(node.id())?.round_trip
}

fn snapshot_cell(status: &StatusReply) -> String {
    let age = Duration::from_nanos(status.log_time.0.saturating_sub(status.snapshot_time.0));
    format!("{} {}", output::count(status.snapshot.0), output::ago(age))
}
