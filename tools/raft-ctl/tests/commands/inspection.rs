//! The commands that show the cluster: what they print, and their exit codes.

use std::collections::BTreeSet;
use std::time::{Duration, SystemTime};

use raft_model::{MemberInfo, MemberRole};
use raft_wire::RefusalCode;

use crate::support::{FakeCluster, Mood, raft_ctl, voter, words};

#[test]
fn status_tells_of_every_node() {
    let cluster = FakeCluster::start(Mood::Good);
    cluster.out("put k v");
    let ran = cluster.ctl("status --json").exits(0);
    assert_eq!(
        ran.out,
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
         \"matched\":null,\"round_trip_seconds\":null,\"waits_for\":[]}],\"tls\":false}\n"
    );
    let text = cluster.ctl("status");
    let lines: Vec<&str> = text.out.lines().collect();
    assert!(
        lines[0].starts_with("cluster 6f1d2c  leader 1 \"A\" since 3d 4h (term 7)"),
        "{}",
        text.out
    );
    assert!(text.out.lines().all(|line| line.len() <= 80), "{}", text.out);
}

#[test]
fn a_node_that_is_down_has_no_figures() {
    let cluster = FakeCluster::start(Mood::Good);
    let both = format!("127.0.0.1:{},127.0.0.1:1", cluster.port);
    let ran = raft_ctl(&["-e", &both, "status", "--json"], b"").exits(0);
    let down = "{\"id\":null,\"label\":null,\"address\":\"127.0.0.1:1\",\"up\":false,\
                \"error\":\"connection refused\",\"role\":null,\"term\":null,\"commit\":null,";
    assert!(ran.out.contains(down), "{}", ran.out);
}

#[test]
fn health_misses_a_recent_backup_where_it_is_told_to_look_for_one() {
    let cluster = FakeCluster::start(Mood::Good);
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().to_str().unwrap();
    let check = || cluster.run(&["health", "--backups", path, "--json"]);
    let file = |name: &str, days: i64| {
        let (now, time) = (SystemTime::now(), Duration::from_secs(days.unsigned_abs() * 24 * 3600));
        let file = std::fs::File::create(directory.path().join(name)).unwrap();
        file.set_modified(if days < 0 { now + time } else { now - time }).unwrap();
    };
    file("unfinished.snap.new", 0);
    for (name, days, said) in [
        ("other", 0, "there is no backup"),
        ("old.snap", 3, "the newest backup is 3d 0h old"),
        // The clock was set back since.
        ("future.snap", -9, "the newest backup is 3d 0h old"),
        ("new.snap", 1, ""),
    ] {
        file(name, days);
        let ran = check();
        assert_eq!(ran.code, if said.is_empty() { 0 } else { 1 }, "{ran:?}");
        let reason =
            format!("{{\"code\":\"backup_old\",\"node\":null,\"message\":\"{path}: {said}\"}}");
        assert_eq!(ran.out.contains(&reason), !said.is_empty(), "{}", ran.out);
    }
    directory.close().unwrap();
    assert!(cluster.ctl("health --backups /no/such/place").out.contains("backup_old"));
}

#[test]
fn a_voter_that_has_lost_its_data_counts_as_down() {
    let waiting = FakeCluster::joining(0, 2);
    let cluster = FakeCluster::among(Mood::Good, &[voter(2, 99, waiting.port)]);
    let why = "it has lost its data or is new, so it has no vote. Too few voters have their data to \
               replace it. Put the latest directories back. If they are gone, restore a backup, or \
               continue from what is left with `raft-ctl recover`";
    let ran = cluster.ctl("health --json").exits(1);
    let reason = format!(
        "{{\"code\":\"data_lost\",\"node\":2,\"message\":\"node 2 127.0.0.1:{}: {why}\"}}",
        waiting.port
    );
    assert!(ran.out.contains(&reason), "{}", ran.out);
    let ran = cluster.ctl("status --json");
    assert!(ran.out.contains(&format!("\"up\":false,\"error\":\"{why}\"")), "{}", ran.out);
    assert!(ran.out.contains("\"healthy\":false"), "{}", ran.out);
    let ran = cluster.ctl("status");
    assert!(ran.out.contains("voters 1/2 up") && ran.out.contains("DOWN"), "{}", ran.out);
    let ran = cluster.ctl("metrics");
    ran.prints("raft_up{node=\"2\"} 0\n").prints("raft_problem{code=\"data_lost\",node=\"2\"} 1\n");
}

#[test]
fn who_replaces_a_lost_voter_counts_once_it_votes() {
    let second = FakeCluster::keeping(2, Mood::Following, Vec::new());
    let new = voter(2, 2, second.port);
    let joining = MemberInfo { standing: MemberRole::Joining, ..new.clone() };
    let cluster = FakeCluster::among(Mood::Good, &[voter(2, 99, second.port), joining]);
    cluster.ctl("health").prints("data_lost      node 2 replaces a lost member");
    assert!(cluster.ctl("status").out.contains("voters 1/2 up"));
    let cluster = FakeCluster::among(Mood::Good, &[new]);
    assert!(!cluster.ctl("health").out.contains("data_lost"));
    assert!(cluster.ctl("status").out.contains("voters 2/2 up"));
}

#[test]
fn members_that_are_down_lower_the_number_of_tolerated_failures() {
    let others: Vec<FakeCluster> =
        [2, 3].map(|id| FakeCluster::keeping(id, Mood::Following, Vec::new())).into();
    let [second, third] = [others[0].port, others[1].port];
    let summary = |third| {
        let cluster = FakeCluster::among(Mood::Good, &[voter(2, 2, second), voter(3, 3, third)]);
        let ran = cluster.ctl("members ls");
        ran.out.lines().find(|line| line.contains("voters up")).unwrap().to_owned()
    };
    assert_eq!(summary(third), "3 of 3 voters up; tolerates the failure of 1");
    assert_eq!(summary(1), "2 of 3 voters up; tolerates no failure");
}

#[test]
fn health_is_a_yes_or_a_list_of_reasons() {
    let cluster = FakeCluster::start(Mood::Good);
    let ran = cluster.ctl("health --json");
    let healthy = "{\"v\":1,\"healthy\":true,\"reasons\":[],\"tls\":false}\n";
    assert_eq!((ran.code, ran.out.as_str()), (0, healthy));
    let cluster = FakeCluster::start(Mood::Refusing(RefusalCode::NoLeader));
    assert_eq!(
        cluster.ctl("health --json").exits(1).out,
        "{\"v\":1,\"healthy\":false,\"reasons\":[{\"code\":\"no_leader\",\"node\":null,\
             \"message\":\"there is no leader; 1 of 1 voters answer\"}],\"tls\":false}\n"
    );
}

#[test]
fn a_node_that_records_no_events_yet_is_called_an_earlier_version() {
    let cluster = FakeCluster::start(Mood::Refusing(RefusalCode::BadRequest));
    let ran = cluster.ctl("events --json");
    assert!(ran.code == 2 && ran.out.contains("\"code\":\"unsupported\""), "{ran:?}");
    assert!(ran.err.contains("the node runs an earlier version"), "{ran:?}");
}

#[test]
fn metrics_are_what_prometheus_reads() {
    let cluster = FakeCluster::start(Mood::Good);
    let both = format!("127.0.0.1:{},127.0.0.1:1", cluster.port);
    let ran = raft_ctl(&["-e", &both, "metrics"], b"").exits(0);
    let mut families = Vec::new();
    for line in ran.out.lines() {
        if let Some(comment) = line.strip_prefix("# ") {
            let (keyword, rest) = comment.split_once(' ').unwrap();
            let (name, rest) = rest.split_once(' ').unwrap();
            match keyword {
                "HELP" => {
                    assert!(!families.contains(&name), "{name} comes twice");
                    families.push(name);
                }
                "TYPE" => {
                    let rises = name.ends_with("_total");
                    assert_eq!(rest, if rises { "counter" } else { "gauge" }, "{line}");
                }
                _ => panic!("{line}"),
            }
            continue;
        }
        let (name, rest) = line.split_once('{').unwrap();
        assert_eq!(Some(&name), families.last(), "a line stands with its family");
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
        assert!(ran.out.lines().any(|printed| printed == line), "{line}\n{}", ran.out);
    }
    let ran = cluster.ctl("metrics --json");
    let first = "{\"name\":\"raft_up\",\"labels\":{\"node\":\"1\"},\"value\":1}\n";
    assert!(ran.out.starts_with(first), "{}", ran.out);
}

#[test]
fn two_nodes_of_one_number_have_samples_of_their_own() {
    let (old, new) = (FakeCluster::start(Mood::Good), FakeCluster::start(Mood::Leaderless));
    let both = format!("127.0.0.1:{},127.0.0.1:{}", old.port, new.port);
    let ran = raft_ctl(&["-e", &both, "metrics"], b"");
    let mut samples = BTreeSet::new();
    for line in ran.out.lines().filter(|line| !line.starts_with('#')) {
        let (labels, _) = line.rsplit_once(' ').unwrap();
        assert!(samples.insert(labels), "{labels} comes twice");
    }
    let other = format!("raft_up{{address=\"127.0.0.1:{}\",node=\"1\"}}", new.port);
    assert!(samples.contains("raft_up{node=\"1\"}") && samples.contains(&*other), "{}", ran.out);
}

#[test]
fn metrics_tell_what_is_wrong_and_that_nobody_answers() {
    let cluster = FakeCluster::start(Mood::Refusing(RefusalCode::NoLeader));
    cluster.ctl("metrics").exits(0).prints("\nraft_problem{code=\"no_leader\",node=\"\"} 1\n");
    raft_ctl(&["-e", "127.0.0.1:1", "metrics"], b"")
        .exits(3)
        .prints("\nraft_up{node=\"127.0.0.1:1\"} 0\n");
}

#[test]
fn waiting_ends_when_there_is_a_leader_or_the_entry_is_applied() {
    let cluster = FakeCluster::start(Mood::Good);
    let ran = cluster.ctl("wait --leader --json");
    assert_eq!(
        (ran.code, ran.out.as_str()),
        (0, "{\"v\":1,\"outcome\":\"ok\",\"leader\":1,\"term\":7,\"applied\":0}\n")
    );
    cluster.out("put k v");
    let ran = cluster.ctl("wait --applied 1");
    assert_eq!((ran.code, ran.out.as_str()), (0, "applied 1\n"));
    cluster.ctl("wait --applied 2 -t 1s").exits(4);
}

#[test]
fn a_node_that_was_removed_is_not_waited_for_though_the_file_names_it() {
    let cluster = FakeCluster::start(Mood::Good);
    cluster.out("put k v");
    let file = tempfile::NamedTempFile::new().unwrap();
    let port = cluster.port;
    let text = format!(
        "[Nodes]\nNode1 = A\nNode2 = B\n[Node.A]\nHost = 127.0.0.1\nPort = {port}\n\
         [Node.B]\nHost = 127.0.0.1\nPort = 1\n"
    );
    std::fs::write(file.path(), text).unwrap();
    let file = file.path().to_str().unwrap();
    let ran = raft_ctl(&["-c", file, "wait", "--applied", "1"], b"");
    assert_eq!((ran.code, ran.out.as_str()), (0, "applied 1\n"), "{}", ran.err);
}

#[test]
fn hashes_are_compared_and_leadership_is_handed_over() {
    let cluster = FakeCluster::start(Mood::Good);
    assert_eq!(
        cluster.out("hash --json"),
        "{\"v\":1,\"agree\":true,\"index\":0,\"nodes\":[{\"id\":1,\"up\":true,\
             \"state_hash\":\"00000000000000000000000000001234\",\"state_hash_index\":0}]}\n"
    );
    assert_eq!(
        cluster.out("transfer-leader 3 --json"),
        "{\"v\":1,\"outcome\":\"ok\",\"dry_run\":false,\"leader\":3,\"term\":8,\"to\":3}\n"
    );
}

#[test]
fn a_ping_tells_the_round_trip() {
    let cluster = FakeCluster::start(Mood::Good);
    let ran = cluster.ctl("ping --count 3 --json").exits(0);
    let head = "{\"v\":1,\"count\":3,\"nodes\":[{\"id\":null,\"label\":null,\
                \"address\":\"127.0.0.1:PORT\",\"up\":true,\"min_seconds\":";
    assert!(ran.out.starts_with(head), "{}", ran.out);
}

#[test]
fn a_benchmark_prints_the_promised_keys() {
    let cluster = FakeCluster::start(Mood::Good);
    for operation in ["put", "get", "mixed"] {
        let load = "--clients 4 --depth 4 --keys 100 --seconds 1 --warm-up 0";
        let ran = cluster.ctl(&format!("bench {operation} {load} --no-limits --json")).exits(0);
        let head = format!(
            "{{\"v\":1,\"system\":\"raft\",\"version\":\"{}\",\"op\":\"{operation}\",\"nodes\":1,",
            env!("CARGO_PKG_VERSION")
        );
        assert!(ran.out.starts_with(&head), "{}", ran.out);
        let keys = "clients depth key_size value_size keys seconds ops_per_second p50_us p90_us \
                    p99_us p999_us max_us errors limits generator";
        for key in words(keys) {
            assert!(ran.out.contains(&format!("\"{key}\":")), "{key}: {}", ran.out);
        }
        assert!(ran.out.contains("\"errors\":0,"), "{}", ran.out);
    }
}

#[test]
fn a_benchmark_reads_back_what_was_acknowledged_and_draws_its_latencies() {
    let cluster = FakeCluster::start(Mood::Good);
    let directory = tempfile::tempdir().unwrap();
    let plot = directory.path().join("latency.svg");
    let arguments = "bench mixed --clients 4 --depth 4 --keys 100 --zipf 1.1 --read-ratio 0.5 \
                     --seconds 1 --warm-up 0 --no-limits --check --json --plot";
    let mut arguments: Vec<&str> = arguments.split_whitespace().collect();
    arguments.push(plot.to_str().unwrap());
    let ran = cluster.run(&arguments).exits(0);
    let check = "\"check\":{\"keys\":100,\"lost\":0,\"wrong\":0,\"findings\":[]}";
    assert!(ran.out.contains(check), "{}", ran.out);
    let picture = std::fs::read_to_string(plot).unwrap();
    assert!(picture.starts_with("<svg ") && picture.ends_with("</svg>\n"), "{picture}");
    assert_eq!(picture.matches("<polyline").count(), 3, "all, put and get");
}

#[test]
fn an_open_loop_keeps_to_its_rate() {
    let cluster = FakeCluster::start(Mood::Good);
    let load = "--clients 2 --depth 8 --rate 500 --seconds 2 --warm-up 0";
    let ran = cluster.ctl(&format!("bench put {load} --no-limits --json")).exits(0);
    let rate = ran.out.split("\"ops_per_second\":").nth(1).unwrap();
    let rate: f64 = rate.split(',').next().unwrap().parse().unwrap();
    // A busy machine makes this slower, but never faster.
    assert!((50.0..=510.0).contains(&rate), "{rate}");
}

#[test]
fn stale_reads_say_how_old_they_are() {
    let cluster = FakeCluster::start(Mood::Good);
    cluster.out("put k v");
    let ran = cluster.ctl("get k --consistency stale");
    assert_eq!((ran.code, ran.out.as_str()), (0, "v\n"));
    assert_eq!(ran.err, "note: stale: the node heard from a leader 1.5 s ago\n");
    let ran = cluster.ctl("scan --consistency stale");
    assert_eq!(ran.err, "note: stale: the node heard from a leader 1.5 s ago\n");
    for command in ["get", "scan"] {
        let ran = cluster
            .run(&[command, "k", "--consistency", "stale", "--json"])
            .prints("\"age_seconds\":1.5");
        assert_eq!(ran.err, "");
    }
    assert_eq!(cluster.ctl("get k").err, "");
    assert_eq!(cluster.ctl("get k --consistency lease").err, "");
}
