//! A connection of a client, with HTTP/1 or HTTP/2.

use std::convert::Infallible;
use std::error::Error;
use std::io;
use std::net::SocketAddr;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::task::Poll;
use std::time::Duration;

use futures_util::FutureExt;
use hyper::service::service_fn;
use hyper::{Method, Version};
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use hyper_util::server::conn::auto::Builder;
use log::warn;
use raft_node::model::IncidentKind;
use raft_node::tls::Failure;
use tokio::net::TcpStream;
use tokio::time::{sleep, timeout};

use super::socket::{Socket, Unopened};
use super::{Shared, deadline, routes};
use crate::audit;
use crate::etcd::api::User;
use crate::etcd::quota::{Permit, Quota};

/// How long a connection may be idle before its first request, and with HTTP/1 between two.
const IDLE_TIME: Duration = Duration::from_secs(300);

/// How long a connection beyond the limit stays open for its refusal.
const REFUSAL_TIME: Duration = Duration::from_secs(5);

/// The most calls at a time on one connection. gRPC clients hold further ones back.
const MAX_STREAMS: u32 = 16 << 10;

/// How much a client may send ahead. Half of the connection's window is also the library's limit for
/// [unread frames](super::body).
const STREAM_WINDOW_BYTES: u32 = 256 << 10;
const CONNECTION_WINDOW_BYTES: u32 = 16 << 20;

/// How much of an answer is taken ahead of the socket. With HTTP/1 it also bounds the head of a request.
const BUFFER_BYTES: usize = 64 << 10;

/// What the calls of a connection share.
pub(super) struct Peer {
    pub(super) shared: Arc<Shared>,
    /// The user of calls without a token.
    pub(super) user: User,
    pub(super) address: SocketAddr,
    /// The gate's address on this connection.
    pub(super) local: Arc<str>,
    /// Whether the connection is beyond the limit.
    pub(super) is_refused: bool,
    /// The messages that the client hasn't fully sent or read.
    unfinished: PendingMessages,
    /// The same for the unread messages of gRPC streams, which share the connection with other calls.
    unread: PendingMessages,
    /// Time is cut into periods of the gate's patience. This is the number of the current one.
    period: AtomicUsize,
}

/// Counts messages by the period in which they began: even or odd. This saves a timer for each message.
struct PendingMessages([Arc<Quota>; 2]);

impl PendingMessages {
    fn new() -> PendingMessages {
        PendingMessages([Quota::unlimited(), Quota::unlimited()])
    }

    fn of(&self, period: usize) -> &Arc<Quota> {
        &self.0[period % 2]
    }
}

impl Peer {
    /// The connection ends unless the result is dropped by the end of the next period.
    pub(super) fn deadline(&self) -> Option<Permit> {
        self.unfinished.of(self.period.load(Ordering::Relaxed)).take()
    }

    /// The same, but only if the gate is short of memory.
    pub(super) fn lenient_deadline(&self) -> Option<Permit> {
        self.unread.of(self.period.load(Ordering::Relaxed)).take()
    }

    /// Ends when the client has missed a deadline.
    async fn too_slow(&self) {
        for next in 1.. {
            sleep(self.shared.patience).await;
            // The next period shares its counter with the one before the last. Whatever is left there
            // has had at least a whole period.
            let has_late = |messages: &PendingMessages| messages.of(next).taken() > 0;
            let hoards_memory = has_late(&self.unread) && self.shared.is_short_of_memory();
            if has_late(&self.unfinished) || hoards_memory {
                return;
            }
            self.period.store(next, Ordering::Relaxed);
        }
    }
}

/// Serves a connection until it ends, and logs why if that is unusual.
pub(super) async fn serve(
    shared: Arc<Shared>,
    stream: TcpStream,
    client: SocketAddr,
    is_refused: bool,
) {
    let Ok(local) = stream.local_addr() else { return };
    let local = SocketAddr::new(local.ip().to_canonical(), local.port()).to_string().into();
    let time = if is_refused { REFUSAL_TIME } else { IDLE_TIME };
    let opened = tokio::select! {
        opened = timeout(time, Socket::open(stream, shared.certificate.as_ref())) => opened,
        () = shared.stopping() => return,
    };
    let (socket, user) = match opened {
        Ok(Ok(opened)) => opened,
        Ok(Err(Unopened(Some(failure)))) => return log_failed_handshake(&shared, client, &failure),
        // The client has left, or has sent nothing in time.
        Ok(Err(Unopened(None))) | Err(_) => return,
    };
    let peer = Arc::new(Peer {
        shared,
        user,
        address: client,
        local,
        is_refused,
        unfinished: PendingMessages::new(),
        unread: PendingMessages::new(),
        period: AtomicUsize::new(0),
    });
    tokio::select! {
        biased;
        served = serve_requests(&peer, socket) => {
            let Some(reason) = served.err().and_then(|error| unusual(&*error)) else { return };
            if peer.shared.connection_failed.take_turn() {
                warn!(client:%, reason; "connection_failed");
            }
        }
        () = peer.too_slow() => {
            let reason = "it doesn't finish a request, or doesn't read an answer";
            warn!(client:%, reason; "client_expelled");
        }
        () = sleep(REFUSAL_TIME), if is_refused => {}
    }
}

fn log_failed_handshake(shared: &Shared, client: SocketAddr, reason: &Failure) {
    if let Failure::Refused(reason) = reason {
        audit::refused(IncidentKind::Login, "", &client.to_string(), reason);
    }
    if shared.handshake_failed.take_turn() {
        warn!(client:%, reason:%; "handshake_failed");
    }
}

async fn serve_requests(
    peer: &Arc<Peer>,
    socket: Socket,
) -> Result<(), Box<dyn Error + Send + Sync>> {
    let hides_end = Arc::clone(&socket.hides_end);
    let service = service_fn(|request: hyper::Request<_>| {
        let is_probe = request.method() != Method::POST && request.version() < Version::HTTP_2;
        let deadline = deadline::of(request.headers());
        let mut answer = routes::answer(peer, request);
        if let Some(deadline) = deadline {
            answer = deadline::enforce(deadline, answer, Arc::clone(&peer.shared.metrics)).boxed();
        }
        // A probe may close its half of the connection, and still waits for its page.
        if is_probe {
            hides_end.store(true, Ordering::Relaxed);
            answer = show_end_after(answer, Arc::clone(&hides_end)).boxed();
        }
        answer.map(Ok::<_, Infallible>)
    });
    let builder = builder(peer.is_refused);
    let mut connection = pin!(builder.serve_connection(TokioIo::new(socket), service));
    tokio::select! {
        biased;
        served = &mut connection => return served,
        () = peer.shared.stopping() => connection.as_mut().graceful_shutdown(),
    }
    // The calls that have begun are still answered.
    connection.await
}

/// Waits for an answer, and then has the connection read again.
async fn show_end_after<T>(answer: impl Future<Output = T>, hides_end: Arc<AtomicBool>) -> T {
    let answer = answer.await;
    hides_end.store(false, Ordering::Relaxed);
    // The socket has said "pending" without a reason to wake this task later.
    let waker = std::future::poll_fn(|context| Poll::Ready(context.waker().clone())).await;
    waker.wake();
    answer
}

fn builder(is_refused: bool) -> Builder<TokioExecutor> {
    let mut builder = Builder::new(TokioExecutor::new());
    builder
        .http1()
        .timer(TokioTimer::new())
        .header_read_timeout(IDLE_TIME)
        .max_buf_size(BUFFER_BYTES)
        .keep_alive(!is_refused)
        .title_case_headers(true)
        .auto_date_header(false);
    builder
        .http2()
        .max_concurrent_streams(MAX_STREAMS)
        // A client may cancel all its calls at once.
        .max_pending_accept_reset_streams(MAX_STREAMS as usize)
        .max_send_buf_size(BUFFER_BYTES)
        .initial_stream_window_size(STREAM_WINDOW_BYTES)
        .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
        .auto_date_header(false);
    builder
}

/// The reason of a failure, unless the client has just left or was idle.
fn unusual(error: &(dyn Error + 'static)) -> Option<String> {
    let error = error.downcast_ref::<hyper::Error>()?;
    if error.is_incomplete_message() || error.is_timeout() {
        return None;
    }
    match error.source() {
        Some(cause) if cause.is::<io::Error>() => None,
        Some(cause) => Some(format!("{error}: {cause}")),
        None => Some(error.to_string()),
    }
}
