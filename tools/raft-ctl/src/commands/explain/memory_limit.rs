//! Finds the periods in which the leader rejected new data because a member had reached its memory
//! limit.

use std::collections::BTreeSet;

use raft_ctl_core::output::Seconds;
use raft_model::events::LogEvent;

use super::cause::{Cause, CauseCode};
use super::formatting::{format_millis, format_nodes, format_timestamp};
use super::node_fault::shortage_end;
use super::time_span::TimeSpan;
use super::timeline::Timeline;
use super::write_pause::WritePause;

/// A period in which at least one node was at its memory limit.
struct MemoryShortage {
    span: TimeSpan,
    /// The term in which it began.
    term: u64,
    nodes: BTreeSet<u16>,
}

/// Returns the pauses due to the memory limit that didn't end before `since`. An election doesn't
/// end such a pause, because the next leader rejects new data too.
pub(super) fn find_pauses(timeline: &Timeline<'_>, since: i64) -> Vec<WritePause> {
    // All nodes have the same data, so most of them reach their limits together. That is one
    // incident.
    let mut merged: Vec<MemoryShortage> = Vec::new();
    for shortage in per_node_shortages(timeline) {
        match merged.last_mut() {
            Some(earlier) if shortage.span.start <= earlier.span.end => {
                earlier.span.end = earlier.span.end.max(shortage.span.end);
                earlier.nodes.extend(shortage.nodes);
            }
            _ => merged.push(shortage),
        }
    }
    merged.retain(|shortage| shortage.span.end > since);
    merged.iter().map(|shortage| shortage.to_pause(timeline)).collect()
}

/// The shortages of the individual nodes, sorted by start time.
fn per_node_shortages(timeline: &Timeline<'_>) -> Vec<MemoryShortage> {
    let mut shortages = Vec::new();
    for node in timeline.nodes() {
        let events = timeline.node_events(node);
        for (index, event) in events.iter().enumerate() {
            if event.is(LogEvent::MemoryFull) {
                let end = shortage_end(&events[index + 1..], LogEvent::MemoryHasRoom);
                let span = TimeSpan { start: event.at, end };
                shortages.push(MemoryShortage {
                    span,
                    term: event.term(),
                    nodes: BTreeSet::from([node]),
                });
            }
        }
    }
    shortages.sort_by_key(|shortage| shortage.span.start);
    shortages
}

impl MemoryShortage {
    fn to_pause(&self, timeline: &Timeline<'_>) -> WritePause {
        let nodes: Vec<u16> = self.nodes.iter().copied().collect();
        let node_names = format_nodes(&nodes);
        let time = format_timestamp(self.span.start);
        // A node reports recovery only once plenty of memory is free, so writes may have resumed
        // earlier. Hence the cautious wording.
        let (message, sentences) = match self.span.final_duration_millis().map(format_millis) {
            Some(duration) => {
                let message = format!("{node_names} had no memory for more data");
                let headline = format!(
                    "Writes that add data were rejected for up to {duration} from {time} on: \
                     {message}."
                );
                (message, vec![headline, "Reads and deletions still worked.".to_owned()])
            }
            None => {
                let verb = if nodes.len() == 1 { "has" } else { "have" };
                let message = format!("{node_names} {verb} little or no memory for more data");
                let headline =
                    format!("Writes that add data may have been rejected since {time}: {message}.");
                (message, vec![headline, "Reads and deletions still work.".to_owned()])
            }
        };
        let cause = match nodes[..] {
            [node] => Cause::for_node(CauseCode::FullMemory, node, message),
            _ => Cause::for_cluster(CauseCode::FullMemory, message),
        };
        let leader_event = timeline
            .all_events()
            .find(|event| event.role() == "leader" && event.term() == self.term);
        WritePause {
            time,
            term: Some(self.term),
            leader: leader_event.map(|event| event.node_id()),
            cause: cause.with_writes_stopped_at(self.span.start),
            writes_stopped_seconds: self.span.final_duration_millis().map(Seconds::from_millis),
            overload: None,
            sentences,
            span: self.span,
        }
    }
}
