//! Limits how many of the process's file descriptors clients may use.

use raft_ops::config::ClientConfig;
use raft_ops::daemon;

use crate::monitoring::http::MAX_HTTP_CONNECTIONS;
use crate::shell::MAX_EXTRA_CONNECTIONS;

/// The file descriptors needed besides accepted connections: for log and snapshot files, outbound
/// connections and polling. The number is generous, since the node exits if it can't open a file.
const INTERNAL_FDS: u64 = 128;

/// The file descriptors that are unavailable to clients.
const RESERVED_FDS: u64 = (MAX_EXTRA_CONNECTIONS + MAX_HTTP_CONNECTIONS) as u64 + INTERNAL_FDS;

/// Lowers `MaxConnections` to fit the open file limit. Returns a warning if it was lowered.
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
