//! Tests what a program learns about its own node: its leadership, its applied index and its state.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, RwLock, RwLockWriteGuard, mpsc};
use std::time::Duration;
use std::{iter, mem, panic, task, thread};

use raft_node::client::{self, Client, ClientError, Endpoint};
use raft_node::embedded::{Node, NodeStoppedError, TestCluster, WaitError};
use raft_node::machine::{BytesMut, Context, Error, Machine, SnapshotChunks};
use raft_node::model::Index;
use raft_node::wire::{StatusReply, StatusRole};
use raft_test_support::wait::{WAIT_TIMEOUT, wait_for, wait_until};
use tokio::time::timeout;

use crate::{TestHosts, eventually, session_client};

/// How long a test waits for something that must not happen.
const SHORT_WAIT: Duration = Duration::from_millis(100);

/// Lets a test hold up the `apply` and `restore` methods of all nodes.
#[derive(Default)]
struct Brake {
    lock: RwLock<()>,
    waiting_calls: AtomicU64,
}

impl Brake {
    fn hold(&self) -> RwLockWriteGuard<'_, ()> {
        self.lock.write().expect("the lock is poisoned")
    }

    fn pass(&self) {
        self.waiting_calls.fetch_add(1, Ordering::SeqCst);
        drop(self.lock.read());
        self.waiting_calls.fetch_sub(1, Ordering::SeqCst);
    }

    fn is_holding_a_call(&self) -> bool {
        self.waiting_calls.load(Ordering::SeqCst) > 0
    }
}

/// An in-memory total, to which each command adds 100. A snapshot has one chunk for each unit.
#[derive(Default)]
struct Tally {
    total: u64,
    brake: Arc<Brake>,
}

impl Machine for Tally {
    const NAME: &'static str = "tally";
    type Command<'a> = ();

    fn decode(_: &[u8]) -> Result<(), Error> {
        Ok(())
    }
    fn apply(&mut self, _: &Context<'_>, (): (), _: &mut BytesMut) -> Result<(), Error> {
        self.brake.pass();
        self.total += 100;
        Ok(())
    }
    fn query(&mut self, _: &Context<'_>, _: &[u8], _: &mut BytesMut) -> Result<(), Error> {
        Ok(())
    }
    fn snapshot(&mut self) -> Result<SnapshotChunks, Error> {
        Ok(Box::new(iter::repeat_with(|| Ok(vec![1])).take(self.total as usize)))
    }
    fn clear(&mut self) -> Result<(), Error> {
        self.total = 0;
        Ok(())
    }
    fn restore(&mut self, _: &Context<'_>, _: &[u8]) -> Result<(), Error> {
        self.brake.pass();
        self.total += 1;
        Ok(())
    }
}

fn start_cluster(node_count: u16) -> (TestCluster<Tally>, Arc<Brake>) {
    raft_test_support::deadline::start();
    let brake = Arc::new(Brake::default());
    let shared_brake = Arc::clone(&brake);
    // A busy host must cause no election, and a stopped node mustn't keep the log from shrinking.
    let settings =
        ["Cluster.ElectionTimeout=1s", "Storage.SegmentSize=16MiB", "Snapshot.MaxLagSize=0B"];
    let cluster = TestCluster::start_with(node_count, &settings, move |_| {
        Ok(Tally { total: 0, brake: Arc::clone(&shared_brake) })
    });
    (cluster.expect("the cluster failed to start"), brake)
}

fn add(client: &mut Client) -> Index {
    client.propose_bytes("tally", b"").expect("the command failed").id.index
}

fn total(node: &Node<Tally>) -> u64 {
    node.read(|tally| tally.total).expect("the node has stopped")
}

/// Queues a read, and returns a function that waits for its result.
fn start_read<T: Send + 'static>(
    node: &Node<Tally>,
    read: impl FnOnce(&Tally) -> T + Send + 'static,
) -> impl FnOnce() -> Result<T, NodeStoppedError> {
    let mut future = Box::pin(node.read_async(read));
    let mut poll =
        move || match future.as_mut().poll(&mut task::Context::from_waker(task::Waker::noop())) {
            task::Poll::Ready(result) => Some(result),
            task::Poll::Pending => None,
        };
    let early_result = poll();
    move || early_result.unwrap_or_else(|| wait_for("the result of a read", poll))
}

fn status(cluster: &TestCluster<Tally>, id: u16) -> Box<StatusReply> {
    let addresses = cluster.addresses();
    let address = addresses.split(',').nth(usize::from(id) - 1).expect("there is no such node");
    let endpoints = vec![Endpoint::parse(address).expect("invalid address")];
    let mut client =
        Client::new(client::Options { fixed: true, ..client::Options::new(endpoints) });
    eventually(|| client.status())
}

#[test]
fn leadership_begins_only_once_the_log_is_applied() {
    let (mut cluster, brake) = start_cluster(3);
    add(&mut session_client(cluster.node(1)));
    (1..=3).for_each(|id| cluster.stop(id).unwrap());

    let held = brake.hold();
    (1..=3).for_each(|id| cluster.restart(id).unwrap());
    // By now `on_leadership(true)` has been called, and the leader's total is still 0.
    let elected = wait_for("a leader that has committed its log", || {
        (1..=3).find(|id| {
            let status = status(&cluster, *id);
            status.role == StatusRole::Leader && status.commit == status.last
        })
    });
    let too_early = cluster.node(elected).wait_for_leadership(SHORT_WAIT);
    assert!(matches!(too_early, Err(WaitError::TimedOut)), "{too_early:?}");

    drop(held);
    let leader = cluster.wait_for_leader(WAIT_TIMEOUT).unwrap();
    assert_eq!(total(cluster.node(leader)), 100);
}

#[tokio::test]
async fn leadership_ends_with_its_term_and_fences_its_commands() {
    let (cluster, _) = start_cluster(3);
    let old_id = cluster.wait_for_leader(WAIT_TIMEOUT).unwrap();
    let (old_node, new_node) = (cluster.node(old_id), cluster.node(old_id % 3 + 1));
    let old = old_node.leadership().await.unwrap();
    assert!(timeout(SHORT_WAIT, new_node.leadership()).await.is_err());
    assert!(timeout(SHORT_WAIT, old.ended()).await.is_err());
    let mut client = cluster.client();
    client.propose_bytes_in_term(old.term(), "tally", b"").unwrap();

    let transfer = async { eventually(|| client.transfer_leadership(Some(new_node.id()))) };
    let (new, (), _) = tokio::join!(new_node.leadership(), old.ended(), transfer);
    let new = new.unwrap();
    assert!(new.term() > old.term() && !new.has_ended());
    assert_eq!(new_node.read_async(|tally| tally.total).await.unwrap(), 100);
    let error = client.propose_bytes_in_term(old.term(), "tally", b"").unwrap_err();
    assert!(matches!(error, ClientError::Refused(_)), "{error}");

    // A later leadership of the same node doesn't revive the old one.
    eventually(|| client.transfer_leadership(Some(old_node.id())));
    assert!(old_node.leadership().await.unwrap().term() > new.term());
    assert!(old.has_ended());
}

#[test]
fn node_without_majority_loses_leadership_but_still_reads() {
    let (mut cluster, _) = start_cluster(3);
    let leader = cluster.wait_for_leader(WAIT_TIMEOUT).unwrap();
    let leadership = cluster.node(leader).wait_for_leadership(Duration::MAX).unwrap();
    add(&mut cluster.client());
    (1..=3).filter(|id| *id != leader).for_each(|id| cluster.stop(id).unwrap());
    leadership.wait();
    assert!(matches!(cluster.wait_for_leader(SHORT_WAIT), Err(WaitError::TimedOut)));
    assert_eq!(total(cluster.node(leader)), 100);
}

#[test]
fn leadership_reads_and_waits_end_before_a_slow_shutdown_completes() {
    let (cluster, brake) = start_cluster(1);
    let node = cluster.node(1);
    let leadership = node.wait_for_leadership(Duration::MAX).unwrap();
    let held = brake.hold();
    let mut client = cluster.client();
    wait_until("a command to be stuck", || {
        client
            .with_time_limit(SHORT_WAIT, |client| client.propose_bytes("tally", b""))
            .unwrap_err();
        brake.is_holding_a_call()
    });
    let queued_read = start_read(node, |_| ());
    node.begin_shutdown();
    leadership.wait();
    assert_eq!(queued_read().unwrap_err().code, 0);
    assert_eq!(node.read(|_| ()).unwrap_err().code, 0);
    assert!(matches!(node.wait_for_leadership(WAIT_TIMEOUT), Err(WaitError::Stopped(_))));
    assert!(matches!(node.wait_for_applied(Index(999), WAIT_TIMEOUT), Err(WaitError::Stopped(_))));
    assert!(!node.has_stopped());
    drop(held);
    node.wait().unwrap();
}

#[tokio::test]
async fn every_node_reads_a_write_after_waiting_for_its_index() {
    let (cluster, _) = start_cluster(3);
    let mut client = session_client(cluster.node(1));
    for expected in (100..=2000).step_by(100) {
        let index = add(&mut client);
        cluster.node(1).applied(index).await.unwrap();
        assert_eq!(cluster.node(1).read_async(|tally| tally.total).await.unwrap(), expected);
        for node in [cluster.node(2), cluster.node(3)] {
            node.wait_for_applied(index, WAIT_TIMEOUT).unwrap();
            assert_eq!(total(node), expected);
        }
    }
}

#[test]
fn wait_for_an_index_lasts_until_the_entry_is_applied() {
    let (mut cluster, brake) = start_cluster(3);
    cluster.stop(3).unwrap();
    let index = add(&mut session_client(cluster.node(1)));
    (1..=2).for_each(|id| cluster.node(id).wait_for_applied(index, WAIT_TIMEOUT).unwrap());
    let held = brake.hold();
    cluster.restart(3).unwrap();
    wait_until("node 3 to commit the entry", || status(&cluster, 3).commit >= index);
    let node = cluster.node(3);
    assert!(matches!(node.wait_for_applied(index, SHORT_WAIT), Err(WaitError::TimedOut)));
    drop(held);
    node.wait_for_applied(index, Duration::MAX).unwrap();
    assert_eq!(total(node), 100);
}

#[test]
fn read_never_sees_a_part_of_a_snapshot() {
    let (mut cluster, brake) = start_cluster(3);
    cluster.stop(3).unwrap();
    let mut client = session_client(cluster.node(1));
    let mut expected = 0;
    let mut index = Index::ZERO;
    wait_until("the logs to be compacted", || {
        for _ in 0..8 {
            index = client.propose_bytes("tally", &[0; 500_000]).unwrap().id.index;
            expected += 100;
        }
        eventually(|| client.take_snapshot());
        (1..=2).all(|id| status(&cluster, id).first > Index(15))
    });
    (1..=2).for_each(|id| cluster.node(id).wait_for_applied(index, WAIT_TIMEOUT).unwrap());

    let held = brake.hold();
    cluster.restart(3).unwrap();
    wait_until("node 3 to load a snapshot", || brake.is_holding_a_call());
    let node = cluster.node(3);
    thread::scope(|scope| {
        let reader = scope.spawn(|| total(node));
        assert!(matches!(node.wait_for_applied(index, SHORT_WAIT), Err(WaitError::TimedOut)));
        drop(held);
        assert_eq!(reader.join().unwrap(), expected);
    });
}

#[test]
fn panic_in_a_read_reaches_the_caller_and_spares_the_node() {
    let (cluster, _) = start_cluster(1);
    let read = panic::AssertUnwindSafe(|| cluster.node(1).read::<()>(|_| panic!("a bug")));
    let payload = panic::catch_unwind(read).unwrap_err();
    assert_eq!(payload.downcast_ref(), Some(&"a bug"));
    add(&mut cluster.client());
    assert_eq!(total(cluster.node(1)), 100);
}

#[test]
fn constant_reads_do_not_starve_commands_or_queries() {
    let (cluster, _) = start_cluster(1);
    let (node, mut client) = (cluster.node(1), cluster.client());
    let is_done = AtomicBool::new(false);
    let slow_read = |_: &Tally| thread::sleep(Duration::from_millis(5)); // is the work of a slow machine
    thread::scope(|scope| {
        for _ in 0..4 {
            scope.spawn(|| {
                while !is_done.load(Ordering::SeqCst) {
                    node.read(slow_read).unwrap();
                }
            });
        }
        let result = (0..5).try_for_each(|_| {
            client.propose_bytes("tally", b"")?;
            client.query_bytes("tally", b"").map(drop)
        });
        is_done.store(true, Ordering::SeqCst);
        result.unwrap();
    });
    assert_eq!(total(node), 500);
}

#[test]
fn read_that_arrives_during_another_read_lets_waiting_commands_go_first() {
    let (cluster, brake) = start_cluster(1);
    let node = cluster.node(1);
    let (mut first_client, mut second_client) = (session_client(node), node.client());
    eventually(|| second_client.open_session(b"second"));
    thread::scope(|scope| {
        // Hold up one command, so that a read and a second command are both waiting behind it.
        let held = brake.hold();
        scope.spawn(|| add(&mut first_client));
        wait_until("a command to be stuck", || brake.is_holding_a_call());
        let ((begun_tx, begun_rx), (resume_tx, resume_rx)) = (mpsc::channel(), mpsc::channel());
        let first_read = start_read(node, move |tally| {
            begun_tx.send(()).unwrap();
            resume_rx.recv().unwrap();
            tally.total
        });
        let last = status(&cluster, 1).last;
        scope.spawn(|| add(&mut second_client));
        wait_until("the second command to be committed", || status(&cluster, 1).commit > last);
        drop(held);

        begun_rx.recv().unwrap();
        let second_read = start_read(node, |tally| tally.total);
        resume_tx.send(()).unwrap();
        assert_eq!((first_read().unwrap(), second_read().unwrap()), (100, 200));
    });
}

#[test]
fn reads_that_exceed_a_time_slice_are_all_served() {
    let (cluster, _) = start_cluster(1);
    let slow_read = |_: &Tally| thread::sleep(Duration::from_millis(15)); // is the work of a slow machine
    let reads: Vec<_> = (0..10).map(|_| start_read(cluster.node(1), slow_read)).collect();
    reads.into_iter().for_each(|read| read().unwrap());
}

/// The node never gets a cluster, so nothing that the program waits for happens.
#[tokio::test]
async fn cancelled_read_is_dropped_and_shutdown_ends_all_waits() {
    let hosts = TestHosts::new(3);
    let node = Node::start_with(hosts.options(1), Tally::default()).unwrap();
    let captured = Arc::new(());
    let clone = Arc::clone(&captured);
    assert!(timeout(SHORT_WAIT, node.read_async(move |_| drop(clone))).await.is_err());
    assert_eq!(Arc::strong_count(&captured), 1);

    let (read, leadership, applied, ()) =
        tokio::join!(node.read_async(|_| ()), node.leadership(), node.applied(Index(1)), async {
            node.begin_shutdown()
        });
    let errors = [read.unwrap_err(), leadership.unwrap_err(), applied.unwrap_err()];
    assert_eq!(errors.map(|error| error.code), [0; 3]);
    assert_eq!(node.read(|_| ()).unwrap_err().code, 0);
    assert!(matches!(node.wait_for_leadership(Duration::MAX), Err(WaitError::Stopped(_))));
    assert!(matches!(node.wait_for_applied(Index(1), Duration::MAX), Err(WaitError::Stopped(_))));
}

#[test]
fn failure_of_the_state_machine_ends_leadership_and_fails_reads() {
    let hosts = TestHosts::new(1);
    let mut counter = hosts.open_counter(1);
    counter.has_full_disk = true;
    // Hold up the node's exit, as a slow destructor would.
    let (resume_tx, resume_rx) = mpsc::channel::<()>();
    let mut options = hosts.options(1);
    let mut was_leader = false;
    options.on_leadership = Box::new(move |is_leader, _| {
        if mem::replace(&mut was_leader, is_leader) && !is_leader {
            resume_rx.recv().unwrap_err();
        }
    });
    let node = Node::start_with(options, counter).unwrap();
    let leadership = node.wait_for_leadership(WAIT_TIMEOUT).unwrap();
    thread::scope(|scope| {
        scope.spawn(|| node.client().propose_bytes("counter", b"0").unwrap_err());
        leadership.wait();
        // The failed command has changed the value, which no read may see.
        let error = node.read(|counter| counter.value).unwrap_err();
        assert!(error.code == 134 && error.text.contains("no room"), "{error}");
        assert!(!node.has_stopped());
        drop(resume_tx);
    });
}

/// Compiles only if a multi-threaded runtime can run the futures.
fn _spawn_all_waits(node: Node<Tally>) {
    tokio::spawn(async move {
        node.leadership().await?.ended().await;
        node.applied(Index(1)).await?;
        node.read_async(|tally| tally.total).await?;
        node.stopped().await
    });
}

#[test]
fn first_read_after_a_restart_without_a_majority_sees_the_earlier_state() {
    let (mut cluster, _) = start_cluster(3);
    let mut client = cluster.client();
    let last = [(); 3].map(|()| add(&mut client))[2];
    cluster.node(1).wait_for_applied(last, WAIT_TIMEOUT).unwrap();
    for id in [2, 3, 1] {
        cluster.stop(id).unwrap();
    }
    cluster.restart(1).unwrap();
    assert_eq!(total(cluster.node(1)), 300);
}
