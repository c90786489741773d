//! Finds the periods in which a leader got more writes than the cluster could take.

use std::collections::BTreeSet;

use raft_ctl_core::output::{Seconds, pluralize};
use raft_model::events::{LogEvent, OverloadedResource};
use serde::Serialize;

use super::cause::{Cause, CauseCode};
use super::election::Election;
use super::formatting::{format_leader, format_millis, format_time_of_day, format_timestamp};
use super::slow_execution;
use super::time_span::{ONGOING, TimeSpan};
use super::timeline::{TimedEvent, Timeline};
use super::write_pause::WritePause;
use crate::commands::events::field;

/// What the JSON output says about an overload. The numbers are lower bounds unless the leader has
/// recorded its end.
#[derive(Serialize, Debug)]
pub(super) struct OverloadSummary {
    resource: String,
    seconds: Seconds,
    rejected_writes: u64,
}

/// One overload of one leader.
pub(super) struct Overload<'a> {
    /// The leader's `overloaded` and `overload_ended` events. Never empty.
    reports: Vec<TimedEvent<'a>>,
    /// The period for which the overload is known to have lasted.
    known_span: TimeSpan,
    ending: OverloadEnding,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum OverloadEnding {
    Ongoing,
    /// Writes became fast again.
    Recovered,
    LeaderChanged,
    /// The leader crashed, for example.
    Unrecorded,
}

/// Returns the overloads of all leaders.
pub(super) fn find_overloads<'a>(timeline: &Timeline<'a>) -> Vec<Overload<'a>> {
    let is_report = |event: &TimedEvent<'_>| {
        event.is(LogEvent::Overloaded) || event.is(LogEvent::OverloadEnded)
    };
    let mut overloads = Vec::new();
    for node in timeline.nodes() {
        let reports: Vec<_> =
            timeline.node_events(node).iter().copied().filter(is_report).collect();
        let series = reports.chunk_by(is_same_overload);
        overloads.extend(series.filter_map(|reports| Overload::from_reports(timeline, reports)));
    }
    overloads
}

fn is_same_overload(earlier: &TimedEvent<'_>, later: &TimedEvent<'_>) -> bool {
    // A deposed leader records the end in its successor's term.
    earlier.is(LogEvent::Overloaded)
        && (later.is(LogEvent::OverloadEnded) || later.term() == earlier.term())
}

impl<'a> Overload<'a> {
    fn from_reports(timeline: &Timeline<'a>, reports: &[TimedEvent<'a>]) -> Option<Overload<'a>> {
        let (first, last) = (reports.first()?, reports.last()?);
        // Each report has the whole duration so far, so evicted events don't hide the start.
        let start = first.reported_span(field!(Overloaded | OverloadEnded, seconds))?.start;
        let (ending, end) = if last.is(LogEvent::OverloadEnded) {
            let is_leader = last.role() == "leader";
            let ending =
                if is_leader { OverloadEnding::Recovered } else { OverloadEnding::LeaderChanged };
            (ending, start + last.millis_detail(field!(OverloadEnded, seconds))?)
        } else {
            let node = last.node_id();
            let events = timeline.node_events(node);
            let is_from_tenure =
                |event: &TimedEvent<'_>| event.role() == "leader" && event.term() == last.term();
            let (latest, later_events) =
                events[events.iter().rposition(is_from_tenure)?..].split_first()?;
            // Events of other threads have no role.
            let has_left_office = later_events
                .iter()
                .any(|event| event.is(LogEvent::NodeStarted) || !event.role().is_empty());
            let is_ongoing = timeline.is_running(node) && !has_left_office;
            (
                if is_ongoing { OverloadEnding::Ongoing } else { OverloadEnding::Unrecorded },
                latest.at,
            )
        };
        Some(Overload { reports: reports.to_vec(), known_span: TimeSpan { start, end }, ending })
    }

    fn last_report(&self) -> &TimedEvent<'a> {
        self.reports.last().expect("an overload has a report")
    }

    /// `None` if only a deposed leader's last report remains.
    fn term(&self) -> Option<u64> {
        self.reports.iter().find(|report| report.role() == "leader").map(TimedEvent::term)
    }

    fn span(&self) -> TimeSpan {
        let end =
            if self.ending == OverloadEnding::Ongoing { ONGOING } else { self.known_span.end };
        TimeSpan { end, ..self.known_span }
    }

    /// Whether a slow commit or execution during `delay` is a part of this overload.
    pub(super) fn explains(&self, delay: TimeSpan) -> bool {
        delay.may_be_due_to(self.span())
    }

    /// Whether the overload lasted beyond `since`, or until one of the `elections`.
    pub(super) fn is_relevant(&self, since: i64, elections: &[Election]) -> bool {
        let is_next_election = |election: &Election| {
            election.previous_term.is_some_and(|term| Some(term) == self.term())
        };
        self.span().end > since
            || (self.ending != OverloadEnding::Recovered && elections.iter().any(is_next_election))
    }

    pub(super) fn to_pause(&self, timeline: &Timeline<'_>) -> WritePause {
        let last = self.last_report();
        let (leader, span) = (last.node_id(), self.span());
        let time = format_timestamp(span.start);
        let known_millis = self.known_span.duration_millis();
        let duration = format_millis(known_millis);
        let period = match self.ending {
            OverloadEnding::Ongoing => {
                format!("has been overloaded since {time}, for at least {duration}")
            }
            OverloadEnding::Unrecorded => {
                format!("was overloaded for at least {duration} from {time} on")
            }
            OverloadEnding::Recovered | OverloadEnding::LeaderChanged => {
                format!("was overloaded for {duration} from {time} on")
            }
        };
        let resource = last.str_detail(field!(Overloaded | OverloadEnded, resource));
        let mut message = diagnose(resource);
        let executions = slow_execution::find_pauses(timeline, |delay| self.explains(delay));
        let mut slow_work: BTreeSet<String> =
            executions.into_iter().map(|pause| pause.cause.message).collect();
        // If the state machine is the bottleneck, its slow work is the cause.
        if resource == OverloadedResource::StateMachine.as_str()
            && let Some(work) = slow_work.pop_first()
        {
            message += &format!("; {work}");
        }
        let mut sentences = vec![format!("The cluster {period}: {message}.")];
        let other_resources: BTreeSet<&str> = self
            .reports
            .iter()
            .map(|report| report.str_detail(field!(Overloaded | OverloadEnded, resource)))
            .filter(|other| *other != resource)
            .collect();
        for other in other_resources {
            sentences.push(format!("Earlier, the leader reported that {}.", diagnose(other)));
        }
        let rejected_writes =
            last.u64_detail(field!(Overloaded | OverloadEnded, rejected)).unwrap_or_default();
        sentences.push(self.describe_rejections(rejected_writes));
        sentences.extend(slow_work.iter().map(|work| format!("Meanwhile {work}.")));
        sentences.extend(self.describe_ending());
        WritePause {
            time,
            term: self.term(),
            leader: Some(leader),
            cause: Cause::for_cluster(CauseCode::WriteOverload, message),
            // Writes went on, so this only says whether the overload has ended.
            writes_stopped_seconds: span.final_duration_millis().map(|_| Seconds::from_millis(0)),
            overload: Some(OverloadSummary {
                resource: resource.to_owned(),
                seconds: Seconds::from_millis(known_millis),
                rejected_writes,
            }),
            sentences,
            span,
        }
    }

    fn describe_rejections(&self, count: u64) -> String {
        let last = self.last_report();
        let leader = format_leader(last.node_id());
        let writes = match count {
            0 => "none".to_owned(),
            _ => format!("{} without effect", pluralize(count, "write", "writes")),
        };
        if last.is(LogEvent::OverloadEnded) {
            format!("Writes were slow, and {leader} rejected {writes}.")
        } else {
            let time = format_time_of_day(last.at);
            format!("Writes were slow, and by {time} {leader} had rejected {writes}.")
        }
    }

    fn describe_ending(&self) -> Option<String> {
        let node = self.last_report().node_id();
        match self.ending {
            OverloadEnding::Ongoing | OverloadEnding::Recovered => None,
            OverloadEnding::LeaderChanged => {
                Some(format!("Node {node} was still overloaded when it stopped being the leader."))
            }
            OverloadEnding::Unrecorded => Some(format!(
                "Node {node} was still overloaded at {}; no event says when that ended.",
                format_time_of_day(self.known_span.end)
            )),
        }
    }
}

/// What was too slow, with advice. A later release may name a resource that this one doesn't know.
fn diagnose(resource: &str) -> String {
    match OverloadedResource::parse(resource) {
        Some(known) => known.diagnosis().to_owned(),
        None => format!("the resource `{}` is too slow", resource.escape_debug()),
    }
}
