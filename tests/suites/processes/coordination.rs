//! What clients build on: transactions, exactly-once requests, expiring keys, locks.

use std::collections::BTreeMap;
use std::io::{Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::path::PathBuf;
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use bytes::BytesMut;
use raft_client::{Changed, Client, Endpoint, Lock, Options, Sight, Transacted};
use raft_model::{EntryHeader, EntryKind, EntryRef, Index, LogId, LogTime, Term};
use raft_ops::config::Address;
use raft_state::kv::{
    self, Action, Answer, Comparand, Condition, Lifetime, Machine, Operation, Scan, Sign,
    TransactionBuilder,
};
use raft_test_cluster::harness::{
    Cluster, PATIENCE, Shape, assert_contains, raft_ctl, run, wait_for, wait_for_more, wait_until,
};
use rustix::process::Signal;

/// Pauses or kills the leader by turns, `times` times, and calls `goes_on` before each time and at
/// the end.
fn trouble_leaders(cluster: &mut Cluster, times: u32, mut goes_on: impl FnMut()) {
    for round in 0..times {
        goes_on();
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
    goes_on();
}

const ACCOUNTS: [&[u8]; 4] = [b"a", b"b", b"c", b"d"];

/// A transaction that was carried out, as its client saw it.
struct Seen {
    called: Instant,
    returned: Instant,
    index: Index,
    asked: TransactionBuilder,
    told: Transacted,
}

/// Moves money from one account to another if there is enough, and reads a third one.
fn payment(number: u32) -> TransactionBuilder {
    let account = |shift: u32| ACCOUNTS[(number.wrapping_mul(2_654_435_761) >> shift) as usize % 4];
    let (from, to, third) = (account(8), account(16), account(24));
    let by = i64::from(number % 7);
    let mut builder = TransactionBuilder::default();
    // This compares balances as text. That doesn't matter, as the replay does the same.
    let operand = Comparand::Value(b"3");
    builder.require(&Condition { key: from, sign: Sign::Greater, operand });
    builder.then_do(&Action::Change(Operation::Increment { key: from, by: -by }));
    builder.then_do(&Action::Change(Operation::Increment { key: to, by }));
    builder.then_do(&Action::Get { key: third });
    for key in ACCOUNTS {
        builder.otherwise_do(&Action::Get { key });
    }
    builder
}

/// The answer to each step as a client got it, to be compared with that of the replay.
fn told(answers: &[Changed]) -> Vec<String> {
    let text = |answer: &Changed| match answer {
        Changed::Incremented(sum) => format!("{} v{}", sum.value, sum.version),
        Changed::Found(Sight::Absent) => "absent".to_owned(),
        Changed::Found(Sight::Value(it)) => {
            format!("{:?} v{} @{}", it.value, it.version, it.mod_index)
        }
        other => panic!("no step is answered so: {other:?}"),
    };
    answers.iter().map(text).collect()
}

fn answered(answers: &[Answer<'_>]) -> Vec<String> {
    let text = |answer: &Answer<'_>| match answer {
        Answer::Incremented { value, version } => format!("{value} v{version}"),
        Answer::Found(kv::Found::Absent) => "absent".to_owned(),
        Answer::Found(kv::Found::Value(it)) => {
            format!("{:?} v{} @{}", it.value, it.version, it.mod_index)
        }
        other => panic!("no step is answered so: {other:?}"),
    };
    answers.iter().map(text).collect()
}

/// Applies commands at the indexes that they had in the cluster.
struct Replay {
    machine: Machine,
}

impl Replay {
    fn apply(&mut self, index: Index, command: &kv::Command<'_>) -> Vec<u8> {
        while self.machine.applied().index.next() < index {
            self.entry(EntryKind::NOOP, b"");
        }
        let mut payload = Vec::new();
        command.encode(&mut payload);
        self.entry(EntryKind::COMMAND, &payload)
    }

    fn entry(&mut self, kind: EntryKind, payload: &[u8]) -> Vec<u8> {
        let id = LogId::new(Term(1), self.machine.applied().index.next());
        let mut entry = BytesMut::new();
        EntryHeader { kind, id, time: LogTime(0) }.encode(payload, &mut entry);
        let mut answer = BytesMut::new();
        let entry = EntryRef::read(&entry).expect("it was just made");
        self.machine.apply(entry, &mut answer).expect("it can be applied");
        answer.to_vec()
    }
}

#[test]
fn transactions_are_one_sequence_that_all_clients_agree_on_whatever_happens_to_leaders() {
    let mut cluster = Cluster::start(&Shape::default());
    let mut client = cluster.patient_client();
    client.open_session(b"bank").expect("a cluster is there");
    let mut opened = Vec::new();
    for key in ACCOUNTS {
        opened.push((client.put(key, b"100").expect("it is done").id.index, key));
    }
    let (stop, count) = (Arc::new(AtomicBool::default()), Arc::new(AtomicU64::default()));
    let clients: Vec<_> = (0..4_u32)
        .map(|number| {
            let (options, stop, count) = (cluster.patient(), Arc::clone(&stop), Arc::clone(&count));
            thread::spawn(move || {
                let mut client = Client::new(options);
                let name = format!("payer-{number}");
                client.open_session(name.as_bytes()).expect("the cluster comes back");
                let mut seen = Vec::new();
                while !stop.load(Ordering::Relaxed) {
                    let asked = payment(count.fetch_add(1, Ordering::Relaxed) as u32);
                    let transaction = asked.transaction().expect("it is well-formed");
                    let called = Instant::now();
                    let done = client.transact(&transaction).expect("the cluster comes back");
                    let (index, told) = (done.id.index, done.answer);
                    seen.push(Seen { called, returned: Instant::now(), index, asked, told });
                }
                seen
            })
        })
        .collect();
    trouble_leaders(&mut cluster, 6, || wait_for_more(&count, 50));
    stop.store(true, Ordering::Relaxed);
    let mut seen: Vec<Seen> =
        clients.into_iter().flat_map(|client| client.join().expect("it doesn't fail")).collect();
    seen.sort_by_key(|seen| seen.index);

    let mut replay = Replay { machine: Machine::new() };
    for (index, key) in opened {
        let operation = Operation::Put { key, value: b"100" };
        replay.apply(index, &kv::Command::Change { session: None, operation });
    }
    let mut latest_call = None;
    for Seen { called, returned, index, asked, told: answer } in &seen {
        // A transaction that ended before another began must come before it in the log.
        assert!(latest_call.is_none_or(|latest| *returned >= latest), "entry {index} is too late");
        latest_call = latest_call.max(Some(*called));
        let transaction = asked.transaction().expect("it was sent");
        let command = kv::Command::Transact { session: None, transaction };
        let bytes = replay.apply(*index, &command);
        let Ok(Answer::Transacted { matched, answers }) = Answer::decode(&bytes) else {
            panic!("entry {index} is no transaction that is carried out")
        };
        assert_eq!((answer.matched, told(&answer.answers)), (matched, answered(&answers)));
    }
    let mut sum = 0;
    for (key, found) in ACCOUNTS.iter().zip(client.get(&ACCOUNTS).expect("all are up").answer) {
        let found = found.expect("it is there").value;
        assert_eq!(Some(&found[..]), replay.machine.view().get(key).map(|item| item.value));
        sum += String::from_utf8(found).expect("a number").parse::<i64>().expect("a number");
    }
    assert_eq!(sum, 400, "after {} transactions", seen.len());
    cluster.wait_until_all_have_caught_up();
}

/// Forwards connections to a node. For every third answer, it closes the connection instead of
/// passing the answer on.
fn lose_replies(target: (std::net::IpAddr, u16)) -> Address {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port is free");
    let port = listener.local_addr().expect("it is bound").port();
    thread::spawn(move || {
        let answers = Arc::new(AtomicU32::default());
        while let Ok((caller, _)) = listener.accept() {
            let Ok(node) = TcpStream::connect(target) else { continue };
            let pair = [(&caller, &node, false), (&node, &caller, true)];
            for (from, to, loses) in pair {
                let clone = |stream: &TcpStream| stream.try_clone().expect("a file descriptor");
                let (mut from, mut to, answers) = (clone(from), clone(to), Arc::clone(&answers));
                thread::spawn(move || {
                    let mut buffer = [0; 4096];
                    let mut is_greeting = true;
                    while let Ok(length @ 1..) = from.read(&mut buffer) {
                        let is_lost = loses
                            && !std::mem::take(&mut is_greeting)
                            && answers.fetch_add(1, Ordering::Relaxed) % 3 == 2;
                        if is_lost || to.write_all(&buffer[..length]).is_err() {
                            break;
                        }
                    }
                    // Either one may be closed already.
                    let _ = (from.shutdown(Shutdown::Both), to.shutdown(Shutdown::Both));
                });
            }
        }
    });
    Address { host: "127.0.0.1".to_owned(), port }
}

#[test]
fn counters_come_to_what_was_asked_though_a_third_of_the_answers_is_lost() {
    const CLIENTS: i64 = 4;
    const ADDITIONS: i64 = 100;
    // The clients know only one node, which must lead all the time.
    let cluster = Cluster::start(&Shape::STEADY);
    let leader = cluster.wait_for_leader();
    let endpoint =
        Endpoint { node: None, label: None, address: lose_replies(cluster.address(leader)) };
    // The clients use only this address, even if the node names another leader, so that all of them
    // lose answers.
    let options = Options { fixed: true, ..Options::new(vec![endpoint]) };
    let clients: Vec<_> = (0..CLIENTS)
        .map(|number| {
            let options = Options { timeout: PATIENCE, ..options.clone() };
            thread::spawn(move || {
                let mut client = Client::new(options);
                client.open_session(format!("{number}").as_bytes()).expect("it is tried again");
                for _ in 0..ADDITIONS {
                    client.increment(b"all", 1).expect("it is tried again");
                }
            })
        })
        .collect();
    for client in clients {
        client.join().expect("it doesn't fail");
    }
    let sum = cluster.patient_client().increment(b"all", 0).expect("the node is up").answer.value;
    assert_eq!(sum, CLIENTS * ADDITIONS);
}

#[test]
fn a_session_that_is_kept_alive_outlives_a_pause_of_its_leader_and_of_all_nodes() {
    let mut cluster = Cluster::elected(&Shape::default());
    let time_to_live = Duration::from_secs(4);
    // The client must give up on a paused node before the session expires.
    let timeout = Duration::from_secs(3);
    let mut client = Client::new(Options { timeout, ..cluster.patient() });
    wait_for("a session with a key", || {
        client.open_session_for(b"alive", Some(time_to_live)).ok()?;
        client.put_for(b"mine", b"", Lifetime::Session).ok()
    });
    let leader = cluster.wait_for_leader();
    cluster.node(leader).signal(Signal::STOP);
    let paused_at = Instant::now();
    let mut keep = || {
        wait_for("the session to be kept", || match client.keep_session() {
            Ok(()) => Some(()),
            Err(failure) => {
                assert!(!failure.is_by_end_of_session(), "{failure}");
                None
            }
        });
    };
    while paused_at.elapsed() < time_to_live * 3 / 2 {
        keep();
    }
    cluster.node(leader).signal(Signal::CONT);
    keep();

    (1..=3).for_each(|id| cluster.node(id).signal(Signal::STOP));
    // This tests the pause itself, which is longer than the session's time to live.
    let paused_at = Instant::now();
    wait_until("the pause to be over", || paused_at.elapsed() > time_to_live);
    (1..=3).for_each(|id| cluster.node(id).signal(Signal::CONT));
    keep();
    assert!(cluster.client().get("mine").is_some());
    drop(client);
    wait_until("the session to end", || cluster.client().get("mine").is_none());
    cluster.wait_until_all_have_caught_up();
}

#[test]
fn a_lock_has_one_holder_at_a_time_and_its_tokens_rise_while_leaders_fail() {
    let mut cluster = Cluster::start(&Shape::default());
    let rounds = Arc::new(AtomicU32::default());
    let holders: Vec<_> = (0..3)
        .map(|_| {
            let (options, rounds) = (cluster.patient(), Arc::clone(&rounds));
            thread::spawn(move || {
                let mut tokens = Vec::new();
                for _ in 0..10 {
                    let time_to_live = Duration::from_secs(20);
                    let lock = Lock::queue_up(options.clone(), b"lock", b"", time_to_live);
                    let mut lock = lock.expect("the cluster comes back");
                    assert!(lock.acquire(PATIENCE).expect("it is kept alive"));
                    let mut client = Client::new(options.clone());
                    // Only the lock makes this read and the following write atomic.
                    let count = client.get(&[b"count"]).expect("the cluster comes back").answer;
                    let count = count[0].as_ref().map_or(0, |count| {
                        String::from_utf8_lossy(&count.value).parse::<u32>().expect("a number")
                    });
                    let next = (count + 1).to_string();
                    let put = client.put(b"count", next.as_bytes());
                    // Whether or not the first attempt took effect, putting the same value again is
                    // harmless.
                    if put.is_err() {
                        client.put(b"count", next.as_bytes()).expect("the cluster comes back");
                    }
                    tokens.push((lock.token(), count));
                    rounds.fetch_add(1, Ordering::Relaxed);
                    lock.release().expect("the cluster comes back");
                }
                tokens
            })
        })
        .collect();
    trouble_leaders(&mut cluster, 2, || {
        let goal = (rounds.load(Ordering::Relaxed) + 5).min(30);
        wait_until("the lock to go on", || rounds.load(Ordering::Relaxed) >= goal);
    });
    let tokens = holders.into_iter().flat_map(|holder| holder.join().expect("it doesn't fail"));
    let counts: BTreeMap<u64, u32> = tokens.collect();
    assert_eq!(counts.into_values().collect::<Vec<_>>(), (0..30).collect::<Vec<_>>());
}

#[test]
fn who_keeps_a_lock_hears_before_it_is_lost_that_nobody_answers() {
    let mut cluster = Cluster::elected(&Shape::LONE);
    // `keep` leaves half of the last quarter, which must outlast a pause of a busy machine.
    let time_to_live = Duration::from_secs(16);
    let lock = Lock::queue_up(cluster.patient(), b"lock", b"", time_to_live);
    let mut lock = lock.expect("the cluster is there");
    assert!(lock.acquire(PATIENCE).expect("it is there"));
    cluster.node(1).signal(Signal::STOP);
    // The time that is left is shorter than the usual timeout of a call.
    let left = |lock: &Lock| lock.alive_until().saturating_duration_since(Instant::now());
    wait_until("the last moments", || left(&lock) < time_to_live / 4);
    lock.keep().expect_err("the node stands still");
    assert!(left(&lock) > Duration::ZERO, "there is no time to stop");
    cluster.node(1).signal(Signal::CONT);
}

#[test]
fn a_lock_is_not_believed_to_live_longer_than_any_session_does() {
    let cluster = Cluster::elected(&Shape::LONE);
    let hour = Duration::from_secs(3600);
    let lock = Lock::queue_up(cluster.patient(), b"lock", b"", hour * 24);
    let lock = lock.expect("the cluster is there");
    assert!(lock.alive_until() < Instant::now() + hour);
}

#[test]
fn a_holder_hears_at_once_that_its_key_was_deleted() {
    let cluster = Cluster::elected(&Shape::LONE);
    let hour = Duration::from_secs(3600);
    let queue_up = || Lock::queue_up(cluster.patient(), b"lock", b"", hour);
    let mut lock = queue_up().expect("the cluster is there");
    assert!(lock.acquire(PATIENCE).expect("it is there"));
    let mut place = lock.place();
    assert!(!place.is_gone_within(Duration::ZERO));
    let waiting = thread::spawn(move || place.is_gone_within(PATIENCE));
    cluster.patient_client().delete(lock.key()).expect("the cluster is there");
    assert!(waiting.join().expect("it doesn't fail"));
    assert!(lock.keep().expect_err("the key is gone").is_by_end_of_session());
    let mut next = queue_up().expect("the cluster is there");
    assert!(next.acquire(Duration::ZERO).expect("it is there"));
}

#[test]
fn a_place_is_one_as_long_as_its_session_is_open() {
    let cluster = Cluster::elected(&Shape::LONE);
    // Every version writes keys of this form, and respects them.
    let (key, session) = (b"lock/lock-00000000000000aa", b"lock-00000000000000aa");
    let mut first = cluster.patient_client();
    first.open_session(session).expect("the cluster is there");
    first.put_for(key, b"", Lifetime::Session).expect("it is there");
    let second = Lock::queue_up(cluster.patient(), b"lock", b"", Duration::from_secs(3));
    let mut second = second.expect("it is there");
    assert!(!second.acquire(Duration::ZERO).expect("it is there"));
    // The key stays when the session ends.
    first.set_lifetime(key, Lifetime::Permanent).expect("it is there");
    assert!(!second.acquire(Duration::from_millis(100)).expect("it is there"));
    first.close_session().expect("it is there");
    assert!(second.acquire(PATIENCE).expect("it is there"));
}

/// Deletes the last key in the queue of the lock `job`, once the queue has `count` keys.
fn delete_place(client: &mut Client, count: usize) {
    let queue = Scan { prefix: b"job/", ..Scan::ALL };
    let keys = wait_for("the queue", || {
        let records = client.scan(&queue).expect("the cluster is there").answer.records;
        (records.len() == count).then_some(records)
    });
    let last = keys.iter().max_by_key(|record| record.mod_index).expect("there is one");
    client.delete(&last.key).expect("the cluster is there");
}

#[test]
fn a_command_ends_when_the_key_of_its_lock_is_deleted() {
    let cluster = Cluster::elected(&Shape::LONE);
    let mut client = cluster.patient_client();
    let start = |name: &[&str]| {
        let mut command = raft_ctl(&cluster);
        let script = "trap 'echo told; exit 0' TERM; echo runs; while :; do sleep 0.1; done";
        command.args(name).args(["--", "sh", "-c", script]);
        cluster.launch(command, name[0])
    };
    for name in [&["lock", "job"][..], &["elect", "job", "ann"]] {
        let mut holder = start(&[name, &["--ttl", "1h"]].concat());
        holder.wait_for_output("runs");
        let mut waiting = start(&["lock", "job", "--ttl", "3s"]);
        delete_place(&mut client, 2);
        let lost = "the place in the queue for the lock was lost";
        waiting.ends_with(5, &[lost, "the command wasn't run"]);
        assert!(!waiting.output().contains("session"));
        delete_place(&mut client, 1);
        holder.ends_with(5, &["told", "the lock was lost"]);
    }
}

/// An example program, built together with the tests.
pub(crate) fn example(name: &str) -> PathBuf {
    let tests = std::env::current_exe().expect("it is running");
    let built = tests.parent().and_then(|dependencies| dependencies.parent());
    built.expect("it lies in target/*/deps").join("examples").join(name)
}

#[test]
fn the_examples_do_what_they_say() {
    let cluster = Cluster::elected(&Shape::STEADY);
    let addresses = cluster.ids().map(|id| cluster.address(id));
    let nodes: Vec<String> = addresses.map(|(host, port)| format!("{host}:{port}")).collect();
    for (name, expected) in [
        ("counter", "400 visits more, 400 in all"),
        ("lock", "the first worker continues, and is refused"),
        ("cache", "1 key(s), the log level is debug"),
    ] {
        assert_contains(
            &run(Command::new(example(name)).arg(nodes.join(","))).expect(0),
            &[expected],
        );
    }
}
