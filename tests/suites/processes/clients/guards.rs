//! Tests of the async client's guards for locks and keys.

use std::pin::pin;
use std::time::Duration;

use raft_client::{AcquireError, AsyncClient, Lock, WatchStart};
use raft_state::kv::Scan;
use raft_test_cluster::harness::{Cluster, ClusterSpec};
use rustix::process::Signal;

use super::connect::nodes;

/// Longer than a test may run.
pub(super) const FOREVER: Duration = Duration::from_secs(3600);

async fn start() -> (Cluster, AsyncClient) {
    let cluster = Cluster::start_and_elect(&ClusterSpec::STABLE_LEADER);
    let client = AsyncClient::connect(nodes(&cluster)).await.expect("failed to connect");
    (cluster, client)
}

pub(super) async fn wait_for_key_count(client: &AsyncClient, count: usize) {
    loop {
        let (mut pages, mut found) = (client.pages(&Scan::ALL).await.expect("failed to scan"), 0);
        while let Some(page) = pages.next().await {
            found += page.expect("failed to scan").answer.records.len();
        }
        if found == count {
            return;
        }
    }
}

#[tokio::test]
async fn try_lock_takes_only_a_free_lock_and_leaves_nothing_otherwise() {
    let (_cluster, client) = start().await;
    assert_eq!(client.holder("l").await.unwrap(), None);
    let lock = client.try_to_lock("l", "ann", FOREVER).await.unwrap();
    assert!(matches!(client.try_to_lock("l", "ben", FOREVER).await, Err(AcquireError::Held)));
    assert_eq!(client.scan(&Scan::ALL).await.unwrap().answer.records.len(), 1);
    let holder = client.holder("l").await.unwrap().unwrap();
    assert_eq!((&holder.key[..], holder.mod_index.0), (lock.key(), lock.token()));
    assert_eq!(holder.value.unwrap(), b"ann");
    drop(lock);
    drop(client.try_to_lock("l", "ben", FOREVER).await.unwrap());
}

#[test]
fn guard_is_lost_and_calls_fail_once_their_runtime_has_shut_down() {
    let new_runtime = || tokio::runtime::Runtime::new().unwrap();
    let runtime = new_runtime();
    let (_cluster, client) = runtime.block_on(start());
    let guard = runtime.block_on(client.put_ephemeral("k", "", FOREVER)).unwrap();
    drop(runtime);
    new_runtime().block_on(async {
        guard.lost().await;
        guard.release().await.unwrap_err();
        client.lock("l", "", FOREVER).await.unwrap_err();
    });
}

#[tokio::test]
async fn lock_passes_on_when_dropped_and_a_cancelled_waiter_leaves() {
    let (cluster, client) = start().await;
    let first = client.lock("l", "", FOREVER).await.unwrap();
    let first_token = first.token();
    {
        let mut cancelled = pin!(client.lock("l", "", FOREVER));
        tokio::select! {
            result = &mut cancelled => panic!("the lock is held: {result:?}"),
            () = wait_for_key_count(&client, 2) => {}
        }
    }
    wait_for_key_count(&client, 1).await;

    let mut second = pin!(client.lock("l", "", FOREVER));
    tokio::select! {
        result = &mut second => panic!("the lock is held: {result:?}"),
        () = wait_for_key_count(&client, 2) => drop(first),
    }
    let second = second.await.unwrap();
    assert!(second.token() > first_token);

    let mut blocking = Lock::enqueue(cluster.retrying_options(), b"l", b"", FOREVER).unwrap();
    assert!(matches!(blocking.acquire_within(Duration::ZERO), Err(AcquireError::Held)));
    second.release().await.unwrap();
    blocking.acquire_within(Duration::ZERO).unwrap();
}

#[tokio::test]
async fn key_outlives_its_ttl_and_its_loss_is_signalled_without_the_cluster() {
    let (mut cluster, client) = start().await;
    let ttl = Duration::from_secs(4);
    let guard = client.put_ephemeral("k", "v", ttl).await.unwrap();
    // A key that nothing renews shows when the TTL has passed in the cluster.
    let expiry = raft_state::kv::ExpiryPolicy::TimeToLive(ttl);
    let written = client.put_with_expiry(b"timer", b"", expiry).await.unwrap().id.index;
    let mut timer = client.watch("timer", WatchStart::At(written.next())).await.unwrap();
    timer.next().await.unwrap().unwrap();
    assert!(client.get_one(b"k").await.unwrap().answer.is_some() && !guard.is_lost());

    cluster.ids().for_each(|id| cluster.node(id).freeze());
    guard.lost().await;
    cluster.ids().for_each(|id| cluster.node(id).signal(Signal::CONT));
    let patient = AsyncClient::new(cluster.retrying_options());
    wait_for_key_count(&patient, 0).await;
    assert!(guard.is_lost());
}

#[tokio::test]
async fn overwritten_key_is_lost_and_stays_with_its_new_owner() {
    let (_cluster, client) = start().await;
    let old = client.put_ephemeral("k", "old", Duration::from_secs(3)).await.unwrap();
    let _new = client.put_ephemeral("k", "new", FOREVER).await.unwrap();
    old.lost().await;
    old.release().await.unwrap();
    assert_eq!(client.get_one(b"k").await.unwrap().answer.unwrap().value, b"new");
}
