//! examples/client.py.

use std::fs;
use std::net::SocketAddr;
use std::process::Command;

use raft_test_cluster::harness::{Cluster, Ran, Shape, assert_contains, in_project, run};

fn client(cluster: &Cluster, ids: &[u16], token: &str, line: &str) -> Ran {
    let address_of = |id: &u16| SocketAddr::from(cluster.address(*id)).to_string();
    let addresses: Vec<String> = ids.iter().map(address_of).collect();
    let mut command = Command::new("python3");
    command.arg(in_project("examples/client.py")).env("RAFT_TOKEN", token);
    run(command.arg(addresses.join(",")).args(line.split(' ')))
}

#[test]
#[ignore = "needs python3"]
fn the_python_client_passes_a_dead_node_and_follows_a_follower_to_the_leader() {
    let mut cluster = Cluster::elected(&Shape::STEADY);
    cluster.wait_until_all_have_caught_up();
    let followers = cluster.wait_for_followers();
    cluster.node(followers[0]).kill();
    let ask = |line| client(&cluster, &followers, "", line).expect(0);
    assert_eq!(ask("put user:1 bob"), "version 1\n");
    assert_eq!(ask("put user:1 ann"), "version 2\n");
    assert_eq!(cluster.client().get("user:1").as_deref(), Some("ann"));
    assert_eq!(ask("get user:1"), "b'ann'\n");
    assert_eq!(ask("del user:1"), "deleted\n");
    assert_eq!(ask("del user:1"), "no such key\n");
    assert_eq!(ask("get user:1"), "None\n");
}

#[test]
#[ignore = "needs python3"]
fn the_python_client_sends_its_token_and_shows_a_refusal() {
    let cluster = Cluster::elected(&Shape::LONE);
    cluster.ctl("role set root --admin");
    cluster.ctl("user add ann --role root");
    let token = cluster.ctl("user token ann");
    fs::write(cluster.directory().join("token"), &token).unwrap();
    cluster.ctl("user enable ann --token-file token");
    assert_eq!(client(&cluster, &[1], token.trim(), "put k v").expect(0), "version 1\n");
    let refused = client(&cluster, &[1], "", "get k");
    assert_contains(&refused.errors, &["error: permission denied"]);
    refused.expect(1);
}
