//! Tests repairing a corrupt log from other nodes.

use super::corruption::{PersistedState, recover_state, restarted_node, small_options};
use super::*;

/// A directory with segments from three runs. A suffix of the log was overwritten, and the last
/// block is a mark.
fn test_directory() -> (FaultyDisk, PersistedState) {
    let (disk, mut node) = restarted_node();
    append(&mut node.writer, log_id(3, 9), commands(3, 10, 2, 2500));
    append(&mut node.writer, log_id(3, 11), commands(3, 12, 3, 400));
    node.writer.perform(LogWork::Mark).unwrap();
    append(&mut node.writer, log_id(3, 14), commands(3, 15, 1, 100));
    let log = read_entries(&mut node.file_worker, 1, Index(15));
    node.writer.perform(LogWork::Stop).unwrap();
    (disk.after_process_exit(), (vote(3, 2), log))
}

/// Asserts that recovery yields the expected hard state and log.
fn assert_recovers(disk: &FaultyDisk, expected: &PersistedState, context: &str) {
    let actual = recover_state(disk)
        .unwrap_or_else(|class| panic!("{context}: recovery failed with {class:?}"));
    let ids = |log: &[Vec<u8>]| log.iter().map(|entry| entry_id(entry)).collect::<Vec<_>>();
    assert_eq!((actual.0, ids(&actual.1)), (expected.0, ids(&expected.1)), "{context}");
    assert!(actual.1 == expected.1, "{context}: the ids match, but the entries differ");
}

fn contains(log: &[Vec<u8>], id: LogId) -> bool {
    match id.index.0.checked_sub(1) {
        None => id == LogId::ORIGIN,
        Some(position) => log.get(position as usize).is_some_and(|entry| entry_id(entry) == id),
    }
}

/// The entries after `prev` up to `until`, in small batches.
fn batches_between(log: &[Vec<u8>], prev: LogId, until: LogId) -> Vec<Batch> {
    let range = &log[prev.index.0 as usize..until.index.0 as usize];
    range.chunks(2).map(|chunk| Batch::parse(Bytes::from(chunk.concat())).unwrap()).collect()
}

/// A leader to repair from. Its log starts after `base`, which is the last entry of its snapshot if
/// it has one.
struct FakeLeader<'a> {
    term: Term,
    log: &'a [Vec<u8>],
    base: LogId,
    snapshot: Option<(SnapshotId, Vec<u8>)>,
    /// The number of log requests that it serves before it becomes unreachable.
    remaining_responses: u32,
}

impl LogProvider for FakeLeader<'_> {
    fn name(&self) -> String {
        "peer".to_owned()
    }

    fn log(
        &mut self,
        prev_candidates: &[LogId],
        until: Option<LogId>,
    ) -> Result<RemoteLog, String> {
        self.remaining_responses = self.remaining_responses.checked_sub(1).ok_or("unreachable")?;
        let last = entry_id(self.log.last().unwrap());
        let has_until = until.is_none_or(|until| contains(self.log, until));
        let is_available = |id: &LogId| id.index >= self.base.index && contains(self.log, *id);
        let prev = prev_candidates.iter().copied().find(|id| has_until && is_available(id));
        // Return only a few entries per response.
        let batch = prev.and_then(|prev| {
            batches_between(self.log, prev, until.unwrap_or(last)).first().map(Batch::bytes)
        });
        let entries = batch.unwrap_or_default();
        Ok(RemoteLog { term: self.term, leads: true, last, behind: prev, entries })
    }

    fn newest_snapshot(&mut self) -> Result<Option<SnapshotId>, String> {
        Ok(self.snapshot.as_ref().map(|(id, _)| *id))
    }

    fn piece(&mut self, id: SnapshotId, offset: u64) -> Result<Bytes, String> {
        let (stored_id, bytes) = self.snapshot.as_ref().ok_or("no snapshot")?;
        assert_eq!(*stored_id, id);
        let from = offset as usize;
        Ok(Bytes::copy_from_slice(&bytes[from..bytes.len().min(from + 3000)]))
    }

    fn wait(&mut self) {
        panic!("unexpected wait: all entries are on disk");
    }
}

fn full_leader(term: Term, log: &[Vec<u8>]) -> FakeLeader<'_> {
    FakeLeader { term, log, base: LogId::ORIGIN, snapshot: None, remaining_responses: u32::MAX }
}

/// A leader whose log starts after `base`, with a snapshot of this many bytes up to there.
fn compacted_leader(term: Term, log: &[Vec<u8>], base: LogId, bytes: usize) -> FakeLeader<'_> {
    FakeLeader { base, snapshot: Some(make_snapshot(base, bytes)), ..full_leader(term, log) }
}

fn diagnose(disk: &FaultyDisk) -> Result<Diagnosis<FaultyDisk>, StorageError> {
    LogRepair::diagnose(disk.clone(), &data_dir(), &small_options(), new_sink)
}

/// The directory, locked for a repair. Fails if there is nothing to repair.
#[track_caller]
fn start_repair(disk: &FaultyDisk) -> LogRepair<FaultyDisk> {
    match diagnose(disk).unwrap() {
        Diagnosis::Damaged(repair) => *repair,
        other => panic!("{other:?}"),
    }
}

/// Repairs the directory from a leader with `log`, in the node's own term. Returns the number of
/// segment repairs and of full resyncs, or `None` if nothing was repaired.
fn run_repair(disk: &FaultyDisk, log: &[Vec<u8>]) -> Result<Option<[u64; 2]>, StorageError> {
    let mut counts = [0, 0];
    while let Diagnosis::Damaged(mut repair) = diagnose(disk)? {
        let term = repair.term();
        let is_segment_repair = match repair.next_need() {
            RepairNeed::Entries(missing) => contains(log, missing.until),
            RepairNeed::Nothing => true,
            RepairNeed::Everything => false,
        };
        let mut failures = Vec::new();
        match repair.attempt(&mut [full_leader(term, log)], &mut failures)? {
            RepairOutcome::Done(_) => counts[usize::from(!is_segment_repair)] += 1,
            RepairOutcome::Waits(_) => panic!("{failures:?}"),
        }
        assert!(counts[0] + counts[1] < 10, "the repair doesn't converge");
    }
    Ok((counts != [0, 0]).then_some(counts))
}

/// Corrupts a copy of a directory, repairs it and checks the result. Returns the counts from
/// `run_repair`.
fn corrupt_and_repair(
    (disk, expected): &(FaultyDisk, PersistedState),
    context: &str,
    corrupt: &dyn Fn(&FaultyDisk),
) -> Option<[u64; 2]> {
    let corrupted = disk.deep_clone();
    corrupt(&corrupted);
    let counts =
        run_repair(&corrupted, &expected.1).unwrap_or_else(|error| panic!("{context}: {error}"));
    assert_recovers(&corrupted, expected, context);
    counts
}

#[test]
fn any_bit_flip_in_segment_is_repaired() {
    let directory = test_directory();
    assert_recovers(&directory.0.deep_clone(), &directory.1, "untouched");
    let mut counts = [0, 0];
    for path in directory.0.files_with_extension("seg") {
        for offset in (0..directory.0.device_bytes(&path).len()).step_by(3) {
            let flip =
                |disk: &FaultyDisk| disk.corrupt(&path, |bytes| bytes[offset] ^= 1 << (offset % 8));
            let context = format!("{} byte {offset}", path.display());
            let new_counts = corrupt_and_repair(&directory, &context, &flip).unwrap_or_default();
            counts = [counts[0] + new_counts[0], counts[1] + new_counts[1]];
        }
    }
    let entry_bytes: usize = directory.1.1.iter().map(Vec::len).sum();
    assert!(counts[0] > entry_bytes as u64 / 3, "{counts:?}");
}

#[test]
fn missing_segment_is_rebuilt() {
    let directory = test_directory();
    let segments = directory.0.files_with_extension("seg");
    assert!(segments.len() >= 4, "{segments:?}");
    for path in &segments {
        let delete = |disk: &FaultyDisk| disk.delete_file(path);
        let counts = corrupt_and_repair(&directory, &path.display().to_string(), &delete);
        let is_middle = *path != segments[0] && path != segments.last().unwrap();
        assert_eq!(counts, Some(if is_middle { [1, 0] } else { [0, 1] }), "{}", path.display());
    }
    let middle = [&segments[1], &segments[2]];
    let delete = |disk: &FaultyDisk| middle.iter().for_each(|path| disk.delete_file(path));
    assert_eq!(corrupt_and_repair(&directory, "two missing segments", &delete), Some([2, 0]));
}

#[test]
fn adjacent_segments_with_corrupt_headers_are_rebuilt() {
    let directory = test_directory();
    let segments = directory.0.files_with_extension("seg");
    for count in 2..=segments.len() {
        for corrupt_paths in segments.windows(count) {
            for missing in [None, corrupt_paths.first(), corrupt_paths.last()] {
                let corrupt = |disk: &FaultyDisk| {
                    corrupt_paths
                        .iter()
                        .for_each(|path| disk.corrupt(path, |bytes| bytes[20] ^= 1));
                    missing.into_iter().for_each(|path| disk.delete_file(path));
                };
                let context =
                    format!("{count} from {} on, without {missing:?}", corrupt_paths[0].display());
                assert!(corrupt_and_repair(&directory, &context, &corrupt).is_some(), "{context}");
            }
        }
    }
}

#[test]
fn multiple_gaps_in_segment_are_repaired_at_once() {
    let directory = test_directory();
    let path = directory.0.files_with_extension("seg").pop().unwrap();
    let contents = directory.0.device_bytes(&path);
    let flip = |disk: &FaultyDisk| {
        disk.corrupt(&path, |bytes| {
            (4096 + 80..contents.len()).step_by(1100).for_each(|offset| bytes[offset] ^= 1)
        });
    };
    let counts = corrupt_and_repair(&directory, "many bytes", &flip).expect("there is damage");
    assert!(counts[0] + counts[1] == 1, "{counts:?}");
}

#[test]
fn any_zeroed_range_is_repaired() {
    let directory = test_directory();
    for path in directory.0.files_with_extension("seg") {
        let length = directory.0.device_bytes(&path).len();
        for from in (0..length).step_by(512) {
            for sectors in [1, 3, 8] {
                let zero = |disk: &FaultyDisk| {
                    let to = (from + sectors * 512).min(length);
                    disk.corrupt(&path, |bytes| bytes[from..to].fill(0));
                };
                let context = format!("{} from {from} on {sectors} sectors", path.display());
                corrupt_and_repair(&directory, &context, &zero);
            }
        }
    }
}

#[test]
fn corrupt_segment_is_backed_up_without_overwriting_earlier_backup() {
    let (disk, expected) = test_directory();
    let path = disk.files_with_extension("seg").pop().unwrap();
    for repair_count in 1..=2 {
        disk.corrupt(&path, |bytes| bytes[4096 + 70] ^= 1);
        let corrupted = disk.device_bytes(&path);
        assert!(run_repair(&disk, &expected.1).unwrap().is_some());
        let backups = disk.files_with_extension("bad");
        assert_eq!(backups.len(), repair_count);
        assert!(backups.iter().any(|backup| disk.device_bytes(backup) == corrupted), "{backups:?}");
        assert_recovers(&disk.deep_clone(), &expected, "after a repair");
    }
}

#[test]
fn repair_can_be_retried_after_crash_at_any_step() {
    let (disk, expected) = test_directory();
    let paths = disk.files_with_extension("seg");
    let flip = |path: &PathBuf, offset: usize| {
        let (path, corrupted) = (path.clone(), disk.deep_clone());
        corrupted.corrupt(&path, |bytes| bytes[offset] ^= 1);
        corrupted
    };
    let missing = disk.deep_clone();
    missing.delete_file(&paths[1]);
    let tail_lost = disk.deep_clone();
    tail_lost.delete_file(paths.last().unwrap());
    let corrupted = [flip(&paths[0], 4200), flip(paths.last().unwrap(), 4200), missing, tail_lost];
    let mut steps = 0;
    for (case, corrupted) in corrupted.iter().enumerate() {
        for (fault_op, disk) in
            failed_runs(corrupted, DiskFault::PowerLoss, |disk| run_repair(disk, &expected.1))
        {
            steps += 1;
            for crashed_disk in crash_outcomes(&disk, 0..8) {
                let context = format!("case {case}, step {fault_op}");
                run_repair(&crashed_disk, &expected.1)
                    .unwrap_or_else(|error| panic!("{context}: {error}"));
                assert_recovers(&crashed_disk, &expected, &context);
                assert_recovers(&crashed_disk.after_process_exit(), &expected, &context);
            }
        }
    }
    assert!(steps > 40, "{steps}");
}

#[test]
fn io_error_during_repair_is_reported_and_loses_nothing() {
    let (disk, expected) = test_directory();
    let path = disk.files_with_extension("seg")[0].clone();
    disk.corrupt(&path, |bytes| bytes[4200] ^= 1);
    for (fault_op, disk, error) in
        fault_sweep(&disk, DiskFault::IoError, |disk| run_repair(disk, &expected.1))
    {
        let Some(error) = error else { break };
        assert_eq!(error.class(), ErrorClass::Disk, "step {fault_op}: {error}");
        let disk = disk.after_process_exit();
        run_repair(&disk, &expected.1).unwrap();
        assert_recovers(&disk, &expected, &format!("step {fault_op}"));
    }
}

#[test]
fn fetched_entries_must_match_gap() {
    let (disk, (_, log)) = test_directory();
    let path = disk.files_with_extension("seg")[0].clone();
    disk.corrupt(&path, |bytes| bytes[4200] ^= 1);
    let RepairNeed::Entries(missing) = start_repair(&disk.deep_clone()).next_need() else {
        panic!("expected missing entries")
    };
    let (prev, until) = (missing.behind[0], missing.until);
    let count = until.index.0 - prev.index.0;
    let invalid = [
        (prev, commands(until.term.0, prev.index.0 + 2, 1, 10)),
        (log_id(9, prev.index.0), batches_between(&log, prev, until).remove(0)),
        (prev, commands(until.term.0 + 1, prev.index.0 + 1, 1, 10)),
        (prev, commands(until.term.0 + 1, prev.index.0 + 1, count, 10)),
        (prev, commands(until.term.0, prev.index.0 + 1, count + 1, 10)),
    ];
    for (prev, batch) in invalid {
        let mut repair = start_repair(&disk.deep_clone());
        assert!(repair.append_fetched(prev, &batch).unwrap().is_err(), "{prev}: {batch:?}");
        assert_eq!(repair.next_need(), RepairNeed::Entries(missing.clone()), "nothing was changed");
    }
}

#[test]
fn repair_continues_from_another_source() {
    let (disk, expected) = test_directory();
    disk.files_with_extension("seg")[1..3].iter().for_each(|path| disk.delete_file(path));
    let failing_leader = |responses| FakeLeader {
        remaining_responses: responses,
        ..full_leader(Term(0), &expected.1)
    };
    for retry_later in [false, true] {
        let disk = disk.deep_clone();
        let mut repair = start_repair(&disk);
        if retry_later {
            let outcome = repair.attempt(&mut [failing_leader(1)], &mut Vec::new()).unwrap();
            let RepairOutcome::Waits(Some(pending)) = outcome else { panic!("{outcome:?}") };
            repair = *pending;
        }
        let outcome =
            repair.attempt(&mut [failing_leader(1), failing_leader(100)], &mut Vec::new()).unwrap();
        let RepairOutcome::Done(report) = outcome else { panic!("{outcome:?}") };
        assert!(report.fetched > 2, "{report:?}");
        run_repair(&disk, &expected.1).unwrap();
        assert_recovers(&disk, &expected, "after a repair");
    }
}

#[test]
fn log_ahead_of_hard_state_is_unrepairable() {
    // The hard state is older than the log, so the node has lost a term and perhaps a vote.
    let (disk, _) = test_directory();
    let path = data_dir().join("hardstate");
    let bytes = new_node().0.device_bytes(&path);
    disk.corrupt(&path, |contents| contents.copy_from_slice(&bytes));
    assert_eq!(recover_state(&disk.deep_clone()).unwrap_err(), ErrorClass::Corrupt);
    assert!(matches!(diagnose(&disk).unwrap(), Diagnosis::BeyondRepair));
}

#[test]
fn leader_of_earlier_term_is_rejected() {
    let (disk, (_, log)) = test_directory();
    disk.delete_file(disk.files_with_extension("seg").last().unwrap());
    let repair = start_repair(&disk.deep_clone());
    let earlier_term = Term(repair.term().0 - 1);
    let (mut failures, mut leaders) = (Vec::new(), [full_leader(earlier_term, &log)]);
    let outcome = repair.attempt(&mut leaders, &mut failures).unwrap();
    assert!(matches!(outcome, RepairOutcome::Waits(Some(_))), "{outcome:?}");
    assert!(failures[0].contains("raft-ctl transfer-leader"), "{failures:?}");
    assert_eq!(recover_state(&disk).unwrap_err(), ErrorClass::Corrupt);
}

#[test]
fn resync_from_compacted_leader_adopts_its_snapshot_and_term() {
    let (disk, (hard_state, log)) = test_directory();
    disk.delete_file(disk.files_with_extension("seg").last().unwrap());
    let last = entry_id(&log[11]);
    let (id, _) = make_snapshot(last, 100_000);
    let term = hard_state.term.0 + 4;
    let leaders = || [compacted_leader(Term(term), &log, last, 100_000)];
    let work = |disk: &FaultyDisk| {
        let Diagnosis::Damaged(repair) = diagnose(disk)? else {
            panic!("expected repairable corruption")
        };
        repair.attempt(&mut leaders(), &mut Vec::new())
    };
    for (fault_op, disk, _) in fault_sweep(&disk, DiskFault::PowerLoss, work) {
        for crashed_disk in crash_outcomes(&disk, 0..4) {
            if let Diagnosis::Damaged(repair) = diagnose(&crashed_disk).unwrap() {
                let retry = repair.attempt(&mut leaders(), &mut Vec::new()).unwrap();
                assert!(matches!(retry, RepairOutcome::Done(_)), "step {fault_op}: {retry:?}");
            }
            let mut node = start_with(&crashed_disk, small_options()).unwrap();
            let loaded = node.snapshot.take().expect("a snapshot was loaded");
            assert_eq!(
                (loaded.id, node.initial_state.base, node.initial_state.last),
                (id, last, Index(15))
            );
            assert_eq!(node.initial_state.hard_state, hard_state_in_term(term));
            assert!(sink_payload(loaded.sink) == payload(last, 100_000));
            assert!(read_entries(&mut node.file_worker, 13, node.initial_state.last) == log[12..]);
        }
    }
}

#[test]
fn diverged_node_fetches_state_from_leader() {
    let (disk, log) = compacted_disk();
    assert_eq!(StorageDirectory::quarantine_snapshots(&disk, &data_dir()).unwrap(), 2);
    assert_eq!(disk.files_with_extension("bad").len(), 2);
    assert!(matches!(start(&disk), Err(StorageError::Corrupt(_))));
    let mut repair = start_repair(&disk);
    assert_eq!(repair.next_need(), RepairNeed::Everything);
    let mut leaders = [compacted_leader(repair.term(), &log, log_id(1, 30), 500)];
    let outcome = repair.attempt(&mut leaders, &mut Vec::new()).unwrap();
    assert!(matches!(outcome, RepairOutcome::Done(_)), "{outcome:?}");
    let InitialState { base, last, snapshots, .. } = start(&disk).unwrap().initial_state;
    assert_eq!((base, last, snapshots.len()), (log_id(1, 30), Index(40), 1));
}

#[test]
fn fetched_snapshot_suffices_if_only_snapshots_were_lost() {
    let (disk, log) = compacted_disk();
    StorageDirectory::quarantine_snapshots(&disk, &data_dir()).unwrap();
    let repair = start_repair(&disk);
    let leader = FakeLeader {
        remaining_responses: 2,
        ..compacted_leader(repair.term(), &log, log_id(1, 30), 500)
    };
    let outcome = repair.attempt(&mut [leader], &mut Vec::new()).unwrap();
    assert!(matches!(outcome, RepairOutcome::Waits(None)), "{outcome:?}");
    assert!(matches!(diagnose(&disk).unwrap(), Diagnosis::Whole));
    let mut node = start(&disk).unwrap();
    assert!(read_entries(&mut node.file_worker, 31, Index(40)) == log[30..]);
}

#[test]
fn unloadable_snapshot_is_corrupt_despite_valid_checksums() {
    let (disk, _) = compacted_disk();
    let diagnose_with = |make_sink: fn() -> _| {
        LogRepair::diagnose(disk.clone(), &data_dir(), &options(), make_sink).unwrap()
    };
    assert!(matches!(diagnose_with(new_sink), Diagnosis::Whole));
    let rejecting_sink = || Box::new(TestSink { should_reject: true, ..Default::default() }) as _;
    let Diagnosis::Damaged(repair) = diagnose_with(rejecting_sink) else {
        panic!("expected repairable corruption")
    };
    assert!(repair.valid_snapshots().unwrap().is_empty());
}
