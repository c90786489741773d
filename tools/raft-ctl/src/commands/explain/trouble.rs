//! What was wrong with a node at a certain time, as far as its own events tell.

use super::timeline::{Moment, Timeline};
use super::words::{clock, lasted};

/// How far the times of two nodes may be apart after the correction, in milliseconds.
const INEXACT: i64 = 50;

/// The end of what hasn't ended.
pub(super) const LASTS: i64 = i64::MAX / 4;

/// What happened to one node or several, as the end of a sentence.
pub(super) const SLOW_DISK: &str = "waited for a slow disk";
pub(super) const FULL_DISK: &str = "had a full disk";

/// A span of time, in milliseconds.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Span {
    pub(super) from: i64,
    pub(super) to: i64,
}

impl Span {
    pub(super) fn length(self) -> i64 {
        self.to.saturating_sub(self.from).max(0)
    }

    /// The part that lies within `other`, if there is one.
    pub(super) fn within(self, other: Span) -> Option<Span> {
        let part = Span { from: self.from.max(other.from), to: self.to.min(other.to) };
        (part.from < part.to).then_some(part)
    }

    /// Whether something that lasted for `other` can be the reason for what happened in this span.
    /// Something short can't be the reason for a long silence.
    pub(super) fn is_due_to(self, other: Span) -> bool {
        let from = self.from.max(other.from) - INEXACT;
        let common = Span { from, to: self.to.min(other.to) + INEXACT };
        common.to >= common.from && common.length() >= self.length() / 3
    }
}

/// What was wrong with a node.
#[derive(Clone, Copy, PartialEq, Debug)]
pub(super) enum Trouble<'a> {
    /// The process ended without shutting down. `again` is when it was started again.
    Killed { again: Option<i64> },
    /// The process was told to stop.
    Stopped { at: i64, again: Option<i64> },
    /// The process ended with an error.
    Failed { at: i64, code: u64, reason: &'a str },
    /// The process stood still, although nothing in it or beside it was busy.
    Paused(Span),
    /// The process waited for a processor for this long.
    Starved { span: Span, waited: i64 },
    /// The event loop was busy.
    Busy(Span),
    /// The process stood still; the system doesn't say why.
    Away(Span),
    /// The disk had no space.
    FullDisk(Span),
    /// A sync took this long. If it isn't known to have ended, the span ends with the last report.
    SlowDisk { span: Span, is_over: bool },
}

impl<'a> Timeline<'a> {
    /// Why a node did nothing at all in this span, if its events show that.
    pub(super) fn halt(&self, node: u16, when: Span) -> Option<Trouble<'a>> {
        let pauses = self.record(node).iter().filter_map(Moment::away);
        let away = || longest(pauses, when).map(|(_, trouble)| trouble);
        self.end_of_process(node, when).or_else(away)
    }

    /// How the process ended, if it wasn't running at some time of this span.
    pub(super) fn end_of_process(&self, node: u16, when: Span) -> Option<Trouble<'a>> {
        let record = self.record(node);
        let starts = record.iter().enumerate().filter(|(_, moment)| moment.is("node_started"));
        let starts = starts.map(|(place, moment)| (place, Some(moment.at)));
        let is_down = self.is_down(node);
        let mut begin = 0;
        for (end, again) in starts.chain(is_down.then_some((record.len(), None))) {
            // A process may log something before `node_started`, but it has no such role then.
            let of_process = |moment: &&Moment<'_>| {
                moment.is("stopped") || !["", "forming", "repairing"].contains(&moment.role())
            };
            let process = &record[begin..end];
            let last = process.iter().rfind(of_process);
            // After a bug, other threads may still record something.
            let last = process.iter().rfind(|it| it.is("stopped")).or(last);
            begin = end;
            let Some(last) = last else { continue };
            let is_then = last.at <= when.to + INEXACT
                && again.is_none_or(|again| again >= when.from - INEXACT);
            if is_then {
                return Some(ended(last, again));
            }
        }
        None
    }

    /// What was wrong with the disk of a node in this span.
    pub(super) fn disk_trouble(&self, node: u16, when: Span) -> Option<Trouble<'a>> {
        let record = self.record(node);
        let mut shortages = (0..record.len()).rev().filter_map(|place| shortage(&record[place..]));
        let full =
            shortages.find(|it| it.from <= when.to + INEXACT && it.to >= when.from - INEXACT);
        let slow = || longest(record.iter().filter_map(Moment::slow_sync), when);
        let slow = || slow().map(|(span, is_over)| Trouble::SlowDisk { span, is_over });
        full.map(Trouble::FullDisk).or_else(slow)
    }
}

/// For how long the disk was full, if the first of these events says that it is.
pub(super) fn shortage(events: &[Moment<'_>]) -> Option<Span> {
    let (first, rest) = events.split_first()?;
    first.is("disk_full").then(|| Span { from: first.at, to: ends(rest, "disk_has_room") })
}

/// When a shortage ends, by these later events of its node.
pub(super) fn ends(later: &[Moment<'_>], event: &str) -> i64 {
    // A node that has no room after a start says so again.
    later.iter().find(|it| it.is(event) || it.is("node_started")).map_or(LASTS, |it| it.at)
}

/// How a process ended whose last event is this one. `again` is when it was started again.
fn ended<'a>(last: &Moment<'a>, again: Option<i64>) -> Trouble<'a> {
    if !last.is("stopped") {
        return Trouble::Killed { again };
    }
    let (at, code) = (last.at, last.number("code").unwrap_or_default());
    // From 128 on, a signal has ended the process, and 134 is a bug.
    match code == 0 || code > 128 && code != 134 {
        true => Trouble::Stopped { at, again },
        false => Trouble::Failed { at, code, reason: last.text("reason") },
    }
}

/// The longest of these that can be the reason for what happened in the span `when`.
fn longest<T>(all: impl Iterator<Item = (Span, T)>, when: Span) -> Option<(Span, T)> {
    all.filter(|(span, _)| when.is_due_to(*span)).max_by_key(|(span, _)| span.length())
}

impl<'a> Moment<'a> {
    /// The sync that the event reports, and whether it had ended by then. `took_seconds` may be the
    /// time of an earlier one.
    pub(super) fn slow_sync(&self) -> Option<(Span, bool)> {
        let (lasted, is_over) = match self.event.name.as_str() {
            "slow_sync" => {
                (self.millis("last_seconds").or_else(|| self.millis("took_seconds"))?, true)
            }
            "disk_waits" => (self.millis("since_seconds")?, false),
            _ => return None,
        };
        Some((Span { from: self.at - lasted, to: self.at }, is_over))
    }

    /// The time for which the process stood still, if the event reports that, and why.
    pub(super) fn away(&self) -> Option<(Span, Trouble<'a>)> {
        if !self.is("was_away") {
            return None;
        }
        let span = Span { from: self.at - self.millis("seconds")?, to: self.at };
        // Both may include some time before.
        let part = |name| self.millis(name).map(|part| part.min(span.length()));
        let (ran, waited) = (part("ran_seconds"), part("waited_seconds"));
        let is_most = |part: i64| part * 2 >= span.length();
        let trouble = match (ran, waited) {
            (Some(_), Some(waited)) if is_most(waited) => Trouble::Starved { span, waited },
            (Some(ran), Some(_)) if is_most(ran) => Trouble::Busy(span),
            (Some(ran), Some(waited)) if !is_most(ran + waited) => Trouble::Paused(span),
            _ => Trouble::Away(span),
        };
        Some((span, trouble))
    }
}

impl Trouble<'_> {
    pub(super) fn code(&self) -> &'static str {
        match self {
            Trouble::Killed { .. } => "killed",
            Trouble::Stopped { .. } => "stopped",
            Trouble::Failed { .. } => "failed",
            Trouble::Paused(_) | Trouble::Away(_) => "paused",
            Trouble::Starved { .. } => "overloaded",
            Trouble::Busy(_) => "busy",
            Trouble::FullDisk(_) => "full_disk",
            Trouble::SlowDisk { .. } => "slow_disk",
        }
    }

    /// Whether the process was there and did nothing.
    pub(super) fn is_standstill(&self) -> bool {
        matches!(
            self,
            Trouble::Paused(_) | Trouble::Starved { .. } | Trouble::Busy(_) | Trouble::Away(_)
        )
    }

    /// What happened, as the end of a sentence about one node or several.
    pub(super) fn fate(&self) -> &'static str {
        match self {
            Trouble::Killed { .. } => "ended without shutting down",
            Trouble::Stopped { .. } => "shut down",
            Trouble::Failed { .. } => "ended with an error",
            Trouble::FullDisk(_) => FULL_DISK,
            Trouble::SlowDisk { .. } => SLOW_DISK,
            _ => "stood still",
        }
    }

    /// What happened to the node with this name.
    pub(super) fn of(&self, node: &str) -> String {
        let is_disk = matches!(self, Trouble::FullDisk(_) | Trouble::SlowDisk { .. });
        format!("{}{node} {}", if is_disk { "the disk of " } else { "" }, self.in_short())
    }

    /// What happened, as the end of a sentence about the node, or about its disk.
    fn in_short(&self) -> String {
        let again = |again: &Option<i64>| {
            again.map_or(String::new(), |at| format!(", and was started again at {}", clock(at)))
        };
        let length = |span: &Span| lasted(span.length());
        let from_to = |span: &Span| format!("{} to {}", clock(span.from), clock(span.to));
        match self {
            Trouble::Killed { again: at } => {
                format!("ended without shutting down: it was killed or crashed{}", again(at))
            }
            Trouble::Stopped { again: at, .. } => format!("was told to stop{}", again(at)),
            Trouble::Failed { code, reason, .. } => format!("ended with code {code}: {reason}"),
            Trouble::Paused(span) => format!(
                "stood still for {}: its process was stopped, or its host was suspended or swapping",
                length(span)
            ),
            Trouble::Starved { span, waited } => format!(
                "stood still for {}, because its host was overloaded: it waited {} for a processor",
                length(span),
                lasted(*waited)
            ),
            Trouble::Busy(span) => {
                format!("answered nobody for {}, because its own work kept it busy", length(span))
            }
            Trouble::Away(span) => format!("stood still for {}", length(span)),
            Trouble::FullDisk(Span { from, to: LASTS }) => {
                format!("has been full since {}", clock(*from))
            }
            Trouble::FullDisk(span) => format!("was full from {}", from_to(span)),
            Trouble::SlowDisk { span, is_over: true } => {
                format!("took {} for one sync ({})", length(span), from_to(span))
            }
            Trouble::SlowDisk { span, is_over: false } => {
                format!("was stuck in one sync from {} on", clock(span.from))
            }
        }
    }
}
