//! The ledger of examples/ledger, as processes of its own and inside this one.

#[path = "../../../examples/ledger/machine.rs"]
mod machine;

use std::collections::BTreeMap;
use std::process::Command;
use std::sync::mpsc::channel;
use std::time::Duration;
use std::{env, fs};

use machine::Ledger;
use raft_client::{Client, Failure, Options, Pipeline};
use raft_node::embedded::{self, Node};
use raft_server::MachineType;
use raft_state::machine::{BytesMut, Chunks, Context, Error, SerdeMachine, StateMachine};
use raft_test_cluster::harness::{
    Cluster, NOTHING_STAYS, PATIENCE, Process, Shape, assert_healthy, lead, program, raft_ctl,
    tool, wait_for, wait_until,
};
use rustix::process::Signal;
use serde::{Deserialize, Serialize};

use crate::archive::{Archive, restore_cluster};
use crate::coordination::example;
use crate::damage::damage_first_segment;
use crate::members::place;

/// Runs a command. Returns whether it succeeded, and all that it printed.
fn run(command: &mut Command, words: &str) -> (bool, String) {
    let output = command.args(words.split(' ')).output().expect("it can be started");
    let printed = [output.stdout, output.stderr].concat();
    (output.status.success(), String::from_utf8_lossy(&printed).into_owned())
}

fn ledger(cluster: &Cluster, words: &str) -> (bool, String) {
    let mut ledger = program(&example("ledger"));
    run(ledger.current_dir(cluster.directory()).env("RAFT_CONFIG", cluster.config_path()), words)
}

/// Repeats a command of `raft-ctl` until it succeeds. Returns what it printed.
#[track_caller]
pub(crate) fn ctl(cluster: &Cluster, words: &str) -> String {
    wait_for(words, || {
        let (has_worked, text) = run(&mut raft_ctl(cluster), words);
        has_worked.then_some(text)
    })
}

/// Makes nodes 1 to 3 remove the beginning of their logs, by killing and starting each.
///
/// Only whole segments are removed, and each start begins one. But a new leader may replace the last entry
/// of the old segment. That segment can then only be removed with the new one, which needs another start.
#[track_caller]
pub(crate) fn compact_short_logs(cluster: &mut Cluster) {
    for id in 1..=3 {
        cluster.node(id).kill();
        cluster.start_node(id);
    }
    wait_until("the logs to be compacted", || {
        for id in 1..=3 {
            if cluster.node(id).output().contains("log_end_replaced") {
                cluster.node(id).kill();
                cluster.start_node(id);
            }
        }
        ctl(cluster, "snapshot trigger");
        (1..=3).all(|id| cluster.wait_for_status(id).first.0 > 1)
    });
}

/// A cluster whose nodes will run the ledger.
fn ledgers(shape: &Shape) -> Cluster {
    let mut cluster = Cluster::new(shape);
    cluster.program = example("ledger");
    cluster
}

/// Opens an account with the ledger's own client, however many attempts that takes.
#[track_caller]
fn open_with_program(cluster: &Cluster, account: &str) {
    wait_for("an account", || {
        let (has_worked, text) = ledger(cluster, &format!("open {account} 100"));
        (has_worked || text.contains("exists")).then_some(())
    });
}

#[track_caller]
fn balances(cluster: &Cluster) -> String {
    wait_for("the balances", || Some(ledger(cluster, "balances")).filter(|it| it.0)).1
}

/// Waits until this node has applied the account.
#[track_caller]
fn wait_for_account(cluster: &Cluster, id: u16, account: &str) -> u64 {
    let mut stale = cluster.stale_client_of([id]);
    wait_for(account, || stale.query::<Ledger>(&()).ok()?.answer.remove(account))
}

/// Set in the process that [`this_test_again`] starts.
const AGAIN: &str = "RUNS_ONE_TEST_AGAIN";

/// The command that runs the present test in a process of its own.
fn this_test_again() -> Command {
    let mut command = program(&env::current_exe().expect("it runs"));
    command.arg("--exact").arg(std::thread::current().name().expect("a test")).env(AGAIN, "1");
    command
}

fn open(account: &str) -> machine::Command {
    machine::Command::Open { account: account.into(), balance: 100 }
}

#[test]
fn the_ledger_outlives_its_leader_and_raft_ctl_works_on_it() {
    let mut cluster = ledgers(&Shape::default());
    cluster.start_all();
    let mut client = cluster.patient_client();
    client.open_session(b"test").unwrap();
    assert_eq!(client.propose::<Ledger>(&open("ann")).unwrap().answer, Ok(()));
    open_with_program(&cluster, "bob");
    let overdraw = || ledger(&cluster, "transfer bob ann 101").1.contains("not enough money");
    wait_for("the ledger to refuse", || overdraw().then_some(()));

    cluster.wait_until_all_have_caught_up();
    assert_healthy(&cluster);
    let file = cluster.directory().join("ledger.snap").display().to_string();
    let data = cluster.data_directory(1).display().to_string();
    for (words, expected) in [
        ("status", "LEADER"),
        ("members ls", "voter"),
        (&format!("snapshot save --trigger {file}"), "verified"),
        (&format!("snapshot verify {file}"), "  ok"),
        ("hash", "equal at entry"),
        (&format!("log dump {data}"), "ledger {\"Open\":{\"account\":\"ann\",\"balance\":100}}"),
        ("explain", "term"),
    ] {
        let text = ctl(&cluster, words);
        assert!(text.contains(expected), "{words}: {text}");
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
    assert_eq!(balances(&cluster), "ann 70\nbob 130\n");

    cluster.start_node_of(leader, &tool("raft"));
    assert_eq!(cluster.node(leader).wait(), 78);
    cluster.node(leader).wait_for_output("was written by the state machine");
    cluster.start_node(leader);
    cluster.wait_until_all_have_caught_up();

    let mut restored = ledgers(&Shape { nodes: 1, ..Shape::default() });
    restored.start_node_with(1, &["--restore", &file]);
    assert_eq!(balances(&restored), "ann 100\nbob 100\n");
}

#[test]
fn a_ledger_has_tls_and_users() {
    let mut cluster = ledgers(&Shape::default());
    cluster.configure("[Tls]\nMode = require\nDirectory = tls");
    ctl(&cluster, "tls init");
    cluster.start_all();
    open_with_program(&cluster, "ann");
    let plain = || cluster.client().try_get("k").unwrap_err().to_string();
    wait_for("a plain client's refusal", || plain().contains("TLS").then_some(()));
    for words in [
        "role set root --admin",
        "role set auditor --read ledger",
        "user add boss --role root",
        "user add admin --role auditor",
    ] {
        ctl(&cluster, words);
    }
    let token = ctl(&cluster, "user token boss --json");
    let token = token.split("\"token\":\"").nth(1).and_then(|rest| rest.split('"').next());
    fs::write(cluster.directory().join("token"), token.unwrap()).unwrap();
    ctl(&cluster, "--token-file token user enable boss");
    // The ledger's client has the certificate of the user admin.
    assert_eq!(balances(&cluster), "ann 100\n");
    wait_for("the refusal of a write", || {
        let (has_worked, text) = ledger(&cluster, "open bob 1");
        assert!(!has_worked, "{text}");
        text.contains("user admin may not write").then_some(())
    });
    ctl(&cluster, "--token-file token role set auditor --read ledger --write ledger");
    open_with_program(&cluster, "bob");
}

#[test]
fn a_ledger_repairs_its_log_and_gives_a_new_member_its_snapshot() {
    let mut cluster = ledgers(&Shape { spares: 1, ..Shape::default() });
    cluster.configure(NOTHING_STAYS);
    cluster.start_all();
    open_with_program(&cluster, "ann");
    (1..=3).for_each(|id| _ = wait_for_account(&cluster, id, "ann"));
    damage_first_segment(&mut cluster, 2);
    cluster.start_node(2);
    cluster.node(2).wait_for_output("log_repaired");

    compact_short_logs(&mut cluster);
    cluster.start_node_with(4, &["--join"]);
    ctl(&cluster, &format!("members add {}", place(&cluster, 4)));
    cluster.node(4).wait_for_output("snapshot_installed");
    assert_eq!(wait_for_account(&cluster, 4, "ann"), 100);
}

#[test]
fn a_ledger_starts_all_its_nodes() {
    let cluster = Cluster::new(&Shape::default());
    let mut command = program(&example("ledger"));
    command.current_dir(cluster.directory()).arg("--all");
    let mut all = Process::start(command, "all nodes", cluster.directory().join("output"));
    open_with_program(&cluster, "ann");
    all.signal(Signal::INT);
    assert_eq!(all.wait(), 0);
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
    cluster.patient_client().put(b"k", b"v").unwrap();
    cluster.node(1).kill();
    let refused = Node::<Ledger>::start(embedded::Options::new(cluster.config_path(), "1"));
    let refused = refused.err().expect("it has the store's log");
    assert!(refused.text.contains("has the log of the key-value store"), "{refused}");
}

#[test]
fn embedded_nodes_tell_who_leads_and_start_again_in_the_same_process() {
    // The logger is the whole process's. And a process that another test starts holds a node's lock
    // and port until its `exec`, so that the node couldn't start again at once.
    if env::var_os(AGAIN).is_none() {
        let (has_worked, text) = run(&mut this_test_again(), "--nocapture");
        return assert!(has_worked && text.contains(" 1 passed"), "{text}");
    }
    let silent = env_logger::Builder::new().filter_level(log::LevelFilter::Off).build();
    log::set_logger(Box::leak(embedded::recording(silent))).unwrap();
    log::set_max_level(log::LevelFilter::Debug);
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
    let _ = wait_for("an account", || client.propose::<Ledger>(&open("ann")).ok());
    let mut pipeline = Pipeline::open(cluster.patient(), b"many").unwrap();
    pipeline.propose::<Ledger>(&open("bob")).unwrap();
    assert_eq!(pipeline.receive_reply::<Ledger>().unwrap().unwrap().1.unwrap().answer, Ok(()));
    let remembered = wait_for("the reply", || client.remembered::<Ledger>(b"many", 1).ok());
    assert_eq!(remembered.answer.unwrap().answer, Ok(()));

    nodes.remove(usize::from(first) - 1).shut_down().unwrap();
    while leaders.recv_timeout(PATIENCE).unwrap() == first {}
    nodes.into_iter().for_each(|node| node.shut_down().unwrap());
    let nodes: Vec<_> = cluster.ids().map(start).collect();
    let balances = wait_for("an answer", || nodes[0].client().query::<Ledger>(&()).ok()).answer;
    assert_eq!(balances["ann"], 100);
    // Each node has its own events, also those of its earlier starts.
    wait_for("7 starts and 4 stops among the events", || {
        let events = ctl(&cluster, "events --json");
        let count = |event| events.matches(&format!("\"event\":\"{event}\"")).count();
        ((count("node_started"), count("stopped")) == (7, 4)).then_some(())
    });
    nodes.into_iter().for_each(|node| node.shut_down().unwrap());
}

/// The ledger's next version, made as docs/embedding.md says.
#[derive(Clone, Default, Serialize, Deserialize)]
struct NewLedger {
    accounts: BTreeMap<String, u64>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    closed: Vec<String>,
}

#[derive(Serialize, Deserialize)]
enum NewCommand {
    Open { account: String, balance: u64 },
    Close { account: String },
}

impl SerdeMachine for NewLedger {
    const NAME: &'static str = "ledger";
    type Command = NewCommand;
    type Reply = Result<(), String>;
    type Query = ();
    type Answer = NewLedger;

    fn apply(&mut self, _: &Context<'_>, command: NewCommand) -> Result<(), String> {
        match command {
            NewCommand::Open { account, balance } => drop(self.accounts.insert(account, balance)),
            NewCommand::Close { account } => self.closed.push(account),
        }
        Ok(())
    }

    fn query(&self, _: &Context<'_>, (): ()) -> NewLedger {
        self.clone()
    }
}

#[test]
fn a_rolling_upgrade_adds_a_command_and_an_old_node_that_meets_it_loses_nothing() {
    let mut cluster = ledgers(&Shape::default());
    cluster.start_all();
    let mut client = cluster.patient_client();
    client.open_session(b"test").unwrap();
    let close = NewCommand::Close { account: "ann".into() };
    let refused = client.propose::<NewLedger>(&close).unwrap_err();
    let is_unknown = refused.to_string().contains("unknown variant `Close`");
    assert!(matches!(refused, Failure::Refused(_)) && is_unknown, "{refused}");
    let upgrade = |cluster: &Cluster, id: &str| {
        Node::<NewLedger>::start(embedded::Options::new(cluster.config_path(), id)).unwrap()
    };
    let mut nodes = Vec::new();
    cluster.wait_until_all_have_caught_up();
    for (id, account) in [(1, "ann"), (2, "bob")] {
        cluster.node(id).kill();
        nodes.push(upgrade(&cluster, &id.to_string()));
        assert_eq!(client.propose::<Ledger>(&open(account)).unwrap().answer, Ok(()));
        ctl(&cluster, "snapshot trigger");
        cluster.wait_until_all_have_caught_up();
    }

    // Too early: node 3 is still old.
    wait_for("a new leader to take it", || {
        lead(&cluster, 1);
        client.propose::<NewLedger>(&close).ok()
    });
    assert_eq!(cluster.node(3).wait(), 78);
    cluster.node(3).wait_for_output("unknown variant `Close`");
    nodes.push(upgrade(&cluster, "3"));
    ctl(&cluster, "snapshot trigger");
    cluster.wait_until_all_have_caught_up();
    let mut stale = cluster.stale_client_of([3]);
    let state = wait_for("an answer", || stale.query::<NewLedger>(&()).ok()).answer;
    assert!(state.accounts.keys().eq(["ann", "bob"]) && state.closed[0] == "ann");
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

#[test]
fn a_panic_in_apply_ends_a_program_and_names_the_entry() {
    if env::var_os(AGAIN).is_some() {
        let words = ["faulty", "-n", "1"].map(Into::into);
        let code = raft_node::cli::run_as(MachineType::of::<Faulty>(), words);
        panic!("it has ended in order: {code:?}");
    }
    let cluster = Cluster::new(&Shape { nodes: 1, ..Shape::default() });
    // This test is the program, too.
    let mut command = this_test_again();
    command.current_dir(cluster.directory());
    let mut node = Process::start(command, "faulty", cluster.directory().join("output"));
    let index = cluster.wait_for_leading().last;
    assert!(matches!(
        cluster.patient_client().propose_bytes("faulty", b""),
        Err(Failure::Unknown(_))
    ));
    assert_eq!(node.wait(), 134);
    let output = node.output();
    let (_, named) = output.split_once("panicked while it applied entry ").expect(&output);
    let named: u64 = named.split('@').next().unwrap().parse().unwrap();
    assert!(named > index.0 && output.contains("a bug"), "{output}");
}

#[test]
fn its_own_program_replays_the_archive_of_a_ledger() {
    let mut cluster = ledgers(&Shape::LONE);
    cluster.start_all();
    let archive = Archive::local();
    let archiver = archive.follow(&cluster, "");
    for account in ["in-base", "in-log"] {
        open_with_program(&cluster, account);
        ctl(&cluster, "snapshot trigger");
        archive.wait_until_complete(&cluster);
    }
    drop(archiver);
    let before = balances(&cluster);
    assert!(archive.run(&cluster, "verify --json").expect(2).contains("--program"));
    let program = format!("--program {}", example("ledger").display());
    let verified = archive.run(&cluster, &format!("verify --json {program}")).expect(0);
    assert!(!verified.contains("\"matched_hashes\":0"), "{verified}");
    archive.run(&cluster, &format!("restore ledger.snap {program}")).expect(0);
    restore_cluster(&mut cluster, "ledger.snap");
    assert_eq!(balances(&cluster), before);
}
