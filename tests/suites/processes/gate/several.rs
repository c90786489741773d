//! Real Redis clients find another gate when theirs fails, in each way of `docs/gates.md`.

use raft_test_cluster::harness::{Shape, assert_contains, program, run, tool};

use super::{Gate, ask, cluster_with_gate, in_project, python, users};

const LIBRARIES: [&str; 4] = ["redis-py", "ioredis", "sidekiq", "celery"];

/// Runs `gates.py`, which fails if a client hangs, exits or flaps.
fn survive(way: &str, libraries: &[&str], faults: &[&str]) {
    let gate = tool("raft-gate");
    let mut trial = program(&python());
    trial.arg(in_project("examples/queues/gates.py")).arg(way);
    trial.arg("--libraries").args(libraries);
    trial.arg("--faults").args(faults);
    // Otherwise Celery's worker exits if its gate is cut off during a write.
    trial.arg("--channel-error-retry");
    // Otherwise it can exit or hang when it reconnects, as it does with Redis.
    trial.arg("--celery-workarounds");
    trial.arg("--binaries").arg(gate.parent().expect("it is in a folder"));
    let verdicts = run(&mut trial).expect(0);
    assert_eq!(verdicts.matches(": ok,").count(), libraries.len() * faults.len(), "{verdicts}");
}

#[test]
#[ignore = "needs root, redis-py, ioredis, Sidekiq and Celery"]
fn clients_of_sentinel_survive_gates_that_are_killed_cut_off_and_upgraded() {
    survive("redis-port", &LIBRARIES, &["kill", "cut", "upgrade"]);
}

#[test]
#[ignore = "needs root, PHP, Predis, redis-py, ioredis, Sidekiq and Celery"]
fn clients_of_the_sentinel_port_survive_the_loss_of_each_gate() {
    let libraries = [&LIBRARIES[..], &["predis"]].concat();
    // The master is another gate in each of three rounds.
    survive("sentinel", &libraries, &["kill", "kill", "kill", "cut", "cut", "cut", "upgrade"]);
}

#[test]
#[ignore = "needs root, HAProxy, redis-py and ioredis"]
fn clients_of_haproxy_survive_gates_that_are_cut_off() {
    survive("haproxy", &["redis-py", "ioredis"], &["cut"]);
}

#[test]
#[ignore = "needs root, redis-py and Sidekiq"]
fn clients_of_a_name_with_several_addresses_survive_gates_that_are_killed() {
    survive("name", &["redis-py", "sidekiq"], &["kill"]);
}

#[test]
#[ignore = "needs redis-py"]
fn a_client_of_sentinel_logs_in_with_its_token() {
    let (_cluster, mut gate, [token, _]) = users::start(&tool("raft-gate"));
    gate.process.wait_for_output("cluster_serves");
    let mut script = program(&python());
    script.arg(in_project("tests/suites/processes/gate/sentinel.py"));
    run(script.args([gate.host.to_string(), gate.port.to_string(), token])).expect(0);
}

#[test]
fn the_id_of_a_client_names_nobody_at_another_gate() {
    let (cluster, first) = cluster_with_gate(&Shape::LONE);
    let second = Gate::start(&cluster);
    let [mut receiver, _stranger, mut cache] = [&first, &second, &second].map(Gate::connect);
    let id: u64 = ask(&mut receiver, "CLIENT ID").expect("it has one");
    assert!(id < 1 << f64::MANTISSA_DIGITS);
    let redirected = ask::<()>(&mut cache, &format!("CLIENT TRACKING ON REDIRECT {id}"));
    assert_contains(&redirected.expect_err("it is refused").to_string(), &["does not exist"]);
    assert_eq!(ask(&mut cache, &format!("CLIENT KILL ID {id}")), Ok(0));
}
