//! Tests heavy entries: entries with so many effects that the executor thread applies them instead
//! of the event loop.

use raft_commands::redis::Reply;
use raft_wire::{Consistency, RequestBody};

use super::cluster::{Cluster, ClusterSpec};
use super::execution::{call, redis_cluster, redis_read, redis_write, wait_for_replies};

const ELEMENT_COUNT: usize = 20_000;

/// A cluster whose leader has committed a large `RPUSH`. The followers' executor threads are
/// stalled.
fn cluster_with_heavy_entry(spec: ClusterSpec) -> (Cluster, u16) {
    let (mut cluster, leader) = redis_cluster(spec);
    cluster.stalled_executors.extend(cluster.peers(leader));
    let push = redis_write(&format!("RPUSH list{}", " element".repeat(ELEMENT_COUNT)));
    assert_eq!(call(&mut cluster, leader, push), Reply::count(ELEMENT_COUNT));
    for follower in cluster.peers(leader) {
        cluster.run_until("a job", |cluster| cluster.node(follower).executor_job.is_some());
    }
    (cluster, leader)
}

#[test]
fn followers_keep_replicating_while_applying_heavy_entry() {
    let (mut cluster, leader) = cluster_with_heavy_entry(ClusterSpec::default());
    let follower = leader % 3 + 1;
    let term = cluster.node(leader).driver.raft().leadership_term();
    assert_eq!(cluster.write(leader, "later", "value"), "done");
    cluster.run_ms(2000);
    assert_eq!(cluster.node(leader).driver.raft().leadership_term(), term);
    assert_eq!(cluster.node(follower).store().key_count(), 0, "later entries wait, too");
    let now = cluster.now;
    assert!(cluster.node(follower).driver.deadline() > Some(now), "the event loop sleeps");

    cluster.stalled_executors.clear();
    cluster.converge();
    assert_eq!(call(&mut cluster, follower, redis_read("LLEN list")), Reply::count(ELEMENT_COUNT));
}

#[test]
fn leader_uses_its_executor_again_if_it_has_defragmented_since_the_execution() {
    let (mut cluster, leader) =
        redis_cluster(ClusterSpec { max_memory: Some(1 << 30), ..ClusterSpec::default() });
    let last_index = |cluster: &mut Cluster| cluster.node(leader).driver.raft().last_log_id().index;
    let index_before = last_index(&mut cluster);
    cluster.isolate(leader);
    let push = redis_write(&format!("RPUSH list{}", " element".repeat(ELEMENT_COUNT)));
    let request_id = cluster.send(leader, 5000, push);
    cluster.run_until("the entry", |cluster| last_index(cluster) > index_before);
    cluster.node(leader).driver.record_memory_usage(900 << 20);
    assert!(cluster.node(leader).driver.is_defragmenting());
    cluster.run_until("the pass", |cluster| !cluster.node(leader).driver.is_defragmenting());

    cluster.stalled_executors.extend([leader]);
    cluster.heal();
    cluster.run_until("a job", |cluster| cluster.node(leader).executor_job.is_some());
    assert_eq!(cluster.node(leader).store().key_count(), 0);
    cluster.stalled_executors.clear();
    assert_eq!(wait_for_replies(&mut cluster, request_id), [Reply::count(ELEMENT_COUNT)]);
    let reply = call(&mut cluster, leader, redis_write("RPUSH list last"));
    assert_eq!(reply, Reply::count(ELEMENT_COUNT + 1));
}

#[test]
fn heavy_entry_superseded_by_snapshot_has_no_effect() {
    let (mut cluster, leader) =
        cluster_with_heavy_entry(ClusterSpec { segment_bytes: 64 << 10, ..ClusterSpec::default() });
    let follower = leader % 3 + 1;
    cluster.stalled_executors.retain(|node| *node == follower);
    cluster.cut_link(leader, follower);
    assert_eq!(call(&mut cluster, leader, redis_write("DEL list")), Reply::count(1));
    for _ in 0..8 {
        assert_eq!(cluster.write(leader, "later", &"v".repeat(60_000)), "done");
        cluster.call(leader, RequestBody::TakeSnapshot);
        cluster.run_ms(100);
    }
    cluster.heal();
    cluster.converge();

    cluster.stalled_executors.clear();
    assert_eq!(cluster.write(leader, "last", "value"), "done");
    cluster.converge();
    assert_eq!(cluster.read(follower, "last", Consistency::Stale), "value");
    assert_eq!(call(&mut cluster, follower, redis_read("LLEN list")), Reply::count(0));
}
