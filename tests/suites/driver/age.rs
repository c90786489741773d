//! How old a node says that its state may be.

use std::time::Duration;

use raft_wire::{Consistency, ReplyBody};

use super::cluster::{Cluster, Shape};

#[test]
fn a_former_leader_tells_since_when_its_state_may_be_old() {
    let (mut cluster, leader) = Cluster::settled(Shape::default());
    let isolated = cluster.now;
    cluster.isolate(leader);
    cluster.until("it leads no more", |cluster| {
        cluster.nodes[&leader].driver.raft().leads().is_none()
    });
    cluster.run(500);
    let stale = cluster.get(leader, "k", Consistency::Stale);
    let ReplyBody::Answer { heard_ago: Some(ago), .. } = cluster.reply(stale) else {
        panic!("it has led since it was started");
    };
    let silence = cluster.now.since(isolated);
    let round = Duration::from_millis(50);
    assert!(ago <= silence + round && silence <= ago + round, "{ago:?} of {silence:?}");
}

#[test]
fn what_has_waited_for_a_paused_node_does_not_make_its_state_look_new() {
    let age = |cluster: &mut Cluster, number| {
        let stale = cluster.get(number, "k", Consistency::Stale);
        let ReplyBody::Answer { heard_ago, .. } = cluster.reply(stale) else { panic!() };
        heard_ago.expect("it has heard a leader")
    };
    for is_leader in [true, false] {
        let (mut cluster, leader) = Cluster::settled(Shape::default());
        let paused = if is_leader { leader } else { leader % 3 + 1 };
        cluster.paused.insert(paused);
        cluster.run(1000);
        // All that the others have sent it is ten seconds old when it goes on.
        cluster.paused.extend(cluster.others(paused));
        cluster.run(10_000);
        cluster.paused.remove(&paused);
        for _ in 0..10 {
            let age = age(&mut cluster, paused);
            assert!(age >= Duration::from_secs(10), "{age:?}, as the leader: {is_leader}");
            cluster.run(50);
        }
        cluster.paused.clear();
        cluster.run(2000);
        assert!(age(&mut cluster, paused) < Duration::from_millis(50), "it hears a leader again");
    }
}
