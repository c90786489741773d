//! Spawns child processes, and interprets their exit status.

use std::fmt::Display;
use std::os::unix::process::ExitStatusExt;
use std::process::{Child, Command, ExitStatus};
use std::time::Duration;

use crate::error::CliError;
use crate::exit::Exit;
use crate::output;

/// The path of the running executable. It works even if the file has been replaced since startup.
pub const CURRENT_EXE: &str = "/proc/self/exe";

/// How often to check for signals and for the exit of a child process.
pub const POLL_INTERVAL: Duration = Duration::from_millis(20);

pub fn spawn(command: &mut Command) -> Result<Child, CliError> {
    command.spawn().map_err(|error| {
        let program = output::quote(command.get_program().as_encoded_bytes());
        CliError::local_io(format!("{program} can't be run"), error)
    })
}

pub fn spawn_error(error: impl Display) -> CliError {
    CliError::local_io("the command can't be run", error)
}

/// The exit code as shells report it: the code itself, or 128 plus the signal.
pub fn exit_from_status(status: ExitStatus) -> Exit {
    let code = status.code().or_else(|| status.signal().map(|signal| 128 + signal));
    Exit::Custom(code.and_then(|code| u8::try_from(code).ok()).unwrap_or(u8::MAX))
}
