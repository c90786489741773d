//! Tests a cluster that runs a custom state machine.
//!
//! `NotesMachine` stores each command as a note. See machine_wrapper.rs for the commands that
//! trigger special behaviour, such as `huge` and `brief`.

use std::sync::mpsc::channel;
use std::thread;
use std::time::Duration;

use bytes::Bytes;
use raft_server::driver::{DriverInput, FatalError, MachineType, NodeEvent};
use raft_state::kv::{AccessRight, PermissionChange, Role};
use raft_state::machine::custom::{StateMachineAdapter, decode_reply, encode_query};
use raft_wire::{Consistency, ReplyBody, RequestBody};

use super::access::{self, ALICE, ROOT, request_as};
use super::cluster::{CLIENT, Cluster, ClusterSpec};
use super::permissions::{permission_request, put, watch};
use super::snapshots::{frequent_snapshots, install_count};
use crate::machine_wrapper::{BEFORE_SNAPSHOT, NotesMachine, command};

fn notes_cluster(spec: ClusterSpec) -> (Cluster, u16) {
    let (mut cluster, leader) = Cluster::start_and_elect(ClusterSpec {
        machine_type: MachineType::of::<NotesMachine>,
        ..spec
    });
    cluster.wait_for_upgrade(leader);
    (cluster, leader)
}

fn add_note(text: &[u8]) -> RequestBody {
    RequestBody::Write(command(0, text).into())
}

fn query(machine_name: &str, text: &[u8]) -> RequestBody {
    let mut query = Vec::new();
    encode_query(machine_name, text, &mut query);
    RequestBody::Read { consistency: Consistency::Linearizable, query: Bytes::from(query) }
}

/// Waits for a request, and returns the state machine's reply or the node's error message.
fn reply_text(cluster: &mut Cluster, request: u64) -> String {
    match &cluster.wait_for_reply(request) {
        ReplyBody::Done { answer: response, .. } | ReplyBody::Answer { answer: response, .. } => {
            String::from_utf8_lossy(decode_reply(response).unwrap()).into_owned()
        }
        ReplyBody::Refused { code, text, .. } => format!("{}: {text}", code.name()),
        other => format!("{other:?}"),
    }
}

fn call(cluster: &mut Cluster, node: u16, body: RequestBody) -> String {
    let request = cluster.send(node, 0, body);
    reply_text(cluster, request)
}

/// The methods that a node has reported as slow.
fn slow_methods(cluster: &Cluster, node: u16) -> Vec<&'static str> {
    let method = |event: &NodeEvent| match event {
        NodeEvent::SlowStateMachine { machine: "notes", method, .. } => Some(*method),
        _ => None,
    };
    cluster.node_events(node).filter_map(method).collect()
}

#[test]
fn lagging_node_installs_snapshot_and_keeps_state_across_restart() {
    let (mut cluster, leader) = notes_cluster(frequent_snapshots());
    let lagging = leader % 3 + 1;
    cluster.isolate(lagging);
    (0..300).for_each(|_| drop(call(&mut cluster, leader, add_note(&[b'n'; 1000]))));
    cluster.heal();
    cluster.converge();
    assert!(install_count(&cluster, lagging) > 0);
    cluster.nodes.remove(&lagging);
    cluster.start(lagging);
    cluster.converge();
    assert_eq!(call(&mut cluster, lagging, query("notes", b"")).split(' ').count(), 300);
}

#[test]
fn unsupported_requests_are_rejected_with_a_reason() {
    let (mut cluster, leader) = notes_cluster(ClusterSpec::default());
    let error_prefix = "unsupported: this cluster runs the state machine \"notes\", not";
    for (request, expected) in [
        (put(b"k"), format!("{error_prefix} the key-value store")),
        (watch(&raft_state::kv::KeyRange::all()), format!("{error_prefix} the key-value store")),
        (query("other", b""), format!("{error_prefix} the state machine \"other\"")),
        (query("notes", b"?"), "bad_request: the query can't be answered: no such query".into()),
        (
            add_note(b"newer"),
            "bad_request: the state machine rejected the command: no such word".into(),
        ),
        (add_note(b"huge"), "Unknown { text: \"the command was applied, but its reply has".into()),
        (query("notes", b""), "bad_request: the query can't be answered: its reply has".into()),
    ] {
        let actual = call(&mut cluster, leader, request);
        assert!(actual.starts_with(&expected), "{actual}");
    }
    let mut kv_cluster = Cluster::new(ClusterSpec::default());
    let actual = call(&mut kv_cluster, 1, add_note(b"one"));
    assert!(
        actual.contains("runs the key-value store, not the state machine \"notes\""),
        "{actual}"
    );
}

#[test]
fn permissions_are_keyed_by_machine_name_and_machine_sees_the_user() {
    let machine_type = MachineType::of::<NotesMachine>;
    let (mut cluster, leader) =
        access::cluster_with_auth(ClusterSpec { machine_type, ..ClusterSpec::default() });
    assert_eq!(request_as(&mut cluster, ROOT, leader, add_note(b"who")), "done");
    for (right, expected) in
        [(AccessRight::Read, ["denied", "root"]), (AccessRight::Write, ["alice", "denied"])]
    {
        let role = Role::default().permit(b"notes", right).clone();
        let change = permission_request(&PermissionChange::SetRole { name: "alice", role });
        assert_eq!(request_as(&mut cluster, ROOT, leader, change), "done");
        for (request, expected) in [add_note(b"who"), query("notes", b"")].into_iter().zip(expected)
        {
            let request_id = cluster.send_as(ALICE, leader, 0, request);
            let actual = reply_text(&mut cluster, request_id);
            assert!(actual.contains(expected), "{actual}");
        }
    }
}

#[test]
fn idle_leader_appends_entry_at_machine_deadline() {
    let (mut cluster, leader) = notes_cluster(ClusterSpec::default());
    call(&mut cluster, leader, add_note(b"brief"));
    let machine = cluster.node(leader).driver.machine_type();
    let is_empty =
        |StateMachineAdapter(notes): &StateMachineAdapter<NotesMachine>| notes.0.is_empty();
    cluster.run_until("the note expires", |_| machine.inspect(is_empty).unwrap());
}

#[test]
fn machine_panic_stops_node_and_names_the_entry() {
    let (mut cluster, leader) = notes_cluster(ClusterSpec::default());
    let last_log_id = cluster.node(leader).driver.raft().last_log_id();
    cluster.send(leader, 0, add_note(b"panic"));
    cluster.run_until("the leader stops", |cluster| !cluster.fatal_errors.is_empty());
    let (_, FatalError::Panic(text)) = &cluster.fatal_errors[0] else {
        panic!("{:?}", cluster.fatal_errors)
    };
    let entry_text = format!("entry {}@{}", last_log_id.index.next(), last_log_id.term);
    assert!(
        text.starts_with("a bug; the state machine panicked") && text.contains(&entry_text),
        "{text}"
    );
}

#[test]
fn state_hash_detects_nondeterministic_machine() {
    let (mut cluster, leader) = notes_cluster(ClusterSpec::default());
    call(&mut cluster, leader, add_note(b"random"));
    let is_disputed = |cluster: &mut Cluster| {
        let reasons = cluster.node(leader).driver.status().reasons;
        reasons.iter().any(|reason| reason.code == "state_disputed")
    };
    cluster.run_until("a state hash mismatch", is_disputed);

    // Each node replays the checkpoint alone, and no later one follows.
    cluster.run_ms(50);
    for node in 1..=3 {
        cluster.isolate(node);
        cluster.stop(node, Duration::from_secs(1));
        cluster.run_until("the node stops", |cluster| cluster.stopped_nodes.contains(&node));
        cluster.kill(node);
        cluster.start(node);
        cluster.isolate(node);
        cluster.run_ms(50);
    }
    assert!(!is_disputed(&mut cluster));
    cluster.heal();
    cluster.run_until("the mismatch is found again", is_disputed);
}

#[test]
fn leader_with_stalled_machine_reports_it_and_later_steps_down() {
    let (mut cluster, leader) = notes_cluster(ClusterSpec::default());
    cluster.converge();
    cluster.stalled_executors.insert(leader);
    cluster.send(leader, 0, add_note(b"stalls"));
    // The leader steps down after a stall of 20 s.
    cluster.run_ms(19_000);
    let status = cluster.node(leader).driver.status();
    assert!(status.reasons.iter().any(|reason| reason.code == "writes_blocked"), "{status:?}");
    assert!(cluster.node(leader).driver.raft().leadership_term().is_some());
    cluster.run_ms(2000);
    assert!(cluster.node(leader).driver.raft().leadership_term().is_none());
    assert_eq!(slow_methods(&cluster, leader), ["apply"]);
}

#[test]
fn leader_rejects_writes_while_machine_lags_far_behind() {
    let (mut cluster, leader) = notes_cluster(ClusterSpec::default());
    cluster.stalled_executors.insert(leader);
    for _ in 0..50 {
        for _ in 0..100 {
            cluster.send(leader, 0, add_note(b"n"));
        }
        cluster.run_ms(10);
    }
    let rejection = call(&mut cluster, leader, add_note(b"more"));
    assert!(rejection.starts_with("busy"), "{rejection}");
    cluster.stalled_executors.clear();
    cluster.converge();
    cluster.disconnect_client(leader, CLIENT);
    assert_eq!(call(&mut cluster, leader, add_note(b"more")), "more");
}

#[test]
fn snapshot_received_during_apply_is_restored_afterwards_without_timeout() {
    let (mut cluster, leader) = notes_cluster(frequent_snapshots());
    let slow_node = leader % 3 + 1;
    cluster.stalled_executors.insert(slow_node);
    call(&mut cluster, leader, add_note(b"first"));
    cluster.run_until("the follower starts the batch", |cluster| {
        cluster.node(slow_node).executor_job.is_some()
    });
    cluster.isolate(slow_node);
    (1..300).for_each(|_| drop(call(&mut cluster, leader, add_note(&[b'n'; 1000]))));
    cluster.heal();
    cluster.run_until("the follower installs a snapshot", |cluster| {
        install_count(cluster, slow_node) > 0
    });
    cluster.run_ms(100);
    cluster.stalled_executors.clear();
    cluster.stalled_snapshot_threads.insert(slow_node);
    cluster.run_ms(21_000);
    assert_eq!(cluster.fatal_errors, []);
    assert_eq!(slow_methods(&cluster, slow_node).last(), Some(&"restore"));
    cluster.stalled_snapshot_threads.clear();
    cluster.converge();
    assert_eq!(call(&mut cluster, slow_node, query("notes", b"")).split(' ').count(), 300);
}

/// Returns a cluster, and a follower that has started to restore a snapshot containing the note
/// `text`.
fn cluster_restoring_snapshot(text: &[u8]) -> (Cluster, u16) {
    let (mut cluster, leader) = notes_cluster(frequent_snapshots());
    let lagging = leader % 3 + 1;
    cluster.isolate(lagging);
    call(&mut cluster, leader, add_note(text));
    (0..300).for_each(|_| drop(call(&mut cluster, leader, add_note(&[b'n'; 1000]))));
    cluster.heal();
    cluster.run_until("the restore starts", |cluster| cluster.node(lagging).snapshot_job.is_some());
    (cluster, lagging)
}

#[test]
fn disk_stall_is_fatal_during_restore() {
    let (mut cluster, node) = cluster_restoring_snapshot(b"first");
    // The file thread first finishes its preallocation, whose stall wouldn't be fatal.
    cluster.stalled_snapshot_threads.insert(node);
    cluster.run_ms(500);
    cluster.stalled_snapshot_threads.clear();
    cluster.stalled_file_threads.insert(node);
    cluster.run_ms(20_100);
    assert!(
        matches!(cluster.fatal_errors[0], (failed_node, FatalError::DiskStalled(_)) if failed_node == node)
    );
}

#[test]
fn failed_restore_is_fatal_and_reports_machine_error() {
    let (mut cluster, _) = cluster_restoring_snapshot(b"unreadable");
    cluster.run_ms(100);
    let [(_, FatalError::UpgradeRequired(text))] = &cluster.fatal_errors[..] else {
        panic!("{:?}", cluster.fatal_errors)
    };
    assert!(text.contains("\"notes\" can't read it: no such note"), "{text}");
}

#[test]
fn slow_snapshot_iterator_blocks_neither_writes_nor_file_thread() {
    let (mut cluster, leader) = notes_cluster(frequent_snapshots());
    let lagging = leader % 3 + 1;
    cluster.stalled_snapshot_threads.extend(1..=3);
    cluster.isolate(lagging);
    (0..50).for_each(|_| drop(call(&mut cluster, leader, add_note(&[b'n'; 1000]))));
    cluster.run_ms(25_000);
    assert_eq!(call(&mut cluster, leader, add_note(b"more")), "more");
    // The leader's file thread must read these entries.
    cluster.heal();
    cluster.converge();
    assert_eq!(cluster.fatal_errors, []);
    assert_eq!(slow_methods(&cluster, leader), ["snapshot_chunks"; 2]);
    assert_eq!(cluster.node(leader).driver.status().snapshot.0, 0);
    cluster.stalled_snapshot_threads.clear();
    cluster.run_until("the snapshot is saved", |cluster| {
        cluster.node(leader).driver.status().snapshot.0 > 0
    });
}

#[test]
fn slow_default_hash_is_reported_and_keeps_leadership() {
    raft_test_support::deadline::start();
    let (mut cluster, leader) = notes_cluster(ClusterSpec::default());
    call(&mut cluster, leader, add_note(b"first"));
    cluster.stalled_executors.insert(leader);
    cluster.run_until("a checkpoint", |cluster| cluster.node(leader).executor_job.is_some());
    let job = cluster.node(leader).executor_job.take().unwrap();
    let (started_tx, started_rx) = channel();
    let (release_tx, release_rx) = channel();
    // The default hash iterates over a snapshot, so the hook blocks it until it is released.
    let executor = thread::spawn(move || {
        BEFORE_SNAPSHOT.set(Some(Box::new(move || {
            started_tx.send(()).unwrap();
            release_rx.recv().unwrap()
        })));
        job.run(&mut || Duration::ZERO)
    });
    started_rx.recv().unwrap();
    cluster.run_ms(25_000);
    assert_eq!(cluster.leader(), Some(leader));
    release_tx.send(()).unwrap();
    cluster.handle(leader, DriverInput::JobDone(executor.join().unwrap()));
    cluster.stalled_executors.clear();
    assert_eq!(call(&mut cluster, leader, add_note(b"more")), "more");
    assert_eq!(slow_methods(&cluster, leader), ["hash"; 2]);
}
