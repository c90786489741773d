//! Building blocks for all simulated clients: the addresses of the nodes, a [`ClientConnection`] to
//! a node, and a [`Timer`] that schedules a client's next run.

use std::io::{self, ErrorKind};
use std::net::{Ipv4Addr, SocketAddr};

use raft_client::{
    CallEvent, Channel, ChannelEvent, ConnectError, Connection, ConnectionLostError, Endpoint,
    HandshakeOptions, Options,
};
use raft_model::NodeId;
use raft_ops::config::Address;
use raft_wire::{FillStopReason, HelloResult, Reply};

use crate::simulation::faults::address_changes::FREE_ADDRESS_COUNT;
use crate::simulation::host::sim_io::{SharedNetwork, SimStream};
use crate::simulation::network::{SocketOwner, socket_addr, to_address_index};
use crate::simulation::scenario::{Fault, Scenario};

/// A client's connection breaks if bytes that it has sent stay unacknowledged for this long.
const SEND_TIMEOUT_NANOS: u64 = 5_000_000_000;

const MAX_READ_BYTES: usize = 64 << 10;

/// The timer for a client's next run. Events can't be removed from the event queue, so each carries
/// the timer's `generation` from when it was set. An event with an older generation is ignored.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Timer {
    /// The time of the scheduled run in nanoseconds, if any.
    pub(crate) deadline: Option<u64>,
    /// Incremented whenever the timer is set or cleared.
    pub(crate) generation: u64,
}

impl Timer {
    /// Replaces the deadline. The caller must then queue an event with the new generation.
    pub(crate) const fn set(&mut self, deadline: u64) {
        *self = Timer { deadline: Some(deadline), generation: self.generation + 1 };
    }

    /// Cancels the scheduled run.
    pub(crate) const fn clear(&mut self) {
        *self = Timer { deadline: None, generation: self.generation + 1 };
    }

    /// Sets the timer to `deadline` and returns its new generation. Returns `None` if it already
    /// fires by then.
    pub(crate) fn set_if_earlier(&mut self, deadline: u64) -> Option<u64> {
        if self.deadline.is_some_and(|current| current <= deadline) {
            return None;
        }
        self.set(deadline);
        Some(self.generation)
    }
}

/// Returns an endpoint for the initial address of this node. A client accepts any node at that
/// address.
pub(super) fn endpoint(node_id: usize) -> Endpoint {
    let address = socket_addr(node_id - 1);
    let address = Address { host: address.ip().to_string(), port: address.port() };
    Endpoint { node: None, label: None, address }
}

/// Like `endpoint`, but a client accepts only this node.
fn pinned_endpoint(node_id: usize) -> Endpoint {
    Endpoint { node: NodeId::new(node_id as u16), ..endpoint(node_id) }
}

/// The options of a client that has read the scenario's raft.ini.
pub(crate) fn client_options(scenario: &Scenario) -> Options {
    let cluster = scenario.cluster_name().map(str::to_owned);
    Options { cluster, ..Options::new(endpoints(scenario)) }
}

/// All addresses at which a client may find a node.
pub(crate) fn endpoints(scenario: &Scenario) -> Vec<Endpoint> {
    let has_moves = scenario.has_fault(Fault::Moves);
    let host_count = scenario.initial_nodes + scenario.spare_nodes;
    // A node may also move to a free address, or to that of the extra host for cloned nodes.
    let clone_count = usize::from(scenario.has_fault(Fault::Clones));
    let address_count = host_count + if has_moves { clone_count + FREE_ADDRESS_COUNT } else { 0 };
    // If nodes move, any node may respond at any address.
    let make_endpoint = if has_moves { endpoint } else { pinned_endpoint };
    (1..=address_count).map(make_endpoint).collect()
}

/// Starts connecting a socket. The network wakes `owner` on each socket event. Fails immediately if
/// no host has the address.
pub(crate) fn dial(
    network: &SharedNetwork,
    owner: SocketOwner,
    target: &Address,
) -> io::Result<SimStream> {
    let host = target.host.parse().map_err(|_| ErrorKind::HostUnreachable)?;
    // The simulated network identifies addresses by index.
    let address_index = to_address_index(SocketAddr::new(host, target.port));
    SimStream::dial(network, owner, address_index, SEND_TIMEOUT_NANOS)
        .ok_or_else(|| ErrorKind::HostUnreachable.into())
}

/// Returns the event that a client gets when no host has the address that it dials.
pub(super) fn unreachable_event() -> CallEvent {
    CallEvent::Unopened(ConnectError::Unreachable(ErrorKind::HostUnreachable.into()))
}

/// A client's connection to a node.
///
/// The client calls [`ClientConnection::open`], and then [`ClientConnection::poll`] whenever the
/// network wakes it. The first event is [`ConnectionEvent::Accepted`], unless the connection fails.
/// From then on, the client writes requests into `channel` and calls [`ClientConnection::flush`].
/// Dropping the value closes the connection.
#[derive(Debug)]
pub(crate) struct ClientConnection {
    /// The simulated socket.
    stream: SimStream,
    /// The client library's end of the wire protocol. It buffers the bytes in both directions, and
    /// does no I/O.
    pub(crate) channel: Channel,
    pub(crate) address: Address,
    /// The node that has accepted the handshake. `None` until one has.
    pub(crate) accepted_by: Option<raft_wire::PeerInfo>,
    /// Why the last socket read stopped. It is acted on only after the frames of that read have
    /// been returned, so that a reply just before the end of the stream isn't lost.
    read_stop_reason: Option<FillStopReason>,
}

/// An event on a client connection.
pub(crate) enum ConnectionEvent {
    Accepted,
    Reply(Reply),
    /// The connection couldn't be established ([`CallEvent::Unopened`]), or was lost
    /// ([`CallEvent::Lost`]).
    Closed(CallEvent),
}

/// The result of [`ClientConnection::perform_io`].
enum IoProgress {
    /// The channel may have new frames.
    Read,
    /// There is nothing to do until the next wake-up.
    Blocked,
}

impl ClientConnection {
    /// Starts connecting to a node. Returns `None` if no host has its address.
    pub(crate) fn open(
        network: &SharedNetwork,
        owner: SocketOwner,
        target: Endpoint,
        handshake: &HandshakeOptions,
    ) -> Option<ClientConnection> {
        let stream = dial(network, owner, &target.address).ok()?;
        // Only the channel is kept, so the connection gets a dummy socket. The peer poses as
        // localhost, since without TLS the client sends its token only there.
        let connection =
            Connection::new(handshake, target.node, io::empty(), Ipv4Addr::LOCALHOST.into());
        let channel = connection.expect("tokens may be sent to localhost").channel;
        Some(ClientConnection {
            stream,
            channel,
            address: target.address,
            accepted_by: None,
            read_stop_reason: None,
        })
    }

    /// Returns the next event after the network has woken the client for `connection_id`. Call it
    /// until it returns `None` or [`ConnectionEvent::Closed`].
    pub(crate) fn poll(&mut self, connection_id: usize) -> Option<ConnectionEvent> {
        if self.stream.connection_id != connection_id {
            // The wake-up is for an earlier connection of the same client.
            return None;
        }
        loop {
            // Return buffered frames first, then read more.
            match self.channel.next_event() {
                Ok(None) => {}
                Ok(Some(event)) => return Some(self.handle_channel_event(event)),
                Err(error) => {
                    return Some(ConnectionEvent::Closed(CallEvent::Lost(
                        ConnectionLostError::Malformed(error),
                    )));
                }
            }
            match self.perform_io() {
                Ok(IoProgress::Read) => {}
                Ok(IoProgress::Blocked) => return None,
                Err(error) => return Some(ConnectionEvent::Closed(self.error_event(error))),
            }
        }
    }

    /// Sends the channel's output. If that fails, returns the event that describes the lost
    /// connection.
    pub(crate) fn flush(&mut self) -> Option<CallEvent> {
        self.channel.write_to(&mut self.stream).err().map(|error| self.error_event(error))
    }

    /// Writes what the channel has to send, and reads what has arrived.
    fn perform_io(&mut self) -> io::Result<IoProgress> {
        match self.read_stop_reason.take() {
            Some(FillStopReason::Closed) => return Err(ErrorKind::UnexpectedEof.into()),
            Some(FillStopReason::Blocked) => return Ok(IoProgress::Blocked),
            Some(FillStopReason::Budget) | None => {}
        }
        if !self.stream.has_connected()? {
            return Ok(IoProgress::Blocked);
        }
        self.channel.write_to(&mut self.stream)?;
        self.read_stop_reason = Some(self.channel.read_from(&mut self.stream, MAX_READ_BYTES)?);
        Ok(IoProgress::Read)
    }

    fn handle_channel_event(&mut self, event: ChannelEvent) -> ConnectionEvent {
        match event {
            ChannelEvent::Greeted(hello_reply) => match hello_reply.verdict {
                HelloResult::Accepted { .. } => {
                    self.accepted_by = Some(hello_reply.party);
                    ConnectionEvent::Accepted
                }
                HelloResult::Refused { code, text, .. } => {
                    ConnectionEvent::Closed(CallEvent::Unopened(ConnectError::Refused {
                        code,
                        text,
                    }))
                }
            },
            ChannelEvent::Reply(reply) => ConnectionEvent::Reply(reply),
            ChannelEvent::Goodbye(text) => {
                ConnectionEvent::Closed(CallEvent::Lost(ConnectionLostError::Goodbye(text)))
            }
        }
    }

    /// Converts a socket error to an event. Until the handshake is accepted, the node counts as
    /// unreachable.
    fn error_event(&self, error: io::Error) -> CallEvent {
        match self.accepted_by {
            Some(_) => CallEvent::Lost(ConnectionLostError::Cut),
            None => CallEvent::Unopened(ConnectError::Unreachable(error)),
        }
    }
}
