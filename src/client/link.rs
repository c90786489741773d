//! An open connection over a blocking socket, where every wait has a deadline.

use std::io::{self, IoSlice, Read, Write};
use std::net::TcpStream;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use super::channel::{ChannelEvent, Greeting};
use super::connection::{Connection, is_by_tls};
use super::dial::{dial, left};
use super::run::{Lost, Unopened};
use super::{AttemptResult, Endpoint};
use crate::model::{ClusterId, Epoch, Index};
use crate::wire::{FillEnd, Reply, ReplyBody, Verdict, WireError};

/// The most bytes that are read before the replies in them are processed.
const READ_BYTES: usize = 64 << 10;

/// An open connection to a node.
#[derive(Debug)]
pub(super) struct Link {
    pub(super) endpoint: Endpoint,
    /// The node's cluster and its epoch, if the node belongs to one.
    pub(super) cluster: Option<(ClusterId, Epoch)>,
    /// The name of the node's cluster.
    pub(super) cluster_name: String,
    /// The last entry of the node's log when it accepted the hello.
    pub(super) last: Index,
    /// The highest feature level that the node supports.
    pub(super) feature_level: u32,
    pub(super) connection: Connection<Paced>,
    /// When something arrived last; `None` after a refusal, because a node may close the connection
    /// after one.
    used: Option<Instant>,
}

/// A connection that was silent for longer is checked before something is sent on it.
const FRESH: Duration = Duration::from_millis(100);

/// Why nothing arrived.
#[derive(Debug)]
pub(super) enum ReceiveError {
    /// The deadline has passed.
    Silent,
    /// The connection is lost.
    Lost(Lost),
    /// TLS has failed.
    Tls(io::Error),
}

const CUT: ReceiveError = ReceiveError::Lost(Lost::Cut);

impl Link {
    /// Connects and completes the handshake, all before `deadline`.
    pub(super) fn open(
        endpoint: &Endpoint,
        greeting: &Greeting,
        deadline: Instant,
    ) -> Result<Link, Unopened> {
        let socket = dial(&endpoint.address, deadline).map_err(Unopened::Unreachable)?;
        let address = socket.peer_addr().map_err(Unopened::Unreachable)?.ip();
        let connection = Connection::begin(greeting, endpoint.node, Paced::new(socket), address)?;
        let used = Some(Instant::now());
        let mut link = Link {
            endpoint: endpoint.clone(),
            cluster: None,
            cluster_name: String::new(),
            last: Index::ZERO,
            feature_level: 0,
            connection,
            used,
        };
        link.flush(deadline).map_err(unopened)?;
        match link.receive(deadline).map_err(unopened)? {
            ChannelEvent::Greeted(answer) => match answer.verdict {
                Verdict::Accepted { .. } => {
                    link.cluster = answer.party.cluster.map(|id| (id, answer.party.epoch));
                    link.cluster_name = answer.party.cluster_name;
                    link.last = answer.party.last.index;
                    link.feature_level = answer.party.features.highest;
                    Ok(link)
                }
                Verdict::Refused { code, text, .. } => Err(Unopened::Refused { code, text }),
            },
            ChannelEvent::Reply(_) | ChannelEvent::Goodbye(_) => Err(unopened(CUT)),
        }
    }

    /// Whether the node has closed the connection, or has said that it will, as far as is known.
    /// Anything sent into a closed connection would needlessly have an unknown outcome. One
    /// with an earlier token or certificate counts as closed, too.
    pub(super) fn is_closed(&mut self) -> bool {
        if self.connection.is_outdated() {
            return true;
        }
        if self.used.is_some_and(|used| used.elapsed() < FRESH) {
            return false;
        }
        loop {
            match self.reply(Instant::now()) {
                // This answers an earlier request, which has timed out.
                Ok(_) => {}
                Err(error) => return !matches!(error, ReceiveError::Silent),
            }
        }
    }

    /// Sends the output of the channel, with one write if the socket takes it all.
    pub(super) fn flush(&mut self, deadline: Instant) -> Result<(), ReceiveError> {
        let mut is_sent = !self.connection.channel.has_output();
        while !is_sent {
            let left = left(deadline).map_err(|_| ReceiveError::Silent)?;
            self.connection.socket().allow_write(left, self.connection.is_handshaking())?;
            is_sent = self.connection.write()?;
        }
        Ok(())
    }

    /// Waits for the next event. An event that has already arrived is returned even after the
    /// deadline: otherwise a client that looks late would take the node for silent.
    pub(super) fn receive(&mut self, deadline: Instant) -> Result<ChannelEvent, ReceiveError> {
        let mut is_over = false;
        loop {
            if let Some(event) = self.connection.channel.next_event().map_err(malformed)? {
                let is_refusal = matches!(&event, ChannelEvent::Reply(reply)
                    if matches!(reply.body, ReplyBody::Refused { .. }));
                self.used = (!is_refusal).then(Instant::now);
                return Ok(event);
            }
            if is_over {
                return Err(ReceiveError::Silent);
            }
            let left = deadline.saturating_duration_since(Instant::now());
            is_over = self.read(left)? == FillEnd::Blocked && left.is_zero();
        }
    }

    /// Reads what arrives within the time that is left, or else everything that has already
    /// arrived. The end of the connection is an error.
    fn read(&mut self, left: Duration) -> io::Result<FillEnd> {
        self.connection.socket().allow_read(left)?;
        let end = self.connection.read(READ_BYTES);
        if left.is_zero() {
            self.connection.socket().stream.set_nonblocking(false)?;
        }
        match end? {
            FillEnd::Closed => Err(io::Error::from(io::ErrorKind::UnexpectedEof)),
            end => Ok(end),
        }
    }

    /// Waits for a reply.
    pub(super) fn reply(&mut self, deadline: Instant) -> Result<Reply, ReceiveError> {
        match self.receive(deadline)? {
            ChannelEvent::Reply(reply) => Ok(reply),
            ChannelEvent::Goodbye(text) => Err(ReceiveError::Lost(Lost::Goodbye(text))),
            ChannelEvent::Greeted(_) => Err(CUT),
        }
    }
}

impl From<io::Error> for ReceiveError {
    fn from(error: io::Error) -> ReceiveError {
        if is_by_tls(&error) { ReceiveError::Tls(error) } else { CUT }
    }
}

fn malformed(error: WireError) -> ReceiveError {
    ReceiveError::Lost(Lost::Malformed(error))
}

fn unopened(error: ReceiveError) -> Unopened {
    match error {
        ReceiveError::Silent => Unopened::Unreachable(io::Error::from(io::ErrorKind::TimedOut)),
        ReceiveError::Lost(Lost::Cut) => {
            Unopened::Unreachable(io::Error::from(io::ErrorKind::ConnectionReset))
        }
        ReceiveError::Lost(Lost::Goodbye(text)) => Unopened::Unreachable(io::Error::other(text)),
        ReceiveError::Tls(error) => error.into(),
        ReceiveError::Lost(Lost::Malformed(error)) => Unopened::Foreign(error),
    }
}

impl ReceiveError {
    pub(super) fn result(&self) -> AttemptResult {
        match self {
            ReceiveError::Silent => AttemptResult::Silent,
            ReceiveError::Lost(lost) => lost.result(),
            ReceiveError::Tls(error) => AttemptResult::Unwelcome(error.to_string()),
        }
    }

    /// How the connection was lost, if this isn't only silence.
    pub(super) fn lost(self) -> Option<Lost> {
        match self {
            ReceiveError::Silent => None,
            ReceiveError::Lost(lost) => Some(lost),
            ReceiveError::Tls(error) => Some(error.into()),
        }
    }
}

/// A blocking socket that can be read and written once before its caller looks at the clock again.
/// The caller does the rest with the time that is then left: an interrupted or partial call doesn't
/// get the whole time again.
#[derive(Debug)]
pub(super) struct Paced {
    stream: TcpStream,
    /// How many calls are still allowed.
    reads: AtomicUsize,
    writes: AtomicUsize,
}

impl Paced {
    const fn new(stream: TcpStream) -> Paced {
        Paced { stream, reads: AtomicUsize::new(0), writes: AtomicUsize::new(0) }
    }

    /// Allows one write that may take this time, and one read if it `may_read`.
    fn allow_write(&self, left: Duration, may_read: bool) -> io::Result<()> {
        self.stream.set_write_timeout(Some(left))?;
        if may_read {
            self.stream.set_read_timeout(Some(left))?;
        }
        self.allow(usize::from(may_read), 1);
        Ok(())
    }

    /// Allows one read that may take this time. If there is none, the socket doesn't block any
    /// more, and may be read as often as necessary.
    fn allow_read(&self, left: Duration) -> io::Result<()> {
        match left.is_zero() {
            true => self.stream.set_nonblocking(true)?,
            false => self.stream.set_read_timeout(Some(left))?,
        }
        self.allow(if left.is_zero() { usize::MAX } else { 1 }, 1);
        Ok(())
    }

    fn allow(&self, reads: usize, writes: usize) {
        self.reads.store(reads, Ordering::Relaxed);
        self.writes.store(writes, Ordering::Relaxed);
    }
}

/// Uses one of the calls that are allowed.
fn use_one(calls: &mut AtomicUsize) -> io::Result<()> {
    let calls = calls.get_mut();
    *calls = calls.checked_sub(1).ok_or(io::ErrorKind::WouldBlock)?;
    Ok(())
}

impl Read for Paced {
    fn read(&mut self, room: &mut [u8]) -> io::Result<usize> {
        use_one(&mut self.reads)?;
        self.stream.read(room)
    }
}

impl Write for Paced {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        use_one(&mut self.writes)?;
        self.stream.write(bytes)
    }

    fn write_vectored(&mut self, slices: &[IoSlice<'_>]) -> io::Result<usize> {
        use_one(&mut self.writes)?;
        self.stream.write_vectored(slices)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
