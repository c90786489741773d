//! Tests that a node stores its commit index, and that `raft-ctl log` and `meta show` distinguish
//! committed entries from the others.

use std::fs;

use raft_storage::{Inspector, RealDisk};
use raft_test_cluster::harness::{
    Cluster, ClusterSpec, assert_contains, copy_directory, make_leader, number_after, wait_for,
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

/// The commit index that node 1 would have after a power loss that tears the unsynced first page of
/// its file `lineage`.
fn synced_commit_index(cluster: &Cluster) -> u64 {
    let (original, copy) = (cluster.data_directory(1), cluster.directory().join("copy"));
    fs::create_dir_all(&copy).expect("the copy is accessible");
    for name in ["identity", "hardstate"] {
        fs::copy(original.join(name), copy.join(name)).expect("the copy is accessible");
    }
    let mut lineage = fs::read(original.join("lineage")).unwrap_or_default();
    lineage.iter_mut().take(4096).for_each(|byte| *byte = 0);
    fs::write(copy.join("lineage"), lineage).expect("the copy is accessible");
    let inspector = Inspector::open(RealDisk, &copy).expect("the copy is accessible");
    inspector.known_commits().iter().map(|id| id.index.0).max().unwrap_or(0)
}

fn write_and_await_synced_commit(cluster: &Cluster) {
    let index = number_after(&cluster.ctl("put key value --json"), "\"index\":");
    wait_for("the commit index to be synced", || {
        (synced_commit_index(cluster) >= index).then_some(())
    });
}

#[test]
fn commit_index_becomes_durable_without_an_update_of_the_hard_state() {
    let cluster = Cluster::start_and_elect(&ClusterSpec::SINGLE_NODE);
    write_and_await_synced_commit(&cluster);
    // The log thread writes this file, so writes would wait for its syncs.
    let read_hard_state = || fs::read(cluster.data_directory(1).join("hardstate")).unwrap();
    let hard_state = read_hard_state();
    write_and_await_synced_commit(&cluster);
    write_and_await_synced_commit(&cluster);
    assert!(read_hard_state() == hard_state, "the hard state was rewritten");
}

#[test]
fn commit_index_becomes_durable_even_if_lineage_file_is_unusable() {
    let mut cluster = Cluster::start_and_elect(&ClusterSpec::SINGLE_NODE);
    write_and_await_synced_commit(&cluster);
    cluster.node(1).shut_down();
    let path = cluster.data_directory(1).join("lineage");
    fs::remove_file(&path).unwrap();
    fs::create_dir(&path).unwrap();
    cluster.start_node(1);
    cluster.wait_for_leader();
    write_and_await_synced_commit(&cluster);
    write_and_await_synced_commit(&cluster);
}
