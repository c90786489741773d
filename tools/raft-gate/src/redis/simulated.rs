//! The side for Redis clients as the simulator runs it: the real rules, upstream connections and links, with
//! the simulator's sockets, time and randomness.
//!
//! This file stands in for the event loop of `server.rs`, and a turn has the same steps in the same order.
//! It leaves out TLS, the shutdown, and clients that read slowly or take too much memory.
//!
//! An *upstream* connection carries batches of commands to the cluster. A *link* registers blocked and
//! subscribed clients with the leader. Both are known by a number, and those of links begin at `FIRST_LINK`.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::fmt::Debug;
use std::io::{self, ErrorKind, Read, Write};
use std::marker::PhantomData;
use std::mem::take;
use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use mio::Token;
use raft_client::rules::Greeting;
use raft_client::{Access, Lookout, Options};
use raft_model::{StartNumber, Time};
use raft_ops::config::Address;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::gate::{Gate, Now, Settings};
use super::resp::Filled;
use super::upstream::{
    Dialed, Dispatchers, Ended, FIRST_LINK, Io, Links, Pool, Transport, UPSTREAMS, Upstream,
};
use crate::cluster::{Cluster, REDIS_LEVEL};

/// How much is read from a client in one turn.
const READ_BYTES: usize = 4 << 10;

/// The wall clock at the time zero, in milliseconds since 1970.
const WALL_AT_START_MS: i64 = 1_700_000_000_000;

/// A gate for Redis clients that reaches the nodes over sockets of type `S`.
///
/// The simulator reports what has happened, and then calls [`turn`](Self::turn). It calls that also at the
/// [`deadline`](Self::deadline). Clients are known by the numbers that [`connect`](Self::connect) returns.
pub struct RedisGate<S: Read + Write + Debug> {
    gate: Gate,
    cluster: Cluster,
    dials: Dials<S>,
    upstreams: Pool<Dials<S>>,
    links: Links<Dials<S>>,
    /// What has happened to the sockets to the nodes since the last turn.
    events: Vec<SocketEvent<S>>,
    /// The connected clients, by their numbers.
    inboxes: BTreeMap<u64, Inbox>,
    /// The clients that need a turn.
    busy: BTreeSet<u64>,
    /// What the present turn has produced so far.
    outputs: Vec<Output>,
}

/// What the simulator has to do after a turn.
#[derive(Debug)]
pub enum Output {
    /// Open a socket, and hand it to [`RedisGate::dialed`].
    Dial(Dial),
    /// Give these bytes to the client of this number.
    Send(u64, Bytes),
    /// Tell the client of this number that the gate has closed its connection.
    Close(u64),
}

/// A socket that the gate asks for.
#[derive(Debug)]
pub struct Dial {
    /// The number of the upstream connection or link. Each has one socket at a time.
    pub upstream: usize,
    /// The node's address.
    pub address: Address,
    /// Which dial of that connection this is. The gate drops the socket of any but the latest.
    attempt: u64,
}

enum SocketEvent<S> {
    Dialed(Dialed<S>),
    Ready { upstream: usize },
}

/// What a client has sent and the gate hasn't read.
struct Inbox {
    /// The client's index in `Gate::clients`.
    place: usize,
    bytes: VecDeque<u8>,
    /// Whether the client has closed its connection. A read reports that after the remaining bytes.
    has_ended: bool,
}

/// A transport that only collects the sockets that the gate asks for.
#[derive(Debug)]
struct Dials<S> {
    /// The dials of the present turn. `Transport::dial` has only `&self`.
    requested: RefCell<Vec<Dial>>,
    socket_type: PhantomData<S>,
}

impl<S: Read + Write + Debug> RedisGate<S> {
    /// Starts a gate at the time zero. All its random numbers come from the seed.
    pub fn new(options: &Options, access: &Access, lookout: Arc<dyn Lookout>, seed: u64) -> Self {
        let mut random = StdRng::seed_from_u64(seed);
        let settings = Settings {
            timeout: options.timeout,
            max_value_bytes: None,
            max_held_bytes: usize::MAX / 2,
            allows_flush: false,
            requires_login: false,
            access: access.clone(),
            port: 0,
            sentinel: Default::default(),
            etcd: None,
        };
        let gate = Gate::new(settings, clocks_at(Time::ZERO)).with_seed(random.random());
        let greeting = Greeting::new(options.cluster.as_deref(), StartNumber(random.random()));
        let mut dispatchers = || Dispatchers::seeded(options, random.random(), lookout.clone());
        RedisGate {
            gate,
            cluster: Cluster::at_level(REDIS_LEVEL, REDIS_LEVEL),
            dials: Dials { requested: RefCell::default(), socket_type: PhantomData },
            upstreams: Pool::with(dispatchers(), &greeting.clone().with(access), Token(0)),
            links: Links::with(dispatchers(), &greeting),
            events: Vec::new(),
            inboxes: BTreeMap::new(),
            busy: BTreeSet::new(),
            outputs: Vec::new(),
        }
    }

    /// A client connects. Returns its number.
    pub fn connect(&mut self) -> u64 {
        let id = self.gate.connect("simulated".to_owned());
        let inbox = Inbox { place: id.place, bytes: VecDeque::new(), has_ended: false };
        self.inboxes.insert(id.number, inbox);
        id.number
    }

    /// These bytes have arrived from a client.
    pub fn receive(&mut self, client: u64, bytes: &[u8]) {
        let Some(inbox) = self.inboxes.get_mut(&client) else { return };
        inbox.bytes.extend(bytes);
        self.busy.insert(client);
    }

    /// A client has closed its connection.
    pub fn hang_up(&mut self, client: u64) {
        let Some(inbox) = self.inboxes.get_mut(&client) else { return };
        inbox.has_ended = true;
        self.gate.hang_up(inbox.place);
        self.busy.insert(client);
    }

    /// A socket is open, or couldn't be opened.
    pub fn dialed(&mut self, dial: &Dial, result: io::Result<S>) {
        let dialed = Dialed { upstream: dial.upstream, attempt: dial.attempt, result };
        self.events.push(SocketEvent::Dialed(dialed));
    }

    /// Something has happened on the socket of this [upstream connection](Dial::upstream).
    pub fn ready(&mut self, upstream: usize) {
        self.events.push(SocketEvent::Ready { upstream });
    }

    /// When the next turn is due.
    pub fn deadline(&self) -> Option<Time> {
        if !self.events.is_empty() || !self.busy.is_empty() || !self.gate.woken.is_empty() {
            // A time in the past asks for a turn at once.
            return Some(Time::ZERO);
        }
        let upstreams = self.upstreams.iter().filter_map(Upstream::deadline);
        upstreams.chain(self.gate.deadline()).chain(self.links.deadline(&self.gate)).min()
    }

    /// How many batches of changes it has sent.
    pub const fn sent_batches(&self) -> u64 {
        self.gate.counters.changes
    }

    /// Whether a batch is on its way to the cluster or back.
    pub fn has_batch_under_way(&self) -> bool {
        !self.upstreams.iter().all(Upstream::is_idle) || self.gate.holds_answers()
    }

    /// Names something that the gate keeps for clients. After the last one has gone, that is a leak.
    pub fn kept_for_clients(&self) -> Option<&'static str> {
        self.gate.kept_for_clients()
    }

    /// Runs one turn of the event loop.
    pub fn turn(&mut self, time: Time) -> Vec<Output> {
        let now = clocks_at(time);
        // First take what the cluster has sent, and what has timed out.
        for event in take(&mut self.events) {
            self.take_event(event, now);
        }
        self.links.read(&mut self.gate, time);
        self.let_time_pass(now);

        // Then begin the clients' requests, send their batches, and write the replies.
        self.busy.extend(self.gate.woken.drain(..).map(|client| client.number));
        let served = take(&mut self.busy);
        for client in &served {
            self.read_client(*client, now);
        }
        while let Some((number, work)) = self.upstreams.next_work(&mut self.gate) {
            self.with_upstream(number, now, |upstream, io| upstream.begin(work, io));
        }
        for client in &served {
            self.write_client(*client);
        }

        // Last, tell the leader which clients have blocked or subscribed in this turn.
        let io = Io { registry: &(), dialer: &self.dials, cluster: &self.cluster, now: time };
        self.links.write(&mut self.gate, &io);
        self.outputs.extend(self.dials.requested.take().into_iter().map(Output::Dial));
        take(&mut self.outputs)
    }

    fn take_event(&mut self, event: SocketEvent<S>, now: Now) {
        match event {
            SocketEvent::Dialed(dialed) if dialed.upstream >= FIRST_LINK => {
                self.links.dialed(dialed, &());
            }
            SocketEvent::Dialed(dialed) => {
                let number = dialed.upstream;
                self.with_upstream(number, now, |upstream, io| upstream.dialed(dialed, io));
            }
            SocketEvent::Ready { upstream } if upstream >= FIRST_LINK => self.links.ready(upstream),
            SocketEvent::Ready { upstream } => self.with_upstream(upstream, now, Upstream::ready),
        }
    }

    fn let_time_pass(&mut self, now: Now) {
        self.gate.expire(now);
        for number in 0..UPSTREAMS {
            let deadline = self.upstreams.get_mut(number).deadline();
            if deadline.is_some_and(|deadline| deadline <= now.time) {
                self.with_upstream(number, now, Upstream::handle_timeout);
            }
        }
    }

    /// Calls `act` on an upstream connection. If that ends its work, gives the gate the result.
    fn with_upstream(
        &mut self,
        number: usize,
        now: Now,
        act: impl FnOnce(&mut Upstream<Dials<S>>, &Io<'_, Dials<S>>) -> Option<Ended>,
    ) {
        let io = Io { registry: &(), dialer: &self.dials, cluster: &self.cluster, now: now.time };
        let upstream = self.upstreams.get_mut(number);
        // `act` may send the batch again, and nothing must be popped for a client that has left meanwhile.
        upstream.revise(|batch| self.gate.withdraw_unwanted(batch));
        let Some((work, result)) = act(upstream, &io) else { return };
        self.upstreams.ended(number, result.is_ok());
        self.gate.answered(work, result, now);
    }

    /// Reads once from a client, and begins what it asks for.
    fn read_client(&mut self, client: u64, now: Now) {
        let Some(inbox) = self.inboxes.get_mut(&client) else { return };
        let place = inbox.place;
        if self.gate.clients[place].is_killed {
            return self.close(client, place);
        }
        if inbox.is_readable() && self.gate.wants_input(place) {
            let filled = self.gate.receive(place, inbox, &mut [0; READ_BYTES], now);
            if matches!(filled, Ok(Filled::Closed)) {
                self.gate.clients[place].is_ending = true;
                self.gate.hang_up(place);
            }
        }
        self.gate.serve(place, now);
    }

    /// Sends the replies of a client, and closes its connection if that has ended.
    fn write_client(&mut self, client: u64) {
        let Some(inbox) = self.inboxes.get(&client) else { return };
        let place = inbox.place;
        let connection = &mut self.gate.clients[place];
        let length = connection.output.len();
        if length > 0 {
            self.outputs.push(Output::Send(client, connection.output.take(length).freeze()));
        }
        if !inbox.is_readable() {
            // All input is read and all replies are written, so the client's pipeline may end here.
            connection.caught_up();
        }
        if connection.is_ending && connection.is_done() {
            return self.close(client, place);
        }
        let can_read = inbox.is_readable() && self.gate.wants_input(place);
        if can_read || self.gate.has_next_turn(place) {
            self.busy.insert(client);
        }
        // This updates the gate's count of memory. The simulated budget is never exceeded.
        self.gate.weigh(place);
    }

    fn close(&mut self, client: u64, place: usize) {
        self.inboxes.remove(&client);
        self.gate.disconnect(place);
        self.outputs.push(Output::Close(client));
    }
}

impl Inbox {
    fn is_readable(&self) -> bool {
        !self.bytes.is_empty() || self.has_ended
    }
}

impl Read for Inbox {
    fn read(&mut self, room: &mut [u8]) -> io::Result<usize> {
        if !self.is_readable() {
            return Err(ErrorKind::WouldBlock.into());
        }
        // Like a socket, it returns all that has arrived.
        self.bytes.make_contiguous();
        self.bytes.read(room)
    }
}

impl<S: Read + Write + Debug> Transport for Dials<S> {
    type Connected = S;
    type Socket = S;
    type Registry = ();

    fn dial(&self, upstream: usize, attempt: u64, address: Address, _within: Duration) {
        self.requested.borrow_mut().push(Dial { upstream, address, attempt });
    }

    fn register((): &(), socket: S, _: Token) -> io::Result<(S, IpAddr)> {
        // Without TLS, a token is sent only to the own host.
        Ok((socket, Ipv4Addr::LOCALHOST.into()))
    }

    /// A simulated turn takes no time.
    fn start_stopwatch() -> impl Fn() -> Duration {
        || Duration::ZERO
    }
}

/// The monotonic clock and the wall clock at this simulated time.
fn clocks_at(time: Time) -> Now {
    let elapsed_ms = time.since(Time::ZERO).as_millis() as i64;
    Now { time, wall: WALL_AT_START_MS + elapsed_ms }
}
