//! Tests which writes `snapshot save` puts into a backup, and what happens to a packed backup.

use std::process::Command;

use raft_test_cluster::harness::{
    Cluster, ClusterSpec, assert_contains, number_after, run, wait_until,
};
use rustix::process::Signal;

/// Runs `snapshot save`, and returns the number of keys in the file.
#[track_caller]
fn saved_key_count(cluster: &Cluster, options: &str) -> u64 {
    cluster.ctl(format!("snapshot save --force saved.snap -t 60s {options}").trim_end());
    number_after(&cluster.ctl("snapshot verify saved.snap --json"), "\"keys\":")
}

#[test]
fn saved_snapshot_has_all_acknowledged_writes_whichever_node_is_asked() {
    let cluster = Cluster::start_and_elect(&ClusterSpec::DEFAULT);
    cluster.ctl("snapshot trigger");
    let mut options = vec![String::new(), "--trigger".to_owned()];
    for id in cluster.ids() {
        let (host, port) = cluster.address(id);
        options.extend([format!("--node {id}"), format!("-e {host}:{port}")]);
    }
    for (key_count, options) in (1..).zip(options) {
        cluster.client().put_until_acked(&format!("key-{key_count}"), "value");
        assert_eq!(saved_key_count(&cluster, &options), key_count, "{options}");
    }
}

#[test]
fn follower_that_skips_the_new_snapshot_is_asked_again() {
    let mut cluster = Cluster::start_and_elect(&ClusterSpec::DEFAULT);
    let leader = cluster.wait_for_leader();
    let follower = cluster.ids().find(|id| *id != leader).unwrap();
    let leader_snapshot = |cluster: &Cluster| cluster.wait_for_status(leader).snapshot;
    cluster.node(follower).signal(Signal::STOP);
    cluster.ctl(&format!("snapshot trigger --node {leader} -t 60s"));
    cluster.client_for([leader]).put_until_acked("key", "value");
    let earlier_index = leader_snapshot(&cluster);
    let line = format!("snapshot save saved.snap --node {follower} -t 60s");
    let mut save = cluster.launch(cluster.ctl_command(&line), "snapshot save");
    wait_until("the leader's next snapshot", || leader_snapshot(&cluster) > earlier_index);
    // The follower reaches the second snapshot's entry while it writes the first.
    cluster.node(follower).signal(Signal::CONT);
    save.expect_exit(0, &[&format!("from node {follower}")]);
    assert_contains(&cluster.ctl("snapshot verify saved.snap"), &["1 key "]);
}

#[test]
fn without_a_leader_only_an_existing_snapshot_is_saved() {
    let mut cluster = Cluster::start_and_elect(&ClusterSpec::DEFAULT);
    cluster.client().put_until_acked("before", "value");
    assert_eq!(saved_key_count(&cluster, "--node 1"), 1);
    cluster.client().put_until_acked("after", "value");
    cluster.wait_for_convergence();
    [2, 3].into_iter().for_each(|id| cluster.node(id).kill());
    cluster.node(1).kill();
    cluster.start_node(1);
    cluster.wait_for_status(1);

    let output = cluster.try_ctl("snapshot save new.snap -t 1s");
    assert_contains(&output.stderr, &["--existing"]);
    output.expect_code(4);
    assert!(!cluster.directory().join("new.snap").exists());
    assert_eq!(saved_key_count(&cluster, "--existing"), 1);
    let report = cluster.ctl("snapshot save old.snap --existing");
    assert!(number_after(&report, "old, and the reachable nodes have ") > 0, "{report}");
}

#[test]
fn format_of_packed_backup_is_named() {
    let cluster = Cluster::start_and_elect(&ClusterSpec::SINGLE_NODE);
    cluster.ctl("snapshot save raft.snap");
    let script = "gzip -k raft.snap && tar -cf raft.tar raft.snap && echo '{\"key\":\"a\"}' > keys";
    run(Command::new("sh").args(["-c", script]).current_dir(cluster.directory())).expect_code(0);
    let mut new_cluster = Cluster::new(&ClusterSpec::SINGLE_NODE);
    for (file, words) in [
        ("raft.snap.gz", ["compressed with gzip", "gzip -dc"]),
        ("raft.tar", ["a tarball", "tar -xf"]),
        ("keys", ["an export", "raft-ctl import"]),
    ] {
        for command in [
            "snapshot verify FILE",
            "snapshot show FILE",
            "snapshot show FILE --keys",
            "backup ls FILE",
            "backup log FILE",
            "backup verify FILE",
            "backup export FILE",
            "backup restore FILE new.snap",
        ] {
            let output = cluster.try_ctl(&command.replace("FILE", file));
            assert_contains(&output.stderr, &words);
            output.expect_code(2);
        }
        let path = cluster.directory().join(file).display().to_string();
        new_cluster.spawn_node(1, &["--restore", &path]).expect_exit(78, &words);
    }
}
