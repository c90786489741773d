//! Tests that the nodes, `raft-ctl` and the gate work without a configuration file if `RAFT_NODES`
//! lists the nodes.

use std::fs;
use std::net::TcpStream;
use std::process::Command;

use raft_test_cluster::harness::{
    Cluster, ClusterSpec, Process, binary_path, isolated_command, raft_command, run, wait_for,
};
use rustix::process::Signal;

#[test]
fn nodes_gate_and_ctl_run_without_config_file() {
    let cluster = Cluster::new(&ClusterSpec::default());
    fs::remove_file(cluster.config_path()).expect("failed to remove the file");
    let (host, _) = cluster.address(1);
    let format_node = |id| format!("raft-{id}={host}:{}", cluster.address(id).1);
    let node_list = Vec::from_iter(cluster.ids().map(format_node)).join(",");
    let with_env = |mut command: Command, line: &str| {
        command.current_dir(cluster.directory()).args(line.split(' '));
        command.env("RAFT_NODES", &node_list).env("RAFT_CLUSTER_NAME", "test");
        command.env("XDG_STATE_HOME", cluster.directory().join("state"));
        command
    };
    let start_node = |id: u16| -> Process {
        let http_addr = format!("{host}:{}", cluster.allocate_port());
        let line = format!("-n raft-{id} --data data/{id} --listen {host} --http {http_addr}");
        let node = cluster.launch(with_env(raft_command(), &line), "node");
        wait_for("the node to listen for HTTP", || TcpStream::connect(&http_addr).ok());
        node
    };
    let mut nodes: Vec<Process> = cluster.ids().map(start_node).collect();
    cluster.wait_for_leader();
    run(&mut with_env(
        isolated_command(&binary_path("raft-ctl")),
        "put greeting hello --timeout 60s",
    ))
    .expect_code(0);

    let redis_addr = format!("{host}:{}", cluster.allocate_port());
    let line = format!("--redis {redis_addr} --etcd off --timeout 60s");
    let mut gate =
        cluster.launch(with_env(isolated_command(&binary_path("raft-gate")), &line), "gate");
    gate.wait_for_output(" serving ");
    let mut client =
        redis::Client::open(format!("redis://{redis_addr}")).expect("the URL should be valid");
    let value: String =
        redis::cmd("GET").arg("greeting").query(&mut client).expect("the command should succeed");
    assert_eq!(value, "hello");

    nodes[0].signal(Signal::HUP);
    nodes[0].wait_for_output("[reloaded]");
}
