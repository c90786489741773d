//! Tests of where a watch begins, and of what a cache on it may rely on.

use std::collections::BTreeMap;
use std::time::Duration;

use raft_client::{AsyncClient, AsyncWatch, Options, Watch, WatchError, WatchStart, WatchUpdate};
use raft_model::Index;
use raft_state::kv::{Action, KeyRange, Operation, TransactionBuilder};
use raft_test_cluster::harness::{Cluster, ClusterSpec, WAIT_TIMEOUT};
use tokio::task::JoinSet;

async fn first_changed_index(watch: &mut AsyncWatch) -> Index {
    match watch.next().await {
        Some(Ok(WatchUpdate::Changes(batch))) => batch.events[0].index,
        other => panic!("{other:?}"),
    }
}

#[tokio::test]
async fn watch_from_now_reports_no_write_that_was_acknowledged_before() {
    let cluster = Cluster::start_and_elect(&ClusterSpec::STABLE_LEADER);
    let options = cluster.client_options([cluster.wait_for_followers()[0]]);
    let options = Options { fixed: true, timeout: WAIT_TIMEOUT, ..options };
    let (mut writer, client) = (cluster.retrying_client(), AsyncClient::new(options.clone()));
    let mut write = || writer.put(b"k", b"").unwrap().id.index;
    for _ in 0..10 {
        write();
        let mut watch = client.watch("k", WatchStart::Now).await.unwrap();
        assert_eq!(write(), first_changed_index(&mut watch).await);

        write();
        let mut watch = Watch::open(options.clone(), KeyRange::key(b"k"), None).unwrap();
        assert_eq!(write(), watch.next(WAIT_TIMEOUT).unwrap().unwrap().events[0].index);
    }
}

#[tokio::test]
async fn cache_sees_whole_transactions() {
    let cluster = Cluster::start_and_elect(&ClusterSpec::SINGLE_NODE);
    let client = AsyncClient::new(cluster.retrying_options());
    let mut watch = client.watch("", WatchStart::Now).await.unwrap();
    let mut builder = TransactionBuilder::default();
    for key in 0..100 {
        builder.then_do(&Action::Change(Operation::Put { key: &[key], value: &[0; 2048] }));
    }
    client.transact(&builder.transaction().unwrap()).await.unwrap();
    let mut cache = BTreeMap::new();
    watch.next().await.unwrap().unwrap().apply_to(&mut cache);
    assert_eq!(cache.len(), 100);
}

#[tokio::test]
async fn first_update_after_a_failure_makes_a_cache_current() {
    let mut cluster = Cluster::start_and_elect(&ClusterSpec::SINGLE_NODE);
    let timeout = Duration::from_secs(1);
    let client = AsyncClient::new(Options { timeout, ..cluster.retrying_options() });
    let mut watch = client.watch("", WatchStart::CurrentValues).await.unwrap();
    let mut cache = BTreeMap::new();
    watch.next().await.unwrap().unwrap().apply_to(&mut cache);
    for key_count in [0, 50] {
        cluster.node(1).kill();
        assert!(matches!(watch.next().await, Some(Err(WatchError::Failed(_)))));
        cluster.start_node(1);
        // These calls block the runtime, so the watch misses them all.
        let mut writer = cluster.retrying_client();
        writer.get_one(b"k").unwrap();
        (0..key_count).for_each(|key| _ = writer.put(&[key], &[0; 50_000]).unwrap());
        let update = loop {
            match watch.next().await.unwrap() {
                Err(WatchError::Failed(_)) => {}
                update => break update.unwrap(),
            }
        };
        update.apply_to(&mut cache);
        assert_eq!(cache.len(), usize::from(key_count));
    }
}

#[tokio::test]
async fn current_values_are_read_although_writes_outrun_the_history() {
    let mut cluster = Cluster::new(&ClusterSpec::SINGLE_NODE);
    cluster.start_node_with(1, &["--set", "Cluster.RecentBytes=4MiB"]);
    let client = AsyncClient::connect(cluster.retrying_options()).await.unwrap();
    for key in 0..60 {
        client.put(&[b'c', key], &vec![key; 1_000_000]).await.unwrap();
    }
    let mut writers = JoinSet::new();
    for _ in 0..8 {
        let client = client.clone();
        writers.spawn(async move { while client.put(b"other", &[0; 100_000]).await.is_ok() {} });
    }
    for _ in 0..3 {
        let mut watch = client.watch("c", WatchStart::CurrentValues).await.unwrap();
        let update = watch.next().await.unwrap().unwrap();
        assert!(matches!(update, WatchUpdate::Values { records, .. } if records.len() == 60));
    }
}
