//! Tests of the gate against real nodes. This file has the shared helpers, and tests of Redis
//! clients while nodes fail.

mod blocking;
mod certificates;
mod client_failover;
mod compatibility;
mod default_login;
mod disk_usage;
pub(crate) mod etcd;
mod etcd_calls;
mod etcd_programs;
mod feature_level;
mod fragmentation;
mod full_store;
mod health;
mod large_replies;
mod leader_execution;
mod leases;
mod libraries;
mod new_leader;
mod pipelines;
mod queues;
mod real_etcd;
mod replica_role;
mod scans;
mod sentinel;
mod serializable;
mod stale_names;
mod unattended;
mod users;
mod watch_resumption;
mod watches;

use std::io::{BufRead, BufReader};
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::{self, JoinHandle};

use raft_test_cluster::harness::{
    Cluster, ClusterSpec, Process, assert_contains, binary_path, number_after, repo_path, run,
    wait_for, wait_for_more_successes, wait_until,
};
use redis::{Commands, ErrorKind, FromRedisValue, RedisError, RedisResult, ServerErrorKind};

/// The number of successful writes that each round waits for, before and after it kills the leader.
const WRITES_PER_ROUND: u64 = 100;

/// A running gate. Dropping it kills the process.
pub(crate) struct Gate {
    pub(crate) process: Process,
    pub(crate) host: IpAddr,
    pub(crate) redis_port: u16,
    pub(crate) etcd_port: u16,
}

impl Gate {
    pub(crate) fn start(cluster: &Cluster) -> Gate {
        Gate::start_with(cluster, &[])
    }

    pub(crate) fn start_with(cluster: &Cluster, args: &[&str]) -> Gate {
        Gate::start_binary(cluster, &binary_path("raft-gate"), args)
    }

    /// Starts the `raft-gate` at this path.
    fn start_binary(cluster: &Cluster, path: &Path, args: &[&str]) -> Gate {
        Gate::launch(cluster, Command::new(path), args)
    }

    /// Starts a gate through another program, as [`Cluster::start_node_with_wrapper`] starts a node.
    fn start_with_wrapper(cluster: &Cluster, wrapper: &[&str]) -> Gate {
        let mut command = Command::new(wrapper[0]);
        command.args(&wrapper[1..]).arg(binary_path("raft-gate"));
        Gate::launch(cluster, command, &[])
    }

    fn launch(cluster: &Cluster, mut command: Command, args: &[&str]) -> Gate {
        let host = cluster.address(1).0;
        let (redis_port, etcd_port) = (cluster.allocate_port(), cluster.allocate_port());
        let name = command.get_program().display().to_string();
        command.args(["--config", "raft.ini"]);
        command.arg("--redis").arg(format!("{host}:{redis_port}"));
        command.arg("--etcd").arg(format!("{host}:{etcd_port}")).args(args);
        let mut process = cluster.launch(command, &name);
        process.wait_for_output("serving");
        Gate { process, host, redis_port, etcd_port }
    }

    pub(crate) fn connect(&self) -> redis::Connection {
        let client = redis::Client::open(format!("redis://{}:{}/", self.host, self.redis_port));
        client
            .expect("the URL should be valid")
            .get_connection()
            .expect("failed to connect to the gate")
    }

    /// Returns what the gate has logged so far.
    fn output(&self) -> String {
        self.process.output()
    }
}

/// Starts a cluster, waits for a leader, and starts a gate with its defaults.
pub(crate) fn cluster_with_gate(spec: &ClusterSpec) -> (Cluster, Gate) {
    let cluster = Cluster::start_and_elect(spec);
    let gate = Gate::start(&cluster);
    (cluster, gate)
}

/// Starts three nodes, waits for a leader, and starts a gate with these flags.
fn cluster_with_gate_flags(flags: &[&str]) -> (Cluster, Gate) {
    let cluster = Cluster::start_and_elect(&ClusterSpec::DEFAULT);
    let gate = Gate::start_with(&cluster, flags);
    (cluster, gate)
}

/// Splits `line` at spaces and sends it as a Redis command.
pub(crate) fn redis_query<T: FromRedisValue>(
    client: &mut redis::Connection,
    line: &str,
) -> RedisResult<T> {
    let args: Vec<&str> = line.split(' ').collect();
    redis::cmd(args[0]).arg(&args[1..]).query(client)
}

/// The outcomes of one client's writes. A write with an unknown outcome may or may not have taken
/// effect.
#[derive(Clone, Copy, Debug, Default)]
struct WriteCounts {
    increments: u64,
    unknown_increments: u64,
    transactions: u64,
    unknown_transactions: u64,
    /// The number of replies that can only come from a command that took effect twice.
    duplicates: u64,
}

/// A thread that writes through redis-rs, which never retries by itself.
struct RustWorker {
    successes: Arc<AtomicU64>,
    stop: Arc<AtomicBool>,
    thread: JoinHandle<WriteCounts>,
}

impl RustWorker {
    fn start(gate: &Gate) -> RustWorker {
        let mut connection = gate.connect();
        let (successes, stop) = (Arc::new(AtomicU64::new(0)), Arc::new(AtomicBool::new(false)));
        let (counter, should_stop) = (Arc::clone(&successes), Arc::clone(&stop));
        let thread = thread::spawn(move || {
            let mut counts = WriteCounts::default();
            let mut number = 0;
            while !should_stop.load(Ordering::Relaxed) {
                number += 1;
                let result = connection.incr("rust:incr", 1).map(|_: i64| ());
                count_outcome(result, &mut counts.increments, &mut counts.unknown_increments);
                let mut transaction = redis::pipe();
                transaction.atomic().incr("rust:exec:1", 1).incr("rust:exec:2", 1);
                let result = transaction.query(&mut connection).map(|_: (i64, i64)| ());
                count_outcome(result, &mut counts.transactions, &mut counts.unknown_transactions);
                // Nobody else sets this key.
                let set_result = connection.set_nx(format!("rust:set:{number}"), number);
                counts.duplicates += u64::from(set_result.is_ok_and(|is_set: bool| !is_set));
                counter.store(counts.increments + counts.transactions, Ordering::Relaxed);
            }
            counts
        });
        RustWorker { successes, stop, thread }
    }

    fn stop(self) -> WriteCounts {
        self.stop.store(true, Ordering::Relaxed);
        self.thread.join().expect("the client thread panicked")
    }
}

/// Counts a write as acknowledged or unknown, according to its `result`.
fn count_outcome(result: Result<(), RedisError>, acknowledged: &mut u64, unknown: &mut u64) {
    let Err(error) = result else {
        *acknowledged += 1;
        return;
    };
    if error.code() == Some("UNKNOWN") {
        *unknown += 1;
    } else {
        let is_loading = error.kind() == ErrorKind::Server(ServerErrorKind::BusyLoading);
        assert!(is_loading, "the gate should mask cluster failures: {error}");
    }
}

/// Returns the path of a Python interpreter that has redis-py.
fn python_path() -> PathBuf {
    let venv_python = repo_path("target/python/bin/python");
    let python = if venv_python.exists() { venv_python } else { "python3".into() };
    let has_redis_py = Command::new(&python).args(["-c", "import redis"]).output();
    let has_redis_py = has_redis_py.is_ok_and(|output| output.status.success());
    assert!(has_redis_py, "this test needs redis-py; tools/setup/install-test-tools installs it");
    python
}

/// A Python script that uses redis-py, running as a child process.
struct PythonWorker {
    child: Child,
    successes: Arc<AtomicU64>,
    /// The thread that reads the script's output, and returns its last line.
    output_reader: JoinHandle<String>,
}

impl PythonWorker {
    fn start(gate: &Gate, script: &str, args: &[&str]) -> PythonWorker {
        let mut child = Command::new(python_path())
            .arg(repo_path("tests/suites/processes/gate").join(script))
            .args([gate.host.to_string(), gate.redis_port.to_string()])
            .args(args)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .expect("failed to start the process");
        let lines =
            BufReader::new(child.stdout.take().expect("the stream should be piped")).lines();
        let successes = Arc::new(AtomicU64::new(0));
        let counter = Arc::clone(&successes);
        let output_reader = thread::spawn(move || {
            let mut output_reader = String::new();
            for line in lines.map_while(Result::ok) {
                counter.store(line.parse().unwrap_or(0), Ordering::Relaxed);
                output_reader = line;
            }
            output_reader
        });
        PythonWorker { child, successes, output_reader }
    }

    /// Waits until the script reports `count` more successes.
    fn wait_for_successes(&self, count: u64) {
        wait_for_more_successes(&self.successes, count);
    }

    /// Stops the script, and returns the last line of its output.
    fn stop(mut self) -> String {
        drop(self.child.stdin.take());
        assert!(
            self.child.wait().expect("failed to wait for the process").success(),
            "the script has failed"
        );
        self.output_reader.join().expect("the reader thread panicked")
    }

    /// Stops worker.py, and parses the counts that it prints.
    fn stop_and_count(self) -> WriteCounts {
        let summary = self.stop();
        let field = |name: &str| number_after(&summary, &format!("\"{name}\":"));
        WriteCounts {
            increments: field("incr"),
            unknown_increments: field("incr_unknown"),
            transactions: field("exec"),
            unknown_transactions: field("exec_unknown"),
            duplicates: field("doubled"),
        }
    }
}

/// Kills and restarts `count` leaders in sequence, and calls `wait_for_progress` before and after
/// each kill.
fn kill_leaders(cluster: &mut Cluster, count: usize, wait_for_progress: impl Fn()) {
    for _ in 0..count {
        wait_for_progress();
        let leader = cluster.wait_for_leader();
        cluster.node(leader).kill();
        wait_for_progress();
        cluster.start_node(leader);
        cluster.wait_until_all_respond();
    }
}

/// Checks that the counters of the client `name` match the replies that it received.
#[track_caller]
fn assert_applied_once(gate: &Gate, name: &str, counts: WriteCounts) {
    let mut connection = gate.connect();
    let mut get = |key| -> u64 { wait_for(key, || connection.get(format!("{name}:{key}")).ok()) };
    assert_eq!(counts.duplicates, 0, "{counts:?}");
    let (actual, max) = (get("incr"), counts.increments + counts.unknown_increments);
    assert!((counts.increments..=max).contains(&actual), "{actual}, {counts:?}");
    let (actual, max) = (get("exec:1"), counts.transactions + counts.unknown_transactions);
    assert!((counts.transactions..=max).contains(&actual), "{actual}, {counts:?}");
    assert_eq!(get("exec:2"), actual, "half of a transaction took effect");
}

#[test]
fn redis_rs_commands_apply_once_across_leader_kills() {
    let (mut cluster, gate) = cluster_with_gate_flags(&[]);
    let worker = RustWorker::start(&gate);
    kill_leaders(&mut cluster, 3, || wait_for_more_successes(&worker.successes, WRITES_PER_ROUND));
    assert_applied_once(&gate, "rust", worker.stop());
}

#[test]
#[ignore = "needs redis-py"]
fn redis_py_commands_apply_once_across_leader_kills() {
    let (mut cluster, gate) = cluster_with_gate_flags(&[]);
    let worker = PythonWorker::start(&gate, "worker.py", &[]);
    kill_leaders(&mut cluster, 3, || worker.wait_for_successes(WRITES_PER_ROUND));
    assert_applied_once(&gate, "python", worker.stop_and_count());
}

#[test]
#[ignore = "needs redis-py"]
fn concurrent_scripts_apply_once_across_leader_kills() {
    let (mut cluster, gate) = cluster_with_gate_flags(&[]);
    let worker = PythonWorker::start(&gate, "scripts.py", &[]);
    kill_leaders(&mut cluster, 3, || worker.wait_for_successes(WRITES_PER_ROUND));
    let summary = worker.stop();
    let numbers: Vec<u64> =
        summary.split(' ').map(|word| word.parse().expect("a number")).collect();
    let [acknowledged, unknown] = numbers[..] else { panic!("expected two numbers: {summary:?}") };
    let actual: u64 = wait_for("the sum", || gate.connect().get("scripts").ok());
    assert!(
        (acknowledged..=acknowledged + unknown).contains(&actual),
        "{actual}, {acknowledged} acknowledged, {unknown} unknown"
    );
}

#[test]
#[ignore = "needs redis-cli"]
fn redis_cli_reads_its_write_after_leader_kill() {
    let (mut cluster, gate) = cluster_with_gate_flags(&[]);
    let redis_cli = |args: &[&str]| {
        let mut command = Command::new("redis-cli");
        command.args(["-h", &gate.host.to_string(), "-p", &gate.redis_port.to_string()]);
        run(command.args(args)).stdout.trim_end().to_owned()
    };
    assert_eq!(redis_cli(&["set", "greeting", "hello"]), "OK");
    let leader = cluster.wait_for_leader();
    cluster.node(leader).kill();
    // The election may take longer than the command timeout.
    wait_until("the next leader to respond", || {
        let reply = redis_cli(&["get", "greeting"]);
        assert!(reply == "hello" || reply.starts_with("LOADING "), "{reply}");
        reply == "hello"
    });
}

#[test]
#[ignore = "needs redis-py"]
fn lock_holder_paused_beyond_ttl_is_fenced() {
    let (_cluster, gate) = cluster_with_gate_flags(&[]);
    let python = python_path();
    let example = repo_path("examples/redis_lock.py");
    let mut command = Command::new(python);
    command.arg(example).args([gate.host.to_string(), gate.redis_port.to_string()]);
    assert_contains(&run(&mut command).combined(), &["the storage has: ['from the second']"]);
}
