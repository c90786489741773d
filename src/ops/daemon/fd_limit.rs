//! Raises the process's file descriptor limit, and caps the number of clients to fit it.

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

/// Raises the soft limit on open files to the hard limit. A shell's default is 1,024, and with that
/// many clients a node couldn't open its next log file.
pub fn raise_file_limit() {
    let limit = getrlimit(Resource::Nofile);
    // On failure, the old limit stays in effect.
    let _ = setrlimit(Resource::Nofile, Rlimit { current: limit.maximum, ..limit });
}

/// Lowers `max_clients`, the value of the setting `name`, to fit the file descriptor limit, and
/// returns a warning if it did. The process itself needs `reserved` descriptors.
pub fn cap_max_clients(name: &str, max_clients: &mut u64, reserved: u64) -> Option<String> {
    let limit = getrlimit(Resource::Nofile).current?;
    let (allowed, configured) = (client_limit(limit, reserved), *max_clients);
    if configured <= allowed {
        return None;
    }
    *max_clients = allowed;
    Some(format!(
        "the process may open {limit} files: {allowed} clients may connect, not {configured} as \
         {name} says. Raise the limit (`ulimit -Hn`, or LimitNOFILE in a systemd unit)"
    ))
}

/// Returns the number of clients that leaves `reserved` descriptors for the process. With a very
/// low limit, clients get a quarter of it, since the process rarely needs its whole reserve.
fn client_limit(limit: u64, reserved: u64) -> u64 {
    limit.saturating_sub(reserved).max(limit / 4).max(1)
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
