//! File descriptors: how many the process may have, and how many of them clients may use.

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

/// Raises the process's limit as far as it may. A shell's default is 1,024, and with as many
/// clients a node couldn't open its next log file.
pub fn raise_file_limit() {
    let limit = getrlimit(Resource::Nofile);
    // If the system refuses, the old limit stays in force.
    let _ = setrlimit(Resource::Nofile, Rlimit { current: limit.maximum, ..limit });
}

/// Lowers the number of clients that the setting `name` allows to what the limit permits, and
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

/// The number of clients that leaves the process enough descriptors. With a very low limit, clients
/// get a quarter: the process seldom needs all of its own.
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
