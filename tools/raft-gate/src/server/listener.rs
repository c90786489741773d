//! The listening sockets for Redis clients: a TCP port or a Unix socket.

use std::fs::{self, Permissions};
use std::io::{self, ErrorKind};
use std::net::TcpListener;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd};
use std::os::unix::fs::{FileTypeExt, PermissionsExt};
use std::os::unix::net::UnixListener;
use std::path::{Path, PathBuf};

use mio::unix::SourceFd;
use mio::{Interest, Registry, Token};
use raft_client::tls::ServerCertificate;
use socket2::{Domain, SockAddr, Socket, TcpKeepalive, Type};

use crate::keepalive::TCP_KEEPALIVE_TIME;
use crate::redis::io::AcceptedConnection;

/// How many connections the kernel queues until they are accepted. All clients may connect at once
/// after a restart.
pub(crate) const LISTEN_BACKLOG: i32 = 1024;

/// The gate's own user and group may connect to its Unix socket.
const SOCKET_MODE: u32 = 0o660;

pub(crate) struct Listener {
    socket: Socket,
    /// The server certificate, if clients must use TLS.
    certificate: Option<ServerCertificate>,
    /// The file of a Unix socket. It is removed with the listener.
    path: Option<PathBuf>,
    /// Whether this is the port on which the gate acts as a Redis Sentinel.
    pub(super) is_sentinel: bool,
}

impl Listener {
    pub(crate) fn tcp(listener: TcpListener, certificate: Option<ServerCertificate>) -> Listener {
        Listener { socket: listener.into(), certificate, path: None, is_sentinel: false }
    }

    pub(crate) fn sentinel(
        listener: TcpListener,
        certificate: Option<ServerCertificate>,
    ) -> Listener {
        Listener { socket: listener.into(), certificate, path: None, is_sentinel: true }
    }

    /// Creates a Unix socket. Replaces a stale socket left behind by a killed gate, but no other
    /// file.
    pub(crate) fn unix(path: &Path) -> io::Result<Listener> {
        let address = SockAddr::unix(path)?;
        if is_stale_socket(path, &address)? {
            fs::remove_file(path)?;
        }
        let socket = Socket::new(Domain::UNIX, Type::STREAM, None)?;
        socket.bind(&address)?;
        let listener = Listener::from_unix_socket(socket, path);
        // Nobody can connect before `listen`.
        fs::set_permissions(path, Permissions::from_mode(SOCKET_MODE))?;
        listener.socket.listen(LISTEN_BACKLOG)?;
        Ok(listener)
    }

    /// Takes over the Unix socket at this path after a restart.
    pub(crate) fn from_inherited(listener: UnixListener, path: &Path) -> Listener {
        Listener::from_unix_socket(listener.into(), path)
    }

    fn from_unix_socket(socket: Socket, path: &Path) -> Listener {
        Listener { socket, certificate: None, path: Some(path.to_owned()), is_sentinel: false }
    }

    /// Keeps the Unix socket file when the listener is dropped, for the restarted gate.
    pub(super) fn keep_socket_file(&mut self) {
        self.path = None;
    }

    pub(super) fn register(&self, registry: &Registry, token: Token) -> io::Result<()> {
        self.socket.set_nonblocking(true)?;
        register(&self.socket, registry, token, Interest::READABLE)
    }

    pub(super) fn accept(&self) -> io::Result<AcceptedConnection<Socket>> {
        let (stream, peer) = self.socket.accept()?;
        // Even rejecting a client must not block.
        stream.set_nonblocking(true)?;
        if self.path.is_none() {
            stream.set_tcp_nodelay(true)?;
            stream.set_tcp_keepalive(&TcpKeepalive::new().with_time(TCP_KEEPALIVE_TIME))?;
        }
        let address = self.format_address(&peer);
        let local_address = self.format_address(&stream.local_addr()?);
        let tls = self.certificate.as_ref().map(ServerCertificate::accept);
        Ok(AcceptedConnection { stream, tls, address, local_address })
    }

    fn format_address(&self, address: &SockAddr) -> String {
        match &self.path {
            Some(path) => format!("{}:0", path.display()),
            None => address.as_socket().map(|address| address.to_string()).unwrap_or_default(),
        }
    }
}

impl AsFd for Listener {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.socket.as_fd()
    }
}

impl Drop for Listener {
    fn drop(&mut self) {
        if let Some(path) = &self.path {
            // If the file stays, the next gate replaces it.
            let _ = fs::remove_file(path);
        }
    }
}

pub(super) fn register(
    socket: &Socket,
    registry: &Registry,
    token: Token,
    interest: Interest,
) -> io::Result<()> {
    registry.register(&mut SourceFd(&socket.as_raw_fd()), token, interest)
}

/// Whether the file is a socket at which no process listens.
fn is_stale_socket(path: &Path, address: &SockAddr) -> io::Result<bool> {
    if !fs::symlink_metadata(path).is_ok_and(|metadata| metadata.file_type().is_socket()) {
        return Ok(false);
    }
    let probe = Socket::new(Domain::UNIX, Type::STREAM.nonblocking(), None)?;
    Ok(probe.connect(address).is_err_and(|error| error.kind() == ErrorKind::ConnectionRefused))
}
