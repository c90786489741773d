//! Why the gate stops, and with which exit code.

use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;

use raft_ops::daemon::exit::{CLEAN, CONFIGURATION, UNAVAILABLE, stopped_by};

/// Why the gate has stopped. The text is for its operator.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Exit {
    #[error("shut down cleanly")]
    Clean,
    #[error("stopped at once by a second signal; commands without an answer may have been done")]
    AtOnce { signal: i32 },
    #[error("{0}; nothing was started")]
    Configuration(String),
    #[error("can't listen on {address}: {error}; nothing was started: {}", advice(error, option))]
    Listen { address: SocketAddr, error: io::Error, option: &'static str },
    #[error(
        "can't create the socket {}: {error}; nothing was started: with --redis-socket, choose an unused \
         path of at most 107 bytes, in a directory that the gate may write",
        path.display()
    )]
    ListenAtSocket { path: PathBuf, error: io::Error },
    #[error(
        "the system refuses {what}: {error}; what was acknowledged is in the cluster: free some \
         memory, threads or file descriptors, then start raft-gate again"
    )]
    System { what: &'static str, error: io::Error },
    #[error("can't restart: {0}; what was acknowledged is in the cluster: start raft-gate again")]
    Restart(io::Error),
}

impl Exit {
    pub(crate) fn code(&self) -> u8 {
        match self {
            Exit::Clean => CLEAN,
            Exit::AtOnce { signal } => stopped_by(*signal),
            Exit::Configuration(_) => CONFIGURATION,
            Exit::Listen { .. }
            | Exit::ListenAtSocket { .. }
            | Exit::System { .. }
            | Exit::Restart(_) => UNAVAILABLE,
        }
    }
}

/// What the operator can do about an address that can't be bound.
fn advice(error: &io::Error, option: &str) -> String {
    match error.kind() {
        io::ErrorKind::AddrInUse => format!(
            "stop the process that uses the port (`ss -ltnp` shows it; it may be a Redis or etcd \
             server), or choose another port with {option}"
        ),
        io::ErrorKind::AddrNotAvailable => {
            format!("it isn't an address of this machine; choose another one with {option}")
        }
        io::ErrorKind::PermissionDenied => format!(
            "ports below 1024 need a privilege; choose a higher one with {option}, or give the \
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
    fn every_reason_to_stop_has_a_meaning_in_the_help() {
        let address = "127.0.0.1:6379".parse().unwrap();
        let error = || io::Error::from(io::ErrorKind::AddrInUse);
        for why in [
            Exit::Clean,
            Exit::AtOnce { signal: SIGINT },
            Exit::AtOnce { signal: SIGTERM },
            Exit::Configuration(String::new()),
            Exit::Listen { address, error: error(), option: "--redis" },
            Exit::System { what: "threads", error: error() },
        ] {
            assert!(
                raft_gate_args::MEANINGS.iter().any(|(code, _)| *code == why.code()),
                "{why:?}"
            );
        }
    }
}
