//! A thread-local recorder for the current simulation. It captures the nodes' log lines for the
//! timeline, counts markers (rare states that were reached), and collects the events observed on
//! the nodes' connections.

use std::borrow::Cow;
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::fmt::Write;
use std::sync::Once;

use log::kv::{Key, Value, VisitSource};
use log::{LevelFilter, Log, Metadata, Record};
use raft_model::events::{LogEvent, RoleChangeReason};

use crate::simulation::invariants::tap::ObservedEvent;

thread_local! {
    static RECORDING: RefCell<Recording> = RefCell::default();
}

/// Everything that was recorded in this simulation and hasn't been taken yet.
#[derive(Debug, Default)]
struct Recording {
    keeps_lines: bool,
    /// The nodes' log lines, if `keeps_lines` is set.
    lines: Vec<String>,
    /// The account of the run that `raft-sim replay` prints.
    timeline: Vec<String>,
    events: Vec<ObservedEvent>,
    markers: BTreeMap<MarkerKey, u64>,
}

/// Identifies a marker by the name and the reason of a log event.
pub(crate) type MarkerKey = (&'static str, &'static str);

struct RecordingLogger;

/// Starts a new recording. With `keeps_lines`, the text of every log line is kept.
pub(crate) fn start(keeps_lines: bool) {
    static INSTALL: Once = Once::new();
    INSTALL.call_once(|| {
        // An application's tests may run embedded nodes in the same process. If they have installed
        // their own logger, it still needs the sink.
        if log::set_logger(&RecordingLogger).is_ok() {
            raft_model::events::bypass_event_sink();
        }
    });
    log::set_max_level(LevelFilter::Debug);
    RECORDING.set(Recording { keeps_lines, ..Recording::default() });
}

/// Takes the log lines written since the last call.
pub(crate) fn take_lines() -> Vec<String> {
    RECORDING.with_borrow_mut(|recording| std::mem::take(&mut recording.lines))
}

pub(crate) fn add_to_timeline(line: String) {
    RECORDING.with_borrow_mut(|recording| recording.timeline.push(line));
}

pub(crate) fn take_timeline() -> Vec<String> {
    let take = |recording: &RefCell<Recording>| match recording.try_borrow_mut() {
        Ok(mut recording) => std::mem::take(&mut recording.timeline),
        // A node panicked while it was logging.
        Err(_) => Vec::new(),
    };
    RECORDING.with(take)
}

pub(crate) fn record_event(event: ObservedEvent) {
    RECORDING.with_borrow_mut(|recording| recording.events.push(event));
}

/// Takes the events observed since the last call.
pub(crate) fn take_events() -> Vec<ObservedEvent> {
    RECORDING.with_borrow_mut(|recording| std::mem::take(&mut recording.events))
}

/// Takes the marker counts accumulated since the last call.
pub(crate) fn take_markers() -> BTreeMap<MarkerKey, u64> {
    RECORDING.with_borrow_mut(|recording| std::mem::take(&mut recording.markers))
}

/// Records that a marker was reached. The simulator's own markers use the event name "world".
pub(crate) fn mark(event: &'static str, reason: &'static str) {
    RECORDING
        .with_borrow_mut(|recording| *recording.markers.entry((event, reason)).or_default() += 1);
}

/// Records that one of the markers in [`super::regression_markers`] was reached.
pub(crate) fn mark_regression(name: &'static str) {
    mark("case", name);
}

impl Log for RecordingLogger {
    fn enabled(&self, _: &Metadata<'_>) -> bool {
        true
    }

    fn log(&self, record: &Record<'_>) {
        let text = || Cow::Owned(record.args().to_string());
        let event = &*record.args().as_str().map_or_else(text, Cow::Borrowed);
        RECORDING.with_borrow_mut(|recording| {
            let mut visitor =
                FieldVisitor { reason: None, text: recording.keeps_lines.then(String::new) };
            let result = record.key_values().visit(&mut visitor);
            debug_assert!(result.is_ok(), "the visitor accepts every value");
            if let Some(marker) = super::markers::find_marker(event, visitor.reason.as_deref()) {
                *recording.markers.entry(marker).or_default() += 1;
            }
            if let Some(event) = LogEvent::parse(event) {
                observe_log_event(event, visitor.reason.as_deref(), &mut recording.events);
            }
            if let Some(text) = visitor.text {
                recording.lines.push(format!("{event}{text}"));
            }
        });
    }

    fn flush(&self) {}
}

/// Translates the log events that the checks need.
fn observe_log_event(event: LogEvent, reason: Option<&str>, events: &mut Vec<ObservedEvent>) {
    if event == LogEvent::Transfer && reason == Some(RoleChangeReason::HigherPriority.as_str()) {
        events.push(ObservedEvent::PriorityTransfer);
    }
    events.push(match event {
        LogEvent::Connected => ObservedEvent::PeerAdmitted,
        LogEvent::Serving => ObservedEvent::StartedServing,
        LogEvent::Founding => ObservedEvent::Bootstrapped,
        LogEvent::Transfer => ObservedEvent::LeadershipTransfer,
        LogEvent::AutoJoinBegun => ObservedEvent::AutoJoinStarted,
        LogEvent::Regressed | LogEvent::Suspended => ObservedEvent::DoubtRaised,
        LogEvent::VoteRestored => ObservedEvent::DoubtCleared,
        LogEvent::Configuration => ObservedEvent::ConfigurationChanged,
        LogEvent::SnapshotReceiving if reason == Some("begins") => ObservedEvent::SnapshotReceiving,
        _ => return,
    });
}

/// Visits the key-value fields of one log record.
struct FieldVisitor {
    /// The detail that selects a marker, together with the event name.
    reason: Option<String>,
    /// All fields as ` key=value`. `None` if log lines aren't kept.
    text: Option<String>,
}

impl<'kvs> VisitSource<'kvs> for FieldVisitor {
    fn visit_pair(&mut self, key: Key<'kvs>, value: Value<'kvs>) -> Result<(), log::kv::Error> {
        match key.as_str() {
            "reason" | "what" | "detail" => {
                self.reason = value.to_borrowed_str().map(str::to_owned)
            }
            "applied_before" if value.to_u64() == Some(0) => {
                self.reason = Some("nothing was applied".to_owned());
            }
            _ => {}
        }
        if let Some(text) = &mut self.text {
            write!(text, " {key}={value}")?;
        }
        Ok(())
    }
}
