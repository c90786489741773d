//! Snapshots: they are the same on every node, are sent to followers that lag too far, load at a
//! start, and are checked.

use std::fs;
use std::path::{Path, PathBuf};

use raft_client::Pipeline;
use raft_model::Index;
use raft_state::kv::Operation;
use raft_test_cluster::harness::{
    Cluster, NOTHING_STAYS, Shape, assert_contains, field, files, flip, run, wait_for,
};

use crate::load::Load;

/// How many keys the tests overwrite again and again: the log grows, the state doesn't.
pub(crate) const KEYS: usize = 1000;

/// Puts `count` values of this many bytes, and waits until all are acknowledged.
pub(crate) fn put_many(pipeline: &mut Pipeline, count: usize, value_bytes: usize) {
    let mut value = vec![b'v'; value_bytes];
    for number in 0..count {
        let digits = number.to_string();
        value[..digits.len()].copy_from_slice(digits.as_bytes());
        let key = format!("key-{}", number % KEYS);
        let put = Operation::Put { key: key.as_bytes(), value: &value };
        while pipeline.submit(&put).is_none() {
            receive(pipeline).expect("it is full");
        }
    }
    while receive(pipeline).is_some() {}
}

fn receive(pipeline: &mut Pipeline) -> Option<()> {
    let received = wait_for("a change to be answered", || pipeline.receive().ok());
    received.map(|(_, result)| {
        result.expect("nothing stands in the way of a put");
    })
}

/// The name of a file, without its directory.
fn name(path: &Path) -> String {
    path.file_name().expect("it has a name").to_string_lossy().into_owned()
}

/// Makes every node take a snapshot, and waits until it is the newest one of each.
#[track_caller]
pub(crate) fn take_snapshot(cluster: &Cluster) -> Index {
    take_snapshot_without(cluster, None)
}

/// The same while a node is away.
#[track_caller]
fn take_snapshot_without(cluster: &Cluster, away: Option<u16>) -> Index {
    cluster.ctl("snapshot trigger");
    wait_for("all nodes to have the same newest snapshot", || {
        let newest = |id| Some(cluster.status(id)?.snapshot);
        let running = cluster.ids().filter(|id| Some(*id) != away);
        let all: Option<Vec<Index>> = running.map(newest).collect();
        let all = all?;
        all.iter().all(|index| *index == all[0]).then_some(all[0])
    })
}

/// Triggers snapshots until a condition holds. No fixed number will do: a trigger waits only for the leader,
/// and a follower that still writes one snapshot leaves the next out.
#[track_caller]
pub(crate) fn take_snapshots_until(cluster: &Cluster, what: &str, is_done: impl Fn() -> bool) {
    wait_for(what, || {
        if is_done() {
            return Some(());
        }
        cluster.try_ctl("snapshot trigger");
        None
    });
}

/// Triggers snapshots until the logs of these nodes begin after this entry. Its segment must be complete.
#[track_caller]
pub(crate) fn compact_logs(cluster: &Cluster, ids: &[u16], through: Index) {
    let is_compacted = |id: &u16| cluster.status(*id).is_some_and(|status| status.first > through);
    take_snapshots_until(cluster, "the logs to be compacted", || ids.iter().all(is_compacted));
}

/// Flips a bit in the middle of a file.
fn damage(path: &Path) {
    flip(path, fs::metadata(path).expect("it is there").len() / 2);
}

/// Waits until the logs of all running nodes begin after this entry.
#[track_caller]
fn wait_until_compacted(cluster: &mut Cluster, through: Index) {
    for id in cluster.ids() {
        if cluster.runs(id) {
            wait_for("the log to be compacted", || {
                (cluster.status(id)?.first > through).then_some(())
            });
        }
    }
}

#[test]
fn snapshots_of_one_entry_are_the_same_byte_for_byte_on_all_nodes() {
    let cluster = Cluster::start(&Shape::default());
    cluster.client().put_until_done("greeting", "hello");
    put_many(&mut cluster.pipeline("loader"), 3000, 100);
    let index = take_snapshot(&cluster);
    let snapshots = cluster.ids().map(|id| files(&cluster, id, "snapshots", "snap"));
    let snapshots: Vec<Vec<PathBuf>> = snapshots.collect();
    let first = &snapshots[0][0];
    let bytes = fs::read(first).expect("it can be read");
    assert!(bytes.len() > 100 * KEYS, "{} bytes hold the state", bytes.len());
    for of_node in &snapshots {
        assert_eq!(of_node.len(), 1);
        assert_eq!(name(&of_node[0]), name(first));
        assert!(fs::read(&of_node[0]).expect("it can be read") == bytes, "they differ");
    }
    let listed = cluster.ctl("snapshot ls --json");
    assert!(listed.contains("\"agree\":true"), "{listed}");
    assert_eq!(listed.matches(&format!("\"index\":{index},")).count(), 3, "{listed}");
}

#[test]
fn who_was_away_for_longer_than_the_log_reaches_is_sent_the_state_and_starts_from_it() {
    let mut cluster = Cluster::start_with(
        &Shape::default(),
        &format!("{NOTHING_STAYS}\nMinLogSize = 1MiB\nLogRatio = 1"),
    );
    let mut pipeline = cluster.pipeline("loader");
    put_many(&mut pipeline, KEYS, 200);
    let leader = cluster.wait_for_leader();
    let away = cluster.ids().find(|id| *id != leader).expect("others follow");
    cluster.wait_until_all_have_caught_up();
    let had = cluster.wait_for_status(away).last;
    cluster.node(away).shut_down();
    put_many(&mut pipeline, 100_000, 200);
    for id in cluster.ids().filter(|id| *id != away) {
        wait_for("what the other one needs to be gone", || {
            (cluster.status(id)?.first > had.next()).then_some(())
        });
    }

    cluster.start_node(away);
    cluster.node(away).wait_for_output("snapshot_installed");
    cluster.wait_until_all_have_caught_up();
    cluster.node(away).kill();
    cluster.client().put_until_done("greeting", "hello");
    cluster.start_node(away);
    cluster.node(away).wait_for_output(" bytes) loaded");
    cluster.wait_until_all_have_caught_up();
    let output = cluster.node(away).output();
    assert!(!output.contains("snapshot_installed"), "what it had was enough: {output}");
}

#[test]
fn a_transfer_that_a_kill_of_the_receiver_cuts_goes_on_where_it_was() {
    // Small chunks, so that it takes a while.
    let settings = "MaxInflightBytes = 64KiB";
    let mut cluster =
        Cluster::start_with(&Shape { cluster: settings, ..Shape::default() }, NOTHING_STAYS);
    let leader = cluster.wait_for_leader();
    let away = cluster.ids().find(|id| *id != leader).expect("others follow");
    cluster.wait_until_all_have_caught_up();
    cluster.node(away).kill();
    let mut pipeline = cluster.pipeline("loader");
    let part = wait_for("the node to be killed in the middle of the transfer", || {
        let had = cluster.wait_for_status(leader).last;
        for _ in 0..2 {
            put_many(&mut pipeline, KEYS, 40_000);
            // A node that still writes the snapshot before leaves this one out.
            take_snapshot_without(&cluster, Some(away));
        }
        wait_until_compacted(&mut cluster, had);
        cluster.start_node(away);
        // A transfer that is over before this thread runs again takes another round.
        let part = wait_for("a part of the snapshot to be there", || {
            let is_long = |part: &PathBuf| fs::metadata(part).is_ok_and(|it| it.len() > 2 << 20);
            let part = files(&cluster, away, "snapshots", "part").pop().filter(is_long);
            let is_over = cluster.node(away).output().contains("snapshot_installed");
            (part.is_some() || is_over).then_some(part)
        });
        cluster.node(away).kill();
        part.filter(|part| part.exists())
    });
    cluster.start_node(away);
    cluster.node(away).wait_for_output("snapshot_installed");
    cluster.wait_until_all_have_caught_up();
    let output = cluster.node(away).output();
    assert!(output.contains("what=\"goes on\""), "{output}");
    assert!(!output.contains("what=begins"), "{output}");
    assert!(!part.exists());
}

#[test]
fn a_damaged_snapshot_is_never_served_an_older_one_does_where_the_log_goes_on_from_it() {
    let mut cluster = Cluster::start_with(&Shape::default(), NOTHING_STAYS);
    let mut pipeline = cluster.pipeline("loader");
    for _ in 0..2 {
        put_many(&mut pipeline, 400, 60_000);
        take_snapshot(&cluster);
    }
    wait_until_compacted(&mut cluster, Index(1));
    cluster.wait_until_all_have_caught_up();
    cluster.node(2).shut_down();
    let kept = files(&cluster, 2, "snapshots", "snap");
    let [older, newest] = &kept[..] else { panic!("two are kept, not {kept:?}") };
    damage(newest);
    damage(older);
    let damaged = fs::read(newest).expect("it can be read");

    cluster.start_node_with(2, &["--no-repair"]);
    let verify = format!("`raft-ctl snapshot verify {}`", newest.display());
    cluster.node(2).ends_with(65, &[&name(newest), "offset 0x", "Nothing was changed", &verify]);
    assert!(fs::read(newest).expect("it can be read") == damaged, "the file was changed");
    let found = run(cluster.ctl_command("snapshot verify --json").arg(newest)).expect(7);
    assert!(found.contains("\"kind\":\"corrupt\""), "{found}");
    cluster.client_of([1, 3]).put_until_done("greeting", "the others go on");

    damage(older);
    cluster.start_node(2);
    cluster.wait_until_all_have_caught_up();
    cluster.node(2).wait_for_outputs(&["is damaged", "it is now", "was loaded"]);
    assert!(!newest.exists() && newest.with_extension("bad").exists());
}

#[test]
fn a_backup_under_load_is_whole_and_one_flipped_byte_of_it_is_found() {
    let cluster = Cluster::start(&Shape::default());
    let load = Load::running(&cluster);
    let file = cluster.directory().join("backup.snap");
    let saved = cluster.ctl("snapshot save --trigger --json backup.snap");
    load.wait_for_writes(100);
    let verified = cluster.ctl("snapshot verify --json backup.snap");
    assert_contains(
        &verified,
        &["\"verdict\":\"ok\"", field(&saved, "hash").expect("it tells it")],
    );
    damage(&file);
    let found = cluster.try_ctl("snapshot verify --json backup.snap").expect(7);
    assert!(found.contains("\"offset\":"), "{found}");
    load.stop_and_check(&cluster);
}
