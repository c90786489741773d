//! Tests of a cluster that requires TLS and uses the certificates of `raft-ctl tls init`, with
//! every kind of client: `raft-ctl`, the gate and the client library.

use raft_client::{Client, ClientAuthFiles, Watch};
use raft_ops::config::{self, Overrides};
use raft_state::kv::KeyRange;
use raft_test_cluster::harness::{
    Cluster, ClusterSpec, WAIT_TIMEOUT, raft_command, wait_for, wait_until,
};
use redis::Commands;

use crate::gate::Gate;
use crate::membership::members::node_address;
use crate::storage::corruption::corrupt_first_segment;

#[test]
fn tls_init_provides_certificates_for_nodes_and_all_clients() {
    let cluster = Cluster::with_tls(&ClusterSpec::STABLE_LEADER, "require");
    let mut supervisor = cluster.supervise(raft_command(), &[]);
    // This line shows that the supervisor can query the nodes over TLS too.
    supervisor.wait_for_output("3 nodes are up");

    cluster.ctl("put a 1");
    assert_eq!(cluster.ctl("get a"), "1\n");
    let gate = Gate::start(&cluster);
    let value: i64 = gate.connect().incr("a", 1).expect("the gate should reach the cluster");
    assert_eq!(value, 2);

    let environment: [(&str, &str); 0] = [];
    let loaded_config = config::load(&cluster.config_path(), &Overrides::default(), environment);
    let loaded_config = loaded_config.expect("the configuration should be valid");
    let auth = ClientAuthFiles::default()
        .load(Some(loaded_config.tls()))
        .expect("failed to load the TLS files");
    let setup = cluster.retrying_options().with_auth(&auth);
    let mut watch =
        Watch::open_with(setup.clone(), KeyRange::all(), None).expect("failed to open the watch");
    Client::from_setup(setup).put(b"b", b"2").expect("the write should succeed");
    // The node that serves the watch may apply the writes to `a` only now.
    wait_for("the watch to report the change", || {
        let batch = watch.next(WAIT_TIMEOUT).expect("the watch should stay open")?;
        batch.events.iter().any(|event| event.key == b"b").then_some(())
    });
}

#[test]
fn join_and_log_repair_work_over_tls() {
    let mut cluster =
        Cluster::with_tls(&ClusterSpec { spare_count: 1, ..ClusterSpec::DEFAULT }, "require");
    cluster.ctl("tls issue node-4");
    cluster.start_all();
    wait_until("the cluster to serve", || cluster.try_ctl("put key one").code == 0);

    cluster
        .start_node_with(4, &["--join", "--set", "Tls.Mode=require", "--set", "Tls.Directory=tls"]);
    cluster.ctl(&format!("members add {}", node_address(&cluster, 4)));

    corrupt_first_segment(&mut cluster, 2);
    cluster.start_node(2);
    cluster.node(2).wait_for_output("log_repaired");
    wait_until("the repaired node to serve", || {
        cluster.try_ctl("--node 2 get key").stdout == "one\n"
    });
}
