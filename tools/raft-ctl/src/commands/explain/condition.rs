//! What was wrong with a node, in a few words that fit one node or several.

use super::words::{list, node_list};

/// If a node had several conditions, a sentence names them in this order.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum Condition {
    IsUnreachable,
    WasUnreachable,
    DidNotAnswer,
    Emptied,
    Failed,
    Killed,
    FellSilent,
    FullDisk,
    CutFromLeader,
    BadCertificate,
    ShutDown,
    StoodStill,
    SlowDisk,
}

impl Condition {
    /// The words that follow "node 2" or "nodes 2 and 3".
    pub(super) fn phrase(self) -> &'static str {
        match self {
            Condition::IsUnreachable => "can't be reached",
            Condition::WasUnreachable => "couldn't be reached",
            Condition::DidNotAnswer => "didn't answer; no event says why not",
            Condition::Emptied => "came back without data",
            Condition::Failed => "ended with an error",
            Condition::Killed => "ended without shutting down",
            Condition::FellSilent => "fell silent",
            Condition::FullDisk => "had a full disk",
            Condition::CutFromLeader => "had no connection to the leader",
            Condition::BadCertificate => "lost the connection because of a certificate",
            Condition::ShutDown => "shut down",
            Condition::StoodStill => "stood still",
            Condition::SlowDisk => "waited for a slow disk",
        }
    }
}

/// Names the nodes with the same condition together: `nodes 2 and 3 stood still and node 4 shut down`.
pub(super) fn describe_all(conditions: impl IntoIterator<Item = (u16, Condition)>) -> String {
    let mut groups: Vec<(Condition, Vec<u16>)> = Vec::new();
    for (node, condition) in conditions {
        match groups.iter_mut().find(|(of_group, _)| *of_group == condition) {
            Some((_, nodes)) => nodes.push(node),
            None => groups.push((condition, vec![node])),
        }
    }
    let clauses: Vec<String> = groups
        .iter()
        .map(|(condition, nodes)| format!("{} {}", node_list(nodes), condition.phrase()))
        .collect();
    list(&clauses)
}
