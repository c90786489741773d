//! Accepts connections, and bounds what they take together.

mod authority;
mod body;
mod connection;
mod deadline;
pub(crate) mod fuzzing;
mod grpc;
mod json;
mod request_reader;
mod responder;
mod routes;
mod socket;
#[cfg(test)]
mod tests;

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::thread;
use std::time::Duration;

use log::warn;
use raft_client::tls::ServerCertificate;
use raft_client::{ClientAuth, Options};
use raft_ops::config;
use tokio::net::{TcpListener, TcpStream};
use tokio::runtime::{Builder, Handle};
use tokio::sync::watch;
use tokio::task::JoinHandle;

use super::api::{ApiState, Protocol};
use super::log_rate_limit::LogRateLimit;
use super::metrics::EtcdMetrics;
use super::quota::{Permit, Quota};
use crate::cluster::ClusterInfo;
use crate::exit::ExitReason;

/// The file descriptors for [`MIN_CONNECTIONS`], for refusals and for the connections to the nodes.
pub(crate) const REQUIRED_FDS: u64 = 1400;

/// The limit of connections is between these two, as far as there are descriptors.
const MIN_CONNECTIONS: u64 = 1000;
const MAX_CONNECTIONS: u64 = 10_000;

/// How many more connections are told that there are too many.
const MAX_PENDING_REJECTIONS: usize = 32;

/// The memory that an open call counts as, beside its headers and messages.
const CALL_OVERHEAD_BYTES: usize = 4 << 10;

/// The memory of all open calls, without their messages.
const CALL_MEMORY_LIMIT: usize = 640 << 20;

/// Short and long messages have separate memory, so that large lists can't displace other calls.
const MAX_SMALL_MESSAGE_BYTES: usize = 64 << 10;
const SMALL_MESSAGE_MEMORY_LIMIT: usize = 256 << 20;
const LARGE_MESSAGE_MEMORY_LIMIT: usize = 1 << 30;

/// The longest range that the gate holds whole.
const MAX_BUFFERED_RANGE_BYTES: usize = 256 << 20;

/// The most ranges that are passed on in parts at a time. Each takes a connection to a node, and a few parts.
const MAX_STREAMED_RANGES: usize = 64;

/// The requests of all streams that were [read ahead](body).
const READ_AHEAD_MEMORY_LIMIT: usize = 128 << 20;

/// The time for a client to send a request or to read an answer, unless ten timeouts are shorter.
const CLIENT_TIMEOUT: Duration = Duration::from_secs(30);

/// How long the head of a watch in JSON waits for the cluster, unless the timeout is shorter.
const WATCH_HEAD_TIMEOUT: Duration = Duration::from_millis(2400);

/// The pause after a failure to accept a connection.
const ACCEPT_RETRY_DELAY: Duration = Duration::from_secs(1);

const MAX_THREADS: usize = 8;

/// The server for clients of etcd.
pub(crate) struct EtcdServer {
    shared: Arc<ServerState>,
    /// The task that owns the listener.
    acceptor: JoinHandle<()>,
}

/// What all connections share.
struct ServerState {
    /// What clients are shown if they must use TLS.
    certificate: Option<ServerCertificate>,
    api: Arc<ApiState>,
    metrics: Arc<EtcdMetrics>,
    client_timeout: Duration,
    watch_head_timeout: Duration,
    /// The connections beyond the limit that are being told so.
    pending_rejections: Arc<Quota>,
    call_memory: Arc<Quota>,
    small_message_memory: Arc<Quota>,
    large_message_memory: Arc<Quota>,
    streamed_ranges: Arc<Quota>,
    read_ahead_memory: Arc<Quota>,
    is_stopping: watch::Sender<bool>,
    handshake_log_limit: LogRateLimit,
    connection_log_limit: LogRateLimit,
}

impl EtcdServer {
    /// Starts to accept connections. It may take `spare_fds` beyond [`REQUIRED_FDS`].
    pub(crate) fn start(
        (listener, certificate): (std::net::TcpListener, Option<ServerCertificate>),
        (options, auth): (&Options, &ClientAuth),
        (settings, spare_fds): (&config::GateConfig, u64),
        cluster: Arc<ClusterInfo>,
    ) -> Result<EtcdServer, ExitReason> {
        let system_error = |error| ExitReason::System { action: "to wait for events", error };
        let runtimes =
            spawn_runtimes().map_err(|error| ExitReason::System { action: "a thread", error })?;
        // The first thread accepts the connections.
        let _guard = runtimes[0].enter();
        let scheme = if certificate.is_some() { "https" } else { "http" };
        let local_url = format!("{scheme}://{}", listener.local_addr().map_err(system_error)?);
        listener.set_nonblocking(true).map_err(system_error)?;
        let listener = TcpListener::from_std(listener).map_err(system_error)?;
        let api = ApiState::new((options, auth), settings, cluster, local_url);
        let max_connections = MIN_CONNECTIONS.saturating_add(spare_fds).min(MAX_CONNECTIONS);
        let shared = Arc::new(ServerState {
            certificate,
            metrics: Arc::new(EtcdMetrics::new(
                Quota::new(max_connections as usize),
                Arc::clone(&api),
            )),
            api,
            client_timeout: CLIENT_TIMEOUT.min(settings.timeout * 10),
            watch_head_timeout: WATCH_HEAD_TIMEOUT.min(settings.timeout),
            pending_rejections: Quota::new(MAX_PENDING_REJECTIONS),
            call_memory: Quota::new(CALL_MEMORY_LIMIT),
            small_message_memory: Quota::new(SMALL_MESSAGE_MEMORY_LIMIT),
            large_message_memory: Quota::new(LARGE_MESSAGE_MEMORY_LIMIT),
            streamed_ranges: Quota::new(MAX_STREAMED_RANGES),
            read_ahead_memory: Quota::new(READ_AHEAD_MEMORY_LIMIT),
            is_stopping: watch::Sender::new(false),
            handshake_log_limit: LogRateLimit::new(),
            connection_log_limit: LogRateLimit::new(),
        });
        let acceptor = tokio::spawn(Arc::clone(&shared).accept_loop(listener, runtimes.clone()));
        Ok(EtcdServer { shared, acceptor })
    }

    pub(crate) fn metrics(&self) -> Arc<EtcdMetrics> {
        Arc::clone(&self.shared.metrics)
    }

    pub(crate) fn stop_accepting(&self) {
        self.acceptor.abort();
    }

    /// Accepts no more connections and calls, and ends the streams.
    pub(crate) fn start_shutdown(&self) {
        self.stop_accepting();
        self.shared.is_stopping.send_replace(true);
    }

    /// Whether every call is answered, and those that waited for a lock have given up their keys.
    pub(crate) fn has_stopped(&self) -> bool {
        self.shared.metrics.connections.in_use() == 0 && self.shared.api.candidates.in_use() == 0
    }

    /// The sessions that the gate has opened for the changes of clients.
    pub(crate) fn sessions(&self) -> Vec<(ClientAuth, Vec<u8>)> {
        self.shared.api.sessions()
    }
}

/// Starts a thread for every second processor, since a node often has the others.
///
/// Each has a runtime of its own, which runs tasks in the order in which they were woken. So a connection
/// writes once for all answers that are ready. A shared runtime would run it after each of them.
fn spawn_runtimes() -> io::Result<Vec<Handle>> {
    let start = |_| -> io::Result<Handle> {
        let runtime = Builder::new_current_thread().enable_all().build()?;
        let handle = runtime.handle().clone();
        // It runs the tasks that are spawned on it, until the process ends.
        let run = move || runtime.block_on(std::future::pending::<()>());
        thread::Builder::new().name("etcd".to_owned()).spawn(run)?;
        Ok(handle)
    };
    let cpus = thread::available_parallelism().map_or(1, usize::from);
    (0..(cpus / 2).clamp(1, MAX_THREADS)).map(start).collect()
}

impl ServerState {
    /// Gives the connections to the threads in turn.
    async fn accept_loop(self: Arc<ServerState>, listener: TcpListener, runtimes: Vec<Handle>) {
        for runtime in runtimes.iter().cycle() {
            let accepted = listener.accept().await;
            match accepted
                .and_then(|(stream, address)| self.admit_connection(stream, address, runtime))
            {
                Ok(()) => {}
                Err(error) if error.kind() == io::ErrorKind::ConnectionAborted => {}
                Err(error) => {
                    warn!(reason:% = error; "accept_failed");
                    tokio::time::sleep(ACCEPT_RETRY_DELAY).await;
                }
            }
        }
    }

    fn admit_connection(
        self: &Arc<ServerState>,
        stream: TcpStream,
        address: SocketAddr,
        runtime: &Handle,
    ) -> io::Result<()> {
        // The runtime of that thread polls the socket from now on.
        let _guard = runtime.enter();
        let stream = TcpStream::from_std(stream.into_std()?)?;
        let permit = self.metrics.connections.try_acquire();
        let is_rejected = permit.is_none();
        let counter = if is_rejected {
            &self.metrics.rejected_connections
        } else {
            &self.metrics.accepted_connections
        };
        counter.fetch_add(1, Ordering::Relaxed);
        // If there are too many even for a refusal, the connection just ends.
        let Some(permit) = permit.or_else(|| self.pending_rejections.try_acquire()) else {
            return Ok(());
        };
        let shared = Arc::clone(self);
        tokio::spawn(async move {
            connection::serve(shared, stream, address, is_rejected).await;
            drop(permit);
        });
        Ok(())
    }

    /// Ends when the gate begins to stop.
    fn shutdown_signal(&self) -> impl Future<Output = ()> + use<> {
        let mut is_stopping = self.is_stopping.subscribe();
        async move { drop(is_stopping.wait_for(|is_stopping| *is_stopping).await) }
    }

    /// Whether messages take so much memory that clients which read may soon be refused or slowed down.
    fn is_memory_low(&self) -> bool {
        self.small_message_memory.in_use() > SMALL_MESSAGE_MEMORY_LIMIT / 2
            || self.large_message_memory.in_use() > LARGE_MESSAGE_MEMORY_LIMIT / 2
            || self.api.watches.is_memory_low()
    }

    /// Reserves the memory of a message.
    fn reserve_memory(&self, bytes: usize) -> Option<Permit> {
        let quota = if bytes <= MAX_SMALL_MESSAGE_BYTES {
            &self.small_message_memory
        } else {
            &self.large_message_memory
        };
        quota.try_acquire_many(bytes)
    }
}
