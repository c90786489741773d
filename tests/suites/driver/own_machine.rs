//! A cluster that runs a program's own state machine.

use std::sync::mpsc::channel;
use std::thread;
use std::time::Duration;

use bytes::Bytes;
use raft_server::driver::{DriverInput, Halt, MachineType, Notice};
use raft_state::kv::{PermissionChange, Right, Role};
use raft_state::machine::own::{FromDefault, decode_reply, encode_query};
use raft_wire::{Consistency, ReplyBody, RequestBody};

use super::access::{self, ALICE, ROOT, ask};
use super::cluster::{Cluster, Shape};
use super::permissions::{changed, put, watch};
use super::snapshots::{installs, often};
use crate::machine_wrapper::{BEFORE_SNAPSHOT, Notes, command};

fn cluster(shape: Shape) -> (Cluster, u16) {
    let (mut cluster, leader) =
        Cluster::elected(Shape { machine: MachineType::of::<Notes>, ..shape });
    cluster.upgrade(leader);
    (cluster, leader)
}

fn note(text: &[u8]) -> RequestBody {
    RequestBody::Write(command(0, text).into())
}

fn query(machine: &str, text: &[u8]) -> RequestBody {
    let mut query = Vec::new();
    encode_query(machine, text, &mut query);
    RequestBody::Read { consistency: Consistency::Linearizable, query: Bytes::from(query) }
}

/// The machine's reply to a request, or the node's text.
fn reply_to(cluster: &mut Cluster, request: u64) -> String {
    match &cluster.reply(request) {
        ReplyBody::Done { answer, .. } | ReplyBody::Answer { answer, .. } => {
            String::from_utf8_lossy(decode_reply(answer).unwrap()).into_owned()
        }
        ReplyBody::Refused { code, text, .. } => format!("{}: {text}", code.name()),
        other => format!("{other:?}"),
    }
}

fn call(cluster: &mut Cluster, node: u16, body: RequestBody) -> String {
    let request = cluster.ask(node, 0, body);
    reply_to(cluster, request)
}

/// The methods that a node has reported as slow.
fn slow_methods(cluster: &Cluster, node: u16) -> Vec<&'static str> {
    let method = |notice: &Notice| match notice {
        Notice::SlowMachine { machine: "notes", method, .. } => Some(*method),
        _ => None,
    };
    cluster.notices_of(node).filter_map(method).collect()
}

#[test]
fn a_node_that_lags_gets_the_state_by_a_snapshot_and_keeps_it_over_a_restart() {
    let (mut cluster, leader) = cluster(often());
    let away = leader % 3 + 1;
    cluster.isolate(away);
    (0..300).for_each(|_| drop(call(&mut cluster, leader, note(&[b'n'; 1000]))));
    cluster.heal();
    cluster.converge();
    assert!(installs(&cluster, away) > 0);
    cluster.nodes.remove(&away);
    cluster.start(away);
    cluster.converge();
    assert_eq!(call(&mut cluster, away, query("notes", b"")).split(' ').count(), 300);
}

#[test]
fn requests_that_the_machine_can_t_take_are_refused_and_say_why() {
    let (mut cluster, leader) = cluster(Shape::default());
    let runs = "unsupported: this cluster runs the state machine \"notes\", not";
    for (request, expected) in [
        (put(b"k"), format!("{runs} the key-value store")),
        (watch(&raft_state::kv::KeyRange::all()), format!("{runs} the key-value store")),
        (query("other", b""), format!("{runs} the state machine \"other\"")),
        (query("notes", b"?"), "bad_request: the query can't be answered: no such query".into()),
        (note(b"newer"), "bad_request: the state machine refuses the command: no such word".into()),
        (note(b"huge"), "Unknown { text: \"the command was applied, but its reply has".into()),
        (query("notes", b""), "bad_request: the query can't be answered: its reply has".into()),
    ] {
        let found = call(&mut cluster, leader, request);
        assert!(found.starts_with(&expected), "{found}");
    }
    let mut store = Cluster::new(Shape::default());
    let found = call(&mut store, 1, note(b"one"));
    assert!(found.contains("runs the key-value store, not the state machine \"notes\""), "{found}");
}

#[test]
fn a_role_needs_the_machine_s_name_and_the_machine_learns_the_user() {
    let machine = MachineType::of::<Notes>;
    let (mut cluster, leader) = access::cluster(Shape { machine, ..Shape::default() });
    assert_eq!(ask(&mut cluster, ROOT, leader, note(b"who")), "done");
    for (right, expected) in
        [(Right::Read, ["denied", "root"]), (Right::Write, ["alice", "denied"])]
    {
        let role = Role::default().permit(b"notes", right).clone();
        let change = changed(&PermissionChange::SetRole { name: "alice", role });
        assert_eq!(ask(&mut cluster, ROOT, leader, change), "done");
        for (request, expected) in [note(b"who"), query("notes", b"")].into_iter().zip(expected) {
            let request = cluster.ask_as(ALICE, leader, 0, request);
            let found = reply_to(&mut cluster, request);
            assert!(found.contains(expected), "{found}");
        }
    }
}

#[test]
fn an_idle_leader_appends_an_entry_for_the_machine_s_deadline() {
    let (mut cluster, leader) = cluster(Shape::default());
    call(&mut cluster, leader, note(b"brief"));
    let machine = cluster.node(leader).driver.machine_type();
    let is_empty = |FromDefault(notes): &FromDefault<Notes>| notes.0.is_empty();
    cluster.until("it expires", |_| machine.inspect(is_empty).unwrap());
}

#[test]
fn a_panic_stops_the_node_and_names_the_entry() {
    let (mut cluster, leader) = cluster(Shape::default());
    let entry = cluster.node(leader).driver.raft().last();
    cluster.ask(leader, 0, note(b"panic"));
    cluster.until("the leader stops", |it| !it.halts.is_empty());
    let (_, Halt::Panic(text)) = &cluster.halts[0] else { panic!("{:?}", cluster.halts) };
    let entry = format!("entry {}@{}", entry.index.next(), entry.term);
    assert!(
        text.starts_with("a bug; the state machine panicked") && text.contains(&entry),
        "{text}"
    );
}

#[test]
fn the_state_hash_finds_a_machine_that_is_not_deterministic() {
    let (mut cluster, leader) = cluster(Shape::default());
    call(&mut cluster, leader, note(b"random"));
    cluster.until("a dispute", |it| {
        it.node(leader).driver.status().reasons.iter().any(|it| it.code == "state_disputed")
    });
}

#[test]
fn a_leader_with_a_stalled_machine_says_so_and_later_hands_over() {
    let (mut cluster, leader) = cluster(Shape::default());
    cluster.converge();
    cluster.executing.insert(leader);
    cluster.ask(leader, 0, note(b"stalls"));
    cluster.run(19_000);
    let status = cluster.node(leader).driver.status();
    assert!(status.reasons.iter().any(|reason| reason.code == "writes_blocked"), "{status:?}");
    assert!(cluster.node(leader).driver.raft().leads().is_some());
    cluster.run(2000);
    assert!(cluster.node(leader).driver.raft().leads().is_none());
    assert_eq!(slow_methods(&cluster, leader), ["apply"]);
}

#[test]
fn a_leader_whose_machine_is_far_behind_refuses_writes_until_it_has_caught_up() {
    let (mut cluster, leader) = cluster(Shape::default());
    cluster.executing.insert(leader);
    for _ in 0..50 {
        for _ in 0..100 {
            cluster.ask(leader, 0, note(b"n"));
        }
        cluster.run(10);
    }
    let refusal = call(&mut cluster, leader, note(b"more"));
    assert!(refusal.starts_with("busy"), "{refusal}");
    cluster.executing.clear();
    cluster.converge();
    assert_eq!(call(&mut cluster, leader, note(b"more")), "more");
}

#[test]
fn a_snapshot_that_arrives_during_a_batch_is_loaded_after_it_and_may_take_long() {
    let (mut cluster, leader) = cluster(often());
    let slow = leader % 3 + 1;
    cluster.executing.insert(slow);
    call(&mut cluster, leader, note(b"first"));
    cluster.until("its batch begins", |cluster| cluster.node(slow).job.is_some());
    cluster.isolate(slow);
    (1..300).for_each(|_| drop(call(&mut cluster, leader, note(&[b'n'; 1000]))));
    cluster.heal();
    cluster.until("it installs a snapshot", |cluster| installs(cluster, slow) > 0);
    cluster.run(100);
    cluster.executing.clear();
    cluster.snapshots_still.insert(slow);
    cluster.run(21_000);
    assert_eq!(cluster.halts, []);
    assert_eq!(slow_methods(&cluster, slow).last(), Some(&"restore"));
    cluster.snapshots_still.clear();
    cluster.converge();
    assert_eq!(call(&mut cluster, slow, query("notes", b"")).split(' ').count(), 300);
}

/// A cluster in which a follower has begun to restore a snapshot with this note, and that follower.
fn restoring(text: &[u8]) -> (Cluster, u16) {
    let (mut cluster, leader) = cluster(often());
    let away = leader % 3 + 1;
    cluster.isolate(away);
    call(&mut cluster, leader, note(text));
    (0..300).for_each(|_| drop(call(&mut cluster, leader, note(&[b'n'; 1000]))));
    cluster.heal();
    cluster.until("the restore begins", |cluster| cluster.node(away).snapshot_job.is_some());
    (cluster, away)
}

#[test]
fn a_stalled_disk_ends_the_node_also_during_a_restore() {
    let (mut cluster, node) = restoring(b"first");
    // The file thread first finishes its preallocation, whose stall wouldn't be fatal.
    cluster.snapshots_still.insert(node);
    cluster.run(500);
    cluster.snapshots_still.clear();
    cluster.files_still.insert(node);
    cluster.run(20_100);
    assert!(matches!(cluster.halts[0], (halted, Halt::DiskStill(_)) if halted == node));
}

#[test]
fn a_failed_restore_ends_the_node_with_the_machine_s_error() {
    let (mut cluster, _) = restoring(b"unreadable");
    cluster.run(100);
    let [(_, Halt::Newer(text))] = &cluster.halts[..] else { panic!("{:?}", cluster.halts) };
    assert!(text.contains("\"notes\" can't read it: no such note"), "{text}");
}

#[test]
fn slow_chunks_hold_up_neither_writes_nor_the_file_thread() {
    let (mut cluster, leader) = cluster(often());
    let away = leader % 3 + 1;
    cluster.snapshots_still.extend(1..=3);
    cluster.isolate(away);
    (0..50).for_each(|_| drop(call(&mut cluster, leader, note(&[b'n'; 1000]))));
    cluster.run(25_000);
    assert_eq!(call(&mut cluster, leader, note(b"more")), "more");
    // The leader's file thread must read these entries.
    cluster.heal();
    cluster.converge();
    assert_eq!(cluster.halts, []);
    assert_eq!(slow_methods(&cluster, leader), ["snapshot_chunks"; 2]);
    assert_eq!(cluster.node(leader).driver.status().snapshot.0, 0);
    cluster.snapshots_still.clear();
    cluster.until("it is saved", |cluster| cluster.node(leader).driver.status().snapshot.0 > 0);
}

#[test]
fn a_slow_default_hash_is_named_and_keeps_its_leader() {
    raft_test_support::deadline::start();
    let (mut cluster, leader) = cluster(Shape::default());
    call(&mut cluster, leader, note(b"first"));
    cluster.executing.insert(leader);
    cluster.until("a checkpoint", |cluster| cluster.node(leader).job.is_some());
    let job = cluster.node(leader).job.take().unwrap();
    let (begin, begun) = channel();
    let (release, released) = channel();
    let executor = thread::spawn(move || {
        BEFORE_SNAPSHOT.set(Some(Box::new(move || {
            begin.send(()).unwrap();
            released.recv().unwrap()
        })));
        job.run(&mut || Duration::ZERO)
    });
    begun.recv().unwrap();
    cluster.run(25_000);
    assert_eq!(cluster.leader(), Some(leader));
    release.send(()).unwrap();
    cluster.handle(leader, DriverInput::JobDone(executor.join().unwrap()));
    cluster.executing.clear();
    assert_eq!(call(&mut cluster, leader, note(b"more")), "more");
    assert_eq!(slow_methods(&cluster, leader), ["hash"; 2]);
}
