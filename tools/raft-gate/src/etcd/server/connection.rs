//! Serves one connection of an etcd client, with HTTP/1 or HTTP/2: opens the socket, runs hyper on it, and
//! disconnects a client that is too slow.
//!
//! A client must not be able to hold the gate's memory by sending half a request or by not reading
//! a response. So each such message has a [`TimeLimitGuard`]. A timer per message would be
//! expensive. Instead, time is divided into *periods* of the gate's `client_timeout`, and messages
//! are counted by the period in which they started. If a message is still unfinished at the end of
//! the following period, the connection is closed.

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
use crate::login_policy::is_other_host;

/// How long a connection may be idle before its first request and, with HTTP/1, between requests.
const IDLE_TIMEOUT: Duration = Duration::from_secs(300);

/// How long a connection beyond the limit stays open to receive its error.
const REJECTION_TIMEOUT: Duration = Duration::from_secs(5);

/// The maximum number of concurrent calls per connection. gRPC clients queue further calls.
const MAX_STREAMS: u32 = 16 << 10;

/// The flow-control windows of HTTP/2. Half of the connection's window is also the HTTP/2 library's
/// limit for [unread frames](super::body).
const STREAM_WINDOW_BYTES: u32 = 256 << 10;
const CONNECTION_WINDOW_BYTES: u32 = 16 << 20;

/// How much of a response hyper buffers before the socket accepts it. With HTTP/1 this also limits
/// the size of the request headers.
const BUFFER_BYTES: usize = 64 << 10;

/// The state that all calls on one client connection share.
pub(super) struct ClientConnection {
    pub(super) shared: Arc<ServerState>,
    /// The user of calls without a token.
    pub(super) user: UserIdentity,
    pub(super) client_addr: SocketAddr,
    pub(super) is_other_host: bool,
    /// The gate's address on this connection.
    pub(super) local_addr: Arc<str>,
    /// Whether the connection limit was exceeded. The connection then stays open only to report
    /// that to the client.
    pub(super) is_rejected: bool,
    /// The messages with a time limit that the client hasn't fully sent or read.
    strict_messages: PendingMessages,
    /// The unread messages of gRPC streams. Their time limit is lenient, because closing the connection
    /// would also end the other calls on it.
    lenient_messages: PendingMessages,
    /// The number of the current period. Only `wait_for_exceeded_time_limit` advances it.
    period: AtomicUsize,
    close_signal: Notify,
}

/// Counts messages by the period in which they started. Only two periods matter at a time, so there
/// is one counter for even periods and one for odd periods. The quotas are unlimited and only
/// count.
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
    /// Starts a time limit: the connection is closed unless the guard is dropped by the end of the
    /// next period.
    pub(super) fn start_time_limit(&self) -> TimeLimitGuard {
        let period = self.period.load(Ordering::Relaxed);
        TimeLimitGuard { _permit: self.strict_messages.counter(period).try_acquire() }
    }

    /// Like [`ClientConnection::start_time_limit`], but enforced only while the gate is low on
    /// memory.
    pub(super) fn start_lenient_time_limit(&self) -> TimeLimitGuard {
        let period = self.period.load(Ordering::Relaxed);
        TimeLimitGuard { _permit: self.lenient_messages.counter(period).try_acquire() }
    }

    /// Closes the connection with all its calls, because a partly sent message can't be completed.
    pub(super) fn abort(&self, cause: &io::Error) {
        if self.shared.connection_log_limit.try_acquire() {
            let reason = format!("a node didn't finish a large range response: {cause}");
            gate_event!(ConnectionFailed; client:% = self.client_addr, reason);
        }
        self.close_signal.notify_one();
    }

    /// Advances the periods, and returns when the client has exceeded a time limit.
    async fn wait_for_exceeded_time_limit(&self) {
        for next_period in 1.. {
            sleep(self.shared.client_timeout).await;
            // `next_period` is about to start, and reuses the counter of `next_period - 2`. A
            // message that is still counted there has had at least one full period.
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

/// Serves a connection until it closes, and logs the reason if it is unusual.
pub(super) async fn serve(
    shared: Arc<ServerState>,
    stream: TcpStream,
    client: SocketAddr,
    is_rejected: bool,
) {
    let Ok(local_addr) = stream.local_addr() else { return };
    let is_other_host = is_other_host(client.ip(), Some(local_addr.ip()));
    // A dual-stack socket reports an IPv4 address in its IPv6-mapped form, but clients know the
    // plain form.
    let local_addr =
        SocketAddr::new(local_addr.ip().to_canonical(), local_addr.port()).to_string().into();
    let open_timeout = if is_rejected { REJECTION_TIMEOUT } else { IDLE_TIMEOUT };
    let open_result = tokio::select! {
        open_result = timeout(open_timeout, EtcdSocket::accept(stream, shared.certificate.as_ref())) => open_result,
        () = shared.shutdown_signal() => return,
    };
    let (socket, user) = match open_result {
        Ok(Ok(open_result)) => open_result,
        Ok(Err(AcceptError::Tls(tls_error))) => {
            return log_failed_handshake(&shared, client, &tls_error);
        }
        // The client has disconnected, or has sent nothing in time.
        Ok(Err(AcceptError::Disconnected)) | Err(_) => return,
    };
    let conn = Arc::new(ClientConnection {
        shared,
        user,
        client_addr: client,
        is_other_host,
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
                gate_event!(ConnectionFailed; client:%, reason);
            }
        }
        () = conn.wait_for_exceeded_time_limit() => {
            let reason = "it doesn't finish a request, or doesn't read a response";
            gate_event!(ClientExpelled; client:%, reason);
        }
        () = conn.close_signal.notified() => {}
        () = sleep(REJECTION_TIMEOUT), if is_rejected => {}
    }
}

fn log_failed_handshake(shared: &ServerState, client: SocketAddr, reason: &TlsError) {
    if let TlsError::Refused(reason) = reason {
        // The user name is empty, since the client hasn't authenticated.
        audit::record_denial(AuditKind::Login, "", &client.to_string(), reason);
    }
    if shared.handshake_log_limit.try_acquire() {
        gate_event!(HandshakeFailed; client:%, reason:%);
    }
}

/// Runs hyper on the socket until the connection ends. When the gate stops, it shuts down gracefully.
async fn serve_requests(
    conn: &Arc<ClientConnection>,
    socket: EtcdSocket,
) -> Result<(), Box<dyn Error + Send + Sync>> {
    let hides_eof = Arc::clone(&socket.hides_eof);
    let service = service_fn(|request: hyper::Request<_>| {
        let is_health_probe =
            request.method() != Method::POST && request.version() < Version::HTTP_2;
        let deadline = deadline::from_headers(request.headers());
        let mut response = routes::handle_request(conn, request);
        if let Some(deadline) = deadline {
            response =
                deadline::enforce(deadline, response, Arc::clone(&conn.shared.metrics)).boxed();
        }
        // hyper drops a request when the client half-closes the connection. But a health probe such
        // as `nc` does that and still waits for its response. So the socket hides the EOF until the
        // response is ready.
        if is_health_probe {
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
    // Calls that have already started are still completed.
    connection.await
}

/// Waits for a response, and then lets the socket report EOF again.
async fn reveal_eof_after<T>(response: impl Future<Output = T>, hides_eof: Arc<AtomicBool>) -> T {
    let response = response.await;
    hides_eof.store(false, Ordering::Relaxed);
    // To hide the EOF, the socket returned `Pending` without registering a waker. So this task
    // wakes itself, which makes hyper read again.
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

/// Describes a connection error, unless the client has merely disconnected or was idle.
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
