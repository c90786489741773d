//! The events of each node in the order in which they happened, with timestamps on a common clock.
//!
//! A *detail* is an event-specific field, such as `reason` or `peer`.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{SystemTime, UNIX_EPOCH};

use raft_model::MemberRole;
use raft_model::events::{LogEvent, RoleChangeReason};
use raft_wire::cause_text::parse_members;
use serde_json::Value;

use super::clock_skew;
use super::formatting::format_nodes;
use super::time_span::{ONGOING, TimeSpan};
use crate::commands::events::{ClusterEvents, Event, Field, LeaderSighting, MissingEvents, field};

/// Durations in event details are clamped to a hundred years, so that sums of times can't overflow.
/// The limit is that high because a clock may have been stepped forward from 1970.
const MAX_DETAIL_SECONDS: f64 = 3.2e9;

/// An event with its corrected time. docs/guide/reference/events.md lists the details of each event.
#[derive(Clone, Copy, Debug)]
pub(super) struct TimedEvent<'a> {
    /// The Unix time in milliseconds, on the latest leader's clock.
    pub(super) at: i64,
    pub(super) raw: &'a Event,
}

impl<'a> TimedEvent<'a> {
    pub(super) fn kind(&self) -> Option<LogEvent> {
        self.raw.kind()
    }

    pub(super) fn is(&self, kind: LogEvent) -> bool {
        self.raw.name == kind.as_str()
    }

    /// The id of the node that recorded the event.
    pub(super) fn node_id(&self) -> u16 {
        self.raw.node.number()
    }

    /// The recording node's term, or 0 before it has one.
    pub(super) fn term(&self) -> u64 {
        self.raw.term.unwrap_or(0)
    }

    /// The recording node's role, or an empty string before it has one.
    pub(super) fn role(&self) -> &'a str {
        self.raw.role.as_deref().unwrap_or_default()
    }

    /// Whether the event reports that the node has just changed to `role`.
    pub(super) fn is_role_change_to(&self, role: &str) -> bool {
        self.is(LogEvent::Role) && self.role() == role
    }

    /// Whether the event reports that the node has just learned the leader of `term`.
    pub(super) fn reports_leader_in_term(&self, term: u64) -> bool {
        self.is(LogEvent::Leader) && self.term() == term
    }

    /// Whether the event concerns the node's connection to `peer`.
    pub(super) fn has_peer(&self, peer: u16) -> bool {
        self.node_detail(field!(Connected | ConnectionDropped | PeerSilent | PacketLossEnded, peer))
            == Some(peer)
    }

    /// Returns a string detail, or an empty string if it is absent.
    pub(super) fn str_detail(&self, key: Field) -> &'a str {
        self.raw.detail(key).and_then(Value::as_str).unwrap_or_default()
    }

    /// The reason of a `role`, `leader_silent` or `transfer` event, if this release knows it.
    pub(super) fn role_change_reason(&self) -> Option<RoleChangeReason> {
        RoleChangeReason::parse(self.str_detail(field!(Role | LeaderSilent | Transfer, reason)))
    }

    pub(super) fn u64_detail(&self, key: Field) -> Option<u64> {
        self.raw.detail(key)?.as_u64()
    }

    /// Returns a detail as a node id.
    pub(super) fn node_detail(&self, key: Field) -> Option<u16> {
        self.u64_detail(key)?.try_into().ok()
    }

    pub(super) fn bool_detail(&self, key: Field) -> Option<bool> {
        self.raw.detail(key)?.as_bool()
    }

    /// A detail in seconds, converted to milliseconds. It may be negative.
    pub(super) fn millis_detail(&self, key: Field) -> Option<i64> {
        let seconds = self.raw.detail(key)?.as_f64()?;
        Some((seconds.clamp(-MAX_DETAIL_SECONDS, MAX_DETAIL_SECONDS) * 1000.0).round() as i64)
    }

    /// The span that ends at this event, and whose duration in seconds is the detail `key`.
    pub(super) fn reported_span(&self, key: Field) -> Option<TimeSpan> {
        Some(TimeSpan::ending_at(self.at, self.millis_detail(key)?))
    }
}

/// The events of each node, by node id.
pub(super) type EventsByNode<'a> = BTreeMap<u16, Vec<TimedEvent<'a>>>;

/// The events of all nodes, and each node's current reachability.
#[derive(Debug)]
pub(super) struct Timeline<'a> {
    events: EventsByNode<'a>,
    /// The membership changes that any node has recorded.
    configurations: Vec<TimedEvent<'a>>,
    cluster_events: &'a ClusterEvents,
    /// How many milliseconds each node's clock is ahead of the latest leader's.
    pub(super) clock_offsets: BTreeMap<u16, i64>,
}

pub(super) fn unix_millis(time: SystemTime) -> i64 {
    let since_epoch = time.duration_since(UNIX_EPOCH).unwrap_or_default();
    i64::try_from(since_epoch.as_millis()).unwrap_or(i64::MAX)
}

impl<'a> Timeline<'a> {
    pub(super) fn new(cluster_events: &'a ClusterEvents) -> Timeline<'a> {
        let mut events = EventsByNode::new();
        for event in &cluster_events.events {
            // No event may be later than `ONGOING`, the time that marks the end of an unfinished
            // span.
            let at = unix_millis(event.time).min(ONGOING);
            events.entry(event.node.number()).or_default().push(TimedEvent { at, raw: event });
        }
        let clock_offsets = clock_skew::correct_times(&mut events);
        let all_events = events.values().flatten();
        let configurations =
            all_events.filter(|event| event.is(LogEvent::Configuration)).copied().collect();
        Timeline { events, configurations, cluster_events, clock_offsets }
    }

    /// The events that `node` recorded. Empty if they are missing.
    pub(super) fn node_events(&self, node: u16) -> &[TimedEvent<'a>] {
        self.events.get(&node).map_or(&[], Vec::as_slice)
    }

    /// All events, node by node.
    pub(super) fn all_events(&self) -> impl Iterator<Item = &TimedEvent<'a>> {
        self.events.values().flatten()
    }

    /// The time of the last event of any node.
    pub(super) fn last_event_time(&self) -> Option<i64> {
        self.all_events().map(|event| event.at).max()
    }

    /// The nodes that have events.
    pub(super) fn nodes(&self) -> impl Iterator<Item = u16> {
        self.events.keys().copied()
    }

    /// The nodes and directories whose events, or whose last events, couldn't be read.
    pub(super) fn missing_events(&self) -> &'a [MissingEvents] {
        &self.cluster_events.missing
    }

    /// Whether the node currently responds.
    pub(super) fn is_running(&self, node: u16) -> bool {
        self.cluster_events.running_nodes.contains(&node)
    }

    /// The time of the status query, if it showed `node` as a leader at its connection limit.
    pub(super) fn leader_saturated_at(&self, node: u16) -> Option<i64> {
        let saturated =
            self.cluster_events.saturated_leader.filter(|saturated| saturated.node == node)?;
        Some(unix_millis(saturated.observed_at))
    }

    pub(super) fn sighting(&self, term: u64) -> Option<&'a LeaderSighting> {
        self.cluster_events.sightings.get(&term)
    }

    pub(super) fn raft_ctl(&self) -> &'a str {
        self.cluster_events.raft_ctl.as_deref().unwrap_or("raft-ctl")
    }

    pub(super) fn transfer_advice(&self) -> Option<&'a str> {
        self.cluster_events.transfer_advice.as_deref()
    }

    /// Whether the node currently doesn't respond, although its process may exist.
    pub(super) fn is_unresponsive(&self, node: u16) -> bool {
        self.cluster_events.unresponsive_nodes.contains(&node)
    }

    /// Whether the node's process is gone, and its events show how it exited.
    pub(super) fn is_down(&self, node: u16) -> bool {
        if self.is_running(node) {
            return false;
        }
        if self.node_events(node).last().is_some_and(|last| last.is(LogEvent::Stopped)) {
            return true;
        }
        // Without its last events, a shutdown would look like a crash.
        let is_listed_as_missing =
            self.missing_events().iter().any(|missing| missing.node == Some(node));
        let lacks_last_events = is_listed_as_missing && self.events.contains_key(&node);
        !self.is_unresponsive(node) && !lacks_last_events
    }

    /// Returns `all nodes` or a list such as `nodes 2 and 3`, or `None` unless `nodes` are a
    /// majority of at least two.
    pub(super) fn describe_majority(&self, nodes: &[u16]) -> Option<String> {
        let has_no_events = |missing: &&MissingEvents| {
            missing.node.is_none_or(|node| !self.events.contains_key(&node))
        };
        let cluster_size =
            self.events.len() + self.missing_events().iter().filter(has_no_events).count();
        if nodes.len() < 2 || !is_majority(nodes.len(), cluster_size) {
            return None;
        }
        Some(if nodes.len() == cluster_size { "all nodes".to_owned() } else { format_nodes(nodes) })
    }

    /// The voters at time `at`, in ascending order. If no earlier event has a configuration, all
    /// known nodes count.
    pub(super) fn voters_at(&self, at: i64) -> Vec<u16> {
        let earlier = self.configurations.iter().filter(|configuration| configuration.at <= at);
        let latest = earlier
            .max_by_key(|configuration| configuration.u64_detail(field!(Configuration, index)));
        let voters: BTreeSet<u16> = match latest {
            Some(latest) => parse_members(latest.str_detail(field!(Configuration, members)))
                .filter(|(_, role)| {
                    !matches!(role, Some(MemberRole::Learner | MemberRole::Joining))
                })
                .map(|(id, _)| id)
                .collect(),
            None => {
                let without_events =
                    self.missing_events().iter().filter_map(|missing| missing.node);
                self.nodes().chain(without_events).collect()
            }
        };
        voters.into_iter().collect()
    }
}

pub(super) fn is_majority(count: usize, total: usize) -> bool {
    2 * count > total
}
