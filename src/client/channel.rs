//! One connection to a node, without its socket: bytes in, bytes out.

use std::io::{self, Read, Write};
use std::time::Duration;

use bytes::{Buf, BytesMut};
use raft_model::{Boot, Epoch, History, LogId, LogTime, NodeId, StartNumber, Term};
use raft_state::kv::{Command, FEATURE_LEVEL, Query};
use raft_wire::{
    Addressed, Authentication, Consistency, FillEnd, FrameReader, Hello, HelloAnswer, Incoming,
    PROTOCOL, Party, Purpose, Reply, Request, RequestBody, Sighting, Tags, VersionRange, WireError,
    encode_read, encode_write,
};

use super::Access;
use super::routes::Routes;

/// What a client says in the handshake.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Greeting {
    cluster: String,
    start: StartNumber,
    access: Access,
    feature_level: u32,
}

impl Greeting {
    /// For a cluster of this name, or for any. The start number should be random: it distinguishes
    /// this client from others.
    #[must_use]
    pub fn new(cluster: Option<&str>, start: StartNumber) -> Greeting {
        let cluster = cluster.unwrap_or_default().to_owned();
        let access = Access::new().cluster_id(None);
        Greeting { cluster, start, feature_level: FEATURE_LEVEL, access }
    }

    /// The same for a client of an earlier version, which can't read what needs a higher feature
    /// level. Only tests need this.
    #[doc(hidden)]
    #[must_use]
    pub const fn of_level(mut self, level: u32) -> Greeting {
        self.feature_level = level;
        self
    }

    /// Adds how the client proves who it is, and how it recognises the nodes. It counts for a
    /// [`Connection`](super::Connection), and not for a channel alone.
    #[must_use]
    pub fn with(self, access: &Access) -> Greeting {
        let mut access = access.clone();
        access.home = access.home.or(self.access.home);
        Greeting { access, ..self }
    }

    /// The name of the cluster, unless it may be any.
    #[cfg(feature = "tls")]
    pub(super) fn cluster(&self) -> Option<&str> {
        Some(self.cluster.as_str()).filter(|name| !name.is_empty())
    }

    pub(super) const fn access(&self) -> &Access {
        &self.access
    }

    pub(super) const fn routes(&self) -> &Routes {
        &self.access.home.as_ref().expect("each greeting has a home").routes
    }

    /// The part that decides which nodes the client trusts.
    pub(super) fn without_claim(&self) -> Greeting {
        Greeting { access: self.access.clone().without_claim(), ..self.clone() }
    }

    /// Whether nodes treat both clients alike.
    pub(super) fn is_like(&self, other: &Greeting) -> bool {
        self.cluster == other.cluster && self.access == other.access
    }

    fn hello(&self, to: Addressed, authentication: Authentication) -> Hello {
        Hello {
            party: Party {
                protocol: PROTOCOL,
                features: VersionRange { lowest: 0, highest: self.feature_level },
                cluster: self.access.known_cluster(),
                epoch: Epoch::ZERO,
                member: None,
                boot: Boot::ZERO,
                start: self.start,
                term: Term::ZERO,
                last: LogId::ORIGIN,
                nodes_hash: 0,
                cluster_name: self.cluster.clone(),
                address: String::new(),
                restores: None,
            },
            to,
            purpose: Purpose::Client,
            authentication,
        }
    }
}

/// One connection to a node, without its socket. Requests are collected and sent with one write.
/// Replies arrive in any order, each with the number of its request.
///
/// A channel never waits, so a loop over many non-blocking sockets can use one for each.
///
/// ```
/// # use raft_test_cluster::lone_node;
/// use std::net::TcpStream;
/// use std::time::Duration;
/// use raft_node::client::{Channel, ChannelEvent, Greeting};
/// use raft_node::kv::{Command, Operation};
/// use raft_node::model::StartNumber;
/// use raft_node::wire::FillEnd;
///
/// let address = "127.0.0.1:3111";
/// # let address = lone_node::start().0;
/// let mut stream = TcpStream::connect(address)?;
/// stream.set_nonblocking(true)?;
/// let mut channel = Channel::new(&Greeting::new(None, StartNumber(7)), None);
/// let operation = Operation::Put { key: b"k", value: b"v" };
/// channel.change(1, Duration::from_secs(5), &Command::Change { session: None, operation });
/// let reply = 'replied: loop {
///     // A loop over many sockets waits until one of them is ready.
///     std::thread::sleep(Duration::from_millis(1));
///     channel.write_to(&mut stream)?;
///     assert_ne!(channel.read_from(&mut stream, 64 << 10)?, FillEnd::Closed);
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
    greeted: bool,
    pub(super) output: BytesMut,
    scratch: Vec<u8>,
}

/// What a node tells in the handshake beside its [`Party`]. Versions up to 0.9 tell only their machine.
#[doc(hidden)]
#[derive(Clone, Copy, Debug, Default)]
#[non_exhaustive]
pub struct NodeFacts {
    pub history: Option<History>,
    /// Its `MaxFeatureLevel`, if that holds the cluster back.
    pub held_level: Option<u32>,
    /// Whether it runs a program's own state machine.
    pub has_own_machine: bool,
}

/// What a node has sent.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum ChannelEvent {
    /// The answer to the handshake, which comes first.
    Greeted(Box<HelloAnswer>),
    /// The reply to a request.
    Reply(Reply),
    /// The node closes the connection for this reason.
    Goodbye(String),
}

impl Channel {
    /// Creates a channel. Its first output is the handshake, addressed to this node if it is known.
    #[must_use]
    pub fn new(greeting: &Greeting, node: Option<NodeId>) -> Channel {
        let to = Addressed { id: node, incarnation: None };
        Channel::authenticated(greeting, to, Authentication::default())
    }

    /// Like [`Channel::new`], with a proof of who the client is.
    pub(super) fn authenticated(
        greeting: &Greeting,
        to: Addressed,
        authentication: Authentication,
    ) -> Channel {
        let mut output = BytesMut::new();
        let mut tags = Tags::default();
        // Nodes compare only the hash.
        let history = |hash| History { hash, founded: LogTime(0), restored: None };
        tags.identity.history = greeting.access.known_history().map(history);
        greeting.hello(to, authentication).encode_tagged(&tags, &mut output);
        let reader = FrameReader::calling(Purpose::Client);
        Channel { reader, greeted: false, output, scratch: Vec::new() }
    }

    /// Whether the node has answered the handshake.
    pub(super) const fn is_greeted(&self) -> bool {
        self.greeted
    }

    pub(super) fn node_facts(&self) -> NodeFacts {
        NodeFacts {
            history: self.reader.identity().history,
            held_level: self.reader.max_feature_level(),
            has_own_machine: self.reader.machine().is_some(),
        }
    }

    /// Where the node saw the other members when it answered the handshake.
    pub(super) fn sightings(&self) -> &[Sighting] {
        self.reader.sightings()
    }

    /// Adds a change to the output.
    ///
    /// # Panics
    ///
    /// If the command is so much longer than [`MAX_COMMAND_BYTES`](raft_state::kv::MAX_COMMAND_BYTES)
    /// that no frame can hold it.
    pub fn change(&mut self, id: u64, timeout: Duration, command: &Command<'_>) {
        self.scratch.clear();
        command.encode(&mut self.scratch);
        encode_write(id, milliseconds(timeout), &self.scratch, &mut self.output);
    }

    /// Adds a query to the output.
    pub fn question(
        &mut self,
        id: u64,
        timeout: Duration,
        consistency: Consistency,
        query: &Query<'_>,
    ) {
        self.scratch.clear();
        query.encode(&mut self.scratch);
        encode_read(id, milliseconds(timeout), consistency, &self.scratch, &mut self.output);
    }

    /// Adds a request of another kind to the output.
    pub fn request(&mut self, id: u64, timeout: Duration, body: RequestBody) {
        Request { id, timeout_ms: milliseconds(timeout), body }.encode(&mut self.output);
    }

    /// Whether there is output that wasn't sent yet.
    #[must_use]
    pub fn has_output(&self) -> bool {
        !self.output.is_empty()
    }

    /// How many bytes of output weren't sent yet.
    #[must_use]
    pub fn output_bytes(&self) -> usize {
        self.output.len()
    }

    /// Sends as much output as the socket takes. [`Channel::has_output`] tells whether some is
    /// left.
    ///
    /// # Errors
    ///
    /// Errors of the socket, except that it would block.
    pub fn write_to(&mut self, socket: &mut impl Write) -> io::Result<()> {
        while self.has_output() {
            match socket.write(&self.output) {
                Ok(0) => return Err(io::Error::from(io::ErrorKind::WriteZero)),
                Ok(count) => self.output.advance(count),
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return Ok(()),
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }

    /// Reads until the socket would block, has ended, or has returned `budget` bytes.
    ///
    /// # Errors
    ///
    /// Errors of the socket, except that it would block.
    pub fn read_from(&mut self, socket: &mut impl Read, budget: usize) -> io::Result<FillEnd> {
        Ok(self.reader.fill(socket, budget)?.end)
    }

    /// Returns the next event if it has arrived completely.
    ///
    /// # Errors
    ///
    /// If bytes arrived that no node sends. Nothing more can be read from the connection.
    pub fn next_event(&mut self) -> Result<Option<ChannelEvent>, WireError> {
        if !self.greeted {
            let answer = self.reader.answer()?;
            self.greeted = answer.is_some();
            return Ok(answer.map(|answer| ChannelEvent::Greeted(Box::new(answer))));
        }
        let Some(frame) = self.reader.frame()? else { return Ok(None) };
        Ok(match frame.decode()? {
            Incoming::Reply(reply) => Some(ChannelEvent::Reply(reply)),
            Incoming::Goodbye(text) => Some(ChannelEvent::Goodbye(text)),
            // The reader accepts no other frames on a client's connection.
            _ => None,
        })
    }
}

/// The timeout as it is sent: at least 1, because 0 lets the node choose.
pub(super) fn milliseconds(timeout: Duration) -> u32 {
    u32::try_from(timeout.as_millis()).unwrap_or(u32::MAX).max(1)
}
