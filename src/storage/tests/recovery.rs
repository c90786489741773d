//! Tests the recovery rules for the log, the hard state and the identity, as listed under "Startup
//! checks" in docs/specs/file-formats.md.
//!
//! A block header is 64 bytes long, and an entry with a 100-byte payload is 136. The two copies of
//! the hard state are at offsets 0 and 32,768.

use super::*;

fn data_path(name: &str) -> PathBuf {
    data_dir().join(name)
}

/// A log of 9 entries in blocks of 2. The last block is acknowledged, but no mark (empty block)
/// records that it is durable.
fn crashed_disk() -> FaultyDisk {
    node_with_blocks(4, 2, 100).0.after_process_exit()
}

/// The offsets of the blocks in the last segment.
const BLOCK_OFFSETS: [usize; 5] = [4096, 4608, 5120, 5632, 6144];

fn verified_last_index(recovered: &mut RecoveredStorage<FaultyDisk>) -> Index {
    let entries = read_entries(&mut recovered.file_worker, 1, recovered.initial_state.last);
    assert_eq!(entries.len() as u64, recovered.initial_state.last.0);
    recovered.initial_state.last
}

fn flip_bit(disk: &FaultyDisk, path: &Path, offset: usize) {
    disk.corrupt(path, |bytes| bytes[offset] ^= 0x10);
}

/// Overwrites a file with its contents on another disk.
fn copy_file_from(disk: &FaultyDisk, path: &Path, source: &FaultyDisk) {
    disk.corrupt(path, |bytes| *bytes = source.device_bytes(path));
}

#[test]
fn invalid_last_block_is_truncated_as_torn_write() {
    let disk = crashed_disk();
    let segment = disk.files_with_extension("seg")[0].clone();
    flip_bit(&disk, &segment, BLOCK_OFFSETS[4] + 70);
    let mut recovered = start(&disk).unwrap();
    assert_eq!(verified_last_index(&mut recovered), Index(7));
    assert!(!recovered.report.clean_shutdown);
    let torn = recovered.report.torn_tail.clone().unwrap();
    let TornTail { offset, bytes, entries, .. } = torn;
    assert_eq!(entries, Some((Index(8), Index(9))));
    assert_eq!((offset, bytes), (5632 + 64 + 2 * 136, 6144 + 336 - 5632 - 336));
    drop(recovered);
    assert_eq!(disk.device_bytes(&segment).len() as u64, offset, "the unused tail is released");
    let mut restarted = start(&disk.after_process_exit()).unwrap();
    assert_eq!(verified_last_index(&mut restarted), Index(7));
    assert_eq!(restarted.report.torn_tail, None);
}

#[test]
fn invalid_block_before_mark_is_corruption() {
    let (disk, mut node) = node_with_blocks(2, 2, 100);
    node.writer.perform(LogWork::Mark).unwrap();
    let disk = disk.after_process_exit();
    let segment = disk.files_with_extension("seg")[0].clone();
    flip_bit(&disk, &segment, BLOCK_OFFSETS[2] + 64 + 140);
    let corruption = expect_corruption(&disk);
    assert_eq!(data_dir().join(&corruption.file), segment);
    assert_eq!(
        corruption.offset as usize,
        BLOCK_OFFSETS[2] + 64 + 136,
        "where the bad entry begins"
    );
    assert_eq!(corruption.entries, Some((Index(4), Some(Index(5)))));
    assert_eq!(corruption.verify_command(), "raft-ctl log verify /data/1");
    let text = corruption.to_string();
    assert!(text.contains("durable up to 0x"), "{text}");
}

#[test]
fn invalid_block_between_valid_blocks_is_corruption() {
    let disk = crashed_disk();
    let segment = disk.files_with_extension("seg")[0].clone();
    for offset in [0, 8, 13, 20, 40, 50, 64, 110, 64 + 140] {
        let corrupted = disk.deep_clone();
        flip_bit(&corrupted, &segment, BLOCK_OFFSETS[2] + offset);
        let corruption = expect_corruption(&corrupted);
        assert_eq!(
            corruption.entries,
            Some((Index(4), Some(Index(5)))),
            "byte {offset}: {corruption}"
        );
    }
}

#[test]
fn corruption_below_durable_floor_is_never_truncated() {
    let (disk, mut node) = node_with_commands(2, 100);
    node.writer.perform(LogWork::Stop).unwrap();
    let disk = disk.after_process_exit();
    let segment = disk.files_with_extension("seg")[0].clone();
    // The block and the mark after it are gone, so nothing in the log refers to them.
    disk.corrupt(&segment, |bytes| bytes[BLOCK_OFFSETS[1]..].fill(0));
    assert_eq!(expect_corruption(&disk).entries, Some((Index(2), None)));
}

#[test]
fn clean_shutdown_is_reported() {
    let (disk, mut node) = node_with_commands(2, 100);
    node.writer.perform(LogWork::Stop).unwrap();
    let disk = disk.after_process_exit();
    assert!(start(&disk).unwrap().report.clean_shutdown);
    assert!(!start(&disk.after_process_exit()).unwrap().report.clean_shutdown);
}

/// A log with several segments. The last one contains entries.
fn multi_segment_disk() -> (FaultyDisk, Vec<PathBuf>) {
    let disk = node_with_blocks(8, 2, 2500).0.after_process_exit();
    let segments = disk.files_with_extension("seg");
    assert!(segments.len() >= 4, "{segments:?}");
    (disk, segments)
}

#[test]
fn corrupt_range_in_sealed_segment_ends_at_next_segment() {
    let (disk, segments) = multi_segment_disk();
    let intact = disk.deep_clone();
    assert_eq!(verified_last_index(&mut start(&intact).unwrap()), Index(17));
    let last_byte = disk.device_bytes(&segments[1]).iter().rposition(|&byte| byte != 0).unwrap();
    flip_bit(&disk, &segments[1], last_byte);
    let corruption = expect_corruption(&disk);
    assert_eq!(data_dir().join(&corruption.file), segments[1]);
    let (first, last) = corruption.entries.unwrap();
    let next = segments[2].file_name().unwrap().to_str().unwrap();
    let next_first_index: u64 = next[17..37].parse().unwrap();
    assert_eq!(last, Some(Index(next_first_index - 1)));
    assert!(first <= Index(next_first_index - 1));
}

#[test]
fn missing_segment_is_reported_at_any_position() {
    let (disk, segments) = multi_segment_disk();
    for (position, missing) in segments.iter().enumerate() {
        let corrupted = disk.deep_clone();
        corrupted.delete_file(missing);
        let corruption = expect_corruption(&corrupted);
        if position == 0 {
            assert!(corruption.what.contains("no snapshot reaches"), "{corruption}");
        } else {
            let ordinal = &missing.file_name().unwrap().to_str().unwrap()[..16];
            assert!(corruption.what.contains(ordinal), "{corruption}");
            assert!(corruption.entries.is_some());
        }
    }
    for segment in &segments {
        disk.delete_file(segment);
    }
    assert!(expect_corruption(&disk).what.contains("missing"));
}

#[test]
fn invalid_segment_header_is_corruption_from_its_first_entry() {
    let (disk, segments) = multi_segment_disk();
    for (position, segment) in segments.iter().enumerate() {
        let corrupted = disk.deep_clone();
        flip_bit(&corrupted, segment, 70);
        let corruption = expect_corruption(&corrupted);
        assert_eq!(data_dir().join(&corruption.file), *segment);
        assert!(corruption.what.contains("header is invalid"), "{corruption}");
        let first: u64 = segment.file_name().unwrap().to_str().unwrap()[17..37].parse().unwrap();
        assert_eq!(corruption.entries, Some((Index(first), None)), "segment {position}");
    }
}

#[test]
fn misnamed_segment_is_corruption() {
    let (disk, segments) = multi_segment_disk();
    let (first, second) = (&segments[1], &segments[2]);
    let (first_bytes, second_bytes) = (disk.device_bytes(first), disk.device_bytes(second));
    disk.corrupt(first, |bytes| *bytes = second_bytes);
    disk.corrupt(second, |bytes| *bytes = first_bytes);
    let corruption = expect_corruption(&disk);
    assert!(corruption.what.contains("it belongs to segment"), "{corruption}");
}

/// A log that was bootstrapped twice. The obsolete first segment still exists.
fn rebootstrapped_disk() -> (FaultyDisk, Vec<PathBuf>) {
    let (disk, mut node) = new_node();
    node.writer.perform(LogWork::Rebootstrap { bootstrap: bootstrap_entry(6) }).unwrap();
    append(&mut node.writer, log_id(0, 1), commands(1, 2, 2, 100));
    let disk = disk.after_process_exit();
    let segments = disk.files_with_extension("seg");
    assert_eq!(segments.len(), 2);
    (disk, segments)
}

#[test]
fn corruption_in_obsolete_segment_is_ignored() {
    let (disk, segments) = rebootstrapped_disk();
    flip_bit(&disk, &segments[0], 70);
    assert_eq!(verified_last_index(&mut start(&disk).unwrap()), Index(3));
    assert!(!disk.files().contains(&segments[0]), "the obsolete segment is removed");
}

#[test]
fn log_from_another_cluster_is_corruption() {
    let (disk, segments) = rebootstrapped_disk();
    disk.delete_file(&segments[1]);
    // The hard state's durable position is in the missing segment. With an older hard state, the
    // cluster id shows the loss.
    assert!(expect_corruption(&disk).what.contains("missing"));
    let (older, _) = node_with_commands(2, 100);
    let (newer, segments) = rebootstrapped_disk();
    for path in [data_path("hardstate"), segments[0].clone()] {
        copy_file_from(&newer, &path, &older);
    }
    newer.delete_file(&segments[1]);
    let corruption = expect_corruption(&newer);
    assert!(corruption.what.contains("its cluster is"), "{corruption}");
}

#[test]
fn truncated_last_segment_is_corruption() {
    let disk = crashed_disk();
    let segment = disk.files_with_extension("seg")[0].clone();
    disk.corrupt(&segment, |bytes| bytes.truncate(BLOCK_OFFSETS[4]));
    let corruption = expect_corruption(&disk);
    assert_eq!(
        (corruption.offset as usize, corruption.entries),
        (BLOCK_OFFSETS[4], Some((Index(8), None)))
    );
}

#[test]
fn block_term_above_hard_state_is_corruption() {
    let disk = crashed_disk();
    // The hard state of a node that has never reached term 1.
    copy_file_from(&disk, &data_path("hardstate"), &new_node().0);
    let corruption = expect_corruption(&disk);
    assert!(corruption.what.contains("term 1"), "{corruption}");
}

#[test]
fn single_corrupt_hard_state_copy_is_rewritten() {
    for copy_offset in [0, 32_768] {
        let (disk, mut node) = new_node();
        node.writer.perform(hard_state_work(vote(7, 3), log_id(0, 1))).unwrap();
        let disk = disk.after_process_exit();
        flip_bit(&disk, &data_path("hardstate"), copy_offset + 90);
        let recovered = start(&disk).unwrap();
        assert_eq!(recovered.initial_state.hard_state, vote(7, 3));
        assert!(recovered.report.notes[0].contains("hard state was bad"));
        drop(recovered);
        flip_bit(&disk, &data_path("hardstate"), 32_768 - copy_offset + 90);
        assert_eq!(start(&disk.after_process_exit()).unwrap().initial_state.hard_state, vote(7, 3));
    }
}

#[test]
fn startup_fails_without_valid_hard_state() {
    let disk = crashed_disk();
    for copy_offset in [0, 32_768] {
        flip_bit(&disk, &data_path("hardstate"), copy_offset + 90);
    }
    assert!(expect_corruption(&disk).what.contains("term and vote are lost"));
    disk.delete_file(&data_path("hardstate"));
    assert!(expect_corruption(&disk).what.contains("missing"));
}

#[test]
fn corrupt_hard_state_copy_is_rewritten_before_valid_copy() {
    let disk = crashed_disk();
    flip_bit(&disk, &data_path("hardstate"), 32_768 + 90);
    let before = disk.device_bytes(&data_path("hardstate"));
    let (valid_copy, corrupt_copy) = (&before[..4096], &before[32_768..36_864]);
    for (fault_op, crashed, _) in fault_sweep(&disk, DiskFault::PowerLoss, start) {
        let bytes = crashed.after_power_loss(&mut || true).device_bytes(&data_path("hardstate"));
        assert!(
            bytes[..4096] == *valid_copy || bytes[32_768..36_864] != *corrupt_copy,
            "operation {fault_op}"
        );
    }
}

#[test]
fn inconsistent_last_block_with_valid_checksum_is_corruption() {
    let disk = crashed_disk();
    let segment = disk.files_with_extension("seg")[0].clone();
    // The header has the entry count at offset 12, the previous index at 32, and the length of the
    // entries at 48.
    for (field_offset, value) in [(12, 1), (12, 3), (32, 6), (48, 136)] {
        let corrupted = disk.deep_clone();
        corrupted.corrupt(&segment, |bytes| {
            let header = &mut bytes[BLOCK_OFFSETS[4]..BLOCK_OFFSETS[4] + 64];
            header[field_offset] = value;
            fix_checksum(header, 8);
        });
        let corruption = expect_corruption(&corrupted);
        assert!(corruption.offset as usize >= BLOCK_OFFSETS[4], "{corruption}");
    }
}

#[test]
fn one_corrupt_identity_copy_is_rewritten_and_two_are_fatal() {
    let disk = crashed_disk();
    flip_bit(&disk, &data_path("identity"), 40);
    let recovered = start(&disk).unwrap();
    assert!(recovered.report.notes[0].contains("identity was bad"), "{:?}", recovered.report);
    let disk = disk.after_process_exit();
    assert!(start(&disk).unwrap().report.notes.is_empty());
    let disk = disk.after_process_exit();
    flip_bit(&disk, &data_path("identity"), 40);
    flip_bit(&disk, &data_path("identity"), 4096 + 40);
    assert!(expect_corruption(&disk).what.contains("both copies are bad"));
}

#[test]
fn used_directory_without_identity_is_never_reformatted() {
    let disk = crashed_disk();
    disk.delete_file(&data_path("identity"));
    assert!(expect_corruption(&disk).what.contains("there is a log"));
    for segment in disk.files_with_extension("seg") {
        disk.delete_file(&segment);
    }
    assert!(expect_corruption(&disk).what.contains("a node that has run"));
}

#[test]
fn directory_of_another_node_is_rejected() {
    let disk = crashed_disk();
    let error = start_with(&disk, OpenOptions { node: node_id(2), ..options() }).unwrap_err();
    assert_eq!(error.class(), ErrorClass::Identity);
    assert!(error.to_string().contains("to node 1"), "{error}");
}

#[test]
fn files_from_another_incarnation_are_rejected() {
    let disk = crashed_disk();
    let other = FaultyDisk::new();
    let incarnation = Incarnation(0x1234);
    drop(bootstrap_node(&other, OpenOptions { incarnation, ..options() }));
    for name in ["hardstate", "identity"] {
        let mixed = disk.deep_clone();
        copy_file_from(&mixed, &data_path(name), &other);
        assert!(expect_corruption(&mixed).what.contains("another incarnation"));
    }
    copy_file_from(&disk, &disk.files_with_extension("seg")[0], &other);
    assert!(expect_corruption(&disk).what.contains("another incarnation"));
}

#[test]
fn directory_with_foreign_files_is_not_formatted() {
    let disk = FaultyDisk::new();
    disk.create_directory(&data_dir()).unwrap();
    disk.open(&data_path("letters.txt"), AccessMode::Create).unwrap();
    let error = open(&disk, options()).unwrap_err();
    assert_eq!(error.class(), ErrorClass::Configuration);
    assert_eq!(disk.files(), [data_path("letters.txt")]);
}

#[test]
fn directory_stays_locked_until_both_workers_are_dropped() {
    let (disk, node) = new_node();
    let error = start(&disk).unwrap_err();
    assert_eq!(error.class(), ErrorClass::InUse);
    let RecoveredStorage { writer, file_worker, .. } = node;
    drop(writer);
    assert_eq!(start(&disk).unwrap_err().class(), ErrorClass::InUse);
    drop(file_worker);
    start(&disk).unwrap();
}

#[test]
fn newer_format_is_rejected_without_modifying_files() {
    let disk = crashed_disk();
    let segment = disk.files_with_extension("seg")[0].clone();
    for (file, offset, format) in [
        (data_path("identity"), 0, 2),
        (data_path("hardstate"), 32_768, 2),
        (segment.clone(), 0, 4),
    ] {
        let newer = disk.deep_clone();
        newer.corrupt(&file, |bytes| {
            // Byte 8 of a page or an entry is its format version.
            bytes[offset + 8] = format;
            fix_checksum(&mut bytes[offset..offset + 4096], 12);
        });
        let before = newer.all_bytes();
        let error = start(&newer).unwrap_err();
        assert_eq!(error.class(), ErrorClass::Configuration, "{error}");
        assert!(error.to_string().contains(&format!("format {format}")), "{error}");
        assert_eq!(before, newer.all_bytes());
    }
    disk.corrupt(&segment, |bytes| {
        let entry = &mut bytes[BLOCK_OFFSETS[1] + 64..][..136];
        entry[8] = 2;
        let crc = crc32fast::hash(&entry[8..]);
        entry[4..8].copy_from_slice(&crc.to_le_bytes());
    });
    assert_eq!(start(&disk).unwrap_err().class(), ErrorClass::Configuration);
}

#[test]
fn idle_restarts_do_not_accumulate_segments() {
    let disk = crashed_disk();
    let mut segment_count = 0;
    for _ in 0..5 {
        let recovered = start(&disk).unwrap();
        assert_eq!(recovered.initial_state.last, Index(9));
        drop(recovered);
        let new_count = disk.files_with_extension("seg").len();
        assert!(
            segment_count == 0 || new_count == segment_count,
            "{new_count} segments after {segment_count}"
        );
        segment_count = new_count;
    }
    assert_eq!(segment_count, 2);
    let first_len = disk.device_bytes(&disk.files_with_extension("seg")[0]).len();
    assert!(first_len < 16_384, "the previous segment's unused tail is released");
}

#[test]
fn garbage_after_end_of_sealed_segment_is_ignored() {
    let disk = crashed_disk();
    let first = disk.files_with_extension("seg")[0].clone();
    let original = disk.device_bytes(&first);
    drop(start(&disk).unwrap());
    let disk = disk.after_process_exit();
    // Simulate a startup that was interrupted before it trimmed the file, whose tail now contains
    // garbage.
    disk.corrupt(&first, |bytes| {
        *bytes = original;
        bytes[6656..8000].fill(0x5a);
    });
    assert_eq!(verified_last_index(&mut start(&disk).unwrap()), Index(9));
}

#[test]
fn unknown_log_file_is_reported_and_kept() {
    let disk = crashed_disk();
    disk.open(&data_path("log/notes.txt"), AccessMode::Create).unwrap();
    let recovered = start(&disk).unwrap();
    assert!(recovered.report.notes[0].contains("log/notes.txt"), "{:?}", recovered.report);
    assert!(disk.files().contains(&data_path("log/notes.txt")));
    assert_eq!(recovered.initial_state.base, LogId::ORIGIN);
}
