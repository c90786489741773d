//! `explain`: diagnose why there was an election, and how long writes were unavailable.
//!
//! [`Timeline`] puts the recorded events of all nodes on a common clock. Throughout this module,
//! times are Unix times in milliseconds on that clock, and durations are milliseconds. The timeline
//! is searched for two kinds of [`Incident`]:
//!
//! - An [`Election`] for each leader change (`leader_change.rs`). `diagnosis.rs` finds its cause,
//!   using `transfer.rs`, `lost_contact.rs`, `silence.rs` and `departure.rs`. `election.rs`,
//!   `votes.rs` and `election_delay.rs` describe how it went.
//! - A [`WritePause`] without a leader change, caused by the leader itself (`write_pause.rs`), its
//!   followers (`commit_stall.rs`), slow scripts (`slow_execution.rs`), too many writes
//!   (`overload.rs`), the memory limit (`memory_limit.rs`) or the connection limit
//!   (`connection_limit.rs`).
//!
//! Both use `node_fault.rs` for the faults of a single node, and `links.rs` and `packet_loss.rs`
//! for faults between two nodes. `identity.rs` determines whether a node still has the data of the
//! member whose id it uses.

mod cause;
mod clock_skew;
mod commit_stall;
mod condition;
mod connection_limit;
mod departure;
mod diagnosis;
mod election;
mod election_delay;
mod fd_limit;
mod formatting;
mod heartbeat;
mod identity;
mod leader_change;
mod links;
mod lost_contact;
mod memory_limit;
mod node_fault;
mod overload;
mod packet_loss;
mod ranking;
mod remarks;
mod silence;
mod slow_execution;
#[cfg(test)]
mod tests;
mod time_span;
mod timeline;
mod transfer;
mod votes;
mod write_pause;

use std::cmp::Reverse;
use std::time::{SystemTime, UNIX_EPOCH};

use raft_ctl_args::{ExplainArgs, GlobalArgs};
use raft_ctl_core::error::CliError;
use raft_ctl_core::exit::Exit;
use raft_ctl_core::output::{BOLD, JSON_VERSION, Output, Seconds, styled};
use serde::Serialize;

use self::cause::Cause;
use self::election::Election;
use self::leader_change::{LeaderChange, find_leader_changes};
use self::ranking::{IncidentGroup, Severity, group_incidents};
use self::timeline::{Timeline, unix_millis};
use self::write_pause::WritePause;
use super::events::{self, ClusterEvents};

/// The indent of all but the first line of a paragraph.
const INDENT: usize = 2;

/// The output of `--json`.
#[derive(Serialize)]
struct ExplainJson<'a> {
    v: u32,
    incidents: &'a [Incident],
    groups: &'a [IncidentGroup],
    remarks: &'a [String],
}

/// A period in which writes were unavailable.
#[derive(Serialize, Debug)]
#[serde(tag = "kind", rename_all = "snake_case")]
enum Incident {
    /// The leader changed, or was lost.
    Election(Election),
    /// The leader didn't change.
    Pause(WritePause),
}

impl Incident {
    /// The time that appears in the incident's description, and by which incidents are sorted.
    fn reported_time(&self) -> i64 {
        match self {
            Incident::Election(election) => election.at,
            Incident::Pause(pause) => pause.span.start,
        }
    }

    fn started_at(&self) -> i64 {
        match self {
            Incident::Election(election) => election.lost_at,
            Incident::Pause(pause) => pause.span.start,
        }
    }

    /// `None` if it is ongoing.
    fn ended_at(&self) -> Option<i64> {
        match self {
            Incident::Election(election) => election.ready_at,
            Incident::Pause(pause) if pause.writes_stopped_seconds.is_none() => None,
            Incident::Pause(pause) => Some(pause.span.end),
        }
    }

    /// How long writes were unavailable, or 0 if that is unknown.
    fn downtime_millis(&self) -> i64 {
        let downtime = match self {
            Incident::Election(election) => election.writes_stopped_seconds,
            Incident::Pause(pause) => pause.writes_stopped_seconds,
        };
        downtime.map_or(0, |Seconds(time)| i64::try_from(time.as_millis()).unwrap_or(i64::MAX))
    }

    fn unknown_since(&self) -> Option<i64> {
        let Incident::Election(election) = self else { return None };
        election.unknown_since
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
enum IncidentScope {
    /// The last leader change, and the write pauses after it.
    Latest,
    /// The leader change that covers this term.
    Term(u64),
    Since(SystemTime),
}

impl IncidentScope {
    const ALL: IncidentScope = IncidentScope::Since(UNIX_EPOCH);
}

struct Explanation {
    /// Oldest first.
    incidents: Vec<Incident>,
    /// Sentences that belong to no incident.
    remarks: Vec<String>,
}

pub(super) fn run(
    args: &ExplainArgs,
    global: GlobalArgs,
    out: &mut Output,
) -> Result<Exit, CliError> {
    let (cluster_events, _sources) = events::collect(global, &args.directories)?;
    let scope = match (args.term, args.since) {
        (Some(term), _) => IncidentScope::Term(term),
        (None, Some(since)) => IncidentScope::Since(since),
        (None, None) => IncidentScope::Latest,
    };
    let Explanation { incidents, remarks } = explain(&Timeline::new(&cluster_events), scope);
    if out.is_json() {
        let groups = &group_incidents(&incidents);
        out.print_json(&ExplainJson {
            v: JSON_VERSION,
            incidents: &incidents,
            groups,
            remarks: &remarks,
        })?;
    } else {
        let paragraphs = if args.all {
            chronological_paragraphs(&incidents)
        } else {
            ranked_paragraphs(&incidents)
        };
        for line in render_lines(&paragraphs, &remarks) {
            out.print_wrapped(&line, INDENT)?;
        }
        if incidents.is_empty() {
            out.print_line(match args.term {
                Some(term) => format!("No event shows how term {term} began."),
                None => "No event shows an election or a write pause.".to_owned(),
            })?;
        }
    }
    Ok(if incidents.is_empty() { Exit::NegativeResult } else { Exit::Success })
}

/// The paragraphs for all incidents, most important first, followed by one paragraph per remark.
pub(super) fn summary_paragraphs(cluster_events: &ClusterEvents) -> Vec<Vec<String>> {
    let Explanation { incidents, remarks } =
        explain(&Timeline::new(cluster_events), IncidentScope::ALL);
    let mut paragraphs = ranked_paragraphs(&incidents);
    paragraphs.extend(remarks.into_iter().map(|remark| vec![remark]));
    paragraphs
}

/// An incident in the form that `raft-ctl ui` draws on its time axis.
#[derive(Serialize)]
pub(super) struct Outage {
    from_ms: i64,
    /// Set if it began at an unknown time between this one and `from_ms`.
    unknown_since_ms: Option<i64>,
    /// `None` if it is ongoing.
    until_ms: Option<i64>,
    severity: Severity,
    /// The zero-based rank of the incident's group.
    group: usize,
    #[serde(flatten)]
    incident: Incident,
}

/// Returns the latest incidents, newest first, and the remarks. `limit` applies separately to minor
/// pauses and to all other incidents, so that minor pauses can't displace more important incidents.
pub(super) fn recent_outages(
    cluster_events: &ClusterEvents,
    limit: usize,
) -> (Vec<Outage>, Vec<String>) {
    let Explanation { incidents, remarks } =
        explain(&Timeline::new(cluster_events), IncidentScope::ALL);
    let is_minor_pause = |incident: &Incident| {
        matches!(incident, Incident::Pause(_)) && incident.severity() == Severity::Minor
    };
    let newest_first = incidents.into_iter().rev();
    let (minor_pauses, other_incidents): (Vec<_>, Vec<_>) = newest_first.partition(is_minor_pause);
    let mut selected: Vec<_> = minor_pauses.into_iter().take(limit).collect();
    selected.extend(other_incidents.into_iter().take(limit));
    selected.sort_by_key(|incident| Reverse(incident.reported_time()));

    let mut group_ranks = vec![0; selected.len()];
    for (rank, group) in group_incidents(&selected).iter().enumerate() {
        for &index in &group.incidents {
            group_ranks[index] = rank;
        }
    }
    let outages = selected.into_iter().zip(group_ranks).map(|(incident, group)| Outage {
        from_ms: incident.started_at(),
        unknown_since_ms: incident.unknown_since(),
        until_ms: incident.ended_at(),
        severity: incident.severity(),
        group,
        incident,
    });
    (outages.collect(), remarks)
}

fn explain(timeline: &Timeline<'_>, scope: IncidentScope) -> Explanation {
    let changes = find_leader_changes(timeline);
    match scope {
        IncidentScope::Term(term) => explain_term(timeline, &changes, term),
        IncidentScope::Latest => {
            let elections = Vec::from_iter(changes.last().copied().map(LeaderChange::to_election));
            let since_millis = elections.first().map_or(i64::MIN, |election| election.lost_at);
            explain_since(timeline, elections, since_millis)
        }
        IncidentScope::Since(since) => {
            let since_millis = unix_millis(since);
            let is_earlier = |change: &LeaderChange<'_>| {
                change.new.is_some_and(|new| new.elected_at < since_millis)
            };
            let later_changes = &changes[changes.partition_point(is_earlier)..];
            let elections = later_changes.iter().copied().map(LeaderChange::to_election).collect();
            explain_since(timeline, elections, since_millis)
        }
    }
}

fn explain_term(timeline: &Timeline<'_>, changes: &[LeaderChange<'_>], term: u64) -> Explanation {
    // A change without a new leader covers all later terms, even those that no node has reached.
    let has_started = timeline.all_events().any(|event| event.term() >= term);
    let change = changes.iter().find(|change| has_started && change.covers_term(term));
    let incident = change.map(|change| Incident::Election(change.to_election()));
    Explanation { incidents: Vec::from_iter(incident), remarks: remarks::collect_caveats(timeline) }
}

/// Combines `elections` with the write pauses from `since` onwards.
fn explain_since(timeline: &Timeline<'_>, elections: Vec<Election>, since: i64) -> Explanation {
    let mut leader_pauses = write_pause::find_leader_pauses(timeline, &elections);
    let overloads = overload::find_overloads(timeline);
    let mut slow_executions = slow_execution::find_pauses(timeline, |delay| {
        !overloads.iter().any(|overload| overload.explains(delay))
    });
    slow_executions.retain(|pause| pause.span.end > since);
    let known_incidents = commit_stall::KnownIncidents {
        elections: &elections,
        leader_pauses: &leader_pauses,
        slow_executions: &slow_executions,
        overloads: &overloads,
    };
    let stalls = commit_stall::find_pauses(timeline, &known_incidents, since);
    // Earlier pauses were needed up to here, because they may explain a stall that ends after
    // `since`.
    leader_pauses.retain(|pause| pause.span.start >= since);
    let memory_pauses = memory_limit::find_pauses(timeline, since);
    let connection_pauses = connection_limit::find_pauses(timeline, since);
    let overload_pauses: Vec<WritePause> = overloads
        .iter()
        .filter(|overload| overload.is_relevant(since, &elections))
        .map(|overload| overload.to_pause(timeline))
        .collect();

    let mut incidents: Vec<Incident> = elections.into_iter().map(Incident::Election).collect();
    for pauses in
        [leader_pauses, slow_executions, stalls, overload_pauses, memory_pauses, connection_pauses]
    {
        incidents.extend(pauses.into_iter().map(Incident::Pause));
    }
    incidents.sort_by_key(Incident::reported_time);

    let mut remarks = remarks::collect_warnings(timeline, since);
    let is_already_reported = |sentence: &String| {
        incidents.iter().any(|incident| incident.sentences().contains(sentence))
    };
    remarks.retain(|warning| !is_already_reported(warning));
    remarks.extend(remarks::collect_caveats(timeline));
    Explanation { incidents, remarks }
}

/// A paragraph for each incident, the oldest first.
fn chronological_paragraphs(incidents: &[Incident]) -> Vec<Vec<String>> {
    incidents.iter().map(|incident| incident.sentences().to_vec()).collect()
}

/// The paragraphs of each group of similar incidents, the most important first.
fn ranked_paragraphs(incidents: &[Incident]) -> Vec<Vec<String>> {
    group_incidents(incidents).iter().flat_map(|group| group.paragraphs(incidents)).collect()
}

/// Renders the text output. The first sentence of each paragraph states the cause, and is bold.
pub(super) fn render_lines(paragraphs: &[Vec<String>], remarks: &[String]) -> Vec<String> {
    let mut lines = Vec::new();
    for paragraph in paragraphs {
        let Some((headline, details)) = paragraph.split_first() else { continue };
        lines.push(styled(BOLD, headline));
        lines.extend(details.iter().map(|sentence| format!("{:INDENT$}{sentence}", "")));
    }
    lines.extend(remarks.iter().cloned());
    lines
}
