//! Tests of the gate with clients that send long pipelines, never read their replies, or retry.

use std::fs;
use std::io::{ErrorKind, Write};
use std::net::TcpStream;
use std::sync::atomic::Ordering;

use raft_test_cluster::harness::{
    Cluster, ClusterSpec, WAIT_TIMEOUT, number_after, wait_for, wait_until,
};
use redis::Commands;
use rustix::process::{Pid, Signal};

use super::{Gate, PythonWorker, cluster_with_gate, cluster_with_gate_flags};

impl Gate {
    /// Sends requests on a new connection.
    fn send_raw(&self, requests: &str) -> TcpStream {
        let mut stream = TcpStream::connect((self.host, self.redis_port))
            .expect("failed to connect to the gate");
        stream.write_all(requests.as_bytes()).expect("failed to send the request");
        stream
    }

    /// The number that follows `name` in the sections of `INFO` that need no cluster.
    fn info_stat(&self, name: &str) -> u64 {
        let info: String = redis::cmd("INFO")
            .arg(&["clients", "stats"])
            .query(&mut self.connect())
            .expect("the command should succeed");
        number_after(&info, name)
    }
}

#[test]
#[ignore = "needs redis-py"]
fn pipelines_retried_by_redis_py_apply_once() {
    let (mut cluster, gate) = cluster_with_gate_flags(&[]);
    let mut worker = PythonWorker::start(&gate, "pipelines.py", &["without_leader"]);
    wait_until("connections", || worker.successes.load(Ordering::Relaxed) > 0);
    let followers = cluster.wait_for_followers();
    followers.iter().for_each(|id| cluster.node(*id).signal(Signal::STOP));
    let errors_before = gate.info_stat("total_error_replies:");
    drop(worker.child.stdin.take());
    // Resume the cluster after the first commands have failed, while later ones would still be
    // waiting.
    wait_until("errors", || gate.info_stat("total_error_replies:") > errors_before);
    followers.iter().for_each(|id| cluster.node(*id).signal(Signal::CONT));
    worker.stop();
}

#[test]
#[ignore = "needs redis-py"]
fn pipeline_with_100_mb_of_replies_executes_once() {
    let (_cluster, gate) = cluster_with_gate(&ClusterSpec::SINGLE_NODE);
    PythonWorker::start(&gate, "pipelines.py", &["long"]).stop();
}

#[test]
#[ignore = "needs redis-py and idle CPUs"]
fn tail_of_oversized_pipeline_is_rejected_and_nothing_is_repeated() {
    let (_cluster, gate) = cluster_with_gate(&ClusterSpec::SINGLE_NODE);
    PythonWorker::start(&gate, "pipelines.py", &["too_long"]).stop();
}

#[test]
fn all_commands_execute_if_client_closes_without_reading() {
    let (_cluster, gate) = cluster_with_gate(&ClusterSpec::SINGLE_NODE);
    let mut connection = gate.connect();
    drop(gate.send_raw(&"GET f\r\nINCR f\r\n".repeat(20)));
    wait_for("the first command", || connection.exists("f").ok().filter(|exists: &bool| *exists));
    // Two connections remain: `connection`, and the one that sends `INFO`.
    wait_until("the connection to close", || gate.info_stat("connected_clients:") == 2);
    assert_eq!(connection.get("f").ok(), Some(20));
}

#[test]
#[ignore = "needs tools/test"]
fn unread_large_replies_stay_within_gate_memory_limit() {
    const CLIENT_COUNT: u64 = 40;
    let (_cluster, gate) = cluster_with_gate(&ClusterSpec::SINGLE_NODE);
    let mut connection = gate.connect();
    let () = connection.set("k", vec![b'v'; 1_000_000]).expect("the write should succeed");
    let request = format!("MGET{}\r\n", " k".repeat(60));
    let clients: Vec<TcpStream> = (0..CLIENT_COUNT).map(|_| gate.send_raw(&request)).collect();
    // On a slow host, the last clients get an error instead of their 60 MB reply.
    for client in &clients {
        client.set_read_timeout(Some(WAIT_TIMEOUT)).expect("failed to set the timeout");
        let peeked = client.peek(&mut [0]).map_err(|error| error.kind());
        assert_ne!(
            peeked,
            Err(ErrorKind::WouldBlock),
            "each client should get a reply or be disconnected"
        );
    }
    // The memory limit allows eight such replies.
    wait_until("clients to be disconnected", || gate.output().contains("client_expelled"));
    assert_eq!(connection.strlen("k").ok(), Some(1_000_000));
    let status_path = format!("/proc/{}/status", gate.process.pid().as_raw_nonzero());
    let peak_mib = number_after(
        &fs::read_to_string(status_path).expect("the process should be running"),
        "VmHWM:",
    ) >> 10;
    println!("the gate took {peak_mib} MiB");
    assert!(peak_mib < 512 + 128, "the gate took {peak_mib} MiB");
}

/// Returns how far the resident memory of a process is below its peak, in MiB.
fn released_mib(pid: Pid) -> u64 {
    let status =
        fs::read_to_string(format!("/proc/{pid}/status")).expect("the process should be running");
    number_after(&status, "VmHWM:").saturating_sub(number_after(&status, "VmRSS:")) >> 10
}

#[test]
fn node_and_gate_release_memory_of_large_reply() {
    const REPLY_MIB: usize = 60;
    // Stop mimalloc from ever purging the memory that it retains, and set its arena object limit to
    // the default, regardless of build options.
    const NO_PURGE_ENV: [&str; 3] =
        ["env", "MIMALLOC_PURGE_DELAY=-1", "MIMALLOC_ARENA_MAX_OBJECT_SIZE=2GiB"];
    let mut cluster = Cluster::new(&ClusterSpec::SINGLE_NODE);
    cluster.start_node_with_wrapper(1, &NO_PURGE_ENV);
    cluster.wait_for_leader();
    let gate = Gate::start_with_wrapper(&cluster, &NO_PURGE_ENV);
    let mut connection = gate.connect();
    wait_until("the value to be set", || connection.set("k", vec![b'v'; 1 << 20]) == Ok(()));

    // In a transaction, the node builds the whole reply at once.
    // `atomic` would hide the text of an error.
    redis::cmd("MULTI").exec(&mut connection).unwrap();
    redis::cmd("MGET").arg(&["k"; REPLY_MIB]).exec(&mut connection).unwrap();
    let reply = redis::cmd("EXEC").query(&mut connection);
    let (values,): (Vec<Vec<u8>>,) = reply.expect("the read should succeed");
    assert_eq!(values.len(), REPLY_MIB);
    for (name, pid) in [("node", cluster.node(1).pid()), ("gate", gate.process.pid())] {
        let description = format!("the {name} to return its memory");
        wait_until(&description, || released_mib(pid) > REPLY_MIB as u64 / 2);
    }
}
