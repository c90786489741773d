//! Tests directories in which a gap separates old segments from the rest of the log.

use super::*;

/// The last entry of the second segment.
const GAP_END: u64 = 21;

/// Four segments with ten commands each, with outlines, and an early copy of the directory.
fn disk_and_early_copy() -> (FaultyDisk, FaultyDisk) {
    let (disk, mut node) = node_with_commands(10, 1000);
    append(&mut node.writer, log_id(1, 11), commands(1, 12, 9, 1000));
    let early_copy = disk.deep_clone();
    append(&mut node.writer, log_id(1, 20), commands(1, GAP_END, 1, 100));
    append(&mut node.writer, log_id(1, GAP_END), commands(1, 22, 10, 1000));
    append(&mut node.writer, log_id(1, 31), commands(1, 32, 10, 1000));
    while let FileReport::OutlineWritten { has_more: true } =
        node.file_worker.perform(FileWork::WriteOutline).unwrap()
    {}
    assert_eq!(disk.files_with_extension("seg").len(), 4);
    (disk.after_process_exit(), early_copy)
}

/// One disk that lacks the second segment, and two with a copy that ends after or within a block.
fn disks_with_gap() -> [FaultyDisk; 3] {
    let (missing, early_copy) = disk_and_early_copy();
    let incomplete = missing.deep_clone();
    let second = &missing.files_with_extension("seg")[1];
    missing.delete_file(second);
    put_file(&incomplete, second, &early_copy.device_bytes(second));
    let torn = incomplete.deep_clone();
    torn.corrupt(second, |bytes| bytes[8192..].fill(0));
    [missing, incomplete, torn]
}

#[track_caller]
fn assert_is_corrupt(disk: &FaultyDisk) {
    assert_eq!(inspect(disk).verify().unwrap().verdict, Integrity::Corrupt);
    let segments = disk.files_with_extension("seg");
    expect_corruption(disk);
    assert_eq!(disk.files_with_extension("seg"), segments);
}

#[test]
fn segments_before_covered_gap_are_named_and_removed() {
    for snapshot_index in [GAP_END, 25, 41] {
        for disk in disks_with_gap() {
            put_snapshot(&disk, log_id(1, snapshot_index), 100);
            let first = disk.files_with_extension("seg").remove(0);
            let name = first.file_name().unwrap().to_str().unwrap();

            let report = inspect(&disk).verify().unwrap();
            assert_eq!(
                (report.verdict, report.entries),
                (Integrity::Ok, Some((Index(22), Index(41))))
            );
            assert!(format!("{:?}", report.findings).contains(name), "{report:?}");

            let mut node = start(&disk).unwrap();
            assert!(node.report.notes[0].contains(name), "{:?}", node.report);
            assert_eq!(node.initial_state.base, log_id(1, GAP_END));
            assert_eq!(read_log(&mut node).len(), 20);
            assert!(!disk.files().contains(&first));
        }
    }
}

#[test]
fn removal_of_surplus_segments_survives_power_loss() {
    for disk in disks_with_gap() {
        put_snapshot(&disk, log_id(1, 25), 100);
        for (_, disk, _) in fault_sweep(&disk, DiskFault::PowerLoss, start) {
            for survives in [false, true] {
                let mut node = start(&disk.after_power_loss(&mut || survives)).unwrap();
                assert_eq!(read_log(&mut node).len(), 20);
            }
        }
    }
}

#[test]
fn gap_is_corruption_unless_remaining_log_continues_a_snapshot() {
    disks_with_gap().iter().for_each(assert_is_corrupt);
    for last in [log_id(1, GAP_END - 1), log_id(2, GAP_END), log_id(2, 25), log_id(1, 42)] {
        for disk in disks_with_gap() {
            put_snapshot(&disk, last, 100);
            assert_is_corrupt(&disk);
        }
    }
}

#[test]
fn corrupt_or_foreign_snapshot_covers_no_gap() {
    let last = log_id(1, 25);
    let (_, mut corrupt) = make_snapshot(last, 100_000);
    corrupt[50_000] ^= 1;
    let foreign = SnapshotHeader { cluster: ClusterId(999), ..snapshot_header(last) };
    for snapshot in [corrupt, encode_snapshot(&foreign, &payload(last, 100))] {
        for disk in disks_with_gap() {
            put_file(&disk, &snapshot_path(last), &snapshot);
            assert_is_corrupt(&disk);
        }
    }
}

#[test]
fn gap_is_corruption_if_hard_state_predates_it() {
    let (_, early_copy) = disk_and_early_copy();
    let path = data_dir().join("hardstate");
    for disk in disks_with_gap() {
        put_snapshot(&disk, log_id(1, 25), 100);
        put_file(&disk, &path, &early_copy.device_bytes(&path));
        assert_is_corrupt(&disk);
    }
}

#[test]
fn bit_rot_in_covered_segment_is_still_corruption() {
    let (disk, _) = disk_and_early_copy();
    put_snapshot(&disk, log_id(1, 25), 100);
    // A start doesn't verify a segment that has an outline.
    let outlines = data_dir().join("outlines");
    disk.list(&outlines)
        .unwrap()
        .iter()
        .for_each(|name| disk.remove(&outlines.join(name)).unwrap());
    disk.corrupt(&disk.files_with_extension("seg")[0], |bytes| bytes[8000] ^= 1);
    assert_is_corrupt(&disk);
}
