//! Tests which followers the leader counts as in sync.

use raft_ops::metrics::quorum::tolerated_failures;
use raft_server::driver::DriverInput;
use raft_wire::ReplyBody;

use super::cluster::{Cluster, ClusterSpec, member};
use super::membership::set_voters;

fn tolerance(cluster: &mut Cluster, leader: u16) -> Option<u64> {
    tolerated_failures(&cluster.node(leader).driver.status(), |_| true)
}

/// Writes for two seconds, and returns the number of tolerated failures after each write.
fn tolerances_under_load(cluster: &mut Cluster, leader: u16) -> Vec<Option<u64>> {
    let write = |_| {
        cluster.run_ms(50);
        assert_eq!(cluster.write(leader, "k", "v"), "done");
        tolerance(cluster, leader)
    };
    (0..40).map(write).collect()
}

/// Returns the leader, and a follower that has been responding without storing anything.
fn cluster_with_stuck_follower() -> (Cluster, u16, u16) {
    let (mut cluster, leader) = Cluster::start_and_settle(ClusterSpec::default());
    assert_eq!(tolerances_under_load(&mut cluster, leader), [Some(1); 40]);
    let stuck = leader % 3 + 1;
    cluster.stalled_log_threads.insert(stuck);
    tolerances_under_load(&mut cluster, leader);
    (cluster, leader, stuck)
}

#[test]
fn follower_that_stores_nothing_is_out_of_sync_until_it_catches_up() {
    let (mut cluster, leader, _) = cluster_with_stuck_follower();
    assert_eq!(tolerances_under_load(&mut cluster, leader), [Some(0); 40]);
    cluster.stalled_log_threads.clear();
    cluster.run_until("the follower is in sync", |cluster| tolerance(cluster, leader) == Some(1));
}

#[test]
fn follower_that_gets_only_small_messages_never_counts() {
    let (mut cluster, leader) = Cluster::start_and_settle(ClusterSpec::default());
    let follower = leader % 3 + 1;
    cluster.small_mtu_nodes.insert(follower);
    assert_eq!(cluster.write(leader, "large", &"v".repeat(4000)), "done");
    tolerances_under_load(&mut cluster, leader);
    // The connection times out again and again, and the follower responds on each new one.
    for _ in 0..5 {
        cluster.cut_link(leader, follower);
        cluster.heal();
        for _ in 0..250 {
            assert_eq!(tolerance(&mut cluster, leader), Some(0));
            cluster.send_put(leader, "small", "v");
            cluster.step();
        }
    }
    let reasons = cluster.node(leader).driver.status().reasons;
    assert!(
        reasons.iter().any(|reason| reason.message.contains("large ones don't")),
        "{reasons:?}"
    );

    cluster.small_mtu_nodes.clear();
    cluster.cut_link(leader, follower);
    cluster.heal();
    cluster.run_until("the follower is in sync", |cluster| tolerance(cluster, leader) == Some(1));
}

#[test]
fn membership_change_must_not_depend_on_a_follower_that_is_out_of_sync() {
    let (mut cluster, leader, stuck) = cluster_with_stuck_follower();
    assert_eq!(cluster.request(leader, set_voters(1, &[leader, stuck])), "not_yet");
    assert_eq!(cluster.write(leader, "k", "v"), "done");
    let reply = cluster.call(leader, set_voters(1, &[leader, stuck % 3 + 1]));
    assert!(matches!(reply, ReplyBody::Members { .. }), "{reply:?}");
}

#[test]
fn incomplete_message_delays_an_election_but_not_forever() {
    let (mut cluster, leader) = Cluster::start_and_settle(ClusterSpec::default());
    cluster.paused_nodes.insert(leader);
    let mut is_followed_after = |milliseconds| {
        for _ in 0..milliseconds {
            for follower in cluster.peers(leader) {
                cluster.handle(follower, DriverInput::PartialMessage(member(leader)));
            }
            cluster.run_ms(1);
        }
        cluster.node(leader % 3 + 1).driver.raft().term_and_leader().1 == Some(member(leader))
    };
    assert!(is_followed_after(900));
    assert!(!is_followed_after(5000));
}
