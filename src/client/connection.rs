//! A connection to a node: a channel over a socket, with TLS or without.

use std::io::{self, Read, Write};
use std::mem::replace;
use std::net::IpAddr;
#[cfg(feature = "tls")]
use std::panic::AssertUnwindSafe;

use raft_model::NodeId;
use raft_wire::{Addressed, FillEnd, HelloRefusal, Party, Polled, Reply, Verdict, WireError};

use super::channel::{Channel, ChannelEvent, Greeting};
use super::{Access, AccessError, AttemptResult};
#[cfg(feature = "tls")]
use crate::tls;

/// The most bytes that are read before the replies in them are processed.
pub(super) const READ_BYTES: usize = 256 << 10;

/// A [`Channel`] over a socket. It uses TLS if the [`Access`] of its [`Greeting`] says so.
///
/// The socket may block or not. A loop over many sockets calls [`Connection::write`] after it has
/// added requests to the channel, and [`Connection::read`] and [`Connection::write`] whenever the
/// socket is ready. An error becomes an [`Unopened`] or a [`Lost`] with `into()`.
#[derive(Debug)]
pub struct Connection<S> {
    /// The requests and replies.
    pub channel: Channel,
    stream: Stream<S>,
    access: Access,
    /// The revision of `access` with which the connection began.
    revision: u64,
    /// What the node said of itself when it accepted the handshake.
    pub(super) node: Option<Party>,
    has_replied: bool,
}

#[derive(Debug)]
enum Stream<S> {
    Plain(S),
    /// A caught panic leaves a session that fails. So a client can pass `catch_unwind`, with TLS or
    /// without.
    #[cfg(feature = "tls")]
    Tls(AssertUnwindSafe<Box<tls::Stream<S>>>),
}

impl<S: Read + Write> Connection<S> {
    /// Begins a connection to a node, whose number may be known, over a socket that is connected to
    /// `address`, or soon will be. The first output of the channel is the handshake.
    ///
    /// # Errors
    ///
    /// If others could read the token of the greeting on its way, or no certificate can name the
    /// cluster.
    pub fn begin(
        greeting: &Greeting,
        node: Option<NodeId>,
        socket: S,
        address: IpAddr,
    ) -> Result<Connection<S>, AccessError> {
        Connection::begin_to(greeting, Addressed { id: node, incarnation: None }, socket, address)
    }

    /// Like [`Connection::begin`], for a node whose incarnation may be known too.
    pub(super) fn begin_to(
        greeting: &Greeting,
        to: Addressed,
        socket: S,
        address: IpAddr,
    ) -> Result<Connection<S>, AccessError> {
        // Otherwise the handshake would load a changed file, and the connection be outdated at once.
        greeting.access().refresh();
        let (access, revision) = (greeting.access().clone(), greeting.access().revision());
        let stream = Stream::new(greeting, to.id, socket)?;
        let is_private = !stream.is_plain() || address.to_canonical().is_loopback();
        let authentication = access.authentication(is_private)?;
        let channel = Channel::authenticated(greeting, to, authentication);
        Ok(Connection { channel, stream, access, revision, node: None, has_replied: false })
    }

    /// Whether the next request belongs on a new connection, because the handshake no longer holds: the
    /// files of the certificate or token have changed, or the node may be of another cluster.
    pub fn is_outdated(&self) -> bool {
        self.access.revision() != self.revision || self.may_lead_elsewhere()
    }

    pub(super) fn node_facts(&self) -> super::NodeFacts {
        self.channel.node_facts()
    }

    fn history(&self) -> Option<u128> {
        self.node_facts().history.map(|history| history.hash)
    }

    fn may_lead_elsewhere(&self) -> bool {
        match self.node.as_ref().and_then(|node| node.cluster) {
            // Another connection may have met a cluster since this one began.
            Some(cluster) => {
                let histories = self.access.known_history().zip(self.history());
                self.access.known_cluster().is_some_and(|known| known != cluster)
                    || histories.is_some_and(|(known, theirs)| known != theirs)
            }
            // The node was in no cluster, and only a handshake tells which one it has joined since.
            None => self.has_replied,
        }
    }

    /// Sends as much output as the socket takes. Returns whether that was all.
    ///
    /// # Errors
    ///
    /// Errors of TLS and of the socket, except that it would block.
    pub fn write(&mut self) -> io::Result<bool> {
        self.channel.write_to(&mut self.stream)?;
        match self.stream.flush() {
            Ok(()) => Ok(!self.channel.has_output()),
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => Ok(false),
            Err(error) => Err(error),
        }
    }

    /// Reads until the socket would block, has ended, or has returned `budget` bytes.
    ///
    /// # Errors
    ///
    /// Errors of TLS and of the socket, except that it would block.
    pub fn read(&mut self, budget: usize) -> io::Result<FillEnd> {
        let was_handshaking = self.is_handshaking();
        let end = self.channel.read_from(&mut self.stream, budget)?;
        if was_handshaking {
            // The output waits for the end of the TLS handshake, which may just have arrived.
            self.write()?;
        }
        Ok(end)
    }

    /// Like [`Connection::read`], but saves the last read, which would find nothing. It is for a
    /// non-blocking socket after a poll that reports each arrival, as edge-triggered epoll does.
    /// `has_ended` is whether the poll has reported the end of the connection.
    ///
    /// # Errors
    ///
    /// Errors of TLS and of the socket, except that it would block.
    pub fn read_polled(&mut self, budget: usize, has_ended: bool) -> io::Result<FillEnd> {
        if self.is_handshaking() {
            return self.read(budget);
        }
        match &mut self.stream {
            Stream::Plain(socket) => {
                self.channel.read_from(&mut Polled::new(socket, has_ended), budget)
            }
            #[cfg(feature = "tls")]
            Stream::Tls(stream) => {
                let (session, socket) = stream.0.parts();
                let source = Polled::new(socket, has_ended);
                self.channel.read_from(&mut tls::Decrypted { session, source }, budget)
            }
        }
    }

    /// Returns the next reply if it has arrived completely. It checks the node's answer to the
    /// handshake, which comes first.
    pub(super) fn next_reply(&mut self) -> Result<Option<Reply>, Broken> {
        loop {
            let event = self.channel.next_event();
            match event.map_err(|error| Broken::Lost(Lost::Malformed(error)))? {
                Some(ChannelEvent::Greeted(answer)) => match answer.verdict {
                    Verdict::Accepted { .. } => self.note_acceptance(answer.party),
                    Verdict::Refused { code, text, .. } => {
                        return Err(Broken::Refused { code, text });
                    }
                },
                Some(ChannelEvent::Reply(reply)) => {
                    self.note_reply(&reply);
                    return Ok(Some(reply));
                }
                Some(ChannelEvent::Goodbye(text)) => return Err(Broken::Lost(Lost::Goodbye(text))),
                None => return Ok(None),
            }
        }
    }

    fn note_acceptance(&mut self, node: Party) {
        self.node = Some(node);
        if let Some(home) = &self.access.home {
            home.routes.learn(self.channel.sightings());
        }
    }

    fn note_reply(&mut self, reply: &Reply) {
        self.has_replied = true;
        let cluster = self.node.as_ref().and_then(|node| node.cluster);
        if let (Some(home), Some(cluster)) = (&self.access.home, cluster) {
            home.learn(cluster, self.history(), &reply.body);
        }
    }

    /// Whether the replies so far have shown that the node accepts the handshake.
    #[doc(hidden)]
    pub const fn is_accepted(&self) -> bool {
        self.node.is_some()
    }

    /// Whether the TLS handshake may still be going on, so that a write may have to read.
    pub(super) const fn is_handshaking(&self) -> bool {
        !self.stream.is_plain() && !self.channel.is_greeted()
    }

    /// The verified certificate of the node, once the handshake is complete. `None` without TLS.
    #[cfg(feature = "tls")]
    pub const fn node_certificate(&self) -> Option<&tls::Certificate> {
        match &self.stream {
            Stream::Plain(_) => None,
            Stream::Tls(stream) => stream.0.peer(),
        }
    }

    /// The socket.
    pub fn socket(&self) -> &S {
        match &self.stream {
            Stream::Plain(socket) => socket,
            #[cfg(feature = "tls")]
            Stream::Tls(stream) => stream.socket(),
        }
    }
}

/// Reads the replies of a connection until its socket would block.
#[derive(Debug)]
pub struct ReplyReader {
    is_polled: bool,
    /// How the last read has ended. The replies that came before the end still count.
    end: io::Result<FillEnd>,
}

impl ReplyReader {
    /// `is_polled`: a poll has reported data, but not the end of the connection, and will report further
    /// data. That saves a read, as in [`Connection::read_polled`].
    #[must_use]
    pub const fn new(is_polled: bool) -> ReplyReader {
        ReplyReader { is_polled, end: Ok(FillEnd::Budget) }
    }

    /// A reader that knows of no poll, and so reads until the socket says that it would block.
    #[must_use]
    pub const fn until_blocked() -> ReplyReader {
        ReplyReader { is_polled: false, end: Ok(FillEnd::Budget) }
    }

    /// The next reply, or `None` if the socket would block.
    pub fn read<S: Read + Write>(
        &mut self,
        connection: &mut Connection<S>,
    ) -> Result<Option<Reply>, Broken> {
        loop {
            if let Some(reply) = connection.next_reply()? {
                return Ok(Some(reply));
            }
            self.end = match replace(&mut self.end, Ok(FillEnd::Blocked))? {
                FillEnd::Budget if self.is_polled => connection.read_polled(READ_BYTES, false),
                FillEnd::Budget => connection.read(READ_BYTES),
                FillEnd::Blocked => return Ok(None),
                FillEnd::Closed => return Err(Broken::Lost(Lost::Cut)),
            };
        }
    }
}

impl<S: Read + Write> Stream<S> {
    #[cfg(feature = "tls")]
    fn new(greeting: &Greeting, node: Option<NodeId>, socket: S) -> Result<Stream<S>, AccessError> {
        Ok(match greeting.access().session(greeting.cluster(), node)? {
            Some(session) => {
                Stream::Tls(AssertUnwindSafe(Box::new(tls::Stream::new(session, socket))))
            }
            None => Stream::Plain(socket),
        })
    }

    #[cfg(not(feature = "tls"))]
    fn new(_: &Greeting, _: Option<NodeId>, socket: S) -> Result<Stream<S>, AccessError> {
        Ok(Stream::Plain(socket))
    }

    const fn is_plain(&self) -> bool {
        matches!(self, Stream::Plain(_))
    }
}

impl<S: Read + Write> Read for Stream<S> {
    fn read(&mut self, room: &mut [u8]) -> io::Result<usize> {
        match self {
            Stream::Plain(socket) => socket.read(room),
            #[cfg(feature = "tls")]
            Stream::Tls(stream) => stream.read(room),
        }
    }
}

impl<S: Read + Write> Write for Stream<S> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        match self {
            Stream::Plain(socket) => socket.write(bytes),
            #[cfg(feature = "tls")]
            Stream::Tls(stream) => stream.write(bytes),
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        match self {
            Stream::Plain(socket) => socket.flush(),
            #[cfg(feature = "tls")]
            Stream::Tls(stream) => stream.flush(),
        }
    }
}

/// Why a connection couldn't be opened.
#[derive(Debug)]
pub enum Unopened {
    /// The address can't be reached.
    Unreachable(io::Error),
    /// The node refused the connection.
    Refused {
        /// The code of the refusal.
        code: HelloRefusal,
        /// The node's explanation.
        text: String,
    },
    /// Something other than a node answered.
    Foreign(WireError),
}

/// Why a connection was lost.
#[derive(Debug)]
pub enum Lost {
    /// It ended.
    Cut,
    /// The node closed it for this reason.
    Goodbye(String),
    /// Bytes arrived that no node sends.
    Malformed(WireError),
}

impl Lost {
    pub(super) fn result(&self) -> AttemptResult {
        match self {
            Lost::Cut => AttemptResult::Cut,
            Lost::Goodbye(text) => AttemptResult::Unwelcome(text.clone()),
            Lost::Malformed(error) => AttemptResult::Unwelcome(error.to_string()),
        }
    }
}

impl Unopened {
    pub(super) fn timed_out() -> Unopened {
        Unopened::Unreachable(io::ErrorKind::TimedOut.into())
    }
}

/// Why a connection has ended. It becomes an [`Unopened`] during the handshake, and a [`Lost`] after
/// it.
#[derive(Debug)]
pub enum Broken {
    /// The node refused the handshake.
    Refused {
        /// The code of the refusal.
        code: HelloRefusal,
        /// The node's explanation.
        text: String,
    },
    /// The socket has failed, or the node has closed it or broken the protocol.
    Lost(Lost),
    /// TLS has failed.
    Tls(io::Error),
}

/// Whether an error comes from TLS, and not from the socket.
#[cfg(feature = "tls")]
fn is_by_tls(error: &io::Error) -> bool {
    tls::Failure::of(error).is_some()
}

#[cfg(not(feature = "tls"))]
const fn is_by_tls(_: &io::Error) -> bool {
    false
}

/// Why one side refuses the other's certificate, if the error says so. Other failures of TLS are like
/// those of the network: they may pass.
#[cfg(feature = "tls")]
fn refusal(error: &io::Error) -> Option<String> {
    match tls::Failure::of(error)? {
        tls::Failure::Refused(text) | tls::Failure::RefusedByOther(text) => Some(text.clone()),
        _ => None,
    }
}

#[cfg(not(feature = "tls"))]
const fn refusal(_: &io::Error) -> Option<String> {
    None
}

impl From<io::Error> for Unopened {
    fn from(error: io::Error) -> Unopened {
        match refusal(&error) {
            Some(text) => Unopened::Refused { code: HelloRefusal::AUTHENTICATION, text },
            None => Unopened::Unreachable(error),
        }
    }
}

impl From<AccessError> for Unopened {
    fn from(error: AccessError) -> Unopened {
        Unopened::Refused { code: HelloRefusal::AUTHENTICATION, text: error.to_string() }
    }
}

impl From<io::Error> for Lost {
    fn from(error: io::Error) -> Lost {
        refusal(&error).map_or(Lost::Cut, Lost::Goodbye)
    }
}

impl From<io::Error> for Broken {
    fn from(error: io::Error) -> Broken {
        if is_by_tls(&error) { Broken::Tls(error) } else { Broken::Lost(Lost::Cut) }
    }
}

impl From<Broken> for Unopened {
    fn from(broken: Broken) -> Unopened {
        match broken {
            Broken::Refused { code, text } => Unopened::Refused { code, text },
            Broken::Lost(Lost::Cut) => Unopened::Unreachable(io::ErrorKind::ConnectionReset.into()),
            Broken::Lost(Lost::Goodbye(text)) => Unopened::Unreachable(io::Error::other(text)),
            Broken::Lost(Lost::Malformed(error)) => Unopened::Foreign(error),
            Broken::Tls(error) => error.into(),
        }
    }
}

impl From<Broken> for Lost {
    fn from(broken: Broken) -> Lost {
        match broken {
            Broken::Refused { text, .. } => Lost::Goodbye(text),
            Broken::Lost(lost) => lost,
            Broken::Tls(error) => error.into(),
        }
    }
}
