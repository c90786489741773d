//! Tests of nodes that prefer TLS while one of their peers doesn't support it yet.

use raft_test_cluster::harness::{Release, ReleaseCheckout, make_leader};

use super::*;

/// Asserts that node 1 rejects a switch to `require`, because its outbound connection to node 3 is
/// plaintext.
#[track_caller]
fn assert_dials_node_3_without_tls(cluster: &mut Cluster) {
    write_tls_mode(cluster, "require");
    assert!(!try_reload(cluster, 1), "node 3 doesn't speak TLS");
    let output = cluster.node(1).output();
    assert!(output.contains("this node is connected to node 3 without TLS"), "{output}");
}

#[test]
#[ignore = "needs the git history and --full"]
fn cluster_with_0_1_node_enables_tls_without_failed_requests() {
    let old_build = ReleaseCheckout::built(Release::V0_1);
    let mut cluster = Cluster::new(&BASE_SPEC);
    write_certificates(&cluster, &TestCa::new("CA"));
    for id in cluster.ids() {
        cluster.start_node_with_binary(id, &old_build.raft_binary());
    }
    // Upgrade nodes 1 and 2. Node 3 stays on version 0.1, which has no TLS.
    for (id, leader) in [(1, 3), (2, 3)] {
        make_leader(&cluster, leader);
        cluster.node(id).shut_down();
        cluster.start_node(id);
        cluster.wait_until_all_respond();
    }
    make_leader(&cluster, 1);
    let leader_status = cluster.wait_for_leader_status();
    let load = WriteLoad::start(tls_client(&cluster));
    load.wait_for_writes();

    for mode in ["allow", "prefer"] {
        change_mode_on(&mut cluster, [1, 2], mode);
        load.reconnect();
        let commit_index = cluster.wait_for_status(1).commit;
        wait_for("node 3 to follow", || (cluster.status(3)?.applied >= commit_index).then_some(()));
    }
    assert_dials_node_3_without_tls(&mut cluster);
    write_tls_mode(&cluster, "prefer");
    cluster.node(3).shut_down();
    cluster.start_node(3);
    change_mode(&mut cluster, "require");
    load.wait_for_writes();
    assert!(load.stop(), "the client uses TLS");
    let status = tls_client(&cluster).status().expect("a TLS client should be accepted");
    assert_eq!((status.leader, status.term), (Some(leader_status.node.id), leader_status.term));
}

#[test]
fn connection_is_encrypted_soon_after_peer_enables_tls() {
    let mut cluster = Cluster::start(&BASE_SPEC);
    write_certificates(&cluster, &TestCa::new("CA"));
    let leader_status = cluster.wait_for_leader_status();
    let load = WriteLoad::start(tls_client(&cluster));
    change_mode_on(&mut cluster, [1, 2], "prefer");
    load.wait_for_writes();
    assert_dials_node_3_without_tls(&mut cluster);
    cluster.node(3).wait_for_output("speaks TLS");
    let output = cluster.node(3).output();
    let mut attempts = output.lines().filter(|line| line.contains("speaks TLS"));
    assert!(
        attempts.all(|line| line.contains(" info ")),
        "TLS attempts should be logged at info level: {output}"
    );
    change_mode_on(&mut cluster, [3], "prefer");
    load.reconnect();
    // Nodes 1 and 2 must switch to TLS with node 3 on their own, before their next reload can
    // succeed.
    change_mode(&mut cluster, "require");
    assert!(load.stop(), "the client uses TLS");
    let status = tls_client(&cluster).status().expect("a TLS client should be accepted");
    assert_eq!((status.leader, status.term), (Some(leader_status.node.id), leader_status.term));
}
