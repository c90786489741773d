//! Tests of nodes that prefer TLS while one of their peers hasn't enabled it yet.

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
