//! A connection to a node: a channel over a socket, optionally with TLS. Also defines the
//! connection errors.

pub(super) mod channel;
pub(super) mod dial;
pub(super) mod watch;

use std::io::{self, Read, Write};
use std::mem::replace;
use std::net::IpAddr;
#[cfg(feature = "tls")]
use std::panic::AssertUnwindSafe;
use std::time::Duration;

use raft_model::NodeId;
use raft_model::feature_level::{MIN_FEATURE_LEVEL, UPGRADE_ADVICE};
use raft_wire::{
    FillStopReason, HelloRejection, HelloResult, PeerInfo, PolledStream, Recipient, Reply,
    WireError,
};

use self::channel::{Channel, ChannelEvent, HandshakeOptions};
use super::{AttemptResult, ClientAuth, ClientAuthError, LeaderFinder};
#[cfg(feature = "tls")]
use crate::tls;

/// The maximum number of bytes to read before processing the replies in them.
pub(super) const READ_BUDGET_BYTES: usize = 256 << 10;

/// How much longer a client waits for a node that has done its part of a TLS handshake. A node allows
/// as long for a whole handshake.
const HANDSHAKE_GRACE: Duration = Duration::from_secs(2);

/// A [`Channel`] over a socket. It uses TLS if the [`ClientAuth`] in its [`HandshakeOptions`]
/// enables it.
///
/// The socket may be blocking or non-blocking. An event loop calls [`Connection::write`] after
/// adding requests to the channel, and both [`Connection::read`] and [`Connection::write`] whenever
/// the socket is ready. Use `into()` to convert an I/O error into a [`ConnectError`] or a
/// [`ConnectionLostError`].
#[derive(Debug)]
pub struct Connection<S> {
    /// The buffered requests and replies.
    pub channel: Channel,
    stream: MaybeTlsStream<S>,
    auth: ClientAuth,
    /// The revision of `auth` when the connection was opened.
    auth_revision: u64,
    /// The node's description of itself. `Some` once it has accepted the handshake.
    pub(super) node: Option<PeerInfo>,
    /// Whether the node has replied to a request on this connection.
    has_replied: bool,
    has_had_grace: bool,
}

#[derive(Debug)]
enum MaybeTlsStream<S> {
    Plain(S),
    /// A caught panic merely leaves a TLS session that returns errors, so a client is unwind safe
    /// with or without TLS.
    #[cfg(feature = "tls")]
    Tls(AssertUnwindSafe<Box<tls::TlsStream<S>>>),
}

impl<S: Read + Write> Connection<S> {
    /// Creates a connection over a socket that is connected, or connecting, to `address`. `node` is
    /// the expected node id, if known. The channel's first output is the handshake.
    ///
    /// # Errors
    ///
    /// If the token would be sent over an insecure connection, or the cluster name isn't valid in a
    /// certificate.
    pub fn new(
        handshake: &HandshakeOptions,
        node: Option<NodeId>,
        socket: S,
        address: IpAddr,
    ) -> Result<Connection<S>, ClientAuthError> {
        Connection::with_recipient(
            handshake,
            Recipient { id: node, incarnation: None },
            socket,
            address,
        )
    }

    /// Like [`Connection::new`], but `recipient` may also specify the node's incarnation.
    pub(super) fn with_recipient(
        handshake: &HandshakeOptions,
        recipient: Recipient,
        socket: S,
        address: IpAddr,
    ) -> Result<Connection<S>, ClientAuthError> {
        // Refresh first. Otherwise the handshake would load a changed file, and the connection
        // would be outdated immediately.
        handshake.auth().reload_if_changed();
        let (auth, auth_revision) = (handshake.auth().clone(), handshake.auth().revision());
        let stream = MaybeTlsStream::new(handshake, recipient.id, socket)?;
        let is_secure = !stream.is_plain() || address.to_canonical().is_loopback();
        let authentication = auth.build_authentication(is_secure)?;
        let channel = Channel::with_authentication(handshake, recipient, authentication);
        Ok(Connection {
            channel,
            stream,
            auth,
            auth_revision,
            node: None,
            has_replied: false,
            has_had_grace: false,
        })
    }

    /// Whether the next request needs a new connection because the handshake is stale: the
    /// certificate or token files have changed, or the node may belong to another cluster.
    pub fn is_outdated(&self) -> bool {
        self.auth.revision() != self.auth_revision || self.may_be_wrong_cluster()
    }

    pub(super) fn node_info(&self) -> super::NodeInfo {
        self.channel.node_info()
    }

    /// The hash of the first log entry of the node's cluster, which distinguishes clusters with the
    /// same id.
    fn history_hash(&self) -> Option<u128> {
        self.node_info().history.map(|history| history.hash)
    }

    fn may_be_wrong_cluster(&self) -> bool {
        match self.node.as_ref().and_then(|node| node.cluster) {
            // A client is *bound* to the first cluster that serves it. That may have happened on
            // another connection since this one was opened.
            Some(cluster) => {
                let history_hashes = self.auth.known_history_hash().zip(self.history_hash());
                self.auth.known_cluster().is_some_and(|expected| expected != cluster)
                    || history_hashes.is_some_and(|(expected, actual)| expected != actual)
            }
            // The node wasn't in a cluster yet, and only a new handshake reveals which one it has
            // joined since.
            None => self.has_replied,
        }
    }

    /// Sends as much output as the socket accepts. Returns `true` if everything was sent.
    ///
    /// # Errors
    ///
    /// Any TLS or socket error other than `WouldBlock`.
    pub fn write(&mut self) -> io::Result<bool> {
        self.channel.write_to(&mut self.stream)?;
        match self.stream.flush() {
            Ok(()) => Ok(!self.channel.has_output()),
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => Ok(false),
            Err(error) => Err(error),
        }
    }

    /// Reads until the socket would block, reaches EOF, or has returned `budget` bytes.
    ///
    /// # Errors
    ///
    /// Any TLS or socket error other than `WouldBlock`.
    pub fn read(&mut self, budget: usize) -> io::Result<FillStopReason> {
        let was_handshaking = self.is_handshaking();
        let stop_reason = self.channel.read_from(&mut self.stream, budget)?;
        if was_handshaking {
            // Output is held back until the TLS handshake completes, which may just have happened.
            self.write()?;
        }
        Ok(stop_reason)
    }

    /// Like [`Connection::read`], but skips the final read that would find no data. Use it with a
    /// non-blocking socket and a poller that reports every arrival, such as edge-triggered epoll.
    /// `is_closed` is whether the poller has reported a hang-up.
    ///
    /// # Errors
    ///
    /// Any TLS or socket error other than `WouldBlock`.
    pub fn read_polled(&mut self, budget: usize, is_closed: bool) -> io::Result<FillStopReason> {
        if self.is_handshaking() {
            return self.read(budget);
        }
        match &mut self.stream {
            MaybeTlsStream::Plain(socket) => {
                self.channel.read_from(&mut PolledStream::new(socket, is_closed), budget)
            }
            #[cfg(feature = "tls")]
            MaybeTlsStream::Tls(stream) => {
                let (session, socket) = stream.0.parts_mut();
                let source = PolledStream::new(socket, is_closed);
                self.channel.read_from(&mut tls::DecryptingReader { session, source }, budget)
            }
        }
    }

    /// Returns the next reply if it has arrived completely. Also checks the handshake reply, which
    /// comes first.
    pub(super) fn next_reply(&mut self) -> Result<Option<Reply>, ConnectionError> {
        loop {
            let event = self.channel.next_event();
            match event
                .map_err(|error| ConnectionError::Lost(ConnectionLostError::Malformed(error)))?
            {
                Some(ChannelEvent::Greeted(hello_reply)) => match hello_reply.verdict {
                    HelloResult::Accepted { feature_level, .. } => {
                        self.on_accepted(hello_reply.party, feature_level)?
                    }
                    HelloResult::Refused { code, text, .. } => {
                        return Err(ConnectionError::Refused { code, text });
                    }
                },
                Some(ChannelEvent::Reply(reply)) => {
                    self.on_reply(&reply);
                    return Ok(Some(reply));
                }
                Some(ChannelEvent::Goodbye(text)) => {
                    return Err(ConnectionError::Lost(ConnectionLostError::Goodbye(text)));
                }
                None => return Ok(None),
            }
        }
    }

    fn on_accepted(&mut self, node: PeerInfo, level: u32) -> Result<(), ConnectionError> {
        if self.auth.rejects_old_nodes && level < MIN_FEATURE_LEVEL {
            let text = format!("the node is at feature level {level}. {UPGRADE_ADVICE}");
            return Err(ConnectionError::Refused { code: HelloRejection::FEATURE_LEVEL, text });
        }
        self.node = Some(node);
        if let Some(binding) = &self.auth.binding {
            binding.routes.update(self.channel.observed_addresses());
        }
        Ok(())
    }

    fn on_reply(&mut self, reply: &Reply) {
        self.has_replied = true;
        let cluster = self.node.as_ref().and_then(|node| node.cluster);
        if let (Some(binding), Some(cluster)) = (&self.auth.binding, cluster) {
            binding.bind_on_reply(cluster, self.history_hash(), &reply.body);
        }
    }

    /// Whether the node has accepted the handshake, according to the data read so far.
    #[doc(hidden)]
    pub const fn is_accepted(&self) -> bool {
        self.node.is_some()
    }

    /// Whether the TLS handshake may still be in progress, in which case a write may need to read.
    pub(super) const fn is_handshaking(&self) -> bool {
        !self.stream.is_plain() && !self.channel.is_handshake_done()
    }

    /// Handles a node that has accepted the socket, but hasn't responded in time. Returns how much of
    /// the call's `remaining` time to keep waiting, or gives up.
    ///
    /// A node with a long queue reaches a connection when its client is about to give up. Unless that
    /// client then stays, the node spends its CPU time on handshakes that never finish.
    pub(super) fn time_out_opening(
        &mut self,
        finder: &mut LeaderFinder,
        remaining: Duration,
    ) -> Result<Duration, ConnectError> {
        if self.is_handshaking() {
            finder.on_slow_handshake();
        }
        if self.stream.has_verified_node()
            && !remaining.is_zero()
            && !replace(&mut self.has_had_grace, true)
        {
            return Ok(remaining.min(HANDSHAKE_GRACE));
        }
        Err(ConnectError::timed_out())
    }

    /// The verified certificate of the node, once the handshake is complete. `None` without TLS.
    #[cfg(feature = "tls")]
    pub const fn node_certificate(&self) -> Option<&tls::Certificate> {
        match &self.stream {
            MaybeTlsStream::Plain(_) => None,
            MaybeTlsStream::Tls(stream) => stream.0.peer(),
        }
    }

    /// The underlying socket.
    pub fn socket(&self) -> &S {
        match &self.stream {
            MaybeTlsStream::Plain(socket) => socket,
            #[cfg(feature = "tls")]
            MaybeTlsStream::Tls(stream) => stream.socket(),
        }
    }
}

/// Reads the replies of a connection until its socket would block.
#[derive(Debug)]
pub struct ReplyReader {
    is_polled: bool,
    /// The result of the last read. `Budget`, which is also the initial value, means that more data
    /// may be available. Replies received before an EOF or error are still returned first.
    last_read: io::Result<FillStopReason>,
}

impl ReplyReader {
    /// Creates a reader. Set `is_polled` if a poller has reported data but no hang-up, and will
    /// report further data. That saves a read, as in [`Connection::read_polled`].
    #[must_use]
    pub const fn new(is_polled: bool) -> ReplyReader {
        ReplyReader { is_polled, last_read: Ok(FillStopReason::Budget) }
    }

    /// Creates a reader that doesn't rely on a poller, and so reads until the socket would block.
    #[must_use]
    pub const fn until_blocked() -> ReplyReader {
        ReplyReader { is_polled: false, last_read: Ok(FillStopReason::Budget) }
    }

    /// The next reply, or `None` if the socket would block.
    pub fn read<S: Read + Write>(
        &mut self,
        connection: &mut Connection<S>,
    ) -> Result<Option<Reply>, ConnectionError> {
        loop {
            if let Some(reply) = connection.next_reply()? {
                return Ok(Some(reply));
            }
            self.last_read = match replace(&mut self.last_read, Ok(FillStopReason::Blocked))? {
                FillStopReason::Budget if self.is_polled => {
                    connection.read_polled(READ_BUDGET_BYTES, false)
                }
                FillStopReason::Budget => connection.read(READ_BUDGET_BYTES),
                FillStopReason::Blocked => return Ok(None),
                FillStopReason::Closed => {
                    return Err(ConnectionError::Lost(ConnectionLostError::Cut));
                }
            };
        }
    }
}

impl<S: Read + Write> MaybeTlsStream<S> {
    #[cfg(feature = "tls")]
    fn new(
        handshake: &HandshakeOptions,
        node: Option<NodeId>,
        socket: S,
    ) -> Result<MaybeTlsStream<S>, ClientAuthError> {
        Ok(match handshake.auth().new_tls_session(handshake.cluster(), node)? {
            Some(session) => MaybeTlsStream::Tls(AssertUnwindSafe(Box::new(tls::TlsStream::new(
                session, socket,
            )))),
            None => MaybeTlsStream::Plain(socket),
        })
    }

    #[cfg(not(feature = "tls"))]
    fn new(
        _: &HandshakeOptions,
        _: Option<NodeId>,
        socket: S,
    ) -> Result<MaybeTlsStream<S>, ClientAuthError> {
        Ok(MaybeTlsStream::Plain(socket))
    }

    const fn has_verified_node(&self) -> bool {
        match self {
            MaybeTlsStream::Plain(_) => false,
            #[cfg(feature = "tls")]
            MaybeTlsStream::Tls(stream) => stream.0.peer().is_some(),
        }
    }

    const fn is_plain(&self) -> bool {
        matches!(self, MaybeTlsStream::Plain(_))
    }
}

impl<S: Read + Write> Read for MaybeTlsStream<S> {
    fn read(&mut self, buf: &mut [u8]) -> io::Result<usize> {
        match self {
            MaybeTlsStream::Plain(socket) => socket.read(buf),
            #[cfg(feature = "tls")]
            MaybeTlsStream::Tls(stream) => stream.read(buf),
        }
    }
}

impl<S: Read + Write> Write for MaybeTlsStream<S> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        match self {
            MaybeTlsStream::Plain(socket) => socket.write(bytes),
            #[cfg(feature = "tls")]
            MaybeTlsStream::Tls(stream) => stream.write(bytes),
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        match self {
            MaybeTlsStream::Plain(socket) => socket.flush(),
            #[cfg(feature = "tls")]
            MaybeTlsStream::Tls(stream) => stream.flush(),
        }
    }
}

/// Why a connection couldn't be opened.
#[derive(Debug)]
pub enum ConnectError {
    /// The address can't be reached.
    Unreachable(io::Error),
    /// The node rejected the handshake.
    Refused {
        /// The rejection code.
        code: HelloRejection,
        /// The node's explanation.
        text: String,
    },
    /// The peer speaks a different protocol, so it isn't a node.
    Foreign(WireError),
}

/// Why a connection was lost.
#[derive(Debug)]
pub enum ConnectionLostError {
    /// The connection was closed or reset without explanation.
    #[doc(alias = "Disconnected")]
    Cut,
    /// The node closed the connection, for the given reason.
    Goodbye(String),
    /// The received bytes violate the protocol.
    Malformed(WireError),
}

impl ConnectionLostError {
    pub(super) fn to_attempt_result(&self) -> AttemptResult {
        match self {
            ConnectionLostError::Cut => AttemptResult::Cut,
            ConnectionLostError::Goodbye(text) => AttemptResult::Unwelcome(text.clone()),
            ConnectionLostError::Malformed(error) => AttemptResult::Unwelcome(error.to_string()),
        }
    }
}

impl ConnectError {
    pub(super) fn timed_out() -> ConnectError {
        ConnectError::Unreachable(io::ErrorKind::TimedOut.into())
    }
}

/// Why a connection failed. Converts to a [`ConnectError`] during the handshake, and to a
/// [`ConnectionLostError`] afterwards.
#[derive(Debug)]
pub enum ConnectionError {
    /// The node rejected the handshake.
    Refused {
        /// The rejection code.
        code: HelloRejection,
        /// The node's explanation.
        text: String,
    },
    /// The socket failed, or the node closed it or violated the protocol.
    Lost(ConnectionLostError),
    /// A TLS error occurred.
    Tls(io::Error),
}

/// Whether an error comes from TLS, and not from the socket.
#[cfg(feature = "tls")]
fn is_tls_error(error: &io::Error) -> bool {
    tls::TlsError::from_io(error).is_some()
}

#[cfg(not(feature = "tls"))]
const fn is_tls_error(_: &io::Error) -> bool {
    false
}

/// Returns the reason if `error` means that either side rejected the other's certificate. Other TLS
/// errors are treated like network errors, because they may be transient.
#[cfg(feature = "tls")]
fn certificate_rejection(error: &io::Error) -> Option<String> {
    match tls::TlsError::from_io(error)? {
        tls::TlsError::Refused(text) | tls::TlsError::RefusedByOther(text) => Some(text.clone()),
        _ => None,
    }
}

#[cfg(not(feature = "tls"))]
const fn certificate_rejection(_: &io::Error) -> Option<String> {
    None
}

impl From<io::Error> for ConnectError {
    fn from(error: io::Error) -> ConnectError {
        match certificate_rejection(&error) {
            Some(text) => ConnectError::Refused { code: HelloRejection::AUTHENTICATION, text },
            None => ConnectError::Unreachable(error),
        }
    }
}

impl From<ClientAuthError> for ConnectError {
    fn from(error: ClientAuthError) -> ConnectError {
        ConnectError::Refused { code: HelloRejection::AUTHENTICATION, text: error.to_string() }
    }
}

impl From<io::Error> for ConnectionLostError {
    fn from(error: io::Error) -> ConnectionLostError {
        certificate_rejection(&error).map_or(ConnectionLostError::Cut, ConnectionLostError::Goodbye)
    }
}

impl From<io::Error> for ConnectionError {
    fn from(error: io::Error) -> ConnectionError {
        if is_tls_error(&error) {
            ConnectionError::Tls(error)
        } else {
            ConnectionError::Lost(ConnectionLostError::Cut)
        }
    }
}

impl From<ConnectionError> for ConnectError {
    fn from(source: ConnectionError) -> ConnectError {
        match source {
            ConnectionError::Refused { code, text } => ConnectError::Refused { code, text },
            ConnectionError::Lost(ConnectionLostError::Cut) => {
                ConnectError::Unreachable(io::ErrorKind::ConnectionReset.into())
            }
            ConnectionError::Lost(ConnectionLostError::Goodbye(text)) => {
                ConnectError::Unreachable(io::Error::other(text))
            }
            ConnectionError::Lost(ConnectionLostError::Malformed(error)) => {
                ConnectError::Foreign(error)
            }
            ConnectionError::Tls(error) => error.into(),
        }
    }
}

impl From<ConnectionError> for ConnectionLostError {
    fn from(source: ConnectionError) -> ConnectionLostError {
        match source {
            ConnectionError::Refused { text, .. } => ConnectionLostError::Goodbye(text),
            ConnectionError::Lost(cause) => cause,
            ConnectionError::Tls(error) => error.into(),
        }
    }
}
