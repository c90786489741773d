//! The timers of the shell.

use crate::connections::connection::ConnectionId;

/// What a deadline is for.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum TimerKind {
    /// The handshake must be complete.
    Handshake(ConnectionId),
    /// The last frames must be sent and read.
    Closing(ConnectionId),
    /// The connection must have accepted some data.
    WriteStall(ConnectionId),
    /// The node that was called without TLS is called again with it.
    TlsUpgrade(ConnectionId),
    /// The member must have shown that it still runs.
    Probe(ConnectionId),
    /// The commit index is written.
    CommitWrite,
    /// The commit index is synced.
    CommitSync,
    /// The node tries to accept connections again.
    AcceptRetry,
    /// The log says again that the node ignores permissions.
    PermissionsWarning,
    /// The node stops, whatever is left to do.
    Shutdown,
}
