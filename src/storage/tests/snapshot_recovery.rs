//! Tests the recovery rules for snapshots, as listed under "Startup checks" in
//! docs/specs/file-formats.md. A snapshot file has a 4096-byte header, chunks of up to 61,440 bytes, and
//! a footer.

use super::*;

/// An uncompacted log with the entries 1 to 9.
fn crashed_disk() -> FaultyDisk {
    node_with_commands(8, 100).0.after_process_exit()
}

/// A log with the entries 12 to 40, whose snapshots have been deleted.
fn compacted_without_snapshots() -> FaultyDisk {
    let (disk, _) = compacted_disk();
    for last in [log_id(1, 19), log_id(1, 25)] {
        disk.delete_file(&snapshot_path(last));
    }
    disk
}

fn corrupt_snapshot(disk: &FaultyDisk, last: LogId) {
    disk.corrupt(&snapshot_path(last), |bytes| bytes[4096 + 20] ^= 4);
}

/// The last entry of the snapshot that recovery has loaded. Also checks that the log is complete.
fn loaded_snapshot(node: &mut RecoveredStorage<FaultyDisk>) -> Option<LogId> {
    read_log(node);
    let loaded = node.snapshot.take()?;
    assert!(sink_payload(loaded.sink) == payload(loaded.id.last, 100));
    Some(loaded.id.last)
}

fn snapshot_files(disk: &FaultyDisk) -> Vec<PathBuf> {
    let directory = data_dir().join("snapshots");
    disk.files().into_iter().filter(|path| path.starts_with(&directory)).collect()
}

#[test]
fn state_is_rebuilt_from_log_without_snapshot() {
    let mut node = start(&crashed_disk()).unwrap();
    assert_eq!((loaded_snapshot(&mut node), node.initial_state.snapshots.len()), (None, 0));
}

#[test]
fn newest_snapshot_is_loaded_and_previous_is_retained() {
    let disk = compacted_without_snapshots();
    let ids: Vec<SnapshotId> = [log_id(1, 14), log_id(1, 22), log_id(1, 33)]
        .map(|last| put_snapshot(&disk, last, 100))
        .into();
    let mut node = start(&disk).unwrap();
    assert_eq!(node.initial_state.snapshots, [ids[2], ids[1]]);
    assert_eq!(loaded_snapshot(&mut node), Some(log_id(1, 33)));
    assert_eq!((node.initial_state.base, node.initial_state.last), (log_id(1, 11), Index(40)));
    assert_eq!(node.initial_state.last_time, LogTime(1040));
    assert_eq!(snapshot_files(&disk), [snapshot_path(log_id(1, 22)), snapshot_path(log_id(1, 33))]);
}

#[test]
fn corrupt_newest_snapshot_falls_back_to_older_one() {
    let disk = compacted_without_snapshots();
    let older = put_snapshot(&disk, log_id(1, 14), 100);
    for newest in [log_id(1, 22), log_id(1, 40)] {
        let disk = disk.deep_clone();
        put_snapshot(&disk, newest, 100);
        corrupt_snapshot(&disk, newest);
        let mut node = start(&disk).unwrap();
        assert_eq!(loaded_snapshot(&mut node), Some(log_id(1, 14)));
        assert_eq!(node.initial_state.snapshots, [older]);
        let note = &node.report.notes[0];
        assert!(note.contains("offset 0x1000") && note.contains("14@1 was loaded"), "{note}");
        let quarantined = snapshot_path(newest).with_extension("bad");
        assert_eq!(snapshot_files(&disk), [snapshot_path(log_id(1, 14)), quarantined]);
        let restarted = start(&disk.after_process_exit()).unwrap();
        assert_eq!(
            (&restarted.initial_state.snapshots[..], restarted.report.notes.len()),
            (&[older][..], 0)
        );
    }
}

#[test]
fn corrupt_snapshot_ahead_of_log_is_fatal() {
    let disk = compacted_without_snapshots();
    put_snapshot(&disk, log_id(1, 14), 100);
    put_snapshot(&disk, log_id(1, 41), 100);
    corrupt_snapshot(&disk, log_id(1, 41));
    let before = disk.all_bytes();
    let corruption = expect_corruption(&disk);
    assert_eq!(data_dir().join(&corruption.file), snapshot_path(log_id(1, 41)));
    assert_eq!(corruption.offset, 4096);
    assert!(corruption.verify_command().starts_with("raft-ctl snapshot verify "), "{corruption}");
    assert_eq!(before, disk.all_bytes(), "nothing was changed");
}

#[test]
fn corrupt_snapshot_is_fatal_if_fallback_does_not_match_log() {
    for older in [log_id(1, 9), log_id(2, 14)] {
        let disk = compacted_without_snapshots();
        put_snapshot(&disk, older, 100);
        put_snapshot(&disk, log_id(1, 22), 100);
        corrupt_snapshot(&disk, log_id(1, 22));
        assert_eq!(data_dir().join(expect_corruption(&disk).file), snapshot_path(log_id(1, 22)));
    }
}

#[test]
fn two_corrupt_snapshots_are_fatal_with_compacted_log() {
    let disk = compacted_without_snapshots();
    for last in [log_id(1, 14), log_id(1, 22)] {
        put_snapshot(&disk, last, 100);
        corrupt_snapshot(&disk, last);
    }
    assert_eq!(data_dir().join(expect_corruption(&disk).file), snapshot_path(log_id(1, 22)));
}

#[test]
fn corrupt_snapshots_are_quarantined_if_log_is_complete() {
    let disk = crashed_disk();
    for last in [log_id(1, 4), log_id(1, 7)] {
        put_snapshot(&disk, last, 100);
        corrupt_snapshot(&disk, last);
    }
    let mut node = start(&disk).unwrap();
    assert_eq!((loaded_snapshot(&mut node), node.initial_state.last), (None, Index(9)));
    assert_eq!(node.report.notes.len(), 2);
    assert!(node.report.notes[0].contains("from the log alone"), "{:?}", node.report.notes);
    assert!(snapshot_files(&disk).iter().all(|path| path.extension().unwrap() == "bad"));
}

#[test]
fn older_snapshot_with_invalid_header_or_footer_is_quarantined() {
    let disk = compacted_without_snapshots();
    put_snapshot(&disk, log_id(1, 14), 100);
    let newest = put_snapshot(&disk, log_id(1, 22), 100);
    for offset in [40, 4096 + 108 + 20] {
        let disk = disk.deep_clone();
        disk.corrupt(&snapshot_path(log_id(1, 14)), |bytes| bytes[offset] ^= 4);
        let mut node = start(&disk).unwrap();
        assert_eq!(loaded_snapshot(&mut node), Some(log_id(1, 22)));
        assert_eq!(node.initial_state.snapshots, [newest]);
        assert!(node.report.notes[0].contains("is damaged"), "{:?}", node.report.notes);
    }
}

#[test]
fn older_snapshots_that_do_not_match_log_are_removed() {
    let disk = compacted_without_snapshots();
    for older in [log_id(1, 3), log_id(1, 9), log_id(2, 13)] {
        put_snapshot(&disk, older, 100);
    }
    let newest = put_snapshot(&disk, log_id(1, 22), 100);
    let node = start(&disk).unwrap();
    assert_eq!(node.initial_state.snapshots, [newest]);
    assert_eq!(snapshot_files(&disk), [snapshot_path(log_id(1, 22))]);
}

#[test]
fn misnamed_snapshot_is_corrupt() {
    let disk = compacted_without_snapshots();
    put_snapshot(&disk, log_id(1, 14), 100);
    put_file(&disk, &snapshot_path(log_id(1, 22)), &make_snapshot(log_id(1, 21), 100).1);
    let node = start(&disk).unwrap();
    assert!(node.report.notes[0].contains("it is the snapshot up to"), "{:?}", node.report.notes);
}

#[test]
fn snapshot_from_another_cluster_is_rejected() {
    let disk = crashed_disk();
    put_snapshot(&disk, log_id(1, 4), 100);
    let foreign_header = SnapshotHeader {
        cluster: ClusterId(6),
        founding: bootstrap_entry(6),
        ..snapshot_header(log_id(1, 7))
    };
    put_file(
        &disk,
        &snapshot_path(log_id(1, 7)),
        &encode_snapshot(&foreign_header, &payload(log_id(1, 7), 100)),
    );
    let corruption = expect_corruption(&disk);
    assert!(corruption.what.contains("another cluster"), "{corruption}");
}

#[test]
fn log_is_reset_if_it_lacks_last_snapshot_entry() {
    for last in [log_id(1, 40), log_id(2, 5)] {
        let disk = crashed_disk();
        put_snapshot(&disk, log_id(1, 3), 100);
        let retained = put_snapshot(&disk, last, 100);
        let mut node = start(&disk).unwrap();
        assert_eq!((node.initial_state.base, node.initial_state.last), (last, last.index));
        assert_eq!(loaded_snapshot(&mut node), Some(last));
        assert_eq!(node.initial_state.last_time, LogTime(1000 + last.index.0));
        assert_eq!(node.initial_state.snapshots, [retained]);
        assert_eq!(snapshot_files(&disk), [snapshot_path(last)]);
        assert!(node.report.notes.iter().any(|note| note.contains("log was reset")));
    }
}

#[test]
fn snapshot_with_higher_term_raises_term() {
    let disk = crashed_disk();
    put_snapshot(&disk, log_id(9, 40), 100);
    let node = start(&disk).unwrap();
    assert_eq!(node.initial_state.hard_state, hard_state_in_term(9));
    assert!(node.report.notes.iter().any(|note| note.contains("the term was raised")));
    let restarted = start(&disk.after_power_loss(&mut || false)).unwrap();
    assert_eq!(restarted.initial_state.hard_state.term, Term(9));
}

#[test]
fn snapshot_without_log_is_rejected() {
    let disk = crashed_disk();
    put_snapshot(&disk, log_id(1, 4), 100);
    disk.files_with_extension("seg").iter().for_each(|segment| disk.delete_file(segment));
    assert!(expect_corruption(&disk).what.contains("missing"));
    let empty_disk = FaultyDisk::new();
    drop(open(&empty_disk, options()).unwrap());
    let empty_disk = empty_disk.after_process_exit();
    put_snapshot(&empty_disk, log_id(1, 4), 100);
    let error = start(&empty_disk).unwrap_err();
    assert!(error.to_string().contains("part of no cluster"), "{error}");
    empty_disk.delete_file(&data_dir().join("identity"));
    empty_disk.delete_file(&data_dir().join("hardstate"));
    let error = start(&empty_disk).unwrap_err();
    assert!(error.to_string().contains("there is a snapshot"), "{error}");
}

#[test]
fn gap_between_snapshot_and_log_is_detected() {
    let disk = compacted_without_snapshots();
    put_snapshot(&disk, log_id(1, 9), 100);
    let corruption = expect_corruption(&disk);
    assert!(corruption.what.contains("no snapshot reaches"), "{corruption}");
}

#[test]
fn configurations_come_from_snapshot_and_later_entries() {
    let (disk, mut node) = new_node();
    let config_entry = |index, address| configuration_entry(log_id(1, index), LogTime(1), address);
    append(&mut node.writer, log_id(0, 1), config_entry(2, "one:1"));
    append(&mut node.writer, log_id(1, 2), config_entry(3, "two:2"));
    append(&mut node.writer, log_id(1, 3), config_entry(4, "three:3"));
    let disk = disk.after_process_exit();
    let mut header = snapshot_header(log_id(1, 3));
    header.configuration = (Index(3), configuration("two:2"));
    put_file(&disk, &snapshot_path(log_id(1, 3)), &encode_snapshot(&header, b"state"));
    let node = start(&disk).unwrap();
    let expected = vec![(Index(3), configuration("two:2")), (Index(4), configuration("three:3"))];
    assert_eq!(node.initial_state.configurations, expected);
}

#[test]
fn newer_snapshot_format_is_rejected_without_modifying_files() {
    let disk = crashed_disk();
    put_snapshot(&disk, log_id(1, 4), 100);
    put_snapshot(&disk, log_id(1, 7), 100);
    disk.corrupt(&snapshot_path(log_id(1, 7)), |bytes| {
        bytes[8] = 2;
        fix_checksum(&mut bytes[..4096], 12);
    });
    let before = disk.all_bytes();
    let error = start(&disk).unwrap_err();
    assert_eq!(error.class(), ErrorClass::Configuration, "{error}");
    assert_eq!(before, disk.all_bytes());
}

#[test]
fn snapshot_with_malformed_payload_is_corrupt() {
    let disk = crashed_disk();
    put_snapshot(&disk, log_id(1, 4), 100);
    put_snapshot(&disk, log_id(1, 7), 100);
    let mut is_first = true;
    let mut make_sink = || -> Box<dyn SnapshotSink> {
        Box::new(TestSink { should_reject: std::mem::take(&mut is_first), ..TestSink::default() })
    };
    let opened =
        StorageDirectory::open(disk.clone(), &data_dir(), options(), &mut make_sink).unwrap();
    let OpenOutcome::Recovered(mut node) = opened else {
        panic!("expected a directory with a log")
    };
    assert_eq!(loaded_snapshot(&mut node), Some(log_id(1, 4)));
    assert!(node.report.notes[0].contains("a key is missing"), "{:?}", node.report.notes);
}

/// Starts receiving a snapshot and stores this many bytes of it.
fn receive_partially(disk: &FaultyDisk, last: LogId, bytes: usize) -> SnapshotId {
    let mut node = start(disk).unwrap();
    let (snapshot, file) = make_snapshot(last, 200_000);
    receive_snapshot(&mut node.file_worker, snapshot, &file[..bytes], 0, 60_000).unwrap();
    snapshot
}

#[test]
fn transfer_resumes_only_if_newer_than_local_snapshots() {
    let disk = crashed_disk();
    let snapshot = receive_partially(&disk, log_id(1, 500), 190_000);
    let disk = disk.after_process_exit();
    let node = start(&disk).unwrap();
    assert_eq!(node.initial_state.receiving, Some((snapshot, 4096 + 3 * 61_440)));
    drop(node);
    for newest in [log_id(1, 500), log_id(1, 501)] {
        let disk = disk.after_process_exit();
        put_snapshot(&disk, newest, 100);
        assert_eq!(start(&disk).unwrap().initial_state.receiving, None);
        assert_eq!(snapshot_files(&disk), [snapshot_path(newest)]);
    }
}

#[test]
fn unusable_transfer_files_are_removed() {
    let disk = crashed_disk();
    receive_partially(&disk, log_id(1, 500), 100_000);
    let disk = disk.after_process_exit();
    let partial_path = snapshot_path(log_id(1, 500)).with_extension("part");
    let progress_path = data_dir().join("snapshots/receipt");
    for missing in [&partial_path, &progress_path] {
        let disk = disk.deep_clone();
        disk.delete_file(missing);
        assert_eq!(start(&disk).unwrap().initial_state.receiving, None);
        assert_eq!(snapshot_files(&disk), [] as [PathBuf; 0]);
    }
    let corrupted = disk.deep_clone();
    corrupted.corrupt(&progress_path, |bytes| (0..2).for_each(|copy| bytes[copy * 4096 + 30] ^= 1));
    assert_eq!(start(&corrupted).unwrap().initial_state.receiving, None);
    assert_eq!(snapshot_files(&corrupted), [] as [PathBuf; 0]);
    // One valid copy is enough to give a lower bound on the progress.
    for copy in [0, 4096] {
        let disk = disk.deep_clone();
        disk.corrupt(&progress_path, |bytes| bytes[copy + 30] ^= 1);
        assert!(start(&disk).unwrap().initial_state.receiving.is_some());
    }
}

#[test]
fn temp_files_are_removed_and_unknown_files_reported() {
    let disk = crashed_disk();
    let directory = data_dir().join("snapshots");
    put_file(&disk, &directory.join("00000000000000000004-1.snap.tmp"), b"RAFTSNAP");
    put_file(&disk, &directory.join("notes.txt"), b"hello");
    let node = start(&disk).unwrap();
    assert!(node.report.notes[0].contains("snapshots/notes.txt"), "{:?}", node.report.notes);
    assert_eq!(snapshot_files(&disk), [directory.join("notes.txt")]);
}

#[test]
fn snapshots_can_be_inspected_while_node_runs() {
    let disk = crashed_disk();
    let snapshot = put_snapshot(&disk, log_id(1, 4), 100);
    put_snapshot(&disk, log_id(1, 7), 100);
    let _running = start(&disk).unwrap();
    let inspector = inspect(&disk);
    assert!(inspector.is_live());
    let operation_count = disk.operation_count();
    let stored = inspector.snapshots().unwrap();
    assert_eq!(
        stored.iter().map(|stored| stored.last).collect::<Vec<_>>(),
        [log_id(1, 7), log_id(1, 4)]
    );
    assert_eq!(stored[1].name, "00000000000000000004-1.snap");
    assert_eq!(stored[1].metadata, Ok((snapshot, snapshot_header(log_id(1, 4)))));
    let find_errors =
        |last| SnapshotFile::find_errors(&disk, &snapshot_path(last), &mut |_| Ok(())).unwrap();
    assert_eq!(find_errors(log_id(1, 4)), []);
    assert_eq!(disk.operation_count(), operation_count, "inspection is read-only");
    corrupt_snapshot(&disk, log_id(1, 4));
    assert_eq!(find_errors(log_id(1, 7)), []);
    let errors = find_errors(log_id(1, 4));
    assert!(matches!(errors[..], [SnapshotFileError::Damaged { offset: 4096, .. }]), "{errors:?}");
    drop(start_with(&disk.after_process_exit(), options()).unwrap());
}
