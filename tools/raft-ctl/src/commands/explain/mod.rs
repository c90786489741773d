//! `explain`: why there was an election, and for how long writes stopped.
//!
//! [`Timeline`] puts the recorded events of all nodes on one clock. All times in this module are
//! milliseconds since 1970 by that clock, and all durations are milliseconds. Two kinds of [`Incident`]
//! are found in it:
//!
//! - An [`Election`] for each change of the leader (`change.rs`). `diagnosis.rs` finds its cause, with the
//!   help of `transfer.rs`, `contact.rs`, `silence.rs` and `departure.rs`. `election.rs`, `votes.rs` and
//!   `delay.rs` describe its course.
//! - A [`Pause`] of writes under one leader: because of the leader itself (`pause.rs`), its followers
//!   (`stall.rs`), slow scripts (`execution.rs`), full memory (`memory.rs`), or too many clients
//!   (`connections.rs`).
//!
//! Both ask `trouble.rs` what was wrong with a node, and `links.rs` what was wrong between two.
//! `identity.rs` knows whether a node still has the data of the member with its number.

mod cause;
mod change;
mod condition;
mod connections;
mod contact;
mod delay;
mod departure;
mod descriptors;
mod diagnosis;
mod election;
mod execution;
mod heartbeat;
mod identity;
mod links;
mod memory;
mod pause;
mod ranking;
mod remarks;
mod silence;
mod skew;
mod span;
mod stall;
#[cfg(test)]
mod tests;
mod timeline;
mod transfer;
mod trouble;
mod votes;
mod words;

use std::cmp::Reverse;
use std::time::{SystemTime, UNIX_EPOCH};

use raft_ctl_args::{ExplainArgs, Global};
use raft_ctl_core::error::CliError;
use raft_ctl_core::exit::Exit;
use raft_ctl_core::output::{BOLD, Output, Seconds, VERSION, styled};
use serde::Serialize;

use self::cause::Cause;
use self::change::{LeaderChange, leader_changes};
use self::election::Election;
use self::pause::Pause;
use self::ranking::{Group, Severity, groups};
use self::timeline::{Timeline, millis_since_1970};
use super::events::{self, Recorded};

/// The indent of all but the first line of a paragraph.
const INDENT: usize = 2;

/// The output of `--json`.
#[derive(Serialize)]
struct Answer<'a> {
    v: u32,
    incidents: &'a [Incident],
    groups: &'a [Group],
    remarks: &'a [String],
}

/// A time in which writes stopped.
#[derive(Serialize, Debug)]
#[serde(tag = "kind", rename_all = "snake_case")]
enum Incident {
    /// The leader changed, or was lost.
    Election(Election),
    /// The leader stayed.
    Pause(Pause),
}

impl Incident {
    /// The time that its text names, and by which incidents are sorted.
    fn at(&self) -> i64 {
        match self {
            Incident::Election(election) => election.at,
            Incident::Pause(pause) => pause.span.from,
        }
    }

    fn began_at(&self) -> i64 {
        match self {
            Incident::Election(election) => election.lost_at,
            Incident::Pause(pause) => pause.span.from,
        }
    }

    /// `None` if it is ongoing.
    fn ended_at(&self) -> Option<i64> {
        match self {
            Incident::Election(election) => election.ready_at,
            Incident::Pause(pause) if pause.writes_stopped_seconds.is_none() => None,
            Incident::Pause(pause) => Some(pause.span.to),
        }
    }

    /// For how long writes stopped; 0 if that isn't known.
    fn stopped_millis(&self) -> i64 {
        let stopped = match self {
            Incident::Election(election) => election.writes_stopped_seconds,
            Incident::Pause(pause) => pause.writes_stopped_seconds,
        };
        stopped.map_or(0, |Seconds(time)| i64::try_from(time.as_millis()).unwrap_or(i64::MAX))
    }

    fn cause(&self) -> &Cause {
        match self {
            Incident::Election(election) => &election.cause,
            Incident::Pause(pause) => &pause.cause,
        }
    }

    fn sentences(&self) -> &[String] {
        match self {
            Incident::Election(election) => &election.sentences,
            Incident::Pause(pause) => &pause.sentences,
        }
    }
}

/// Which incidents to explain.
#[derive(Clone, Copy)]
enum Scope {
    /// The last change of the leader, and the pauses after it.
    Latest,
    /// The change of the leader that includes this term.
    Term(u64),
    Since(SystemTime),
}

impl Scope {
    const ALL: Scope = Scope::Since(UNIX_EPOCH);
}

struct Explanation {
    /// The oldest first.
    incidents: Vec<Incident>,
    /// Sentences that belong to no incident.
    remarks: Vec<String>,
}

pub(super) fn run(args: &ExplainArgs, global: Global, out: &mut Output) -> Result<Exit, CliError> {
    let (recorded, _sources) = events::read(global, &args.directories)?;
    let scope = match (args.term, args.since) {
        (Some(term), _) => Scope::Term(term),
        (None, Some(since)) => Scope::Since(since),
        (None, None) => Scope::Latest,
    };
    let Explanation { incidents, remarks } = explain(&Timeline::new(&recorded), scope);
    if out.is_json() {
        let groups = &groups(&incidents);
        out.json(&Answer { v: VERSION, incidents: &incidents, groups, remarks: &remarks })?;
    } else {
        let paragraphs = if args.all { in_order(&incidents) } else { ranked(&incidents) };
        for line in lines(&paragraphs, &remarks) {
            out.words(&line, INDENT)?;
        }
        if incidents.is_empty() {
            out.line(match args.term {
                Some(term) => format!("No event tells how term {term} began."),
                None => "No event tells of an election or a pause of writes.".to_owned(),
            })?;
        }
    }
    Ok(if incidents.is_empty() { Exit::Negative } else { Exit::Done })
}

/// The paragraphs about all incidents, the most important first. Each remark follows as one more.
pub(super) fn paragraphs(recorded: &Recorded) -> Vec<Vec<String>> {
    let Explanation { incidents, remarks } = explain(&Timeline::new(recorded), Scope::ALL);
    let mut paragraphs = ranked(&incidents);
    paragraphs.extend(remarks.into_iter().map(|remark| vec![remark]));
    paragraphs
}

/// An incident as the page of `raft-ctl ui` draws it on its time axis.
#[derive(Serialize)]
pub(super) struct Outage {
    from_ms: i64,
    /// `None` if it is ongoing.
    until_ms: Option<i64>,
    severity: Severity,
    /// The rank of its group, from 0.
    group: usize,
    #[serde(flatten)]
    incident: Incident,
}

/// Returns the latest incidents, the newest first, and the remarks. Minor pauses and other incidents each
/// have `limit` for themselves, so that many of the former displace none of the latter.
pub(super) fn outages(recorded: &Recorded, limit: usize) -> (Vec<Outage>, Vec<String>) {
    let Explanation { incidents, remarks } = explain(&Timeline::new(recorded), Scope::ALL);
    let is_minor_pause = |incident: &Incident| {
        matches!(incident, Incident::Pause(_)) && incident.severity() == Severity::Minor
    };
    let newest_first = incidents.into_iter().rev();
    let (minor_pauses, others): (Vec<_>, Vec<_>) = newest_first.partition(is_minor_pause);
    let mut kept: Vec<_> = minor_pauses.into_iter().take(limit).collect();
    kept.extend(others.into_iter().take(limit));
    kept.sort_by_key(|incident| Reverse(incident.at()));

    let mut group_ranks = vec![0; kept.len()];
    for (rank, group) in groups(&kept).iter().enumerate() {
        for &index in &group.incidents {
            group_ranks[index] = rank;
        }
    }
    let outages = kept.into_iter().zip(group_ranks).map(|(incident, group)| Outage {
        from_ms: incident.began_at(),
        until_ms: incident.ended_at(),
        severity: incident.severity(),
        group,
        incident,
    });
    (outages.collect(), remarks)
}

fn explain(timeline: &Timeline<'_>, scope: Scope) -> Explanation {
    let changes = leader_changes(timeline);
    match scope {
        Scope::Term(term) => explain_term(timeline, &changes, term),
        Scope::Latest => {
            let elections = Vec::from_iter(changes.last().map(LeaderChange::election));
            let start = elections.first().map_or(i64::MIN, |election| election.lost_at);
            explain_from(timeline, elections, start)
        }
        Scope::Since(since) => {
            let start = millis_since_1970(since);
            let is_earlier =
                |change: &LeaderChange<'_>| change.new.is_some_and(|new| new.began_at < start);
            let later_changes = &changes[changes.partition_point(is_earlier)..];
            let elections = later_changes.iter().map(LeaderChange::election).collect();
            explain_from(timeline, elections, start)
        }
    }
}

fn explain_term(timeline: &Timeline<'_>, changes: &[LeaderChange<'_>], term: u64) -> Explanation {
    // A change without a new leader covers all later terms, even those that no node has reached.
    let has_begun = timeline.all_events().any(|event| event.term() >= term);
    let change = changes.iter().find(|change| has_begun && change.covers(term));
    let incident = change.map(|change| Incident::Election(change.election()));
    Explanation { incidents: Vec::from_iter(incident), remarks: remarks::about_sources(timeline) }
}

/// Adds the pauses from `start` on to the elections of that time.
fn explain_from(timeline: &Timeline<'_>, elections: Vec<Election>, start: i64) -> Explanation {
    let mut leader_pauses = pause::leader_pauses(timeline, &elections);
    let slow_executions = execution::slow_executions(timeline, start);
    let known = stall::KnownIncidents {
        elections: &elections,
        leader_pauses: &leader_pauses,
        slow_executions: &slow_executions,
    };
    let stalls = stall::stalls(timeline, &known, start);
    // The earlier ones were needed until now, since they may explain a stall that ends after `start`.
    leader_pauses.retain(|pause| pause.span.from >= start);
    let memory_shortages = memory::shortages(timeline, start);
    let connection_shortages = connections::shortages(timeline, start);

    let mut incidents: Vec<Incident> = elections.into_iter().map(Incident::Election).collect();
    for pauses in [leader_pauses, slow_executions, stalls, memory_shortages, connection_shortages] {
        incidents.extend(pauses.into_iter().map(Incident::Pause));
    }
    incidents.sort_by_key(Incident::at);

    let mut remarks = remarks::warnings(timeline, start);
    let is_said = |sentence: &String| {
        incidents.iter().any(|incident| incident.sentences().contains(sentence))
    };
    remarks.retain(|warning| !is_said(warning));
    remarks.extend(remarks::about_sources(timeline));
    Explanation { incidents, remarks }
}

/// A paragraph for each incident, the oldest first.
fn in_order(incidents: &[Incident]) -> Vec<Vec<String>> {
    incidents.iter().map(|incident| incident.sentences().to_vec()).collect()
}

/// The paragraphs of each group of similar incidents, the most important first.
fn ranked(incidents: &[Incident]) -> Vec<Vec<String>> {
    groups(incidents).iter().flat_map(|group| group.paragraphs(incidents)).collect()
}

/// The lines of the text. The first sentence of a paragraph names the cause, and is bold.
pub(super) fn lines(paragraphs: &[Vec<String>], remarks: &[String]) -> Vec<String> {
    let mut lines = Vec::new();
    for paragraph in paragraphs {
        let Some((headline, details)) = paragraph.split_first() else { continue };
        lines.push(styled(BOLD, headline));
        lines.extend(details.iter().map(|sentence| format!("{:INDENT$}{sentence}", "")));
    }
    lines.extend(remarks.iter().cloned());
    lines
}
