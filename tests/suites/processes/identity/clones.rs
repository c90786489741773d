//! A copy of node 3 runs beside it, while nobody writes.

use raft_test_cluster::harness::{Process, Shape, lead};
use rustix::process::Signal;

use super::*;
use crate::auto_join::{AUTOMATIC, formed};

fn idle_cluster_with_image(shape: &Shape) -> (Cluster, PathBuf) {
    let mut cluster = formed(shape);
    lead(&cluster, 1);
    write_keys(&cluster, "kept");
    wait_until("the checkpoint after the last write", || {
        let leader = cluster.wait_for_leading();
        leader.state_hash_index == leader.last
    });
    let image = take_image(&mut cluster, 3);
    (cluster, image)
}

fn boot_clone(cluster: &mut Cluster, image: &Path, port: u16) -> Process {
    cluster.spawn_node(
        3,
        &["--data", image.to_str().expect("the path is UTF-8"), "--port", &port.to_string()],
    )
}

#[test]
fn the_original_stays_however_often_its_clone_is_started() {
    let (mut cluster, image) =
        idle_cluster_with_image(&Shape { cluster: AUTOMATIC.cluster, ..Shape::STEADY });
    let original = cluster.wait_for_status(3);
    let port = cluster.another_port();
    for _ in 0..3 {
        boot_clone(&mut cluster, &image, port).ends_with(6, &["still answers"]);
    }
    wait_for_health(&cluster, &[r#""code":"second_claimant","node":3"#, &format!(":{port} ")]);
    assert!(!image.join("set-aside").exists());
    lead(&cluster, 3);
    assert_eq!(cluster.wait_for_status(3).boot, original.boot);
    assert_eq!(count_keys(&cluster, "kept"), WRITES);
}

#[test]
fn a_silent_original_yields_to_its_clone() {
    let (mut cluster, image) = idle_cluster_with_image(&AUTOMATIC);
    cluster.node(3).freeze();
    let port = cluster.another_port();
    let mut clone = boot_clone(&mut cluster, &image, port);
    cluster.node(1).wait_for_output("the node is silent");
    cluster.node(2).kill();
    write_keys(&cluster, "later");
    cluster.node(3).signal(Signal::CONT);
    cluster.node(3).ends_with(6, &["still answers"]);
    assert!(clone.runs() && !cluster.data_directory(3).join("set-aside").exists());
    assert_eq!(count_keys(&cluster, ""), 2 * WRITES);
}

#[test]
fn a_lower_boot_alone_suspends_a_node_until_a_leader_has_checked_it() {
    let (mut cluster, image) = idle_cluster_with_image(&Shape::STEADY);
    let member = identity(&cluster, 3);
    for _ in 0..2 {
        cluster.node(3).kill();
        cluster.start_node(3);
        cluster.wait_until_all_have_caught_up();
    }
    put_back(&mut cluster, 3, &image);
    cluster.start_node(3);
    cluster.node(3).wait_for_outputs(&["suspended", "vote_restored"]);
    lead(&cluster, 3);
    assert_eq!(identity(&cluster, 3), member);
    assert_eq!(count_keys(&cluster, "kept"), WRITES);
}
