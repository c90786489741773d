//! Finds the periods in which slow scripts, commands or state machine calls on the leader delayed
//! writes.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use raft_ctl_core::output::Seconds;
use raft_model::events::LogEvent;
use raft_state::machine::custom::SNAPSHOT_CHUNKS_METHOD;

use super::cause::{Cause, CauseCode};
use super::formatting::{format_leader, format_millis, format_timestamp, join_with_and};
use super::time_span::TimeSpan;
use super::timeline::{TimedEvent, Timeline};
use super::write_pause::WritePause;
use crate::commands::events::field;

/// Reports that are at most this far apart belong to one incident. During a long series of slow
/// executions, a node records only one report in ten seconds.
const MAX_GAP_MILLIS: i64 = 11_000;

/// The maximum number of scripts that a sentence lists.
const MAX_LISTED_SCRIPTS: usize = 3;

/// Closely spaced `slow_execution` or `slow_machine` events of one leader.
struct SlowExecutionSeries<'a> {
    leader: u16,
    term: u64,
    span: TimeSpan,
    /// How long the executor was busy within `span`.
    busy_millis: i64,
    /// The longest run of each script in milliseconds, by the script's digest.
    longest_runs: BTreeMap<&'a str, i64>,
    /// The slow methods of a custom state machine.
    methods: BTreeSet<&'a str>,
}

/// Returns a pause for each series of slow executions whose periods `is_included` accepts.
pub(super) fn find_pauses(
    timeline: &Timeline<'_>,
    is_included: impl Fn(TimeSpan) -> bool,
) -> Vec<WritePause> {
    let mut all_series: Vec<SlowExecutionSeries<'_>> = Vec::new();
    for report in timeline.all_events().filter_map(SlowExecutionSeries::from_event) {
        // An execution is also slow if the whole process stalls, which is a separate incident.
        if !is_included(report.span) || timeline.was_stalled(report.leader, report.span) {
            continue;
        }
        match all_series.last_mut() {
            Some(series) if report.is_continuation_of(series) => series.append(report),
            _ => all_series.push(report),
        }
    }
    all_series.iter().map(SlowExecutionSeries::to_pause).collect()
}

impl<'a> SlowExecutionSeries<'a> {
    /// Creates a single-event series, if the event reports a slow execution.
    fn from_event(event: &TimedEvent<'a>) -> Option<SlowExecutionSeries<'a>> {
        let mut methods = BTreeSet::new();
        // Neither a follower's state machine nor a snapshot iterator delays writes.
        if event.is(LogEvent::SlowMachine)
            && event.role() == "leader"
            && event.str_detail(field!(SlowMachine, method)) != SNAPSHOT_CHUNKS_METHOD
        {
            methods.insert(event.str_detail(field!(SlowMachine, method)));
        } else if !event.is(LogEvent::SlowExecution) {
            return None;
        }
        let busy_millis = event.millis_detail(field!(SlowMachine | SlowExecution, seconds))?;
        let mut longest_runs = BTreeMap::new();
        if let Some(run_millis) = event.millis_detail(field!(SlowExecution, script_seconds)) {
            longest_runs.insert(event.str_detail(field!(SlowExecution, script)), run_millis);
        }
        let span = TimeSpan::ending_at(event.at, busy_millis);
        Some(SlowExecutionSeries {
            leader: event.node_id(),
            term: event.term(),
            span,
            busy_millis,
            longest_runs,
            methods,
        })
    }

    fn is_continuation_of(&self, earlier: &SlowExecutionSeries<'a>) -> bool {
        let has_same_leader = self.leader == earlier.leader && self.term == earlier.term;
        has_same_leader && self.span.start - earlier.span.end <= MAX_GAP_MILLIS
    }

    fn append(&mut self, later: SlowExecutionSeries<'a>) {
        self.span.end = later.span.end;
        // A stalled state machine reports the same call repeatedly.
        let span_millis = self.span.end.saturating_sub(self.span.start);
        self.busy_millis = self.busy_millis.saturating_add(later.busy_millis).min(span_millis);
        self.methods.extend(later.methods);
        for (digest, run_millis) in later.longest_runs {
            let longest = self.longest_runs.entry(digest).or_insert(run_millis);
            *longest = run_millis.max(*longest);
        }
    }

    /// Lists the scripts, slowest first: `the script 9f3c (up to 190 ms a call) and ...`.
    fn describe_scripts(&self) -> String {
        let mut slowest_first: Vec<_> = self.longest_runs.iter().collect();
        slowest_first.sort_by_key(|(_digest, run_millis)| Reverse(**run_millis));
        let mut names = Vec::new();
        for (digest, run_millis) in slowest_first.into_iter().take(MAX_LISTED_SCRIPTS) {
            let longest_run = format_millis(*run_millis);
            names
                .push(format!("the script {} (up to {longest_run} a call)", digest.escape_debug()));
        }
        if self.longest_runs.len() > MAX_LISTED_SCRIPTS {
            names.push("others".to_owned());
        }
        join_with_and(&names)
    }

    fn describe_methods(&self) -> String {
        let quote_method = |method: &&str| format!("`{}`", method.escape_debug());
        let methods: Vec<String> = self.methods.iter().map(quote_method).collect();
        format!("slow calls of its state machine's {}", join_with_and(&methods))
    }

    fn to_pause(&self) -> WritePause {
        let has_scripts = !self.longest_runs.is_empty();
        let (code, work) = if has_scripts {
            (CauseCode::SlowScript, self.describe_scripts())
        } else if !self.methods.is_empty() {
            (CauseCode::SlowMachine, self.describe_methods())
        } else {
            (CauseCode::SlowCommand, "slow commands of Redis or etcd clients".to_owned())
        };
        let message = format!("{} was running {work}", format_leader(self.leader));
        let time = format_timestamp(self.span.start);
        let busy_time = format_millis(self.busy_millis);
        let headline =
            format!("Writes were held up for at least {busy_time} from {time} on: {message}.");
        let mut explanation =
            "The leader runs one at a time, and other writes wait meanwhile.".to_owned();
        if has_scripts {
            explanation += " A script's name is the SHA-1 of its text.";
        }
        WritePause {
            time,
            term: Some(self.term),
            leader: Some(self.leader),
            cause: Cause::for_node(code, self.leader, message)
                .with_writes_stopped_at(self.span.start),
            writes_stopped_seconds: Some(Seconds::from_millis(self.busy_millis)),
            overload: None,
            sentences: vec![headline, explanation],
            span: self.span,
        }
    }
}
