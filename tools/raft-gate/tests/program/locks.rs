//! Calls for a lock whose put times out.

use std::io::{Read, Write};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;

use crate::support::{Gate, PUT, file, post, start_node, wait_for};

/// The lock "job" for lease 1, and its key.
const LOCK: &str = r#"{"name":"am9i","lease":1}"#;
const KEY: &[u8] = b"job/1";

/// Whether one direction of the connections to a node is cut.
pub(crate) type Cut = Arc<AtomicBool>;

/// Passes connections on to a node. Returns its port.
pub(crate) fn relay(node: SocketAddr, [requests, replies]: [Cut; 2]) -> u16 {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let port = listener.local_addr().unwrap().port();
    thread::spawn(move || {
        for gate in listener.incoming() {
            let (gate, node) = (gate.unwrap(), TcpStream::connect(node).unwrap());
            pass(gate.try_clone().unwrap(), node.try_clone().unwrap(), Arc::clone(&requests));
            pass(node, gate, Arc::clone(&replies));
        }
    });
    port
}

/// A connection that has lost something loses all that follows.
fn pass(mut from: TcpStream, mut to: TcpStream, cut: Cut) {
    thread::spawn(move || {
        let (mut bytes, mut is_lost) = ([0; 4096], false);
        while let Ok(count @ 1..) = from.read(&mut bytes) {
            is_lost =
                is_lost || cut.load(Ordering::Relaxed) || to.write_all(&bytes[..count]).is_err();
        }
        let _ = to.shutdown(Shutdown::Both);
    });
}

pub(crate) fn ask(gate: &mut Gate, path: &str, body: &str) -> (u16, String) {
    let mut client = gate.connect();
    client.send(&post(path, "", body));
    client.answer()
}

#[test]
fn a_gate_takes_back_a_put_that_has_timed_out_but_not_the_one_that_replaces_it() {
    let (node, mut cluster) = start_node();
    let direct = file(node.port(), "", "");
    let mut has_key = || cluster.get_one(KEY).unwrap().answer.is_some();
    let [requests, replies] = [(); 2].map(|()| Cut::default());
    let relayed = file(relay(node, [&requests, &replies].map(Arc::clone)), "", "");
    let [mut gate, mut other] = [relayed, direct].map(|it| Gate::start_for_etcd(&it).serving());
    wait_for("the lease", || {
        let (status, answer) = ask(&mut other, "lease/grant", r#"{"ID":1,"TTL":3600}"#);
        (status == 200 || answer.contains("already exists")).then_some(())
    });
    let mut time_out = |cut: &Cut| {
        wait_for("a connection", || (ask(&mut gate, "kv/put", PUT).0 == 200).then_some(()));
        cut.store(true, Ordering::Relaxed);
        let (_, answer) = ask(&mut gate, "lock/lock", LOCK);
        assert!(answer.contains("request timed out"), "{answer}");
    };

    // A node that is held up drops the put.
    wait_for("the put", || {
        replies.store(false, Ordering::Relaxed);
        time_out(&replies);
        has_key().then_some(())
    });
    replies.store(false, Ordering::Relaxed);
    wait_for("its withdrawal", || (!has_key()).then_some(()));

    time_out(&requests);
    wait_for("the lock", || (ask(&mut other, "lock/lock", LOCK).0 == 200).then_some(()));
    requests.store(false, Ordering::Relaxed);
    // It stops when it has nothing more to take back.
    gate.shut_down();
    assert!(has_key(), "the client still holds the lock");
}
