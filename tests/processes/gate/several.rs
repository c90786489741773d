//! Real Redis clients find another gate when theirs fails, in each way of `docs/gates.md`.

use super::{in_project, python, users};
use crate::bench::{program, run, tool};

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
    trial.arg("--binaries").arg(gate.parent().expect("it is in a folder"));
    let verdicts = run(&mut trial).expect(0);
    assert_eq!(verdicts.matches(": ok,").count(), libraries.len() * faults.len(), "{verdicts}");
}

#[test]
#[ignore = "needs root, redis-py, ioredis, Sidekiq and Celery"]
fn clients_of_sentinel_survive_gates_that_are_killed_cut_off_and_upgraded() {
    survive("sentinel", &LIBRARIES, &["kill", "cut", "upgrade"]);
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
    script.arg(in_project("tests/processes/gate/sentinel.py"));
    run(script.args([gate.host.to_string(), gate.port.to_string(), token])).expect(0);
}
