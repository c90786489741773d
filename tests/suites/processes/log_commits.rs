//! Tests that `raft-ctl log` and `meta show` distinguish committed entries from the others.

use raft_test_cluster::harness::{
    Cluster, ClusterSpec, assert_contains, copy_directory, make_leader, number_after,
};

#[test]
fn write_without_quorum_is_never_shown_as_applied() {
    let mut cluster = Cluster::start_and_elect(&ClusterSpec::STABLE_LEADER);
    make_leader(&cluster, 1);
    let committed = number_after(&cluster.ctl("put balance 100 --json"), "\"index\":");
    cluster.node(2).kill();
    cluster.node(3).kill();
    cluster.try_ctl("-n 1 put balance 999 --timeout 2s").expect_code(5);
    cluster.node(1).shut_down();

    let json = cluster.ctl("-n 1 log dump --key balance --replay --json");
    let [kept, lost] = json.lines().collect::<Vec<_>>()[..] else { panic!("{json}") };
    assert_contains(kept, &[r#""committed":true"#, r#""result":"applied""#]);
    assert_contains(
        lost,
        &[r#""committed":false"#, r#""result":"possibly_uncommitted""#, r#""would_apply":true"#],
    );
    assert!(!lost.contains("applied"), "{lost}");
    let lost_index = number_after(lost, "\"index\":");
    let commit = number_after(&cluster.ctl("-n 1 meta show --json"), "\"commit\":");
    assert!((committed..lost_index).contains(&commit), "{commit}");

    let lines = [r#"put   "balance" = "100""#, r#"put   UNCOMMITTED? "balance" = "999""#];
    for command in ["dump", "dump --replay", "tail"] {
        let text = cluster.ctl(&format!("-n 1 log {command} --key balance"));
        assert_contains(&text, &[&format!("  commit {commit}"), lines[0], lines[1]]);
    }
    for command in ["log ls", "log stat", "log verify", "log diff data/1", "meta show"] {
        let text = cluster.ctl(&format!("-n 1 {command}"));
        assert_contains(&text, &[&format!("up to entry {commit};")]);
        let json = cluster.ctl(&format!("-n 1 {command} --json"));
        assert_eq!(number_after(&json, "\"commit\":"), commit, "{command}");
    }
    assert_contains(&cluster.ctl(&format!("-n 1 log show {lost_index}")), &["possibly not"]);

    // Of these two nodes, only node 1 can win, and then commits the write after all.
    let mut tail = cluster.start_ctl("-n 1 log tail --follow --key balance");
    tail.wait_for_output(lines[1]);
    cluster.start_node(1);
    cluster.start_node(2);
    tail.wait_for_output("now committed");
}

#[test]
fn copied_log_directory_is_read_without_a_commit_index() {
    let mut cluster = Cluster::start_and_elect(&ClusterSpec::SINGLE_NODE);
    cluster.ctl("put key value");
    cluster.node(1).shut_down();
    copy_directory(&cluster.data_directory(1).join("log"), &cluster.directory().join("copy"));
    let text = cluster.ctl("log dump copy --replay");
    assert_contains(&text, &["commit unknown", r#"put   UNCOMMITTED? "key" = "value""#]);
    assert_contains(&cluster.ctl("log verify copy"), &["are intact", "only the whole directory"]);
    assert_contains(&cluster.ctl("log diff copy data/1"), &["equal"]);
    assert_eq!(cluster.ctl("log dump data/1/log"), cluster.ctl("log dump data/1"));
}
