//! The process of a simulated gate: the real event loop of `raft-gate`, on a simulated [`Io`].
//!
//! Clients are identified by the ids that [`GateProcess::connect`] returns. Their sockets are
//! buffers, which accept every write.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::io::{self, ErrorKind, Read, Write};
use std::mem::take;
use std::net::{IpAddr, Ipv4Addr, Shutdown};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use raft_client::{ClientAuth, LeaderProbe, Options};
use raft_gate::simulation::{
    AcceptedConnection, ClockReading, DialResult, EventLoop, Io, SocketEvent, Token,
};
use raft_model::Time;
use raft_ops::config::Address;

use crate::simulation::host::sim_io::SimStream;

/// The wall clock at time zero, in milliseconds since 1970.
const START_UNIX_MILLIS: i64 = 1_700_000_000_000;

/// Events are only recorded. The next [`GateProcess::run_iteration`] passes them to the event loop.
pub(super) struct GateProcess {
    pub(super) event_loop: EventLoop<GateIo>,
    kernel: SharedKernel,
    node_events: Vec<NodeEvent>,
    last_client_id: u64,
}

/// An action that the simulator must perform after an iteration.
#[derive(Debug)]
pub(super) enum GateOutput {
    /// Open a socket, and hand it to [`GateProcess::on_dial_result`].
    Dial(DialRequest),
    /// Deliver these bytes to the client with this id.
    Send(u64, Bytes),
    /// Notify the client with this id that the gate has closed its connection.
    Close(u64),
}

/// The arguments of [`Io::dial`].
#[derive(Debug)]
pub(super) struct DialRequest {
    pub(super) upstream: usize,
    pub(super) address: Address,
    attempt: u64,
}

enum NodeEvent {
    Dialed(DialResult<SimStream>),
    Ready { connection_id: usize },
}

type SharedKernel = Rc<RefCell<Kernel>>;

/// What the operating system keeps for the gate's process.
#[derive(Debug, Default)]
struct Kernel {
    now: Time,
    /// The clients that have connected, and weren't accepted yet.
    accept_queue: VecDeque<u64>,
    clients: BTreeMap<u64, ClientSocket>,
    /// The clients whose sockets have an event.
    ready_clients: BTreeSet<u64>,
    /// The network connection of each registered socket to a node.
    node_connections: BTreeMap<Token, usize>,
    outputs: Vec<GateOutput>,
}

#[derive(Debug, Default)]
struct ClientSocket {
    /// `None` until the gate has registered the socket.
    token: Option<Token>,
    unread: VecDeque<u8>,
    /// Whether the client has reset its connection. A read reports that after the remaining bytes.
    has_hung_up: bool,
}

#[derive(Debug)]
pub(super) struct GateIo(SharedKernel);

pub(super) struct ClientStream {
    id: u64,
    kernel: SharedKernel,
}

impl GateProcess {
    /// Starts a gate at time zero. All its randomness derives from `seed`.
    pub(super) fn new(
        client_setup: (&Options, &ClientAuth),
        leader_probe: Arc<dyn LeaderProbe>,
        seed: u64,
    ) -> GateProcess {
        let kernel = SharedKernel::default();
        let (io, now) = (GateIo(Rc::clone(&kernel)), clocks_at(Time::ZERO));
        let event_loop = EventLoop::with_seed(io, client_setup, leader_probe, seed, now);
        GateProcess { event_loop, kernel, node_events: Vec::new(), last_client_id: 0 }
    }

    pub(super) const fn disable_gathering(&mut self) {
        self.event_loop.disable_gathering();
    }

    /// Connects a new client, and returns its id.
    pub(super) fn connect(&mut self) -> u64 {
        self.last_client_id += 1;
        let mut kernel = self.kernel.borrow_mut();
        kernel.clients.insert(self.last_client_id, ClientSocket::default());
        kernel.accept_queue.push_back(self.last_client_id);
        self.event_loop.on_listener_ready();
        self.last_client_id
    }

    /// Queues bytes that have arrived from a client.
    pub(super) fn receive(&mut self, client_id: u64, bytes: &[u8]) {
        self.kernel.borrow_mut().update_client(client_id, |socket| socket.unread.extend(bytes));
    }

    /// Reports that a client has reset its connection.
    pub(super) fn on_hangup(&mut self, client_id: u64) {
        self.kernel.borrow_mut().update_client(client_id, |socket| socket.has_hung_up = true);
    }

    pub(super) fn on_dial_result(&mut self, dial: &DialRequest, result: io::Result<SimStream>) {
        let dial_result = DialResult { upstream: dial.upstream, attempt: dial.attempt, result };
        self.node_events.push(NodeEvent::Dialed(dial_result));
    }

    /// Reports readiness on a connection to a node.
    pub(super) fn on_ready(&mut self, connection_id: usize) {
        self.node_events.push(NodeEvent::Ready { connection_id });
    }

    /// When the next iteration is due. A time in the past requests an immediate one.
    pub(super) fn next_deadline(&self) -> Time {
        if self.node_events.is_empty() && self.kernel.borrow().ready_clients.is_empty() {
            self.event_loop.next_deadline()
        } else {
            Time::ZERO
        }
    }

    pub(super) fn run_iteration(&mut self, time: Time) -> Vec<GateOutput> {
        let now = clocks_at(time);
        self.kernel.borrow_mut().now = time;
        // The clients come first, because the checks assume that the gate sees a hangup at once.
        let client_events = self.kernel.borrow_mut().take_client_events();
        for event in client_events {
            self.event_loop.on_socket_event(event, now);
        }
        for event in take(&mut self.node_events) {
            match event {
                NodeEvent::Dialed(dial_result) => self.event_loop.on_dial_result(dial_result, now),
                NodeEvent::Ready { connection_id } => {
                    let token = self.kernel.borrow().node_token(connection_id);
                    let Some(token) = token else { continue };
                    self.event_loop.on_socket_event(readable_event(token, false), now);
                }
            }
        }
        self.event_loop.run_iteration(now);
        take(&mut self.kernel.borrow_mut().outputs)
    }
}

impl Kernel {
    /// Changes a client's socket and raises an event on it, unless the gate has closed it.
    fn update_client(&mut self, client_id: u64, update: impl FnOnce(&mut ClientSocket)) {
        if let Some(socket) = self.clients.get_mut(&client_id) {
            update(socket);
            self.ready_clients.insert(client_id);
        }
    }

    fn take_client_events(&mut self) -> Vec<SocketEvent> {
        let sockets =
            take(&mut self.ready_clients).into_iter().filter_map(|id| self.clients.get(&id));
        sockets
            .filter_map(|socket| Some(readable_event(socket.token?, socket.has_hung_up)))
            .collect()
    }

    /// `None` if the gate has dropped the connection's socket without registering it.
    fn node_token(&self, connection_id: usize) -> Option<Token> {
        self.node_connections.iter().find(|(_, id)| **id == connection_id).map(|(token, _)| *token)
    }
}

impl Io for GateIo {
    type ConnectedSocket = SimStream;
    type Socket = SimStream;
    type ClientStream = ClientStream;

    fn dial(&self, upstream: usize, attempt: u64, address: Address, _timeout: Duration) {
        let request = DialRequest { upstream, address, attempt };
        self.0.borrow_mut().outputs.push(GateOutput::Dial(request));
    }

    fn register(&self, socket: SimStream, token: Token) -> io::Result<(SimStream, IpAddr)> {
        self.0.borrow_mut().node_connections.insert(token, socket.connection_id);
        // Without TLS, an authentication token is only sent to the local host.
        Ok((socket, Ipv4Addr::LOCALHOST.into()))
    }

    fn listener_count(&self) -> usize {
        1
    }

    fn is_sentinel_listener(&self, _listener: usize) -> bool {
        false
    }

    fn accept(&mut self, _listener: usize) -> io::Result<AcceptedConnection<ClientStream>> {
        let id = self.0.borrow_mut().accept_queue.pop_front().ok_or(ErrorKind::WouldBlock)?;
        Ok(AcceptedConnection {
            stream: ClientStream { id, kernel: Rc::clone(&self.0) },
            tls: None,
            address: "simulated".to_owned(),
            local_address: String::new(),
        })
    }

    /// As with epoll, the first event reports what has happened before the registration.
    fn register_client(&mut self, stream: &ClientStream, token: Token) -> io::Result<()> {
        self.0.borrow_mut().update_client(stream.id, |socket| socket.token = Some(token));
        Ok(())
    }

    fn shutdown(_stream: &ClientStream, _direction: Shutdown) -> io::Result<()> {
        unreachable!("a simulated gate never stops, and its writes to clients never fail")
    }

    fn now(&self) -> Time {
        self.0.borrow().now
    }

    /// A simulated iteration takes no time.
    fn start_stopwatch() -> impl Fn() -> Duration + 'static {
        || Duration::ZERO
    }
}

impl Read for ClientStream {
    fn read(&mut self, buf: &mut [u8]) -> io::Result<usize> {
        let mut kernel = self.kernel.borrow_mut();
        let socket = kernel.clients.get_mut(&self.id).expect("an open stream has a socket");
        if socket.unread.is_empty() && !socket.has_hung_up {
            return Err(ErrorKind::WouldBlock.into());
        }
        // Like a socket, return everything that has arrived.
        socket.unread.make_contiguous();
        socket.unread.read(buf)
    }
}

impl Write for ClientStream {
    fn write(&mut self, buf: &[u8]) -> io::Result<usize> {
        let output = GateOutput::Send(self.id, Bytes::copy_from_slice(buf));
        self.kernel.borrow_mut().outputs.push(output);
        Ok(buf.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Drop for ClientStream {
    fn drop(&mut self) {
        let mut kernel = self.kernel.borrow_mut();
        kernel.clients.remove(&self.id);
        kernel.outputs.push(GateOutput::Close(self.id));
    }
}

const fn readable_event(token: Token, is_reset: bool) -> SocketEvent {
    SocketEvent { token, is_readable: true, is_read_closed: is_reset, is_error: is_reset }
}

/// The monotonic clock and the wall clock at this simulated time.
fn clocks_at(time: Time) -> ClockReading {
    let elapsed_ms = time.since(Time::ZERO).as_millis() as i64;
    ClockReading { time, unix_millis: START_UNIX_MILLIS + elapsed_ms }
}
