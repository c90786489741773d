//! `backup`: keep an [archive](crate::archive), and restore any moment from it.

mod export;
mod follow;
mod log;
mod ls;
mod replayer;
mod restore;
mod verify;

pub(super) use self::follow::archive_age;
use super::nodes::in_parallel;
use crate::archive::{Catalog, Finding, Identities, LogFile, Name, Reader, Target};
use crate::cli::{BackupCommand, Global, Point, ReadArgs};
use crate::codes::Code;
use crate::context::Context;
use crate::error::CliError;
use crate::exit::Exit;
use crate::output::Output;

/// How many log files are read at a time. Most are small, so the round trips to the target count.
const PARALLEL_READS: usize = 8;

pub(super) fn run(
    command: &BackupCommand,
    global: Global,
    out: &mut Output,
) -> Result<Exit, CliError> {
    match command {
        BackupCommand::Follow(args) => follow::run(args, Context::new(global)?, out),
        BackupCommand::Ls(args) => ls::run(args, out),
        BackupCommand::Log(args) => log::run(args, out),
        BackupCommand::Restore(args) => restore::run(args, &global, out),
        BackupCommand::Export(args) => export::run(args, out),
        BackupCommand::Verify(args) => verify::run(args, out),
    }
}

/// Lists an archive, for a command that reads its files.
fn open(args: &ReadArgs) -> Result<(Reader, Catalog), CliError> {
    let identities = args.identity.as_deref().map(Identities::read).transpose()?;
    let target = Target::new(&args.place.target)?;
    let catalog = Catalog::read(&target)?;
    if catalog.bases.is_empty() && catalog.logs.is_empty() {
        return Err(nothing_archived(&target));
    }
    Ok((Reader { target, identities: identities.unwrap_or_default() }, catalog))
}

fn nothing_archived(target: &Target) -> CliError {
    CliError::new(
        Code::NotArchived,
        format!("{target} has no snapshot, so nothing can be restored"),
    )
    .hint("check TARGET; `raft-ctl backup follow` fills it")
}

/// Refuses a time that the archiver's clock has passed twice, since a guess could restore the wrong state.
fn check_is_unique(point: Option<Point>, catalog: &Catalog) -> Result<(), CliError> {
    let Some(Point::Time(time)) = point else { return Ok(()) };
    let Some((first, again)) = catalog.passed_twice(time) else { return Ok(()) };
    let message = format!(
        "the archiver's clock was changed: it had passed {time} at entry {first}, and was before \
         that time again at entry {again}"
    );
    Err(CliError::usage(message).hint("give an index; `raft-ctl backup log` shows the entries"))
}

/// Reads log files in order, a few ahead.
fn read_logs(
    reader: &Reader,
    names: &[Name],
) -> impl Iterator<Item = Result<Result<LogFile, Finding>, CliError>> {
    names.chunks(PARALLEL_READS).flat_map(|some| in_parallel(some, |name| reader.log(name)))
}
