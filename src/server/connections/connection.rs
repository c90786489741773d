//! The state of one connection: its socket, its read and write buffers, and the identity of the
//! remote side. That identity comes from the hello; see `handshake`.

use std::cell::OnceCell;
use std::io::{self, IoSlice, Read, Write};
use std::net::SocketAddr;

use raft_model::{ClusterId, Epoch, LogId, Member, NodeId, StartNumber, Time};
use raft_net::tls::Credentials;
use raft_wire::{ConnectionKind, FillResult, FrameReader, Hello, PeerState, SourceAddresses};

use super::handshake::PeerRelation;
use super::send_queue::{MAX_IO_SLICES, SendQueue};
use super::transport::Transport;
use crate::driver::{ClientId, ClientIdentity};

/// Identifies a connection. Ids are never reused, so a late event can't reach the wrong connection.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct ConnectionId(pub usize);

/// A node that this node dials.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum DialTarget {
    /// A node from raft.ini or a member of the cluster.
    Node(NodeId),
    /// The node at the address passed to `--join`. Its id isn't known yet.
    Seed,
}

impl DialTarget {
    #[must_use]
    pub const fn node_id(self) -> Option<NodeId> {
        match self {
            DialTarget::Node(id) => Some(id),
            DialTarget::Seed => None,
        }
    }
}

/// The progress of the handshake, and the identity of the remote side once it is known.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum ConnectionStage {
    /// An outbound connection is being established.
    Connecting(DialTarget),
    /// This node has sent its hello and is waiting for the reply.
    HelloSent(DialTarget),
    /// A peer or client has connected and hasn't sent its hello yet.
    Accepted,
    /// The handshake with another node is complete.
    Peer {
        member: Member,
        /// Whether this node dialed the connection.
        is_outbound: bool,
        relation: PeerRelation,
        /// The cluster epoch from the peer's hello, or 0 if the peer isn't in a cluster.
        epoch: Epoch,
        /// The peer's last log entry, from its hello.
        last_log_id: LogId,
        /// A random number that identifies the peer's process.
        start: StartNumber,
    },
    /// The handshake with a client is complete.
    Client(ClientId),
    /// The connection is closed as soon as the last frames are sent.
    Closing,
}

impl ConnectionStage {
    pub(crate) const fn is_peer(&self) -> bool {
        matches!(
            self,
            ConnectionStage::Connecting(_)
                | ConnectionStage::HelloSent(_)
                | ConnectionStage::Peer { .. }
        )
    }
}

/// A connection and the state of its socket.
#[derive(Debug)]
pub(crate) struct Connection<S> {
    pub(crate) stream: S,
    pub(crate) transport: Transport,
    pub(crate) remote_addr: SocketAddr,
    /// Whether that is an address of this host. Finding out takes a probe of the route.
    pub(crate) is_from_this_host: OnceCell<bool>,
    pub(crate) stage: ConnectionStage,
    pub(crate) reader: FrameReader,
    pub(crate) send_queue: SendQueue,
    /// Whether the socket may have data to read.
    pub(crate) is_readable: bool,
    /// Whether the connection was closed by the remote side, or is broken.
    pub(crate) is_read_closed: bool,
    /// Whether the socket may accept more data.
    pub(crate) is_writable: bool,
    /// Whether the connection is in the list of connections that may have data to read.
    pub(crate) is_ready: bool,
    /// Whether the connection is in the list of connections with data to write.
    pub(crate) is_dirty: bool,
    /// Whether the connection is in the list of clients from which reading is paused.
    pub(crate) is_paused: bool,
    /// Whether this client exceeds the connection limit, and so may only query the node itself.
    pub(crate) is_over_limit: bool,
    /// The highest feature level that the remote side supports, from its hello or hello reply.
    pub(crate) max_feature_level: u32,
    /// The cluster id in a client's hello.
    pub(crate) client_cluster_id: Option<ClusterId>,
    /// How a client has authenticated.
    pub(crate) identity: ClientIdentity,
    /// When this node dialed or accepted the connection.
    pub(crate) opened_at: Time,
    /// The earliest time at which the peer's hello or hello reply may have arrived. An inbound
    /// connection may have waited long to be accepted.
    pub(crate) hello_arrived_after: Time,
    /// Whether this node was in no cluster when it sent its hello.
    pub(crate) sent_hello_without_cluster: bool,
    /// The remote side's hello, while it waits for DNS.
    pub(crate) waiting_hello: Option<Box<Hello>>,
    /// The source addresses that this node has told the peer.
    pub(crate) announced_sources: Option<SourceAddresses>,
    /// The latest state that the peer has reported on this connection.
    pub(crate) peer_state: Option<Box<PeerState>>,
    /// Set while the peer is being probed for liveness: the start number of the *rival*, another
    /// process that claims to be the same member.
    pub(crate) probe_pending_for: Option<StartNumber>,
    /// The latest rival that the peer has exposed as a clone, by responding to a probe.
    pub(crate) probe_answered_for: Option<StartNumber>,
    /// How many more bytes may be read and discarded while the connection is closing.
    pub(crate) drain_budget: usize,
    pub(crate) traffic: TrafficStats,
}

/// The traffic on a connection since it was opened.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) struct TrafficStats {
    /// The number of client requests.
    pub(crate) request_count: u64,
    /// When the latest client request arrived.
    pub(crate) last_request_at: Option<Time>,
    /// The bytes that this node has read and written, excluding TLS overhead.
    pub(crate) bytes_in: u64,
    pub(crate) bytes_out: u64,
    /// The total load at the time of the last report.
    reported_load: u64,
}

impl TrafficStats {
    /// The load since the last report: `requests + bytes / 4096`. Transferring 4 KiB costs the node
    /// as much as a small request.
    pub(crate) fn load(&self) -> u64 {
        self.total_load() - self.reported_load
    }

    /// Records that the load so far has been reported.
    pub(crate) fn mark_reported(&mut self) {
        self.reported_load = self.total_load();
    }

    const fn total_load(&self) -> u64 {
        self.request_count + (self.bytes_in + self.bytes_out) / 4096
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct WriteProgress {
    pub(crate) bytes: usize,
    /// Whether more data is queued, and the socket may accept it immediately.
    pub(crate) has_more: bool,
}

impl<S: Read + Write> Connection<S> {
    pub(crate) fn inbound(
        stream: S,
        remote_addr: SocketAddr,
        transport: Transport,
        now: Time,
    ) -> Connection<S> {
        let reader = FrameReader::inbound().with_explicit_allocation();
        Connection {
            transport,
            ..Connection::new(stream, remote_addr, ConnectionStage::Accepted, reader, now)
        }
    }

    pub(crate) fn outbound(
        stream: S,
        remote_addr: SocketAddr,
        target: DialTarget,
        now: Time,
    ) -> Connection<S> {
        let reader = FrameReader::outbound(ConnectionKind::Peer);
        Connection::new(stream, remote_addr, ConnectionStage::Connecting(target), reader, now)
    }

    fn new(
        stream: S,
        remote_addr: SocketAddr,
        stage: ConnectionStage,
        reader: FrameReader,
        now: Time,
    ) -> Connection<S> {
        Connection {
            stream,
            transport: Transport::Plain,
            remote_addr,
            is_from_this_host: OnceCell::new(),
            stage,
            reader,
            send_queue: SendQueue::default(),
            is_readable: false,
            is_read_closed: false,
            is_writable: false,
            is_ready: false,
            is_dirty: false,
            is_paused: false,
            is_over_limit: false,
            max_feature_level: 0,
            client_cluster_id: None,
            identity: ClientIdentity::Anonymous,
            opened_at: now,
            hello_arrived_after: now,
            sent_hello_without_cluster: false,
            waiting_hello: None,
            announced_sources: None,
            peer_state: None,
            probe_pending_for: None,
            probe_answered_for: None,
            drain_budget: 0,
            traffic: TrafficStats::default(),
        }
    }

    /// Reads up to `budget` bytes of available data. `credentials` are used to accept a TLS
    /// connection.
    pub(crate) fn fill(
        &mut self,
        budget: usize,
        credentials: Option<&Credentials>,
    ) -> io::Result<FillResult> {
        let result = self.transport.fill(
            &mut self.stream,
            self.is_read_closed,
            credentials,
            &mut self.reader,
            budget,
        )?;
        self.traffic.bytes_in += result.bytes as u64;
        Ok(result)
    }

    /// Frees the space in the receive buffers that holds no data.
    pub(crate) fn shrink_receive_buffers(&mut self) {
        self.reader.shrink();
        if let Transport::Tls(session) = &mut self.transport {
            session.shrink_read_buffer();
        }
    }

    /// Whether all queued data has been written to the socket.
    pub(crate) fn is_flushed(&self) -> bool {
        self.send_queue.is_empty() && !self.transport.wants_write()
    }

    /// Writes queued data. Without TLS, this takes a single system call.
    pub(crate) fn write(&mut self) -> io::Result<WriteProgress> {
        let mut slices = [IoSlice::new(&[]); MAX_IO_SLICES];
        let slice_count = self.send_queue.fill_slices(&mut slices);
        let pending_bytes: usize = slices[..slice_count].iter().map(|slice| slice.len()).sum();
        if pending_bytes == 0 && !self.transport.wants_write() {
            return Ok(WriteProgress { bytes: 0, has_more: false });
        }
        loop {
            match self.transport.write(&mut self.stream, &mut slices[..slice_count]) {
                Ok((bytes, is_writable)) => {
                    self.send_queue.advance(bytes);
                    self.traffic.bytes_out += bytes as u64;
                    self.is_writable = is_writable;
                    // No data is consumed during a TLS handshake, and only a read can complete the
                    // handshake.
                    let has_more = is_writable && bytes > 0 && !self.send_queue.is_empty();
                    return Ok(WriteProgress { bytes, has_more });
                }
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                    self.is_writable = false;
                    return Ok(WriteProgress { bytes: 0, has_more: false });
                }
                Err(error) => return Err(error),
            }
        }
    }

    /// The id of the remote node, if it is known.
    pub(crate) const fn node_id(&self) -> Option<NodeId> {
        match self.stage {
            ConnectionStage::Connecting(target) | ConnectionStage::HelloSent(target) => {
                target.node_id()
            }
            ConnectionStage::Peer { member, .. } => Some(member.id),
            _ => None,
        }
    }
}
