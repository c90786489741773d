//! Times in which writes waited, because the leader executed slow scripts or commands, or had a slow state machine.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use raft_ctl_core::output::Seconds;
use raft_state::machine::own::SNAPSHOT_CHUNKS;

use super::cause::{Cause, CauseCode};
use super::pause::Pause;
use super::span::Span;
use super::timeline::{TimedEvent, Timeline};
use super::words::{duration, list, the_leader, timestamp};

/// Reports that are at most this far apart belong to one incident. During a long series of slow
/// executions, a node records only one report in ten seconds.
const MAX_GAP_MILLIS: i64 = 11_000;

/// The most scripts that a sentence names.
const MAX_NAMED_SCRIPTS: usize = 3;

/// Events `slow_execution` or `slow_machine` of one leader that follow each other closely.
struct Series<'a> {
    leader: u16,
    term: u64,
    span: Span,
    /// How long the executor was busy within `span`.
    busy_millis: i64,
    /// The longest run of each script in milliseconds, by the script's digest.
    longest_runs: BTreeMap<&'a str, i64>,
    /// The methods that a program's own machine was busy with.
    methods: BTreeSet<&'a str>,
}

/// A pause for each series of slow executions that hasn't ended before `start`.
pub(super) fn slow_executions(timeline: &Timeline<'_>, start: i64) -> Vec<Pause> {
    let mut all_series: Vec<Series<'_>> = Vec::new();
    for report in timeline.all_events().filter_map(Series::of_report) {
        // An execution also takes long if the whole process stands still. That is another incident.
        if timeline.stood_still(report.leader, report.span) {
            continue;
        }
        match all_series.last_mut() {
            Some(series) if report.continues(series) => series.append(report),
            _ => all_series.push(report),
        }
    }
    all_series.iter().filter(|series| series.span.to > start).map(Series::to_pause).collect()
}

impl<'a> Series<'a> {
    /// The series that consists only of this event, if it is such a report.
    fn of_report(event: &TimedEvent<'a>) -> Option<Series<'a>> {
        let mut methods = BTreeSet::new();
        // The machine of a follower holds up no write, nor does the iterator of a snapshot.
        if event.is("slow_machine")
            && event.role() == "leader"
            && event.text("method") != SNAPSHOT_CHUNKS
        {
            methods.insert(event.text("method"));
        } else if !event.is("slow_execution") {
            return None;
        }
        let busy_millis = event.millis("seconds")?;
        let mut longest_runs = BTreeMap::new();
        if let Some(run_millis) = event.millis("script_seconds") {
            longest_runs.insert(event.text("script"), run_millis);
        }
        let span = Span::ending_at(event.at, busy_millis);
        Some(Series {
            leader: event.author(),
            term: event.term(),
            span,
            busy_millis,
            longest_runs,
            methods,
        })
    }

    fn continues(&self, earlier: &Series<'a>) -> bool {
        let has_same_leader = self.leader == earlier.leader && self.term == earlier.term;
        has_same_leader && self.span.from - earlier.span.to <= MAX_GAP_MILLIS
    }

    fn append(&mut self, later: Series<'a>) {
        self.span.to = later.span.to;
        // A stalled machine reports the same call again and again.
        let length = self.span.to.saturating_sub(self.span.from);
        self.busy_millis = self.busy_millis.saturating_add(later.busy_millis).min(length);
        self.methods.extend(later.methods);
        for (digest, run_millis) in later.longest_runs {
            let longest = self.longest_runs.entry(digest).or_insert(run_millis);
            *longest = run_millis.max(*longest);
        }
    }

    /// `the script 9f3c (up to 190 ms a call) and ...`, the slowest first.
    fn describe_scripts(&self) -> String {
        let mut slowest_first: Vec<_> = self.longest_runs.iter().collect();
        slowest_first.sort_by_key(|(_digest, run_millis)| Reverse(**run_millis));
        let mut names = Vec::new();
        for (digest, run_millis) in slowest_first.into_iter().take(MAX_NAMED_SCRIPTS) {
            let longest_run = duration(*run_millis);
            names
                .push(format!("the script {} (up to {longest_run} a call)", digest.escape_debug()));
        }
        if self.longest_runs.len() > MAX_NAMED_SCRIPTS {
            names.push("others".to_owned());
        }
        list(&names)
    }

    fn describe_methods(&self) -> String {
        let quoted = |method: &&str| format!("`{}`", method.escape_debug());
        let methods: Vec<String> = self.methods.iter().map(quoted).collect();
        format!("slow calls of its state machine's {}", list(&methods))
    }

    fn to_pause(&self) -> Pause {
        let has_scripts = !self.longest_runs.is_empty();
        let (code, work) = match has_scripts {
            true => (CauseCode::SlowScript, self.describe_scripts()),
            false if !self.methods.is_empty() => (CauseCode::SlowMachine, self.describe_methods()),
            false => (CauseCode::SlowCommand, "slow commands of Redis or etcd clients".to_owned()),
        };
        let message = format!("{} was running {work}", the_leader(self.leader));
        let time = timestamp(self.span.from);
        let busy = duration(self.busy_millis);
        let headline =
            format!("Writes were held up for at least {busy} from {time} on: {message}.");
        let mut background =
            "The leader runs one at a time, and other writes wait meanwhile.".to_owned();
        if has_scripts {
            background += " A script's name is the SHA-1 of its text.";
        }
        Pause {
            time,
            term: Some(self.term),
            leader: Some(self.leader),
            cause: Cause::of_node(code, self.leader, message).since(self.span.from),
            writes_stopped_seconds: Some(Seconds::of_millis(self.busy_millis)),
            sentences: vec![headline, background],
            span: self.span,
        }
    }
}
