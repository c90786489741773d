//! Tests in which a clone of node 3, started from an image, runs alongside the original in an idle
//! cluster. The rejected process exits with code 6.

use raft_test_cluster::harness::{ClusterSpec, Process, make_leader};
use rustix::process::Signal;

use super::*;
use crate::membership::auto_join::{AUTO_JOIN, bootstrap_cluster};

fn idle_cluster_with_image(spec: &ClusterSpec) -> (Cluster, PathBuf) {
    let mut cluster = bootstrap_cluster(spec);
    make_leader(&cluster, 1);
    write_keys(&cluster, "kept");
    wait_until("the checkpoint after the last write", || {
        let leader_status = cluster.wait_for_leader_status();
        leader_status.state_hash_index == leader_status.last
    });
    let image = take_image(&mut cluster, 3);
    (cluster, image)
}

fn start_clone(cluster: &mut Cluster, image: &Path, port: u16) -> Process {
    cluster.spawn_node(
        3,
        &["--data", image.to_str().expect("the path is UTF-8"), "--port", &port.to_string()],
    )
}

#[test]
fn clone_never_displaces_running_original() {
    let (mut cluster, image) = idle_cluster_with_image(&ClusterSpec {
        extra_settings: AUTO_JOIN.extra_settings,
        ..ClusterSpec::STABLE_LEADER
    });
    let original_status = cluster.wait_for_status(3);
    let port = cluster.allocate_port();
    for _ in 0..3 {
        start_clone(&mut cluster, &image, port).expect_exit(6, &["still answers"]);
    }
    wait_for_health(&cluster, &[r#""code":"second_claimant","node":3"#, &format!(":{port} ")]);
    assert!(!image.join("set-aside").exists());
    make_leader(&cluster, 3);
    assert_eq!(cluster.wait_for_status(3).boot, original_status.boot);
    assert_eq!(count_keys(&cluster, "kept"), KEY_COUNT);
}

#[test]
fn clone_replaces_unresponsive_original() {
    let (mut cluster, image) = idle_cluster_with_image(&AUTO_JOIN);
    cluster.node(3).freeze();
    let port = cluster.allocate_port();
    let mut clone = start_clone(&mut cluster, &image, port);
    cluster.node(1).wait_for_output("the node is silent");
    cluster.node(2).kill();
    write_keys(&cluster, "later");
    cluster.node(3).signal(Signal::CONT);
    cluster.node(3).expect_exit(6, &["still answers"]);
    assert!(clone.is_running() && !cluster.data_directory(3).join("set-aside").exists());
    assert_eq!(count_keys(&cluster, ""), 2 * KEY_COUNT);
}

/// An old image has a lower boot count.
#[test]
fn lower_boot_count_suspends_node_until_leader_checks_it() {
    let (mut cluster, image) = idle_cluster_with_image(&ClusterSpec::STABLE_LEADER);
    let member = wait_for_identity(&cluster, 3);
    for _ in 0..2 {
        cluster.node(3).kill();
        cluster.start_node(3);
        cluster.wait_for_convergence();
    }
    restore_image(&mut cluster, 3, &image);
    cluster.start_node(3);
    cluster.node(3).wait_for_outputs(&["suspended", "vote_restored"]);
    make_leader(&cluster, 3);
    assert_eq!(wait_for_identity(&cluster, 3), member);
    assert_eq!(count_keys(&cluster, "kept"), KEY_COUNT);
}
