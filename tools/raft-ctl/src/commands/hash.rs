//! `hash`: compare the hashes of the nodes' state machines, to detect divergence.

use std::collections::{BTreeMap, BTreeSet};
use std::thread;
use std::time::{Duration, Instant};

use raft_ctl_core::commands::cluster_status::{ClusterStatus, QueriedNode};
use raft_ctl_core::context::Context;
use raft_ctl_core::error::CliError;
use raft_ctl_core::exit::Exit;
use raft_ctl_core::output::{
    self, ERROR_STYLE, JSON_VERSION, Output, SUCCESS_STYLE, Table, WARNING_STYLE, styled,
};
use serde::Serialize;

/// How often the nodes are polled until all have reported a hash for the same log index.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

#[derive(Serialize)]
struct HashComparison {
    v: u32,
    /// Null if only one of several nodes responds, or if they reported no log index in common.
    agree: Option<bool>,
    index: Option<u64>,
    nodes: Vec<NodeJson>,
}

#[derive(Serialize)]
struct NodeJson {
    id: Option<u16>,
    up: bool,
    state_hash: Option<String>,
    state_hash_index: Option<u64>,
}

/// The reported state hashes, by node id and log index.
type HashesByNode = BTreeMap<u16, BTreeMap<u64, u128>>;

pub(crate) fn run(context: &Context, out: &mut Output) -> Result<Exit, CliError> {
    let deadline = Instant::now() + context.timeout();
    let mut hashes_by_node = HashesByNode::new();
    let comparison = loop {
        let cluster = ClusterStatus::query_reachable(context)?;
        for status in cluster.live_statuses() {
            let node_hashes = hashes_by_node.entry(status.node.id.number()).or_default();
            node_hashes.insert(status.state_hash_index.0, status.state_hash);
        }
        let comparison = compare_hashes(&cluster, &hashes_by_node);
        if comparison.index.is_some() || Instant::now() + POLL_INTERVAL >= deadline {
            break comparison;
        }
        thread::sleep(POLL_INTERVAL);
    };
    if out.is_json() { out.print_json(&comparison) } else { print_text(&comparison, out) }?;
    Ok(match comparison.agree {
        Some(true) => Exit::Success,
        Some(false) => Exit::NegativeResult,
        None => Exit::TemporaryFailure,
    })
}

/// Compares the hashes at the highest log index that all nodes have reported.
fn compare_hashes(cluster: &ClusterStatus, hashes_by_node: &HashesByNode) -> HashComparison {
    let is_common =
        |index: &u64| hashes_by_node.values().all(|node_hashes| node_hashes.contains_key(index));
    let index = hashes_by_node
        .values()
        .next()
        .and_then(|node_hashes| node_hashes.keys().copied().rfind(is_common));
    let distinct_hashes = |index| {
        hashes_by_node.values().map(|node_hashes| node_hashes[&index]).collect::<BTreeSet<_>>()
    };
    let lacks_others = hashes_by_node.len() == 1 && cluster.nodes.len() > 1;
    let agree = index.filter(|_| !lacks_others).map(|index| distinct_hashes(index).len() == 1);
    let node_json = |node: &QueriedNode| {
        let selected = node.raw_id().and_then(|id| hashes_by_node.get(&id)).and_then(
            |node_hashes| match index {
                Some(index) => node_hashes.get_key_value(&index),
                None => node_hashes.last_key_value(),
            },
        );
        NodeJson {
            id: node.raw_id(),
            up: node.status().is_some(),
            state_hash: selected.map(|(_, hash)| format!("{hash:032x}")),
            state_hash_index: selected.map(|(index, _)| *index),
        }
    };
    HashComparison {
        v: JSON_VERSION,
        agree,
        index,
        nodes: cluster.nodes.iter().map(node_json).collect(),
    }
}

fn print_text(comparison: &HashComparison, out: &mut Output) -> Result<(), CliError> {
    let mut table = Table::new(&["NODE", ">ENTRY", "STATE HASH"]);
    for node in &comparison.nodes {
        let index_cell = output::or_dash(node.state_hash_index, output::format_count);
        let hash = if node.up { node.state_hash.as_deref().unwrap_or("-") } else { "down" };
        let cells = vec![output::node_cell(node.id), index_cell, hash.to_owned()];
        table.add_row(cells, (!node.up).then_some(ERROR_STYLE));
    }
    out.print_table(&table)?;
    let index = comparison.index.map_or_else(String::new, output::format_count);
    let reporting_count = comparison.nodes.iter().filter(|node| node.state_hash.is_some()).count();
    out.print_line(match comparison.agree {
        _ if reporting_count == 1 => {
            format!("{}: only one node responds", styled(WARNING_STYLE, "not compared"))
        }
        Some(true) => format!("{} at entry {index}", styled(SUCCESS_STYLE, "equal")),
        Some(false) => format!(
            "{} at entry {index}: keep all data directories as they are",
            styled(ERROR_STYLE, "DIFFERENT")
        ),
        None => format!(
            "{}: the nodes reported no entry in common",
            styled(WARNING_STYLE, "not compared")
        ),
    })
}
