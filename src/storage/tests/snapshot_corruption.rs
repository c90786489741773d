//! Tests recovery from on-disk corruption of snapshots. A snapshot file has a 4096-byte header,
//! chunks of 61,440 bytes, and a 64-byte footer.

use super::*;

const OLDER_SNAPSHOT: LogId = LogId::new(Term(1), Index(14));
const NEWEST_SNAPSHOT: LogId = LogId::new(Term(1), Index(25));

/// Two snapshots, and a log that starts before the older one and ends after the newest one.
fn disk_with_snapshots(payload_bytes: usize) -> FaultyDisk {
    let (disk, mut node) = node_with_commands(11, 1000);
    append(&mut node.writer, log_id(1, 12), commands(1, 13, 11, 1000));
    append(&mut node.writer, log_id(1, 23), commands(1, 24, 5, 1000));
    build_snapshot(&mut node.file_worker, OLDER_SNAPSHOT, payload_bytes).unwrap();
    build_snapshot(&mut node.file_worker, NEWEST_SNAPSHOT, payload_bytes).unwrap();
    let (through, retain_after) = (OLDER_SNAPSHOT.index, OLDER_SNAPSHOT.index);
    node.file_worker
        .perform(FileWork::Compact { through, retain_after, max_bytes: 0, reuse_bytes: 0 })
        .unwrap();
    disk.after_process_exit()
}

/// The last entry of the snapshot that recovery loads, after checking its contents.
fn recover_snapshot(disk: &FaultyDisk, payload_bytes: usize) -> Result<LogId, ErrorClass> {
    let node = start(disk).map_err(|error| error.class())?;
    let loaded = node.snapshot.expect("a compacted log has a snapshot");
    assert!(sink_payload(loaded.sink) == payload(loaded.id.last, payload_bytes), "{}", loaded.id);
    assert_eq!(node.initial_state.last, Index(28));
    Ok(loaded.id.last)
}

/// Whether an inspection finds corruption in one of the two files.
fn has_corrupt_snapshot(disk: &FaultyDisk) -> bool {
    [OLDER_SNAPSHOT, NEWEST_SNAPSHOT].iter().any(|last| {
        let errors = SnapshotFile::find_errors(disk, &snapshot_path(*last), &mut |_| Ok(()));
        !errors.unwrap().is_empty()
    })
}

/// A copy of the disk on which one snapshot is corrupt.
fn corrupt_copy(disk: &FaultyDisk, last: LogId, modify: impl FnOnce(&mut Vec<u8>)) -> FaultyDisk {
    let corrupted = disk.deep_clone();
    corrupted.corrupt(&snapshot_path(last), modify);
    assert!(has_corrupt_snapshot(&corrupted));
    corrupted
}

#[test]
fn snapshot_with_flipped_bit_is_not_loaded() {
    for (payload_bytes, step) in [(300, 1), (150_000, 331)] {
        let disk = disk_with_snapshots(payload_bytes);
        let length = disk.device_bytes(&snapshot_path(NEWEST_SNAPSHOT)).len();
        assert_eq!(recover_snapshot(&disk.deep_clone(), payload_bytes), Ok(NEWEST_SNAPSHOT));
        for offset in (0..length).step_by(step) {
            let flip = |file: &mut Vec<u8>| file[offset] ^= 1 << (offset % 8);
            let newest = corrupt_copy(&disk, NEWEST_SNAPSHOT, flip);
            let both = newest.deep_clone();
            assert_eq!(
                recover_snapshot(&newest, payload_bytes),
                Ok(OLDER_SNAPSHOT),
                "byte {offset} of {payload_bytes}"
            );
            if offset % 16 == 0 {
                assert_eq!(
                    recover_snapshot(&corrupt_copy(&disk, OLDER_SNAPSHOT, flip), payload_bytes),
                    Ok(NEWEST_SNAPSHOT),
                    "byte {offset}"
                );
                let both = corrupt_copy(&both, OLDER_SNAPSHOT, flip);
                assert_eq!(
                    recover_snapshot(&both, payload_bytes),
                    Err(ErrorClass::Corrupt),
                    "byte {offset}"
                );
            }
        }
    }
}

#[test]
fn snapshot_with_zeroed_or_misplaced_page_is_not_loaded() {
    let disk = disk_with_snapshots(150_000);
    let original = disk.device_bytes(&snapshot_path(NEWEST_SNAPSHOT));
    for page in 0..original.len() / 4096 {
        let offset = page * 4096;
        let zeroed =
            corrupt_copy(&disk, NEWEST_SNAPSHOT, |file| file[offset..offset + 4096].fill(0));
        assert_eq!(recover_snapshot(&zeroed, 150_000), Ok(OLDER_SNAPSHOT), "page {page}");
        let source_offset = (page + 17) % (original.len() / 4096) * 4096;
        let moved = corrupt_copy(&disk, NEWEST_SNAPSHOT, |file| {
            file.copy_within(source_offset..source_offset + 4096, offset)
        });
        assert_eq!(recover_snapshot(&moved, 150_000), Ok(OLDER_SNAPSHOT), "page {page}");
    }
}

#[test]
fn snapshot_with_swapped_chunks_is_not_loaded() {
    let disk = disk_with_snapshots(150_000);
    let swapped = corrupt_copy(&disk, NEWEST_SNAPSHOT, |file| {
        let (first, second) = file[4096..4096 + 2 * 61_440].split_at_mut(61_440);
        first.swap_with_slice(second);
    });
    assert_eq!(recover_snapshot(&swapped, 150_000), Ok(OLDER_SNAPSHOT));
}

#[test]
fn truncated_or_extended_snapshot_is_not_loaded() {
    let disk = disk_with_snapshots(150_000);
    let length = disk.device_bytes(&snapshot_path(NEWEST_SNAPSHOT)).len();
    for truncated_len in (0..length).step_by(509).chain(length - 70..length) {
        let truncated = corrupt_copy(&disk, NEWEST_SNAPSHOT, |file| file.truncate(truncated_len));
        assert_eq!(recover_snapshot(&truncated, 150_000), Ok(OLDER_SNAPSHOT));
    }
    for extra_bytes in [1, 64, 61_440] {
        let longer =
            corrupt_copy(&disk, NEWEST_SNAPSHOT, |file| file.resize(length + extra_bytes, 0));
        assert_eq!(recover_snapshot(&longer, 150_000), Ok(OLDER_SNAPSHOT));
    }
}

#[test]
fn startup_tolerates_one_missing_snapshot_but_not_two() {
    let disk = disk_with_snapshots(300);
    let no_newest = disk.deep_clone();
    no_newest.delete_file(&snapshot_path(NEWEST_SNAPSHOT));
    assert_eq!(recover_snapshot(&no_newest.deep_clone(), 300), Ok(OLDER_SNAPSHOT));
    let no_older = disk.deep_clone();
    no_older.delete_file(&snapshot_path(OLDER_SNAPSHOT));
    assert_eq!(recover_snapshot(&no_older, 300), Ok(NEWEST_SNAPSHOT));
    no_newest.delete_file(&snapshot_path(OLDER_SNAPSHOT));
    assert_eq!(start(&no_newest).unwrap_err().class(), ErrorClass::Corrupt);
}

#[test]
fn extreme_values_with_valid_checksums_do_not_panic() {
    let disk = disk_with_snapshots(300);
    let values = [u64::MAX, u64::MAX / 2, 1 << 62, 1 << 40, 65_536, 8192, 4096, 1, 0];
    for field_offset in (16..120).step_by(4) {
        for value in values {
            let mutated = disk.deep_clone();
            mutated.corrupt(&snapshot_path(NEWEST_SNAPSHOT), |file| {
                file[field_offset..field_offset + 8].copy_from_slice(&value.to_le_bytes());
                fix_checksum(&mut file[..4096], 12);
            });
            let _ = has_corrupt_snapshot(&mutated);
            let result = start(&mutated).map(|node| node.initial_state.snapshots[0].last);
            match result {
                Ok(last) => assert!(last == OLDER_SNAPSHOT || last == NEWEST_SNAPSHOT),
                Err(error) => {
                    assert_eq!(error.class(), ErrorClass::Corrupt, "{field_offset} {value}")
                }
            }
        }
    }
}
