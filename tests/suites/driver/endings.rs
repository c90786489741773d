//! Work that takes several turns: many keys that expire at once, and long transactions.

use std::time::Duration;

use raft_state::kv::{Action, Lifetime, MAX_STEPS, Operation, TransactionBuilder};

use super::cluster::{Cluster, Shape};
use super::permissions::transaction;

#[test]
fn many_keys_that_expire_at_once_take_several_turns() {
    let (mut cluster, leader) = Cluster::elected(Shape::lone());
    for number in 0..20_000 {
        let (key, lifetime) = (format!("k{number}"), Lifetime::TimeToLive(Duration::from_secs(1)));
        cluster.change(leader, Operation::PutFor { key: key.as_bytes(), value: b"v", lifetime });
        if number % 1000 == 999 {
            cluster.step();
        }
    }
    cluster.converge();
    assert_eq!(cluster.node(leader).store().keys(), 20_000);
    cluster.until("all keys to be due", |cluster| {
        let driver = &cluster.node(leader).driver;
        let due = raft_kv_server::store_of(driver).due().expect("they expire");
        driver.raft().log_time().0 > due.0 + 30_000_000
    });
    for _ in 0..200 {
        cluster.put(leader, "another", "v");
    }
    let mut before = 20_000_u64;
    cluster.until("all to be gone", |cluster| {
        let keys = cluster.node(leader).store().keys();
        let removed = before.saturating_sub(keys);
        assert!(removed <= 1024, "{removed} in one turn");
        before = keys;
        keys == 1
    });
}

#[test]
fn many_long_transactions_take_several_turns() {
    let (mut cluster, leader) = Cluster::elected(Shape::lone());
    let mut builder = TransactionBuilder::default();
    for number in 0..MAX_STEPS {
        let key = format!("k{number}");
        builder.then_do(&Action::Change(Operation::Put { key: key.as_bytes(), value: b"v" }));
    }
    let mut before = cluster.applied(leader).0;
    let last = before + 100;
    for _ in 0..100 {
        cluster.ask(leader, 0, transaction(&builder));
    }
    cluster.until("all to be applied", |cluster| {
        let applied = cluster.applied(leader).0;
        // Four transactions, and a few short entries of a new leader.
        assert!(applied - before <= 8, "{} in one turn", applied - before);
        before = applied;
        applied >= last
    });
}
