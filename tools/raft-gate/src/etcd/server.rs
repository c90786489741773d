//! Accepts connections, and bounds what they take together.

mod answers;
mod authority;
mod body;
mod connection;
mod deadline;
pub(crate) mod fuzzing;
mod grpc;
mod json;
mod requests;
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
use raft_client::{Access, Options};
use raft_ops::config;
use tokio::net::{TcpListener, TcpStream};
use tokio::runtime::{Builder, Handle};
use tokio::sync::watch;
use tokio::task::JoinHandle;

use super::api::{Api, Protocol};
use super::log_rate_limit::LogRateLimit;
use super::metrics::Metrics;
use super::quota::{Permit, Quota};
use crate::cluster::Cluster;
use crate::exit::Exit;

/// The file descriptors for [`MIN_CONNECTIONS`], for refusals and for the connections to the nodes.
pub(crate) const DESCRIPTORS: u64 = 1400;

/// The limit of connections is between these two, as far as there are descriptors.
const MIN_CONNECTIONS: u64 = 1000;
const MAX_CONNECTIONS: u64 = 10_000;

/// How many more connections are told that there are too many.
const MAX_REFUSED: usize = 32;

/// The memory that an open call counts as, beside its headers and messages.
const CALL_BYTES: usize = 4 << 10;

/// The memory of all open calls, without their messages.
const MAX_CALL_BYTES: usize = 640 << 20;

/// Short and long messages have separate memory, so that large lists can't displace other calls.
const SHORT_MESSAGE_BYTES: usize = 64 << 10;
const MAX_SHORT_BYTES: usize = 256 << 20;
const MAX_LONG_BYTES: usize = 1 << 30;

/// The longest range that the gate holds whole.
const MAX_WHOLE_RANGE_BYTES: usize = 256 << 20;

/// The most ranges that are passed on in parts at a time. Each takes a connection to a node, and a few parts.
const MAX_RANGES_IN_PARTS: usize = 64;

/// The requests of all streams that were [read ahead](body).
const MAX_READ_AHEAD_BYTES: usize = 128 << 20;

/// The time for a client to send a request or to read an answer, unless ten timeouts are shorter.
const CLIENT_TIMEOUT: Duration = Duration::from_secs(30);

/// How long the head of a watch in JSON waits for the cluster, unless the timeout is shorter.
const HEAD_TIME: Duration = Duration::from_millis(2400);

/// The pause after a failure to accept a connection.
const ACCEPT_PAUSE: Duration = Duration::from_secs(1);

const MAX_THREADS: usize = 8;

/// The server for clients of etcd.
pub(crate) struct Etcd {
    shared: Arc<Shared>,
    /// The task that owns the listener.
    acceptor: JoinHandle<()>,
}

/// What all connections share.
struct Shared {
    /// What clients are shown if they must use TLS.
    certificate: Option<ServerCertificate>,
    api: Arc<Api>,
    metrics: Arc<Metrics>,
    client_timeout: Duration,
    head_time: Duration,
    /// The connections beyond the limit that are being told so.
    refusals: Arc<Quota>,
    call_bytes: Arc<Quota>,
    short_bytes: Arc<Quota>,
    long_bytes: Arc<Quota>,
    ranges_in_parts: Arc<Quota>,
    read_ahead_bytes: Arc<Quota>,
    is_stopping: watch::Sender<bool>,
    handshake_failed: LogRateLimit,
    connection_failed: LogRateLimit,
}

impl Etcd {
    /// Starts to accept connections. It may take `spare_descriptors` beyond [`DESCRIPTORS`].
    pub(crate) fn start(
        (listener, certificate): (std::net::TcpListener, Option<ServerCertificate>),
        (options, access): (&Options, &Access),
        (settings, spare_descriptors): (&config::Gate, u64),
        cluster: Arc<Cluster>,
    ) -> Result<Etcd, Exit> {
        let refused = |error| Exit::System { what: "to wait for events", error };
        let threads = start_threads().map_err(|error| Exit::System { what: "a thread", error })?;
        // The first thread accepts the connections.
        let _entered = threads[0].enter();
        let scheme = if certificate.is_some() { "https" } else { "http" };
        let own_url = format!("{scheme}://{}", listener.local_addr().map_err(refused)?);
        listener.set_nonblocking(true).map_err(refused)?;
        let listener = TcpListener::from_std(listener).map_err(refused)?;
        let api = Api::new((options, access), settings, cluster, own_url);
        let connections = MIN_CONNECTIONS.saturating_add(spare_descriptors).min(MAX_CONNECTIONS);
        let shared = Arc::new(Shared {
            certificate,
            metrics: Arc::new(Metrics::new(Quota::new(connections as usize), Arc::clone(&api))),
            api,
            client_timeout: CLIENT_TIMEOUT.min(settings.timeout * 10),
            head_time: HEAD_TIME.min(settings.timeout),
            refusals: Quota::new(MAX_REFUSED),
            call_bytes: Quota::new(MAX_CALL_BYTES),
            short_bytes: Quota::new(MAX_SHORT_BYTES),
            long_bytes: Quota::new(MAX_LONG_BYTES),
            ranges_in_parts: Quota::new(MAX_RANGES_IN_PARTS),
            read_ahead_bytes: Quota::new(MAX_READ_AHEAD_BYTES),
            is_stopping: watch::Sender::new(false),
            handshake_failed: LogRateLimit::new(),
            connection_failed: LogRateLimit::new(),
        });
        let acceptor = tokio::spawn(Arc::clone(&shared).accept(listener, threads.clone()));
        Ok(Etcd { shared, acceptor })
    }

    pub(crate) fn metrics(&self) -> Arc<Metrics> {
        Arc::clone(&self.shared.metrics)
    }

    pub(crate) fn stop_accepting(&self) {
        self.acceptor.abort();
    }

    /// Accepts no more connections and calls, and ends the streams.
    pub(crate) fn begin_to_stop(&self) {
        self.stop_accepting();
        self.shared.is_stopping.send_replace(true);
    }

    /// Whether every call is answered, and those that waited for a lock have given up their keys.
    pub(crate) fn has_stopped(&self) -> bool {
        self.shared.metrics.connections.taken() == 0 && self.shared.api.candidates.taken() == 0
    }

    /// The sessions that the gate has opened for the changes of clients.
    pub(crate) fn sessions(&self) -> Vec<(Access, Vec<u8>)> {
        self.shared.api.sessions()
    }
}

/// Starts a thread for every second processor, since a node often has the others.
///
/// Each has a runtime of its own, which runs tasks in the order in which they were woken. So a connection
/// writes once for all answers that are ready. A shared runtime would run it after each of them.
fn start_threads() -> io::Result<Vec<Handle>> {
    let start = |_| -> io::Result<Handle> {
        let runtime = Builder::new_current_thread().enable_all().build()?;
        let handle = runtime.handle().clone();
        // It runs the tasks that are spawned on it, until the process ends.
        let run = move || runtime.block_on(std::future::pending::<()>());
        thread::Builder::new().name("etcd".to_owned()).spawn(run)?;
        Ok(handle)
    };
    let processors = thread::available_parallelism().map_or(1, usize::from);
    (0..(processors / 2).clamp(1, MAX_THREADS)).map(start).collect()
}

impl Shared {
    /// Gives the connections to the threads in turn.
    async fn accept(self: Arc<Shared>, listener: TcpListener, threads: Vec<Handle>) {
        for thread in threads.iter().cycle() {
            let accepted = listener.accept().await;
            match accepted.and_then(|(stream, address)| self.admit(stream, address, thread)) {
                Ok(()) => {}
                Err(error) if error.kind() == io::ErrorKind::ConnectionAborted => {}
                Err(error) => {
                    warn!(reason:% = error; "accept_failed");
                    tokio::time::sleep(ACCEPT_PAUSE).await;
                }
            }
        }
    }

    fn admit(
        self: &Arc<Shared>,
        stream: TcpStream,
        address: SocketAddr,
        thread: &Handle,
    ) -> io::Result<()> {
        // The runtime of that thread polls the socket from now on.
        let _entered = thread.enter();
        let stream = TcpStream::from_std(stream.into_std()?)?;
        let permit = self.metrics.connections.take();
        let is_refused = permit.is_none();
        let counter = if is_refused { &self.metrics.refused } else { &self.metrics.accepted };
        counter.fetch_add(1, Ordering::Relaxed);
        // If there are too many even for a refusal, the connection just ends.
        let Some(permit) = permit.or_else(|| self.refusals.take()) else { return Ok(()) };
        let shared = Arc::clone(self);
        tokio::spawn(async move {
            connection::serve(shared, stream, address, is_refused).await;
            drop(permit);
        });
        Ok(())
    }

    /// Ends when the gate begins to stop.
    fn stopping(&self) -> impl Future<Output = ()> + use<> {
        let mut is_stopping = self.is_stopping.subscribe();
        async move { drop(is_stopping.wait_for(|is_stopping| *is_stopping).await) }
    }

    /// Whether messages take so much memory that clients which read may soon be refused or slowed down.
    fn is_short_of_memory(&self) -> bool {
        self.short_bytes.taken() > MAX_SHORT_BYTES / 2
            || self.long_bytes.taken() > MAX_LONG_BYTES / 2
            || self.api.watches.is_short_of_memory()
    }

    /// Reserves the memory of a message.
    fn reserve(&self, bytes: usize) -> Option<Permit> {
        let quota = if bytes <= SHORT_MESSAGE_BYTES { &self.short_bytes } else { &self.long_bytes };
        quota.take_many(bytes)
    }
}
