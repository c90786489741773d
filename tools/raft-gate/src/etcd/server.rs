//! The gate's server for etcd clients: accepts connections, and limits the resources that they use
//! together. A *call* is one RPC, over gRPC or JSON.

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

/// The file descriptors needed for [`MIN_CONNECTIONS`], for rejected connections and for the
/// connections to the nodes.
pub(crate) const REQUIRED_FDS: u64 = 1400;

/// The connection limit lies between these two values, depending on the available file descriptors.
const MIN_CONNECTIONS: u64 = 1000;
const MAX_CONNECTIONS: u64 = 10_000;

/// How many connections beyond the limit are kept open to receive an error.
const MAX_PENDING_REJECTIONS: usize = 32;

/// The memory charged for an open call, in addition to its headers and messages.
const CALL_OVERHEAD_BYTES: usize = 4 << 10;

/// The memory limit for all open calls, excluding their messages.
const CALL_MEMORY_LIMIT: usize = 640 << 20;

/// Small and large messages have separate memory budgets, so that large lists can't crowd out other
/// calls.
const MAX_SMALL_MESSAGE_BYTES: usize = 64 << 10;
const SMALL_MESSAGE_MEMORY_LIMIT: usize = 256 << 20;
const LARGE_MESSAGE_MEMORY_LIMIT: usize = 1 << 30;

/// The maximum size of a `Range` response that the gate buffers completely.
const MAX_BUFFERED_RANGE_BYTES: usize = 256 << 20;

/// The maximum number of ranges that are streamed concurrently. Each holds a connection to a node
/// and a few parts in memory.
const MAX_STREAMED_RANGES: usize = 64;

/// The memory limit for the [read-ahead](body) of all streams.
const READ_AHEAD_MEMORY_LIMIT: usize = 128 << 20;

/// How long a client may take to send a request or read a response. Capped at ten times the gate's
/// timeout.
const CLIENT_TIMEOUT: Duration = Duration::from_secs(30);

/// How long the response head of a JSON watch waits for the cluster. Capped at the gate's timeout.
const WATCH_HEAD_TIMEOUT: Duration = Duration::from_millis(2400);

const ACCEPT_RETRY_DELAY: Duration = Duration::from_secs(1);

const MAX_THREADS: usize = 8;

/// A handle to the running server for etcd clients.
pub(crate) struct EtcdServer {
    shared: Arc<ServerState>,
    /// The task that owns the listener.
    acceptor: JoinHandle<()>,
}

/// The state that all connections share.
struct ServerState {
    /// The certificate presented to clients, if TLS is configured.
    certificate: Option<ServerCertificate>,
    api: Arc<ApiState>,
    metrics: Arc<EtcdMetrics>,
    client_timeout: Duration,
    watch_head_timeout: Duration,
    /// Counts the connections beyond the limit that are being sent an error.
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
    /// Starts accepting connections. The server may use `spare_fds` file descriptors in addition to
    /// [`REQUIRED_FDS`].
    pub(crate) fn start(
        (listener, certificate): (std::net::TcpListener, Option<ServerCertificate>),
        (options, auth): (&Options, &ClientAuth),
        (gate_config, spare_fds): (&config::GateConfig, u64),
        cluster: Arc<ClusterInfo>,
    ) -> Result<EtcdServer, ExitReason> {
        let system_error = |error| ExitReason::System { action: "wait for events", error };
        let runtimes = spawn_runtimes()
            .map_err(|error| ExitReason::System { action: "spawn a thread", error })?;
        // The first thread accepts the connections.
        let _guard = runtimes[0].enter();
        let scheme = if certificate.is_some() { "https" } else { "http" };
        let local_url = format!("{scheme}://{}", listener.local_addr().map_err(system_error)?);
        listener.set_nonblocking(true).map_err(system_error)?;
        let listener = TcpListener::from_std(listener).map_err(system_error)?;
        let api = ApiState::new((options, auth), gate_config, cluster, local_url);
        let max_connections = MIN_CONNECTIONS.saturating_add(spare_fds).min(MAX_CONNECTIONS);
        let shared = Arc::new(ServerState {
            certificate,
            metrics: Arc::new(EtcdMetrics::new(
                Quota::new(max_connections as usize),
                Arc::clone(&api),
            )),
            api,
            client_timeout: CLIENT_TIMEOUT.min(gate_config.timeout * 10),
            watch_head_timeout: WATCH_HEAD_TIMEOUT.min(gate_config.timeout),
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

    /// Stops accepting connections and calls, and ends the open streams.
    pub(crate) fn start_shutdown(&self) {
        self.stop_accepting();
        self.shared.is_stopping.send_replace(true);
    }

    /// Whether all connections have closed, and the calls that were waiting for a lock
    /// (`candidates`) have deleted their keys.
    pub(crate) fn has_stopped(&self) -> bool {
        self.shared.metrics.connections.in_use() == 0 && self.shared.api.candidates.in_use() == 0
    }

    /// The credentials and name of each session that the gate has opened for client writes.
    pub(crate) fn sessions(&self) -> Vec<(ClientAuth, Vec<u8>)> {
        self.shared.api.sessions()
    }
}

/// Spawns one thread per two CPUs, since a node often uses the other half.
///
/// Each thread has its own runtime, which runs tasks in the order in which they were woken. So a
/// connection writes once for all responses that are ready. A shared runtime would run the
/// connection's task after each response.
fn spawn_runtimes() -> io::Result<Vec<Handle>> {
    let spawn_runtime = |_| -> io::Result<Handle> {
        let runtime = Builder::new_current_thread().enable_all().build()?;
        let handle = runtime.handle().clone();
        // The runtime runs the tasks spawned on it until the process exits.
        let run = move || runtime.block_on(std::future::pending::<()>());
        thread::Builder::new().name("etcd".to_owned()).spawn(run)?;
        Ok(handle)
    };
    let cpu_count = thread::available_parallelism().map_or(1, usize::from);
    (0..(cpu_count / 2).clamp(1, MAX_THREADS)).map(spawn_runtime).collect()
}

impl ServerState {
    /// Accepts connections, and distributes them round-robin over the runtimes.
    async fn accept_loop(self: Arc<ServerState>, listener: TcpListener, runtimes: Vec<Handle>) {
        for runtime in runtimes.iter().cycle() {
            let accepted = listener.accept().await;
            match accepted
                .and_then(|(stream, address)| self.admit_connection(stream, address, runtime))
            {
                Ok(()) => {}
                Err(error) if error.kind() == io::ErrorKind::ConnectionAborted => {}
                Err(error) => {
                    gate_event!(AcceptFailed; reason:% = error);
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
        // Move the socket to the chosen runtime, which polls it from now on.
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
        // If too many rejections are pending as well, the connection is simply closed.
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

    /// Resolves when the gate starts to shut down.
    fn shutdown_signal(&self) -> impl Future<Output = ()> + use<> {
        let mut is_stopping = self.is_stopping.subscribe();
        async move { drop(is_stopping.wait_for(|is_stopping| *is_stopping).await) }
    }

    /// Whether messages use so much memory that well-behaved clients may soon be rejected or slowed
    /// down.
    fn is_memory_low(&self) -> bool {
        self.small_message_memory.in_use() > SMALL_MESSAGE_MEMORY_LIMIT / 2
            || self.large_message_memory.in_use() > LARGE_MESSAGE_MEMORY_LIMIT / 2
            || self.api.watches.is_memory_low()
    }

    /// Reserves memory for a message.
    fn reserve_memory(&self, bytes: usize) -> Option<Permit> {
        let quota = if bytes <= MAX_SMALL_MESSAGE_BYTES {
            &self.small_message_memory
        } else {
            &self.large_message_memory
        };
        quota.try_acquire_many(bytes)
    }
}
