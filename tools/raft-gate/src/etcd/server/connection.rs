//! Serves one connection of an etcd client, with HTTP/1 or HTTP/2: opens the socket, runs hyper on it, and
//! disconnects a client that is too slow.
//!
//! A client must not hold the gate's memory by sending half a request, or by not reading an answer. So
//! such a message has a [`TimeLimitGuard`]. A timer for each would be expensive. Instead, time is cut into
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
use raft_client::tls::TlsError;
use raft_model::AuditKind;
use tokio::net::TcpStream;
use tokio::sync::Notify;
use tokio::time::{sleep, timeout};

use super::socket::{AcceptError, EtcdSocket};
use super::{ServerState, deadline, routes};
use crate::audit;
use crate::etcd::api::UserIdentity;
use crate::etcd::quota::{Permit, Quota};

/// How long a connection may be idle before its first request, and with HTTP/1 between two.
const IDLE_TIMEOUT: Duration = Duration::from_secs(300);

/// How long a connection beyond the limit stays open for its refusal.
const REJECTION_TIMEOUT: Duration = Duration::from_secs(5);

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
pub(super) struct ClientConnection {
    pub(super) shared: Arc<ServerState>,
    /// The user of calls without a token.
    pub(super) user: UserIdentity,
    pub(super) client_addr: SocketAddr,
    /// The gate's address on this connection.
    pub(super) local_addr: Arc<str>,
    /// Whether the gate had too many connections. Then this one stays only to tell its client so.
    pub(super) is_rejected: bool,
    /// The messages with a time limit that the client hasn't fully sent or read.
    strict_messages: PendingMessages,
    /// The unread messages of gRPC streams. Their time limit is lenient, because closing the connection
    /// would also end the other calls on it.
    lenient_messages: PendingMessages,
    /// The number of the current period. Only `too_slow` advances it.
    period: AtomicUsize,
    close_signal: Notify,
}

/// Counts messages by the period in which they began. Only two periods can matter, so there is one counter
/// for the even ones and one for the odd ones. The quotas have no limit, and only count.
struct PendingMessages([Arc<Quota>; 2]);

impl PendingMessages {
    fn new() -> PendingMessages {
        PendingMessages([Quota::unlimited(), Quota::unlimited()])
    }

    fn counter(&self, period: usize) -> &Arc<Quota> {
        &self.0[period % 2]
    }
}

/// The time limit of a message. It runs until this value is dropped.
pub(super) struct TimeLimitGuard {
    _permit: Option<Permit>,
}

impl ClientConnection {
    /// The connection is closed unless the result is dropped by the end of the next period.
    pub(super) fn start_time_limit(&self) -> TimeLimitGuard {
        let period = self.period.load(Ordering::Relaxed);
        TimeLimitGuard { _permit: self.strict_messages.counter(period).try_acquire() }
    }

    /// Like [`ClientConnection::start_time_limit`], but it is enforced only while the gate is short of memory.
    pub(super) fn start_lenient_time_limit(&self) -> TimeLimitGuard {
        let period = self.period.load(Ordering::Relaxed);
        TimeLimitGuard { _permit: self.lenient_messages.counter(period).try_acquire() }
    }

    /// Closes the connection with all its calls, because a message that has begun can't be finished.
    pub(super) fn abort(&self, cause: &io::Error) {
        if self.shared.connection_log_limit.try_acquire() {
            let reason = format!("a node hasn't finished a long range: {cause}");
            warn!(client:% = self.client_addr, reason; "connection_failed");
        }
        self.close_signal.notify_one();
    }

    /// Advances the periods, and returns when the client has exceeded a time limit.
    async fn time_limit_exceeded(&self) {
        for next_period in 1.. {
            sleep(self.shared.client_timeout).await;
            // Period `next_period` is about to begin, and reuses the counter of period `next_period - 2`. A message that
            // is still counted there has had at least a whole period.
            let has_overdue =
                |messages: &PendingMessages| messages.counter(next_period).in_use() > 0;
            let hoards_memory = has_overdue(&self.lenient_messages) && self.shared.is_memory_low();
            if has_overdue(&self.strict_messages) || hoards_memory {
                return;
            }
            self.period.store(next_period, Ordering::Relaxed);
        }
    }
}

/// Serves a connection until it ends, and logs why if that is unusual.
pub(super) async fn serve(
    shared: Arc<ServerState>,
    stream: TcpStream,
    client: SocketAddr,
    is_rejected: bool,
) {
    let Ok(local_addr) = stream.local_addr() else { return };
    // A socket for both IP versions reports an IPv4 address as an IPv6 one. Clients know the former.
    let local_addr =
        SocketAddr::new(local_addr.ip().to_canonical(), local_addr.port()).to_string().into();
    let open_timeout = if is_rejected { REJECTION_TIMEOUT } else { IDLE_TIMEOUT };
    let open_result = tokio::select! {
        open_result = timeout(open_timeout, EtcdSocket::open(stream, shared.certificate.as_ref())) => open_result,
        () = shared.shutdown_signal() => return,
    };
    let (socket, user) = match open_result {
        Ok(Ok(open_result)) => open_result,
        Ok(Err(AcceptError::Tls(tls_error))) => {
            return log_failed_handshake(&shared, client, &tls_error);
        }
        // The client has left, or has sent nothing in time.
        Ok(Err(AcceptError::Disconnected)) | Err(_) => return,
    };
    let conn = Arc::new(ClientConnection {
        shared,
        user,
        client_addr: client,
        local_addr,
        is_rejected,
        strict_messages: PendingMessages::new(),
        lenient_messages: PendingMessages::new(),
        period: AtomicUsize::new(0),
        close_signal: Notify::new(),
    });
    tokio::select! {
        biased;
        result = serve_requests(&conn, socket) => {
            let Some(reason) = result.err().and_then(|error| reason_to_log(&*error)) else { return };
            if conn.shared.connection_log_limit.try_acquire() {
                warn!(client:%, reason; "connection_failed");
            }
        }
        () = conn.time_limit_exceeded() => {
            let reason = "it doesn't finish a request, or doesn't read an answer";
            warn!(client:%, reason; "client_expelled");
        }
        () = conn.close_signal.notified() => {}
        () = sleep(REJECTION_TIMEOUT), if is_rejected => {}
    }
}

fn log_failed_handshake(shared: &ServerState, client: SocketAddr, reason: &TlsError) {
    if let TlsError::Refused(reason) = reason {
        audit::record_denial(AuditKind::Login, "", &client.to_string(), reason);
    }
    if shared.handshake_log_limit.try_acquire() {
        warn!(client:%, reason:%; "handshake_failed");
    }
}

/// Runs hyper on the socket until the connection ends. When the gate stops, it shuts down gracefully.
async fn serve_requests(
    conn: &Arc<ClientConnection>,
    socket: EtcdSocket,
) -> Result<(), Box<dyn Error + Send + Sync>> {
    let hides_eof = Arc::clone(&socket.hides_eof);
    let service = service_fn(|request: hyper::Request<_>| {
        let is_probe = request.method() != Method::POST && request.version() < Version::HTTP_2;
        let deadline = deadline::from_headers(request.headers());
        let mut response = routes::handle_request(conn, request);
        if let Some(deadline) = deadline {
            response =
                deadline::enforce(deadline, response, Arc::clone(&conn.shared.metrics)).boxed();
        }
        // hyper drops a request when the client closes its half of the connection. But a health probe such
        // as `nc` does that, and still waits for its page. So the socket hides that until the page is ready.
        if is_probe {
            hides_eof.store(true, Ordering::Relaxed);
            response = reveal_eof_after(response, Arc::clone(&hides_eof)).boxed();
        }
        response.map(Ok::<_, Infallible>)
    });
    let builder = connection_builder(conn.is_rejected);
    let mut connection = pin!(builder.serve_connection(TokioIo::new(socket), service));
    tokio::select! {
        biased;
        result = &mut connection => return result,
        () = conn.shared.shutdown_signal() => connection.as_mut().graceful_shutdown(),
    }
    // The calls that have begun are still answered.
    connection.await
}

/// Waits for an answer, and then lets the socket report the end of its input again.
async fn reveal_eof_after<T>(response: impl Future<Output = T>, hides_eof: Arc<AtomicBool>) -> T {
    let response = response.await;
    hides_eof.store(false, Ordering::Relaxed);
    // To hide the end, the socket has returned `Pending` without registering a waker. So this task wakes
    // itself, which makes hyper read again.
    let waker = std::future::poll_fn(|context| Poll::Ready(context.waker().clone())).await;
    waker.wake();
    response
}

fn connection_builder(is_rejected: bool) -> Builder<TokioExecutor> {
    let mut builder = Builder::new(TokioExecutor::new());
    builder
        .http1()
        .timer(TokioTimer::new())
        .header_read_timeout(IDLE_TIMEOUT)
        .max_buf_size(BUFFER_BYTES)
        .keep_alive(!is_rejected)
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
