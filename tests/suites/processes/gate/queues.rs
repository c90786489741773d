//! Real job queues, unchanged, while leaders are killed and paused: the demonstration in
//! `examples/queues`, with fewer jobs. And the calls that handle a whole backlog at once.

use std::fs;
use std::path::Path;
use std::sync::RwLock;

use raft_test_cluster::harness::{
    Cluster, Shape, program, release_programs, run, tool, wait_until,
};
use rustix::process::Signal;

use super::{Gate, ask, cluster_with_gate, in_project, python};

const LOG_LINES: usize = 300;

const BACKLOG: usize = 100_000;

/// The demonstrations share this lock, and each test of a backlog takes it alone. On two cores, the workers would
/// leave its node so little time that a long transaction exceeds the gate's timeout.
///
/// The result of locking holds the guard even if a failed test has poisoned the lock.
static PROCESSORS: RwLock<()> = RwLock::new(());

/// Sends 200 jobs through a library, with one kill and one pause. Returns the row of the table.
fn demonstrate(library: &str, store: &str) -> String {
    let gate = tool("raft-gate");
    let _shared = PROCESSORS.read();
    let temporary = tempfile::tempdir().expect("a directory can be made");
    let mut demo = program(&python());
    demo.arg(in_project("examples/queues/demo.py"));
    demo.args(["--jobs=200", "--faults=2", "--linger=0", "--keep"]);
    demo.args(["--libraries", library, "--stores", store]);
    demo.arg("--binaries").arg(gate.parent().expect("it is in a folder"));
    let ran = run(demo.env("TMPDIR", temporary.path()));
    for kept in fs::read_dir(temporary.path()).expect("it is there").flatten() {
        let log = fs::read_to_string(kept.path().join("log")).unwrap_or_default();
        let skipped = log.lines().count().saturating_sub(LOG_LINES);
        log.lines().skip(skipped).for_each(|line| println!("{line}"));
    }
    let table = ran.expect(0);
    table.lines().skip(1).flat_map(str::split_whitespace).collect::<Vec<_>>().join(" ")
}

#[test]
#[ignore = "needs RQ"]
fn each_job_of_rq_runs_once() {
    assert_eq!(demonstrate("rq", "raft"), "rq raft 1 1 200 0 0 0 0 0 0");
}

#[test]
#[ignore = "needs Celery"]
fn each_job_of_celery_runs_once_and_its_result_arrives() {
    assert_eq!(demonstrate("celery", "raft"), "celery raft 1 1 200 0 0 0 0 0 0");
}

#[test]
#[ignore = "needs BullMQ and redis-py"]
fn each_job_of_bullmq_runs_once() {
    assert_eq!(demonstrate("bullmq", "raft"), "bullmq raft 1 1 200 0 0 0 0 0 0");
}

#[test]
#[ignore = "needs BullMQ, redis-py and redis-server"]
fn jobs_also_flow_through_the_two_fail_overs_of_redis() {
    // What Redis loses or repeats is a matter of chance.
    let row = demonstrate("bullmq", "redis");
    assert!(row.starts_with("bullmq redis 1 1 200 "), "{row}");
}

#[test]
#[ignore = "needs tools/test"]
fn a_transaction_adds_as_many_jobs_as_a_call_may_make_changes() {
    const CHANGES: usize = 150_000;
    let _alone = PROCESSORS.write();
    let (_cluster, gate) = cluster_with_gate(&Shape::LONE);
    let mut connection = gate.connect();
    let mut transaction = redis::pipe();
    for job in 0..CHANGES {
        transaction.hset("jobs", job, "waiting").ignore();
    }
    transaction.atomic().exec(&mut connection).unwrap();
    assert_eq!(ask(&mut connection, "HLEN jobs"), Ok(CHANGES));
}

/// A node whose scripts aren't ended only because the machine is busy.
const UNHURRIED: Shape = Shape { cluster: "[Client]\nMaxScriptTime = 1m", ..Shape::LONE };

/// Stores a backlog with the commands that `add` has for each id, since a library would take minutes for that.
fn fill(connection: &mut redis::Connection, add: impl Fn(&mut redis::Pipeline, &str)) {
    const PART: usize = 10_000;
    for first in (0..BACKLOG).step_by(PART) {
        let mut transaction = redis::pipe();
        // The ids are as long as UUIDs.
        (first..first + PART).for_each(|job| add(&mut transaction, &format!("job-{job:032}")));
        transaction.atomic().exec(connection).expect("the jobs are stored");
    }
}

#[test]
#[ignore = "needs BullMQ and --full"]
fn bullmq_drains_a_backlog_within_all_default_limits_of_a_release_build() {
    let programs = release_programs();
    let _alone = PROCESSORS.write();
    let mut cluster = Cluster::new(&Shape::USUAL);
    cluster.program = programs.join("raft");
    cluster.start_all();
    drain_without_an_election(
        &cluster,
        &Gate::start_of(&cluster, &programs.join("raft-gate"), &[]),
    );
}

/// A debug build needs about as long as a script may take by default.
#[test]
#[ignore = "needs BullMQ"]
fn bullmq_drains_a_backlog_within_the_default_limits_of_size() {
    let _alone = PROCESSORS.write();
    let (cluster, gate) = cluster_with_gate(&Shape { cluster: UNHURRIED.cluster, ..Shape::STEADY });
    drain_without_an_election(&cluster, &gate);
}

fn drain_without_an_election(cluster: &Cluster, gate: &Gate) {
    let term = cluster.wait_for_leading().term;
    let mut connection = gate.connect();
    fill(&mut connection, |transaction, id| {
        transaction.hset(format!("bull:jobs:{id}"), "data", "{}").zadd("bull:jobs:delayed", id, 1);
    });
    let drain = "const { Queue } = require('bullmq');
        const queue = new Queue('jobs', { connection: { url: process.argv[1] } });
        queue.drain(true).then(() => queue.close());";
    let mut node = program(Path::new("node"));
    node.current_dir(in_project("examples/queues"));
    node.args(["-e", drain, &format!("redis://{}:{}", gate.host, gate.port)]);
    run(&mut node).expect(0);
    assert_eq!(ask(&mut connection, "KEYS *"), Ok(vec!["bull:jobs:meta".to_owned()]));
    cluster.wait_until_all_have_caught_up();
    assert_eq!(cluster.wait_for_leading().term, term);
}

#[test]
#[ignore = "needs RQ and redis-py"]
fn rq_empties_a_backlog() {
    let _alone = PROCESSORS.write();
    let (_cluster, gate) = cluster_with_gate(&UNHURRIED);
    let mut connection = gate.connect();
    fill(&mut connection, |transaction, id| {
        transaction.hset(format!("rq:job:{id}"), "data", "").rpush("rq:queue:default", id);
    });
    // On a busy machine, the script may take longer than redis-py waits by default.
    let empty = "import sys, redis, rq
print(rq.Queue(connection=redis.Redis.from_url(sys.argv[1], socket_timeout=None)).empty())";
    let url = format!("redis://{}:{}", gate.host, gate.port);
    let removed = run(program(&python()).args(["-c", empty, &url])).expect(0);
    assert_eq!(removed.trim(), BACKLOG.to_string());
    assert_eq!(ask(&mut connection, "DBSIZE"), Ok(0));
}

#[test]
fn by_default_a_script_may_compute_for_a_second() {
    let (_cluster, gate) = cluster_with_gate(&Shape::LONE);
    let mut eval = redis::cmd("EVAL");
    eval.arg("while os.clock() < 1 do end return redis.call('incr', 'runs')").arg(0);
    assert_eq!(eval.query(&mut gate.connect()), Ok(1));
}

#[test]
fn a_reload_gives_scripts_more_time_than_the_timeout_of_the_gate() {
    let hasty = Shape { cluster: "[Client]\nMaxScriptTime = 50ms", ..Shape::LONE };
    let mut cluster = Cluster::elected(&hasty);
    let gate = Gate::start_with(&cluster, &["--timeout", "500ms"]);
    let mut connection = gate.connect();
    let mut computes = |command: &str| {
        let script = "while os.clock() < 1 do end return 1";
        redis::cmd(command).arg(script).arg(0).query::<u8>(&mut connection)
    };
    // On a busy machine, the node may be silent for the whole timeout.
    for command in ["EVAL", "EVAL_RO"] {
        wait_until("the script to be ended", || {
            computes(command).is_err_and(|error| error.to_string().contains("50ms (MaxScriptTime)"))
        });
    }
    cluster.reconfigure("MaxScriptTime = 50ms", "MaxScriptTime = 10s");
    cluster.node(1).signal(Signal::HUP);
    for command in ["EVAL", "EVAL_RO"] {
        wait_until("the script to be answered", || computes(command) == Ok(1));
    }
}
