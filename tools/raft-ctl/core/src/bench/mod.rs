//! The benchmark: puts load on a cluster over many connections, and reports the results.

mod clean;
mod cluster;
mod connection;
mod interrupt;
mod latency;
mod ledger;
pub(crate) mod limits;
mod load;
mod observer;
mod plan;
mod plot;
mod report;
mod request;
mod runner;
mod schedule;
mod search;
mod session;
mod shared;
mod sparkline;
mod targets;
mod text;
mod timeline;
mod watchers;

use std::fs;
use std::path::Path;

use cluster::Cluster;
use interrupt::Interrupt;
use ledger::{Checked, Ledger};
use plan::Plan;
use raft_ctl_args::{BenchArgs, Operation};
use report::{Limits, Report};
use runner::{Measurement, Runner};
use search::Search;

use crate::context::Context;
use crate::error::CliError;
use crate::exit::Exit;
use crate::explain;
use crate::output::{self, Output};
use crate::progress::Progress;

pub fn run(args: &BenchArgs, context: &Context, out: &mut Output) -> Result<Exit, CliError> {
    if args.operation == Operation::Clean {
        return clean::run(context, out);
    }
    if context.global.dry_run {
        return Err(CliError::usage(
            "bench has no --dry-run, since it can't measure without writing",
        ));
    }
    let plan = Plan::new(args, context.consistency(), context.timeout())?;
    let cluster = Cluster::find(&plan, context)?;
    let context = &cluster.widened(context);
    let limits = measure_limits(args, context)?;
    let interrupt = Interrupt::catch()?;
    let mut runner =
        Runner { cluster: &cluster, context, interrupt: &interrupt, ledger: Ledger::default() };
    if plan.needs_keys() {
        runner.fill(&plan)?;
    }
    let mut search = args.max_p99.map(Search::new);
    let measured = match &mut search {
        Some(search) => search.run(&plan, &mut runner, |step| text::print_step(step, out))?,
        None => runner.measure(&plan)?,
    };
    let cleaning = format!("`{}` deletes the keys", clean::command(context));
    if measured.total.ops == 0 {
        let exit = interrupt.exit().ok_or_else(|| runner::nothing_done(&measured.total))?;
        output::note(&format!("interrupted before anything was measured; {cleaning}"));
        return Ok(exit);
    }
    let report = Report {
        interrupted: interrupt.has_come(),
        search,
        per_second: args.per_second.then(|| measured.seconds.clone()),
        check: plan.check.then(|| read_back(&runner.ledger, &plan, context)).transpose()?,
        ..Report::new(&measured, &cluster, limits)
    };
    if out.is_json() {
        out.json(&report)?;
    } else {
        report.print(&measured.seconds, out)?;
        out.line(cleaning)?;
    }
    write_files(args, &report, &measured)?;
    Ok(exit(&report, &interrupt))
}

fn exit(report: &Report, interrupt: &Interrupt) -> Exit {
    // Lost data matters more than how the run has ended.
    if report.check.as_ref().is_some_and(|check| !check.is_good()) {
        return Exit::Negative;
    }
    let has_no_rate = report.search.as_ref().is_some_and(|search| search.rate.is_none());
    interrupt.exit().unwrap_or(if has_no_rate { Exit::Negative } else { Exit::Done })
}

fn write_files(args: &BenchArgs, report: &Report, measured: &Measurement) -> Result<(), CliError> {
    let write = |path: &Path, text: String| {
        fs::write(path, text).map_err(|error| CliError::file(path, "written", &error))
    };
    if let Some(path) = &args.histogram {
        write(path, latency::hgrm(&measured.latencies()))?;
    }
    if let Some(path) = &args.plot {
        write(path, plot::svg(report, measured))?;
    }
    Ok(())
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
