//! `explain`: why there was an election, and for how long writes stopped.

mod account;
mod cause;
mod change;
mod contact;
mod delay;
mod evidence;
mod execution;
mod heartbeat;
mod links;
mod memory;
mod pause;
mod ranking;
mod silence;
mod stall;
#[cfg(test)]
mod tests;
mod timeline;
mod trouble;
mod words;

use std::cmp::Reverse;
use std::time::{SystemTime, UNIX_EPOCH};

use serde::Serialize;

use self::account::{Account, remarks, warnings};
use self::cause::Cause;
use self::change::{Change, changes};
use self::execution::executions;
use self::memory::refusals;
use self::pause::{Pause, pauses};
use self::ranking::{Group, Severity, groups};
use self::stall::stalls;
use self::timeline::Timeline;
use super::events::{self, Recorded};
use crate::cli::{ExplainArgs, Global};
use crate::error::CliError;
use crate::exit::Exit;
use crate::output::{BOLD, Output, Seconds, VERSION, styled};

/// The answer as JSON.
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
    Election(Account),
    /// The leader stayed.
    Pause(Pause),
}

impl Incident {
    fn at(&self) -> i64 {
        match self {
            Incident::Election(account) => account.at,
            Incident::Pause(pause) => pause.span.from,
        }
    }

    /// When it began, and when it ended unless it lasts.
    fn span(&self) -> (i64, Option<i64>) {
        match self {
            Incident::Election(account) => (account.lost_at, account.ready_at),
            Incident::Pause(pause) => {
                (pause.span.from, pause.writes_stopped_seconds.map(|_| pause.span.to))
            }
        }
    }

    /// For how long writes stopped; 0 if that isn't known.
    fn stopped_millis(&self) -> i64 {
        let stopped = match self {
            Incident::Election(account) => account.writes_stopped_seconds,
            Incident::Pause(pause) => pause.writes_stopped_seconds,
        };
        stopped.map_or(0, |Seconds(time)| i64::try_from(time.as_millis()).unwrap_or(i64::MAX))
    }

    fn cause(&self) -> &Cause {
        match self {
            Incident::Election(account) => &account.cause,
            Incident::Pause(pause) => &pause.cause,
        }
    }

    fn sentences(&self) -> &[String] {
        match self {
            Incident::Election(account) => &account.sentences,
            Incident::Pause(pause) => &pause.sentences,
        }
    }
}

pub(super) fn run(args: &ExplainArgs, global: Global, out: &mut Output) -> Result<Exit, CliError> {
    let (recorded, _) = events::read(global, &args.directories)?;
    let since = args.since.and_then(|since| SystemTime::now().checked_sub(since));
    let (incidents, remarks) = explain(&Timeline::new(&recorded), args.term, since);
    if out.is_json() {
        let groups = &groups(&incidents);
        out.json(&Answer { v: VERSION, incidents: &incidents, groups, remarks: &remarks })?;
    } else {
        let paragraphs = if args.all { in_order(&incidents) } else { ranked(&incidents) };
        for line in lines(&paragraphs, &remarks) {
            out.words(&line, 2)?;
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

/// An incident and its place on a time axis, in milliseconds since 1970.
#[derive(Serialize)]
pub(super) struct Outage {
    from_ms: i64,
    /// `None` if it lasts.
    until_ms: Option<i64>,
    severity: Severity,
    /// The rank of its group, from 0.
    group: usize,
    #[serde(flatten)]
    incident: Incident,
}

/// The last incidents that the events tell of, the newest first: at `most` so many minor pauses, and as many
/// others. Then the remarks.
pub(super) fn outages(recorded: &Recorded, most: usize) -> (Vec<Outage>, Vec<String>) {
    let (incidents, remarks) = explain(&Timeline::new(recorded), None, Some(UNIX_EPOCH));
    let (small, others): (Vec<_>, Vec<_>) = incidents.into_iter().rev().partition(|incident| {
        matches!(incident, Incident::Pause(_)) && incident.severity() == Severity::Minor
    });
    let mut kept: Vec<_> =
        small.into_iter().take(most).chain(others.into_iter().take(most)).collect();
    kept.sort_by_key(|incident| Reverse(incident.at()));
    let mut ranks = vec![0; kept.len()];
    for (rank, group) in groups(&kept).iter().enumerate() {
        group.incidents.iter().for_each(|place| ranks[*place] = rank);
    }
    let outage = |(incident, group): (Incident, usize)| {
        let (from_ms, until_ms) = incident.span();
        Outage { from_ms, until_ms, severity: incident.severity(), group, incident }
    };
    (kept.into_iter().zip(ranks).map(outage).collect(), remarks)
}

/// The incidents since this time, in their order. Without a time, the last change of the leader and
/// what came after it, or the change that led to this term. Then the remarks.
fn explain(
    timeline: &Timeline<'_>,
    term: Option<u64>,
    since: Option<SystemTime>,
) -> (Vec<Incident>, Vec<String>) {
    let changes = changes(timeline);
    if let Some(term) = term {
        let has_begun = timeline.all().any(|moment| moment.term() >= term);
        let change = changes.iter().find(|change| has_begun && change.covers(term));
        let incident = change.map(|change| Incident::Election(change.account()));
        return (incident.into_iter().collect(), remarks(timeline));
    }
    let since = since.map(|since| since.duration_since(UNIX_EPOCH).unwrap_or_default());
    let since = since.map(|since| i64::try_from(since.as_millis()).unwrap_or(i64::MAX));
    let chosen = match since {
        Some(since) => {
            changes.partition_point(|change| change.new.is_some_and(|new| new.began < since))
        }
        None => changes.len().saturating_sub(1),
    };
    let accounts: Vec<Account> = changes[chosen..].iter().map(Change::account).collect();
    let begin = since.or(accounts.first().map(|first| first.lost_at)).unwrap_or(i64::MIN);
    let mut pauses = pauses(timeline, &accounts);
    let executions = executions(timeline, begin);
    let stalls = stalls(timeline, &accounts, &pauses, &executions, begin);
    pauses.retain(|pause| pause.span.from >= begin);
    pauses.extend(executions);
    pauses.extend(stalls);
    pauses.extend(refusals(timeline, begin));
    let mut incidents: Vec<Incident> = accounts.into_iter().map(Incident::Election).collect();
    incidents.extend(pauses.into_iter().map(Incident::Pause));
    incidents.sort_by_key(Incident::at);
    let mut warnings = warnings(timeline, begin);
    warnings.retain(|warning| incidents.iter().all(|it| !it.sentences().contains(warning)));
    (incidents, [warnings, remarks(timeline)].concat())
}

/// The sentences of each incident, the oldest first.
fn in_order(incidents: &[Incident]) -> Vec<Vec<String>> {
    incidents.iter().map(|incident| incident.sentences().to_vec()).collect()
}

/// The sentences of each group, the most important first.
fn ranked(incidents: &[Incident]) -> Vec<Vec<String>> {
    groups(incidents).iter().flat_map(|group| group.paragraphs(incidents)).collect()
}

/// The lines of the text. The first sentence of a paragraph is its answer.
fn lines(paragraphs: &[Vec<String>], remarks: &[String]) -> Vec<String> {
    let mut lines = Vec::new();
    for paragraph in paragraphs {
        let mut sentences = paragraph.iter();
        lines.extend(sentences.next().map(|first| styled(BOLD, first)));
        lines.extend(sentences.map(|sentence| format!("  {sentence}")));
    }
    lines.extend(remarks.iter().cloned());
    lines
}
