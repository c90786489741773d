//! Serves one connection of an etcd client, with HTTP/1 or HTTP/2: opens the socket, runs hyper on it, and
//! disconnects a client that is too slow.
//!
//! A client must not hold the gate's memory by sending half a request, or by not reading an answer. So
//! such a message has a [`TimeLimit`]. A timer for each would be expensive. Instead, time is cut into
//! *periods* of the gate's `client_timeout`, and messages are counted by the period in which they began. If a
//! message is still unfinished at the end of the following period, the connection is closed.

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
use raft_client::tls::Failure;
use raft_model::IncidentKind;
use tokio::net::TcpStream;
use tokio::sync::Notify;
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

/// The flow-control windows of HTTP/2. Half of the connection's window is also the library's limit for
/// [unread frames](super::body).
const STREAM_WINDOW_BYTES: u32 = 256 << 10;
const CONNECTION_WINDOW_BYTES: u32 = 16 << 20;

/// How much of an answer hyper buffers before the socket takes it. With HTTP/1 this also bounds the
/// headers of a request.
const BUFFER_BYTES: usize = 64 << 10;

/// The client at the other end of a connection, with what all its calls share.
pub(super) struct Peer {
    pub(super) shared: Arc<Shared>,
    /// The user of calls without a token.
    pub(super) user: User,
    pub(super) address: SocketAddr,
    /// The gate's address on this connection.
    pub(super) local: Arc<str>,
    /// Whether the gate had too many connections. Then this one stays only to tell its client so.
    pub(super) is_refused: bool,
    /// The messages with a time limit that the client hasn't fully sent or read.
    unfinished: PendingMessages,
    /// The unread messages of gRPC streams. Their time limit is lenient, because closing the connection
    /// would also end the other calls on it.
    unread: PendingMessages,
    /// The number of the current period. Only `too_slow` advances it.
    period: AtomicUsize,
    must_close: Notify,
}

/// Counts messages by the period in which they began. Only two periods can matter, so there is one counter
/// for the even ones and one for the odd ones. The quotas have no limit, and only count.
struct PendingMessages([Arc<Quota>; 2]);

impl PendingMessages {
    fn new() -> PendingMessages {
        PendingMessages([Quota::unlimited(), Quota::unlimited()])
    }

    fn of(&self, period: usize) -> &Arc<Quota> {
        &self.0[period % 2]
    }
}

/// The time limit of a message. It runs until this value is dropped.
pub(super) struct TimeLimit {
    _counted: Option<Permit>,
}

impl Peer {
    /// The connection is closed unless the result is dropped by the end of the next period.
    pub(super) fn start_time_limit(&self) -> TimeLimit {
        let period = self.period.load(Ordering::Relaxed);
        TimeLimit { _counted: self.unfinished.of(period).take() }
    }

    /// Like [`Peer::start_time_limit`], but it is enforced only while the gate is short of memory.
    pub(super) fn start_lenient_time_limit(&self) -> TimeLimit {
        let period = self.period.load(Ordering::Relaxed);
        TimeLimit { _counted: self.unread.of(period).take() }
    }

    /// Closes the connection with all its calls, because a message that has begun can't be finished.
    pub(super) fn break_off(&self, cause: &io::Error) {
        if self.shared.connection_failed.take_turn() {
            let reason = format!("a node hasn't finished a long range: {cause}");
            warn!(client:% = self.address, reason; "connection_failed");
        }
        self.must_close.notify_one();
    }

    /// Advances the periods, and returns when the client has exceeded a time limit.
    async fn too_slow(&self) {
        for next in 1.. {
            sleep(self.shared.client_timeout).await;
            // Period `next` is about to begin, and reuses the counter of period `next - 2`. A message that
            // is still counted there has had at least a whole period.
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
    // A socket for both IP versions reports an IPv4 address as an IPv6 one. Clients know the former.
    let local = SocketAddr::new(local.ip().to_canonical(), local.port()).to_string().into();
    let open_time = if is_refused { REFUSAL_TIME } else { IDLE_TIME };
    let opened = tokio::select! {
        opened = timeout(open_time, Socket::open(stream, shared.certificate.as_ref())) => opened,
        () = shared.stopping() => return,
    };
    let (socket, user) = match opened {
        Ok(Ok(opened)) => opened,
        Ok(Err(Unopened::Failed(failure))) => {
            return log_failed_handshake(&shared, client, &failure);
        }
        // The client has left, or has sent nothing in time.
        Ok(Err(Unopened::ClientLeft)) | Err(_) => return,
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
        must_close: Notify::new(),
    });
    tokio::select! {
        biased;
        served = serve_requests(&peer, socket) => {
            let Some(reason) = served.err().and_then(|error| reason_to_log(&*error)) else { return };
            if peer.shared.connection_failed.take_turn() {
                warn!(client:%, reason; "connection_failed");
            }
        }
        () = peer.too_slow() => {
            let reason = "it doesn't finish a request, or doesn't read an answer";
            warn!(client:%, reason; "client_expelled");
        }
        () = peer.must_close.notified() => {}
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

/// Runs hyper on the socket until the connection ends. When the gate stops, it shuts down gracefully.
async fn serve_requests(
    peer: &Arc<Peer>,
    socket: Socket,
) -> Result<(), Box<dyn Error + Send + Sync>> {
    let hides_eof = Arc::clone(&socket.hides_eof);
    let service = service_fn(|request: hyper::Request<_>| {
        let is_probe = request.method() != Method::POST && request.version() < Version::HTTP_2;
        let deadline = deadline::of(request.headers());
        let mut answer = routes::answer(peer, request);
        if let Some(deadline) = deadline {
            answer = deadline::enforce(deadline, answer, Arc::clone(&peer.shared.metrics)).boxed();
        }
        // hyper drops a request when the client closes its half of the connection. But a health probe such
        // as `nc` does that, and still waits for its page. So the socket hides that until the page is ready.
        if is_probe {
            hides_eof.store(true, Ordering::Relaxed);
            answer = show_eof_after(answer, Arc::clone(&hides_eof)).boxed();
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

/// Waits for an answer, and then lets the socket report the end of its input again.
async fn show_eof_after<T>(answer: impl Future<Output = T>, hides_eof: Arc<AtomicBool>) -> T {
    let answer = answer.await;
    hides_eof.store(false, Ordering::Relaxed);
    // To hide the end, the socket has returned `Pending` without registering a waker. So this task wakes
    // itself, which makes hyper read again.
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
fn reason_to_log(error: &(dyn Error + 'static)) -> Option<String> {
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
