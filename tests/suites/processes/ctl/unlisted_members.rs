//! Tests that the programs explain a cluster whose members differ from the nodes in raft.ini.

use raft_test_cluster::harness::{Cluster, ClusterSpec, assert_contains, raft_command};
use rustix::process::Signal;

const ADVICE: [&str; 2] = ["has 5 members, including nodes 4 and 5", "`raft-ctl members rm 4 5`"];

#[test]
fn nodes_that_were_only_deleted_from_the_file_are_named_until_they_are_removed() {
    let spec = ClusterSpec { node_count: 5, ..ClusterSpec::STABLE_LEADER };
    let mut cluster = Cluster::start_and_elect(&spec);
    cluster.client().put_until_acked("greeting", "hello");
    cluster.wait_for_convergence();
    assert!(!cluster.ctl("status").contains("members rm"));
    cluster.stop_all(Signal::KILL);
    let config = cluster.config().replace("Node4 = D\nNode5 = E\n", "");
    cluster.write_config(config.split_once("[Node.D]").unwrap().0);

    cluster.start_node(1);
    cluster.wait_for_status(1);
    assert_contains(&cluster.try_ctl("-t 1s put k v").stderr, &ADVICE);
    cluster.node(1).kill();

    let mut supervisor = cluster.supervise(raft_command(), &[]);
    supervisor.wait_for_outputs(&ADVICE);
    supervisor.wait_for_output("3 nodes are up");
    assert_contains(&cluster.ctl("status"), &ADVICE);
    assert_contains(&cluster.try_ctl("health").stdout, &ADVICE);
    cluster.write_remote_config();
    let advice = "`raft-ctl -c remote.ini members rm 4 5`";
    assert_contains(&cluster.ctl("-c remote.ini status"), &[advice]);
    cluster.ctl("members rm 4 5");
    assert!(!cluster.ctl("status").contains("members rm"));
    supervisor.signal(Signal::TERM);
    supervisor.wait();
}

#[test]
fn node_that_was_only_added_to_the_file_is_not_called_down() {
    let cluster = Cluster::start_and_elect(&ClusterSpec::SINGLE_NODE);
    let (host, port) = (cluster.address(1).0, cluster.allocate_port());
    cluster.replace_in_config("Node1 = A\n", "Node1 = A\nNode2 = B\n");
    cluster.append_config(&format!("[Node.B]\nHost = {host}\nPort = {port}"));
    let advice = ["raft.ini lists node 2, which isn't a member", "`raft-ctl members add 2`"];
    let status = cluster.ctl("status");
    assert_contains(&status, &advice);
    assert!(status.contains("non-member") && !status.contains("DOWN"), "{status}");
    assert_contains(&cluster.try_ctl("health").stdout, &advice);
    assert_contains(&cluster.ctl("status --json"), &["\"error\":\"not a member"]);
}
