//! A connection of the load generator, with its requests in flight.
//!
//! Handshake, TLS, frames, buffers and the reading of replies are the client library's. Its dispatcher
//! isn't used: that keeps a copy of each request for retries, while the benchmark can make it again.

use std::io;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use mio::net::TcpStream;
use mio::{Interest, Registry, Token};
use raft_client::rules::{self, Greeting, Lost};
use raft_client::{Broken, ReplyReader};
use raft_model::NodeId;
use raft_wire::ReplyBody;

use super::plan::{Maker, Plan};
use super::request::Request;
use super::session::Session;

/// The id of the request that opens the session. No slot has it.
const OPENING_ID: u64 = u64::MAX;

/// How long to wait before a connection that failed or was refused is tried again.
const PAUSE: Duration = Duration::from_millis(20);

/// One connection.
pub(super) struct Connection {
    token: Token,
    link: Option<rules::Connection<TcpStream>>,
    /// When it began to connect.
    begun: Instant,
    /// Nothing is sent and no connection is opened before this time.
    resume_at: Instant,
    /// The requests in flight; the index of each is its id on the wire.
    slots: Vec<Option<Request>>,
    free: Vec<usize>,
    /// Requests that have failed. They are sent again before any new one.
    retries: Vec<Request>,
    session: Option<Session>,
    /// Whether the node has yet to confirm the session.
    is_opening: bool,
    /// The node at the other end.
    pub(super) node: Option<NodeId>,
}

impl Connection {
    pub(super) fn new(token: Token, depth: u16, session: Option<Session>) -> Connection {
        let now = Instant::now();
        Connection {
            token,
            link: None,
            begun: now,
            resume_at: now,
            slots: vec![None; usize::from(depth)],
            free: (0..usize::from(depth)).rev().collect(),
            retries: Vec::new(),
            session,
            is_opening: false,
            node: None,
        }
    }

    pub(super) fn is_connected(&self) -> bool {
        self.link.is_some()
    }

    fn is_ready(&self) -> bool {
        !self.is_opening && self.link.as_ref().is_some_and(rules::Connection::is_accepted)
    }

    pub(super) fn may_act(&self, now: Instant) -> bool {
        now >= self.resume_at
    }

    /// Whether connecting has taken longer than this.
    pub(super) fn is_overdue(&self, now: Instant, timeout: Duration) -> bool {
        self.link.is_some() && !self.is_ready() && now.duration_since(self.begun) > timeout
    }

    pub(super) fn under_way(&self) -> usize {
        self.slots.len() - self.free.len()
    }

    pub(super) fn has_retries(&self) -> bool {
        !self.retries.is_empty()
    }

    /// How many new requests may begin.
    pub(super) fn room(&self, now: Instant) -> usize {
        if self.free.is_empty() || self.has_retries() || !self.is_ready() || !self.may_act(now) {
            return 0;
        }
        match &self.session {
            Some(session) => session.room().min(self.free.len()),
            None => self.free.len(),
        }
    }

    pub(super) fn connect(
        &mut self,
        to: (SocketAddr, Option<NodeId>),
        greeting: &Greeting,
        registry: &Registry,
        timeout: Duration,
    ) -> io::Result<()> {
        let mut stream = TcpStream::connect(to.0)?;
        stream.set_nodelay(true)?;
        registry.register(&mut stream, self.token, Interest::READABLE | Interest::WRITABLE)?;
        let begun = rules::Connection::begin(greeting, to.1, stream, to.0.ip());
        let link = self.link.insert(begun.map_err(io::Error::other)?);
        if let Some(session) = &self.session {
            link.channel.change(OPENING_ID, timeout, &session.open());
            self.is_opening = true;
        }
        self.node = to.1;
        self.begun = Instant::now();
        Ok(())
    }

    /// Closes the connection, and returns the requests that were in flight on it.
    pub(super) fn close(&mut self) -> Vec<Request> {
        // Closing the socket also removes it from the poll.
        self.link = None;
        self.pause();
        self.free = (0..self.slots.len()).rev().collect();
        self.slots.iter_mut().filter_map(Option::take).collect()
    }

    /// Pauses this connection for a moment.
    pub(super) fn pause(&mut self) {
        self.resume_at = Instant::now() + PAUSE;
    }

    /// Adds a new request to the send buffer.
    ///
    /// # Panics
    ///
    /// If the connection has no [room](Connection::room).
    pub(super) fn begin(&mut self, mut request: Request, plan: &Plan, maker: &mut Maker) {
        if let (Some(session), Some(_)) = (&mut self.session, request.mark) {
            request.number = Some(session.take_number());
        }
        self.send(request, plan, maker);
    }

    fn send(&mut self, request: Request, plan: &Plan, maker: &mut Maker) {
        let slot = self.free.pop().expect("there is room for a request");
        let link = self.link.as_mut().expect("the connection is ready");
        let part = match (&self.session, request.number) {
            (Some(session), Some(number)) => Some(session.part(number)),
            _ => None,
        };
        request.encode(slot as u64, part, plan, maker, &mut link.channel);
        self.slots[slot] = Some(request);
    }

    /// Notes that a request won't be sent again.
    pub(super) fn finish(&mut self, request: &Request) {
        if let (Some(session), Some(number)) = (&mut self.session, request.number) {
            session.finish(number);
        }
    }

    pub(super) fn retry_later(&mut self, request: Request) {
        self.retries.push(request);
    }

    pub(super) fn take_retries(&mut self) -> Vec<Request> {
        std::mem::take(&mut self.retries)
    }

    /// Adds the failed requests to the send buffer, if the connection is ready. Returns their number.
    pub(super) fn resend(&mut self, now: Instant, plan: &Plan, maker: &mut Maker) -> u64 {
        if !self.has_retries() || !self.is_ready() || !self.may_act(now) {
            return 0;
        }
        let count = self.retries.len() as u64;
        for request in self.take_retries() {
            self.send(request, plan, maker);
        }
        count
    }

    /// Sends the buffered requests.
    pub(super) fn write(&mut self) -> io::Result<()> {
        self.link.as_mut().map_or(Ok(()), |link| link.write().map(drop))
    }

    /// Returns the next reply that has arrived, with its request. The opening of the session has none.
    pub(super) fn reply(
        &mut self,
        reader: &mut ReplyReader,
    ) -> Result<Option<(Option<Request>, ReplyBody)>, Broken> {
        const CUT: Broken = Broken::Lost(Lost::Cut);
        let Some(reply) = reader.read(self.link.as_mut().ok_or(CUT)?)? else { return Ok(None) };
        if reply.id == OPENING_ID {
            self.is_opening = false;
            return Ok(Some((None, reply.body)));
        }
        let at = usize::try_from(reply.id).unwrap_or(usize::MAX);
        let request = self.slots.get_mut(at).and_then(Option::take).ok_or(CUT)?;
        self.free.push(at);
        Ok(Some((Some(request), reply.body)))
    }
}
