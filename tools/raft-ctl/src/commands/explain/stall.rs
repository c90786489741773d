//! Stalls: times in which the leader stayed, but couldn't commit, because no majority stored its writes.
//!
//! For each leader's time in office, [`stalls`] does this:
//!
//! 1. It collects the [`Fault`]s of the followers: the times in which one of them stored no writes.
//! 2. Where so many faults overlap that no majority was left, there is a stall.
//! 3. Each slow commit that the leader reports, and that no such overlap accounts for, is a stall, too.
//! 4. Stalls that another incident accounts for are dropped, and repeats are merged into one [`Pause`].

use std::collections::BTreeSet;

use raft_ctl_core::output::Seconds;

use super::cause::{Cause, CauseCode};
use super::change::{Leadership, leaderships};
use super::condition::{Condition, describe_all};
use super::election::Election;
use super::pause::Pause;
use super::span::{ONGOING, Span};
use super::timeline::Timeline;
use super::trouble::full_disk;
use super::words::{duration, node_list, timestamp};

/// A shorter stall is ignored. The times of two nodes aren't much more exact.
const MIN_STALL_MILLIS: i64 = 250;

/// Stalls with the same cause are reported together if they are at most this far apart.
const MAX_GAP_MILLIS: i64 = 30_000;

/// What was found before the stalls. The same time isn't reported a second time as a stall.
pub(super) struct KnownIncidents<'a> {
    pub(super) elections: &'a [Election],
    pub(super) leader_pauses: &'a [Pause],
    pub(super) slow_executions: &'a [Pause],
}

/// A time in which a follower stored no writes.
#[derive(Clone, Copy, Debug)]
struct Fault {
    follower: u16,
    span: Span,
    condition: Condition,
}

/// A stall, or a series of stalls with the same cause.
#[derive(Debug)]
struct Stall {
    /// In their order; at least one.
    spans: Vec<Span>,
    /// What was wrong with which node meanwhile.
    conditions: BTreeSet<(u16, Condition)>,
    evidence: Evidence,
}

/// How a stall was found.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Evidence {
    /// The faults of the followers left no majority. So the stall's conditions are its cause.
    NoMajority,
    /// It is only known that the leader waited for a commit. The stall's conditions, if there are
    /// any, may have contributed.
    SlowCommit,
}

/// All stalls that haven't ended before `start`.
pub(super) fn stalls(
    timeline: &Timeline<'_>,
    known: &KnownIncidents<'_>,
    start: i64,
) -> Vec<Pause> {
    let leaderships = leaderships(timeline);
    let mut pauses = Vec::new();
    for (index, leadership) in leaderships.iter().enumerate() {
        let in_office = time_in_office(leadership, leaderships.get(index + 1), known.elections);
        if in_office.to <= start {
            continue;
        }
        let voters = timeline.voters_at(in_office.to);
        let mut stalls = stalls_under(timeline, leadership.leader, &voters, in_office);
        stalls.retain(|stall| stall.extent().to > start && !known.account_for(stall));
        for series in merge_repeats(stalls) {
            pauses.push(series.to_pause(leadership, &voters));
        }
    }
    pauses
}

/// The time in which a leader is known to have served.
fn time_in_office(
    leadership: &Leadership,
    next: Option<&Leadership>,
    elections: &[Election],
) -> Span {
    let from = leadership.ready_at.unwrap_or(leadership.began_at);
    let replaced_at = next.map_or(ONGOING, |next| next.began_at);
    let loss = elections.iter().find(|election| election.previous_term == Some(leadership.term));
    let to = loss.map_or(replaced_at, |election| election.worked_until.min(replaced_at));
    Span { from, to }
}

impl KnownIncidents<'_> {
    /// Whether one of these incidents already reports the time of this stall.
    fn account_for(&self, stall: &Stall) -> bool {
        let is_due_to =
            |pauses: &[Pause]| pauses.iter().any(|pause| stall.extent().may_be_due_to(pause.span));
        // A slow script makes commits late, but doesn't excuse faults of the followers.
        is_due_to(self.leader_pauses)
            || (stall.evidence == Evidence::SlowCommit && is_due_to(self.slow_executions))
    }
}

fn merge_repeats(stalls: Vec<Stall>) -> Vec<Stall> {
    let mut merged: Vec<Stall> = Vec::new();
    for stall in stalls {
        match merged.last_mut() {
            Some(series) if stall.is_repeat_of(series) => series.spans.extend(stall.spans),
            _ => merged.push(stall),
        }
    }
    merged
}

/// The stalls while this node led, in their order.
fn stalls_under(
    timeline: &Timeline<'_>,
    leader: u16,
    voters: &[u16],
    in_office: Span,
) -> Vec<Stall> {
    let followers: Vec<u16> = voters.iter().copied().filter(|node| *node != leader).collect();
    let mut faults = Vec::new();
    for &follower in &followers {
        faults.extend(faults_of(timeline, follower, leader, in_office));
    }
    // The leader itself completes the majority.
    let needed_followers = voters.len() / 2;
    let tolerated_faults = followers.len().saturating_sub(needed_followers);
    let mut stalls = times_without_majority(&faults, tolerated_faults);
    stalls.retain(|stall| stall.extent().length() >= MIN_STALL_MILLIS);

    for wait in slow_commits(timeline, leader, in_office) {
        let accounts_for_wait = |stall: &Stall| {
            stall.evidence == Evidence::NoMajority && wait.may_be_due_to(stall.extent())
        };
        if stalls.iter().any(accounts_for_wait) {
            continue;
        }
        let mut span = wait;
        // Several writes wait at once. The time that the previous one has covered must not count twice.
        if let Some(previous) = stalls.last()
            && previous.evidence == Evidence::SlowCommit
        {
            span.from = span.from.max(previous.extent().to);
        }
        let concurrent_faults = faults.iter().filter(|fault| wait.may_be_due_to(fault.span));
        let mut conditions: BTreeSet<_> =
            concurrent_faults.map(|fault| (fault.follower, fault.condition)).collect();
        if let Some(trouble) = timeline.disk_trouble(leader, wait) {
            conditions.insert((leader, trouble.condition()));
        }
        stalls.push(Stall { spans: vec![span], conditions, evidence: Evidence::SlowCommit });
    }
    stalls.sort_by_key(|stall| stall.extent().from);
    stalls
}

/// The times for which the leader reports that a write waited for its commit.
fn slow_commits(timeline: &Timeline<'_>, leader: u16, in_office: Span) -> Vec<Span> {
    let reports = timeline.events_of(leader).iter().filter(|event| event.is("slow_commit"));
    let waits =
        reports.filter_map(|report| report.reported_span("seconds")?.intersection(in_office));
    waits.filter(|wait| wait.length() >= MIN_STALL_MILLIS).collect()
}

/// The times in which a follower stored nothing while this leader was in office.
fn faults_of(timeline: &Timeline<'_>, follower: u16, leader: u16, in_office: Span) -> Vec<Fault> {
    let mut faults = Vec::new();
    let mut add = |span: Span, condition: Condition| {
        if let Some(span) = span.intersection(in_office) {
            faults.push(Fault { follower, span, condition });
        }
    };

    // What the follower reports about itself.
    let own_events = timeline.events_of(follower);
    for (index, event) in own_events.iter().enumerate() {
        if let Some(full) = full_disk(&own_events[index..]) {
            add(full, Condition::FullDisk);
        } else if let Some(standstill) = event.standstill() {
            add(standstill.span, Condition::StoodStill);
        } else if let Some(sync) = event.slow_sync()
            // An operation that isn't known to have ended may be one of a snapshot, which holds up no write.
            && sync.has_ended
        {
            add(sync.span, Condition::SlowDisk);
        }
    }

    // What the leader reports about its connections. A disconnection alone proves nothing, since it may
    // concern only one of the two connections between the nodes.
    let disconnections = timeline.disconnections(leader, follower);
    for disconnection in &disconnections {
        let span = disconnection.span;
        if !span.overlaps(in_office) {
            continue;
        }
        let was_down_without_events = disconnection.was_port_closed && own_events.is_empty();
        let is_still_gone = span.is_ongoing() && !timeline.is_running(follower);
        if let Some(ending) = timeline.end_of_process(follower, span) {
            add(span, ending.condition());
        } else if was_down_without_events || is_still_gone {
            add(span, Condition::WasUnreachable);
        }
    }
    for cut in timeline.cuts_between(leader, follower) {
        add(cut.span, Condition::CutFromLeader);
    }

    // A follower that hangs now can't be asked, and its connections stay open. Only the leader's
    // report of its silence shows since when it hangs.
    let is_connected = disconnections.last().is_none_or(|last| !last.span.is_ongoing());
    if is_connected
        && timeline.is_hanging(follower)
        && let Some(last_heard_at) = silent_since(timeline, follower, leader)
    {
        add(Span::ongoing_since(last_heard_at), Condition::FellSilent);
    }
    faults
}

/// When the leader last heard a follower, if it has reported its silence, and no new connection since.
fn silent_since(timeline: &Timeline<'_>, follower: u16, leader: u16) -> Option<i64> {
    let last_report = timeline.events_of(leader).iter().rfind(|event| {
        event.has_peer(follower) && (event.is("peer_silent") || event.is("connected"))
    })?;
    // The event `connected` has no detail `seconds`, so the result is `None` after a new connection.
    let silence = last_report.reported_span("seconds")?;
    Some(silence.from)
}

/// The times in which more than `tolerated_faults` followers had a fault, in their order.
fn times_without_majority(faults: &[Fault], tolerated_faults: usize) -> Vec<Stall> {
    // Between two neighbours of these times, no fault begins or ends.
    let boundaries: BTreeSet<i64> =
        faults.iter().flat_map(|fault| [fault.span.from, fault.span.to]).collect();
    let mut stalls: Vec<Stall> = Vec::new();
    for (&from, &to) in boundaries.iter().zip(boundaries.iter().skip(1)) {
        let active = faults.iter().filter(|fault| fault.span.from <= from && to <= fault.span.to);
        let conditions: BTreeSet<_> =
            active.map(|fault| (fault.follower, fault.condition)).collect();
        let faulty_followers: BTreeSet<u16> = conditions.iter().map(|(node, _)| *node).collect();
        if faulty_followers.len() <= tolerated_faults {
            continue;
        }
        match stalls.last_mut() {
            // A stall that ends where this interval begins is extended.
            Some(previous) if previous.extent().to == from => {
                previous.spans = vec![Span { from: previous.extent().from, to }];
                previous.conditions.extend(conditions);
            }
            _ => stalls.push(Stall {
                spans: vec![Span { from, to }],
                conditions,
                evidence: Evidence::NoMajority,
            }),
        }
    }
    stalls
}

impl Stall {
    /// From the start of the first span to the end of the last.
    fn extent(&self) -> Span {
        let first = self.spans.first().expect("a stall has a span");
        let last = self.spans.last().unwrap_or(first);
        Span { from: first.from, to: last.to }
    }

    /// Whether this stall is merged into the earlier one. An ongoing stall never is, so that it
    /// gets a report of its own.
    fn is_repeat_of(&self, earlier: &Stall) -> bool {
        let has_same_cause =
            self.conditions == earlier.conditions && self.evidence == earlier.evidence;
        let gap_millis = self.extent().from - earlier.extent().to;
        has_same_cause && gap_millis <= MAX_GAP_MILLIS && !self.extent().is_ongoing()
    }

    fn to_pause(&self, leadership: &Leadership, voters: &[u16]) -> Pause {
        let extent = self.extent();
        let cause = self.cause().since(extent.from);
        let time = timestamp(extent.from);
        let stopped_millis = match extent.is_ongoing() {
            true => None,
            false => Some(self.spans.iter().map(|span| span.length()).sum()),
        };
        let stopped = match self.evidence {
            Evidence::NoMajority => "stopped",
            Evidence::SlowCommit => "waited",
        };
        let effect = match (stopped_millis.map(duration), self.spans.len()) {
            (None, _) => format!("Writes have been waiting since {time}"),
            (Some(length), 1) => format!("Writes {stopped} for {length} from {time} on"),
            // "At least", because a node records only so many repeats of an event.
            (Some(length), count) => {
                format!(
                    "Writes {stopped} at least {count} times from {time} on, for {length} in all"
                )
            }
        };
        let mut sentences = vec![format!("{effect}: {}.", cause.message)];
        if self.evidence == Evidence::SlowCommit && !self.conditions.is_empty() {
            sentences.push(self.describe_circumstances(voters));
        }
        sentences.push(format!("Node {} stayed the leader.", leadership.leader));
        Pause {
            time,
            term: Some(leadership.term),
            leader: Some(leadership.leader),
            cause,
            writes_stopped_seconds: stopped_millis.map(Seconds::of_millis),
            sentences,
            span: extent,
        }
    }

    fn cause(&self) -> Cause {
        if self.evidence == Evidence::SlowCommit {
            let message = "no majority stored them sooner; the events don't show why";
            return Cause::of_cluster(CauseCode::Unknown, message.to_owned());
        }
        let all_have = |wanted| self.conditions.iter().all(|(_, condition)| *condition == wanted);
        let code = if all_have(Condition::SlowDisk) {
            CauseCode::SlowDisk
        } else if all_have(Condition::FullDisk) {
            CauseCode::FullDisk
        } else {
            CauseCode::LostMajority
        };
        let conditions = describe_all(self.conditions.clone());
        Cause::of_cluster(code, format!("no majority stored them, because {conditions}"))
    }

    /// Describes faults that left a majority, but may have contributed.
    fn describe_circumstances(&self, voters: &[u16]) -> String {
        let conditions = describe_all(self.conditions.clone());
        let is_healthy = |voter: &u16| self.conditions.iter().all(|(node, _)| node != voter);
        let healthy: Vec<u16> = voters.iter().copied().filter(is_healthy).collect();
        let smallest_majority = voters.len() / 2 + 1;
        if healthy.len() == smallest_majority {
            format!("Meanwhile {conditions}, so every write needed {}.", node_list(&healthy))
        } else {
            format!("Meanwhile {conditions}.")
        }
    }
}
