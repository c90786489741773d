//! Commit stalls: periods in which the leader couldn't commit, because no majority stored its
//! writes.
//!
//! For each leader's tenure, [`find_pauses`] takes these steps:
//!
//! 1. Collect each [`FollowerFault`]: a period in which a follower stored no writes.
//! 2. Record a stall wherever so many faults overlap that no majority remained.
//! 3. Record a stall for each slow commit that the leader reports and that no such overlap
//!    explains.
//! 4. Drop the stalls that another incident explains, and merge repeats into one [`WritePause`].

use std::collections::BTreeSet;

use raft_ctl_core::output::Seconds;
use raft_model::events::LogEvent;

use super::cause::{Cause, CauseCode};
use super::condition::{NodeCondition, describe_conditions};
use super::election::Election;
use super::formatting::{format_millis, format_nodes, format_timestamp, join_with_and};
use super::leader_change::{Leadership, find_leaderships};
use super::node_fault::disk_full_span;
use super::overload::Overload;
use super::time_span::{ONGOING, TimeSpan};
use super::timeline::{TimedEvent, Timeline, is_majority};
use super::write_pause::WritePause;
use crate::commands::events::field;
use crate::commands::network::{Link, LossSite};

/// Shorter stalls are ignored, since times on different nodes can't be compared much more
/// precisely.
const MIN_STALL_MILLIS: i64 = 250;

/// Stalls with the same cause are reported together if they are at most this far apart.
const MAX_GAP_MILLIS: i64 = 30_000;

/// During a long series of slow commits, a node records only one in ten seconds. Reports that are at
/// most this far apart may belong to such a series.
const MAX_REPORT_GAP_MILLIS: i64 = 12_000;

/// The incidents found so far. Their periods aren't reported again as stalls.
pub(super) struct KnownIncidents<'a> {
    pub(super) elections: &'a [Election],
    pub(super) leader_pauses: &'a [WritePause],
    pub(super) slow_executions: &'a [WritePause],
    pub(super) overloads: &'a [Overload<'a>],
}

/// A period in which a follower stored no writes.
#[derive(Clone, Copy, Debug)]
struct FollowerFault {
    follower: u16,
    span: TimeSpan,
    condition: NodeCondition,
}

/// A stall, or a series of stalls with the same cause.
#[derive(Debug)]
struct CommitStall {
    /// In chronological order, and never empty.
    spans: Vec<TimeSpan>,
    /// The estimated duration of the further waits that the leader has only counted.
    unrecorded_millis: i64,
    /// The faulty nodes during the stall, with their conditions.
    conditions: BTreeSet<(u16, NodeCondition)>,
    evidence: StallEvidence,
}

/// How a stall was found.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum StallEvidence {
    /// The faults of the followers left no majority. So the stall's conditions are its cause.
    NoMajority,
    /// It is only known that the leader waited for a commit. The stall's conditions, if there are
    /// any, may have contributed.
    SlowCommit,
}

/// Returns a pause for each series of stalls that didn't end before `since`.
pub(super) fn find_pauses(
    timeline: &Timeline<'_>,
    known_incidents: &KnownIncidents<'_>,
    since: i64,
) -> Vec<WritePause> {
    let leaderships = find_leaderships(timeline);
    let mut pauses = Vec::new();
    for (index, leadership) in leaderships.iter().enumerate() {
        let tenure =
            leader_tenure(leadership, leaderships.get(index + 1), known_incidents.elections);
        if tenure.end <= since {
            continue;
        }
        let voters = timeline.voters_at(tenure.end);
        let mut stalls = stalls_during_tenure(timeline, leadership.leader, &voters, tenure);
        stalls.retain(|stall| stall.extent().end > since && !known_incidents.explains(stall));
        for series in merge_repeats(stalls) {
            pauses.push(series.to_pause(timeline, leadership, &voters));
        }
    }
    pauses
}

/// The period in which a leader is known to have served.
fn leader_tenure(
    leadership: &Leadership,
    next: Option<&Leadership>,
    elections: &[Election],
) -> TimeSpan {
    let start = leadership.ready_at.unwrap_or(leadership.elected_at);
    let replaced_at = next.map_or(ONGOING, |next| next.elected_at);
    let loss = elections.iter().find(|election| election.previous_term == Some(leadership.term));
    let end = loss.map_or(replaced_at, |election| election.worked_until.min(replaced_at));
    TimeSpan { start, end }
}

impl KnownIncidents<'_> {
    /// Whether a known incident already covers the period of `stall`.
    fn explains(&self, stall: &CommitStall) -> bool {
        let is_due_to = |pauses: &[WritePause]| {
            pauses.iter().any(|pause| stall.extent().may_be_due_to(pause.span))
        };
        // Slow scripts and overloads delay commits, but don't explain follower faults.
        let is_due_to_load = is_due_to(self.slow_executions)
            || self.overloads.iter().any(|overload| overload.explains(stall.extent()));
        is_due_to(self.leader_pauses)
            || (stall.evidence == StallEvidence::SlowCommit && is_due_to_load)
    }
}

fn merge_repeats(stalls: Vec<CommitStall>) -> Vec<CommitStall> {
    let mut merged: Vec<CommitStall> = Vec::new();
    for stall in stalls {
        match merged.last_mut() {
            Some(series) if stall.is_repeat_of(series) => {
                series.spans.extend(stall.spans);
                series.unrecorded_millis += stall.unrecorded_millis;
            }
            // The waits before a series' first report belong to another incident.
            _ => merged.push(CommitStall { unrecorded_millis: 0, ..stall }),
        }
    }
    merged
}

/// The stalls during the tenure of `leader`, oldest first.
fn stalls_during_tenure(
    timeline: &Timeline<'_>,
    leader: u16,
    voters: &[u16],
    tenure: TimeSpan,
) -> Vec<CommitStall> {
    let followers: Vec<u16> = voters.iter().copied().filter(|node| *node != leader).collect();
    let mut faults = Vec::new();
    for &follower in &followers {
        faults.extend(follower_faults(timeline, follower, leader, tenure));
    }
    // The leader itself completes the majority.
    let needed_followers = voters.len() / 2;
    let tolerated_faults = followers.len().saturating_sub(needed_followers);
    let mut stalls = stalls_without_majority(&faults, tolerated_faults);
    stalls.retain(|stall| stall.extent().duration_millis() >= MIN_STALL_MILLIS);

    for (wait, unrecorded_millis) in slow_commits(timeline, leader, tenure) {
        let explains_wait = |stall: &CommitStall| {
            stall.evidence == StallEvidence::NoMajority && wait.may_be_due_to(stall.extent())
        };
        if stalls.iter().any(explains_wait) {
            continue;
        }
        let mut span = wait;
        // Several writes can wait concurrently. Don't count the time that the previous wait covered
        // twice.
        if let Some(previous) = stalls.last()
            && previous.evidence == StallEvidence::SlowCommit
        {
            span.start = span.start.max(previous.extent().end);
        }
        let concurrent_faults = faults.iter().filter(|fault| wait.may_be_due_to(fault.span));
        let mut conditions: BTreeSet<_> =
            concurrent_faults.map(|fault| (fault.follower, fault.condition)).collect();
        if let Some(disk_fault) = timeline.disk_fault(leader, wait) {
            conditions.insert((leader, disk_fault.condition()));
        }
        stalls.push(CommitStall {
            spans: vec![span],
            unrecorded_millis,
            conditions,
            evidence: StallEvidence::SlowCommit,
        });
    }
    stalls.sort_by_key(|stall| stall.extent().start);
    stalls
}

/// The periods in which, according to the leader, a write waited to be committed. Each comes with
/// the duration of the [unrecorded waits](estimate_unrecorded_millis) before it.
fn slow_commits(timeline: &Timeline<'_>, leader: u16, tenure: TimeSpan) -> Vec<(TimeSpan, i64)> {
    let events = timeline.node_events(leader).iter().copied();
    let reports: Vec<_> = events.filter(|event| event.is(LogEvent::SlowCommit)).collect();
    let waits = reports.iter().enumerate().filter_map(|(index, report)| {
        let wait = report.reported_span(field!(SlowCommit, seconds))?.intersection(tenure)?;
        let repeats = report.u64_detail(field!(SlowCommit, repeated)).unwrap_or_default();
        Some((wait, estimate_unrecorded_millis(&reports[..index], wait, repeats)))
    });
    waits.filter(|(wait, _)| wait.duration_millis() >= MIN_STALL_MILLIS).collect()
}

/// Estimates how long writes waited between the previous report and `wait`, whose report counts
/// `repeats` commits of a similar duration that the rate limit has kept out of the log.
fn estimate_unrecorded_millis(earlier: &[TimedEvent<'_>], wait: TimeSpan, repeats: u64) -> i64 {
    let mut recent =
        earlier.iter().rev().take_while(|report| wait.end - report.at <= MAX_REPORT_GAP_MILLIS);
    let Some(previous) = recent.next() else { return 0 };
    let gap = TimeSpan { start: previous.at, end: wait.start };
    // The first repeats of a series are recorded all the same.
    let unrecorded = repeats.saturating_sub(recent.count() as u64);
    let unrecorded = i64::try_from(unrecorded).unwrap_or(i64::MAX);
    unrecorded.saturating_mul(wait.duration_millis()).min(gap.duration_millis())
}

/// The periods within `tenure` in which a follower stored no writes.
fn follower_faults(
    timeline: &Timeline<'_>,
    follower: u16,
    leader: u16,
    tenure: TimeSpan,
) -> Vec<FollowerFault> {
    let mut faults = Vec::new();
    let mut add_fault = |span: TimeSpan, condition: NodeCondition| {
        if let Some(span) = span.intersection(tenure) {
            faults.push(FollowerFault { follower, span, condition });
        }
    };

    // What the follower reports about itself.
    let follower_events = timeline.node_events(follower);
    for (index, event) in follower_events.iter().enumerate() {
        if let Some(disk_full) = disk_full_span(&follower_events[index..]) {
            add_fault(disk_full, NodeCondition::FullDisk);
        } else if let Some(stall) = event.event_loop_stall() {
            add_fault(stall.span, NodeCondition::Stalled);
        } else if let Some(sync) = event.slow_sync()
            // An operation that isn't known to have finished may belong to a snapshot, which delays
            // no write.
            && sync.is_finished
        {
            add_fault(sync.span, NodeCondition::SlowDisk);
        }
    }

    // What the leader reports about its connections. A disconnection alone proves nothing, since it
    // may concern only one of the two connections between the nodes.
    let disconnections = timeline.disconnections(leader, follower);
    for disconnection in &disconnections {
        let span = disconnection.span;
        if !span.overlaps(tenure) {
            continue;
        }
        let was_down_without_events = disconnection.was_port_closed && follower_events.is_empty();
        let is_still_gone = span.is_ongoing() && !timeline.is_running(follower);
        if let Some(exit) = timeline.process_exit(follower, span) {
            add_fault(span, exit.condition());
        } else if was_down_without_events || is_still_gone {
            add_fault(span, NodeCondition::WasUnreachable);
        }
    }
    for link_failure in timeline.link_failures(leader, follower) {
        add_fault(link_failure.span, NodeCondition::DisconnectedFromLeader);
    }

    // A follower that is currently hung can't be queried, and its connections stay open. Only the
    // leader's report of its silence shows when the hang started.
    let is_connected = disconnections.last().is_none_or(|last| !last.span.is_ongoing());
    if is_connected
        && timeline.is_unresponsive(follower)
        && let Some(last_contact_at) = silent_since(timeline, follower, leader)
    {
        add_fault(TimeSpan::ongoing_since(last_contact_at), NodeCondition::Unresponsive);
    }
    faults
}

/// The leader's last contact with a follower, if it has reported the follower as silent and no new
/// connection since.
fn silent_since(timeline: &Timeline<'_>, follower: u16, leader: u16) -> Option<i64> {
    let last_report = timeline.node_events(leader).iter().rfind(|event| {
        event.has_peer(follower)
            && (event.is(LogEvent::PeerSilent) || event.is(LogEvent::Connected))
    })?;
    // A `connected` event has no `seconds` field, so the result is `None` after a new connection.
    let silence = last_report.reported_span(field!(PeerSilent, seconds))?;
    Some(silence.start)
}

/// The periods in which more than `tolerated_faults` followers had a fault, oldest first.
fn stalls_without_majority(faults: &[FollowerFault], tolerated_faults: usize) -> Vec<CommitStall> {
    // No fault starts or ends between two adjacent boundaries.
    let boundaries: BTreeSet<i64> =
        faults.iter().flat_map(|fault| [fault.span.start, fault.span.end]).collect();
    let mut stalls: Vec<CommitStall> = Vec::new();
    for (&start, &end) in boundaries.iter().zip(boundaries.iter().skip(1)) {
        let active_faults =
            faults.iter().filter(|fault| fault.span.start <= start && end <= fault.span.end);
        let conditions: BTreeSet<_> =
            active_faults.map(|fault| (fault.follower, fault.condition)).collect();
        let faulty_followers: BTreeSet<u16> = conditions.iter().map(|(node, _)| *node).collect();
        if faulty_followers.len() <= tolerated_faults {
            continue;
        }
        match stalls.last_mut() {
            // A stall that ends where this interval begins is extended.
            Some(previous) if previous.extent().end == start => {
                previous.spans = vec![TimeSpan { start: previous.extent().start, end }];
                previous.conditions.extend(conditions);
            }
            _ => stalls.push(CommitStall {
                spans: vec![TimeSpan { start, end }],
                unrecorded_millis: 0,
                conditions,
                evidence: StallEvidence::NoMajority,
            }),
        }
    }
    stalls
}

impl CommitStall {
    /// From the start of the first span to the end of the last.
    fn extent(&self) -> TimeSpan {
        let first = self.spans.first().expect("a stall has a span");
        let last = self.spans.last().unwrap_or(first);
        TimeSpan { start: first.start, end: last.end }
    }

    /// Whether this stall is merged into the earlier one. An ongoing stall never is, so that it
    /// gets a report of its own.
    fn is_repeat_of(&self, earlier: &CommitStall) -> bool {
        let has_same_cause =
            self.conditions == earlier.conditions && self.evidence == earlier.evidence;
        let gap_millis = self.extent().start - earlier.extent().end;
        has_same_cause && gap_millis <= MAX_GAP_MILLIS && !self.extent().is_ongoing()
    }

    fn to_pause(
        &self,
        timeline: &Timeline<'_>,
        leadership: &Leadership,
        voters: &[u16],
    ) -> WritePause {
        let extent = self.extent();
        let cause = self.loss_cause(timeline, leadership.leader, voters);
        let cause = cause.unwrap_or_else(|| self.cause()).with_writes_stopped_at(extent.start);
        let time = format_timestamp(extent.start);
        let downtime_millis = if extent.is_ongoing() {
            None
        } else {
            let recorded_millis: i64 = self.spans.iter().map(|span| span.duration_millis()).sum();
            Some(recorded_millis + self.unrecorded_millis)
        };
        let verb = match self.evidence {
            StallEvidence::NoMajority => "stopped",
            StallEvidence::SlowCommit => "waited",
        };
        let about = if self.unrecorded_millis > 0 { "about " } else { "" };
        let duration = downtime_millis.map(|millis| format!("{about}{}", format_millis(millis)));
        let effect = match (duration, self.spans.len()) {
            (None, _) => format!("Writes have been waiting since {time}"),
            (Some(duration), 1) => format!("Writes {verb} for {duration} from {time} on"),
            // "At least", because a node rate-limits repeated events.
            (Some(duration), count) => {
                format!(
                    "Writes {verb} at least {count} times from {time} on, for {duration} in all"
                )
            }
        };
        let mut sentences = vec![format!("{effect}: {}.", cause.message)];
        if self.evidence == StallEvidence::SlowCommit && !self.conditions.is_empty() {
            sentences.push(self.describe_contributing_faults(voters));
        }
        sentences.push(format!("Node {} stayed the leader.", leadership.leader));
        WritePause {
            time,
            term: Some(leadership.term),
            leader: Some(leadership.leader),
            cause,
            writes_stopped_seconds: downtime_millis.map(Seconds::from_millis),
            overload: None,
            sentences,
            span: extent,
        }
    }

    /// Blames packet loss for slow commits if every majority included a lossy link or a faulty node.
    fn loss_cause(&self, timeline: &Timeline<'_>, leader: u16, voters: &[u16]) -> Option<Cause> {
        let lossy = timeline.lossy_links(self.extent());
        let is_healthy = |voter: &&u16| {
            !lossy.contains(&Link::new(leader, **voter))
                && self.conditions.iter().all(|(node, _)| node != *voter)
        };
        let has_majority = is_majority(voters.iter().filter(is_healthy).count(), voters.len());
        let mut sites = timeline.loss_sites(self.extent(), &lossy);
        let leader_links = lossy.iter().filter(|link| link.peer_of(leader).is_some());
        sites.retain(|site| leader_links.clone().any(|link| site.explains(*link)));
        if self.evidence != StallEvidence::SlowCommit || has_majority || sites.is_empty() {
            return None;
        }
        let names = join_with_and(&sites.iter().map(ToString::to_string).collect::<Vec<_>>());
        let message = format!("no majority stored them sooner, because {names} lost packets");
        Some(match sites[..] {
            [LossSite::Host(node)] => Cause::for_node(CauseCode::Network, node, message),
            _ => Cause::for_cluster(CauseCode::Network, message),
        })
    }

    fn cause(&self) -> Cause {
        if self.evidence == StallEvidence::SlowCommit {
            let message = "no majority stored them sooner; the events don't show why";
            return Cause::for_cluster(CauseCode::Unknown, message.to_owned());
        }
        let all_have =
            |expected| self.conditions.iter().all(|(_, condition)| *condition == expected);
        let code = if all_have(NodeCondition::SlowDisk) {
            CauseCode::SlowDisk
        } else if all_have(NodeCondition::FullDisk) {
            CauseCode::FullDisk
        } else {
            CauseCode::LostMajority
        };
        let conditions = describe_conditions(self.conditions.clone());
        Cause::for_cluster(code, format!("no majority stored them, because {conditions}"))
    }

    /// Describes faults that left a majority, but may have contributed.
    fn describe_contributing_faults(&self, voters: &[u16]) -> String {
        let conditions = describe_conditions(self.conditions.clone());
        let is_healthy = |voter: &u16| self.conditions.iter().all(|(node, _)| node != voter);
        let healthy_voters: Vec<u16> = voters.iter().copied().filter(is_healthy).collect();
        let quorum_size = voters.len() / 2 + 1;
        if healthy_voters.len() == quorum_size {
            format!(
                "Meanwhile {conditions}, so every write needed {}.",
                format_nodes(&healthy_voters)
            )
        } else {
            format!("Meanwhile {conditions}.")
        }
    }
}
