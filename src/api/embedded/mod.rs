//! A node inside your own process. It handles no signals and installs no logger: its events go to the
//! [`log`] crate. The [front page](crate) has an example.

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

/// How a [`Node`] starts.
#[non_exhaustive]
pub struct Options {
    /// The raft.ini. [`Options::without_file`] doesn't use it.
    pub config: PathBuf,
    /// The number or label of this node in it.
    pub node: String,
    /// Keys that override the file, each as `Section.Key=value`.
    pub set: Vec<String>,
    /// Wait until a cluster adds this node, as with `--join`.
    pub join: bool,
    /// Who the node's [clients](Node::client) are. By default, what `[Tls]` in the file says.
    pub access: Option<ClientAuth>,
    /// Is told whether this node leads, and the term, whenever its role or term changes. It runs on the
    /// event loop, so it must not block. A leader may have been deposed without knowing yet.
    pub on_leadership: Box<dyn FnMut(bool, Term) + Send>,
    /// Is told the last applied entry after each batch. A stale query of this node then shows at least that entry.
    /// It must not block either.
    pub on_applied: Box<dyn FnMut(Index) + Send>,
    /// Returns your own metrics, as whole lines in the text format of Prometheus. They follow the node's at
    /// `/metrics` and in [`Node::metrics`]. It must not block either.
    pub own_metrics: Box<dyn Fn() -> String + Send>,
    inline_config: Option<InlineConfig>,
}

impl Options {
    /// The default options for the node with this number or label in this raft.ini.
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

    /// Options that read neither a file nor the environment. `nodes` has the number and the `host:port` of each
    /// node, also of this `node`, which keeps its data in `directory`. [`Options::set`] takes all other settings.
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

/// Why a node didn't start, or has stopped by itself.
#[derive(Clone, Debug, thiserror::Error)]
#[error("{text}")]
#[non_exhaustive]
pub struct NodeStoppedError {
    /// The exit code that `raft` has for this reason.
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
    /// One end of a socket pair. The event loop polls the other end, and shuts the node down when this closes.
    /// A byte only wakes it.
    control_socket: UnixStream,
    /// Each request is where the event loop sends its answer.
    metrics_requests: Sender<Sender<String>>,
    id: NodeId,
    thread: JoinHandle<()>,
    exit_latch: Arc<ExitLatch>,
    /// How its clients reach the cluster.
    setup: raft_client::ClientSetup,
    machine: PhantomData<fn() -> M>,
}

impl<M: Machine> Node<M> {
    /// Starts the node on threads of its own. Returns when it has read its data and listens; the
    /// cluster may have no leader yet. The machine is dropped when the node has stopped.
    ///
    /// A machine on disk may keep its files in the folder `machine` of the node's data directory.
    pub fn start_with(options: Options, machine: M) -> Result<Node<M>, NodeStoppedError> {
        Node::launch(options, MachineType::custom(machine))
    }
}

impl<M: StateMachine> Node<M> {
    /// Like [`Node::start_with`], for a machine that begins as its `Default`.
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
        let setup = raft_client::Options::from_config(&loaded_config.config).with_auth(&auth);

        let system_error = |error| ExitReason::System { resource: "to start a node", error };
        let (control_socket, control_receiver) = UnixStream::pair().map_err(system_error)?;
        let (listening_tx, listening_rx) = channel();
        let (metrics_requests, metrics_receiver) = channel();
        let signals = Signals::embedded(control_receiver, hooks, metrics_receiver);
        let id = local_node.id;
        let run = move || {
            let start = StartOptions {
                bootstrap_mode: if join {
                    BootstrapMode::Join(None)
                } else {
                    BootstrapMode::AllNodes
                },
                // The node shows its banner as soon as it listens.
                on_started: Box::new(move |banner| {
                    banner.log(log_target::EMBEDDED);
                    let _ = listening_tx.send(());
                }),
                ..StartOptions::new(machine, loaded_config, local_node.id, config_path, overrides)
            };
            let source = EventSource::Node { id: local_node.id, label: local_node.label };
            run_event_loop(start, source, signals)
        };
        let exit_latch = Arc::new(ExitLatch::default());
        let thread = spawn_event_loop(run, Arc::clone(&exit_latch)).map_err(system_error)?;
        let node = Node {
            control_socket,
            metrics_requests,
            id,
            thread,
            exit_latch,
            setup,
            machine: PhantomData,
        };
        if listening_rx.recv().is_ok() {
            return Ok(node);
        }
        // The sender was dropped: the thread has ended before the node listened. `shut_down` returns its
        // error. Even a clean exit means that the node didn't start.
        node.shut_down()?;
        Err(ExitReason::Clean.into())
    }

    /// A new client of the cluster, to [propose](Client::propose_bytes) and to query. It finds the
    /// leader wherever that is. Give each thread its own, and open a session for exactly-once commands.
    #[must_use]
    pub fn client(&self) -> Client {
        Client::from_setup(self.setup.clone())
    }

    /// A new async client of the cluster. It begins at this node, and moves to the leader when it writes. It needs
    /// the feature `tokio`.
    ///
    /// # Panics
    ///
    /// Outside a tokio runtime.
    #[cfg(feature = "tokio")]
    #[must_use]
    pub fn async_client(&self) -> raft_client::AsyncClient {
        raft_client::AsyncClient::with_preferred_node(self.setup.clone(), Some(self.id))
    }

    /// The number of this node.
    #[must_use]
    pub const fn id(&self) -> NodeId {
        self.id
    }

    /// The node's metrics in the text format of Prometheus, as at `/metrics`. `None` if the node has stopped.
    ///
    /// This blocks until the event loop has finished a turn. So never call it from a function in the [`Options`].
    #[must_use]
    pub fn metrics(&self) -> Option<String> {
        let (response_tx, response_rx) = channel();
        self.metrics_requests.send(response_tx).ok()?;
        // If the socket is full or closed, the event loop is awake anyway.
        let _ = (&self.control_socket).write(&[0]);
        response_rx.recv().ok()
    }

    /// Whether the node has stopped. [`Node::wait`] and [`Node::shut_down`] then say why.
    #[must_use]
    pub fn has_stopped(&self) -> bool {
        self.exit_latch.is_set()
    }

    /// Blocks until the node has stopped: by itself, which is an error, or after [`Node::begin_shutdown`].
    pub fn wait(&self) -> Result<(), NodeStoppedError> {
        self.exit_latch.wait()
    }

    /// Like [`Node::wait`], for a task. You can drop the future at any time. It needs the feature `tokio`.
    #[cfg(feature = "tokio")]
    pub async fn stopped(&self) -> Result<(), NodeStoppedError> {
        self.exit_latch.wait_async().await
    }

    /// Like [`Node::shut_down`], without waiting. So it also works while others wait for the node.
    pub fn begin_shutdown(&self) {
        // This can fail only if the node has stopped already.
        let _ = self.control_socket.shutdown(Shutdown::Write);
    }

    /// Answers the requests in flight, transfers leadership, and waits until the node has let go of its
    /// directory and its port.
    pub fn shut_down(self) -> Result<(), NodeStoppedError> {
        self.begin_shutdown();
        // The thread catches its panics.
        let _ = self.thread.join();
        self.exit_latch.wait()
    }
}

/// Starts the thread of the event loop, which announces its end even after a panic.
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
fn run_event_loop(start: StartOptions, source: EventSource, signals: Signals) -> ExitReason {
    let recorder = start.recorder.clone();
    // From now on, a logger that was wrapped by `recording` passes this thread's events to this node's files.
    RECORDER.with(|slot| {
        slot.get_or_init(|| recorder.logger(source));
    });
    let exit = raft_server::run_with_signals(start, signals);
    let level = if matches!(exit, ExitReason::Clean) { Level::Info } else { Level::Error };
    log::log!(target: log_target::EMBEDDED, level, code = exit.code(), reason:% = exit; "stopped");
    recorder.finish();
    // The process may start the node again, so wait until the event files are closed. On a stuck
    // disk they never are.
    if !matches!(exit, ExitReason::DiskStalled(_)) {
        recorder.join();
    }
    exit
}

thread_local! {
    /// Keeps the events of the node whose event loop runs on this thread.
    static RECORDER: OnceCell<Logger> = const { OnceCell::new() };
}

/// Wraps your logger, so that the nodes of this process also keep their events for `raft-ctl explain`
/// and `raft-ctl events`. Some of these have the level debug, so [`log::set_max_level`] should let
/// that pass; your logger still gets only what it has [enabled](Log::enabled).
pub fn recording_logger(logger: impl Log + 'static) -> Box<dyn Log> {
    Box::new(RecordingLogger(logger))
}

struct RecordingLogger<L>(L);

impl<L: Log> Log for RecordingLogger<L> {
    fn enabled(&self, metadata: &Metadata<'_>) -> bool {
        // Events with this target are only for the node's files, never for the program's own log.
        metadata.target() != RECORDER_TARGET && self.0.enabled(metadata)
    }

    fn log(&self, record: &Record<'_>) {
        // Only this crate's events are recorded. The program's hooks run on the same thread, and may
        // log, too.
        if record.target().starts_with("raft_node::") {
            // A thread that is ending has nothing more to record.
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
