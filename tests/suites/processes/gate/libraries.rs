//! Runs unmodified Redis libraries that use `PFADD`, keyspace notifications and `CLIENT TRACKING`
//! while leaders are killed, and lets a real exporter scrape a gate. The assertions are in the
//! Python scripts.

use raft_test_cluster::harness::{ClusterSpec, isolated_command, run};

use super::{Gate, PythonWorker, cluster_with_gate, kill_leaders, python_path, repo_path};

/// How many rounds a script finishes before and after each kill.
const ROUNDS_PER_PHASE: u64 = 30;

/// Runs a script against two gates, while three leaders are killed.
fn run_with_leader_kills(script: &str, extra_args: &[&str]) {
    let (mut cluster, gate) = cluster_with_gate(&ClusterSpec::DEFAULT);
    let other_gate = Gate::start(&cluster);
    let other_port = other_gate.redis_port.to_string();
    let mut args = vec![other_port.as_str()];
    args.extend_from_slice(extra_args);
    let worker = PythonWorker::start(&gate, script, &args);
    kill_leaders(&mut cluster, 3, || worker.wait_for_successes(ROUNDS_PER_PHASE));
    assert_eq!(worker.stop(), "ok");
}

#[test]
#[ignore = "needs Pottery and redis-py"]
fn pottery_hyperloglog_loses_no_visitor_across_leader_kills() {
    run_with_leader_kills("visitors.py", &[]);
}

#[test]
#[ignore = "needs redis-py"]
fn each_keyspace_notification_reaches_redis_py_once_while_leaders_are_killed() {
    run_with_leader_kills("notifications.py", &[]);
}

#[test]
#[ignore = "needs Cashews and redis-py"]
fn redis_py_cache_keeps_no_stale_value_across_leader_kills() {
    run_with_leader_kills("caches.py", &["redis-py"]);
}

#[test]
#[ignore = "needs Cashews and redis-py"]
fn cashews_cache_keeps_no_stale_value_across_leader_kills() {
    run_with_leader_kills("caches.py", &["cashews"]);
}

#[test]
#[ignore = "needs prometheus-redis-exporter and redis-py"]
fn redis_exporter_yields_all_metrics_of_its_dashboard() {
    let (cluster, gate) = cluster_with_gate(&ClusterSpec::SINGLE_NODE);
    let mut script = isolated_command(&python_path());
    script.arg(repo_path("tests/suites/processes/gate/exporter.py"));
    script.args([
        gate.host.to_string(),
        gate.redis_port.to_string(),
        cluster.allocate_port().to_string(),
    ]);
    let output = run(&mut script).expect_code(0);
    assert_eq!(output.lines().last(), Some("ok"));
}
