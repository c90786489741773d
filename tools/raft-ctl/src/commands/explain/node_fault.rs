//! Derives the faults of a node from its own events: process exits, event loop stalls and disk
//! problems.
//!
//! The `Timeline` holds the events of all nodes. An event's *details* are its key-value fields.
//! Times are Unix times in milliseconds.

use raft_model::events::LogEvent;

use super::cause::{Cause, CauseCode};
use super::condition::NodeCondition;
use super::fd_limit;
use super::formatting::{format_leader, format_millis, format_time_of_day};
use super::time_span::{ONGOING, TimeSpan};
use super::timeline::{TimedEvent, Timeline};
use crate::commands::events::field;

/// An exit code above this value means that a signal terminated the process.
const SIGNAL_EXIT_BASE: u64 = 128;

/// The exit code for SIGABRT, with which a node aborts after a bug.
const ABORT_EXIT_CODE: u64 = 134;

/// What was wrong with a node.
#[derive(Clone, Copy, PartialEq, Debug)]
pub(super) enum NodeFault<'a> {
    /// The process crashed or was killed.
    Killed {
        restarted_at: Option<i64>,
    },
    /// The process shut down on request.
    Stopped {
        at: i64,
        restarted_at: Option<i64>,
    },
    /// The process exited with an error.
    Failed {
        at: i64,
        exit_code: u64,
        reason: &'a str,
    },
    Stalled(EventLoopStall),
    FullDisk(TimeSpan),
    SlowDisk(SlowSync),
}

/// A period in which the process existed, but its event loop was unresponsive.
#[derive(Clone, Copy, PartialEq, Debug)]
pub(super) struct EventLoopStall {
    pub(super) span: TimeSpan,
    reason: StallReason,
}

#[derive(Clone, Copy, PartialEq, Debug)]
enum StallReason {
    /// For most of the stall, the process was neither running nor runnable.
    Suspended,
    /// For most of the stall, the process was waiting for a CPU.
    CpuStarved {
        waited_millis: i64,
    },
    /// For most of the stall, the process was running.
    Busy,
    Unknown,
}

/// A slow disk sync.
#[derive(Clone, Copy, PartialEq, Debug)]
pub(super) struct SlowSync {
    /// For an unfinished sync, the span ends at the time of the report.
    pub(super) span: TimeSpan,
    pub(super) is_finished: bool,
}

impl<'a> Timeline<'a> {
    /// The exit or stall that kept a node completely inactive during `period`, if its events show
    /// one.
    pub(super) fn inactivity_fault(&self, node: u16, period: TimeSpan) -> Option<NodeFault<'a>> {
        self.process_exit(node, period).or_else(|| {
            let stalls = self.node_events(node).iter().filter_map(TimedEvent::event_loop_stall);
            let relevant = stalls.filter(|stall| period.may_be_due_to(stall.span));
            relevant.max_by_key(|stall| stall.span.duration_millis()).map(NodeFault::Stalled)
        })
    }

    pub(super) fn was_stalled(&self, node: u16, period: TimeSpan) -> bool {
        self.inactivity_fault(node, period).is_some_and(|fault| fault.is_stall())
    }

    /// How the node's process exited, if the node was down at any time during `period`.
    pub(super) fn process_exit(&self, node: u16, period: TimeSpan) -> Option<NodeFault<'a>> {
        let period = period.with_tolerance();
        // Each `node_started` begins the events of a new process.
        let mut processes =
            self.node_events(node).chunk_by(|_, next| !next.is(LogEvent::NodeStarted)).peekable();
        while let Some(process_events) = processes.next() {
            let restarted_at = processes.peek().map(|next_process| next_process[0].at);
            let has_exited = restarted_at.is_some() || self.is_down(node);
            if has_exited
                && let Some(last_event) = final_event(process_events)
                && last_event.at <= period.end
                && restarted_at.is_none_or(|at| at >= period.start)
            {
                return Some(classify_exit(last_event, restarted_at));
            }
        }
        None
    }

    /// The fault of a node whose volume had no space for more data at `at`.
    pub(super) fn full_volume_fault(&self, node: u16, at: i64) -> NodeFault<'a> {
        let events = self.node_events(node);
        let (earlier, later) = events.split_at(events.partition_point(|event| event.at <= at));
        let report = earlier.iter().rfind(|event| event.is(LogEvent::VolumeFull));
        let start = report.map_or(at, |report| report.at);
        NodeFault::FullDisk(TimeSpan { start, end: shortage_end(later, LogEvent::VolumeHasRoom) })
    }

    /// The node's disk fault during `period`, if any.
    pub(super) fn disk_fault(&self, node: u16, period: TimeSpan) -> Option<NodeFault<'a>> {
        let events = self.node_events(node);
        let widened = period.with_tolerance();
        let last_shortage = (0..events.len())
            .filter_map(|index| disk_full_span(&events[index..]))
            .rfind(|span| span.start <= widened.end && span.end >= widened.start);
        if let Some(span) = last_shortage {
            return Some(NodeFault::FullDisk(span));
        }
        let slow_syncs = events.iter().filter_map(TimedEvent::slow_sync);
        let relevant = slow_syncs.filter(|sync| period.may_be_due_to(sync.span));
        relevant.max_by_key(|sync| sync.span.duration_millis()).map(NodeFault::SlowDisk)
    }
}

/// The exit event of a process, or else its last sign of life.
fn final_event<'e, 'a>(process_events: &'e [TimedEvent<'a>]) -> Option<&'e TimedEvent<'a>> {
    // After a panic, other threads may still record events after `stopped`.
    let stop_event = process_events.iter().rfind(|event| event.is(LogEvent::Stopped));
    // The next process may log events before its `node_started`, and those must be skipped. They
    // have no role yet, or one of these startup roles.
    let is_startup_event =
        |event: &TimedEvent<'_>| matches!(event.role(), "" | "forming" | "repairing");
    stop_event.or_else(|| process_events.iter().rfind(|event| !is_startup_event(event)))
}

/// Classifies the exit of a process by its last event.
fn classify_exit<'a>(last_event: &TimedEvent<'a>, restarted_at: Option<i64>) -> NodeFault<'a> {
    if !last_event.is(LogEvent::Stopped) {
        return NodeFault::Killed { restarted_at };
    }
    let at = last_event.at;
    let exit_code = last_event.u64_detail(field!(Stopped, code)).unwrap_or_default();
    let is_by_signal = exit_code > SIGNAL_EXIT_BASE && exit_code != ABORT_EXIT_CODE;
    if exit_code == 0 || is_by_signal {
        NodeFault::Stopped { at, restarted_at }
    } else {
        NodeFault::Failed { at, exit_code, reason: last_event.str_detail(field!(Stopped, reason)) }
    }
}

/// The period in which a node's disk was full, if the first of `events` is `disk_full`.
pub(super) fn disk_full_span(events: &[TimedEvent<'_>]) -> Option<TimeSpan> {
    let (first, later_events) = events.split_first()?;
    first.is(LogEvent::DiskFull).then(|| TimeSpan {
        start: first.at,
        end: shortage_end(later_events, LogEvent::DiskHasRoom),
    })
}

/// When a disk or memory shortage ends: at the next `recovery_event`, or at a restart. A node that
/// is still short after a restart reports a new shortage.
pub(super) fn shortage_end(later_events: &[TimedEvent<'_>], recovery_event: LogEvent) -> i64 {
    let end = later_events
        .iter()
        .find(|event| event.is(recovery_event) || event.is(LogEvent::NodeStarted));
    end.map_or(ONGOING, |event| event.at)
}

impl TimedEvent<'_> {
    /// The slow sync that the event reports.
    pub(super) fn slow_sync(&self) -> Option<SlowSync> {
        match self.kind()? {
            LogEvent::SlowSync => {
                // If the event aggregates several syncs, `took_seconds` may be the duration of an
                // earlier one.
                let last_sync = self.reported_span(field!(SlowSync, last_seconds));
                let span =
                    last_sync.or_else(|| self.reported_span(field!(SlowSync, took_seconds)))?;
                Some(SlowSync { span, is_finished: true })
            }
            LogEvent::DiskWaits => Some(SlowSync {
                span: self.reported_span(field!(DiskWaits, since_seconds))?,
                is_finished: false,
            }),
            _ => None,
        }
    }

    /// The stall that the event reports, if it is a `was_away` event.
    pub(super) fn event_loop_stall(&self) -> Option<EventLoopStall> {
        if !self.is(LogEvent::WasAway) {
            return None;
        }
        let span = self.reported_span(field!(WasAway, seconds))?;
        // The kernel's counters may include some time before the stall.
        let clamped_millis =
            |detail| self.millis_detail(detail).map(|millis| millis.min(span.duration_millis()));
        let (Some(ran_millis), Some(waited_millis)) = (
            clamped_millis(field!(WasAway, ran_seconds)),
            clamped_millis(field!(WasAway, waited_seconds)),
        ) else {
            return Some(EventLoopStall { span, reason: StallReason::Unknown });
        };
        let is_most_of_span = |millis: i64| 2 * millis >= span.duration_millis();
        let reason = if is_most_of_span(waited_millis) {
            StallReason::CpuStarved { waited_millis }
        } else if is_most_of_span(ran_millis) {
            StallReason::Busy
        } else if is_most_of_span(ran_millis + waited_millis) {
            StallReason::Unknown
        } else {
            StallReason::Suspended
        };
        Some(EventLoopStall { span, reason })
    }
}

impl NodeFault<'_> {
    pub(super) fn is_stall(&self) -> bool {
        matches!(self, NodeFault::Stalled(_))
    }

    /// The short form of the fault, without details.
    pub(super) fn condition(&self) -> NodeCondition {
        match self {
            NodeFault::Killed { .. } => NodeCondition::Killed,
            NodeFault::Stopped { .. } => NodeCondition::ShutDown,
            NodeFault::Failed { .. } => NodeCondition::Failed,
            NodeFault::Stalled(_) => NodeCondition::Stalled,
            NodeFault::FullDisk(_) => NodeCondition::FullDisk,
            NodeFault::SlowDisk(_) => NodeCondition::SlowDisk,
        }
    }

    /// The cause of an incident in which the leader had this fault, and writes stopped at
    /// `stopped_at`.
    pub(super) fn to_leader_cause(self, leader: u16, stopped_at: i64) -> Cause {
        let stopped_at = match self {
            // A leader rejects writes as soon as its disk is full.
            NodeFault::FullDisk(span) => stopped_at.min(span.start),
            _ => stopped_at,
        };
        Cause::for_node(self.cause_code(), leader, self.describe(&format_leader(leader)))
            .with_writes_stopped_at(stopped_at)
    }

    fn cause_code(&self) -> CauseCode {
        match self {
            NodeFault::Killed { .. } => CauseCode::Killed,
            NodeFault::Stopped { .. } => CauseCode::Stopped,
            NodeFault::Failed { .. } => CauseCode::Failed,
            NodeFault::Stalled(stall) => match stall.reason {
                StallReason::Suspended | StallReason::Unknown => CauseCode::Paused,
                StallReason::CpuStarved { .. } => CauseCode::Overloaded,
                StallReason::Busy => CauseCode::Busy,
            },
            NodeFault::FullDisk(_) => CauseCode::FullDisk,
            NodeFault::SlowDisk(_) => CauseCode::SlowDisk,
        }
    }

    /// Describes the fault in full, as a clause about `node_name`.
    pub(super) fn describe(&self, node_name: &str) -> String {
        let restart_suffix = |restarted_at: Option<i64>| match restarted_at {
            Some(at) => format!(", and was restarted at {}", format_time_of_day(at)),
            None => String::new(),
        };
        let format_span = |span: TimeSpan| {
            format!("{} to {}", format_time_of_day(span.start), format_time_of_day(span.end))
        };
        match *self {
            NodeFault::Killed { restarted_at } => {
                let restart_suffix = restart_suffix(restarted_at);
                format!(
                    "{node_name} exited without shutting down: it was killed or \
                     crashed{restart_suffix}"
                )
            }
            NodeFault::Stopped { restarted_at, .. } => {
                format!("{node_name} was told to stop{}", restart_suffix(restarted_at))
            }
            NodeFault::Failed { exit_code, reason, .. } => {
                format!(
                    "{node_name} exited with code {exit_code}: {}",
                    fd_limit::rewrite_advice(reason)
                )
            }
            NodeFault::Stalled(stall) => format!("{node_name} {}", stall.describe()),
            NodeFault::FullDisk(full_span) if full_span.is_ongoing() => {
                format!(
                    "the disk of {node_name} has been full since {}",
                    format_time_of_day(full_span.start)
                )
            }
            NodeFault::FullDisk(full_span) => {
                format!("the disk of {node_name} was full from {}", format_span(full_span))
            }
            NodeFault::SlowDisk(SlowSync { span, is_finished: true }) => {
                let duration = format_millis(span.duration_millis());
                format!(
                    "the disk of {node_name} took {duration} for one sync ({})",
                    format_span(span)
                )
            }
            NodeFault::SlowDisk(SlowSync { span, is_finished: false }) => {
                format!(
                    "the disk of {node_name} was stuck in one sync from {} on",
                    format_time_of_day(span.start)
                )
            }
        }
    }
}

impl EventLoopStall {
    /// The text that follows the node's name.
    fn describe(&self) -> String {
        let duration = format_millis(self.span.duration_millis());
        match self.reason {
            StallReason::Suspended => format!(
                "stalled for {duration}: its process was stopped, or its host was suspended or \
                 swapping"
            ),
            StallReason::CpuStarved { waited_millis } => format!(
                "stalled for {duration}, because its host was overloaded: it waited {} for a CPU",
                format_millis(waited_millis)
            ),
            StallReason::Busy => {
                format!("was unresponsive for {duration}, because its own work kept it busy")
            }
            StallReason::Unknown => format!("stalled for {duration}"),
        }
    }
}
