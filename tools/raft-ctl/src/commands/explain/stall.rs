//! Times in which writes stopped because no majority stored them, although the leader stayed.

use std::collections::BTreeSet;

use super::account::Account;
use super::cause::Cause;
use super::change::{Leadership, leaderships};
use super::pause::Pause;
use super::timeline::{Moment, Timeline};
use super::trouble::{FULL_DISK, LASTS, SLOW_DISK, Span, shortage};
use super::words::{fates, lasted, moment, nodes};
use crate::output::Seconds;

/// The shortest stall that is told, in milliseconds. The times of two nodes aren't much more exact.
const MIN_STALL_MILLIS: i64 = 250;

/// Stalls with the same cause are told together if they are at most this far apart, in milliseconds.
const MAX_GAP_MILLIS: i64 = 30_000;

/// A time in which a follower stored no writes.
#[derive(Clone, Copy, Debug)]
struct Outage {
    node: u16,
    span: Span,
    /// What happened to it, as the end of a sentence.
    fate: &'static str,
}

/// One or more times in which the leader had no majority that stored its writes.
#[derive(Debug)]
struct Stall {
    spans: Vec<Span>,
    fates: BTreeSet<(u16, &'static str)>,
    /// Whether these fates leave no majority. If not, only the leader's wait is known.
    is_explained: bool,
}

/// All such times that haven't ended before `begin`. `accounts` has the changes of the leader since
/// then, `known` the pauses that the leaders have caused themselves, and `executions` the times in which
/// writes waited for scripts.
pub(super) fn stalls(
    timeline: &Timeline<'_>,
    accounts: &[Account],
    known: &[Pause],
    executions: &[Pause],
    begin: i64,
) -> Vec<Pause> {
    let leaderships = leaderships(timeline);
    let mut pauses = Vec::new();
    for (place, leadership) in leaderships.iter().enumerate() {
        let next = leaderships.get(place + 1).map_or(LASTS, |next| next.began);
        let end = accounts.iter().find(|it| it.previous_term == Some(leadership.term));
        let to = end.map_or(next, |end| end.worked_until.min(next));
        if to <= begin {
            continue;
        }
        let led = Span { from: leadership.ready.unwrap_or(leadership.began), to };
        let voters = timeline.voters(to);
        let mut found = stalls_in(timeline, leadership.leader, &voters, led);
        found.retain(|stall| {
            let span = stall.whole();
            let is_in = |pauses: &[Pause]| pauses.iter().any(|pause| span.is_due_to(pause.span));
            span.to > begin && !is_in(known) && (stall.is_explained || !is_in(executions))
        });
        found.dedup_by(|later, stall| {
            let is_same = (&later.fates, later.is_explained) == (&stall.fates, stall.is_explained)
                && later.whole().from - stall.whole().to <= MAX_GAP_MILLIS
                && later.whole().to != LASTS;
            if is_same {
                stall.spans.append(&mut later.spans);
            }
            is_same
        });
        pauses.extend(found.iter().map(|stall| stall.pause(leadership, &voters)));
    }
    pauses
}

/// The stalls while this node led, in their order.
fn stalls_in(timeline: &Timeline<'_>, leader: u16, voters: &[u16], led: Span) -> Vec<Stall> {
    let followers: Vec<u16> = voters.iter().copied().filter(|node| *node != leader).collect();
    let outages = followers.iter().flat_map(|node| outages(timeline, leader, *node, led));
    let outages: Vec<Outage> = outages.collect();
    let mut stalls = without_majority(&outages, followers.len().saturating_sub(voters.len() / 2));
    stalls.retain(|stall| stall.whole().length() >= MIN_STALL_MILLIS);
    let commits = timeline.record(leader).iter().filter(|it| it.is("slow_commit"));
    let waits = commits
        .filter_map(|it| Span { from: it.at - it.millis("seconds")?, to: it.at }.within(led));
    for wait in waits.filter(|wait| wait.length() >= MIN_STALL_MILLIS) {
        if stalls.iter().any(|stall| stall.is_explained && wait.is_due_to(stall.whole())) {
            continue;
        }
        // Several writes wait at once.
        let told = stalls.last().filter(|last| !last.is_explained).map(|last| last.whole().to);
        let span = Span { from: wait.from.max(told.unwrap_or(wait.from)), ..wait };
        let then = outages.iter().filter(|it| wait.is_due_to(it.span)).map(|it| (it.node, it.fate));
        let own = timeline.disk_trouble(leader, wait).map(|trouble| (leader, trouble.fate()));
        let fates = then.chain(own).collect();
        stalls.push(Stall { spans: vec![span], fates, is_explained: false });
    }
    stalls.sort_by_key(|stall| stall.whole().from);
    stalls
}

/// The times in which a follower stored nothing while this node led.
fn outages(timeline: &Timeline<'_>, leader: u16, node: u16, led: Span) -> Vec<Outage> {
    let record = timeline.record(node);
    let own = record.iter().enumerate().filter_map(|(place, moment)| {
        // An operation that isn't known to have ended may be one of a snapshot.
        let sync = moment.slow_sync().filter(|(_, is_over)| *is_over);
        let full = shortage(&record[place..]).map(|span| (span, FULL_DISK));
        let away = || moment.away().map(|(span, trouble)| (span, trouble.fate()));
        full.or(sync.map(|(span, _)| (span, SLOW_DISK))).or_else(away)
    });
    let breaks = timeline.breaks(leader, node);
    let is_gone = !timeline.runs(node);
    // A break alone may be that of one of two connections.
    let down = breaks.iter().filter(|it| it.span.within(led).is_some());
    let down = down.filter_map(|it| match timeline.end_of_process(node, it.span) {
        Some(end) => Some((it.span, end.fate())),
        None => (it.is_refused && record.is_empty() || is_gone && it.span.to == LASTS)
            .then_some((it.span, "couldn't be reached")),
    });
    // The connections of a process that hangs stay open.
    let is_sign = |it: &&Moment<'_>| {
        it.node("peer") == Some(node) && (it.is("peer_silent") || it.is("connected"))
    };
    let is_connected = breaks.last().is_none_or(|last| last.span.to != LASTS);
    let silent = timeline.record(leader).iter().rfind(is_sign).and_then(|last| {
        let hangs = timeline.hangs(node) && is_connected;
        let from = last.at - last.millis("seconds").filter(|_| hangs)?;
        Some((Span { from, to: LASTS }, "fell silent"))
    });
    let cuts = timeline.cuts_between(leader, node).into_iter();
    let cuts = cuts.map(|cut| (cut.span, "had no connection to the leader"));
    let all = own.chain(down).chain(silent).chain(cuts);
    all.filter_map(|(span, fate)| Some(Outage { node, span: span.within(led)?, fate })).collect()
}

/// The times in which more than `dispensable` nodes had an outage, in their order.
fn without_majority(outages: &[Outage], dispensable: usize) -> Vec<Stall> {
    let times: BTreeSet<i64> = outages.iter().flat_map(|it| [it.span.from, it.span.to]).collect();
    let mut stalls: Vec<Stall> = Vec::new();
    for (from, to) in times.iter().copied().zip(times.iter().copied().skip(1)) {
        let then = outages.iter().filter(|it| it.span.from <= from && to <= it.span.to);
        let fates: BTreeSet<_> = then.map(|it| (it.node, it.fate)).collect();
        if fates.iter().map(|(node, _)| node).collect::<BTreeSet<_>>().len() <= dispensable {
            continue;
        }
        match stalls.last_mut().filter(|last| last.whole().to == from) {
            Some(last) => {
                last.spans = vec![Span { to, ..last.whole() }];
                last.fates.extend(fates);
            }
            None => {
                stalls.push(Stall { spans: vec![Span { from, to }], fates, is_explained: true })
            }
        }
    }
    stalls
}

impl Stall {
    /// From the begin of the first time to the end of the last.
    fn whole(&self) -> Span {
        let whole = self.spans.iter().copied().reduce(|first, it| Span { to: it.to, ..first });
        whole.expect("a stall has a time")
    }

    fn pause(&self, leadership: &Leadership, voters: &[u16]) -> Pause {
        let all_are = |fate| self.fates.iter().all(|(_, it)| *it == fate);
        let code = match (all_are(SLOW_DISK), all_are(FULL_DISK)) {
            _ if !self.is_explained => "unknown",
            (true, _) => "slow_disk",
            (_, true) => "full_disk",
            _ => "lost_majority",
        };
        let (span, leader) = (self.whole(), leadership.leader);
        let fates = fates(self.fates.clone());
        let message = match self.is_explained {
            true => format!("no majority stored them, because {fates}"),
            false => "no majority stored them sooner; the events don't show why".to_owned(),
        };
        let stopped = (span.to != LASTS).then(|| self.spans.iter().map(|it| it.length()).sum());
        let at = moment(span.from);
        let what = if self.is_explained { "stopped" } else { "waited" };
        let when = match (stopped, self.spans.len()) {
            (None, _) => format!("Writes have been waiting since {at}"),
            (Some(stopped), 1) => format!("Writes {what} for {} from {at} on", lasted(stopped)),
            // The record has only so many repeats of an event.
            (Some(stopped), count) => format!(
                "Writes {what} at least {count} times from {at} on, for {} in all",
                lasted(stopped)
            ),
        };
        let mut sentences = vec![format!("{when}: {message}.")];
        if !self.is_explained && !self.fates.is_empty() {
            let well = voters.iter().filter(|node| self.fates.iter().all(|(it, _)| it != *node));
            let well: Vec<u16> = well.copied().collect();
            let needed = match well.len() == voters.len() / 2 + 1 {
                true => format!(", so every write needed {}", nodes(&well)),
                false => String::new(),
            };
            sentences.push(format!("Meanwhile {fates}{needed}."));
        }
        sentences.push(format!("Node {leader} stayed the leader."));
        Pause {
            time: at,
            term: Some(leadership.term),
            leader: Some(leader),
            sentences,
            cause: Cause { code, node: None, message, since: Some(span.from) },
            writes_stopped_seconds: stopped.map(Seconds::of_millis),
            span,
        }
    }
}
