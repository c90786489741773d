//! Tests that the commit index in the file `lineage` survives power losses.

use super::*;

fn lineage_path() -> PathBuf {
    data_dir().join("lineage")
}

/// Work that stores `index` as the commit index of a log in term 1.
fn commit_work(index: u64, needs_sync: bool) -> LineageWork {
    let mut provenance = Provenance::default();
    provenance.committed = log_id(1, index);
    LineageWork { lineage: provenance.lineage(log_id(1, index)), needs_sync }
}

fn stored_commit(disk: &FaultyDisk) -> u64 {
    start(disk).unwrap().provenance.committed.index.0
}

/// Starts a node, which writes and then syncs each of `indexes` until its disk fails at the given
/// operation. Returns the last index that was reported as durable.
fn sync_commits(disk: &FaultyDisk, indexes: std::ops::Range<u64>, fault_op: u64) -> Option<u64> {
    let mut writer = start(disk).unwrap().writer.lineage_writer();
    disk.inject_fault(DiskFault::PowerLoss(fault_op));
    let is_durable = |index: &u64| {
        [false, true].into_iter().all(|needs_sync| {
            matches!(writer.perform(&commit_work(*index, needs_sync)), Ok(LineageReport::Done))
        })
    };
    indexes.take_while(is_durable).last()
}

#[test]
fn synced_commit_index_survives_two_crashes_at_any_operations() {
    let initial = node_with_commands(9, 10).0.after_process_exit();
    for first_op in 1..=16 {
        let disk = initial.deep_clone();
        let first_durable = sync_commits(&disk, 2..5, first_op);
        assert!(first_op < 16 || first_durable == Some(4), "the last run has no fault");
        for crashed in crash_outcomes(&disk, 0..3) {
            for second_op in 1..=7 {
                let disk = crashed.deep_clone();
                let durable = sync_commits(&disk, 5..7, second_op).or(first_durable).unwrap_or(0);
                for disk in crash_outcomes(&disk, 0..3) {
                    assert!(stored_commit(&disk) >= durable, "operations {first_op}, {second_op}");
                }
            }
        }
    }
}

#[test]
fn restarted_node_overwrites_the_older_synced_copy() {
    for last in [3, 4] {
        let disk = node_with_commands(9, 10).0.after_process_exit();
        sync_commits(&disk, 2..last + 1, 100);
        let disk = disk.after_process_exit();
        let before = disk.device_bytes(&lineage_path());
        sync_commits(&disk, 9..10, 100);
        // Destroy every byte that the second process has changed, as a torn write could.
        disk.corrupt(&lineage_path(), |bytes| {
            let changed = bytes.iter_mut().zip(&before).filter(|(new, old)| **new != **old);
            changed.for_each(|(new, old)| *new = !*old);
        });
        assert_eq!(stored_commit(&disk.after_process_exit()), last);
    }
}

#[test]
fn first_page_alone_has_the_latest_commit_index_as_in_release_0_11() {
    let (disk, node) = node_with_commands(9, 10);
    let mut writer = node.writer.lineage_writer();
    for (index, needs_sync) in [(3, true), (4, false), (5, true)] {
        writer.perform(&commit_work(index, needs_sync)).unwrap();
        let first_page = disk.cached_bytes(&lineage_path())[..4096].to_vec();
        let copy = disk.after_process_exit();
        copy.corrupt(&lineage_path(), |bytes| *bytes = first_page);
        assert_eq!(stored_commit(&copy), index);
    }
}

#[test]
fn full_disk_is_reported_until_there_is_space() {
    let (disk, node) = node_with_commands(9, 10);
    let mut writer = node.writer.lineage_writer();
    disk.set_free_space(0);
    assert_eq!(writer.perform(&commit_work(3, true)).unwrap(), LineageReport::NotDurable);
    disk.clear_space_limit();
    assert_eq!(writer.perform(&commit_work(4, true)).unwrap(), LineageReport::Done);
    assert_eq!(stored_commit(&disk.after_power_loss(&mut || false)), 4);
}

#[test]
fn failed_sync_is_an_error() {
    let (disk, node) = node_with_commands(9, 10);
    let mut writer = node.writer.lineage_writer();
    writer.perform(&commit_work(3, true)).unwrap();
    // Two writes precede the sync.
    disk.inject_fault(DiskFault::IoError(3));
    assert_eq!(writer.perform(&commit_work(4, true)).unwrap_err().class(), ErrorClass::Disk);
}

#[test]
fn commit_index_beyond_the_log_outlasts_the_provenance() {
    let disk = node_with_commands(9, 10).0.after_process_exit();
    let node = start_with(&disk, OpenOptions { sync: SyncMode::Deferred, ..options() }).unwrap();
    node.writer.lineage_writer().perform(&commit_work(50, false)).unwrap();
    drop(node);
    let disk = disk.after_process_exit();
    // A node replaces a commit that its log lacks, in every copy.
    let mut writer = start(&disk).unwrap().writer;
    let mut lineage_writer = writer.lineage_writer();
    for _ in 0..2 {
        lineage_writer.perform(&commit_work(3, true)).unwrap();
    }
    let update = MetadataUpdate::Provenance(Provenance::default());
    writer.perform(LogWork::SaveMetadata(update)).unwrap();
    drop((writer, lineage_writer));
    let stored = start(&disk.after_process_exit()).unwrap().stored_commit;
    assert_eq!(stored.index, Index(50));
}

#[test]
fn any_copy_shows_that_synced_entries_are_lost() {
    for needs_sync in [false, true] {
        let (disk, node) = node_with_commands(9, 10);
        node.writer.lineage_writer().perform(&commit_work(11, needs_sync)).unwrap();
        let disk = disk.after_process_exit();
        if needs_sync {
            disk.corrupt(&lineage_path(), |bytes| bytes[..4096].fill(0));
        }
        let error = start(&disk).unwrap_err();
        assert!(matches!(error, StorageError::LostWrites { .. }), "{error}");
        assert_eq!(inspect(&disk).verify().unwrap().verdict, Integrity::Corrupt);
    }
}

#[test]
fn check_writes_a_damaged_file_again() {
    for offset in [100, 32_768 + 100] {
        let (disk, mut node) = node_with_commands(9, 10);
        node.writer.lineage_writer().perform(&commit_work(7, true)).unwrap();
        disk.corrupt(&lineage_path(), |bytes| bytes[offset] ^= 1);
        for expected in [&["lineage"][..], &[]] {
            let report =
                node.file_worker.perform(FileWork::CheckFiles { is_thorough: true }).unwrap();
            assert!(matches!(&report, FileReport::Checked(check) if check.rewritten == expected));
        }
        assert_eq!(stored_commit(&disk.after_power_loss(&mut || false)), 7);
    }
}

#[test]
fn check_leaves_a_hard_state_alone_that_its_file_has_rounded() {
    let (_disk, mut node) = node_with_commands(1, 10);
    let pledge = std::time::Duration::from_micros(1500);
    let hard_state = HardState { pledge, ..hard_state_in_term(2) };
    node.writer.perform(hard_state_work(hard_state, log_id(1, 2))).unwrap();
    let report = node.file_worker.perform(FileWork::CheckFiles { is_thorough: true }).unwrap();
    assert!(matches!(&report, FileReport::Checked(check) if check.rewritten.is_empty()));
}
