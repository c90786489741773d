//! Commands that inspect a node's log, in its files or over the network. They are read-only.

mod commit;
mod diff;
mod dump;
mod files;
mod lag;
mod listing;
mod ls;
pub(super) mod past_state;
mod remote;
mod replay_state;
mod show;
mod source;
mod stat;
mod tail;
mod tally;
mod verify;

use std::io::ErrorKind;
use std::path::Path;

use raft_ctl_args::{GlobalArgs, LogCommand};
use raft_model::Index;
use raft_storage::{ErrorClass, Inspector, RealDisk, StorageError};
use serde::Serialize;

use crate::codes::ErrorCode;
use crate::error::CliError;
use crate::exit::Exit;
use crate::output::Output;

/// An inclusive range of log indexes, as `--json` prints it.
#[derive(Clone, Copy, Default, Serialize)]
struct RangeJson {
    first: Option<u64>,
    last: Option<u64>,
}

impl RangeJson {
    fn new(range: Option<(Index, Index)>) -> RangeJson {
        RangeJson { first: range.map(|(first, _)| first.0), last: range.map(|(_, last)| last.0) }
    }
}

pub fn run(command: &LogCommand, global: &GlobalArgs, out: &mut Output) -> Result<Exit, CliError> {
    match command {
        LogCommand::Ls(args) => ls::run(args, global, out),
        LogCommand::Dump(args) => dump::run(args, global, out),
        LogCommand::Show(args) => show::run(args, global, out),
        LogCommand::Verify(args) => verify::run(args, global, out),
        LogCommand::Stat(args) => stat::run(args, global, out),
        LogCommand::Diff(args) => diff::run(args, global, out),
        LogCommand::Tail(args) => tail::run(args, global, out),
        LogCommand::Wire(args) => super::wire::run(args, out),
    }
}

/// Opens a data directory for reading.
pub fn open_directory(directory: &Path) -> Result<Inspector<RealDisk>, CliError> {
    Ok(Inspector::open(RealDisk, directory)?)
}

impl From<StorageError> for CliError {
    fn from(error: StorageError) -> CliError {
        storage_error(&error)
    }
}

/// Converts a storage error into a CLI error, with a hint that suits a read-only tool.
pub(super) fn storage_error(error: &StorageError) -> CliError {
    let code = match error.class() {
        ErrorClass::Corrupt => ErrorCode::Corrupt,
        ErrorClass::Configuration => ErrorCode::Usage,
        ErrorClass::Disk
        | ErrorClass::NoSpace
        | ErrorClass::InUse
        | ErrorClass::Identity
        | ErrorClass::Memory => ErrorCode::LocalIo,
    };
    let cli_error = CliError::new(code, error.to_string());
    match error {
        StorageError::NoDirectory { .. } => cli_error.hint(
            "give the directory of one node. It is named after the node id, below \
             DataDirectory, as in datasets/raft/3. A node with InMemoryStorage has none",
        ),
        StorageError::Disk { source, .. } => cli_error.hint(io_error_hint(source.kind())),
        StorageError::UnsupportedFormat { .. } => {
            cli_error.hint("use the raft-ctl of the version that wrote it")
        }
        StorageError::Corrupt(corruption) => {
            cli_error.hint(format!("`{}` shows all damage", corruption.verify_command()))
        }
        _ => cli_error,
    }
}

/// Returns the hint for a failed file operation. Usually the path or the user is wrong.
const fn io_error_hint(kind: ErrorKind) -> &'static str {
    match kind {
        ErrorKind::NotFound | ErrorKind::NotADirectory | ErrorKind::IsADirectory => {
            "check the name; nothing was changed"
        }
        ErrorKind::PermissionDenied => {
            "run raft-ctl as the user that the files belong to, as in `sudo -u raft raft-ctl ...`; \
             nothing was changed"
        }
        _ => "check the kernel log (`dmesg`) for disk errors",
    }
}
