//! Tests in-process nodes through the API that an embedding program uses.

mod counter;
mod leadership;
mod local_state;
mod logging;
mod lossy_values;
mod on_disk;
mod sqlite;
mod test_cluster;

use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;
use std::{env, iter, thread};

use raft_node::client::{self, Client, ClientError, Endpoint};
use raft_node::embedded::{Node, Options};
use raft_node::machine::{BytesMut, Context, Error, SnapshotChunks, StateMachine};
use raft_node::model::{Index, LogTime};
use raft_test_cluster::lone_node;
use tempfile::TempDir;

use self::counter::{CallLog, Counter};

/// The addresses and directories of a cluster.
struct TestHosts {
    addresses: Vec<String>,
    root: TempDir,
}

impl TestHosts {
    fn new(node_count: u16) -> TestHosts {
        lone_node::deadline::start();
        let addresses = (0..node_count).map(|_| free_address()).collect();
        TestHosts {
            addresses,
            root: TempDir::new().expect("failed to create a temporary directory"),
        }
    }

    fn data_dir(&self, node: u16) -> PathBuf {
        self.root.path().join(node.to_string())
    }

    fn options(&self, node: u16) -> Options {
        let mut options =
            Options::without_file(node, (1..).zip(&self.addresses), self.data_dir(node));
        // A busy host must cause no election.
        options.set.push("Cluster.ElectionTimeout=1s".to_owned());
        options.set.push("Storage.SegmentSize=16MiB".to_owned());
        options
    }

    fn open_counter(&self, node: u16) -> Counter {
        Counter::open(&self.data_dir(node).join("machine")).expect("failed to open the counter")
    }

    /// Starts a counter on each host. All counters share one call log.
    fn start_all(&self) -> (Vec<Node<Counter>>, CallLog) {
        let calls = CallLog::default();
        let start = |node| {
            let mut counter = self.open_counter(node);
            counter.calls = calls.clone();
            Node::start_with(self.options(node), counter).expect("the node failed to start")
        };
        ((1..=self.addresses.len() as u16).map(start).collect(), calls)
    }
}

fn session_client<M>(node: &Node<M>) -> Client {
    let mut client = node.client();
    eventually(|| client.open_session(b"test"));
    client
}

fn increment(client: &mut Client) -> u64 {
    parse_counter(&client.propose_bytes("counter", b"0").expect("the increment failed").answer)
}

/// Reads the counter of one specific node, once that node is up to date.
fn read_counter(hosts: &TestHosts, node: usize) -> u64 {
    let endpoint = Endpoint::parse(&hosts.addresses[node - 1]).expect("invalid address");
    let mut client =
        Client::new(client::Options { fixed: true, ..client::Options::new(vec![endpoint]) });
    parse_counter(&eventually(|| client.query_bytes("counter", b"0")).answer)
}

fn parse_counter(reply: &[u8]) -> u64 {
    String::from_utf8_lossy(reply).parse().expect("the reply isn't a number")
}

/// A state machine whose snapshot iterator yields endless errors once any command has been applied.
/// With `ONLY_FILES`, it fails only when writing a snapshot file, not when computing the hash.
#[derive(Default)]
struct FailingSnapshotMachine<const ONLY_FILES: bool> {
    is_broken: bool,
}

impl<const ONLY_FILES: bool> StateMachine for FailingSnapshotMachine<ONLY_FILES> {
    const NAME: &'static str = "brittle";
    type Command<'a> = ();

    fn decode(_: &[u8]) -> Result<(), Error> {
        Ok(())
    }
    fn apply(&mut self, _: &Context<'_>, (): (), _: &mut BytesMut) {
        self.is_broken = true;
    }
    fn query(&self, _: &Context<'_>, _: &[u8], _: &mut BytesMut) -> Result<(), Error> {
        Ok(())
    }
    fn snapshot(&self) -> SnapshotChunks {
        let is_broken = self.is_broken;
        Box::new(iter::from_fn(move || {
            let is_for_file = thread::current().name() == Some("raft-snapshot");
            (is_broken && (is_for_file || !ONLY_FILES)).then(|| Err("no ink".into()))
        }))
    }
    fn restore(&mut self, _: &Context<'_>, _: &[u8]) -> Result<(), Error> {
        Ok(())
    }
}

fn start_single_node<M: StateMachine>() -> (Node<M>, TempDir) {
    lone_node::deadline::start();
    let directory = TempDir::new().expect("failed to create a temporary directory");
    let path = directory.path().join("raft.ini");
    std::fs::write(&path, lone_node::config_text(lone_node::free_port(), "", ""))
        .expect("failed to write raft.ini");
    let node = Node::start(Options::new(path, "1")).expect("the node failed to start");
    (node, directory)
}

fn assert_stops_with_snapshot_error<M: StateMachine>() {
    let (node, _directory) = start_single_node::<M>();
    let mut client = node.client();
    while !node.has_stopped() {
        let snapshot = client.with_time_limit(Duration::from_secs(1), |client| {
            client.propose_bytes(M::NAME, b"")?;
            client.take_snapshot()
        });
        assert!(snapshot.is_err());
    }
    let error = node.wait().expect_err("the node must fail");
    assert!(error.text.contains("can't encode its state: no ink"), "{error}");
    assert!(!error.text.contains("panicked"), "{error}");
    // 134 is the exit code for a bug.
    assert_eq!(node.shut_down().expect_err("the node must fail").code, 134);
}

#[test]
fn snapshot_error_is_returned_to_the_program() {
    assert_stops_with_snapshot_error::<FailingSnapshotMachine<true>>();
}

#[test]
fn default_hash_error_is_returned_without_panic() {
    assert_stops_with_snapshot_error::<FailingSnapshotMachine<false>>();
}

#[test]
#[should_panic(expected = "no ink")]
fn calling_default_hash_directly_panics_on_error() {
    FailingSnapshotMachine::<false> { is_broken: true }.hash();
}

#[tokio::test]
async fn async_task_can_wait_for_shutdown() {
    let (node, _directory) = start_single_node::<FailingSnapshotMachine<true>>();
    let (outcome, ()) = tokio::join!(node.stopped(), async { node.begin_shutdown() });
    outcome.unwrap();
    assert!(node.has_stopped());
    node.stopped().await.unwrap();
}

fn free_address() -> String {
    format!("127.0.0.1:{}", lone_node::free_port())
}

/// Starts the node with the last of `addresses`. It joins the cluster, unless it is the only node.
fn start_last_node(addresses: &[String]) -> (Node<FailingSnapshotMachine<true>>, TempDir) {
    lone_node::deadline::start();
    let directory = TempDir::new().expect("failed to create a temporary directory");
    let mut options = Options::without_file(
        addresses.len() as u16,
        (1..).zip(addresses),
        directory.path().join("data"),
    );
    options.join = addresses.len() > 1;
    options.set.push("Cluster.Name=coded".to_owned());
    (Node::start(options).expect("the node failed to start"), directory)
}

/// Retries a request that may time out on a busy host.
fn eventually<T>(mut call: impl FnMut() -> Result<T, ClientError>) -> T {
    const MAX_RETRIES: usize = 10;
    let result = (0..MAX_RETRIES).find_map(|_| call().ok());
    result.unwrap_or_else(|| call().expect("the request failed after all retries"))
}

/// Reruns the current test in a child process that has `variable` set to `wrong`, and checks that it
/// passes there. Returns whether this is that child.
fn is_child_process(variable: &str) -> bool {
    if env::var_os(variable).is_some() {
        return true;
    }
    let mut child = Command::new(env::current_exe().expect("the test has no executable"));
    child.args(["--exact", thread::current().name().expect("a test's thread has its name")]);
    let output = child.env(variable, "wrong").output().expect("failed to run the test");
    assert!(String::from_utf8_lossy(&output.stdout).contains(" 1 passed"), "{output:?}");
    false
}

#[test]
fn programmatic_settings_ignore_the_environment() {
    if !is_child_process("RAFT_CLUSTER_ELECTIONTIMEOUT") {
        return;
    }
    let (node, directory) = start_last_node(&[free_address()]);
    assert_eq!(eventually(|| node.client().status()).cluster_name, "coded");
    assert!(directory.path().join("data/identity").exists());
    node.shut_down().unwrap();
}

#[test]
fn invalid_programmatic_settings_are_rejected() {
    let directory = TempDir::new().unwrap();
    let address = free_address();
    for nodes in [vec![], vec![(1, "no\nhost:1")], vec![(2, &*address)], vec![(1, &*address); 2]] {
        let options = Options::without_file(1, nodes, directory.path());
        let error = Node::<FailingSnapshotMachine<true>>::start(options).err().unwrap();
        // 78 is the exit code for a configuration error.
        assert_eq!(error.code, 78, "{error}");
    }
}

#[test]
fn program_adds_member_and_removes_leader() {
    let addresses = [free_address(), free_address()];
    let (first_node, _first_directory) = start_last_node(&addresses[..1]);
    let (second_node, _second_directory) = start_last_node(&addresses);
    let mut client = second_node.client();
    let endpoint = Endpoint::parse(&addresses[1]).unwrap();
    // Adding and removing a member are idempotent.
    for _ in 0..2 {
        eventually(|| client.add_member(&endpoint));
        let configuration = eventually(|| client.status()).configuration;
        assert_eq!(
            configuration.members().iter().filter(|member| member.standing.votes()).count(),
            2
        );
    }

    let other_addresses = [addresses[0].clone(), free_address()];
    let (duplicate_node, _duplicate_directory) = start_last_node(&other_addresses);
    let rejection = client.add_member(&Endpoint::parse(&other_addresses[1]).unwrap()).unwrap_err();
    assert!(matches!(rejection, ClientError::Refused(_)), "{rejection}");
    drop(duplicate_node);

    for _ in 0..2 {
        eventually(|| client.remove_member(first_node.id()));
        assert_eq!(eventually(|| client.status()).configuration.members().len(), 1);
    }
    assert!(matches!(client.remove_member(second_node.id()), Err(ClientError::Refused(_))));
    second_node.shut_down().unwrap();
}

#[tokio::test]
async fn node_has_async_client_and_metrics_without_http_port() {
    let (node, _directory) = start_single_node::<FailingSnapshotMachine<true>>();
    assert!(node.metrics().unwrap().contains("raft_up{node=\"1\"} 1"));
    eventually(|| node.client().query_bytes("brittle", b""));
    node.async_client().query_bytes("brittle", b"").await.unwrap();
    assert!(node.metrics().is_some());
    node.begin_shutdown();
    node.wait().unwrap();
    assert_eq!(node.metrics(), None);
}

#[test]
fn context_can_be_built_for_unit_tests() {
    let context = Context::for_test(Index(7), LogTime(9)).with_user("ann").with_session(b"web");
    assert_eq!((context.index(), context.time()), (Index(7), LogTime(9)));
    assert_eq!((context.user(), context.session()), (Some("ann"), Some(&b"web"[..])));
}
