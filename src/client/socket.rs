//! A connection over a blocking socket, where every wait has a deadline.

use std::io::{self, IoSlice, Read, Write};
use std::net::{IpAddr, TcpStream};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use super::connection::{Broken, Connection, Lost, READ_BYTES};
use super::dial::{dial, left};
use crate::config::Address;
use crate::wire::FillEnd;

impl Connection<Paced> {
    /// Sends the output, with one write if the socket takes it all. At the deadline the rest stays in
    /// the output.
    pub(super) fn flush(&mut self, deadline: Instant) -> io::Result<()> {
        let mut is_sent = !self.channel.has_output();
        while !is_sent && let Ok(left) = left(deadline) {
            self.socket().allow_write(left, self.is_handshaking())?;
            is_sent = self.write()?;
        }
        Ok(())
    }

    /// Reads until `take` finds something, or returns `None` at the deadline. What has already arrived
    /// counts even after the deadline: otherwise a client that looks late would take the node for
    /// silent.
    pub(super) fn receive<T>(
        &mut self,
        deadline: Instant,
        take: impl Fn(&mut Self) -> Result<Option<T>, Broken>,
    ) -> Result<Option<T>, Broken> {
        let mut is_over = false;
        loop {
            let found = take(self)?;
            if found.is_some() || is_over {
                return Ok(found);
            }
            let left = deadline.saturating_duration_since(Instant::now());
            self.socket().allow_read(left)?;
            match self.read(READ_BYTES)? {
                FillEnd::Closed => return Err(Broken::Lost(Lost::Cut)),
                end => is_over = end == FillEnd::Blocked && left.is_zero(),
            }
        }
    }
}

/// A blocking socket that can be read and written once before its caller looks at the clock again.
/// The caller does the rest with the time that is then left: an interrupted or partial call doesn't
/// get the whole time again.
#[derive(Debug)]
pub(super) struct Paced {
    stream: TcpStream,
    is_nonblocking: AtomicBool,
    /// How many calls are still allowed.
    reads: AtomicUsize,
    writes: AtomicUsize,
}

impl Paced {
    /// Connects, and returns the socket with the address that it leads to.
    pub(super) fn dial(address: &Address, deadline: Instant) -> io::Result<(Paced, IpAddr)> {
        let stream = dial(address, deadline)?;
        let address = stream.peer_addr()?.ip();
        let (is_nonblocking, reads, writes) = Default::default();
        Ok((Paced { stream, is_nonblocking, reads, writes }, address))
    }

    /// Allows one write that may take this time, and one read if it `may_read`.
    fn allow_write(&self, left: Duration, may_read: bool) -> io::Result<()> {
        self.stream.set_write_timeout(Some(left))?;
        if may_read {
            self.stream.set_read_timeout(Some(left))?;
        }
        self.allow(usize::from(may_read), false)
    }

    /// Allows one read that may take this time. If there is none, the socket doesn't block any
    /// more, and may be read as often as necessary.
    pub(super) fn allow_read(&self, left: Duration) -> io::Result<()> {
        if left.is_zero() {
            return self.allow(usize::MAX, true);
        }
        self.stream.set_read_timeout(Some(left))?;
        self.allow(1, false)
    }

    fn allow(&self, reads: usize, is_nonblocking: bool) -> io::Result<()> {
        self.reads.store(reads, Ordering::Relaxed);
        self.writes.store(1, Ordering::Relaxed);
        if self.is_nonblocking.swap(is_nonblocking, Ordering::Relaxed) != is_nonblocking {
            self.stream.set_nonblocking(is_nonblocking)?;
        }
        Ok(())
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
