//! The events of each node in the order in which they happened, with times that can be compared.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{SystemTime, UNIX_EPOCH};

use serde_json::Value;

use super::skew;
use super::span::{ONGOING, Span};
use super::words::node_list;
use crate::commands::events::{Event, Missing, Recorded};

/// The longest duration that a detail of an event can give: a hundred years. A clock may have been set
/// forward from 1970. The limit keeps sums of times from overflowing.
const MAX_SECONDS: f64 = 3.2e9;

/// An event with its corrected time. docs/output-formats.md lists the details of each event.
#[derive(Clone, Copy, Debug)]
pub(super) struct TimedEvent<'a> {
    /// Milliseconds since 1970, by the clock of the latest leader.
    pub(super) at: i64,
    pub(super) recorded: &'a Event,
}

impl<'a> TimedEvent<'a> {
    pub(super) fn name(&self) -> &'a str {
        &self.recorded.name
    }

    /// Whether the event has this name.
    pub(super) fn is(&self, name: &str) -> bool {
        self.name() == name
    }

    /// The node that has recorded the event.
    pub(super) fn author(&self) -> u16 {
        self.recorded.node.number()
    }

    /// The author's term; 0 before it has one.
    pub(super) fn term(&self) -> u64 {
        self.recorded.term.unwrap_or(0)
    }

    /// The author's role; empty before it has one.
    pub(super) fn role(&self) -> &'a str {
        self.recorded.role.as_deref().unwrap_or_default()
    }

    /// Whether the event says that its author has just taken this role.
    pub(super) fn takes_role(&self, role: &str) -> bool {
        self.is("role") && self.role() == role
    }

    /// Whether the event says that its author has just learned who leads in this term.
    pub(super) fn names_leader_of(&self, term: u64) -> bool {
        self.is("leader") && self.term() == term
    }

    /// Whether the event is about the author's connection to this node.
    pub(super) fn has_peer(&self, peer: u16) -> bool {
        self.node("peer") == Some(peer)
    }

    /// A detail that is a text; empty if there is none.
    pub(super) fn text(&self, detail: &str) -> &'a str {
        self.recorded.detail(detail).and_then(Value::as_str).unwrap_or_default()
    }

    pub(super) fn number(&self, detail: &str) -> Option<u64> {
        self.recorded.detail(detail)?.as_u64()
    }

    /// A detail that is the number of a node.
    pub(super) fn node(&self, detail: &str) -> Option<u16> {
        self.number(detail)?.try_into().ok()
    }

    pub(super) fn flag(&self, detail: &str) -> Option<bool> {
        self.recorded.detail(detail)?.as_bool()
    }

    /// A detail in seconds, converted to milliseconds. It may be negative.
    pub(super) fn millis(&self, detail: &str) -> Option<i64> {
        let seconds = self.recorded.detail(detail)?.as_f64()?;
        Some((seconds.clamp(-MAX_SECONDS, MAX_SECONDS) * 1000.0).round() as i64)
    }

    /// The span that ends with the event, and is as long as a detail in seconds says.
    pub(super) fn reported_span(&self, detail: &str) -> Option<Span> {
        Some(Span::ending_at(self.at, self.millis(detail)?))
    }
}

/// The events of each node, by its number.
pub(super) type EventsByNode<'a> = BTreeMap<u16, Vec<TimedEvent<'a>>>;

/// What all nodes have recorded, and which of them answer now.
#[derive(Debug)]
pub(super) struct Timeline<'a> {
    events: EventsByNode<'a>,
    /// The changes of the members, as any node has recorded them.
    configurations: Vec<TimedEvent<'a>>,
    recorded: &'a Recorded,
    /// By how many milliseconds the clock of each node is ahead of that of the latest leader.
    pub(super) clock_offsets: BTreeMap<u16, i64>,
}

pub(super) fn millis_since_1970(time: SystemTime) -> i64 {
    let since_1970 = time.duration_since(UNIX_EPOCH).unwrap_or_default();
    i64::try_from(since_1970.as_millis()).unwrap_or(i64::MAX)
}

impl<'a> Timeline<'a> {
    pub(super) fn new(recorded: &'a Recorded) -> Timeline<'a> {
        let mut events = EventsByNode::new();
        for event in &recorded.events {
            let at = millis_since_1970(event.time).min(ONGOING);
            events.entry(event.node.number()).or_default().push(TimedEvent { at, recorded: event });
        }
        let clock_offsets = skew::correct_times(&mut events);
        let all_events = events.values().flatten();
        let configurations =
            all_events.filter(|event| event.is("configuration")).copied().collect();
        Timeline { events, configurations, recorded, clock_offsets }
    }

    /// What this node has recorded; nothing if its events are missing.
    pub(super) fn events_of(&self, node: u16) -> &[TimedEvent<'a>] {
        self.events.get(&node).map_or(&[], Vec::as_slice)
    }

    /// All events, node by node.
    pub(super) fn all_events(&self) -> impl Iterator<Item = &TimedEvent<'a>> {
        self.events.values().flatten()
    }

    /// The time of the last event of any node.
    pub(super) fn last_time(&self) -> Option<i64> {
        self.all_events().map(|event| event.at).max()
    }

    /// The nodes of which there are events.
    pub(super) fn nodes(&self) -> impl Iterator<Item = u16> {
        self.events.keys().copied()
    }

    /// The nodes and directories whose events, or whose last events, couldn't be read.
    pub(super) fn missing(&self) -> &'a [Missing] {
        &self.recorded.missing
    }

    /// Whether the node answers now.
    pub(super) fn is_running(&self, node: u16) -> bool {
        self.recorded.running.contains(&node)
    }

    /// When the node was asked, if it then led and had no room for another client.
    pub(super) fn leads_without_room_at(&self, node: u16) -> Option<i64> {
        let full = self.recorded.full_leader.filter(|full| full.node == node)?;
        Some(millis_since_1970(full.seen_at))
    }

    /// Whether the node doesn't answer now, although its process may exist.
    pub(super) fn is_hanging(&self, node: u16) -> bool {
        self.recorded.hanging.contains(&node)
    }

    /// Whether the node has no process now, and its events show how that ended.
    pub(super) fn is_down(&self, node: u16) -> bool {
        if self.is_running(node) {
            return false;
        }
        if self.events_of(node).last().is_some_and(|last| last.is("stopped")) {
            return true;
        }
        // Without its last events, a shutdown would look like a crash.
        let is_listed_as_missing = self.missing().iter().any(|missing| missing.node == Some(node));
        let lacks_last_events = is_listed_as_missing && self.events.contains_key(&node);
        !self.is_hanging(node) && !lacks_last_events
    }

    /// `all nodes` or `nodes 2 and 3`. Returns `None` unless these are a majority, and more than one.
    pub(super) fn name_majority(&self, nodes: &[u16]) -> Option<String> {
        let has_no_events =
            |missing: &&Missing| missing.node.is_none_or(|node| !self.events.contains_key(&node));
        let cluster_size = self.events.len() + self.missing().iter().filter(has_no_events).count();
        if nodes.len() < 2 || !is_majority(nodes.len(), cluster_size) {
            return None;
        }
        Some(if nodes.len() == cluster_size { "all nodes".to_owned() } else { node_list(nodes) })
    }

    /// The voters at this time, in order. If no earlier event has a configuration, all known nodes count.
    pub(super) fn voters_at(&self, at: i64) -> Vec<u16> {
        let earlier = self.configurations.iter().filter(|configuration| configuration.at <= at);
        let latest = earlier.max_by_key(|configuration| configuration.number("index"));
        let voters: BTreeSet<u16> = match latest {
            // The detail reads like "1 voter a:7001, 2 learner b:7001".
            Some(latest) => {
                latest.text("members").split(", ").filter_map(number_if_voting).collect()
            }
            None => {
                let without_events = self.missing().iter().filter_map(|missing| missing.node);
                self.nodes().chain(without_events).collect()
            }
        };
        voters.into_iter().collect()
    }
}

pub(super) fn is_majority(count: usize, total: usize) -> bool {
    2 * count > total
}

fn number_if_voting(member: &str) -> Option<u16> {
    let has_no_vote = member.split(' ').any(|word| word == "learner" || word == "joining");
    if has_no_vote {
        return None;
    }
    member.split(' ').next()?.parse().ok()
}
