//! Tests recovery from on-disk corruption of the log and the hard state.
//!
//! Offsets follow docs/specs/file-formats.md: a segment has a 4096-byte header, followed by
//! 512-byte-aligned blocks with 64-byte headers.

use super::*;

/// Options with the smallest possible segments, so that a test can corrupt every byte.
pub(super) fn small_options() -> OpenOptions {
    OpenOptions { segment_bytes: 8192, ..options() }
}

/// The hard state and the encoded log entries.
pub(super) type PersistedState = (HardState, Vec<Vec<u8>>);

/// A node that has restarted once and voted in term 3. Its log has a few segments, several blocks
/// and an overwritten suffix, and ends at 9@3 (index 9, term 3).
pub(super) fn restarted_node() -> (FaultyDisk, RecoveredStorage<FaultyDisk>) {
    let disk = FaultyDisk::new();
    let mut node = bootstrap_node(&disk, small_options());
    append(&mut node.writer, log_id(0, 1), commands(1, 2, 3, 500));
    append(&mut node.writer, log_id(1, 4), commands(1, 5, 2, 800));
    append(&mut node.writer, log_id(1, 3), commands(2, 4, 2, 600));
    node.writer.perform(hard_state_work(vote(3, 2), log_id(2, 5))).unwrap();
    let disk = disk.after_process_exit();
    let mut node = start_with(&disk, small_options()).unwrap();
    append_in_term(&mut node.writer, log_id(2, 5), commands(3, 6, 2, 300));
    append(&mut node.writer, log_id(3, 7), commands(3, 8, 2, 300));
    (disk, node)
}

/// The directory of `restarted_node` after a clean shutdown, or after one more entry and a crash.
fn small_directory(clean_shutdown: bool) -> (FaultyDisk, PersistedState) {
    let (disk, mut node) = restarted_node();
    let last = if clean_shutdown {
        node.writer.perform(LogWork::Stop).unwrap();
        9
    } else {
        node.writer.perform(LogWork::Mark).unwrap();
        append(&mut node.writer, log_id(3, 9), commands(3, 10, 1, 100));
        10
    };
    let log = read_entries(&mut node.file_worker, 1, Index(last));
    (disk.after_process_exit(), (vote(3, 2), log))
}

type RecoveryResult = Result<PersistedState, ErrorClass>;

pub(super) fn recover_state(disk: &FaultyDisk) -> RecoveryResult {
    let RecoveredStorage { mut file_worker, initial_state, .. } =
        start_with(disk, small_options()).map_err(|error| error.class())?;
    Ok((initial_state.hard_state, read_entries(&mut file_worker, 1, initial_state.last)))
}

#[track_caller]
fn assert_unchanged_or_corrupt(
    outcome: &RecoveryResult,
    expected: &PersistedState,
    path: &Path,
    offset: usize,
) {
    match outcome {
        Ok(actual) => assert_eq!(actual, expected, "{} byte {offset}", path.display()),
        Err(class) => assert_eq!(*class, ErrorClass::Corrupt, "{} byte {offset}", path.display()),
    }
}

/// Flips one bit in each byte of each file in turn, and passes the recovery result to `check`.
fn flip_every_byte(disk: &FaultyDisk, check: &mut dyn FnMut(&Path, usize, RecoveryResult)) {
    for path in disk.files() {
        // The bytes between the two copies of the hard state are never read, so only sample them.
        let is_skipped = |offset: usize| {
            path.ends_with("hardstate") && offset % 32_768 >= 4096 && !offset.is_multiple_of(97)
        };
        for offset in (0..disk.device_bytes(&path).len()).filter(|offset| !is_skipped(*offset)) {
            let corrupted = disk.deep_clone();
            corrupted.corrupt(&path, |bytes| bytes[offset] ^= 1 << (offset % 8));
            check(&path, offset, recover_state(&corrupted));
        }
    }
}

#[test]
fn bit_flip_after_clean_shutdown_never_changes_or_drops_entries() {
    let (disk, expected) = small_directory(true);
    assert_eq!(recover_state(&disk.deep_clone()), Ok(expected.clone()));
    let mut rejected_count = 0;
    flip_every_byte(&disk, &mut |path, offset, outcome| {
        assert_unchanged_or_corrupt(&outcome, &expected, path, offset);
        rejected_count += usize::from(outcome.is_err());
    });
    // At least every flip inside an entry must be detected.
    let entry_bytes: usize = expected.1.iter().map(Vec::len).sum();
    assert!(rejected_count > entry_bytes, "{rejected_count}");
}

#[test]
fn only_last_unmarked_block_can_be_treated_as_torn() {
    let (disk, (hard_state, log)) = small_directory(false);
    let truncated_log = log[..9].to_vec();
    assert_eq!(recover_state(&disk.deep_clone()), Ok((hard_state, log.clone())));
    let mut dropped_count = 0;
    flip_every_byte(&disk, &mut |path, offset, outcome| match outcome {
        Ok((actual_hard_state, actual)) => {
            assert_eq!(actual_hard_state, hard_state);
            assert!(actual == log || actual == truncated_log, "{} byte {offset}", path.display());
            dropped_count += usize::from(actual == truncated_log);
        }
        Err(class) => assert_eq!(class, ErrorClass::Corrupt, "{} byte {offset}", path.display()),
    });
    let block_bytes = 64 + log[9].len();
    assert_eq!(dropped_count, block_bytes, "each byte of the last block and no other");
}

#[test]
fn zeroed_sector_is_detected_or_harmless() {
    let (disk, expected) = small_directory(true);
    for path in disk.files() {
        for sector in 0..disk.device_bytes(&path).len() / 512 {
            let corrupted = disk.deep_clone();
            corrupted.corrupt(&path, |bytes| bytes[sector * 512..][..512].fill(0));
            assert_unchanged_or_corrupt(&recover_state(&corrupted), &expected, &path, sector * 512);
        }
    }
}

#[test]
fn truncated_file_is_detected_or_harmless() {
    let (disk, expected) = small_directory(true);
    for path in disk.files() {
        for length in (0..disk.device_bytes(&path).len()).step_by(64) {
            let corrupted = disk.deep_clone();
            corrupted.corrupt(&path, |bytes| bytes.truncate(length));
            assert_unchanged_or_corrupt(&recover_state(&corrupted), &expected, &path, length);
        }
    }
}

#[test]
fn missing_file_is_detected() {
    let (disk, _) = small_directory(true);
    for path in disk.files() {
        let corrupted = disk.deep_clone();
        corrupted.delete_file(&path);
        assert_eq!(recover_state(&corrupted), Err(ErrorClass::Corrupt), "{}", path.display());
    }
}

#[test]
fn stale_blocks_from_another_segment_are_ignored() {
    let disk = FaultyDisk::new();
    let mut node = bootstrap_node(&disk, small_options());
    for index in 2..8 {
        let prev = log_id(u64::from(index > 2), index - 1);
        append(&mut node.writer, prev, commands(1, index, 1, 100));
    }
    let disk = disk.after_process_exit();
    let mut node = start_with(&disk, small_options()).unwrap();
    append(&mut node.writer, log_id(1, 7), commands(1, 8, 1, 100));
    let log = read_entries(&mut node.file_worker, 1, Index(8));
    let disk = disk.after_process_exit();
    let names = disk.files();
    let [old, new] = &names[names.len() - 2..] else { unreachable!("there are two segments") };
    // Both segments have blocks at the same offsets. After its first block, the new one gets the
    // bytes of the old one.
    let stale = disk.device_bytes(old);
    disk.corrupt(new, |bytes| bytes[4608..stale.len()].copy_from_slice(&stale[4608..]));
    let (_, actual) = recover_state(&disk).unwrap();
    assert_eq!(actual, log);
}

#[test]
fn block_at_wrong_offset_is_ignored() {
    let (disk, expected) = small_directory(true);
    let last = disk.files_with_extension("seg").pop().unwrap();
    disk.corrupt(&last, |bytes| {
        let block = bytes[4096..5120].to_vec();
        let free_offset = bytes.iter().rposition(|&byte| byte != 0).unwrap().next_multiple_of(512);
        bytes[free_offset..free_offset + 1024].copy_from_slice(&block);
    });
    assert_eq!(recover_state(&disk), Ok(expected));
}

#[test]
fn extreme_values_with_valid_checksums_do_not_panic() {
    let (disk, _) = small_directory(false);
    let values = [u64::MAX, u64::MAX / 2, 1 << 62, 1 << 40, 4096, 1, 0];
    // Each item is (file, offset, checksum offset, length, range of the fields to modify).
    let mut checksummed = Vec::new();
    for path in disk.files() {
        let bytes = disk.device_bytes(&path);
        let pages =
            (0..bytes.len()).step_by(4096).filter(|&offset| bytes[offset..].starts_with(b"RAFT"));
        checksummed.extend(pages.map(|offset| (path.clone(), offset, 12, 4096, 16..136)));
        if path.to_str().unwrap().ends_with(".seg") {
            let blocks = (4096..bytes.len()).step_by(512);
            let blocks =
                blocks.filter(|&offset| bytes.get(offset..offset + 64).is_some_and(|b| b[0] != 0));
            checksummed.extend(blocks.map(|offset| (path.clone(), offset, 8, 64, 12..56)));
        }
    }
    assert!(checksummed.len() > 10);
    for (path, offset, crc_offset, length, fields) in checksummed {
        for field in fields.step_by(4) {
            for value in values {
                let mutated = disk.deep_clone();
                mutated.corrupt(&path, |bytes| {
                    bytes[offset + field..offset + field + 8].copy_from_slice(&value.to_le_bytes());
                    fix_checksum(&mut bytes[offset..offset + length], crc_offset);
                });
                let integrity = inspect(&mutated).verify().map(|report| report.verdict);
                let is_rejected = recover_state(&mutated) == Err(ErrorClass::Corrupt);
                // Only recovery cross-checks different files, so compare the results for block
                // headers only.
                if is_rejected && length == 64 {
                    let context =
                        format!("{} at {offset}: field {field} = {value}", path.display());
                    assert_eq!(integrity.unwrap(), Integrity::Corrupt, "{context}");
                }
            }
        }
    }
}

/// Modifies the last block, which is a mark, fixes its checksum, and returns the corruption that
/// recovery reports.
fn corrupt_last_mark(modify: impl FnOnce(&mut [u8])) -> Corruption {
    let (disk, _) = small_directory(true);
    disk.corrupt(&disk.files_with_extension("seg").pop().unwrap(), |bytes| {
        let offset = bytes.iter().rposition(|&byte| byte != 0).unwrap() / 512 * 512;
        let mark = &mut bytes[offset..offset + 64];
        assert_eq!(mark[12..16], [0; 4], "a mark has no entries");
        modify(mark);
        fix_checksum(mark, 8);
    });
    expect_corruption(&disk)
}

#[test]
fn block_that_truncates_bootstrap_entry_is_corruption() {
    // Make the mark follow `LogId::ORIGIN`.
    let corruption = corrupt_last_mark(|mark| mark[32..48].fill(0));
    assert!(corruption.what.contains("bootstrap entry"), "{corruption}");
}

#[test]
fn mark_with_missing_predecessor_reports_open_ended_range() {
    // Make the mark follow an entry that doesn't exist.
    let index = (1_u64 << 40).to_le_bytes();
    let corruption = corrupt_last_mark(|mark| mark[32..40].copy_from_slice(&index));
    assert_eq!(corruption.entries, Some((Index(10), None)));
}
