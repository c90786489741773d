//! The benchmark: puts load on a cluster over many connections, and reports the results.

mod cluster;
mod connection;
mod ledger;
pub(crate) mod limits;
mod load;
mod plan;
mod plot;
mod report;
mod targets;

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};
use std::{fs, io};

use crate::cli::{BenchArgs, Operation};
use crate::codes::Code;
use crate::context::Context;
use crate::error::CliError;
use crate::exit::Exit;
use crate::explain;
use crate::output::{self, Output};
use crate::progress::Progress;
use cluster::Cluster;
use ledger::{Checked, Ledger};
use load::{Keys, Load, Seen, Watch, Window};
use plan::Plan;
use report::{Generator, Latency, Limits, Report, Shares};

/// How often progress is printed.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(100);

/// A cluster that doesn't answer for longer than this at the end of a measurement counts as down.
const MAX_SILENCE: Duration = Duration::from_secs(2);

/// Filling may take long, as long as it makes progress.
const MAX_FILL_TIME: Duration = Duration::from_secs(24 * 3600);

pub(crate) fn run(args: &BenchArgs, context: &Context, out: &mut Output) -> Result<Exit, CliError> {
    if context.global.dry_run {
        return Err(CliError::usage(
            "bench has no --dry-run, since it can't measure without writing",
        ));
    }
    let plan = Plan::new(args, context.consistency(), context.timeout())?;
    let cluster = Cluster::find(&plan, context)?;
    let limits = measure_limits(args, context)?;
    let filled = match plan.operation {
        Operation::Put => Ledger::default(),
        Operation::Get | Operation::Mixed => fill(&plan, &cluster)?,
    };
    let before = cluster.written(context);
    let mut seen = measure(&plan, &cluster)?;
    let after = cluster.written(context);
    if seen.done == 0 {
        return Err(nothing_done(&seen));
    }
    let mut report = report(&plan, &cluster, &seen, limits);
    if plan.operation != Operation::Get {
        let batches = before.zip(after);
        let entries = batches.and_then(|(before, after)| after.entries_per_write(before));
        report.entries_per_write = entries.map(limits::rounded);
    }
    if plan.check {
        seen.ledger.add(filled);
        report.check = Some(read_back(&seen.ledger, &plan, context)?);
    }
    report.print(out)?;
    if let Some(path) = &args.plot {
        fs::write(path, plot::svg(&report, &seen))
            .map_err(|error| CliError::file(path, "written", &error))?;
    }
    let is_good = report.check.as_ref().is_none_or(Checked::is_good);
    Ok(if is_good { Exit::Done } else { Exit::Negative })
}

fn read_back(ledger: &Ledger, plan: &Plan, context: &Context) -> Result<Checked, CliError> {
    let mut progress = Progress::waiting("reading everything back");
    let checked = ledger.check(plan, context);
    progress.clear();
    checked.map_err(|failure| explain::failed(&failure, context))
}

/// Measures the limits of this machine.
fn measure_limits(args: &BenchArgs, context: &Context) -> Result<Limits, CliError> {
    if args.no_limits {
        return Ok(Limits::default());
    }
    let configured = context.config.as_ref().map(|config| config.cluster.data_directory.clone());
    let disk = match (&args.disk, configured) {
        (Some(directory), _) => Some(
            limits::disk(directory)
                .map_err(|error| CliError::file(directory, "measured", &error))?,
        ),
        // If the directory is on another machine or can't be written, the result has no figures of
        // the disk.
        (None, Some(directory)) => limits::disk(&directory).ok(),
        (None, None) => None,
    };
    Ok(Limits { disk, loopback: limits::loopback().ok() })
}

/// Writes every key once.
fn fill(plan: &Plan, cluster: &Cluster) -> Result<Ledger, CliError> {
    let plan = plan.filling();
    let now = Instant::now();
    let end = now + MAX_FILL_TIME;
    let window = Window { start: now, measured_from: end, end };
    let next = Arc::new(AtomicU64::new(0));
    let crew = Crew::start(&plan, window, cluster, || Keys::Each(Arc::clone(&next)))?;
    let mut progress = Progress::filling(plan.keys);
    crew.follow(plan.timeout, |done, _| progress.set(done));
    progress.clear();
    let written = crew.done();
    let seen = crew.join()?;
    if written < plan.keys {
        let failed = seen.errors.values().sum::<u64>();
        if written + failed < plan.keys {
            return Err(nothing_done(&seen));
        }
        output::note(&format!("{failed} of the keys couldn't be written before they are read"));
    }
    Ok(seen.ledger)
}

/// Runs the load for the planned time.
fn measure(plan: &Plan, cluster: &Cluster) -> Result<Seen, CliError> {
    let start = Instant::now();
    let measured_from = start + plan.warm_up;
    let window = Window { start, measured_from, end: measured_from + plan.measured };
    let crew = Crew::start(plan, window, cluster, || Keys::Drawn)?;
    let mut progress = Progress::time(plan.warm_up + plan.measured);
    let last_answer = crew.follow(plan.timeout, |_, more| {
        progress.set(start.elapsed().as_millis() as u64);
        let rate = more as f64 / PROGRESS_INTERVAL.as_secs_f64();
        let phase = if Instant::now() < measured_from { "  warming up" } else { "" };
        progress.say(format!("{} ops/s{phase}", output::count(rate as u64)));
    });
    progress.clear();
    let silence = window.end.min(Instant::now()).saturating_duration_since(last_answer);
    let done = crew.done();
    let seen = crew.join()?;
    // A change of leader takes less time, and is part of the measurement.
    if done > 0 && !seen.errors.is_empty() && silence > MAX_SILENCE.min(plan.timeout) {
        return Err(fell_silent(done, last_answer - start, &seen));
    }
    Ok(seen)
}

fn fell_silent(done: u64, after: Duration, seen: &Seen) -> CliError {
    let message = format!(
        "the cluster stopped answering {} after the start; there is no result",
        output::duration(after)
    );
    CliError::new(Code::TimedOut, message)
        .detail(format!("{} requests were answered until then", output::count(done)))
        .details(kinds(seen))
        .hint("`raft-ctl health` shows what is wrong; the written keys aren't deleted")
}

/// The threads of the load generator.
struct Crew {
    threads: Vec<JoinHandle<io::Result<Seen>>>,
    watch: Arc<Watch>,
}

impl Crew {
    fn start(
        plan: &Plan,
        window: Window,
        cluster: &Cluster,
        keys: impl Fn() -> Keys,
    ) -> Result<Crew, CliError> {
        let watch = Arc::new(Watch::default());
        let mut threads = Vec::new();
        for number in 0..plan.threads {
            let connections =
                plan.clients / plan.threads + u16::from(number < plan.clients % plan.threads);
            let load = Load::new(plan, window, keys(), cluster, connections, watch.clone())
                .map_err(|error| failed(&error))?;
            let spawned = thread::Builder::new().name(format!("load {number}"));
            let thread = spawned.spawn(move || load.run()).map_err(|error| failed(&error))?;
            threads.push(thread);
        }
        Ok(Crew { threads, watch })
    }

    /// Waits for the threads, and stops them if nothing is answered for `timeout`. `show` regularly gets
    /// how many requests are done, and how many of them are new. Returns the time of the last answer.
    fn follow(&self, timeout: Duration, mut show: impl FnMut(u64, u64)) -> Instant {
        let mut before = 0;
        let mut last_answer = Instant::now();
        while !self.threads.iter().all(JoinHandle::is_finished) {
            thread::sleep(PROGRESS_INTERVAL);
            let done = self.done();
            show(done, done - before);
            if done > before {
                before = done;
                last_answer = Instant::now();
            } else if last_answer.elapsed() > timeout {
                self.watch.stop.store(true, Ordering::Relaxed);
            }
        }
        last_answer
    }

    fn done(&self) -> u64 {
        self.watch.done.load(Ordering::Relaxed)
    }

    /// Waits for all threads, and combines their results.
    fn join(self) -> Result<Seen, CliError> {
        let mut all = Seen::default();
        for thread in self.threads {
            let seen = thread.join().expect("a thread of the load generator doesn't panic");
            all.add(seen.map_err(|error| failed(&error))?);
        }
        Ok(all)
    }
}

fn failed(error: &io::Error) -> CliError {
    CliError::new(Code::LocalIo, format!("the load can't be generated: {error}"))
        .hint("each connection takes a file: see `ulimit -n`")
}

fn nothing_done(seen: &Seen) -> CliError {
    // If all requests failed in the same way, that is the error.
    let mut names = seen.errors.keys();
    let code = names.next().filter(|_| seen.errors.len() == 1).and_then(|name| Code::named(name));
    let hint = match code {
        Some(Code::TooLarge) => "see --value-size, and MaxValueSize in raft.ini",
        _ => "`raft-ctl health` shows what is wrong",
    };
    CliError::new(code.unwrap_or(Code::TimedOut), "not a single request was carried out")
        .details(kinds(seen))
        .hint(hint)
}

/// How often requests failed, by error code.
fn kinds(seen: &Seen) -> impl Iterator<Item = String> {
    seen.errors.iter().map(|(code, count)| format!("{}  {code}", output::count(*count)))
}

fn report(plan: &Plan, cluster: &Cluster, seen: &Seen, limits: Limits) -> Report {
    let seconds = plan.measured.as_secs_f64();
    let ops_per_second = seen.done as f64 / seconds;
    let mixed = plan.operation == Operation::Mixed;
    let latency = Latency::of(&seen.both());
    let value_bytes_per_second = limits::rounded(ops_per_second * plan.value_bytes as f64);
    let shares = match plan.operation {
        Operation::Put => Shares::of(&latency, value_bytes_per_second, &limits),
        Operation::Get | Operation::Mixed => None,
    };
    Report {
        v: output::VERSION,
        system: "raft",
        version: env!("CARGO_PKG_VERSION"),
        op: plan.operation.name(),
        nodes: cluster.voters,
        storage: cluster.storage,
        consistency: plan.consistency.name(),
        clients: plan.clients,
        depth: plan.depth,
        key_size: plan.key_bytes,
        value_size: plan.value_bytes,
        keys: plan.keys,
        zipf: plan.zipf,
        rate: plan.rate,
        read_ratio: plan.read_ratio,
        seconds,
        warm_up_seconds: plan.warm_up.as_secs_f64(),
        ops: seen.done,
        ops_per_second: limits::rounded(ops_per_second),
        value_bytes_per_second,
        latency,
        put: mixed.then(|| Latency::of(&seen.writes)),
        get: mixed.then(|| Latency::of(&seen.reads)),
        errors: seen.errors.values().sum(),
        errors_by_code: seen.errors.clone(),
        reconnects: seen.reconnects,
        unsent: seen.unsent,
        entries_per_write: None,
        check: None,
        limits,
        shares,
        generator: Generator::new(plan.threads, seen.busy_share),
    }
}
