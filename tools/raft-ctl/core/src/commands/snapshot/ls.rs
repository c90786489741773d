//! `snapshot ls`: list and compare the snapshots that the nodes retain.

use std::collections::BTreeSet;

use raft_model::Index;
use raft_wire::RetainedSnapshot;
use serde::Serialize;

use super::display::{SnapshotJson, format_hash};
use super::inventory::SnapshotInventory;
use crate::commands::cluster_status::QueriedNode;
use crate::context::Context;
use crate::error::CliError;
use crate::exit::Exit;
use crate::log_time;
use crate::output::{self, ERROR_STYLE, JSON_VERSION, Output, Seconds, Table, styled};

/// How many digits of a hash are shown.
const HASH_DIGITS: usize = 12;

#[derive(Serialize)]
struct ListJson<'a> {
    v: u32,
    /// Whether all snapshots at the same index agree, or `None` if no two share an index.
    agree: Option<bool>,
    nodes: Vec<NodeJson<'a>>,
}

#[derive(Serialize)]
struct NodeJson<'a> {
    id: Option<u16>,
    label: Option<&'a str>,
    address: String,
    up: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    error: Option<&'a str>,
    snapshots: Option<Vec<RetainedSnapshotJson>>,
}

#[derive(Serialize)]
struct RetainedSnapshotJson {
    #[serde(flatten)]
    snapshot: SnapshotJson,
    age_seconds: Seconds,
    differs: bool,
}

pub(super) fn run(context: &Context, out: &mut Output) -> Result<Exit, CliError> {
    let inventory = SnapshotInventory::query(context)?;
    let (agree, mismatched_indexes) = inventory.compare_snapshots();
    if out.is_json() {
        let snapshot_json = |snapshot: &RetainedSnapshot| RetainedSnapshotJson {
            snapshot: SnapshotJson::new(snapshot.id, snapshot.log_time),
            age_seconds: Seconds(inventory.age(snapshot)),
            differs: mismatched_indexes.contains(&snapshot.id.last.index),
        };
        let nodes = inventory.by_node().map(|(node, response)| NodeJson {
            id: node.raw_id(),
            label: node.label(),
            address: node.endpoint.address.to_string(),
            up: node.status().is_some(),
            error: response.err(),
            snapshots: response.ok().map(|response| response.iter().map(snapshot_json).collect()),
        });
        out.print_json(&ListJson { v: JSON_VERSION, agree, nodes: nodes.collect() })?;
    } else {
        print_text(&inventory, &mismatched_indexes, out)?;
        out.flush()?;
        if inventory.log_time() > 0 {
            log_time::report_current_skew(inventory.log_time());
        }
    }
    Ok(if mismatched_indexes.is_empty() { Exit::Success } else { Exit::NegativeResult })
}

fn print_text(
    inventory: &SnapshotInventory,
    mismatched_indexes: &BTreeSet<Index>,
    out: &mut Output,
) -> Result<(), CliError> {
    let mut table = Table::new(&["NODE", ">INDEX", ">TERM", ">AGE", ">SIZE", "HASH", ""]);
    let mut snapshots: Vec<(&QueriedNode, RetainedSnapshot)> = inventory.snapshots().collect();
    // The nodes are already in order, and the sort is stable.
    snapshots.sort_by_key(|(_, snapshot)| std::cmp::Reverse(snapshot.id.last.index));
    for (node, snapshot) in &snapshots {
        let differs = mismatched_indexes.contains(&snapshot.id.last.index);
        let cells = vec![
            node_cell(node),
            output::format_count(snapshot.id.last.index.0),
            snapshot.id.last.term.to_string(),
            output::format_ago(inventory.age(snapshot)),
            output::format_bytes(snapshot.id.bytes),
            format_hash(snapshot.id)[..HASH_DIGITS].to_owned(),
            if differs { "DIFFERENT".to_owned() } else { String::new() },
        ];
        table.add_row(cells, differs.then_some(ERROR_STYLE));
    }
    for (node, response) in inventory.by_node() {
        let (note, style) = match response {
            Ok([]) => ("keeps none", None),
            Ok(_) => continue,
            Err(reason) => (reason, Some(ERROR_STYLE)),
        };
        let mut cells = vec![node_cell(node)];
        cells.extend(["-"; 5].map(str::to_owned));
        cells.push(note.to_owned());
        table.add_row(cells, style);
    }
    out.print_table(&table)?;
    if inventory.has_custom_machine() && mismatched_indexes.is_empty() && !snapshots.is_empty() {
        let text = "this state machine's files may vary between nodes; `raft-ctl hash` compares the states";
        out.print_wrapped(text, 2)?;
    }
    for index in mismatched_indexes {
        let text = format!(
            "{} snapshots of entry {}: keep all data directories as they are; `raft-ctl hash` \
             compares the nodes' states",
            styled(ERROR_STYLE, "DIFFERENT"),
            output::format_count(index.0)
        );
        out.print_wrapped(&text, 2)?;
    }
    Ok(())
}

/// Returns the node id, or the address if the id is unknown.
fn node_cell(node: &QueriedNode) -> String {
    node.id().map_or_else(|| node.endpoint.address.to_string(), |id| id.to_string())
}
