//! Times in which writes waited, because the leader executed slow scripts or commands.

use super::cause::Cause;
use super::pause::Pause;
use super::timeline::{Moment, Timeline};
use super::trouble::Span;
use super::words::{lasted, listed, moment};
use crate::output::Seconds;

/// Reports that are at most this far apart belong to one incident, in milliseconds. Of a long series, a
/// node records only one in ten seconds.
const MAX_GAP_MILLIS: i64 = 11_000;

/// The most scripts that a sentence names.
const MAX_SCRIPTS: usize = 3;

/// Reports of one leader that follow each other closely.
struct Series<'a> {
    leader: u16,
    term: u64,
    span: Span,
    /// How long the executor was busy within `span`, in milliseconds.
    busy: i64,
    /// The digests of the scripts, each with its longest run in milliseconds.
    scripts: Vec<(&'a str, i64)>,
}

/// All such times that haven't ended before `begin`.
pub(super) fn executions(timeline: &Timeline<'_>, begin: i64) -> Vec<Pause> {
    let mut all: Vec<Series<'_>> = timeline.all().filter_map(Series::of).collect();
    // A job also takes long if the whole process stands still.
    let stood_still = |series: &Series<'_>| {
        timeline.halt(series.leader, series.span).is_some_and(|trouble| trouble.is_standstill())
    };
    all.retain(|series| !stood_still(series));
    all.dedup_by(|later, series| series.absorb(later));
    all.into_iter().filter(|series| series.span.to > begin).map(Series::pause).collect()
}

impl<'a> Series<'a> {
    /// The series of a single report, if the event is one.
    fn of(report: &Moment<'a>) -> Option<Series<'a>> {
        let busy = report.millis("seconds").filter(|_| report.is("slow_execution"))?;
        let script = report.millis("script_seconds").map(|took| (report.text("script"), took));
        Some(Series {
            leader: report.event.node.number(),
            term: report.term(),
            span: Span { from: report.at - busy, to: report.at },
            busy,
            scripts: script.into_iter().collect(),
        })
    }

    /// Adds a later series if that continues this one. Returns whether it does.
    fn absorb(&mut self, later: &mut Series<'a>) -> bool {
        let continues = (self.leader, self.term) == (later.leader, later.term)
            && later.span.from - self.span.to <= MAX_GAP_MILLIS;
        if continues {
            self.span.to = later.span.to;
            self.busy = self.busy.saturating_add(later.busy);
            self.scripts.append(&mut later.scripts);
        }
        continues
    }

    /// `the script 9f3c (up to 190 ms a call)`, the slowest first.
    fn named_scripts(&mut self) -> Vec<String> {
        self.scripts.sort_by_key(|(digest, took)| (*digest, -took));
        self.scripts.dedup_by_key(|(digest, _)| *digest);
        self.scripts.sort_by_key(|(_, took)| -took);
        let name = |(digest, took): &(&str, i64)| {
            format!("the script {} (up to {} a call)", digest.escape_debug(), lasted(*took))
        };
        let others = (self.scripts.len() > MAX_SCRIPTS).then(|| "others".to_owned());
        self.scripts.iter().take(MAX_SCRIPTS).map(name).chain(others).collect()
    }

    fn pause(mut self) -> Pause {
        let (code, work, advice) = match &self.named_scripts()[..] {
            [] => ("slow_command", "slow commands of Redis or etcd clients".to_owned(), ""),
            scripts => {
                ("slow_script", listed(scripts), " A script's name is the SHA-1 of its text.")
            }
        };
        let Series { leader, term, span, busy, .. } = self;
        let message = format!("node {leader}, the leader, was running {work}");
        let time = moment(span.from);
        let sentences = vec![
            format!("Writes were held up for at least {} from {time} on: {message}.", lasted(busy)),
            format!("The leader runs one at a time, and other writes wait meanwhile.{advice}"),
        ];
        Pause {
            time,
            term: Some(term),
            leader: Some(leader),
            cause: Cause::new(code, leader, message, Some(span.from)),
            writes_stopped_seconds: Some(Seconds::of_millis(busy)),
            sentences,
            span,
        }
    }
}
