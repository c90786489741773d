//! Redis clients use a cluster through the gate, while its nodes fail.

mod certificates;
mod earlier;
pub(crate) mod etcd;
mod etcd_calls;
mod etcd_programs;
mod executed;
mod feature_level;
mod full_store;
mod health;
mod large_replies;
mod leases;
mod libraries;
mod new_leader;
mod pipelines;
mod queues;
mod real_etcd;
mod resuming;
mod scans;
mod sentinel;
mod several;
mod stale_names;
mod unattended;
mod users;
mod volume;
mod waiting;
mod watches;

use std::io::{BufRead, BufReader};
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::{self, JoinHandle};

use raft_test_cluster::harness::{
    Cluster, Process, Shape, assert_contains, in_project, number_after, run, tool, wait_for,
    wait_for_more, wait_until,
};
use redis::{Commands, ErrorKind, FromRedisValue, RedisError, RedisResult, ServerErrorKind};

/// How many successes each round waits for, before and after it kills the leader.
const CHANGES: u64 = 100;

/// A gate for a cluster. Dropping it ends the process.
pub(crate) struct Gate {
    pub(crate) process: Process,
    pub(crate) host: IpAddr,
    pub(crate) port: u16,
    pub(crate) etcd_port: u16,
}

impl Gate {
    pub(crate) fn start(cluster: &Cluster) -> Gate {
        Gate::start_with(cluster, &[])
    }

    pub(crate) fn start_with(cluster: &Cluster, arguments: &[&str]) -> Gate {
        Gate::start_of(cluster, &tool("raft-gate"), arguments)
    }

    /// Starts the `raft-gate` at this path.
    fn start_of(cluster: &Cluster, path: &Path, arguments: &[&str]) -> Gate {
        Gate::launch(cluster, Command::new(path), arguments)
    }

    /// Starts a gate through another program, as [`Cluster::start_node_under`] starts a node.
    fn start_under(cluster: &Cluster, starter: &[&str]) -> Gate {
        let mut command = Command::new(starter[0]);
        command.args(&starter[1..]).arg(tool("raft-gate"));
        Gate::launch(cluster, command, &[])
    }

    fn launch(cluster: &Cluster, mut command: Command, arguments: &[&str]) -> Gate {
        let host = cluster.address(1).0;
        let (port, etcd_port) = (cluster.another_port(), cluster.another_port());
        let name = command.get_program().display().to_string();
        command.args(["--config", "raft.ini"]);
        command.arg("--redis").arg(format!("{host}:{port}"));
        command.arg("--etcd").arg(format!("{host}:{etcd_port}")).args(arguments);
        let mut process = cluster.launch(command, &name);
        process.wait_for_output("serving");
        Gate { process, host, port, etcd_port }
    }

    pub(crate) fn connect(&self) -> redis::Connection {
        let client = redis::Client::open(format!("redis://{}:{}/", self.host, self.port));
        client.expect("the address is one").get_connection().expect("the gate accepts it")
    }

    /// What it has logged so far.
    fn output(&self) -> String {
        self.process.output()
    }
}

/// A cluster that has a leader, and a gate with its defaults.
pub(crate) fn cluster_with_gate(shape: &Shape) -> (Cluster, Gate) {
    let cluster = Cluster::elected(shape);
    let gate = Gate::start(&cluster);
    (cluster, gate)
}

/// Three nodes that have a leader, and a gate with these flags.
fn start(flags: &[&str]) -> (Cluster, Gate) {
    let cluster = Cluster::elected(&Shape::USUAL);
    let gate = Gate::start_with(&cluster, flags);
    (cluster, gate)
}

/// Sends the words of a line as a command.
pub(crate) fn ask<T: FromRedisValue>(client: &mut redis::Connection, line: &str) -> RedisResult<T> {
    let words: Vec<&str> = line.split(' ').collect();
    redis::cmd(words[0]).arg(&words[1..]).query(client)
}

/// What came of the changes of one client.
#[derive(Clone, Copy, Debug, Default)]
struct Counts {
    increments: u64,
    unknown_increments: u64,
    transactions: u64,
    unknown_transactions: u64,
    /// Answers that can only come from a command that has taken effect twice.
    doubled: u64,
}

/// redis-rs, in a thread. It repeats nothing by itself.
struct Rust {
    successes: Arc<AtomicU64>,
    stop: Arc<AtomicBool>,
    thread: JoinHandle<Counts>,
}

impl Rust {
    fn start(gate: &Gate) -> Rust {
        let mut connection = gate.connect();
        let (successes, stop) = (Arc::new(AtomicU64::new(0)), Arc::new(AtomicBool::new(false)));
        let (counter, end) = (Arc::clone(&successes), Arc::clone(&stop));
        let thread = thread::spawn(move || {
            let mut counts = Counts::default();
            let mut number = 0;
            while !end.load(Ordering::Relaxed) {
                number += 1;
                let done = connection.incr("rust:incr", 1).map(|_: i64| ());
                count(done, &mut counts.increments, &mut counts.unknown_increments);
                let mut both = redis::pipe();
                both.atomic().incr("rust:exec:1", 1).incr("rust:exec:2", 1);
                let done = both.query(&mut connection).map(|_: (i64, i64)| ());
                count(done, &mut counts.transactions, &mut counts.unknown_transactions);
                // Nobody else sets this key.
                let set = connection.set_nx(format!("rust:set:{number}"), number);
                counts.doubled += u64::from(set.is_ok_and(|is_set: bool| !is_set));
                counter.store(counts.increments + counts.transactions, Ordering::Relaxed);
            }
            counts
        });
        Rust { successes, stop, thread }
    }

    fn stop(self) -> Counts {
        self.stop.store(true, Ordering::Relaxed);
        self.thread.join().expect("every answer was one that the gate may give")
    }
}

/// Counts a change by its answer.
fn count(answer: Result<(), RedisError>, done: &mut u64, unknown: &mut u64) {
    let Err(error) = answer else { return *done += 1 };
    if error.code() == Some("UNKNOWN") {
        *unknown += 1;
    } else {
        let is_loading = error.kind() == ErrorKind::Server(ServerErrorKind::BusyLoading);
        assert!(is_loading, "the gate hides what happens to the cluster: {error}");
    }
}

/// A Python that has redis-py.
fn python() -> PathBuf {
    let own = in_project("target/python/bin/python");
    let python = if own.exists() { own } else { "python3".into() };
    let has_client = Command::new(&python).args(["-c", "import redis"]).output();
    let has_client = has_client.is_ok_and(|output| output.status.success());
    assert!(has_client, "this test needs redis-py; tools/setup/install-test-tools installs it");
    python
}

/// A script that uses redis-py, in a process.
struct Python {
    child: Child,
    successes: Arc<AtomicU64>,
    last: JoinHandle<String>,
}

impl Python {
    fn start(gate: &Gate, script: &str, arguments: &[&str]) -> Python {
        let mut child = Command::new(python())
            .arg(in_project("tests/suites/processes/gate").join(script))
            .args([gate.host.to_string(), gate.port.to_string()])
            .args(arguments)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .expect("Python starts");
        let lines = BufReader::new(child.stdout.take().expect("it is piped")).lines();
        let successes = Arc::new(AtomicU64::new(0));
        let counter = Arc::clone(&successes);
        let last = thread::spawn(move || {
            let mut last = String::new();
            for line in lines.map_while(Result::ok) {
                counter.store(line.parse().unwrap_or(0), Ordering::Relaxed);
                last = line;
            }
            last
        });
        Python { child, successes, last }
    }

    /// Waits until it reports so many more successes.
    fn wait_for_changes(&self, count: u64) {
        wait_for_more(&self.successes, count);
    }

    /// Ends it, and returns its last line.
    fn stop(mut self) -> String {
        drop(self.child.stdin.take());
        assert!(self.child.wait().expect("it is a child").success(), "the script has failed");
        self.last.join().expect("the thread only reads")
    }

    /// Ends worker.py.
    fn stop_and_count(self) -> Counts {
        let last = self.stop();
        let number = |name: &str| number_after(&last, &format!("\"{name}\":"));
        Counts {
            increments: number("incr"),
            unknown_increments: number("incr_unknown"),
            transactions: number("exec"),
            unknown_transactions: number("exec_unknown"),
            doubled: number("doubled"),
        }
    }
}

/// Kills so many leaders, one after the other, and waits for changes before and after each death.
fn kill_leaders(cluster: &mut Cluster, count: usize, wait_for_changes: impl Fn()) {
    for _ in 0..count {
        wait_for_changes();
        let leader = cluster.wait_for_leader();
        cluster.node(leader).kill();
        wait_for_changes();
        cluster.start_node(leader);
        cluster.wait_until_all_answer();
    }
}

/// Compares the keys of the client with this name with what it was told.
#[track_caller]
fn assert_once(gate: &Gate, name: &str, counts: Counts) {
    let mut connection = gate.connect();
    let mut get = |key| -> u64 { wait_for(key, || connection.get(format!("{name}:{key}")).ok()) };
    assert_eq!(counts.doubled, 0, "{counts:?}");
    let (found, most) = (get("incr"), counts.increments + counts.unknown_increments);
    assert!((counts.increments..=most).contains(&found), "{found}, {counts:?}");
    let (found, most) = (get("exec:1"), counts.transactions + counts.unknown_transactions);
    assert!((counts.transactions..=most).contains(&found), "{found}, {counts:?}");
    assert_eq!(get("exec:2"), found, "half of a transaction took effect");
}

#[test]
fn commands_of_redis_rs_take_effect_once_while_leaders_are_killed() {
    let (mut cluster, gate) = start(&[]);
    let rust = Rust::start(&gate);
    kill_leaders(&mut cluster, 3, || wait_for_more(&rust.successes, CHANGES));
    assert_once(&gate, "rust", rust.stop());
}

#[test]
#[ignore = "needs redis-py"]
fn commands_of_redis_py_take_effect_once_while_leaders_are_killed() {
    let (mut cluster, gate) = start(&[]);
    let python = Python::start(&gate, "worker.py", &[]);
    kill_leaders(&mut cluster, 3, || python.wait_for_changes(CHANGES));
    assert_once(&gate, "python", python.stop_and_count());
}

#[test]
#[ignore = "needs redis-py"]
fn scripts_that_clients_send_at_once_take_effect_once_while_leaders_are_killed() {
    let (mut cluster, gate) = start(&[]);
    let python = Python::start(&gate, "scripts.py", &[]);
    kill_leaders(&mut cluster, 3, || python.wait_for_changes(CHANGES));
    let last = python.stop();
    let numbers: Vec<u64> = last.split(' ').map(|word| word.parse().expect("a number")).collect();
    let [done, unknown] = numbers[..] else { panic!("{last:?} has no two numbers") };
    let found: u64 = wait_for("the sum", || gate.connect().get("scripts").ok());
    assert!((done..=done + unknown).contains(&found), "{found}, {done} done, {unknown} unknown");
}

#[test]
#[ignore = "needs redis-cli"]
fn redis_cli_reads_what_it_has_written_after_the_leader_is_killed() {
    let (mut cluster, gate) = start(&[]);
    let redis_cli = |words: &[&str]| {
        let mut command = Command::new("redis-cli");
        command.args(["-h", &gate.host.to_string(), "-p", &gate.port.to_string()]);
        run(command.args(words)).out.trim_end().to_owned()
    };
    assert_eq!(redis_cli(&["set", "greeting", "hello"]), "OK");
    let leader = cluster.wait_for_leader();
    cluster.node(leader).kill();
    // The election may take longer than a command waits.
    wait_until("the next leader to answer", || {
        let answer = redis_cli(&["get", "greeting"]);
        assert!(answer == "hello" || answer.starts_with("LOADING "), "{answer}");
        answer == "hello"
    });
}

#[test]
#[ignore = "needs redis-py"]
fn a_holder_that_was_paused_for_longer_than_its_lock_is_refused() {
    let (_cluster, gate) = start(&[]);
    let python = python();
    let example = in_project("examples/redis_lock.py");
    let mut command = Command::new(python);
    command.arg(example).args([gate.host.to_string(), gate.port.to_string()]);
    assert_contains(&run(&mut command).all(), &["the storage has: ['from the second']"]);
}
