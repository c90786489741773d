//! Words for times and nodes.

use std::time::Duration;

use crate::output;

/// A time in the format of the log: `2026-11-23T13:05:17.204Z`.
pub(super) fn moment(at: i64) -> String {
    let passed = Duration::from_millis(u64::try_from(at).unwrap_or_default());
    output::wall_time(u64::try_from(passed.as_nanos()).unwrap_or(u64::MAX))
}

/// The time of day: `13:05:17.204`.
pub(super) fn clock(at: i64) -> String {
    let moment = moment(at);
    let time = moment.split_once('T').and_then(|(_, time)| time.strip_suffix('Z'));
    time.unwrap_or(&moment).to_owned()
}

/// A duration in milliseconds for people.
pub(super) fn lasted(milliseconds: i64) -> String {
    output::duration(Duration::from_millis(u64::try_from(milliseconds).unwrap_or_default()))
}

/// `node 2`, `nodes 2 and 3`.
pub(super) fn nodes(numbers: &[u16]) -> String {
    let names: Vec<String> = numbers.iter().map(ToString::to_string).collect();
    match numbers.len() {
        0 => "the others".to_owned(),
        1 => format!("node {}", listed(&names)),
        _ => format!("nodes {}", listed(&names)),
    }
}

/// What happened to each node: `nodes 2 and 3 stood still and node 4 shut down`.
pub(super) fn fates<'a>(of_each: impl IntoIterator<Item = (u16, &'a str)>) -> String {
    let mut groups: Vec<(&str, Vec<u16>)> = Vec::new();
    for (node, fate) in of_each {
        match groups.iter_mut().find(|(other, _)| *other == fate) {
            Some((_, who)) => who.push(node),
            None => groups.push((fate, vec![node])),
        }
    }
    listed(&groups.iter().map(|(fate, who)| format!("{} {fate}", nodes(who))).collect::<Vec<_>>())
}

/// `a, b and c`.
pub(super) fn listed(parts: &[String]) -> String {
    match parts {
        [] => String::new(),
        [only] => only.clone(),
        [first @ .., last] => format!("{} and {last}", first.join(", ")),
    }
}

/// The text as a sentence: with a capital letter and a full stop.
pub(super) fn sentence(text: &str) -> String {
    let mut letters = text.chars();
    let first = letters.next().map(|letter| letter.to_ascii_uppercase());
    format!("{}{}.", first.map(String::from).unwrap_or_default(), letters.as_str())
}
