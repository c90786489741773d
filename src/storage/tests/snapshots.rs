//! Tests building, sending, receiving, loading and removing snapshots. A snapshot file has a
//! 4096-byte header, chunks of up to 61,440 bytes (61,432 of them payload), and a footer.

use bytes::BytesMut;

use super::*;

/// Reads an entire snapshot file in chunks, as when sending it to a peer.
fn read_chunks<D: Disk>(
    file_worker: &mut FileWorker<D>,
    snapshot: SnapshotId,
    max_bytes: usize,
) -> Vec<(u64, Bytes)> {
    let mut chunks = Vec::new();
    let mut offset = 0;
    while offset < snapshot.bytes {
        let work = FileWork::ReadChunk { request_id: 3, snapshot, offset, max_bytes };
        let FileReport::Chunk { request_id: 3, bytes } = file_worker.perform(work).unwrap() else {
            panic!("expected a chunk at {offset}");
        };
        assert!(!bytes.is_empty() && bytes.len() <= max_bytes);
        chunks.push((offset, bytes.clone()));
        offset += bytes.len() as u64;
    }
    chunks
}

fn load_snapshot<D: Disk>(file_worker: &mut FileWorker<D>, snapshot: SnapshotId) -> FileReport {
    load_into(file_worker, snapshot, new_sink(), 100_000).unwrap()
}

#[test]
fn snapshot_matches_documented_format_for_any_payload_size() {
    for bytes in [0, 1, 61_431, 61_432, 61_433, 500_000] {
        let (disk, mut node) = node_with_commands(8, 100);
        let snapshot = build_snapshot(&mut node.file_worker, log_id(1, 7), bytes).unwrap();
        let (expected, file) = make_snapshot(log_id(1, 7), bytes);
        assert!(disk.device_bytes(&snapshot_path(log_id(1, 7))) == file, "{bytes} bytes");
        assert_eq!(snapshot, expected);
        assert_eq!(disk.unsynced_count(), 0);
    }
}

#[test]
fn snapshot_is_written_and_verified_incrementally() {
    let (_, mut node) = node_with_commands(8, 100);
    let source = TestSource::new(log_id(1, 7), 2_000_000);
    let start_work = FileWork::StartSnapshot { header: snapshot_header(log_id(1, 7)), source };
    let mut report = node.file_worker.perform(start_work).unwrap();
    let (mut steps, mut prev_bytes, mut returned_sources) = (0, 0, 0);
    while let FileReport::SnapshotPending { bytes, drained_source } = report {
        assert!(bytes - prev_bytes <= 200_000 + 61_440, "{prev_bytes} {bytes}");
        returned_sources += usize::from(drained_source.is_some());
        prev_bytes = bytes;
        steps += 1;
        report = node.file_worker.perform(FileWork::ContinueSnapshot { budget: 200_000 }).unwrap();
    }
    assert!((16..32).contains(&steps), "{steps}");
    assert_eq!(returned_sources, 1, "the source is returned exactly once");
    assert!(
        matches!(report, FileReport::SnapshotSaved { snapshot } if snapshot.bytes == prev_bytes)
    );
}

#[test]
fn startup_loads_newest_snapshot_and_retains_previous() {
    let (disk, mut node) = node_with_commands(8, 100);
    let older = build_snapshot(&mut node.file_worker, log_id(1, 4), 70_000).unwrap();
    let newest = build_snapshot(&mut node.file_worker, log_id(1, 7), 80_000).unwrap();
    let node = start(&disk.after_power_loss(&mut || false)).unwrap();
    assert_eq!(node.initial_state.snapshots, [newest, older]);
    assert_eq!((node.initial_state.base, node.initial_state.last), (LogId::ORIGIN, Index(9)));
    assert_eq!(node.report.snapshot, Some(newest));
    let loaded = node.snapshot.unwrap();
    assert_eq!((loaded.id, loaded.head), (newest, snapshot_header(log_id(1, 7))));
    assert!(sink_payload(loaded.sink) == payload(log_id(1, 7), 80_000));
}

#[test]
fn snapshot_of_corrupt_state_is_discarded() {
    let (disk, mut node) = node_with_commands(8, 100);
    let valid = build_snapshot(&mut node.file_worker, log_id(1, 4), 70_000).unwrap();
    let corrupted = TestSource::corrupt(log_id(1, 7), 80_000);
    let error = build_snapshot_from(&mut node.file_worker, log_id(1, 7), corrupted).unwrap_err();
    assert_eq!(error.class(), ErrorClass::Memory, "{error}");
    drop(node);
    let node = start(&disk).unwrap();
    assert_eq!(node.initial_state.snapshots, [valid]);
    assert_eq!(node.initial_state.last, Index(9), "the log is unaffected");
}

#[test]
fn chunks_reassemble_to_file_for_any_chunk_size() {
    let (disk, mut node) = node_with_commands(8, 100);
    let snapshot = build_snapshot(&mut node.file_worker, log_id(1, 7), 150_000).unwrap();
    for max_bytes in [61_440, 1_000_000, 10_000, 7777] {
        let actual: Vec<u8> = read_chunks(&mut node.file_worker, snapshot, max_bytes.min(61_440))
            .into_iter()
            .flat_map(|(_, bytes)| bytes)
            .collect();
        assert!(actual == disk.device_bytes(&snapshot_path(log_id(1, 7))), "chunks of {max_bytes}");
    }
}

#[test]
fn corrupt_or_missing_chunk_does_not_affect_other_chunks() {
    let (disk, mut node) = node_with_commands(8, 100);
    let snapshot = build_snapshot(&mut node.file_worker, log_id(1, 7), 150_000).unwrap();
    disk.corrupt(&snapshot_path(log_id(1, 7)), |bytes| bytes[4096 + 61_440 + 500] ^= 1);
    let mut can_read = |snapshot, offset| {
        let work = FileWork::ReadChunk { request_id: 8, snapshot, offset, max_bytes: 61_440 };
        matches!(node.file_worker.perform(work).unwrap(), FileReport::Chunk { .. })
    };
    assert!(can_read(snapshot, 0));
    assert!(can_read(snapshot, 4096));
    assert!(!can_read(snapshot, 4096 + 61_440));
    assert!(can_read(snapshot, 4096 + 2 * 61_440));
    assert!(!can_read(snapshot, snapshot.bytes));
    assert!(!can_read(SnapshotId { hash: 1, ..snapshot }, 0));
}

#[test]
fn dropping_snapshot_closes_its_file() {
    let (disk, mut node) = node_with_commands(8, 100);
    let first = build_snapshot(&mut node.file_worker, log_id(1, 3), 70_000).unwrap();
    let second = build_snapshot(&mut node.file_worker, log_id(1, 4), 70_000).unwrap();
    let third = build_snapshot(&mut node.file_worker, log_id(1, 5), 70_000).unwrap();
    for snapshot in [first, second] {
        assert_eq!(read_chunks(&mut node.file_worker, snapshot, 61_440).len(), 4);
    }
    let work = FileWork::DropSnapshots { keep: vec![third, second] };
    let report = node.file_worker.perform(work).unwrap();
    assert!(matches!(report, FileReport::SnapshotsDropped { snapshots: 1 }));
    assert!(!disk.files().contains(&snapshot_path(log_id(1, 3))));
    // The worker has closed the removed file, so the system can free its space.
    let work = FileWork::ReadChunk { request_id: 1, snapshot: first, offset: 0, max_bytes: 10 };
    assert!(matches!(
        node.file_worker.perform(work).unwrap(),
        FileReport::ChunkUnavailable { request_id: 1 }
    ));
    assert_eq!(read_chunks(&mut node.file_worker, second, 61_440).len(), 4);
}

#[test]
fn received_snapshot_is_loaded_published_and_readable() {
    for chunk_len in [61_440, 5000, 70] {
        let (disk, mut node) = node_with_commands(8, 100);
        let (snapshot, file) = make_snapshot(log_id(1, 500), 200_000);
        for (offset, chunk) in (0..).step_by(chunk_len).zip(file.chunks(chunk_len)) {
            let end = offset + chunk.len() as u64;
            assert_eq!(store_chunk(&mut node.file_worker, snapshot, offset, chunk), end);
            assert_eq!(
                store_chunk(&mut node.file_worker, snapshot, offset, chunk),
                end,
                "duplicate chunk"
            );
        }
        let report = load_snapshot(&mut node.file_worker, snapshot);
        let FileReport::ReceivedLoaded { snapshot: actual, header: actual_header, sink } = report
        else {
            panic!("{report:?}")
        };
        assert_eq!((actual, actual_header), (snapshot, snapshot_header(log_id(1, 500))));
        assert!(sink_payload(sink) == payload(log_id(1, 500), 200_000));
        assert_eq!(disk.unsynced_count(), 0);
        let paths: Vec<_> = disk
            .files()
            .into_iter()
            .filter(|path| path.parent() == snapshot_path(log_id(1, 1)).parent())
            .collect();
        assert_eq!(paths, [snapshot_path(log_id(1, 500))]);
        assert_eq!(read_chunks(&mut node.file_worker, snapshot, 61_440).len(), 6);
    }
}

#[test]
fn file_ending_mid_section_is_requested_again() {
    let (_, mut node) = node_with_commands(8, 100);
    let (snapshot, mut file) = make_snapshot(log_id(1, 12), 100);
    // A header that claims to be longer than the file, and a file that is shorter than any header.
    file[16..20].copy_from_slice(&65_536_u32.to_le_bytes());
    let short = SnapshotId { bytes: 100, ..snapshot };
    for snapshot in [snapshot, short] {
        assert_eq!(
            store_chunk(&mut node.file_worker, snapshot, 0, &file[..snapshot.bytes as usize]),
            0
        );
        let report = load_snapshot(&mut node.file_worker, snapshot);
        assert!(matches!(report, FileReport::ReceivedInvalid { next_offset: 0, .. }), "{report:?}");
    }
}

#[test]
fn out_of_order_chunk_returns_next_expected_offset() {
    let (disk, mut node) = node_with_commands(8, 100);
    let (snapshot, file) = make_snapshot(log_id(1, 500), 200_000);
    let file_worker = &mut node.file_worker;
    assert_eq!(store_chunk(file_worker, snapshot, 0, &[]), 0);
    assert_eq!(store_chunk(file_worker, snapshot, 4096, &file[4096..8192]), 0);
    assert_eq!(store_chunk(file_worker, snapshot, 0, &file[0..4096]), 4096);
    assert_eq!(store_chunk(file_worker, snapshot, 4096, &file[4096..10_000]), 10_000);
    assert_eq!(store_chunk(file_worker, snapshot, 4096, &file[4096..10_000]), 10_000);
    assert_eq!(store_chunk(file_worker, snapshot, u64::MAX, &file[0..10]), 10_000);
    // If a chunk arrives corrupt, it has to be sent again from its beginning.
    let mut corrupt_chunk = file[10_000..4096 + 61_440].to_vec();
    corrupt_chunk[77] ^= 1;
    assert_eq!(store_chunk(file_worker, snapshot, 10_000, &corrupt_chunk), 4096);
    // Another snapshot replaces this one, and no file of the first is left.
    let (other, _) = make_snapshot(log_id(1, 600), 100);
    assert_eq!(store_chunk(file_worker, other, 0, &[]), 0);
    assert_eq!(store_chunk(file_worker, snapshot, 0, &[]), 0);
    assert_eq!(disk.files_with_extension("part").len(), 1);
}

#[test]
fn header_from_another_cluster_or_snapshot_is_rejected() {
    let (_, mut node) = node_with_commands(8, 100);
    let (snapshot, _) = make_snapshot(log_id(1, 500), 100);
    let foreign_header =
        SnapshotHeader { cluster: ClusterId(6), ..snapshot_header(log_id(1, 500)) };
    for header in [foreign_header, snapshot_header(log_id(1, 501))] {
        let file = encode_snapshot(&header, &payload(log_id(1, 500), 100));
        assert_eq!(store_chunk(&mut node.file_worker, snapshot, 0, &file[..4096]), 0);
    }
}

#[test]
fn transfer_resumes_from_last_complete_chunk_after_restart() {
    let (disk, mut node) = node_with_commands(8, 100);
    let (snapshot, file) = make_snapshot(log_id(1, 500), 3_000_000);
    let received_bytes = 33 * 61_440;
    receive_snapshot(&mut node.file_worker, snapshot, &file[..received_bytes as usize], 0, 61_440)
        .unwrap();
    let after_kill = start(&disk.after_process_exit()).unwrap();
    let verified_bytes = (received_bytes - 4096) / 61_440 * 61_440 + 4096;
    assert_eq!(
        after_kill.initial_state.receiving,
        Some((snapshot, verified_bytes)),
        "the page cache preserves all complete chunks"
    );
    let mut node = start(&disk.after_power_loss(&mut || false)).unwrap();
    let (actual, durable_bytes) = node.initial_state.receiving.unwrap();
    assert_eq!(actual, snapshot);
    assert!(
        durable_bytes <= verified_bytes && durable_bytes + (1 << 20) + 61_440 > verified_bytes,
        "{durable_bytes} of {verified_bytes}"
    );
    assert_eq!(store_chunk(&mut node.file_worker, snapshot, 0, &[]), durable_bytes);
    receive_snapshot(&mut node.file_worker, snapshot, &file, durable_bytes, 61_440).unwrap();
    assert!(matches!(
        load_snapshot(&mut node.file_worker, snapshot),
        FileReport::ReceivedLoaded { .. }
    ));
}

#[test]
fn corruption_in_received_file_rewinds_transfer() {
    let (disk, mut node) = node_with_commands(8, 100);
    let (snapshot, file) = make_snapshot(log_id(1, 500), 200_000);
    receive_snapshot(&mut node.file_worker, snapshot, &file, 0, 61_440).unwrap();
    let partial_path = snapshot_path(log_id(1, 500)).with_extension("part");
    let second_chunk = 4096 + 61_440;
    disk.corrupt(&partial_path, |bytes| bytes[second_chunk + 9] ^= 1);
    let report = load_snapshot(&mut node.file_worker, snapshot);
    let FileReport::ReceivedInvalid { reason, next_offset, .. } = report else {
        panic!("{report:?}")
    };
    assert!(
        matches!(reason, SnapshotFileError::Damaged { offset, .. } if offset == second_chunk as u64)
    );
    assert_eq!(next_offset, second_chunk as u64);
    receive_snapshot(&mut node.file_worker, snapshot, &file, next_offset, 61_440).unwrap();
    assert!(matches!(
        load_snapshot(&mut node.file_worker, snapshot),
        FileReport::ReceivedLoaded { .. }
    ));
}

#[test]
fn incomplete_or_malformed_received_snapshot_is_rejected() {
    let (disk, mut node) = node_with_commands(8, 100);
    let (snapshot, file) = make_snapshot(log_id(1, 500), 1000);
    let report = load_snapshot(&mut node.file_worker, snapshot);
    assert!(matches!(report, FileReport::ReceivedInvalid { next_offset: 0, .. }), "{report:?}");
    store_chunk(&mut node.file_worker, snapshot, 0, &file[..4096]);
    let report = load_snapshot(&mut node.file_worker, snapshot);
    assert!(matches!(report, FileReport::ReceivedInvalid { next_offset: 4096, .. }), "{report:?}");
    assert_eq!(store_chunk(&mut node.file_worker, snapshot, 0, &[]), 4096);
    store_chunk(&mut node.file_worker, snapshot, 4096, &file[4096..]);
    let sink = Box::new(TestSink { should_reject: true, ..TestSink::default() });
    let report = load_into(&mut node.file_worker, snapshot, sink, 1).unwrap();
    let FileReport::ReceivedInvalid { reason, next_offset: 0, .. } = report else {
        panic!("{report:?}")
    };
    assert!(reason.to_string().contains("a key is missing"), "{reason}");
    assert!(!disk.files().iter().any(|path| path.parent().unwrap().ends_with("snapshots")));
}

#[test]
fn full_disk_aborts_snapshot_but_not_worker() {
    let (disk, mut node) = node_with_commands(8, 100);
    let files_before = disk.files();
    for free_bytes in [0, 3000, 10_000, 200_000] {
        disk.set_free_space(free_bytes);
        let error = build_snapshot(&mut node.file_worker, log_id(1, 7), 500_000).unwrap_err();
        assert!(error.to_string().contains("nothing is lost"), "{error}");
        assert_eq!(disk.files(), files_before);
        let snapshot = make_snapshot(log_id(1, 500), 500_000).0;
        let work = FileWork::StoreChunk { snapshot, offset: 0, bytes: Bytes::new() };
        let report = node.file_worker.perform(work).unwrap();
        assert!(matches!(report, FileReport::NoSpaceForChunk { next_offset: 0, .. }), "{report:?}");
        assert_eq!(disk.files(), files_before);
    }
    disk.clear_space_limit();
    build_snapshot(&mut node.file_worker, log_id(1, 7), 500_000).unwrap();
}

#[test]
fn snapshot_respects_min_free_space() {
    let disk = FaultyDisk::new();
    let mut node = bootstrap_node(&disk, OpenOptions { min_free_bytes: 50_000, ..options() });
    disk.set_free_space(150_000);
    build_snapshot(&mut node.file_worker, log_id(0, 1), 120_000).unwrap_err();
    disk.set_free_space(300_000);
    build_snapshot(&mut node.file_worker, log_id(0, 1), 120_000).unwrap();
}

#[test]
fn quarantine_also_discards_snapshot_in_progress() {
    for steps in 0.. {
        let (disk, mut node) = node_with_commands(8, 100);
        let source = TestSource::new(log_id(1, 7), 100_000);
        node.file_worker
            .perform(FileWork::StartSnapshot { header: snapshot_header(log_id(1, 7)), source })
            .unwrap();
        let mut step = || node.file_worker.perform(FileWork::ContinueSnapshot { budget: 50_000 });
        let is_saved = |report: &FileReport| matches!(report, FileReport::SnapshotSaved { .. });
        let was_saved = (0..steps).any(|_| is_saved(&step().unwrap()));
        StorageDirectory::quarantine_snapshots(&disk, &data_dir()).unwrap();
        if !was_saved {
            let is_pending = |report: &_| matches!(report, FileReport::SnapshotPending { .. });
            let last =
                std::iter::repeat_with(|| step().unwrap()).find(|report| !is_pending(report));
            assert!(
                matches!(last, Some(FileReport::SnapshotInterrupted(_))),
                "after {steps} steps"
            );
        }
        assert!(!disk.files().contains(&snapshot_path(log_id(1, 7))));
        if was_saved {
            return;
        }
    }
}

/// A source that is too large for the disk.
#[derive(Debug)]
struct OversizedSource;

impl SnapshotSource for OversizedSource {
    fn next_chunk(&mut self, _: &mut BytesMut, _: usize) -> bool {
        unreachable!("the source must not be read")
    }

    fn min_bytes(&self) -> u64 {
        500_000
    }

    fn is_intact(&self) -> bool {
        true
    }
}

#[test]
fn oversized_snapshot_fails_before_writing() {
    let (disk, mut node) = node_with_commands(8, 100);
    disk.set_free_space(400_000);
    let start_work = FileWork::StartSnapshot {
        header: snapshot_header(log_id(1, 7)),
        source: Box::new(OversizedSource),
    };
    let report = node.file_worker.perform(start_work).unwrap();
    assert!(matches!(report, FileReport::NoSpaceForSnapshot(_)), "{report:?}");
}

#[test]
fn discard_removes_only_matching_partial_snapshot() {
    let (disk, mut node) = node_with_commands(8, 100);
    let files_before = disk.files();
    let (snapshot, file) = make_snapshot(log_id(1, 500), 500_000);
    store_chunk(&mut node.file_worker, snapshot, 0, &file[..100_000]);
    let other = SnapshotId { hash: 0, ..snapshot };
    node.file_worker.perform(FileWork::DiscardReceived { snapshot: other }).unwrap();
    assert_eq!(store_chunk(&mut node.file_worker, snapshot, 0, &[]), 100_000);
    node.file_worker.perform(FileWork::DiscardReceived { snapshot }).unwrap();
    assert_eq!(disk.files(), files_before);
}

#[test]
#[should_panic(expected = "the log begins after")]
fn dropping_snapshot_that_covers_log_base_panics() {
    let (disk, mut node) = node_with_commands(8, 100);
    build_snapshot(&mut node.file_worker, log_id(1, 9), 10).unwrap();
    let disk = disk.after_process_exit();
    put_snapshot(&disk, log_id(1, 300), 10);
    let mut node = start_with(&disk, options()).unwrap();
    assert_eq!(node.initial_state.base, log_id(1, 300));
    let _ = node.file_worker.perform(FileWork::DropSnapshots { keep: Vec::new() });
}

#[test]
#[should_panic(expected = "snapshots only cover")]
fn compacting_beyond_older_snapshot_panics() {
    let (_, mut node) = node_with_commands(8, 100);
    build_snapshot(&mut node.file_worker, log_id(1, 4), 10).unwrap();
    build_snapshot(&mut node.file_worker, log_id(1, 7), 10).unwrap();
    node.file_worker.perform(compact_work(4)).unwrap();
    let _ = node.file_worker.perform(compact_work(5));
}

#[test]
fn memory_disk_supports_snapshots() {
    let disk = MemoryDisk::default();
    let mut node = bootstrap_node(&disk, options());
    let snapshot = build_snapshot(&mut node.file_worker, log_id(0, 1), 300_000).unwrap();
    let chunks = read_chunks(&mut node.file_worker, snapshot, 61_440);
    let receiver_disk = MemoryDisk::default();
    let mut receiver = bootstrap_node(&receiver_disk, options());
    for (offset, bytes) in chunks {
        store_chunk(&mut receiver.file_worker, snapshot, offset, &bytes);
    }
    assert!(matches!(
        load_snapshot(&mut receiver.file_worker, snapshot),
        FileReport::ReceivedLoaded { .. }
    ));
    assert_eq!(receiver_disk.list(&data_dir().join("snapshots")).unwrap().len(), 1);
}
