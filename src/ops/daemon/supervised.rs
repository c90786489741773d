//! Support for a node or gate that runs as a child of the supervisor, the `raft` process that
//! starts and monitors them.
//!
//! The supervisor passes its process id in [`SUPERVISOR_PID_VARIABLE`]. The child's standard input is a
//! socket, on which it sends the supervisor the notifications that it would otherwise send to
//! systemd.

use std::env;
use std::io::{self, stdin};
use std::os::fd::AsFd;
use std::os::unix::net::UnixDatagram;

use rustix::fs::{FileType, Stat, fstat};
use rustix::process::{Signal, getppid, set_parent_process_death_signal};

/// The variable with the supervisor's process id.
pub const SUPERVISOR_PID_VARIABLE: &str = "RAFT_SUPERVISOR_PID";

/// The variable that pins a gate to its node's history id.
pub const HISTORY_ID_VARIABLE: &str = "RAFT_SUPERVISOR_HISTORY";

/// Returns the history id that the supervisor passed, if any.
#[must_use]
pub fn supervisor_history_id() -> Option<u128> {
    env::var(HISTORY_ID_VARIABLE).ok()?.parse().ok()
}

fn supervisor_pid() -> Option<i32> {
    env::var(SUPERVISOR_PID_VARIABLE).ok()?.parse().ok()
}

/// Whether this process is a direct child of the supervisor. The variable alone isn't enough: a
/// grandchild inherits it, but doesn't get the socket.
pub fn is_supervised() -> bool {
    let is_socket = |stat: Stat| FileType::from_raw_mode(stat.st_mode) == FileType::Socket;
    supervisor_pid().is_some() && fstat(stdin()).is_ok_and(is_socket)
}

/// Makes the kernel send SIGTERM to this process when the supervisor exits for any reason. Returns
/// whether the supervisor is still running.
pub(super) fn exit_with_supervisor() -> bool {
    let result = set_parent_process_death_signal(Some(Signal::TERM));
    let parent_pid = getppid().map(|parent_pid| parent_pid.as_raw_pid());
    result.is_ok() && parent_pid == supervisor_pid()
}

/// The socket that is connected to the supervisor.
pub(super) fn notify_socket() -> io::Result<UnixDatagram> {
    let socket = UnixDatagram::from(stdin().as_fd().try_clone_to_owned()?);
    socket.set_nonblocking(true)?;
    Ok(socket)
}
