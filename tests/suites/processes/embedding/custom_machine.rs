//! Tests of custom state machines, mostly the ledger of examples/ledger, both as separate processes
//! and embedded in the test process.
//!
//! A node exits with 78 if its data needs another program or version, and with 134 if it aborts.

#[path = "../../../../examples/ledger/machine.rs"]
mod machine;

use std::collections::BTreeMap;
use std::env;
use std::process::Command;
use std::sync::mpsc::channel;
use std::time::Duration;

use machine::Ledger;
use raft_client::{Client, ClientError, Options, Pipeline};
use raft_node::embedded::{self, Node};
use raft_server::MachineType;
use raft_state::machine::{BytesMut, Context, Error, SerdeMachine, SnapshotChunks, StateMachine};
use raft_test_cluster::harness::{
    CONVERGING, Cluster, ClusterSpec, NO_LOG_RETENTION, Process, WAIT_TIMEOUT, binary_path,
    isolated_command, make_leader, raft_ctl, wait_for, wait_for_recovery, wait_until,
};
use raft_test_support::certificates::write_private_file;
use rustix::process::Signal;
use serde::{Deserialize, Serialize};

use crate::archive::{Archive, restore_cluster};
use crate::clients::coordination::example_path;
use crate::membership::members::node_address;
use crate::storage::corruption::corrupt_first_segment;

/// Runs a command. Returns whether it succeeded, and its combined output.
fn run_with_args(command: &mut Command, args: &str) -> (bool, String) {
    let output = command.args(args.split(' ')).output().expect("failed to run the program");
    let combined = [output.stdout, output.stderr].concat();
    (output.status.success(), String::from_utf8_lossy(&combined).into_owned())
}

fn run_ledger(cluster: &Cluster, args: &str) -> (bool, String) {
    let mut ledger = isolated_command(&example_path("ledger"));
    run_with_args(
        ledger.current_dir(cluster.directory()).env("RAFT_CONFIG", cluster.config_path()),
        args,
    )
}

/// Retries a `raft-ctl` command until it succeeds, and returns its output.
#[track_caller]
pub(crate) fn retry_ctl(cluster: &Cluster, args: &str) -> String {
    wait_for(args, || {
        let (succeeded, text) = run_with_args(&mut raft_ctl(cluster), args);
        succeeded.then_some(text)
    })
}

/// Makes nodes 1 to 3 compact their logs, by restarting each node.
///
/// Only whole segments are removed, and each restart opens a new one. However, a new leader may
/// replace the last entry of the old segment. That segment can then be removed only together with
/// the new one, which takes another restart.
#[track_caller]
pub(crate) fn restart_and_compact_logs(cluster: &mut Cluster) {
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
        retry_ctl(cluster, "snapshot trigger");
        (1..=3).all(|id| cluster.wait_for_status(id).first.0 > 1)
    });
}

/// A cluster whose nodes will run the ledger.
fn ledger_cluster(spec: &ClusterSpec) -> Cluster {
    let mut cluster = Cluster::new(spec);
    cluster.node_binary = example_path("ledger");
    cluster
}

/// Opens an account with the ledger's command-line client, retrying as needed.
#[track_caller]
fn open_account(cluster: &Cluster, account: &str) {
    wait_for("an account", || {
        let (succeeded, text) = run_ledger(cluster, &format!("open {account} 100"));
        (succeeded || text.contains("exists")).then_some(())
    });
}

#[track_caller]
fn balances(cluster: &Cluster) -> String {
    wait_for("the balances", || Some(run_ledger(cluster, "balances")).filter(|result| result.0)).1
}

/// Waits until node `id` has `account`, and returns its balance.
#[track_caller]
fn wait_for_account(cluster: &Cluster, id: u16, account: &str) -> u64 {
    let mut stale_client = cluster.stale_client_for([id]);
    wait_for(account, || stale_client.query::<Ledger>(&()).ok()?.answer.remove(account))
}

/// Set in the process that [`rerun_current_test`] starts.
const SUBPROCESS_ENV_VAR: &str = "RUNS_ONE_TEST_AGAIN";

/// Returns a command that runs the current test in a separate process.
fn rerun_current_test() -> Command {
    let mut command =
        isolated_command(&env::current_exe().expect("failed to locate the test binary"));
    command
        .arg("--exact")
        .arg(std::thread::current().name().expect("a test thread should have a name"))
        .env(SUBPROCESS_ENV_VAR, "1");
    command
}

fn open_command(account: &str) -> machine::Command {
    machine::Command::Open { account: account.into(), balance: 100 }
}

#[test]
fn ledger_survives_failover_and_works_with_raft_ctl() {
    let mut cluster = ledger_cluster(&ClusterSpec::default());
    cluster.start_all();
    let mut client = cluster.retrying_client();
    client.open_session(b"test").unwrap();
    assert_eq!(client.propose::<Ledger>(&open_command("ann")).unwrap().answer, Ok(()));
    open_account(&cluster, "bob");
    let is_overdraft_rejected =
        || run_ledger(&cluster, "transfer bob ann 101").1.contains("not enough money");
    wait_for("the ledger to reject the overdraft", || is_overdraft_rejected().then_some(()));

    cluster.wait_for_convergence();
    wait_for_recovery(&cluster, CONVERGING);
    let snapshot_path = cluster.directory().join("ledger.snap").display().to_string();
    let data_dir = cluster.data_directory(1).display().to_string();
    for (args, expected) in [
        ("status", "LEADER"),
        ("members ls", "voter"),
        (&format!("snapshot save --trigger {snapshot_path}"), "verified"),
        (&format!("snapshot verify {snapshot_path}"), "  ok"),
        ("hash", "equal at entry"),
        (
            &format!("log dump {data_dir}"),
            "ledger {\"Open\":{\"account\":\"ann\",\"balance\":100}}",
        ),
        ("explain", "term"),
    ] {
        let text = retry_ctl(&cluster, args);
        assert!(text.contains(expected), "{args}: {text}");
    }
    for args in ["put k v", "get k", "scan", "watch k"] {
        let (succeeded, text) = run_with_args(&mut raft_ctl(&cluster), args);
        let mentions_ledger =
            text.contains("runs the state machine \"ledger\", not the key-value store");
        assert!(!succeeded && mentions_ledger && !text.contains("newer version"), "{args}: {text}");
    }

    let last_snapshot = |id| Client::new(cluster.client_options([id])).snapshots().ok()?.pop();
    cluster.ids().for_each(|id| _ = wait_for("a snapshot", || last_snapshot(id)));
    let leader = wait_for("a leader", || client.status().ok()?.leader).number();
    cluster.node(leader).kill();
    let (from, to) = ("ann".to_owned(), "bob".to_owned());
    let transfer = machine::Command::Transfer { from, to, amount: 30 };
    assert_eq!(client.propose::<Ledger>(&transfer).unwrap().answer, Ok(()));
    assert_eq!(balances(&cluster), "ann 70\nbob 130\n");

    cluster.start_node_with_binary(leader, &binary_path("raft"));
    assert_eq!(cluster.node(leader).wait(), 78);
    cluster.node(leader).wait_for_output("was written by the state machine");
    cluster.start_node(leader);
    cluster.wait_for_convergence();

    let mut restored_cluster =
        ledger_cluster(&ClusterSpec { node_count: 1, ..ClusterSpec::default() });
    restored_cluster.start_node_with(1, &["--restore", &snapshot_path]);
    assert_eq!(balances(&restored_cluster), "ann 100\nbob 100\n");
}

#[test]
fn ledger_supports_tls_and_users() {
    let mut cluster = ledger_cluster(&ClusterSpec::default());
    cluster.append_config("[Tls]\nMode = require\nDirectory = tls");
    retry_ctl(&cluster, "tls init");
    cluster.start_all();
    open_account(&cluster, "ann");
    let plaintext_error = || cluster.client().try_get("k").unwrap_err().to_string();
    wait_for("a plaintext client to be rejected", || {
        plaintext_error().contains("TLS").then_some(())
    });
    for args in [
        "role set root --admin",
        "role set auditor --read ledger",
        "user add boss --role root",
        "user add admin --role auditor",
    ] {
        retry_ctl(&cluster, args);
    }
    let token = retry_ctl(&cluster, "user token boss --json");
    let token = token.split("\"token\":\"").nth(1).and_then(|rest| rest.split('"').next());
    write_private_file(&cluster.directory().join("token"), token.unwrap());
    retry_ctl(&cluster, "--token-file token user enable boss");
    // The ledger's client has the certificate of the user admin.
    assert_eq!(balances(&cluster), "ann 100\n");
    wait_for("the write to be rejected", || {
        let (succeeded, text) = run_ledger(&cluster, "open bob 1");
        assert!(!succeeded, "{text}");
        text.contains("user admin may not write").then_some(())
    });
    retry_ctl(&cluster, "--token-file token role set auditor --read ledger --write ledger");
    open_account(&cluster, "bob");
}

#[test]
fn ledger_repairs_log_and_sends_snapshot_to_new_member() {
    let mut cluster = ledger_cluster(&ClusterSpec { spare_count: 1, ..ClusterSpec::default() });
    cluster.append_config(NO_LOG_RETENTION);
    cluster.start_all();
    open_account(&cluster, "ann");
    (1..=3).for_each(|id| _ = wait_for_account(&cluster, id, "ann"));
    corrupt_first_segment(&mut cluster, 2);
    cluster.start_node(2);
    cluster.node(2).wait_for_output("log_repaired");

    restart_and_compact_logs(&mut cluster);
    cluster.start_node_with(4, &["--join"]);
    retry_ctl(&cluster, &format!("members add {}", node_address(&cluster, 4)));
    cluster.node(4).wait_for_output("snapshot_installed");
    assert_eq!(wait_for_account(&cluster, 4, "ann"), 100);
}

#[test]
fn ledger_program_can_supervise_all_nodes() {
    let cluster = Cluster::new(&ClusterSpec::default());
    let mut command = isolated_command(&example_path("ledger"));
    command.current_dir(cluster.directory()).arg("--all");
    let mut supervisor = Process::start(command, "all nodes", cluster.directory().join("output"));
    open_account(&cluster, "ann");
    supervisor.signal(Signal::INT);
    assert_eq!(supervisor.wait(), 0);
}

#[test]
fn peer_or_log_of_different_state_machine_is_rejected() {
    let mut cluster = Cluster::new(&ClusterSpec::default());
    cluster.start_node_with_binary(1, &example_path("ledger"));
    cluster.start_node(2);
    cluster
        .node(1)
        .wait_for_output("runs the key-value store, and the other one the state machine");
    cluster.node(2).wait_for_output("and the other one the key-value store");

    cluster.node(1).kill();
    [1, 3].into_iter().for_each(|id| cluster.start_node(id));
    cluster.retrying_client().put(b"k", b"v").unwrap();
    cluster.node(1).kill();
    let error = Node::<Ledger>::start(embedded::Options::new(cluster.config_path(), "1"));
    let error = error.err().expect("the key-value store's log should be rejected");
    assert!(error.text.contains("has the log of the key-value store"), "{error}");
}

#[test]
fn embedded_nodes_report_leadership_and_restart_in_same_process() {
    // This test needs its own process, because the logger is global. Also, a child that another
    // test forks holds a node's lock and port until its `exec`, which would prevent an immediate
    // restart.
    if env::var_os(SUBPROCESS_ENV_VAR).is_none() {
        let (succeeded, text) = run_with_args(&mut rerun_current_test(), "--nocapture");
        return assert!(succeeded && text.contains(" 1 passed"), "{text}");
    }
    let silent_logger = env_logger::Builder::new().filter_level(log::LevelFilter::Off).build();
    log::set_logger(Box::leak(embedded::recording_logger(silent_logger))).unwrap();
    log::set_max_level(log::LevelFilter::Debug);
    let cluster = Cluster::new(&ClusterSpec::default());
    let (leader_tx, leader_rx) = channel();
    let start_node = |id: u16| {
        let (mut options, leader_tx) =
            (embedded::Options::new(cluster.config_path(), id.to_string()), leader_tx.clone());
        options.on_leadership = Box::new(move |is_leader, _| {
            if is_leader {
                leader_tx.send(id).unwrap_or(())
            }
        });
        Node::<Ledger>::start(options).unwrap()
    };
    // A node that can't bootstrap alone must still release its directory on shutdown.
    start_node(1).shut_down().unwrap();
    let mut nodes: Vec<_> = cluster.ids().map(start_node).collect();
    let first_leader = leader_rx.recv_timeout(WAIT_TIMEOUT).unwrap();
    let mut client = nodes[0].client();
    wait_for("a session", || client.open_session(b"test").ok());
    let _ = wait_for("an account", || client.propose::<Ledger>(&open_command("ann")).ok());
    let mut pipeline = Pipeline::open(cluster.retrying_options(), b"many").unwrap();
    pipeline.propose::<Ledger>(&open_command("bob")).unwrap();
    assert_eq!(pipeline.receive_reply::<Ledger>().unwrap().unwrap().1.unwrap().answer, Ok(()));
    let cached = wait_for("the reply", || client.cached_response::<Ledger>(b"many", 1).ok());
    assert_eq!(cached.answer.unwrap().answer, Ok(()));

    nodes.remove(usize::from(first_leader) - 1).shut_down().unwrap();
    while leader_rx.recv_timeout(WAIT_TIMEOUT).unwrap() == first_leader {}
    nodes.into_iter().for_each(|node| node.shut_down().unwrap());
    let nodes: Vec<_> = cluster.ids().map(start_node).collect();
    let balances = wait_for("a response", || nodes[0].client().query::<Ledger>(&()).ok()).answer;
    assert_eq!(balances["ann"], 100);
    // Each node keeps its own events, including those of earlier runs.
    wait_for("7 starts and 4 stops among the events", || {
        let events = retry_ctl(&cluster, "events --json");
        let count = |event| events.matches(&format!("\"event\":\"{event}\"")).count();
        ((count("node_started"), count("stopped")) == (7, 4)).then_some(())
    });
    nodes.into_iter().for_each(|node| node.shut_down().unwrap());
}

/// The ledger's next version, as docs/guide/reference/custom-state-machines.md recommends.
#[derive(Clone, Default, Serialize, Deserialize)]
struct LedgerV2 {
    accounts: BTreeMap<String, u64>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    closed: Vec<String>,
}

#[derive(Serialize, Deserialize)]
enum CommandV2 {
    Open { account: String, balance: u64 },
    Close { account: String },
}

impl SerdeMachine for LedgerV2 {
    const NAME: &'static str = "ledger";
    type Command = CommandV2;
    type Reply = Result<(), String>;
    type Query = ();
    type Answer = LedgerV2;

    fn apply(&mut self, _: &Context<'_>, command: CommandV2) -> Result<(), String> {
        match command {
            CommandV2::Open { account, balance } => drop(self.accounts.insert(account, balance)),
            CommandV2::Close { account } => self.closed.push(account),
        }
        Ok(())
    }

    fn query(&self, _: &Context<'_>, (): ()) -> LedgerV2 {
        self.clone()
    }
}

#[test]
fn rolling_upgrade_adds_command_and_old_node_exits_without_data_loss() {
    let mut cluster = ledger_cluster(&ClusterSpec::default());
    cluster.start_all();
    let mut client = cluster.retrying_client();
    client.open_session(b"test").unwrap();
    let close = CommandV2::Close { account: "ann".into() };
    let error = client.propose::<LedgerV2>(&close).unwrap_err();
    let is_unknown = error.to_string().contains("unknown variant `Close`");
    assert!(matches!(error, ClientError::Refused(_)) && is_unknown, "{error}");
    let start_upgraded_node = |cluster: &Cluster, id: &str| {
        Node::<LedgerV2>::start(embedded::Options::new(cluster.config_path(), id)).unwrap()
    };
    let mut nodes = Vec::new();
    cluster.wait_for_convergence();
    for (id, account) in [(1, "ann"), (2, "bob")] {
        cluster.node(id).kill();
        nodes.push(start_upgraded_node(&cluster, &id.to_string()));
        assert_eq!(client.propose::<Ledger>(&open_command(account)).unwrap().answer, Ok(()));
        retry_ctl(&cluster, "snapshot trigger");
        cluster.wait_for_convergence();
    }

    // Propose the new command too early, while node 3 still runs the old version.
    wait_for("an upgraded leader to accept the command", || {
        make_leader(&cluster, 1);
        client.propose::<LedgerV2>(&close).ok()
    });
    assert_eq!(cluster.node(3).wait(), 78);
    cluster.node(3).wait_for_output("unknown variant `Close`");
    nodes.push(start_upgraded_node(&cluster, "3"));
    retry_ctl(&cluster, "snapshot trigger");
    cluster.wait_for_convergence();
    let mut stale_client = cluster.stale_client_for([3]);
    let state = wait_for("a response", || stale_client.query::<LedgerV2>(&()).ok()).answer;
    assert!(state.accounts.keys().eq(["ann", "bob"]) && state.closed[0] == "ann");
    nodes.into_iter().for_each(|node| node.shut_down().unwrap());
}

#[derive(Default)]
struct PanickingMachine;

impl StateMachine for PanickingMachine {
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
    fn snapshot(&self) -> SnapshotChunks {
        Box::new(std::iter::empty())
    }
    fn restore(&mut self, _: &Context<'_>, _: &[u8]) -> Result<(), Error> {
        Ok(())
    }
}

#[test]
fn state_machine_panic_stops_embedded_node_and_ends_leadership() {
    for (is_query, expected) in
        [(false, "panicked while it applied entry"), (true, "panicked while trying to")]
    {
        let cluster = Cluster::new(&ClusterSpec { node_count: 1, ..ClusterSpec::default() });
        let (mut options, (leadership_tx, leadership_rx)) =
            (embedded::Options::new(cluster.config_path(), "1"), channel());
        options.on_leadership =
            Box::new(move |is_leader, _| leadership_tx.send(is_leader).unwrap_or(()));
        let node = Node::<PanickingMachine>::start(options).unwrap();
        while !leadership_rx.recv_timeout(WAIT_TIMEOUT).unwrap() {}
        let timeout = Duration::from_millis(500);
        let mut client = Client::new(Options { timeout, ..cluster.client_options([1]) });
        wait_for("the node to stop", || {
            if is_query {
                assert!(client.query_bytes("faulty", b"").is_err())
            } else {
                assert!(client.propose_bytes("faulty", b"").is_err())
            }
            node.has_stopped().then_some(())
        });
        let error = node.shut_down().unwrap_err();
        assert!(error.text.contains(expected), "{error}");
        assert_eq!(leadership_rx.try_iter().last(), Some(false));
    }
}

#[test]
fn panic_in_apply_aborts_process_and_reports_entry() {
    if env::var_os(SUBPROCESS_ENV_VAR).is_some() {
        let args = ["faulty", "-n", "1"].map(Into::into);
        let code = raft_cli::run_as(MachineType::of::<PanickingMachine>(), args);
        panic!("the node exited without aborting: {code:?}");
    }
    let cluster = Cluster::new(&ClusterSpec { node_count: 1, ..ClusterSpec::default() });
    // The test binary doubles as the node program.
    let mut command = rerun_current_test();
    command.current_dir(cluster.directory());
    let mut node = Process::start(command, "faulty", cluster.directory().join("output"));
    let last_index = cluster.wait_for_leader_status().last;
    assert!(matches!(
        cluster.retrying_client().propose_bytes("faulty", b""),
        Err(ClientError::Unknown(_))
    ));
    assert_eq!(node.wait(), 134);
    let output = node.output();
    let (_, reported_index) = output.split_once("panicked while it applied entry ").expect(&output);
    let reported_index: u64 = reported_index.split('@').next().unwrap().parse().unwrap();
    assert!(reported_index > last_index.0 && output.contains("a bug"), "{output}");
}

#[test]
fn ledger_archive_is_replayed_by_ledger_program() {
    let mut cluster = ledger_cluster(&ClusterSpec::SINGLE_NODE);
    cluster.start_all();
    let archive = Archive::local();
    let archiver = archive.start_archiver(&cluster, "");
    for account in ["in-base", "in-log"] {
        open_account(&cluster, account);
        retry_ctl(&cluster, "snapshot trigger");
        archive.wait_until_caught_up(&cluster);
    }
    drop(archiver);
    let expected_balances = balances(&cluster);
    assert!(archive.run(&cluster, "verify --json").expect_code(2).contains("--program"));
    let program_flag = format!("--program {}", example_path("ledger").display());
    let report = archive.run(&cluster, &format!("verify --json {program_flag}")).expect_code(0);
    assert!(!report.contains("\"matched_hashes\":0"), "{report}");
    archive.run(&cluster, &format!("restore ledger.snap {program_flag}")).expect_code(0);
    restore_cluster(&mut cluster, "ledger.snap");
    assert_eq!(balances(&cluster), expected_balances);
}
