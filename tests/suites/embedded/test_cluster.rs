//! Tests the cluster that the library offers to an application's tests.

use std::net::TcpListener;
use std::path::PathBuf;
use std::sync::{Arc, Mutex};

use raft_node::client::{Client, Endpoint, Options};
use raft_node::embedded::{TestCluster, WaitError};
use raft_test_cluster::harness::{FIRST_ENTRY_OFFSET, flip_file_bit};
use raft_test_support::deadline;
use raft_test_support::wait::WAIT_TIMEOUT;

use crate::counter::Counter;
use crate::{FailingSnapshotMachine, eventually, increment, session_client};

#[tokio::test]
async fn store_keeps_its_addresses_and_data_through_restarts() {
    deadline::start();
    let mut cluster = TestCluster::start_store(3, &["Cluster.Name=shop"]).unwrap();
    let addresses = cluster.addresses();
    let endpoints: Vec<_> =
        addresses.split(',').map(|text| Endpoint::parse(text).unwrap()).collect();
    assert_eq!(endpoints.len(), 3);
    let mut client = Client::new(Options::new(endpoints));
    assert_eq!(client.status().unwrap().cluster_name, "shop");
    eventually(|| client.open_session(b"test"));

    let leader = cluster.wait_for_leader(WAIT_TIMEOUT).unwrap();
    cluster.stop(leader).unwrap();
    cluster.stop(leader).unwrap();
    assert_ne!(cluster.wait_for_leader(WAIT_TIMEOUT).unwrap(), leader);
    client.increment(b"count", 1).unwrap();
    cluster.restart(leader).unwrap();
    for id in 1..=3 {
        cluster.restart(id).unwrap();
        client.increment(b"count", 1).unwrap();
    }

    (1..=3).for_each(|id| cluster.stop(id).unwrap());
    (1..=3).for_each(|id| cluster.restart(id).unwrap());
    cluster.wait_for_leader(WAIT_TIMEOUT).unwrap();
    let count = cluster.async_client().get_one(b"count").await.unwrap().answer.unwrap();
    assert_eq!(count.value, b"4");
}

#[test]
fn each_node_has_its_own_files_which_are_deleted_with_the_cluster() {
    deadline::start();
    let directories = Arc::new(Mutex::new(Vec::<PathBuf>::new()));
    let opened = Arc::clone(&directories);
    let mut cluster = TestCluster::start_with(3, &[], move |directory| {
        opened.lock().unwrap().push(directory.to_owned());
        Counter::open(directory)
    })
    .unwrap();
    assert_eq!(increment(&mut session_client(cluster.node(1))), 1);
    let leader = cluster.wait_for_leader(WAIT_TIMEOUT).unwrap();
    cluster.restart(leader).unwrap();
    let state = cluster.node(leader).read(|counter| (counter.value, counter.calls.count("apply")));
    assert_eq!(state.unwrap(), (1, 0));

    let directories = directories.lock().unwrap().clone();
    assert!(directories[0] != directories[1] && directories[1] != directories[2]);
    assert_eq!(directories[3], directories[usize::from(leader) - 1]);
    let root = directories[0].ancestors().nth(2).unwrap();
    assert!(root.exists());
    drop(cluster);
    assert!(!root.exists());
}

#[test]
fn corrupt_log_is_repaired_from_the_other_nodes() {
    deadline::start();
    let directories = Arc::new(Mutex::new(Vec::<PathBuf>::new()));
    let opened = Arc::clone(&directories);
    let mut cluster = TestCluster::start_with(3, &[], move |directory| {
        opened.lock().unwrap().push(directory.to_owned());
        Counter::open(directory)
    })
    .unwrap();
    assert_eq!(increment(&mut session_client(cluster.node(1))), 1);
    // The restart opens a new segment, so that the damage isn't at the tail.
    cluster.restart(1).unwrap();
    assert_eq!(increment(&mut session_client(cluster.node(1))), 2);
    cluster.stop(1).unwrap();
    let log = directories.lock().unwrap()[0].with_file_name("log");
    let first_file = |extension: &str| {
        let paths = log.read_dir().unwrap().map(|entry| entry.unwrap().path());
        paths.filter(|path| path.extension().is_some_and(|other| other == extension)).min()
    };
    flip_file_bit(first_file("seg").unwrap(), FIRST_ENTRY_OFFSET);
    cluster.restart(1).unwrap();
    assert_eq!(increment(&mut session_client(cluster.node(1))), 3);
    assert!(first_file("bad").is_some());
}

#[test]
fn restart_waits_until_the_port_is_released() {
    deadline::start();
    // The port is released when the third call of `open` shows that the second start has failed.
    let blocker = Arc::new(Mutex::new((0, None)));
    let shared = Arc::clone(&blocker);
    let mut cluster = TestCluster::start_with(1, &[], move |directory| {
        let (open_count, listener) = &mut *shared.lock().unwrap();
        *open_count += 1;
        listener.take_if(|_| *open_count == 3);
        Counter::open(directory)
    })
    .unwrap();
    cluster.stop(1).unwrap();
    let listener = raft_test_support::wait::wait_for("the port", || {
        TcpListener::bind(cluster.addresses()).ok()
    });
    blocker.lock().unwrap().1 = Some(listener);
    cluster.restart(1).unwrap();
    assert!(blocker.lock().unwrap().0 >= 3);
    assert_eq!(increment(&mut session_client(cluster.node(1))), 1);
}

#[test]
fn failed_node_is_reported_and_can_be_restarted() {
    deadline::start();
    let mut cluster = TestCluster::start_with(1, &[], Counter::open).unwrap();
    cluster.client().query_bytes("counter", b"panic").unwrap_err();
    cluster.node(1).wait().unwrap_err();
    assert!(matches!(cluster.wait_for_leader(WAIT_TIMEOUT), Err(WaitError::Stopped(_))));
    assert_eq!(cluster.stop(1).unwrap_err().code, 134);
    cluster.restart(1).unwrap();
    assert_eq!(cluster.wait_for_leader(WAIT_TIMEOUT).unwrap(), 1);
}

#[test]
fn invalid_arguments_are_errors() {
    deadline::start();
    for (node_count, settings) in [(0, &[][..]), (3, &["Cluster.Colour=red"])] {
        let error = TestCluster::start_store(node_count, settings).err().unwrap();
        // 78 is the exit code for a configuration error.
        assert_eq!(error.code, 78, "{error}");
    }
    let error = TestCluster::<Counter>::start_with(3, &[], |_| Err("no key".into())).err().unwrap();
    assert!(error.text.contains("can't open the state machine in"), "{error}");
    assert!(error.text.ends_with("machine: no key"), "{error}");
}

#[test]
#[should_panic(expected = "there is no node 0; the ids are 1 to 1")]
fn node_ids_start_at_one() {
    deadline::start();
    let cluster = TestCluster::<FailingSnapshotMachine<true>>::start(1, &[]).unwrap();
    assert!(!cluster.node(1).read(|machine| machine.is_broken).unwrap());
    let _ = cluster.node(0);
}

#[tokio::test]
async fn clients_of_a_node_lose_no_command_when_the_leader_crashes() {
    deadline::start();
    let mut cluster = TestCluster::start_with(3, &[], Counter::open).unwrap();
    let leader = cluster.wait_for_leader(WAIT_TIMEOUT).unwrap();
    let follower = cluster.node(leader % 3 + 1);
    let (client, mut blocking) = (follower.async_client(), follower.client());
    increment(&mut blocking);
    let count_to_40 = |_| {
        let client = client.clone();
        async move {
            for _ in 0..40 {
                client.propose_bytes("counter", b"0").await.unwrap();
            }
        }
    };
    let tasks = tokio::task::JoinSet::from_iter((0..50).map(count_to_40));
    client.propose_bytes("counter", b"0").await.unwrap();
    let term = cluster.node(leader).wait_for_leadership(WAIT_TIMEOUT).unwrap().term();

    cluster.crash(leader).unwrap();
    cluster.crash(leader).unwrap();
    tasks.join_all().await;
    assert_eq!(increment(&mut blocking), 2003);
    assert!(blocking.status().unwrap().term > term);
    cluster.restart(leader).unwrap();
}

#[test]
fn node_that_is_cut_off_hears_nothing_until_it_is_reconnected() {
    deadline::start();
    let mut cluster = TestCluster::start_with(3, &[], Counter::open).unwrap();
    let mut client = cluster.client();
    let old_leader = cluster.wait_for_leader(WAIT_TIMEOUT).unwrap();
    let first = client.propose_bytes("counter", b"0").unwrap().id.index;
    cluster.node(old_leader).wait_for_applied(first, WAIT_TIMEOUT).unwrap();

    cluster.cut_off(old_leader);
    assert_ne!(cluster.wait_for_leader(WAIT_TIMEOUT).unwrap(), old_leader);
    let second = client.propose_bytes("counter", b"0").unwrap().id.index;
    let address =
        cluster.addresses().split(',').nth(usize::from(old_leader) - 1).map(Endpoint::parse);
    let timeout = std::time::Duration::from_millis(300);
    let options = Options { timeout, fixed: true, ..Options::new(vec![address.unwrap().unwrap()]) };
    Client::new(options).ping().unwrap_err();
    assert_eq!(cluster.node(old_leader).read(|counter| counter.value).unwrap(), 1);

    cluster.reconnect(old_leader);
    cluster.node(old_leader).wait_for_applied(second, WAIT_TIMEOUT).unwrap();
}

#[test]
fn follower_applies_an_awaited_entry_without_waiting_for_a_heartbeat() {
    // If each write waited for a heartbeat, the test would exceed its deadline.
    deadline::start_with_timeout(std::time::Duration::from_secs(120));
    let settings = ["Cluster.ElectionTimeout=3s", "Cluster.HeartbeatInterval=1s"];
    let cluster = TestCluster::start_with(3, &settings, Counter::open).unwrap();
    let follower = cluster.node(cluster.wait_for_leader(WAIT_TIMEOUT).unwrap() % 3 + 1);
    let mut client = follower.client();
    for _ in 0..300 {
        let index = client.propose_bytes("counter", b"0").unwrap().id.index;
        follower.wait_for_applied(index, WAIT_TIMEOUT).unwrap();
    }
}
