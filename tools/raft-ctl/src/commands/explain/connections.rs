//! Times in which the leader turned new clients away, because its connections were used up.

use raft_ctl_core::output::Seconds;

use super::cause::{Cause, CauseCode};
use super::pause::Pause;
use super::span::Span;
use super::timeline::{TimedEvent, Timeline};
use super::words::{the_leader, time_of_day, timestamp};

/// Refusals that are at most this far apart are one incident. A node doesn't record each of them.
const MAX_GAP_MILLIS: i64 = 30_000;

const ADVICE: &str = "Clients that were already connected could go on. Close idle connections, or raise \
                      MaxConnections and the limit of open files (LimitNOFILE).";

/// All such times that haven't ended before `start`.
pub(super) fn shortages(timeline: &Timeline<'_>, start: i64) -> Vec<Pause> {
    let all = timeline.nodes().flat_map(|node| shortages_of(timeline, node));
    all.filter(|pause| pause.span.to >= start).collect()
}

fn shortages_of(timeline: &Timeline<'_>, node: u16) -> Vec<Pause> {
    let as_leader = || timeline.events_of(node).iter().filter(|event| event.role() == "leader");
    let refusals: Vec<_> = as_leader().filter(|event| is_refusal(event)).collect();
    let mut pauses: Vec<Pause> = refusals
        .chunk_by(|earlier, later| is_repeat(earlier, later))
        .map(|series| past_shortage(series[0], series[series.len() - 1]))
        .collect();
    if let Some(asked_at) = timeline.leads_without_room_at(node) {
        let recent = pauses.pop_if(|last| asked_at - last.span.to <= MAX_GAP_MILLIS);
        let since = recent.map_or(asked_at, |recent| recent.span.from);
        let term = as_leader().next_back().map(TimedEvent::term);
        pauses.push(ongoing_shortage(node, term, since));
    }
    pauses
}

fn is_refusal(event: &TimedEvent<'_>) -> bool {
    event.is("clients_full") || event.is("accept_failed")
}

fn is_repeat(earlier: &TimedEvent<'_>, later: &TimedEvent<'_>) -> bool {
    later.is(earlier.name())
        && later.term() == earlier.term()
        && later.at - earlier.at <= MAX_GAP_MILLIS
}

fn past_shortage(first: &TimedEvent<'_>, last: &TimedEvent<'_>) -> Pause {
    let leader = first.author();
    let span = Span { from: first.at, to: last.at };
    let time = timestamp(span.from);
    let message = if first.is("accept_failed") {
        format!("{} couldn't accept connections: {}", the_leader(leader), first.text("reason"))
    } else {
        format!("{} had used up its connections", the_leader(leader))
    };
    let sentences = vec![
        format!("New clients couldn't write from {time} on: {message}."),
        format!("It last recorded that at {}; no event says when it ended.", time_of_day(span.to)),
        ADVICE.to_owned(),
    ];
    Pause {
        time,
        term: Some(first.term()),
        leader: Some(leader),
        cause: Cause::of_node(CauseCode::FullConnections, leader, message),
        writes_stopped_seconds: Some(Seconds::of_millis(span.length())),
        sentences,
        span,
    }
}

fn ongoing_shortage(leader: u16, term: Option<u64>, since: i64) -> Pause {
    let time = timestamp(since);
    let message = format!("{} has used up its connections", the_leader(leader));
    let headline = format!("New clients can't write, since {time} or earlier: {message}.");
    Pause {
        time,
        term,
        leader: Some(leader),
        cause: Cause::of_node(CauseCode::FullConnections, leader, message),
        writes_stopped_seconds: None,
        sentences: vec![headline, ADVICE.to_owned()],
        span: Span::ongoing_since(since),
    }
}
