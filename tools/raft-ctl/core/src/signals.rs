//! Signals that end a command early.

use std::{fs, process, thread};

use signal_hook::consts::{SIGHUP, SIGINT, SIGQUIT, SIGTERM};
use signal_hook::iterator::Signals;

use crate::error::CliError;
use crate::exit::Exit;

/// Calls `act` with each signal that would end the process, in a thread of its own.
pub fn before_end(act: impl FnMut(i32) + Send + 'static) -> Result<(), CliError> {
    catch(&[SIGHUP, SIGINT, SIGQUIT, SIGTERM], act)
}

/// Makes SIGINT and SIGTERM end the command with exit code 0 from now on: it runs until it is
/// stopped, so that is how it succeeds.
pub fn end_is_success() -> Result<(), CliError> {
    catch(&[SIGINT, SIGTERM], |_| process::exit(i32::from(Exit::Done.number())))
}

fn catch(signals: &[i32], act: impl FnMut(i32) + Send + 'static) -> Result<(), CliError> {
    let ignored = ignored();
    let heeded = signals.iter().filter(|signal| !ignored.contains(signal));
    let begun = Signals::new(heeded).and_then(|mut signals| {
        thread::Builder::new().spawn(move || signals.forever().for_each(act))
    });
    begun.map(drop).map_err(|error| CliError::local("can't wait for signals", error))
}

/// These signals without SIGHUP and SIGQUIT if those are ignored; otherwise `nohup` would have no
/// effect. SIGINT stays: scripts start background jobs with SIGINT ignored, but may still send it.
pub fn unless_nohup(signals: &[i32]) -> impl Iterator<Item = i32> {
    let mut ignored = ignored();
    ignored.retain(|signal| [SIGHUP, SIGQUIT].contains(signal));
    signals.iter().copied().filter(move |signal| !ignored.contains(signal))
}

/// The signals that the parent process made this one ignore: `nohup` does so with SIGHUP, and a
/// shell with SIGINT for the background jobs of a script. A handler would undo that.
pub fn ignored() -> Vec<i32> {
    let status = fs::read_to_string("/proc/self/status").unwrap_or_default();
    let mask = status.lines().find_map(|line| line.strip_prefix("SigIgn:"));
    let mask = mask.and_then(|mask| u64::from_str_radix(mask.trim(), 16).ok()).unwrap_or(0);
    (1..=64).filter(|signal| mask >> (signal - 1) & 1 == 1).collect()
}
