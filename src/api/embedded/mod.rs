//! Runs a node inside your own process. The node handles no signals and installs no logger; its
//! events go to the [`log`] crate. The [crate documentation](crate) has an example.
//!
//! - [`Node`] starts and stops the node, and gives you clients and [local reads](Node::read).
//! - [`Leadership`] tells your application when to do work that only the leader should do.
//! - [`TestCluster`] runs a whole cluster in a test.

mod leadership;
mod local_reads;
mod logging;
mod monitor;
mod progress;
mod settings;
mod test_cluster;

use std::io::{self, Write};
use std::net::Shutdown;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::mpsc::{Sender, channel};
use std::thread::{self, JoinHandle};

use log::Level;
use mio::net::UnixStream;
use raft_client::{Client, ClientAuth, ClientAuthFiles, ClientError, ClientSetup, IntoClientSetup};
use raft_model::events::{LogEvent, log_event};
use raft_model::log_target;
use raft_model::{Index, NodeId, Term};
use raft_ops::config::{LoadedConfig, NO_FILE};
use raft_ops::daemon::EventSource;
use raft_server::{
    BootstrapMode, EmbeddedHooks, EmbeddedRequest, ExitReason, MachineType, Signals, StartOptions,
};
use raft_state::machine::custom::StateMachineAdapter;
use raft_state::machine::{Machine, StateMachine};

pub use self::leadership::Leadership;
use self::local_reads::Inspector;
pub use self::logging::recording_logger;
use self::progress::{Progress, Status};
use self::settings::InlineConfig;
pub use self::test_cluster::TestCluster;

/// The startup options of a [`Node`].
#[non_exhaustive]
pub struct Options {
    /// The path of raft.ini. [`Options::without_file`] doesn't use it.
    pub config: PathBuf,
    /// The id or label of this node in raft.ini.
    pub node: String,
    /// Overrides for the settings in the file, each as `Section.Key=value`.
    #[doc(alias = "overrides")]
    pub set: Vec<String>,
    /// Wait until a cluster adds this node, as with `--join`.
    pub join: bool,
    /// The credentials of the node's [clients](Node::client). The default comes from `[Tls]` in
    /// raft.ini.
    #[doc(alias = "auth")]
    pub access: Option<ClientAuth>,
    /// Called with `(is_leader, term)` whenever the node's role or term changes. It runs on the
    /// event loop, so it must not block. A leader may have been deposed without knowing it yet.
    ///
    /// **A new leader may not have applied its log yet**, so its state can be outdated or empty. To
    /// act as the leader, wait for a [`Leadership`] instead.
    pub on_leadership: Box<dyn FnMut(bool, Term) + Send>,
    /// Called with the last applied index after each batch. A stale query on this node then
    /// reflects at least that entry. It must not block. To wait for one entry, use
    /// [`Node::wait_for_applied`].
    pub on_applied: Box<dyn FnMut(Index) + Send>,
    /// Returns custom metrics as complete lines in the Prometheus text format. They are appended to
    /// the node's metrics at `/metrics` and in [`Node::metrics`]. It must not block.
    #[doc(alias = "custom_metrics")]
    pub own_metrics: Box<dyn Fn() -> String + Send>,
    inline_config: Option<InlineConfig>,
}

impl Options {
    /// Creates default options for the node with the id or label `node` in the raft.ini at
    /// `config`.
    pub fn new(config: impl Into<PathBuf>, node: impl Into<String>) -> Options {
        Options {
            config: config.into(),
            node: node.into(),
            set: Vec::new(),
            join: false,
            access: None,
            on_leadership: Box::new(|_, _| ()),
            on_applied: Box::new(|_| ()),
            own_metrics: Box::new(String::new),
            inline_config: None,
        }
    }

    /// Creates options without a raft.ini or `RAFT_` variables. `nodes` lists the id and
    /// `host:port` of every node, including the local `node`, which stores its data in `directory`.
    /// All other settings go into [`Options::set`].
    ///
    /// Unless all addresses are loopback addresses, the node records in `XDG_STATE_HOME` or
    /// `~/.local/state` that it is a member, so that missing volumes never give a new cluster.
    pub fn without_file(
        node: u16,
        nodes: impl IntoIterator<Item = (u16, impl Into<String>)>,
        directory: impl Into<PathBuf>,
    ) -> Options {
        let nodes = nodes.into_iter().map(|(id, address)| (id, address.into())).collect();
        let inline_config = Some(InlineConfig { nodes, directory: directory.into() });
        Options { inline_config, ..Options::new(NO_FILE, node.to_string()) }
    }
}

/// Why a node failed to start or stopped unexpectedly.
#[derive(Clone, Debug, thiserror::Error)]
#[error("{text}")]
#[non_exhaustive]
pub struct NodeStoppedError {
    /// The exit code that `raft` would return for this error. It is 0 if a call has failed because
    /// the node was shut down.
    pub code: u8,
    /// What failed, what that means for the data, and what to do.
    pub text: String,
}

impl From<ExitReason> for NodeStoppedError {
    fn from(exit: ExitReason) -> NodeStoppedError {
        NodeStoppedError { code: exit.code(), text: exit.to_string() }
    }
}

/// Why a blocking wait has failed.
#[derive(Clone, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum WaitError {
    /// The timeout has passed. You can wait again.
    #[error("the wait has timed out")]
    TimedOut,
    /// The node has failed, or has begun to shut down. [`Node::wait`] waits for its exit.
    #[error("the node has stopped: {0}")]
    Stopped(NodeStoppedError),
}

impl WaitError {
    /// Converts the result of a wait, which is `None` after a timeout.
    fn check<T>(result: Option<Result<T, NodeStoppedError>>) -> Result<T, WaitError> {
        result.ok_or(WaitError::TimedOut)?.map_err(WaitError::Stopped)
    }
}

/// A running node with the state machine `M`. Dropping it shuts the node down, without waiting.
pub struct Node<M> {
    /// One end of a socket pair. The event loop polls the other end, and shuts the node down when
    /// this end closes. Writing a byte only wakes the loop.
    control_socket: UnixStream,
    request_tx: Sender<EmbeddedRequest>,
    id: NodeId,
    thread: JoinHandle<()>,
    progress: Arc<Progress>,
    /// The options and credentials for the node's clients.
    client_setup: ClientSetup,
    /// `None` for the key-value store.
    inspector: Option<Inspector<M>>,
}

impl<M: Machine> Node<M> {
    /// Starts the node on its own threads. Returns once it has recovered its data and is listening;
    /// the cluster may have no leader yet. The state machine is dropped when the node stops.
    ///
    /// A disk-based state machine may keep its files in the `machine` subdirectory of the node's
    /// data directory.
    pub fn start_with(options: Options, machine: M) -> Result<Node<M>, NodeStoppedError> {
        let inspector: Inspector<M> = |machine, read| machine.inspect::<M, ()>(read);
        Node::launch(options, MachineType::custom(machine), Some(inspector))
    }
}

impl<M: StateMachine> Node<M> {
    /// Like [`Node::start_with`], with the state machine's `Default` as the initial state.
    pub fn start(options: Options) -> Result<Node<M>, NodeStoppedError> {
        let inspector: Inspector<M> =
            |machine, read| machine.inspect(|adapter: &StateMachineAdapter<M>| read(&adapter.0));
        Node::launch(options, MachineType::of::<M>(), Some(inspector))
    }
}

/// Lets `connect` take a node, whose addresses and credentials it then uses. That call fails while
/// the cluster has no leader, so prefer [`Node::client`].
impl<M> IntoClientSetup for &Node<M> {
    fn into_client_setup(self) -> Result<ClientSetup, ClientError> {
        Ok(self.client_setup.clone())
    }
}

impl<M> Node<M> {
    fn launch(
        options: Options,
        machine: MachineType,
        inspector: Option<Inspector<M>>,
    ) -> Result<Node<M>, NodeStoppedError> {
        logging::route_events();
        let config_error = |text: String| NodeStoppedError::from(ExitReason::Configuration(text));
        let (loaded_config, overrides) = settings::load(&options).map_err(config_error)?;
        let is_disposable = options.inline_config.as_ref().is_some_and(InlineConfig::is_loopback);
        let Options { config: config_path, node, join, access: auth, .. } = options;
        let local_node =
            raft_server::find_node(&loaded_config.config, &node).map_err(config_error)?.clone();
        let client_setup = client_setup(&loaded_config, auth).map_err(config_error)?;

        let progress = Arc::new(Progress::default());
        let Options { on_leadership, mut on_applied, own_metrics: custom_metrics, .. } = options;
        let (applied_progress, leader_progress) = (Arc::clone(&progress), Arc::clone(&progress));
        let stopping_progress = Arc::clone(&progress);
        let hooks = EmbeddedHooks {
            on_leadership,
            on_applied: Box::new(move |index| {
                applied_progress.applied.update(|applied| applied.index = index);
                on_applied(index);
            }),
            custom_metrics,
            on_ready_term: Box::new(move |term| {
                leader_progress.status.update(|status| status.ready_term = term);
            }),
            local_reads: progress.reads.clone(),
            on_stopping: Arc::new(move |exit| {
                let reason = NodeStoppedError { code: exit.code(), text: exit.to_string() };
                stopping_progress.stop_serving(&reason);
            }),
        };

        let system_error = |error| ExitReason::System { resource: "to start a node", error };
        let (control_socket, control_receiver) = UnixStream::pair().map_err(system_error)?;
        let (listening_tx, listening_rx) = channel();
        let (request_tx, request_rx) = channel();
        let signals = Signals::embedded(control_receiver, hooks, request_rx);
        let id = local_node.id;
        let run = move || {
            let start_options = StartOptions {
                bootstrap_mode: if join {
                    BootstrapMode::Join(None)
                } else {
                    BootstrapMode::AllNodes
                },
                is_disposable,
                repair: Some(raft_cli::repair::repair_from_peers),
                // This callback runs as soon as the node is listening.
                on_started: Box::new(move |banner| {
                    banner.log(log_target::EMBEDDED);
                    let _ = listening_tx.send(());
                }),
                ..StartOptions::new(machine, loaded_config, local_node.id, config_path, overrides)
            };
            let source = EventSource::Node { id: local_node.id, label: local_node.label };
            run_event_loop(start_options, source, signals)
        };
        let thread = spawn_event_loop(id, run, Arc::clone(&progress)).map_err(system_error)?;
        let node =
            Node { control_socket, request_tx, id, thread, progress, client_setup, inspector };
        if listening_rx.recv().is_ok() {
            return Ok(node);
        }
        // The sender was dropped, so the thread exited before the node was listening. `shut_down`
        // returns its error. Even a clean exit means that the node didn't start.
        node.shut_down()?;
        Err(ExitReason::Clean.into())
    }

    /// Creates a client whose writes take effect exactly once, as after [`Client::connect`]. It
    /// connects for its first request, so the cluster needn't be up yet.
    #[must_use]
    pub fn client(&self) -> Client {
        Client::managed(self.client_setup.clone())
    }

    /// Like [`Node::client`], but async. It starts at this node, and moves to the leader when it
    /// writes. Requires the `tokio` feature.
    ///
    /// # Panics
    ///
    /// Outside a tokio runtime.
    #[cfg(feature = "tokio")]
    #[must_use]
    pub fn async_client(&self) -> raft_client::AsyncClient {
        raft_client::AsyncClient::managed_at(self.client_setup.clone(), Some(self.id))
    }

    /// The id of this node.
    #[must_use]
    pub const fn id(&self) -> NodeId {
        self.id
    }

    /// The node's metrics in the Prometheus text format, as served at `/metrics`. Returns `None` if
    /// the node has stopped.
    ///
    /// This blocks until the event loop finishes an iteration, so never call it from a callback in
    /// the [`Options`].
    #[must_use]
    pub fn metrics(&self) -> Option<String> {
        let (response_tx, response_rx) = channel();
        self.send_request(EmbeddedRequest::Metrics(response_tx));
        response_rx.recv().ok()
    }

    /// A node that has stopped drops the request.
    fn send_request(&self, request: EmbeddedRequest) {
        let _ = self.request_tx.send(request);
        self.wake_event_loop();
    }

    fn wake_event_loop(&self) {
        // If the socket is full or closed, the event loop is awake anyway.
        let _ = (&self.control_socket).write(&[0]);
    }

    /// Whether the node has stopped. [`Node::wait`] and [`Node::shut_down`] then return the reason.
    #[must_use]
    pub fn has_stopped(&self) -> bool {
        self.progress.status.lock().exit.is_some()
    }

    /// Blocks until the node has stopped: by itself, which is an error, or after [`Node::begin_shutdown`].
    /// Never call this from the state machine, a read, or a callback in the [`Options`]: it would
    /// wait forever.
    pub fn wait(&self) -> Result<(), NodeStoppedError> {
        self.progress.status.wait(Status::exit_result)
    }

    /// The async version of [`Node::wait`]. The future can be dropped at any time. Requires the
    /// `tokio` feature.
    #[cfg(feature = "tokio")]
    pub async fn stopped(&self) -> Result<(), NodeStoppedError> {
        self.progress.status.wait_async(Status::exit_result).await
    }

    /// Like [`Node::shut_down`], but doesn't wait, so it can be called while other threads are
    /// waiting for the node.
    pub fn begin_shutdown(&self) {
        // This can fail only if the node has stopped already.
        let _ = self.control_socket.shutdown(Shutdown::Write);
    }

    /// Completes the in-flight requests, transfers leadership, and waits until the node has
    /// released its directory and its port. If the disk hangs, this fails with code 76, and the
    /// directory stays locked until the disk responds.
    pub fn shut_down(self) -> Result<(), NodeStoppedError> {
        self.begin_shutdown();
        // The thread catches its panics.
        let _ = self.thread.join();
        self.progress.status.wait(Status::exit_result)
    }
}

/// Returns the options and credentials for a node's clients.
fn client_setup(loaded: &LoadedConfig, auth: Option<ClientAuth>) -> Result<ClientSetup, String> {
    let auth = match auth {
        Some(auth) => auth,
        None => ClientAuthFiles::default()
            .load(Some(loaded.tls()))
            .map_err(|error| error.to_string())?,
    };
    let auth = auth.cluster_id(loaded.config.cluster.cluster_id);
    let mut options = raft_client::Options::from_config(&loaded.config);
    options.cluster = Some(loaded.config.cluster.name.clone());
    Ok(options.with_auth(&auth))
}

/// Spawns the event loop thread, which records its exit in `progress`, even after a panic. The
/// thread's name tells an application's logger which node an event belongs to.
fn spawn_event_loop(
    id: NodeId,
    run: impl FnOnce() -> ExitReason + Send + 'static,
    progress: Arc<Progress>,
) -> io::Result<JoinHandle<()>> {
    thread::Builder::new().name(format!("raft-node-{}", id.number())).spawn(move || {
        let on_panic = |_| ExitReason::Panic("the node's event loop has panicked".to_owned());
        let exit = catch_unwind(AssertUnwindSafe(run)).unwrap_or_else(on_panic);
        progress.finish(&exit.into());
    })
}

/// Runs a node on this thread until it stops, and records its events.
fn run_event_loop(
    start_options: StartOptions,
    source: EventSource,
    signals: Signals,
) -> ExitReason {
    let recorder = start_options.recorder.clone();
    logging::set_thread_recorder(recorder.logger(source));
    let exit = raft_server::run_with_signals(start_options, signals);
    let level = if matches!(exit, ExitReason::Clean) { Level::Info } else { Level::Error };
    log_event!(LogEvent::Stopped, target: log_target::EMBEDDED, level: level; code = exit.code(),
        reason:% = exit);
    recorder.finish();
    // The process may start the node again, so wait until the event files are closed. On a stuck
    // disk they never are.
    if !exit.is_disk_stall() {
        recorder.join();
    }
    exit
}
