//! The remarks of `explain`: warnings and caveats that belong to no single election or write pause.

use std::collections::BTreeMap;

use raft_model::events::LogEvent;
use raft_ops::metrics::quorum::LARGE_MESSAGES_ADVICE;

use super::formatting::{format_millis, format_time_of_day, to_sentence};
use super::time_span::TimeSpan;
use super::timeline::Timeline;
use crate::commands::events::field;

/// Smaller clock offsets aren't mentioned.
const MIN_NOTABLE_OFFSET_MILLIS: i64 = 100;

/// Lost messages can cause elections more often than a node reports them, so a report from this
/// long before an election is still relevant.
const LOSS_REPORT_MARGIN_MILLIS: i64 = 60_000;

/// Describes the problems from `since` onwards, whether or not they stopped writes.
pub(super) fn collect_warnings(timeline: &Timeline<'_>, since: i64) -> Vec<String> {
    let nodes: Vec<u16> = timeline.nodes().collect();
    let mut warnings = timeline.describe_link_failures(&nodes, TimeSpan::ongoing_since(since));
    warnings.extend(timeline.describe_packet_loss(TimeSpan::ongoing_since(since)));
    warnings.extend(timeline.transfer_advice().map(to_sentence));
    for node in nodes {
        warnings.extend(stuck_disk_warning(timeline, node, since));
    }
    warnings.extend(large_message_warnings(timeline, since));
    warnings.extend(timeline.heartbeat_warnings());
    warnings.extend(timeline.identity_warnings());
    warnings.extend(timeline.describe_identity_events());
    warnings
}

/// Returns a warning for each link on which a leader has found that large messages are lost.
fn large_message_warnings(timeline: &Timeline<'_>, since: i64) -> impl Iterator<Item = String> {
    let since = since.saturating_sub(LOSS_REPORT_MARGIN_MILLIS);
    let mut last_reports = BTreeMap::new();
    for event in timeline.all_events().filter(|event| event.is(LogEvent::LargeMessagesLost)) {
        if let Some(peer) =
            event.node_detail(field!(LargeMessagesLost, peer)).filter(|_| event.at >= since)
        {
            last_reports.insert((event.node_id(), peer), event.at);
        }
    }
    last_reports.into_iter().map(|((leader, peer), at)| {
        format!(
            "As of {}, small messages from node {leader} arrive at node {peer}, and large ones \
             don't, so node {peer} stores nothing. {LARGE_MESSAGES_ADVICE}.",
            format_time_of_day(at)
        )
    })
}

/// Returns a warning if the node reported a stuck sync, followed by neither its completion nor a
/// restart.
fn stuck_disk_warning(timeline: &Timeline<'_>, node: u16, since: i64) -> Option<String> {
    let mut events = timeline.node_events(node).iter();
    let last_report =
        events.rfind(|event| event.slow_sync().is_some() || event.is(LogEvent::NodeStarted))?;
    let sync = last_report.slow_sync()?;
    if sync.is_finished || sync.span.end < since {
        return None;
    }
    let stuck_since = format_time_of_day(sync.span.start);
    Some(format!(
        "The disk of node {node} was stuck from {stuck_since} on; no event says for how long."
    ))
}

/// Describes what limits the explanation: missing events and clock skew.
pub(super) fn collect_caveats(timeline: &Timeline<'_>) -> Vec<String> {
    let mut caveats = Vec::new();
    for missing in timeline.missing_events() {
        let has_earlier_events =
            missing.node.is_some_and(|node| !timeline.node_events(node).is_empty());
        let subject = if has_earlier_events { "last events" } else { "events" };
        caveats.push(format!("The {subject} of {} are missing: {}.", missing.name, missing.reason));
    }
    if timeline.missing_events().iter().any(|missing| missing.node.is_some()) {
        let advice =
            "If such a node is down, `raft-ctl explain DIR` also reads its data directory.";
        caveats.push(advice.to_owned());
    }
    for (node, &offset_millis) in &timeline.clock_offsets {
        if offset_millis.abs() >= MIN_NOTABLE_OFFSET_MILLIS {
            let direction = if offset_millis < 0 { "behind" } else { "ahead" };
            let offset = format_millis(offset_millis.saturating_abs());
            caveats.push(format!(
                "The clock of node {node} is about {offset} {direction}; the times here are corrected."
            ));
        }
    }
    caveats
}
