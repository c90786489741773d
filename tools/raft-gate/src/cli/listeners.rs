//! Opens the sockets at which the gate listens, or takes them over after a [restart](crate::restart).

use std::net::{SocketAddr, TcpListener};
use std::os::fd::{AsFd, BorrowedFd};
use std::os::unix::net::UnixListener;
use std::path::Path;

use listenfd::ListenFd;
use log::info;
use raft_ops::config::Gate;
use socket2::SockRef;

use crate::exit::Exit;
use crate::server::{BACKLOG, Listener};

/// The sockets that the previous program of this process has left open.
#[derive(Default)]
pub(super) struct Inherited {
    tcp: Vec<TcpListener>,
    unix: Vec<UnixListener>,
}

impl Inherited {
    /// This changes the environment, so it must be called before any thread starts.
    pub(super) fn from_environment() -> Inherited {
        let mut passed = ListenFd::from_env();
        let mut inherited = Inherited::default();
        for index in 0..passed.len() {
            // The call for the wrong kind of socket fails, and takes nothing.
            inherited.tcp.extend(passed.take_tcp_listener(index).unwrap_or_default());
            inherited.unix.extend(passed.take_unix_listener(index).unwrap_or_default());
        }
        inherited
    }

    /// Takes the first socket with this address. Port 0 stands for any port.
    fn take_tcp(&mut self, wanted: SocketAddr) -> Option<TcpListener> {
        let fits = |bound: SocketAddr| bound == wanted || SocketAddr::new(bound.ip(), 0) == wanted;
        let index = self.tcp.iter().position(|socket| socket.local_addr().is_ok_and(fits))?;
        Some(self.tcp.remove(index))
    }

    fn take_unix(&mut self, path: &Path) -> Option<Listener> {
        let socket = self.unix.pop()?;
        let bound = socket.local_addr().ok()?;
        (bound.as_pathname() == Some(path)).then(|| Listener::inherited(socket, path))
    }
}

pub(super) struct Listeners {
    pub(super) redis: Option<TcpListener>,
    pub(super) etcd: Option<TcpListener>,
    pub(super) sentinel: Option<TcpListener>,
    pub(super) unix: Option<Listener>,
}

impl Listeners {
    /// `wants_etcd` says whether the operator has chosen the address for etcd clients.
    pub(super) fn open(
        gate: &Gate,
        wants_etcd: bool,
        mut inherited: Inherited,
    ) -> Result<Listeners, Exit> {
        let path = gate.redis_socket.as_deref();
        let mut redis = gate.redis.and_then(|address| inherited.take_tcp(address));
        let mut etcd = gate.etcd.and_then(|address| inherited.take_tcp(address));
        let mut sentinel = gate.sentinel.and_then(|address| inherited.take_tcp(address));
        let mut unix = path.and_then(|path| inherited.take_unix(path));
        // A changed address may need the port of a socket that is left over.
        drop(inherited);
        if redis.is_none() {
            redis = gate.redis.map(|address| listen(address, "--redis")).transpose()?;
        }
        if etcd.is_none() {
            etcd = listen_for_etcd(gate, wants_etcd)?;
        }
        if sentinel.is_none() {
            sentinel = gate.sentinel.map(|address| listen(address, "--sentinel")).transpose()?;
        }
        if unix.is_none() {
            unix = path.map(listen_at_socket).transpose()?;
        }
        Ok(Listeners { redis, etcd, sentinel, unix })
    }

    /// All sockets, in the order in which [`Listeners::open`] takes them.
    pub(super) fn descriptors(&self) -> Vec<BorrowedFd<'_>> {
        let tcp = self.redis.iter().chain(&self.etcd).chain(&self.sentinel).map(AsFd::as_fd);
        tcp.chain(self.unix.iter().map(AsFd::as_fd)).collect()
    }
}

/// Listens for clients. `option` is the one that changes the address.
fn listen(address: SocketAddr, option: &'static str) -> Result<TcpListener, Exit> {
    let listen = || {
        let listener = TcpListener::bind(address)?;
        SockRef::from(&listener).listen(BACKLOG)?;
        Ok(listener)
    };
    listen().map_err(|error| Exit::Listen { address, error, option })
}

fn listen_at_socket(path: &Path) -> Result<Listener, Exit> {
    Listener::unix(path).map_err(|error| Exit::ListenAtSocket { path: path.to_owned(), error })
}

/// Listens for etcd clients. Somebody who wants to serve only Redis clients, and hasn't thought of
/// etcd, may have an etcd server on the same machine.
fn listen_for_etcd(gate: &Gate, is_wanted: bool) -> Result<Option<TcpListener>, Exit> {
    let serves_redis = gate.redis.is_some() || gate.redis_socket.is_some();
    let Some(address) = gate.etcd else {
        let text = "there is nothing to serve: Redis and Etcd are off. Give an address with --redis \
                    or --etcd";
        return if serves_redis { Ok(None) } else { Err(Exit::Configuration(text.into())) };
    };
    match listen(address, "--etcd") {
        Err(Exit::Listen { error, .. }) if serves_redis && !is_wanted => {
            let detail = "etcd clients aren't served; --etcd chooses another address, or off";
            info!(etcd:% = address, reason:% = error, detail; "etcd_off");
            Ok(None)
        }
        listener => listener.map(Some),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Whoever starts the gate for Redis clients may have an etcd server, too.
    #[test]
    fn a_port_in_use_is_a_mistake_only_if_etcd_clients_are_wanted() {
        let taken = TcpListener::bind("127.0.0.1:0").unwrap();
        let mut gate = Gate::default();
        gate.etcd = taken.local_addr().ok();
        assert!(matches!(listen_for_etcd(&gate, false), Ok(None)));
        assert!(matches!(listen_for_etcd(&gate, true), Err(Exit::Listen { .. })));
        gate.redis = None;
        assert!(matches!(listen_for_etcd(&gate, false), Err(Exit::Listen { .. })));
        gate.etcd = None;
        assert!(matches!(listen_for_etcd(&gate, false), Err(Exit::Configuration(_))));
    }
}
