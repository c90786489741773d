//! Handles the signals that terminate a command.

use std::io::{self, IsTerminal};
use std::{process, thread};

use raft_ops::daemon;
pub use raft_ops::daemon::ignored_signals;
use signal_hook::consts::{SIGHUP, SIGINT, SIGQUIT, SIGTERM, SIGUSR1, SIGUSR2};
use signal_hook::iterator::Signals;

use crate::error::CliError;
use crate::exit::Exit;

/// See [`daemon::reset_inherited_signals`].
pub fn reset_inherited() -> Result<(), CliError> {
    daemon::reset_inherited_signals().map_err(handler_error)
}

/// Calls `handler` on a dedicated thread for each signal that would otherwise terminate the
/// process.
pub fn on_termination(handler: impl FnMut(i32) + Send + 'static) -> Result<(), CliError> {
    spawn_handler(&[SIGHUP, SIGINT, SIGQUIT, SIGTERM], handler)
}

/// Makes SIGINT and SIGTERM exit the process with code 0, and ignores SIGUSR1 and SIGUSR2. This is
/// for commands that run until they are stopped.
pub fn exit_successfully_on_signal() -> Result<(), CliError> {
    ignore_user_signals()?;
    spawn_handler(&[SIGINT, SIGTERM], |_| process::exit(i32::from(Exit::Success.code())))
}

/// See [`daemon::ignore_user_signals`].
pub fn ignore_user_signals() -> Result<(), CliError> {
    daemon::ignore_user_signals().map_err(handler_error)
}

/// Collects SIGUSR1 and SIGUSR2, which then no longer terminate the process.
pub fn catch_user_signals() -> Result<Signals, CliError> {
    catch_unless_ignored(&[SIGUSR1, SIGUSR2])
}

/// Ignores SIGHUP, which log rotation sends to a service. On a terminal, it means that the terminal
/// was closed, and still terminates the process.
pub(crate) fn ignore_hangup_without_terminal() -> Result<(), CliError> {
    if io::stderr().is_terminal() || ignored_signals().contains(&SIGHUP) {
        return Ok(());
    }
    daemon::ignore_signal(SIGHUP).map_err(handler_error)
}

fn handler_error(error: io::Error) -> CliError {
    CliError::local_io("can't wait for signals", error)
}

fn spawn_handler(
    signals: &[i32],
    handler: impl FnMut(i32) + Send + 'static,
) -> Result<(), CliError> {
    let mut signals = catch_unless_ignored(signals)?;
    let result = thread::Builder::new().spawn(move || signals.forever().for_each(handler));
    result.map(drop).map_err(handler_error)
}

fn catch_unless_ignored(signals: &[i32]) -> Result<Signals, CliError> {
    let ignored = ignored_signals();
    Signals::new(signals.iter().filter(|signal| !ignored.contains(signal))).map_err(handler_error)
}

/// Removes SIGHUP and SIGQUIT from `signals` if they are ignored, since handling them would defeat
/// `nohup`. SIGINT is kept: scripts start background jobs with SIGINT ignored, but may still send
/// it.
pub fn filter_for_nohup(signals: &[i32]) -> impl Iterator<Item = i32> {
    let mut ignored = ignored_signals();
    ignored.retain(|signal| [SIGHUP, SIGQUIT].contains(signal));
    signals.iter().copied().filter(move |signal| !ignored.contains(signal))
}
