//! Runs a plan: starts its threads, follows their progress, and combines their results.

use std::sync::Mutex;
use std::sync::atomic::Ordering;
use std::thread::{self, Scope, ScopedJoinHandle};
use std::time::{Duration, Instant};
use std::{io, mem};

use hdrhistogram::Histogram;
use raft_model::Index;
use raft_wire::Consistency;

use super::cluster::{Cluster, read_log_time};
use super::interrupt::Interrupt;
use super::ledger::Ledger;
use super::load::{Load, Tally};
use super::observer::Event;
use super::plan::Plan;
use super::shared::Shared;
use super::timeline::{Figures, Second, Timeline};
use super::watchers::Watcher;
use crate::codes::Code;
use crate::context::Context;
use crate::error::CliError;
use crate::output;
use crate::progress::Progress;

/// How often progress is printed.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(100);

/// A cluster that doesn't answer for longer than this at the end of a measurement counts as down.
const MAX_SILENCE: Duration = Duration::from_secs(2);

/// The result of one run.
pub(super) struct Measurement {
    pub(super) plan: Plan,
    pub(super) total: Figures,
    pub(super) seconds: Vec<Second>,
    pub(super) tally: Tally,
    /// The events that all watchers have received.
    pub(super) watch_events: u64,
    pub(super) events: Vec<Event>,
    pub(super) nodes_down: Vec<u16>,
    pub(super) entries_per_write: Option<f64>,
}

impl Measurement {
    pub(super) fn latencies(&self) -> Histogram<u64> {
        self.total.latencies(self.plan.kinds())
    }

    /// The rate of something that happened this often.
    pub(super) fn per_second(&self, count: u64) -> f64 {
        if count == 0 { 0.0 } else { count as f64 / self.tally.measured.as_secs_f64() }
    }
}

/// What the threads of a run return.
struct Ran {
    tally: Tally,
    watch_events: u64,
    last_answer: Instant,
    /// Whether they were stopped because nothing was answered.
    has_stalled: bool,
}

/// Runs plans on one cluster.
pub(super) struct Runner<'a> {
    pub(super) cluster: &'a Cluster,
    pub(super) context: &'a Context,
    pub(super) interrupt: &'a Interrupt,
    /// The writes of all runs.
    pub(super) ledger: Ledger,
}

impl Runner<'_> {
    /// Writes every key once.
    pub(super) fn fill(&mut self, plan: &Plan) -> Result<(), CliError> {
        let missing = plan.keys - self.run(&plan.filling())?.total.ops;
        if missing > 0 && !self.interrupt.has_come() {
            output::note(&format!(
                "{missing} of the keys couldn't be written before they are read"
            ));
        }
        Ok(())
    }

    /// Warms up and measures.
    pub(super) fn measure(&mut self, plan: &Plan) -> Result<Measurement, CliError> {
        if plan.requests.is_none() || plan.warm_up.is_zero() {
            return self.run(plan);
        }
        // The count is only exact if no request of the warm-up is still in flight.
        let counted = Plan { warm_up: Duration::ZERO, ..plan.clone() };
        self.run(&Plan { requests: None, measured: Duration::ZERO, ..plan.clone() })?;
        Ok(Measurement { plan: plan.clone(), ..self.run(&counted)? })
    }

    fn run(&mut self, plan: &Plan) -> Result<Measurement, CliError> {
        let Runner { cluster, context, .. } = *self;
        let watchers = Watcher::open_all(plan, cluster, context)?;
        let opened_at = plan.session.then(|| read_log_time(Consistency::Linearizable, context));
        let before = cluster.written(context).filter(|_| plan.writes());
        cluster.observer.view().begin_run();
        let shared = Shared::new(plan, opened_at.transpose()?);
        shared.stop.store(self.interrupt.has_come(), Ordering::Relaxed);
        let mut timeline = Timeline::new(plan.kinds());
        let ran = self.run_threads(plan, &shared, watchers, &mut timeline);
        let mut ran = ran.map_err(|error| failed(&error))?;
        let (total, seconds) = timeline.finish();
        if !self.interrupt.has_come() {
            check_silence(plan, &shared, &ran, &total)?;
        }
        self.ledger.add(mem::take(&mut ran.tally.ledger));
        let entries_per_write =
            before.and_then(|before| cluster.written(context)?.entries_per_write(before));
        let view = cluster.observer.view();
        Ok(Measurement {
            plan: plan.clone(),
            total,
            seconds,
            tally: ran.tally,
            watch_events: ran.watch_events,
            events: view.events(shared.window.measured_from),
            nodes_down: view.were_down.iter().copied().collect(),
            entries_per_write,
        })
    }

    fn run_threads(
        &self,
        plan: &Plan,
        shared: &Shared,
        watchers: Vec<Watcher>,
        timeline: &mut Timeline,
    ) -> io::Result<Ran> {
        if watchers.is_empty() {
            return self.run_load(plan, shared, timeline);
        }
        let recorder = &Mutex::new(timeline.recorder(shared.window));
        thread::scope(|scope| {
            let start =
                |watcher: Watcher| spawn(scope, "watcher", || watcher.run(shared, recorder));
            let threads: io::Result<Vec<_>> = watchers.into_iter().map(start).collect();
            let result =
                threads.and_then(|threads| Ok((threads, self.run_load(plan, shared, timeline)?)));
            // The watchers must end after a failure, too.
            let last = result.as_ref().map_or(Index::ZERO, |(_, ran)| ran.tally.last_index);
            shared.ended.get_or_init(|| (Instant::now(), last));
            let (threads, ran) = result?;
            Ok(Ran { watch_events: threads.into_iter().map(join).sum(), ..ran })
        })
    }

    fn run_load(&self, plan: &Plan, shared: &Shared, timeline: &mut Timeline) -> io::Result<Ran> {
        thread::scope(|scope| {
            let start = |number| {
                let recorder = timeline.recorder(shared.window);
                let load = Load::new(number, plan, self.cluster, shared, recorder)?;
                spawn(scope, &format!("load {number}"), || load.run())
            };
            let threads: io::Result<Vec<_>> = (0..plan.threads).map(start).collect();
            let threads = threads.inspect_err(|_| shared.stop.store(true, Ordering::Relaxed))?;
            let is_finished = || threads.iter().all(ScopedJoinHandle::is_finished);
            let mut ran = self.follow(plan, shared, timeline, is_finished);
            for thread in threads {
                ran.tally.add(join(thread)?);
            }
            Ok(ran)
        })
    }

    /// Shows progress until the load has finished. Stops it after a signal, or if nothing is answered.
    fn follow(
        &self,
        plan: &Plan,
        shared: &Shared,
        timeline: &mut Timeline,
        is_finished: impl Fn() -> bool,
    ) -> Ran {
        let window = shared.window;
        let mut progress = match plan.requests {
            Some(keys) if plan.is_sequential => Progress::filling(keys),
            Some(requests) => Progress::steps(requests),
            None => Progress::time(window.end - window.start),
        };
        let mut before = 0;
        let mut last_answer = window.start;
        let mut has_stalled = false;
        while !is_finished() {
            thread::sleep(PROGRESS_INTERVAL);
            timeline.collect();
            let now = Instant::now();
            let done = shared.done.load(Ordering::Relaxed);
            let rate = (done - before) as f64 / PROGRESS_INTERVAL.as_secs_f64();
            let phase = if now < window.measured_from { "  warming up" } else { "" };
            progress.set(plan.requests.map_or((now - window.start).as_millis() as u64, |_| done));
            progress.say(format!("{} ops/s{phase}", output::count(rate as u64)));
            if done > before && !has_stalled {
                last_answer = now;
            }
            before = done;
            has_stalled |=
                now.min(window.end) - last_answer > plan.timeout + plan.request_interval();
            if has_stalled || self.interrupt.has_come() {
                shared.stop.store(true, Ordering::Relaxed);
            }
        }
        progress.clear();
        Ran { tally: Tally::default(), watch_events: 0, last_answer, has_stalled }
    }
}

fn spawn<'scope, T: Send + 'scope>(
    scope: &'scope Scope<'scope, '_>,
    name: &str,
    work: impl FnOnce() -> T + Send + 'scope,
) -> io::Result<ScopedJoinHandle<'scope, T>> {
    thread::Builder::new().name(name.to_owned()).spawn_scoped(scope, work)
}

fn join<T>(thread: ScopedJoinHandle<'_, T>) -> T {
    thread.join().expect("a thread of the load generator doesn't panic")
}

/// Fails if the cluster has stopped answering. A change of leader takes less time, and is part of the
/// measurement.
fn check_silence(plan: &Plan, shared: &Shared, ran: &Ran, total: &Figures) -> Result<(), CliError> {
    let done = shared.done.load(Ordering::Relaxed);
    let silence = shared.window.end.saturating_duration_since(ran.last_answer);
    let ends_silent = plan.requests.is_none() && silence > MAX_SILENCE && !total.errors.is_empty();
    match done {
        0 if ran.has_stalled => Err(nothing_done(total)),
        1.. if ran.has_stalled || ends_silent => {
            Err(fell_silent(done, ran.last_answer - shared.window.start, total))
        }
        _ => Ok(()),
    }
}

fn fell_silent(done: u64, after: Duration, total: &Figures) -> CliError {
    let message = format!(
        "the cluster stopped answering {} after the start; there is no result",
        output::duration(after)
    );
    CliError::new(Code::TimedOut, message)
        .detail(format!("{} requests were answered until then", output::count(done)))
        .details(kinds(total))
        .hint("`raft-ctl health` shows what is wrong; `raft-ctl bench clean` deletes the keys")
}

fn failed(error: &io::Error) -> CliError {
    CliError::new(Code::LocalIo, format!("the load can't be generated: {error}"))
        .hint("each connection takes a file: see `ulimit -n`")
}

pub(super) fn nothing_done(total: &Figures) -> CliError {
    // If all requests failed in the same way, that is the error.
    let mut names = total.errors.keys();
    let code = names.next().filter(|_| total.errors.len() == 1).and_then(|name| Code::named(name));
    let hint = match code {
        Some(Code::TooLarge) => "see --value-size, and MaxValueSize in raft.ini",
        _ => "`raft-ctl health` shows what is wrong",
    };
    CliError::new(code.unwrap_or(Code::TimedOut), "not a single request was carried out")
        .details(kinds(total))
        .hint(hint)
}

/// How often requests failed, by error code.
fn kinds(total: &Figures) -> impl Iterator<Item = String> {
    total.errors.iter().map(|(code, count)| format!("{}  {code}", output::count(*count)))
}
