//! One TLS connection without its socket.

use std::cell::Cell;
use std::fmt;
use std::io::{self, IoSlice, Read, Write};
use std::mem;
use std::ops::Range;
use std::sync::Arc;
use std::time::SystemTime;

use raft_ops::config::CertificateNames;
use rustls::pki_types::CertificateDer;
use rustls::{Connection, ServerConfig, ServerConnection};

use super::certificate::Certificate;
use super::error::TlsError;

/// The most bytes that one read takes from the socket: one record of the largest size, about.
const READ_BUFFER_BYTES: usize = 16 << 10;

/// The most bytes that are encrypted before they must be written to the socket. It is low, since an
/// urgent frame can't overtake them.
const WRITE_BUFFER_BYTES: usize = 64 << 10;

/// The most bytes that may arrive without any data in them. A handshake needs less. Otherwise empty
/// records and changes of keys could keep a reader busy for ever.
const MAX_OVERHEAD_BYTES: usize = 128 << 10;

thread_local! {
    /// A buffer for reads, which the sessions of a thread hand on. Most connections are idle, so not each
    /// can keep one, and a new one for each read would have to be cleared.
    static SPARE_BUFFER: Cell<Vec<u8>> = const { Cell::new(Vec::new()) };
}

/// One TLS connection. The caller moves the bytes between it and a socket, which may block or not.
///
/// Whatever the other side sends, a session holds at most one record, one message of the handshake
/// and 16 KiB more. It keeps no data for a next read, unless `room` was too small:
/// [`TlsSession::read`] reads until the socket has nothing more.
pub struct TlsSession {
    tls: Connection,
    /// The buffer for reads from the socket. The session has one only while there is something to read.
    read_buf: Vec<u8>,
    /// The part of `incoming` that was read and not taken yet.
    unread: Range<usize>,
    /// How many bytes were taken since the last data.
    overhead_bytes: usize,
    /// Whether the other side has sent a TLS record.
    has_received_record: bool,
    /// Whether the other side has closed the connection.
    is_eof: bool,
    is_established: bool,
    /// The rules by which `peer` is read.
    names: Arc<CertificateNames>,
    peer: Option<Certificate>,
    /// Why the connection has failed, if it has.
    error: Option<TlsError>,
}

impl TlsSession {
    /// A session on a connection that the other side has made.
    pub(super) fn accept(config: Arc<ServerConfig>, names: Arc<CertificateNames>) -> TlsSession {
        let connection = ServerConnection::new(config);
        TlsSession::new(connection.expect("the configuration is complete").into(), names)
    }

    pub(super) fn new(mut tls: Connection, names: Arc<CertificateNames>) -> TlsSession {
        tls.set_buffer_limit(Some(WRITE_BUFFER_BYTES));
        TlsSession {
            tls,
            read_buf: Vec::new(),
            unread: 0..0,
            overhead_bytes: 0,
            has_received_record: false,
            is_eof: false,
            is_established: false,
            names,
            peer: None,
            error: None,
        }
    }

    /// Whether the handshake is complete.
    #[must_use]
    pub const fn is_established(&self) -> bool {
        self.is_established
    }

    /// The host name that the caller has asked for (SNI), if the other side has made the connection.
    #[must_use]
    pub fn server_name(&self) -> Option<&str> {
        match &self.tls {
            Connection::Server(server) => server.server_name(),
            Connection::Client(_) => None,
        }
    }

    /// The certificate of the other side, once the handshake is complete. A client may have none. It
    /// comes from a trusted CA, but its names say whether it is one for this cluster, and that of a
    /// caller may have expired since its session began.
    #[must_use]
    pub const fn peer(&self) -> Option<&Certificate> {
        self.peer.as_ref()
    }

    /// The certificates that the other side has sent, its own first.
    pub(super) fn peer_certificates(&self) -> Option<&[CertificateDer<'static>]> {
        self.tls.peer_certificates()
    }

    /// Allows only this many further bytes without data.
    #[cfg(test)]
    pub(super) const fn set_overhead_budget(&mut self, count: usize) {
        self.overhead_bytes = MAX_OVERHEAD_BYTES - count;
    }

    /// The cipher that both sides use.
    #[cfg(test)]
    pub(super) fn cipher(&self) -> Option<rustls::CipherSuite> {
        self.tls.negotiated_cipher_suite().map(|suite| suite.suite())
    }

    /// Whether the handshake continued an earlier session, which costs less.
    #[cfg(test)]
    pub(super) fn is_resumed(&self) -> bool {
        self.tls.handshake_kind() == Some(rustls::HandshakeKind::Resumed)
    }

    /// Whether encrypted bytes wait for the socket.
    #[must_use]
    pub fn wants_write(&self) -> bool {
        self.tls.wants_write()
    }

    /// The most memory that encrypted bytes take that wait for the socket.
    #[must_use]
    pub fn max_buffered_bytes(&self) -> usize {
        if self.wants_write() { WRITE_BUFFER_BYTES } else { 0 }
    }

    /// Why the connection has failed, if it has. Nothing more can be read or written.
    #[must_use]
    pub const fn error(&self) -> Option<&TlsError> {
        self.error.as_ref()
    }

    /// Reads decrypted bytes into `buf`. Reads from `source` as long as that is necessary, and so
    /// returns its `WouldBlock` only when there is nothing left. 0 is the end of the stream.
    ///
    /// During the handshake, and now and then later, this makes bytes that [`TlsSession::flush`] must
    /// send, also after an error.
    ///
    /// # Errors
    ///
    /// Those of `source`, and [`TlsError`]s. After a failure, each further read fails.
    pub fn read(&mut self, source: &mut impl Read, buf: &mut [u8]) -> io::Result<usize> {
        loop {
            if let Some(count) = self.read_buffered(buf)? {
                return Ok(count);
            }
            self.process_input(source)?;
        }
    }

    /// Takes decrypted bytes that are there. `None` if there are none yet.
    pub(super) fn read_buffered(&mut self, buf: &mut [u8]) -> io::Result<Option<usize>> {
        if let Some(tls_error) = &self.error {
            return Err(tls_error.clone().into_io());
        }
        match self.tls.reader().read(buf) {
            Ok(count) => {
                self.overhead_bytes = 0;
                Ok(Some(count))
            }
            // A frame of the protocol tells its length, so an end without notice hides nothing.
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                Ok((self.is_eof && self.unread.is_empty()).then_some(0))
            }
            Err(error) => Err(error),
        }
    }

    /// Whether the other side has closed the connection. `source` must not block. Data that is there is left
    /// for the next read.
    pub fn is_peer_closed(&mut self, source: &mut impl Read) -> bool {
        loop {
            match self.tls.process_new_packets() {
                Ok(state) if state.peer_has_closed() => return true,
                Ok(state) if state.plaintext_bytes_to_read() > 0 => return false,
                Ok(_) => {}
                Err(_) => return true,
            }
            match self.process_input(source) {
                Ok(()) if !self.is_eof => {}
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return false,
                _ => return true,
            }
        }
    }

    /// Reads from the socket, unless bytes are left from the last time, and decrypts.
    pub(super) fn process_input(&mut self, source: &mut impl Read) -> io::Result<()> {
        if self.unread.is_empty() {
            self.fill_read_buf(source)?;
            if self.is_eof {
                return Ok(());
            }
        }
        let consumed = self.tls.read_tls(&mut &self.read_buf[self.unread.clone()]);
        // A slice can be read, so this is about what it contains.
        let consumed = consumed.map_err(|error| self.fail(TlsError::Broken(error.to_string())))?;
        self.unread.start += consumed;
        self.overhead_bytes += consumed;
        if self.overhead_bytes > MAX_OVERHEAD_BYTES {
            let text = "the other side sends TLS records without data";
            return Err(self.fail(TlsError::Broken(text.to_owned())));
        }
        if let Err(error) = self.tls.process_new_packets() {
            return Err(self.fail(TlsError::from_rustls(&error)));
        }
        if !self.is_established && !self.tls.is_handshaking() {
            self.finish_handshake()?;
        }
        Ok(())
    }

    fn fill_read_buf(&mut self, source: &mut impl Read) -> io::Result<()> {
        if self.read_buf.is_empty() {
            self.read_buf = SPARE_BUFFER.take();
            self.read_buf.resize(READ_BUFFER_BYTES, 0);
        }
        let count = match source.read(&mut self.read_buf) {
            Ok(count) => count,
            Err(error) => {
                SPARE_BUFFER.set(mem::take(&mut self.read_buf));
                let is_reset = error.kind() == io::ErrorKind::ConnectionReset;
                return Err(if is_reset && !self.has_received_record {
                    self.fail_on_early_close()
                } else {
                    error
                });
            }
        };
        self.unread = 0..count;
        if count == 0 {
            self.is_eof = true;
            if !self.is_established {
                return Err(if self.has_received_record {
                    self.fail(TlsError::Closed)
                } else {
                    self.fail_on_early_close()
                });
            }
        } else if !self.has_received_record {
            // Handshake records begin with 0x16, alerts with 0x15.
            if !matches!(self.read_buf[0], 0x15 | super::FIRST_BYTE) {
                return Err(self.fail(TlsError::NoTls));
            }
            self.has_received_record = true;
        }
        Ok(())
    }

    /// The other side has closed the connection before it has sent anything.
    fn fail_on_early_close(&mut self) -> io::Error {
        self.fail(match self.tls {
            Connection::Client(_) => TlsError::NoTls,
            Connection::Server(_) => TlsError::Closed,
        })
    }

    fn fail(&mut self, error: TlsError) -> io::Error {
        self.error.insert(error).clone().into_io()
    }

    /// Notes who the other side is. A resumed session hasn't verified the certificate again, which
    /// may have expired since. The called side says so itself, in the answer to the hello.
    fn finish_handshake(&mut self) -> io::Result<()> {
        self.peer = self
            .peer_certificates()
            .and_then(|chain| Certificate::parse(chain, &[], &self.names).ok());
        if let Connection::Client(_) = self.tls
            && let Some(message) =
                self.peer.as_ref().and_then(|peer| peer.expiry_message(SystemTime::now()))
        {
            return Err(self.fail(TlsError::Refused(message)));
        }
        self.is_established = true;
        Ok(())
    }

    /// Encrypts as much of `slices` as may wait, and writes it to `sink` as far as that accepts
    /// it. Returns how many bytes were taken. It takes none while earlier ones wait, or before the
    /// handshake is complete.
    ///
    /// # Errors
    ///
    /// Those of `sink` but for `WouldBlock`.
    pub fn write(&mut self, sink: &mut impl Write, slices: &[IoSlice<'_>]) -> io::Result<usize> {
        if !self.flush(sink)? || !self.is_established || self.error.is_some() {
            return Ok(0);
        }
        let consumed = self.tls.writer().write_vectored(slices)?;
        self.flush(sink)?;
        Ok(consumed)
    }

    /// Tells the other side that nothing more follows, as far as `sink` accepts that.
    ///
    /// Nodes and their clients know the end of each frame, so they need no such notice. Other programs
    /// take an end without it for an error.
    ///
    /// # Errors
    ///
    /// Those of `sink` but for `WouldBlock`.
    pub fn close(&mut self, sink: &mut impl Write) -> io::Result<()> {
        self.tls.send_close_notify();
        self.flush(sink).map(drop)
    }

    /// Writes the encrypted bytes that wait. Returns whether all are written; otherwise `sink`
    /// accepts no more for now.
    ///
    /// # Errors
    ///
    /// Those of `sink` but for `WouldBlock`.
    pub fn flush(&mut self, sink: &mut impl Write) -> io::Result<bool> {
        while self.tls.wants_write() {
            match self.tls.write_tls(sink) {
                Ok(0) => return Err(io::ErrorKind::WriteZero.into()),
                Ok(_) => {}
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return Ok(false),
                Err(error) => return Err(error),
            }
        }
        Ok(true)
    }
}

/// What a session decrypts from a source; see [`TlsSession::read`].
#[derive(Debug)]
pub struct DecryptingReader<'a, S> {
    /// The session.
    pub session: &'a mut TlsSession,
    /// Where the encrypted bytes come from.
    pub source: S,
}

impl<S: Read> Read for DecryptingReader<'_, S> {
    fn read(&mut self, buf: &mut [u8]) -> io::Result<usize> {
        self.session.read(&mut self.source, buf)
    }
}

impl fmt::Debug for TlsSession {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Session")
            .field("is_established", &self.is_established)
            .field("peer", &self.peer)
            .finish_non_exhaustive()
    }
}
