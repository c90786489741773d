//! A node inside your own process. It handles no signals and installs no logger: its events go to the
//! [`log`] crate. docs/embedding.md has an example.

use std::env;
use std::marker::PhantomData;
use std::path::PathBuf;
use std::sync::mpsc::channel;
use std::thread::{self, JoinHandle};

use log::Level;
use mio::net::UnixStream;

use crate::client::{self, Access, AccessFiles, Client};
use crate::config::{self, Overrides};
use crate::daemon::{Recorder, Speaker};
use crate::machine::StateMachine;
use crate::model::Term;
use crate::node::{self, Begin, Exit, MachineType, Signals, Start};

/// How a [`Node`] starts.
#[non_exhaustive]
pub struct Options {
    /// The raft.ini.
    pub config: PathBuf,
    /// The number or label of this node in it.
    pub node: String,
    /// Keys that override the file, each as `Section.Key=value`.
    pub set: Vec<String>,
    /// Wait until a cluster adds this node, as with `--join`.
    pub join: bool,
    /// Who the node's [clients](Node::client) are. By default, what `[Tls]` in the file says.
    pub access: Option<Access>,
    /// Hears whether this node leads, and the term, whenever its role or term changes. It runs on the
    /// event loop, so it must not block. A leader may have been deposed without knowing yet.
    pub on_leadership: Box<dyn FnMut(bool, Term) + Send>,
}

impl Options {
    /// This node of this raft.ini.
    pub fn new(config: impl Into<PathBuf>, node: impl Into<String>) -> Options {
        let (config, node, on_leadership) = (config.into(), node.into(), Box::new(|_, _| ()));
        Options { config, node, set: Vec::new(), join: false, access: None, on_leadership }
    }
}

/// Why a node didn't start, or has stopped by itself.
#[derive(Debug, thiserror::Error)]
#[error("{text}")]
#[non_exhaustive]
pub struct Stopped {
    /// The exit code that `raft` has for this reason.
    pub code: u8,
    /// What failed, what that means for the data, and what to do.
    pub text: String,
}

impl From<Exit> for Stopped {
    fn from(exit: Exit) -> Stopped {
        Stopped { code: exit.code(), text: exit.to_string() }
    }
}

/// A running node with the state machine `M`. Dropping it shuts the node down, without waiting.
pub struct Node<M> {
    /// The node shuts down when this closes.
    stop: UnixStream,
    thread: JoinHandle<Exit>,
    setup: client::Setup,
    recorder: Recorder,
    speaker: Speaker,
    machine: PhantomData<fn() -> M>,
}

impl<M: StateMachine> Node<M> {
    /// Starts the node on threads of its own. Returns when it has read its data and listens; the
    /// cluster may have no leader yet.
    pub fn start(options: Options) -> Result<Node<M>, Stopped> {
        let Options { config: config_path, node, set, join, access, on_leadership } = options;
        let wrong = |text: String| Stopped::from(Exit::Configuration(text));
        let overrides = Overrides { set, node: Some(node.clone()), ..Overrides::default() };
        let loaded = config::load(&config_path, &overrides, env::vars_os())
            .and_then(|loaded| loaded.check_start(Some(&node), join, node::holds_data))
            .map_err(|mistakes| wrong(mistakes.to_string()))?;
        loaded.warnings.iter().for_each(|warning| log::warn!("{warning}"));
        let me = loaded.config.node(&node).cloned();
        let me = me.ok_or_else(|| wrong(format!("there is no node {node:?}")))?;
        let access = access.map_or_else(|| AccessFiles::default().load(Some(loaded.tls())), Ok);
        let access = access.map_err(|error| wrong(error.to_string()))?;
        let setup = client::Options::from_config(&loaded.config).with(&access);

        let refused = |error| Exit::System { what: "to start a node", error };
        let (stop, stopped) = UnixStream::pair().map_err(refused)?;
        let ((listens, listening), recorder) = (channel(), Recorder::default());
        let (machine, events) = (MachineType::of::<M>(), recorder.clone());
        let run = move || {
            let start = Start {
                machine,
                tls: loaded.tls().clone(),
                http: loaded.http(me.id).cloned(),
                max_memory: loaded.max_memory(),
                config: loaded.config,
                me: me.id,
                nodes_here: 1,
                config_path,
                overrides,
                begin: if join { Begin::Join(None) } else { Begin::Together },
                restore: None,
                no_repair: false,
                ignore_permissions: false,
                terminal: false,
                recorder: events.clone(),
                banner: Box::new(move |_| listens.send(()).unwrap_or(())),
            };
            let exit = node::run_with(start, Signals::embedded(stopped, on_leadership));
            let level = if matches!(exit, Exit::Clean) { Level::Info } else { Level::Error };
            log::log!(level, code = exit.code(), reason:% = exit; "stopped");
            events.finish();
            exit
        };
        let thread = thread::Builder::new().name("raft".to_owned()).spawn(run).map_err(refused)?;
        let speaker = Speaker::Node { id: me.id, label: me.label };
        let node = Node { stop, thread, setup, recorder, speaker, machine: PhantomData };
        match listening.recv() {
            Ok(()) => Ok(node),
            Err(_) => Err(node.shut_down().err().unwrap_or_else(|| Exit::Clean.into())),
        }
    }

    /// A new client of the cluster, to [propose](Client::propose_bytes) and to query. It finds the
    /// leader wherever that is. Give each thread its own, and open a session for exactly-once commands.
    #[must_use]
    pub fn client(&self) -> Client {
        Client::with(self.setup.clone())
    }

    /// Keeps events for `raft-ctl explain` and `raft-ctl events`. Let your logger pass it the records
    /// whose target begins with `raft_node`.
    #[must_use]
    pub fn recorder(&self) -> impl log::Log + use<M> {
        self.recorder.logger(self.speaker.clone())
    }

    /// Whether the node has stopped by itself. [`Node::shut_down`] then says why.
    #[must_use]
    pub fn has_stopped(&self) -> bool {
        self.thread.is_finished()
    }

    /// Answers the requests in flight, transfers leadership, and waits until the node has let go of its
    /// directory and its port.
    pub fn shut_down(self) -> Result<(), Stopped> {
        drop(self.stop);
        match self.thread.join() {
            Ok(Exit::Clean) => Ok(()),
            Ok(exit) => Err(exit.into()),
            Err(_) => Err(Exit::Panic("the node's event loop has panicked".to_owned()).into()),
        }
    }
}
