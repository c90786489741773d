//! Formats values for messages that people read.

use std::fmt::Display;

/// Formats node ids: `node 4`, or `nodes 3, 4 and 5`.
pub fn format_nodes(ids: impl IntoIterator<Item = impl Display>) -> String {
    let ids: Vec<String> = ids.into_iter().map(|id| id.to_string()).collect();
    match &ids[..] {
        [] => "no node".to_owned(),
        [id] => format!("node {id}"),
        [rest @ .., last] => format!("nodes {} and {last}", rest.join(", ")),
    }
}

/// Formats a duration, which may be negative: `27 ms`, `1.5 s`.
pub(super) fn format_seconds(seconds: f64) -> String {
    if seconds.abs() < 1.0 { format!("{:.0} ms", seconds * 1e3) } else { format!("{seconds:.1} s") }
}
