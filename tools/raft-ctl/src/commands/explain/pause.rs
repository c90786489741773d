//! Times in which writes stopped although the leader stayed. This file has their common type, and finds
//! those that the leader's own trouble has caused.

use raft_ctl_core::output::Seconds;
use serde::Serialize;

use super::cause::Cause;
use super::election::Election;
use super::span::Span;
use super::timeline::{TimedEvent, Timeline};
use super::trouble::{Trouble, full_disk};
use super::words::{duration, timestamp};

/// The loss of a leader within this time after its trouble is taken for the consequence of that.
const MAX_DELAY_OF_LOSS_MILLIS: i64 = 1000;

/// A time in which writes were refused or waited, although there was a leader.
#[derive(Serialize, Debug)]
pub(super) struct Pause {
    /// When it began, as a timestamp.
    pub(super) time: String,
    pub(super) term: Option<u64>,
    /// `None` if the leader's events are missing.
    pub(super) leader: Option<u16>,
    pub(super) cause: Cause,
    /// How long writes waited or were refused. `None` if that is ongoing.
    pub(super) writes_stopped_seconds: Option<Seconds>,
    /// The same for people. The first sentence names the cause.
    pub(super) sentences: Vec<String>,
    #[serde(skip)]
    pub(super) span: Span,
}

/// The pauses that the leaders' own events report. Trouble that has led to one of the `elections` is left
/// out, since it is described there.
pub(super) fn leader_pauses(timeline: &Timeline<'_>, elections: &[Election]) -> Vec<Pause> {
    let mut pauses = Vec::new();
    for node in timeline.nodes() {
        let events = timeline.events_of(node);
        for (index, event) in events.iter().enumerate() {
            if event.role() != "leader" {
                continue;
            }
            let Some((mut span, trouble)) = trouble_reported_by(&events[index..]) else { continue };
            let mut may_cause_loss_until = span.to;
            if let Trouble::FullDisk(_) = trouble {
                // A leader with a full disk gives up at once or not at all. A later loss has another cause.
                may_cause_loss_until = span.from;
                // The pause then ends with that loss, since the next leader has room.
                let losses = elections.iter().map(|election| election.lost_at);
                if let Some(next_loss) = losses.filter(|lost_at| *lost_at > span.from).min() {
                    span.to = span.to.min(next_loss);
                }
            }
            let latest_loss = may_cause_loss_until.saturating_add(MAX_DELAY_OF_LOSS_MILLIS);
            let has_led_to_election = elections.iter().any(|election| {
                let was_over_before =
                    election.ready_at.is_some_and(|ready_at| ready_at < span.from);
                !was_over_before && election.lost_at <= latest_loss
            });
            if !has_led_to_election {
                pauses.push(leader_pause(event, &trouble, span));
            }
        }
    }
    pauses
}

/// What keeps a leader from accepting writes, and for how long, if the first of these events reports that.
fn trouble_reported_by<'a>(events: &[TimedEvent<'a>]) -> Option<(Span, Trouble<'a>)> {
    let (report, later_events) = events.split_first()?;
    match report.name() {
        "was_away" => {
            let standstill = report.standstill()?;
            Some((standstill.span, Trouble::Standstill(standstill)))
        }
        "disk_full" => {
            let full = full_disk(events)?;
            Some((full, Trouble::FullDisk(full)))
        }
        // Writes did wait for this sync: if a majority had stored them without the leader, it would have
        // given up. The next `slow_sync` says how long the sync took in the end.
        "disk_waits" => {
            let sync = later_events.iter().find(|event| event.is("slow_sync"))?.slow_sync()?;
            let is_same_sync = (sync.span.from..=sync.span.to).contains(&report.at);
            is_same_sync.then_some((sync.span, Trouble::SlowDisk(sync)))
        }
        _ => None,
    }
}

fn leader_pause(report: &TimedEvent<'_>, trouble: &Trouble<'_>, span: Span) -> Pause {
    let leader = report.author();
    let cause = trouble.cause_at_leader(leader, span.from);
    let time = timestamp(span.from);
    let effect = match span.final_length() {
        Some(millis) => format!("Writes stopped for {} from {time} on", duration(millis)),
        None => format!("Writes have been refused since {time}"),
    };
    let sentences = vec![
        format!("{effect}: {}.", cause.message),
        format!("Node {leader} stayed the leader; no other node could do better."),
    ];
    Pause {
        time,
        term: report.recorded.term,
        leader: Some(leader),
        cause,
        writes_stopped_seconds: span.final_length().map(Seconds::of_millis),
        sentences,
        // An ongoing span would seem to explain all later stalls.
        span: if span.is_ongoing() { Span::instant(span.from) } else { span },
    }
}
