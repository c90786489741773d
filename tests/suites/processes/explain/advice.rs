//! Tests the advice of `raft-ctl explain` for wiped nodes and exhausted limits. Each test follows
//! the advice and checks that no write was lost.

use std::fs;
use std::path::PathBuf;

use raft_test_cluster::harness::{
    CONVERGING, Cluster, ClusterSpec, REJOINING, assert_contains, json_string_field, make_leader,
    raw, wait_for_recovery, wait_until,
};
use raft_wire::RequestBody;
use rustix::process::{Resource, Rlimit, Signal, prlimit};

use super::{wait_for_cause, wait_for_explanation};

const KEY_COUNT: usize = 20;
const AUTO_JOIN_SETTING: &str = "AutoJoin = True";
const NO_MAJORITY_MESSAGE: &str = "no leader can be elected";

/// Starts a cluster that node 1 leads, and replicates `KEY_COUNT` keys to all nodes.
fn populated_cluster(settings: &'static str) -> Cluster {
    let cluster =
        Cluster::start(&ClusterSpec { extra_settings: settings, ..ClusterSpec::STABLE_LEADER });
    cluster.wait_for_convergence();
    make_leader(&cluster, 1);
    let mut client = cluster.client();
    for number in 0..KEY_COUNT {
        client.put_until_acked(&format!("key-{number}"), "value");
    }
    cluster.wait_for_convergence();
    cluster
}

fn unmounted_path(cluster: &Cluster, id: u16) -> PathBuf {
    cluster.directory().join(format!("volume-{id}"))
}

/// Restarts the nodes `ids` without their data directories, as if their volumes were unmounted.
fn restart_empty(cluster: &mut Cluster, ids: &[u16]) {
    for &id in ids {
        cluster.node(id).freeze();
    }
    for &id in ids {
        cluster.node(id).kill();
        fs::rename(cluster.data_directory(id), unmounted_path(cluster, id))
            .expect("failed to move the directory");
    }
    for &id in ids {
        cluster.start_node(id);
    }
}

/// Checks that the cluster is healthy and has all writes, and that `explain` no longer gives
/// recovery advice.
#[track_caller]
fn assert_recovered(cluster: &Cluster, from_reasons: &[&str]) {
    wait_for_recovery(cluster, &[CONVERGING, from_reasons].concat());
    cluster.client().put_until_acked("one more", "value");
    assert_eq!(cluster.client().scan().len(), KEY_COUNT + 1);
    let text = cluster.ctl("explain --all --since 1h");
    for advice in ["directory back", "members replace", "recover plan", "has no vote"] {
        assert!(!text.contains(advice), "{text}");
    }
}

#[test]
fn two_wiped_followers_are_reported_and_recover_with_old_directories() {
    let mut cluster = populated_cluster(AUTO_JOIN_SETTING);
    restart_empty(&mut cluster, &[2, 3]);
    let text = wait_for_cause(&cluster, &[], "nodes 2 and 3 came back without data");
    assert_contains(&text, &[NO_MAJORITY_MESSAGE, "restart nodes 2 and 3 on it"]);
    assert!(!text.contains("network") && !text.contains("members replace"), "{text}");
    for id in [2, 3] {
        cluster.node(id).kill();
        fs::remove_dir_all(cluster.data_directory(id)).unwrap();
        fs::rename(unmounted_path(&cluster, id), cluster.data_directory(id)).unwrap();
    }
    cluster.start_all();
    assert_recovered(&cluster, REJOINING);
}

#[test]
fn wiped_majority_including_leader_is_reported_and_recovered() {
    let mut cluster = populated_cluster(AUTO_JOIN_SETTING);
    restart_empty(&mut cluster, &[1, 2]);
    let text = wait_for_explanation(&cluster, NO_MAJORITY_MESSAGE);
    assert_contains(&text, &["stop all nodes", "`raft-ctl recover plan` on the data of node 3"]);
    assert!(!text.contains("network") && !text.contains("members replace"), "{text}");
    cluster.stop_all(Signal::TERM);
    let plan = cluster.ctl("recover plan --json data/3");
    let hash = json_string_field(&plan, "hash").expect("the plan should have a hash");
    cluster.ctl(&format!("recover apply --plan {hash} data/3"));
    cluster.start_all();
    assert_recovered(&cluster, REJOINING);
}

#[test]
fn wiped_leader_that_auto_joined_needs_no_action() {
    let mut cluster = populated_cluster(AUTO_JOIN_SETTING);
    restart_empty(&mut cluster, &[1]);
    assert_recovered(&cluster, REJOINING);
    wait_for_cause(&cluster, &[], "has rejoined the cluster since");
}

#[test]
fn wiped_leader_is_replaced_as_advised() {
    let mut cluster = populated_cluster("");
    restart_empty(&mut cluster, &[1]);
    cluster.node(1).expect_exit(6, &[]);
    let text = wait_for_cause(&cluster, &[], "node 1, the leader, came back without its data");
    assert_contains(&text, &["with --join", "`raft-ctl members replace 1`"]);
    cluster.start_node_with(1, &["--join"]);
    cluster.wait_for_status(1);
    cluster.wait_for_successor(1);
    assert_contains(&cluster.ctl("explain"), &["`raft-ctl members replace 1`"]);
    cluster.ctl("members replace 1 --yes");
    assert_recovered(&cluster, REJOINING);
}

#[test]
fn leader_at_connection_limit_is_reported_during_and_after_incident() {
    let mut cluster = populated_cluster("[Client]\nMaxConnections = 8");
    let mut idle_streams = Vec::new();
    wait_until("the leader to reach its connection limit", || {
        let mut stream = raw::connect_with_hello(&cluster, 1);
        raw::read_hello_reply(&mut stream).expect("the node should accept the client");
        idle_streams.push(stream);
        idle_streams.len() >= 8 && cluster.try_ctl("health").stdout.contains("clients_full")
    });
    let text =
        wait_for_cause(&cluster, &[], "node 1, the leader, has reached its connection limit");
    assert_contains(&text, &["raise MaxConnections"]);
    wait_until("a client to be rejected", || {
        assert_ne!(cluster.try_ctl("put refused value --timeout 1s").code, 0);
        cluster.node(1).output().contains("clients_full")
    });
    cluster.replace_in_config("MaxConnections = 8", "MaxConnections = 64");
    cluster.node(1).signal(Signal::HUP);
    assert_recovered(&cluster, &["clients_full"]);
    wait_for_cause(&cluster, &[], "node 1, the leader, had reached its connection limit");
}

#[test]
fn file_descriptor_exhaustion_is_not_reported_as_disk_failure() {
    let mut cluster = populated_cluster("");
    let mut operator = raw::Client::connect(&cluster, 1, &raw::client_hello());
    let zero_limit = Rlimit { current: Some(0), maximum: Some(0) };
    prlimit(Some(cluster.node(1).pid()), Resource::Nofile, zero_limit).unwrap();
    let _pending_connection = raw::connect(&cluster, 1);
    cluster.node(1).wait_for_output("Too many open files");
    operator.send(RequestBody::TakeSnapshot);
    cluster.node(1).expect_exit(74, &["ran out of file descriptors"]);
    let text = wait_for_cause(&cluster, &[cluster.data_directory(1)], "out of file descriptors");
    assert_contains(&text, &["LimitNOFILE", "couldn't accept connections: Too many open files"]);
    assert!(!text.contains("the disk failed"), "{text}");
    cluster.start_node(1);
    assert_recovered(&cluster, &[]);
}
