//! The timers of the shell.

use crate::connections::connection::ConnectionId;

/// What a deadline is for.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum Due {
    /// The handshake must be complete.
    Hello(ConnectionId),
    /// The last frames must be sent and read.
    Closing(ConnectionId),
    /// The connection must have accepted some data.
    Stalled(ConnectionId),
    /// The node that was called without TLS is called again with it.
    Encrypting(ConnectionId),
    /// The member must have shown that it still runs.
    Probe(ConnectionId),
    /// The commit index is written.
    CommitWrite,
    /// The commit index is synced.
    CommitSync,
    /// The node tries to accept connections again.
    Accepting,
    /// The log says again that the node ignores permissions.
    PermissionsIgnored,
    /// The node stops, whatever is left to do.
    Shutdown,
}
