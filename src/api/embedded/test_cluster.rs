//! A cluster of embedded nodes, for the tests of an application.

use std::collections::BTreeSet;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::sync::mpsc::channel;
use std::time::{Duration, Instant};
use std::{env, fs, io, thread};

use raft_client::{Client, ClientSetup};
use raft_ops::daemon::exit;
use raft_server::{EmbeddedRequest, ExitReason};
use raft_state::machine::{Error, Machine, StateMachine};
use raft_storage::MACHINE_DIRECTORY;
use socket2::{Domain, Socket, Type};

use super::{Node, NodeStoppedError, Options, WaitError};

/// How long a new cluster may take to elect its first leader.
const START_TIMEOUT: Duration = Duration::from_secs(60);

/// How long a restart waits for the node's port and directory. A child process that another test
/// has forked holds both until its `exec`.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(5);

/// The exit code of a process that SIGKILL has ended.
const CRASH_CODE: u8 = 128 + 9;

const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// Starts one node. The path is the directory for the files of its state machine.
type StartFn<M> = Box<dyn Fn(Options, &Path) -> Result<Node<M>, NodeStoppedError> + Send + Sync>;

/// A cluster of real nodes inside a test's process, with the state machine `M` or the key-value
/// store. The nodes have the ids 1, 2, 3 and so on. They listen on free ports of 127.0.0.1 and keep
/// their data in a temporary directory, so tests can run in parallel. Dropping the cluster shuts
/// the nodes down and deletes their data.
///
/// Each constructor takes the number of nodes and [raft.ini settings](Options::set), such as
/// `"Cluster.ElectionTimeout=2s"`. It returns once the cluster has a leader.
///
/// ```
/// # use std::time::Duration;
/// use raft_node::embedded::TestCluster;
///
/// # raft_test_support::deadline::start();
/// let mut cluster = TestCluster::start_store(3, &[])?;
/// cluster.client().put(b"greeting", b"hello")?;
///
/// let leader = cluster.wait_for_leader(Duration::from_secs(30))?;
/// cluster.crash(leader)?;
/// assert!(cluster.client().get_one(b"greeting")?.answer.is_some());
/// cluster.restart(leader)?;
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
pub struct TestCluster<M = ()> {
    /// Ordered by id. A stopped node is `None`.
    nodes: Vec<Option<Node<M>>>,
    cut_off_ids: BTreeSet<u16>,
    client_setup: ClientSetup,
    hosts: Hosts<M>,
}

#[cfg(feature = "server")]
impl TestCluster {
    /// Starts a cluster with the key-value store. Requires the `server` feature.
    pub fn start_store(
        node_count: u16,
        settings: &[&str],
    ) -> Result<TestCluster, NodeStoppedError> {
        let start = |options, _: &Path| Node::launch(options, raft_kv_server::KV_STORE, None);
        TestCluster::launch(node_count, settings, Box::new(start))
    }
}

impl<M: StateMachine> TestCluster<M> {
    /// Starts a cluster with a state machine whose initial state is its `Default`.
    pub fn start(node_count: u16, settings: &[&str]) -> Result<TestCluster<M>, NodeStoppedError> {
        TestCluster::launch(node_count, settings, Box::new(|options, _| Node::start(options)))
    }
}

impl<M: Machine> TestCluster<M> {
    /// Starts a cluster with a state machine that `open` creates at each start of a node. It
    /// receives the node's directory for the state machine's files, as in
    /// [`cli::run_with`](crate::cli::run_with).
    pub fn start_with(
        node_count: u16,
        settings: &[&str],
        open: impl Fn(&Path) -> Result<M, Error> + Send + Sync + 'static,
    ) -> Result<TestCluster<M>, NodeStoppedError> {
        let start = move |options, directory: &Path| {
            let machine = fs::create_dir_all(directory).map_err(Error::from);
            let machine = machine.and_then(|()| open(directory)).map_err(|error| {
                let path = directory.display();
                ExitReason::Unavailable(format!("can't open the state machine in {path}: {error}"))
            })?;
            Node::start_with(options, machine)
        };
        TestCluster::launch(node_count, settings, Box::new(start))
    }
}

impl<M> TestCluster<M> {
    fn launch(
        node_count: u16,
        settings: &[&str],
        start: StartFn<M>,
    ) -> Result<TestCluster<M>, NodeStoppedError> {
        let hosts = Hosts::new(node_count, settings, start)
            .map_err(|error| ExitReason::System { resource: "a free port", error })?;
        let first_node = hosts.start_node(1)?;
        let client_setup = first_node.client_setup.clone();
        let mut cluster = TestCluster {
            nodes: vec![Some(first_node)],
            cut_off_ids: BTreeSet::new(),
            client_setup,
            hosts,
        };
        for id in 2..=node_count {
            cluster.nodes.push(Some(cluster.hosts.start_node(id)?));
        }
        match cluster.wait_for_leader(START_TIMEOUT) {
            Ok(_) => Ok(cluster),
            Err(WaitError::Stopped(error)) => Err(error),
            Err(WaitError::TimedOut) => {
                let text = format!("the test cluster has no leader after {START_TIMEOUT:?}");
                Err(ExitReason::Unavailable(text).into())
            }
        }
    }

    /// The `host:port` of every node, separated by commas, for the application under test. A node
    /// keeps its address when it restarts.
    #[must_use]
    pub fn addresses(&self) -> String {
        self.hosts.addresses.join(",")
    }

    /// Creates a client for all nodes, like that of [`Client::connect`].
    #[must_use]
    pub fn client(&self) -> Client {
        Client::managed(self.client_setup.clone())
    }

    /// Creates an async client for all nodes. Requires the `tokio` feature.
    ///
    /// # Panics
    ///
    /// Outside a tokio runtime.
    #[cfg(feature = "tokio")]
    #[must_use]
    pub fn async_client(&self) -> raft_client::AsyncClient {
        raft_client::AsyncClient::managed(self.client_setup.clone())
    }

    /// The node with this id.
    ///
    /// # Panics
    ///
    /// If there is no such node, or you have [stopped](TestCluster::stop) it.
    #[must_use]
    #[track_caller]
    pub fn node(&self, id: u16) -> &Node<M> {
        let Some(node) = &self.nodes[self.position(id)] else { panic!("node {id} is stopped") };
        node
    }

    /// Blocks until a node has a [`Leadership`](super::Leadership), and returns its id. A node that
    /// is [cut off](TestCluster::cut_off) doesn't count.
    ///
    /// # Errors
    ///
    /// After the timeout, or if a node has stopped other than through [`TestCluster::stop`].
    pub fn wait_for_leader(&self, timeout: Duration) -> Result<u16, WaitError> {
        let started_at = Instant::now();
        loop {
            // A deposed leader may not know it yet, so the highest term counts.
            let mut leader = None;
            for node in self.nodes.iter().flatten() {
                match node.wait_for_leadership(Duration::ZERO) {
                    Ok(_) if self.cut_off_ids.contains(&node.id().number()) => {}
                    Ok(leadership) => leader = leader.max(Some((leadership.term(), node.id()))),
                    Err(WaitError::TimedOut) => {}
                    Err(error) => return Err(error),
                }
            }
            match leader {
                Some((_, id)) => return Ok(id.number()),
                None if started_at.elapsed() >= timeout => return Err(WaitError::TimedOut),
                None => thread::sleep(POLL_INTERVAL),
            }
        }
    }

    /// [Shuts a node down](Node::shut_down), and keeps its data. Unlike in a
    /// [crash](TestCluster::crash), a leader transfers leadership first.
    /// Does nothing if you have already stopped the node.
    ///
    /// # Errors
    ///
    /// If the node had failed. It counts as stopped all the same.
    ///
    /// # Panics
    ///
    /// If there is no such node.
    #[track_caller]
    pub fn stop(&mut self, id: u16) -> Result<(), NodeStoppedError> {
        let position = self.position(id);
        self.cut_off_ids.remove(&id);
        self.nodes[position].take().map_or(Ok(()), Node::shut_down)
    }

    /// Like [`TestCluster::stop`], but as if the node's process were killed: it completes no request
    /// and transfers no leadership, and its connections close. What it has written stays on disk,
    /// and its state machine is dropped.
    #[track_caller]
    pub fn crash(&mut self, id: u16) -> Result<(), NodeStoppedError> {
        let Some(node) = &self.nodes[self.position(id)] else { return Ok(()) };
        node.send_request(EmbeddedRequest::Crash);
        let _ = node.wait();
        self.stop(id).or_else(|error| if error.code == CRASH_CODE { Ok(()) } else { Err(error) })
    }

    /// Cuts a node off from the other nodes and from all clients, until you
    /// [reconnect](TestCluster::reconnect) or restart it. It keeps running, and its connections stay
    /// open but silent. [Local reads](Node::read) still work.
    ///
    /// # Panics
    ///
    /// As for [`TestCluster::node`].
    #[track_caller]
    pub fn cut_off(&mut self, id: u16) {
        self.set_cut_off(id, true);
        self.cut_off_ids.insert(id);
    }

    /// Ends a [cut](TestCluster::cut_off).
    ///
    /// # Panics
    ///
    /// As for [`TestCluster::node`].
    #[track_caller]
    pub fn reconnect(&mut self, id: u16) {
        self.set_cut_off(id, false);
        self.cut_off_ids.remove(&id);
    }

    #[track_caller]
    fn set_cut_off(&self, id: u16, is_cut_off: bool) {
        let (done_tx, done_rx) = channel();
        self.node(id).send_request(EmbeddedRequest::SetCutOff(is_cut_off, done_tx));
        // The event loop only drops the sender.
        let _ = done_rx.recv();
    }

    /// [Stops](TestCluster::stop) a node if it is running, and starts it with the same address and
    /// data. Returns once the node is listening; it may not have caught up yet.
    #[track_caller]
    pub fn restart(&mut self, id: u16) -> Result<(), NodeStoppedError> {
        self.stop(id)?;
        let started_at = Instant::now();
        let may_retry = || started_at.elapsed() < RELEASE_TIMEOUT;
        let node = loop {
            match self.hosts.start_node(id) {
                Err(error) if error.code == exit::UNAVAILABLE && may_retry() => {
                    thread::sleep(POLL_INTERVAL);
                }
                result => break result?,
            }
        };
        let position = self.position(id);
        self.nodes[position] = Some(node);
        Ok(())
    }

    #[track_caller]
    fn position(&self, id: u16) -> usize {
        let node_count = self.nodes.len();
        assert!(
            (1..=node_count).contains(&usize::from(id)),
            "there is no node {id}; the ids are 1 to {node_count}"
        );
        usize::from(id) - 1
    }
}

impl<M> Drop for TestCluster<M> {
    fn drop(&mut self) {
        // A shutdown would wait for the silent nodes.
        self.cut_off_ids.clone().into_iter().for_each(|id| self.reconnect(id));
        self.nodes.iter().flatten().for_each(Node::begin_shutdown);
        for node in self.nodes.drain(..).flatten() {
            // A test that cares about a node's failure calls `stop`.
            let _ = node.shut_down();
        }
    }
}

/// What outlives a restart: the nodes' ports, directories and settings.
struct Hosts<M> {
    addresses: Vec<String>,
    /// Each is bound to a node's port but never listens. It keeps the OS from handing that port to
    /// another socket, even while the node is stopped.
    _reservations: Vec<Socket>,
    /// Contains the data directories. It isn't created for nodes that keep everything in memory.
    root: PathBuf,
    settings: Vec<String>,
    start: StartFn<M>,
}

impl<M> Hosts<M> {
    fn new(node_count: u16, settings: &[&str], start: StartFn<M>) -> io::Result<Hosts<M>> {
        let ports = (0..node_count).map(|_| reserve_port());
        let (addresses, _reservations) = ports.collect::<io::Result<_>>()?;
        let root = env::temp_dir().join(format!("raft-test-{:032x}", rand::random::<u128>()));
        let settings = settings.iter().map(|setting| (*setting).to_owned()).collect();
        Ok(Hosts { addresses, _reservations, root, settings, start })
    }

    fn start_node(&self, id: u16) -> Result<Node<M>, NodeStoppedError> {
        let directory = self.root.join(id.to_string());
        let mut options =
            Options::without_file(id, (1..=u16::MAX).zip(&self.addresses), &directory);
        options.set.clone_from(&self.settings);
        (self.start)(options, &directory.join(MACHINE_DIRECTORY))
    }
}

impl<M> Drop for Hosts<M> {
    fn drop(&mut self) {
        // Leftover temporary files aren't worth failing a test.
        let _ = fs::remove_dir_all(&self.root);
    }
}

/// Returns a free address, and the socket that reserves it.
fn reserve_port() -> io::Result<(String, Socket)> {
    let socket = Socket::new(Domain::IPV4, Type::STREAM, None)?;
    // Otherwise the node couldn't bind the same port.
    socket.set_reuse_address(true)?;
    socket.bind(&SocketAddr::from((Ipv4Addr::LOCALHOST, 0)).into())?;
    let address = socket.local_addr()?.as_socket().expect("the socket has an IP address");
    Ok((address.to_string(), socket))
}
