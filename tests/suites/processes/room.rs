//! A disk that fills up while a node runs, and has free space again later.

use raft_test_cluster::harness::{Cluster, Image, Shape, lead, wait_for, wait_until};
use raft_wire::StatusRole;

use crate::gate::{Gate, ask};

#[test]
#[ignore = "needs root"]
fn a_leader_whose_disk_is_full_hands_over_and_goes_on_without_a_restart_when_it_has_room() {
    let (mut cluster, disk) = Cluster::start_on(&Shape::USUAL, Image::mount_tmpfs);
    lead(&cluster, 1);
    cluster.fill(&disk);
    cluster.wait_for_successor(1);
    let mut client = cluster.client();
    for number in 0..10 {
        client.put_until_done(&format!("key-{number}"), "small");
    }
    wait_for("it to follow the new leader", || {
        cluster.status(1).filter(|it| it.role == StatusRole::Follower && it.leader.is_some())
    });
    disk.make_room();
    cluster.node(1).wait_for_output("disk_has_room");
    cluster.wait_until_all_have_caught_up();
    lead(&cluster, 1);
    client.put_until_done("greeting", "hello");
    assert!(cluster.runs(1));
    cluster.node(1).kill();
}

#[test]
#[ignore = "needs root"]
fn a_cluster_without_any_room_refuses_writes_by_name_answers_reads_and_goes_on_with_room() {
    let (mut cluster, disk) = Cluster::start_on(&Shape::LONE, Image::mount_tmpfs);
    let mut client = cluster.client();
    client.put_until_done("greeting", "hello");
    cluster.fill(&disk);
    let refused = cluster.try_ctl("put key v --timeout 5s");
    assert!(refused.code != 0 && refused.errors.contains("disk is full"), "{refused:?}");
    assert_eq!(client.get("greeting").as_deref(), Some("hello"));
    disk.make_room();
    client.put_until_done("greeting", "hello again");
    assert_eq!(client.get("greeting").as_deref(), Some("hello again"));
    cluster.node(1).kill();
}

#[test]
#[ignore = "needs root"]
fn a_full_disk_does_not_look_like_an_empty_queue() {
    let (mut cluster, disk) = Cluster::start_on(&Shape::LONE, Image::mount_tmpfs);
    let gate = Gate::start_with(&cluster, &["--timeout", "1s"]);
    let mut worker = gate.connect();
    wait_until("a job", || ask::<u64>(&mut worker, "RPUSH jobs a").is_ok());
    cluster.fill(&disk);
    // On a busy machine, the gate may give up before the node has answered.
    wait_until("the node's refusal", || {
        let refused = ask::<redis::Value>(&mut worker, "BLPOP jobs 0.1").unwrap_err();
        refused.to_string().contains("disk is full")
    });
    cluster.node(1).kill();
}
