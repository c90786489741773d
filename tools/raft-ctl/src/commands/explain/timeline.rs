//! The events of each node in the order in which they happened, with times that can be compared.
//!
//! The clocks of two hosts may differ by seconds, and a clock may be set while its node runs. A node
//! votes after it was asked, and hears of a leader after that one was elected. This bounds how far
//! the clocks are apart, and what they differ beyond these bounds is corrected.

use std::collections::{BTreeMap, BTreeSet};
use std::time::UNIX_EPOCH;

use serde_json::Value;

use super::words::nodes;
use crate::commands::events::{Event, Missing, Recorded};

/// How long a vote may take to arrive, in milliseconds. A node votes later if it was paused.
pub(super) const LATE_VOTE: i64 = 100;

/// The longest time that a detail of an event can give, in seconds: a hundred years. The clock of a host
/// may have been set from 1970.
const MAX_SECONDS: f64 = 3.2e9;

/// An event with its corrected time.
#[derive(Clone, Copy, Debug)]
pub(super) struct Moment<'a> {
    /// Milliseconds since 1970, by the clock of the latest leader.
    pub(super) at: i64,
    pub(super) event: &'a Event,
}

impl<'a> Moment<'a> {
    pub(super) fn is(&self, name: &str) -> bool {
        self.event.name == name
    }

    pub(super) fn term(&self) -> u64 {
        self.event.term.unwrap_or(0)
    }

    pub(super) fn role(&self) -> &'a str {
        self.event.role.as_deref().unwrap_or_default()
    }

    /// A detail that is a text; empty if there is none.
    pub(super) fn text(&self, name: &str) -> &'a str {
        self.event.detail(name).and_then(Value::as_str).unwrap_or_default()
    }

    pub(super) fn number(&self, name: &str) -> Option<u64> {
        self.event.detail(name)?.as_u64()
    }

    /// A detail that is the number of a node.
    pub(super) fn node(&self, name: &str) -> Option<u16> {
        self.number(name)?.try_into().ok()
    }

    pub(super) fn flag(&self, name: &str) -> Option<bool> {
        self.event.detail(name)?.as_bool()
    }

    /// A detail in seconds, as milliseconds. It may be negative.
    pub(super) fn millis(&self, name: &str) -> Option<i64> {
        let seconds = self.event.detail(name)?.as_f64()?;
        Some((seconds.clamp(-MAX_SECONDS, MAX_SECONDS) * 1000.0).round() as i64)
    }
}

/// What all nodes have recorded.
#[derive(Debug)]
pub(super) struct Timeline<'a> {
    records: BTreeMap<u16, Vec<Moment<'a>>>,
    /// The changes of the members, from all records.
    configurations: Vec<Moment<'a>>,
    pub(super) recorded: &'a Recorded,
    /// By how many milliseconds the clock of each node is ahead of that of the latest leader.
    pub(super) ahead: BTreeMap<u16, i64>,
}

impl<'a> Timeline<'a> {
    pub(super) fn new(recorded: &'a Recorded) -> Timeline<'a> {
        let mut records: BTreeMap<u16, Vec<Moment<'a>>> = BTreeMap::new();
        for event in &recorded.events {
            let passed = event.time.duration_since(UNIX_EPOCH).unwrap_or_default();
            let at = i64::try_from(passed.as_millis()).unwrap_or(i64::MAX / 4).min(i64::MAX / 4);
            records.entry(event.node.number()).or_default().push(Moment { at, event });
        }
        records.values_mut().for_each(|record| undo_settings(record));
        let ahead = differences(&records);
        for (node, record) in &mut records {
            let ahead = ahead.get(node).copied().unwrap_or_default();
            record.iter_mut().for_each(|moment| moment.at -= ahead);
        }
        let changes = records.values().flatten().filter(|moment| moment.is("configuration"));
        let configurations = changes.copied().collect();
        Timeline { records, configurations, recorded, ahead }
    }

    /// What this node has recorded; nothing if its events are missing.
    pub(super) fn record(&self, node: u16) -> &[Moment<'a>] {
        self.records.get(&node).map_or(&[], Vec::as_slice)
    }

    /// The nodes whose events are there.
    pub(super) fn nodes(&self) -> impl Iterator<Item = u16> {
        self.records.keys().copied()
    }

    /// All events, node by node.
    pub(super) fn all(&self) -> impl Iterator<Item = &Moment<'a>> {
        self.records.values().flatten()
    }

    /// Whether the node answers now.
    pub(super) fn runs(&self, node: u16) -> bool {
        self.recorded.running.contains(&node)
    }

    /// Whether the node doesn't answer now, although its process may be there.
    pub(super) fn hangs(&self, node: u16) -> bool {
        self.recorded.hanging.contains(&node)
    }

    /// Whether the node has no process now, and its record shows how that ended. If its last events are
    /// missing, a shutdown would look like a crash.
    pub(super) fn is_down(&self, node: u16) -> bool {
        let has_stopped = self.record(node).last().is_some_and(|last| last.is("stopped"));
        let is_missing = self.recorded.missing.iter().any(|missing| missing.node == Some(node));
        let is_cut_short = is_missing && self.records.contains_key(&node);
        !self.runs(node) && (has_stopped || !self.hangs(node) && !is_cut_short)
    }

    /// `all nodes` or `nodes 2 and 3`, if these are a majority and more than one.
    pub(super) fn majority(&self, some: &[u16]) -> Option<String> {
        let has_no_record =
            |missing: &&Missing| missing.node.is_none_or(|node| !self.records.contains_key(&node));
        let all = self.records.len() + self.recorded.missing.iter().filter(has_no_record).count();
        let who = if some.len() == all { "all nodes".to_owned() } else { nodes(some) };
        (some.len() >= 2 && some.len() * 2 > all).then_some(who)
    }

    /// The voters at this time. All nodes, if no event tells of a change of the members before.
    pub(super) fn voters(&self, at: i64) -> Vec<u16> {
        let configurations = self.configurations.iter().filter(|it| it.at <= at);
        let Some(last) = configurations.max_by_key(|it| it.number("index")) else {
            let all = self.nodes().chain(self.recorded.missing.iter().filter_map(|it| it.node));
            return all.collect::<BTreeSet<_>>().into_iter().collect();
        };
        let votes = |member: &&str| !member.split(' ').any(|it| it == "learner" || it == "joining");
        let members = last.text("members").split(", ").filter(votes);
        let voters = members.filter_map(|member| member.split(' ').next()?.parse().ok());
        voters.collect::<BTreeSet<_>>().into_iter().collect()
    }
}

/// Gives the events before a clock was set the times that it would have shown afterwards.
fn undo_settings(record: &mut [Moment<'_>]) {
    let mut set_by = 0;
    for moment in record.iter_mut().rev() {
        moment.at += set_by;
        if moment.is("clock_set") {
            set_by += moment.millis("by_seconds").unwrap_or_default();
        }
    }
}

/// An election as its winner has recorded it.
struct Won {
    node: u16,
    stood: i64,
    won: i64,
}

/// By how many milliseconds each clock is ahead of that of the latest leader.
fn differences(records: &BTreeMap<u16, Vec<Moment<'_>>>) -> BTreeMap<u16, i64> {
    let mut elections = BTreeMap::new();
    for (node, record) in records {
        let mut stood = None;
        for moment in record.iter().filter(|moment| moment.is("role")) {
            match moment.role() {
                "candidate" => stood = Some(moment.at),
                "leader" => {
                    let stood = stood.take().unwrap_or(moment.at);
                    elections.insert(moment.term(), Won { node: *node, stood, won: moment.at });
                }
                _ => {}
            }
        }
    }
    let mut ahead: BTreeMap<u16, i64> = BTreeMap::new();
    for (term, election) in &elections {
        let others = records.iter().filter(|(node, _)| **node != election.node);
        let bounds: Vec<_> = others
            .filter_map(|(node, record)| Some((*node, bounds(record, *term, election)?)))
            .collect();
        let own = ahead.get(&election.node).copied().unwrap_or_else(|| {
            let known = bounds.iter().filter_map(|(node, it)| Some((ahead.get(node)?, it)));
            known.fold(0, |own, (other, (least, most))| nearest(own, other - most, other - least))
        });
        ahead.insert(election.node, own);
        for (node, (least, most)) in bounds {
            let difference = match ahead.get(&node) {
                // What comes later than it should was delayed: the clocks were compared before.
                Some(known) => (*known).min(own + most),
                None => nearest(own, own + least, own + most),
            };
            ahead.insert(node, difference);
        }
    }
    let latest = elections.values().next_back().and_then(|election| ahead.get(&election.node));
    let latest = latest.copied().unwrap_or_default();
    ahead.values_mut().for_each(|ahead| *ahead -= latest);
    ahead
}

/// How far the clock of a node is at least and at most ahead of that of the winner of this term.
fn bounds(record: &[Moment<'_>], term: u64, election: &Won) -> Option<(i64, i64)> {
    let of_term = |name: &str, key: &str| {
        record.iter().position(|moment| {
            moment.is(name) && moment.term() == term && moment.node(key) == Some(election.node)
        })
    };
    let voted = of_term("voted", "candidate");
    let heard = of_term("leader", "leader").map(|place| record[place].at - election.won);
    let asked = voted.map(|place| record[place].at - election.stood);
    let most = heard.into_iter().chain(asked).min()?;
    // A node that was paused or has just started hears late of everything.
    let is_late = |place: usize| {
        let before = &record[place.saturating_sub(6)..place];
        before.iter().any(|moment| moment.is("was_away") || moment.is("node_started"))
    };
    let least = voted.filter(|place| !is_late(*place));
    let least = least.map_or(i64::MIN / 4, |place| record[place].at - election.won - LATE_VOTE);
    Some((least.min(most), most))
}

fn nearest(value: i64, least: i64, most: i64) -> i64 {
    value.min(most).max(least)
}
