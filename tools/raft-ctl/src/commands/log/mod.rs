//! Commands that read a log on disk. They change nothing, and the node may be running.

mod command;
mod diff;
mod dump;
mod entry;
mod executed;
mod ls;
mod show;
mod stat;
mod tail;
mod verify;

use std::io::ErrorKind;
use std::path::Path;

use raft_node::model::Index;
use raft_node::storage::{ErrorClass, Inspection, RealDisk, StorageError};
use serde::Serialize;

pub(super) use self::entry::{Content, shortened};
use crate::cli::LogCommand;
use crate::codes::Code;
use crate::error::CliError;
use crate::exit::Exit;
use crate::output::{DIM, Output, WARN, styled};

/// The first and the last index of some entries, as `--json` prints them.
#[derive(Clone, Copy, Default, Serialize)]
struct Range {
    first: Option<u64>,
    last: Option<u64>,
}

impl Range {
    fn of(entries: Option<(Index, Index)>) -> Range {
        Range { first: entries.map(|(first, _)| first.0), last: entries.map(|(_, last)| last.0) }
    }
}

pub(crate) fn run(command: &LogCommand, out: &mut Output) -> Result<Exit, CliError> {
    match command {
        LogCommand::Ls(args) => ls::run(args, out),
        LogCommand::Dump(args) => dump::run(args, out),
        LogCommand::Show(args) => show::run(args, out),
        LogCommand::Verify(args) => verify::run(args, out),
        LogCommand::Stat(args) => stat::run(args, out),
        LogCommand::Diff(args) => diff::run(args, out),
        LogCommand::Tail(args) => tail::run(args, out),
    }
}

/// Opens a data directory for reading.
pub(super) fn open(directory: &Path) -> Result<Inspection<RealDisk>, CliError> {
    Ok(Inspection::open(RealDisk, directory)?)
}

impl From<StorageError> for CliError {
    fn from(error: StorageError) -> CliError {
        failed(&error)
    }
}

/// Explains a storage error to the user of a tool, which only reads the files of a node.
pub(super) fn failed(error: &StorageError) -> CliError {
    let code = match error.class() {
        ErrorClass::Corrupt => Code::Corrupt,
        ErrorClass::Configuration => Code::Usage,
        ErrorClass::Disk
        | ErrorClass::NoSpace
        | ErrorClass::InUse
        | ErrorClass::Identity
        | ErrorClass::Memory => Code::LocalIo,
    };
    let made = CliError::new(code, error.to_string());
    match error {
        StorageError::NoDirectory { .. } => made.hint(
            "give the directory of one node. Its name is the node's number, below DataDirectory, as \
             in datasets/raft/3",
        ),
        StorageError::Disk { source, .. } => made.hint(remedy(source.kind())),
        StorageError::Newer { .. } => made.hint("use the raft-ctl of the version that wrote it"),
        StorageError::Corrupt(damage) => {
            made.hint(format!("`{}` shows all damage", damage.command()))
        }
        _ => made,
    }
}

/// What to do about a failed file operation. Most often the name or the user is wrong.
const fn remedy(kind: ErrorKind) -> &'static str {
    match kind {
        ErrorKind::NotFound | ErrorKind::NotADirectory | ErrorKind::IsADirectory => {
            "check the name; nothing was changed"
        }
        ErrorKind::PermissionDenied => {
            "run raft-ctl as the user that the files belong to, as in `sudo -u raft raft-ctl ...`; \
             nothing was changed"
        }
        _ => "the kernel's log (`dmesg`) says whether the disk fails",
    }
}

/// Warns that the last entries of a running node may not be durable yet.
pub(super) fn note_live(
    inspection: &Inspection<RealDisk>,
    last: Option<u64>,
    out: &mut Output,
) -> Result<(), CliError> {
    if !inspection.is_live() || out.is_json() {
        return Ok(());
    }
    let beyond =
        last.map_or(String::new(), |last| format!("; entries after {last} may not be durable yet"));
    let use_text = styled(DIM, format!("a node uses this directory{beyond}"));
    out.words(&format!("{} {use_text}", styled(WARN, "live")), 2)
}
