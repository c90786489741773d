//! Keys with a time to live, as clients of the leader and of a follower see them.

use std::thread;
use std::time::Duration;

use raft_client::{Client, KeyLife, Options};
use raft_model::LogTime;
use raft_state::kv::Lifetime;
use raft_test_cluster::harness::{Cluster, PATIENCE, Shape, wait_for};

/// Puts the key so that it expires soon. Returns when it does.
fn put_short(client: &mut Client) -> LogTime {
    wait_for("a key that is read before it expires", || {
        client.put_for(b"k", b"v", Lifetime::TimeToLive(Duration::from_millis(200))).ok()?;
        match client.lifetime(b"k").ok()?.answer? {
            KeyLife::Until(end) => Some(end),
            _ => panic!("it has a time to live"),
        }
    })
}

#[test]
fn no_node_shows_a_key_whose_time_has_come() {
    let cluster = Cluster::start(&Shape::default());
    let leader = cluster.wait_for_leader();
    let mut writer = cluster.patient_client();
    let mut readers = [leader, leader % 3 + 1]
        .map(|id| Client::new(Options { fixed: true, timeout: PATIENCE, ..cluster.options([id]) }));
    for _ in 0..10 {
        let end = put_short(&mut writer);
        thread::scope(|scope| {
            for reader in &mut readers {
                scope.spawn(|| {
                    while let Ok(seen) = reader.get_one(b"k") {
                        let log_time = seen.log_time;
                        assert_eq!(seen.answer.is_some(), log_time < end, "at {log_time:?}");
                        if seen.answer.is_none() {
                            return;
                        }
                    }
                    panic!("a read has failed");
                });
            }
        });
    }
}
