//! Tests the log writer and the file worker on a healthy disk.

use super::*;

#[test]
fn write_uses_one_block_and_one_sync() {
    let (disk, mut node) = node_with_commands(1, 100);
    let operations_before = disk.operation_count();
    append(&mut node.writer, log_id(1, 2), commands(1, 3, 5, 100));
    assert_eq!(disk.operation_count() - operations_before, 3, "header, batch and sync");
    assert_eq!(disk.unsynced_count(), 0);
}

#[test]
fn vote_is_durable_when_acknowledged() {
    let (disk, mut node) = new_node();
    let (seq, prev) = (WriteSeq(12), log_id(0, 1));
    let work = LogWork::Write { seq, hard_state: Some(vote(9, 2)), prev, batches: Vec::new() };
    let report = node.writer.perform(work).unwrap();
    assert_eq!(
        report.outcome,
        LogOutcome::Written { seq, bytes: 0, rotation: SegmentRotation::None }
    );
    let crashed_disk = disk.after_power_loss(&mut || false);
    assert_eq!(start(&crashed_disk).unwrap().initial_state.hard_state, vote(9, 2));
}

#[test]
fn reads_respect_range_and_size_limit() {
    let disk = FaultyDisk::new();
    let mut node = bootstrap_node(&disk, OpenOptions { segment_bytes: 1 << 20, ..options() });
    let small = commands(1, 2, 30, 50);
    append(&mut node.writer, log_id(0, 1), small.clone());
    let large = commands(1, 32, 200, 2000);
    append(&mut node.writer, log_id(1, 31), large.clone());
    let mut read = |first: u64, last: u64, max_bytes: u64| {
        let (first, last) = (Index(first), Index(last));
        match node
            .file_worker
            .perform(FileWork::ReadEntries { request_id: 3, first, last, max_bytes })
            .unwrap()
        {
            FileReport::Entries { request_id: 3, batch } => Some(batch),
            FileReport::EntriesUnavailable { request_id: 3 } => None,
            other => panic!("{other:?}"),
        }
    };
    let full_range = read(2, 231, u64::MAX).unwrap();
    assert_eq!((full_range.first(), full_range.last()), (log_id(1, 2), log_id(1, 231)));
    assert_eq!(encoded_entries(&full_range)[..30], encoded_entries(&small)[..]);
    assert_eq!(encoded_entries(&full_range)[30..], encoded_entries(&large)[..]);
    for first in 1..=231 {
        let single = read(first, first, u64::MAX).unwrap();
        assert_eq!((single.first().index, single.len()), (Index(first), 1));
        let bounded = read(first, 231, 5000).unwrap();
        assert!(bounded.bytes_len() <= 5000 || bounded.len() == 1);
        assert_eq!(bounded.first().index, Index(first));
        assert_eq!(read(first, 231, 0).unwrap().len(), 1, "one entry at least");
    }
    assert_eq!(read(232, 300, 100), None);
    assert_eq!(read(0, 300, 100), None);
}

#[test]
fn suffix_can_be_overwritten_from_new_segment() {
    let (disk, mut node) = node_with_commands(10, 300);
    append(&mut node.writer, log_id(1, 11), commands(1, 12, 10, 300));
    let replacement = commands(2, 6, 15, 600);
    append(&mut node.writer, log_id(1, 5), replacement.clone());
    let mut expected = encoded_entries(bootstrap_entry(5).batch());
    expected.extend(encoded_entries(&commands(1, 2, 4, 300)));
    expected.extend(encoded_entries(&replacement));
    assert_eq!(read_entries(&mut node.file_worker, 1, Index(20)), expected);
    let disk = disk.after_process_exit();
    let mut node = start(&disk).unwrap();
    assert_eq!(node.initial_state.last, Index(20));
    assert_eq!(read_entries(&mut node.file_worker, 1, Index(20)), expected);
    let runs: Vec<_> = node.initial_state.runs.iter().map(|run| (run.term, run.first)).collect();
    assert_eq!(runs, [(Term(0), Index(1)), (Term(1), Index(2)), (Term(2), Index(6))]);
}

#[test]
fn suffix_can_be_truncated_without_new_entries() {
    let (disk, mut node) = node_with_commands(10, 30);
    node.writer.perform(write_work(None, log_id(1, 4), Vec::new())).unwrap();
    let recovered = start(&disk.after_power_loss(&mut || false)).unwrap();
    assert_eq!(
        (recovered.initial_state.last, recovered.initial_state.last_time),
        (Index(4), LogTime(1004))
    );
}

#[test]
fn recovery_omits_overwritten_configurations() {
    let (disk, mut node) = new_node();
    let config_entry =
        |term, index, address| configuration_entry(log_id(term, index), LogTime(1), address);
    append(&mut node.writer, log_id(0, 1), config_entry(1, 2, "one:1"));
    append(&mut node.writer, log_id(1, 2), config_entry(1, 3, "two:2"));
    append(&mut node.writer, log_id(1, 2), config_entry(2, 3, "three:3"));
    let recovered = start(&disk.after_process_exit()).unwrap();
    let expected = [(1, "127.0.0.1:3111"), (2, "one:1"), (3, "three:3")];
    let expected = expected.map(|(index, address)| (Index(index), configuration(address)));
    assert_eq!(recovered.initial_state.configurations, expected);
}

#[test]
fn repeated_marks_do_not_grow_idle_log() {
    let (disk, mut node) = node_with_commands(1, 100);
    node.writer.perform(LogWork::Mark).unwrap();
    let operations_before = disk.operation_count();
    for _ in 0..3 {
        assert_eq!(node.writer.perform(LogWork::Mark).unwrap().outcome, LogOutcome::Marked);
    }
    assert_eq!(disk.operation_count(), operations_before);
}

#[test]
fn reported_overhead_accounts_for_log_growth() {
    let (_, mut node) = new_node();
    let mut log_bytes = || match node.file_worker.perform(compact_work(0)).unwrap() {
        FileReport::Compacted { log_bytes, .. } => log_bytes,
        other => panic!("{other:?}"),
    };
    let (initial_bytes, mut overhead_bytes) = (log_bytes(), 0);
    let hard_state = Some(hard_state_in_term(1));
    let (mut prev, mut entry_bytes) = (log_id(0, 1), 0);
    for bytes in [1, 10_000, 1, 10_000, 500] {
        let batch = commands(1, prev.index.0 + 1, 1, bytes);
        let last = batch.last();
        entry_bytes += batch.bytes_len() as u64;
        for work in [write_work(hard_state, prev, vec![batch]), LogWork::Mark] {
            overhead_bytes += node.writer.perform(work).unwrap().overhead_bytes;
        }
        prev = last;
    }
    assert_eq!(log_bytes() - initial_bytes, entry_bytes + overhead_bytes);
}

#[test]
fn oversized_write_gets_larger_segment() {
    let (disk, mut node) = new_node();
    let large_batch = commands(1, 2, 3, 100_000);
    append(&mut node.writer, log_id(0, 1), large_batch.clone());
    append(&mut node.writer, log_id(1, 4), commands(1, 5, 1, 10));
    let mut node = start(&disk.after_power_loss(&mut || false)).unwrap();
    assert_eq!(node.initial_state.last, Index(5));
    assert_eq!(read_entries(&mut node.file_worker, 2, Index(4)), encoded_entries(&large_batch));
}

#[test]
fn rotation_consumes_spare_and_requests_another() {
    let (_, mut node) = new_node();
    let write = |prev, batch| write_work(Some(hard_state_in_term(1)), prev, vec![batch]);
    let report = node.writer.perform(write(log_id(0, 1), commands(1, 2, 1, 100))).unwrap();
    assert!(report.needs_spares);
    prepare_spares(&mut node.file_worker);
    let report = node.writer.perform(write(log_id(1, 2), commands(1, 3, 1, 9000))).unwrap();
    let LogOutcome::Written { rotation, .. } = report.outcome else { panic!("{report:?}") };
    assert_eq!((rotation, report.needs_spares), (SegmentRotation::None, false));
    let report = node.writer.perform(write(log_id(1, 3), commands(1, 4, 1, 9000))).unwrap();
    let LogOutcome::Written { rotation, .. } = report.outcome else { panic!("{report:?}") };
    assert_eq!((rotation, report.needs_spares), (SegmentRotation::WithSpare, true));
    let report = node.writer.perform(write(log_id(1, 4), commands(1, 5, 1, 100))).unwrap();
    assert!(report.needs_spares, "the spare is requested until it is ready");
    prepare_spares(&mut node.file_worker);
    let report = node.writer.perform(write(log_id(1, 5), commands(1, 6, 1, 100))).unwrap();
    assert!(!report.needs_spares);
}

/// The lengths of the log's files in ascending order, including spares.
fn log_file_sizes<D: Disk>(disk: &D) -> Vec<u64> {
    let log = data_dir().join("log");
    let length = |name: &String| disk.open(&log.join(name), AccessMode::Read).unwrap().length();
    let mut sizes: Vec<u64> =
        disk.list(&log).unwrap().iter().map(|name| length(name).unwrap()).collect();
    sizes.sort_unstable();
    sizes
}

#[test]
fn segments_start_small_and_grow_with_log() {
    const MIB: u64 = 1 << 20;
    let disk = MemoryDisk::default();
    let mut node = bootstrap_node(&disk, OpenOptions { segment_bytes: 16 * MIB, ..options() });
    prepare_spares(&mut node.file_worker);
    assert_eq!(log_file_sizes(&disk), [4 * MIB; 3]);
    for index in 2..30 {
        let term = if index == 2 { 0 } else { 1 };
        let batch = commands(1, index, 1, MIB as usize);
        append(&mut node.writer, log_id(term, index - 1), batch);
        prepare_spares(&mut node.file_worker);
    }
    // The three initial files, and then each as large as the log was at its creation, rounded up.
    assert_eq!(log_file_sizes(&disk), [4, 4, 4, 8, 8, 16, 16, 16].map(|length| length * MIB));
}

#[test]
fn undersized_spares_are_replaced() {
    const MIB: u64 = 1 << 20;
    let disk = MemoryDisk::default();
    let mut node = bootstrap_node(&disk, OpenOptions { segment_bytes: 16 * MIB, ..options() });
    for index in 2..7 {
        prepare_spares(&mut node.file_worker);
        let term = if index == 2 { 0 } else { 1 };
        let batch = commands(1, index, 1, 5 << 20);
        let work = write_work(Some(hard_state_in_term(1)), log_id(term, index - 1), vec![batch]);
        let report = node.writer.perform(work).unwrap();
        let LogOutcome::Written { rotation, .. } = report.outcome else { panic!("{report:?}") };
        // Spares are no larger than the log, so the log has to grow before they fit.
        assert_eq!(rotation == SegmentRotation::WithoutSpare, index < 4, "entry {index}");
    }
}

#[test]
fn deferred_sync_is_durable_up_to_last_mark() {
    let deferred_sync = OpenOptions { sync: SyncMode::Deferred, ..options() };
    let disk = FaultyDisk::new();
    let mut node = bootstrap_node(&disk, deferred_sync.clone());
    append(&mut node.writer, log_id(0, 1), commands(1, 2, 5, 100));
    append(&mut node.writer, log_id(1, 6), commands(1, 7, 5, 100));
    assert!(disk.unsynced_count() > 0);
    let all_lost = disk.after_power_loss(&mut || false);
    assert_eq!(start_with(&all_lost, deferred_sync.clone()).unwrap().initial_state.last, Index(1));
    // The first block is lost and the second isn't. There was no sync between them, so it isn't
    // corruption.
    let mut sector_count = 0;
    let first_block_lost = disk.after_power_loss(&mut || {
        sector_count += 1;
        sector_count > 2
    });
    assert_eq!(
        start_with(&first_block_lost, deferred_sync.clone()).unwrap().initial_state.last,
        Index(1)
    );
    node.writer.perform(LogWork::Mark).unwrap();
    let after_mark = disk.after_power_loss(&mut || false);
    assert_eq!(start_with(&after_mark, deferred_sync).unwrap().initial_state.last, Index(11));
}

#[test]
fn deferred_sync_syncs_segment_before_rotation() {
    let deferred_sync = OpenOptions { sync: SyncMode::Deferred, ..options() };
    let disk = FaultyDisk::new();
    let mut node = bootstrap_node(&disk, deferred_sync.clone());
    append(&mut node.writer, log_id(0, 1), commands(1, 2, 5, 1000));
    append(&mut node.writer, log_id(1, 6), commands(1, 7, 5, 1000));
    append(&mut node.writer, log_id(1, 11), commands(1, 12, 5, 1000));
    let all_lost = disk.after_power_loss(&mut || false);
    let recovered = start_with(&all_lost, deferred_sync).unwrap();
    assert_eq!((recovered.initial_state.last, recovered.segment_count), (Index(11), 2));
}

#[test]
fn rebootstrap_succeeds_if_log_has_only_election_entries() {
    let (disk, mut node) = node_with_commands(1, 10);
    append(&mut node.writer, log_id(1, 2), commands(3, 3, 1, 10));
    node.writer.perform(hard_state_work(vote(9, 2), log_id(3, 3))).unwrap();
    let work = LogWork::Rebootstrap { bootstrap: bootstrap_entry(3) };
    assert_eq!(node.writer.perform(work).unwrap().outcome, LogOutcome::Rebootstrapped);
    assert_eq!(
        read_entries(&mut node.file_worker, 1, Index(1)),
        encoded_entries(bootstrap_entry(3).batch())
    );
    append_in_term(&mut node.writer, log_id(0, 1), commands(9, 2, 1, 10));
    let recovered = start(&disk.after_power_loss(&mut || false)).unwrap();
    assert_eq!(recovered.cluster, ClusterId(3));
    assert_eq!(
        (recovered.initial_state.hard_state, recovered.initial_state.last),
        (vote(9, 2), Index(2))
    );
}

#[test]
#[should_panic(expected = "can't be bootstrapped again")]
fn rebootstrap_panics_if_log_has_other_entries() {
    let (_, mut node) = node_with_commands(2, 10);
    let _ = node.writer.perform(LogWork::Rebootstrap { bootstrap: bootstrap_entry(3) });
}

#[test]
#[should_panic(expected = "isn't in the log")]
fn write_with_unknown_predecessor_panics() {
    let (_, mut node) = node_with_commands(3, 10);
    append(&mut node.writer, log_id(2, 3), commands(2, 4, 1, 10));
}

#[test]
fn memory_disk_supports_log_operations() {
    let disk = MemoryDisk::default();
    let mut node = bootstrap_node(&disk, options());
    let batch = commands(1, 2, 40, 900);
    append(&mut node.writer, log_id(0, 1), batch.clone());
    prepare_spares(&mut node.file_worker);
    append(&mut node.writer, log_id(1, 41), commands(1, 42, 1, 900));
    assert_eq!(read_entries(&mut node.file_worker, 2, Index(41)), encoded_entries(&batch));
    node.writer.perform(LogWork::Stop).unwrap();
    drop(node);
    let node = start(&disk).unwrap();
    assert_eq!((node.initial_state.last, node.report.clean_shutdown), (Index(42), true));
}
