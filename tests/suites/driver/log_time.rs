//! Tests that log time (the timestamp in each entry) never runs faster than real time, so that
//! nothing expires early.

use std::time::Duration;

use raft_wire::RequestBody;

use super::cluster::{Cluster, ClusterSpec, id};

#[test]
fn new_leader_does_not_jump_to_later_log_time_of_earlier_term() {
    let (mut cluster, first_leader) = Cluster::start_and_settle(ClusterSpec::default());
    // Only heartbeats carry this advance of log time, so the restarted nodes lose it.
    cluster.run_ms(3000);
    cluster.isolate(first_leader);
    for follower in (1..=3).filter(|node| *node != first_leader) {
        cluster.kill(follower);
    }
    for follower in (1..=3).filter(|node| *node != first_leader) {
        cluster.start(follower);
    }
    cluster.isolate(first_leader);
    cluster.run_until("another leader", |cluster| {
        cluster.leader().is_some_and(|id| id != first_leader)
    });
    let restarted_leader = cluster.wait_for_leader();
    cluster.heal();
    let sent_at = cluster.now;
    assert_eq!(cluster.write(restarted_leader, "lock", "taken"), "done");
    let granted_at = cluster.node(restarted_leader).driver.state().log_time();
    cluster.converge();

    cluster.call(restarted_leader, RequestBody::Transfer(Some(id(first_leader))));
    assert_eq!(cluster.wait_for_leader(), first_leader);
    assert_eq!(cluster.write(first_leader, "later", "written"), "done");
    let final_time = cluster.node(first_leader).driver.state().log_time();
    assert!(Duration::from_nanos(final_time.0 - granted_at.0) <= cluster.now.since(sent_at));
}
