//! Tests of Redis clients on a cluster that has reached its memory limit. Some writes may still use
//! a reserve beyond the limit; see docs/guide/reference/limits.md.

use raft_test_cluster::harness::{
    Cluster, ClusterSpec, assert_contains, isolated_command, number_after, run,
};
use redis::{Commands, Connection};

use super::{Gate, python_path, redis_query, repo_path};

const MAX_MEMORY_BYTES: u64 = 64 << 20;

/// Starts a cluster with a `MaxMemory` of 64 MiB, and a gate.
fn start_low_memory_cluster(spec: &ClusterSpec) -> (Cluster, Gate) {
    let mut cluster = Cluster::new(spec);
    cluster.replace_in_config("MinFreeSpace = 0", "MinFreeSpace = 0\nMaxMemory = 64MiB");
    cluster.start_all();
    cluster.wait_for_leader();
    let gate = Gate::start(&cluster);
    (cluster, gate)
}

/// The number that follows `name` in the reply to a command.
fn read_stat(client: &mut Connection, command: &str, name: &str) -> u64 {
    number_after(&redis_query::<String>(client, command).expect("the command should succeed"), name)
}

#[test]
fn info_reports_full_store_and_rejected_writes_need_no_extra_requests() {
    const WRITE_COUNT: usize = 300;
    let (_cluster, gate) = start_low_memory_cluster(&ClusterSpec::STABLE_LEADER);
    let mut client = gate.connect();
    let value = "v".repeat(200_000);
    let rejection = (0..1000).find_map(|key| client.set::<_, _, ()>(key, &value).err());
    assert_eq!(rejection.expect("the memory limit should be reached").code(), Some("OOM"));
    assert_eq!(read_stat(&mut client, "INFO memory", "\nmaxmemory:"), MAX_MEMORY_BYTES);
    let used_bytes = read_stat(&mut client, "INFO memory", "\nused_memory:");
    assert!(used_bytes.abs_diff(MAX_MEMORY_BYTES) < MAX_MEMORY_BYTES / 100, "{used_bytes}");

    // The cache of recent entries may shrink and free a little memory. This write uses that up,
    // drawing on the reserve for records.
    client.hset::<_, _, _, ()>("unacked", "job", value.repeat(5)).unwrap();
    let mut pipeline = redis::pipe();
    for key in 0..WRITE_COUNT {
        pipeline.set(format!("new-{key}"), 1);
    }
    pipeline.set_ex("lock", "me", 60).del("lock").ignore_errors();
    let mut request_count = || read_stat(&mut client, "RAFT.METRICS", "\nraft_gate_changes_total ");
    let requests_before = request_count();
    let replies: Vec<redis::RedisResult<String>> = pipeline.query(&mut gate.connect()).unwrap();
    let outcomes = replies.iter().map(|reply| match reply {
        Ok(text) => text,
        Err(error) => error.code().unwrap(),
    });
    assert_eq!(Vec::from_iter(outcomes), [vec!["OOM"; WRITE_COUNT], vec!["OK", "1"]].concat());
    // Accepted writes would take three transactions, and two requests for the lock.
    assert!(request_count() - requests_before <= 5);
}

fn run_jobs_with(library: &str) {
    let (_cluster, gate) = start_low_memory_cluster(&ClusterSpec::SINGLE_NODE);
    let directory = tempfile::tempdir().expect("failed to create a temporary directory");
    let mut script = isolated_command(&python_path());
    script
        .current_dir(directory.path())
        .arg(repo_path("tests/suites/processes/gate/full_store.py"));
    script.arg(library).arg(format!("redis://{}:{}", gate.host, gate.redis_port));
    let output = run(&mut script);
    assert!(
        !output.combined().contains("maxmemory"),
        "the worker was rejected: {}",
        output.combined()
    );
    assert_contains(&output.expect_code(0), &["jobs ran"]);
}

#[test]
#[ignore = "needs Celery, Dramatiq, RQ and redis-py"]
fn new_workers_run_each_accepted_job_while_a_producer_keeps_the_store_full() {
    ["celery", "dramatiq", "rq"].into_iter().for_each(run_jobs_with);
}
