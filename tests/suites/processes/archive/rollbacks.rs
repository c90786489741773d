//! All nodes are put back to a copy, so they use terms and indexes again.

use std::fs;

use raft_test_cluster::harness::{
    Cluster, Process, Shape, assert_contains, copy, field, wait_until,
};
use rustix::process::Signal;

use super::damage::unpack_archive;
use super::{Archive, RECIPIENT, files_in, number, put_keys};

/// Archives 15 keys that the nodes then lose, and writes so many others while the archiver is frozen.
pub(super) fn roll_back(
    cluster: &mut Cluster,
    archive: &Archive,
    archiver: &mut Process,
    new_keys: usize,
) {
    let [data, copied] = ["data", "copied"].map(|name| cluster.directory().join(name));
    archive.wait_until_complete(cluster);
    cluster.end_all(Signal::TERM);
    copy(&data, &copied);
    cluster.start_all();
    put_keys(cluster, "lost-", 15);
    archive.wait_until_complete(cluster);
    archiver.freeze();
    cluster.end_all(Signal::TERM);
    fs::remove_dir_all(&data).expect("it can be removed");
    fs::rename(&copied, &data).expect("it can be moved");
    cluster.start_all();
    put_keys(cluster, "new-", new_keys);
}

#[track_caller]
pub(super) fn assert_both_restore(cluster: &Cluster, archive: &Archive, new_keys: usize) {
    wait_until("a second timeline", || archive.periods(cluster).len() == 2);
    let lost = archive.periods(cluster).remove(0);
    let by_time = format!("--until {}", field(&lost, "until").expect("a period has times"));
    for (options, prefix, count) in
        [("", "new-", new_keys), ("--timeline 1", "lost-", 15), (&by_time, "lost-", 15)]
    {
        let keys = archive.keys(cluster, options);
        assert!(keys.len() == count && keys.iter().all(|key| key.starts_with(prefix)), "{keys:?}");
    }
    archive.run(cluster, "verify").expect(0);
}

#[test]
fn a_new_archiver_notices_a_rollback_although_it_cannot_read_its_files() {
    let mut cluster = Cluster::elected(&Shape::LONE);
    unpack_archive(&cluster);
    let archive = Archive { target: "secret".to_owned(), ..Archive::local().quick() }
        .with_variable("RAFT_ARCHIVE_RECIPIENT", RECIPIENT)
        .with_variable("RAFT_ARCHIVE_IDENTITY", "identity.txt");
    let mut archiver = archive.follow(&cluster, "");
    roll_back(&mut cluster, &archive, &mut archiver, 40);
    archiver.kill();
    let mut archiver = archive.follow(&cluster, "");
    assert_both_restore(&cluster, &archive, 40);
    archiver.wait_for_output("rolled back");
}

#[test]
fn a_running_archiver_notices_a_rollback_and_the_lost_timeline_expires_in_time() {
    let mut cluster = Cluster::elected(&Shape::LONE);
    let archive = Archive::local().quick();
    let mut archiver = archive.follow(&cluster, "");
    roll_back(&mut cluster, &archive, &mut archiver, 3);
    archiver.signal(Signal::CONT);
    assert_both_restore(&cluster, &archive, 3);
    let in_both = number(&archive.periods(&cluster)[1], "first_index");
    let refusal = archive.run(&cluster, &format!("export --until {in_both} --json")).expect(2);
    assert_contains(&refusal, &["--timeline"]);

    archiver.kill();
    let _archiver = archive.follow(&cluster, "--keep 1s");
    wait_until("the first timeline to expire", || {
        files_in(&cluster.directory().join("archive/log"), "").is_empty()
    });
    assert_eq!(archive.keys(&cluster, "").len(), 3);
    archive.run(&cluster, "verify").expect(0);
}
