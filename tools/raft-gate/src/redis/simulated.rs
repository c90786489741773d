//! The gate's Redis front end as the simulator runs it: the real logic, upstream connections and
//! links, with simulated sockets, time and randomness.
//!
//! This file replaces the event loop in `server.rs`, and an iteration has the same steps in the
//! same order. It omits TLS, shutdown, and clients that read slowly or use too much memory.
//!
//! An *upstream* connection carries batches of commands to the cluster. A *link* registers blocked
//! and subscribed clients with the leader. Both are identified by an index; the indexes of links
//! start at `FIRST_LINK_TOKEN`.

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
use raft_client::rules::HandshakeOptions;
use raft_client::{ClientAuth, LeaderProbe, Options};
use raft_model::{StartNumber, Time};
use raft_ops::config::Address;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::gate::{ClockReading, Gate, GateSettings};
use super::resp::ReadStatus;
use super::upstream::{
    CompletedWork, DialResult, DispatcherFactory, FIRST_LINK_TOKEN, IoContext, LinkManager,
    Transport, UPSTREAM_COUNT, Upstream, UpstreamPool,
};
use crate::cluster::{ClusterInfo, REDIS_LEVEL};

/// The maximum number of bytes read from one client per iteration.
const MAX_READ_BYTES: usize = 4 << 10;

/// The wall clock at time zero, in milliseconds since 1970.
const START_UNIX_MILLIS: i64 = 1_700_000_000_000;

/// A gate for Redis clients that reaches the nodes over sockets of type `S`.
///
/// The simulator reports events and then calls [`run_iteration`](Self::run_iteration), which it
/// also calls at the [`next_deadline`](Self::next_deadline). Clients are identified by the ids that
/// [`connect`](Self::connect) returns.
pub struct RedisGate<S: Read + Write + Debug> {
    gate: Gate,
    cluster: ClusterInfo,
    transport: SimulatedTransport<S>,
    upstreams: UpstreamPool<SimulatedTransport<S>>,
    links: LinkManager<SimulatedTransport<S>>,
    /// The events on node sockets since the last iteration.
    events: Vec<SocketEvent<S>>,
    /// The connected clients, by id.
    inboxes: BTreeMap<u64, ClientInbox>,
    /// The clients to serve in the next iteration.
    ready_clients: BTreeSet<u64>,
    /// The outputs of the current iteration.
    outputs: Vec<GateOutput>,
}

/// An action that the simulator must perform after an iteration.
#[derive(Debug)]
pub enum GateOutput {
    /// Open a socket, and hand it to [`RedisGate::on_dial_result`].
    Dial(DialRequest),
    /// Deliver these bytes to the client with this id.
    Send(u64, Bytes),
    /// Notify the client with this id that the gate has closed its connection.
    Close(u64),
}

/// A request to open a socket to a node.
#[derive(Debug)]
pub struct DialRequest {
    /// The index of the upstream connection or link. Each has one socket at a time.
    pub upstream: usize,
    /// The node's address.
    pub address: Address,
    /// The number of this dial attempt. The gate drops the socket of any attempt but the latest.
    attempt: u64,
}

enum SocketEvent<S> {
    Dialed(DialResult<S>),
    Ready { upstream: usize },
}

/// The bytes that a client has sent and the gate hasn't read yet.
struct ClientInbox {
    /// The client's index in `Gate::clients`.
    slot: usize,
    bytes: VecDeque<u8>,
    /// Whether the client has closed its connection. A read reports that after the remaining bytes.
    has_hung_up: bool,
}

/// A transport that only collects the gate's dial requests.
#[derive(Debug)]
struct SimulatedTransport<S> {
    /// The dial requests of the current iteration. This is a `RefCell` because `Transport::dial`
    /// takes `&self`.
    pending_dials: RefCell<Vec<DialRequest>>,
    socket_type: PhantomData<S>,
}

impl<S: Read + Write + Debug> RedisGate<S> {
    /// Creates a gate at time zero. All its randomness derives from `seed`.
    pub fn new(
        options: &Options,
        auth: &ClientAuth,
        leader_probe: Arc<dyn LeaderProbe>,
        seed: u64,
    ) -> Self {
        let mut rng = StdRng::seed_from_u64(seed);
        let settings = GateSettings {
            timeout: options.timeout,
            max_value_bytes: None,
            max_client_memory: usize::MAX / 2,
            allows_flush: false,
            requires_login: false,
            auth: auth.clone(),
            port: 0,
            sentinel: Default::default(),
            etcd_metrics: None,
        };
        let gate = Gate::new(settings, clocks_at(Time::ZERO)).with_seed(rng.random());
        let handshake =
            HandshakeOptions::new(options.cluster.as_deref(), StartNumber(rng.random()));
        let mut new_factory =
            || DispatcherFactory::seeded(options, rng.random(), leader_probe.clone());
        RedisGate {
            gate,
            cluster: ClusterInfo::with_known_level(REDIS_LEVEL, REDIS_LEVEL),
            transport: SimulatedTransport {
                pending_dials: RefCell::default(),
                socket_type: PhantomData,
            },
            upstreams: UpstreamPool::with_factory(
                new_factory(),
                &handshake.clone().with_auth(auth),
                Token(0),
            ),
            links: LinkManager::with_factory(new_factory(), &handshake),
            events: Vec::new(),
            inboxes: BTreeMap::new(),
            ready_clients: BTreeSet::new(),
            outputs: Vec::new(),
        }
    }

    /// Registers a new client, and returns its id.
    pub fn connect(&mut self) -> u64 {
        let id = self.gate.connect("simulated".to_owned());
        let inbox = ClientInbox { slot: id.slot, bytes: VecDeque::new(), has_hung_up: false };
        self.inboxes.insert(id.serial, inbox);
        id.serial
    }

    /// Queues bytes that have arrived from a client.
    pub fn receive(&mut self, client_id: u64, bytes: &[u8]) {
        let Some(inbox) = self.inboxes.get_mut(&client_id) else { return };
        inbox.bytes.extend(bytes);
        self.ready_clients.insert(client_id);
    }

    /// Reports that a client has reset its connection.
    pub fn on_hangup(&mut self, client_id: u64) {
        let Some(inbox) = self.inboxes.get_mut(&client_id) else { return };
        inbox.has_hung_up = true;
        self.gate.on_hangup(inbox.slot);
        self.ready_clients.insert(client_id);
    }

    /// Reports the result of a dial request.
    pub fn on_dial_result(&mut self, dial: &DialRequest, result: io::Result<S>) {
        let dial_result = DialResult { upstream: dial.upstream, attempt: dial.attempt, result };
        self.events.push(SocketEvent::Dialed(dial_result));
    }

    /// Reports readiness on the socket of this [upstream connection](DialRequest::upstream).
    pub fn on_ready(&mut self, upstream: usize) {
        self.events.push(SocketEvent::Ready { upstream });
    }

    /// When the next iteration is due.
    pub fn next_deadline(&self) -> Option<Time> {
        if !self.events.is_empty() || !self.ready_clients.is_empty() || !self.gate.woken.is_empty()
        {
            // A time in the past requests an immediate iteration.
            return Some(Time::ZERO);
        }
        let upstream_deadlines = self.upstreams.iter().filter_map(Upstream::deadline);
        upstream_deadlines
            .chain(self.gate.next_deadline())
            .chain(self.links.deadline(&self.gate))
            .min()
    }

    /// The number of write batches that the gate has sent.
    pub const fn sent_batch_count(&self) -> u64 {
        self.gate.counters.write_batches
    }

    /// Whether a batch is on its way to the cluster or back.
    pub fn has_batch_in_flight(&self) -> bool {
        !self.upstreams.iter().all(Upstream::is_idle) || self.gate.has_held_responses()
    }

    /// Returns the name of any resource that the gate holds for clients. After the last client has
    /// disconnected, such a resource is a leak.
    pub fn find_client_resource(&self) -> Option<&'static str> {
        self.gate.find_client_resource()
    }

    /// Runs one iteration of the event loop.
    pub fn run_iteration(&mut self, time: Time) -> Vec<GateOutput> {
        let now = clocks_at(time);
        // First handle input from the cluster, and timeouts.
        for event in take(&mut self.events) {
            self.handle_event(event, now);
        }
        self.links.read(&mut self.gate, time);
        self.handle_timeouts(now);

        // Then start the clients' requests, send their batches, and write the replies.
        self.ready_clients.extend(self.gate.woken.drain(..).map(|client_id| client_id.serial));
        let served_clients = take(&mut self.ready_clients);
        for client_id in &served_clients {
            self.read_client(*client_id, now);
        }
        while let Some((index, work)) = self.upstreams.next_work(&mut self.gate) {
            self.with_upstream(index, now, |upstream, io| upstream.start_work(work, io));
        }
        for client_id in &served_clients {
            self.write_client(*client_id);
        }

        // Finally, notify the leader of the clients that have blocked or subscribed in this
        // iteration.
        let io =
            IoContext { registry: &(), dialer: &self.transport, cluster: &self.cluster, now: time };
        self.links.write(&mut self.gate, &io);
        self.outputs.extend(self.transport.pending_dials.take().into_iter().map(GateOutput::Dial));
        take(&mut self.outputs)
    }

    fn handle_event(&mut self, event: SocketEvent<S>, now: ClockReading) {
        match event {
            SocketEvent::Dialed(dial_result) if dial_result.upstream >= FIRST_LINK_TOKEN => {
                self.links.on_dial_result(dial_result, &());
            }
            SocketEvent::Dialed(dial_result) => {
                let index = dial_result.upstream;
                self.with_upstream(index, now, |upstream, io| {
                    upstream.on_dial_result(dial_result, io)
                });
            }
            SocketEvent::Ready { upstream } if upstream >= FIRST_LINK_TOKEN => {
                self.links.on_ready(upstream)
            }
            SocketEvent::Ready { upstream } => {
                self.with_upstream(upstream, now, Upstream::on_ready)
            }
        }
    }

    fn handle_timeouts(&mut self, now: ClockReading) {
        self.gate.handle_timeouts(now);
        for index in 0..UPSTREAM_COUNT {
            let deadline = self.upstreams.get_mut(index).deadline();
            if deadline.is_some_and(|deadline| deadline <= now.time) {
                self.with_upstream(index, now, Upstream::handle_timeout);
            }
        }
    }

    /// Calls `action` on an upstream connection. If that completes the connection's work, passes
    /// the result to the gate.
    fn with_upstream(
        &mut self,
        index: usize,
        now: ClockReading,
        action: impl FnOnce(
            &mut Upstream<SimulatedTransport<S>>,
            &IoContext<'_, SimulatedTransport<S>>,
        ) -> Option<CompletedWork>,
    ) {
        let io = IoContext {
            registry: &(),
            dialer: &self.transport,
            cluster: &self.cluster,
            now: now.time,
        };
        let upstream = self.upstreams.get_mut(index);
        upstream.withdraw_abandoned_attempts(&mut self.gate, now.time);
        let Some((work, result)) = action(upstream, &io) else { return };
        self.upstreams.on_work_finished(index, result.is_ok());
        self.gate.handle_response(work, result, now);
    }

    /// Reads once from a client, and starts its requests.
    fn read_client(&mut self, client_id: u64, now: ClockReading) {
        let Some(inbox) = self.inboxes.get_mut(&client_id) else { return };
        let slot = inbox.slot;
        if self.gate.clients[slot].is_killed {
            return self.close_client(client_id, slot);
        }
        if inbox.is_readable() && self.gate.wants_input(slot) {
            let read_result = self.gate.receive(slot, inbox, &mut [0; MAX_READ_BYTES], now);
            if matches!(read_result, Ok(ReadStatus::Closed)) {
                self.gate.clients[slot].is_closing = true;
                self.gate.on_hangup(slot);
            }
        }
        self.gate.serve(slot, now);
    }

    /// Sends a client's replies, and closes its connection if it is finished.
    fn write_client(&mut self, client_id: u64) {
        let Some(inbox) = self.inboxes.get(&client_id) else { return };
        let slot = inbox.slot;
        let client = &mut self.gate.clients[slot];
        let length = client.output.len();
        if length > 0 {
            self.outputs
                .push(GateOutput::Send(client_id, client.output.take_front(length).freeze()));
        }
        if !inbox.is_readable() {
            // All input is read and all replies are written, so the client's pipeline may end here.
            client.on_caught_up();
        }
        if client.is_closing && client.is_drained() {
            return self.close_client(client_id, slot);
        }
        let can_read = inbox.is_readable() && self.gate.wants_input(slot);
        if can_read || self.gate.has_ready_requests(slot) {
            self.ready_clients.insert(client_id);
        }
        // This updates the gate's memory accounting. The simulated budget is never exceeded.
        self.gate.update_memory_usage(slot);
    }

    fn close_client(&mut self, client_id: u64, slot: usize) {
        self.inboxes.remove(&client_id);
        self.gate.disconnect(slot);
        self.outputs.push(GateOutput::Close(client_id));
    }
}

impl ClientInbox {
    fn is_readable(&self) -> bool {
        !self.bytes.is_empty() || self.has_hung_up
    }
}

impl Read for ClientInbox {
    fn read(&mut self, buf: &mut [u8]) -> io::Result<usize> {
        if !self.is_readable() {
            return Err(ErrorKind::WouldBlock.into());
        }
        // Like a socket, return everything that has arrived.
        self.bytes.make_contiguous();
        self.bytes.read(buf)
    }
}

impl<S: Read + Write + Debug> Transport for SimulatedTransport<S> {
    type ConnectedSocket = S;
    type Socket = S;
    type Registry = ();

    fn dial(&self, upstream: usize, attempt: u64, address: Address, _timeout: Duration) {
        self.pending_dials.borrow_mut().push(DialRequest { upstream, address, attempt });
    }

    fn register((): &(), socket: S, _: Token) -> io::Result<(S, IpAddr)> {
        // Without TLS, an authentication token is only sent to the local host.
        Ok((socket, Ipv4Addr::LOCALHOST.into()))
    }

    /// A simulated iteration takes no time.
    fn start_stopwatch() -> impl Fn() -> Duration {
        || Duration::ZERO
    }
}

/// The monotonic clock and the wall clock at this simulated time.
fn clocks_at(time: Time) -> ClockReading {
    let elapsed_ms = time.since(Time::ZERO).as_millis() as i64;
    ClockReading { time, unix_millis: START_UNIX_MILLIS + elapsed_ms }
}
