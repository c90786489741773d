//! How many of the process's file descriptors clients may use.

use raft_ops::config::Client;
use raft_ops::daemon;

use crate::monitoring::http::MAX_CONNECTIONS;
use crate::shell::MAX_OTHERS;

/// The descriptors that the node needs besides accepted connections: for log and snapshot files,
/// its own calls, and polling. A generous number, since the node exits if it can't open a file.
const FILES: u64 = 128;

/// The descriptors that clients must leave to the node.
const OWN: u64 = (MAX_OTHERS + MAX_CONNECTIONS) as u64 + FILES;

/// Lowers `MaxConnections` to what the limit allows, and returns a warning if it did.
pub(super) fn bound_clients(client: &mut Client) -> Option<String> {
    daemon::bound_clients("MaxConnections", &mut client.max_connections, OWN)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_common_limit_is_enough_for_as_many_clients_as_there_may_be_by_default() {
        assert!(Client::default().max_connections + OWN <= 4096);
    }
}
