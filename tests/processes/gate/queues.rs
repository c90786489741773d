//! Real job queues, unchanged, while leaders are killed and paused: the demonstration in
//! `examples/queues`, with fewer jobs. And the calls that handle a whole backlog at once.

use std::fs;

use super::{Gate, PATIENT, ask, in_project, python};
use crate::bench::{Cluster, Shape, program, run, tool};

const LOG_LINES: usize = 300;

/// Sends 200 jobs through a library, with one kill and one pause. Returns the row of the table.
fn demonstrate(library: &str, store: &str) -> String {
    let gate = tool("raft-gate");
    let temporary = tempfile::tempdir().expect("a directory can be made");
    let mut demo = program(&python());
    demo.arg(in_project("examples/queues/demo.py"));
    demo.args(["--jobs=200", "--faults=2", "--linger=0", "--keep"]);
    demo.args(["--libraries", library, "--stores", store]);
    demo.arg("--binaries").arg(gate.parent().expect("it is in a folder"));
    let ran = run(demo.env("TMPDIR", temporary.path()).env("RAFT_GATE_TIMEOUT", PATIENT[1]));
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
#[ignore = "needs BullMQ"]
fn each_job_of_bullmq_runs_once() {
    assert_eq!(demonstrate("bullmq", "raft"), "bullmq raft 1 1 200 0 0 0 0 0 0");
}

#[test]
#[ignore = "needs BullMQ and redis-server"]
fn jobs_also_flow_through_the_two_fail_overs_of_redis() {
    // What Redis loses or repeats is a matter of chance.
    let row = demonstrate("bullmq", "redis");
    assert!(row.starts_with("bullmq redis 1 1 200 "), "{row}");
}

#[test]
fn a_transaction_adds_as_many_jobs_as_a_call_may_make_changes() {
    const CHANGES: usize = 150_000;
    let cluster = Cluster::elected(&Shape::LONE);
    let gate = Gate::start(&cluster);
    let mut connection = gate.connect();
    let mut transaction = redis::pipe();
    for job in 0..CHANGES {
        transaction.hset("jobs", job, "waiting").ignore();
    }
    transaction.atomic().exec(&mut connection).unwrap();
    assert_eq!(ask(&mut connection, "HLEN jobs"), Ok(CHANGES));
}
