//! `import`: put many keys from a file or another store.

use std::os::unix::ffi::OsStrExt;
use std::time::{Duration, Instant};

use raft_ctl_args::ImportArgs;
use serde::Serialize;

use crate::codes::Code;
use crate::context::Context;
use crate::error::CliError;
use crate::exit::Exit;
use crate::explain;
use crate::import::{self, Imported, Input, StopReason, Stopped};
use crate::output::{self, GOOD, Output, Seconds, VERSION, styled};
use crate::progress::Progress;

/// How long the import may make no progress without --timeout.
const USUAL_TIMEOUT: Duration = Duration::from_secs(30);

/// How many of the wrong lines are printed.
const SHOWN_WRONG: usize = 20;

#[derive(Serialize)]
struct ImportObject {
    v: u32,
    outcome: &'static str,
    dry_run: bool,
    lines: u64,
    imported: u64,
    value_bytes: u64,
    seconds: Seconds,
    lines_per_second: f64,
}

pub fn run(args: &ImportArgs, context: &Context, out: &mut Output) -> Result<Exit, CliError> {
    let mut import_context = context.clone();
    import_context.global.timeout = Some(context.timeout_or(USUAL_TIMEOUT));
    // The comparison must see what was just written, whatever --consistency says.
    import_context.global.consistency = None;
    let (reader, file_bytes) = match import::open(args, &import_context)? {
        Input::Lines { reader, file_bytes } => (reader, file_bytes),
        Input::Source(mut source) => {
            import::run(&mut *source, args, &import_context, out)?;
            return Ok(Exit::Done);
        }
    };
    // The progress through a file is shown in bytes, and that through a pipe in lines.
    let is_file = file_bytes.is_some();
    let mut progress = match file_bytes {
        Some(file_bytes) => Progress::bytes(file_bytes),
        None => Progress::counting("imported"),
    };
    let begun = Instant::now();
    let result = if context.global.dry_run {
        let show_progress = |bytes_read| progress.set(if is_file { bytes_read } else { 0 });
        import::check(reader, Some(context), show_progress)
    } else {
        let show_progress = |bytes_read, lines_done| {
            if is_file {
                progress.set(bytes_read);
                progress.say(format!("{} done", output::count(lines_done)));
            } else {
                progress.set(lines_done);
            }
        };
        import::import(reader, &import_context.setup(), args.clients, show_progress)
            .map_err(|failure| explain::failed(&failure, context))
    };
    progress.clear();
    let imported = result?;
    if let Some(warning) = &imported.warning {
        log::warn!("{warning}");
    }
    if let Some(stopped) = &imported.stopped {
        return Err(ended_early(stopped, &imported, args, context));
    }
    if !imported.wrong.is_empty() {
        return Err(some_wrong(&imported, context.global.dry_run));
    }
    print(&imported, begun.elapsed(), context.global.dry_run, out)?;
    Ok(Exit::Done)
}

fn print(
    imported: &Imported,
    took: Duration,
    dry_run: bool,
    out: &mut Output,
) -> Result<(), CliError> {
    let per_second = imported.lines as f64 / took.as_secs_f64().max(1e-9);
    if out.is_json() {
        return out.json(&ImportObject {
            v: VERSION,
            outcome: "ok",
            dry_run,
            lines: imported.lines,
            imported: imported.done,
            value_bytes: imported.value_bytes,
            seconds: Seconds(took),
            lines_per_second: (per_second * 10.0).round() / 10.0,
        });
    }
    let bytes = output::bytes(imported.value_bytes);
    if dry_run {
        let lines = output::count(imported.lines);
        return out
            .line(format!("{} {lines} lines, {bytes} of values", styled(GOOD, "would import")));
    }
    out.line(format!(
        "{} {} lines, {bytes} of values, in {} ({}/s)",
        styled(GOOD, "imported"),
        output::count(imported.done),
        output::duration(took),
        output::count(per_second as u64)
    ))
}

fn shown_wrong(imported: &Imported) -> Vec<String> {
    let (shown, more) = imported.wrong.split_at(imported.wrong.len().min(SHOWN_WRONG));
    let shown = shown.iter().map(|wrong| format!("line {}: {}", wrong.number, wrong.reason));
    let more = (!more.is_empty())
        .then(|| format!("and {} more", output::count(more.len() as u64 + imported.more_wrong)));
    shown.chain(more).collect()
}

fn some_wrong(imported: &Imported, dry_run: bool) -> CliError {
    let wrong = output::count(imported.wrong.len() as u64 + imported.more_wrong);
    let lines = output::count(imported.lines);
    let others = match dry_run {
        true => "nothing was sent".to_owned(),
        false => format!("the other {} are done", output::count(imported.done)),
    };
    CliError::new(Code::BadInput, format!("{wrong} of {lines} lines can't be imported; {others}"))
        .details(shown_wrong(imported))
        .hint("correct them and run the command again: it doesn't harm lines that are done")
}

fn ended_early(
    stopped: &Stopped,
    imported: &Imported,
    args: &ImportArgs,
    context: &Context,
) -> CliError {
    let done = output::count(imported.done);
    let first = stopped.first_undone;
    let error = match &stopped.why {
        StopReason::Input(error) => CliError::file(args.input(), "read", error),
        StopReason::TooManyWrong => {
            CliError::new(Code::BadInput, "too many lines have failed: the import has stopped")
        }
        StopReason::Cluster(failure) => {
            let code = explain::failed(failure, context).code();
            CliError::new(code, format!("the import stopped: {failure}"))
        }
    };
    let mut error =
        error.detail(format!("{done} lines are done, all before line {first} among them"));
    if stopped.unsure > 0 {
        let unsure = output::count(stopped.unsure);
        error = error.detail(format!("{unsure} lines were in flight and may be done"));
    }
    let again = match args.input().to_str() {
        Some("-") => format!("run it again from the start, or from line {first} on"),
        _ if !imported.can_be_cut => "run it again from the start".to_owned(),
        _ => {
            let file = output::shell_quoted(args.input().as_os_str().as_bytes());
            format!(
                "run it again from the start, or from that line: tail -n +{first} {file} | raft-ctl \
                 import -"
            )
        }
    };
    error.details(shown_wrong(imported)).hint(again)
}
