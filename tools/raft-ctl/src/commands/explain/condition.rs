//! Short descriptions of what was wrong with a node, phrased to fit one node or several.

use super::formatting::{format_nodes, join_with_and};

/// What was wrong with a node. Several conditions of one node are listed in the order of the
/// variants.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum NodeCondition {
    IsUnreachable,
    WasUnreachable,
    /// The node didn't respond to the leader, although it was alive and no event shows a fault.
    DidNotRespond,
    Wiped,
    Failed,
    Killed,
    /// The node seems to be hung: it is still connected, but doesn't respond.
    Unresponsive,
    FullDisk,
    DisconnectedFromLeader,
    BadCertificate,
    ShutDown,
    Stalled,
    SlowDisk,
}

impl NodeCondition {
    /// The text that follows "node 2" or "nodes 2 and 3".
    pub(super) fn phrase(self) -> &'static str {
        match self {
            NodeCondition::IsUnreachable => "can't be reached",
            NodeCondition::WasUnreachable => "couldn't be reached",
            NodeCondition::DidNotRespond => "didn't respond; no event says why",
            NodeCondition::Wiped => "came back without data",
            NodeCondition::Failed => "exited with an error",
            NodeCondition::Killed => "exited without shutting down",
            NodeCondition::Unresponsive => "fell silent",
            NodeCondition::FullDisk => "had a full disk",
            NodeCondition::DisconnectedFromLeader => "had no connection to the leader",
            NodeCondition::BadCertificate => "lost the connection because of a certificate",
            NodeCondition::ShutDown => "shut down",
            NodeCondition::Stalled => "stalled",
            NodeCondition::SlowDisk => "waited for a slow disk",
        }
    }
}

/// Describes the nodes, grouped by condition: `nodes 2 and 3 stalled and node 4 shut down`.
pub(super) fn describe_conditions(
    conditions: impl IntoIterator<Item = (u16, NodeCondition)>,
) -> String {
    let mut groups: Vec<(NodeCondition, Vec<u16>)> = Vec::new();
    for (node, condition) in conditions {
        match groups.iter_mut().find(|(group_condition, _)| *group_condition == condition) {
            Some((_, nodes)) => nodes.push(node),
            None => groups.push((condition, vec![node])),
        }
    }
    let clauses: Vec<String> = groups
        .iter()
        .map(|(condition, nodes)| format!("{} {}", format_nodes(nodes), condition.phrase()))
        .collect();
    join_with_and(&clauses)
}
