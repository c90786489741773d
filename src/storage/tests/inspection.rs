//! Inspection of a directory.

use super::*;

fn dump(inspection: &Inspection<LosableDisk>, first: u64, last: u64) -> Vec<StoredEntry> {
    let mut found = Vec::new();
    inspection
        .entries(Index(first), Index(last), &mut |entry| {
            found.push(entry);
            true
        })
        .unwrap();
    found
}

#[test]
fn entries_are_shown_where_they_lie() {
    let (disk, mut node) = with_commands(3, 100);
    append(&mut node.writer, id(1, 3), commands(2, 4, 2, 4000));
    append(&mut node.writer, id(2, 5), commands(2, 6, 2, 4000));
    let expected = all_entries(&mut node.files, 1, Index(7));
    let disk = disk.after_process_end();
    let inspection = inspect(&disk);
    assert!(!inspection.is_live());
    assert_eq!(inspection.view().unwrap().range(), Some((Index(1), Index(7))));
    let entries = dump(&inspection, 0, u64::MAX);
    assert_eq!(entries.len(), 7);
    for (entry, bytes) in entries.iter().zip(&expected) {
        let path = root().join("log").join(&entry.segment);
        let at = entry.offset as usize;
        let stored = &disk.bytes(&path)[at..at + entry.encoded_bytes as usize];
        assert_eq!(stored, bytes);
        assert_eq!(entry.payload, bytes[36..]);
    }
    assert_eq!(entries[0].header.kind, EntryKind::BOOTSTRAP);
    let ends: Vec<bool> = entries.iter().map(|entry| entry.ends_block).collect();
    assert_eq!(ends, [true, false, false, false, true, false, true]);
    let middle = dump(&inspection, 3, 4);
    assert_eq!(
        middle.iter().map(|entry| entry.header.id).collect::<Vec<_>>(),
        [id(1, 3), id(2, 4)]
    );
    assert!(dump(&inspection, 8, 20).is_empty());
}

#[test]
fn a_live_directory_is_read_to_its_last_whole_block_and_says_that_it_is_live() {
    let (disk, mut node) = with_commands(3, 100);
    let inspection = inspect(&disk);
    assert!(inspection.is_live());
    assert_eq!(dump(&inspection, 1, 100).len(), 4);
    append(&mut node.writer, id(1, 4), commands(1, 5, 3, 100));
    assert_eq!(dump(&inspection, 1, 100).len(), 7);
    let verification = inspection.verify().unwrap();
    assert_eq!((verification.verdict, verification.findings), (Integrity::Ok, Vec::new()));
}

#[test]
fn a_segment_that_a_starting_node_shortens_meanwhile_is_read_again() {
    let (disk, _node) = with_commands(3, 100);
    let inspection = inspect(&disk);
    disk.cut_behind_reader(&disk.files_with("seg")[0], 4096);
    assert_eq!(dump(&inspection, 1, 100).len(), 4);
}

#[test]
fn looking_changes_nothing() {
    let disk = with_commands(3, 100).0.after_process_end();
    let operations = disk.operations();
    let inspection = inspect(&disk);
    inspection.meta().unwrap();
    inspection.verify().unwrap();
    dump(&inspection, 1, 100);
    assert_eq!(disk.operations(), operations);
}

#[test]
fn meta_tells_identity_hard_state_and_floor() {
    let (disk, mut node) = fresh();
    node.writer.perform(save(vote(3, 2), id(0, 1))).unwrap();
    let meta = inspect(&disk).meta().unwrap();
    assert_eq!((meta.hard_state, meta.boot, meta.clean), (vote(3, 2), node.restored.boot, false));
    assert_eq!(meta.identity, node.identity);
    let bootstrap_block = 64 + dump(&inspect(&disk), 1, 1)[0].encoded_bytes as u64;
    assert_eq!(meta.floor, Floor { ordinal: 1, offset: 4096 + bootstrap_block });
    assert_eq!((meta.hard_state_copies, meta.identity_copies), ([true, true], [true, true]));
    disk.damage(&root().join("hardstate"), |bytes| bytes[50] ^= 1);
    let meta = inspect(&disk).meta().unwrap();
    assert_eq!((meta.hard_state, meta.hard_state_copies), (vote(3, 2), [false, true]));
}

#[test]
fn a_torn_end_is_told_from_damage() {
    let (disk, mut node) = with_commands(3, 100);
    disk.set_trouble(Trouble::PowerGoes(3));
    node.writer.perform(write(None, id(1, 4), vec![commands(1, 5, 3, 1000)])).unwrap_err();
    drop(node);
    let mut kept = 0;
    let torn = disk.after_power_cut(&mut || {
        kept += 1;
        kept < 4
    });
    let verification = inspect(&torn).verify().unwrap();
    assert_eq!(verification.verdict, Integrity::Torn);
    assert_eq!(verification.entries, Some((Index(1), Index(4))));
    let [Finding::Torn(tail)] = &verification.findings[..] else { panic!("{verification:?}") };
    assert_eq!(tail.entries, Some((Index(5), Index(7))));
    let segment = root().join("log").join(&tail.segment);
    torn.damage(&segment, |bytes| bytes[4096 + 80] ^= 1);
    let verification = inspect(&torn).verify().unwrap();
    assert_eq!(verification.verdict, Integrity::Corrupt);
    let [Finding::Torn(_), Finding::Damage(damage)] = &verification.findings[..] else {
        panic!("{verification:?}")
    };
    assert_eq!(damage.entries.map(|(first, _)| first), Some(Index(1)));
    assert!(start(&torn).is_err());
}

#[test]
fn entries_before_the_damage_are_shown_and_then_the_damage() {
    let (disk, _node) = with_blocks(3, 3, 100);
    let segment = dump(&inspect(&disk), 5, 5)[0].clone();
    let disk = disk.after_process_end();
    let path = root().join("log").join(&segment.segment);
    disk.damage(&path, |bytes| bytes[segment.offset as usize + 40] ^= 1);
    let mut shown = Vec::new();
    let error = inspect(&disk)
        .entries(Index(2), Index(100), &mut |entry| {
            shown.push(entry.header.id.index.0);
            true
        })
        .unwrap_err();
    assert_eq!(shown, [2, 3, 4]);
    let StorageError::Corrupt(damage) = error else { panic!("{error}") };
    assert_eq!(damage.offset, segment.offset);
    assert_eq!(damage.entries, Some((Index(5), Some(Index(7)))));
}

#[test]
fn a_log_can_be_looked_at_without_its_hard_state() {
    let disk = with_commands(3, 100).0.after_process_end();
    disk.take_away(&root().join("hardstate"));
    let verification = inspect(&disk).verify().unwrap();
    assert_eq!(verification.verdict, Integrity::Corrupt);
    assert_eq!(verification.entries, Some((Index(1), Index(4))));
    assert_eq!(dump(&inspect(&disk), 1, 9).len(), 4);
}

#[test]
fn a_directory_that_is_none_is_said_to_be_none() {
    let error = Inspection::open(LosableDisk::new(), &root()).unwrap_err();
    assert_eq!(error.class(), ErrorClass::Configuration, "{error}");
}

#[test]
fn a_gap_is_one_finding_however_many_numbers_it_spans() {
    let (mut disk, mut node) = fresh();
    for term in 1..=3 {
        append(&mut node.writer, id(term - 1, term), commands(term, term + 1, 1, 100));
        disk = disk.after_process_end();
        node = start(&disk).unwrap();
    }
    drop(node);
    let segments = disk.files_with("seg");
    assert_eq!(segments.len(), 4);
    // One damaged digit in each of two names.
    for (path, digit) in [(&segments[1], 5), (&segments[2], 7)] {
        let name = path.file_name().unwrap().to_str().unwrap();
        disk.rename(path, &path.with_file_name(format!("{digit}{}", &name[1..]))).unwrap();
    }
    disk.take_away(&segments[3]);
    let verification = inspect(&disk).verify().unwrap();
    assert_eq!(verification.verdict, Integrity::Corrupt);
    let told: Vec<&str> = verification
        .findings
        .iter()
        .filter_map(|finding| match finding {
            Finding::Damage(damage) => Some(&*damage.what),
            _ => None,
        })
        .collect();
    let head = "the segment's head is bad: it is the head of the segment with the number";
    assert_eq!(
        told,
        [
            "the segments with the numbers 0000000000000002 to 5000000000000001 are missing",
            &format!("{head} 0000000000000002"),
            "the segments with the numbers 5000000000000003 to 7000000000000002 are missing",
            &format!("{head} 0000000000000003"),
        ]
    );
}
