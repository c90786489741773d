//! The reasons for which the gate exits, and their exit codes.

use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;

use raft_ops::daemon::exit::{CLEAN, CONFIGURATION, UNAVAILABLE, from_signal};

/// Why the gate exits. The `Display` text is meant for the operator.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ExitReason {
    #[error("shut down cleanly")]
    Clean,
    #[error("stopped at once by a second signal; commands without a reply may have taken effect")]
    Forced { signal: i32 },
    #[error("{0}; nothing was started")]
    InvalidConfig(String),
    #[error(
        "can't listen on {address}: {error}; nothing was started: {}",
        listen_hint(error, option)
    )]
    Listen { address: SocketAddr, error: io::Error, option: &'static str },
    #[error(
        "can't create the socket {}: {error}; nothing was started: with --redis-socket, choose an \
         unused path of at most 107 bytes, in a directory that the gate may write",
        path.display()
    )]
    ListenUnix { path: PathBuf, error: io::Error },
    #[error(
        "can't {action}: {error}; acknowledged writes are stored in the cluster: free some \
         memory, threads or file descriptors, then start raft-gate again"
    )]
    System { action: &'static str, error: io::Error },
    #[error(
        "can't restart: {0}; acknowledged writes are stored in the cluster: start raft-gate again"
    )]
    Restart(io::Error),
}

impl ExitReason {
    pub(crate) fn code(&self) -> u8 {
        match self {
            ExitReason::Clean => CLEAN,
            ExitReason::Forced { signal } => from_signal(*signal),
            ExitReason::InvalidConfig(_) => CONFIGURATION,
            ExitReason::Listen { .. }
            | ExitReason::ListenUnix { .. }
            | ExitReason::System { .. }
            | ExitReason::Restart(_) => UNAVAILABLE,
        }
    }
}

/// Returns a hint for the operator about an address that can't be bound. `option` is the
/// command-line flag that sets the address.
fn listen_hint(error: &io::Error, option: &str) -> String {
    match error.kind() {
        io::ErrorKind::AddrInUse => format!(
            "stop the process that uses the port (`ss -ltnp` shows it; it may be a Redis or etcd \
             server), or choose another port with {option}"
        ),
        io::ErrorKind::AddrNotAvailable => {
            format!("it isn't an address of this machine; choose another one with {option}")
        }
        io::ErrorKind::PermissionDenied => format!(
            "ports below 1024 are privileged; choose a higher one with {option}, or give the \
             process the capability CAP_NET_BIND_SERVICE"
        ),
        _ => format!("choose another address with {option}"),
    }
}

#[cfg(test)]
mod tests {
    use signal_hook::consts::{SIGINT, SIGTERM};

    use super::*;

    #[test]
    fn every_exit_code_is_listed_in_help() {
        let address = "127.0.0.1:6379".parse().unwrap();
        let error = || io::Error::from(io::ErrorKind::AddrInUse);
        for reason in [
            ExitReason::Clean,
            ExitReason::Forced { signal: SIGINT },
            ExitReason::Forced { signal: SIGTERM },
            ExitReason::InvalidConfig(String::new()),
            ExitReason::Listen { address, error: error(), option: "--redis" },
            ExitReason::System { action: "spawn a thread", error: error() },
        ] {
            assert!(
                raft_gate_args::EXIT_CODES.iter().any(|(code, _)| *code == reason.code()),
                "{reason:?}"
            );
        }
    }
}
