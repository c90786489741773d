//! Redis clients of a cluster that has no memory for more data.

use raft_test_cluster::harness::{Cluster, Shape, assert_contains, number_after, program, run};
use redis::{Commands, Connection};

use super::{Gate, ask, in_project, python};

const MAX_MEMORY: u64 = 64 << 20;

fn small_cluster(shape: &Shape) -> (Cluster, Gate) {
    let mut cluster = Cluster::new(shape);
    cluster.reconfigure("MinFreeSpace = 0", "MinFreeSpace = 0\nMaxMemory = 64MiB");
    cluster.start_all();
    cluster.wait_for_leader();
    let gate = Gate::start(&cluster);
    (cluster, gate)
}

/// The number that follows `name` in the reply to a command.
fn figure(client: &mut Connection, command: &str, name: &str) -> u64 {
    number_after(&ask::<String>(client, command).expect("the gate answers"), name)
}

#[test]
fn info_shows_a_full_store_and_refused_writes_take_no_more_requests_than_others() {
    const WRITES: usize = 300;
    let (_cluster, gate) = small_cluster(&Shape::STEADY);
    let mut client = gate.connect();
    let value = "v".repeat(200_000);
    let refused = (0..1000).find_map(|key| client.set::<_, _, ()>(key, &value).err());
    assert_eq!(refused.expect("there is a limit").code(), Some("OOM"));
    assert_eq!(figure(&mut client, "INFO memory", "\nmaxmemory:"), MAX_MEMORY);
    let used = figure(&mut client, "INFO memory", "\nused_memory:");
    assert!(used.abs_diff(MAX_MEMORY) < MAX_MEMORY / 100, "{used}");

    // Recent entries may shrink, and make a little room. This takes that from the reserve for records.
    client.hset::<_, _, _, ()>("unacked", "job", value.repeat(5)).unwrap();
    let mut pipeline = redis::pipe();
    for key in 0..WRITES {
        pipeline.set(format!("new-{key}"), 1);
    }
    pipeline.set_ex("lock", "me", 60).del("lock").ignore_errors();
    let mut requests = || figure(&mut client, "RAFT.METRICS", "\nraft_gate_changes_total ");
    let requests_before = requests();
    let replies: Vec<redis::RedisResult<String>> = pipeline.query(&mut gate.connect()).unwrap();
    let outcomes = replies.iter().map(|reply| match reply {
        Ok(text) => text,
        Err(error) => error.code().unwrap(),
    });
    assert_eq!(Vec::from_iter(outcomes), [vec!["OOM"; WRITES], vec!["OK", "1"]].concat());
    // Accepted writes would take three transactions, and two requests for the lock.
    assert!(requests() - requests_before <= 5);
}

fn run_jobs_of(library: &str) {
    let (_cluster, gate) = small_cluster(&Shape::LONE);
    let folder = tempfile::tempdir().expect("a directory can be made");
    let mut script = program(&python());
    script.current_dir(folder.path()).arg(in_project("tests/suites/processes/gate/full_store.py"));
    script.arg(library).arg(format!("redis://{}:{}", gate.host, gate.port));
    let ran = run(&mut script);
    assert!(!ran.all().contains("maxmemory"), "the worker was refused: {}", ran.all());
    assert_contains(&ran.expect(0), &["jobs ran"]);
}

#[test]
#[ignore = "needs Celery, Dramatiq, RQ and redis-py"]
fn new_workers_run_each_accepted_job_while_a_producer_keeps_the_store_full() {
    ["celery", "dramatiq", "rq"].into_iter().for_each(run_jobs_of);
}
