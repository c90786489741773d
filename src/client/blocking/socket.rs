//! A connection over a blocking socket, where every wait has a deadline.
//!
//! A socket timeout applies to each system call, whereas a deadline applies to all of them
//! together. [`DeadlineSocket`] therefore allows one call at a time, and the loops here set the
//! timeout to the remaining time before each call.

use std::io::{self, IoSlice, Read, Write};
use std::net::{IpAddr, TcpStream};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use raft_ops::config::Address;
use raft_wire::FillStopReason;

use crate::connection::dial::{dial, time_until};
use crate::connection::{Connection, ConnectionError, ConnectionLostError, READ_BUDGET_BYTES};

impl Connection<DeadlineSocket> {
    /// Sends the output, with a single write if the socket accepts it all. Whatever is unsent at
    /// the deadline stays buffered.
    pub(crate) fn flush(&mut self, deadline: Instant) -> io::Result<()> {
        let mut is_sent = !self.channel.has_output();
        while !is_sent {
            let Ok(timeout) = time_until(deadline) else { break };
            if self.is_handshaking() {
                // The TLS handshake must read before it can write more.
                self.socket().allow_write_and_read(timeout)?;
            } else {
                self.socket().allow_write(timeout)?;
            }
            is_sent = self.write()?;
        }
        Ok(())
    }

    /// Reads until `poll` yields an item, or returns `None` at the deadline. Data that has already
    /// arrived is processed even after the deadline; otherwise a client that reads late would
    /// consider the node unresponsive.
    pub(crate) fn receive<T>(
        &mut self,
        deadline: Instant,
        poll: impl Fn(&mut Self) -> Result<Option<T>, ConnectionError>,
    ) -> Result<Option<T>, ConnectionError> {
        let mut has_timed_out = false;
        loop {
            let item = poll(self)?;
            if item.is_some() || has_timed_out {
                return Ok(item);
            }
            let timeout = deadline.saturating_duration_since(Instant::now());
            self.socket().allow_read(timeout)?;
            let stop_reason = self.read(READ_BUDGET_BYTES)?;
            if stop_reason == FillStopReason::Closed {
                return Err(ConnectionError::Lost(ConnectionLostError::Cut));
            }
            // Time out only once a read after the deadline has drained the socket. `poll` then runs
            // one last time on the received data.
            has_timed_out = stop_reason == FillStopReason::Blocked && timeout.is_zero();
        }
    }
}

/// A blocking socket that makes only as many system calls as its owner has allowed. Any further
/// call fails with `WouldBlock`, which makes the owner check the clock again. So an interrupted or
/// partial call doesn't restart the full timeout.
///
/// The fields are atomic only because the connection lends its socket as `&self`.
#[derive(Debug)]
pub(crate) struct DeadlineSocket {
    stream: TcpStream,
    /// The socket's current mode, cached to avoid redundant switches.
    is_nonblocking: AtomicBool,
    /// How many more reads and writes may reach the socket. `set_allowance` sets both counters, and
    /// each system call decrements one.
    allowed_reads: AtomicUsize,
    allowed_writes: AtomicUsize,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum BlockingMode {
    Blocking,
    Nonblocking,
}

impl DeadlineSocket {
    /// Connects, and returns the socket with its peer address.
    pub(crate) fn dial(
        address: &Address,
        deadline: Instant,
    ) -> io::Result<(DeadlineSocket, IpAddr)> {
        let stream = dial(address, deadline)?;
        let peer_ip = stream.peer_addr()?.ip();
        let socket = DeadlineSocket {
            stream,
            is_nonblocking: AtomicBool::new(false),
            allowed_reads: AtomicUsize::new(0),
            allowed_writes: AtomicUsize::new(0),
        };
        Ok((socket, peer_ip))
    }

    /// Allows one write, which may block for `timeout`.
    fn allow_write(&self, timeout: Duration) -> io::Result<()> {
        self.stream.set_write_timeout(Some(timeout))?;
        let allowed_reads = 0;
        self.set_allowance(allowed_reads, BlockingMode::Blocking)
    }

    /// Allows one write and one read, each of which may block for `timeout`.
    fn allow_write_and_read(&self, timeout: Duration) -> io::Result<()> {
        self.stream.set_write_timeout(Some(timeout))?;
        self.stream.set_read_timeout(Some(timeout))?;
        let allowed_reads = 1;
        self.set_allowance(allowed_reads, BlockingMode::Blocking)
    }

    /// Allows one read, which may block for `timeout`. If `timeout` is zero, the socket becomes
    /// non-blocking and may be read any number of times.
    pub(super) fn allow_read(&self, timeout: Duration) -> io::Result<()> {
        if timeout.is_zero() {
            return self.set_allowance(usize::MAX, BlockingMode::Nonblocking);
        }
        self.stream.set_read_timeout(Some(timeout))?;
        let allowed_reads = 1;
        self.set_allowance(allowed_reads, BlockingMode::Blocking)
    }

    /// Sets the number of allowed reads. One write is always allowed, because even a read may have
    /// to continue the TLS handshake.
    fn set_allowance(&self, allowed_reads: usize, mode: BlockingMode) -> io::Result<()> {
        self.allowed_reads.store(allowed_reads, Ordering::Relaxed);
        self.allowed_writes.store(1, Ordering::Relaxed);
        let is_nonblocking = mode == BlockingMode::Nonblocking;
        let was_nonblocking = self.is_nonblocking.swap(is_nonblocking, Ordering::Relaxed);
        if is_nonblocking != was_nonblocking {
            self.stream.set_nonblocking(is_nonblocking)?;
        }
        Ok(())
    }
}

/// Uses up one allowed call, or fails with `WouldBlock` if none remains.
fn consume_allowance(allowed_calls: &mut AtomicUsize) -> io::Result<()> {
    let allowed_calls = allowed_calls.get_mut();
    *allowed_calls = allowed_calls.checked_sub(1).ok_or(io::ErrorKind::WouldBlock)?;
    Ok(())
}

impl Read for DeadlineSocket {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        consume_allowance(&mut self.allowed_reads)?;
        self.stream.read(buffer)
    }
}

impl Write for DeadlineSocket {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        consume_allowance(&mut self.allowed_writes)?;
        self.stream.write(bytes)
    }

    fn write_vectored(&mut self, slices: &[IoSlice<'_>]) -> io::Result<usize> {
        consume_allowance(&mut self.allowed_writes)?;
        self.stream.write_vectored(slices)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
