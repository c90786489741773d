//! Runs unmodified job queue libraries against the gate while leaders are killed and paused, using
//! the demo in `examples/queues` with fewer jobs. Also tests calls that process a whole backlog at
//! once.

use std::fs;
use std::path::Path;

use raft_test_cluster::harness::{
    Cluster, ClusterSpec, binary_path, build_release_binaries, isolated_command, run, wait_until,
};
use rustix::process::Signal;

use super::{Gate, cluster_with_gate, python_path, redis_query, repo_path};

const LOG_TAIL_LINES: usize = 300;

const BACKLOG_JOBS: usize = 100_000;

/// Sends 200 jobs through `library`, with one kill and one pause. Returns the row of the demo's
/// result table, whose columns are: library, store, kills, pauses, acknowledged, errors, never ran,
/// ran twice, results lost, workers exited, workers hung.
fn run_demo(library: &str, store: &str) -> String {
    let gate_binary = binary_path("raft-gate");
    let temp_dir = tempfile::tempdir().expect("failed to create a temporary directory");
    let mut demo = isolated_command(&python_path());
    demo.arg(repo_path("examples/queues/demo.py"));
    demo.args(["--jobs=200", "--faults=2", "--linger=0", "--keep"]);
    demo.args(["--libraries", library, "--stores", store]);
    demo.arg("--binaries").arg(gate_binary.parent().expect("the path should have a parent"));
    let output = run(demo.env("TMPDIR", temp_dir.path()));
    for run_dir in fs::read_dir(temp_dir.path()).expect("failed to read the directory").flatten() {
        let log = fs::read_to_string(run_dir.path().join("log")).unwrap_or_default();
        let skipped_lines = log.lines().count().saturating_sub(LOG_TAIL_LINES);
        log.lines().skip(skipped_lines).for_each(|line| println!("{line}"));
    }
    let table = output.expect_code(0);
    table.lines().skip(1).flat_map(str::split_whitespace).collect::<Vec<_>>().join(" ")
}

#[test]
#[ignore = "needs RQ"]
fn rq_runs_each_job_once() {
    assert_eq!(run_demo("rq", "raft"), "rq raft 1 1 200 0 0 0 0 0 0");
}

#[test]
#[ignore = "needs Celery"]
fn celery_runs_each_job_once_and_delivers_results() {
    assert_eq!(run_demo("celery", "raft"), "celery raft 1 1 200 0 0 0 0 0 0");
}

#[test]
#[ignore = "needs BullMQ and redis-py"]
fn bullmq_runs_each_job_once() {
    assert_eq!(run_demo("bullmq", "raft"), "bullmq raft 1 1 200 0 0 0 0 0 0");
}

#[test]
#[ignore = "needs BullMQ, redis-py and redis-server"]
fn demo_also_runs_through_two_failovers_of_real_redis() {
    // What Redis loses or repeats is a matter of chance.
    let row = run_demo("bullmq", "redis");
    assert!(row.starts_with("bullmq redis 1 1 200 "), "{row}");
}

#[test]
#[ignore = "needs idle CPUs"]
fn transaction_can_make_max_number_of_changes() {
    const MAX_CHANGES: usize = 150_000;
    let (_cluster, gate) = cluster_with_gate(&ClusterSpec::SINGLE_NODE);
    let mut connection = gate.connect();
    let mut transaction = redis::pipe();
    for job in 0..MAX_CHANGES {
        transaction.hset("jobs", job, "waiting").ignore();
    }
    transaction.atomic().exec(&mut connection).unwrap();
    assert_eq!(redis_query(&mut connection, "HLEN jobs"), Ok(MAX_CHANGES));
}

/// A node whose script time limit is long enough for a busy host.
const LONG_SCRIPT_TIME: ClusterSpec =
    ClusterSpec { extra_settings: "[Client]\nMaxScriptTime = 1m", ..ClusterSpec::SINGLE_NODE };

/// Stores a backlog directly, since a library would take minutes. `add_job` queues the commands for
/// one job id.
fn store_backlog(connection: &mut redis::Connection, add_job: impl Fn(&mut redis::Pipeline, &str)) {
    const BATCH_SIZE: usize = 10_000;
    for first in (0..BACKLOG_JOBS).step_by(BATCH_SIZE) {
        let mut transaction = redis::pipe();
        // The ids are as long as UUIDs.
        (first..first + BATCH_SIZE)
            .for_each(|job| add_job(&mut transaction, &format!("job-{job:032}")));
        transaction.atomic().exec(connection).expect("the command should succeed");
    }
}

#[test]
#[ignore = "needs BullMQ, idle CPUs and --full"]
fn bullmq_drains_a_backlog_within_all_default_limits_of_a_release_build() {
    let bin_dir = build_release_binaries();
    let mut cluster = Cluster::new(&ClusterSpec::DEFAULT);
    cluster.node_binary = bin_dir.join("raft");
    cluster.start_all();
    assert_drains_without_election(
        &cluster,
        &Gate::start_binary(&cluster, &bin_dir.join("raft-gate"), &[]),
    );
}

/// This test raises `MaxScriptTime`, because a debug build takes about as long as the default
/// allows.
#[test]
#[ignore = "needs BullMQ and idle CPUs"]
fn bullmq_drains_a_backlog_within_default_size_limits() {
    let (cluster, gate) = cluster_with_gate(&ClusterSpec {
        extra_settings: LONG_SCRIPT_TIME.extra_settings,
        ..ClusterSpec::STABLE_LEADER
    });
    assert_drains_without_election(&cluster, &gate);
}

fn assert_drains_without_election(cluster: &Cluster, gate: &Gate) {
    let term = cluster.wait_for_leader_status().term;
    let mut connection = gate.connect();
    store_backlog(&mut connection, |transaction, id| {
        transaction.hset(format!("bull:jobs:{id}"), "data", "{}").zadd("bull:jobs:delayed", id, 1);
    });
    let drain_script = "const { Queue } = require('bullmq');
        const queue = new Queue('jobs', { connection: { url: process.argv[1] } });
        queue.drain(true).then(() => queue.close());";
    let mut nodejs = isolated_command(Path::new("node"));
    nodejs.current_dir(repo_path("examples/queues"));
    nodejs.args(["-e", drain_script, &format!("redis://{}:{}", gate.host, gate.redis_port)]);
    run(&mut nodejs).expect_code(0);
    assert_eq!(redis_query(&mut connection, "KEYS *"), Ok(vec!["bull:jobs:meta".to_owned()]));
    cluster.wait_for_convergence();
    assert_eq!(cluster.wait_for_leader_status().term, term);
}

#[test]
#[ignore = "needs RQ, redis-py and idle CPUs"]
fn rq_empties_a_backlog() {
    let (_cluster, gate) = cluster_with_gate(&LONG_SCRIPT_TIME);
    let mut connection = gate.connect();
    store_backlog(&mut connection, |transaction, id| {
        transaction.hset(format!("rq:job:{id}"), "data", "").rpush("rq:queue:default", id);
    });
    // On a busy host, the script may exceed the default timeout of redis-py.
    let script = "import sys, redis, rq
print(rq.Queue(connection=redis.Redis.from_url(sys.argv[1], socket_timeout=None)).empty())";
    let url = format!("redis://{}:{}", gate.host, gate.redis_port);
    let removed_count =
        run(isolated_command(&python_path()).args(["-c", script, &url])).expect_code(0);
    assert_eq!(removed_count.trim(), BACKLOG_JOBS.to_string());
    assert_eq!(redis_query(&mut connection, "DBSIZE"), Ok(0));
}

#[test]
fn reload_can_raise_script_time_above_gate_timeout() {
    let spec = ClusterSpec {
        extra_settings: "[Client]\nMaxScriptTime = 50ms",
        ..ClusterSpec::SINGLE_NODE
    };
    let mut cluster = Cluster::start_and_elect(&spec);
    let gate = Gate::start_with(&cluster, &["--timeout", "500ms"]);
    let mut connection = gate.connect();
    let mut run_script = |command: &str| {
        let script = "while os.clock() < 1 do end return 1";
        redis::cmd(command).arg(script).arg(0).query::<u8>(&mut connection)
    };
    // Retry, because on a busy host the node may be unresponsive for the whole timeout.
    for command in ["EVAL", "EVAL_RO"] {
        wait_until("the script to be aborted", || {
            run_script(command)
                .is_err_and(|error| error.to_string().contains("50ms (MaxScriptTime)"))
        });
    }
    cluster.replace_in_config("MaxScriptTime = 50ms", "MaxScriptTime = 10s");
    cluster.node(1).signal(Signal::HUP);
    for command in ["EVAL", "EVAL_RO"] {
        wait_until("the script to succeed", || run_script(command) == Ok(1));
    }
}
