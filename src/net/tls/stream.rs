//! A TLS session combined with its socket, which implements `Read` and `Write`.

use std::io::{self, IoSlice, Read, Write};

use super::certificate::Certificate;
use super::session::TlsSession;

/// A TLS connection over a blocking or non-blocking socket. The handshake runs during the first
/// reads and writes, or in [`TlsStream::complete_handshake`].
#[derive(Debug)]
pub struct TlsStream<S> {
    session: TlsSession,
    socket: S,
}

impl<S: Read + Write> TlsStream<S> {
    /// Combines a session from [`Credentials`](super::Credentials) with a connected socket.
    pub const fn new(session: TlsSession, socket: S) -> TlsStream<S> {
        TlsStream { session, socket }
    }

    /// Completes the handshake.
    ///
    /// # Errors
    ///
    /// Any socket error, or a [`TlsError`](super::TlsError). After `WouldBlock` or a timeout, call
    /// this again.
    pub fn complete_handshake(&mut self) -> io::Result<()> {
        if self.session.is_established() {
            return Ok(());
        }
        while !self.session.is_established() {
            self.flush_session()?;
            let result = self.session.process_input(&mut self.socket);
            if result.is_err() {
                // Send the alert, so that the peer learns the reason if it is still listening.
                let _ = self.session.flush(&mut self.socket);
            }
            result?;
        }
        self.flush_session()
    }

    /// The peer's verified certificate, once the handshake is complete.
    pub const fn peer(&self) -> Option<&Certificate> {
        self.session.peer()
    }

    /// The underlying socket, for setting options.
    pub const fn socket(&self) -> &S {
        &self.socket
    }

    /// The session and its socket, for a caller that moves the bytes between them itself.
    pub const fn parts_mut(&mut self) -> (&mut TlsSession, &mut S) {
        (&mut self.session, &mut self.socket)
    }

    /// Sends all pending output, or returns `WouldBlock`.
    fn flush_session(&mut self) -> io::Result<()> {
        if self.session.flush(&mut self.socket)? {
            Ok(())
        } else {
            Err(io::ErrorKind::WouldBlock.into())
        }
    }
}

impl<S: Read + Write> Read for TlsStream<S> {
    /// Reads decrypted bytes. The socket is only read if none are buffered.
    fn read(&mut self, buf: &mut [u8]) -> io::Result<usize> {
        self.complete_handshake()?;
        loop {
            // Output that the socket doesn't accept now is sent later. The peer may stop reading
            // until its own data is read.
            self.session.flush(&mut self.socket)?;
            if let Some(len) = self.session.read_buffered(buf)? {
                return Ok(len);
            }
            self.session.process_input(&mut self.socket)?;
        }
    }
}

impl<S: Read + Write> Write for TlsStream<S> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.write_vectored(&[IoSlice::new(bytes)])
    }

    /// Accepts no bytes while earlier output is pending. Accepted bytes are sent now, or by the
    /// next write, read or flush.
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
