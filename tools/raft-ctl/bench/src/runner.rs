//! Runs a benchmark plan: spawns the threads, monitors their progress, and merges their results.

use std::sync::Mutex;
use std::sync::atomic::Ordering;
use std::thread::{self, Scope, ScopedJoinHandle};
use std::time::{Duration, Instant, SystemTime};
use std::{io, mem};

use hdrhistogram::Histogram;
use raft_ctl_core::codes::ErrorCode;
use raft_ctl_core::context::Context;
use raft_ctl_core::error::CliError;
use raft_ctl_core::output;
use raft_ctl_core::progress::Progress;
use raft_model::Index;
use raft_wire::Consistency;

use super::bottleneck::RunFigures;
use super::clean;
use super::cluster::{TargetCluster, read_log_time};
use super::counters::{ClusterLoad, CounterSample, FollowerLag, MissingLoad, RoundTrip};
use super::interrupt::InterruptHandler;
use super::ledger::WriteLedger;
use super::observer::ClusterEvent;
use super::overhead::{CpuSample, GeneratorStats};
use super::plan::BenchPlan;
use super::pool::{ConnectError, ConnectionPool};
use super::shared::{ConnectionLimit, SharedState};
use super::timeline::{IntervalStats, LatencyKind, SecondSummary, Timeline};
use super::watchers::Watcher;
use super::worker::{Worker, WorkerStats};

/// How often progress is printed.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(100);

/// The cluster counts as down if it has been unresponsive for longer than this at the end of a
/// measurement.
const MAX_FINAL_STALL: Duration = Duration::from_secs(2);

/// The cluster keeps up with a rate if its throughput reaches this fraction of the rate.
const MIN_THROUGHPUT_RATIO: f64 = 0.95;

/// A follower is behind if its lag has grown by more than the requests in flight, and than the
/// writes of this many seconds.
const MAX_LAG_SECONDS: f64 = 0.5;

/// The result of one run.
pub(super) struct Measurement {
    pub(super) plan: BenchPlan,
    pub(super) totals: IntervalStats,
    pub(super) second_summaries: Vec<SecondSummary>,
    pub(super) worker_stats: WorkerStats,
    /// The events that all watchers have received.
    pub(super) watch_event_count: u64,
    pub(super) cluster_events: Vec<ClusterEvent>,
    pub(super) nodes_down: Vec<u16>,
    /// The followers that were up, but far behind at the end.
    pub(super) nodes_behind: Vec<FollowerLag>,
    /// The average number of entries in each write of the leader's log.
    pub(super) entries_per_write: Option<f64>,
    pub(super) started_at: SystemTime,
    load: Result<ClusterLoad, MissingLoad>,
    round_trip: RoundTrip,
    overload_message: Option<String>,
}

impl Measurement {
    pub(super) fn latencies(&self) -> Histogram<u64> {
        self.totals.latencies(self.plan.latency_kinds())
    }

    pub(super) fn generator_stats(&self) -> GeneratorStats {
        let WorkerStats { overhead, duration, .. } = &self.worker_stats;
        GeneratorStats::new(overhead, self.plan.thread_count, *duration, &self.latencies())
    }

    /// Whether the throughput reached `rate`, or nearly.
    pub(super) fn has_reached(&self, rate: f64) -> bool {
        // The last request may still be in flight at the end.
        self.per_second(self.totals.op_count + 1) >= rate * MIN_THROUGHPUT_RATIO
    }

    pub(super) fn figures(&self) -> RunFigures {
        let plan = &self.plan;
        let max_in_flight = plan.max_in_flight();
        let rate = self.per_second(self.totals.op_count);
        let latency = self.totals.latencies(&[LatencyKind::Read, LatencyKind::Write]).mean() / 1e9;
        let write_bytes = plan.keys_per_request as usize * (plan.key_bytes + plan.value_bytes);
        RunFigures {
            has_kept_up: plan.rate.is_some_and(|rate| self.has_reached(rate)),
            lag: self.nodes_behind.iter().copied().max_by_key(|lag| lag.entries),
            max_in_flight,
            // An open loop's latency includes the wait for a free slot. Little's law bounds the rest.
            request_time: latency.min(max_in_flight as f64 / rate),
            written_bytes_per_second: rate * (1.0 - plan.read_ratio) * write_bytes as f64,
            generator: self.worker_stats.overhead.cpu,
            round_trip: self.round_trip,
            health_message: self.overload_message.clone(),
            load: self.load,
        }
    }

    /// Converts a count into a rate over the measured period.
    pub(super) fn per_second(&self, count: u64) -> f64 {
        if count == 0 { 0.0 } else { count as f64 / self.worker_stats.duration.as_secs_f64() }
    }
}

/// The combined result of the threads of a run.
struct RunOutcome {
    worker_stats: WorkerStats,
    watch_event_count: u64,
    last_response_at: Instant,
    /// Whether the run was aborted because the cluster stopped responding.
    has_stalled: bool,
}

/// Runs plans on one cluster.
pub(super) struct BenchRunner<'a> {
    pub(super) cluster: &'a TargetCluster,
    pub(super) context: &'a Context,
    pub(super) interrupt: &'a InterruptHandler,
    /// The writes of all runs.
    pub(super) ledger: WriteLedger,
}

impl BenchRunner<'_> {
    /// Writes every key once.
    pub(super) fn preload(&mut self, plan: &BenchPlan) -> Result<(), CliError> {
        let missing_count = plan.key_count - self.run(&plan.preload_plan())?.totals.op_count;
        if missing_count > 0 && !self.interrupt.is_triggered() {
            output::print_note(&format!("{missing_count} of the keys couldn't be preloaded"));
        }
        Ok(())
    }

    /// Warms up and measures.
    pub(super) fn measure(&mut self, plan: &BenchPlan) -> Result<Measurement, CliError> {
        if plan.request_count.is_none() || plan.warm_up.is_zero() {
            return self.run(plan);
        }
        // A fixed request count is only exact if no request of the warm-up is still in flight, so
        // the warm-up is a separate run.
        let measured_plan = BenchPlan { warm_up: Duration::ZERO, ..plan.clone() };
        self.run(&BenchPlan { request_count: None, duration: Duration::ZERO, ..plan.clone() })?;
        Ok(Measurement { plan: plan.clone(), ..self.run(&measured_plan)? })
    }

    fn run(&mut self, plan: &BenchPlan) -> Result<Measurement, CliError> {
        let BenchRunner { cluster, context, .. } = *self;
        let watchers = Watcher::open_all(plan, cluster, context)?;
        let pools = self.connect(plan)?;
        let counters_before = CounterSample::take(&cluster.observer, context);
        cluster.observer.view().start_run();
        let (shared, started_at) = (SharedState::new(plan), SystemTime::now());
        shared.should_stop.store(self.interrupt.is_triggered(), Ordering::Relaxed);
        let mut timeline = Timeline::new(plan.latency_kinds());
        let outcome = self.run_threads(plan, &shared, pools, watchers, &mut timeline);
        let mut outcome = outcome.map_err(|error| generator_error(&error))?;
        let (totals, second_summaries) = timeline.finish();
        if let Some(limit) = shared.connection_limit.get() {
            return Err(connection_limit_error(limit, plan, context));
        }
        if !self.interrupt.is_triggered() {
            check_for_stall(plan, &shared, &outcome, &totals, context)?;
        }
        let duration = plan.warm_up + outcome.worker_stats.duration;
        let counters = CounterSample::take(&cluster.observer, context);
        let entries_per_write =
            counters.entries_per_write_since(&counters_before).filter(|_| plan.has_writes());
        self.ledger.merge(mem::take(&mut outcome.worker_stats.ledger));
        let view = cluster.observer.view();
        let seconds = outcome.worker_stats.duration.as_secs_f64().max(MAX_LAG_SECONDS);
        let write_rate = totals.op_count as f64 * (1.0 - plan.read_ratio) / seconds;
        let max_lag = plan.max_in_flight().max((write_rate * MAX_LAG_SECONDS) as u64);
        let mut nodes_behind = counters.lags_since(&counters_before, max_lag);
        nodes_behind.retain(|lag| !view.down_during_run.contains(&lag.node));
        Ok(Measurement {
            plan: plan.clone(),
            totals,
            second_summaries,
            worker_stats: outcome.worker_stats,
            watch_event_count: outcome.watch_event_count,
            cluster_events: view.events(shared.window.warm_up_end),
            nodes_down: view.down_during_run.iter().copied().collect(),
            nodes_behind,
            entries_per_write,
            started_at,
            load: counters.load_since(&counters_before, duration),
            round_trip: view.round_trip(),
            overload_message: view.overload_message.clone(),
        })
    }

    /// Opens the connections of all workers.
    fn connect<'p>(&'p self, plan: &'p BenchPlan) -> Result<Vec<ConnectionPool<'p>>, CliError> {
        let _progress = Progress::spinner("connecting");
        let session_opened_at =
            plan.uses_sessions.then(|| read_log_time(Consistency::Linearizable, self.context));
        let session_opened_at = session_opened_at.transpose()?;
        let open_pool = |worker_id| {
            let pool = ConnectionPool::new(worker_id, plan, self.cluster, session_opened_at);
            let mut pool = pool.map_err(ConnectError::Local)?;
            pool.open_all(|| self.interrupt.is_triggered()).map(|()| pool)
        };
        (0..plan.thread_count).map(open_pool).collect::<Result<_, _>>().map_err(|error| match error
        {
            ConnectError::Limit(limit) => connection_limit_error(&limit, plan, self.context),
            ConnectError::Local(error) => generator_error(&error),
        })
    }

    fn run_threads(
        &self,
        plan: &BenchPlan,
        shared: &SharedState,
        pools: Vec<ConnectionPool<'_>>,
        watchers: Vec<Watcher>,
        timeline: &mut Timeline,
    ) -> io::Result<RunOutcome> {
        if watchers.is_empty() {
            return self.run_workers(plan, shared, pools, timeline);
        }
        let recorder = &Mutex::new(timeline.new_recorder(shared.window));
        thread::scope(|scope| {
            let spawn_watcher = |watcher: Watcher| {
                spawn(scope, "watcher", || {
                    let cpu_before = CpuSample::now();
                    (watcher.run(shared, recorder), cpu_before.usage_since())
                })
            };
            let threads: io::Result<Vec<_>> = watchers.into_iter().map(spawn_watcher).collect();
            let result = threads.and_then(|threads| {
                Ok((threads, self.run_workers(plan, shared, pools, timeline)?))
            });
            // The watchers must stop even if the workers failed.
            let last_index =
                result.as_ref().map_or(Index::ZERO, |(_, outcome)| outcome.worker_stats.last_index);
            shared.load_end.get_or_init(|| (Instant::now(), last_index));
            let (threads, mut outcome) = result?;
            for (event_count, cpu_usage) in threads.into_iter().map(join) {
                outcome.watch_event_count += event_count;
                outcome.worker_stats.overhead.cpu.merge(cpu_usage);
            }
            Ok(outcome)
        })
    }

    fn run_workers(
        &self,
        plan: &BenchPlan,
        shared: &SharedState,
        pools: Vec<ConnectionPool<'_>>,
        timeline: &mut Timeline,
    ) -> io::Result<RunOutcome> {
        thread::scope(|scope| {
            let spawn_worker = |(worker_id, pool)| {
                let recorder = timeline.new_recorder(shared.window);
                let worker = Worker::new((worker_id, pool), plan, shared, recorder);
                spawn(scope, &format!("load {worker_id}"), || worker.run())
            };
            let threads: io::Result<Vec<_>> = (0..).zip(pools).map(spawn_worker).collect();
            let threads =
                threads.inspect_err(|_| shared.should_stop.store(true, Ordering::Relaxed))?;
            let is_finished = || threads.iter().all(ScopedJoinHandle::is_finished);
            let mut outcome = self.monitor_progress(plan, shared, timeline, is_finished);
            for thread in threads {
                outcome.worker_stats.merge(join(thread)?);
            }
            Ok(outcome)
        })
    }

    /// Shows progress until the workers have finished. Stops them on a signal, or if the cluster
    /// stops responding.
    fn monitor_progress(
        &self,
        plan: &BenchPlan,
        shared: &SharedState,
        timeline: &mut Timeline,
        is_finished: impl Fn() -> bool,
    ) -> RunOutcome {
        let window = shared.window;
        let mut progress = match plan.request_count {
            Some(key_count) if plan.is_preload => Progress::preload(key_count),
            Some(request_count) => Progress::steps(request_count),
            None => Progress::time(window.end - window.start),
        };
        let mut prev_completed = 0;
        let mut last_response_at = window.start;
        let mut has_stalled = false;
        let mut checked_at = window.start;
        while !is_finished() {
            thread::sleep(PROGRESS_INTERVAL);
            timeline.merge_received();
            let now = Instant::now();
            // A pause of this process isn't silence of the cluster.
            last_response_at += (now - checked_at).saturating_sub(2 * PROGRESS_INTERVAL);
            checked_at = now;
            let completed_count = shared.completed_count.load(Ordering::Relaxed);
            let rate = (completed_count - prev_completed) as f64 / PROGRESS_INTERVAL.as_secs_f64();
            let phase = if now < window.warm_up_end { "  warming up" } else { "" };
            progress.set_position(
                plan.request_count
                    .map_or((now - window.start).as_millis() as u64, |_| completed_count),
            );
            progress.set_message(format!("{} ops/s{phase}", output::format_count(rate as u64)));
            if completed_count > prev_completed && !has_stalled {
                last_response_at = now;
            }
            prev_completed = completed_count;
            // At a low open-loop rate, a whole request interval may pass without any response.
            has_stalled |=
                now.min(window.end) - last_response_at > plan.timeout + plan.request_interval();
            if has_stalled || self.interrupt.is_triggered() {
                shared.should_stop.store(true, Ordering::Relaxed);
            }
        }
        progress.clear();
        RunOutcome {
            worker_stats: WorkerStats::default(),
            watch_event_count: 0,
            last_response_at,
            has_stalled,
        }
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

/// Fails if the cluster has stopped responding. A leader change causes a shorter stall, and is part
/// of the measurement.
fn check_for_stall(
    plan: &BenchPlan,
    shared: &SharedState,
    outcome: &RunOutcome,
    totals: &IntervalStats,
    context: &Context,
) -> Result<(), CliError> {
    let completed_count = shared.completed_count.load(Ordering::Relaxed);
    let final_stall = shared.window.end.saturating_duration_since(outcome.last_response_at);
    let stalled_at_end = plan.request_count.is_none()
        && final_stall > MAX_FINAL_STALL
        && !totals.errors_by_code.is_empty();
    match completed_count {
        0 if outcome.has_stalled => Err(all_failed_error(totals)),
        1.. if outcome.has_stalled || stalled_at_end => Err(stalled_error(
            completed_count,
            outcome.last_response_at - shared.window.start,
            totals,
        )
        .hint(format!("`raft-ctl health` shows what is wrong; {}", clean::hint(context)))),
        _ => Ok(()),
    }
}

fn stalled_error(completed_count: u64, elapsed: Duration, totals: &IntervalStats) -> CliError {
    let (code, problem) = match most_frequent_code(totals) {
        Some(
            code @ (ErrorCode::DiskFull | ErrorCode::MemoryFull | ErrorCode::PermissionDenied),
        ) => (code, "began to reject all requests"),
        _ => (ErrorCode::TimedOut, "stopped responding"),
    };
    let message = format!(
        "the cluster {problem} {} after the start; there is no result",
        output::format_duration(elapsed)
    );
    CliError::new(code, message)
        .detail(format!("{} requests had completed by then", output::format_count(completed_count)))
        .details(format_error_counts(totals))
}

fn connection_limit_error(
    limit: &ConnectionLimit,
    plan: &BenchPlan,
    context: &Context,
) -> CliError {
    let ConnectionLimit { node, message: rejection } = limit;
    let connections = output::pluralize(plan.client_count.into(), "connection", "connections");
    let message = format!("node {node} has no room for {connections}; there is no result");
    CliError::new(ErrorCode::Busy, message).detail(rejection).hint(format!(
        "lower --clients, or raise MaxConnections in raft.ini and the node's file descriptor \
         limit; {}",
        clean::hint(context)
    ))
}

fn generator_error(error: &io::Error) -> CliError {
    CliError::new(ErrorCode::LocalIo, format!("the load can't be generated: {error}"))
        .hint("each connection needs a file descriptor: see `ulimit -n`")
}

/// Returns an error if more requests have failed than succeeded.
pub(super) fn mostly_failed_error(totals: &IntervalStats) -> Option<CliError> {
    (totals.failed_count > totals.op_count).then(|| {
        let code = most_frequent_code(totals).unwrap_or(ErrorCode::TimedOut);
        CliError::new(code, "most requests failed, so the result isn't valid")
            .details(format_error_counts(totals))
            .hint("`raft-ctl health` shows what is wrong")
    })
}

fn most_frequent_code(totals: &IntervalStats) -> Option<ErrorCode> {
    let (name, _) = totals.errors_by_code.iter().max_by_key(|(_, count)| **count)?;
    ErrorCode::from_name(name)
}

pub(super) fn all_failed_error(totals: &IntervalStats) -> CliError {
    // If all requests failed with the same code, report that code.
    let code = most_frequent_code(totals).filter(|_| totals.errors_by_code.len() == 1);
    let hint = match code {
        Some(ErrorCode::TooLarge) => "see --value-size, and MaxValueSize in raft.ini",
        _ => "`raft-ctl health` shows what is wrong",
    };
    CliError::new(code.unwrap_or(ErrorCode::TimedOut), "no request succeeded")
        .details(format_error_counts(totals))
        .hint(hint)
}

/// Formats the number of errors for each error code.
fn format_error_counts(totals: &IntervalStats) -> impl Iterator<Item = String> {
    totals
        .errors_by_code
        .iter()
        .map(|(code, count)| format!("{}  {code}", output::format_count(*count)))
}
