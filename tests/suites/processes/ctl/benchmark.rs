//! Tests of `raft-ctl bench` against real nodes.

use std::collections::HashSet;
use std::fs;
use std::path::Path;
use std::time::{Duration, Instant};

use raft_test_cluster::harness::{
    Cluster, ClusterSpec, Process, TestVolume, assert_contains, binary_path, isolated_command,
    make_leader, wait_until,
};
use raft_test_support::certificates::write_private_file;
use rustix::process::Signal;
use serde_json::{Value, json};

/// The only key of a benchmark with `--keys 1`.
const KEY: &[u8] = b"bench:0000000000";

fn bench_command_line(args: &str) -> String {
    format!("bench {args} --clients 2 --depth 4 --no-limits")
}

fn parse_report(output: &str) -> Value {
    let object = output.lines().find(|line| line.starts_with('{'));
    serde_json::from_str(object.expect(output)).expect(output)
}

fn run_bench(cluster: &Cluster, args: &str) -> Value {
    parse_report(&cluster.ctl(&(bench_command_line(args) + " --json")))
}

#[track_caller]
fn assert_has_fields(report: &Value, expected: &Value) {
    for (name, value) in expected.as_object().expect("a JSON object") {
        assert_eq!(&report[name], value, "{name} in {report}");
    }
}

/// Returns the field `name` of each object in a JSON array.
fn field_values(list: &Value, name: &str) -> Vec<Value> {
    list.as_array().expect("a JSON array").iter().map(|item| item[name].clone()).collect()
}

/// Returns how many times [`KEY`] has been written.
fn write_count(cluster: &Cluster) -> u64 {
    let response = cluster.retrying_client().get_one(KEY).expect("the read should succeed");
    response.answer.map_or(0, |value| value.version)
}

/// Waits for far more writes than are in flight at a time.
fn wait_for_writes(cluster: &Cluster) {
    let writes_before = write_count(cluster);
    wait_until("the benchmark to write", || write_count(cluster) > writes_before + 100);
}

/// Starts a benchmark that writes [`KEY`] until it is interrupted.
fn start_bench(cluster: &Cluster, args: &str) -> Process {
    let args =
        bench_command_line(args) + " --keys 1 --warm-up 0 --seconds 3600 --timeout 1h --json";
    let mut command = isolated_command(Path::new("env"));
    command.arg("--default-signal").arg(binary_path("raft-ctl"));
    command.arg("--config").arg(cluster.config_path()).args(args.split(' '));
    let process = cluster.launch(command, "bench");
    wait_for_writes(cluster);
    process
}

/// Stops the benchmark with SIGINT, and returns its JSON report.
fn interrupt(mut process: Process) -> Value {
    process.signal(Signal::INT);
    assert_eq!(process.wait(), 130, "{}", process.output());
    parse_report(&process.output())
}

/// Returns the number of latency samples in the file written by `--histogram all.hgrm`.
fn latency_count(cluster: &Cluster) -> u64 {
    let text =
        fs::read_to_string(cluster.directory().join("all.hgrm")).expect("failed to read the file");
    let (_, total) = text.rsplit_once(' ').expect("the histogram should end with the total count");
    total.trim_end_matches("]\n").parse().expect("a number")
}

#[test]
fn bench_sends_exactly_the_requested_number_of_requests() {
    let cluster = Cluster::start_and_elect(&ClusterSpec::SINGLE_NODE);
    for workload in ["put", "put --threads 2", "put --rate 2000 --threads 2", "txn --session"] {
        let writes_before = write_count(&cluster);
        let args = format!("{workload} --keys 1 --requests 2501 --per-second --histogram all.hgrm");
        let report = run_bench(&cluster, &args);
        assert_has_fields(&report, &json!({"ops": 2501, "errors": 0, "unsent": 0}));
        let ops_per_second = field_values(&report["per_second"], "ops");
        assert_eq!(ops_per_second.iter().filter_map(Value::as_u64).sum::<u64>(), 2501);
        assert_eq!(write_count(&cluster) - writes_before, 2501, "{workload}");
        assert_eq!(latency_count(&cluster), 2501);
    }
    assert_eq!(run_bench(&cluster, "put --requests 7 --warm-up 1")["ops"], 7);
}

#[test]
fn unsent_requests_are_included_in_latency_histogram() {
    let cluster = Cluster::start_and_elect(&ClusterSpec::SINGLE_NODE);
    let report =
        run_bench(&cluster, "put --rate 100M --seconds 3 --warm-up 0 --histogram all.hgrm");
    assert_ne!(report["unsent"], 0);
    assert_ne!(report["generator"]["max_queue_wait_us"], 0);
    assert_eq!(latency_count(&cluster), 300_000_000);
}

#[test]
fn pause_of_the_load_generator_is_reported_as_its_own_delay() {
    let cluster = Cluster::start_and_elect(&ClusterSpec::SINGLE_NODE);
    for workload in ["put --rate 500", "put"] {
        let mut benchmark = start_bench(&cluster, workload);
        benchmark.freeze();
        let resume_at = Instant::now() + Duration::from_millis(500);
        wait_until("the pause to end", || Instant::now() >= resume_at);
        benchmark.signal(Signal::CONT);
        wait_for_writes(&cluster);
        let report = interrupt(benchmark);
        assert_eq!(report["generator"]["delayed"], true);
        // A busy host can only lengthen the pause.
        assert!(report["generator"]["max_stall_us"].as_u64() > Some(400_000), "{report}");
        assert_contains(&report["warnings"].to_string(), &["the load generator itself stalled"]);
    }
}

#[test]
fn report_mentions_down_node_and_disabled_lease_reads() {
    let mut cluster = Cluster::start_and_elect(&ClusterSpec::STABLE_LEADER);
    let follower = cluster.wait_for_followers()[0];
    cluster.node(follower).kill();
    let args = "get --keys 10 --requests 100 --consistency lease";
    let text = cluster.ctl(&bench_command_line(args));
    let down_message = format!("node {follower} was down");
    assert_contains(
        &text,
        &["get  2 of 3 nodes", &down_message, "keys, linearizable reads", "LeaseReads is off"],
    );
    assert_eq!(text.contains("raft and raft-ctl are debug builds"), cfg!(debug_assertions));
    let expected = json!({"nodes": 3, "nodes_down": [follower], "lease_reads": false});
    assert_has_fields(&run_bench(&cluster, args), &expected);

    let lease_cluster = Cluster::start_and_elect(&ClusterSpec {
        extra_settings: "LeaseReads = True",
        ..ClusterSpec::SINGLE_NODE
    });
    assert_contains(&lease_cluster.ctl(&bench_command_line(args)), &["keys, lease reads"]);
}

#[test]
fn bench_fails_over_from_paused_leader_and_session_writes_apply_once() {
    let mut cluster = Cluster::start_and_elect(&ClusterSpec::STABLE_LEADER);
    let old_leader = cluster.wait_for_leader();
    let (host, port) = cluster.address(old_leader);
    let args =
        format!("put --session --check --histogram all.hgrm --plot run.svg -e {host}:{port}");
    let benchmark = start_bench(&cluster, &args);
    cluster.retrying_client().take_snapshot().expect("failed to take a snapshot");
    cluster.node(old_leader).freeze();
    let successor = cluster.wait_for_successor(old_leader);
    wait_for_writes(&cluster);
    let report = interrupt(benchmark);
    assert_eq!(report["interrupted"], true);
    assert_ne!(report["retries"], 0);
    assert_eq!(
        write_count(&cluster),
        latency_count(&cluster),
        "each request should cause one write and one latency sample"
    );
    let (new_leader, term) = (successor.node.id, successor.term);
    let election_event = format!(r#""event":"election","node":{new_leader},"term":{term}"#);
    let down_event = format!(r#""event":"node_down","node":{old_leader}"#);
    assert_contains(&report["events"].to_string(), &[&election_event, &down_event, "snapshot"]);
    let plot = fs::read_to_string(cluster.directory().join("run.svg")).expect("there is a plot");
    let (election, down) =
        (format!("elected in term {term}"), format!("node {old_leader} was down"));
    assert_contains(&plot, &[&election, &down, "class=\"dotted\"", ">seconds<"]);
}

#[test]
#[ignore = "needs root"]
fn follower_that_falls_behind_is_named_although_the_rate_is_reached() {
    let (cluster, volume) =
        Cluster::start_on_volume(&ClusterSpec::STABLE_LEADER, TestVolume::mount);
    make_leader(&cluster, 2);
    let benchmark = start_bench(&cluster, "put --rate 300");
    volume.freeze();
    (0..3).for_each(|_| wait_for_writes(&cluster));
    let report = interrupt(benchmark);
    volume.thaw();
    assert_eq!(field_values(&report["nodes_behind"], "node"), [1], "{report}");
    assert_contains(&report["warnings"].to_string(), &["entries behind at the end"]);
    assert_ne!(report["bottleneck"]["evidence"], "the cluster kept up");
}

#[test]
fn txn_scan_and_watch_workloads_report_expected_counts() {
    let cluster = Cluster::start_and_elect(&ClusterSpec::STABLE_LEADER);
    let report = run_bench(&cluster, "txn --txn-keys 5 --requests 1 --check");
    assert_has_fields(&report["check"], &json!({"keys": 5, "lost": 0, "wrong": 0}));
    assert_eq!(cluster.ctl("bench clean"), "deleted 5 keys\n");

    let report = run_bench(&cluster, "scan --keys 30 --scan-keys 20 --requests 200");
    let number = |name: &str| report[name].as_f64().expect("a number");
    assert_eq!((number("keys_per_second") / number("ops_per_second")).round(), 20.0);

    let report = run_bench(&cluster, "watch --watchers 4 --requests 200 --histogram all.hgrm");
    assert_has_fields(&report, &json!({"ops": 200, "watch": {"watchers": 4, "events": 800}}));
    assert_eq!(latency_count(&cluster), 800);
    let export = cluster.ctl("export");
    let values: HashSet<_> =
        export.lines().map(|line| parse_report(line)["value"].to_string()).collect();
    assert_eq!(values.len(), export.lines().count(), "all values should differ");
}

#[test]
fn rate_search_without_result_exits_with_1() {
    let cluster = Cluster::start_and_elect(&ClusterSpec::SINGLE_NODE);
    let command_line =
        bench_command_line("put --max-p99 1us --rate 20 --seconds 3 --warm-up 0 --json");
    let report = parse_report(&cluster.try_ctl(&command_line).expect_code(1));
    assert_ne!(report["bottleneck"]["resource"], "rate", "the cluster kept up, but too slowly");
    let search = &report["search"];
    assert_eq!(search["rate"], Value::Null);
    assert_eq!(field_values(&search["steps"], "rate"), [20.0, 10.0]);
    assert_eq!(field_values(&search["steps"], "verdict"), ["too_slow"; 2]);
}

#[test]
fn bench_clean_deletes_only_benchmark_keys() {
    let cluster = Cluster::start_and_elect(&ClusterSpec::SINGLE_NODE);
    let user_keys = ["bench", "bench:", "bench:0000001500x", "bench:notes", "bench;1"];
    for key in user_keys {
        cluster.client().put_until_acked(key, "mine");
    }
    cluster.write_remote_config();
    let text = cluster.ctl(&bench_command_line("get --keys 3000 --requests 1 -c remote.ini"));
    assert_contains(&text, &["`raft-ctl -c remote.ini bench clean`"]);
    cluster.ctl(&bench_command_line("get --keys 3 --key-size 4096 --requests 1"));
    assert_contains(&cluster.ctl("bench clean --dry-run"), &["would delete 3,003 keys"]);
    assert_has_fields(
        &parse_report(&cluster.ctl("bench clean --json")),
        &json!({"deleted": 3003, "kept": 3}),
    );
    assert_eq!(cluster.client().scan().into_keys().collect::<Vec<_>>(), user_keys);
}

#[test]
fn bench_leaves_room_for_the_application() {
    let mut cluster = Cluster::new(&ClusterSpec::SINGLE_NODE);
    cluster.replace_in_config("MinFreeSpace = 0", "MinFreeSpace = 0\nMaxMemory = 200MiB");
    cluster.start_all();
    cluster.wait_for_leader();
    for load in ["get --requests 1", "put --seconds 1h", "put --requests 50k"] {
        let output =
            cluster.try_ctl(&bench_command_line(&format!("{load} --value-size 4KiB --keys 100k")));
        assert_contains(&output.stderr, &["over half of the store's free", "lower --keys"]);
        assert_eq!(output.expect_code(4), "");
    }
    assert!(cluster.client().scan().is_empty());
    assert_eq!(run_bench(&cluster, "put --value-size 4KiB --keys 100k --requests 9")["ops"], 9);
    run_bench(&cluster, "put --keys 100M --rate 100 --seconds 2 --warm-up 0");
}

#[test]
fn bench_names_the_connection_limit_instead_of_a_latency() {
    let cluster = Cluster::start_with(&ClusterSpec::SINGLE_NODE, "[Client]\nMaxConnections = 20");
    cluster.wait_for_leader();
    // The node rejects the requests of a few surplus clients, and the handshakes of the others.
    for args in ["put --clients 64", "put --clients 24 --session", "get --clients 24 --rate 500"] {
        let line =
            format!("bench {args} --depth 1 --keys 10 --seconds 1h --timeout 1h --no-limits");
        let output = cluster.try_ctl(&line);
        assert_contains(&output.stderr, &["no room for", "limit of 20 clients", "MaxConnections"]);
        assert_eq!(output.expect_code(4), "");
    }
    // Such a run could end before the surplus clients have failed often.
    let output = cluster.try_ctl("bench put --clients 24 --depth 1 --requests 5 --no-limits");
    assert_contains(&output.stderr, &["no room for 24 connections", "limit of 20 clients"]);
    assert_eq!(run_bench(&cluster, "put --requests 100")["ops"], 100);
}

#[test]
fn report_records_its_circumstances_and_what_the_user_may_not_see() {
    let cluster = Cluster::start_and_elect(&ClusterSpec::SINGLE_NODE);
    let status = cluster.wait_for_leader_status();
    let report = run_bench(&cluster, "put --requests 200");
    assert_has_fields(&report, &json!({"tls": false, "permissions": false, "user": null}));
    let members = json!([{"node": 1, "address": status.address}]);
    let id = status.cluster.unwrap().to_string();
    assert_has_fields(&report["cluster"], &json!({"id": id, "name": "test", "members": members}));
    assert_eq!(report["cluster"]["versions"], json!([status.version]));
    let date = report["date"].as_str().unwrap();
    assert!(date.starts_with("20") && date.ends_with('Z'), "{date}");
    assert!(
        report["bottleneck"]["evidence"].as_str().unwrap().contains(" of the time"),
        "{report}"
    );

    for line in ["role set root --admin", "role set app --read bench: --write bench:"] {
        cluster.ctl(line);
    }
    for name in ["root", "app"] {
        cluster.ctl(&format!("user add {name} --role {name}"));
        write_private_file(
            &cluster.directory().join(name),
            &cluster.ctl(&format!("user token {name}")),
        );
    }
    cluster.ctl("--token-file root user enable root");
    let report = run_bench(&cluster, "put --requests 200 --token-file app");
    assert_has_fields(&report, &json!({"permissions": true, "user": "app"}));
    assert!(report["entries_per_write"].as_f64() >= Some(1.0), "{report}");
    // On a busy host, the generator is the limit, and needs no permission to see that.
    let bottleneck = &report["bottleneck"];
    let is_denied = bottleneck["advice"].as_str().unwrap().contains("monitor privilege");
    assert!(is_denied || bottleneck["resource"] == "generator", "{bottleneck}");
}

#[test]
fn bench_measures_the_disk_only_where_the_data_is() {
    let cluster = Cluster::start_and_elect(&ClusterSpec::SINGLE_NODE);
    let report = || parse_report(&cluster.ctl("bench put --requests 5 --clients 1 --json"));
    assert!(report()["shares"].is_object());
    cluster.replace_in_config("DataDirectory = ", "DataDirectory = elsewhere");
    let report = report();
    assert!(report["shares"].is_null() && report["limits"]["disk"].is_null(), "{report}");
}
