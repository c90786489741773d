//! Tests starting a new epoch after a loss of quorum, including crashes and I/O errors at every
//! disk operation.

use super::*;

const CLUSTER: ClusterId = ClusterId(5);
const OLD_EPOCH: Epoch = Epoch(0);
const NEW_EPOCH: Epoch = Epoch(1);
const PLAN_JSON: &[u8] = b"{\"why\":\"a majority is lost\"}\n";

const NEW_ADDRESS: &str = "10.0.0.9:3111";

const LAST_ENTRY: LogId = LogId::new(Term(2), Index(9));
const NEW_TERM: Term = Term(4);

fn epoch_plan(with_first_entry: bool) -> EpochPlan {
    EpochPlan {
        member: Member { id: node_id(1), incarnation: Incarnation(0xabcd) },
        cluster: CLUSTER,
        from: OLD_EPOCH,
        to: NEW_EPOCH,
        last: LAST_ENTRY,
        term: NEW_TERM,
        first: with_first_entry
            .then(|| configuration_entry(log_id(NEW_TERM.0, 10), LogTime(5000), NEW_ADDRESS)),
        record: PLAN_JSON.to_vec(),
        seed: 99,
    }
}

/// A directory whose log ends with `LAST_ENTRY`, and whose node has voted in term 3.
fn old_epoch_disk() -> FaultyDisk {
    let (disk, mut node) = node_with_commands(5, 900);
    append(&mut node.writer, log_id(1, 6), commands(2, 7, 3, 900));
    node.writer.perform(hard_state_work(vote(3, 2), LAST_ENTRY)).unwrap();
    disk.after_process_exit()
}

fn start_epoch(disk: &FaultyDisk, plan: &EpochPlan) -> Result<EpochStart, StorageError> {
    StorageDirectory::start_epoch(disk.clone(), &data_dir(), plan)
}

fn current_epoch(node: &RecoveredStorage<FaultyDisk>) -> Epoch {
    assert_eq!(node.identity.cluster, Some((CLUSTER, node.epoch)));
    node.epoch
}

/// Checks that the node recovered entirely into the old epoch or entirely into the new one, and
/// returns that epoch.
fn assert_consistent_epoch(
    node: &mut RecoveredStorage<FaultyDisk>,
    with_first_entry: bool,
) -> Epoch {
    let epoch = current_epoch(node);
    let entries = read_entries(&mut node.file_worker, 1, node.initial_state.last);
    let last = entry_id(entries.last().unwrap());
    match (epoch, with_first_entry) {
        (NEW_EPOCH, true) => {
            assert_eq!(last, LogId::new(NEW_TERM, LAST_ENTRY.index + 1));
            let first_entry = (last.index, configuration(NEW_ADDRESS));
            assert_eq!(node.initial_state.configurations.last(), Some(&first_entry));
        }
        _ => {
            assert_eq!(last, LAST_ENTRY);
            assert_eq!(node.initial_state.configurations.len(), 1);
        }
    }
    let is_term_raised = node.initial_state.hard_state == hard_state_in_term(NEW_TERM.0);
    assert!(is_term_raised || (epoch == OLD_EPOCH && node.initial_state.hard_state == vote(3, 2)));
    epoch
}

/// Checks that the node can continue in its epoch.
fn assert_still_usable(mut node: RecoveredStorage<FaultyDisk>, disk: &FaultyDisk) {
    let epoch = current_epoch(&node);
    let last = read_entries(&mut node.file_worker, 1, node.initial_state.last).pop().unwrap();
    let last = entry_id(&last);
    let end = last.index.0 + 30;
    append(&mut node.writer, last, commands(6, last.index.0 + 1, 30, 900));
    append_in_term(&mut node.writer, log_id(6, end), commands(6, end + 1, 1, 9));
    let mut node = start(&disk.after_power_loss(&mut || false)).unwrap();
    assert_eq!(current_epoch(&node), epoch);
    assert_eq!(node.initial_state.last, last.index + 31);
    read_entries(&mut node.file_worker, 1, node.initial_state.last);
}

#[test]
fn log_is_preserved_and_continues_in_new_epoch() {
    for with_first_entry in [true, false] {
        let disk = old_epoch_disk();
        let inspector = inspect(&disk);
        let summary = inspector.summarize().unwrap();
        assert_eq!((summary.last, summary.last_time), (LAST_ENTRY, LogTime(1009)));
        assert_eq!(summary.cut_short, None);
        assert_eq!(start_epoch(&disk, &epoch_plan(with_first_entry)).unwrap(), EpochStart::Now);
        assert_eq!(inspector.verify().unwrap().verdict, Integrity::Ok);
        let summary = inspector.summarize().unwrap();
        assert_eq!(summary.meta.identity.cluster, Some((CLUSTER, NEW_EPOCH)));
        assert_eq!(summary.meta.hard_state, hard_state_in_term(NEW_TERM.0));
        let mut node = start(&disk).unwrap();
        assert_eq!(assert_consistent_epoch(&mut node, with_first_entry), NEW_EPOCH);
        assert_eq!(node.report.notes, [] as [&str; 0]);
        assert_still_usable(node, &disk);
    }
}

#[test]
fn modified_files_are_backed_up_with_plan() {
    let disk = old_epoch_disk();
    let paths = ["identity", "hardstate"].map(|name| data_dir().join(name));
    let old_bytes = paths.clone().map(|path| disk.device_bytes(&path));
    start_epoch(&disk, &epoch_plan(true)).unwrap();
    assert_eq!(start_epoch(&disk, &epoch_plan(true)).unwrap(), EpochStart::Before);
    let disk = disk.after_power_loss(&mut || false);
    for (path, old_bytes) in paths.iter().zip(old_bytes) {
        assert!(disk.device_bytes(path) != old_bytes, "{path:?}");
        assert!(disk.device_bytes(&path.with_extension("epoch-0")) == old_bytes, "{path:?}");
    }
    assert_eq!(disk.device_bytes(&data_dir().join("recovery-1.json")), PLAN_JSON);
}

/// Rolls back to the old epoch with the documented manual procedure.
fn roll_back_manually(disk: &FaultyDisk, plan: &EpochPlan) {
    let check = || StorageDirectory::check_epoch(disk.clone(), &data_dir(), plan).unwrap();
    assert_eq!(check(), EpochStart::Before);
    for name in ["identity", "hardstate"] {
        let path = data_dir().join(name);
        disk.rename(&path.with_extension("epoch-0"), &path).unwrap();
        disk.sync_directory(&data_dir()).unwrap();
    }
    disk.delete_file(&disk.files_with_extension("seg").pop().unwrap());
    assert_eq!(check(), EpochStart::Now);
}

#[test]
fn manual_rollback_restores_old_epoch() {
    let disk = old_epoch_disk();
    start_epoch(&disk, &epoch_plan(true)).unwrap();
    roll_back_manually(&disk, &epoch_plan(true));
    let mut node = start(&disk).unwrap();
    assert_eq!(assert_consistent_epoch(&mut node, true), OLD_EPOCH);
    assert_eq!(node.initial_state.hard_state, vote(3, 2));
}

#[test]
fn rollback_preserves_vote_cast_since_earlier_attempt() {
    let disk = old_epoch_disk();
    start_epoch(&disk, &epoch_plan(false)).unwrap();
    // Restore the backups by copying, so that they stay in place.
    for name in ["identity", "hardstate"] {
        let path = data_dir().join(name);
        put_file(&disk, &path, &disk.device_bytes(&path.with_extension("epoch-0")));
    }
    disk.delete_file(&disk.files_with_extension("seg").pop().unwrap());
    let mut node = start(&disk).unwrap();
    node.writer.perform(hard_state_work(vote(7, 3), LAST_ENTRY)).unwrap();
    let disk = disk.after_process_exit();
    let second_plan = EpochPlan { term: Term(8), ..epoch_plan(false) };
    start_epoch(&disk, &second_plan).unwrap();
    roll_back_manually(&disk, &second_plan);
    assert_eq!(start(&disk).unwrap().initial_state.hard_state, vote(7, 3));
}

#[test]
fn epoch_change_is_atomic_under_crashes() {
    for with_first_entry in [true, false] {
        let work = |disk: &FaultyDisk| start_epoch(disk, &epoch_plan(with_first_entry));
        let crashes: Vec<_> = failed_runs(&old_epoch_disk(), DiskFault::PowerLoss, work).collect();
        assert!(crashes.len() > 30, "{}", crashes.len());
        let mut epoch_counts = [0, 0];
        for (fault_op, disk) in crashes {
            for crashed_disk in crash_outcomes(&disk, 0..12) {
                let mut node = start(&crashed_disk)
                    .unwrap_or_else(|error| panic!("operation {fault_op}: {error}"));
                epoch_counts[assert_consistent_epoch(&mut node, with_first_entry).0 as usize] += 1;
                assert_still_usable(node, &crashed_disk);
            }
        }
        assert!(epoch_counts[0] > 0 && epoch_counts[1] > 0, "{epoch_counts:?}");
    }
}

#[test]
fn interrupted_epoch_change_can_be_retried() {
    for with_first_entry in [true, false] {
        let work = |disk: &FaultyDisk| start_epoch(disk, &epoch_plan(with_first_entry));
        for fault in [DiskFault::PowerLoss, DiskFault::IoError] {
            for (fault_op, disk) in failed_runs(&old_epoch_disk(), fault, work) {
                for crashed_disk in crash_outcomes(&disk, 0..6) {
                    work(&crashed_disk)
                        .unwrap_or_else(|error| panic!("operation {fault_op}: {error}"));
                    let mut node = start(&crashed_disk.after_power_loss(&mut || false)).unwrap();
                    assert_eq!(assert_consistent_epoch(&mut node, with_first_entry), NEW_EPOCH);
                }
            }
        }
    }
}

#[test]
fn crash_during_recovery_leaves_consistent_epoch() {
    let work = |disk: &FaultyDisk| start_epoch(disk, &epoch_plan(true));
    for (fault_op, disk) in failed_runs(&old_epoch_disk(), DiskFault::PowerLoss, work).step_by(3) {
        for crashed in crash_outcomes(&disk, fault_op % 5..fault_op % 5 + 2) {
            for (recovery_op, disk) in failed_runs(&crashed, DiskFault::PowerLoss, start) {
                let crashed_disk =
                    disk.after_power_loss(&mut TestRng::survival_picker(fault_op + recovery_op));
                assert_consistent_epoch(&mut start(&crashed_disk).unwrap(), true);
            }
        }
    }
}

#[test]
fn mismatched_plan_leaves_directory_unchanged() {
    let disk = old_epoch_disk();
    let other_incarnation = Member { id: node_id(1), incarnation: Incarnation(7) };
    let other_node = Member { id: node_id(2), incarnation: Incarnation(0xabcd) };
    let plans = [
        EpochPlan { member: other_incarnation, ..epoch_plan(true) },
        EpochPlan { member: other_node, ..epoch_plan(true) },
        EpochPlan { cluster: ClusterId(6), ..epoch_plan(true) },
        EpochPlan { from: Epoch(1), to: Epoch(2), ..epoch_plan(true) },
        EpochPlan { last: log_id(2, 8), first: None, ..epoch_plan(true) },
        EpochPlan { last: log_id(1, 9), first: None, ..epoch_plan(true) },
    ];
    for plan in plans {
        let error = start_epoch(&disk, &plan).unwrap_err();
        assert!(matches!(error, StorageError::Changed { .. }), "{error}");
        assert!(error.to_string().contains("nothing was changed here"), "{error}");
        assert!(StorageDirectory::check_epoch(disk.clone(), &data_dir(), &plan).is_err());
    }
    assert_eq!(assert_consistent_epoch(&mut start(&disk).unwrap(), true), OLD_EPOCH);
}

#[test]
fn epoch_started_by_another_plan_is_rejected() {
    let disk = old_epoch_disk();
    start_epoch(&disk, &epoch_plan(true)).unwrap();
    let other_plan = EpochPlan { record: b"another".to_vec(), ..epoch_plan(true) };
    let error = start_epoch(&disk, &other_plan).unwrap_err();
    assert!(error.to_string().contains("by another plan"), "{error}");
    assert_eq!(disk.device_bytes(&data_dir().join("recovery-1.json")), PLAN_JSON);
    assert_eq!(start_epoch(&disk, &epoch_plan(true)).unwrap(), EpochStart::Before);
}

#[test]
fn directory_in_use_is_rejected() {
    let disk = old_epoch_disk();
    let node = start(&disk).unwrap();
    let error = start_epoch(&disk, &epoch_plan(true)).unwrap_err();
    assert!(matches!(error, StorageError::InUse { .. }), "{error}");
    let error = inspect(&disk).summarize().unwrap_err();
    assert!(matches!(error, StorageError::InUse { .. }), "{error}");
    drop(node);
    assert_eq!(start_epoch(&disk, &epoch_plan(true)).unwrap(), EpochStart::Now);
}

#[test]
fn check_epoch_changes_nothing() {
    let disk = old_epoch_disk();
    let check = |disk: &FaultyDisk| {
        StorageDirectory::check_epoch(disk.clone(), &data_dir(), &epoch_plan(true)).unwrap()
    };
    assert_eq!(check(&disk), EpochStart::Now);
    assert_eq!(current_epoch(&start(&disk).unwrap()), OLD_EPOCH);
    start_epoch(&disk, &epoch_plan(true)).unwrap();
    assert_eq!(check(&disk), EpochStart::Before);
}

#[test]
fn epoch_change_handles_torn_tail_and_empty_last_segment() {
    let disk = old_epoch_disk();
    drop(start(&disk).unwrap());
    let crashed = disk.after_process_exit();
    let mut node = start(&crashed).unwrap();
    append(&mut node.writer, LAST_ENTRY, commands(4, 10, 1, 2000));
    drop(node);
    // The block of the last entry is torn, so the entry was never acknowledged.
    let segments = inspect(&crashed).verify().unwrap().segments;
    let last = segments.iter().rfind(|segment| segment.blocks > 0).unwrap();
    crashed.corrupt(&data_dir().join("log").join(&last.name), |bytes| bytes[4096 + 1000] ^= 1);
    for disk in [disk.after_process_exit(), crashed] {
        start_epoch(&disk, &epoch_plan(true)).unwrap();
        let mut node = start(&disk.after_power_loss(&mut || false)).unwrap();
        assert_eq!(assert_consistent_epoch(&mut node, true), NEW_EPOCH);
    }
}

#[test]
fn snapshots_are_accepted_from_earlier_epochs_but_not_later_ones() {
    let disk = old_epoch_disk();
    put_snapshot(&disk, log_id(1, 5), 100);
    start_epoch(&disk, &epoch_plan(true)).unwrap();
    let mut node = start(&disk).unwrap();
    assert_eq!(node.snapshot.take().map(|loaded| loaded.id.last), Some(log_id(1, 5)));
    // A member that lags far behind may receive a snapshot of the old epoch, too.
    let (snapshot, bytes) = make_snapshot(log_id(3, 500), 100);
    assert_eq!(store_chunk(&mut node.file_worker, snapshot, 0, &bytes), snapshot.bytes);

    let old_disk = old_epoch_disk();
    let later_header = SnapshotHeader { epoch: NEW_EPOCH, ..snapshot_header(log_id(1, 5)) };
    put_file(
        &old_disk,
        &snapshot_path(log_id(1, 5)),
        &encode_snapshot(&later_header, &payload(log_id(1, 5), 100)),
    );
    let error = start(&old_disk).unwrap_err();
    assert!(error.to_string().contains("of another cluster"), "{error}");
}

#[test]
fn joining_node_starts_in_current_epoch_despite_crashes() {
    let later_epoch = Epoch(3);
    let join = |disk: &FaultyDisk| {
        open_empty(disk, options())?.bootstrap_in_epoch(&bootstrap_entry(5), later_epoch)
    };
    for (_, disk, error) in fault_sweep(&FaultyDisk::new(), DiskFault::PowerLoss, join) {
        for crashed_disk in crash_outcomes(&disk, 0..6) {
            match open(&crashed_disk, options()).unwrap() {
                OpenOutcome::Empty(node) => {
                    assert!(error.is_some() && node.identity().cluster.is_none())
                }
                OpenOutcome::Recovered(node) => assert_eq!(current_epoch(&node), later_epoch),
            }
        }
    }
}

#[test]
fn summary_reports_configuration_and_interrupted_operation() {
    let disk = old_epoch_disk();
    let summarize = |disk: &FaultyDisk| inspect(disk).summarize();
    let summary = summarize(&disk).unwrap();
    assert_eq!(summary.configuration, Some((Index(1), configuration("127.0.0.1:3111"))));
    assert_eq!(summary.runs.len(), 3);
    let snapshot = put_snapshot(&disk, log_id(1, 5), 100);
    assert_eq!(summarize(&disk).unwrap().snapshots, [snapshot]);
    start_epoch(&disk, &epoch_plan(true)).unwrap();
    let summary = summarize(&disk).unwrap();
    assert_eq!(summary.configuration, Some((LAST_ENTRY.index + 1, configuration(NEW_ADDRESS))));
    assert_eq!((summary.last, summary.last_time), (LogId::new(NEW_TERM, Index(10)), LogTime(5000)));
    // A received snapshot is ahead of the log, so startup would reset the log.
    put_snapshot(&disk, log_id(5, 50), 100);
    let summary = summarize(&disk).unwrap();
    assert!(
        summary.cut_short.is_some_and(|operation| operation.contains("snapshot")),
        "{summary:?}"
    );
    // A corrupt snapshot is reported instead.
    disk.corrupt(&snapshot_path(log_id(5, 50)), |bytes| bytes[4096 + 20] ^= 4);
    let error = summarize(&disk).unwrap_err();
    assert!(matches!(error, StorageError::Corrupt(_)), "{error}");
}
