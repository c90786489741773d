//! Nodes inside this process, used as an embedding program does.

mod counter;
mod leadership;
mod on_disk;
mod sqlite;

use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;
use std::{env, iter, thread};

use raft_node::client::{self, Client, Endpoint, Failure};
use raft_node::embedded::{Node, Options};
use raft_node::machine::{BytesMut, Chunks, Context, Error, StateMachine};
use raft_node::model::{Index, LogTime};
use raft_test_cluster::lone_node;
use tempfile::TempDir;

use self::counter::{Calls, Counter};

/// The addresses and directories of a cluster.
struct Hosts {
    addresses: Vec<String>,
    root: TempDir,
}

impl Hosts {
    fn new(nodes: u16) -> Hosts {
        lone_node::deadline::start();
        let addresses = (0..nodes).map(|_| free_address()).collect();
        Hosts { addresses, root: TempDir::new().expect("there is room") }
    }

    fn data(&self, node: u16) -> PathBuf {
        self.root.path().join(node.to_string())
    }

    fn options(&self, node: u16) -> Options {
        let mut options = Options::without_file(node, (1..).zip(&self.addresses), self.data(node));
        // A busy host must cause no election.
        options.set.push("Cluster.ElectionTimeout=1s".to_owned());
        options.set.push("Storage.SegmentSize=16MiB".to_owned());
        options
    }

    fn counter(&self, node: u16) -> Counter {
        Counter::open(&self.data(node).join("machine")).expect("it can be read")
    }

    /// Starts a counter on each host. They note their calls together.
    fn start_all(&self) -> (Vec<Node<Counter>>, Calls) {
        let calls = Calls::default();
        let start = |node| {
            let mut counter = self.counter(node);
            counter.calls = calls.clone();
            Node::start_with(self.options(node), counter).expect("it starts")
        };
        ((1..=self.addresses.len() as u16).map(start).collect(), calls)
    }
}

fn in_session<M>(node: &Node<M>) -> Client {
    let mut client = node.client();
    eventually(|| client.open_session(b"test"));
    client
}

fn increment(client: &mut Client) -> u64 {
    number(&client.propose_bytes("counter", b"0").expect("it is applied").answer)
}

/// Reads the counter of this very node, once that is up to date.
fn value_at(hosts: &Hosts, node: usize) -> u64 {
    let endpoint = Endpoint::parse(&hosts.addresses[node - 1]).expect("it is an address");
    let mut client =
        Client::new(client::Options { fixed: true, ..client::Options::new(vec![endpoint]) });
    number(&eventually(|| client.query_bytes("counter", b"0")).answer)
}

fn number(reply: &[u8]) -> u64 {
    String::from_utf8_lossy(reply).parse().expect("it is a number")
}

/// After any command, its chunks are errors without end. With `ONLY_FILES`, those for a hash are still good.
#[derive(Default)]
struct Brittle<const ONLY_FILES: bool> {
    is_broken: bool,
}

impl<const ONLY_FILES: bool> StateMachine for Brittle<ONLY_FILES> {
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
    fn snapshot(&self) -> Chunks {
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

fn start_lone<M: StateMachine>() -> (Node<M>, TempDir) {
    lone_node::deadline::start();
    let directory = TempDir::new().expect("there is room");
    let path = directory.path().join("raft.ini");
    std::fs::write(&path, lone_node::file(lone_node::free_port(), "", "")).expect("there is room");
    let node = Node::start(Options::new(path, "1")).expect("it starts");
    (node, directory)
}

fn assert_stops_with_its_error<M: StateMachine>() {
    let (node, _directory) = start_lone::<M>();
    let mut client = node.client();
    while !node.has_stopped() {
        let snapshot = client.within(Duration::from_secs(1), |client| {
            client.propose_bytes(M::NAME, b"")?;
            client.take_snapshot()
        });
        assert!(snapshot.is_err());
    }
    let stopped = node.wait().expect_err("it has failed");
    assert!(stopped.text.contains("can't encode its state: no ink"), "{stopped}");
    assert!(!stopped.text.contains("panicked"), "{stopped}");
    assert_eq!(node.shut_down().expect_err("it has failed").code, 134);
}

#[test]
fn an_error_in_a_snapshot_comes_back_to_the_program() {
    assert_stops_with_its_error::<Brittle<true>>();
}

#[test]
fn an_error_in_the_default_hash_comes_back_without_a_panic() {
    assert_stops_with_its_error::<Brittle<false>>();
}

#[test]
#[should_panic(expected = "no ink")]
fn a_program_that_calls_the_default_hash_gets_no_wrong_one() {
    Brittle::<false> { is_broken: true }.hash();
}

#[tokio::test]
async fn a_task_waits_for_the_shutdown() {
    let (node, _directory) = start_lone::<Brittle<true>>();
    let (outcome, ()) = tokio::join!(node.stopped(), async { node.begin_shutdown() });
    outcome.unwrap();
    assert!(node.has_stopped());
    node.stopped().await.unwrap();
}

fn free_address() -> String {
    format!("127.0.0.1:{}", lone_node::free_port())
}

/// Starts the last of these nodes. It joins, unless it is the only one.
fn start_last(addresses: &[String]) -> (Node<Brittle<true>>, TempDir) {
    lone_node::deadline::start();
    let directory = TempDir::new().expect("there is room");
    let mut options = Options::without_file(
        addresses.len() as u16,
        (1..).zip(addresses),
        directory.path().join("data"),
    );
    options.join = addresses.len() > 1;
    options.set.push("Cluster.Name=coded".to_owned());
    (Node::start(options).expect("it starts"), directory)
}

/// Repeats a call that may time out on a busy machine.
fn eventually<T>(mut call: impl FnMut() -> Result<T, Failure>) -> T {
    const RETRIES: usize = 10;
    let early = (0..RETRIES).find_map(|_| call().ok());
    early.unwrap_or_else(|| call().expect("it works in the end"))
}

#[test]
fn settings_from_code_ignore_the_environment() {
    const VARIABLE: &str = "RAFT_CLUSTER_ELECTIONTIMEOUT";
    if env::var_os(VARIABLE).is_none() {
        let mut again = Command::new(env::current_exe().unwrap());
        again.args(["--exact", thread::current().name().unwrap()]);
        let output = again.env(VARIABLE, "wrong").output().unwrap();
        return assert!(
            String::from_utf8_lossy(&output.stdout).contains(" 1 passed"),
            "{output:?}"
        );
    }
    let (node, directory) = start_last(&[free_address()]);
    assert_eq!(eventually(|| node.client().status()).cluster_name, "coded");
    assert!(directory.path().join("data/identity").exists());
    node.shut_down().unwrap();
}

#[test]
fn wrong_settings_from_code_are_refused() {
    let directory = TempDir::new().unwrap();
    let good = free_address();
    for nodes in [vec![], vec![(1, "no\nhost:1")], vec![(2, &*good)], vec![(1, &*good); 2]] {
        let options = Options::without_file(1, nodes, directory.path());
        let stopped = Node::<Brittle<true>>::start(options).err().unwrap();
        assert_eq!(stopped.code, 78, "{stopped}");
    }
}

#[test]
fn a_program_adds_a_member_and_removes_the_leader() {
    let addresses = [free_address(), free_address()];
    let (first, _first_directory) = start_last(&addresses[..1]);
    let (second, _second_directory) = start_last(&addresses);
    let mut client = second.client();
    let endpoint = Endpoint::parse(&addresses[1]).unwrap();
    // Each call can be repeated.
    for _ in 0..2 {
        eventually(|| client.add_member(&endpoint));
        let members = eventually(|| client.status()).configuration;
        assert_eq!(members.members().iter().filter(|member| member.standing.votes()).count(), 2);
    }

    let other_addresses = [addresses[0].clone(), free_address()];
    let (twin, _twin_directory) = start_last(&other_addresses);
    let refused = client.add_member(&Endpoint::parse(&other_addresses[1]).unwrap()).unwrap_err();
    assert!(matches!(refused, Failure::Refused(_)), "{refused}");
    drop(twin);

    for _ in 0..2 {
        eventually(|| client.remove_member(first.id()));
        assert_eq!(eventually(|| client.status()).configuration.members().len(), 1);
    }
    assert!(matches!(client.remove_member(second.id()), Err(Failure::Refused(_))));
    second.shut_down().unwrap();
}

#[tokio::test]
async fn a_node_has_an_async_client_and_metrics_without_an_http_port() {
    let (node, _directory) = start_lone::<Brittle<true>>();
    assert!(node.metrics().unwrap().contains("raft_up{node=\"1\"} 1"));
    eventually(|| node.client().query_bytes("brittle", b""));
    node.async_client().query_bytes("brittle", b"").await.unwrap();
    assert!(node.metrics().is_some());
    node.begin_shutdown();
    node.wait().unwrap();
    assert_eq!(node.metrics(), None);
}

#[test]
fn a_unit_test_makes_a_context() {
    let context = Context::for_test(Index(7), LogTime(9)).with_user("ann").with_session(b"web");
    assert_eq!((context.index(), context.time()), (Index(7), LogTime(9)));
    assert_eq!((context.user(), context.session()), (Some("ann"), Some(&b"web"[..])));
}
