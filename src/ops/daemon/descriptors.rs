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
/// returns a warning if it did. The process itself needs `own` descriptors.
pub fn bound_clients(name: &str, clients: &mut u64, own: u64) -> Option<String> {
    let limit = getrlimit(Resource::Nofile).current?;
    let (most, wanted) = (most_clients(limit, own), *clients);
    if wanted <= most {
        return None;
    }
    *clients = most;
    Some(format!(
        "the process may open {limit} files: {most} clients may connect, not {wanted} as \
         {name} says. Raise the limit (`ulimit -Hn`, or LimitNOFILE in a systemd unit)"
    ))
}

/// The number of clients that leaves the process enough descriptors. With a very low limit, clients
/// get a quarter: the process seldom needs all of its own.
fn most_clients(limit: u64, own: u64) -> u64 {
    limit.saturating_sub(own).max(limit / 4).max(1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clients_leave_the_process_the_descriptors_that_it_needs() {
        assert_eq!(most_clients(65_536, 500), 65_036);
        assert_eq!(most_clients(400, 500), 100);
        assert_eq!(most_clients(0, 500), 1);
    }
}
