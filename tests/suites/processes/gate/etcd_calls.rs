//! Tests of how the gate forwards etcd calls to the nodes, and of the alarms that it reports. The
//! gRPC error codes 12 and 14 are `UNIMPLEMENTED` and `UNAVAILABLE`.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread;

use raft_state::kv::Operation;
use raft_test_cluster::harness::{
    Cluster, ClusterSpec, WriteOutcome, assert_contains, json_string_field, wait_for,
    wait_for_more_successes, wait_until,
};

use super::etcd::EtcdClient;
use super::{Gate, cluster_with_gate, cluster_with_gate_flags, kill_leaders};

/// The JSON fields that select the keys that start with "k", in base64.
const KEY_RANGE: &str = r#""key":"aw==","range_end":"bA==""#;

/// Puts `key` unconditionally in a loop, and checks by its version that no put took effect twice.
fn run_put_loop(gate: &Gate, key: &str, total_acked: &AtomicU64, stop: &AtomicBool) {
    let mut client = EtcdClient::connect(gate);
    let (mut acked_puts, mut unknown_puts) = (0, 0);
    while !stop.load(Ordering::Relaxed) {
        let response = client.call("kv/put", &format!(r#"{{"key":"{key}","prev_kv":true}}"#));
        if response.contains("\"code\":14") {
            unknown_puts += u64::from(response.contains("timed out"));
            continue;
        }
        let prev_version = json_string_field(&response, "version")
            .map_or(0, |digits| digits.parse().expect("a number"));
        assert!(
            (acked_puts..=acked_puts + unknown_puts).contains(&prev_version),
            "{acked_puts}, {unknown_puts} unknown: {response}"
        );
        acked_puts += 1;
        total_acked.fetch_add(1, Ordering::Relaxed);
    }
}

#[test]
fn concurrent_puts_share_session_and_apply_once_across_leader_kills() {
    let (mut cluster, mut gate) = cluster_with_gate_flags(&[]);
    let (total_acked, stop) = (AtomicU64::new(0), AtomicBool::new(false));
    thread::scope(|scope| {
        for letter in 'A'..='P' {
            let (gate, total_acked, stop) = (&gate, &total_acked, &stop);
            scope.spawn(move || run_put_loop(gate, &format!("key{letter}"), total_acked, stop));
        }
        kill_leaders(&mut cluster, 3, || wait_for_more_successes(&total_acked, 200));
        stop.store(true, Ordering::Relaxed);
    });
    let mut admin = cluster.retrying_client();
    let mut closed_flags = || -> Vec<bool> {
        let sessions = admin.sessions(b"").expect("the node should respond").answer;
        let gate_sessions = sessions.iter().filter(|(name, _)| name.starts_with(b"gate-etcd-"));
        gate_sessions.map(|(_, state)| state.is_closed()).collect()
    };
    assert_eq!(closed_flags(), [false]);
    gate.process.shut_down();
    assert!(closed_flags() == [true] || gate.output().contains("sessions_left"));
}

#[test]
fn delete_range_larger_than_one_entry_counts_all_keys() {
    const KEY_COUNT: usize = 2200;
    let (cluster, gate) = cluster_with_gate(&ClusterSpec::SINGLE_NODE);
    let mut pipeline = cluster.pipeline("loader");
    for number in 0..KEY_COUNT {
        let key = format!("k{number:04095}");
        while pipeline.submit(&Operation::Put { key: key.as_bytes(), value: b"" }).is_none() {
            pipeline.receive().expect("the node should respond");
        }
    }
    pipeline.close().expect("all writes should succeed");
    let mut client = EtcdClient::connect(&gate);
    // The node sends this response in several parts.
    let range = client.call("kv/range", &format!("{{{KEY_RANGE}}}"));
    assert_eq!(range.matches("\"key\"").count(), KEY_COUNT, "{range:.200}");
    assert_eq!(
        cluster.retrying_client().sessions(b"").expect("the node should respond").answer.len(),
        1
    );

    let rejection = client.call("kv/deleterange", &format!(r#"{{{KEY_RANGE},"prev_kv":true}}"#));
    assert!(rejection.contains("nothing was deleted"), "{rejection:.200}");
    let deleted = client.call("kv/deleterange", &format!("{{{KEY_RANGE}}}"));
    assert_eq!(
        json_string_field(&deleted, "deleted"),
        Some(KEY_COUNT.to_string().as_str()),
        "{deleted}"
    );
    let remaining = client.call("kv/range", &format!("{{{KEY_RANGE}}}"));
    assert!(remaining.contains("revision") && !remaining.contains("count"), "{remaining:.200}");
}

#[test]
fn nospace_alarm_is_raised_while_memory_is_full() {
    let mut cluster = Cluster::new(&ClusterSpec::SINGLE_NODE);
    cluster.replace_in_config("MinFreeSpace = 0", "MinFreeSpace = 0\nMaxMemory = 64MiB");
    cluster.start_all();
    let gate = Gate::start(&cluster);
    let mut client = EtcdClient::connect(&gate);
    let initial_alarms = wait_for("a response", || {
        Some(client.call("maintenance/alarm", "{}")).filter(|body| body.contains("revision"))
    });
    assert!(!initial_alarms.contains("alarms"), "{initial_alarms}");

    let (mut writer, value, mut number) = (cluster.client(), "v".repeat(200_000), 0);
    wait_until("the alarm", || {
        number += 1;
        writer.put(&format!("k{number}"), &value) == WriteOutcome::Rejected
            && client.call("maintenance/alarm", "{}").contains(r#""alarm":"NOSPACE""#)
    });
    let rejection = client.call("maintenance/alarm", r#"{"action":"DEACTIVATE"}"#);
    assert_contains(&rejection, &["\"code\":12", "raft-ctl health"]);
    wait_until("the alarm to clear", || {
        client.call("kv/deleterange", &format!("{{{KEY_RANGE}}}"));
        let response = client.call("maintenance/alarm", "{}");
        response.contains("revision") && !response.contains("alarms")
    });
}
