//! Keeps a process alive when it gets a signal that it has no use for.

use std::io;
use std::sync::Arc;

use signal_hook::consts::{SIGUSR1, SIGUSR2};

/// Keeps SIGUSR1 and SIGUSR2 from terminating the process. Log rotation sends them, and so does
/// `pkill -USR2 raft`, which is meant for the gate. Other handlers of these signals still run.
pub fn ignore_user_signals() -> io::Result<()> {
    ignore_signal(SIGUSR1).and_then(|()| ignore_signal(SIGUSR2))
}

/// Installs a handler that does nothing. Unlike `SIG_IGN`, it isn't inherited by other programs.
pub fn ignore_signal(signal: i32) -> io::Result<()> {
    signal_hook::flag::register(signal, Arc::default()).map(drop)
}
