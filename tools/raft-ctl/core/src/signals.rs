//! Signals that end a command early.

use std::{fs, process, thread};

use signal_hook::consts::{SIGHUP, SIGINT, SIGQUIT, SIGTERM};
use signal_hook::iterator::Signals;

use crate::error::CliError;
use crate::exit::Exit;

/// Calls `handler` with each signal that would end the process, in a thread of its own.
pub fn on_termination(handler: impl FnMut(i32) + Send + 'static) -> Result<(), CliError> {
    spawn_handler(&[SIGHUP, SIGINT, SIGQUIT, SIGTERM], handler)
}

/// Makes SIGINT and SIGTERM end the command with exit code 0 from now on: it runs until it is
/// stopped, so that is how it succeeds.
pub fn exit_successfully_on_signal() -> Result<(), CliError> {
    spawn_handler(&[SIGINT, SIGTERM], |_| process::exit(i32::from(Exit::Success.code())))
}

fn spawn_handler(
    signals: &[i32],
    handler: impl FnMut(i32) + Send + 'static,
) -> Result<(), CliError> {
    let ignored = ignored_signals();
    let handled = signals.iter().filter(|signal| !ignored.contains(signal));
    let result = Signals::new(handled).and_then(|mut signals| {
        thread::Builder::new().spawn(move || signals.forever().for_each(handler))
    });
    result.map(drop).map_err(|error| CliError::local_io("can't wait for signals", error))
}

/// These signals without SIGHUP and SIGQUIT if those are ignored; otherwise `nohup` would have no
/// effect. SIGINT stays: scripts start background jobs with SIGINT ignored, but may still send it.
pub fn filter_for_nohup(signals: &[i32]) -> impl Iterator<Item = i32> {
    let mut ignored = ignored_signals();
    ignored.retain(|signal| [SIGHUP, SIGQUIT].contains(signal));
    signals.iter().copied().filter(move |signal| !ignored.contains(signal))
}

/// The signals that the parent process made this one ignore: `nohup` does so with SIGHUP, and a
/// shell with SIGINT for the background jobs of a script. A handler would undo that.
pub fn ignored_signals() -> Vec<i32> {
    let status = fs::read_to_string("/proc/self/status").unwrap_or_default();
    let mask = status.lines().find_map(|line| line.strip_prefix("SigIgn:"));
    let mask = mask.and_then(|mask| u64::from_str_radix(mask.trim(), 16).ok()).unwrap_or(0);
    (1..=64).filter(|signal| mask >> (signal - 1) & 1 == 1).collect()
}
