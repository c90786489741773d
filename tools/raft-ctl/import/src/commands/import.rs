//! `import`: bulk-loads keys from a file or another store.

use std::time::{Duration, Instant};

use raft_ctl_args::ImportArgs;
use raft_ctl_core::codes::ErrorCode;
use raft_ctl_core::context::Context;
use raft_ctl_core::diagnose;
use raft_ctl_core::error::CliError;
use raft_ctl_core::exit::Exit;
use raft_ctl_core::output::{self, JSON_VERSION, Output, SUCCESS_STYLE, Seconds, styled};
use raft_ctl_core::progress::Progress;
use serde::Serialize;

use crate::conflicts::describe_equal_keys;
use crate::{ImportInput, ImportInterruption, ImportReport, StopReason};

/// How long the import may go without progress, unless `--timeout` is given.
const DEFAULT_TIMEOUT: Duration = Duration::from_secs(30);

/// The maximum number of invalid lines to print.
const MAX_REPORTED_LINES: usize = 20;

/// The result, as `--json` prints it.
#[derive(Serialize)]
struct ImportJson {
    v: u32,
    outcome: &'static str,
    dry_run: bool,
    lines: u64,
    imported: u64,
    expired: u64,
    value_bytes: u64,
    seconds: Seconds,
    lines_per_second: f64,
    /// Keys that the cluster had already. `imported` includes their lines.
    equal: u64,
}

pub fn run(args: &ImportArgs, context: &Context, out: &mut Output) -> Result<Exit, CliError> {
    let mut import_context = context.clone();
    import_context.global.timeout = Some(context.timeout_or(DEFAULT_TIMEOUT));
    // The final comparison must see the imported data, regardless of `--consistency`.
    import_context.global.consistency = None;
    // Line-based input is imported below, in one pass. `migration.rs` handles the other sources.
    let (reader, file_bytes) = match crate::open(args, &import_context)? {
        ImportInput::Lines { reader, file_bytes } => (reader, file_bytes),
        ImportInput::Source(mut source) => {
            crate::run(&mut *source, args, &import_context, out)?;
            return Ok(Exit::Success);
        }
    };
    // Progress is measured in bytes for a file, and in lines for a pipe.
    let is_file = file_bytes.is_some();
    let mut progress = match file_bytes {
        Some(file_bytes) => Progress::bytes(file_bytes),
        None => Progress::counter("imported"),
    };
    let start = Instant::now();
    let result = if context.global.dry_run {
        let show_progress =
            |bytes_read| progress.set_position(if is_file { bytes_read } else { 0 });
        let mut check_context = context.clone();
        check_context.global.consistency = None;
        crate::check_lines(reader, Some(&check_context), args.overwrite, show_progress)
    } else {
        let show_progress = |bytes_read, imported_count| {
            if is_file {
                progress.set_position(bytes_read);
                progress.set_message(format!("{} done", output::format_count(imported_count)));
            } else {
                progress.set_position(imported_count);
            }
        };
        let setup = import_context.client_setup();
        crate::import_lines(reader, &setup, args.clients, args.overwrite, show_progress)
            .map_err(|error| diagnose::to_cli_error(&error, context))
    };
    progress.clear();
    let report = result?;
    if let Some(warning) = &report.warning {
        log::warn!("{warning}");
    }
    if report.lines_expired > 0 {
        let lines = output::pluralize(report.lines_expired, "line has", "lines have");
        let verb = if context.global.dry_run { "would be" } else { "were" };
        let outcome = if args.overwrite { "deleted if present, not" } else { "not" };
        log::warn!("{lines} expired: such keys {verb} {outcome} imported");
    }
    let conflicts = report.conflicts.describe_conflicts(context.global.dry_run);
    if let Some(interruption) = &report.interruption {
        return Err(interrupted_error(interruption, &report, args, context).details(conflicts));
    }
    if !report.errors.is_empty() {
        return Err(invalid_lines_error(&report, context.global.dry_run).details(conflicts));
    }
    report.conflicts.ensure_no_conflicts(context.global.dry_run)?;
    print_report(&report, start.elapsed(), context.global.dry_run, out)?;
    Ok(Exit::Success)
}

fn print_report(
    report: &ImportReport,
    elapsed: Duration,
    dry_run: bool,
    out: &mut Output,
) -> Result<(), CliError> {
    let lines_per_second = report.lines_read as f64 / elapsed.as_secs_f64().max(1e-9);
    // A dry run writes no lines.
    let imported_count = report.lines_done.saturating_sub(report.lines_expired);
    if out.is_json() {
        return out.print_json(&ImportJson {
            v: JSON_VERSION,
            outcome: "ok",
            dry_run,
            lines: report.lines_read,
            imported: imported_count,
            expired: report.lines_expired,
            value_bytes: report.value_bytes,
            seconds: Seconds(elapsed),
            lines_per_second: (lines_per_second * 10.0).round() / 10.0,
            equal: report.keys_equal,
        });
    }
    let bytes = output::format_bytes(report.value_bytes);
    let expired = match report.lines_expired {
        0 => String::new(),
        count => format!(", without {} expired", output::format_count(count)),
    };
    if dry_run {
        let lines = output::pluralize(report.lines_read - report.lines_expired, "line", "lines");
        return out.print_line(format!(
            "{} {lines}, {bytes} of values{expired}",
            styled(SUCCESS_STYLE, "would import")
        ));
    }
    out.print_line(format!(
        "{} {}, {bytes} of values{expired}, in {} ({}/s){}",
        styled(SUCCESS_STYLE, "imported"),
        output::pluralize(imported_count, "line", "lines"),
        output::format_duration(elapsed),
        output::format_count(lines_per_second as u64),
        describe_equal_keys(report.keys_equal)
    ))
}

fn format_invalid_lines(report: &ImportReport) -> Vec<String> {
    let (reported, omitted) = report.errors.split_at(report.errors.len().min(MAX_REPORTED_LINES));
    let reported = reported.iter().map(|line| format!("line {}: {}", line.number, line.reason));
    let omitted = (!omitted.is_empty()).then(|| {
        format!(
            "and {} more",
            output::format_count(omitted.len() as u64 + report.omitted_error_count)
        )
    });
    reported.chain(omitted).collect()
}

fn invalid_lines_error(report: &ImportReport, dry_run: bool) -> CliError {
    let invalid_count =
        output::format_count(report.errors.len() as u64 + report.omitted_error_count);
    let line_count = output::format_count(report.lines_read);
    let outcome = if dry_run {
        "nothing was sent".to_owned()
    } else {
        format!("the other {} are done", output::format_count(report.lines_done))
    };
    CliError::new(
        ErrorCode::BadInput,
        format!("{invalid_count} of {line_count} lines can't be imported; {outcome}"),
    )
    .details(format_invalid_lines(report))
    .hint("correct them and run the command again: importing a line twice is harmless")
}

fn interrupted_error(
    interruption: &ImportInterruption,
    report: &ImportReport,
    args: &ImportArgs,
    context: &Context,
) -> CliError {
    let imported_count = output::format_count(report.lines_done);
    let resume_line = interruption.resume_line;
    let error = match &interruption.reason {
        StopReason::Input(error) => CliError::file_io(args.input(), "read", error),
        StopReason::TooManyErrors => {
            CliError::new(ErrorCode::BadInput, "too many lines have failed: the import has stopped")
        }
        StopReason::Cluster(cause) => {
            let code = diagnose::to_cli_error(cause, context).code();
            CliError::new(code, format!("the import stopped: {cause}"))
        }
    };
    let mut error = error.detail(format!(
        "{imported_count} lines are done, including all before line {resume_line}"
    ));
    if interruption.uncertain_lines > 0 {
        let in_flight = output::format_count(interruption.uncertain_lines);
        error = error.detail(format!("{in_flight} lines were in flight and may be done"));
    }
    let hint = match args.input().to_str() {
        Some("-") => format!("run it again from the start, or from line {resume_line} on"),
        _ if !report.is_splittable => "run it again from the start".to_owned(),
        _ => {
            let file = output::shell_quote_path(args.input());
            let option = if args.overwrite { " --overwrite" } else { "" };
            format!(
                "run it again from the start, or from that line: `tail -n +{resume_line} {file} | \
                 {} import{option} -`",
                context.command_prefix()
            )
        }
    };
    error.details(format_invalid_lines(report)).hint(hint)
}
