//! Log time never gains on real time, so nothing expires early.

use std::time::Duration;

use raft_wire::RequestBody;

use super::cluster::{Cluster, Shape, id};

#[test]
fn a_node_that_had_heard_a_later_time_does_not_jump_to_it_when_it_leads() {
    let (mut cluster, bystander) = Cluster::settled(Shape::default());
    // Only heartbeats tell of these seconds, and the restarted nodes forget them.
    cluster.run(3000);
    cluster.isolate(bystander);
    for restarted in (1..=3).filter(|node| *node != bystander) {
        cluster.kill(restarted);
    }
    for restarted in (1..=3).filter(|node| *node != bystander) {
        cluster.start(restarted);
    }
    cluster.isolate(bystander);
    cluster.until("another leader", |cluster| cluster.leader().is_some_and(|id| id != bystander));
    let forgetful = cluster.elect();
    cluster.heal();
    let sent_at = cluster.now;
    assert_eq!(cluster.write(forgetful, "lock", "taken"), "done");
    let granted_at = cluster.node(forgetful).driver.state().log_time();
    cluster.converge();

    cluster.call(forgetful, RequestBody::Transfer(Some(id(bystander))));
    assert_eq!(cluster.elect(), bystander);
    assert_eq!(cluster.write(bystander, "later", "written"), "done");
    let reached = cluster.node(bystander).driver.state().log_time();
    assert!(Duration::from_nanos(reached.0 - granted_at.0) <= cluster.now.since(sent_at));
}
