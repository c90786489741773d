//! Tests of the async client against real nodes.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread;
use std::time::Duration;

use raft_client::{AsyncClient, Client, SwapResult};
use raft_state::kv::{
    Action, Condition, ExpectedState, ExpiryPolicy, MAX_KEY_BYTES, Operation, Scan,
    TransactionBuilder,
};
use raft_test_cluster::harness::{Cluster, ClusterSpec, wait_for_more_successes};
use tokio::task::JoinSet;

async fn client_with_session(cluster: &Cluster) -> AsyncClient {
    let client = AsyncClient::new(cluster.retrying_options());
    client.open_session(b"async").await.expect("failed to open the session");
    client
}

#[tokio::test]
async fn async_client_supports_the_blocking_clients_operations() {
    let cluster = Cluster::start(&ClusterSpec::default());
    let client = client_with_session(&cluster).await;
    assert_eq!(client.put(b"a", b"1").await.unwrap().answer, 1);
    let swap = client.compare_and_swap(b"a", ExpectedState::Value(b"1"), b"2").await.unwrap();
    assert_eq!(swap.answer, SwapResult::Swapped { version: 2 });
    let mut builder = TransactionBuilder::default();
    builder.require(&Condition::absent(b"b"));
    builder.then_do(&Action::Change(Operation::Put { key: b"b", value: b"3" }));
    for matched in [true, false] {
        let response = client.transact(&builder.transaction().unwrap()).await.unwrap();
        assert_eq!(response.answer.matched, matched);
    }
    assert!(client.delete(b"a").await.unwrap().answer);
    let values = client.get(&[b"a", b"b"]).await.unwrap().answer;
    let values: Vec<_> = values.into_iter().map(|entry| Some(entry?.value)).collect();
    assert_eq!(values, [None, Some(b"3".to_vec())]);
    client.put_with_expiry(b"c", b"4", ExpiryPolicy::Session).await.unwrap();
    client.keep_session_alive().await.unwrap();
    assert_eq!(client.scan(&Scan::ALL).await.unwrap().answer.records.len(), 2);
    client.close_session().await.unwrap();
    assert_eq!(client.get_one(b"c").await.unwrap().answer, None);
}

/// Each task alternates between two increments: one of a fresh key, whose future is dropped after a
/// millisecond, and one of the task's counter, which runs to completion.
#[tokio::test]
async fn concurrent_writes_apply_once_despite_cancellation_and_leader_kills() {
    let mut cluster = Cluster::start(&ClusterSpec::default());
    let client = client_with_session(&cluster).await;
    let (completed_count, stop) = (Arc::new(AtomicU64::new(0)), Arc::new(AtomicBool::new(false)));
    let mut tasks = JoinSet::new();
    for task_id in 0..16 {
        let (client, completed_count, stop) =
            (client.clone(), Arc::clone(&completed_count), Arc::clone(&stop));
        tasks.spawn(async move {
            let mut cancelled_keys = Vec::new();
            while !stop.load(Ordering::Relaxed) {
                let key = format!("{task_id}:{}", cancelled_keys.len());
                let increment = client.increment(key.as_bytes(), 1);
                let _ = tokio::time::timeout(Duration::from_millis(1), increment).await;
                cancelled_keys.push(key);
                let sum = client
                    .increment(&[task_id], 1)
                    .await
                    .expect("the increment should succeed")
                    .answer;
                assert_eq!(
                    sum.value,
                    cancelled_keys.len() as i64,
                    "an increment was lost or applied twice"
                );
                completed_count.fetch_add(1, Ordering::Relaxed);
            }
            cancelled_keys
        });
    }
    let killer = thread::spawn(move || {
        for remaining_kills in (0..3).rev() {
            wait_for_more_successes(&completed_count, 100);
            if remaining_kills > 0 {
                let leader = cluster.wait_for_leader();
                cluster.node(leader).kill();
                cluster.start_node(leader);
            }
        }
        stop.store(true, Ordering::Relaxed);
        cluster
    });
    let cancelled_keys = tasks.join_all().await.concat();
    let _cluster = killer.join().unwrap();
    // A cancelled increment may or may not have been applied, but never twice.
    let mut applied_count = 0;
    for keys in cancelled_keys.chunks(100) {
        let keys: Vec<&[u8]> = keys.iter().map(String::as_bytes).collect();
        for value in client.get(&keys).await.unwrap().answer.into_iter().flatten() {
            assert_eq!(value.value, b"1");
            applied_count += 1;
        }
    }
    assert!(applied_count > 0);
}

#[tokio::test]
async fn get_returns_all_values_of_one_state_however_large() {
    let cluster = Cluster::start_and_elect(&ClusterSpec::SINGLE_NODE);
    let client = AsyncClient::connect(cluster.retrying_options()).await.unwrap();
    let (large, longest_key) = (vec![7; 700_000], &[0xff; MAX_KEY_BYTES as usize]);
    for key in [&b"large"[..], longest_key, b"missing\0"] {
        client.put(key, &large).await.unwrap();
    }
    client.increment(b"n", 1).await.unwrap();
    let writer = client.clone();
    let writes = tokio::spawn(async move { while writer.increment(b"n", 1).await.is_ok() {} });

    let keys = [&b"n"[..], b"large", b"missing", longest_key, b"large", b"n"];
    let options = cluster.retrying_options();
    let blocking = tokio::task::spawn_blocking(move || Client::new(options).get(&keys));
    let expected = client.get_one(b"large").await.unwrap().answer;
    for response in [client.get(&keys).await, blocking.await.unwrap()] {
        let values = response.unwrap().answer;
        assert_eq!(values.len(), keys.len());
        assert!(values[0].is_some() && values[0] == values[5], "the counter has changed");
        assert!(values[1] == expected && values[4] == expected && values[2].is_none());
        assert!(values[3].as_ref().is_some_and(|value| value.value == large));
    }
    assert!(!writes.is_finished());
}
