//! Tests that the old bytes in a reused segment are harmless. All blocks have the same layout, in
//! which each entry ends with a sector. So a torn write leaves only entries with valid checksums.

use std::ops::ControlFlow;

use raft_model::EntryRef;

use super::faulty_disk::SECTOR_BYTES;
use super::*;

const ENTRIES_PER_BLOCK: u64 = 4;
const BLOCK_BYTES: usize = 2048;
const BLOCKS_PER_SEGMENT: u64 = 6;
const SEGMENT_BYTES: u64 = 16_384;

/// The entries of a block after `last`, which depend on `term`.
fn block_after(last: u64, term: u64) -> Vec<Batch> {
    let payload_bytes = SECTOR_BYTES - ENTRY_HEADER_BYTES;
    let rest = commands(term, last + 2, ENTRIES_PER_BLOCK - 1, payload_bytes);
    vec![commands(term, last + 1, 1, payload_bytes - 64), rest]
}

struct Node<D: Disk> {
    disk: D,
    storage: RecoveredStorage<D>,
    last: LogId,
}

impl<D: Disk> Node<D> {
    /// A node that has just filled four segments, and has snapshots of all of them.
    fn with_old_log(disk: D, mut storage: RecoveredStorage<D>) -> Node<D> {
        // This fills the first segment, whose bootstrap entry shifts the blocks.
        append(&mut storage.writer, log_id(0, 1), commands(1, 2, 1, 11_000));
        let mut node = Node { disk, storage, last: log_id(1, 2) };
        node.write_blocks(3 * BLOCKS_PER_SEGMENT).unwrap();
        node.take_snapshots();
        node
    }

    fn take_snapshots(&mut self) {
        for last in [log_id(1, self.last.index.0 - 1), self.last] {
            build_snapshot(&mut self.storage.file_worker, last, 10).unwrap();
        }
    }

    fn write_blocks(&mut self, count: u64) -> Result<(), StorageError> {
        for _ in 0..count {
            let batches = block_after(self.last.index.0, 1);
            self.storage.writer.perform(write_work(None, self.last, batches))?;
            self.last.index = self.last.index + ENTRIES_PER_BLOCK;
        }
        Ok(())
    }

    /// Compacts all but the last segment, right after `take_snapshots`.
    fn compact(&mut self, reuse_bytes: u64) -> Result<(), StorageError> {
        let work = || compact_for_reuse(self.last.index.0 - 1, reuse_bytes);
        while let FileReport::Compacted { has_more: true, .. } =
            self.storage.file_worker.perform(work())?
        {}
        Ok(())
    }
}

impl Node<FaultyDisk> {
    fn new() -> Node<FaultyDisk> {
        let (disk, storage) = new_node();
        Node::with_old_log(disk, storage)
    }

    /// A node that has written `blocks` blocks since it began to reuse segments.
    fn reusing(blocks: u64) -> Node<FaultyDisk> {
        let mut node = Node::new();
        node.compact(u64::MAX).unwrap();
        node.write_blocks(blocks).unwrap();
        assert!(is_reused(&node.disk.device_bytes(&node.newest_segment())));
        node
    }

    fn newest_segment(&self) -> PathBuf {
        self.disk.files_with_extension("seg").pop().unwrap()
    }

    fn retired_count(&self) -> usize {
        self.disk.files_with_extension("spare").len()
    }
}

/// Whether the header has format 3.
fn is_reused(segment: &[u8]) -> bool {
    segment[8] == 3
}

/// Starts a node, checks that it has exactly the entries that `write_blocks` writes, and returns
/// its last index with the report.
#[track_caller]
fn recover(disk: &FaultyDisk) -> (Index, RecoveryReport) {
    // The inspector reads the device, which a starting node first brings up to date.
    let verdict = inspect(&disk.after_power_loss(&mut || true)).verify().unwrap().verdict;
    let mut node = start(disk).unwrap();
    let is_torn = node.report.torn_tail.is_some();
    assert_eq!(verdict, if is_torn { Integrity::Torn } else { Integrity::Ok });
    read_log(&mut node).iter().for_each(|entry| assert_is_genuine(entry));
    (node.initial_state.last, node.report)
}

#[track_caller]
fn assert_is_genuine(entry: &[u8]) {
    let index = entry_id(entry).index.0;
    let Some(position) = index.checked_sub(3).map(|number| number % ENTRIES_PER_BLOCK) else {
        return;
    };
    let block = block_after(index - position - 1, 1);
    assert_eq!(block.iter().flat_map(encoded_entries).nth(position as usize).unwrap(), entry);
}

/// Old bytes that a client's value could have left in the place of the block after `last`.
fn imitations(last: u64) -> [Vec<u8>; 4] {
    let successors = || block_after(last, 1).iter().flat_map(encoded_entries).collect::<Vec<_>>();
    let with_byte = |offset: usize, byte: u8| {
        let mut entries = successors();
        for entry in &mut entries {
            entry[offset] = byte;
            let checksum = crc32fast::hash(&entry[8..]);
            entry[4..8].copy_from_slice(&checksum.to_le_bytes());
        }
        entries.concat()
    };
    // Values that end in their own CRC-32 differ in this way: by a multiple of its polynomial.
    let mut same_checksums = successors();
    for entry in &mut same_checksums {
        let polynomial = [0x41, 0x06, 0x71, 0xdb, 0x01];
        entry[100..].iter_mut().zip(polynomial).for_each(|(byte, bits)| *byte ^= bits);
        assert!(EntryRef::read(entry).is_ok());
    }
    // The others have another log time, a newer format, and a reserved byte that isn't zero.
    [same_checksums.concat(), with_byte(35, 1), with_byte(8, 2), with_byte(9, 1)]
}

#[test]
fn torn_write_is_neither_data_nor_corruption_whatever_the_old_bytes() {
    let last = Node::reusing(BLOCKS_PER_SEGMENT + 2).last;
    let offset = 4096 + 2 * BLOCK_BYTES;
    for imitation in imitations(last.index.0).map(Some).into_iter().chain([None]) {
        let mut node = Node::reusing(BLOCKS_PER_SEGMENT + 2);
        node.disk.corrupt(&node.newest_segment(), |bytes| {
            let old_entries = &mut bytes[offset + 64..offset + BLOCK_BYTES];
            assert!(entry_id(old_entries).index < last.index, "an old entry has this offset");
            imitation.inspect(|imitation| old_entries.copy_from_slice(imitation));
        });
        // The power fails after the header and both batches are stored.
        node.disk.inject_fault(DiskFault::PowerLoss(4));
        node.write_blocks(1).unwrap_err();
        assert_eq!(node.disk.unsynced_count(), 4);
        for subset in 0..16 {
            let mut survivals = (0..4).map(|sector| subset >> sector & 1 == 1);
            let (end, report) =
                recover(&node.disk.after_power_loss(&mut || survivals.next().unwrap()));
            let (has_header, is_complete) = (subset & 1 == 1, subset == 15);
            assert_eq!(end, last.index + if is_complete { ENTRIES_PER_BLOCK } else { 0 });
            assert_eq!(report.torn_tail.is_some(), has_header && !is_complete, "{subset:04b}");
        }
    }
}

#[test]
fn crash_between_writes_reports_no_torn_write() {
    for blocks in 1..=3 * BLOCKS_PER_SEGMENT {
        let node = Node::reusing(blocks);
        for disk in crash_outcomes(&node.disk, 0..2) {
            let (end, report) = recover(&disk);
            assert_eq!((end, report.torn_tail), (node.last.index, None));
        }
    }
}

#[test]
fn acknowledged_writes_survive_a_fault_at_any_step_of_reuse() {
    let reuse = |node: &mut Node<FaultyDisk>| {
        node.compact(u64::MAX)?;
        node.storage.file_worker.perform(FileWork::PrepareSpares)?;
        node.write_blocks(2 * BLOCKS_PER_SEGMENT + 1)
    };
    for fault in [DiskFault::PowerLoss, DiskFault::IoError] {
        for operation in 1.. {
            let mut node = Node::new();
            node.disk.inject_fault(fault(operation));
            let result = reuse(&mut node);
            for disk in crash_outcomes(&node.disk, 0..12) {
                let (end, _) = recover(&disk);
                assert!([0, ENTRIES_PER_BLOCK].map(|count| node.last.index + count).contains(&end));
            }
            if result.is_ok() {
                assert!(
                    operation > 60 && is_reused(&node.disk.device_bytes(&node.newest_segment()))
                );
                break;
            }
        }
    }
}

/// A node whose last two segments are reused, with a mark at the end. A snapshot covers both.
fn disk_with_covered_segments() -> FaultyDisk {
    let mut node = Node::reusing(BLOCKS_PER_SEGMENT + 3);
    node.storage.writer.perform(LogWork::Mark).unwrap();
    node.take_snapshots();
    node.disk.after_process_exit()
}

#[test]
fn damaged_or_lost_sector_is_corruption() {
    let intact = disk_with_covered_segments();
    let old_bytes = Node::new();
    let old_bytes = old_bytes.disk.device_bytes(&old_bytes.disk.files_with_extension("seg")[1]);
    let segments = intact.files_with_extension("seg");
    for (path, blocks) in [(&segments[1], BLOCKS_PER_SEGMENT as usize), (&segments[2], 3)] {
        for start in (4096..4096 + blocks * BLOCK_BYTES).step_by(SECTOR_BYTES) {
            let sector = start..start + SECTOR_BYTES;
            for damage in 0..4 {
                let disk = intact.deep_clone();
                disk.corrupt(path, |bytes| match damage {
                    0 => bytes[start] ^= 1,
                    1 => bytes[start + 60] ^= 1,
                    2 => bytes[sector.clone()].fill(0),
                    _ => bytes[sector.clone()].copy_from_slice(&old_bytes[sector.clone()]),
                });
                assert_eq!(inspect(&disk).verify().unwrap().verdict, Integrity::Corrupt, "{start}");
                expect_corruption(&disk);
            }
        }
    }
}

#[test]
fn unfinished_copy_is_recognized_with_or_without_an_outline() {
    for (blocks, has_outline) in (1..BLOCKS_PER_SEGMENT).flat_map(|n| [(n, false), (n, true)]) {
        let mut node = Node::reusing(BLOCKS_PER_SEGMENT + blocks);
        let path = node.newest_segment();
        let early_copy = node.disk.device_bytes(&path);
        node.write_blocks(BLOCKS_PER_SEGMENT).unwrap();
        while has_outline
            && let FileReport::OutlineWritten { has_more: true } =
                node.storage.file_worker.perform(FileWork::WriteOutline).unwrap()
        {}
        let disk = node.disk.after_process_exit();
        put_file(&disk, &path, &early_copy);
        expect_corruption(&disk);
        put_snapshot(&disk, node.last, 10);
        assert_eq!(recover(&disk).0, node.last.index);
        assert!(!disk.files().contains(&path));
    }
}

fn viewed_indexes<D: Disk>(view: &LogView<D>) -> Vec<u64> {
    let mut indexes = Vec::new();
    let visit = &mut |item: LogItem<'_>| {
        if let LogItem::Entry(located) = item {
            assert_is_genuine(located.entry.bytes());
            indexes.push(located.entry.id().index.0);
        }
        ControlFlow::Continue(())
    };
    view.read(Index(1)..=Index(u64::MAX >> 2), visit).unwrap();
    indexes
}

#[test]
fn view_shows_no_old_entries_if_a_header_is_lost() {
    let mut node = Node::reusing(BLOCKS_PER_SEGMENT);
    let expected = viewed_indexes(&inspect(&node.disk).view().unwrap());
    for operation in 1.. {
        node = Node::reusing(BLOCKS_PER_SEGMENT);
        node.disk.inject_fault(DiskFault::PowerLoss(operation));
        node.write_blocks(1).unwrap_err();
        if node.disk.files_with_extension("seg").len() == 3 {
            break;
        }
    }
    let disk = node.disk.after_process_exit();
    disk.corrupt(&node.newest_segment(), |bytes| bytes[100] ^= 1);
    assert_eq!(viewed_indexes(&inspect(&disk).view().unwrap()), expected);
}

#[test]
fn damaged_header_of_the_last_block_is_noticed_and_its_entries_are_salvaged() {
    let node = Node::reusing(BLOCKS_PER_SEGMENT + 1);
    let intact = node.disk.after_process_exit();
    let expected = viewed_indexes(&inspect(&intact).view().unwrap());
    let segments = intact.files_with_extension("seg");
    for byte in 0..64 {
        let disk = intact.deep_clone();
        disk.corrupt(&segments[1], |bytes| bytes[4096 + 5 * BLOCK_BYTES + byte] ^= 1);
        assert_eq!(viewed_indexes(&inspect(&disk).view().unwrap()), expected);
        assert_eq!(LogView::open_segment(disk, &segments[1]).unwrap().corruptions().len(), 1);

        let disk = intact.deep_clone();
        disk.corrupt(&segments[2], |bytes| bytes[4096 + byte] ^= 1);
        assert!(recover(&disk).1.torn_tail.is_some(), "no mark follows this block");
    }
}

#[test]
fn lost_write_shows_no_entries_of_a_deposed_leader() {
    let disk = disk_with_covered_segments();
    let first = inspect(&disk).view().unwrap().segments().nth(1).unwrap().before.index.0;
    let old_entries = block_after(first, 0).iter().flat_map(encoded_entries).collect::<Vec<_>>();
    disk.corrupt(&disk.files_with_extension("seg")[1], |bytes| {
        bytes[4096..][..BLOCK_BYTES].copy_from_slice(&[vec![0; 64], old_entries.concat()].concat());
    });
    assert!(!viewed_indexes(&inspect(&disk).view().unwrap()).contains(&(first + 1)));
}

#[test]
fn view_follows_a_running_node_through_reused_segments() {
    let mut node = Node::reusing(1);
    let inspector = inspect(&node.disk);
    let mut view = inspector.view().unwrap();
    for _ in 0..3 * BLOCKS_PER_SEGMENT {
        let first = node.last.index.next();
        node.write_blocks(1).unwrap();
        assert_eq!(view.advance(&inspector).unwrap(), first);
        assert_eq!(viewed_indexes(&view), Vec::from_iter(first.0..=node.last.index.0));
        assert_eq!(view.corruptions(), []);
    }
}

#[test]
fn only_the_permitted_bytes_are_kept_for_reuse() {
    for count in 0..=3 {
        let mut node = Node::new();
        node.compact(count * SEGMENT_BYTES + 100).unwrap();
        assert_eq!(node.retired_count() as u64, count);
        node.write_blocks(4 * BLOCKS_PER_SEGMENT).unwrap();
        let segments = node.disk.files_with_extension("seg");
        let reused = segments.iter().filter(|path| is_reused(&node.disk.device_bytes(path)));
        assert_eq!(reused.count() as u64, count);
    }
    let mut node = Node::new();
    node.compact(u64::MAX).unwrap();
    node.compact(SEGMENT_BYTES).unwrap();
    assert_eq!(node.retired_count(), 1, "a lower limit applies to earlier files too");
}

#[test]
fn retired_files_go_first_when_space_is_short() {
    let full_node = || {
        let mut node = Node::new();
        node.compact(u64::MAX).unwrap();
        node.disk.set_free_space(0);
        node
    };
    let mut node = full_node();
    node.write_blocks(2 * BLOCKS_PER_SEGMENT).unwrap();

    let mut node = full_node();
    let (snapshot, file) = make_snapshot(log_id(1, 500), 20_000);
    assert_eq!(store_chunk(&mut node.storage.file_worker, snapshot, 0, &file), snapshot.bytes);

    let mut node = full_node();
    let (header, source) = (snapshot_header(node.last), TestSource::new(node.last, 20_000));
    let worker = &mut node.storage.file_worker;
    let mut report = worker.perform(FileWork::StartSnapshot { header, source }).unwrap();
    while let FileReport::SnapshotPending { .. } = report {
        report = worker.perform(FileWork::ContinueSnapshot { budget: 21_000 }).unwrap();
    }
    assert!(matches!(report, FileReport::SnapshotSaved { .. }), "{report:?}");

    let mut node = full_node();
    for _ in 0..3 {
        let report = node.storage.file_worker.perform(FileWork::MeasureSpace).unwrap();
        let FileReport::Space(Ok(space)) = report else { panic!("{report:?}") };
        assert_eq!(space.free_bytes, 3 * SEGMENT_BYTES);
    }
    assert_eq!(node.retired_count(), 2, "other programs get the space of one segment");
}

#[test]
fn real_file_is_overwritten_unless_it_has_a_link_or_a_reader() {
    for (has_link, has_reader) in [(false, false), (true, false), (false, true)] {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("data");
        let opened = StorageDirectory::open(RealDisk, &path, options(), &mut new_sink).unwrap();
        let OpenOutcome::Empty(empty) = opened else { panic!("the directory is new") };
        let mut node = Node::with_old_log(RealDisk, empty.bootstrap(&bootstrap_entry(5)).unwrap());
        let log = path.join("log");
        let segments = || {
            let names = RealDisk.list(&log).unwrap().into_iter();
            names.filter(|name| name.ends_with(".seg")).map(|name| log.join(name))
        };
        let link = directory.path().join("link");
        let linked = segments().nth(1).unwrap();
        let contents = std::fs::read(&linked).unwrap();
        if has_link {
            std::fs::hard_link(&linked, &link)
        } else {
            std::fs::write(&link, &contents)
        }
        .unwrap();
        let view = || Inspector::open(RealDisk, &path).unwrap().view().unwrap();
        let (early_view, old_last) = (has_reader.then(view), node.last.index.0);

        node.compact(u64::MAX).unwrap();
        node.write_blocks(3 * BLOCKS_PER_SEGMENT).unwrap();
        // These begin and end in the middle of pages.
        for bytes in [10, 10, 5000, 10, 3000] {
            let batch = commands(1, node.last.index.0 + 1, 1, bytes);
            append(&mut node.storage.writer, node.last, batch.clone());
            node.last = batch.last();
        }

        assert_eq!(std::fs::read(&link).unwrap(), contents);
        if let Some(early_view) = early_view {
            assert_eq!(viewed_indexes(&early_view), Vec::from_iter(1..=old_last));
        }
        let file_system = FileSystemType::of(&path).unwrap();
        let can_reuse = [FileSystemType::EXT4, FileSystemType::XFS].contains(&file_system);
        let expected = if has_reader || !can_reuse { 0 } else { 3 - usize::from(has_link) };
        let reused = segments().filter(|path| is_reused(&std::fs::read(path).unwrap()));
        assert_eq!(reused.count(), expected);
        assert_eq!(view().corruptions(), []);
        assert_eq!(view().range().unwrap().1, node.last.index);
    }
}

#[test]
fn reused_segment_matches_test_vector() {
    let node = Node::reusing(1);
    let bytes = node.disk.device_bytes(&node.newest_segment());
    super::formats::assert_matches_vector("reused segment", &bytes[..4096 + 64]);
}
