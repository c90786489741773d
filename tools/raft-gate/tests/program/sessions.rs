//! Tests of the sessions with which the cluster deduplicates the gate's writes, and of how the gate
//! recovers when they end.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;

use raft_state::kv::{PermissionChange, TokenHash};
use rustix::process::Signal;

use crate::support::{GateProcess, PUT_BODY, post_request, start_cluster};

#[test]
fn writes_succeed_after_cluster_ends_gate_sessions() {
    let (config, mut cluster) = start_cluster();
    let mut redis_gate = GateProcess::start(&config, &[]).wait_until_serving();
    let mut etcd_gate = GateProcess::start_for_etcd(&config).wait_until_serving();
    let mut client = redis_gate.connect();
    for expected in [":1", ":2"] {
        assert_eq!(client.call("INCR counter"), expected);
        let mut etcd_client = etcd_gate.connect();
        etcd_client.send(&post_request("kv/put", "", PUT_BODY));
        assert_eq!(etcd_client.read_line(), "HTTP/1.1 200 OK");
        let sessions = cluster.sessions(b"").unwrap().answer;
        let open_sessions = sessions.iter().filter(|(_, state)| !state.is_closed());
        let results = open_sessions.map(|(name, _)| cluster.end_session(name).unwrap());
        assert_eq!(results.collect::<Vec<_>>(), [true, true]);
    }
}

#[test]
fn etcd_users_share_gate_sessions() {
    let (config, mut cluster) = start_cluster();
    let mut gate = GateProcess::start_for_etcd(&config).wait_until_serving();
    let users: Vec<String> = (0..80).map(|number| format!("user{number}")).collect();
    for name in &users {
        let token = TokenHash::from_token(name.as_bytes());
        for change in [
            PermissionChange::SetUser { name, roles: BTreeSet::new() },
            PermissionChange::AddToken { user: name, token },
        ] {
            cluster.change_permissions(&change).unwrap().answer.unwrap();
        }
    }
    for name in users.iter().chain(&users) {
        let mut client = gate.connect();
        client.send(&post_request("kv/put", &format!("Authorization: not-{name}\r\n"), PUT_BODY));
        assert_eq!(client.read_line(), "HTTP/1.1 401 Unauthorized");
        let mut client = gate.connect();
        client.send(&post_request("kv/put", &format!("Authorization: {name}\r\n"), PUT_BODY));
        assert_eq!(client.read_line(), "HTTP/1.1 200 OK");
    }
    let sessions = cluster.sessions(b"").unwrap().answer;
    // The gate keeps at most 64 users, and a new user reuses the session name of an evicted one.
    assert_eq!(sessions.len(), 64);
    gate.shut_down();
    assert!(cluster.sessions(b"").unwrap().answer.iter().all(|(_, state)| state.is_closed()));
}

/// Clients resend a command if the connection closes before its reply arrives.
#[test]
fn shutdown_replies_to_every_executed_command_while_client_keeps_sending() {
    let (config, mut cluster) = start_cluster();
    let mut gate = GateProcess::start(&config, &[]).wait_until_serving();
    let mut client = gate.connect();
    let mut writer = client.duplicate();
    let is_done = AtomicBool::new(false);
    let last_acked = thread::scope(|scope| {
        scope.spawn(|| {
            while !is_done.load(Ordering::Relaxed) {
                if writer.try_send("INCR counter\n").is_err() {
                    break;
                }
            }
        });
        while client.read_line() != ":1000" {}
        gate.signal(Signal::TERM);
        let mut last = 1000;
        // This read would fail if the connection were reset.
        while let Some(number) = client.read_line().strip_prefix(':') {
            last = number.parse().unwrap();
        }
        is_done.store(true, Ordering::Relaxed);
        last
    });
    assert_eq!(gate.wait(), 0, "{}", gate.output());
    let counter = cluster.get_one(b"counter").unwrap().answer.unwrap();
    assert_eq!(String::from_utf8(counter.value).unwrap(), last_acked.to_string());
}
