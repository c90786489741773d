//! How the gate sends the calls of etcd clients to the nodes, and what it tells of the cluster.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread;

use raft_state::kv::Operation;
use raft_test_cluster::harness::{
    Cluster, Shape, WriteOutcome, assert_contains, field, wait_for, wait_for_more, wait_until,
};

use super::etcd::Client;
use super::{Gate, cluster_with_gate, kill_leaders, start};

/// The keys that begin with "k".
const ALL: &str = r#""key":"aw==","range_end":"bA==""#;

/// Puts a key, whatever its value is, and checks by its version that no put took effect twice.
fn put_blindly(gate: &Gate, key: &str, written: &AtomicU64, stop: &AtomicBool) {
    let mut client = Client::connect(gate);
    let (mut done, mut unknown) = (0, 0);
    while !stop.load(Ordering::Relaxed) {
        let answer = client.ask("kv/put", &format!(r#"{{"key":"{key}","prev_kv":true}}"#));
        if answer.contains("\"code\":14") {
            unknown += u64::from(answer.contains("timed out"));
            continue;
        }
        let before = field(&answer, "version").map_or(0, |it| it.parse().expect("a number"));
        assert!((done..=done + unknown).contains(&before), "{done}, {unknown} unknown: {answer}");
        done += 1;
        written.fetch_add(1, Ordering::Relaxed);
    }
}

#[test]
fn puts_in_flight_share_one_session_and_take_effect_once_while_leaders_are_killed() {
    let (mut cluster, mut gate) = start(&[]);
    let (written, stop) = (AtomicU64::new(0), AtomicBool::new(false));
    thread::scope(|scope| {
        for letter in 'A'..='P' {
            let (gate, written, stop) = (&gate, &written, &stop);
            scope.spawn(move || put_blindly(gate, &format!("key{letter}"), written, stop));
        }
        kill_leaders(&mut cluster, 3, || wait_for_more(&written, 200));
        stop.store(true, Ordering::Relaxed);
    });
    let mut admin = cluster.patient_client();
    let mut are_closed = || -> Vec<bool> {
        let sessions = admin.sessions(b"").expect("the cluster answers").answer;
        let own = sessions.iter().filter(|(name, _)| name.starts_with(b"gate-etcd-"));
        own.map(|(_, state)| state.is_closed()).collect()
    };
    assert_eq!(are_closed(), [false]);
    gate.process.shut_down();
    assert!(are_closed() == [true] || gate.output().contains("sessions_left"));
}

#[test]
fn a_deletion_that_is_too_large_for_one_entry_counts_all_keys() {
    const KEYS: usize = 2200;
    let (cluster, gate) = cluster_with_gate(&Shape::LONE);
    let mut pipeline = cluster.pipeline("loader");
    for number in 0..KEYS {
        let key = format!("k{number:04095}");
        while pipeline.submit(&Operation::Put { key: key.as_bytes(), value: b"" }).is_none() {
            pipeline.receive().expect("the cluster answers");
        }
    }
    pipeline.close().expect("all were written");
    let mut client = Client::connect(&gate);
    // This answer comes from the node in several parts.
    let found = client.ask("kv/range", &format!("{{{ALL}}}"));
    assert_eq!(found.matches("\"key\"").count(), KEYS, "{found:.200}");
    assert_eq!(cluster.patient_client().sessions(b"").expect("it answers").answer.len(), 1);

    let refused = client.ask("kv/deleterange", &format!(r#"{{{ALL},"prev_kv":true}}"#));
    assert!(refused.contains("nothing was deleted"), "{refused:.200}");
    let deleted = client.ask("kv/deleterange", &format!("{{{ALL}}}"));
    assert_eq!(field(&deleted, "deleted"), Some(KEYS.to_string().as_str()), "{deleted}");
    let left = client.ask("kv/range", &format!("{{{ALL}}}"));
    assert!(left.contains("revision") && !left.contains("count"), "{left:.200}");
}

#[test]
fn there_is_an_alarm_while_the_cluster_has_no_memory() {
    let mut cluster = Cluster::new(&Shape::LONE);
    cluster.reconfigure("MinFreeSpace = 0", "MinFreeSpace = 0\nMaxMemory = 64MiB");
    cluster.start_all();
    let gate = Gate::start(&cluster);
    let mut client = Client::connect(&gate);
    let none = wait_for("an answer", || {
        Some(client.ask("maintenance/alarm", "{}")).filter(|it| it.contains("revision"))
    });
    assert!(!none.contains("alarms"), "{none}");

    let (mut writer, value, mut number) = (cluster.client(), "v".repeat(200_000), 0);
    wait_until("the alarm", || {
        number += 1;
        writer.put(&format!("k{number}"), &value) == WriteOutcome::Refused
            && client.ask("maintenance/alarm", "{}").contains(r#""alarm":"NOSPACE""#)
    });
    let refused = client.ask("maintenance/alarm", r#"{"action":"DEACTIVATE"}"#);
    assert_contains(&refused, &["\"code\":12", "raft-ctl health"]);
    wait_until("the end of the alarm", || {
        client.ask("kv/deleterange", &format!("{{{ALL}}}"));
        let answer = client.ask("maintenance/alarm", "{}");
        answer.contains("revision") && !answer.contains("alarms")
    });
}
