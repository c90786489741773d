//! An etcd client's socket, with or without TLS, as hyper reads and writes it.
//!
//! The socket adds behaviour for which hyper has no setting. When reading, it patches malformed
//! headers from old Go clients, yields to other tasks during a flood of frames, and can hide EOF.
//! When writing, it coalesces many small messages into one system call.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, ready};

use raft_client::tls::{FIRST_BYTE, ServerCertificate, TlsError};
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use socket2::{SockRef, TcpKeepalive};
use tokio::io::{AsyncRead, AsyncWrite, BufWriter, ReadBuf};
use tokio::net::TcpStream;
use tokio_rustls::LazyConfigAcceptor;
use tokio_rustls::rustls::server::Acceptor;

use super::authority::FrameScanner;
use crate::etcd::api::UserIdentity;
use crate::keepalive::TCP_KEEPALIVE_TIME;

const WRITE_BUFFER_BYTES: usize = 32 << 10;

/// After this many DATA frames of streaming calls, the connection's task yields, so that
/// [their tasks](super::body) can take the frames.
///
/// Frames that end their call's input, as those of unary calls do, don't count. A yield could let such a
/// call begin before the connection has read that its client has canceled it.
const FRAMES_PER_YIELD: usize = 4096;

trait AsyncStream: AsyncRead + AsyncWrite + Send + Unpin {}

impl<S: AsyncRead + AsyncWrite + Send + Unpin> AsyncStream for S {}

pub(super) struct EtcdSocket {
    stream: BufWriter<Box<dyn AsyncStream>>,
    /// Set by each write, and cleared by the next flush, which is then postponed.
    has_written_since_flush: bool,
    /// Tracks the HTTP/2 frames in the input.
    frame_scanner: FrameScanner,
    /// While this is set, EOF from the client isn't reported. hyper drops a request at EOF, which
    /// is right for API calls, but a probe such as `nc` still waits for its response.
    pub(super) hides_eof: Arc<AtomicBool>,
}

/// Why a client connection couldn't be established.
pub(super) enum AcceptError {
    /// The client closed or reset the connection, as health checks do. This isn't logged.
    Disconnected,
    /// The TLS handshake has failed, or only one side uses TLS.
    Tls(TlsError),
}

impl From<io::Error> for AcceptError {
    fn from(error: io::Error) -> AcceptError {
        // A TLS error arrives wrapped in an `io::Error`.
        let tls_error = error.get_ref().and_then(|inner| inner.downcast_ref());
        tls_error.map(TlsError::from_rustls).map_or(AcceptError::Disconnected, AcceptError::Tls)
    }
}

impl EtcdSocket {
    /// Sets up an inbound connection, with a TLS handshake if a certificate is configured. Also
    /// returns the user for calls without a token: the name in the client's certificate, or else
    /// the gate's own user.
    pub(super) async fn accept(
        stream: TcpStream,
        certificate: Option<&ServerCertificate>,
    ) -> Result<(EtcdSocket, UserIdentity), AcceptError> {
        stream.set_nodelay(true)?;
        SockRef::from(&stream)
            .set_tcp_keepalive(&TcpKeepalive::new().with_time(TCP_KEEPALIVE_TIME))?;
        // The first byte tells whether the client speaks TLS, so that a mismatch gets a clear log line.
        let mut first_byte = [0];
        if stream.peek(&mut first_byte).await? == 0 {
            return Err(AcceptError::Disconnected);
        }
        let mismatch = |reason: &str| Err(AcceptError::Tls(TlsError::Broken(reason.to_owned())));
        let uses_tls = first_byte == [FIRST_BYTE];
        let (stream, user): (Box<dyn AsyncStream>, _) = match (certificate, uses_tls) {
            (None, false) => (Box::new(stream), UserIdentity::Gate),
            (None, true) => return mismatch("a client uses TLS, and the gate has no certificate"),
            (Some(_), false) => return mismatch("a client doesn't use TLS"),
            (Some(certificate), true) => {
                let hello = LazyConfigAcceptor::new(Acceptor::default(), stream).await?;
                // Signing a response for a client that has given up would only delay the others.
                if is_read_closed(&hello.io) {
                    return Err(AcceptError::Disconnected);
                }
                let stream = hello.into_stream(certificate.http_config()).await?;
                let (_, session) = stream.get_ref();
                let user_name = certificate.client_name(session);
                let user_name =
                    user_name.map_err(|reason| AcceptError::Tls(TlsError::Refused(reason)))?;
                let user = match (user_name, certificate.client_certificate_id(session)) {
                    (Some(name), Some(id)) => UserIdentity::Certificate(name.into(), id),
                    (Some(_), None) => return mismatch("a client's certificate can't be parsed"),
                    (None, _) => UserIdentity::Gate,
                };
                (Box::new(stream), user)
            }
        };
        let socket = EtcdSocket {
            stream: BufWriter::with_capacity(WRITE_BUFFER_BYTES, stream),
            has_written_since_flush: false,
            frame_scanner: FrameScanner::default(),
            hides_eof: Arc::default(),
        };
        Ok((socket, user))
    }
}

/// Whether the client has stopped sending. This asks the kernel, because tokio runs dozens of tasks,
/// each perhaps a handshake, before it updates the readiness of its sockets.
fn is_read_closed(stream: &TcpStream) -> bool {
    let mut fds = [PollFd::new(stream, PollFlags::RDHUP)];
    poll(&mut fds, Some(&Timespec::default())).is_ok_and(|ready_count| ready_count > 0)
}

impl AsyncRead for EtcdSocket {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if self.frame_scanner.streamed_data_frames >= FRAMES_PER_YIELD {
            // Yield: this task runs again after all others that are ready.
            self.frame_scanner.streamed_data_frames = 0;
            context.waker().wake_by_ref();
            return Poll::Pending;
        }
        let start = buffer.filled().len();
        let result = ready!(Pin::new(&mut self.stream).poll_read(context, buffer));
        self.frame_scanner.scan_and_patch(&mut buffer.filled_mut()[start..]);
        let is_eof = buffer.filled().len() == start;
        let is_hidden = is_eof && self.hides_eof.load(Ordering::Relaxed);
        if is_hidden { Poll::Pending } else { Poll::Ready(result) }
    }
}

impl AsyncWrite for EtcdSocket {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.has_written_since_flush = true;
        Pin::new(&mut self.stream).poll_write(context, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.has_written_since_flush = true;
        Pin::new(&mut self.stream).poll_write_vectored(context, slices)
    }

    /// Without vectored writes, hyper would copy each response into its own buffer and drop the
    /// original. The gate would then count that memory as free before it is sent.
    fn is_write_vectored(&self) -> bool {
        true
    }

    /// Postpones a flush that follows a write.
    ///
    /// h2 flushes after each message of 256 bytes or more, which would cost a system call each. So such a
    /// flush only reports success and wakes the task. When hyper is polled again, it flushes once more. If it
    /// has written nothing in between, that flush really sends the buffer.
    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        if self.has_written_since_flush {
            self.has_written_since_flush = false;
            context.waker().wake_by_ref();
            return Poll::Ready(Ok(()));
        }
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}
