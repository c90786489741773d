//! Tests in which a disk fills up while a node runs, and later has free space again.

use raft_test_cluster::harness::{
    Cluster, ClusterSpec, TestVolume, make_leader, wait_for, wait_until,
};
use raft_wire::StatusRole;

use crate::gate::{Gate, redis_query};

#[test]
#[ignore = "needs root"]
fn leader_with_full_disk_steps_down_and_recovers_without_restart() {
    let (mut cluster, volume) =
        Cluster::start_on_volume(&ClusterSpec::DEFAULT, TestVolume::mount_tmpfs);
    make_leader(&cluster, 1);
    cluster.fill_volume(&volume);
    cluster.wait_for_successor(1);
    let mut client = cluster.client();
    for number in 0..10 {
        client.put_until_acked(&format!("key-{number}"), "small");
    }
    wait_for("node 1 to follow the new leader", || {
        cluster
            .status(1)
            .filter(|status| status.role == StatusRole::Follower && status.leader.is_some())
    });
    let status: serde_json::Value = serde_json::from_str(&cluster.ctl("status --json")).unwrap();
    assert!(status["nodes"][0]["behind"].as_u64() >= Some(10), "{status}");
    volume.release_space();
    cluster.node(1).wait_for_output("disk_has_room");
    cluster.wait_for_convergence();
    make_leader(&cluster, 1);
    client.put_until_acked("greeting", "hello");
    assert!(cluster.is_running(1));
    cluster.node(1).kill();
}

#[test]
#[ignore = "needs root"]
fn full_disk_rejects_writes_but_serves_reads_until_space_is_freed() {
    let (mut cluster, volume) =
        Cluster::start_on_volume(&ClusterSpec::SINGLE_NODE, TestVolume::mount_tmpfs);
    let mut client = cluster.client();
    client.put_until_acked("greeting", "hello");
    cluster.fill_volume(&volume);
    let rejection = cluster.try_ctl("put key v --timeout 5s");
    assert!(rejection.code != 0 && rejection.stderr.contains("disk is full"), "{rejection:?}");
    assert_eq!(client.get("greeting").as_deref(), Some("hello"));
    volume.release_space();
    client.put_until_acked("greeting", "hello again");
    assert_eq!(client.get("greeting").as_deref(), Some("hello again"));
    cluster.node(1).kill();
}

#[test]
#[ignore = "needs root"]
fn full_disk_is_not_mistaken_for_empty_queue() {
    let (mut cluster, volume) =
        Cluster::start_on_volume(&ClusterSpec::SINGLE_NODE, TestVolume::mount_tmpfs);
    let gate = Gate::start_with(&cluster, &["--timeout", "1s"]);
    let mut worker = gate.connect();
    wait_until("a job", || redis_query::<u64>(&mut worker, "RPUSH jobs a").is_ok());
    cluster.fill_volume(&volume);
    // On a busy host, the gate may time out before the node responds.
    wait_until("the node's rejection", || {
        let rejection = redis_query::<redis::Value>(&mut worker, "BLPOP jobs 0.1").unwrap_err();
        rejection.to_string().contains("disk is full")
    });
    cluster.node(1).kill();
}
