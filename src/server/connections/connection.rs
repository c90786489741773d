//! A connection: its socket, its buffers in both directions, and what the other side is.

use std::io::{self, IoSlice, Read, Write};
use std::net::SocketAddr;

use raft_client::tls::Credentials;
use raft_model::{ClusterId, Epoch, LogId, Member, NodeId, StartNumber};
use raft_wire::{Filled, FrameReader, PeerState, Purpose};

use super::handshake::Relation;
use super::outbound::{Outbound, SLICES};
use super::transport::Transport;
use crate::driver::{ClientId, Identity};

/// The number of a connection. Numbers are never reused, so a late event can't reach another
/// connection.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct ConnectionId(pub usize);

/// A node that this node connects to.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Callee {
    /// A node from raft.ini or a member of the cluster.
    Node(NodeId),
    /// The node at the address that `--join` gives. Its number isn't known yet.
    Contact,
}

impl Callee {
    #[must_use]
    pub const fn node(self) -> Option<NodeId> {
        match self {
            Callee::Node(id) => Some(id),
            Callee::Contact => None,
        }
    }
}

/// How far the handshake is, and who the other side is.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum ConnectionStage {
    /// This node is connecting to another one.
    Connecting(Callee),
    /// This node has sent its hello and waits for the answer.
    Calling(Callee),
    /// A peer or client has connected and hasn't sent its hello yet.
    Accepted,
    /// The handshake with another node is complete.
    Node {
        member: Member,
        /// Whether this node has made the connection.
        is_called: bool,
        relation: Relation,
        /// The cluster's epoch in its hello. 0 if it belongs to no cluster.
        epoch: Epoch,
        /// The last entry of its log, from its hello.
        last: LogId,
        start: StartNumber,
    },
    /// The handshake with a client is complete.
    Client(ClientId),
    /// The connection is closed as soon as the last frames are sent.
    Closing,
}

impl ConnectionStage {
    pub(crate) const fn is_node(&self) -> bool {
        matches!(
            self,
            ConnectionStage::Connecting(_)
                | ConnectionStage::Calling(_)
                | ConnectionStage::Node { .. }
        )
    }
}

/// A connection and the state of its socket.
#[derive(Debug)]
pub(crate) struct Connection<S> {
    pub(crate) stream: S,
    pub(crate) transport: Transport,
    pub(crate) remote: SocketAddr,
    pub(crate) stage: ConnectionStage,
    pub(crate) reader: FrameReader,
    pub(crate) out: Outbound,
    /// Whether the socket may have data to read.
    pub(crate) is_readable: bool,
    /// Whether the other side has closed the connection, or it is broken.
    pub(crate) has_ended: bool,
    /// Whether the socket may accept more data.
    pub(crate) is_writable: bool,
    /// Whether it is in the list of connections that may have data to read.
    pub(crate) is_ready: bool,
    /// Whether it is in the list of connections with data to write.
    pub(crate) is_dirty: bool,
    /// Whether it is in the list of clients from which no more is read for now.
    pub(crate) is_paused: bool,
    /// Whether it is a client beyond the limit, which may only ask about the node.
    pub(crate) is_over_limit: bool,
    /// The highest feature level that the other side supports, from its hello or answer.
    pub(crate) supports: u32,
    /// The cluster that a client's hello has named.
    pub(crate) cluster: Option<ClusterId>,
    /// How a client has proved who it is.
    pub(crate) identity: Identity,
    /// Whether this node was in no cluster when it sent its hello.
    pub(crate) has_greeted_as_empty: bool,
    /// The latest state that the member at the other end has reported here.
    pub(crate) peer_state: Option<Box<PeerState>>,
    /// The start of a rival, on whose account the node at the other end was asked whether it still runs.
    pub(crate) probed_for: Option<StartNumber>,
    /// The latest such start after which it has answered.
    pub(crate) outlived: Option<StartNumber>,
    /// While the connection is closing: how many more bytes are read and dropped.
    pub(crate) droppable_bytes: usize,
    /// What has passed over it since it was opened.
    pub(crate) traffic: Traffic,
}

/// What has passed over a connection.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) struct Traffic {
    /// The requests of a client.
    pub(crate) requests: u64,
    /// The bytes that this node has read and written, without those of TLS.
    pub(crate) bytes_in: u64,
    pub(crate) bytes_out: u64,
    /// The load when it was last listed.
    listed: u64,
}

impl Traffic {
    /// The load since it was last listed, in requests. The node has as much work with 4 KiB as with
    /// another small request.
    pub(crate) fn load(&self) -> u64 {
        self.total() - self.listed
    }

    /// Notes that the load so far was listed.
    pub(crate) fn list(&mut self) {
        self.listed = self.total();
    }

    const fn total(&self) -> u64 {
        self.requests + (self.bytes_in + self.bytes_out) / 4096
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Written {
    pub(crate) bytes: usize,
    /// Whether more data waits, and the socket may accept it at once.
    pub(crate) has_more: bool,
}

impl<S: Read + Write> Connection<S> {
    pub(crate) fn accepted(stream: S, remote: SocketAddr, transport: Transport) -> Connection<S> {
        let reader = FrameReader::accepting();
        Connection {
            transport,
            ..Connection::new(stream, remote, ConnectionStage::Accepted, reader)
        }
    }

    pub(crate) fn called(stream: S, remote: SocketAddr, to: Callee) -> Connection<S> {
        let reader = FrameReader::calling(Purpose::Peer);
        Connection::new(stream, remote, ConnectionStage::Connecting(to), reader)
    }

    fn new(
        stream: S,
        remote: SocketAddr,
        stage: ConnectionStage,
        reader: FrameReader,
    ) -> Connection<S> {
        Connection {
            stream,
            transport: Transport::Plain,
            remote,
            stage,
            reader,
            out: Outbound::default(),
            is_readable: false,
            has_ended: false,
            is_writable: false,
            is_ready: false,
            is_dirty: false,
            is_paused: false,
            is_over_limit: false,
            supports: 0,
            cluster: None,
            identity: Identity::Unknown,
            has_greeted_as_empty: false,
            peer_state: None,
            probed_for: None,
            outlived: None,
            droppable_bytes: 0,
            traffic: Traffic::default(),
        }
    }

    /// Reads what has arrived, at most `budget` bytes. `credentials` are those with which a TLS
    /// connection is accepted.
    pub(crate) fn fill(
        &mut self,
        budget: usize,
        credentials: Option<&Credentials>,
    ) -> io::Result<Filled> {
        let source = (&mut self.stream, self.has_ended);
        let filled = self.transport.fill(source, credentials, &mut self.reader, budget)?;
        self.traffic.bytes_in += filled.bytes as u64;
        Ok(filled)
    }

    /// Whether everything was given to the socket.
    pub(crate) fn is_flushed(&self) -> bool {
        self.out.is_empty() && !self.transport.wants_write()
    }

    /// Writes the waiting data with one system call, unless it is encrypted.
    pub(crate) fn write(&mut self) -> io::Result<Written> {
        let mut slices = [IoSlice::new(&[]); SLICES];
        let count = self.out.slices(&mut slices);
        let offered: usize = slices[..count].iter().map(|slice| slice.len()).sum();
        if offered == 0 && !self.transport.wants_write() {
            return Ok(Written { bytes: 0, has_more: false });
        }
        loop {
            match self.transport.write(&mut self.stream, &slices[..count]) {
                Ok((bytes, is_writable)) => {
                    self.out.advance(bytes);
                    self.traffic.bytes_out += bytes as u64;
                    self.is_writable = is_writable;
                    // During a TLS handshake nothing is taken. What completes it is a read.
                    let has_more = is_writable && bytes > 0 && !self.out.is_empty();
                    return Ok(Written { bytes, has_more });
                }
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                    self.is_writable = false;
                    return Ok(Written { bytes: 0, has_more: false });
                }
                Err(error) => return Err(error),
            }
        }
    }

    /// The node at the other end, if it is known.
    pub(crate) const fn node(&self) -> Option<NodeId> {
        match self.stage {
            ConnectionStage::Connecting(callee) | ConnectionStage::Calling(callee) => callee.node(),
            ConnectionStage::Node { member, .. } => Some(member.id),
            _ => None,
        }
    }
}
