//! Raises the process's file descriptor limit, and caps the number of clients to fit it.

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

/// Raises the soft limit on open files to the hard limit. A shell's default is 1,024, and with that
/// many clients a node couldn't open its next log file.
pub fn raise_fd_limit() {
    let limit = getrlimit(Resource::Nofile);
    // On failure, the old limit stays in effect.
    let _ = setrlimit(Resource::Nofile, Rlimit { current: limit.maximum, ..limit });
}

/// Lowers `max_clients`, the value of the setting `setting_name`, to fit the file descriptor limit,
/// and returns a warning if it did. The process itself needs `reserved_fds` descriptors.
pub fn cap_max_clients(
    setting_name: &str,
    max_clients: &mut u64,
    reserved_fds: u64,
) -> Option<String> {
    let fd_limit = getrlimit(Resource::Nofile).current?;
    let (allowed_clients, configured_clients) =
        (client_limit(fd_limit, reserved_fds), *max_clients);
    if configured_clients <= allowed_clients {
        return None;
    }
    *max_clients = allowed_clients;
    Some(format!(
        "the process may open {fd_limit} files: {allowed_clients} clients may connect, not \
         {configured_clients} as {setting_name} says. Raise the limit (`ulimit -Hn`, or \
         LimitNOFILE in a systemd unit)"
    ))
}

/// Returns the number of clients that leaves `reserved_fds` descriptors for the process. With a
/// very low limit, clients get a quarter of it, since the process rarely needs its whole reserve.
fn client_limit(fd_limit: u64, reserved_fds: u64) -> u64 {
    fd_limit.saturating_sub(reserved_fds).max(fd_limit / 4).max(1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn client_limit_reserves_descriptors_for_the_process() {
        assert_eq!(client_limit(65_536, 500), 65_036);
        assert_eq!(client_limit(400, 500), 100);
        assert_eq!(client_limit(0, 500), 1);
    }
}
