//! Write pauses: periods in which writes were unavailable without a leader change. This module
//! defines their common type, and finds the pauses caused by a fault of the leader itself.

use raft_ctl_core::output::Seconds;
use raft_model::events::LogEvent;
use serde::Serialize;

use super::cause::Cause;
use super::election::Election;
use super::formatting::{format_millis, format_timestamp};
use super::node_fault::{NodeFault, disk_full_span};
use super::overload::OverloadSummary;
use super::time_span::TimeSpan;
use super::timeline::{TimedEvent, Timeline};

/// If a leader is lost within this time after a fault, the loss is attributed to the fault.
const MAX_FAULT_TO_LOSS_MILLIS: i64 = 1000;

/// A period in which writes were rejected or delayed, although there was a leader.
#[derive(Serialize, Debug)]
pub(super) struct WritePause {
    /// The start of the pause, as a timestamp.
    pub(super) time: String,
    pub(super) term: Option<u64>,
    /// `None` if the leader's events are missing.
    pub(super) leader: Option<u16>,
    pub(super) cause: Cause,
    /// How long writes were delayed or rejected. `None` if the pause is ongoing.
    pub(super) writes_stopped_seconds: Option<Seconds>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) overload: Option<OverloadSummary>,
    /// The human-readable description. The first sentence states the cause.
    pub(super) sentences: Vec<String>,
    #[serde(skip)]
    pub(super) span: TimeSpan,
}

/// Finds the pauses that the leaders' own events report. A fault that caused one of the `elections`
/// is omitted, since that election describes it.
pub(super) fn find_leader_pauses(
    timeline: &Timeline<'_>,
    elections: &[Election],
) -> Vec<WritePause> {
    let mut pauses = Vec::new();
    for node in timeline.nodes() {
        let events = timeline.node_events(node);
        for (index, event) in events.iter().enumerate() {
            if event.role() != "leader" {
                continue;
            }
            let Some((mut span, fault)) = write_blocking_fault(&events[index..]) else { continue };
            let mut may_cause_loss_until = span.end;
            if let NodeFault::FullDisk(_) = fault {
                // A leader with a full disk resigns immediately or not at all. A later loss has
                // another cause.
                may_cause_loss_until = span.start;
                // The pause then ends with that loss, since the next leader has free space.
                let loss_times = elections.iter().map(|election| election.lost_at);
                if let Some(next_loss_at) = loss_times.filter(|lost_at| *lost_at > span.start).min()
                {
                    span.end = span.end.min(next_loss_at);
                }
            }
            let latest_loss_at = may_cause_loss_until.saturating_add(MAX_FAULT_TO_LOSS_MILLIS);
            let caused_election = elections.iter().any(|election| {
                let ended_before_fault =
                    election.ready_at.is_some_and(|ready_at| ready_at < span.start);
                !ended_before_fault && election.lost_at <= latest_loss_at
            });
            if !caused_election {
                pauses.push(build_leader_pause(event, &fault, span));
            }
        }
    }
    pauses
}

/// If the first of `events` reports a fault that blocks writes on a leader, returns the fault and
/// its period.
fn write_blocking_fault<'a>(events: &[TimedEvent<'a>]) -> Option<(TimeSpan, NodeFault<'a>)> {
    let (report, later_events) = events.split_first()?;
    match report.kind()? {
        LogEvent::WasAway => {
            let stall = report.event_loop_stall()?;
            Some((stall.span, NodeFault::Stalled(stall)))
        }
        LogEvent::DiskFull => {
            let span = disk_full_span(events)?;
            Some((span, NodeFault::FullDisk(span)))
        }
        // The leader reports a slow sync that is still running. Writes did wait for this sync: if a
        // majority had stored them without the leader, the leader would have resigned. The next
        // `slow_sync` event has the sync's final duration.
        LogEvent::DiskWaits => {
            let sync =
                later_events.iter().find(|event| event.is(LogEvent::SlowSync))?.slow_sync()?;
            let is_same_sync = (sync.span.start..=sync.span.end).contains(&report.at);
            is_same_sync.then_some((sync.span, NodeFault::SlowDisk(sync)))
        }
        _ => None,
    }
}

fn build_leader_pause(
    report: &TimedEvent<'_>,
    fault: &NodeFault<'_>,
    span: TimeSpan,
) -> WritePause {
    let leader = report.node_id();
    let cause = fault.to_leader_cause(leader, span.start);
    let time = format_timestamp(span.start);
    let effect = match span.final_duration_millis() {
        Some(millis) => format!("Writes stopped for {} from {time} on", format_millis(millis)),
        None => format!("Writes have been rejected since {time}"),
    };
    let sentences = vec![
        format!("{effect}: {}.", cause.message),
        format!("Node {leader} stayed the leader; no other node could do better."),
    ];
    WritePause {
        time,
        term: report.raw.term,
        leader: Some(leader),
        cause,
        writes_stopped_seconds: span.final_duration_millis().map(Seconds::from_millis),
        overload: None,
        sentences,
        // An ongoing span would seem to explain all later stalls.
        span: if span.is_ongoing() { TimeSpan::instant(span.start) } else { span },
    }
}
