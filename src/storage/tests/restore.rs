//! Directories that begin with the state of a restored cluster.

use super::*;

const BYTES: usize = 150_000;

/// The last entry of the old cluster.
const LAST: LogId = LogId::new(Term(3), Index(500));

/// The snapshot of the old cluster, as the bootstrap entry names it.
fn saved() -> SnapshotId {
    SnapshotId { last: LAST, bytes: 999, hash: 0x1234 }
}

fn beginning() -> Beginning {
    let mut sink = sink();
    sink.take(&payload(LAST, BYTES)).unwrap();
    sink.finish().unwrap();
    Beginning { last: LAST, time: LogTime(1500), source: Image::new(LAST, BYTES), sink }
}

/// Opens an empty directory and restores it as a part of cluster 5.
fn restore(disk: &LosableDisk) -> Result<Recovered<LosableDisk>, StorageError> {
    unformed(disk, options())?.restore(beginning(), &bootstrap_that(5, Some(saved())))
}

/// The head of the snapshot that the cluster with this id begins with.
fn head(cluster: u128) -> SnapshotHead {
    let bootstrap = bootstrap_that(cluster, Some(saved()));
    let configuration = (Index(1), bootstrap.bootstrap().configuration.clone());
    let (last, time, epoch) = (LAST, LogTime(1500), bootstrap.bootstrap().epoch);
    let cluster = ClusterId(cluster);
    SnapshotHead { cluster, epoch, last, time, configuration, founding: bootstrap }
}

/// Checks that a restored directory is complete and that the node can write.
fn check(mut found: Recovered<LosableDisk>, cluster: u128) {
    assert_eq!(found.cluster, ClusterId(cluster));
    assert_eq!(found.identity.cluster, Some((found.cluster, found.epoch)));
    assert_eq!(found.bootstrap, bootstrap_that(cluster, Some(saved())));
    let Restored { base, last, runs, hard_state, last_time, .. } = &found.restored;
    assert_eq!((*base, *last, runs.len()), (LAST, LAST.index, 0));
    assert_eq!((*hard_state, *last_time), (in_term(LAST.term.0), LogTime(1500)));
    assert_eq!(found.restored.configurations, [head(cluster).configuration]);
    let loaded = found.snapshot.take().expect("the cluster begins with a snapshot");
    assert_eq!((loaded.id, &loaded.head), (found.restored.snapshots[0], &head(cluster)));
    assert!(contents(loaded.sink) == payload(LAST, BYTES));
    append(&mut found.writer, LAST, commands(4, 501, 3, 100));
}

#[test]
fn a_restored_directory_has_the_state_and_goes_on_after_it() {
    let disk = LosableDisk::new();
    check(restore(&disk).unwrap(), 5);
    let disk = disk.after_power_cut(&mut || false);
    assert!(disk.bytes(&path(LAST)) == file(&head(5), &payload(LAST, BYTES)));
    let mut node = start(&disk).unwrap();
    assert_eq!((node.restored.base, node.restored.last), (LAST, Index(503)));
    assert_eq!(node.restored.snapshots.len(), 1);
    assert_eq!(all_entries(&mut node.files, 501, Index(503)).len(), 3);
}

#[test]
fn all_nodes_of_a_restored_cluster_have_the_same_bytes_of_its_snapshot() {
    let of_node = |number: u16| {
        let disk = LosableDisk::new();
        let (id, incarnation) = (node(number), Incarnation(number.into()));
        let options = OpenOptions { node: id, incarnation, seed: number.into(), ..options() };
        let unformed = unformed(&disk, options).unwrap();
        unformed.restore(beginning(), &bootstrap_that(5, Some(saved()))).unwrap();
        disk.bytes(&path(LAST))
    };
    assert!(of_node(1) == of_node(2));
}

/// After a crash, the directory is empty and can be restored again, or it is already restored.
/// Returns whether it was restored.
fn go_on(after: &LosableDisk, what: &str) -> bool {
    let is_formed = match open(after, options()).unwrap_or_else(|error| panic!("{what}: {error}")) {
        Opened::Formed(found) => {
            check(*found, 5);
            true
        }
        Opened::Unformed(unformed) => {
            let bootstrap = bootstrap_that(6, Some(saved()));
            check(unformed.restore(beginning(), &bootstrap).unwrap(), 6);
            false
        }
    };
    let again = start(&after.after_power_cut(&mut || false)).unwrap();
    assert_eq!((again.restored.base, again.restored.last), (LAST, Index(503)), "{what}");
    is_formed
}

#[test]
fn a_crash_at_every_operation_leaves_an_empty_directory_or_a_restored_one() {
    let (mut empty, mut formed) = (0, 0);
    for (number, disk) in interrupted(&LosableDisk::new(), Trouble::PowerGoes, restore) {
        for after in outcomes(&disk, 0..8) {
            match go_on(&after, &format!("operation {number}")) {
                true => formed += 1,
                false => empty += 1,
            }
        }
    }
    assert!(empty > 50 && formed > 50, "{empty} {formed}");
}

#[test]
fn an_error_of_any_operation_is_reported_and_leaves_an_empty_directory_or_a_restored_one() {
    for (number, disk) in interrupted(&LosableDisk::new(), Trouble::Fails, restore) {
        for after in outcomes(&disk, 0..3) {
            go_on(&after, &format!("operation {number}"));
        }
    }
}

#[test]
fn a_crash_at_every_operation_of_the_start_that_finishes_a_restore_changes_nothing() {
    let reopen = |disk: &LosableDisk| open(disk, options());
    for (number, disk) in interrupted(&LosableDisk::new(), Trouble::PowerGoes, restore) {
        for crashed in outcomes(&disk, number % 5..number % 5 + 1) {
            for (second, disk) in interrupted(&crashed, Trouble::PowerGoes, reopen) {
                let after = disk.after_power_cut(&mut Bits::keeper(number + second));
                go_on(&after, &format!("operations {number} and {second}"));
            }
        }
    }
}

/// A directory whose restore was interrupted after the snapshot got its final name.
fn cut_short() -> LosableDisk {
    interrupted(&LosableDisk::new(), Trouble::PowerGoes, restore)
        .map(|(_, disk)| disk.after_power_cut(&mut || true))
        .find(|disk| !disk.files_with("snap").is_empty() && disk.files_with("seg").is_empty())
        .expect("the snapshot is there before the log")
}

#[test]
fn a_restore_that_was_cut_short_is_finished_and_said_so() {
    let node = start(&cut_short()).unwrap();
    let says = |note: &String| note.contains("an interrupted bootstrap was finished");
    assert!(node.report.notes.iter().any(says), "{:?}", node.report.notes);
    check(node, 5);
}

#[test]
fn a_damaged_snapshot_of_a_restore_that_was_cut_short_is_refused() {
    for offset in [100, 5000, 150_000] {
        let disk = cut_short();
        disk.damage(&path(LAST), |bytes| bytes[offset] ^= 1);
        let error = start(&disk).unwrap_err();
        assert_eq!(error.class(), ErrorClass::Corrupt, "{error}");
        assert_eq!(start(&disk).unwrap_err().to_string(), error.to_string());
    }
}

#[test]
fn a_disk_without_room_for_the_state_leaves_an_empty_directory() {
    let disk = LosableDisk::new();
    disk.leave_free(150_000);
    let Err(error) = restore(&disk) else { panic!("there was room") };
    assert_eq!(error.class(), ErrorClass::NoSpace, "{error}");
    disk.make_room();
    let after = disk.after_process_end();
    assert!(!go_on(&after, "without room"));
}
