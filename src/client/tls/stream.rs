//! A session with its socket.

use std::io::{self, IoSlice, Read, Write};

use super::certificate::Certificate;
use super::session::TlsSession;

/// A TLS connection over a socket, which may block or not. The handshake happens with the first
/// reads and writes, or in [`TlsStream::complete_handshake`].
#[derive(Debug)]
pub struct TlsStream<S> {
    session: TlsSession,
    socket: S,
}

impl<S: Read + Write> TlsStream<S> {
    /// A session of [`Credentials`](super::Credentials) over a connected socket.
    pub const fn new(session: TlsSession, socket: S) -> TlsStream<S> {
        TlsStream { session, socket }
    }

    /// Completes the handshake.
    ///
    /// # Errors
    ///
    /// Those of the socket, and [`TlsError`](super::TlsError)s. After `WouldBlock` or a timeout, call
    /// it again.
    pub fn complete_handshake(&mut self) -> io::Result<()> {
        if self.session.is_established() {
            return Ok(());
        }
        while !self.session.is_established() {
            self.flush_session()?;
            let result = self.session.process_input(&mut self.socket);
            if result.is_err() {
                // The other side learns the reason, if it still listens.
                let _ = self.session.flush(&mut self.socket);
            }
            result?;
        }
        self.flush_session()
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
    pub const fn parts_mut(&mut self) -> (&mut TlsSession, &mut S) {
        (&mut self.session, &mut self.socket)
    }

    /// Sends everything that waits, or returns `WouldBlock`.
    fn flush_session(&mut self) -> io::Result<()> {
        if self.session.flush(&mut self.socket)? {
            Ok(())
        } else {
            Err(io::ErrorKind::WouldBlock.into())
        }
    }
}

impl<S: Read + Write> Read for TlsStream<S> {
    /// Reads decrypted bytes. It reads from the socket only if none are there.
    fn read(&mut self, buf: &mut [u8]) -> io::Result<usize> {
        self.complete_handshake()?;
        loop {
            // What the socket doesn't take now is sent later. The other side may accept nothing until
            // its own data is read.
            self.session.flush(&mut self.socket)?;
            if let Some(count) = self.session.read_buffered(buf)? {
                return Ok(count);
            }
            self.session.process_input(&mut self.socket)?;
        }
    }
}

impl<S: Read + Write> Write for TlsStream<S> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.write_vectored(&[IoSlice::new(bytes)])
    }

    /// Takes no bytes while earlier ones wait for the socket. The bytes that it takes are sent now,
    /// or with the next write, read or flush.
    fn write_vectored(&mut self, slices: &[IoSlice<'_>]) -> io::Result<usize> {
        self.complete_handshake()?;
        let total_len: usize = slices.iter().map(|slice| slice.len()).sum();
        match self.session.write(&mut self.socket, slices)? {
            0 if total_len > 0 => Err(io::ErrorKind::WouldBlock.into()),
            consumed => Ok(consumed),
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        self.flush_session()?;
        self.socket.flush()
    }
}
