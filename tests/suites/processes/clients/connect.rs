//! Tests of the clients that `connect` makes, with their defaults, against real nodes.

use std::collections::BTreeMap;
use std::process::Command;
use std::time::Duration;

use raft_client::{AsyncClient, Client, WatchStart, WatchUpdate};
use raft_state::kv::Scan;
use raft_test_cluster::harness::{Cluster, ClusterSpec, number_after, wait_until};
use rustix::process::Signal;
use tokio::runtime::Runtime;

use super::coordination::example_path;
use crate::membership::members::{node_address, start_joining_node};

/// The addresses of the first three nodes.
pub(super) fn nodes(cluster: &Cluster) -> String {
    [1, 2, 3].map(|id| node_address(cluster, id)).join(",")
}

fn read_number(client: &mut Client, key: &[u8]) -> u64 {
    let value = client.get_one(key).expect("failed to read").answer;
    value.map_or(0, |value| String::from_utf8_lossy(&value.value).parse().expect("not a number"))
}

#[test]
fn service_sees_no_error_through_a_kill_a_pause_and_a_rolling_restart() {
    let mut cluster = Cluster::start_and_elect(&ClusterSpec::DEFAULT);
    let mut services = ["a", "b"].map(|name| {
        let mut command = Command::new(example_path("service"));
        command.args([&nodes(&cluster), name]);
        cluster.launch(command, name)
    });
    let mut client = cluster.retrying_client();
    let mut wait_for_progress = || {
        for key in [&b"visits"[..], b"last-job"] {
            let before = read_number(&mut client, key);
            wait_until("the services to make progress", || {
                for service in &mut services {
                    assert!(service.is_running(), "{}", service.output());
                }
                read_number(&mut client, key) > before
            });
        }
    };
    wait_for_progress();
    let leader = cluster.wait_for_leader();
    cluster.node(leader).kill();
    wait_for_progress();
    cluster.start_node(leader);
    cluster.wait_until_all_respond();

    let leader = cluster.wait_for_leader();
    cluster.node(leader).freeze();
    wait_for_progress();
    cluster.node(leader).signal(Signal::CONT);
    for id in cluster.ids() {
        cluster.node(id).shut_down();
        wait_for_progress();
        cluster.start_node(id);
        cluster.wait_until_all_respond();
    }

    let registered = Scan { prefix: b"services/", ..Scan::ALL };
    assert_eq!(client.scan(&registered).unwrap().answer.records.len(), 2);
    cluster.client().put_until_acked("config/stop", "yes");
    let mut total = 0;
    for service in &mut services {
        service.expect_exit(0, &["counted "]);
        total += number_after(&service.output(), "counted ");
    }
    assert_eq!(read_number(&mut client, b"visits"), total);
    assert_eq!(client.scan(&registered).unwrap().answer.records, []);
}

#[test]
fn clients_outlive_all_their_initial_nodes() {
    let mut cluster =
        Cluster::start_and_elect(&ClusterSpec { spare_count: 1, ..ClusterSpec::DEFAULT });
    let runtime = Runtime::new().unwrap();
    let mut blocking = Client::connect(nodes(&cluster)).unwrap();
    let client = runtime.block_on(AsyncClient::connect(nodes(&cluster))).unwrap();
    let mut watch = runtime.block_on(client.watch("k", WatchStart::Now)).unwrap();
    let mut idle = Client::connect(nodes(&cluster)).unwrap();
    let guard = runtime.block_on(client.put_ephemeral("g", "", Duration::from_secs(3600))).unwrap();

    start_joining_node(&mut cluster, 4);
    cluster.ctl(&format!("--yes members add {}", node_address(&cluster, 4)));
    wait_until("the idle async client to learn of node 4", || client.endpoints().len() == 4);
    wait_until("the blocking client to learn of node 4", || {
        blocking.get_one(b"k").unwrap();
        blocking.options().endpoints.len() == 4
    });
    for id in 1..=3 {
        cluster.ctl(&format!("-e {} --yes members rm {id}", node_address(&cluster, 4)));
        wait_until("the removed node to exit", || !cluster.is_running(id));
    }

    assert_eq!(blocking.increment(b"k", 1).unwrap().answer.value, 1);
    assert_eq!(runtime.block_on(client.increment(b"k", 1)).unwrap().answer.value, 2);
    assert!(idle.get_one(b"g").unwrap().answer.is_some());
    runtime.block_on(guard.release()).unwrap();
    let update = runtime.block_on(watch.next()).unwrap().unwrap();
    assert!(matches!(update, WatchUpdate::Changes(batch) if batch.events[0].key == b"k"));
}

#[tokio::test]
async fn clients_connect_with_the_tls_settings_of_raft_ini() {
    let mut cluster = Cluster::with_tls(&ClusterSpec::SINGLE_NODE, "require");
    cluster.start_all();
    cluster.ctl("put k v");
    Client::connect_with_config(cluster.config_path()).unwrap().delete(b"k").unwrap();
    let client = AsyncClient::connect_with_config(cluster.config_path()).await.unwrap();
    let mut watch = client.watch("", WatchStart::Now).await.unwrap();
    let _guard = client.put_ephemeral("k", "v", Duration::from_secs(60)).await.unwrap();
    assert!(matches!(watch.next().await, Some(Ok(WatchUpdate::Changes(_)))));
}

#[tokio::test]
async fn pages_and_cached_values_have_no_gap_under_concurrent_writes() {
    let cluster = Cluster::start_and_elect(&ClusterSpec::STABLE_LEADER);
    let client = AsyncClient::connect(cluster.retrying_options()).await.unwrap();
    for key in 1..=12 {
        client.put(&[b'k', key], &vec![key; 1_000_000]).await.unwrap();
    }
    // In any one state, the first key has had at least as many writes as the last.
    let writer = client.clone();
    let writes = tokio::spawn(async move {
        for _ in 0..200 {
            writer.increment(b"k", 1).await.unwrap();
            writer.increment(b"kz", 1).await.unwrap();
        }
    });
    while client.get_one(b"kz").await.unwrap().answer.is_none() {}

    let mut pages = client.pages(&Scan::ALL).await.unwrap();
    let mut watch = client.watch("k", WatchStart::CurrentValues).await.unwrap();
    writes.await.unwrap();
    let mut versions = Vec::new();
    while let Some(page) = pages.next().await {
        versions.extend(page.unwrap().answer.records.iter().map(|record| record.version));
    }
    assert_eq!(versions.len(), 14);
    assert!(versions[0] >= versions[13], "the pages are from different states: {versions:?}");

    let (mut cache, mut seen) = (BTreeMap::new(), 0);
    while cache.get(&b"kz"[..]).is_none_or(|count| count != b"200") {
        let update = watch.next().await.unwrap().unwrap();
        match &update {
            WatchUpdate::Values { records, .. } => seen = records[0].version,
            WatchUpdate::Changes(batch) => {
                seen += batch.events.iter().filter(|event| event.key == b"k").count() as u64;
            }
            other => panic!("{other:?}"),
        }
        update.apply_to(&mut cache);
    }
    assert_eq!((cache.len(), seen), (14, 200));
}
