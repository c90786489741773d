//! A connection of the load generator, with its requests in flight.
//!
//! Handshake, TLS, frames, buffers and the reading of replies are the client library's. Its dispatcher
//! isn't used: that keeps a copy of each request for retries, and a benchmark counts failures instead.

use std::io;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use mio::net::TcpStream;
use mio::{Interest, Registry, Token};
use raft_node::client::rules::{self, Greeting, Lost};
use raft_node::client::{Broken, ReplyReader};
use raft_node::kv::{Command, Operation, Query};
use raft_node::model::NodeId;
use raft_node::wire::ReplyBody;

use super::plan::{Maker, Mark, Plan};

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
    /// When each request in flight began; its index is its number on the wire.
    slots: Vec<Option<Slot>>,
    free: Vec<usize>,
}

/// A request in flight.
#[derive(Clone, Copy)]
pub(super) struct Slot {
    pub(super) start: Instant,
    /// The key and value that it writes, or `None` for a read.
    pub(super) put: Option<Put>,
}

/// A key and the value that is written to it.
#[derive(Clone, Copy)]
pub(super) struct Put {
    pub(super) key: u64,
    pub(super) mark: Mark,
}

impl Connection {
    pub(super) fn new(token: Token, depth: u16) -> Connection {
        let now = Instant::now();
        Connection {
            token,
            link: None,
            begun: now,
            resume_at: now,
            slots: vec![None; usize::from(depth)],
            free: (0..usize::from(depth)).rev().collect(),
        }
    }

    pub(super) fn is_connected(&self) -> bool {
        self.link.is_some()
    }

    pub(super) fn is_ready(&self) -> bool {
        self.link.as_ref().is_some_and(rules::Connection::is_accepted)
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

    pub(super) fn has_room(&self) -> bool {
        self.is_ready() && !self.free.is_empty()
    }

    pub(super) fn connect(
        &mut self,
        to: (SocketAddr, Option<NodeId>),
        greeting: &Greeting,
        registry: &Registry,
    ) -> io::Result<()> {
        let mut stream = TcpStream::connect(to.0)?;
        stream.set_nodelay(true)?;
        registry.register(&mut stream, self.token, Interest::READABLE | Interest::WRITABLE)?;
        let begun = rules::Connection::begin(greeting, to.1, stream, to.0.ip());
        self.link = Some(begun.map_err(io::Error::other)?);
        self.begun = Instant::now();
        Ok(())
    }

    /// Closes the connection, and returns the requests that were in flight on it.
    pub(super) fn close(&mut self) -> Vec<Slot> {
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

    /// Adds a request to the send buffer. Its latency counts from `start`.
    ///
    /// # Panics
    ///
    /// If the connection has no free slot.
    pub(super) fn begin(&mut self, number: u64, start: Instant, plan: &Plan, maker: &mut Maker) {
        let slot = self.free.pop().expect("there is room for a request");
        let link = self.link.as_mut().expect("the connection is ready");
        let is_read = maker.chance(plan.read_ratio);
        let mark = maker.mark();
        let (key, value) = maker.record(number, mark);
        if is_read {
            let query = Query::Get { keys: vec![key] };
            link.channel.question(slot as u64, plan.timeout, plan.consistency, &query);
        } else {
            let operation = Operation::Put { key, value };
            let command = Command::Change { session: None, operation };
            link.channel.change(slot as u64, plan.timeout, &command);
        }
        let put = (!is_read).then_some(Put { key: number, mark });
        self.slots[slot] = Some(Slot { start, put });
    }

    /// Sends the buffered requests.
    pub(super) fn write(&mut self) -> io::Result<()> {
        self.link.as_mut().map_or(Ok(()), |link| link.write().map(drop))
    }

    /// Returns the next reply that has arrived, with its request.
    pub(super) fn reply(
        &mut self,
        reader: &mut ReplyReader,
    ) -> Result<Option<(Slot, ReplyBody)>, Broken> {
        const CUT: Broken = Broken::Lost(Lost::Cut);
        let Some(reply) = reader.read(self.link.as_mut().ok_or(CUT)?)? else { return Ok(None) };
        let at = usize::try_from(reply.id).unwrap_or(usize::MAX);
        let slot = self.slots.get_mut(at).and_then(Option::take).ok_or(CUT)?;
        self.free.push(at);
        Ok(Some((slot, reply.body)))
    }
}
