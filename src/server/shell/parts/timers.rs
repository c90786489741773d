//! The timers that the server schedules for its connections and background work.

use crate::connections::connection::ConnectionId;

/// Identifies a timer.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum TimerKind {
    /// The deadline for completing the handshake.
    Handshake(ConnectionId),
    /// The deadline for the final frames to be sent and read.
    Closing(ConnectionId),
    /// The deadline for making write progress.
    WriteStall(ConnectionId),
    /// Redials with TLS a peer that was dialed in plaintext.
    TlsUpgrade(ConnectionId),
    /// The deadline for a member to respond to a liveness probe.
    Probe(ConnectionId),
    /// The deadline for the lookups for which a hello waits.
    HostLookup(ConnectionId),
    /// Checks whether the host's source addresses have changed.
    SourceCheck,
    /// Looks for stalled requests, and for the grown receive buffers of idle clients.
    BufferCheck,
    /// Writes the commit index.
    CommitWrite,
    /// Syncs the commit index.
    CommitSync,
    /// Resumes accepting connections.
    AcceptRetry,
    /// Repeats the warning that permissions are ignored.
    PermissionsWarning,
    /// Stops the node, even if work remains.
    Shutdown,
}
