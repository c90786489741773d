//! `raft-ctl bench` on real nodes.

use std::fs;
use std::path::Path;

use raft_test_cluster::harness::{
    Cluster, Process, Shape, assert_contains, program, tool, wait_until,
};
use rustix::process::Signal;
use serde_json::{Value, json};

/// The only key of a benchmark with `--keys 1`.
const KEY: &[u8] = b"bench:0000000000";

fn line(arguments: &str) -> String {
    format!("bench {arguments} --clients 2 --depth 4 --no-limits")
}

fn parse(output: &str) -> Value {
    let object = output.lines().find(|line| line.starts_with('{'));
    serde_json::from_str(object.expect(output)).expect(output)
}

fn measure(cluster: &Cluster, arguments: &str) -> Value {
    parse(&cluster.ctl(&(line(arguments) + " --json")))
}

#[track_caller]
fn assert_has(report: &Value, expected: &Value) {
    for (name, value) in expected.as_object().expect("it is an object") {
        assert_eq!(&report[name], value, "{name} in {report}");
    }
}

fn column(list: &Value, name: &str) -> Vec<Value> {
    list.as_array().expect("it is a list").iter().map(|item| item[name].clone()).collect()
}

/// How often [`KEY`] was written.
fn writes(cluster: &Cluster) -> u64 {
    let seen = cluster.patient_client().get_one(KEY).expect("the cluster answers");
    seen.answer.map_or(0, |value| value.version)
}

/// Waits for far more writes than are in flight at a time.
fn wait_for_writes(cluster: &Cluster) {
    let before = writes(cluster);
    wait_until("the benchmark to write", || writes(cluster) > before + 100);
}

/// Starts a benchmark that writes [`KEY`] until it is interrupted.
fn start(cluster: &Cluster, arguments: &str) -> Process {
    let arguments = line(arguments) + " --keys 1 --warm-up 0 --seconds 3600 --timeout 1h --json";
    let mut command = program(Path::new("env"));
    command.arg("--default-signal").arg(tool("raft-ctl"));
    command.arg("--config").arg(cluster.config_path()).args(arguments.split(' '));
    let process = cluster.launch(command, "bench");
    wait_for_writes(cluster);
    process
}

fn interrupt(mut process: Process) -> Value {
    process.signal(Signal::INT);
    assert_eq!(process.wait(), 130, "{}", process.output());
    parse(&process.output())
}

/// The number of latencies in the file of `--histogram all.hgrm`.
fn latencies(cluster: &Cluster) -> u64 {
    let text = fs::read_to_string(cluster.directory().join("all.hgrm")).expect("it was written");
    let (_, total) = text.rsplit_once(' ').expect("it ends with the total count");
    total.trim_end_matches("]\n").parse().expect("that is a number")
}

#[test]
fn exactly_the_requests_asked_for_are_sent() {
    let cluster = Cluster::elected(&Shape::LONE);
    for load in ["put", "put --threads 2", "put --rate 2000 --threads 2", "txn --session"] {
        let before = writes(&cluster);
        let arguments =
            format!("{load} --keys 1 --requests 2501 --per-second --histogram all.hgrm");
        let report = measure(&cluster, &arguments);
        assert_has(&report, &json!({"ops": 2501, "errors": 0, "unsent": 0}));
        let seconds = column(&report["per_second"], "ops");
        assert_eq!(seconds.iter().filter_map(Value::as_u64).sum::<u64>(), 2501);
        assert_eq!(writes(&cluster) - before, 2501, "{load}");
        assert_eq!(latencies(&cluster), 2501);
    }
    assert_eq!(measure(&cluster, "put --requests 7 --warm-up 1")["ops"], 7);
}

#[test]
fn requests_that_were_never_sent_have_a_latency() {
    let cluster = Cluster::elected(&Shape::LONE);
    let report = measure(&cluster, "put --rate 100M --seconds 3 --warm-up 0 --histogram all.hgrm");
    assert_ne!(report["unsent"], 0);
    assert_eq!(latencies(&cluster), 300_000_000);
}

#[test]
fn a_dead_node_and_missing_leases_are_named() {
    let mut cluster = Cluster::elected(&Shape::STEADY);
    let follower = cluster.wait_for_followers()[0];
    cluster.node(follower).kill();
    let arguments = "get --keys 10 --requests 100 --consistency lease";
    let text = cluster.ctl(&line(arguments));
    let down = format!("node {follower} was down");
    assert_contains(
        &text,
        &["get  2 of 3 nodes", &down, "keys, linearizable reads", "LeaseReads is off"],
    );
    assert_eq!(text.contains("raft and raft-ctl are debug builds"), cfg!(debug_assertions));
    let expected = json!({"nodes": 3, "nodes_down": [follower], "lease_reads": false});
    assert_has(&measure(&cluster, arguments), &expected);

    let leasing = Cluster::elected(&Shape { cluster: "LeaseReads = True", ..Shape::LONE });
    assert_contains(&leasing.ctl(&line(arguments)), &["keys, lease reads"]);
}

#[test]
fn the_load_leaves_a_paused_leader_and_sessions_write_once() {
    let mut cluster = Cluster::elected(&Shape::STEADY);
    let old = cluster.wait_for_leader();
    let (host, port) = cluster.address(old);
    let arguments = format!("put --session --check --histogram all.hgrm -e {host}:{port}");
    let benchmark = start(&cluster, &arguments);
    cluster.patient_client().take_snapshot().expect("it is taken");
    cluster.node(old).freeze();
    let successor = cluster.wait_for_successor(old);
    wait_for_writes(&cluster);
    let report = interrupt(benchmark);
    assert_eq!(report["interrupted"], true);
    assert_ne!(report["retries"], 0);
    assert_eq!(
        writes(&cluster),
        latencies(&cluster),
        "each request has one effect and one latency"
    );
    let (new, term) = (successor.node.id, successor.term);
    let election = format!(r#""event":"election","node":{new},"term":{term}"#);
    let down = format!(r#""event":"node_down","node":{old}"#);
    assert_contains(&report["events"].to_string(), &[&election, &down, "snapshot"]);
}

#[test]
fn transactions_scans_and_watches_do_their_work() {
    let cluster = Cluster::elected(&Shape::STEADY);
    let report = measure(&cluster, "txn --txn-keys 5 --requests 1 --check");
    assert_has(&report["check"], &json!({"keys": 5, "lost": 0, "wrong": 0}));
    assert_eq!(cluster.ctl("bench clean"), "deleted 5 keys\n");

    let report = measure(&cluster, "scan --keys 30 --scan-keys 20 --requests 200");
    let number = |name: &str| report[name].as_f64().expect("it is a number");
    assert_eq!((number("keys_per_second") / number("ops_per_second")).round(), 20.0);

    let report = measure(&cluster, "watch --watchers 4 --requests 200 --histogram all.hgrm");
    assert_has(&report, &json!({"ops": 200, "watch": {"watchers": 4, "events": 800}}));
    assert_eq!(latencies(&cluster), 800);
}

#[test]
fn a_search_without_a_result_is_negative() {
    let cluster = Cluster::elected(&Shape::LONE);
    let search = line("put --max-p99 1us --rate 20 --seconds 3 --warm-up 0 --json");
    let search = &parse(&cluster.try_ctl(&search).expect(1))["search"];
    assert_eq!(search["rate"], Value::Null);
    assert_eq!(column(&search["steps"], "rate"), [20.0, 10.0]);
    assert_eq!(column(&search["steps"], "verdict"), ["too_slow"; 2]);
}

#[test]
fn the_named_command_deletes_only_the_keys_of_benchmarks() {
    let cluster = Cluster::elected(&Shape::LONE);
    let others = ["bench", "bench:", "bench:0000001500x", "bench:notes", "bench;1"];
    for key in others {
        cluster.client().put_until_done(key, "mine");
    }
    let text = cluster.ctl(&line("get --keys 3000 --requests 1"));
    assert_contains(
        &text,
        &[&format!("`raft-ctl -c {} bench clean`", cluster.config_path().display())],
    );
    cluster.ctl(&line("get --keys 3 --key-size 4096 --requests 1"));
    assert_contains(&cluster.ctl("bench clean --dry-run"), &["would delete 3,003 keys"]);
    assert_has(&parse(&cluster.ctl("bench clean --json")), &json!({"deleted": 3003, "kept": 3}));
    assert_eq!(cluster.client().scan().into_keys().collect::<Vec<_>>(), others);
}
