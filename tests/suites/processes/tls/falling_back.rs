//! Nodes that prefer TLS, beside one that doesn't speak it yet.

use raft_test_cluster::harness::{Earlier, Release, lead};

use super::*;

/// Requires TLS at node 1, which refuses that because it has called node 3 without.
#[track_caller]
fn assert_calls_node_3_without_tls(cluster: &mut Cluster) {
    set_mode(cluster, "require");
    assert!(!reload(cluster, 1), "node 3 doesn't speak TLS");
    let output = cluster.node(1).output();
    assert!(output.contains("this node has called node 3 without TLS"), "{output}");
}

#[test]
#[ignore = "needs the git history and --full"]
fn a_cluster_with_a_node_of_version_0_1_changes_to_tls_without_a_failed_request() {
    let programs = Earlier::built(Release::V0_1);
    let mut cluster = Cluster::new(&SHAPE);
    certify(&cluster, &Authority::new("CA"));
    for id in cluster.ids() {
        cluster.start_node_of(id, &programs.raft());
    }
    for (id, leader) in [(1, 3), (2, 3)] {
        lead(&cluster, leader);
        cluster.node(id).shut_down();
        cluster.start_node(id);
        cluster.wait_until_all_answer();
    }
    lead(&cluster, 1);
    let leading = cluster.wait_for_leading();
    let load = Load::start(client(&cluster));
    load.wait_for_writes();

    for mode in ["allow", "prefer"] {
        change_mode_of(&mut cluster, [1, 2], mode);
        load.reconnect();
        let commit = cluster.wait_for_status(1).commit;
        wait_for("node 3 to follow", || (cluster.status(3)?.applied >= commit).then_some(()));
    }
    assert_calls_node_3_without_tls(&mut cluster);
    set_mode(&cluster, "prefer");
    cluster.node(3).shut_down();
    cluster.start_node(3);
    change_mode(&mut cluster, "require");
    load.wait_for_writes();
    assert!(load.stop(), "the client uses TLS");
    let status = client(&cluster).status().expect("it has TLS");
    assert_eq!((status.leader, status.term), (Some(leading.node.id), leading.term));
}

#[test]
fn a_connection_is_encrypted_soon_after_the_other_node_speaks_tls() {
    let mut cluster = Cluster::start(&SHAPE);
    certify(&cluster, &Authority::new("CA"));
    let leading = cluster.wait_for_leading();
    let load = Load::start(client(&cluster));
    change_mode_of(&mut cluster, [1, 2], "prefer");
    load.wait_for_writes();
    assert_calls_node_3_without_tls(&mut cluster);
    cluster.node(3).wait_for_output("speaks TLS");
    let output = cluster.node(3).output();
    let mut attempts = output.lines().filter(|line| line.contains("speaks TLS"));
    assert!(attempts.all(|line| line.contains(" info ")), "they are no problem: {output}");
    change_mode_of(&mut cluster, [3], "prefer");
    load.reconnect();
    // Nodes 1 and 2 don't read the file again before they use TLS with node 3.
    change_mode(&mut cluster, "require");
    assert!(load.stop(), "the client uses TLS");
    let status = client(&cluster).status().expect("it has TLS");
    assert_eq!((status.leader, status.term), (Some(leading.node.id), leading.term));
}
