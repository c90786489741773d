//! A session with its socket.

use std::io::{self, IoSlice, Read, Write};

use super::certificate::Certificate;
use super::session::Session;

/// A TLS connection over a socket, which may block or not. The handshake happens with the first
/// reads and writes, or in [`Stream::establish`].
#[derive(Debug)]
pub struct Stream<S> {
    session: Session,
    socket: S,
}

impl<S: Read + Write> Stream<S> {
    /// A session of [`Credentials`](super::Credentials) over a connected socket.
    pub const fn new(session: Session, socket: S) -> Stream<S> {
        Stream { session, socket }
    }

    /// Completes the handshake.
    ///
    /// # Errors
    ///
    /// Those of the socket, and [`Failure`](super::Failure)s. After `WouldBlock` or a timeout, call
    /// it again.
    pub fn establish(&mut self) -> io::Result<()> {
        if self.session.is_established() {
            return Ok(());
        }
        while !self.session.is_established() {
            self.send()?;
            let step = self.session.advance(&mut self.socket);
            if step.is_err() {
                // The other side learns the reason, if it still listens.
                let _ = self.session.flush(&mut self.socket);
            }
            step?;
        }
        self.send()
    }

    /// The verified certificate of the other side, once the handshake is complete.
    pub const fn peer(&self) -> Option<&Certificate> {
        self.session.peer()
    }

    /// The socket, for its options.
    pub const fn socket(&self) -> &S {
        &self.socket
    }

    /// The session and its socket, for a caller that moves the bytes between them itself.
    pub const fn parts(&mut self) -> (&mut Session, &mut S) {
        (&mut self.session, &mut self.socket)
    }

    /// Sends everything that waits, or returns `WouldBlock`.
    fn send(&mut self) -> io::Result<()> {
        match self.session.flush(&mut self.socket)? {
            true => Ok(()),
            false => Err(io::ErrorKind::WouldBlock.into()),
        }
    }
}

impl<S: Read + Write> Read for Stream<S> {
    /// Reads decrypted bytes. It reads from the socket only if none are there.
    fn read(&mut self, room: &mut [u8]) -> io::Result<usize> {
        self.establish()?;
        loop {
            // What the socket doesn't take now is sent later. The other side may accept nothing until
            // its own data is read.
            self.session.flush(&mut self.socket)?;
            if let Some(count) = self.session.take(room)? {
                return Ok(count);
            }
            self.session.advance(&mut self.socket)?;
        }
    }
}

impl<S: Read + Write> Write for Stream<S> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.write_vectored(&[IoSlice::new(bytes)])
    }

    /// Takes no bytes while earlier ones wait for the socket. The bytes that it takes are sent now,
    /// or with the next write, read or flush.
    fn write_vectored(&mut self, slices: &[IoSlice<'_>]) -> io::Result<usize> {
        self.establish()?;
        let offered: usize = slices.iter().map(|slice| slice.len()).sum();
        match self.session.write(&mut self.socket, slices)? {
            0 if offered > 0 => Err(io::ErrorKind::WouldBlock.into()),
            taken => Ok(taken),
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        self.send()?;
        self.socket.flush()
    }
}
