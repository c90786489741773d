//! Tests of `MaxFeatureLevel`, which caps the cluster's feature level so that a downgrade stays
//! possible.

use raft_model::feature_level::{MIN_FEATURE_LEVEL, UPGRADE_ADVICE};
use raft_state::kv::FEATURE_LEVEL;
use raft_test_cluster::harness::{
    Cluster, ClusterSpec, PreviousRelease, assert_contains, binary_path, isolated_command,
    make_leader,
};
use rustix::process::Signal;

use crate::load::Load;
use crate::membership::bootstrap::wait_for_feature_level;

#[test]
fn one_follower_caps_feature_level_until_its_config_is_reloaded() {
    let pin = format!("MaxFeatureLevel = {MIN_FEATURE_LEVEL}");
    let mut cluster = Cluster::new(&ClusterSpec::STABLE_LEADER);
    cluster.replace_in_config("[Cluster]\n", &format!("[Cluster]\n{pin}\n"));
    cluster.start_all();
    wait_for_feature_level(&cluster, MIN_FEATURE_LEVEL);
    cluster.replace_in_config(&pin, "");
    for id in [1, 2] {
        cluster.node(id).shut_down();
        cluster.start_node(id);
        cluster.wait_for_convergence();
    }
    make_leader(&cluster, 1);
    for command in ["status", "health"] {
        assert_contains(&cluster.try_ctl(command).stdout, &[&pin, "at node 3 once"]);
        assert_contains(
            &cluster.try_ctl(&format!("{command} --json")).stdout,
            &[&format!(r#""max_feature_level":{MIN_FEATURE_LEVEL}"#)],
        );
    }
    assert_eq!(cluster.wait_for_leader_status().feature_level, MIN_FEATURE_LEVEL);

    cluster.node(3).signal(Signal::HUP);
    wait_for_feature_level(&cluster, FEATURE_LEVEL);

    // A cap that is set after the level has risen has no effect.
    cluster.node(3).shut_down();
    let setting = format!("Cluster.MaxFeatureLevel={MIN_FEATURE_LEVEL}");
    cluster.start_node_with(3, &["--set", &setting]);
    make_leader(&cluster, 3);
    assert!(!cluster.ctl("status").contains("MaxFeatureLevel"));
    wait_for_feature_level(&cluster, FEATURE_LEVEL);
}

#[test]
fn level_below_the_lowest_is_an_error_before_the_directory_is_opened() {
    let level = MIN_FEATURE_LEVEL - 1;
    let mut cluster = Cluster::new(&ClusterSpec::SINGLE_NODE);
    let mut command = isolated_command(&binary_path("raft"));
    command.args(["-c", "raft.ini", "-n", "1"]);
    command.env("RAFT_CLUSTER_MAXFEATURELEVEL", level.to_string());
    cluster.launch(command, "node 1").expect_exit(78, &[UPGRADE_ADVICE]);
    cluster.replace_in_config("[Cluster]\n", &format!("[Cluster]\nMaxFeatureLevel = {level}\n"));
    cluster.start_node(1);
    cluster.node(1).expect_exit(78, &["MaxFeatureLevel", UPGRADE_ADVICE]);
    assert!(!cluster.data_directory(1).exists());
}

#[test]
#[ignore = "needs the git history"]
fn documented_downgrade_survives_reloads_without_false_rollback_alarm() {
    let old_build = PreviousRelease::built();
    let level = PreviousRelease::FEATURE_LEVEL;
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
            assert!(!output.contains("[regressed]") && !output.contains("[suspended]"), "{output}");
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
