//! Times in which the leader refused new data, because a member had no memory for more.

use std::collections::BTreeSet;

use raft_ctl_core::output::Seconds;

use super::cause::{Cause, CauseCode};
use super::pause::Pause;
use super::span::Span;
use super::timeline::Timeline;
use super::trouble::end_of_shortage;
use super::words::{duration, node_list, timestamp};

/// A time in which the memory of at least one node was full.
struct Shortage {
    span: Span,
    /// The term in which it began.
    term: u64,
    nodes: BTreeSet<u16>,
}

/// All such times that haven't ended before `start`. An election doesn't end one, since the next leader
/// refuses data as well.
pub(super) fn shortages(timeline: &Timeline<'_>, start: i64) -> Vec<Pause> {
    // All nodes have the same data, so most of them reach their limits together. That is one incident.
    let mut merged: Vec<Shortage> = Vec::new();
    for shortage in shortages_of_single_nodes(timeline) {
        match merged.last_mut() {
            Some(earlier) if shortage.span.from <= earlier.span.to => {
                earlier.span.to = earlier.span.to.max(shortage.span.to);
                earlier.nodes.extend(shortage.nodes);
            }
            _ => merged.push(shortage),
        }
    }
    merged.retain(|shortage| shortage.span.to > start);
    merged.iter().map(|shortage| shortage.to_pause(timeline)).collect()
}

/// In the order in which they began.
fn shortages_of_single_nodes(timeline: &Timeline<'_>) -> Vec<Shortage> {
    let mut shortages = Vec::new();
    for node in timeline.nodes() {
        let events = timeline.events_of(node);
        for (index, event) in events.iter().enumerate() {
            if event.is("memory_full") {
                let end = end_of_shortage(&events[index + 1..], "memory_has_room");
                let span = Span { from: event.at, to: end };
                shortages.push(Shortage {
                    span,
                    term: event.term(),
                    nodes: BTreeSet::from([node]),
                });
            }
        }
    }
    shortages.sort_by_key(|shortage| shortage.span.from);
    shortages
}

impl Shortage {
    fn to_pause(&self, timeline: &Timeline<'_>) -> Pause {
        let nodes: Vec<u16> = self.nodes.iter().copied().collect();
        let names = node_list(&nodes);
        let time = timestamp(self.span.from);
        // A node reports room only when there is plenty, so writes may have resumed earlier. The words
        // are cautious for that reason.
        let (message, sentences) = match self.span.final_length().map(duration) {
            Some(length) => {
                let message = format!("{names} had no memory for more data");
                let headline = format!(
                    "Writes that add data were refused for up to {length} from {time} on: {message}."
                );
                (message, vec![headline, "Reads and deletions went on.".to_owned()])
            }
            None => {
                let have = if nodes.len() == 1 { "has" } else { "have" };
                let message = format!("{names} {have} little or no memory for more data");
                let headline =
                    format!("Writes that add data may have been refused since {time}: {message}.");
                (message, vec![headline, "Reads and deletions go on.".to_owned()])
            }
        };
        let cause = match nodes[..] {
            [only] => Cause::of_node(CauseCode::FullMemory, only, message),
            _ => Cause::of_cluster(CauseCode::FullMemory, message),
        };
        let event_of_leader = timeline
            .all_events()
            .find(|event| event.role() == "leader" && event.term() == self.term);
        Pause {
            time,
            term: Some(self.term),
            leader: event_of_leader.map(|event| event.author()),
            cause: cause.since(self.span.from),
            writes_stopped_seconds: self.span.final_length().map(Seconds::of_millis),
            sentences,
            span: self.span,
        }
    }
}
