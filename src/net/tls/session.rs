//! A sans-I/O TLS session: a wrapper around a rustls connection with bounded buffers.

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
use webpki::EndEntityCert;

use super::certificate::Certificate;
use super::error::TlsError;

/// The maximum size of one socket read, which is roughly four full-size TLS records.
const READ_BUFFER_BYTES: usize = 64 << 10;

/// The maximum number of encrypted bytes buffered for the socket. It is low, because an urgent
/// frame can't overtake them.
const WRITE_BUFFER_BYTES: usize = 64 << 10;

/// The maximum number of bytes that may arrive without any application data. A handshake needs
/// less. Without this limit, empty records and key updates could keep a reader busy forever.
const MAX_OVERHEAD_BYTES: usize = 128 << 10;

thread_local! {
    /// A read buffer that the sessions of a thread pass around. Most connections are idle, so they
    /// can't each keep one, and a fresh buffer for each read would have to be zeroed.
    static SPARE_BUFFER: Cell<Vec<u8>> = const { Cell::new(Vec::new()) };
}

/// The state of one TLS connection. The caller moves bytes between the session and a socket, which
/// may be blocking or non-blocking.
///
/// Whatever the peer sends, a session buffers at most one record, one handshake message and another
/// 64 KiB. It holds back no data for a later read unless `buf` was too small: [`TlsSession::read`]
/// reads until the socket is drained.
pub struct TlsSession {
    tls: Connection,
    /// The buffer for socket reads. The session owns one only while there is data to read.
    read_buf: Vec<u8>,
    /// The range of `read_buf` that rustls hasn't consumed yet.
    unread: Range<usize>,
    /// The number of bytes consumed since the last application data.
    overhead_bytes: usize,
    /// Whether the peer has sent a TLS record.
    has_received_record: bool,
    /// Whether the peer has closed the connection.
    is_eof: bool,
    is_established: bool,
    /// The name rules used to parse `peer`.
    name_rules: Arc<CertificateNames>,
    peer: Option<Certificate>,
    /// Why the connection has failed, if it has.
    error: Option<TlsError>,
}

impl TlsSession {
    /// Creates a session for an inbound connection.
    pub(super) fn accept(config: Arc<ServerConfig>, names: Arc<CertificateNames>) -> TlsSession {
        let connection = ServerConnection::new(config);
        TlsSession::new(connection.expect("the configuration is complete").into(), names)
    }

    pub(super) fn new(mut tls: Connection, name_rules: Arc<CertificateNames>) -> TlsSession {
        tls.set_buffer_limit(Some(WRITE_BUFFER_BYTES));
        TlsSession {
            tls,
            read_buf: Vec::new(),
            unread: 0..0,
            overhead_bytes: 0,
            has_received_record: false,
            is_eof: false,
            is_established: false,
            name_rules,
            peer: None,
            error: None,
        }
    }

    /// Whether the handshake is complete.
    #[must_use]
    pub const fn is_established(&self) -> bool {
        self.is_established
    }

    /// Whether this is a server that hasn't responded to the client's hello yet.
    ///
    /// If the client has stopped sending, the caller should close the connection instead of reading
    /// from it. After an overload, the accept queue is full of clients that have given up. Signing a
    /// response for each would delay the others until they give up too.
    #[must_use]
    pub fn awaits_client_hello(&self) -> bool {
        matches!(self.tls, Connection::Server(_)) && self.tls.negotiated_cipher_suite().is_none()
    }

    /// The host name that the client requested (SNI), for an inbound connection.
    #[must_use]
    pub fn server_name(&self) -> Option<&str> {
        match &self.tls {
            Connection::Server(server) => server.server_name(),
            Connection::Client(_) => None,
        }
    }

    /// The peer's certificate, once the handshake is complete. A client may have none. The
    /// certificate comes from a trusted CA, but only its names show whether it belongs to this
    /// cluster. On an inbound connection, it may have expired since the session started.
    #[must_use]
    pub const fn peer(&self) -> Option<&Certificate> {
        self.peer.as_ref()
    }

    /// The certificate chain that the peer sent, leaf first.
    #[doc(hidden)]
    #[must_use]
    pub fn peer_certificates(&self) -> Option<&[CertificateDer<'static>]> {
        self.tls.peer_certificates()
    }

    /// The encoded name of the CA that has signed the peer's certificate.
    #[doc(hidden)]
    #[must_use]
    pub fn peer_issuer(&self) -> Option<Vec<u8>> {
        let leaf = EndEntityCert::try_from(self.peer_certificates()?.first()?).ok()?;
        Some(leaf.issuer().to_vec())
    }

    /// Allows only `len` more bytes without application data.
    #[cfg(test)]
    pub(super) const fn set_overhead_budget(&mut self, len: usize) {
        self.overhead_bytes = MAX_OVERHEAD_BYTES - len;
    }

    /// The negotiated cipher suite.
    #[cfg(test)]
    pub(super) fn cipher_suite(&self) -> Option<rustls::CipherSuite> {
        self.tls.negotiated_cipher_suite().map(|suite| suite.suite())
    }

    /// Whether the handshake resumed an earlier session, which is cheaper.
    #[cfg(test)]
    pub(super) fn is_resumed(&self) -> bool {
        self.tls.handshake_kind() == Some(rustls::HandshakeKind::Resumed)
    }

    /// Whether encrypted bytes are waiting to be written to the socket.
    #[must_use]
    pub fn wants_write(&self) -> bool {
        self.tls.wants_write()
    }

    /// An upper bound on the memory used by encrypted bytes that are waiting to be written.
    #[must_use]
    pub fn max_buffered_bytes(&self) -> usize {
        if self.wants_write() { WRITE_BUFFER_BYTES } else { 0 }
    }

    /// The error that ended the connection, if any. After an error, nothing more can be read or
    /// written.
    #[must_use]
    pub const fn error(&self) -> Option<&TlsError> {
        self.error.as_ref()
    }

    /// Reads decrypted bytes into `buf`. It reads from `source` as often as necessary, and so
    /// returns `WouldBlock` only when no data remains. Returns 0 at the end of the stream.
    ///
    /// During the handshake, and occasionally afterwards, reading produces output that
    /// [`TlsSession::flush`] must send, even after an error.
    ///
    /// # Errors
    ///
    /// Any error from `source`, or a [`TlsError`]. After a TLS error, all further reads fail.
    pub fn read(&mut self, source: &mut impl Read, buf: &mut [u8]) -> io::Result<usize> {
        loop {
            if let Some(len) = self.read_buffered(buf)? {
                return Ok(len);
            }
            self.process_input(source)?;
        }
    }

    /// Keeps only the unread part of the read buffer, for a caller that won't read for a while.
    pub fn shrink_read_buffer(&mut self) {
        if self.read_buf.len() > self.unread.len() {
            self.read_buf = self.read_buf[self.unread.clone()].to_vec();
            self.unread = 0..self.read_buf.len();
        }
    }

    /// Reads bytes that are already decrypted. Returns `None` if there are none yet.
    pub(super) fn read_buffered(&mut self, buf: &mut [u8]) -> io::Result<Option<usize>> {
        if let Some(tls_error) = &self.error {
            return Err(tls_error.clone().into_io());
        }
        match self.tls.reader().read(buf) {
            Ok(len) => {
                self.overhead_bytes = 0;
                Ok(Some(len))
            }
            // Protocol frames are length-prefixed, so an EOF without `close_notify` can't hide a
            // truncation.
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                Ok((self.is_eof && self.unread.is_empty()).then_some(0))
            }
            Err(error) => Err(error),
        }
    }

    /// Decrypts more input, reading from the socket unless bytes remain from the last read.
    pub(super) fn process_input(&mut self, source: &mut impl Read) -> io::Result<()> {
        if self.unread.is_empty() {
            self.fill_read_buf(source)?;
            if self.is_eof {
                return Ok(());
            }
        }
        let consumed = self.tls.read_tls(&mut &self.read_buf[self.unread.clone()]);
        // Reading from a slice can't fail, so any error is about its contents.
        let consumed = consumed.map_err(|error| self.fail(TlsError::Broken(error.to_string())))?;
        self.unread.start += consumed;
        self.overhead_bytes += consumed;
        if self.overhead_bytes > MAX_OVERHEAD_BYTES {
            let text = "the peer sends TLS records without data";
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
        if self.read_buf.len() < READ_BUFFER_BYTES {
            self.read_buf = SPARE_BUFFER.take();
            self.read_buf.resize(READ_BUFFER_BYTES, 0);
        }
        let len = match source.read(&mut self.read_buf) {
            Ok(len) => len,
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
        self.unread = 0..len;
        if len == 0 {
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

    /// Fails the session because the peer closed the connection before sending anything.
    fn fail_on_early_close(&mut self) -> io::Error {
        self.fail(match self.tls {
            Connection::Client(_) => TlsError::NoTls,
            Connection::Server(_) => TlsError::Closed,
        })
    }

    fn fail(&mut self, error: TlsError) -> io::Error {
        self.error.insert(error).clone().into_io()
    }

    /// Records the peer's certificate. A resumed session doesn't verify the certificate again, so
    /// the client checks here whether it has expired. The server reports an expired client
    /// certificate later, in the wire protocol's own handshake.
    fn finish_handshake(&mut self) -> io::Result<()> {
        self.peer = self
            .peer_certificates()
            .and_then(|chain| Certificate::parse(chain, &[], &self.name_rules).ok());
        if let Connection::Client(_) = self.tls
            && let Some(message) =
                self.peer.as_ref().and_then(|peer| peer.expiry_message(SystemTime::now()))
        {
            return Err(self.fail(TlsError::Refused(message)));
        }
        self.is_established = true;
        Ok(())
    }

    /// Encrypts as much of `slices` as fits into the write buffer, and writes as much as `sink`
    /// accepts. Returns the number of bytes consumed, which is 0 while earlier output is pending or
    /// the handshake is incomplete.
    ///
    /// # Errors
    ///
    /// Any error from `sink` other than `WouldBlock`.
    pub fn write(&mut self, sink: &mut impl Write, slices: &[IoSlice<'_>]) -> io::Result<usize> {
        if !self.flush(sink)? || !self.is_established || self.error.is_some() {
            return Ok(0);
        }
        let consumed = self.tls.writer().write_vectored(slices)?;
        self.flush(sink)?;
        Ok(consumed)
    }

    /// Sends `close_notify`, as far as `sink` accepts it.
    ///
    /// Nodes and native clients know where each frame ends, so they don't need it. Other programs
    /// treat an EOF without it as an error.
    ///
    /// # Errors
    ///
    /// Any error from `sink` other than `WouldBlock`.
    pub fn close(&mut self, sink: &mut impl Write) -> io::Result<()> {
        self.tls.send_close_notify();
        self.flush(sink).map(drop)
    }

    /// Writes the pending encrypted bytes. Returns `true` if all were written, and `false` if
    /// `sink` would block.
    ///
    /// # Errors
    ///
    /// Any error from `sink` other than `WouldBlock`.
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

/// A `Read` adapter that decrypts a source with a session. See [`TlsSession::read`].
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
        f.debug_struct("TlsSession")
            .field("is_established", &self.is_established)
            .field("peer", &self.peer)
            .finish_non_exhaustive()
    }
}
