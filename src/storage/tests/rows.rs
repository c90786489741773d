//! The cases under "What a start finds" in docs/file-formats.md.

use super::*;

fn path(name: &str) -> PathBuf {
    root().join(name)
}

/// A log of 9 entries in blocks of 2. The last block is acknowledged, but no mark follows it.
fn crashed() -> LosableDisk {
    with_blocks(4, 2, 100).0.after_process_end()
}

/// The offsets of the blocks in the last segment.
const BLOCKS: [usize; 5] = [4096, 4608, 5120, 5632, 6144];

fn last_of(recovered: &mut Recovered<LosableDisk>) -> Index {
    let all = all_entries(&mut recovered.files, 1, recovered.restored.last);
    assert_eq!(all.len() as u64, recovered.restored.last.0);
    recovered.restored.last
}

fn flip(disk: &LosableDisk, path: &Path, at: usize) {
    disk.damage(path, |bytes| bytes[at] ^= 0x10);
}

/// Gives a file the bytes that it has on another disk.
fn replace(disk: &LosableDisk, path: &Path, from: &LosableDisk) {
    disk.damage(path, |bytes| *bytes = from.bytes(path));
}

#[test]
fn a_bad_last_block_with_nothing_after_it_is_a_torn_end_and_is_cut() {
    let disk = crashed();
    let segment = disk.files_with("seg")[0].clone();
    flip(&disk, &segment, BLOCKS[4] + 70);
    let mut recovered = start(&disk).unwrap();
    assert_eq!(last_of(&mut recovered), Index(7));
    assert!(!recovered.report.clean);
    let torn = recovered.report.torn.clone().unwrap();
    let TornTail { offset, bytes, entries, .. } = torn;
    assert_eq!(entries, Some((Index(8), Index(9))));
    assert_eq!((offset, bytes), (5632 + 64 + 2 * 136, 6144 + 336 - 5632 - 336));
    drop(recovered);
    assert_eq!(disk.bytes(&segment).len() as u64, offset, "the unused end is given back");
    let mut again = start(&disk.after_process_end()).unwrap();
    assert_eq!(last_of(&mut again), Index(7));
    assert_eq!(again.report.torn, None);
}

#[test]
fn a_bad_last_block_with_a_mark_after_it_is_damage() {
    let (disk, mut node) = with_blocks(2, 2, 100);
    node.writer.perform(LogWork::Mark).unwrap();
    let disk = disk.after_process_end();
    let segment = disk.files_with("seg")[0].clone();
    flip(&disk, &segment, BLOCKS[2] + 64 + 140);
    let damage = refusal(&disk);
    assert_eq!(root().join(&damage.file), segment);
    assert_eq!(damage.offset as usize, BLOCKS[2] + 64 + 136, "where the bad entry begins");
    assert_eq!(damage.entries, Some((Index(4), Some(Index(5)))));
    assert_eq!(damage.command(), "raft-ctl log verify /data/1");
    let text = damage.to_string();
    assert!(text.contains("durable up to 0x"), "{text}");
}

#[test]
fn a_bad_block_between_good_ones_is_damage_whichever_of_its_bytes_is_bad() {
    let disk = crashed();
    let segment = disk.files_with("seg")[0].clone();
    for at in [0, 8, 13, 20, 40, 50, 64, 110, 64 + 140] {
        let damaged = disk.copy();
        flip(&damaged, &segment, BLOCKS[2] + at);
        let damage = refusal(&damaged);
        assert_eq!(damage.entries, Some((Index(4), Some(Index(5)))), "byte {at}: {damage}");
    }
}

#[test]
fn damage_below_the_floor_is_never_cut() {
    let (disk, mut node) = with_commands(2, 100);
    node.writer.perform(LogWork::Stop).unwrap();
    let disk = disk.after_process_end();
    let segment = disk.files_with("seg")[0].clone();
    // The block and the mark after it are gone, so nothing in the log refers to them.
    disk.damage(&segment, |bytes| bytes[BLOCKS[1]..].fill(0));
    assert_eq!(refusal(&disk).entries, Some((Index(2), None)));
}

#[test]
fn after_a_clean_stop_a_start_says_so() {
    let (disk, mut node) = with_commands(2, 100);
    node.writer.perform(LogWork::Stop).unwrap();
    let disk = disk.after_process_end();
    assert!(start(&disk).unwrap().report.clean);
    assert!(!start(&disk.after_process_end()).unwrap().report.clean);
}

/// A log with several segments. The last one contains entries.
fn several_segments() -> (LosableDisk, Vec<PathBuf>) {
    let disk = with_blocks(8, 2, 2500).0.after_process_end();
    let segments = disk.files_with("seg");
    assert!(segments.len() >= 4, "{segments:?}");
    (disk, segments)
}

#[test]
fn damage_in_a_segment_before_the_last_is_named_up_to_what_the_next_head_names() {
    let (disk, segments) = several_segments();
    let good = disk.copy();
    assert_eq!(last_of(&mut start(&good).unwrap()), Index(17));
    let last_byte = disk.bytes(&segments[1]).iter().rposition(|&byte| byte != 0).unwrap();
    flip(&disk, &segments[1], last_byte);
    let damage = refusal(&disk);
    assert_eq!(root().join(&damage.file), segments[1]);
    let (first, last) = damage.entries.unwrap();
    let next = segments[2].file_name().unwrap().to_str().unwrap();
    let named: u64 = next[17..37].parse().unwrap();
    assert_eq!(last, Some(Index(named - 1)));
    assert!(first <= Index(named - 1));
}

#[test]
fn a_missing_segment_is_named_wherever_it_was() {
    let (disk, segments) = several_segments();
    for (at, missing) in segments.iter().enumerate() {
        let damaged = disk.copy();
        damaged.take_away(missing);
        let damage = refusal(&damaged);
        if at == 0 {
            assert!(damage.what.contains("no snapshot reaches"), "{damage}");
        } else {
            let ordinal = &missing.file_name().unwrap().to_str().unwrap()[..16];
            assert!(damage.what.contains(ordinal), "{damage}");
            assert!(damage.entries.is_some());
        }
    }
    for segment in &segments {
        disk.take_away(segment);
    }
    assert!(refusal(&disk).what.contains("missing"));
}

#[test]
fn a_bad_head_is_damage_from_the_entry_after_the_last_good_one() {
    let (disk, segments) = several_segments();
    for (at, segment) in segments.iter().enumerate() {
        let damaged = disk.copy();
        flip(&damaged, segment, 70);
        let damage = refusal(&damaged);
        assert_eq!(root().join(&damage.file), *segment);
        assert!(damage.what.contains("head is bad"), "{damage}");
        let first: u64 = segment.file_name().unwrap().to_str().unwrap()[17..37].parse().unwrap();
        assert_eq!(damage.entries, Some((Index(first), None)), "segment {at}");
    }
}

#[test]
fn a_segment_under_another_name_is_damage() {
    let (disk, segments) = several_segments();
    let (first, second) = (&segments[1], &segments[2]);
    let (of_first, of_second) = (disk.bytes(first), disk.bytes(second));
    disk.damage(first, |bytes| *bytes = of_second);
    disk.damage(second, |bytes| *bytes = of_first);
    let damage = refusal(&disk);
    assert!(damage.what.contains("it is the head of the segment"), "{damage}");
}

/// A log with a second bootstrap entry. The voided segment still exists.
fn bootstrapped_anew() -> (LosableDisk, Vec<PathBuf>) {
    let (disk, mut node) = fresh();
    node.writer.perform(LogWork::Rebootstrap { bootstrap: bootstrap(6) }).unwrap();
    append(&mut node.writer, id(0, 1), commands(1, 2, 2, 100));
    let disk = disk.after_process_end();
    let segments = disk.files_with("seg");
    assert_eq!(segments.len(), 2);
    (disk, segments)
}

#[test]
fn what_lies_below_a_reset_does_not_count_whatever_it_is() {
    let (disk, segments) = bootstrapped_anew();
    flip(&disk, &segments[0], 70);
    assert_eq!(last_of(&mut start(&disk).unwrap()), Index(3));
    assert!(!disk.files().contains(&segments[0]), "it is removed");
}

#[test]
fn a_log_of_another_cluster_than_the_identitys_is_damage() {
    let (disk, segments) = bootstrapped_anew();
    disk.take_away(&segments[1]);
    // The floor is in the missing segment. With an older hard state, the cluster id shows the loss.
    assert!(refusal(&disk).what.contains("missing"));
    let (older, _) = with_commands(2, 100);
    let (newer, segments) = bootstrapped_anew();
    for name in [path("hardstate"), segments[0].clone()] {
        replace(&newer, &name, &older);
    }
    newer.take_away(&segments[1]);
    let damage = refusal(&newer);
    assert!(damage.what.contains("its cluster is"), "{damage}");
}

#[test]
fn a_last_segment_that_was_cut_is_damage() {
    let disk = crashed();
    let segment = disk.files_with("seg")[0].clone();
    disk.damage(&segment, |bytes| bytes.truncate(BLOCKS[4]));
    let damage = refusal(&disk);
    assert_eq!((damage.offset as usize, damage.entries), (BLOCKS[4], Some((Index(8), None))));
}

#[test]
fn a_block_of_a_term_above_the_hard_states_is_damage() {
    let disk = crashed();
    // The hard state of a node that has never reached term 1.
    replace(&disk, &path("hardstate"), &fresh().0);
    let damage = refusal(&disk);
    assert!(damage.what.contains("term 1"), "{damage}");
}

#[test]
fn one_bad_copy_of_the_hard_state_is_written_anew_and_loses_nothing() {
    for copy in [0, 32_768] {
        let (disk, mut node) = fresh();
        node.writer.perform(save(vote(7, 3), id(0, 1))).unwrap();
        let disk = disk.after_process_end();
        flip(&disk, &path("hardstate"), copy + 90);
        let recovered = start(&disk).unwrap();
        assert_eq!(recovered.restored.hard_state, vote(7, 3));
        assert!(recovered.report.notes[0].contains("hard state was bad"));
        drop(recovered);
        flip(&disk, &path("hardstate"), 32_768 - copy + 90);
        assert_eq!(start(&disk.after_process_end()).unwrap().restored.hard_state, vote(7, 3));
    }
}

#[test]
fn without_a_good_copy_of_the_hard_state_nothing_starts() {
    let disk = crashed();
    for copy in [0, 32_768] {
        flip(&disk, &path("hardstate"), copy + 90);
    }
    assert!(refusal(&disk).what.contains("term and vote are lost"));
    disk.take_away(&path("hardstate"));
    assert!(refusal(&disk).what.contains("missing"));
}

#[test]
fn the_copy_of_the_hard_state_that_is_bad_is_put_right_before_the_good_one_is_touched() {
    let disk = crashed();
    flip(&disk, &path("hardstate"), 32_768 + 90);
    let before = disk.bytes(&path("hardstate"));
    let (good, bad) = (&before[..4096], &before[32_768..36_864]);
    for (number, cut, _) in attempts(&disk, Trouble::PowerGoes, start) {
        let bytes = cut.after_power_cut(&mut || true).bytes(&path("hardstate"));
        assert!(bytes[..4096] == *good || bytes[32_768..36_864] != *bad, "operation {number}");
    }
}

#[test]
fn a_last_block_that_says_what_no_torn_write_can_say_is_damage() {
    let disk = crashed();
    let segment = disk.files_with("seg")[0].clone();
    for (field, value) in [(12, 1), (12, 3), (32, 6), (48, 136)] {
        let damaged = disk.copy();
        damaged.damage(&segment, |bytes| {
            let head = &mut bytes[BLOCKS[4]..BLOCKS[4] + 64];
            head[field] = value;
            reseal(head, 8);
        });
        let damage = refusal(&damaged);
        assert!(damage.offset as usize >= BLOCKS[4], "{damage}");
    }
}

#[test]
fn one_bad_copy_of_the_identity_is_written_anew_and_two_are_refused() {
    let disk = crashed();
    flip(&disk, &path("identity"), 40);
    let recovered = start(&disk).unwrap();
    assert!(recovered.report.notes[0].contains("identity was bad"), "{:?}", recovered.report);
    let disk = disk.after_process_end();
    assert!(start(&disk).unwrap().report.notes.is_empty());
    let disk = disk.after_process_end();
    flip(&disk, &path("identity"), 40);
    flip(&disk, &path("identity"), 4096 + 40);
    assert!(refusal(&disk).what.contains("both copies are bad"));
}

#[test]
fn a_log_or_a_used_hard_state_without_an_identity_is_never_formatted_over() {
    let disk = crashed();
    disk.take_away(&path("identity"));
    assert!(refusal(&disk).what.contains("there is a log"));
    for segment in disk.files_with("seg") {
        disk.take_away(&segment);
    }
    assert!(refusal(&disk).what.contains("a node that has run"));
}

#[test]
fn a_directory_of_another_node_is_refused() {
    let disk = crashed();
    let error = start_with(&disk, OpenOptions { node: node(2), ..options() }).unwrap_err();
    assert_eq!(error.class(), ErrorClass::Identity);
    assert!(error.to_string().contains("to node 1"), "{error}");
}

#[test]
fn files_of_two_lives_are_never_mixed() {
    let disk = crashed();
    let other = LosableDisk::new();
    let incarnation = Incarnation(0x1234);
    drop(bootstrapped(&other, OpenOptions { incarnation, ..options() }));
    for name in ["hardstate", "identity"] {
        let mixed = disk.copy();
        replace(&mixed, &path(name), &other);
        assert!(refusal(&mixed).what.contains("another incarnation"));
    }
    replace(&disk, &disk.files_with("seg")[0], &other);
    assert!(refusal(&disk).what.contains("another incarnation"));
}

#[test]
fn a_directory_that_holds_something_else_is_not_formatted() {
    let disk = LosableDisk::new();
    disk.create_directory(&root()).unwrap();
    disk.open(&path("letters.txt"), Access::Create).unwrap();
    let error = open(&disk, options()).unwrap_err();
    assert_eq!(error.class(), ErrorClass::Configuration);
    assert_eq!(disk.files(), [path("letters.txt")]);
}

#[test]
fn a_second_opener_is_refused_until_the_first_is_gone() {
    let (disk, node) = fresh();
    let error = start(&disk).unwrap_err();
    assert_eq!(error.class(), ErrorClass::InUse);
    let Recovered { writer, files, .. } = node;
    drop(writer);
    assert_eq!(start(&disk).unwrap_err().class(), ErrorClass::InUse);
    drop(files);
    start(&disk).unwrap();
}

#[test]
fn newer_formats_are_named_and_nothing_is_touched() {
    let disk = crashed();
    let segment = disk.files_with("seg")[0].clone();
    for (file, at) in [(path("identity"), 0), (path("hardstate"), 32_768), (segment.clone(), 0)] {
        let newer = disk.copy();
        newer.damage(&file, |bytes| {
            bytes[at + 8] = 2;
            reseal(&mut bytes[at..at + 4096], 12);
        });
        let before = newer.all_bytes();
        let error = start(&newer).unwrap_err();
        assert_eq!(error.class(), ErrorClass::Configuration, "{error}");
        assert!(error.to_string().contains("format 2"), "{error}");
        assert_eq!(before, newer.all_bytes());
    }
    disk.damage(&segment, |bytes| {
        let entry = &mut bytes[BLOCKS[1] + 64..][..136];
        entry[8] = 2;
        let crc = crc32fast::hash(&entry[8..]);
        entry[4..8].copy_from_slice(&crc.to_le_bytes());
    });
    assert_eq!(start(&disk).unwrap_err().class(), ErrorClass::Configuration);
}

#[test]
fn starts_without_work_between_them_do_not_pile_up_segments() {
    let disk = crashed();
    let mut count = 0;
    for _ in 0..5 {
        let recovered = start(&disk).unwrap();
        assert_eq!(recovered.restored.last, Index(9));
        drop(recovered);
        let now = disk.files_with("seg").len();
        assert!(count == 0 || now == count, "{now} segments after {count}");
        count = now;
    }
    assert_eq!(count, 2);
    let longest = disk.bytes(&disk.files_with("seg")[0]).len();
    assert!(longest < 16_384, "the unused end of the one that was left is given back");
}

#[test]
fn what_stands_after_the_entry_that_the_next_head_names_does_not_count() {
    let disk = crashed();
    let first = disk.files_with("seg")[0].clone();
    let full = disk.bytes(&first);
    drop(start(&disk).unwrap());
    let disk = disk.after_process_end();
    // The start was interrupted before it released the end of the file, which now contains garbage.
    disk.damage(&first, |bytes| {
        *bytes = full;
        bytes[6656..8000].fill(0x5a);
    });
    assert_eq!(last_of(&mut start(&disk).unwrap()), Index(9));
}

#[test]
fn a_strange_file_in_the_log_is_told_of_and_left_alone() {
    let disk = crashed();
    disk.open(&path("log/notes.txt"), Access::Create).unwrap();
    let recovered = start(&disk).unwrap();
    assert!(recovered.report.notes[0].contains("log/notes.txt"), "{:?}", recovered.report);
    assert!(disk.files().contains(&path("log/notes.txt")));
    assert_eq!(recovered.restored.base, LogId::ORIGIN);
}
