//! What the cluster remembers of the gate's sessions, and what the gate does without them.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;

use raft_state::kv::{PermissionChange, TokenHash};
use rustix::process::Signal;

use crate::support::{Gate, PUT, cluster, post};

#[test]
fn changes_are_made_although_the_cluster_has_ended_the_sessions_of_the_gate() {
    let (file, mut cluster) = cluster();
    let mut redis = Gate::start(&file, &[]).serving();
    let mut etcd = Gate::start_for_etcd(&file).serving();
    let mut client = redis.connect();
    for expected in [":1", ":2"] {
        assert_eq!(client.ask("INCR counter"), expected);
        let mut other = etcd.connect();
        other.send(&post("kv/put", "", PUT));
        assert_eq!(other.line(), "HTTP/1.1 200 OK");
        let sessions = cluster.sessions(b"").unwrap().answer;
        let open = sessions.iter().filter(|(_, state)| !state.is_closed());
        let ended = open.map(|(name, _)| cluster.end_session(name).unwrap());
        assert_eq!(ended.collect::<Vec<_>>(), [true, true]);
    }
}

#[test]
fn etcd_users_that_take_turns_share_the_sessions_of_the_gate() {
    let (file, mut cluster) = cluster();
    let mut gate = Gate::start_for_etcd(&file).serving();
    let users: Vec<String> = (0..80).map(|number| format!("user{number}")).collect();
    for name in &users {
        let token = TokenHash::of(name.as_bytes());
        for change in [
            PermissionChange::SetUser { name, roles: BTreeSet::new() },
            PermissionChange::AddToken { user: name, token },
        ] {
            cluster.change_permissions(&change).unwrap().answer.unwrap();
        }
    }
    for name in users.iter().chain(&users) {
        let mut client = gate.connect();
        client.send(&post("kv/put", &format!("Authorization: not-{name}\r\n"), PUT));
        assert_eq!(client.line(), "HTTP/1.1 401 Unauthorized");
        let mut client = gate.connect();
        client.send(&post("kv/put", &format!("Authorization: {name}\r\n"), PUT));
        assert_eq!(client.line(), "HTTP/1.1 200 OK");
    }
    let sessions = cluster.sessions(b"").unwrap().answer;
    assert_eq!(sessions.len(), 64);
    gate.shut_down();
    assert!(cluster.sessions(b"").unwrap().answer.iter().all(|(_, state)| state.is_closed()));
}

/// Clients send a command again if the connection has ended without its reply.
#[test]
fn a_client_that_goes_on_sending_gets_the_reply_to_every_command_that_was_carried_out() {
    let (file, mut cluster) = cluster();
    let mut gate = Gate::start(&file, &[]).serving();
    let mut client = gate.connect();
    let mut writer = client.another();
    let has_ended = AtomicBool::new(false);
    let told = thread::scope(|scope| {
        scope.spawn(|| {
            while !has_ended.load(Ordering::Relaxed) {
                if writer.try_send("INCR counter\n").is_err() {
                    break;
                }
            }
        });
        while client.line() != ":1000" {}
        gate.signal(Signal::TERM);
        let mut last = 1000;
        // After a reset, this would be an error.
        while let Some(number) = client.line().strip_prefix(':') {
            last = number.parse().unwrap();
        }
        has_ended.store(true, Ordering::Relaxed);
        last
    });
    assert_eq!(gate.wait(), 0, "{}", gate.output());
    let counter = cluster.get_one(b"counter").unwrap().answer.unwrap();
    assert_eq!(String::from_utf8(counter.value).unwrap(), told.to_string());
}
