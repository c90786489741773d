//! A cluster that takes only connections with TLS, with the certificates of `raft-ctl tls init`, and
//! everything that connects to it.

use raft_client::{AccessFiles, Client, Watch};
use raft_ops::config::{self, Overrides};
use raft_state::kv::KeyRange;
use raft_test_cluster::harness::{Cluster, PATIENCE, Shape, raft, wait_for, wait_until};
use redis::Commands;

use crate::damage::damage_first_segment;
use crate::gate::Gate;
use crate::members::place;

#[test]
fn one_command_makes_what_the_nodes_and_all_clients_need() {
    let cluster = Cluster::secured(&Shape::STEADY, "require");
    let mut nodes = cluster.supervise(raft(), &[]);
    // It has asked them with TLS, too.
    nodes.wait_for_output("3 nodes are up");

    cluster.ctl("put a 1");
    assert_eq!(cluster.ctl("get a"), "1\n");
    let gate = Gate::start(&cluster);
    let increased: i64 = gate.connect().incr("a", 1).expect("the gate reaches the cluster");
    assert_eq!(increased, 2);

    let environment: [(&str, &str); 0] = [];
    let loaded = config::load(&cluster.config_path(), &Overrides::default(), environment);
    let loaded = loaded.expect("the file is right");
    let access = AccessFiles::default().load(Some(loaded.tls())).expect("the files are right");
    let setup = cluster.patient().with(&access);
    let mut watch =
        Watch::open_with(setup.clone(), KeyRange::all(), None).expect("a node serves it");
    Client::with(setup).put(b"b", b"2").expect("the cluster serves");
    // The node that serves the watch may apply the changes of `a` only now.
    wait_for("the watch to report the change", || {
        let told = watch.next(PATIENCE).expect("the watch lives on")?;
        told.events.iter().any(|event| event.key == b"b").then_some(())
    });
}

#[test]
fn a_node_joins_and_a_damaged_one_is_repaired() {
    let mut cluster = Cluster::secured(&Shape { spares: 1, ..Shape::USUAL }, "require");
    cluster.ctl("tls issue node-4");
    cluster.start_all();
    wait_until("the cluster to serve", || cluster.try_ctl("put key one").code == 0);

    cluster
        .start_node_with(4, &["--join", "--set", "Tls.Mode=require", "--set", "Tls.Directory=tls"]);
    cluster.ctl(&format!("members add {}", place(&cluster, 4)));

    damage_first_segment(&mut cluster, 2);
    cluster.start_node(2);
    cluster.node(2).wait_for_output("log_repaired");
    wait_until("the repaired node to serve", || cluster.try_ctl("--node 2 get key").out == "one\n");
}
