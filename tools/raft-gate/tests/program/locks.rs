//! Tests of etcd lock calls whose put of the lock key times out. A TCP relay between the gate and
//! the node drops either the request or its reply.

use std::io::{Read, Write};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;

use crate::support::{GateProcess, PUT_BODY, config_text, post_request, start_node, wait_for};

/// The lock "job" for lease 1, and its key.
const LOCK_REQUEST: &str = r#"{"name":"am9i","lease":1}"#;
const LOCK_KEY: &[u8] = b"job/1";

/// While set, the relay drops the traffic in one direction.
pub(crate) type DropSwitch = Arc<AtomicBool>;

/// Starts a TCP relay to a node, and returns the relay's port.
pub(crate) fn spawn_relay(node: SocketAddr, [drop_requests, drop_replies]: [DropSwitch; 2]) -> u16 {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let port = listener.local_addr().unwrap().port();
    thread::spawn(move || {
        for gate in listener.incoming() {
            let (gate, node) = (gate.unwrap(), TcpStream::connect(node).unwrap());
            spawn_forwarder(
                gate.try_clone().unwrap(),
                node.try_clone().unwrap(),
                Arc::clone(&drop_requests),
            );
            spawn_forwarder(node, gate, Arc::clone(&drop_replies));
        }
    });
    port
}

/// Copies one direction of a connection. Once any data has been dropped, all later data is dropped
/// too.
fn spawn_forwarder(mut from: TcpStream, mut to: TcpStream, drop_switch: DropSwitch) {
    thread::spawn(move || {
        let (mut buffer, mut is_broken) = ([0; 4096], false);
        while let Ok(count @ 1..) = from.read(&mut buffer) {
            is_broken = is_broken
                || drop_switch.load(Ordering::Relaxed)
                || to.write_all(&buffer[..count]).is_err();
        }
        let _ = to.shutdown(Shutdown::Both);
    });
}

pub(crate) fn post_json(gate: &mut GateProcess, path: &str, body: &str) -> (u16, String) {
    let mut client = gate.connect();
    client.send(&post_request(path, "", body));
    client.read_http_response()
}

#[test]
fn gate_rolls_back_timed_out_lock_put_but_not_its_replacement() {
    let (node, mut cluster) = start_node();
    let direct_config = config_text(node.port(), "", "");
    let mut has_key = || cluster.get_one(LOCK_KEY).unwrap().answer.is_some();
    let [drop_requests, drop_replies] = [(); 2].map(|()| DropSwitch::default());
    let relayed_config =
        config_text(spawn_relay(node, [&drop_requests, &drop_replies].map(Arc::clone)), "", "");
    let [mut gate, mut other_gate] = [relayed_config, direct_config]
        .map(|config| GateProcess::start_for_etcd(&config).wait_until_serving());
    wait_for("the lease", || {
        let (status, response) =
            post_json(&mut other_gate, "lease/grant", r#"{"ID":1,"TTL":3600}"#);
        (status == 200 || response.contains("already exists")).then_some(())
    });
    let mut time_out_lock = |drop_switch: &DropSwitch| {
        // A probe that was dropped earlier may time out only now, and isolate the gate.
        let response = wait_for("the gate to forward the lock call", || {
            drop_switch.store(false, Ordering::Relaxed);
            wait_for("a connection", || {
                (post_json(&mut gate, "kv/put", PUT_BODY).0 == 200).then_some(())
            });
            drop_switch.store(true, Ordering::Relaxed);
            let (_, response) = post_json(&mut gate, "lock/lock", LOCK_REQUEST);
            (!response.contains("no leader")).then_some(response)
        });
        assert!(response.contains("request timed out"), "{response}");
    };

    // Retry, because a stalled node drops the put.
    wait_for("the put", || {
        time_out_lock(&drop_replies);
        has_key().then_some(())
    });
    drop_replies.store(false, Ordering::Relaxed);
    wait_for("the rollback of the put", || (!has_key()).then_some(()));

    time_out_lock(&drop_requests);
    wait_for("the lock", || {
        (post_json(&mut other_gate, "lock/lock", LOCK_REQUEST).0 == 200).then_some(())
    });
    drop_requests.store(false, Ordering::Relaxed);
    // The gate exits only when it has nothing left to roll back.
    gate.shut_down();
    assert!(has_key(), "the client still holds the lock");
}
