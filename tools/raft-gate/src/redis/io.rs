//! The trait through which the event loop for Redis clients reaches the operating system. The
//! program implements it in `server/system.rs`, and the simulator has its own implementation.

use std::fmt::Debug;
use std::io::{self, Read, Write};
use std::net::{IpAddr, Shutdown};
use std::time::Duration;

use mio::Token;
use raft_client::tls::TlsSession;
use raft_model::Time;
use raft_ops::config::Address;

/// Sockets and clocks. No method blocks. The events of a registered socket carry its token.
pub trait Io {
    /// A socket to a node that has just been connected.
    type ConnectedSocket;
    /// The same socket, once it is registered.
    type Socket: Read + Write + Debug;
    /// The socket of a Redis client.
    type ClientStream: Read + Write;

    /// Starts opening a socket to a node, and gives up after `timeout`. The event loop later
    /// receives a [`DialResult`] with the same `upstream` and `attempt`.
    fn dial(&self, upstream: usize, attempt: u64, address: Address, timeout: Duration);

    /// Registers a new socket to a node. Also returns its peer address.
    fn register(
        &self,
        socket: Self::ConnectedSocket,
        token: Token,
    ) -> io::Result<(Self::Socket, IpAddr)>;

    /// The number of listening sockets, which are identified by index.
    fn listener_count(&self) -> usize;

    /// Whether the gate acts as a Redis Sentinel on this listener.
    fn is_sentinel_listener(&self, listener: usize) -> bool;

    /// Accepts a client, or fails with `WouldBlock`.
    fn accept(&mut self, listener: usize) -> io::Result<AcceptedConnection<Self::ClientStream>>;

    /// Registers the socket of an accepted client.
    fn register_client(&mut self, stream: &Self::ClientStream, token: Token) -> io::Result<()>;

    /// Shuts down one direction of a client's socket.
    fn shutdown(stream: &Self::ClientStream, direction: Shutdown) -> io::Result<()>;

    /// Reads the monotonic clock.
    fn now(&self) -> Time;

    /// Returns a function that reports the time elapsed since this call.
    fn start_stopwatch() -> impl Fn() -> Duration + 'static;
}

/// The result of [`Io::dial`].
#[derive(Debug)]
pub struct DialResult<S> {
    /// Identifies the connection or link that requested the socket.
    pub upstream: usize,
    /// The number of the dial attempt. Results of all but the latest attempt are dropped.
    pub attempt: u64,
    /// The socket, or why it couldn't be opened.
    pub result: io::Result<S>,
}

/// The result of [`Io::accept`].
pub struct AcceptedConnection<S> {
    /// The client's socket.
    pub stream: S,
    /// The session, if the client must use TLS.
    pub tls: Option<TlsSession>,
    /// The peer address, formatted for `CLIENT LIST`.
    pub address: String,
    /// The local address, formatted likewise.
    pub local_address: String,
}

/// An event on a registered socket.
#[derive(Clone, Copy, Debug)]
pub struct SocketEvent {
    /// The token with which the socket was registered.
    pub token: Token,
    /// Whether there may be something to read.
    pub is_readable: bool,
    /// Whether the peer has stopped sending.
    pub is_read_closed: bool,
    /// Whether the connection has failed.
    pub is_error: bool,
}
