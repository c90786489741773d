//! A connection's transport: plaintext or TLS.

use std::io::{self, IoSlice, Read, Write};

use raft_net::tls::{Credentials, DecryptingReader, FIRST_BYTE, TlsSession};
use raft_wire::{FillResult, FillStopReason, FrameReader, PolledStream};

/// The most that one write encrypts. A follower syncs what has arrived, so sending a batch over
/// several iterations would cost it several syncs.
const MAX_TLS_WRITE_BYTES: usize = 512 << 10;

/// Whether a connection uses TLS.
#[derive(Debug)]
pub(crate) enum Transport {
    /// Plaintext.
    Plain,
    /// Not known yet: the first byte from the remote side decides.
    Undecided,
    /// Encrypted with TLS.
    Tls(Box<TlsSession>),
}

impl Transport {
    /// Whether a TLS handshake is in progress, or may still start.
    pub(crate) const fn is_handshaking(&self) -> bool {
        match self {
            Transport::Plain => false,
            Transport::Undecided => true,
            Transport::Tls(session) => !session.is_established(),
        }
    }

    /// Whether the remote side has presented a certificate.
    pub(crate) fn has_peer_certificate(&self) -> bool {
        matches!(self, Transport::Tls(session) if session.peer().is_some())
    }

    /// Whether encrypted bytes are waiting to be written to the socket.
    pub(crate) fn wants_write(&self) -> bool {
        matches!(self, Transport::Tls(session) if session.wants_write())
    }

    /// Reads from a non-blocking stream into `reader`; see [`FrameReader::fill`]. `is_read_closed`
    /// indicates that the poller has reported the end of the stream. `credentials` are used to
    /// accept a TLS connection.
    pub(crate) fn fill(
        &mut self,
        stream: &mut impl Read,
        is_read_closed: bool,
        credentials: Option<&Credentials>,
        reader: &mut FrameReader,
        budget: usize,
    ) -> io::Result<FillResult> {
        let mut first_byte = [0];
        let mut prefix = &first_byte[..0];
        if let Transport::Undecided = self {
            let end = match read_byte(stream, &mut first_byte) {
                Ok(0) => FillStopReason::Closed,
                Ok(_) => FillStopReason::Budget,
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => FillStopReason::Blocked,
                Err(error) => return Err(error),
            };
            // `Budget` means that the byte was read.
            if end != FillStopReason::Budget {
                return Ok(FillResult { bytes: 0, end });
            }
            // The byte reveals whether this is a TLS handshake. It has been consumed from the
            // stream, so it is prepended again below.
            prefix = &first_byte;
            *self = match credentials.filter(|_| first_byte[0] == FIRST_BYTE) {
                Some(credentials) => Transport::Tls(Box::new(credentials.accept())),
                None => Transport::Plain,
            };
        }
        let mut source = prefix.chain(PolledStream::new(stream, is_read_closed));
        match self {
            Transport::Tls(session) if is_read_closed && session.awaits_client_hello() => {
                Err(io::Error::other("the other side left before the TLS handshake"))
            }
            Transport::Tls(session) => {
                reader.fill(&mut DecryptingReader { session, source }, budget)
            }
            _ => reader.fill(&mut source, budget),
        }
    }

    /// Writes as much of `slices` as the stream accepts. Returns the number of bytes, and whether the
    /// stream may accept more.
    pub(crate) fn write(
        &mut self,
        stream: &mut impl Write,
        mut slices: &mut [IoSlice<'_>],
    ) -> io::Result<(usize, bool)> {
        let mut stream = SocketWriter(stream);
        let Transport::Tls(session) = self else {
            let bytes = stream.write_vectored(slices)?;
            return Ok((bytes, bytes == slices.iter().map(|slice| slice.len()).sum::<usize>()));
        };
        let mut total = 0;
        loop {
            let bytes = session.write(&mut stream, slices)?;
            total += bytes;
            IoSlice::advance_slices(&mut slices, bytes);
            if bytes == 0
                || slices.is_empty()
                || session.wants_write()
                || total >= MAX_TLS_WRITE_BYTES
            {
                return Ok((total, !session.wants_write()));
            }
        }
    }
}

/// Writes a single slice with `send`, which is cheaper than `writev` because it bypasses the
/// kernel's file layer.
struct SocketWriter<S>(S);

impl<S: Write> Write for SocketWriter<S> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.write(bytes)
    }

    fn write_vectored(&mut self, slices: &[IoSlice<'_>]) -> io::Result<usize> {
        if let [only] = slices { self.0.write(only) } else { self.0.write_vectored(slices) }
    }

    fn flush(&mut self) -> io::Result<()> {
        self.0.flush()
    }
}

fn read_byte(stream: &mut impl Read, buf: &mut [u8; 1]) -> io::Result<usize> {
    loop {
        match stream.read(buf) {
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            result => return result,
        }
    }
}
