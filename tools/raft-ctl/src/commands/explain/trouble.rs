//! What was wrong with a node at a certain time, as far as its own events show.

use super::cause::{Cause, CauseCode};
use super::condition::Condition;
use super::descriptors;
use super::span::{ONGOING, Span};
use super::timeline::{TimedEvent, Timeline};
use super::words::{duration, the_leader, time_of_day};

/// An exit code above this one means that a signal has ended the process.
const SIGNAL_EXIT_BASE: u64 = 128;

/// The exit code for SIGABRT, with which a node ends after a bug.
const ABORT_EXIT_CODE: u64 = 134;

/// What was wrong with a node.
#[derive(Clone, Copy, PartialEq, Debug)]
pub(super) enum Trouble<'a> {
    /// The process ended without shutting down.
    Killed {
        restarted_at: Option<i64>,
    },
    /// The process was told to stop.
    Stopped {
        at: i64,
        restarted_at: Option<i64>,
    },
    /// The process ended with an error.
    Failed {
        at: i64,
        exit_code: u64,
        reason: &'a str,
    },
    Standstill(Standstill),
    FullDisk(Span),
    SlowDisk(SlowSync),
}

/// A time in which the process existed, but its event loop answered nobody.
#[derive(Clone, Copy, PartialEq, Debug)]
pub(super) struct Standstill {
    pub(super) span: Span,
    reason: StandstillReason,
}

#[derive(Clone, Copy, PartialEq, Debug)]
enum StandstillReason {
    /// For most of the time, the process neither ran nor wanted to.
    Suspended,
    /// For most of the time, it waited for a processor.
    Starved {
        waited_millis: i64,
    },
    /// For most of the time, it ran.
    Busy,
    Unknown,
}

/// A sync of the disk that took long.
#[derive(Clone, Copy, PartialEq, Debug)]
pub(super) struct SlowSync {
    /// If the sync hasn't ended, this ends with the report.
    pub(super) span: Span,
    pub(super) has_ended: bool,
}

impl<'a> Timeline<'a> {
    /// Why a node did nothing at all in this span, if its events show that: it had ended, or stood still.
    pub(super) fn inactivity(&self, node: u16, during: Span) -> Option<Trouble<'a>> {
        self.end_of_process(node, during).or_else(|| {
            let standstills = self.events_of(node).iter().filter_map(TimedEvent::standstill);
            let relevant = standstills.filter(|standstill| during.may_be_due_to(standstill.span));
            relevant.max_by_key(|standstill| standstill.span.length()).map(Trouble::Standstill)
        })
    }

    pub(super) fn stood_still(&self, node: u16, during: Span) -> bool {
        self.inactivity(node, during).is_some_and(|trouble| trouble.is_standstill())
    }

    /// How the node's process ended, if it had none at some time of this span.
    pub(super) fn end_of_process(&self, node: u16, during: Span) -> Option<Trouble<'a>> {
        let during = during.with_tolerance();
        // Each `node_started` begins the events of a new process.
        let mut processes =
            self.events_of(node).chunk_by(|_, next| !next.is("node_started")).peekable();
        while let Some(process) = processes.next() {
            let restarted_at = processes.peek().map(|next_process| next_process[0].at);
            let has_ended = restarted_at.is_some() || self.is_down(node);
            if has_ended
                && let Some(last_event) = last_event_of(process)
                && last_event.at <= during.to
                && restarted_at.is_none_or(|at| at >= during.from)
            {
                return Some(ending(last_event, restarted_at));
            }
        }
        None
    }

    /// What was wrong with the disk of a node in this span.
    pub(super) fn disk_trouble(&self, node: u16, during: Span) -> Option<Trouble<'a>> {
        let events = self.events_of(node);
        let tolerant = during.with_tolerance();
        let last_shortage = (0..events.len())
            .filter_map(|index| full_disk(&events[index..]))
            .rfind(|full| full.from <= tolerant.to && full.to >= tolerant.from);
        if let Some(full) = last_shortage {
            return Some(Trouble::FullDisk(full));
        }
        let slow_syncs = events.iter().filter_map(TimedEvent::slow_sync);
        let relevant = slow_syncs.filter(|sync| during.may_be_due_to(sync.span));
        relevant.max_by_key(|sync| sync.span.length()).map(Trouble::SlowDisk)
    }
}

/// The event with which a process ended, or its last sign of life.
fn last_event_of<'e, 'a>(process: &'e [TimedEvent<'a>]) -> Option<&'e TimedEvent<'a>> {
    // After a bug, other threads may still record something after `stopped`.
    let stopped = process.iter().rfind(|event| event.is("stopped"));
    // The next process may log something before its `node_started`, but only in these roles.
    let is_of_start_up =
        |event: &TimedEvent<'_>| matches!(event.role(), "" | "forming" | "repairing");
    stopped.or_else(|| process.iter().rfind(|event| !is_of_start_up(event)))
}

/// How a process ended whose last event is this one.
fn ending<'a>(last_event: &TimedEvent<'a>, restarted_at: Option<i64>) -> Trouble<'a> {
    if !last_event.is("stopped") {
        return Trouble::Killed { restarted_at };
    }
    let at = last_event.at;
    let exit_code = last_event.number("code").unwrap_or_default();
    let is_by_signal = exit_code > SIGNAL_EXIT_BASE && exit_code != ABORT_EXIT_CODE;
    if exit_code == 0 || is_by_signal {
        Trouble::Stopped { at, restarted_at }
    } else {
        Trouble::Failed { at, exit_code, reason: last_event.text("reason") }
    }
}

/// For how long a node's disk was full, if the first of these events reports that it is.
pub(super) fn full_disk(events: &[TimedEvent<'_>]) -> Option<Span> {
    let (first, later) = events.split_first()?;
    first
        .is("disk_full")
        .then(|| Span { from: first.at, to: end_of_shortage(later, "disk_has_room") })
}

/// When a shortage of a node ends: with the event named `relief` among its later ones, or with a restart.
/// A node that still has no room after a start reports a new shortage.
pub(super) fn end_of_shortage(later_events: &[TimedEvent<'_>], relief: &str) -> i64 {
    let end = later_events.iter().find(|event| event.is(relief) || event.is("node_started"));
    end.map_or(ONGOING, |event| event.at)
}

impl TimedEvent<'_> {
    /// The slow sync that the event reports.
    pub(super) fn slow_sync(&self) -> Option<SlowSync> {
        match self.name() {
            "slow_sync" => {
                // If the event sums up several syncs, `took_seconds` may be the time of an earlier one.
                let last_sync = self.reported_span("last_seconds");
                let span = last_sync.or_else(|| self.reported_span("took_seconds"))?;
                Some(SlowSync { span, has_ended: true })
            }
            "disk_waits" => {
                Some(SlowSync { span: self.reported_span("since_seconds")?, has_ended: false })
            }
            _ => None,
        }
    }

    /// The standstill that the event reports.
    pub(super) fn standstill(&self) -> Option<Standstill> {
        if !self.is("was_away") {
            return None;
        }
        let span = self.reported_span("seconds")?;
        // The kernel's counters may include some time before the standstill.
        let part_of_span = |detail| self.millis(detail).map(|millis| millis.min(span.length()));
        let (Some(ran_millis), Some(waited_millis)) =
            (part_of_span("ran_seconds"), part_of_span("waited_seconds"))
        else {
            return Some(Standstill { span, reason: StandstillReason::Unknown });
        };
        let is_most_of_span = |millis: i64| 2 * millis >= span.length();
        let reason = if is_most_of_span(waited_millis) {
            StandstillReason::Starved { waited_millis }
        } else if is_most_of_span(ran_millis) {
            StandstillReason::Busy
        } else if is_most_of_span(ran_millis + waited_millis) {
            StandstillReason::Unknown
        } else {
            StandstillReason::Suspended
        };
        Some(Standstill { span, reason })
    }
}

impl Trouble<'_> {
    pub(super) fn is_standstill(&self) -> bool {
        matches!(self, Trouble::Standstill(_))
    }

    /// The trouble in a few words.
    pub(super) fn condition(&self) -> Condition {
        match self {
            Trouble::Killed { .. } => Condition::Killed,
            Trouble::Stopped { .. } => Condition::ShutDown,
            Trouble::Failed { .. } => Condition::Failed,
            Trouble::Standstill(_) => Condition::StoodStill,
            Trouble::FullDisk(_) => Condition::FullDisk,
            Trouble::SlowDisk(_) => Condition::SlowDisk,
        }
    }

    /// The cause of an incident in which the leader had this trouble, and writes stopped at `stopped_at`.
    pub(super) fn cause_at_leader(&self, leader: u16, stopped_at: i64) -> Cause {
        let stopped_at = match self {
            // A leader refuses writes as soon as its disk is full.
            Trouble::FullDisk(full) => stopped_at.min(full.from),
            _ => stopped_at,
        };
        Cause::of_node(self.code(), leader, self.describe(&the_leader(leader))).since(stopped_at)
    }

    fn code(&self) -> CauseCode {
        match self {
            Trouble::Killed { .. } => CauseCode::Killed,
            Trouble::Stopped { .. } => CauseCode::Stopped,
            Trouble::Failed { .. } => CauseCode::Failed,
            Trouble::Standstill(standstill) => match standstill.reason {
                StandstillReason::Suspended | StandstillReason::Unknown => CauseCode::Paused,
                StandstillReason::Starved { .. } => CauseCode::Overloaded,
                StandstillReason::Busy => CauseCode::Busy,
            },
            Trouble::FullDisk(_) => CauseCode::FullDisk,
            Trouble::SlowDisk(_) => CauseCode::SlowDisk,
        }
    }

    /// The trouble in full, as a clause about the node with this name.
    pub(super) fn describe(&self, node: &str) -> String {
        let restart = |restarted_at: Option<i64>| match restarted_at {
            Some(at) => format!(", and was started again at {}", time_of_day(at)),
            None => String::new(),
        };
        let from_to =
            |span: Span| format!("{} to {}", time_of_day(span.from), time_of_day(span.to));
        match *self {
            Trouble::Killed { restarted_at } => {
                let restart = restart(restarted_at);
                format!("{node} ended without shutting down: it was killed or crashed{restart}")
            }
            Trouble::Stopped { restarted_at, .. } => {
                format!("{node} was told to stop{}", restart(restarted_at))
            }
            Trouble::Failed { exit_code, reason, .. } => {
                format!("{node} ended with code {exit_code}: {}", descriptors::corrected(reason))
            }
            Trouble::Standstill(standstill) => format!("{node} {}", standstill.describe()),
            Trouble::FullDisk(full) if full.is_ongoing() => {
                format!("the disk of {node} has been full since {}", time_of_day(full.from))
            }
            Trouble::FullDisk(full) => {
                format!("the disk of {node} was full from {}", from_to(full))
            }
            Trouble::SlowDisk(SlowSync { span, has_ended: true }) => {
                let length = duration(span.length());
                format!("the disk of {node} took {length} for one sync ({})", from_to(span))
            }
            Trouble::SlowDisk(SlowSync { span, has_ended: false }) => {
                format!(
                    "the disk of {node} was stuck in one sync from {} on",
                    time_of_day(span.from)
                )
            }
        }
    }
}

impl Standstill {
    /// The words that follow the name of the node.
    fn describe(&self) -> String {
        let length = duration(self.span.length());
        match self.reason {
            StandstillReason::Suspended => format!(
                "stood still for {length}: its process was stopped, or its host was suspended or swapping"
            ),
            StandstillReason::Starved { waited_millis } => format!(
                "stood still for {length}, because its host was overloaded: it waited {} for a processor",
                duration(waited_millis)
            ),
            StandstillReason::Busy => {
                format!("answered nobody for {length}, because its own work kept it busy")
            }
            StandstillReason::Unknown => format!("stood still for {length}"),
        }
    }
}
