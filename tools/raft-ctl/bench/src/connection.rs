//! A connection of the load generator, with its requests in flight.
//!
//! The handshake, TLS, framing, buffering and reply decoding come from the client library
//! (`rules::Connection`). The library's dispatcher isn't used, because it keeps a copy of each
//! request for retries, whereas the benchmark can regenerate the request.

use std::io;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use mio::net::TcpStream;
use mio::{Interest, Registry, Token};
use raft_client::rules::{self, ConnectionLostError, HandshakeOptions};
use raft_client::{ConnectionError, ReplyReader, WriteLimit};
use raft_model::NodeId;
use raft_state::kv::Query;
use raft_wire::{Consistency, HelloRejection, RejectionCode, ReplyBody};

use super::plan::{BenchPlan, DataGenerator, KEY_PREFIX};
use super::pool::MAX_FAILURES_AT_LIMIT;
use super::request::BenchRequest;
use super::session::BenchSession;
use super::shared::ConnectionLimit;

/// The id of the request that opens the session, or of the probe. It never collides with a slot index.
const OPENING_ID: u64 = u64::MAX;

/// The backoff after a connection error or a rejected request.
const RETRY_DELAY: Duration = Duration::from_millis(20);

/// A pipelined client connection that can be reopened after a failure.
pub(super) struct BenchConnection {
    token: Token,
    inner: Option<rules::Connection<TcpStream>>,
    connect_started_at: Instant,
    /// Nothing is sent and no connection is opened before this time.
    resume_at: Instant,
    /// The requests in flight; the index of each is its id on the wire.
    slots: Vec<Option<BenchRequest>>,
    free_slots: Vec<usize>,
    /// Requests that have failed. They are sent again before any new one.
    retries: Vec<BenchRequest>,
    write_limit: WriteLimit,
    /// The client session that deduplicates retried writes, if the benchmark uses sessions.
    session: Option<BenchSession>,
    /// Whether the node has yet to confirm the session, or to answer the probe.
    awaits_opening_reply: bool,
    /// The node at the other end.
    pub(super) node: Option<NodeId>,
    /// How often the connection has failed since a request on it last succeeded.
    pub(super) failure_count: u32,
    /// The latest rejection for lack of capacity during those failures.
    last_rejection: Option<String>,
}

impl BenchConnection {
    pub(super) fn new(
        token: Token,
        pipeline_depth: u16,
        session: Option<BenchSession>,
    ) -> BenchConnection {
        let now = Instant::now();
        BenchConnection {
            token,
            inner: None,
            connect_started_at: now,
            resume_at: now,
            slots: vec![None; usize::from(pipeline_depth)],
            free_slots: (0..usize::from(pipeline_depth)).rev().collect(),
            retries: Vec::new(),
            write_limit: WriteLimit::default(),
            session,
            awaits_opening_reply: false,
            node: None,
            failure_count: 0,
            last_rejection: None,
        }
    }

    pub(super) fn is_open(&self) -> bool {
        self.inner.is_some()
    }

    /// Whether the handshake is complete, and any session is confirmed.
    pub(super) fn is_ready(&self) -> bool {
        !self.awaits_opening_reply
            && self.inner.as_ref().is_some_and(rules::Connection::is_accepted)
    }

    pub(super) fn is_opening(&self) -> bool {
        self.is_open() && !self.is_ready()
    }

    pub(super) fn is_backoff_over(&self, now: Instant) -> bool {
        now >= self.resume_at
    }

    /// Whether connecting has taken longer than `timeout`.
    pub(super) fn has_connect_timed_out(&self, now: Instant, timeout: Duration) -> bool {
        self.is_opening() && now.duration_since(self.connect_started_at) > timeout
    }

    pub(super) fn in_flight_count(&self) -> usize {
        self.slots.len() - self.free_slots.len()
    }

    pub(super) fn has_retries(&self) -> bool {
        !self.retries.is_empty()
    }

    /// The number of new requests that can start now.
    pub(super) fn available_slots(&self, now: Instant) -> usize {
        if self.free_slots.is_empty()
            || self.has_retries()
            || !self.is_ready()
            || !self.is_backoff_over(now)
        {
            return 0;
        }
        let room = self.free_slots.len().min(self.write_limit.room());
        self.session.as_ref().map_or(room, |session| session.window_remaining().min(room))
    }

    /// Starts connecting to `address`. `node` is the id of the node there, if it is known.
    pub(super) fn connect(
        &mut self,
        (address, node): (SocketAddr, Option<NodeId>),
        handshake: &HandshakeOptions,
        registry: &Registry,
        timeout: Duration,
    ) -> io::Result<()> {
        let mut stream = TcpStream::connect(address)?;
        stream.set_nodelay(true)?;
        registry.register(&mut stream, self.token, Interest::READABLE | Interest::WRITABLE)?;
        let result = rules::Connection::new(handshake, node, stream, address.ip());
        let inner = self.inner.insert(result.map_err(io::Error::other)?);
        if let Some(session) = &self.session {
            inner.channel.queue_command(OPENING_ID, timeout, &session.open_command());
        }
        self.awaits_opening_reply = self.session.is_some();
        self.node = node;
        self.connect_started_at = Instant::now();
        Ok(())
    }

    /// Makes the connection ready only once the node has served a request on it. A node accepts a
    /// few handshakes beyond its limit, for `status`.
    pub(super) fn probe(&mut self, timeout: Duration) {
        if let Some(inner) = self.inner.as_mut().filter(|_| !self.awaits_opening_reply) {
            let query = Query::Get { keys: vec![KEY_PREFIX] };
            inner.channel.queue_query(OPENING_ID, timeout, Consistency::Stale, &query);
            self.awaits_opening_reply = true;
        }
    }

    /// The node that keeps rejecting this connection for lack of capacity, if one does.
    pub(super) fn suspected_limit(&self) -> Option<ConnectionLimit> {
        let message = self.last_rejection.clone()?;
        (self.failure_count >= MAX_FAILURES_AT_LIMIT)
            .then_some(ConnectionLimit { node: self.node?, message })
    }

    /// Closes the connection, and returns the requests that were in flight on it.
    pub(super) fn close(&mut self) -> Vec<BenchRequest> {
        // Closing the socket also removes it from the poll.
        self.inner = None;
        self.write_limit = WriteLimit::default();
        self.back_off();
        self.free_slots = (0..self.slots.len()).rev().collect();
        self.slots.iter_mut().filter_map(Option::take).collect()
    }

    /// Suspends sending and reconnecting for `RETRY_DELAY`.
    pub(super) fn back_off(&mut self) {
        self.resume_at = Instant::now() + RETRY_DELAY;
    }

    /// Adds a new request to the send buffer.
    ///
    /// # Panics
    ///
    /// Panics if the connection has no available slot.
    pub(super) fn start_request(
        &mut self,
        mut request: BenchRequest,
        plan: &BenchPlan,
        generator: &mut DataGenerator,
    ) {
        // Only writes, which have a value tag, get a sequence number.
        if let (Some(session), Some(_)) = (&mut self.session, request.value_tag) {
            request.seq = Some(session.allocate_seq());
        }
        self.send(request, plan, generator);
    }

    fn send(&mut self, request: BenchRequest, plan: &BenchPlan, generator: &mut DataGenerator) {
        let slot = self.free_slots.pop().expect("a slot is free");
        let inner = self.inner.as_mut().expect("the connection is ready");
        let session_header = match (&self.session, request.seq) {
            (Some(session), Some(seq)) => Some(session.header(seq)),
            _ => None,
        };
        request.encode(slot as u64, session_header, plan, generator, &mut inner.channel);
        if request.value_tag.is_some() {
            self.write_limit.on_sent();
        }
        self.slots[slot] = Some(request);
    }

    /// Records that a request won't be sent again.
    pub(super) fn finish_request(&mut self, request: &BenchRequest) {
        if let (Some(session), Some(seq)) = (&mut self.session, request.seq) {
            session.finish(seq);
        }
    }

    pub(super) fn retry_later(&mut self, request: BenchRequest) {
        self.retries.push(request);
    }

    pub(super) fn take_retries(&mut self) -> Vec<BenchRequest> {
        std::mem::take(&mut self.retries)
    }

    /// Adds failed requests to the send buffer, if the connection is ready. Returns their number.
    pub(super) fn resend(
        &mut self,
        now: Instant,
        plan: &BenchPlan,
        generator: &mut DataGenerator,
    ) -> u64 {
        if !self.has_retries() || !self.is_ready() || !self.is_backoff_over(now) {
            return 0;
        }
        let count = self.retries.len().min(self.write_limit.room());
        for request in self.retries.drain(..count).collect::<Vec<_>>() {
            self.send(request, plan, generator);
        }
        count as u64
    }

    /// Sends the buffered requests.
    pub(super) fn flush(&mut self) -> io::Result<()> {
        self.inner.as_mut().map_or(Ok(()), |inner| inner.write().map(drop))
    }

    /// Returns the next received reply with its request. The request is `None` for the reply that
    /// confirms the session or answers the probe.
    pub(super) fn read_reply(
        &mut self,
        reader: &mut ReplyReader,
    ) -> Result<Option<(Option<BenchRequest>, ReplyBody)>, ConnectionError> {
        const DISCONNECTED: ConnectionError = ConnectionError::Lost(ConnectionLostError::Cut);
        let result = reader.read(self.inner.as_mut().ok_or(DISCONNECTED)?);
        if self.failure_count > 0 {
            self.record_rejection(result.as_ref().map(|reply| Some(&reply.as_ref()?.body)));
        }
        let Some(reply) = result? else { return Ok(None) };
        if reply.id == OPENING_ID {
            self.awaits_opening_reply = false;
            return Ok(Some((None, reply.body)));
        }
        let slot = usize::try_from(reply.id).unwrap_or(usize::MAX);
        let request = self.slots.get_mut(slot).and_then(Option::take).ok_or(DISCONNECTED)?;
        self.free_slots.push(slot);
        if request.value_tag.is_some() {
            self.write_limit.on_reply(&reply.body);
            self.write_limit.on_finished();
        }
        Ok(Some((Some(request), reply.body)))
    }

    /// A node at its connection limit rejects either the handshake or the first request.
    fn record_rejection(&mut self, received: Result<Option<&ReplyBody>, &ConnectionError>) {
        match received {
            Ok(Some(ReplyBody::Refused { code: RejectionCode::Busy, text, .. }))
            | Err(ConnectionError::Refused { code: HelloRejection::TOO_MANY, text }) => {
                self.last_rejection = Some(text.clone());
            }
            Ok(Some(ReplyBody::Done { .. } | ReplyBody::Answer { .. })) => {
                (self.failure_count, self.last_rejection) = (0, None);
            }
            _ => {}
        }
    }
}
