//! `RAFT_NODES`: the list of nodes in the environment, which replaces `[Nodes]`.

use std::ffi::OsStr;

use raft_model::NodeId;

use super::diagnostics::sanitize;
use super::overrides::{NODES_VARIABLE, to_env_case};
use super::report::{DiagnosticReport, Origin};
use super::settings::Address;
use super::validate::MAX_NODES;
use super::values;

/// One entry of the list.
pub(super) struct ListedNode {
    pub(super) id: NodeId,
    pub(super) label: String,
    pub(super) address: Address,
}

/// The parsed list.
pub(super) struct NodeList {
    pub(super) nodes: Vec<ListedNode>,
    /// The number of entries, including invalid ones.
    pub(super) entry_count: usize,
}

/// The origin of every value that comes from the list.
pub(super) fn origin() -> Origin {
    Origin::Environment(NODES_VARIABLE.to_owned())
}

/// Parses `LABEL=HOST:PORT,...` and reports any errors. A node's position is its id. An empty entry
/// skips an id, so that removing a node doesn't renumber the following ones.
pub(super) fn parse(list: &OsStr, report: &mut DiagnosticReport<'_>) -> NodeList {
    let list = list.to_string_lossy();
    let numbered_entries = (1..).zip(list.split(',').map(str::trim));
    let entries = numbered_entries.filter(|(_, entry)| !entry.is_empty());
    let entry_count = entries.clone().count();
    let mut nodes = Vec::new();
    // A later check reports a list that is too long.
    for (position, entry) in entries.take(MAX_NODES) {
        match parse_entry(position, entry, &nodes) {
            Ok(node) => nodes.push(node),
            Err(reason) => {
                let message = format!("node {position}, \"{}\": {reason}", sanitize(entry));
                report.error(&origin(), message);
            }
        }
    }
    NodeList { nodes, entry_count }
}

fn parse_entry(
    position: usize,
    entry: &str,
    previous_nodes: &[ListedNode],
) -> Result<ListedNode, String> {
    let id = values::parse_node_id(&position.to_string());
    let id = id.map_err(|reason| format!("the number {reason}"))?;
    let default_label = format!("node{id}");
    let (label, address) = entry.split_once('=').unwrap_or((&default_label, entry));
    let label = values::parse_label(label.trim());
    let label = label.map_err(|reason| format!("wrong label: {reason}"))?;
    let address = address.trim().parse().map_err(|reason| format!("the address {reason}"))?;
    // Labels that differ only in case or punctuation would share their environment variables.
    let has_same_label = |other: &&ListedNode| to_env_case(&other.label) == to_env_case(&label);
    if let Some(other) = previous_nodes.iter().find(has_same_label) {
        return Err(format!(
            "node {} has the label {}; labels must differ in more than case and punctuation",
            other.id, other.label
        ));
    }
    Ok(ListedNode { id, label, address })
}
