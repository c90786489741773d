//! Tests log resets and compaction, after which the log no longer starts at index 1 but after its
//! *base* entry. Entries are named by `log_id(term, index)`; see harness.rs for the other helpers.

use super::*;

/// Starts with a durable snapshot up to `last` in the directory.
fn start_with_snapshot(
    disk: &FaultyDisk,
    last: LogId,
) -> Result<RecoveredStorage<FaultyDisk>, StorageError> {
    put_snapshot(disk, last, 100);
    start(disk)
}

fn reset_log(node: &mut RecoveredStorage<FaultyDisk>, base: LogId) -> Result<(), StorageError> {
    let last = LogId::new(node.initial_state.runs[0].term, node.initial_state.last);
    node.writer.perform(hard_state_work(hard_state_in_term(base.term.0), last))?;
    let report =
        node.writer.perform(LogWork::Reset { seq: WriteSeq(2), hard_state: None, base })?;
    assert!(matches!(report.outcome, LogOutcome::Written { seq: WriteSeq(2), .. }));
    Ok(())
}

#[test]
fn reset_discards_log_and_continues_after_base() {
    let (disk, mut node) = new_node();
    reset_log(&mut node, log_id(4, 500)).unwrap();
    let read =
        FileWork::ReadEntries { request_id: 1, first: Index(1), last: Index(1), max_bytes: 10 };
    assert!(matches!(
        node.file_worker.perform(read).unwrap(),
        FileReport::EntriesUnavailable { request_id: 1 }
    ));
    append(&mut node.writer, log_id(4, 500), commands(4, 501, 3, 100));
    let report = node.file_worker.perform(compact_work(500)).unwrap();
    assert!(matches!(report, FileReport::Compacted { segments: 1, has_more: false, .. }));
    let disk = disk.after_power_loss(&mut || false);
    let mut node = start_with_snapshot(&disk, log_id(4, 500)).unwrap();
    assert_eq!((node.initial_state.base, node.initial_state.last), (log_id(4, 500), Index(503)));
    assert_eq!(node.initial_state.configurations, [snapshot_header(log_id(4, 500)).configuration]);
    assert_eq!(node.initial_state.last_time, LogTime(1503));
    assert_eq!(read_entries(&mut node.file_worker, 501, Index(503)).len(), 3);
    let disk = disk.after_process_exit();
    disk.delete_file(&snapshot_path(log_id(4, 500)));
    let error = start(&disk).unwrap_err();
    assert_eq!(error.class(), ErrorClass::Corrupt, "{error}");
}

#[test]
fn empty_reset_log_survives_restarts() {
    let (disk, mut node) = new_node();
    reset_log(&mut node, log_id(4, 500)).unwrap();
    drop(node);
    for _ in 0..3 {
        let disk = disk.after_process_exit();
        let node = start_with_snapshot(&disk, log_id(4, 500)).unwrap();
        assert_eq!(
            (node.initial_state.base, node.initial_state.last),
            (log_id(4, 500), Index(500))
        );
        assert_eq!(node.segment_count, 1);
        assert_eq!(node.initial_state.last_time, LogTime(1500));
    }
}

#[test]
fn reset_survives_crash_during_recovery() {
    let (disk, mut node) = new_node();
    reset_log(&mut node, log_id(4, 500)).unwrap();
    drop(node);
    put_snapshot(&disk, log_id(4, 500), 100);
    for (_, disk, _) in fault_sweep(&disk, DiskFault::PowerLoss, start) {
        for survives in [false, true] {
            let crashed_disk = disk.after_power_loss(&mut || survives);
            let node = start(&crashed_disk).unwrap();
            assert_eq!(
                (node.initial_state.base, node.initial_state.last),
                (log_id(4, 500), Index(500))
            );
        }
    }
}

#[test]
fn startup_resets_log_that_does_not_match_snapshot() {
    for snapshot in [log_id(1, 40), log_id(3, 5), log_id(2, 9)] {
        let (disk, mut node) = node_with_commands(8, 100);
        node.writer.perform(hard_state_work(hard_state_in_term(3), log_id(1, 9))).unwrap();
        let disk = disk.after_process_exit();
        let node = start_with_snapshot(&disk, snapshot).unwrap();
        assert_eq!((node.initial_state.base, node.initial_state.last), (snapshot, snapshot.index));
        assert!(node.report.notes[0].contains("log was reset"));
    }
}

#[test]
fn startup_keeps_log_that_matches_snapshot() {
    let (disk, _) = node_with_commands(8, 100);
    let node = start_with_snapshot(&disk.after_process_exit(), log_id(1, 5)).unwrap();
    assert_eq!((node.initial_state.base, node.initial_state.last), (LogId::ORIGIN, Index(9)));
}

/// A log of several segments. One of its blocks replaces entries of an earlier segment.
fn log_with_cross_segment_overwrite() -> (FaultyDisk, RecoveredStorage<FaultyDisk>) {
    let (disk, mut node) = node_with_commands(10, 1000);
    append(&mut node.writer, log_id(1, 11), commands(1, 12, 5, 1000));
    append(&mut node.writer, log_id(1, 12), commands(2, 13, 2, 1000));
    append(&mut node.writer, log_id(2, 14), commands(2, 15, 9, 1000));
    append(&mut node.writer, log_id(2, 20), commands(3, 21, 9, 1000));
    append(&mut node.writer, log_id(3, 29), commands(3, 30, 9, 1000));
    for last in [log_id(3, 37), log_id(3, 38)] {
        build_snapshot(&mut node.file_worker, last, 100).unwrap();
    }
    (disk, node)
}

#[test]
fn compaction_keeps_segments_that_later_blocks_depend_on() {
    let (disk, mut node) = log_with_cross_segment_overwrite();
    let mut original = read_entries(&mut node.file_worker, 1, Index(38));
    let mut removed_segments = 0;
    for through in 1..=37 {
        let report = node.file_worker.perform(compact_work(through)).unwrap();
        let FileReport::Compacted { segments, base, log_bytes, .. } = report else {
            panic!("{report:?}")
        };
        removed_segments += segments;
        let crashed_disk = disk.after_power_loss(&mut || false);
        let mut restarted = start(&crashed_disk).unwrap();
        assert_eq!(
            (restarted.initial_state.base, restarted.initial_state.snapshots.len()),
            (base, 2)
        );
        assert_eq!(restarted.log_bytes - 4096, log_bytes, "startup adds one segment header");
        assert!(base.index <= Index(through), "{base} through {through}");
        assert_eq!(restarted.initial_state.last, Index(38));
        let remaining = read_log(&mut restarted);
        assert_eq!(remaining, original[original.len() - remaining.len()..]);
    }
    assert!(removed_segments >= 3, "{removed_segments}");
    let base = start(&disk.after_process_exit()).unwrap().initial_state.base;
    original.drain(..base.index.0 as usize);
    assert_eq!(read_entries(&mut node.file_worker, base.index.0 + 1, Index(38)), original);
}

/// A log in which one segment header has a higher `prev` index than the next, because a block
/// between them truncated the log.
fn log_with_decreasing_prev() -> (FaultyDisk, RecoveredStorage<FaultyDisk>) {
    let (disk, mut node) = node_with_commands(10, 1000);
    append(&mut node.writer, log_id(1, 11), commands(1, 12, 10, 1000));
    append(&mut node.writer, log_id(1, 5), commands(2, 6, 10, 1000));
    append(&mut node.writer, log_id(2, 15), commands(2, 16, 10, 1000));
    append(&mut node.writer, log_id(2, 25), commands(2, 26, 13, 100));
    (disk, node)
}

#[test]
fn compaction_preserves_terms_of_remaining_entries() {
    let (disk, mut node) = log_with_decreasing_prev();
    for last in [log_id(2, 16), log_id(2, 17)] {
        build_snapshot(&mut node.file_worker, last, 100).unwrap();
    }
    node.file_worker.perform(compact_work(16)).unwrap();
    append(&mut node.writer, log_id(2, 18), commands(3, 19, 5, 100));
    let node = start(&disk.after_power_loss(&mut || false)).unwrap();
    assert_eq!((node.initial_state.base, node.initial_state.last), (log_id(2, 15), Index(23)));
}

#[test]
fn compaction_retains_entries_within_size_limit() {
    let (_, mut node) = log_with_cross_segment_overwrite();
    // Returns (segments removed, base index, log bytes).
    let mut compact = |retain_after, max_bytes| {
        let (through, retain_after) = (Index(37), Index(retain_after));
        let work = FileWork::Compact { through, retain_after, max_bytes, reuse_bytes: 0 };
        match node.file_worker.perform(work).unwrap() {
            FileReport::Compacted { segments, base, log_bytes, has_more: false } => {
                (segments, base.index.0, log_bytes)
            }
            other => panic!("{other:?}"),
        }
    };
    let (segments, base, total_bytes) = compact(10, u64::MAX);
    assert_eq!((segments, base), (0, 0));
    assert_eq!(compact(13, u64::MAX).1, 11, "only whole segments are removed");
    // The log is one segment over the limit. The next possible base is index 14.
    let (segments, base, bytes) = compact(13, total_bytes - 16_384 + 1);
    assert_eq!((segments, base), (1, 14));
    assert_eq!(compact(13, bytes), (0, 14, bytes));
    // The only later base is the start of the last segment.
    assert_eq!(compact(13, bytes - 1).1, 29);
    assert_eq!(compact(13, 0).0, 0, "the open segment stays");
}

#[test]
fn many_segments_are_removed_in_several_steps() {
    let (_, mut node) = node_with_blocks(9, 10, 1000);
    for last in [log_id(1, 90), log_id(1, 91)] {
        build_snapshot(&mut node.file_worker, last, 100).unwrap();
    }
    let mut steps = Vec::new();
    loop {
        let report = node.file_worker.perform(compact_work(90)).unwrap();
        let FileReport::Compacted { segments, has_more, .. } = report else { panic!("{report:?}") };
        steps.push(segments);
        if !has_more {
            break;
        }
    }
    assert_eq!(steps, [1; 8]);
}

#[test]
fn obsolete_segments_are_removed_in_several_steps() {
    let (disk, mut node) = node_with_blocks(8, 10, 1000);
    let hard_state = Some(hard_state_in_term(4));
    let base = log_id(4, 500);
    node.writer.perform(LogWork::Reset { seq: WriteSeq(9), hard_state, base }).unwrap();
    let mut steps = Vec::new();
    loop {
        let report = node.file_worker.perform(compact_work(0)).unwrap();
        let FileReport::Compacted { segments, has_more, base: reported_base, .. } = report else {
            panic!("{report:?}")
        };
        assert_eq!(reported_base, base);
        steps.push(segments);
        let restarted = start_with_snapshot(&disk.after_power_loss(&mut || false), base).unwrap();
        assert_eq!(
            (restarted.initial_state.base, restarted.initial_state.last),
            (base, base.index)
        );
        if !has_more {
            break;
        }
    }
    assert_eq!(steps, [1; 8]);
}

#[test]
fn crash_during_compaction_leaves_recoverable_log() {
    for fault_op in 1.. {
        let (disk, node) = log_with_cross_segment_overwrite();
        if compact_with_power_loss(&disk, node, fault_op) {
            break;
        }
    }
    for fault_op in 1.. {
        let (disk, mut node) = log_with_decreasing_prev();
        for last in [log_id(2, 37), log_id(2, 38)] {
            build_snapshot(&mut node.file_worker, last, 100).unwrap();
        }
        if compact_with_power_loss(&disk, node, fault_op) {
            break;
        }
    }
}

/// Compacts the log with a power loss before operation `fault_op`, and checks recovery. Returns
/// whether the compaction completed.
fn compact_with_power_loss(
    disk: &FaultyDisk,
    mut node: RecoveredStorage<FaultyDisk>,
    fault_op: u64,
) -> bool {
    let original = read_entries(&mut node.file_worker, 1, Index(38));
    disk.inject_fault(DiskFault::PowerLoss(fault_op));
    let is_complete = node.file_worker.perform(compact_work(37)).is_ok();
    drop(node);
    // Each bit of the pattern decides whether one unsynced change survives.
    for pattern in 0..8_u32 {
        let mut bits = pattern;
        let crashed_disk = disk.after_power_loss(&mut || {
            bits = bits.rotate_right(1);
            bits >> 31 == 1
        });
        let mut restarted = start(&crashed_disk).unwrap();
        assert_eq!(restarted.initial_state.last, Index(38));
        let remaining = read_log(&mut restarted);
        assert_eq!(remaining, original[original.len() - remaining.len()..]);
    }
    is_complete
}

#[test]
fn reset_is_atomic_under_crashes() {
    let base = log_id(4, 500);
    for fault_op in 1.. {
        let (disk, mut node) = new_node();
        disk.inject_fault(DiskFault::PowerLoss(fault_op));
        let is_complete = reset_log(&mut node, base).is_ok();
        drop(node);
        for survives in [false, true] {
            let crashed_disk = disk.after_power_loss(&mut || survives);
            // Without the snapshot, which may not be durable yet, only the old log is valid.
            if let Ok(mut old) = start(&crashed_disk.deep_clone()) {
                assert!(!is_complete);
                let log = read_entries(&mut old.file_worker, 1, old.initial_state.last);
                assert_eq!(log, [bootstrap_entry(5).batch().bytes().to_vec()]);
            }
            match start_with_snapshot(&crashed_disk, base) {
                Ok(new) => {
                    assert_eq!((new.initial_state.base, new.initial_state.last), (base, Index(500)))
                }
                Err(error) => panic!("operation {fault_op}: {error}"),
            }
        }
        if is_complete {
            break;
        }
    }
}
