//! Tests initializing a data directory from a backup.

use super::*;

const PAYLOAD_BYTES: usize = 150_000;

/// The last entry of the old cluster.
const LAST_ENTRY: LogId = LogId::new(Term(3), Index(500));

/// The id of the old cluster's snapshot, as recorded in the bootstrap entry.
fn backup_id() -> SnapshotId {
    SnapshotId { last: LAST_ENTRY, bytes: 999, hash: 0x1234 }
}

fn restore_state() -> RestoreState {
    let mut sink = new_sink();
    sink.take(&payload(LAST_ENTRY, PAYLOAD_BYTES)).unwrap();
    sink.finish().unwrap();
    RestoreState {
        last: LAST_ENTRY,
        time: LogTime(1500),
        source: TestSource::new(LAST_ENTRY, PAYLOAD_BYTES),
        sink,
    }
}

/// Opens an empty directory and restores it as a part of cluster 5.
fn restore(disk: &FaultyDisk) -> Result<RecoveredStorage<FaultyDisk>, StorageError> {
    open_empty(disk, options())?
        .restore(restore_state(), &bootstrap_entry_with(5, Some(backup_id())))
}

/// The header of the given cluster's initial snapshot.
fn restored_header(cluster: u128) -> SnapshotHeader {
    let bootstrap = bootstrap_entry_with(cluster, Some(backup_id()));
    let configuration = (Index(1), bootstrap.bootstrap().configuration.clone());
    let (last, time, epoch) = (LAST_ENTRY, LogTime(1500), bootstrap.bootstrap().epoch);
    let cluster = ClusterId(cluster);
    SnapshotHeader { cluster, epoch, last, time, configuration, founding: bootstrap }
}

/// Checks that a restored directory is complete and that the node can write.
fn assert_restored(mut node: RecoveredStorage<FaultyDisk>, cluster: u128) {
    assert_eq!(node.cluster, ClusterId(cluster));
    assert_eq!(node.identity.cluster, Some((node.cluster, node.epoch)));
    assert_eq!(node.bootstrap, bootstrap_entry_with(cluster, Some(backup_id())));
    let InitialState { base, last, runs, hard_state, last_time, .. } = &node.initial_state;
    assert_eq!((*base, *last, runs.len()), (LAST_ENTRY, LAST_ENTRY.index, 0));
    assert_eq!((*hard_state, *last_time), (hard_state_in_term(LAST_ENTRY.term.0), LogTime(1500)));
    assert_eq!(node.initial_state.configurations, [restored_header(cluster).configuration]);
    let loaded = node.snapshot.take().expect("the cluster begins with a snapshot");
    assert_eq!(
        (loaded.id, &loaded.head),
        (node.initial_state.snapshots[0], &restored_header(cluster))
    );
    assert!(sink_payload(loaded.sink) == payload(LAST_ENTRY, PAYLOAD_BYTES));
    append(&mut node.writer, LAST_ENTRY, commands(4, 501, 3, 100));
}

#[test]
fn restored_directory_has_state_and_accepts_entries() {
    let disk = FaultyDisk::new();
    assert_restored(restore(&disk).unwrap(), 5);
    let disk = disk.after_power_loss(&mut || false);
    assert!(
        disk.device_bytes(&snapshot_path(LAST_ENTRY))
            == encode_snapshot(&restored_header(5), &payload(LAST_ENTRY, PAYLOAD_BYTES))
    );
    let mut node = start(&disk).unwrap();
    assert_eq!((node.initial_state.base, node.initial_state.last), (LAST_ENTRY, Index(503)));
    assert_eq!(node.initial_state.snapshots.len(), 1);
    assert_eq!(read_entries(&mut node.file_worker, 501, Index(503)).len(), 3);
}

#[test]
fn restored_snapshot_is_identical_on_all_nodes() {
    let snapshot_bytes = |raw_id: u16| {
        let disk = FaultyDisk::new();
        let (id, incarnation) = (node_id(raw_id), Incarnation(raw_id.into()));
        let options = OpenOptions { node: id, incarnation, seed: raw_id.into(), ..options() };
        let empty = open_empty(&disk, options).unwrap();
        empty.restore(restore_state(), &bootstrap_entry_with(5, Some(backup_id()))).unwrap();
        disk.device_bytes(&snapshot_path(LAST_ENTRY))
    };
    assert!(snapshot_bytes(1) == snapshot_bytes(2));
}

/// Checks that after a crash the directory is either restored, or empty and restorable. Returns
/// whether it was already restored.
fn recover_or_restore(crashed_disk: &FaultyDisk, context: &str) -> bool {
    let was_restored =
        match open(crashed_disk, options()).unwrap_or_else(|error| panic!("{context}: {error}")) {
            OpenOutcome::Recovered(node) => {
                assert_restored(*node, 5);
                true
            }
            OpenOutcome::Empty(empty) => {
                let bootstrap = bootstrap_entry_with(6, Some(backup_id()));
                assert_restored(empty.restore(restore_state(), &bootstrap).unwrap(), 6);
                false
            }
        };
    let restarted = start(&crashed_disk.after_power_loss(&mut || false)).unwrap();
    assert_eq!(
        (restarted.initial_state.base, restarted.initial_state.last),
        (LAST_ENTRY, Index(503)),
        "{context}"
    );
    was_restored
}

#[test]
fn restore_is_atomic_under_crashes() {
    let (mut empty_count, mut restored_count) = (0, 0);
    for (fault_op, disk) in failed_runs(&FaultyDisk::new(), DiskFault::PowerLoss, restore) {
        for crashed_disk in crash_outcomes(&disk, 0..8) {
            if recover_or_restore(&crashed_disk, &format!("operation {fault_op}")) {
                restored_count += 1
            } else {
                empty_count += 1
            }
        }
    }
    assert!(empty_count > 50 && restored_count > 50, "{empty_count} {restored_count}");
}

#[test]
fn restore_is_atomic_under_io_errors() {
    for (fault_op, disk) in failed_runs(&FaultyDisk::new(), DiskFault::IoError, restore) {
        for crashed_disk in crash_outcomes(&disk, 0..3) {
            recover_or_restore(&crashed_disk, &format!("operation {fault_op}"));
        }
    }
}

#[test]
fn restore_survives_crash_during_recovery() {
    let reopen = |disk: &FaultyDisk| open(disk, options());
    for (fault_op, disk) in failed_runs(&FaultyDisk::new(), DiskFault::PowerLoss, restore) {
        for crashed in crash_outcomes(&disk, fault_op % 5..fault_op % 5 + 1) {
            for (recovery_op, disk) in failed_runs(&crashed, DiskFault::PowerLoss, reopen) {
                let crashed_disk =
                    disk.after_power_loss(&mut TestRng::survival_picker(fault_op + recovery_op));
                recover_or_restore(
                    &crashed_disk,
                    &format!("operations {fault_op} and {recovery_op}"),
                );
            }
        }
    }
}

/// A directory whose restore was interrupted after the snapshot got its final name.
fn interrupted_restore() -> FaultyDisk {
    failed_runs(&FaultyDisk::new(), DiskFault::PowerLoss, restore)
        .map(|(_, disk)| disk.after_power_loss(&mut || true))
        .find(|disk| {
            !disk.files_with_extension("snap").is_empty()
                && disk.files_with_extension("seg").is_empty()
        })
        .expect("the snapshot is published before the log")
}

#[test]
fn interrupted_restore_is_completed_and_reported() {
    let node = start(&interrupted_restore()).unwrap();
    let is_expected = |note: &String| note.contains("an interrupted bootstrap was finished");
    assert!(node.report.notes.iter().any(is_expected), "{:?}", node.report.notes);
    assert_restored(node, 5);
}

#[test]
fn interrupted_restore_with_corrupt_snapshot_is_rejected() {
    for offset in [100, 5000, 150_000] {
        let disk = interrupted_restore();
        disk.corrupt(&snapshot_path(LAST_ENTRY), |bytes| bytes[offset] ^= 1);
        let error = start(&disk).unwrap_err();
        assert_eq!(error.class(), ErrorClass::Corrupt, "{error}");
        assert_eq!(start(&disk).unwrap_err().to_string(), error.to_string());
    }
}

#[test]
fn restore_on_full_disk_leaves_empty_directory() {
    let disk = FaultyDisk::new();
    disk.set_free_space(150_000);
    let Err(error) = restore(&disk) else { panic!("the restore must run out of space") };
    assert_eq!(error.class(), ErrorClass::NoSpace, "{error}");
    disk.clear_space_limit();
    let crashed_disk = disk.after_process_exit();
    assert!(!recover_or_restore(&crashed_disk, "full disk"));
}
