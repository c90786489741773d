//! An HTTP connection: reads one request, writes the response, and closes.

use std::io::{self, Read, Write};
use std::net::Shutdown;
use std::time::Duration;

use mio::net::TcpStream;
use raft_model::Time;

use super::request::{HttpEndpoint, HttpResponse, MAX_HEAD_BYTES, is_head_request, parse_request};

/// The maximum lifetime of a connection.
const CONNECTION_TIMEOUT: Duration = Duration::from_secs(5);

/// The maximum number of bytes that are read and discarded after the response.
const MAX_DISCARDED_BYTES: usize = 64 << 10;

/// A connection that serves a single request.
#[derive(Debug)]
pub(super) struct HttpConnection {
    pub(super) stream: TcpStream,
    /// When the connection is closed, regardless of its state.
    pub(super) deadline: Time,
    /// Whether the socket may be readable or writable.
    pub(super) is_ready: bool,
    state: HttpConnectionState,
}

#[derive(Debug)]
enum HttpConnectionState {
    /// Reading the request head. Holds the bytes received so far.
    Reading(Vec<u8>),
    /// Writing the response, of which `sent_bytes` have been written.
    Writing { response: Vec<u8>, sent_bytes: usize },
    /// The response has been sent, but the client may still send data. Closing the socket with
    /// unread data would reset the connection, and the response might be lost.
    Draining { discarded_bytes: usize },
}

impl HttpConnection {
    /// Wraps a stream that was accepted at `now`. Its request may already have arrived.
    pub(super) fn new(stream: TcpStream, now: Time) -> HttpConnection {
        let state = HttpConnectionState::Reading(Vec::new());
        HttpConnection { stream, deadline: now + CONNECTION_TIMEOUT, is_ready: true, state }
    }

    /// Restarts the connection timeout at `now`.
    pub(super) fn with_new_deadline(self, now: Time) -> HttpConnection {
        HttpConnection { deadline: now + CONNECTION_TIMEOUT, is_ready: true, ..self }
    }

    /// Reads and writes until the socket would block, which is returned as an error. `Ok` means
    /// that the connection is finished. Calls `respond` at most once.
    pub(super) fn advance(
        &mut self,
        respond: impl FnOnce(HttpEndpoint) -> HttpResponse,
    ) -> io::Result<()> {
        if let HttpConnectionState::Reading(head) = &mut self.state {
            let response = match read_head(&mut self.stream, head)? {
                Ok(endpoint) => respond(endpoint),
                Err(error_response) => error_response,
            };
            let response = response.encode(is_head_request(head));
            self.state = HttpConnectionState::Writing { response, sent_bytes: 0 };
        }
        if let HttpConnectionState::Writing { response, sent_bytes } = &mut self.state {
            while *sent_bytes < response.len() {
                match retry_on_interrupt(|| self.stream.write(&response[*sent_bytes..]))? {
                    0 => return Err(io::ErrorKind::WriteZero.into()),
                    count => *sent_bytes += count,
                }
            }
            self.stream.shutdown(Shutdown::Write)?;
            self.state = HttpConnectionState::Draining { discarded_bytes: 0 };
        }
        let mut scratch = [0; 4096];
        while let HttpConnectionState::Draining { discarded_bytes } = &mut self.state {
            match retry_on_interrupt(|| self.stream.read(&mut scratch))? {
                0 => break,
                count => *discarded_bytes += count,
            }
            if *discarded_bytes > MAX_DISCARDED_BYTES {
                break;
            }
        }
        Ok(())
    }
}

/// Reads until the request head is complete. Returns the requested endpoint or an error response.
fn read_head(
    stream: &mut TcpStream,
    head: &mut Vec<u8>,
) -> io::Result<Result<HttpEndpoint, HttpResponse>> {
    let mut scratch = [0; 1024];
    loop {
        let max_len = scratch.len().min(MAX_HEAD_BYTES - head.len());
        match retry_on_interrupt(|| stream.read(&mut scratch[..max_len]))? {
            0 => return Err(io::ErrorKind::UnexpectedEof.into()),
            count => head.extend_from_slice(&scratch[..count]),
        }
        if let Some(parsed) = parse_request(head) {
            return Ok(parsed);
        }
    }
}

/// Retries `operation` whenever a signal interrupts it.
fn retry_on_interrupt(mut operation: impl FnMut() -> io::Result<usize>) -> io::Result<usize> {
    loop {
        match operation() {
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            result => return result,
        }
    }
}
