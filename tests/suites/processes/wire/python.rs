//! Tests of the Python client in examples/client.py.

use std::fs;
use std::net::SocketAddr;
use std::process::Command;

use raft_test_cluster::harness::{
    Cluster, ClusterSpec, ProcessOutput, assert_contains, repo_path, run,
};

fn run_python_client(cluster: &Cluster, ids: &[u16], token: &str, args: &str) -> ProcessOutput {
    let node_address = |id: &u16| SocketAddr::from(cluster.address(*id)).to_string();
    let addresses: Vec<String> = ids.iter().map(node_address).collect();
    let mut command = Command::new("python3");
    command.arg(repo_path("examples/client.py")).env("RAFT_TOKEN", token);
    run(command.arg(addresses.join(",")).args(args.split(' ')))
}

#[test]
#[ignore = "needs python3"]
fn python_client_skips_dead_node_and_follows_redirect_to_leader() {
    let mut cluster = Cluster::start_and_elect(&ClusterSpec::STABLE_LEADER);
    cluster.wait_for_convergence();
    let followers = cluster.wait_for_followers();
    cluster.node(followers[0]).kill();
    let run_client = |args| run_python_client(&cluster, &followers, "", args).expect_code(0);
    assert_eq!(run_client("put user:1 bob"), "version 1\n");
    assert_eq!(run_client("put user:1 ann"), "version 2\n");
    assert_eq!(cluster.client().get("user:1").as_deref(), Some("ann"));
    assert_eq!(run_client("get user:1"), "b'ann'\n");
    assert_eq!(run_client("del user:1"), "deleted\n");
    assert_eq!(run_client("del user:1"), "no such key\n");
    assert_eq!(run_client("get user:1"), "None\n");
}

#[test]
#[ignore = "needs python3"]
fn python_client_sends_its_token_and_reports_rejection() {
    let cluster = Cluster::start_and_elect(&ClusterSpec::SINGLE_NODE);
    cluster.ctl("role set root --admin");
    cluster.ctl("user add ann --role root");
    let token = cluster.ctl("user token ann");
    fs::write(cluster.directory().join("token"), &token).unwrap();
    cluster.ctl("user enable ann --token-file token");
    assert_eq!(
        run_python_client(&cluster, &[1], token.trim(), "put k v").expect_code(0),
        "version 1\n"
    );
    let output = run_python_client(&cluster, &[1], "", "get k");
    assert_contains(&output.stderr, &["error: permission denied"]);
    output.expect_code(1);
}
