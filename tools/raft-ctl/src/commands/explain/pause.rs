//! Times in which writes stopped although the leader stayed.

use serde::Serialize;

use super::account::Account;
use super::cause::Cause;
use super::timeline::{Moment, Timeline};
use super::trouble::{LASTS, Span, Trouble, shortage};
use super::words::{lasted, moment};
use crate::output::Seconds;

/// A time in which writes were refused or waited, although there was a leader.
#[derive(Serialize, Debug)]
pub(super) struct Pause {
    /// When it began.
    pub(super) time: String,
    pub(super) term: Option<u64>,
    /// `None` if its events are missing.
    pub(super) leader: Option<u16>,
    pub(super) cause: Cause,
    /// How long writes waited or were refused. `None` if that lasts.
    pub(super) writes_stopped_seconds: Option<Seconds>,
    /// The same in sentences, the answer first.
    pub(super) sentences: Vec<String>,
    #[serde(skip)]
    pub(super) span: Span,
}

/// All such times that the leaders' events tell of. Those in `accounts` have led to another leader.
pub(super) fn pauses(timeline: &Timeline<'_>, accounts: &[Account]) -> Vec<Pause> {
    let mut pauses: Vec<Pause> = Vec::new();
    for node in timeline.nodes() {
        let record = timeline.record(node);
        for (place, event) in record.iter().enumerate().filter(|(_, it)| it.role() == "leader") {
            let Some((mut span, trouble)) = trouble(&record[place..]) else { continue };
            let mut latest = span.to;
            if let Trouble::FullDisk(_) = trouble {
                // A leader without room may be lost much later, for another reason.
                latest = span.from;
                // The next leader has room.
                let lost = accounts.iter().map(|it| it.lost_at).filter(|lost| *lost > span.from);
                span.to = lost.fold(span.to, i64::min);
            }
            let led_to = |account: &Account| {
                account.ready_at.is_none_or(|ready| span.from <= ready)
                    && account.lost_at <= latest.saturating_add(1000)
            };
            if !accounts.iter().any(led_to) {
                pauses.push(pause(node, event.event.term, &trouble, span));
            }
        }
    }
    pauses
}

/// What keeps a leader from taking writes, if the first of these events tells of it.
fn trouble<'a>(events: &[Moment<'a>]) -> Option<(Span, Trouble<'a>)> {
    let (first, rest) = events.split_first()?;
    match first.event.name.as_str() {
        "was_away" => first.away(),
        "disk_full" => shortage(events).map(|span| (span, Trouble::FullDisk(span))),
        // The leader would have given up if a majority had stored the writes without it.
        "disk_waits" => {
            let sync = rest.iter().find(|it| it.is("slow_sync"))?;
            let (span, is_over) = sync.slow_sync()?;
            (span.from <= first.at && first.at <= span.to)
                .then_some((span, Trouble::SlowDisk { span, is_over }))
        }
        _ => None,
    }
}

fn pause(leader: u16, term: Option<u64>, trouble: &Trouble<'_>, span: Span) -> Pause {
    let (cause, at) = (Cause::of_leader(leader, trouble, span.from), moment(span.from));
    let stopped = (span.to != LASTS).then(|| span.length());
    let when = match stopped {
        Some(stopped) => format!("Writes stopped for {} from {at} on", lasted(stopped)),
        None => format!("Writes have been refused since {at}"),
    };
    let stayed = format!("Node {leader} stayed the leader; no other node could do better.");
    Pause {
        time: at,
        term,
        leader: Some(leader),
        sentences: vec![format!("{when}: {}.", cause.message), stayed],
        cause,
        writes_stopped_seconds: stopped.map(Seconds::of_millis),
        // One that lasts doesn't explain later stalls.
        span: if stopped.is_some() { span } else { Span { to: span.from, ..span } },
    }
}
