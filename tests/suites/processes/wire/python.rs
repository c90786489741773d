//! Tests of the Python client in examples/client.py.

use std::io::{self, Write};
use std::net::{Shutdown, SocketAddr, TcpListener};
use std::path::Path;
use std::process::Command;
use std::{fs, thread};

use raft_test_cluster::harness::{
    Cluster, ClusterSpec, ProcessOutput, assert_contains, isolated_command, raw, repo_path, run,
    wait_for,
};
use raft_test_support::certificates::TestCa;
use raft_test_support::certificates::write_private_file;

use super::{MAGIC_BYTES, read_message};

const CLIENT: &str = "examples/client.py";
const SCENARIOS: &str = "tests/suites/processes/wire/python_scenarios.py";
const CA: (&str, &str) = ("RAFT_CA", "tls/ca.pem");
const CERTIFICATE: (&str, &str) = ("RAFT_CERT", "tls/client.pem");

fn addresses(cluster: &Cluster, ids: &[u16]) -> String {
    let node_address = |id: &u16| SocketAddr::from(cluster.address(*id)).to_string();
    ids.iter().map(node_address).collect::<Vec<_>>().join(",")
}

fn python_command(cluster: &Cluster, script: &str, addresses: &str, args: &str) -> Command {
    let mut command = isolated_command(Path::new("python3"));
    command.current_dir(cluster.directory()).env("PYTHONPATH", repo_path("examples"));
    command.arg("-B").arg(repo_path(script)).arg(addresses).args(args.split(' '));
    command
}

fn run_python_client(
    cluster: &Cluster,
    ids: &[u16],
    variables: &[(&str, &str)],
    args: &str,
) -> ProcessOutput {
    let mut command = python_command(cluster, CLIENT, &addresses(cluster, ids), args);
    run(command.envs(variables.iter().copied()))
}

#[track_caller]
fn assert_fails(output: ProcessOutput, message: &str) {
    assert_contains(&output.stderr, &["error: ", message]);
    assert_eq!(output.expect_code(1), "");
}

/// Runs a function of python_scenarios.py against a new node.
fn run_on_single_node(scenario: &str) {
    let cluster = Cluster::start_and_elect(&ClusterSpec::SINGLE_NODE);
    run(&mut python_command(&cluster, SCENARIOS, &addresses(&cluster, &[1]), scenario))
        .expect_code(0);
}

/// Makes ann an admin, enables permissions, and returns her token.
fn enable_permissions(cluster: &Cluster) -> String {
    cluster.ctl("role set root --admin");
    cluster.ctl("user add ann --role root");
    let token = cluster.ctl("user token ann");
    write_private_file(&cluster.directory().join("token"), &token);
    cluster.ctl("user enable ann --token-file token");
    token.trim().to_owned()
}

#[test]
#[ignore = "needs python3"]
fn python_client_skips_dead_node_and_follows_redirect_to_leader() {
    let mut cluster = Cluster::start_and_elect(&ClusterSpec::STABLE_LEADER);
    cluster.wait_for_convergence();
    let followers = cluster.wait_for_followers();
    cluster.node(followers[0]).kill();
    let run_client = |args| run_python_client(&cluster, &followers, &[], args).expect_code(0);
    assert_eq!(run_client("put user:1 bob"), "version 1\n");
    assert_eq!(run_client("put user:1 ann"), "version 2\n");
    assert_eq!(cluster.client().get("user:1").as_deref(), Some("ann"));
    assert_eq!(run_client("get user:1"), "b'ann'\n");
    assert_eq!(run_client("incr user:2"), "1\n");
    assert_eq!(run_client("incr visits"), "1\n");
    assert_eq!(run_client("scan user:"), "b'user:1' b'ann'\nb'user:2' b'1'\n");
    assert_eq!(run_client("scan none:"), "");
    assert_fails(run_python_client(&cluster, &followers, &[], "incr user:1"), "not_a_number");
    assert_eq!(run_client("del user:1"), "deleted\n");
    assert_eq!(run_client("del user:1"), "no such key\n");
    assert_eq!(run_client("get user:1"), "None\n");
}

#[test]
#[ignore = "needs python3"]
fn python_client_sends_its_token_and_reports_rejection() {
    let cluster = Cluster::start_and_elect(&ClusterSpec::SINGLE_NODE);
    let token = enable_permissions(&cluster);
    let output = run_python_client(&cluster, &[1], &[("RAFT_TOKEN", &token)], "put k v");
    assert_eq!(output.expect_code(0), "version 1\n");
    assert_fails(run_python_client(&cluster, &[1], &[], "get k"), "permission denied");
}

#[test]
#[ignore = "needs python3"]
fn python_client_uses_tls_with_certificate_or_token_and_verifies_the_node() {
    let mut cluster = Cluster::with_tls(&ClusterSpec::SINGLE_NODE, "require");
    cluster.start_all();
    cluster.ctl("put k v");
    let get = |variables: &[(&str, &str)]| run_python_client(&cluster, &[1], variables, "get k");
    assert_eq!(get(&[CA, CERTIFICATE]).expect_code(0), "b'v'\n");
    assert_eq!(get(&[CA, CERTIFICATE, ("RAFT_CLUSTER_NAME", "Test")]).expect_code(0), "b'v'\n");
    assert_fails(get(&[]), "accepts only TLS connections");
    assert_fails(get(&[CERTIFICATE]), "RAFT_CERT needs RAFT_CA");
    assert_fails(get(&[CA]), "a client needs a certificate");
    assert_fails(
        get(&[CA, CERTIFICATE, ("RAFT_CLUSTER_NAME", "billing")]),
        "names ['node-1.test.raft.internal'], not a node of billing",
    );
    fs::write(cluster.directory().join("other.pem"), TestCa::new("other").pem()).unwrap();
    assert_fails(get(&[("RAFT_CA", "other.pem"), CERTIFICATE]), "certificate isn't trusted");
    let token = enable_permissions(&cluster);
    assert_eq!(get(&[CA, ("RAFT_TOKEN", &token)]).expect_code(0), "b'v'\n");
}

#[test]
#[ignore = "needs python3"]
fn python_client_increments_once_if_leader_is_killed_before_its_reply_arrives() {
    let mut cluster = Cluster::start_and_elect(&ClusterSpec::STABLE_LEADER);
    let (leader, followers) = (cluster.wait_for_leader(), cluster.wait_for_followers());
    let proxy = TcpListener::bind((cluster.address(leader).0, cluster.allocate_port())).unwrap();
    proxy.set_nonblocking(true).unwrap();
    let addresses = format!("{},{}", proxy.local_addr().unwrap(), addresses(&cluster, &followers));
    let mut python = cluster.launch(python_command(&cluster, CLIENT, &addresses, "incr n"), CLIENT);

    // Forward everything but the reply to the increment.
    let (mut client, _) = wait_for("the client to connect", || proxy.accept().ok());
    drop(proxy);
    let node = raw::connect(&cluster, leader);
    let (mut from, mut to) = (client.try_clone().unwrap(), node.try_clone().unwrap());
    thread::spawn(move || io::copy(&mut from, &mut to));
    // The outcome is *done*, and the response is *incremented*.
    let is_incremented = |reply: &[u8]| reply[18] == 1 && reply[35] == 5;
    client.write_all(&read_message(&node, MAGIC_BYTES).unwrap()).unwrap();
    while let reply = read_message(&node, 0).unwrap()
        && !is_incremented(&reply)
    {
        client.write_all(&reply).unwrap();
    }
    cluster.node(leader).kill();
    client.shutdown(Shutdown::Both).unwrap();

    assert_eq!((python.wait(), python.output().as_str()), (0, "1\n"));
    assert_eq!(cluster.client().get("n").as_deref(), Some("1"));
}

#[test]
#[ignore = "needs python3"]
fn python_client_keeps_writing_and_scanning_over_tls_while_leader_is_killed() {
    // This mode also admits the harness, which has no certificate.
    let mut cluster = Cluster::with_tls(&ClusterSpec::DEFAULT, "prefer");
    cluster.start_all();
    let addresses = addresses(&cluster, &[1, 2, 3]);
    let mut command = python_command(&cluster, SCENARIOS, &addresses, "outlive_leader");
    command.envs([CA, CERTIFICATE]);
    let mut python = cluster.launch(command, SCENARIOS);
    python.wait_for_output("writing");
    let leader = cluster.wait_for_leader();
    cluster.node(leader).kill();
    fs::write(cluster.directory().join("killed"), "").unwrap();
    python.expect_exit(0, &[]);
}

#[test]
#[ignore = "needs python3"]
fn python_client_replaces_forgotten_session_unless_the_write_may_have_run() {
    run_on_single_node("lose_session");
}

#[test]
#[ignore = "needs python3"]
fn python_client_tells_rejected_writes_from_unknown_outcomes() {
    run_on_single_node("fail_writes");
}
