//! Tests that the report of `bench` describes what has happened.

use std::collections::HashSet;

use serde_json::Value;

use crate::support::{FakeCluster, NodeBehavior, ProcessOutput};

fn bench(cluster: &FakeCluster, args: &str) -> ProcessOutput {
    cluster.run_line(&format!("bench {args} --clients 2 --no-limits"))
}

/// Returns a number from the report, which must be the only JSON object.
fn number(output: &ProcessOutput, key: &str) -> f64 {
    serde_json::from_str::<Value>(&output.stdout).unwrap()[key].as_f64().expect(key)
}

#[test]
fn reads_count_received_bytes_and_misses() {
    for (behavior, args, misses, bytes_per_read) in [
        (NodeBehavior::MemoryFull, "get", 20.0, 0.0),
        (NodeBehavior::MemoryFull, "scan", 20.0, 0.0),
        (NodeBehavior::Healthy, "get --value-size 1", 0.0, 1.0),
        (NodeBehavior::Healthy, "get --value-size 7", 0.0, 7.0),
        (NodeBehavior::Healthy, "scan --value-size 7 --scan-keys 2", 0.0, 14.0),
    ] {
        let cluster = FakeCluster::start(behavior);
        let output = bench(&cluster, &format!("{args} --keys 5 --requests 20 --json"));
        let bytes = number(&output, "value_bytes_per_second") * number(&output, "seconds");
        assert_eq!(((bytes / 20.0).round(), number(&output, "misses")), (bytes_per_read, misses));
        assert_eq!(output.stdout.contains("20 reads found no key"), misses > 0.0);
    }
}

#[test]
fn failed_requests_cause_a_warning_and_fail_the_run_if_they_are_the_majority() {
    for (accepted_count, code) in [(20, 4), (80, 0)] {
        let cluster = FakeCluster::start(NodeBehavior::DiskFullAfter(accepted_count));
        let output = bench(&cluster, "put --requests 100 --json").expect_code(code);
        assert_eq!(number(&output, "ops") + number(&output, "failed"), 100.0);
        output.expect_stdout("of 100 requests failed");
    }
    let cluster = FakeCluster::start(NodeBehavior::DiskFullAfter(20));
    bench(&cluster, "put --seconds 10m -t 2s --json")
        .expect_code(4)
        .expect_stdout("\"code\":\"disk_full\"");
}

#[test]
fn sequential_puts_write_distinct_keys_and_values() {
    for args in [
        "put --requests 60 --threads 2",
        "txn --requests 20 --txn-keys 3",
        "put --requests 90 --keys 60",
    ] {
        let cluster = FakeCluster::start(NodeBehavior::Healthy);
        bench(&cluster, &format!("{args} --sequential --check"))
            .expect_code(0)
            .expect_stdout("60 keys in order");
        let value_end = |line| {
            let record: Value = serde_json::from_str(line).unwrap();
            record["value"]["b64"].as_str().unwrap()[300..].to_owned()
        };
        let export = cluster.run_ok("export");
        assert_eq!(export.lines().map(value_end).collect::<HashSet<_>>().len(), 60, "{args}");
    }
}

#[test]
fn only_a_closed_loop_mentions_coordinated_omission() {
    let cluster = FakeCluster::start(NodeBehavior::Healthy);
    bench(&cluster, "put --requests 5").expect_stdout("closed loop").expect_stdout("omission");
    let output = bench(&cluster, "put --requests 5 --rate 100").expect_stdout("open loop");
    assert!(!output.stdout.contains("omission"), "{output:?}");
}

#[test]
fn remote_nodes_are_not_compared_with_this_host() {
    let directory = tempfile::tempdir().unwrap();
    std::fs::create_dir(directory.path().join("1")).unwrap();
    let (data, config) = (directory.path().display(), directory.path().join("raft.ini"));
    for (behavior, is_local) in [(NodeBehavior::Healthy, true), (NodeBehavior::Tunnelled, false)] {
        let cluster = FakeCluster::start(behavior);
        let text = format!(
            "[Cluster]\nDataDirectory = {data}\n[Nodes]\nNode1 = A\n\
             [Node.A]\nHost = 127.0.0.1\nPort = {}\n",
            cluster.port
        );
        std::fs::write(&config, text).unwrap();
        let args = ["-c", config.to_str().unwrap(), "bench", "put", "--requests=5", "--clients=1"];
        let output = cluster.run(&args).expect_code(0);
        for line in ["this machine", "4 KiB synced", "disk bandwidth"] {
            assert_eq!(output.stdout.contains(line), is_local, "{output:?}");
        }
        assert_eq!(output.stderr.contains("raft-ctl check disk"), !is_local, "{output:?}");
    }
}

#[test]
fn lists_measure_each_combination() {
    let cluster = FakeCluster::start(NodeBehavior::Healthy);
    let directory = tempfile::tempdir().unwrap();
    let plot = directory.path().join("curve.svg");
    let line = "bench put --clients 1,3 --rate 500,2k --requests 5 --no-limits";
    let output = cluster.run_ok(&format!("{line} --json --plot {}", plot.display()));
    let runs = Vec::from_iter(output.lines().map(|line| {
        let report: Value = serde_json::from_str(line).unwrap();
        ["clients", "rate", "ops"].map(|key| report[key].as_f64().unwrap() as u64)
    }));
    assert_eq!(runs, [[1, 500, 5], [1, 2000, 5], [3, 500, 5], [3, 2000, 5]]);
    let svg = std::fs::read_to_string(plot).unwrap();
    assert_eq!((svg.matches("<polyline").count(), svg.matches("<circle").count()), (4, 8));
    assert!(svg.contains("3 clients") && !svg.contains("NaN"), "{svg}");

    let table = cluster.run_ok(line);
    let rows = table.lines().skip_while(|line| !line.contains("OPS/S")).take(5);
    let rows =
        Vec::from_iter(rows.map(|row| Vec::from_iter(row.split_whitespace().take(2)).join(" ")));
    assert_eq!(rows, ["CLIENTS RATE", "1 500", "1 2,000", "3 500", "3 2,000"]);
}

#[test]
fn points_name_their_load_and_say_if_it_was_not_reached() {
    let cluster = FakeCluster::start(NodeBehavior::Healthy);
    let directory = tempfile::tempdir().unwrap();
    let plot = directory.path().join("curve.svg");
    let line = "bench put --clients 1 --depth 1 --rate 1k,100M --requests 500 --no-limits";
    let table = cluster.run_ok(&format!("{line} --plot {}", plot.display()));
    let row = table.lines().find(|row| row.contains("100,000,000")).unwrap();
    assert!(row.contains("not reached"), "{table}");
    let svg = std::fs::read_to_string(plot).unwrap();
    assert!(svg.contains(">1,000/s") && svg.contains(">100,000,000/s, not reached"), "{svg}");
}

#[test]
fn list_keeps_the_results_before_a_failure() {
    let cluster = FakeCluster::start(NodeBehavior::DiskFullAfter(20));
    let output = cluster.run_line("bench put --clients 1,2,3 --requests 20 --no-limits --json");
    assert_eq!(number(&output, "clients"), 1.0);
    assert!(output.stderr.contains("disk_full"), "{output:?}");
    output.expect_code(4);
}

#[test]
fn rate_that_looks_like_a_list_is_rejected() {
    let cluster = FakeCluster::start(NodeBehavior::Healthy);
    bench(&cluster, "put --rate 100,200").expect_code(2).expect_stderr("write 100200 for one rate");
}

#[test]
fn keys_of_other_programs_are_neither_overwritten_nor_deleted() {
    for value_size in [1, 15, 16, 256] {
        let cluster = FakeCluster::start(NodeBehavior::Healthy);
        let load = format!("put --keys 5 --sequential --requests 5 --value-size {value_size}");
        cluster.run_ok("put bench:42 mine");
        bench(&cluster, &load).expect_code(0);
        bench(&cluster, &load).expect_code(0);
        cluster.run_ok("put bench:0000000001 mine");
        bench(&cluster, &load).expect_code(6).expect_stderr("overwrite \"bench:0000000001\"");
        bench(&cluster, "get --keys 1 --requests 1").expect_code(0);
        assert!(cluster.run_ok("bench clean").starts_with("deleted 4 keys\nkept 2 keys"));
        assert_eq!(cluster.run_ok("export").matches("mine").count(), 2);
    }
}
