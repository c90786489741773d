//! Runs a node inside your own process. The node handles no signals and installs no logger; its
//! events go to the [`log`] crate. The [crate documentation](crate) has an example.

mod exit_latch;
mod settings;

use std::cell::OnceCell;
use std::io::{self, Write};
use std::marker::PhantomData;
use std::net::Shutdown;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::mpsc::{Sender, channel};
use std::thread::{self, JoinHandle};

use env_logger::Logger;
use log::{Level, Log, Metadata, Record};
use mio::net::UnixStream;
use raft_client::{Client, ClientAuth, ClientAuthFiles};
use raft_model::events::{LogEvent, log_event};
use raft_model::log_target;
use raft_model::{Index, NodeId, Term};
use raft_ops::config::NO_FILE;
use raft_ops::daemon::{EventSource, RECORDER_TARGET};
use raft_server::{BootstrapMode, EmbeddedHooks, ExitReason, MachineType, Signals, StartOptions};
use raft_state::machine::{Machine, StateMachine};

use self::exit_latch::ExitLatch;
use self::settings::InlineConfig;
#[doc(hidden)]
pub use self::{NodeStoppedError as Stopped, recording_logger as recording};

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
    pub on_leadership: Box<dyn FnMut(bool, Term) + Send>,
    /// Called with the last applied index after each batch. A stale query on this node then
    /// reflects at least that entry. It must not block.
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

    /// Creates options that read neither a file nor the environment. `nodes` lists the id and
    /// `host:port` of every node, including the local `node`, which stores its data in `directory`.
    /// All other settings go into [`Options::set`].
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
    /// The exit code that `raft` would return for this error.
    pub code: u8,
    /// What failed, what that means for the data, and what to do.
    pub text: String,
}

impl From<ExitReason> for NodeStoppedError {
    fn from(exit: ExitReason) -> NodeStoppedError {
        NodeStoppedError { code: exit.code(), text: exit.to_string() }
    }
}

/// A running node with the state machine `M`. Dropping it shuts the node down, without waiting.
pub struct Node<M> {
    /// One end of a socket pair. The event loop polls the other end, and shuts the node down when
    /// this end closes. Writing a byte only wakes the loop.
    control_socket: UnixStream,
    /// Each request is a channel on which the event loop sends the metrics.
    metrics_tx: Sender<Sender<String>>,
    id: NodeId,
    thread: JoinHandle<()>,
    exit_latch: Arc<ExitLatch>,
    /// The options and credentials for the node's clients.
    client_setup: raft_client::ClientSetup,
    machine: PhantomData<fn() -> M>,
}

impl<M: Machine> Node<M> {
    /// Starts the node on its own threads. Returns once it has recovered its data and is listening;
    /// the cluster may have no leader yet. The state machine is dropped when the node stops.
    ///
    /// A disk-based state machine may keep its files in the `machine` subdirectory of the node's
    /// data directory.
    pub fn start_with(options: Options, machine: M) -> Result<Node<M>, NodeStoppedError> {
        Node::launch(options, MachineType::custom(machine))
    }
}

impl<M: StateMachine> Node<M> {
    /// Like [`Node::start_with`], with the state machine's `Default` as the initial state.
    pub fn start(options: Options) -> Result<Node<M>, NodeStoppedError> {
        Node::launch(options, MachineType::of::<M>())
    }
}

impl<M> Node<M> {
    fn launch(options: Options, machine: MachineType) -> Result<Node<M>, NodeStoppedError> {
        let config_error = |text: String| NodeStoppedError::from(ExitReason::Configuration(text));
        let (loaded_config, overrides) = settings::load(&options).map_err(config_error)?;
        let Options { config: config_path, node, join, access: auth, .. } = options;
        let Options { on_leadership, on_applied, own_metrics: custom_metrics, .. } = options;
        let hooks = EmbeddedHooks { on_leadership, on_applied, custom_metrics };
        let local_node =
            raft_server::find_node(&loaded_config.config, &node).map_err(config_error)?.clone();

        let auth = match auth {
            Some(auth) => auth,
            None => ClientAuthFiles::default()
                .load(Some(loaded_config.tls()))
                .map_err(|error| config_error(error.to_string()))?,
        };
        let auth = auth.cluster_id(loaded_config.config.cluster.cluster_id);
        let client_setup =
            raft_client::Options::from_config(&loaded_config.config).with_auth(&auth);

        let system_error = |error| ExitReason::System { resource: "to start a node", error };
        let (control_socket, control_receiver) = UnixStream::pair().map_err(system_error)?;
        let (listening_tx, listening_rx) = channel();
        let (metrics_tx, metrics_rx) = channel();
        let signals = Signals::embedded(control_receiver, hooks, metrics_rx);
        let id = local_node.id;
        let run = move || {
            let start_options = StartOptions {
                bootstrap_mode: if join {
                    BootstrapMode::Join(None)
                } else {
                    BootstrapMode::AllNodes
                },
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
        let exit_latch = Arc::new(ExitLatch::default());
        let thread = spawn_event_loop(run, Arc::clone(&exit_latch)).map_err(system_error)?;
        let node = Node {
            control_socket,
            metrics_tx,
            id,
            thread,
            exit_latch,
            client_setup,
            machine: PhantomData,
        };
        if listening_rx.recv().is_ok() {
            return Ok(node);
        }
        // The sender was dropped, so the thread exited before the node was listening. `shut_down`
        // returns its error. Even a clean exit means that the node didn't start.
        node.shut_down()?;
        Err(ExitReason::Clean.into())
    }

    /// Creates a cluster client for [proposals](Client::propose_bytes) and queries. It finds the
    /// leader on any node. Give each thread its own client, and open a session for exactly-once
    /// commands.
    #[must_use]
    pub fn client(&self) -> Client {
        Client::from_setup(self.client_setup.clone())
    }

    /// Creates an async cluster client. It starts at this node, and moves to the leader when it
    /// writes. Requires the `tokio` feature.
    ///
    /// # Panics
    ///
    /// Outside a tokio runtime.
    #[cfg(feature = "tokio")]
    #[must_use]
    pub fn async_client(&self) -> raft_client::AsyncClient {
        raft_client::AsyncClient::with_preferred_node(self.client_setup.clone(), Some(self.id))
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
        self.metrics_tx.send(response_tx).ok()?;
        // If the socket is full or closed, the event loop is awake anyway.
        let _ = (&self.control_socket).write(&[0]);
        response_rx.recv().ok()
    }

    /// Whether the node has stopped. [`Node::wait`] and [`Node::shut_down`] then return the reason.
    #[must_use]
    pub fn has_stopped(&self) -> bool {
        self.exit_latch.is_set()
    }

    /// Blocks until the node has stopped: by itself, which is an error, or after [`Node::begin_shutdown`].
    pub fn wait(&self) -> Result<(), NodeStoppedError> {
        self.exit_latch.wait()
    }

    /// The async version of [`Node::wait`]. The future can be dropped at any time. Requires the
    /// `tokio` feature.
    #[cfg(feature = "tokio")]
    pub async fn stopped(&self) -> Result<(), NodeStoppedError> {
        self.exit_latch.wait_async().await
    }

    /// Like [`Node::shut_down`], but doesn't wait, so it can be called while other threads are
    /// waiting for the node.
    pub fn begin_shutdown(&self) {
        // This can fail only if the node has stopped already.
        let _ = self.control_socket.shutdown(Shutdown::Write);
    }

    /// Completes the in-flight requests, transfers leadership, and waits until the node has
    /// released its directory and its port.
    pub fn shut_down(self) -> Result<(), NodeStoppedError> {
        self.begin_shutdown();
        // The thread catches its panics.
        let _ = self.thread.join();
        self.exit_latch.wait()
    }
}

/// Spawns the event loop thread, which sets `exit_latch` when it exits, even after a panic.
fn spawn_event_loop(
    run: impl FnOnce() -> ExitReason + Send + 'static,
    exit_latch: Arc<ExitLatch>,
) -> io::Result<JoinHandle<()>> {
    thread::Builder::new().name("raft".to_owned()).spawn(move || {
        let on_panic = |_| ExitReason::Panic("the node's event loop has panicked".to_owned());
        let exit = catch_unwind(AssertUnwindSafe(run)).unwrap_or_else(on_panic);
        exit_latch.set(exit);
    })
}

/// Runs a node on this thread until it stops, and records its events.
fn run_event_loop(
    start_options: StartOptions,
    source: EventSource,
    signals: Signals,
) -> ExitReason {
    let recorder = start_options.recorder.clone();
    // From now on, a logger wrapped by `recording_logger` forwards this thread's events to this
    // node's event files.
    RECORDER.with(|slot| {
        slot.get_or_init(|| recorder.logger(source));
    });
    let exit = raft_server::run_with_signals(start_options, signals);
    let level = if matches!(exit, ExitReason::Clean) { Level::Info } else { Level::Error };
    log_event!(LogEvent::Stopped, target: log_target::EMBEDDED, level: level; code = exit.code(),
        reason:% = exit);
    recorder.finish();
    // The process may start the node again, so wait until the event files are closed. On a stuck
    // disk they never are.
    if !matches!(exit, ExitReason::DiskStalled(_)) {
        recorder.join();
    }
    exit
}

thread_local! {
    /// Records the events of the node whose event loop runs on this thread.
    static RECORDER: OnceCell<Logger> = const { OnceCell::new() };
}

/// Wraps your logger, so that the nodes in this process also record their events for
/// `raft-ctl explain` and `raft-ctl events`. Some events are at debug level, so
/// [`log::set_max_level`] should allow that level. Your logger still receives only the records that
/// it has [enabled](Log::enabled).
pub fn recording_logger(logger: impl Log + 'static) -> Box<dyn Log> {
    Box::new(RecordingLogger(logger))
}

struct RecordingLogger<L>(L);

impl<L: Log> Log for RecordingLogger<L> {
    fn enabled(&self, metadata: &Metadata<'_>) -> bool {
        // Events with this target are only for the node's event files, never for the application's
        // log.
        metadata.target() != RECORDER_TARGET && self.0.enabled(metadata)
    }

    fn log(&self, record: &Record<'_>) {
        // Record only this crate's events. The application's hooks run on the same thread, and may
        // log too.
        if record.target().starts_with("raft_node::") {
            // This fails only on an exiting thread, which has nothing more to record.
            let _ = RECORDER.try_with(|slot| {
                if let Some(recorder) = slot.get() {
                    recorder.log(record);
                }
            });
        }
        if self.enabled(record.metadata()) {
            self.0.log(record);
        }
    }

    fn flush(&self) {
        self.0.flush();
    }
}
