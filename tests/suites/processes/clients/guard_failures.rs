//! Tests that locks and ephemeral keys survive cancellations, outages, restores and crowds. The
//! simulator's fault `guards` searches the same logic by seed.

use std::time::Duration;

use raft_client::{AcquireError, AsyncClient, Client, ClientError, Lock, Options, RejectionReason};
use raft_state::kv::Scan;
use raft_test_cluster::harness::{Cluster, ClusterSpec, WAIT_TIMEOUT, raft_ctl, wait_until};
use rustix::process::Signal;
use tokio::task::JoinSet;
use tokio::time::timeout;

use super::guards::{FOREVER, wait_for_key_count};

fn impatient_options(cluster: &Cluster) -> Options {
    Options { timeout: Duration::from_secs(1), ..cluster.retrying_options() }
}

fn key_count(client: &mut Client) -> usize {
    let pages = client.pages(&Scan::ALL).expect("failed to scan");
    pages.map(|page| page.expect("failed to scan").answer.records.len()).sum()
}

/// The number of client connections at all nodes, without those of this query.
fn connection_count(cluster: &Cluster) -> u32 {
    cluster.ids().map(|id| cluster.wait_for_status(id).clients.saturating_sub(1)).sum()
}

#[tokio::test]
async fn retried_registration_is_not_undone_by_the_cancelled_call() {
    let cluster = Cluster::start_and_elect(&ClusterSpec::STABLE_LEADER);
    let client = AsyncClient::connect(cluster.retrying_options()).await.unwrap();
    let mut guards = Vec::new();
    for round in 0..200_u8 {
        // The first call gets a little further in each round.
        let mut first = Box::pin(client.put_ephemeral([round], "first", FOREVER));
        for _ in 0..=round % 8 {
            tokio::select! {
                biased;
                _ = &mut first => break,
                result = client.get_one(b"k") => drop(result.unwrap()),
            }
        }
        drop(first);
        if round % 16 < 8 {
            guards.push(client.put_ephemeral([round], "second", FOREVER).await.unwrap());
        } else {
            client.put(&[round], b"second").await.unwrap();
        }
    }
    let mut observer = cluster.retrying_client();
    loop {
        let sessions = observer.sessions(b"").unwrap().answer;
        let open = sessions.iter().filter(|(_, state)| !state.is_closed());
        if open.filter(|(_, state)| state.timeout == Some(FOREVER)).count() <= guards.len() {
            break;
        }
        client.get_one(b"k").await.unwrap();
    }
    let records = client.scan(&Scan::ALL).await.unwrap().answer.records;
    let values = Vec::from_iter(records.into_iter().filter_map(|record| record.value));
    assert_eq!(values, vec![b"second"; 200]);
}

#[tokio::test(flavor = "current_thread")]
async fn async_waiter_that_failed_in_an_outage_leaves_afterwards() {
    let mut cluster = Cluster::start_and_elect(&ClusterSpec::SINGLE_NODE);
    let client = AsyncClient::new(impatient_options(&cluster));
    let holder = client.lock("l", "", FOREVER).await.unwrap();
    let waiter = client.clone();
    let waiter = tokio::spawn(async move { waiter.lock("l", "", FOREVER).await });
    wait_for_key_count(&client, 2).await;

    cluster.node(1).kill();
    waiter.await.unwrap().unwrap_err();
    holder.release().await.unwrap_err();
    cluster.start_node(1);
    cluster.wait_for_leader();
    drop(client.try_to_lock("l", "", FOREVER).await.unwrap());
}

#[test]
fn blocking_waiter_that_failed_in_an_outage_leaves_afterwards() {
    let mut cluster = Cluster::start_and_elect(&ClusterSpec::SINGLE_NODE);
    let options = impatient_options(&cluster);
    let enqueue = || Lock::enqueue(options.clone(), b"l", b"", FOREVER).unwrap();
    let (mut holder, mut waiter) = (enqueue(), enqueue());
    holder.acquire_within(Duration::ZERO).unwrap();

    cluster.node(1).kill();
    assert!(matches!(waiter.acquire_within(FOREVER), Err(AcquireError::Failed(_))));
    drop(waiter);
    holder.release().unwrap_err();
    cluster.start_node(1);
    cluster.wait_for_leader();
    let mut last = enqueue();
    last.acquire_within(Duration::ZERO).unwrap();

    // As in earlier releases, an acquired lock outlives its value.
    drop(last);
    assert!(matches!(
        enqueue().acquire_within(Duration::from_millis(200)),
        Err(AcquireError::Held)
    ));
}

#[test]
fn ctl_that_exits_in_an_outage_frees_the_lock_afterwards() {
    let mut cluster = Cluster::start_and_elect(&ClusterSpec::SINGLE_NODE);
    let mut client = cluster.retrying_client();
    let mut contenders = [1, 2].map(|count| {
        let mut command = raft_ctl(&cluster);
        command.args("--timeout 1s lock job --ttl 1h -- sleep 600".split(' '));
        let process = cluster.launch(command, &format!("lock-{count}"));
        wait_until("the key", || key_count(&mut client) == count);
        process
    });
    cluster.node(1).kill();
    for contender in &mut contenders {
        contender.signal(Signal::TERM);
    }
    contenders.iter_mut().for_each(|contender| _ = contender.wait());
    cluster.start_node(1);
    wait_until("the keys to be deleted", || key_count(&mut client) == 0);
}

fn replace_cluster(cluster: &mut Cluster) {
    cluster.node(1).kill();
    cluster.remove_member_records();
    cluster.start_node_with(1, &["--data", "restored"]);
    cluster.wait_for_leader();
}

#[tokio::test]
async fn async_guards_are_lost_as_soon_as_their_client_finds_the_cluster_restored() {
    let mut cluster = Cluster::start_and_elect(&ClusterSpec::SINGLE_NODE);
    let client = AsyncClient::new(impatient_options(&cluster));
    let key = client.put_ephemeral("k", "", FOREVER).await.unwrap();
    let lock = client.lock("l", "", FOREVER).await.unwrap();
    replace_cluster(&mut cluster);
    client.get_one(b"k").await.unwrap_err();
    assert!(key.is_lost() && lock.is_lost());
}

#[test]
fn blocking_lock_is_lost_in_a_restore_and_a_new_one_uses_the_new_cluster() {
    let mut cluster = Cluster::start_and_elect(&ClusterSpec::SINGLE_NODE);
    let options = impatient_options(&cluster);
    let enqueue = || Lock::enqueue(options.clone(), b"l", b"", FOREVER).unwrap();
    let mut old = enqueue();
    old.acquire_within(Duration::ZERO).unwrap();
    replace_cluster(&mut cluster);
    enqueue().acquire_within(Duration::ZERO).unwrap();
    assert!(old.renew().unwrap_err().is_session_ended());
    assert!(old.waiter().is_gone_within(WAIT_TIMEOUT));
}

#[tokio::test]
async fn held_lock_and_idle_session_survive_more_guards_than_there_may_be_sessions() {
    let cluster = Cluster::start_and_elect(&ClusterSpec::SINGLE_NODE);
    let mut holder = Lock::enqueue(cluster.retrying_options(), b"l", b"", FOREVER).unwrap();
    let mut idle = cluster.retrying_client();
    idle.open_session(b"idle").unwrap();

    let client = AsyncClient::new(cluster.retrying_options());
    let register = |number: u32| {
        let client = client.clone();
        async move { client.put_ephemeral(number.to_be_bytes(), "", FOREVER).await.unwrap() }
    };
    let guards = JoinSet::from_iter((0..16_500).map(register)).join_all().await;
    holder.renew().unwrap();
    let releases = guards.into_iter().map(|guard| async { guard.release().await.unwrap() });
    JoinSet::from_iter(releases).join_all().await;
    holder.renew().unwrap();
    idle.keep_session_alive().unwrap();
}

#[tokio::test]
async fn ten_thousand_guards_and_waiters_share_a_few_connections() {
    const LOCK_COUNT: usize = 2000;
    let cluster = Cluster::start_and_elect(&ClusterSpec::STABLE_LEADER);
    let [owner, client] = [(); 2].map(|()| AsyncClient::new(cluster.retrying_options()));
    let lock = |client: &AsyncClient, number: usize| {
        let client = client.clone();
        async move { client.lock(number.to_string(), "", FOREVER).await.unwrap() }
    };
    let held =
        JoinSet::from_iter((0..LOCK_COUNT).map(|number| lock(&owner, number))).join_all().await;
    // There are more queues than a connection may have watches, and one is longer than a keeper
    // remembers. Each waiter releases its lock as soon as it has it.
    let waiters = (0..LOCK_COUNT).chain([0; 2000]).map(|number| {
        let lock = lock(&client, number);
        async { lock.await.release().await.unwrap() }
    });
    let waiters = JoinSet::from_iter(waiters);
    let mut keys = JoinSet::new();
    for number in 0..6000 {
        let client = client.clone();
        keys.spawn(async move { client.put_ephemeral(format!("k{number}"), "", FOREVER).await });
    }
    let keys = Vec::from_iter(keys.join_all().await.into_iter().map(Result::unwrap));
    wait_for_key_count(&owner, LOCK_COUNT + 10_000).await;
    // Each client has one connection for its calls, and two for its guards.
    wait_until("the connections to be few", || connection_count(&cluster) <= 6);

    drop(held);
    timeout(WAIT_TIMEOUT, waiters.join_all()).await.unwrap();
    assert!(keys.iter().all(|key| !key.is_lost()));
}

#[test]
fn blocking_locks_share_two_connections() {
    let cluster = Cluster::start_and_elect(&ClusterSpec::SINGLE_NODE);
    let enqueue = |number: u32| {
        let name = (number % 100).to_string();
        let mut lock =
            Lock::enqueue(cluster.retrying_options(), name.as_bytes(), b"", FOREVER).unwrap();
        match lock.acquire_within(Duration::from_nanos(1)) {
            Err(AcquireError::Failed(error)) => panic!("{error}"),
            result => assert_eq!(result.is_ok(), number < 100),
        }
        let mut waiter = lock.waiter();
        assert!(!waiter.is_gone_within(Duration::ZERO));
        (lock, waiter)
    };
    let locks = Vec::from_iter((0..300).map(enqueue));
    wait_until("the connections to be few", || connection_count(&cluster) <= 2);
    for (mut lock, mut waiter) in locks {
        lock.acquire_within(WAIT_TIMEOUT).unwrap();
        lock.release().unwrap();
        assert!(waiter.is_gone_within(WAIT_TIMEOUT));
    }
}

#[test]
fn all_monitors_of_a_lock_see_its_release_at_once() {
    let cluster = Cluster::start_and_elect(&ClusterSpec::SINGLE_NODE);
    let lock = Lock::enqueue(cluster.retrying_options(), b"l", b"", FOREVER).unwrap();
    let mut waiters = [lock.waiter(), lock.waiter()];
    assert!(waiters.iter_mut().all(|waiter| !waiter.is_gone_within(Duration::ZERO)));
    lock.release().unwrap();
    assert!(waiters[0].is_gone_within(WAIT_TIMEOUT));
    assert!(waiters[1].is_gone_within(Duration::ZERO));
}

#[tokio::test]
async fn oversized_ephemeral_value_is_rejected_like_that_of_a_put() {
    let cluster = Cluster::start_and_elect(&ClusterSpec::SINGLE_NODE);
    let (client, value) = (AsyncClient::new(cluster.retrying_options()), vec![0; 9 << 20]);
    let error = client.put_ephemeral("k", &value, FOREVER).await.unwrap_err();
    let ClientError::Refused(rejected) = error else { panic!("{error}") };
    assert!(matches!(rejected.reason, RejectionReason::TooLarge { .. }), "{rejected:?}");
}
