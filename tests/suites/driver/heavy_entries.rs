//! Entries with so many effects that the executor thread applies them.

use raft_commands::redis::Reply;
use raft_wire::{Consistency, RequestBody};

use super::cluster::{Cluster, Shape};
use super::execution::{call, read, ready, write};

const ELEMENTS: usize = 20_000;

/// A cluster whose leader has committed a long push. The followers' executor threads stand still.
fn after_long_push(shape: Shape) -> (Cluster, u16) {
    let (mut cluster, leader) = ready(shape);
    cluster.executing.extend(cluster.others(leader));
    let push = write(&format!("RPUSH list{}", " element".repeat(ELEMENTS)));
    assert_eq!(call(&mut cluster, leader, push), Reply::count(ELEMENTS));
    for follower in cluster.others(leader) {
        cluster.until("a job", |cluster| cluster.node(follower).job.is_some());
    }
    (cluster, leader)
}

#[test]
fn followers_keep_their_leader_and_store_entries_however_long_a_heavy_entry_takes() {
    let (mut cluster, leader) = after_long_push(Shape::default());
    let follower = leader % 3 + 1;
    let term = cluster.node(leader).driver.raft().leads();
    assert_eq!(cluster.write(leader, "later", "value"), "done");
    cluster.run(2000);
    assert_eq!(cluster.node(leader).driver.raft().leads(), term);
    assert_eq!(cluster.node(follower).store().keys(), 0, "later entries wait, too");
    let now = cluster.now;
    assert!(cluster.node(follower).driver.deadline() > Some(now), "the event loop sleeps");

    cluster.executing.clear();
    cluster.converge();
    assert_eq!(call(&mut cluster, follower, read("LLEN list")), Reply::count(ELEMENTS));
}

#[test]
fn a_heavy_entry_that_a_snapshot_has_overtaken_changes_nothing() {
    let (mut cluster, leader) =
        after_long_push(Shape { segment_bytes: 64 << 10, ..Shape::default() });
    let follower = leader % 3 + 1;
    cluster.executing.retain(|node| *node == follower);
    cluster.cut(leader, follower);
    assert_eq!(call(&mut cluster, leader, write("DEL list")), Reply::count(1));
    for _ in 0..8 {
        assert_eq!(cluster.write(leader, "later", &"v".repeat(60_000)), "done");
        cluster.call(leader, RequestBody::TakeSnapshot);
        cluster.run(100);
    }
    cluster.heal();
    cluster.converge();

    cluster.executing.clear();
    assert_eq!(cluster.write(leader, "last", "value"), "done");
    cluster.converge();
    assert_eq!(cluster.read(follower, "last", Consistency::Stale), "value");
    assert_eq!(call(&mut cluster, follower, read("LLEN list")), Reply::count(0));
}
