//! The ledger of examples/ledger, as processes of its own and inside this one.

#[path = "../../examples/ledger/machine.rs"]
mod machine;

use std::process::Command;
use std::sync::mpsc::channel;
use std::time::Duration;

use machine::Ledger;
use raft_node::client::{Client, Options};
use raft_node::embedded::{self, Node};
use raft_node::machine::{BytesMut, Chunks, Context, Error, StateMachine};

use crate::bench::{Cluster, PATIENCE, Shape, program, raft_ctl, wait_for};
use crate::coordination::example;

/// Runs a command. Returns whether it succeeded, and all that it printed.
fn run(command: &mut Command, words: &str) -> (bool, String) {
    let output = command.args(words.split(' ')).output().expect("it can be started");
    let printed = [output.stdout, output.stderr].concat();
    (output.status.success(), String::from_utf8_lossy(&printed).into_owned())
}

fn ledger(cluster: &Cluster, words: &str) -> (bool, String) {
    run(program(&example("ledger")).env("RAFT_CONFIG", cluster.config_path()), words)
}

fn patient(cluster: &Cluster) -> Client {
    Client::new(Options { timeout: PATIENCE, ..cluster.options(cluster.ids()) })
}

fn open(account: &str) -> machine::Command {
    machine::Command::Open { account: account.into(), balance: 100 }
}

#[test]
fn the_ledger_outlives_its_leader_and_raft_ctl_works_on_it() {
    let mut cluster = Cluster::new(&Shape::default());
    cluster.ids().for_each(|id| cluster.start_node_of(id, &example("ledger")));
    let mut client = patient(&cluster);
    client.open_session(b"test").unwrap();
    assert_eq!(client.propose::<Ledger>(&open("ann")).unwrap().answer, Ok(()));
    assert_eq!(ledger(&cluster, "open bob 0"), (true, String::new()));
    assert!(ledger(&cluster, "transfer bob ann 1").1.contains("not enough money"));

    let file = cluster.directory().join("ledger.snap").display().to_string();
    let data = cluster.data_directory(1).display().to_string();
    for (words, expected) in [
        ("status", "LEADER"),
        ("health", "healthy"),
        ("members ls", "voter"),
        (&format!("snapshot save --trigger {file}"), "verified"),
        (&format!("snapshot verify {file}"), "  ok"),
        ("hash", "equal at entry"),
        (&format!("log dump {data}"), "ledger {\"Open\":{\"account\":\"ann\",\"balance\":100}}"),
        ("explain", "term"),
    ] {
        let mut last = (false, String::new());
        wait_for(words, || {
            last = run(&mut raft_ctl(&cluster), words);
            last.0.then_some(())
        });
        assert!(last.1.contains(expected), "{words}: {}", last.1);
    }
    for words in ["put k v", "get k", "scan", "watch k"] {
        let (has_worked, text) = run(&mut raft_ctl(&cluster), words);
        let is_named = text.contains("runs the state machine \"ledger\", not the key-value store");
        assert!(!has_worked && is_named && !text.contains("newer version"), "{words}: {text}");
    }

    let has_snapshot = |id| Client::new(cluster.options([id])).snapshots().ok()?.pop();
    cluster.ids().for_each(|id| _ = wait_for("a snapshot", || has_snapshot(id)));
    let leader = wait_for("a leader", || client.status().ok()?.leader).number();
    cluster.node(leader).kill();
    let (from, to) = ("ann".to_owned(), "bob".to_owned());
    let transfer = machine::Command::Transfer { from, to, amount: 30 };
    assert_eq!(client.propose::<Ledger>(&transfer).unwrap().answer, Ok(()));
    assert_eq!(ledger(&cluster, "balances"), (true, "ann 70\nbob 30\n".to_owned()));

    let mut store = cluster.spawn_node(leader, &[]);
    assert_eq!(store.wait(), 78);
    assert!(store.output().contains("was written by the state machine"), "{}", store.output());
    cluster.start_node_of(leader, &example("ledger"));
    wait_for("all agree", || run(&mut raft_ctl(&cluster), "health").0.then_some(()));
}

#[test]
fn a_peer_and_a_log_of_another_machine_are_refused_by_name() {
    let mut cluster = Cluster::new(&Shape::default());
    cluster.start_node_of(1, &example("ledger"));
    cluster.start_node(2);
    cluster
        .node(1)
        .wait_for_output("runs the key-value store, and the other one the state machine");
    cluster.node(2).wait_for_output("and the other one the key-value store");

    cluster.node(1).kill();
    [1, 3].into_iter().for_each(|id| cluster.start_node(id));
    patient(&cluster).put(b"k", b"v").unwrap();
    cluster.node(1).kill();
    let refused = Node::<Ledger>::start(embedded::Options::new(cluster.config_path(), "1"));
    let refused = refused.err().expect("it has the store's log");
    assert!(refused.text.contains("has the log of the key-value store"), "{refused}");
}

#[test]
fn embedded_nodes_tell_who_leads_and_start_again_in_the_same_process() {
    let cluster = Cluster::new(&Shape::default());
    let (tell, leaders) = channel();
    let start = |id: u16| {
        let (mut options, tell) =
            (embedded::Options::new(cluster.config_path(), id.to_string()), tell.clone());
        options.on_leadership = Box::new(move |leads, _| {
            if leads {
                tell.send(id).unwrap_or(())
            }
        });
        Node::<Ledger>::start(options).unwrap()
    };
    // Alone it forms no cluster, and must let go of its directory all the same.
    start(1).shut_down().unwrap();
    let mut nodes: Vec<_> = cluster.ids().map(start).collect();
    let first = leaders.recv_timeout(PATIENCE).unwrap();
    let mut client = nodes[0].client();
    wait_for("a session", || client.open_session(b"test").ok());
    assert_eq!(client.propose::<Ledger>(&open("ann")).unwrap().answer, Ok(()));

    nodes.remove(usize::from(first) - 1).shut_down().unwrap();
    while leaders.recv_timeout(PATIENCE).unwrap() == first {}
    nodes.into_iter().for_each(|node| node.shut_down().unwrap());
    let nodes: Vec<_> = cluster.ids().map(start).collect();
    let balances = wait_for("an answer", || nodes[0].client().query::<Ledger>(&()).ok()).answer;
    assert_eq!(balances["ann"], 100);
    nodes.into_iter().for_each(|node| node.shut_down().unwrap());
}

#[derive(Default)]
struct Faulty;

impl StateMachine for Faulty {
    const NAME: &'static str = "faulty";
    type Command<'a> = ();

    fn decode(_: &[u8]) -> Result<(), Error> {
        Ok(())
    }
    fn apply(&mut self, _: &Context<'_>, (): (), _: &mut BytesMut) {
        panic!("a bug");
    }
    fn query(&self, _: &Context<'_>, _: &[u8], _: &mut BytesMut) -> Result<(), Error> {
        panic!("another bug");
    }
    fn snapshot(&self) -> Chunks {
        Box::new(std::iter::empty())
    }
    fn restore(&mut self, _: &Context<'_>, _: &[u8]) -> Result<(), Error> {
        Ok(())
    }
}

#[test]
fn a_panic_of_the_machine_stops_an_embedded_node_and_ends_its_leadership() {
    for (is_query, expected) in [(false, "panicked while it applied entry"), (true, "has panicked")]
    {
        let cluster = Cluster::new(&Shape { nodes: 1, ..Shape::default() });
        let (mut options, (tell, leads)) =
            (embedded::Options::new(cluster.config_path(), "1"), channel());
        options.on_leadership = Box::new(move |leads, _| tell.send(leads).unwrap_or(()));
        let node = Node::<Faulty>::start(options).unwrap();
        while !leads.recv_timeout(PATIENCE).unwrap() {}
        let timeout = Duration::from_millis(500);
        let mut client = Client::new(Options { timeout, ..cluster.options([1]) });
        wait_for("it stops", || {
            match is_query {
                true => assert!(client.query_bytes("faulty", b"").is_err()),
                false => assert!(client.propose_bytes("faulty", b"").is_err()),
            }
            node.has_stopped().then_some(())
        });
        let stopped = node.shut_down().unwrap_err();
        assert!(stopped.text.contains(expected), "{stopped}");
        assert_eq!(leads.try_iter().last(), Some(false));
    }
}
