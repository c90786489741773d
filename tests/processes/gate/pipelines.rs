//! Clients that send much before they read, never read, or retry.

use std::fs;
use std::io::{ErrorKind, Write};
use std::net::TcpStream;
use std::sync::atomic::Ordering;

use redis::Commands;
use rustix::process::Signal;

use super::{Gate, Python, start};
use crate::bench::{Cluster, PATIENCE, Shape, number_after, wait_for, wait_until};

fn lone() -> (Cluster, Gate) {
    let cluster = Cluster::elected(&Shape::LONE);
    let gate = Gate::start(&cluster);
    (cluster, gate)
}

impl Gate {
    /// Sends requests on a new connection.
    fn send(&self, requests: &str) -> TcpStream {
        let mut stream = TcpStream::connect((self.host, self.port)).expect("the gate accepts it");
        stream.write_all(requests.as_bytes()).expect("the gate reads it");
        stream
    }

    /// The number that follows `name` in the sections of `INFO` that need no cluster.
    fn info(&self, name: &str) -> u64 {
        let info: String = redis::cmd("INFO")
            .arg(&["clients", "stats"])
            .query(&mut self.connect())
            .expect("it answers");
        number_after(&info, name)
    }
}

#[test]
#[ignore = "needs redis-py"]
fn pipelines_that_redis_py_repeats_take_effect_once() {
    let (mut cluster, gate) = start(&[]);
    let mut python = Python::start(&gate, "pipelines.py", &["without_leader"]);
    wait_until("connections", || python.successes.load(Ordering::Relaxed) > 0);
    let leader = cluster.wait_for_leader();
    let followers: Vec<u16> = cluster.ids().filter(|id| *id != leader).collect();
    followers.iter().for_each(|id| cluster.node(*id).signal(Signal::STOP));
    let errors = gate.info("total_error_replies:");
    drop(python.child.stdin.take());
    // The cluster comes back while the commands after the first ones would still be waiting.
    wait_until("errors", || gate.info("total_error_replies:") > errors);
    followers.iter().for_each(|id| cluster.node(*id).signal(Signal::CONT));
    python.stop();
}

#[test]
#[ignore = "needs redis-py"]
fn a_pipeline_with_100_mb_of_replies_is_carried_out_once() {
    let (_cluster, gate) = lone();
    Python::start(&gate, "pipelines.py", &["long"]).stop();
}

#[test]
#[ignore = "needs redis-py"]
fn the_end_of_a_pipeline_that_is_too_long_is_refused_and_nothing_is_repeated() {
    let (_cluster, gate) = lone();
    Python::start(&gate, "pipelines.py", &["too_long"]).stop();
}

#[test]
fn all_commands_of_a_client_that_closes_without_reading_are_carried_out() {
    let (_cluster, gate) = lone();
    let mut connection = gate.connect();
    drop(gate.send(&"GET f\r\nINCR f\r\n".repeat(20)));
    wait_for("the first command", || connection.exists("f").ok().filter(|is: &bool| *is));
    // This connection, and the one that asks.
    wait_until("the connection to end", || gate.info("connected_clients:") == 2);
    assert_eq!(connection.get("f").ok(), Some(20));
}

#[test]
fn clients_that_ask_for_long_replies_and_never_read_stay_within_the_memory_limit() {
    const CLIENTS: u64 = 40;
    let (_cluster, gate) = lone();
    let mut connection = gate.connect();
    let () = connection.set("k", vec![b'v'; 1_000_000]).expect("it is set");
    let request = format!("MGET{}\r\n", " k".repeat(60));
    let clients: Vec<TcpStream> = (0..CLIENTS).map(|_| gate.send(&request)).collect();
    // On a slow machine, the last ones get an error in place of their 60 MB.
    for client in &clients {
        client.set_read_timeout(Some(PATIENCE)).expect("it is open");
        let waited = client.peek(&mut [0]).map_err(|error| error.kind());
        assert_ne!(waited, Err(ErrorKind::WouldBlock), "each is answered or disconnected");
    }
    // Eight replies fit.
    wait_until("clients to be disconnected", || gate.output().contains("client_expelled"));
    assert_eq!(connection.strlen("k").ok(), Some(1_000_000));
    let status = format!("/proc/{}/status", gate.process.pid().as_raw_nonzero());
    let peak_mib = number_after(&fs::read_to_string(status).expect("it runs"), "VmHWM:") >> 10;
    println!("the gate took {peak_mib} MiB");
    assert!(peak_mib < 512 + 128, "the gate took {peak_mib} MiB");
}
