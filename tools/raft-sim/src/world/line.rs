//! What all kinds of simulated clients share: the addresses of the nodes, a [`Line`], which is a connection
//! to a node, and an [`Alarm`], which schedules their next run.

use std::io::{self, ErrorKind};
use std::net::{Ipv4Addr, SocketAddr};

use raft_client::{Channel, ChannelEvent, Connection, Endpoint, Event, Greeting, Lost, Unopened};
use raft_model::NodeId;
use raft_ops::config::Address;
use raft_wire::{FillEnd, Reply, Verdict};

use super::moves::FREE_PLACES;
use super::network::{Party, address, place_of};
use super::outside::{SharedNetwork, Stream};
use super::scenario::{Fault, Scenario};

/// A client's connection breaks if bytes that it has sent stay unacknowledged for this long.
const SEND_TIMEOUT_NANOS: u64 = 5_000_000_000;

/// The most bytes of one read.
const READ_BYTES: usize = 64 << 10;

/// When to run a client next. Events can't be removed from the world's queue, so each carries the `number`
/// that the alarm had when it was set. An event with an older number is ignored.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Alarm {
    /// The time of the planned run, in nanoseconds. `None` if no run is planned.
    pub(super) at: Option<u64>,
    /// It rises whenever the alarm is set or cleared.
    pub(super) number: u64,
}

impl Alarm {
    /// Replaces the planned run. It happens only once an event with the new number is in the world's queue.
    pub(super) const fn set(&mut self, at: u64) {
        *self = Alarm { at: Some(at), number: self.number + 1 };
    }

    /// Cancels the planned run.
    pub(super) const fn clear(&mut self) {
        *self = Alarm { at: None, number: self.number + 1 };
    }

    /// Moves the alarm to `at` and returns its new number. Returns `None` if it is already set to go off
    /// by then.
    pub(super) fn advance_to(&mut self, at: u64) -> Option<u64> {
        if self.at.is_some_and(|planned| planned <= at) {
            return None;
        }
        self.set(at);
        Some(self.number)
    }
}

/// The address at which the node with this number, counted from 1, first runs. A client accepts any node there.
pub(super) fn endpoint(number: usize) -> Endpoint {
    let address = address(number - 1);
    let address = Address { host: address.ip().to_string(), port: address.port() };
    Endpoint { node: None, label: None, address }
}

/// The same address, at which a client accepts only that node.
fn pinned_endpoint(number: usize) -> Endpoint {
    Endpoint { node: NodeId::new(number as u16), ..endpoint(number) }
}

/// All addresses at which a client may find a node.
pub(super) fn endpoints(scenario: &Scenario) -> Vec<Endpoint> {
    let moves = scenario.has(Fault::Moves);
    let machines = scenario.nodes + scenario.spares;
    // A node may also move to a free address, or to that of the extra machine on which a clone runs.
    let clone_machines = usize::from(scenario.has(Fault::Clones));
    let addresses = machines + if moves { clone_machines + FREE_PLACES } else { 0 };
    // If nodes move, any node may answer at an address.
    let endpoint_of = if moves { endpoint } else { pinned_endpoint };
    (1..=addresses).map(endpoint_of).collect()
}

/// Begins to connect a socket. The network wakes `party`, the socket's owner, when something happens on it.
/// Fails at once if no machine has the address.
pub(super) fn dial(network: &SharedNetwork, party: Party, to: &Address) -> io::Result<Stream> {
    let host = to.host.parse().map_err(|_| ErrorKind::HostUnreachable)?;
    // The simulated network knows an address by its number, its *place*.
    let place = place_of(SocketAddr::new(host, to.port));
    Stream::call(network, party, place, SEND_TIMEOUT_NANOS)
        .ok_or_else(|| ErrorKind::HostUnreachable.into())
}

/// What a client is told if no machine has the address that it calls.
pub(super) fn unreachable() -> Event {
    Event::Unopened(Unopened::Unreachable(ErrorKind::HostUnreachable.into()))
}

/// A client's connection to a node.
///
/// The client calls [`Line::open`], and then [`Line::poll`] whenever the network wakes it. The first news is
/// [`News::Accepted`], unless the connection fails. From then on the client writes requests into `channel`, and
/// calls [`Line::flush`]. It closes the connection by dropping the line.
#[derive(Debug)]
pub(super) struct Line {
    /// The simulated socket.
    stream: Stream,
    /// The client library's end of the wire protocol. It buffers the bytes in both directions, and does no I/O.
    pub(super) channel: Channel,
    pub(super) address: Address,
    /// The node that has accepted the handshake. `None` until one has.
    pub(super) accepted_by: Option<raft_wire::Party>,
    /// Why the last read from the socket has stopped. The line acts on that only after it has handed out the
    /// frames of that read, so that a reply isn't lost to the end of the stream that follows it.
    last_read: Option<FillEnd>,
}

/// What has happened to a line.
pub(super) enum News {
    Accepted,
    Reply(Reply),
    /// The connection has ended, with [`Event::Unopened`] or [`Event::Lost`].
    Ended(Event),
}

/// The result of [`Line::exchange`].
enum Exchange {
    /// The channel may have new frames.
    HasRead,
    /// There is nothing to do until the next wake-up.
    Blocked,
}

impl Line {
    /// Begins to connect to a node. Returns `None` if no machine has its address.
    pub(super) fn open(
        network: &SharedNetwork,
        client: usize,
        to: Endpoint,
        greeting: &Greeting,
    ) -> Option<Line> {
        let stream = dial(network, Party::Client(client), &to.address).ok()?;
        // Only the channel is kept, so the connection gets a dummy socket. The peer poses as localhost, since
        // without TLS the client sends its token only there.
        let begun = Connection::begin(greeting, to.node, io::empty(), Ipv4Addr::LOCALHOST.into());
        let channel = begun.expect("tokens are sent to the own host").channel;
        Some(Line { stream, channel, address: to.address, accepted_by: None, last_read: None })
    }

    /// Returns the next news, after the network has woken the client for its `connection` of this number. Call
    /// it until it returns `None` or [`News::Ended`].
    pub(super) fn poll(&mut self, connection: usize) -> Option<News> {
        if self.stream.connection != connection {
            // The wake-up is for an earlier connection of the same client.
            return None;
        }
        loop {
            // First hand out what is already buffered, then read more.
            match self.channel.next_event() {
                Ok(None) => {}
                Ok(Some(event)) => return Some(self.news(event)),
                Err(error) => return Some(News::Ended(Event::Lost(Lost::Malformed(error)))),
            }
            match self.exchange() {
                Ok(Exchange::HasRead) => {}
                Ok(Exchange::Blocked) => return None,
                Err(error) => return Some(News::Ended(self.broken(error))),
            }
        }
    }

    /// Sends the channel's output. Returns how the line has ended if that fails.
    pub(super) fn flush(&mut self) -> Option<Event> {
        self.channel.write_to(&mut self.stream).err().map(|error| self.broken(error))
    }

    /// Writes what the channel has to send, and reads what has arrived.
    fn exchange(&mut self) -> io::Result<Exchange> {
        match self.last_read.take() {
            Some(FillEnd::Closed) => return Err(ErrorKind::UnexpectedEof.into()),
            Some(FillEnd::Blocked) => return Ok(Exchange::Blocked),
            Some(FillEnd::Budget) | None => {}
        }
        if !self.stream.has_connected()? {
            return Ok(Exchange::Blocked);
        }
        self.channel.write_to(&mut self.stream)?;
        self.last_read = Some(self.channel.read_from(&mut self.stream, READ_BYTES)?);
        Ok(Exchange::HasRead)
    }

    fn news(&mut self, event: ChannelEvent) -> News {
        match event {
            ChannelEvent::Greeted(answer) => match answer.verdict {
                Verdict::Accepted { .. } => {
                    self.accepted_by = Some(answer.party);
                    News::Accepted
                }
                Verdict::Refused { code, text, .. } => {
                    News::Ended(Event::Unopened(Unopened::Refused { code, text }))
                }
            },
            ChannelEvent::Reply(reply) => News::Reply(reply),
            ChannelEvent::Goodbye(text) => News::Ended(Event::Lost(Lost::Goodbye(text))),
        }
    }

    /// The event for an error of the socket. Before the handshake is accepted, the node counts as unreachable.
    fn broken(&self, error: io::Error) -> Event {
        match self.accepted_by {
            Some(_) => Event::Lost(Lost::Cut),
            None => Event::Unopened(Unopened::Unreachable(error)),
        }
    }
}
