//! Finds the periods in which the leader rejected new clients because it had reached its connection
//! limit.

use raft_ctl_core::output::Seconds;
use raft_model::events::LogEvent;

use super::cause::{Cause, CauseCode};
use super::formatting::{format_leader, format_time_of_day, format_timestamp};
use super::time_span::TimeSpan;
use super::timeline::{TimedEvent, Timeline};
use super::write_pause::WritePause;
use crate::commands::events::field;

/// Rejections that are at most this far apart form one incident, since a node doesn't record every
/// rejection.
const MAX_GAP_MILLIS: i64 = 30_000;

const CONNECTION_LIMIT_ADVICE: &str = "Clients that were already connected could continue. Close \
                                       idle connections, or raise MaxConnections and the limit of \
                                       open files (LimitNOFILE).";

/// Returns the pauses due to the connection limit that didn't end before `since`, a Unix time in
/// milliseconds.
pub(super) fn find_pauses(timeline: &Timeline<'_>, since: i64) -> Vec<WritePause> {
    let pauses = timeline.nodes().flat_map(|node| node_pauses(timeline, node));
    pauses.filter(|pause| pause.span.end >= since).collect()
}

fn node_pauses(timeline: &Timeline<'_>, node: u16) -> Vec<WritePause> {
    let leader_events =
        || timeline.node_events(node).iter().filter(|event| event.role() == "leader");
    let rejections: Vec<_> = leader_events().filter(|event| is_rejection(event)).collect();
    let mut pauses: Vec<WritePause> = rejections
        .chunk_by(|earlier, later| is_repeat(earlier, later))
        .map(|series| past_pause(series[0], series[series.len() - 1]))
        .collect();
    if let Some(observed_at) = timeline.leader_saturated_at(node) {
        // The leader is still at its limit, so a recent pause is extended into an ongoing one.
        let recent_pause = pauses.pop_if(|last| observed_at - last.span.end <= MAX_GAP_MILLIS);
        let since = recent_pause.map_or(observed_at, |recent_pause| recent_pause.span.start);
        let term = leader_events().next_back().map(TimedEvent::term);
        pauses.push(ongoing_pause(node, term, since));
    }
    pauses
}

fn is_rejection(event: &TimedEvent<'_>) -> bool {
    event.is(LogEvent::ClientsFull) || event.is(LogEvent::AcceptFailed)
}

fn is_repeat(earlier: &TimedEvent<'_>, later: &TimedEvent<'_>) -> bool {
    later.kind() == earlier.kind()
        && later.term() == earlier.term()
        && later.at - earlier.at <= MAX_GAP_MILLIS
}

fn past_pause(first: &TimedEvent<'_>, last: &TimedEvent<'_>) -> WritePause {
    let leader = first.node_id();
    let span = TimeSpan { start: first.at, end: last.at };
    let time = format_timestamp(span.start);
    let message = if first.is(LogEvent::AcceptFailed) {
        format!(
            "{} couldn't accept connections: {}",
            format_leader(leader),
            first.str_detail(field!(AcceptFailed, reason))
        )
    } else {
        format!("{} had reached its connection limit", format_leader(leader))
    };
    let sentences = vec![
        format!("New clients couldn't write from {time} on: {message}."),
        format!(
            "It last recorded that at {}; no event says when it ended.",
            format_time_of_day(span.end)
        ),
        CONNECTION_LIMIT_ADVICE.to_owned(),
    ];
    WritePause {
        time,
        term: Some(first.term()),
        leader: Some(leader),
        cause: Cause::for_node(CauseCode::FullConnections, leader, message),
        writes_stopped_seconds: Some(Seconds::from_millis(span.duration_millis())),
        overload: None,
        sentences,
        span,
    }
}

fn ongoing_pause(leader: u16, term: Option<u64>, since: i64) -> WritePause {
    let time = format_timestamp(since);
    let message = format!("{} has reached its connection limit", format_leader(leader));
    let headline = format!("New clients can't write, since {time} or earlier: {message}.");
    WritePause {
        time,
        term,
        leader: Some(leader),
        cause: Cause::for_node(CauseCode::FullConnections, leader, message),
        writes_stopped_seconds: None,
        overload: None,
        sentences: vec![headline, CONNECTION_LIMIT_ADVICE.to_owned()],
        span: TimeSpan::ongoing_since(since),
    }
}
