//! Tests of `snapshot trigger` and `snapshot ls`.
//!
//! `retained_snapshot(index, bytes, hash)` describes a snapshot that a fake node lists. Exit codes:
//! 1 negative result, 3 no node reachable, 4 temporary failure, 6 safety check.

use raft_wire::RejectionCode;

use crate::support::{
    FakeCluster, NodeBehavior, ProcessOutput, endpoints, raft_ctl, retained_snapshot,
    terminal_output,
};

const SNAPSHOT_HASH: u128 = 0x0011_2233_4455_6677_8899_aabb_ccdd_eeff;

/// Runs the program against several nodes.
fn run_against(nodes: &[&FakeCluster], args: &[&str]) -> ProcessOutput {
    let endpoints = endpoints(nodes);
    raft_ctl(&[&["-e", &endpoints][..], args].concat(), b"")
}

/// Removes the numeric field `key`, whose value differs from run to run.
fn remove_json_field(key: &str, json: &str) -> String {
    let (before, rest) = json.split_once(&format!(",\"{key}\":")).unwrap();
    let end = rest.find([',', '}']).unwrap();
    format!("{before}{}", &rest[end..])
}

#[test]
fn trigger_requests_snapshot_from_leader() {
    let leader = FakeCluster::with_snapshots(
        2,
        NodeBehavior::Healthy,
        vec![retained_snapshot(120_000, 1_300_000_000, SNAPSHOT_HASH)],
    );
    let output = leader.run(&["snapshot", "trigger", "--json"]);
    assert_eq!(output.code, 0, "{output:?}");
    assert_eq!(
        remove_json_field("seconds", &output.stdout),
        "{\"v\":1,\"outcome\":\"ok\",\"dry_run\":false,\"index\":120000,\"term\":4,\
         \"time\":\"2026-11-23T11:05:17.000Z\",\"time_nanoseconds\":1795431917000000000,\
         \"bytes\":1300000000,\"hash\":\"00112233445566778899aabbccddeeff\"}\n"
    );
    let output = leader.run(&["snapshot", "trigger"]);
    assert!(output.stdout.starts_with("taken 120,000@4  1.2 GiB  in "), "{}", output.stdout);
    assert!(
        output.stdout.ends_with("\nhash 00112233445566778899aabbccddeeff\n"),
        "{}",
        output.stdout
    );
    let output = leader.run(&["snapshot", "trigger", "--dry-run"]);
    assert_eq!(output.stdout, "would ask node 2 for a snapshot on every node\n");
    let output = leader.run(&["snapshot", "trigger", "--dry-run", "--json"]);
    assert_eq!(output.stdout, "{\"v\":1,\"outcome\":\"ok\",\"dry_run\":true,\"leader\":2}\n");
}

#[test]
fn trigger_fails_without_leader() {
    let node = FakeCluster::start(NodeBehavior::RejectRequests(RejectionCode::NoLeader));
    for extra_args in [&[][..], &["--dry-run"]] {
        let args = [&["snapshot", "trigger", "--json", "-t", "1s"][..], extra_args].concat();
        let output = node.run(&args);
        assert_eq!(output.code, 4, "{output:?}");
        assert!(output.stdout.contains("\"code\":\"no_leader\""), "{}", output.stdout);
    }
    let output = raft_ctl(&["-e", "127.0.0.1:1", "snapshot", "trigger", "-t", "1s"], b"");
    assert_eq!(output.code, 3, "{output:?}");
}

#[test]
fn save_and_ls_report_permission_denied() {
    let node = FakeCluster::start(NodeBehavior::PermissionDenied);
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("b.snap").display().to_string();
    for command in [&["save", &file][..], &["ls"]] {
        let output = node.run(&[&["snapshot", "--json"][..], command].concat());
        assert_eq!(output.code, 6, "{output:?}");
        assert!(output.stdout.contains("\"code\":\"permission_denied\""), "{}", output.stdout);
    }
}

#[test]
fn trigger_on_follower_is_rejected() {
    let node = FakeCluster::with_snapshots(2, NodeBehavior::Follower, Vec::new());
    for extra_args in [&[][..], &["--dry-run"]] {
        let output =
            node.run(&[&["-n", "2", "snapshot", "trigger", "--json"][..], extra_args].concat());
        assert_eq!(output.code, 4, "{output:?}");
        assert!(output.stdout.contains("\"code\":\"not_leader\""), "{}", output.stdout);
        assert!(output.stderr.contains("node 2 isn't the leader: node 9 is"), "{}", output.stderr);
    }
}

#[test]
fn trigger_timeout_hints_that_snapshot_may_still_finish() {
    let leader = FakeCluster::start(NodeBehavior::Unresponsive);
    let output = leader.run(&["snapshot", "trigger", "-t", "1s", "--json"]);
    assert_eq!(output.code, 4, "{output:?}");
    assert!(output.stdout.contains("\"code\":\"timed_out\""), "{}", output.stdout);
    assert!(
        output.stderr.contains("hint: the snapshot may still be finished: `raft-ctl snapshot ls`"),
        "{}",
        output.stderr
    );
}

#[test]
fn ls_lists_snapshots_of_every_node() {
    let snapshots =
        vec![retained_snapshot(120_000, 4096, SNAPSHOT_HASH), retained_snapshot(60_000, 4096, 7)];
    let leader = FakeCluster::with_snapshots(1, NodeBehavior::Healthy, snapshots.clone());
    let other_node = FakeCluster::with_snapshots(2, NodeBehavior::Healthy, snapshots[1..].to_vec());
    let empty_node = FakeCluster::with_snapshots(3, NodeBehavior::Healthy, Vec::new());
    let output = run_against(&[&other_node, &leader, &empty_node], &["snapshot", "ls"]);
    assert_eq!(output.code, 0, "{output:?}");
    assert_eq!(
        output.stdout,
        "NODE    INDEX  TERM     AGE     SIZE  HASH\n\
         1     120,000     4  2h ago  4.0 KiB  001122334455\n\
         1      60,000     4  2h ago  4.0 KiB  000000000000\n\
         2      60,000     4  2h ago  4.0 KiB  000000000000\n\
         3           -     -       -        -  -             keeps none\n"
    );
    let output = run_against(&[&other_node], &["snapshot", "ls", "--json"]);
    let expected = format!(
        "{{\"v\":1,\"agree\":null,\"nodes\":[{{\"id\":2,\"label\":\"B\",\
         \"address\":\"127.0.0.1:{}\",\"up\":true,\"snapshots\":[{{\"index\":60000,\"term\":4,\
         \"time\":\"2026-11-23T11:05:17.000Z\",\"time_nanoseconds\":1795431917000000000,\
         \"bytes\":4096,\"hash\":\"00000000000000000000000000000007\",\
         \"age_seconds\":7200.0,\"differs\":false}}]}}]}}\n",
        other_node.port
    );
    assert_eq!(output.stdout, expected);
    let output = run_against(&[&other_node, &leader], &["snapshot", "ls", "--json"]);
    assert!(output.stdout.starts_with("{\"v\":1,\"agree\":true,\"nodes\":["), "{}", output.stdout);
}

#[test]
fn ls_needs_no_leader_and_lists_down_nodes() {
    let rejecting_node = FakeCluster::with_snapshots(
        3,
        NodeBehavior::RejectRequests(RejectionCode::NotFormed),
        vec![retained_snapshot(120_000, 4096, SNAPSHOT_HASH)],
    );
    let leaderless_node = FakeCluster::with_snapshots(
        1,
        NodeBehavior::Leaderless,
        vec![retained_snapshot(120_000, 4096, SNAPSHOT_HASH)],
    );
    let endpoints = format!("{},127.0.0.1:1", endpoints(&[&rejecting_node, &leaderless_node]));
    let output = raft_ctl(&["-e", &endpoints, "snapshot", "ls"], b"");
    assert_eq!(output.code, 0, "{output:?}");
    let lines: Vec<&str> = output.stdout.lines().collect();
    assert!(lines[1].starts_with("1            120,000     4  2h ago"), "{}", output.stdout);
    assert!(lines.iter().any(|line| line.ends_with("connection refused")), "{}", output.stdout);
    assert!(lines.iter().any(|line| line.starts_with("3  ")), "{}", output.stdout);
    let output = raft_ctl(&["-e", &endpoints, "snapshot", "ls", "--json"], b"");
    let down_json = "{\"id\":null,\"label\":null,\"address\":\"127.0.0.1:1\",\"up\":false,\
                \"error\":\"connection refused\",\"snapshots\":null}";
    assert!(output.stdout.contains(down_json), "{}", output.stdout);
    let output = raft_ctl(&["-e", "127.0.0.1:1", "snapshot", "ls", "--json"], b"");
    assert_eq!(output.code, 3, "{output:?}");
}

#[test]
fn ls_fails_if_snapshots_at_same_index_differ() {
    let start_node = |id, hash| {
        FakeCluster::with_snapshots(
            id,
            NodeBehavior::Healthy,
            vec![retained_snapshot(120_000, 1_300_000_000, hash)],
        )
    };
    let (first, second) = (start_node(1, SNAPSHOT_HASH), start_node(2, SNAPSHOT_HASH + 1));
    let output = run_against(&[&first, &second], &["snapshot", "ls"]);
    assert_eq!(output.code, 1, "{output:?}");
    assert_eq!(output.stdout.matches("  DIFFERENT\n").count(), 2, "{}", output.stdout);
    assert!(
        output.stdout.contains("\nDIFFERENT snapshots of entry 120,000: keep all"),
        "{}",
        output.stdout
    );
    let output = run_against(&[&first, &second], &["snapshot", "ls", "--json"]);
    assert_eq!(output.code, 1, "{output:?}");
    assert!(output.stdout.starts_with("{\"v\":1,\"agree\":false,"), "{}", output.stdout);
    assert_eq!(output.stdout.matches("\"differs\":true").count(), 2, "{}", output.stdout);
    let screen = terminal_output(80, &["-e", &endpoints(&[&first, &second]), "snapshot", "ls"]);
    assert!(screen.lines().all(|line| line.chars().count() <= 80), "{screen}");
}
