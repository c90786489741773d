//! The socket of a client, with or without TLS.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, ready};

use raft_node::tls::{FIRST_BYTE, Failure, ServerCertificate};
use socket2::{SockRef, TcpKeepalive};
use tokio::io::{AsyncRead, AsyncWrite, BufWriter, ReadBuf};
use tokio::net::TcpStream;
use tokio_rustls::TlsAcceptor;

use super::authority::Frames;
use crate::etcd::api::User;
use crate::keepalive::KEEPALIVE;

/// How much is gathered for one write.
const WRITE_BYTES: usize = 32 << 10;

/// After so many frames of streams, the connection lets [their tasks](super::body) take them. Other calls
/// don't count: one that its client has canceled mustn't begin before the connection has read that.
const FRAMES_PER_TURN: usize = 4096;

trait Stream: AsyncRead + AsyncWrite + Send + Unpin {}

impl<S: AsyncRead + AsyncWrite + Send + Unpin> Stream for S {}

pub(super) struct Socket {
    stream: BufWriter<Box<dyn Stream>>,
    /// Whether something was written since the last flush.
    is_gathering: bool,
    frames: Frames,
    /// While this is set, the end of the client's input isn't reported. hyper drops a request at that
    /// end, which is right for calls, but a probe such as `nc` still waits for its page.
    pub(super) hides_end: Arc<AtomicBool>,
}

/// Why a connection doesn't begin. A client that has just left, as health checks do, has no reason.
pub(super) struct Unopened(pub(super) Option<Failure>);

impl From<io::Error> for Unopened {
    fn from(error: io::Error) -> Unopened {
        let error = error.get_ref().and_then(|error| error.downcast_ref());
        Unopened(error.map(Failure::from_tls))
    }
}

impl Socket {
    /// Does the TLS handshake if there is a certificate. Also returns the user of calls without a token.
    pub(super) async fn open(
        stream: TcpStream,
        certificate: Option<&ServerCertificate>,
    ) -> Result<(Socket, User), Unopened> {
        stream.set_nodelay(true)?;
        SockRef::from(&stream).set_tcp_keepalive(&TcpKeepalive::new().with_time(KEEPALIVE))?;
        let mut first = [0];
        if stream.peek(&mut first).await? == 0 {
            return Err(Unopened(None));
        }
        let mismatch = |reason: &str| Err(Unopened(Some(Failure::Broken(reason.to_owned()))));
        let uses_tls = first == [FIRST_BYTE];
        let (stream, user): (Box<dyn Stream>, _) = match (certificate, uses_tls) {
            (None, false) => (Box::new(stream), User::Own),
            (None, true) => return mismatch("a client uses TLS, and the gate has no certificate"),
            (Some(_), false) => return mismatch("a client doesn't use TLS"),
            (Some(certificate), true) => {
                let stream = TlsAcceptor::from(certificate.http_config()).accept(stream).await?;
                let (_, session) = stream.get_ref();
                let name = certificate.client_name(session);
                let name = name.map_err(|reason| Unopened(Some(Failure::Refused(reason))))?;
                (Box::new(stream), name.map_or(User::Own, |name| User::Named(name.into())))
            }
        };
        let socket = Socket {
            stream: BufWriter::with_capacity(WRITE_BYTES, stream),
            is_gathering: false,
            frames: Frames::default(),
            hides_end: Arc::default(),
        };
        Ok((socket, user))
    }
}

impl AsyncRead for Socket {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if self.frames.streamed >= FRAMES_PER_TURN {
            // It yields: the task runs again after all others that are ready.
            self.frames.streamed = 0;
            context.waker().wake_by_ref();
            return Poll::Pending;
        }
        let before = buffer.filled().len();
        let read = ready!(Pin::new(&mut self.stream).poll_read(context, buffer));
        self.frames.mend(&mut buffer.filled_mut()[before..]);
        let is_end = buffer.filled().len() == before;
        let is_hidden = is_end && self.hides_end.load(Ordering::Relaxed);
        if is_hidden { Poll::Pending } else { Poll::Ready(read) }
    }
}

impl AsyncWrite for Socket {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.is_gathering = true;
        Pin::new(&mut self.stream).poll_write(context, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        parts: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.is_gathering = true;
        Pin::new(&mut self.stream).poll_write_vectored(context, parts)
    }

    /// Otherwise hyper would copy answers, and their memory would count as free too early.
    fn is_write_vectored(&self) -> bool {
        true
    }

    /// h2 flushes after each message of 256 bytes or more, which would cost a system call each. So only a
    /// flush without a write before it counts. hyper makes that one when it is polled again.
    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        if self.is_gathering {
            self.is_gathering = false;
            context.waker().wake_by_ref();
            return Poll::Ready(Ok(()));
        }
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}
