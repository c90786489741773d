//! How old a node says that its state may be.

use std::time::Duration;

use super::cluster::{Cluster, Shape};
use crate::wire::{Consistency, ReplyBody};

#[test]
fn a_former_leader_tells_since_when_its_state_may_be_old() {
    let mut cluster = Cluster::new(Shape::default());
    let leader = cluster.elect();
    cluster.run(20);
    let isolated = cluster.now;
    cluster.isolate(leader);
    cluster.until("it leads no more", |cluster| {
        cluster.nodes[&leader].driver.raft().leads().is_none()
    });
    cluster.run(500);
    let stale = cluster.get(leader, "k", Consistency::Stale);
    cluster.wait_for(stale);
    let ReplyBody::Answer { heard_ago: Some(ago), .. } = cluster.replies[&stale].body else {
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
        cluster.wait_for(stale);
        let ReplyBody::Answer { heard_ago, .. } = cluster.replies[&stale].body else { panic!() };
        heard_ago.expect("it has heard a leader")
    };
    for is_leader in [true, false] {
        let mut cluster = Cluster::new(Shape::default());
        let leader = cluster.elect();
        cluster.run(20);
        let paused = if is_leader { leader } else { leader % 3 + 1 };
        let others: Vec<u16> = (1..=3).filter(|number| *number != paused).collect();
        cluster.paused.insert(paused);
        cluster.run(1000);
        // All that the others have sent it is ten seconds old when it goes on.
        cluster.paused.extend(&others);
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
