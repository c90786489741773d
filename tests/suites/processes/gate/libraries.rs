//! Real libraries, unchanged, use `PFADD`, keyspace notifications and `CLIENT TRACKING` while
//! leaders are killed, and a real exporter scrapes a gate. The scripts have the checks.

use raft_test_cluster::harness::{Shape, program, run};

use super::{Gate, Python, cluster_with_gate, in_project, kill_leaders, python};

/// How many rounds a script finishes before and after each kill.
const ROUNDS: u64 = 30;

/// Runs a script against two gates, while three leaders are killed.
fn run_through_kills(script: &str, arguments: &[&str]) {
    let (mut cluster, gate) = cluster_with_gate(&Shape::USUAL);
    let other = Gate::start(&cluster);
    let other_port = other.port.to_string();
    let mut all = vec![other_port.as_str()];
    all.extend_from_slice(arguments);
    let script = Python::start(&gate, script, &all);
    kill_leaders(&mut cluster, 3, || script.wait_for_changes(ROUNDS));
    assert_eq!(script.stop(), "ok");
}

#[test]
#[ignore = "needs Pottery and redis-py"]
fn the_hyperloglog_of_pottery_loses_no_visitor_while_leaders_are_killed() {
    run_through_kills("visitors.py", &[]);
}

#[test]
#[ignore = "needs redis-py"]
fn each_keyspace_notification_reaches_redis_py_once_while_leaders_are_killed() {
    run_through_kills("notifications.py", &[]);
}

#[test]
#[ignore = "needs Cashews and redis-py"]
fn the_cache_of_redis_py_keeps_no_stale_value_while_leaders_are_killed() {
    run_through_kills("caches.py", &["redis-py"]);
}

#[test]
#[ignore = "needs Cashews and redis-py"]
fn the_cache_of_cashews_keeps_no_stale_value_while_leaders_are_killed() {
    run_through_kills("caches.py", &["cashews"]);
}

#[test]
#[ignore = "needs prometheus-redis-exporter and redis-py"]
fn redis_exporter_yields_all_metrics_of_its_dashboard() {
    let (cluster, gate) = cluster_with_gate(&Shape::LONE);
    let mut script = program(&python());
    script.arg(in_project("tests/suites/processes/gate/exporter.py"));
    script.args([gate.host.to_string(), gate.port.to_string(), cluster.another_port().to_string()]);
    let output = run(&mut script).expect(0);
    assert_eq!(output.lines().last(), Some("ok"));
}
