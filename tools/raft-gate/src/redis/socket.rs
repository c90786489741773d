//! The socket of a Redis client, with or without TLS.

use std::io::{self, ErrorKind, IoSlice, Read, Write};
use std::net::Shutdown;

use raft_client::tls::{FIRST_BYTE, TlsError, TlsSession};
use raft_model::Time;

use crate::redis::io::Io;
use crate::redis::resp::ByteQueue;

/// The maximum number of bytes written to one client per event loop iteration.
const MAX_WRITE_BYTES: usize = 1 << 20;

/// The reply to a client that connects without TLS when TLS is required.
const TLS_REQUIRED_REPLY: &[u8] = b"-ERR this gate serves only clients that use TLS\r\n";

pub(crate) struct RedisSocket<I: Io> {
    stream: I::ClientStream,
    tls: Option<Box<TlsSession>>,
    /// Whether the TLS session has started reading from the socket.
    has_started_tls: bool,
    /// Whether there may be something to read.
    pub(crate) is_readable: bool,
    /// Whether the client has stopped sending. Data that it sent earlier must still be read.
    pub(crate) is_read_closed: bool,
    /// Whether replies can no longer be written.
    is_write_closed: bool,
    /// Whether the client is in the event loop's ready queue.
    pub(crate) is_scheduled: bool,
    pub(crate) connected_at: Time,
    /// If some replies couldn't be written, the time since which the client has read none of them.
    pub(crate) blocked_since: Option<Time>,
    /// When the gate ended its output with [`RedisSocket::half_close`].
    pub(crate) half_closed_at: Option<Time>,
    /// When [`RedisSocket::discard_input`] last found input.
    pub(crate) discarded_at: Time,
}

impl<I: Io> RedisSocket<I> {
    pub(crate) fn new(stream: I::ClientStream, tls: Option<TlsSession>, now: Time) -> Self {
        RedisSocket {
            stream,
            tls: tls.map(Box::new),
            has_started_tls: false,
            is_readable: false,
            is_read_closed: false,
            is_write_closed: false,
            is_scheduled: false,
            connected_at: now,
            blocked_since: None,
            half_closed_at: None,
            discarded_at: now,
        }
    }

    /// Whether a client that must use TLS hasn't finished the handshake yet.
    pub(crate) fn is_in_handshake(&self) -> bool {
        self.tls.as_ref().is_some_and(|session| !session.is_established())
    }

    /// The host name that the client requested in its TLS handshake (SNI).
    pub(crate) fn server_name(&self) -> Option<&str> {
        self.tls.as_ref()?.server_name()
    }

    /// An upper bound on the socket's memory usage, excluding kernel buffers.
    pub(crate) fn memory_bytes(&self) -> usize {
        self.tls.as_ref().map_or(0, |session| session.max_buffered_bytes())
    }

    /// Describes `error` if it is a TLS handshake failure. Health checks that only connect aren't
    /// reported.
    pub(crate) fn handshake_error(&self, error: &io::Error) -> Option<String> {
        match TlsError::from_io(error).filter(|_| self.is_in_handshake())? {
            TlsError::Closed => None,
            TlsError::NoTls => Some("a client doesn't use TLS".to_owned()),
            other => Some(other.to_string()),
        }
    }

    /// Writes replies, and returns the number of bytes written. Replies for a disconnected client
    /// are discarded, but its commands are still executed. Fails only during the TLS handshake.
    pub(crate) fn write(&mut self, output: &mut ByteQueue, now: Time) -> io::Result<usize> {
        if self.half_closed_at.is_some() {
            output.consume(output.len());
            return Ok(0);
        }
        if !self.is_write_closed {
            match self.try_write(output, now) {
                Err(_) if !self.is_in_handshake() => self.is_write_closed = true,
                result => return result,
            }
        }
        // Subsequent reads return the data that has already arrived, and then EOF.
        let _ = I::shutdown(&self.stream, Shutdown::Read);
        (self.is_readable, self.is_read_closed, self.blocked_since) = (true, true, None);
        output.consume(output.len());
        Ok(0)
    }

    fn try_write(&mut self, output: &mut ByteQueue, now: Time) -> io::Result<usize> {
        let Some(session) = &mut self.tls else { return self.write_plain(output, now) };
        if let Some(error) = session.error() {
            return Err(io::Error::other(error.clone()));
        }
        let mut total_written = 0;
        while total_written < MAX_WRITE_BYTES && !output.is_empty() {
            let written = session.write(&mut self.stream, &[IoSlice::new(output)])?;
            if written == 0 {
                break;
            }
            output.consume(written);
            total_written += written;
        }
        // This also sends pending handshake messages and other TLS records.
        session.flush(&mut self.stream)?;
        self.blocked_since = if !session.wants_write() {
            None
        } else if total_written == 0 {
            self.blocked_since.or(Some(now))
        } else {
            Some(now)
        };
        Ok(total_written)
    }

    fn write_plain(&mut self, output: &mut ByteQueue, now: Time) -> io::Result<usize> {
        let chunk = &output[..output.len().min(MAX_WRITE_BYTES)];
        if chunk.is_empty() {
            return Ok(0);
        }
        match self.stream.write(chunk) {
            Ok(written) => {
                self.blocked_since = (written < chunk.len()).then_some(now);
                output.consume(written);
                Ok(written)
            }
            Err(error) if error.kind() == ErrorKind::WouldBlock => {
                self.blocked_since.get_or_insert(now);
                Ok(0)
            }
            Err(error) if error.kind() == ErrorKind::Interrupted => Ok(0),
            Err(error) => Err(error),
        }
    }

    /// Closes the connection. `error` is the I/O error that caused this, if any.
    pub(crate) fn close(mut self, error: Option<&io::Error>) {
        // If this write fails, the client still sees the connection close.
        let _ = match (&mut self.tls, error.and_then(TlsError::from_io)) {
            (Some(_), Some(TlsError::NoTls)) => self.stream.write(TLS_REQUIRED_REPLY).map(drop),
            (Some(session), _) => session.close(&mut self.stream),
            (None, _) => Ok(()),
        };
    }

    /// Shuts down the write half. The caller must then drain whatever the client still sends.
    pub(crate) fn shutdown_write(mut self) -> I::ClientStream {
        self.end_output();
        self.stream
    }

    /// Ends the output, but keeps the socket. Closing it with unread input would reset the
    /// connection, and drop the replies that the kernel hasn't delivered yet.
    pub(crate) fn half_close(&mut self, now: Time) {
        if self.half_closed_at.is_none() {
            self.half_closed_at = Some(now);
            self.end_output();
        }
    }

    /// Reads once, and drops the bytes without decrypting them.
    pub(crate) fn discard_input(&mut self, scratch: &mut [u8], now: Time) {
        match self.stream.read(scratch) {
            Ok(1..) => self.discarded_at = now,
            Err(error) if error.kind() == ErrorKind::Interrupted => {}
            Err(error) if error.kind() == ErrorKind::WouldBlock => self.is_readable = false,
            Ok(0) | Err(_) => self.is_read_closed = true,
        }
    }

    fn end_output(&mut self) {
        // If this fails, the connection is already closed.
        if let Some(session) = &mut self.tls {
            let _ = session.close(&mut self.stream);
        }
        let _ = I::shutdown(&self.stream, Shutdown::Write);
    }
}

impl<I: Io> Read for RedisSocket<I> {
    /// Reads until `buf` is full or no more data is available, so a short read means that the
    /// socket is drained.
    fn read(&mut self, buf: &mut [u8]) -> io::Result<usize> {
        let Some(session) = &mut self.tls else { return self.stream.read(buf) };
        if self.is_read_closed && session.awaits_client_hello() {
            let is_plaintext =
                !self.has_started_tls && self.stream.read(buf)? > 0 && buf[0] != FIRST_BYTE;
            let error = if is_plaintext { TlsError::NoTls } else { TlsError::Closed };
            return Err(io::Error::other(error));
        }
        self.has_started_tls = true;
        let mut total_read = 0;
        while total_read < buf.len() {
            match session.read(&mut self.stream, &mut buf[total_read..]) {
                Ok(len @ 1..) => total_read += len,
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                Err(error) if error.kind() == ErrorKind::WouldBlock && total_read > 0 => break,
                // The session has closed or failed, which the next read reports again.
                _ if total_read > 0 => {
                    self.is_read_closed = true;
                    break;
                }
                result => return result,
            }
        }
        Ok(total_read)
    }
}
