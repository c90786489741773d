//! Tests that real Redis clients fail over to another gate, with each method in
//! `docs/guide/how-to/gates.md`. The fault `cut` is a network partition.

use raft_test_cluster::harness::{
    ClusterSpec, assert_contains, binary_path, isolated_command, run,
};

use super::{Gate, cluster_with_gate, python_path, redis_query, repo_path, users};

const LIBRARIES: [&str; 4] = ["redis-py", "ioredis", "sidekiq", "celery"];

/// Runs `gates.py`, which fails if a client hangs, exits or flaps.
fn assert_clients_survive(method: &str, libraries: &[&str], faults: &[&str]) {
    let gate_binary = binary_path("raft-gate");
    let mut script = isolated_command(&python_path());
    script.arg(repo_path("examples/queues/gates.py")).arg(method);
    script.arg("--libraries").args(libraries);
    script.arg("--faults").args(faults);
    // Otherwise Celery's worker exits if its gate is cut off during a write.
    script.arg("--channel-error-retry");
    // Otherwise Celery's worker can exit or hang when it reconnects, as it does with Redis.
    script.arg("--celery-workarounds");
    script.arg("--binaries").arg(gate_binary.parent().expect("the path should have a parent"));
    let output = run(&mut script).expect_code(0);
    assert_eq!(output.matches(": ok,").count(), libraries.len() * faults.len(), "{output}");
}

#[test]
#[ignore = "needs root, redis-py, ioredis, Sidekiq and Celery"]
fn sentinel_clients_survive_gate_kill_partition_and_upgrade() {
    assert_clients_survive("redis-port", &LIBRARIES, &["kill", "cut", "upgrade"]);
}

#[test]
#[ignore = "needs root, PHP, Predis, redis-py, ioredis, Sidekiq and Celery"]
fn sentinel_port_clients_survive_loss_of_each_gate() {
    let libraries = [&LIBRARIES[..], &["predis"]].concat();
    // A different gate is the master in each of the three rounds.
    assert_clients_survive(
        "sentinel",
        &libraries,
        &["kill", "kill", "kill", "cut", "cut", "cut", "upgrade"],
    );
}

#[test]
#[ignore = "needs root, HAProxy, redis-py and ioredis"]
fn haproxy_clients_survive_gate_partition() {
    assert_clients_survive("haproxy", &["redis-py", "ioredis"], &["cut"]);
}

#[test]
#[ignore = "needs root, redis-py and Sidekiq"]
fn clients_of_multi_address_name_survive_gate_kill() {
    assert_clients_survive("name", &["redis-py", "sidekiq"], &["kill"]);
}

#[test]
#[ignore = "needs redis-py"]
fn sentinel_client_logs_in_with_token() {
    let (_cluster, mut gate, [token, _]) = users::start_with_users(&binary_path("raft-gate"));
    gate.process.wait_for_output("cluster_serves");
    let mut script = isolated_command(&python_path());
    script.arg(repo_path("tests/suites/processes/gate/sentinel.py"));
    run(script.args([gate.host.to_string(), gate.redis_port.to_string(), token])).expect_code(0);
}

#[test]
fn client_id_is_unknown_at_another_gate() {
    let (cluster, first_gate) = cluster_with_gate(&ClusterSpec::SINGLE_NODE);
    let second_gate = Gate::start(&cluster);
    let [mut receiver, _other_client, mut cache] =
        [&first_gate, &second_gate, &second_gate].map(Gate::connect);
    let client_id: u64 =
        redis_query(&mut receiver, "CLIENT ID").expect("the command should succeed");
    // The id must be exactly representable as `f64`.
    assert!(client_id < 1 << f64::MANTISSA_DIGITS);
    let result = redis_query::<()>(&mut cache, &format!("CLIENT TRACKING ON REDIRECT {client_id}"));
    assert_contains(
        &result.expect_err("the request should be rejected").to_string(),
        &["does not exist"],
    );
    assert_eq!(redis_query(&mut cache, &format!("CLIENT KILL ID {client_id}")), Ok(0));
}
