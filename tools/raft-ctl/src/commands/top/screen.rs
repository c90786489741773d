//! Renders the `top` screen as lines that fit the terminal.

use raft_ctl_core::output::{
    self, DIM, ERROR_STYLE, SUCCESS_STYLE, Table, WARNING_STYLE, node_cell, or_dash, styled,
};

use super::sample::{ClientLoad, ClusterLoad, NodeLoad};
use crate::commands::{health, status};

const NODE_COLUMNS: &[&str] = &[
    "NODE",
    "LABEL",
    "ROLE",
    ">BEHIND",
    ">SYNC",
    ">READS/S",
    ">WRITES/S",
    ">MEMORY",
    ">CPU",
    ">CLIENTS",
];

const CLIENT_COLUMNS: &[&str] =
    &["CLIENT", "USER", "NODE", ">REQUESTS/S", ">IN/S", ">OUT/S", ">REQUESTS"];

/// The columns that are dropped, in this order, until the tables fit the width.
const OPTIONAL_COLUMNS: &[&str] =
    &["LABEL", "CPU", "SYNC", "CLIENTS", "BEHIND", "MEMORY", "REQUESTS", "USER", "OUT/S", "IN/S"];

/// Renders at most `max_rows` lines.
pub(super) fn render(
    load: &ClusterLoad<'_>,
    width: usize,
    max_rows: usize,
    raft_ctl: &str,
) -> Vec<String> {
    let cluster = &load.sample.status;
    let issues = health::cluster_issues(cluster, raft_ctl);
    let commit_rate = load.commits_per_second;
    let mut lines = status::heading_lines(cluster, commit_rate, None, issues.is_empty(), width);
    let mut table = Table::new(NODE_COLUMNS);
    for node in &load.nodes {
        let style = match node.role {
            Some("leader") => Some(SUCCESS_STYLE),
            Some(_) => None,
            None => Some(ERROR_STYLE),
        };
        table.add_row(node_cells(node), style);
    }
    table.fit_to_width(width, OPTIONAL_COLUMNS);
    lines.extend(table.lines());
    lines.extend(issues.iter().map(|issue| {
        let line = format!("{} {}", styled(WARNING_STYLE, "!"), health::format_issue(issue));
        output::wrap_text(&line, health::MESSAGE_INDENT, width)
    }));
    lines.push(String::new());
    match &load.error {
        Some(error) => {
            let text = styled(DIM, format!("some clients aren't shown: {error}"));
            lines.push(output::wrap_text(&text, 0, width));
        }
        None if load.clients.is_empty() => lines.push(styled(DIM, "no clients")),
        None => {}
    }
    if !load.clients.is_empty() {
        let mut table = Table::new(CLIENT_COLUMNS);
        load.clients.iter().for_each(|client| table.add_row(client_cells(client), None));
        table.fit_to_width(width, OPTIONAL_COLUMNS);
        lines.extend(table.lines());
    }
    // A wrapped message spans several lines.
    lines.iter().flat_map(|line| line.split('\n')).take(max_rows).map(str::to_owned).collect()
}

fn node_cells(node: &NodeLoad) -> Vec<String> {
    vec![
        node_cell(node.id),
        or_dash(node.label.as_ref(), Clone::clone),
        node.role
            .unwrap_or(if node.is_absent_non_member { "non-member" } else { "DOWN" })
            .to_owned(),
        or_dash(node.behind, output::format_count),
        or_dash(node.sync_p99_seconds.as_ref(), |sync| output::format_duration(sync.0)),
        or_dash(node.reads_per_second, format_rate),
        or_dash(node.writes_per_second, format_rate),
        or_dash(node.memory_bytes, output::format_bytes),
        or_dash(node.cpu_share, |share| format!("{:.0}%", 100.0 * share)),
        or_dash(node.clients, |clients| output::format_count(u64::from(clients))),
    ]
}

fn client_cells(client: &ClientLoad) -> Vec<String> {
    vec![
        client.address.clone(),
        or_dash(client.user.as_ref(), Clone::clone),
        node_cell(client.node),
        or_dash(client.requests_per_second, format_rate),
        or_dash(client.bytes_in_per_second, |bytes| output::format_bytes(bytes as u64)),
        or_dash(client.bytes_out_per_second, |bytes| output::format_bytes(bytes as u64)),
        or_dash(client.requests, output::format_count),
    ]
}

fn format_rate(rate: f64) -> String {
    output::format_count(rate.round() as u64)
}
