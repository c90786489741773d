//! Logs and hard states whose bytes change on the device.

use super::*;

/// The shortest possible segments, so that a test can damage every byte.
pub(super) fn small() -> OpenOptions {
    OpenOptions { segment_bytes: 8192, ..options() }
}

/// Term and vote, and the log.
pub(super) type Held = (HardState, Vec<Vec<u8>>);

/// A node in its second start, which has voted in term 3. Its log has a few segments, several blocks
/// and a replaced suffix, and ends with 9@3.
pub(super) fn started_twice() -> (LosableDisk, Recovered<LosableDisk>) {
    let disk = LosableDisk::new();
    let mut node = bootstrapped(&disk, small());
    append(&mut node.writer, id(0, 1), commands(1, 2, 3, 500));
    append(&mut node.writer, id(1, 4), commands(1, 5, 2, 800));
    append(&mut node.writer, id(1, 3), commands(2, 4, 2, 600));
    node.writer.perform(save(vote(3, 2), id(2, 5))).unwrap();
    let disk = disk.after_process_end();
    let mut node = start_with(&disk, small()).unwrap();
    append_in_term(&mut node.writer, id(2, 5), commands(3, 6, 2, 300));
    append(&mut node.writer, id(3, 7), commands(3, 8, 2, 300));
    (disk, node)
}

/// That directory after a clean stop, or after a crash that follows one more entry.
fn small_directory(clean: bool) -> (LosableDisk, Held) {
    let (disk, mut node) = started_twice();
    let last = if clean {
        node.writer.perform(LogWork::Stop).unwrap();
        9
    } else {
        node.writer.perform(LogWork::Mark).unwrap();
        append(&mut node.writer, id(3, 9), commands(3, 10, 1, 100));
        10
    };
    let log = all_entries(&mut node.files, 1, Index(last));
    (disk.after_process_end(), (vote(3, 2), log))
}

/// What a start finds, or the class of its error.
type StartResult = Result<Held, ErrorClass>;

pub(super) fn outcome(disk: &LosableDisk) -> StartResult {
    let Recovered { mut files, restored, .. } =
        start_with(disk, small()).map_err(|error| error.class())?;
    Ok((restored.hard_state, all_entries(&mut files, 1, restored.last)))
}

#[track_caller]
fn assert_same_or_refused(outcome: &StartResult, held: &Held, path: &Path, at: usize) {
    match outcome {
        Ok(found) => assert_eq!(found, held, "{} byte {at}", path.display()),
        Err(class) => assert_eq!(*class, ErrorClass::Corrupt, "{} byte {at}", path.display()),
    }
}

/// Flips one bit in each byte of each file in turn, and passes the result of a start to `judge`.
fn flip_every_byte(disk: &LosableDisk, judge: &mut dyn FnMut(&Path, usize, StartResult)) {
    for path in disk.files() {
        // The bytes between the two copies of the hard state are never read.
        let unread = |at: usize| {
            path.ends_with("hardstate") && at % 32_768 >= 4096 && !at.is_multiple_of(97)
        };
        for at in (0..disk.bytes(&path).len()).filter(|at| !unread(*at)) {
            let damaged = disk.copy();
            damaged.damage(&path, |bytes| bytes[at] ^= 1 << (at % 8));
            judge(&path, at, outcome(&damaged));
        }
    }
}

#[test]
fn after_a_clean_stop_no_flipped_bit_changes_or_drops_an_entry() {
    let (disk, held) = small_directory(true);
    assert_eq!(outcome(&disk.copy()), Ok(held.clone()));
    let mut refused = 0;
    flip_every_byte(&disk, &mut |path, at, outcome| {
        assert_same_or_refused(&outcome, &held, path, at);
        refused += usize::from(outcome.is_err());
    });
    // At least the bytes of all entries.
    let entry_bytes: usize = held.1.iter().map(Vec::len).sum();
    assert!(refused > entry_bytes, "{refused}");
}

#[test]
fn after_a_crash_only_the_last_unmarked_block_can_be_taken_for_torn() {
    let (disk, (hard_state, log)) = small_directory(false);
    let shorter = log[..9].to_vec();
    assert_eq!(outcome(&disk.copy()), Ok((hard_state, log.clone())));
    let mut dropped = 0;
    flip_every_byte(&disk, &mut |path, at, outcome| match outcome {
        Ok((found_state, found)) => {
            assert_eq!(found_state, hard_state);
            assert!(found == log || found == shorter, "{} byte {at}", path.display());
            dropped += usize::from(found == shorter);
        }
        Err(class) => assert_eq!(class, ErrorClass::Corrupt, "{} byte {at}", path.display()),
    });
    let block = 64 + log[9].len();
    assert_eq!(dropped, block, "each byte of the last block and no other");
}

#[test]
fn a_zeroed_sector_anywhere_changes_and_drops_nothing_below_the_watermark() {
    let (disk, held) = small_directory(true);
    for path in disk.files() {
        for sector in 0..disk.bytes(&path).len() / 512 {
            let damaged = disk.copy();
            damaged.damage(&path, |bytes| bytes[sector * 512..][..512].fill(0));
            assert_same_or_refused(&outcome(&damaged), &held, &path, sector * 512);
        }
    }
}

#[test]
fn a_file_cut_anywhere_is_refused_or_changes_nothing() {
    let (disk, held) = small_directory(true);
    for path in disk.files() {
        for length in (0..disk.bytes(&path).len()).step_by(64) {
            let damaged = disk.copy();
            damaged.damage(&path, |bytes| bytes.truncate(length));
            assert_same_or_refused(&outcome(&damaged), &held, &path, length);
        }
    }
}

#[test]
fn a_file_that_is_taken_away_is_missed() {
    let (disk, _) = small_directory(true);
    for path in disk.files() {
        let damaged = disk.copy();
        damaged.take_away(&path);
        assert_eq!(outcome(&damaged), Err(ErrorClass::Corrupt), "{}", path.display());
    }
}

#[test]
fn stale_bytes_of_another_segment_after_the_end_are_no_blocks() {
    let disk = LosableDisk::new();
    let mut node = bootstrapped(&disk, small());
    for index in 2..8 {
        let before = id(u64::from(index > 2), index - 1);
        append(&mut node.writer, before, commands(1, index, 1, 100));
    }
    let disk = disk.after_process_end();
    let mut node = start_with(&disk, small()).unwrap();
    append(&mut node.writer, id(1, 7), commands(1, 8, 1, 100));
    let log = all_entries(&mut node.files, 1, Index(8));
    let disk = disk.after_process_end();
    let names = disk.files();
    let [old, new] = &names[names.len() - 2..] else { unreachable!("there are two segments") };
    // Both segments have blocks at the same offsets. After its first block, the new one gets the
    // bytes of the old one.
    let stale = disk.bytes(old);
    disk.damage(new, |bytes| bytes[4608..stale.len()].copy_from_slice(&stale[4608..]));
    let (_, found) = outcome(&disk).unwrap();
    assert_eq!(found, log);
}

#[test]
fn a_block_that_lies_at_another_place_than_it_was_written_for_is_none() {
    let (disk, held) = small_directory(true);
    let last = disk.files_with("seg").pop().unwrap();
    disk.damage(&last, |bytes| {
        let block = bytes[4096..5120].to_vec();
        let free = bytes.iter().rposition(|&byte| byte != 0).unwrap().next_multiple_of(512);
        bytes[free..free + 1024].copy_from_slice(&block);
    });
    assert_eq!(outcome(&disk), Ok(held));
}

#[test]
fn absurd_numbers_with_right_checksums_end_in_an_answer() {
    let (disk, _) = small_directory(false);
    let values = [u64::MAX, u64::MAX / 2, 1 << 62, 1 << 40, 4096, 1, 0];
    let mut sealed = Vec::new();
    for path in disk.files() {
        let bytes = disk.bytes(&path);
        let pages = (0..bytes.len()).step_by(4096).filter(|&at| bytes[at..].starts_with(b"RAFT"));
        sealed.extend(pages.map(|at| (path.clone(), at, 12, 4096, 16..136)));
        if path.to_str().unwrap().ends_with(".seg") {
            let blocks = (4096..bytes.len()).step_by(512);
            let blocks = blocks.filter(|&at| bytes.get(at..at + 64).is_some_and(|b| b[0] != 0));
            sealed.extend(blocks.map(|at| (path.clone(), at, 8, 64, 12..56)));
        }
    }
    assert!(sealed.len() > 10);
    for (path, at, crc_at, length, fields) in sealed {
        for field in fields.step_by(4) {
            for value in values {
                let absurd = disk.copy();
                absurd.damage(&path, |bytes| {
                    bytes[at + field..at + field + 8].copy_from_slice(&value.to_le_bytes());
                    reseal(&mut bytes[at..at + length], crc_at);
                });
                let verdict = inspect(&absurd).verify().map(|found| found.verdict);
                let refused = outcome(&absurd) == Err(ErrorClass::Corrupt);
                // Only a start compares different files with each other.
                if refused && length == 64 {
                    let note = format!("{} at {at}: field {field} = {value}", path.display());
                    assert_eq!(verdict.unwrap(), Integrity::Corrupt, "{note}");
                }
            }
        }
    }
}

/// The damage that a start finds if the last block, a mark, is changed and has a right checksum.
fn with_a_changed_mark(change: impl FnOnce(&mut [u8])) -> Corruption {
    let (disk, _) = small_directory(true);
    disk.damage(&disk.files_with("seg").pop().unwrap(), |bytes| {
        let at = bytes.iter().rposition(|&byte| byte != 0).unwrap() / 512 * 512;
        let mark = &mut bytes[at..at + 64];
        assert_eq!(mark[12..16], [0; 4], "it has no entries");
        change(mark);
        reseal(mark, 8);
    });
    refusal(&disk)
}

#[test]
fn a_block_that_replaces_the_bootstrap_entry_by_nothing_is_damage() {
    // It now follows the origin.
    let damage = with_a_changed_mark(|mark| mark[32..48].fill(0));
    assert!(damage.what.contains("bootstrap entry"), "{damage}");
}

#[test]
fn a_mark_that_builds_on_nothing_is_told_without_a_range_that_ends_before_it_begins() {
    // It now follows another entry.
    let index = (1_u64 << 40).to_le_bytes();
    let damage = with_a_changed_mark(|mark| mark[32..40].copy_from_slice(&index));
    assert_eq!(damage.entries, Some((Index(10), None)));
}
