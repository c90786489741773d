//! `raft-ctl bench`: generates load on a cluster over many connections, and reports throughput and
//! latency.
//!
//! A `BenchPlan` holds the parameters of a run, which a `BenchRunner` executes on worker threads.
//! With `--check`, a `WriteLedger` records the acknowledged writes, so that they can be read back
//! at the end.

#![allow(missing_docs, reason = "this is not a stable API")]

pub mod check;
mod clean;
mod cluster;
mod connection;
mod interrupt;
mod latency;
mod ledger;
pub(crate) mod limits;
mod observer;
mod overhead;
mod plan;
mod plot;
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
    let plan = BenchPlan::new(args, context.consistency(), context.timeout())?;
    let cluster = TargetCluster::discover(&plan, context)?;
    let context = &cluster.context_with_all_members(context);
    let limits = measure_limits(args, &cluster, context)?;
    let interrupt = InterruptHandler::install()?;
    let mut runner = BenchRunner {
        cluster: &cluster,
        context,
        interrupt: &interrupt,
        ledger: WriteLedger::default(),
    };
    if plan.needs_preload() {
        runner.preload(&plan)?;
    }
    let mut search = args.max_p99.map(RateSearch::new);
    let measurement = match &mut search {
        Some(search) => search.run(&plan, &mut runner, |step| print::print_step(step, out))?,
        None => runner.measure(&plan)?,
    };
    let cleanup_hint = clean::hint(context);
    if measurement.totals.op_count == 0 {
        let exit = interrupt.exit_code().ok_or_else(|| {
            // Without errors, the generator may never have got to run.
            let has_errors = measurement.totals.error_count() > 0;
            let delays = measurement.generator_stats().warnings.into_iter().filter(|_| !has_errors);
            runner::all_failed_error(&measurement.totals).details(delays)
        })?;
        output::print_note(&format!("interrupted before anything was measured; {cleanup_hint}"));
        return Ok(exit);
    }
    let mut report = BenchReport {
        interrupted: interrupt.is_triggered(),
        search,
        per_second: args.per_second.then(|| measurement.second_summaries.clone()),
        check: plan
            .verifies_writes
            .then(|| verify_writes(&runner.ledger, &plan, context))
            .transpose()?,
        ..BenchReport::new(&measurement, &cluster, limits)
    };
    report.warnings.extend(report.search.as_ref().and_then(RateSearch::warning));
    if out.is_json() {
        out.print_json(&report)?;
    } else {
        report.print(&measurement.second_summaries, out)?;
        out.print_line(cleanup_hint)?;
    }
    write_histogram_and_plot(args, &report, &measurement)?;
    let exit = exit_code(&report, &interrupt);
    let Some(error) = runner::mostly_failed_error(&measurement.totals) else { return Ok(exit) };
    out.flush()?;
    // The report remains the only JSON object.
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

fn write_histogram_and_plot(
    args: &BenchArgs,
    report: &BenchReport,
    measurement: &Measurement,
) -> Result<(), CliError> {
    let write = |path: &Path, text: String| {
        fs::write(path, text).map_err(|error| CliError::file_io(path, "written", &error))
    };
    if let Some(path) = &args.histogram {
        write(path, latency::format_hgrm(&measurement.latencies()))?;
    }
    if let Some(path) = &args.plot {
        write(path, plot::render_svg(report, measurement))?;
    }
    Ok(())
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
