//! Detects whether a member has lost state that it has acknowledged.

use raft_model::{Boot, Index, NodeId, Term};
use raft_wire::KnownProgress;
use raft_wire::cause_text::LOST_STATE_MARKER;

/// Describes the state lost by a member that is in `term` and whose log ends at `last_index`.
/// `known` is what leaders have seen the member acknowledge. Always returns `None` for an intact
/// node, no matter how stale `known` is.
pub(crate) fn detect_lost_state(
    known: &KnownProgress,
    term: Term,
    last_index: Index,
) -> Option<String> {
    if known.matched == Index::ZERO {
        None
    } else if term < known.term {
        Some(format!("it was in term {}, and is now in {term}", known.term))
    } else if term == known.term && last_index < known.matched {
        Some(format!(
            "it had entry {} on disk, and its log now ends at {last_index}",
            known.matched
        ))
    } else if last_index < known.committed_floor {
        Some(format!(
            "it had the committed entry {}, and its log now ends at {last_index}",
            known.committed_floor
        ))
    } else {
        None
    }
}

pub(crate) fn describe_data_loss(node: NodeId, detail: &str) -> String {
    format!(
        "node {node} {LOST_STATE_MARKER}: {detail}. An older copy of its directory was put back, \
         or its disk has lost writes"
    )
}

/// Describes a boot count lower than the known one. This does not prove data loss: an intact
/// original also has a lower count than its clone.
pub(crate) fn describe_lower_boot(node: NodeId, known_boot: Boot, boot: Boot) -> String {
    format!(
        "node {node} was started {known_boot} times, but this directory records {boot} starts: \
         it is an older copy, a clone of it has run, or its hello was delayed"
    )
}
