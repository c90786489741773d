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

#[test]
fn clean_restart_does_not_extend_ttl() {
    let mut cluster = Cluster::start_and_elect(&ClusterSpec::SINGLE_NODE);
    let mut client = cluster.retrying_client();
    let lifetime = ExpiryPolicy::TimeToLive(Duration::from_secs(3600));
    client.put_with_expiry(b"token", b"x", lifetime).unwrap();
    let written_at = client.get_one(b"token").unwrap().log_time;
    // The last entry is a checkpoint, a second after the write.
    let before_stop = wait_for("log time to pass the last entry", || {
        let log_time = client.get_one(b"token").ok()?.log_time;
        (log_time > written_at + Duration::from_secs(3)).then_some(log_time)
    });
    cluster.node(1).shut_down();
    cluster.start_node(1);
    let after_start = cluster.retrying_client().get_one(b"token").unwrap().log_time;
    assert!(after_start >= before_stop, "{after_start:?} after {before_stop:?}");
}
