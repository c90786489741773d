//! Tests of `MaxFeatureLevel`, which caps the cluster's feature level so that a downgrade stays
//! possible.

use raft_state::kv::FEATURE_LEVEL;
use raft_test_cluster::harness::{
    Cluster, ClusterSpec, Release, ReleaseCheckout, assert_contains, binary_path, isolated_command,
    make_leader,
};
use rustix::process::Signal;

use super::{assert_newer_commands_rejected, run_newer_txn};
use crate::load::Load;
use crate::membership::bootstrap::wait_for_feature_level;

#[test]
fn one_follower_caps_feature_level_until_its_config_is_reloaded() {
    let mut cluster = Cluster::start_and_elect(&ClusterSpec {
        extra_settings: "MaxFeatureLevel = 1",
        ..ClusterSpec::STABLE_LEADER
    });
    wait_for_feature_level(&cluster, 1);
    cluster.replace_in_config("MaxFeatureLevel = 1", "MaxFeatureLevel = 7");
    for id in [1, 2] {
        cluster.node(id).shut_down();
        cluster.start_node_with(id, &["--set", "Cluster.MaxFeatureLevel=99"]);
        cluster.wait_for_convergence();
    }
    make_leader(&cluster, 1);
    assert_newer_commands_rejected(&cluster);
    cluster.retrying_client().open_session(b"plain").expect("a session needs no feature level");
    assert_contains(&run_newer_txn(&cluster).combined(), &["MaxFeatureLevel"]);
    for command in ["status", "health"] {
        assert_contains(
            &cluster.try_ctl(command).stdout,
            &["MaxFeatureLevel = 1", "at node 3 once"],
        );
        assert_contains(
            &cluster.try_ctl(&format!("{command} --json")).stdout,
            &[r#""max_feature_level":1"#],
        );
    }

    cluster.node(3).signal(Signal::HUP);
    wait_for_feature_level(&cluster, 7);
    cluster.replace_in_config("MaxFeatureLevel = 7", "");
    cluster.node(3).signal(Signal::HUP);
    wait_for_feature_level(&cluster, FEATURE_LEVEL);

    // A cap that is set after the level has risen has no effect.
    cluster.node(3).shut_down();
    cluster.start_node_with(3, &["--set", "Cluster.MaxFeatureLevel=1"]);
    make_leader(&cluster, 3);
    // Exit code 1: the transaction is accepted, but its condition is false.
    run_newer_txn(&cluster).expect_code(1);
    assert!(!cluster.ctl("status").contains("MaxFeatureLevel"));
    wait_for_feature_level(&cluster, FEATURE_LEVEL);
}

#[test]
#[ignore = "needs the git history"]
fn documented_downgrade_survives_reloads_without_false_rollback_alarm() {
    ReleaseCheckout::built_since(Release::V0_8).for_each(upgrade_and_downgrade);
}

fn upgrade_and_downgrade(old_build: &ReleaseCheckout) {
    let level = old_build.release.feature_level();
    let cluster = Cluster::new(&ClusterSpec::DEFAULT);
    let start_node = |binary: &std::path::Path, id: u16| {
        let mut command = isolated_command(binary);
        command.args(["-c", "raft.ini", "-n", &id.to_string()]);
        command.env("RAFT_CLUSTER_MAXFEATURELEVEL", level.to_string());
        cluster.launch(command, &format!("node {id}"))
    };
    let mut nodes: Vec<_> =
        cluster.ids().map(|id| start_node(&old_build.raft_binary(), id)).collect();
    let load = Load::start_and_warm_up(&cluster);
    for binary in [binary_path("raft"), old_build.raft_binary()] {
        for (id, node) in cluster.ids().zip(&mut nodes) {
            node.shut_down();
            let output = node.output();
            // A node logs these events if it suspects that its data directory was rolled back.
            // Older releases print their names without brackets.
            let output = output.replace(['[', ']'], " ");
            assert!(!output.contains(" regressed ") && !output.contains(" suspended "), "{output}");
            *node = start_node(&binary, id);
            make_leader(&cluster, id);
            node.signal(Signal::HUP);
            node.wait_for_output("reloaded");
            load.wait_for_writes(20);
            assert_eq!(cluster.wait_for_leader_status().feature_level, level);
        }
    }
    load.stop_and_check(&cluster);
}
