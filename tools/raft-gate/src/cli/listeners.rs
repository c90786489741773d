//! Opens the gate's listening sockets, or inherits them after a [restart](crate::restart).

use std::net::{SocketAddr, TcpListener};
use std::os::fd::{AsFd, BorrowedFd};
use std::os::unix::net::UnixListener;
use std::path::Path;

use listenfd::ListenFd;
use raft_ops::config::GateConfig;
use socket2::SockRef;

use crate::exit::ExitReason;
use crate::server::{LISTEN_BACKLOG, Listener};

/// The listening sockets that the process left open when it re-executed itself.
#[derive(Default)]
pub(super) struct InheritedSockets {
    tcp: Vec<TcpListener>,
    unix: Vec<UnixListener>,
}

impl InheritedSockets {
    /// Takes the sockets listed in `LISTEN_FDS`. This changes the environment, so it must be called
    /// before any thread starts.
    pub(super) fn from_env() -> InheritedSockets {
        let mut listen_fds = ListenFd::from_env();
        let mut inherited = InheritedSockets::default();
        for index in 0..listen_fds.len() {
            // The call for the wrong kind of socket fails and leaves the descriptor in place.
            inherited.tcp.extend(listen_fds.take_tcp_listener(index).unwrap_or_default());
            inherited.unix.extend(listen_fds.take_unix_listener(index).unwrap_or_default());
        }
        inherited
    }

    /// Takes the first socket that is bound to `address`. Port 0 matches any port.
    fn take_tcp(&mut self, address: SocketAddr) -> Option<TcpListener> {
        let is_match = |local_addr: SocketAddr| {
            local_addr == address || SocketAddr::new(local_addr.ip(), 0) == address
        };
        let index = self.tcp.iter().position(|socket| socket.local_addr().is_ok_and(is_match))?;
        Some(self.tcp.remove(index))
    }

    fn take_unix(&mut self, path: &Path) -> Option<Listener> {
        let socket = self.unix.pop()?;
        let local_addr = socket.local_addr().ok()?;
        (local_addr.as_pathname() == Some(path)).then(|| Listener::from_inherited(socket, path))
    }
}

pub(super) struct Listeners {
    pub(super) redis: Option<TcpListener>,
    pub(super) etcd: Option<TcpListener>,
    pub(super) sentinel: Option<TcpListener>,
    pub(super) unix: Option<Listener>,
}

impl Listeners {
    /// Opens the configured sockets, reusing inherited ones. `is_etcd_requested` is whether the
    /// operator has set the etcd address explicitly.
    pub(super) fn open(
        config: &GateConfig,
        is_etcd_requested: bool,
        mut inherited: InheritedSockets,
    ) -> Result<Listeners, ExitReason> {
        let path = config.redis_socket.as_deref();
        let mut redis = config.redis.and_then(|address| inherited.take_tcp(address));
        let mut etcd = config.etcd.and_then(|address| inherited.take_tcp(address));
        let mut sentinel = config.sentinel.and_then(|address| inherited.take_tcp(address));
        let mut unix = path.and_then(|path| inherited.take_unix(path));
        // Close the unused sockets first: a changed address may need one of their ports.
        drop(inherited);
        if redis.is_none() {
            redis = config.redis.map(|address| listen_tcp(address, "--redis")).transpose()?;
        }
        if etcd.is_none() {
            etcd = listen_for_etcd(config, is_etcd_requested)?;
        }
        if sentinel.is_none() {
            sentinel =
                config.sentinel.map(|address| listen_tcp(address, "--sentinel")).transpose()?;
        }
        if unix.is_none() {
            unix = path.map(listen_unix).transpose()?;
        }
        Ok(Listeners { redis, etcd, sentinel, unix })
    }

    /// All sockets, in the order in which [`Listeners::open`] takes them.
    pub(super) fn fds(&self) -> Vec<BorrowedFd<'_>> {
        let tcp = self.redis.iter().chain(&self.etcd).chain(&self.sentinel).map(AsFd::as_fd);
        tcp.chain(self.unix.iter().map(AsFd::as_fd)).collect()
    }
}

/// Listens for clients. `option` is the command-line flag that sets the address, for the error
/// message.
fn listen_tcp(address: SocketAddr, option: &'static str) -> Result<TcpListener, ExitReason> {
    let bind = || {
        let listener = TcpListener::bind(address)?;
        // The socket is already listening. This call only changes its backlog.
        SockRef::from(&listener).listen(LISTEN_BACKLOG)?;
        Ok(listener)
    };
    bind().map_err(|error| ExitReason::Listen { address, error, option })
}

fn listen_unix(path: &Path) -> Result<Listener, ExitReason> {
    Listener::unix(path).map_err(|error| ExitReason::ListenUnix { path: path.to_owned(), error })
}

/// Listens for etcd clients. Failing to bind the default address isn't fatal: an operator who wants
/// to serve only Redis clients may run an etcd server on the same host.
fn listen_for_etcd(
    config: &GateConfig,
    is_requested: bool,
) -> Result<Option<TcpListener>, ExitReason> {
    let serves_redis = config.redis.is_some() || config.redis_socket.is_some();
    let Some(address) = config.etcd else {
        let message = "there is nothing to serve: Redis and Etcd are off. Give an address with \
                    --redis or --etcd";
        return if serves_redis {
            Ok(None)
        } else {
            Err(ExitReason::InvalidConfig(message.into()))
        };
    };
    match listen_tcp(address, "--etcd") {
        Err(ExitReason::Listen { error, .. }) if serves_redis && !is_requested => {
            let detail = "etcd clients aren't served; --etcd chooses another address, or off";
            gate_event!(EtcdOff; etcd:% = address, reason:% = error, detail);
            Ok(None)
        }
        listener => listener.map(Some),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// An operator who starts the gate for Redis clients may also run an etcd server.
    #[test]
    fn etcd_port_in_use_is_an_error_only_if_etcd_is_needed() {
        let occupied = TcpListener::bind("127.0.0.1:0").unwrap();
        let mut config = GateConfig::default();
        config.etcd = occupied.local_addr().ok();
        assert!(matches!(listen_for_etcd(&config, false), Ok(None)));
        assert!(matches!(listen_for_etcd(&config, true), Err(ExitReason::Listen { .. })));
        config.redis = None;
        assert!(matches!(listen_for_etcd(&config, false), Err(ExitReason::Listen { .. })));
        config.etcd = None;
        assert!(matches!(listen_for_etcd(&config, false), Err(ExitReason::InvalidConfig(_))));
    }
}
