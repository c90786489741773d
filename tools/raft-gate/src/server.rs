//! The event loop for Redis clients. It drives their sockets, the connections to the cluster and the
//! timers. The Redis logic is in `Gate`, which does no I/O of its own; etcd clients are served on
//! other threads.
//!
//! The loop calls the operating system only through [`Io`], so the simulator runs it too. Its
//! caller, such as [`process`], waits for events, reports them, and then runs an iteration.
//!
//! A client's *slot* is its index in the client table.

mod accept;
mod drain;
mod listener;
mod poller;
mod process;
mod shutdown;
mod simulation;
mod system;

use std::collections::VecDeque;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use mio::Token;
use raft_client::rules::HandshakeOptions;
use raft_client::{ClientAuth, Options};
use raft_model::{LogId, StartNumber, Time};
use raft_wire::ReplyBody;

pub(crate) use self::listener::{LISTEN_BACKLOG, Listener};
pub(crate) use self::process::Server;
use self::shutdown::SHUTDOWN_CHECK_INTERVAL;
use crate::cluster::ClusterInfo;
use crate::redis::gate::{Client, ClockReading, Gate, WorkItem};
use crate::redis::io::{DialResult, Io, SocketEvent};
use crate::redis::resp::{ReadStatus, RequestReader};
use crate::redis::socket::RedisSocket;
use crate::redis::upstream::{
    CompletedWork, DispatcherFactory, FIRST_LINK_TOKEN, IoContext, LinkManager, UPSTREAM_COUNT,
    Upstream, UpstreamPool,
};

/// The upstream connections have consecutive tokens starting here, followed by the tokens of the
/// clients. The tokens of links start far above both, at `FIRST_LINK_TOKEN`.
const FIRST_UPSTREAM_TOKEN: usize = 8;
const FIRST_CLIENT_TOKEN: usize = FIRST_UPSTREAM_TOKEN + UPSTREAM_COUNT;

/// The maximum number of bytes read from one client per iteration.
const MAX_READ_BYTES: usize = 64 << 10;

/// How long clients are served per iteration. The remaining clients go first in the next iteration.
/// The last client served can overrun the budget.
const CLIENT_TIME_BUDGET: Duration = Duration::from_millis(5);

/// How often the gate looks for stuck and deadlocked clients.
const CLIENT_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// A client that reads no reply for `timeout * STUCK_TIMEOUT_FACTOR` is disconnected.
const STUCK_TIMEOUT_FACTOR: u32 = 10;

/// If neither a client nor the gate reads from the other for this long, the gate assumes a
/// deadlock. It must break the deadlock before the client times out and retries, which takes 3 s or
/// more.
const DEADLOCK_TIMEOUT: Duration = Duration::from_secs(1);

/// How long a half-closed connection stays open if its client neither sends nor closes it.
const LINGER_TIMEOUT: Duration = Duration::from_secs(2);

/// Accept errors and handshake errors are each logged at most once per interval.
const ERROR_LOG_INTERVAL: Duration = Duration::from_secs(10);

const MEMORY_LIMIT_REASON: &str =
    "clients use too much memory in total, and this one uses the most";

/// The state of the event loop.
pub struct EventLoop<I: Io> {
    io: I,
    /// When all clients are checked next.
    next_check_at: Time,
    /// Whether there may be connections to accept.
    has_pending_accepts: bool,
    max_clients: usize,
    /// When an accept error and a TLS handshake error were last logged.
    accept_error_logged_at: Option<Time>,
    handshake_error_logged_at: Option<Time>,
    cluster: Arc<ClusterInfo>,
    upstreams: UpstreamPool<I>,
    links: LinkManager<I>,
    /// The client sockets, indexed by slot.
    sockets: Vec<Option<RedisSocket<I>>>,
    /// The slots of the clients that have something to read or write.
    ready_slots: VecDeque<usize>,
    /// The slots of the clients that were served in this iteration.
    served_slots: Vec<usize>,
    gate: Gate,
    /// The buffer for reading from sockets, shared by all clients.
    scratch: Vec<u8>,
    /// When the gate stopped accepting connections, to leave them to the restarted process.
    restarting_since: Option<Time>,
    /// When the gate started closing its connections for a shutdown or a restart.
    stopping_since: Option<Time>,
    /// The connections that were half-closed during shutdown. [`drain`] closes them.
    draining_sockets: Vec<I::ClientStream>,
}

impl<I: Io> EventLoop<I> {
    fn new(
        io: I,
        gate: Gate,
        (options, auth): (&Options, &ClientAuth),
        mut factory: DispatcherFactory,
        max_clients: usize,
        cluster: Arc<ClusterInfo>,
    ) -> Self {
        let handshake =
            HandshakeOptions::new(options.cluster.as_deref(), StartNumber(factory.random_u64()));
        let own_handshake = handshake.clone().with_auth(auth);
        EventLoop {
            next_check_at: io.now(),
            io,
            has_pending_accepts: false,
            max_clients,
            accept_error_logged_at: None,
            handshake_error_logged_at: None,
            cluster,
            upstreams: UpstreamPool::new(&mut factory, &own_handshake, Token(FIRST_UPSTREAM_TOKEN)),
            links: LinkManager::new(factory, handshake),
            sockets: Vec::new(),
            ready_slots: VecDeque::new(),
            served_slots: Vec::new(),
            gate,
            scratch: vec![0; MAX_READ_BYTES],
            restarting_since: None,
            stopping_since: None,
            draining_sockets: Vec::new(),
        }
    }

    /// Runs an iteration, after its events have been reported.
    pub fn run_iteration(&mut self, now: ClockReading) {
        self.start_iteration(now);
        self.finish_iteration(now);
    }

    /// The part of an iteration up to the periodic check of all clients. Returns whether that was due.
    fn start_iteration(&mut self, now: ClockReading) -> bool {
        self.accept_connections();
        self.links.read(&mut self.gate, now.time);
        if let Some(index) = self.gate.notified_through.take() {
            self.cluster.served_index.raise(index);
        }
        self.handle_timeouts(now)
    }

    fn finish_iteration(&mut self, now: ClockReading) {
        self.handle_upstream_timeouts(now);
        self.read_clients(now);
        self.dispatch_work(now);
        self.write_clients(now);
        let io = IoContext { system: &self.io, now: now.time };
        self.links.write(&mut self.gate, &io);
    }

    /// When the next iteration is due if no event occurs. `Time::ZERO` if work is pending.
    pub fn next_deadline(&self) -> Time {
        if self.has_pending_accepts || !self.ready_slots.is_empty() || self.gate.clients.has_woken()
        {
            return Time::ZERO;
        }
        let upstream_deadlines = self.upstreams.iter().filter_map(Upstream::deadline);
        let other_deadlines = [self.gate.next_deadline(), self.links.deadline(&self.gate)];
        upstream_deadlines
            .chain(other_deadlines.into_iter().flatten())
            .fold(self.next_check_at, Time::min)
    }

    /// Reports that there may be connections to accept.
    pub const fn on_listener_ready(&mut self) {
        self.has_pending_accepts = true;
    }

    /// Reports the result of [`Io::dial`].
    pub fn on_dial_result(
        &mut self,
        dial_result: DialResult<I::ConnectedSocket>,
        now: ClockReading,
    ) {
        // A link is identified by its token, and an upstream connection by its index.
        let index = dial_result.upstream;
        if index >= FIRST_LINK_TOKEN {
            self.links.on_dial_result(dial_result, &self.io);
        } else {
            self.with_upstream(index, now, |upstream, io| upstream.on_dial_result(dial_result, io));
        }
    }

    /// Reports an event on the socket of a link, an upstream connection or a client.
    pub fn on_socket_event(&mut self, event: SocketEvent, now: ClockReading) {
        match event.token {
            Token(token) if token >= FIRST_LINK_TOKEN => self.links.on_ready(token),
            Token(token) if token < FIRST_CLIENT_TOKEN => {
                self.with_upstream(token - FIRST_UPSTREAM_TOKEN, now, Upstream::on_ready)
            }
            Token(token) => {
                let slot = token - FIRST_CLIENT_TOKEN;
                if let Some(Some(socket)) = self.sockets.get_mut(slot) {
                    socket.is_read_closed |= event.is_read_closed;
                    socket.is_readable |= event.is_readable || socket.is_read_closed;
                    if event.is_error {
                        self.gate.blocking().on_hangup(slot);
                    } else if socket.is_read_closed {
                        self.gate.blocking().on_input_closed(slot, now.time);
                    }
                    self.schedule_client(slot);
                }
            }
        }
    }

    /// Calls `action` on an upstream connection. If that completes the connection's work, passes
    /// the result to the gate.
    fn with_upstream(
        &mut self,
        index: usize,
        now: ClockReading,
        action: impl FnOnce(&mut Upstream<I>, &IoContext<'_, I>) -> Option<CompletedWork>,
    ) {
        let io = IoContext { system: &self.io, now: now.time };
        let upstream = self.upstreams.get_mut(index);
        upstream.withdraw_abandoned_attempts(&mut self.gate, now.time);
        let completed = action(upstream, &io);
        let response_bytes = match &completed {
            Some((
                _,
                Ok(
                    ReplyBody::Done { answer: response, .. }
                    | ReplyBody::Answer { answer: response, .. },
                ),
            )) => response.len(),
            _ => 0,
        };
        // The response counts twice, because the replies are copied from it.
        let upstream_bytes = 2 * response_bytes + self.upstreams.partial_response_bytes();
        while let Some(victim) = self.gate.clients.client_to_evict(upstream_bytes) {
            self.evict_client(victim, MEMORY_LIMIT_REASON);
        }
        let Some((work, result)) = completed else { return };
        if let (
            WorkItem::Batch(_),
            Ok(
                ReplyBody::Done { at: LogId { index: served, .. }, .. }
                | ReplyBody::Answer { read_index: served, .. },
            ),
        ) = (&work, &result)
        {
            self.cluster.served_index.raise(*served);
        }
        self.upstreams.on_work_finished(index, result.is_ok());
        self.gate.handle_response(work, result, now);
        // Another response may follow in this iteration.
        self.schedule_woken_clients();
    }

    fn schedule_woken_clients(&mut self) {
        while let Some(client) = self.gate.clients.pop_woken() {
            self.schedule_client(client.slot);
            // The client's new replies use memory now, but it may be served much later.
            self.enforce_memory_limits(client.slot);
        }
    }

    fn schedule_client(&mut self, slot: usize) {
        if let Some(Some(socket)) = self.sockets.get_mut(slot)
            && !socket.is_scheduled
        {
            socket.is_scheduled = true;
            self.ready_slots.push_back(slot);
        }
    }

    /// Reads once from each client that has sent something, and starts its requests.
    fn read_clients(&mut self, now: ClockReading) {
        self.schedule_woken_clients();
        let has_timed_out = |since| now.time.since(since) >= self.gate.timeout();
        // See `has_stopped`: during shutdown, the gate keeps reading requests for one more
        // timeout.
        let has_stopped_reading = self.stopping_since.is_some_and(has_timed_out);
        let elapsed = I::start_stopwatch();
        while elapsed() < CLIENT_TIME_BUDGET
            && let Some(slot) = self.ready_slots.pop_front()
        {
            let Some(Some(socket)) = self.sockets.get_mut(slot) else { continue };
            socket.is_scheduled = false;
            if self.gate.clients[slot].is_killed {
                self.close_client(slot, None);
                continue;
            }
            if has_stopped_reading {
                let client = &mut self.gate.clients[slot];
                client.is_closing = true;
                // There is no time left for a long pipeline, and every command that is started
                // needs its reply.
                if client.input.buffered_len() > MAX_READ_BYTES {
                    client.input = RequestReader::default();
                }
            }
            if let Err(error) = self.read_client(slot, now) {
                self.close_client(slot, Some(&error));
                continue;
            }
            self.served_slots.push(slot);
            self.gate.serve(slot, now);
            self.enforce_memory_limits(slot);
        }
    }

    /// Reads once from a client, unless too many of its requests are buffered already.
    fn read_client(&mut self, slot: usize, now: ClockReading) -> io::Result<()> {
        let Some(socket) = self.sockets[slot].as_mut().filter(|socket| socket.is_readable) else {
            return Ok(());
        };
        if !self.gate.clients.wants_input(slot) {
            if is_lingering(&self.gate.clients[slot], socket) {
                socket.discard_input(&mut self.scratch, now.time);
            }
            return Ok(());
        }
        let was_in_handshake = socket.is_in_handshake();
        let read_result = self.gate.clients.receive(slot, socket, &mut self.scratch, now.time);
        if was_in_handshake {
            self.gate.clients[slot].server_name = socket.server_name().map(str::to_owned);
        }
        match read_result {
            Ok(ReadStatus::MaybeMore) => {}
            // No further event follows a hangup, so the socket must be read until it reports EOF.
            Ok(ReadStatus::WouldBlock) => socket.is_readable = socket.is_read_closed,
            Err(error) if socket.is_in_handshake() => return Err(error),
            // Requests that arrived earlier are still executed.
            Err(_) => {
                self.gate.clients[slot].is_closing = true;
                self.gate.blocking().on_hangup(slot);
            }
            Ok(ReadStatus::Closed) => {
                self.gate.clients[slot].is_closing = true;
                self.gate.blocking().on_input_closed(slot, now.time);
            }
        }
        Ok(())
    }

    /// Updates a client's memory usage. If all clients together exceed the limit, disconnects the
    /// one that uses the most.
    fn enforce_memory_limits(&mut self, slot: usize) {
        while self.gate.clients.get(slot).is_some()
            && let Some(victim) = self.gate.clients.update_memory_usage(slot)
        {
            self.evict_client(victim, MEMORY_LIMIT_REASON);
        }
        if self.gate.clients.get(slot).is_some_and(Client::exceeds_sentinel_memory_limit) {
            self.evict_client(slot, "it exceeds the memory limit for a Sentinel client");
        }
    }

    /// Disconnects a client that would harm other clients.
    fn evict_client(&mut self, slot: usize, reason: &str) {
        let address = self.gate.clients[slot].address.as_str();
        gate_event!(ClientExpelled; client = address, reason);
        self.close_client(slot, None);
    }

    /// Returns whether the clients were checked.
    fn handle_timeouts(&mut self, now: ClockReading) -> bool {
        self.gate.update_cluster_info(&self.cluster);
        self.gate.handle_timeouts(now);
        let is_check_due = self.next_check_at <= now.time;
        if is_check_due {
            // No event signals that a client is silent or that the etcd threads have finished, so
            // both are polled.
            self.next_check_at = now.time
                + self.stopping_since.map_or(CLIENT_CHECK_INTERVAL, |_| SHUTDOWN_CHECK_INTERVAL);
            self.has_pending_accepts = true;
            self.check_clients(now.time);
            self.gate.reconnect_outdated_clients();
            self.upstreams.close_idle(now.time);
        }
        is_check_due
    }

    fn handle_upstream_timeouts(&mut self, now: ClockReading) {
        for index in 0..UPSTREAM_COUNT {
            let deadline = self.upstreams.get_mut(index).deadline();
            if deadline.is_some_and(|deadline| deadline <= now.time) {
                self.with_upstream(index, now, Upstream::handle_timeout);
            }
        }
    }

    fn check_clients(&mut self, now: Time) {
        let stuck_timeout = self.gate.timeout() * STUCK_TIMEOUT_FACTOR;
        let is_stuck = |since| now.since(since) >= stuck_timeout;
        for slot in 0..self.sockets.len() {
            let Some(socket) = &self.sockets[slot] else { continue };
            // Input after the close would cause a reset, which drops undelivered replies.
            let is_quiet = |since| now.since(socket.discarded_at.max(since)) >= LINGER_TIMEOUT;
            if socket.half_closed_at.is_some_and(|at| is_quiet(at) || is_stuck(at)) {
                self.close_client(slot, None);
            } else if socket.blocked_since.is_some_and(is_stuck) {
                self.evict_client(slot, "it doesn't read its replies");
            } else if socket.is_in_handshake() && is_stuck(socket.connected_at) {
                self.evict_client(slot, "it doesn't finish the TLS handshake");
            } else if self.is_deadlocked(slot, now) {
                self.gate.clients.start_discarding(slot);
                self.schedule_client(slot);
            } else if self.gate.clients.has_ready_requests(slot)
                || socket.is_readable
                || self.stopping_since.is_some()
            {
                // The client may have been waiting for memory that is now free. During shutdown,
                // its silence may show by now that its pipeline has ended; see `write_clients`.
                self.schedule_client(slot);
            }
        }
    }

    /// Whether a client can't send because the gate doesn't read, and the gate can't continue
    /// because the client doesn't read.
    fn is_deadlocked(&self, slot: usize, now: Time) -> bool {
        self.sockets[slot].as_ref().is_some_and(|socket| {
            let is_blocked =
                socket.blocked_since.is_some_and(|since| now.since(since) >= DEADLOCK_TIMEOUT);
            is_blocked
                && socket.is_readable
                && !socket.is_read_closed
                && self.gate.clients.is_stalled(slot)
        })
    }

    /// Assigns pending work to idle upstream connections.
    fn dispatch_work(&mut self, now: ClockReading) {
        while let Some((index, work)) = self.upstreams.next_work(&mut self.gate) {
            self.with_upstream(index, now, |upstream, io| upstream.start_work(work, io));
        }
    }

    /// Writes the replies, and closes the connections that are finished.
    fn write_clients(&mut self, now: ClockReading) {
        let mut served_slots = std::mem::take(&mut self.served_slots);
        for slot in served_slots.drain(..) {
            let Some(Some(socket)) = self.sockets.get_mut(slot) else { continue };
            // A client retries a pipeline that the shutdown cuts off. So its replies are held back:
            // without them it starts no other pipeline, and its silence shows where the current one
            // ends.
            let is_output_held =
                self.stopping_since.is_some() && self.gate.may_be_in_pipeline(slot, now.time);
            let output = &mut self.gate.clients[slot].output;
            let write_result = if is_output_held { Ok(0) } else { socket.write(output, now.time) };
            let written_bytes = match write_result {
                Ok(written_bytes) => written_bytes,
                Err(error) => {
                    self.close_client(slot, Some(&error));
                    continue;
                }
            };
            self.gate.clients.counters_mut().output_bytes += written_bytes as u64;
            let client = &mut self.gate.clients[slot];
            let has_output =
                is_output_held || !client.output.is_empty() || socket.blocked_since.is_some();
            client.socket_bytes = socket.memory_bytes();
            if !has_output && !socket.is_readable {
                client.on_caught_up();
            }
            let is_input_drained =
                !socket.is_readable && client.input.is_empty() && !socket.is_in_handshake();
            let should_close =
                client.is_closing || (self.stopping_since.is_some() && is_input_drained);
            let is_lingering = is_lingering(client, socket);
            if should_close && client.is_drained() && !has_output {
                if !is_lingering || self.stopping_since.is_some() {
                    self.close_client(slot, None);
                    continue;
                }
                socket.half_close(now.time);
            }
            let can_write = has_output && !is_output_held && socket.blocked_since.is_none();
            let can_read =
                socket.is_readable && (is_lingering || self.gate.clients.wants_input(slot));
            if can_write || can_read || self.gate.clients.has_ready_requests(slot) {
                self.schedule_client(slot);
            }
            self.enforce_memory_limits(slot);
        }
        self.served_slots = served_slots;
    }

    /// Closes a client's connection. `error` is the I/O error that caused this, if any.
    fn close_client(&mut self, slot: usize, error: Option<&io::Error>) {
        if let Some(socket) = self.sockets[slot].take() {
            let handshake_error = error.and_then(|error| socket.handshake_error(error));
            let now = self.io.now();
            let is_throttled = self
                .handshake_error_logged_at
                .is_some_and(|logged_at| now.since(logged_at) < ERROR_LOG_INTERVAL);
            if let Some(reason) = handshake_error.filter(|_| !is_throttled) {
                self.handshake_error_logged_at = Some(now);
                let client = self.gate.clients[slot].address.as_str();
                gate_event!(HandshakeFailed; client, reason);
            }
            match error {
                None if self.stopping_since.is_some() => {
                    self.draining_sockets.push(socket.shutdown_write())
                }
                _ => socket.close(error),
            }
        }
        self.gate.disconnect(slot);
    }
}

/// Whether the gate disconnects a client that may still be sending. Its input is discarded, because
/// a blocking client reads its replies only after it has sent its whole pipeline.
const fn is_lingering<I: Io>(client: &Client, socket: &RedisSocket<I>) -> bool {
    client.must_reconnect && client.is_closing && !socket.is_read_closed
}
