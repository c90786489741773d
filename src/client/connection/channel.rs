//! The sans-I/O half of a connection to a node: encodes the handshake and requests, and decodes
//! replies.

use std::io::{self, Read, Write};
use std::time::Duration;

use bytes::{Buf, BytesMut};
use raft_model::{Boot, Epoch, HistoryId, Index, LogId, LogTime, NodeId, StartNumber, Term};
use raft_state::kv::{Command, FEATURE_LEVEL, Query};
use raft_wire::{
    Authentication, ConnectionKind, Consistency, DecodedFrame, FillStopReason, FrameReader, Hello,
    HelloRejection, HelloReply, HelloResult, HelloTags, ObservedAddress, PROTOCOL_VERSIONS,
    PeerInfo, Recipient, Reply, Request, RequestBody, VersionRange, WireError, encode_read,
    encode_write,
};

use crate::ClientAuth;
use crate::routing::routes::RouteTable;

/// The parameters that a client sends in its hello.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct HandshakeOptions {
    /// The expected cluster name, or an empty string if any is accepted.
    cluster: String,
    start_number: StartNumber,
    auth: ClientAuth,
    feature_level: u32,
}

impl HandshakeOptions {
    /// Creates options for the cluster named `cluster`, or for any cluster if `None`. The start
    /// number distinguishes this client from others, and should be random.
    #[must_use]
    pub fn new(cluster: Option<&str>, start_number: StartNumber) -> HandshakeOptions {
        let cluster = cluster.unwrap_or_default().to_owned();
        // This creates an empty cluster binding, which will record the first cluster that serves
        // the client.
        let auth = ClientAuth::new().cluster_id(None);
        HandshakeOptions { cluster, start_number, feature_level: FEATURE_LEVEL, auth }
    }

    /// Imitates a client that can't decode anything above feature level
    /// `level`. For tests only.
    #[doc(hidden)]
    #[must_use]
    pub const fn with_feature_level(mut self, level: u32) -> HandshakeOptions {
        self.feature_level = level;
        self
    }

    /// Adds the client's credentials. They are used by a [`Connection`](crate::Connection), but not
    /// by a bare channel.
    #[must_use]
    pub fn with_auth(self, auth: &ClientAuth) -> HandshakeOptions {
        let mut auth = auth.clone();
        auth.binding = auth.binding.or(self.auth.binding);
        HandshakeOptions { auth, ..self }
    }

    /// The expected cluster name, or `None` if any is accepted.
    #[cfg(feature = "tls")]
    pub(crate) fn cluster(&self) -> Option<&str> {
        Some(self.cluster.as_str()).filter(|name| !name.is_empty())
    }

    pub(crate) const fn auth(&self) -> &ClientAuth {
        &self.auth
    }

    pub(crate) const fn routes(&self) -> &RouteTable {
        &self.auth.binding.as_ref().expect("handshake options always have a cluster binding").routes
    }

    /// Returns a copy without the token and the impersonated user. What remains determines which
    /// nodes the client trusts.
    pub(crate) fn without_claim(&self) -> HandshakeOptions {
        HandshakeOptions { auth: self.auth.clone().without_claim(), ..self.clone() }
    }

    /// Whether nodes would treat both clients identically.
    pub(crate) fn has_same_identity(&self, other: &HandshakeOptions) -> bool {
        self.cluster == other.cluster && self.auth == other.auth
    }

    /// Builds the hello. Nodes use the same message among themselves, so a client leaves the fields
    /// that describe a member zero or empty.
    fn build_hello(&self, to: Recipient, authentication: Authentication) -> Hello {
        Hello {
            party: PeerInfo {
                protocol: PROTOCOL_VERSIONS,
                features: VersionRange { lowest: 0, highest: self.feature_level },
                cluster: self.auth.known_cluster(),
                epoch: Epoch::ZERO,
                member: self.auth.member,
                boot: Boot::ZERO,
                start: self.start_number,
                term: Term::ZERO,
                last: LogId::ORIGIN,
                nodes_hash: 0,
                cluster_name: self.cluster.clone(),
                address: String::new(),
                restores: None,
            },
            to,
            purpose: ConnectionKind::Client,
            authentication,
        }
    }
}

/// A connection to a node, without the socket. Requests are buffered and sent with a single write.
/// Replies arrive in any order, each with the id of its request.
///
/// A channel never blocks, so an event loop can use one for each of many non-blocking sockets.
///
/// ```
/// # use raft_test_cluster::lone_node;
/// use std::net::TcpStream;
/// use std::time::Duration;
/// use raft_node::client::{Channel, ChannelEvent, HandshakeOptions};
/// use raft_node::kv::{Command, Operation};
/// use raft_node::model::StartNumber;
/// use raft_node::wire::FillStopReason;
///
/// let address = "127.0.0.1:3111";
/// # let address = lone_node::start().0;
/// let mut stream = TcpStream::connect(address)?;
/// stream.set_nonblocking(true)?;
/// let mut channel = Channel::new(&HandshakeOptions::new(None, StartNumber(7)), None);
/// let operation = Operation::Put { key: b"k", value: b"v" };
/// let command = Command::Change { session: None, operation };
/// channel.queue_command(1, Duration::from_secs(5), &command);
/// let reply = 'replied: loop {
///     // A loop over many sockets waits until one of them is ready.
///     std::thread::sleep(Duration::from_millis(1));
///     channel.write_to(&mut stream)?;
///     assert_ne!(channel.read_from(&mut stream, 64 << 10)?, FillStopReason::Closed);
///     while let Some(event) = channel.next_event()? {
///         if let ChannelEvent::Reply(reply) = event {
///             break 'replied reply;
///         }
///     }
/// };
/// assert_eq!(reply.id, 1);
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Debug)]
pub struct Channel {
    reader: FrameReader,
    is_handshake_done: bool,
    /// The expected cluster name, or an empty string if any is accepted.
    cluster: String,
    pub(crate) output: BytesMut,
    /// A reusable buffer for encoding commands and queries.
    scratch: Vec<u8>,
}

/// What a node reports in the handshake in addition to its [`PeerInfo`].
#[doc(hidden)]
#[derive(Clone, Copy, Debug, Default)]
#[non_exhaustive]
pub struct NodeInfo {
    /// Identifies the node's cluster by its first log entry.
    pub history: Option<HistoryId>,
    /// The node's `MaxFeatureLevel`, if that setting holds the cluster back.
    pub held_level: Option<u32>,
    /// Whether the node runs a custom state machine.
    pub has_own_machine: bool,
    /// The `statfs` type of the node's file system, if it is unsupported.
    pub unsupported_file_system: Option<u32>,
    /// Whether the node serves every host without TLS. `None` if it requires TLS, or doesn't say.
    pub serves_strangers: Option<bool>,
}

/// A message received from a node.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum ChannelEvent {
    /// The handshake reply, which is always the first event.
    #[doc(alias = "HandshakeReply")]
    Greeted(Box<HelloReply>),
    /// The reply to a request.
    Reply(Reply),
    /// The node is closing the connection, for the given reason.
    Goodbye(String),
}

impl Channel {
    /// Creates a channel whose first output is the handshake, addressed to `node` if given.
    #[must_use]
    pub fn new(handshake: &HandshakeOptions, node: Option<NodeId>) -> Channel {
        let recipient = Recipient { id: node, incarnation: None };
        Channel::with_authentication(handshake, recipient, Authentication::default())
    }

    /// Like [`Channel::new`], but includes authentication data in the handshake.
    pub(super) fn with_authentication(
        handshake: &HandshakeOptions,
        recipient: Recipient,
        authentication: Authentication,
    ) -> Channel {
        let mut output = BytesMut::new();
        let user_certificate = handshake.auth.user_certificate;
        let mut tags = HelloTags { user_certificate, ..HelloTags::default() };
        tags.anonymous_clients.clone_from(&handshake.auth.anonymous_clients);
        // Nodes compare only the hash of the cluster's first log entry, so the other fields are
        // placeholders.
        let to_history_id = |hash| HistoryId { hash, created_at: LogTime(0), restored: None };
        tags.identity.history = handshake.auth.known_history_hash().map(to_history_id);
        handshake.build_hello(recipient, authentication).encode_with_tags(&tags, &mut output);
        let reader = FrameReader::outbound(ConnectionKind::Client);
        let cluster = handshake.cluster.clone();
        Channel { reader, is_handshake_done: false, cluster, output, scratch: Vec::new() }
    }

    /// Whether the node has replied to the handshake.
    pub(super) const fn is_handshake_done(&self) -> bool {
        self.is_handshake_done
    }

    pub(crate) fn node_info(&self) -> NodeInfo {
        NodeInfo {
            history: self.reader.identity().history,
            unsupported_file_system: self.reader.unsupported_file_system(),
            serves_strangers: self.reader.serves_strangers(),
            held_level: self.reader.max_feature_level(),
            has_own_machine: self.reader.state_machine().is_some(),
        }
    }

    /// The addresses at which the node observed the other members at the time of the handshake.
    pub(super) fn observed_addresses(&self) -> &[ObservedAddress] {
        self.reader.observed_addresses()
    }

    /// Appends a command to the output buffer.
    ///
    /// # Panics
    ///
    /// If the command is so much longer than [`MAX_COMMAND_BYTES`](raft_state::kv::MAX_COMMAND_BYTES)
    /// that no frame can hold it.
    pub fn queue_command(&mut self, id: u64, timeout: Duration, command: &Command<'_>) {
        self.scratch.clear();
        command.encode(&mut self.scratch);
        encode_write(id, to_timeout_ms(timeout), &self.scratch, &mut self.output);
    }

    /// Appends a query to the output buffer.
    pub fn queue_query(
        &mut self,
        id: u64,
        timeout: Duration,
        consistency: Consistency,
        query: &Query<'_>,
    ) {
        self.scratch.clear();
        query.encode(&mut self.scratch);
        encode_read(id, to_timeout_ms(timeout), consistency, &self.scratch, &mut self.output);
    }

    /// Appends any other kind of request to the output buffer.
    pub fn queue_request(&mut self, id: u64, timeout: Duration, body: RequestBody) {
        Request { id, timeout_ms: to_timeout_ms(timeout), body }.encode(&mut self.output);
    }

    /// Whether there is unsent output.
    #[must_use]
    pub fn has_output(&self) -> bool {
        !self.output.is_empty()
    }

    /// The number of unsent bytes.
    #[must_use]
    pub fn output_bytes(&self) -> usize {
        self.output.len()
    }

    /// Sends as much output as the socket accepts. [`Channel::has_output`] reports whether any
    /// remains.
    ///
    /// # Errors
    ///
    /// Any socket error other than `WouldBlock`.
    pub fn write_to(&mut self, socket: &mut impl Write) -> io::Result<()> {
        while self.has_output() {
            match socket.write(&self.output) {
                Ok(0) => return Err(io::Error::from(io::ErrorKind::WriteZero)),
                Ok(bytes_written) => self.output.advance(bytes_written),
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return Ok(()),
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }

    /// Reads until the socket would block, reaches EOF, or has returned `budget` bytes.
    ///
    /// # Errors
    ///
    /// Any socket error other than `WouldBlock`.
    pub fn read_from(
        &mut self,
        socket: &mut impl Read,
        budget: usize,
    ) -> io::Result<FillStopReason> {
        Ok(self.reader.fill(socket, budget)?.end)
    }

    /// Returns the next event if it has arrived completely.
    ///
    /// # Errors
    ///
    /// If the received bytes violate the protocol. Nothing more can be read from the connection.
    pub fn next_event(&mut self) -> Result<Option<ChannelEvent>, WireError> {
        if !self.is_handshake_done {
            let Some(mut hello_reply) = self.reader.read_hello_reply()? else { return Ok(None) };
            self.is_handshake_done = true;
            self.check_cluster_name(&mut hello_reply);
            return Ok(Some(ChannelEvent::Greeted(Box::new(hello_reply))));
        }
        let Some(frame) = self.reader.next_frame()? else { return Ok(None) };
        Ok(match frame.decode()? {
            DecodedFrame::Reply(reply) => Some(ChannelEvent::Reply(reply)),
            DecodedFrame::Goodbye(text) => Some(ChannelEvent::Goodbye(text)),
            // The reader accepts no other frames on a client's connection.
            _ => None,
        })
    }

    /// Turns the acceptance by a node of another cluster into a rejection. Nodes of 0.13 accept
    /// any name from a client, and later ones the default name.
    fn check_cluster_name(&self, reply: &mut HelloReply) {
        let (actual, expected) = (&reply.party.cluster_name, &self.cluster);
        let is_accepted = matches!(reply.verdict, HelloResult::Accepted { .. });
        if is_accepted && !expected.is_empty() && actual != expected {
            let text = format!("the name of this cluster is {actual:?}, not {expected:?}");
            let (code, index) = (HelloRejection::WRONG_NAME, Index::ZERO);
            reply.verdict = HelloResult::Refused { code, index, text };
        }
    }
}

/// Converts a timeout to its wire value. The result is at least 1, because 0 lets the node choose.
pub(crate) fn to_timeout_ms(timeout: Duration) -> u32 {
    u32::try_from(timeout.as_millis()).unwrap_or(u32::MAX).max(1)
}
