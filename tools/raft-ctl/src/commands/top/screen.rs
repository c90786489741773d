//! The screen of `top`, as lines that fit the terminal.

use raft_ctl_core::output::{self, BAD, DIM, GOOD, Table, WARN, node_cell, or_dash, styled};

use super::sample::{ClientLoad, Load, NodeLoad};
use crate::commands::{health, status};

const NODES: &[&str] = &[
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

const CLIENTS: &[&str] = &["CLIENT", "USER", "NODE", ">REQUESTS/S", ">IN/S", ">OUT/S", ">REQUESTS"];

/// The columns that are left out, in this order, until the tables fit the width.
const DISPENSABLE: &[&str] =
    &["LABEL", "CPU", "SYNC", "CLIENTS", "BEHIND", "MEMORY", "REQUESTS", "USER", "OUT/S", "IN/S"];

/// At most `rows` lines.
pub(super) fn lines(load: &Load<'_>, width: usize, rows: usize) -> Vec<String> {
    let nodes = &load.sample.nodes;
    let reasons = health::reasons(nodes);
    let rate = load.commits_per_second;
    let mut lines = status::heading(nodes, rate, None, reasons.is_empty(), width);
    let mut table = Table::new(NODES);
    for node in &load.nodes {
        let style = match node.role {
            Some("leader") => Some(GOOD),
            Some(_) => None,
            None => Some(BAD),
        };
        table.row(node_cells(node), style);
    }
    table.fit(width, DISPENSABLE);
    lines.extend(table.lines());
    lines.extend(reasons.iter().map(|reason| {
        let line = format!("{} {}", styled(WARN, "!"), health::line(reason));
        output::wrapped(&line, 17, width)
    }));
    lines.push(String::new());
    match &load.error {
        Some(error) => {
            let text = styled(DIM, format!("some clients aren't shown: {error}"));
            lines.push(output::wrapped(&text, 0, width));
        }
        None if load.clients.is_empty() => lines.push(styled(DIM, "no clients")),
        None => {}
    }
    if !load.clients.is_empty() {
        let mut table = Table::new(CLIENTS);
        load.clients.iter().for_each(|client| table.row(client_cells(client), None));
        table.fit(width, DISPENSABLE);
        lines.extend(table.lines());
    }
    // A wrapped reason is more than one line.
    lines.iter().flat_map(|line| line.split('\n')).take(rows).map(str::to_owned).collect()
}

fn node_cells(node: &NodeLoad) -> Vec<String> {
    vec![
        node_cell(node.id),
        or_dash(node.label.as_ref(), Clone::clone),
        node.role.unwrap_or("DOWN").to_owned(),
        or_dash(node.behind, output::count),
        or_dash(node.sync_p99_seconds.as_ref(), |sync| output::duration(sync.0)),
        or_dash(node.reads_per_second, count),
        or_dash(node.writes_per_second, count),
        or_dash(node.memory_bytes, output::bytes),
        or_dash(node.cpu_share, |share| format!("{:.0}%", 100.0 * share)),
        or_dash(node.clients, |clients| output::count(u64::from(clients))),
    ]
}

fn client_cells(client: &ClientLoad) -> Vec<String> {
    vec![
        client.address.clone(),
        or_dash(client.user.as_ref(), Clone::clone),
        node_cell(client.node),
        or_dash(client.requests_per_second, count),
        or_dash(client.bytes_in_per_second, |bytes| output::bytes(bytes as u64)),
        or_dash(client.bytes_out_per_second, |bytes| output::bytes(bytes as u64)),
        or_dash(client.requests, output::count),
    ]
}

fn count(rate: f64) -> String {
    output::count(rate.round() as u64)
}
