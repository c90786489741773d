//! `hash`: compare the states of the nodes.

use std::collections::{BTreeMap, BTreeSet};
use std::thread;
use std::time::{Duration, Instant};

use raft_ctl_core::commands::nodes::{Node, Nodes};
use raft_ctl_core::context::Context;
use raft_ctl_core::error::CliError;
use raft_ctl_core::exit::Exit;
use raft_ctl_core::output::{self, BAD, GOOD, Output, Table, VERSION, WARN, styled};
use serde::Serialize;

/// The interval between questions, until all nodes report the hash of the same entry.
const INTERVAL: Duration = Duration::from_millis(100);

#[derive(Serialize)]
struct Comparison {
    v: u32,
    /// Null if the nodes that answered reported no entry in common.
    agree: Option<bool>,
    index: Option<u64>,
    nodes: Vec<NodeObject>,
}

#[derive(Serialize)]
struct NodeObject {
    id: Option<u16>,
    up: bool,
    state_hash: Option<String>,
    state_hash_index: Option<u64>,
}

/// The state hashes that each node has reported, by entry.
type Reported = BTreeMap<u16, BTreeMap<u64, u128>>;

pub(crate) fn run(context: &Context, out: &mut Output) -> Result<Exit, CliError> {
    let deadline = Instant::now() + context.timeout();
    let mut reported = Reported::new();
    let comparison = loop {
        let nodes = Nodes::answering(context)?;
        for status in nodes.up() {
            let of_node = reported.entry(status.node.id.number()).or_default();
            of_node.insert(status.state_hash_index.0, status.state_hash);
        }
        let comparison = compare(&nodes, &reported);
        if comparison.index.is_some() || Instant::now() + INTERVAL >= deadline {
            break comparison;
        }
        thread::sleep(INTERVAL);
    };
    if out.is_json() { out.json(&comparison) } else { text(&comparison, out) }?;
    Ok(if comparison.agree == Some(false) { Exit::Negative } else { Exit::Done })
}

/// Compares the hashes of the latest entry that all nodes have reported.
fn compare(nodes: &Nodes, reported: &Reported) -> Comparison {
    let is_common = |index: &u64| reported.values().all(|of| of.contains_key(index));
    let index = reported.values().next().and_then(|of| of.keys().copied().rfind(is_common));
    let hashes = |index| reported.values().map(|of| of[&index]).collect::<BTreeSet<_>>();
    let agree = index.map(|index| hashes(index).len() == 1);
    let object = |node: &Node| {
        let shown = node.number().and_then(|id| reported.get(&id)).and_then(|of| match index {
            Some(index) => of.get_key_value(&index),
            None => of.last_key_value(),
        });
        NodeObject {
            id: node.number(),
            up: node.status().is_some(),
            state_hash: shown.map(|(_, hash)| format!("{hash:032x}")),
            state_hash_index: shown.map(|(index, _)| *index),
        }
    };
    Comparison { v: VERSION, agree, index, nodes: nodes.nodes.iter().map(object).collect() }
}

fn text(comparison: &Comparison, out: &mut Output) -> Result<(), CliError> {
    let mut table = Table::new(&["NODE", ">ENTRY", "STATE HASH"]);
    for node in &comparison.nodes {
        let entry = output::or_dash(node.state_hash_index, output::count);
        let hash = if node.up { node.state_hash.as_deref().unwrap_or("-") } else { "down" };
        let cells = vec![output::node_cell(node.id), entry, hash.to_owned()];
        table.row(cells, (!node.up).then_some(BAD));
    }
    out.table(&table)?;
    let index = comparison.index.map_or_else(String::new, output::count);
    let reported = comparison.nodes.iter().filter(|node| node.state_hash.is_some()).count();
    out.line(match comparison.agree {
        Some(true) if reported == 1 => {
            format!("{}: only one node answers", styled(WARN, "not compared"))
        }
        Some(true) => format!("{} at entry {index}", styled(GOOD, "equal")),
        Some(false) => format!(
            "{} at entry {index}: keep all data directories as they are",
            styled(BAD, "DIFFERENT")
        ),
        None => format!("{}: the nodes reported no entry in common", styled(WARN, "not compared")),
    })
}
