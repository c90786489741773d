//! Tests of the output and exit codes of the commands that inspect or benchmark a cluster.
//!
//! The arguments of `voter` are the id, the incarnation and the port. A fake node's incarnation
//! equals its id, so 99 stands for a lost directory. Nothing listens on port 1.

use std::collections::BTreeSet;
use std::time::{Duration, SystemTime};

use raft_model::{MemberInfo, MemberRole};
use raft_wire::RejectionCode;

use crate::support::{FakeCluster, NodeBehavior, raft_ctl, split_args, voter};

#[test]
fn status_reports_every_node() {
    let cluster = FakeCluster::start(NodeBehavior::Healthy);
    cluster.run_ok("put k v");
    let output = cluster.run_line("status --json").expect_code(0);
    assert_eq!(
        output.stdout,
        "{\"v\":1,\"cluster\":\"6f1d2c00000000000000000000000000\",\"cluster_name\":\"raft\",\
         \"epoch\":1,\"leader\":1,\"term\":7,\"commit\":1,\"healthy\":true,\"nodes\":[{\"id\":1,\
         \"label\":\"A\",\"address\":\"127.0.0.1:PORT\",\"up\":true,\"role\":\"leader\",\
         \"term\":7,\"commit\":1,\"applied\":1,\"last\":1,\"durable\":1,\"first\":1,\
         \"behind\":0,\"behind_seconds\":0.0,\"snapshot\":0,\"log_bytes\":16777216,\
         \"state_hash\":\"00000000000000000000000000001234\",\"state_hash_index\":1,\
         \"version\":\"0.1.0\",\"voter\":true,\
         \"incarnation\":\"00000000000000000000000000000001\",\"boot\":3,\"disk_ok\":true,\
         \"sync_p99_seconds\":0.00025,\"feature_level\":1,\"storage\":\"synced\",\
         \"uptime_seconds\":3600.0,\"keys\":1,\"state_bytes\":0,\"clients\":1,\"segments\":1,\"writes\":2,\
         \"matched\":null,\"round_trip_seconds\":null,\"waits_for\":[],\"in_sync\":true}],\"tls\":false}\n"
    );
    let text = cluster.run_line("status");
    let lines: Vec<&str> = text.stdout.lines().collect();
    assert!(
        lines[0].starts_with("cluster 6f1d2c  leader 1 \"A\" since 3d 4h (term 7)"),
        "{}",
        text.stdout
    );
    assert!(text.stdout.lines().all(|line| line.len() <= 80), "{}", text.stdout);
}

#[test]
fn status_has_no_stats_for_down_node() {
    let cluster = FakeCluster::start(NodeBehavior::Healthy);
    let endpoints = format!("127.0.0.1:{},127.0.0.1:1", cluster.port);
    let output = raft_ctl(&["-e", &endpoints, "status", "--json"], b"").expect_code(0);
    let down_json = "{\"id\":null,\"label\":null,\"address\":\"127.0.0.1:1\",\"up\":false,\
                \"error\":\"connection refused\",\"role\":null,\"term\":null,\"commit\":null,";
    assert!(output.stdout.contains(down_json), "{}", output.stdout);
}

#[test]
fn health_reports_missing_or_old_backup() {
    let cluster = FakeCluster::start(NodeBehavior::Healthy);
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().to_str().unwrap();
    let run_health = || cluster.run(&["health", "--backups", path, "--json"]);
    let create_file = |name: &str, age_days: i64| {
        let (now, age) =
            (SystemTime::now(), Duration::from_secs(age_days.unsigned_abs() * 24 * 3600));
        let file = std::fs::File::create(directory.path().join(name)).unwrap();
        file.set_modified(if age_days < 0 { now + age } else { now - age }).unwrap();
    };
    create_file("unfinished.snap.new", 0);
    for (name, age_days, expected) in [
        ("other", 0, "there is no backup"),
        ("old.snap", 3, "the newest backup is 3d 0h old"),
        // The clock was set back after this file was written.
        ("future.snap", -9, "the newest backup is 3d 0h old"),
        ("new.snap", 1, ""),
    ] {
        create_file(name, age_days);
        let output = run_health();
        assert_eq!(output.code, if expected.is_empty() { 0 } else { 1 }, "{output:?}");
        let reason =
            format!("{{\"code\":\"backup_old\",\"node\":null,\"message\":\"{path}: {expected}\"}}");
        assert_eq!(output.stdout.contains(&reason), !expected.is_empty(), "{}", output.stdout);
    }
    directory.close().unwrap();
    assert!(cluster.run_line("health --backups /no/such/place").stdout.contains("backup_old"));
}

#[test]
fn voter_that_lost_its_data_counts_as_down() {
    let empty_node = FakeCluster::joining(0, 2);
    let cluster = FakeCluster::with_peers(NodeBehavior::Healthy, &[voter(2, 99, empty_node.port)]);
    let message = "it has lost its data or is new, so it has no vote. Too few voters have their \
                   data to replace it. Put the latest directories back. If they are gone, restore \
                   a backup, or continue from what is left with `raft-ctl recover`";
    let output = cluster.run_line("health --json").expect_code(1);
    let reason = format!(
        "{{\"code\":\"data_lost\",\"node\":2,\"message\":\"node 2 127.0.0.1:{}: {message}\"}}",
        empty_node.port
    );
    assert!(output.stdout.contains(&reason), "{}", output.stdout);
    let output = cluster.run_line("status --json");
    assert!(
        output.stdout.contains(&format!("\"up\":false,\"error\":\"{message}\"")),
        "{}",
        output.stdout
    );
    assert!(output.stdout.contains("\"healthy\":false"), "{}", output.stdout);
    let output = cluster.run_line("status");
    assert!(
        output.stdout.contains("voters 1/2 up") && output.stdout.contains("DOWN"),
        "{}",
        output.stdout
    );
    let output = cluster.run_line("metrics");
    output
        .expect_stdout("raft_up{node=\"2\"} 0\n")
        .expect_stdout("raft_problem{code=\"data_lost\",node=\"2\"} 1\n");
}

#[test]
fn replacement_counts_as_up_once_it_is_a_voter() {
    let second_node = FakeCluster::with_snapshots(2, NodeBehavior::Follower, Vec::new());
    let replacement = voter(2, 2, second_node.port);
    let joining = MemberInfo { standing: MemberRole::Joining, ..replacement.clone() };
    let cluster =
        FakeCluster::with_peers(NodeBehavior::Healthy, &[voter(2, 99, second_node.port), joining]);
    cluster.run_line("health").expect_stdout("data_lost      node 2 replaces a lost member");
    assert!(cluster.run_line("status").stdout.contains("voters 1/2 up"));
    let cluster = FakeCluster::with_peers(NodeBehavior::Healthy, &[replacement]);
    assert!(!cluster.run_line("health").stdout.contains("data_lost"));
    assert!(cluster.run_line("status").stdout.contains("voters 2/2 up"));
}

#[test]
fn down_members_lower_fault_tolerance() {
    let peers: Vec<FakeCluster> =
        [2, 3].map(|id| FakeCluster::with_snapshots(id, NodeBehavior::Follower, Vec::new())).into();
    let [second_port, third_port] = [peers[0].port, peers[1].port];
    let summary = |third_port| {
        let cluster = FakeCluster::with_peers(
            NodeBehavior::Healthy,
            &[voter(2, 2, second_port), voter(3, 3, third_port)],
        );
        let output = cluster.run_line("members ls");
        output.stdout.lines().find(|line| line.contains("voters up")).unwrap().to_owned()
    };
    assert_eq!(summary(third_port), "3 of 3 voters up; tolerates the failure of 1");
    assert_eq!(summary(1), "2 of 3 voters up; tolerates no failure");
}

#[test]
fn health_reports_healthy_or_lists_reasons() {
    let cluster = FakeCluster::start(NodeBehavior::Healthy);
    let output = cluster.run_line("health --json");
    let healthy = "{\"v\":1,\"healthy\":true,\"reasons\":[],\"tls\":false}\n";
    assert_eq!((output.code, output.stdout.as_str()), (0, healthy));
    let cluster = FakeCluster::start(NodeBehavior::RejectRequests(RejectionCode::NoLeader));
    assert_eq!(
        cluster.run_line("health --json").expect_code(1).stdout,
        "{\"v\":1,\"healthy\":false,\"reasons\":[{\"code\":\"no_leader\",\"node\":null,\
             \"message\":\"there is no leader; 1 of 1 voters answer\"}],\"tls\":false}\n"
    );
}

#[test]
fn node_without_events_is_reported_as_older_version() {
    let cluster = FakeCluster::start(NodeBehavior::RejectRequests(RejectionCode::BadRequest));
    let output = cluster.run_line("events --json");
    assert!(output.code == 2 && output.stdout.contains("\"code\":\"unsupported\""), "{output:?}");
    assert!(output.stderr.contains("the node runs an earlier version"), "{output:?}");
}

#[test]
fn metrics_use_prometheus_text_format() {
    let cluster = FakeCluster::start(NodeBehavior::Healthy);
    let endpoints = format!("127.0.0.1:{},127.0.0.1:1", cluster.port);
    let output = raft_ctl(&["-e", &endpoints, "metrics"], b"").expect_code(0);
    let mut families = Vec::new();
    for line in output.stdout.lines() {
        if let Some(comment) = line.strip_prefix("# ") {
            let (keyword, rest) = comment.split_once(' ').unwrap();
            let (name, rest) = rest.split_once(' ').unwrap();
            match keyword {
                "HELP" => {
                    assert!(!families.contains(&name), "duplicate metric family {name}");
                    families.push(name);
                }
                "TYPE" => {
                    let is_counter = name.ends_with("_total");
                    assert_eq!(rest, if is_counter { "counter" } else { "gauge" }, "{line}");
                }
                _ => panic!("{line}"),
            }
            continue;
        }
        let (name, rest) = line.split_once('{').unwrap();
        assert_eq!(Some(&name), families.last(), "a sample must follow the header of its family");
        let (labels, value) = rest.rsplit_once("} ").unwrap();
        assert!(labels.split(',').all(|label| label.contains("=\"") && label.ends_with('"')));
        assert!(value.parse::<f64>().is_ok(), "{line}");
    }
    for line in [
        "raft_up{node=\"1\"} 1",
        "raft_up{node=\"127.0.0.1:1\"} 0",
        "raft_is_leader{node=\"1\"} 1",
        "raft_term{node=\"1\"} 7",
        "raft_sync_p99_seconds{node=\"1\"} 0.00025",
        "raft_version_info{node=\"1\",version=\"0.1.0\"} 1",
    ] {
        assert!(output.stdout.lines().any(|printed| printed == line), "{line}\n{}", output.stdout);
    }
    let output = cluster.run_line("metrics --json");
    let first_line = "{\"name\":\"raft_up\",\"labels\":{\"node\":\"1\"},\"value\":1}\n";
    assert!(output.stdout.starts_with(first_line), "{}", output.stdout);
}

#[test]
fn nodes_with_same_id_have_distinct_samples() {
    let (old_node, new_node) =
        (FakeCluster::start(NodeBehavior::Healthy), FakeCluster::start(NodeBehavior::Leaderless));
    let endpoints = format!("127.0.0.1:{},127.0.0.1:{}", old_node.port, new_node.port);
    let output = raft_ctl(&["-e", &endpoints, "metrics"], b"");
    let mut samples = BTreeSet::new();
    for line in output.stdout.lines().filter(|line| !line.starts_with('#')) {
        let (series, _) = line.rsplit_once(' ').unwrap();
        assert!(samples.insert(series), "duplicate sample {series}");
    }
    let new_node_sample = format!("raft_up{{address=\"127.0.0.1:{}\",node=\"1\"}}", new_node.port);
    assert!(
        samples.contains("raft_up{node=\"1\"}") && samples.contains(&*new_node_sample),
        "{}",
        output.stdout
    );
}

#[test]
fn metrics_report_problems_and_unreachable_nodes() {
    let cluster = FakeCluster::start(NodeBehavior::RejectRequests(RejectionCode::NoLeader));
    cluster
        .run_line("metrics")
        .expect_code(0)
        .expect_stdout("\nraft_problem{code=\"no_leader\",node=\"\"} 1\n");
    raft_ctl(&["-e", "127.0.0.1:1", "metrics"], b"")
        .expect_code(3)
        .expect_stdout("\nraft_up{node=\"127.0.0.1:1\"} 0\n");
}

#[test]
fn wait_returns_once_leader_exists_or_entry_is_applied() {
    let cluster = FakeCluster::start(NodeBehavior::Healthy);
    let output = cluster.run_line("wait --leader --json");
    assert_eq!(
        (output.code, output.stdout.as_str()),
        (0, "{\"v\":1,\"outcome\":\"ok\",\"leader\":1,\"term\":7,\"applied\":0}\n")
    );
    cluster.run_ok("put k v");
    let output = cluster.run_line("wait --applied 1");
    assert_eq!((output.code, output.stdout.as_str()), (0, "applied 1\n"));
    cluster.run_line("wait --applied 2 -t 1s").expect_code(4);
}

#[test]
fn wait_ignores_removed_node_listed_in_config() {
    let cluster = FakeCluster::start(NodeBehavior::Healthy);
    cluster.run_ok("put k v");
    let file = tempfile::NamedTempFile::new().unwrap();
    let port = cluster.port;
    let text = format!(
        "[Nodes]\nNode1 = A\nNode2 = B\n[Node.A]\nHost = 127.0.0.1\nPort = {port}\n\
         [Node.B]\nHost = 127.0.0.1\nPort = 1\n"
    );
    std::fs::write(file.path(), text).unwrap();
    let file = file.path().to_str().unwrap();
    let output = raft_ctl(&["-c", file, "wait", "--applied", "1"], b"");
    assert_eq!((output.code, output.stdout.as_str()), (0, "applied 1\n"), "{}", output.stderr);
}

#[test]
fn hash_and_transfer_leader_print_json() {
    let cluster = FakeCluster::start(NodeBehavior::Healthy);
    assert_eq!(
        cluster.run_ok("hash --json"),
        "{\"v\":1,\"agree\":true,\"index\":0,\"nodes\":[{\"id\":1,\"up\":true,\
             \"state_hash\":\"00000000000000000000000000001234\",\"state_hash_index\":0}]}\n"
    );
    assert_eq!(
        cluster.run_ok("transfer-leader 3 --json"),
        "{\"v\":1,\"outcome\":\"ok\",\"dry_run\":false,\"leader\":3,\"term\":8,\"to\":3}\n"
    );
}

#[test]
fn ping_reports_round_trip_time() {
    let cluster = FakeCluster::start(NodeBehavior::Healthy);
    let output = cluster.run_line("ping --count 3 --json").expect_code(0);
    let prefix = "{\"v\":1,\"count\":3,\"nodes\":[{\"id\":null,\"label\":null,\
                \"address\":\"127.0.0.1:PORT\",\"up\":true,\"min_seconds\":";
    assert!(output.stdout.starts_with(prefix), "{}", output.stdout);
}

#[test]
fn bench_json_has_documented_keys() {
    let cluster = FakeCluster::start(NodeBehavior::Healthy);
    for operation in ["put", "get", "mixed"] {
        let load_args = "--clients 4 --depth 4 --keys 100 --seconds 1 --warm-up 0";
        let output = cluster
            .run_line(&format!("bench {operation} {load_args} --no-limits --json"))
            .expect_code(0);
        let prefix = format!(
            "{{\"v\":1,\"system\":\"raft\",\"version\":\"{}\",\"op\":\"{operation}\",\"nodes\":1,",
            env!("CARGO_PKG_VERSION")
        );
        assert!(output.stdout.starts_with(&prefix), "{}", output.stdout);
        let keys = "clients depth key_size value_size keys seconds ops_per_second p50_us p90_us \
                    p99_us p999_us max_us errors limits generator";
        for key in split_args(keys) {
            assert!(output.stdout.contains(&format!("\"{key}\":")), "{key}: {}", output.stdout);
        }
        assert!(output.stdout.contains("\"errors\":0,"), "{}", output.stdout);
    }
}

#[test]
fn bench_verifies_acknowledged_writes_and_plots_latencies() {
    let cluster = FakeCluster::start(NodeBehavior::Healthy);
    let directory = tempfile::tempdir().unwrap();
    let plot = directory.path().join("latency.svg");
    let args = "bench mixed --clients 4 --depth 4 --keys 100 --zipf 1.1 --read-ratio 0.5 \
                     --seconds 1 --warm-up 0 --no-limits --check --json --plot";
    let mut args: Vec<&str> = args.split_whitespace().collect();
    args.push(plot.to_str().unwrap());
    let output = cluster.run(&args).expect_code(0);
    let check = "\"check\":{\"keys\":100,\"lost\":0,\"wrong\":0,\"findings\":[]}";
    assert!(output.stdout.contains(check), "{}", output.stdout);
    let svg = std::fs::read_to_string(plot).unwrap();
    assert!(svg.starts_with("<svg ") && svg.ends_with("</svg>\n"), "{svg}");
    assert_eq!(svg.matches("<polyline").count(), 5, "two curves over time, and all, put and get");
}

#[test]
fn open_loop_bench_does_not_exceed_its_rate() {
    let cluster = FakeCluster::start(NodeBehavior::Healthy);
    let load_args = "--clients 2 --depth 8 --rate 500 --seconds 2 --warm-up 0";
    let output =
        cluster.run_line(&format!("bench put {load_args} --no-limits --json")).expect_code(0);
    let rate = output.stdout.split("\"ops_per_second\":").nth(1).unwrap();
    let rate: f64 = rate.split(',').next().unwrap().parse().unwrap();
    // A busy host can lower the rate, but never raise it.
    assert!((50.0..=510.0).contains(&rate), "{rate}");
}

#[test]
fn stale_reads_say_if_the_data_age_is_unknown() {
    let cluster = FakeCluster::start(NodeBehavior::Healthy);
    cluster.run_ok("put k v");
    let output = cluster.run_line("get k --consistency stale");
    assert_eq!((output.code, output.stdout.as_str()), (0, "v\n"));
    let note = "note: stale: the data may be of any age, although the node heard from a leader 1.5 s ago\n";
    assert_eq!(output.stderr, note);
    assert_eq!(cluster.run_line("scan --consistency stale").stderr, note);
    for command in ["get", "scan"] {
        let output = cluster
            .run(&[command, "k", "--consistency", "stale", "--json"])
            .expect_stdout("\"age_seconds\":1.5,\"data_age_seconds\":null");
        assert_eq!(output.stderr, "");
    }
    assert_eq!(cluster.run_line("get k").stderr, "");
    assert_eq!(cluster.run_line("get k --consistency lease").stderr, "");
}
