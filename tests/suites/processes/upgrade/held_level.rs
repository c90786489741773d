//! `MaxFeatureLevel`, and the way back to an earlier release.

use raft_state::kv::FEATURE_LEVEL;
use raft_test_cluster::harness::{
    Cluster, Earlier, Release, Shape, assert_contains, lead, program, tool,
};
use rustix::process::Signal;

use super::{assert_refused, newer};
use crate::forming::wait_for_level;
use crate::load::Load;

#[test]
fn one_follower_holds_the_level_until_its_file_is_reloaded() {
    let mut cluster = Cluster::elected(&Shape { cluster: "MaxFeatureLevel = 1", ..Shape::STEADY });
    wait_for_level(&cluster, 1);
    cluster.reconfigure("MaxFeatureLevel = 1", "MaxFeatureLevel = 7");
    for id in [1, 2] {
        cluster.node(id).shut_down();
        cluster.start_node_with(id, &["--set", "Cluster.MaxFeatureLevel=99"]);
        cluster.wait_until_all_have_caught_up();
    }
    lead(&cluster, 1);
    assert_refused(&cluster);
    assert_contains(&newer(&cluster).all(), &["MaxFeatureLevel"]);
    for command in ["status", "health"] {
        assert_contains(&cluster.try_ctl(command).out, &["MaxFeatureLevel = 1", "at node 3 once"]);
        assert_contains(
            &cluster.try_ctl(&format!("{command} --json")).out,
            &[r#""max_feature_level":1"#],
        );
    }

    cluster.node(3).signal(Signal::HUP);
    wait_for_level(&cluster, 7);
    cluster.reconfigure("MaxFeatureLevel = 7", "");
    cluster.node(3).signal(Signal::HUP);
    wait_for_level(&cluster, FEATURE_LEVEL);

    // A value that comes too late does no harm.
    cluster.node(3).shut_down();
    cluster.start_node_with(3, &["--set", "Cluster.MaxFeatureLevel=1"]);
    lead(&cluster, 3);
    newer(&cluster).expect(1);
    assert!(!cluster.ctl("status").contains("MaxFeatureLevel"));
    wait_for_level(&cluster, FEATURE_LEVEL);
}

#[test]
#[ignore = "needs the git history"]
fn the_way_back_of_the_manual_survives_reloads_and_raises_no_false_alarm() {
    Earlier::built_since(Release::V0_8).for_each(go_there_and_back);
}

fn go_there_and_back(earlier: &Earlier) {
    let level = earlier.release.feature_level();
    let cluster = Cluster::new(&Shape::USUAL);
    let start = |raft: &std::path::Path, id: u16| {
        let mut command = program(raft);
        command.args(["-c", "raft.ini", "-n", &id.to_string()]);
        command.env("RAFT_CLUSTER_MAXFEATURELEVEL", level.to_string());
        cluster.launch(command, &format!("node {id}"))
    };
    let mut nodes: Vec<_> = cluster.ids().map(|id| start(&earlier.raft(), id)).collect();
    let load = Load::running(&cluster);
    for raft in [tool("raft"), earlier.raft()] {
        for (id, node) in cluster.ids().zip(&mut nodes) {
            node.shut_down();
            let output = node.output();
            assert!(!output.contains(" regressed ") && !output.contains(" suspended "), "{output}");
            *node = start(&raft, id);
            lead(&cluster, id);
            node.signal(Signal::HUP);
            node.wait_for_output("reloaded");
            load.wait_for_writes(20);
            assert_eq!(cluster.wait_for_leading().feature_level, level);
        }
    }
    load.stop_and_check(&cluster);
}
