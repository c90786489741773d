//! Snapshots: building, sending, receiving, loading, removing.

use bytes::BytesMut;

use super::*;

/// The whole file of a snapshot, read in chunks as for a peer.
fn chunks<D: Disk>(
    files: &mut FileWorker<D>,
    snapshot: SnapshotId,
    max_bytes: usize,
) -> Vec<(u64, Bytes)> {
    let mut found = Vec::new();
    let mut offset = 0;
    while offset < snapshot.bytes {
        let work = FileWork::ReadChunk { ticket: 3, snapshot, offset, max_bytes };
        let FileReport::Chunk { ticket: 3, bytes } = files.perform(work).unwrap() else {
            panic!("a chunk at {offset}");
        };
        assert!(!bytes.is_empty() && bytes.len() <= max_bytes);
        found.push((offset, bytes.clone()));
        offset += bytes.len() as u64;
    }
    found
}

fn load<D: Disk>(files: &mut FileWorker<D>, snapshot: SnapshotId) -> FileReport {
    load_into(files, snapshot, sink(), 100_000).unwrap()
}

#[test]
fn a_snapshot_has_the_bytes_that_the_page_gives_however_its_payload_is_cut() {
    for bytes in [0, 1, 61_431, 61_432, 61_433, 500_000] {
        let (disk, mut node) = with_commands(8, 100);
        let snapshot = build(&mut node.files, id(1, 7), bytes).unwrap();
        let (expected, file) = snapshot_of(id(1, 7), bytes);
        assert!(disk.bytes(&path(id(1, 7))) == file, "{bytes} bytes");
        assert_eq!(snapshot, expected);
        assert_eq!(disk.losable(), 0);
    }
}

#[test]
fn a_snapshot_is_written_and_read_back_in_short_steps() {
    let (_, mut node) = with_commands(8, 100);
    let source = Image::new(id(1, 7), 2_000_000);
    let begin = FileWork::BeginSnapshot { head: head(id(1, 7)), source };
    let mut report = node.files.perform(begin).unwrap();
    let (mut steps, mut before, mut given_back) = (0, 0, 0);
    while let FileReport::SnapshotWritten { bytes, used } = report {
        assert!(bytes - before <= 200_000 + 61_440, "{before} {bytes}");
        given_back += usize::from(used.is_some());
        before = bytes;
        steps += 1;
        report = node.files.perform(FileWork::ContinueSnapshot { budget: 200_000 }).unwrap();
    }
    assert!((16..32).contains(&steps), "{steps}");
    assert_eq!(given_back, 1, "what it was made from, once");
    assert!(matches!(report, FileReport::SnapshotSaved { snapshot } if snapshot.bytes == before));
}

#[test]
fn a_start_loads_the_newest_snapshot_and_keeps_the_one_before() {
    let (disk, mut node) = with_commands(8, 100);
    let older = build(&mut node.files, id(1, 4), 70_000).unwrap();
    let newest = build(&mut node.files, id(1, 7), 80_000).unwrap();
    let node = start(&disk.after_power_cut(&mut || false)).unwrap();
    assert_eq!(node.restored.snapshots, [newest, older]);
    assert_eq!((node.restored.base, node.restored.last), (LogId::ORIGIN, Index(9)));
    assert_eq!(node.report.snapshot, Some(newest));
    let loaded = node.snapshot.unwrap();
    assert_eq!((loaded.id, loaded.head), (newest, head(id(1, 7))));
    assert!(contents(loaded.sink) == payload(id(1, 7), 80_000));
}

#[test]
fn a_snapshot_of_a_state_that_memory_has_changed_does_not_count() {
    let (disk, mut node) = with_commands(8, 100);
    let good = build(&mut node.files, id(1, 4), 70_000).unwrap();
    let damaged = Image::damaged(id(1, 7), 80_000);
    let error = build_from(&mut node.files, id(1, 7), damaged).unwrap_err();
    assert_eq!(error.class(), ErrorClass::Memory, "{error}");
    drop(node);
    let node = start(&disk).unwrap();
    assert_eq!(node.restored.snapshots, [good]);
    assert_eq!(node.restored.last, Index(9), "the log reaches further");
}

#[test]
fn the_chunks_of_a_snapshot_are_the_file_whatever_their_length() {
    let (disk, mut node) = with_commands(8, 100);
    let snapshot = build(&mut node.files, id(1, 7), 150_000).unwrap();
    for max_bytes in [61_440, 1_000_000, 10_000, 7777] {
        let found: Vec<u8> = chunks(&mut node.files, snapshot, max_bytes.min(61_440))
            .into_iter()
            .flat_map(|(_, bytes)| bytes)
            .collect();
        assert!(found == disk.bytes(&path(id(1, 7))), "chunks of {max_bytes}");
    }
}

#[test]
fn a_chunk_that_is_damaged_or_gone_is_lost_and_those_before_it_are_not() {
    let (disk, mut node) = with_commands(8, 100);
    let snapshot = build(&mut node.files, id(1, 7), 150_000).unwrap();
    disk.damage(&path(id(1, 7)), |bytes| bytes[4096 + 61_440 + 500] ^= 1);
    let mut read = |snapshot, offset| {
        let work = FileWork::ReadChunk { ticket: 8, snapshot, offset, max_bytes: 61_440 };
        matches!(node.files.perform(work).unwrap(), FileReport::Chunk { .. })
    };
    assert!(read(snapshot, 0));
    assert!(read(snapshot, 4096));
    assert!(!read(snapshot, 4096 + 61_440));
    assert!(read(snapshot, 4096 + 2 * 61_440));
    assert!(!read(snapshot, snapshot.bytes));
    assert!(!read(SnapshotId { hash: 1, ..snapshot }, 0));
}

#[test]
fn a_snapshot_that_was_read_gives_back_its_room_when_it_is_dropped() {
    let (disk, mut node) = with_commands(8, 100);
    let first = build(&mut node.files, id(1, 3), 70_000).unwrap();
    let second = build(&mut node.files, id(1, 4), 70_000).unwrap();
    let third = build(&mut node.files, id(1, 5), 70_000).unwrap();
    for snapshot in [first, second] {
        assert_eq!(chunks(&mut node.files, snapshot, 61_440).len(), 4);
    }
    let work = FileWork::DropSnapshots { keep: vec![third, second] };
    let report = node.files.perform(work).unwrap();
    assert!(matches!(report, FileReport::SnapshotsDropped { snapshots: 1 }));
    assert!(!disk.files().contains(&path(id(1, 3))));
    // The worker has closed the removed file, so the system can free its space.
    let work = FileWork::ReadChunk { ticket: 1, snapshot: first, offset: 0, max_bytes: 10 };
    assert!(matches!(node.files.perform(work).unwrap(), FileReport::ChunkLost { ticket: 1 }));
    assert_eq!(chunks(&mut node.files, second, 61_440).len(), 4);
}

#[test]
fn what_is_received_is_loaded_named_and_goes_on_from_there() {
    for length in [61_440, 5000, 70] {
        let (disk, mut node) = with_commands(8, 100);
        let (snapshot, file) = snapshot_of(id(1, 500), 200_000);
        for (offset, chunk) in (0..).step_by(length).zip(file.chunks(length)) {
            let end = offset + chunk.len() as u64;
            assert_eq!(store(&mut node.files, snapshot, offset, chunk), end);
            assert_eq!(store(&mut node.files, snapshot, offset, chunk), end, "once more");
        }
        let report = load(&mut node.files, snapshot);
        let FileReport::Received { snapshot: found, head: found_head, sink } = report else {
            panic!("{report:?}")
        };
        assert_eq!((found, found_head), (snapshot, head(id(1, 500))));
        assert!(contents(sink) == payload(id(1, 500), 200_000));
        assert_eq!(disk.losable(), 0);
        let names: Vec<_> =
            disk.files().into_iter().filter(|p| p.parent() == path(id(1, 1)).parent()).collect();
        assert_eq!(names, [path(id(1, 500))]);
        assert_eq!(chunks(&mut node.files, snapshot, 61_440).len(), 6);
    }
}

#[test]
fn a_file_that_ends_within_a_part_is_wanted_again_and_never_taken_for_whole() {
    let (_, mut node) = with_commands(8, 100);
    let (snapshot, mut file) = snapshot_of(id(1, 12), 100);
    // A head that claims to be longer than the file, and a file that is shorter than any head.
    file[16..20].copy_from_slice(&65_536_u32.to_le_bytes());
    let short = SnapshotId { bytes: 100, ..snapshot };
    for snapshot in [snapshot, short] {
        assert_eq!(store(&mut node.files, snapshot, 0, &file[..snapshot.bytes as usize]), 0);
        let report = load(&mut node.files, snapshot);
        assert!(matches!(report, FileReport::ReceivedBad { has: 0, .. }), "{report:?}");
    }
}

#[test]
fn a_chunk_that_is_not_the_next_one_is_answered_with_what_is_there() {
    let (disk, mut node) = with_commands(8, 100);
    let (snapshot, file) = snapshot_of(id(1, 500), 200_000);
    let files = &mut node.files;
    assert_eq!(store(files, snapshot, 0, &[]), 0);
    assert_eq!(store(files, snapshot, 4096, &file[4096..8192]), 0);
    assert_eq!(store(files, snapshot, 0, &file[0..4096]), 4096);
    assert_eq!(store(files, snapshot, 4096, &file[4096..10_000]), 10_000);
    assert_eq!(store(files, snapshot, 4096, &file[4096..10_000]), 10_000);
    assert_eq!(store(files, snapshot, u64::MAX, &file[0..10]), 10_000);
    // If a chunk arrives damaged, it has to be sent again from its beginning.
    let mut bad = file[10_000..4096 + 61_440].to_vec();
    bad[77] ^= 1;
    assert_eq!(store(files, snapshot, 10_000, &bad), 4096);
    // Another snapshot replaces this one, and no file of the first is left.
    let (other, _) = snapshot_of(id(1, 600), 100);
    assert_eq!(store(files, other, 0, &[]), 0);
    assert_eq!(store(files, snapshot, 0, &[]), 0);
    assert_eq!(disk.files_with("part").len(), 1);
}

#[test]
fn a_head_of_another_cluster_or_another_snapshot_is_not_taken() {
    let (_, mut node) = with_commands(8, 100);
    let (snapshot, _) = snapshot_of(id(1, 500), 100);
    let other = SnapshotHead { cluster: ClusterId(6), ..head(id(1, 500)) };
    for head in [other, head(id(1, 501))] {
        let file = file(&head, &payload(id(1, 500), 100));
        assert_eq!(store(&mut node.files, snapshot, 0, &file[..4096]), 0);
    }
}

#[test]
fn a_receipt_is_gone_on_with_after_a_restart_from_its_last_whole_chunk() {
    let (disk, mut node) = with_commands(8, 100);
    let (snapshot, file) = snapshot_of(id(1, 500), 3_000_000);
    let has = 33 * 61_440;
    receive(&mut node.files, snapshot, &file[..has as usize], 0, 61_440).unwrap();
    let killed = start(&disk.after_process_end()).unwrap();
    let kept = (has - 4096) / 61_440 * 61_440 + 4096;
    assert_eq!(killed.restored.receiving, Some((snapshot, kept)), "the cache has it all");
    let mut node = start(&disk.after_power_cut(&mut || false)).unwrap();
    let (found, durable) = node.restored.receiving.unwrap();
    assert_eq!(found, snapshot);
    assert!(durable <= kept && durable + (1 << 20) + 61_440 > kept, "{durable} of {kept}");
    assert_eq!(store(&mut node.files, snapshot, 0, &[]), durable);
    receive(&mut node.files, snapshot, &file, durable, 61_440).unwrap();
    assert!(matches!(load(&mut node.files, snapshot), FileReport::Received { .. }));
}

#[test]
fn what_was_received_and_rots_is_wanted_again_from_where_it_is_bad() {
    let (disk, mut node) = with_commands(8, 100);
    let (snapshot, file) = snapshot_of(id(1, 500), 200_000);
    receive(&mut node.files, snapshot, &file, 0, 61_440).unwrap();
    let part = path(id(1, 500)).with_extension("part");
    let second = 4096 + 61_440;
    disk.damage(&part, |bytes| bytes[second + 9] ^= 1);
    let report = load(&mut node.files, snapshot);
    let FileReport::ReceivedBad { reason, has, .. } = report else { panic!("{report:?}") };
    assert!(matches!(reason, SnapshotFault::Damaged { offset, .. } if offset == second as u64));
    assert_eq!(has, second as u64);
    receive(&mut node.files, snapshot, &file, has, 61_440).unwrap();
    assert!(matches!(load(&mut node.files, snapshot), FileReport::Received { .. }));
}

#[test]
fn what_can_not_be_understood_or_is_not_whole_does_not_count() {
    let (disk, mut node) = with_commands(8, 100);
    let (snapshot, file) = snapshot_of(id(1, 500), 1000);
    let report = load(&mut node.files, snapshot);
    assert!(matches!(report, FileReport::ReceivedBad { has: 0, .. }), "{report:?}");
    store(&mut node.files, snapshot, 0, &file[..4096]);
    let report = load(&mut node.files, snapshot);
    assert!(matches!(report, FileReport::ReceivedBad { has: 4096, .. }), "{report:?}");
    assert_eq!(store(&mut node.files, snapshot, 0, &[]), 4096);
    store(&mut node.files, snapshot, 4096, &file[4096..]);
    let sink = Box::new(Loaded { refuses: true, ..Loaded::default() });
    let report = load_into(&mut node.files, snapshot, sink, 1).unwrap();
    let FileReport::ReceivedBad { reason, has: 0, .. } = report else { panic!("{report:?}") };
    assert!(reason.to_string().contains("a key is missing"), "{reason}");
    assert!(!disk.files().iter().any(|path| path.parent().unwrap().ends_with("snapshots")));
}

#[test]
fn a_full_disk_ends_a_snapshot_and_nothing_else() {
    let (disk, mut node) = with_commands(8, 100);
    let before = disk.files();
    for room in [0, 3000, 10_000, 200_000] {
        disk.leave_free(room);
        let error = build(&mut node.files, id(1, 7), 500_000).unwrap_err();
        assert!(error.to_string().contains("nothing is lost"), "{error}");
        assert_eq!(disk.files(), before);
        let snapshot = snapshot_of(id(1, 500), 500_000).0;
        let work = FileWork::StoreChunk { snapshot, offset: 0, bytes: Bytes::new() };
        let report = node.files.perform(work).unwrap();
        assert!(matches!(report, FileReport::NoRoomForChunk { has: 0, .. }), "{report:?}");
        assert_eq!(disk.files(), before);
    }
    disk.make_room();
    build(&mut node.files, id(1, 7), 500_000).unwrap();
}

#[test]
fn no_snapshot_is_made_when_too_little_would_be_left() {
    let disk = LosableDisk::new();
    let mut node = bootstrapped(&disk, OpenOptions { min_free_bytes: 50_000, ..options() });
    disk.leave_free(150_000);
    build(&mut node.files, id(0, 1), 120_000).unwrap_err();
    disk.leave_free(300_000);
    build(&mut node.files, id(0, 1), 120_000).unwrap();
}

#[test]
fn once_all_were_set_aside_none_counts_that_was_being_made() {
    for steps in 0.. {
        let (disk, mut node) = with_commands(8, 100);
        let source = Image::new(id(1, 7), 100_000);
        node.files.perform(FileWork::BeginSnapshot { head: head(id(1, 7)), source }).unwrap();
        let mut go_on = || node.files.perform(FileWork::ContinueSnapshot { budget: 50_000 });
        let is_saved = |report: &FileReport| matches!(report, FileReport::SnapshotSaved { .. });
        let was_saved = (0..steps).any(|_| is_saved(&go_on().unwrap()));
        Directory::set_snapshots_aside(&disk, &root()).unwrap();
        while !was_saved && let Ok(report) = go_on() {
            assert!(!is_saved(&report), "after {steps} steps");
        }
        assert!(!disk.files().contains(&path(id(1, 7))));
        if was_saved {
            return;
        }
    }
}

/// A source that is too large for the disk.
#[derive(Debug)]
struct Large;

impl SnapshotSource for Large {
    fn next(&mut self, _: &mut BytesMut, _: usize) -> bool {
        unreachable!("nothing of it is written")
    }

    fn least_bytes(&self) -> u64 {
        500_000
    }

    fn is_sound(&self) -> bool {
        true
    }
}

#[test]
fn nothing_is_written_of_a_snapshot_that_certainly_has_no_room() {
    let (disk, mut node) = with_commands(8, 100);
    disk.leave_free(400_000);
    let begin = FileWork::BeginSnapshot { head: head(id(1, 7)), source: Box::new(Large) };
    let report = node.files.perform(begin).unwrap();
    assert!(matches!(report, FileReport::NoRoomForSnapshot(_)), "{report:?}");
}

#[test]
fn what_came_in_of_a_snapshot_can_be_given_up_and_another_one_stays() {
    let (disk, mut node) = with_commands(8, 100);
    let before = disk.files();
    let (snapshot, file) = snapshot_of(id(1, 500), 500_000);
    store(&mut node.files, snapshot, 0, &file[..100_000]);
    let other = SnapshotId { hash: 0, ..snapshot };
    node.files.perform(FileWork::DiscardReceived { snapshot: other }).unwrap();
    assert_eq!(store(&mut node.files, snapshot, 0, &[]), 100_000);
    node.files.perform(FileWork::DiscardReceived { snapshot }).unwrap();
    assert_eq!(disk.files(), before);
}

#[test]
#[should_panic(expected = "the log begins after")]
fn the_snapshot_that_reaches_to_the_log_is_never_dropped() {
    let (disk, mut node) = with_commands(8, 100);
    build(&mut node.files, id(1, 9), 10).unwrap();
    let disk = disk.after_process_end();
    put(&disk, id(1, 300), 10);
    let mut node = start_with(&disk, options()).unwrap();
    assert_eq!(node.restored.base, id(1, 300));
    let _ = node.files.perform(FileWork::DropSnapshots { keep: Vec::new() });
}

#[test]
#[should_panic(expected = "is to go, and snapshots cover")]
fn no_more_of_the_log_goes_than_the_older_of_two_snapshots_covers() {
    let (_, mut node) = with_commands(8, 100);
    build(&mut node.files, id(1, 4), 10).unwrap();
    build(&mut node.files, id(1, 7), 10).unwrap();
    node.files.perform(remove_through(4)).unwrap();
    let _ = node.files.perform(remove_through(5));
}

#[test]
fn the_memory_disk_keeps_and_receives_snapshots_too() {
    let disk = MemoryDisk::default();
    let mut node = bootstrapped(&disk, options());
    let snapshot = build(&mut node.files, id(0, 1), 300_000).unwrap();
    let read = chunks(&mut node.files, snapshot, 61_440);
    let other = MemoryDisk::default();
    let mut receiver = bootstrapped(&other, options());
    for (offset, bytes) in read {
        store(&mut receiver.files, snapshot, offset, &bytes);
    }
    assert!(matches!(load(&mut receiver.files, snapshot), FileReport::Received { .. }));
    assert_eq!(other.list(&root().join("snapshots")).unwrap().len(), 1);
}
