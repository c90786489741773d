//! How many of the process's file descriptors clients may use.

use raft_ops::config::ClientConfig;
use raft_ops::daemon;

use crate::monitoring::http::MAX_CONNECTIONS;
use crate::shell::MAX_EXTRA_CONNECTIONS;

/// The descriptors that the node needs besides accepted connections: for log and snapshot files,
/// its own calls, and polling. A generous number, since the node exits if it can't open a file.
const INTERNAL_FDS: u64 = 128;

/// The descriptors that clients must leave to the node.
const RESERVED_FDS: u64 = (MAX_EXTRA_CONNECTIONS + MAX_CONNECTIONS) as u64 + INTERNAL_FDS;

/// Lowers `MaxConnections` to what the limit allows, and returns a warning if it did.
pub(super) fn clamp_max_connections(config: &mut ClientConfig) -> Option<String> {
    daemon::cap_max_clients("MaxConnections", &mut config.max_connections, RESERVED_FDS)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn default_max_connections_fits_common_fd_limit() {
        assert!(ClientConfig::default().max_connections + RESERVED_FDS <= 4096);
    }
}
