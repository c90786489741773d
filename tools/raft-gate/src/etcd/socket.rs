//! The socket of a client, with or without TLS. Its reads and writes end in time.

use std::cell::Cell;
use std::io::{self, ErrorKind, Read, Write};
use std::net::TcpStream;
use std::time::{Duration, Instant};

use raft_node::tls::{Session, Stream};
use socket2::{SockRef, TcpKeepalive};

use crate::keepalive::KEEPALIVE;

#[derive(Debug)]
pub(super) enum Socket {
    Plain(Timed),
    Encrypted(Box<Stream<Timed>>),
}

/// A socket whose reads and writes end in time.
#[derive(Debug)]
pub(super) struct Timed {
    stream: TcpStream,
    until: Cell<Instant>,
}

impl Socket {
    /// `session` is for a client that must use TLS.
    pub(super) fn new(stream: TcpStream, session: Option<Session>) -> io::Result<Socket> {
        stream.set_nodelay(true)?;
        SockRef::from(&stream).set_tcp_keepalive(&TcpKeepalive::new().with_time(KEEPALIVE))?;
        let timed = Timed { stream, until: Cell::new(Instant::now()) };
        Ok(match session {
            Some(session) => Socket::Encrypted(Box::new(Stream::new(session, timed))),
            None => Socket::Plain(timed),
        })
    }

    fn timed(&self) -> &Timed {
        match self {
            Socket::Plain(timed) => timed,
            Socket::Encrypted(stream) => stream.socket(),
        }
    }

    /// Gives everything that follows so much time, all together.
    pub(super) fn allow(&self, time: Duration) {
        self.timed().until.set(Instant::now() + time);
    }

    /// Whether the client has closed the connection. What it sends meanwhile stays unread.
    pub(super) fn is_closed(&mut self) -> bool {
        if self.timed().stream.set_nonblocking(true).is_err() {
            return true;
        }
        let is_closed = match self {
            Socket::Plain(timed) => match timed.stream.peek(&mut [0]) {
                Ok(count) => count == 0,
                Err(error) => error.kind() != ErrorKind::WouldBlock,
            },
            Socket::Encrypted(stream) => {
                let (session, timed) = stream.parts();
                // This doesn't wait, so no time limit counts.
                session.has_ended(&mut &timed.stream)
            }
        };
        self.timed().stream.set_nonblocking(false).is_err() || is_closed
    }
}

impl Timed {
    fn left(&self) -> io::Result<Option<Duration>> {
        let left = self.until.get().saturating_duration_since(Instant::now());
        if left.is_zero() { Err(ErrorKind::TimedOut.into()) } else { Ok(Some(left)) }
    }
}

impl Read for Timed {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        loop {
            self.stream.set_read_timeout(self.left()?)?;
            match self.stream.read(buffer) {
                // So ends a read with a timeout if the process was paused meanwhile.
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                result => return result,
            }
        }
    }
}

impl Write for Timed {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.stream.set_write_timeout(self.left()?)?;
        self.stream.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.stream.flush()
    }
}

impl Read for Socket {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        match self {
            Socket::Plain(timed) => timed.read(buffer),
            Socket::Encrypted(stream) => stream.read(buffer),
        }
    }
}

impl Write for Socket {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        match self {
            Socket::Plain(timed) => timed.write(bytes),
            Socket::Encrypted(stream) => stream.write(bytes),
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        match self {
            Socket::Plain(timed) => timed.flush(),
            Socket::Encrypted(stream) => stream.flush(),
        }
    }
}

impl Drop for Socket {
    /// Tells a client with TLS that nothing more follows.
    fn drop(&mut self) {
        if let Socket::Encrypted(stream) = self {
            let (session, timed) = stream.parts();
            // If the client can't be told, it still sees that the connection ends.
            let _ = session.close(timed);
        }
    }
}
