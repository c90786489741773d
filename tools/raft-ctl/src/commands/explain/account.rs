//! What happened, as data and in sentences.

use serde::Serialize;

use super::cause::Cause;
use super::change::{Change, Leadership};
use super::silence::{DELAY_MILLIS, Silence};
use super::timeline::{LATE_VOTE, Moment, Timeline};
use super::trouble::{LASTS, Span};
use super::words::{clock, lasted, moment, nodes, sentence};
use crate::output::{Seconds, counted};

/// One change of the leader, or a time without one.
#[derive(Serialize, Debug)]
pub(super) struct Account {
    /// When the new leader's term began, or the old leader was lost if there is no new one.
    time: String,
    /// The new leader's term.
    pub(super) term: Option<u64>,
    pub(super) leader: Option<u16>,
    pub(super) previous_term: Option<u64>,
    previous_leader: Option<u16>,
    pub(super) cause: Cause,
    votes: Vec<Vote>,
    /// How long clients' writes failed or waited. `None` if that isn't known, or lasts.
    pub(super) writes_stopped_seconds: Option<Seconds>,
    /// The same in sentences, the answer first.
    pub(super) sentences: Vec<String>,
    #[serde(skip)]
    pub(super) at: i64,
    /// When the old leader was lost, and when the new one had committed its first entry.
    #[serde(skip)]
    pub(super) lost_at: i64,
    #[serde(skip)]
    pub(super) ready_at: Option<i64>,
    /// Until when the old leader is known to have worked.
    #[serde(skip)]
    pub(super) worked_until: i64,
}

/// How a node answered a candidate.
#[derive(Clone, PartialEq, Eq, Serialize, Debug)]
struct Vote {
    node: u16,
    candidate: u16,
    granted: bool,
    /// Why it refused.
    reason: Option<String>,
}

impl Change<'_> {
    pub(super) fn account(&self) -> Account {
        let cause = self.cause();
        let stand = self.stand();
        let ready = self.new.and_then(|new| new.ready);
        let since = cause.since.filter(|_| !self.old_never_served());
        let stopped = ready.zip(since).map(|(ready, since)| (ready - since).max(0));
        let lost_at = cause.since.or(stand.map(|stand| stand.at));
        let at = self.new.map(|new| stand.map_or(new.began, |stand| stand.at)).or(lost_at);
        let mut sentences = vec![match (self.new, at) {
            (Some(new), _) => {
                let at = moment(at.unwrap_or_default());
                format!("term {} began at {at}: {}.", new.term, cause.message)
            }
            (None, Some(at)) => {
                format!("There has been no leader since {}: {}.", moment(at), cause.message)
            }
            (None, None) => format!("There is no leader: {}.", cause.message),
        }];
        // If no event says when, it was after the last one.
        let at = at.or_else(|| self.timeline.all().map(|it| it.at).max()).unwrap_or_default();
        let lost_at = lost_at.unwrap_or(at);
        let votes = self.votes(lost_at);
        sentences.extend(self.who_stood());
        sentences.extend(self.who_failed());
        sentences.extend(self.how_they_voted(&votes));
        let names_others = cause.node.is_none() || cause.code == "lost_majority";
        sentences.extend(self.obstacles(lost_at, names_others));
        sentences.extend(self.clock_settings(lost_at));
        sentences.extend(match (stopped, self.new) {
            (Some(0), _) => None,
            (Some(stopped), _) => Some(format!("Writes stopped for {}.", lasted(stopped))),
            (None, None) => Some(self.outlook().to_owned()),
            (None, Some(_)) if self.old.is_none() => None,
            (None, Some(_)) => ready.map(|ready| {
                let ready = clock(ready);
                format!("Writes were possible again at {ready}; no event says since when not.")
            }),
        });
        let led = self.as_leader().map(|it| it.at).max();
        Account {
            time: moment(at),
            term: self.new.map(|new| new.term),
            leader: self.new.map(|new| new.leader),
            previous_term: self.old.map(|old| old.term),
            previous_leader: self.old.map(|old| old.leader),
            worked_until: cause.since.or(led).unwrap_or(i64::MIN).min(lost_at),
            cause,
            votes,
            writes_stopped_seconds: stopped.map(Seconds::of_millis),
            sentences,
            at,
            lost_at,
            ready_at: self.new.map(|new| new.ready.unwrap_or(new.began)),
        }
    }

    /// The events of the old leader while it led.
    pub(super) fn as_leader(&self) -> impl Iterator<Item = &Moment<'_>> {
        self.old.into_iter().flat_map(|old| {
            let own = self.timeline.record(old.leader).iter();
            own.filter(move |it| it.role() == "leader" && it.term() == old.term)
        })
    }

    /// Whether the old leader was lost before it had committed anything, so that writes had stopped
    /// before it was elected. A killed one may just not have stored its last events.
    fn old_never_served(&self) -> bool {
        let is_replaced = |old: &Leadership| {
            self.since_following(old.leader).iter().any(|it| it.is("leader_lost"))
        };
        self.old.is_some_and(|old| old.ready.is_none() && is_replaced(&old))
            && self.as_leader().any(|it| it.is("role"))
    }

    fn who_stood(&self) -> Option<String> {
        let (new, old) = (self.new?, self.old?);
        let leader = new.leader;
        let Some(stand) = self.stand() else {
            return Some(format!("Node {leader} took over; its events are missing."));
        };
        if stand.reason == "the leader transfers leadership" {
            return Some(format!("Node {leader} took over from node {}.", old.leader));
        }
        Some(match self.silence_of(leader) {
            Some(Silence { sign: Some(sign), .. }) => {
                format!("Node {leader} stood because its connection to node {} {sign}.", old.leader)
            }
            Some(silence) => format!(
                "Node {leader} stood because it had heard nothing from node {} for {}.",
                old.leader,
                lasted(silence.span.length())
            ),
            None if leader == old.leader => format!("Node {leader} was elected again."),
            None => format!("Node {leader} stood because it knew no leader."),
        })
    }

    /// The candidates that weren't elected.
    fn who_failed(&self) -> Vec<String> {
        let mut failed: Vec<(u64, u16)> = Vec::new();
        for moment in self.timeline.all().filter(|it| it.is("role") && it.role() == "candidate") {
            let (term, node) = (moment.term(), moment.event.node.number());
            let has_won = self.new.is_some_and(|new| (new.term, new.leader) == (term, node));
            if self.covers(term) && !has_won {
                failed.push((term, node));
            }
        }
        failed.sort_unstable();
        let most = 3;
        let more = failed.len().saturating_sub(most);
        let told = failed.iter().take(most);
        let told = told
            .map(|(term, node)| format!("Node {node} stood in term {term}, but wasn't elected."));
        let more = (more > 0).then(|| {
            let more = counted(more as u64, "more election", "more elections");
            format!("{more} had no winner.")
        });
        told.chain(more).collect()
    }

    /// The votes in the new leader's term, and who refused a vote since the old one was lost.
    fn votes(&self, lost_at: i64) -> Vec<Vote> {
        let mut votes: Vec<Vote> = Vec::new();
        for moment in self.timeline.all() {
            let node = moment.event.node.number();
            let Some(candidate) = moment.node("candidate") else { continue };
            let is_of_new = self.new.is_some_and(|new| {
                // A node that was paused may vote long after the election.
                (new.term, new.leader) == (moment.term(), candidate)
                    && moment.at <= new.began + LATE_VOTE
            });
            let vote = if moment.is("voted") && is_of_new {
                Vote { node, candidate, granted: true, reason: None }
            } else if moment.is("vote_refused")
                && moment.at >= lost_at
                && moment.number("asked_term").is_some_and(|term| self.covers(term))
                && !self.is_chance(moment)
            {
                let reason = Some(moment.text("reason").to_owned());
                Vote { node, candidate, granted: false, reason }
            } else {
                continue;
            };
            if !votes.contains(&vote) {
                votes.push(vote);
            }
        }
        votes
    }

    /// Whether a refusal says nothing about either node: both have stood at once, or the candidate
    /// has missed the leader a moment earlier.
    fn is_chance(&self, refusal: &Moment<'_>) -> bool {
        match refusal.text("reason") {
            "this node is in that term already" => true,
            "this node stands too, and has the lower number" => true,
            "this node hears a leader" => {
                let gave_up = self.gave_up(refusal.event.node.number());
                gave_up.is_some_and(|at| (refusal.at..refusal.at + DELAY_MILLIS).contains(&at))
            }
            _ => false,
        }
    }

    fn how_they_voted(&self, votes: &[Vote]) -> Vec<String> {
        let granted: Vec<u16> =
            votes.iter().filter(|vote| vote.granted).map(|vote| vote.node).collect();
        let mut sentences = Vec::new();
        if let (Some(new), false) = (self.new, granted.is_empty()) {
            sentences.push(sentence(&format!("{} voted for node {}", nodes(&granted), new.leader)));
        }
        // Who voted for another one is said already.
        let refused = votes.iter().filter(|vote| {
            !vote.granted && vote.reason.as_deref() != Some("this node has voted for another one")
        });
        sentences.extend(refused.map(|vote| {
            let reason = vote.reason.as_deref().unwrap_or_default();
            format!("Node {} refused its vote to node {}: {reason}.", vote.node, vote.candidate)
        }));
        sentences
    }

    /// The clocks that were set about that time. That causes no election, but confuses who reads the
    /// logs.
    fn clock_settings(&self, lost_at: i64) -> Vec<String> {
        let set = |node: u16| {
            let moment = self.episode(node).iter().rfind(|moment| moment.is("clock_set"))?;
            (moment.at >= lost_at - RECENT).then_some(())?;
            let by = moment.millis("by_seconds")?;
            let direction = if by < 0 { "back" } else { "forward" };
            Some(format!(
                "The clock of node {node} was set {direction} by {}. Elections don't depend on it.",
                lasted(by.saturating_abs())
            ))
        };
        self.timeline.nodes().filter_map(set).collect()
    }
}

/// A clock that was set longer before an election, in milliseconds, confuses nobody.
const RECENT: i64 = 600_000;

/// By how much a clock must differ for people to be told, in milliseconds.
const WORTH_TELLING: i64 = 100;

/// What has been wrong since `begin`, whether or not it has stopped writes.
pub(super) fn warnings(timeline: &Timeline<'_>, begin: i64) -> Vec<String> {
    let nodes: Vec<u16> = timeline.nodes().collect();
    let waits = nodes.iter().filter_map(|node| {
        let mut record = timeline.record(*node).iter();
        let last = record.rfind(|it| it.slow_sync().is_some() || it.is("node_started"))?;
        let (span, _) = last.slow_sync().filter(|(span, is_over)| !is_over && span.to >= begin)?;
        Some(format!(
            "The disk of node {node} was stuck from {} on; no event says for how long.",
            clock(span.from)
        ))
    });
    let cuts = timeline.cuts_in(&nodes, Span { from: begin, to: LASTS });
    cuts.into_iter().chain(waits).chain(timeline.heartbeat_warnings()).collect()
}

/// What the reader must know about the sources.
pub(super) fn remarks(timeline: &Timeline<'_>) -> Vec<String> {
    let missing = timeline.recorded.missing.iter();
    let told = missing.clone().map(|missing| {
        let has_some = missing.node.is_some_and(|node| !timeline.record(node).is_empty());
        let which = if has_some { "last events" } else { "events" };
        format!("The {which} of {} are missing: {}.", missing.name, missing.reason)
    });
    let advice = missing.clone().any(|missing| missing.node.is_some()).then(|| {
        "If such a node is down, `raft-ctl explain DIR` also reads its data directory.".to_owned()
    });
    let differ = timeline.ahead.iter().filter(|(_, ahead)| ahead.abs() >= WORTH_TELLING);
    let differ = differ.map(|(node, ahead)| {
        let direction = if *ahead < 0 { "behind" } else { "ahead" };
        let by = lasted(ahead.saturating_abs());
        format!("The clock of node {node} is about {by} {direction}; the times here are corrected.")
    });
    told.chain(advice).chain(differ).collect()
}
