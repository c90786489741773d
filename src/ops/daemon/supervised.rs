//! What a node or a gate does if `raft` has started it as a child.
//!
//! The supervisor names itself in [`SUPERVISOR_VARIABLE`]. The child's standard input is a socket, on
//! which it tells the supervisor what it would otherwise tell systemd.

use std::env;
use std::io::{self, stdin};
use std::os::fd::AsFd;
use std::os::unix::net::UnixDatagram;

use rustix::fs::{FileType, Stat, fstat};
use rustix::process::{Signal, getppid, set_parent_process_death_signal};

/// The variable with the supervisor's process id.
pub const SUPERVISOR_VARIABLE: &str = "RAFT_SUPERVISOR_PID";

/// The variable that binds a gate to the history of its node.
pub const HISTORY_VARIABLE: &str = "RAFT_SUPERVISOR_HISTORY";

/// The hash of that history, if the supervisor knows it.
#[must_use]
pub fn supervisor_history_id() -> Option<u128> {
    env::var(HISTORY_VARIABLE).ok()?.parse().ok()
}

fn supervisor_pid() -> Option<i32> {
    env::var(SUPERVISOR_VARIABLE).ok()?.parse().ok()
}

/// A program that a child starts inherits the variable, but doesn't get the socket.
pub fn is_supervised() -> bool {
    let is_socket = |stat: Stat| FileType::from_raw_mode(stat.st_mode) == FileType::Socket;
    supervisor_pid().is_some() && fstat(stdin()).is_ok_and(is_socket)
}

/// Makes the kernel send this process a signal to stop when the supervisor ends, however that
/// happens. Returns whether the supervisor is still running.
pub(super) fn exit_with_supervisor() -> bool {
    let result = set_parent_process_death_signal(Some(Signal::TERM));
    let parent = getppid().map(|parent| parent.as_raw_pid());
    result.is_ok() && parent == supervisor_pid()
}

/// The socket that is connected to the supervisor.
pub(super) fn notify_socket() -> io::Result<UnixDatagram> {
    let socket = UnixDatagram::from(stdin().as_fd().try_clone_to_owned()?);
    socket.set_nonblocking(true)?;
    Ok(socket)
}
