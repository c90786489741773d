//! One connection: a request, its response, and the end.

use std::io::{self, Read, Write};
use std::net::Shutdown;
use std::time::Duration;

use mio::net::TcpStream;
use raft_model::Time;

use super::request::{HEAD_BYTES, Page, Response, is_head, parse};

/// How long a connection may take from its beginning to its end.
const EXCHANGE_TIMEOUT: Duration = Duration::from_secs(5);

/// The most bytes that are read and discarded after the response.
const DROPPED_BYTES: usize = 64 << 10;

/// A connection with its only request.
#[derive(Debug)]
pub(super) struct Exchange {
    pub(super) stream: TcpStream,
    /// When the connection is closed, however far it is.
    pub(super) until: Time,
    /// Whether the socket may have data, or take some.
    pub(super) is_ready: bool,
    state: ExchangeState,
}

#[derive(Debug)]
enum ExchangeState {
    /// This has arrived of the request's head.
    Reading(Vec<u8>),
    /// This is left of the response.
    Writing { response: Vec<u8>, sent: usize },
    /// The response was sent. The other side may still send something. Closing the socket before
    /// that is read would reset the connection, and the response might be lost.
    Ending { dropped: usize },
}

impl Exchange {
    /// A connection that was accepted at `now`. Its request may have arrived already.
    pub(super) fn new(stream: TcpStream, now: Time) -> Exchange {
        let state = ExchangeState::Reading(Vec::new());
        Exchange { stream, until: now + EXCHANGE_TIMEOUT, is_ready: true, state }
    }

    /// The same connection, whose time begins again at `now`.
    pub(super) fn renewed(self, now: Time) -> Exchange {
        Exchange { until: now + EXCHANGE_TIMEOUT, is_ready: true, ..self }
    }

    /// Reads and writes until the socket would block or the connection ends. `answer` is called once at most.
    pub(super) fn advance(&mut self, answer: impl FnOnce(Page) -> Response) -> io::Result<()> {
        if let ExchangeState::Reading(head) = &mut self.state {
            let response = match read_head(&mut self.stream, head)? {
                Ok(page) => answer(page),
                Err(refusal) => refusal,
            };
            let response = response.encode(is_head(head));
            self.state = ExchangeState::Writing { response, sent: 0 };
        }
        if let ExchangeState::Writing { response, sent } = &mut self.state {
            while *sent < response.len() {
                match retried(|| self.stream.write(&response[*sent..]))? {
                    0 => return Err(io::ErrorKind::WriteZero.into()),
                    count => *sent += count,
                }
            }
            self.stream.shutdown(Shutdown::Write)?;
            self.state = ExchangeState::Ending { dropped: 0 };
        }
        let mut scratch = [0; 4096];
        while let ExchangeState::Ending { dropped } = &mut self.state {
            match retried(|| self.stream.read(&mut scratch))? {
                0 => break,
                count => *dropped += count,
            }
            if *dropped > DROPPED_BYTES {
                break;
            }
        }
        Ok(())
    }
}

/// Reads until the head is complete. Returns the page that it asks for, or its refusal.
fn read_head(stream: &mut TcpStream, head: &mut Vec<u8>) -> io::Result<Result<Page, Response>> {
    let mut scratch = [0; 1024];
    loop {
        let room = scratch.len().min(HEAD_BYTES - head.len());
        match retried(|| stream.read(&mut scratch[..room]))? {
            0 => return Err(io::ErrorKind::UnexpectedEof.into()),
            count => head.extend_from_slice(&scratch[..count]),
        }
        if let Some(parsed) = parse(head) {
            return Ok(parsed);
        }
    }
}

/// Repeats an operation that a signal has interrupted.
fn retried(mut operation: impl FnMut() -> io::Result<usize>) -> io::Result<usize> {
    loop {
        match operation() {
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            result => return result,
        }
    }
}
