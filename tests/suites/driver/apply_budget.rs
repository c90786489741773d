//! Tests that expensive work is spread over several event loop iterations: mass expiry and large
//! transactions.

use std::time::Duration;

use raft_state::kv::{Action, ExpiryPolicy, MAX_STEPS, Operation, TransactionBuilder};
use raft_wire::RequestBody;

use super::cluster::{Cluster, ClusterSpec};
use super::permissions::transaction;

#[test]
fn mass_expiry_is_spread_over_several_iterations() {
    let (mut cluster, leader) = Cluster::start_and_elect(ClusterSpec::single_node());
    for index in 0..20_000 {
        let (key, lifetime) =
            (format!("k{index}"), ExpiryPolicy::TimeToLive(Duration::from_secs(1)));
        cluster
            .send_write(leader, Operation::PutFor { key: key.as_bytes(), value: b"v", lifetime });
        if index % 1000 == 999 {
            cluster.step();
        }
    }
    cluster.converge();
    assert_eq!(cluster.node(leader).store().key_count(), 20_000);
    let mut previous_key_count = 20_000_u64;
    let mut count_keys = |cluster: &mut Cluster| {
        let key_count = cluster.node(leader).store().key_count();
        let deleted_count = previous_key_count.saturating_sub(key_count);
        // An entry that deletes 1,024 keys may follow the puts, which delete one each.
        assert!(deleted_count <= 1024 + 200, "{deleted_count} keys deleted in one iteration");
        previous_key_count = key_count;
        key_count
    };
    cluster.run_until("all keys have expired", |cluster| {
        assert!(count_keys(cluster) > 5000, "the puts must meet a backlog");
        let driver = &cluster.node(leader).driver;
        let first_expiry =
            raft_kv_server::kv_state_machine(driver).next_deadline().expect("the keys have a TTL");
        // The puts took 20 ms, so the last key has expired 30 ms after the first.
        driver.raft().log_time().0 > first_expiry.0 + 30_000_000
    });
    for _ in 0..200 {
        cluster.send_put(leader, "another", "v");
    }
    cluster.run_until("all expired keys are deleted", |cluster| count_keys(cluster) == 1);
}

#[test]
fn large_transactions_are_spread_over_several_iterations() {
    let (cluster, leader) = Cluster::start_and_settle(ClusterSpec::single_node());
    assert_transactions_per_iteration(cluster, leader, 8);
}

#[test]
fn iteration_applies_half_as_much_during_a_snapshot() {
    let (mut cluster, leader) = Cluster::start_and_settle(ClusterSpec::single_node());
    cluster.stalled_file_threads.insert(leader);
    cluster.send(leader, 0, RequestBody::TakeSnapshot);
    cluster.step();
    assert_transactions_per_iteration(cluster, leader, 4);
}

fn assert_transactions_per_iteration(mut cluster: Cluster, leader: u16, max_count: u64) {
    let mut builder = TransactionBuilder::default();
    for index in 0..MAX_STEPS {
        let key = format!("k{index}");
        builder.then_do(&Action::Change(Operation::Put { key: key.as_bytes(), value: b"v" }));
    }
    let mut previous_applied = cluster.applied_index(leader).0;
    let target_index = previous_applied + 100;
    for _ in 0..100 {
        cluster.send(leader, 0, transaction(&builder));
    }
    cluster.run_until("all transactions are applied", |cluster| {
        let applied = cluster.applied_index(leader).0;
        // The node may add a checkpoint.
        assert!(
            applied - previous_applied <= max_count + 1,
            "{} entries applied in one iteration",
            applied - previous_applied
        );
        previous_applied = applied;
        applied >= target_index
    });
}
