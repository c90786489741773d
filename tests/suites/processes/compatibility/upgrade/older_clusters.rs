//! Tests the two ways to upgrade a cluster below the lowest feature level, and the wrong attempts.
//!
//! The fixtures are the data directories of three stopped nodes, of which node 3 lags behind.

use std::fs;
use std::io::Write;
use std::process::Command;
use std::time::Duration;

use raft_model::feature_level::{MIN_FEATURE_LEVEL, UPGRADE_ADVICE};
use raft_model::{Incarnation, Member, NodeId};
use raft_state::kv::FEATURE_LEVEL;
use raft_test_cluster::harness::{
    Cluster, ClusterSpec, PreviousRelease, assert_contains, json_string_field, make_leader, raw,
    repo_path, run, wait_for,
};
use raft_wire::ConnectionKind;
use rustix::process::Signal;

use super::assert_same_state;
use crate::compatibility::versions::read_transcript;
use crate::gate::{Gate, redis_query};
use crate::identity::{restore_image, take_image, wait_for_health};
use crate::membership::bootstrap::wait_for_feature_level;

/// The fixtures, with their feature levels.
const OLD_CLUSTERS: [(&str, u32); 2] = [("0.1", 1), ("0.12-released", 12)];

fn unpack_cluster(version: &str) -> Cluster {
    let cluster = Cluster::new(&ClusterSpec { name: "versions", ..ClusterSpec::default() });
    let tarball = repo_path(&format!("tests/data/versions/{version}/cluster.tar.gz"));
    let mut tar = Command::new("tar");
    run(tar.arg("-xzf").arg(tarball).arg("data").current_dir(cluster.directory())).expect_code(0);
    cluster
}

/// Checks that the cluster has the recorded keys, and takes a write that needs a newer level.
#[track_caller]
fn assert_upgraded(cluster: &Cluster, version: &str) {
    let version_dir = repo_path(&format!("tests/data/versions/{version}"));
    assert_eq!(
        cluster.ctl("export").trim_end(),
        read_transcript(&version_dir, "cluster")["export"]
    );
    let mut transaction = cluster.ctl_command("txn");
    run(transaction.arg("if version(counter) >= 1; then put upgraded yes")).expect_code(0);
}

/// Starts the current release on all nodes but `dead`, which follows once the level has risen.
fn upgrade_at_once(cluster: &mut Cluster, version: &str, dead: u16) {
    cluster.ids().filter(|id| *id != dead).for_each(|id| cluster.start_node(id));
    wait_for_feature_level(cluster, MIN_FEATURE_LEVEL);
    assert_upgraded(cluster, version);
    cluster.start_node(dead);
    wait_for_feature_level(cluster, FEATURE_LEVEL);
    assert_same_state(cluster);
}

fn upgrade_through_previous_release(cluster: &mut Cluster, version: &str) {
    let old_binary = PreviousRelease::built().raft_binary();
    cluster.ids().for_each(|id| cluster.start_node_with_binary(id, &old_binary));
    wait_for_feature_level(cluster, PreviousRelease::FEATURE_LEVEL);
    for id in cluster.ids() {
        cluster.node(id).shut_down();
        cluster.start_node(id);
        make_leader(cluster, id);
        assert_same_state(cluster);
    }
    wait_for_feature_level(cluster, FEATURE_LEVEL);
    assert_upgraded(cluster, version);
}

/// Starts a node of the previous release, which keeps the cluster at `level`.
fn start_pinned_node(cluster: &mut Cluster, id: u16, level: u32) {
    let old_binary = PreviousRelease::built().raft_binary();
    let current_binary = std::mem::replace(&mut cluster.node_binary, old_binary);
    cluster.start_node_with(id, &["--set", &format!("Cluster.MaxFeatureLevel={level}")]);
    cluster.node_binary = current_binary;
}

/// Starts the current release on node 1, beside two nodes that keep the cluster at `level`.
fn try_rolling_upgrade(version: &str, level: u32) -> Cluster {
    let mut cluster = unpack_cluster(version);
    [2, 3].into_iter().for_each(|id| start_pinned_node(&mut cluster, id, level));
    cluster.wait_for_leader();
    cluster.start_node(1);
    cluster.node(1).wait_for_output(UPGRADE_ADVICE);
    wait_for_health(&cluster, &[UPGRADE_ADVICE]);
    assert_eq!(cluster.wait_for_leader_status().feature_level, level);
    assert_eq!(cluster.wait_for_status(1).leader, None);
    cluster.stop_all(Signal::TERM);
    cluster
}

#[test]
fn stopped_cluster_starts_with_current_release_although_a_member_is_dead() {
    for (version, _) in OLD_CLUSTERS {
        for dead in [1, 3] {
            upgrade_at_once(&mut unpack_cluster(version), version, dead);
        }
    }
}

#[test]
#[ignore = "needs the git history"]
fn old_cluster_is_upgraded_through_previous_release() {
    for (version, _) in OLD_CLUSTERS {
        upgrade_through_previous_release(&mut unpack_cluster(version), version);
    }
}

#[test]
#[ignore = "needs the git history"]
fn both_ways_remain_after_a_wrong_attempt() {
    for (version, level) in OLD_CLUSTERS {
        upgrade_at_once(&mut try_rolling_upgrade(version, level), version, 3);
        upgrade_through_previous_release(&mut try_rolling_upgrade(version, level), version);
    }
}

#[test]
#[ignore = "needs the git history"]
fn empty_nodes_form_no_second_cluster_beside_an_old_one() {
    let mut cluster = unpack_cluster("0.12-released");
    start_pinned_node(&mut cluster, 3, 12);
    cluster.wait_for_status(3);
    for id in [1, 2] {
        fs::remove_dir_all(cluster.data_directory(id)).unwrap();
        cluster.start_node_with(id, &["--form"]);
    }
    // A majority would bootstrap one second after it has connected.
    let status = wait_for("node 1 to have had time to bootstrap", || {
        let status = cluster.status(1)?;
        (status.cluster.is_some() || status.role_for > Duration::from_secs(5)).then_some(status)
    });
    assert_eq!(status.cluster, None);
    cluster.node(1).wait_for_output(UPGRADE_ADVICE);
}

#[test]
#[ignore = "needs the git history"]
fn lost_node_of_a_recovered_old_cluster_exits() {
    let mut cluster = unpack_cluster("0.12-released");
    let plan = cluster.ctl("recover plan --json data/2");
    let hash = json_string_field(&plan, "hash").unwrap();
    cluster.ctl(&format!("recover apply --plan {hash} data/2"));
    start_pinned_node(&mut cluster, 2, 12);
    cluster.wait_for_status(2);
    cluster.start_node(1);
    cluster.node(1).expect_exit(6, &["was started without this node"]);
}

#[test]
#[ignore = "needs the git history"]
fn old_copy_of_a_sole_voter_does_not_lead_beside_an_old_node() {
    let mut cluster = Cluster::new(&ClusterSpec { node_count: 2, ..ClusterSpec::DEFAULT });
    cluster.replace_in_config("[Node.B]", "[Node.B]\nRole = learner");
    cluster.replace_in_config("[Cluster]", "[Cluster]\nMaxFeatureLevel = 12");
    let old_binary = PreviousRelease::built().raft_binary();
    let current_binary = std::mem::replace(&mut cluster.node_binary, old_binary);
    cluster.start_all();
    let image = take_image(&mut cluster, 1);
    // The running nodes keep their pin.
    cluster.replace_in_config("MaxFeatureLevel = 12", "");
    cluster.ctl("put late yes");
    cluster.wait_for_convergence();
    restore_image(&mut cluster, 1, &image);
    cluster.start_node_with_binary(1, &current_binary);
    cluster.node(1).expect_exit(78, &["the only voter", UPGRADE_ADVICE]);

    cluster.node(2).shut_down();
    cluster.start_node_with_binary(2, &current_binary);
    cluster.wait_for_status(2);
    cluster.start_node_with_binary(1, &current_binary);
    assert_eq!(cluster.ctl("get late").trim_end(), "yes");
}

#[test]
#[ignore = "needs the git history"]
fn gate_does_not_serve_a_cluster_that_is_pinned_below_the_lowest_level() {
    let mut cluster = unpack_cluster("0.12-released");
    cluster.ids().for_each(|id| start_pinned_node(&mut cluster, id, 12));
    let mut gate = Gate::start_with(&cluster, &["--timeout", "1s"]);
    gate.process.wait_for_outputs(&["cluster_outdated", "level=12"]);
    let error = redis_query::<()>(&mut gate.connect(), "SET a b").unwrap_err();
    assert_contains(&error.to_string(), &[UPGRADE_ADVICE]);
}

#[test]
fn peer_of_older_release_is_told_both_ways() {
    let mut cluster = unpack_cluster("0.12-released");
    cluster.start_node(1);
    cluster.wait_for_status(1);
    let hello = raw::client_hello_with(|hello| {
        hello.purpose = ConnectionKind::Peer;
        hello.party.member = NodeId::new(2).map(|id| Member { id, incarnation: Incarnation(2) });
        hello.party.features.highest = MIN_FEATURE_LEVEL - 1;
    });
    let mut stream = raw::connect(&cluster, 1);
    stream.write_all(&hello).unwrap();
    let text = raw::read_hello_reply(&mut stream).unwrap_err();
    assert_contains(&text, &["node 2 supports feature levels only up to 12", UPGRADE_ADVICE]);
    cluster.node(1).wait_for_output(UPGRADE_ADVICE);
}
