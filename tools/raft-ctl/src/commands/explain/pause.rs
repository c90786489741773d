//! Times in which writes stopped although the leader stayed.

use serde::Serialize;

use super::account::Account;
use super::cause::Cause;
use super::timeline::{Moment, Timeline};
use super::trouble::{Span, Trouble, shortage};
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
            let Some(trouble) = trouble(&record[place..]) else { continue };
            let (span, lasts) = match trouble {
                Trouble::FullDisk { from, to } => {
                    // The next leader has room.
                    let lost = accounts.iter().map(|it| it.lost_at).filter(|lost| *lost > from);
                    let to = lost.chain(to).min();
                    (Span { from, to: to.unwrap_or(from) }, to.is_none())
                }
                Trouble::SlowDisk { span, .. } | Trouble::Starved { span, .. } => (span, false),
                Trouble::Paused(span) | Trouble::Busy(span) | Trouble::Away(span) => (span, false),
                _ => continue,
            };
            // A leader without room may be lost much later, for another reason.
            let latest = match trouble {
                Trouble::FullDisk { .. } => span.from,
                _ => span.to,
            };
            let led_to = |account: &Account| {
                account.ready_at.is_none_or(|ready| span.from <= ready)
                    && account.lost_at <= latest.saturating_add(1000)
            };
            if accounts.iter().any(led_to) {
                continue;
            }
            pauses.push(Pause::new(node, event, &trouble, span, lasts));
        }
    }
    pauses
}

/// What keeps a leader from taking writes, if the first of these events tells of it.
fn trouble<'a>(events: &[Moment<'a>]) -> Option<Trouble<'a>> {
    let (first, rest) = events.split_first()?;
    match first.event.name.as_str() {
        "was_away" => first.away().map(|(_, trouble)| trouble),
        "disk_full" => shortage(events),
        // The leader would have given up if a majority had stored the writes without it.
        "disk_waits" => {
            let sync = rest.iter().find(|it| it.is("slow_sync"))?;
            let (span, is_over) = sync.slow_sync()?;
            (span.from <= first.at && first.at <= span.to)
                .then_some(Trouble::SlowDisk { span, is_over })
        }
        _ => None,
    }
}

impl Pause {
    fn new(
        leader: u16,
        event: &Moment<'_>,
        trouble: &Trouble<'_>,
        span: Span,
        lasts: bool,
    ) -> Pause {
        let cause = Cause::of_leader(leader, trouble, span.from);
        let stopped = (!lasts).then(|| span.length());
        let for_how_long = match stopped {
            Some(stopped) => format!("Writes stopped for {}", lasted(stopped)),
            None => "Writes have been refused since".to_owned(),
        };
        let at = moment(span.from);
        let first = match stopped {
            Some(_) => format!("{for_how_long} from {at} on: {}.", cause.message),
            None => format!("{for_how_long} {at}: {}.", cause.message),
        };
        let second = format!("Node {leader} stayed the leader; no other node could do better.");
        Pause {
            time: at,
            term: event.event.term,
            leader: Some(leader),
            cause,
            writes_stopped_seconds: stopped.map(Seconds::of_millis),
            sentences: vec![first, second],
            span,
        }
    }
}
