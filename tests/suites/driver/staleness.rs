//! Tests the staleness that a node reports with a stale read.

use std::time::Duration;

use raft_wire::{Consistency, ReplyBody};

use super::cluster::{Cluster, ClusterSpec};

fn data_age(cluster: &Cluster, node: u16) -> Duration {
    cluster.nodes[&node].driver.data_age(cluster.now).unwrap().age.expect("the node knows a bound")
}

#[test]
fn data_age_is_small_on_a_current_node() {
    let (mut cluster, _) = Cluster::start_and_settle(ClusterSpec::default());
    cluster.run_ms(500);
    for _ in 0..1000 {
        cluster.step();
        assert!((1..=3).all(|node| data_age(&cluster, node) < Duration::from_millis(250)));
    }
}

#[test]
fn data_age_grows_on_a_follower_that_hears_its_leader_but_lacks_entries() {
    let (mut cluster, leader) = Cluster::start_and_settle(ClusterSpec::default());
    let follower = leader % 3 + 1;
    cluster.run_ms(500);
    cluster.no_space_for_log.insert(follower);
    // The follower keeps a megabyte in memory, and then takes no more.
    for _ in 0..40 {
        assert_eq!(cluster.write(leader, "key", &"x".repeat(60_000)), "done");
    }
    cluster.run_ms(3000);
    let read = cluster.send_get(follower, "key", Consistency::Stale);
    let ReplyBody::Answer { heard_ago, .. } = cluster.wait_for_reply(read) else { panic!() };
    assert!(heard_ago.unwrap() < Duration::from_millis(50));
    assert!(data_age(&cluster, follower) >= Duration::from_secs(3));
    cluster.no_space_for_log.clear();
    cluster.converge();
    cluster.run_ms(500);
    assert!(data_age(&cluster, follower) < Duration::from_millis(250));
}

#[test]
fn data_age_covers_the_pause_of_a_leader_that_has_not_noticed_its_successor() {
    let (mut cluster, leader) = Cluster::start_and_settle(ClusterSpec::default());
    cluster.run_ms(500);
    cluster.paused_nodes.insert(leader);
    cluster.run_ms(5000);
    assert!(cluster.nodes[&leader].driver.raft().leadership_term().is_some());
    assert!(data_age(&cluster, leader) >= Duration::from_secs(5));
}

#[test]
fn deposed_leader_reports_staleness_since_its_isolation() {
    let (mut cluster, leader) = Cluster::start_and_settle(ClusterSpec::default());
    let isolated_at = cluster.now;
    cluster.isolate(leader);
    cluster.run_until("the leader steps down", |cluster| {
        cluster.nodes[&leader].driver.raft().leadership_term().is_none()
    });
    cluster.run_ms(500);
    let stale_read = cluster.send_get(leader, "k", Consistency::Stale);
    let ReplyBody::Answer { heard_ago: Some(staleness), .. } = cluster.wait_for_reply(stale_read)
    else {
        panic!("a former leader must report its staleness");
    };
    let isolated_for = cluster.now.since(isolated_at);
    let tolerance = Duration::from_millis(50);
    assert!(
        staleness <= isolated_for + tolerance && isolated_for <= staleness + tolerance,
        "reported {staleness:?}, isolated for {isolated_for:?}"
    );
}

#[test]
fn messages_queued_during_pause_do_not_reset_staleness() {
    let read_staleness = |cluster: &mut Cluster, node_id| {
        let stale_read = cluster.send_get(node_id, "k", Consistency::Stale);
        let ReplyBody::Answer { heard_ago, .. } = cluster.wait_for_reply(stale_read) else {
            panic!()
        };
        heard_ago.expect("the node has had contact with a leader")
    };
    for is_leader in [true, false] {
        let (mut cluster, leader) = Cluster::start_and_settle(ClusterSpec::default());
        let paused_node = if is_leader { leader } else { leader % 3 + 1 };
        cluster.paused_nodes.insert(paused_node);
        cluster.run_ms(1000);
        // When the node resumes, all messages queued for it are at least ten seconds old.
        cluster.paused_nodes.extend(cluster.peers(paused_node));
        cluster.run_ms(10_000);
        cluster.paused_nodes.remove(&paused_node);
        for _ in 0..10 {
            let staleness = read_staleness(&mut cluster, paused_node);
            assert!(
                staleness >= Duration::from_secs(10),
                "{staleness:?}, as the leader: {is_leader}"
            );
            cluster.run_ms(50);
        }
        cluster.paused_nodes.clear();
        cluster.run_ms(2000);
        assert!(
            read_staleness(&mut cluster, paused_node) < Duration::from_millis(50),
            "the node has a leader again"
        );
    }
}
