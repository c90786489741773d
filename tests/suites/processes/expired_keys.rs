//! Tests of keys with a TTL, as seen by clients of the leader and of a follower.
//!
//! Keys expire by log time: the timestamp that the leader puts into each entry.

use std::thread;
use std::time::Duration;

use raft_client::{Client, KeyExpiry, Options};
use raft_model::LogTime;
use raft_state::kv::ExpiryPolicy;
use raft_test_cluster::harness::{Cluster, ClusterSpec, WAIT_TIMEOUT, wait_for};

/// Writes the key `k` with a short TTL, and returns its expiry time.
fn put_with_short_ttl(client: &mut Client) -> LogTime {
    wait_for("a key that is read before it expires", || {
        client
            .put_with_expiry(b"k", b"v", ExpiryPolicy::TimeToLive(Duration::from_millis(200)))
            .ok()?;
        match client.expiry(b"k").ok()?.answer? {
            KeyExpiry::Until(expiry) => Some(expiry),
            _ => panic!("the key should have a TTL"),
        }
    })
}

#[test]
fn no_node_returns_expired_key() {
    let cluster = Cluster::start(&ClusterSpec::default());
    let leader = cluster.wait_for_leader();
    let mut writer = cluster.retrying_client();
    let mut readers = [leader, leader % 3 + 1].map(|id| {
        Client::new(Options { fixed: true, timeout: WAIT_TIMEOUT, ..cluster.client_options([id]) })
    });
    for _ in 0..10 {
        let expiry = put_with_short_ttl(&mut writer);
        thread::scope(|scope| {
            for reader in &mut readers {
                scope.spawn(|| {
                    while let Ok(response) = reader.get_one(b"k") {
                        let log_time = response.log_time;
                        assert_eq!(response.answer.is_some(), log_time < expiry, "at {log_time:?}");
                        if response.answer.is_none() {
                            return;
                        }
                    }
                    panic!("a read failed");
                });
            }
        });
    }
}
