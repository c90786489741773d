//! The reasons for which a node exits, with their messages and exit codes.

mod storage_errors;

use std::io;
use std::time::Duration;

use raft_ops::daemon::exit;

pub(crate) use self::storage_errors::storage_error_to_exit;
use super::connections::sockets::RESOLVE_TIMEOUT;
use super::driver::FatalError;

/// Why a node has stopped. The message is for the operator: what failed, what that means for the
/// data, and what to do.
#[derive(Debug, thiserror::Error)]
pub enum ExitReason {
    /// The node shut down cleanly on request.
    #[error("shut down cleanly")]
    Clean,
    /// The node received a second stop signal and exited immediately. This is as safe as a crash.
    #[error("stopped at once by a second signal; what was acknowledged is on disk")]
    Forced { signal: i32 },
    /// Peers know this node under a different identity or with newer data, so it must not
    /// participate.
    #[error("{0}")]
    Rejected(String),
    /// The node must reopen its data directory. `raft` restarts itself; other programs leave the
    /// restart to their service manager.
    #[error("{0}; the node must start again")]
    Restart(String),
    /// The data directory was replaced while the node ran. The new one may belong to another
    /// cluster, so a gate that is bound to this node must restart too.
    #[error(
        "{0} was deleted or replaced while the node ran; start the node again on what is there now"
    )]
    DirectoryReplaced(String),
    /// The data directory is corrupt.
    #[error("{0}")]
    Corrupt(String),
    /// The only voter's log has lost committed entries, which no repair can bring back.
    #[error("{0}")]
    LostWrites(String),
    /// The node's state has diverged from the majority's.
    #[error("{0}")]
    StateDiverged(String),
    /// The node's state was corrupted in memory.
    #[error("{0}")]
    MemoryCorrupt(String),
    /// A disk operation failed.
    #[error("{0}")]
    Disk(String),
    /// Another process is using the data directory, or the state machine can't be opened.
    #[error("{0}")]
    Unavailable(String),
    /// The node can't listen on its address. `address` includes the host name, if there is one.
    #[error("cannot listen on {address}: {error}; nothing was changed: {}", bind_advice(error))]
    Listen { address: String, error: io::Error },
    /// The node's own host name can't be resolved.
    #[error(
        "the node's own host \"{host}\" could not be looked up for {} s: {error}; nothing was \
         changed: correct the name in raft.ini, or DNS or /etc/hosts, or set Listen = 0.0.0.0, \
         with which a node needs no name to start",
        RESOLVE_TIMEOUT.as_secs()
    )]
    UnresolvedHost { host: String, error: io::Error },
    /// A disk operation has been pending for too long.
    #[error(
        "the disk has not finished an operation for {} s; what was acknowledged is on disk: look \
         at the disk of the data directory, then start the node again",
        .0.as_secs()
    )]
    DiskStalled(Duration),
    /// The node was asked to stop, but didn't finish its disk work in time. This is as safe as a
    /// crash.
    #[error(
        "the node didn't close its files within ShutdownTimeout, so it stops as in a crash; what \
         was acknowledged is on disk: check the disk of the data directory and the host's load"
    )]
    ShutdownTimedOut,
    /// The configuration is invalid, or doesn't match the data directory.
    #[error("{0}")]
    Configuration(String),
    /// The stored data or a log entry requires a newer version of the program.
    #[error("{0}")]
    UpgradeRequired(String),
    /// The state machine has panicked, or can't encode its state.
    #[error("{0}")]
    Panic(String),
    /// The operating system denied a basic resource: memory, threads or file descriptors.
    #[error(
        "the system refuses {resource}: {error}; nothing was lost: free some of it, then start the \
         node again"
    )]
    System { resource: &'static str, error: io::Error },
}

impl ExitReason {
    /// Whether a thread may be blocked on the disk, so that waiting for it may never end.
    #[must_use]
    pub const fn is_disk_stall(&self) -> bool {
        matches!(self, ExitReason::DiskStalled(_) | ExitReason::ShutdownTimedOut)
    }

    /// Whether a missing or replaced file can be the cause.
    pub(crate) const fn is_file_error(&self) -> bool {
        matches!(self, ExitReason::Disk(_) | ExitReason::Corrupt(_) | ExitReason::Configuration(_))
    }

    /// The exit code of the process.
    #[must_use]
    pub fn code(&self) -> u8 {
        match self {
            ExitReason::Clean => exit::CLEAN,
            ExitReason::Rejected(_) => 6,
            ExitReason::Corrupt(_) | ExitReason::LostWrites(_) => 65,
            ExitReason::StateDiverged(_) => 70,
            ExitReason::MemoryCorrupt(_) => 71,
            ExitReason::Disk(_) => 74,
            ExitReason::Unavailable(_)
            | ExitReason::Restart(_)
            | ExitReason::DirectoryReplaced(_)
            | ExitReason::Listen { .. }
            | ExitReason::UnresolvedHost { .. }
            | ExitReason::System { .. } => exit::UNAVAILABLE,
            ExitReason::DiskStalled(_) | ExitReason::ShutdownTimedOut => 76,
            ExitReason::Configuration(_) | ExitReason::UpgradeRequired(_) => exit::CONFIGURATION,
            ExitReason::Panic(_) => exit::BUG,
            ExitReason::Forced { signal } => exit::from_signal(*signal),
        }
    }
}

/// What the operator can do about an address that can't be bound.
fn bind_advice(error: &io::Error) -> &'static str {
    match error.kind() {
        io::ErrorKind::AddrInUse => {
            "stop the process that uses the port (`ss -ltnp` shows it; it may be this very node), \
             or give the node another Port in raft.ini"
        }
        io::ErrorKind::AddrNotAvailable => {
            "it isn't an address of this machine. Correct the node's Host in raft.ini, or, if \
             others reach the node through that address, set Listen = 0.0.0.0"
        }
        io::ErrorKind::PermissionDenied => {
            "ports below 1024 are privileged. Give the node a higher Port in raft.ini, or the \
             capability CAP_NET_BIND_SERVICE"
        }
        _ => "give the node another Host, Port or Listen in raft.ini",
    }
}

impl From<FatalError> for ExitReason {
    fn from(error: FatalError) -> ExitReason {
        match error {
            FatalError::UpgradeRequired(message) => ExitReason::UpgradeRequired(message),
            FatalError::Panic(message) => ExitReason::Panic(message),
            FatalError::Corrupt(message) => ExitReason::Corrupt(message),
            FatalError::Disk(message) => ExitReason::Disk(message),
            FatalError::StateDiverged(message) => ExitReason::StateDiverged(message),
            FatalError::DiskStalled(duration) => ExitReason::DiskStalled(duration),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_bind_error_has_specific_advice() {
        let message = |kind: io::ErrorKind| {
            let address = "raft-1 (10.0.0.1:80)".to_owned();
            ExitReason::Listen { address, error: kind.into() }.to_string()
        };
        for (kind, advice) in [
            (io::ErrorKind::AddrInUse, "stop the process that uses the port"),
            (io::ErrorKind::AddrNotAvailable, "isn't an address of this machine"),
            (io::ErrorKind::PermissionDenied, "ports below 1024"),
        ] {
            let message = message(kind);
            assert!(
                message.contains("raft-1 (10.0.0.1:80)") && message.contains(advice),
                "{message}"
            );
        }
    }
}
