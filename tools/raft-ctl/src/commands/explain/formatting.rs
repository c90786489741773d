//! Formats times, durations and node lists for the sentences that `explain` prints.

use std::time::Duration;

use raft_ctl_core::output;

/// Formats a time as the log does: `2026-11-23T13:05:17.204Z`.
pub(super) fn format_timestamp(unix_millis: i64) -> String {
    let since_epoch = Duration::from_millis(u64::try_from(unix_millis).unwrap_or_default());
    output::format_wall_time(u64::try_from(since_epoch.as_nanos()).unwrap_or(u64::MAX))
}

/// Formats a time without its date: `13:05:17.204`.
pub(super) fn format_time_of_day(unix_millis: i64) -> String {
    let timestamp = format_timestamp(unix_millis);
    let time = timestamp.split_once('T').and_then(|(_date, time)| time.strip_suffix('Z'));
    time.unwrap_or(&timestamp).to_owned()
}

/// Formats a duration: `400 ms`, `2.5 s`.
pub(super) fn format_millis(millis: i64) -> String {
    output::format_duration(Duration::from_millis(u64::try_from(millis).unwrap_or_default()))
}

/// Formats node ids: `node 2`, `nodes 2 and 3`.
pub(super) fn format_nodes(nodes: &[u16]) -> String {
    if nodes.is_empty() { "the others".to_owned() } else { raft_ops::daemon::format_nodes(nodes) }
}

/// Formats the leader as the subject of a sentence: `node 1, the leader,`.
pub(super) fn format_leader(node: u16) -> String {
    format!("node {node}, the leader,")
}

/// Joins the parts as in `a, b and c`.
pub(super) fn join_with_and(parts: &[String]) -> String {
    match parts {
        [] => String::new(),
        [only] => only.clone(),
        [leading @ .., last] => format!("{} and {last}", leading.join(", ")),
    }
}

/// Capitalizes the text and appends a full stop.
pub(super) fn to_sentence(text: &str) -> String {
    let mut chars = text.chars();
    match chars.next() {
        Some(first) => format!("{}{}.", first.to_ascii_uppercase(), chars.as_str()),
        None => ".".to_owned(),
    }
}
