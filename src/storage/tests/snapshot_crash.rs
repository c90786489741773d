//! Injects a crash or an I/O error at every disk operation of building, receiving and removing
//! snapshots.

use super::*;

const PAYLOAD_BYTES: usize = 100_000;

/// The last entries of the scenario's successive snapshots. The first exists initially, the next
/// two are built locally, and the last is received from a peer and is ahead of the log.
fn stages() -> [LogId; 4] {
    [log_id(1, 10), log_id(2, 20), log_id(2, 30), log_id(3, 500)]
}

/// A directory with the first snapshot and a log of several segments up to index 30 in term 2.
fn initial_disk() -> FaultyDisk {
    let (disk, mut node) = node_with_commands(12, 1000);
    append(&mut node.writer, log_id(1, 13), commands(1, 14, 8, 1000));
    append(&mut node.writer, log_id(1, 18), commands(2, 19, 3, 1000));
    append(&mut node.writer, log_id(1, 18), commands(2, 19, 12, 1000));
    node.writer.perform(LogWork::Mark).unwrap();
    let disk = disk.after_process_exit();
    put_snapshot(&disk, stages()[0], PAYLOAD_BYTES);
    disk
}

/// The progress that the workers have acknowledged.
#[derive(Clone, Copy, Debug)]
struct AckedState {
    /// The index of the newest complete snapshot in [`stages`].
    stage: usize,
    /// The last durable entry.
    last: LogId,
    /// Whether the log reset after the last snapshot was acknowledged.
    is_reset: bool,
}

/// Runs through the stages until an operation fails.
fn run_stages(
    node: RecoveredStorage<FaultyDisk>,
    acked: &mut AckedState,
) -> Result<(), StorageError> {
    let RecoveredStorage {
        mut writer,
        mut file_worker,
        initial_state: InitialState { mut snapshots, .. },
        ..
    } = node;
    for stage in [1, 2] {
        snapshots.insert(0, build_snapshot(&mut file_worker, stages()[stage], PAYLOAD_BYTES)?);
        acked.stage = stage;
        snapshots.truncate(2);
        file_worker.perform(FileWork::DropSnapshots { keep: snapshots.clone() })?;
        compact(&mut file_worker, snapshots[1].last.index)?;
    }
    let base = stages()[3];
    let snapshot = receive_and_load(&mut file_worker, base, 0)?;
    acked.stage = 3;
    writer.perform(hard_state_work(hard_state_in_term(3), acked.last))?;
    writer.perform(LogWork::Reset { seq: WriteSeq(1), hard_state: None, base })?;
    (acked.last, acked.is_reset) = (base, true);
    file_worker.perform(FileWork::DropSnapshots { keep: vec![snapshot] })?;
    compact(&mut file_worker, base.index)?;
    writer.perform(write_work(None, base, vec![commands(3, 501, 3, 1000)]))?;
    acked.last = log_id(3, 503);
    Ok(())
}

fn compact(file_worker: &mut FileWorker<FaultyDisk>, through: Index) -> Result<(), StorageError> {
    loop {
        match file_worker.perform(compact_work(through.0))? {
            FileReport::Compacted { has_more: true, .. } => {}
            FileReport::Compacted { .. } => return Ok(()),
            other => panic!("{other:?}"),
        }
    }
}

/// Receives the snapshot up to `last`, starting at `offset`, and loads it.
fn receive_and_load(
    file_worker: &mut FileWorker<FaultyDisk>,
    last: LogId,
    offset: u64,
) -> Result<SnapshotId, StorageError> {
    let (snapshot, file) = make_snapshot(last, PAYLOAD_BYTES);
    receive_snapshot(file_worker, snapshot, &file, offset, 40_000)?;
    let report = load_into(file_worker, snapshot, new_sink(), 70_000)?;
    let FileReport::ReceivedLoaded { sink, .. } = report else { panic!("{report:?}") };
    assert!(sink_payload(sink) == payload(last, PAYLOAD_BYTES));
    Ok(snapshot)
}

/// Checks that the node recovered the acknowledged state, with or without the operation in
/// progress. Returns the last entry of the log.
fn assert_recovered(node: &mut RecoveredStorage<FaultyDisk>, acked: &AckedState) -> LogId {
    let loaded = node.snapshot.take().expect("a snapshot exists at every stage");
    let stage = stages().iter().position(|last| *last == loaded.id.last).unwrap();
    assert!((acked.stage..=acked.stage + 1).contains(&stage), "{stage} after {acked:?}");
    assert_eq!(loaded.head, snapshot_header(loaded.id.last));
    assert!(sink_payload(loaded.sink) == payload(loaded.id.last, PAYLOAD_BYTES));
    let InitialState { base, last, runs, configurations, snapshots, .. } = &node.initial_state;
    assert_eq!(*configurations, [snapshot_header(loaded.id.last).configuration]);
    assert_eq!(snapshots[0], loaded.id);
    for older in snapshots {
        assert!(base.index <= older.last.index, "{base} {older}");
    }
    let last = LogId::new(runs.last().map_or(base.term, |run| run.term), *last);
    if stage == 3 {
        assert_eq!(*base, stages()[3]);
        assert!(last.index >= acked.last.index || !acked.is_reset, "{last} {acked:?}");
    } else {
        let covered = stages()[stage.saturating_sub(1)].index;
        assert!(base.index <= covered, "{base} {stage} {acked:?} {snapshots:?}");
        assert_eq!(last, acked.last);
    }
    read_log(node);
    last
}

/// Checks that the directory still works: the transfer is completed, a snapshot is built, entries
/// are appended, and the next startup finds all of it.
fn assert_still_usable(
    mut node: RecoveredStorage<FaultyDisk>,
    acked: &AckedState,
    disk: &FaultyDisk,
) {
    let mut last = assert_recovered(&mut node, acked);
    let built = build_snapshot(&mut node.file_worker, last, PAYLOAD_BYTES).unwrap();
    if let Some((snapshot, received_bytes)) = node.initial_state.receiving {
        assert!(received_bytes <= snapshot.bytes && last.index < snapshot.last.index);
        assert_eq!(
            receive_and_load(&mut node.file_worker, snapshot.last, received_bytes).unwrap(),
            snapshot
        );
        node.writer.perform(hard_state_work(hard_state_in_term(3), last)).unwrap();
        last = snapshot.last;
        let reset = LogWork::Reset { seq: WriteSeq(1), hard_state: None, base: last };
        node.writer.perform(reset).unwrap();
        append_in_term(&mut node.writer, last, commands(3, last.index.0 + 1, 2, 100));
    } else {
        append(&mut node.writer, last, commands(4, last.index.0 + 1, 2, 100));
    }
    let mut node = start(&disk.after_power_loss(&mut || false)).unwrap();
    assert_eq!(node.initial_state.last, last.index + 2);
    assert_eq!(node.initial_state.receiving, None);
    let newest = node.initial_state.snapshots[0];
    assert!(newest == built || newest.last == stages()[3], "{newest} {built}");
    read_log(&mut node);
}

const INITIAL_STATE: AckedState =
    AckedState { stage: 0, last: LogId::new(Term(2), Index(30)), is_reset: false };

/// Runs the stages until the fault occurs. Returns the disk and the acknowledged state.
fn run_until_fault(disk: &FaultyDisk, fault: DiskFault) -> (FaultyDisk, AckedState) {
    let (disk, mut acked) = (disk.with_fault(fault), INITIAL_STATE);
    let result = start(&disk).and_then(|node| run_stages(node, &mut acked));
    assert!(result.is_err(), "{fault:?} caused no error");
    (disk, acked)
}

/// The number of disk operations in a run without faults.
fn count_operations(disk: &FaultyDisk) -> u64 {
    let disk = disk.deep_clone();
    let initial_count = disk.operation_count();
    run_stages(start(&disk).unwrap(), &mut INITIAL_STATE.clone()).unwrap();
    disk.operation_count() - initial_count
}

fn assert_recovers_from_each_fault(fault: fn(u64) -> DiskFault, power_loss_count: u64) {
    let initial = initial_disk();
    let operation_count = count_operations(&initial);
    assert!(operation_count > 80, "{operation_count}");
    for fault_op in 1..=operation_count {
        let (disk, acked) = run_until_fault(&initial, fault(fault_op));
        for crashed_disk in crash_outcomes(&disk, 0..power_loss_count) {
            let node = start(&crashed_disk)
                .unwrap_or_else(|error| panic!("operation {fault_op}: {error}"));
            assert_still_usable(node, &acked, &crashed_disk);
        }
    }
}

#[test]
fn snapshot_operations_are_atomic_under_crashes() {
    assert_recovers_from_each_fault(DiskFault::PowerLoss, 6);
}

#[test]
fn snapshot_operations_are_atomic_under_io_errors() {
    assert_recovers_from_each_fault(DiskFault::IoError, 3);
}

#[test]
fn crash_during_recovery_loses_nothing() {
    let initial = initial_disk();
    for fault_op in (1..=count_operations(&initial)).step_by(3) {
        let (disk, acked) = run_until_fault(&initial, DiskFault::PowerLoss(fault_op));
        for crashed in crash_outcomes(&disk, fault_op % 5..fault_op % 5 + 1) {
            for (recovery_op, disk) in failed_runs(&crashed, DiskFault::PowerLoss, start) {
                let crashed_disk =
                    disk.after_power_loss(&mut TestRng::survival_picker(fault_op + recovery_op));
                assert_recovered(&mut start(&crashed_disk).unwrap(), &acked);
            }
        }
    }
}

#[test]
fn crash_while_quarantining_snapshot_leaves_fallback() {
    let initial = initial_disk();
    put_snapshot(&initial, stages()[1], PAYLOAD_BYTES);
    initial.corrupt(&snapshot_path(stages()[1]), |bytes| bytes[5000] ^= 1);
    for (_, disk, _) in fault_sweep(&initial, DiskFault::PowerLoss, start) {
        for crashed_disk in crash_outcomes(&disk, 0..6) {
            let node = start(&crashed_disk).unwrap();
            assert_eq!(node.initial_state.snapshots.len(), 1);
            assert_still_usable(node, &INITIAL_STATE, &crashed_disk);
        }
    }
}

#[test]
fn recovered_transfer_contains_only_received_bytes() {
    let last = log_id(3, 500);
    let (snapshot, file) = make_snapshot(last, 2_500_000);
    let initial = initial_disk();
    for fault_op in (20..110).step_by(3) {
        let disk = initial.with_fault(DiskFault::PowerLoss(fault_op));
        let Ok(mut node) = start(&disk) else { continue };
        let mut received_bytes = 0;
        // A full chunk is 61,440 bytes long.
        for chunk in file.chunks(61_440) {
            let Ok(next_offset) =
                try_store_chunk(&mut node.file_worker, snapshot, received_bytes, chunk)
            else {
                break;
            };
            received_bytes = next_offset;
        }
        drop(node);
        for crashed_disk in crash_outcomes(&disk, fault_op..fault_op + 3) {
            let node = start(&crashed_disk).unwrap();
            let Some((recovered_id, recovered_bytes)) = node.initial_state.receiving else {
                continue;
            };
            assert!(recovered_id == snapshot && recovered_bytes <= received_bytes + 61_440);
            let partial_path = snapshot_path(last).with_extension("part");
            let recovered_bytes = recovered_bytes as usize;
            assert!(
                crashed_disk.device_bytes(&partial_path)[..recovered_bytes]
                    == file[..recovered_bytes],
                "operation {fault_op}"
            );
        }
    }
}
