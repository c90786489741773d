//! Tests of the coordination primitives: transactions, exactly-once writes, expiring keys and
//! locks.

use std::collections::BTreeMap;
use std::io::{Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::path::PathBuf;
use std::process::Command;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering};
use std::sync::{Arc, Barrier};
use std::thread;
use std::time::{Duration, Instant};

use bytes::BytesMut;
use raft_client::{
    AcquireError, Client, Endpoint, Lock, Options, StepResult, TransactionResult, WriteResult,
};
use raft_model::{EntryHeader, EntryKind, EntryRef, Index, LogId, LogTime, Term};
use raft_ops::config::Address;
use raft_state::kv::{
    self, Action, Comparand, CompareOp, Condition, ExpiryPolicy, Machine, Operation, Response,
    Scan, TransactionBuilder,
};
use raft_test_cluster::harness::{
    Cluster, ClusterSpec, WAIT_TIMEOUT, assert_contains, raft_ctl, run, wait_for,
    wait_for_more_successes, wait_until,
};
use rustix::process::Signal;

/// Alternately pauses and kills the leader, `rounds` times in total. Calls `wait_for_progress`
/// before each round and after the last.
fn disrupt_leaders(cluster: &mut Cluster, rounds: u32, mut wait_for_progress: impl FnMut()) {
    for round in 0..rounds {
        wait_for_progress();
        let leader = cluster.wait_for_leader();
        if round % 2 == 0 {
            cluster.node(leader).signal(Signal::STOP);
            cluster.wait_for_successor(leader);
            cluster.node(leader).signal(Signal::CONT);
        } else {
            cluster.node(leader).kill();
            cluster.start_node(leader);
        }
    }
    wait_for_progress();
}

const ACCOUNTS: [&[u8]; 4] = [b"a", b"b", b"c", b"d"];

/// An executed transaction, as its client observed it.
struct ObservedTransaction {
    called_at: Instant,
    returned_at: Instant,
    index: Index,
    request: TransactionBuilder,
    result: TransactionResult,
}

/// Builds a transaction that moves money between two accounts if the balance suffices, and reads a
/// third account.
fn build_payment(seed: u32) -> TransactionBuilder {
    let account = |shift: u32| ACCOUNTS[(seed.wrapping_mul(2_654_435_761) >> shift) as usize % 4];
    let (from, to, third) = (account(8), account(16), account(24));
    let amount = i64::from(seed % 7);
    let mut builder = TransactionBuilder::default();
    // This compares balances as text. That doesn't matter, as the replay does the same.
    let operand = Comparand::Value(b"3");
    builder.require(&Condition { key: from, sign: CompareOp::Greater, operand });
    builder.then_do(&Action::Change(Operation::Increment { key: from, by: -amount }));
    builder.then_do(&Action::Change(Operation::Increment { key: to, by: amount }));
    builder.then_do(&Action::Get { key: third });
    for key in ACCOUNTS {
        builder.otherwise_do(&Action::Get { key });
    }
    builder
}

/// Formats the result of each step as the client received it, for comparison with the replay.
fn format_client_results(results: &[WriteResult]) -> Vec<String> {
    let format_result = |result: &WriteResult| match result {
        WriteResult::Incremented(sum) => format!("{} v{}", sum.value, sum.version),
        WriteResult::Found(StepResult::Absent) => "absent".to_owned(),
        WriteResult::Found(StepResult::Value(item)) => {
            format!("{:?} v{} @{}", item.value, item.version, item.mod_index)
        }
        other => panic!("unexpected step result: {other:?}"),
    };
    results.iter().map(format_result).collect()
}

fn format_replay_results(results: &[Response<'_>]) -> Vec<String> {
    let format_result = |result: &Response<'_>| match result {
        Response::Incremented { value, version } => format!("{value} v{version}"),
        Response::Found(kv::PreviousState::Absent) => "absent".to_owned(),
        Response::Found(kv::PreviousState::Value(item)) => {
            format!("{:?} v{} @{}", item.value, item.version, item.mod_index)
        }
        other => panic!("unexpected step result: {other:?}"),
    };
    results.iter().map(format_result).collect()
}

/// Replays commands on a local state machine, at the indexes that they had in the cluster.
struct Replay {
    machine: Machine,
}

impl Replay {
    fn apply(&mut self, index: Index, command: &kv::Command<'_>) -> Vec<u8> {
        while self.machine.applied().index.next() < index {
            self.apply_entry(EntryKind::NOOP, b"");
        }
        let mut payload = Vec::new();
        command.encode(&mut payload);
        self.apply_entry(EntryKind::COMMAND, &payload)
    }

    fn apply_entry(&mut self, kind: EntryKind, payload: &[u8]) -> Vec<u8> {
        let id = LogId::new(Term(1), self.machine.applied().index.next());
        let mut entry = BytesMut::new();
        EntryHeader { kind, id, time: LogTime(0) }.encode(payload, &mut entry);
        let mut response = BytesMut::new();
        let entry = EntryRef::read(&entry).expect("the encoded entry should decode");
        self.machine.apply(entry, &mut response).expect("the entry should apply");
        response.to_vec()
    }
}

#[test]
fn transactions_are_strictly_serializable_across_leader_failures() {
    let mut cluster = Cluster::start(&ClusterSpec::default());
    let mut client = cluster.retrying_client();
    client.open_session(b"bank").expect("failed to open the session");
    let mut deposits = Vec::new();
    for key in ACCOUNTS {
        deposits.push((client.put(key, b"100").expect("the write should succeed").id.index, key));
    }
    let (stop, transaction_count) =
        (Arc::new(AtomicBool::default()), Arc::new(AtomicU64::default()));
    let clients: Vec<_> = (0..4_u32)
        .map(|client_id| {
            let (options, stop, transaction_count) =
                (cluster.retrying_options(), Arc::clone(&stop), Arc::clone(&transaction_count));
            thread::spawn(move || {
                let mut client = Client::new(options);
                let name = format!("payer-{client_id}");
                client.open_session(name.as_bytes()).expect("failed to open the session");
                let mut observed = Vec::new();
                while !stop.load(Ordering::Relaxed) {
                    let request =
                        build_payment(transaction_count.fetch_add(1, Ordering::Relaxed) as u32);
                    let transaction =
                        request.transaction().expect("the transaction should be valid");
                    let called_at = Instant::now();
                    let response =
                        client.transact(&transaction).expect("the transaction should succeed");
                    let (index, result) = (response.id.index, response.answer);
                    observed.push(ObservedTransaction {
                        called_at,
                        returned_at: Instant::now(),
                        index,
                        request,
                        result,
                    });
                }
                observed
            })
        })
        .collect();
    disrupt_leaders(&mut cluster, 6, || wait_for_more_successes(&transaction_count, 50));
    stop.store(true, Ordering::Relaxed);
    let mut observed: Vec<ObservedTransaction> = clients
        .into_iter()
        .flat_map(|client| client.join().expect("the client thread panicked"))
        .collect();
    observed.sort_by_key(|observed| observed.index);

    let mut replay = Replay { machine: Machine::new() };
    for (index, key) in deposits {
        let operation = Operation::Put { key, value: b"100" };
        replay.apply(index, &kv::Command::Change { session: None, operation });
    }
    let mut latest_call = None;
    for ObservedTransaction { called_at, returned_at, index, request, result: client_result } in
        &observed
    {
        // A transaction that returned before another was called must precede it in the log.
        assert!(
            latest_call.is_none_or(|latest| *returned_at >= latest),
            "entry {index} violates real-time order"
        );
        latest_call = latest_call.max(Some(*called_at));
        let transaction = request.transaction().expect("the transaction should be valid");
        let command = kv::Command::Transact { session: None, transaction };
        let bytes = replay.apply(*index, &command);
        let Ok(Response::Transacted { matched, answers }) = Response::decode(&bytes) else {
            panic!("entry {index} isn't an executed transaction")
        };
        assert_eq!(
            (client_result.matched, format_client_results(&client_result.answers)),
            (matched, format_replay_results(&answers))
        );
    }
    let mut sum = 0;
    for (key, balance) in
        ACCOUNTS.iter().zip(client.get(&ACCOUNTS).expect("the read should succeed").answer)
    {
        let balance = balance.expect("the account should exist").value;
        assert_eq!(Some(&balance[..]), replay.machine.view().get(key).map(|item| item.value));
        sum += String::from_utf8(balance).expect("a number").parse::<i64>().expect("a number");
    }
    assert_eq!(sum, 400, "after {} transactions", observed.len());
    cluster.wait_for_convergence();
}

/// Starts a proxy for the node at `target`, and returns its address. Instead of forwarding every
/// third response, the proxy closes the connection.
fn start_lossy_proxy(target: (std::net::IpAddr, u16)) -> Address {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port is free");
    let port = listener.local_addr().expect("failed to get the local address").port();
    thread::spawn(move || {
        let response_count = Arc::new(AtomicU32::default());
        while let Ok((client, _)) = listener.accept() {
            let Ok(node) = TcpStream::connect(target) else { continue };
            let directions = [(&client, &node, false), (&node, &client, true)];
            for (from, to, is_lossy) in directions {
                let clone = |stream: &TcpStream| {
                    stream.try_clone().expect("failed to clone the descriptor")
                };
                let (mut from, mut to, response_count) =
                    (clone(from), clone(to), Arc::clone(&response_count));
                thread::spawn(move || {
                    let mut buffer = [0; 4096];
                    let mut is_handshake = true;
                    while let Ok(length @ 1..) = from.read(&mut buffer) {
                        let should_drop = is_lossy
                            && !std::mem::take(&mut is_handshake)
                            && response_count.fetch_add(1, Ordering::Relaxed) % 3 == 2;
                        if should_drop || to.write_all(&buffer[..length]).is_err() {
                            break;
                        }
                    }
                    // Either socket may be closed already.
                    let _ = (from.shutdown(Shutdown::Both), to.shutdown(Shutdown::Both));
                });
            }
        }
    });
    Address { host: "127.0.0.1".to_owned(), port }
}

#[test]
fn increments_apply_exactly_once_when_responses_are_lost() {
    const CLIENT_COUNT: i64 = 4;
    const INCREMENTS_PER_CLIENT: i64 = 100;
    // The clients know only one node, so it must remain the leader.
    let cluster = Cluster::start(&ClusterSpec::STABLE_LEADER);
    let leader = cluster.wait_for_leader();
    let endpoint =
        Endpoint { node: None, label: None, address: start_lossy_proxy(cluster.address(leader)) };
    // Pin the clients to the proxy, even if the node redirects them, so that they all lose
    // responses.
    let options = Options { fixed: true, ..Options::new(vec![endpoint]) };
    let clients: Vec<_> = (0..CLIENT_COUNT)
        .map(|client_id| {
            let options = Options { timeout: WAIT_TIMEOUT, ..options.clone() };
            thread::spawn(move || {
                let mut client = Client::new(options);
                client
                    .open_session(format!("{client_id}").as_bytes())
                    .expect("failed to open the session");
                for _ in 0..INCREMENTS_PER_CLIENT {
                    client.increment(b"all", 1).expect("the increment should succeed");
                }
            })
        })
        .collect();
    for client in clients {
        client.join().expect("the client thread panicked");
    }
    let sum = cluster
        .retrying_client()
        .increment(b"all", 0)
        .expect("the increment should succeed")
        .answer
        .value;
    assert_eq!(sum, CLIENT_COUNT * INCREMENTS_PER_CLIENT);
}

#[test]
fn clients_that_open_one_session_name_at_once_lose_no_write() {
    let cluster = Cluster::start_and_elect(&ClusterSpec::STABLE_LEADER);
    let mut clients = [(); 4].map(|()| cluster.retrying_client());
    let barrier = Barrier::new(clients.len());
    for round in 0..40 {
        let race = |client: &mut Client, key: String| {
            barrier.wait();
            client.open_session(b"web-1").expect("failed to open the session");
            let result = client.put(key.as_bytes(), b"");
            assert!(result.as_ref().err().is_none_or(|error| error.is_session_ended()));
            result.is_ok().then_some(key)
        };
        let acked_keys: Vec<String> = thread::scope(|scope| {
            let threads: Vec<_> = (clients.iter_mut().enumerate())
                .map(|(id, client)| scope.spawn(move || race(client, format!("{round}/{id}"))))
                .collect();
            threads.into_iter().filter_map(|thread| thread.join().expect("it panicked")).collect()
        });
        assert!(!acked_keys.is_empty(), "the last open must win");
        for key in acked_keys {
            let value = clients[0].get_one(key.as_bytes()).expect("the read failed").answer;
            assert!(value.is_some(), "the acknowledged key {key} is lost");
        }
    }
}

#[test]
fn kept_alive_session_survives_pause_of_leader_and_of_all_nodes() {
    let mut cluster = Cluster::start_and_elect(&ClusterSpec::default());
    let ttl = Duration::from_secs(4);
    // The client must give up on a paused node before the session expires.
    let timeout = Duration::from_secs(3);
    let mut client = Client::new(Options { timeout, ..cluster.retrying_options() });
    wait_for("a session with a key", || {
        client.open_session_for(b"alive", Some(ttl)).ok()?;
        client.put_with_expiry(b"mine", b"", ExpiryPolicy::Session).ok()
    });
    let leader = cluster.wait_for_leader();
    cluster.node(leader).signal(Signal::STOP);
    let paused_at = Instant::now();
    let mut keep_alive = || {
        wait_for("a keep-alive to succeed", || match client.keep_session_alive() {
            Ok(()) => Some(()),
            Err(error) => {
                assert!(!error.is_session_ended(), "{error}");
                None
            }
        });
    };
    while paused_at.elapsed() < ttl * 3 / 2 {
        keep_alive();
    }
    cluster.node(leader).signal(Signal::CONT);
    keep_alive();

    (1..=3).for_each(|id| cluster.node(id).signal(Signal::STOP));
    // The wait is the point of the test: the pause must exceed the session's TTL.
    let paused_at = Instant::now();
    wait_until("the pause to be over", || paused_at.elapsed() > ttl);
    (1..=3).for_each(|id| cluster.node(id).signal(Signal::CONT));
    keep_alive();
    assert!(cluster.client().get("mine").is_some());
    drop(client);
    wait_until("the session to expire", || cluster.client().get("mine").is_none());
    cluster.wait_for_convergence();
}

#[test]
fn lock_is_exclusive_and_fencing_tokens_increase_across_leader_failures() {
    let mut cluster = Cluster::start(&ClusterSpec::default());
    let acquisitions = Arc::new(AtomicU32::default());
    let holders: Vec<_> = (0..3)
        .map(|_| {
            let (options, acquisitions) = (cluster.retrying_options(), Arc::clone(&acquisitions));
            thread::spawn(move || {
                let mut tokens = Vec::new();
                for _ in 0..10 {
                    let ttl = Duration::from_secs(20);
                    let lock = Lock::enqueue(options.clone(), b"lock", b"", ttl);
                    let mut lock = lock.expect("failed to queue for the lock");
                    lock.acquire_within(WAIT_TIMEOUT).expect("the lock request should succeed");
                    let mut client = Client::new(options.clone());
                    // Only the lock makes this read and the following write atomic.
                    let count = client.get(&[b"count"]).expect("the read should succeed").answer;
                    let count = count[0].as_ref().map_or(0, |count| {
                        String::from_utf8_lossy(&count.value).parse::<u32>().expect("a number")
                    });
                    let next = (count + 1).to_string();
                    let put = client.put(b"count", next.as_bytes());
                    // Whether or not the first attempt took effect, putting the same value again is
                    // harmless.
                    if put.is_err() {
                        client.put(b"count", next.as_bytes()).expect("the write should succeed");
                    }
                    tokens.push((lock.token(), count));
                    acquisitions.fetch_add(1, Ordering::Relaxed);
                    lock.release().expect("failed to release the lock");
                }
                tokens
            })
        })
        .collect();
    disrupt_leaders(&mut cluster, 2, || {
        let target = (acquisitions.load(Ordering::Relaxed) + 5).min(30);
        wait_until("more lock acquisitions", || acquisitions.load(Ordering::Relaxed) >= target);
    });
    let tokens =
        holders.into_iter().flat_map(|holder| holder.join().expect("the client thread panicked"));
    let counts_by_token: BTreeMap<u64, u32> = tokens.collect();
    // In fencing token order, the 3 * 10 acquisitions must have read consecutive counts.
    assert_eq!(counts_by_token.into_values().collect::<Vec<_>>(), (0..30).collect::<Vec<_>>());
}

#[test]
fn lock_keep_alive_fails_before_lock_expires_if_cluster_is_unresponsive() {
    let mut cluster = Cluster::start_and_elect(&ClusterSpec::SINGLE_NODE);
    // The keep-alive is sent in the last quarter of the TTL and leaves half of that quarter, which
    // must outlast a pause on a busy host.
    let ttl = Duration::from_secs(16);
    let lock = Lock::enqueue(cluster.retrying_options(), b"lock", b"", ttl);
    let mut lock = lock.expect("failed to queue for the lock");
    lock.acquire_within(WAIT_TIMEOUT).expect("the lock request should succeed");
    cluster.node(1).signal(Signal::STOP);
    // Wait until the remaining TTL is shorter than the usual request timeout.
    let remaining = |lock: &Lock| lock.alive_until().saturating_duration_since(Instant::now());
    wait_until("the last quarter of the TTL", || remaining(&lock) < ttl / 4);
    lock.renew().expect_err("the keep-alive should fail while the node is paused");
    assert!(remaining(&lock) > Duration::ZERO, "the holder has no time left to stop");
    cluster.node(1).signal(Signal::CONT);
}

#[test]
fn lock_deadline_is_capped_by_max_session_ttl() {
    let cluster = Cluster::start_and_elect(&ClusterSpec::SINGLE_NODE);
    let hour = Duration::from_secs(3600);
    let lock = Lock::enqueue(cluster.retrying_options(), b"lock", b"", hour * 24);
    let lock = lock.expect("failed to queue for the lock");
    assert!(lock.alive_until() < Instant::now() + hour);
}

#[test]
fn holder_is_notified_immediately_when_its_key_is_deleted() {
    let cluster = Cluster::start_and_elect(&ClusterSpec::SINGLE_NODE);
    let hour = Duration::from_secs(3600);
    let enqueue = || Lock::enqueue(cluster.retrying_options(), b"lock", b"", hour);
    let mut lock = enqueue().expect("failed to queue for the lock");
    lock.acquire_within(WAIT_TIMEOUT).expect("the lock request should succeed");
    let mut waiter = lock.waiter();
    assert!(!waiter.is_gone_within(Duration::ZERO));
    let watcher = thread::spawn(move || waiter.is_gone_within(WAIT_TIMEOUT));
    cluster.retrying_client().delete(lock.key()).expect("the delete should succeed");
    assert!(watcher.join().expect("the client thread panicked"));
    assert!(
        lock.renew().expect_err("the keep-alive should fail without the key").is_session_ended()
    );
    let mut next_lock = enqueue().expect("failed to queue for the lock");
    next_lock.acquire_within(Duration::ZERO).expect("the lock request should succeed");
}

#[test]
fn queue_key_blocks_lock_only_while_its_session_is_open() {
    let cluster = Cluster::start_and_elect(&ClusterSpec::SINGLE_NODE);
    // Every version writes keys of this form, and respects them.
    let (key, session) = (b"lock/lock-00000000000000aa", b"lock-00000000000000aa");
    let mut holder = cluster.retrying_client();
    holder.open_session(session).expect("failed to open the session");
    holder.put_with_expiry(key, b"", ExpiryPolicy::Session).expect("the write should succeed");
    let contender = Lock::enqueue(cluster.retrying_options(), b"lock", b"", Duration::from_secs(3));
    let mut contender = contender.expect("failed to queue for the lock");
    assert!(matches!(contender.acquire_within(Duration::ZERO), Err(AcquireError::Held)));
    // Make the key outlive its session.
    holder.set_expiry(key, ExpiryPolicy::Permanent).expect("failed to change the expiry");
    assert!(matches!(
        contender.acquire_within(Duration::from_millis(100)),
        Err(AcquireError::Held)
    ));
    holder.close_session().expect("failed to close the session");
    contender.acquire_within(WAIT_TIMEOUT).expect("the lock request should succeed");
}

/// Deletes the last key in the queue of the lock `job`, once the queue has `queue_len` keys.
fn delete_last_queue_key(client: &mut Client, queue_len: usize) {
    let queue_scan = Scan { prefix: b"job/", ..Scan::ALL };
    let keys = wait_for("the queue", || {
        let records = client.scan(&queue_scan).expect("the scan should succeed").answer.records;
        (records.len() == queue_len).then_some(records)
    });
    let last =
        keys.iter().max_by_key(|record| record.mod_index).expect("the queue should not be empty");
    client.delete(&last.key).expect("the delete should succeed");
}

#[test]
fn locked_command_is_terminated_when_lock_key_is_deleted() {
    let cluster = Cluster::start_and_elect(&ClusterSpec::SINGLE_NODE);
    let mut client = cluster.retrying_client();
    let start = |args: &[&str]| {
        let mut command = raft_ctl(&cluster);
        let script = "trap 'echo told; exit 0' TERM; echo runs; while :; do sleep 0.1; done";
        command.args(args).args(["--", "sh", "-c", script]);
        cluster.launch(command, args[0])
    };
    for args in [&["lock", "job"][..], &["elect", "job", "ann"]] {
        let mut holder = start(&[args, &["--ttl", "1h"]].concat());
        holder.wait_for_output("runs");
        let mut waiter = start(&["lock", "job", "--ttl", "3s"]);
        delete_last_queue_key(&mut client, 2);
        let lost_message = "the place in the queue for the lock was lost";
        waiter.expect_exit(5, &[lost_message, "the command wasn't run"]);
        assert!(!waiter.output().contains("session"));
        delete_last_queue_key(&mut client, 1);
        holder.expect_exit(5, &["told", "the lock was lost"]);
    }
}

/// Returns the path of an example program, which Cargo builds together with the tests.
pub(crate) fn example_path(name: &str) -> PathBuf {
    let test_exe = std::env::current_exe().expect("failed to locate the test binary");
    let profile_dir = test_exe.parent().and_then(|deps_dir| deps_dir.parent());
    profile_dir.expect("the test binary should be in target/*/deps").join("examples").join(name)
}

#[test]
fn examples_print_expected_output() {
    let cluster = Cluster::start_and_elect(&ClusterSpec::STABLE_LEADER);
    let addresses = cluster.ids().map(|id| cluster.address(id));
    let nodes: Vec<String> = addresses.map(|(host, port)| format!("{host}:{port}")).collect();
    for (name, expected) in [
        ("keys", "user:1 is ann\nfound user:1\nfound user:2\n"),
        ("counter", "400 new visits, 400 in total"),
        ("lock", "the first worker resumes, and its write is rejected"),
        ("cache", "1 key(s), the log level is debug"),
    ] {
        assert_contains(
            &run(Command::new(example_path(name)).arg(nodes.join(","))).expect_code(0),
            &[expected],
        );
    }
}
