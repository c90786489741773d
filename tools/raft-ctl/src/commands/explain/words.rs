//! Formats times, durations and lists of nodes for sentences.

use std::time::Duration;

use raft_ctl_core::output;

/// A time in the format of the log: `2026-11-23T13:05:17.204Z`.
pub(super) fn timestamp(at: i64) -> String {
    let since_1970 = Duration::from_millis(u64::try_from(at).unwrap_or_default());
    output::wall_time(u64::try_from(since_1970.as_nanos()).unwrap_or(u64::MAX))
}

/// A time without its date: `13:05:17.204`.
pub(super) fn time_of_day(at: i64) -> String {
    let timestamp = timestamp(at);
    let time = timestamp.split_once('T').and_then(|(_date, time)| time.strip_suffix('Z'));
    time.unwrap_or(&timestamp).to_owned()
}

/// `400 ms`, `2.5 s`.
pub(super) fn duration(millis: i64) -> String {
    output::duration(Duration::from_millis(u64::try_from(millis).unwrap_or_default()))
}

/// `node 2`, `nodes 2 and 3`.
pub(super) fn node_list(nodes: &[u16]) -> String {
    let numbers: Vec<String> = nodes.iter().map(ToString::to_string).collect();
    match nodes.len() {
        0 => "the others".to_owned(),
        1 => format!("node {}", list(&numbers)),
        _ => format!("nodes {}", list(&numbers)),
    }
}

/// `node 1, the leader,` as the subject of a sentence.
pub(super) fn the_leader(node: u16) -> String {
    format!("node {node}, the leader,")
}

/// `a, b and c`.
pub(super) fn list(parts: &[String]) -> String {
    match parts {
        [] => String::new(),
        [only] => only.clone(),
        [others @ .., last] => format!("{} and {last}", others.join(", ")),
    }
}

/// The text as a sentence: with a capital letter and a full stop.
pub(super) fn sentence(text: &str) -> String {
    let mut letters = text.chars();
    match letters.next() {
        Some(first) => format!("{}{}.", first.to_ascii_uppercase(), letters.as_str()),
        None => ".".to_owned(),
    }
}
