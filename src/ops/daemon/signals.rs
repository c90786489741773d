//! Sets up the signals of a process, whatever it has inherited from its parent.

use std::sync::Arc;
use std::{fs, io};

use nix::sys::signal::{SigSet, Signal};
use signal_hook::consts::{SIGCHLD, SIGUSR1, SIGUSR2};

/// The signals on which the programs and their children rely. A program with a custom state machine
/// may have blocked others on purpose.
const REQUIRED_SIGNALS: [Signal; 8] = [
    Signal::SIGBUS,
    Signal::SIGCHLD,
    Signal::SIGHUP,
    Signal::SIGINT,
    Signal::SIGQUIT,
    Signal::SIGTERM,
    Signal::SIGUSR1,
    Signal::SIGUSR2,
];

/// Undoes the inherited settings that would hide signals and the exits of children. Call this
/// before spawning threads or processes, which inherit the calling thread's signal mask.
pub fn reset_inherited_signals() -> io::Result<()> {
    // While SIGCHLD is ignored, the kernel discards exit statuses. Any handler overrides that.
    if ignored_signals().contains(&SIGCHLD) {
        ignore_signal(SIGCHLD)?;
    }
    Ok(SigSet::from_iter(REQUIRED_SIGNALS).thread_unblock()?)
}

/// Keeps SIGUSR1 and SIGUSR2 from terminating the process. Log rotation sends them, and so does
/// `pkill -USR2 raft`, which is meant for the gate. Other handlers of these signals still run.
pub fn ignore_user_signals() -> io::Result<()> {
    ignore_signal(SIGUSR1).and_then(|()| ignore_signal(SIGUSR2))
}

/// Installs a handler that does nothing. Unlike `SIG_IGN`, it isn't inherited by other programs.
pub fn ignore_signal(signal: i32) -> io::Result<()> {
    signal_hook::flag::register(signal, Arc::default()).map(drop)
}

/// Returns the signals that this process inherited as ignored: `nohup` ignores SIGHUP, and a shell
/// ignores SIGINT for the background jobs of a script. Installing a handler would override that.
#[must_use]
pub fn ignored_signals() -> Vec<i32> {
    let status = fs::read_to_string("/proc/self/status").unwrap_or_default();
    let mask = status.lines().find_map(|line| line.strip_prefix("SigIgn:"));
    let mask = mask.and_then(|mask| u64::from_str_radix(mask.trim(), 16).ok()).unwrap_or(0);
    // Bit N - 1 of the mask stands for signal N.
    (1..=64).filter(|signal| mask >> (signal - 1) & 1 == 1).collect()
}
