//! What all kinds of simulated clients share: a [`Line`], which is a connection to a node, and an
//! [`Alarm`], which schedules their next run.

use std::io::{self, ErrorKind};
use std::net::{Ipv4Addr, SocketAddr};

use raft_node::client::{
    Channel, ChannelEvent, Connection, Endpoint, Event, Greeting, Lost, Unopened,
};
use raft_node::config::Address;
use raft_node::model::NodeId;
use raft_node::wire::{self, FillEnd, Reply, Verdict};

use super::moves::FREE_PLACES;
use super::network::{Party, address, place_of};
use super::outside::{SharedNetwork, Stream};
use super::scenario::{Fault, Scenario};

/// How long bytes that a client sent may stay unacknowledged, in nanoseconds.
const PATIENCE: u64 = 5_000_000_000;

/// The most bytes of one read.
const READ_BYTES: usize = 64 << 10;

/// When to run a client next. Events can't be removed from the world's queue, so each carries the `number`
/// that the alarm had when it was set. An event with an older number is ignored.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Alarm {
    pub(super) at: Option<u64>,
    pub(super) number: u64,
}

impl Alarm {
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

/// The address at which the node with this number, counted from 1, first runs. With `is_named`, the endpoint
/// includes the node's id, so a client accepts no other node there.
pub(super) fn endpoint(number: usize, is_named: bool) -> Endpoint {
    let address = address(number - 1);
    let address = Address { host: address.ip().to_string(), port: address.port() };
    Endpoint { node: NodeId::new(number as u16).filter(|_| is_named), label: None, address }
}

/// All addresses at which a client may find a node.
pub(super) fn endpoints(scenario: &Scenario) -> Vec<Endpoint> {
    let moves = scenario.has(Fault::Moves);
    let machines = scenario.nodes + scenario.spares;
    let copies = usize::from(scenario.has(Fault::Clones));
    let places = machines + if moves { copies + FREE_PLACES } else { 0 };
    // If nodes move, any node may answer at an address.
    let is_named = !moves;
    (1..=places).map(|number| endpoint(number, is_named)).collect()
}

/// Begins to connect a client's socket. Fails at once if no machine has the address.
pub(super) fn dial(network: &SharedNetwork, party: Party, to: &Address) -> io::Result<Stream> {
    let host = to.host.parse().map_err(|_| ErrorKind::HostUnreachable)?;
    let place = place_of(SocketAddr::new(host, to.port));
    Stream::call(network, party, place, PATIENCE).ok_or_else(|| ErrorKind::HostUnreachable.into())
}

/// What a client is told if no machine has the address that it calls.
pub(super) fn unreachable() -> Event {
    Event::Unopened(Unopened::Unreachable(ErrorKind::HostUnreachable.into()))
}

#[derive(Debug)]
pub(super) struct Line {
    stream: Stream,
    pub(super) channel: Channel,
    pub(super) address: Address,
    /// The node that has accepted the handshake.
    pub(super) accepted_by: Option<wire::Party>,
    /// How the last read has ended, until its bytes are handled.
    read: Option<FillEnd>,
}

/// What has happened to a line.
pub(super) enum News {
    Accepted,
    Reply(Reply),
    /// The connection has ended, with [`Event::Unopened`] or [`Event::Lost`].
    Ended(Event),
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
        // The peer poses as localhost, since without TLS the client sends its token only there.
        let begun = Connection::begin(greeting, to.node, io::empty(), Ipv4Addr::LOCALHOST.into());
        let channel = begun.expect("tokens are sent to the own host").channel;
        Some(Line { stream, channel, address: to.address, accepted_by: None, read: None })
    }

    /// Handles a wake-up of the network's connection with this number, which may be an earlier one of the
    /// same client. Returns the next news. Call it until it returns `None`.
    pub(super) fn poll(&mut self, connection: usize) -> Option<News> {
        while self.stream.connection == connection {
            // First hand out what is already buffered, then read more.
            match self.channel.next_event() {
                Ok(None) => {}
                Ok(Some(event)) => return Some(self.news(event)),
                Err(error) => return Some(News::Ended(Event::Lost(Lost::Malformed(error)))),
            }
            match self.exchange() {
                Ok(true) => {}
                Ok(false) => break,
                Err(error) => return Some(News::Ended(self.broken(error))),
            }
        }
        None
    }

    /// Sends the channel's output. Returns how the line has ended if that fails.
    pub(super) fn flush(&mut self) -> Option<Event> {
        self.channel.write_to(&mut self.stream).err().map(|error| self.broken(error))
    }

    /// Writes and reads. Returns false if there is nothing to do until the next wake-up.
    fn exchange(&mut self) -> io::Result<bool> {
        match self.read.take() {
            Some(FillEnd::Closed) => Err(ErrorKind::UnexpectedEof.into()),
            Some(FillEnd::Blocked) => Ok(false),
            _ if !self.stream.has_connected()? => Ok(false),
            _ => {
                self.channel.write_to(&mut self.stream)?;
                self.read = Some(self.channel.read_from(&mut self.stream, READ_BYTES)?);
                Ok(true)
            }
        }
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

    fn broken(&self, error: io::Error) -> Event {
        match self.accepted_by {
            Some(_) => Event::Lost(Lost::Cut),
            None => Event::Unopened(Unopened::Unreachable(error)),
        }
    }
}
