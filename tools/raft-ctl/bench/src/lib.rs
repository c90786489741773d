//! `raft-ctl bench`: generates load on a cluster over many connections, and reports throughput and
//! latency.
//!
//! A `BenchPlan` holds the parameters of a run, which a `BenchRunner` executes on worker threads.
//! With `--check`, a `WriteLedger` records the acknowledged writes, so that they can be read back
//! at the end.

#![allow(missing_docs, reason = "this is not a stable API")]

mod bottleneck;
mod chart;
pub mod check;
mod clean;
mod cluster;
mod connection;
mod counters;
mod curve;
mod footprint;
mod interrupt;
mod latency;
mod ledger;
pub(crate) mod limits;
mod observer;
mod overhead;
mod plan;
mod plot;
mod pool;
mod print;
mod report;
mod request;
mod runner;
mod schedule;
mod search;
mod session;
mod shared;
mod sparkline;
mod targets;
mod timeline;
mod values;
mod watchers;
mod worker;

use std::fs;
use std::path::{Path, PathBuf};

use cluster::TargetCluster;
use interrupt::InterruptHandler;
use ledger::{VerificationResult, WriteLedger};
use plan::BenchPlan;
use raft_ctl_args::{BenchArgs, Workload};
use raft_ctl_core::context::Context;
use raft_ctl_core::diagnose;
use raft_ctl_core::error::CliError;
use raft_ctl_core::exit::Exit;
use raft_ctl_core::output::{self, Output};
use raft_ctl_core::progress::Progress;
use raft_wire::StorageKind;
use report::{BenchReport, HostLimits};
use runner::{BenchRunner, Measurement};
use search::RateSearch;

const REMOTE_NODES_NOTE: &str = "note: not all nodes run on this host, so the result isn't \
                                 compared with its disk; `raft-ctl check disk` measures a node's";

pub fn run(args: &BenchArgs, context: &Context, out: &mut Output) -> Result<Exit, CliError> {
    if args.operation == Workload::Clean {
        return clean::run(context, out);
    }
    if context.global.dry_run {
        return Err(CliError::usage(
            "bench has no --dry-run, since it can't measure without writing",
        ));
    }
    if [&args.histogram, &args.plot].into_iter().flatten().any(|path| path == Path::new("-")) {
        output::print_note(
            "note: this writes a file named -; for standard output, use /dev/stdout",
        );
    }
    let plans = BenchPlan::for_each_run(args, context.consistency(), context.timeout())?;
    let cluster = TargetCluster::discover(&plans[0], context)?;
    let context = &cluster.context_with_all_members(context);
    footprint::check(&plans, cluster.free_data_bytes, context)?;
    let limits = measure_limits(args, &cluster, context)?;
    let interrupt = InterruptHandler::install()?;
    let mut runner = BenchRunner {
        cluster: &cluster,
        context,
        interrupt: &interrupt,
        ledger: WriteLedger::default(),
    };
    // More connections preload faster.
    let widest = plans.iter().max_by_key(|plan| plan.client_count).expect("there are plans");
    if widest.needs_preload() {
        runner.preload(widest)?;
    }
    match &plans[..] {
        [plan] => run_once(args, plan, &mut runner, &limits, out),
        _ => run_curve(args, &plans, &mut runner, &limits, out),
    }
}

fn run_once(
    args: &BenchArgs,
    plan: &BenchPlan,
    runner: &mut BenchRunner<'_>,
    limits: &HostLimits,
    out: &mut Output,
) -> Result<Exit, CliError> {
    let mut search = args.max_p99.map(RateSearch::new);
    let measurement = match &mut search {
        Some(search) => search.run(plan, runner, |step| print::print_step(step, out))?,
        None => runner.measure(plan)?,
    };
    let Some(report) = build_report(&measurement, runner, limits)? else {
        return Ok(report_early_interrupt(runner));
    };
    let per_second = args.per_second.then(|| measurement.second_summaries.clone());
    let bottleneck = search.as_mut().and_then(|search| search.bottleneck.take());
    let bottleneck = bottleneck.unwrap_or(report.bottleneck);
    let mut report = BenchReport { search, per_second, bottleneck, ..report };
    report.warnings.extend(report.search.as_ref().and_then(RateSearch::warning));
    if out.is_json() {
        out.print_json(&report)?;
    } else {
        report.print(&measurement.second_summaries, out)?;
        out.print_line(clean::hint(runner.context))?;
    }
    write_file(&args.histogram, || latency::format_hgrm(&measurement.latencies()))?;
    write_file(&args.plot, || plot::render_svg(&report, &measurement))?;
    let error = runner::mostly_failed_error(&measurement.totals);
    finish(exit_code(&report, runner.interrupt), error, out)
}

/// Runs the plans in turn. If one fails, the results before it are still printed.
fn run_curve(
    args: &BenchArgs,
    plans: &[BenchPlan],
    runner: &mut BenchRunner<'_>,
    limits: &HostLimits,
    out: &mut Output,
) -> Result<Exit, CliError> {
    let (mut reports, mut error) = (Vec::new(), None);
    for plan in plans {
        let result = runner.measure(plan).and_then(|measurement| {
            error = runner::mostly_failed_error(&measurement.totals);
            build_report(&measurement, runner, limits)
        });
        match result {
            Ok(Some(report)) => {
                if out.is_json() {
                    out.print_json(&report)?;
                    out.flush()?;
                }
                reports.push(report);
            }
            Ok(None) => {}
            Err(failure) => error = Some(failure),
        }
        if error.is_some() || runner.interrupt.is_triggered() {
            break;
        }
    }
    if reports.is_empty() {
        return error.map_or_else(|| Ok(report_early_interrupt(runner)), Err);
    }
    if !out.is_json() {
        curve::print_table(&reports, out)?;
        out.print_line(clean::hint(runner.context))?;
    }
    write_file(&args.plot, || curve::render_svg(&reports))?;
    let exits = Vec::from_iter(reports.iter().map(|report| exit_code(report, runner.interrupt)));
    let exit = if exits.contains(&Exit::NegativeResult) { Exit::NegativeResult } else { exits[0] };
    finish(exit, error, out)
}

/// Returns `None` if an interrupt came before any request had been measured.
fn build_report(
    measurement: &Measurement,
    runner: &BenchRunner<'_>,
    limits: &HostLimits,
) -> Result<Option<BenchReport>, CliError> {
    let Measurement { plan, totals, .. } = measurement;
    let interrupted = runner.interrupt.is_triggered();
    if totals.op_count == 0 {
        // Without errors, the generator may never have got to run.
        let has_errors = totals.error_count() > 0;
        let delays = measurement.generator_stats().warnings.into_iter().filter(|_| !has_errors);
        return if interrupted {
            Ok(None)
        } else {
            Err(runner::all_failed_error(totals).details(delays))
        };
    }
    let check = plan.verifies_writes.then(|| verify_writes(&runner.ledger, plan, runner.context));
    let report = BenchReport::new(measurement, runner.cluster, limits.clone());
    Ok(Some(BenchReport { interrupted, check: check.transpose()?, ..report }))
}

fn report_early_interrupt(runner: &BenchRunner<'_>) -> Exit {
    let hint = clean::hint(runner.context);
    output::print_note(&format!("interrupted before anything was measured; {hint}"));
    runner.interrupt.exit_code().expect("there was an interrupt")
}

/// Reports an error that follows a result.
fn finish(exit: Exit, error: Option<CliError>, out: &mut Output) -> Result<Exit, CliError> {
    let Some(error) = error else { return Ok(exit) };
    out.flush()?;
    // The reports remain the only JSON objects.
    error.report(false);
    Ok(if exit == Exit::Success { error.exit_code() } else { exit })
}

fn exit_code(report: &BenchReport, interrupt: &InterruptHandler) -> Exit {
    // Data loss takes precedence over how the run ended.
    if report.check.as_ref().is_some_and(|check| !check.is_ok()) {
        return Exit::NegativeResult;
    }
    let search_failed = report.search.as_ref().is_some_and(|search| search.rate.is_none());
    interrupt.exit_code().unwrap_or(if search_failed {
        Exit::NegativeResult
    } else {
        Exit::Success
    })
}

fn write_file(path: &Option<PathBuf>, render: impl FnOnce() -> String) -> Result<(), CliError> {
    let Some(path) = path else { return Ok(()) };
    fs::write(path, render()).map_err(|error| CliError::file_io(path, "written", &error))
}

fn verify_writes(
    ledger: &WriteLedger,
    plan: &BenchPlan,
    context: &Context,
) -> Result<VerificationResult, CliError> {
    let mut progress = Progress::spinner("reading everything back");
    let result = ledger.verify(plan, context);
    progress.clear();
    result.map_err(|error| diagnose::to_cli_error(&error, context))
}

/// Measures the disk and loopback limits of this host. They say nothing about nodes on other hosts,
/// so for those, only a disk that the user has named is measured.
fn measure_limits(
    args: &BenchArgs,
    cluster: &TargetCluster,
    context: &Context,
) -> Result<HostLimits, CliError> {
    if args.no_limits {
        return Ok(HostLimits::default());
    }
    let is_local = cluster.is_on_this_host();
    let disk = match &args.disk {
        Some(directory) => Some(
            limits::measure_disk(directory)
                .map_err(|error| CliError::file_io(directory, "measured", &error))?,
        ),
        // If the directory isn't writable, the report omits the disk limits.
        None => leader_directory(cluster, context)
            .filter(|_| is_local)
            .and_then(|directory| limits::measure_disk(&directory).ok()),
    };
    if !is_local {
        output::print_note(REMOTE_NODES_NOTE);
    }
    Ok(HostLimits { disk, loopback: is_local.then(limits::measure_loopback).and_then(Result::ok) })
}

/// The directory that the configuration gives for the leader's data, if that data is there. A
/// relative path may lead elsewhere from this working directory.
fn leader_directory(cluster: &TargetCluster, context: &Context) -> Option<PathBuf> {
    let config = context.config.as_ref()?;
    let view = cluster.observer.view();
    let leader = view.leader().filter(|leader| leader.storage != StorageKind::Memory)?;
    let node = config.node_by_id(leader.node.id)?;
    let directory = node.data_directory.as_ref().unwrap_or(&config.cluster.data_directory);
    config.data_directory(node).is_dir().then(|| directory.clone())
}
