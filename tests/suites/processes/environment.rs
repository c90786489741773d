//! A cluster without a file: `RAFT_NODES` lists its nodes.

use std::fs;
use std::net::TcpStream;
use std::process::Command;

use raft_test_cluster::harness::{Cluster, Process, Shape, program, raft, run, tool, wait_for};
use rustix::process::Signal;

#[test]
fn nodes_gate_and_tool_need_no_file() {
    let cluster = Cluster::new(&Shape::default());
    fs::remove_file(cluster.config_path()).expect("it was written");
    let (host, _) = cluster.address(1);
    let entry = |id| format!("raft-{id}={host}:{}", cluster.address(id).1);
    let list = Vec::from_iter(cluster.ids().map(entry)).join(",");
    let listed = |mut command: Command, line: &str| {
        command.current_dir(cluster.directory()).args(line.split(' '));
        command.env("RAFT_NODES", &list).env("RAFT_CLUSTER_NAME", "test");
        command
    };
    let start = |id: u16| -> Process {
        let http = format!("{host}:{}", cluster.another_port());
        let line = format!("-n raft-{id} --data data/{id} --listen {host} --http {http}");
        let node = cluster.launch(listed(raft(), &line), "node");
        wait_for("the node to listen for HTTP", || TcpStream::connect(&http).ok());
        node
    };
    let mut nodes: Vec<Process> = cluster.ids().map(start).collect();
    cluster.wait_for_leader();
    run(&mut listed(program(&tool("raft-ctl")), "put greeting hello --timeout 60s")).expect(0);

    let address = format!("{host}:{}", cluster.another_port());
    let line = format!("--redis {address} --etcd off --timeout 60s");
    let mut gate = cluster.launch(listed(program(&tool("raft-gate")), &line), "gate");
    gate.wait_for_output(" serving ");
    let mut client = redis::Client::open(format!("redis://{address}")).expect("a URL");
    let value: String = redis::cmd("GET").arg("greeting").query(&mut client).expect("an answer");
    assert_eq!(value, "hello");

    nodes[0].signal(Signal::HUP);
    nodes[0].wait_for_output(" reloaded");
}
