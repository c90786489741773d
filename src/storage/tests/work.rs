//! The workers with a healthy disk.

use super::*;

#[test]
fn a_write_is_one_block_and_one_sync() {
    let (disk, mut node) = with_commands(1, 100);
    let before = disk.operations();
    append(&mut node.writer, id(1, 2), commands(1, 3, 5, 100));
    assert_eq!(disk.operations() - before, 3, "the head, the batch, the sync");
    assert_eq!(disk.losable(), 0);
}

#[test]
fn a_vote_is_durable_when_it_is_reported() {
    let (disk, mut node) = fresh();
    let (seq, keep) = (WriteSeq(12), id(0, 1));
    let work = LogWork::Write { seq, hard_state: Some(vote(9, 2)), keep, batches: Vec::new() };
    let report = node.writer.perform(work).unwrap();
    assert_eq!(report.done, LogDone::Written { seq, bytes: 0, rotated: Rotated::No });
    let after = disk.after_power_cut(&mut || false);
    assert_eq!(start(&after).unwrap().restored.hard_state, vote(9, 2));
}

#[test]
fn reads_give_what_was_asked_for_within_the_bounds() {
    let disk = LosableDisk::new();
    let mut node = bootstrapped(&disk, OpenOptions { segment_bytes: 1 << 20, ..options() });
    let small = commands(1, 2, 30, 50);
    append(&mut node.writer, id(0, 1), small.clone());
    let large = commands(1, 32, 200, 2000);
    append(&mut node.writer, id(1, 31), large.clone());
    let mut read = |first: u64, last: u64, max_bytes: u64| {
        let (first, last) = (Index(first), Index(last));
        match node.files.perform(FileWork::Read { ticket: 3, first, last, max_bytes }).unwrap() {
            FileReport::Entries { ticket: 3, batch } => Some(batch),
            FileReport::NotHeld { ticket: 3 } => None,
            other => panic!("{other:?}"),
        }
    };
    let whole = read(2, 231, u64::MAX).unwrap();
    assert_eq!((whole.first(), whole.last()), (id(1, 2), id(1, 231)));
    assert_eq!(entries_of(&whole)[..30], entries_of(&small)[..]);
    assert_eq!(entries_of(&whole)[30..], entries_of(&large)[..]);
    for first in 1..=231 {
        let one = read(first, first, u64::MAX).unwrap();
        assert_eq!((one.first().index, one.len()), (Index(first), 1));
        let bounded = read(first, 231, 5000).unwrap();
        assert!(bounded.bytes_len() <= 5000 || bounded.len() == 1);
        assert_eq!(bounded.first().index, Index(first));
        assert_eq!(read(first, 231, 0).unwrap().len(), 1, "one entry at least");
    }
    assert_eq!(read(232, 300, 100), None);
    assert_eq!(read(0, 300, 100), None);
}

#[test]
fn a_replaced_suffix_is_gone_also_where_the_block_begins_a_segment() {
    let (disk, mut node) = with_commands(10, 300);
    append(&mut node.writer, id(1, 11), commands(1, 12, 10, 300));
    let new = commands(2, 6, 15, 600);
    append(&mut node.writer, id(1, 5), new.clone());
    let mut expected = entries_of(bootstrap(5).batch());
    expected.extend(entries_of(&commands(1, 2, 4, 300)));
    expected.extend(entries_of(&new));
    assert_eq!(all_entries(&mut node.files, 1, Index(20)), expected);
    let disk = disk.after_process_end();
    let mut node = start(&disk).unwrap();
    assert_eq!(node.restored.last, Index(20));
    assert_eq!(all_entries(&mut node.files, 1, Index(20)), expected);
    let runs: Vec<_> = node.restored.runs.iter().map(|run| (run.term, run.first)).collect();
    assert_eq!(runs, [(Term(0), Index(1)), (Term(1), Index(2)), (Term(2), Index(6))]);
}

#[test]
fn a_suffix_can_be_removed_without_anything_in_its_place() {
    let (disk, mut node) = with_commands(10, 30);
    node.writer.perform(write(None, id(1, 4), Vec::new())).unwrap();
    let recovered = start(&disk.after_power_cut(&mut || false)).unwrap();
    assert_eq!((recovered.restored.last, recovered.restored.last_time), (Index(4), LogTime(1004)));
}

#[test]
fn configurations_come_back_and_those_of_a_replaced_suffix_do_not() {
    let (disk, mut node) = fresh();
    let configured = |term, index, address| configured(id(term, index), LogTime(1), address);
    append(&mut node.writer, id(0, 1), configured(1, 2, "one:1"));
    append(&mut node.writer, id(1, 2), configured(1, 3, "two:2"));
    append(&mut node.writer, id(1, 2), configured(2, 3, "three:3"));
    let recovered = start(&disk.after_process_end()).unwrap();
    let expected = [(1, "127.0.0.1:3111"), (2, "one:1"), (3, "three:3")];
    let expected = expected.map(|(index, address)| (Index(index), configuration(address)));
    assert_eq!(recovered.restored.configurations, expected);
}

#[test]
fn a_mark_is_written_once_and_an_idle_log_does_not_grow() {
    let (disk, mut node) = with_commands(1, 100);
    node.writer.perform(LogWork::Mark).unwrap();
    let before = disk.operations();
    for _ in 0..3 {
        assert_eq!(node.writer.perform(LogWork::Mark).unwrap().done, LogDone::Marked);
    }
    assert_eq!(disk.operations(), before);
}

#[test]
fn what_is_reported_of_each_work_adds_up_to_what_the_log_takes() {
    let (_, mut node) = fresh();
    let mut log_bytes = || match node.files.perform(remove_through(0)).unwrap() {
        FileReport::Removed { log_bytes, .. } => log_bytes,
        other => panic!("{other:?}"),
    };
    let (before, mut reported) = (log_bytes(), 0);
    let hard_state = Some(in_term(1));
    let (mut keep, mut entries) = (id(0, 1), 0);
    for bytes in [1, 10_000, 1, 10_000, 500] {
        let batch = commands(1, keep.index.0 + 1, 1, bytes);
        let last = batch.last();
        entries += batch.bytes_len() as u64;
        for work in [write(hard_state, keep, vec![batch]), LogWork::Mark] {
            reported += node.writer.perform(work).unwrap().overhead;
        }
        keep = last;
    }
    assert_eq!(log_bytes() - before, entries + reported);
}

#[test]
fn a_write_longer_than_a_segment_gets_one_of_its_own_length() {
    let (disk, mut node) = fresh();
    let long = commands(1, 2, 3, 100_000);
    append(&mut node.writer, id(0, 1), long.clone());
    append(&mut node.writer, id(1, 4), commands(1, 5, 1, 10));
    let mut node = start(&disk.after_power_cut(&mut || false)).unwrap();
    assert_eq!(node.restored.last, Index(5));
    assert_eq!(all_entries(&mut node.files, 2, Index(4)), entries_of(&long));
}

#[test]
fn a_rotation_takes_a_spare_and_asks_for_another() {
    let (_, mut node) = fresh();
    let write = |keep, batch| write(Some(in_term(1)), keep, vec![batch]);
    let report = node.writer.perform(write(id(0, 1), commands(1, 2, 1, 100))).unwrap();
    assert_eq!(report.spares_wanted, 2);
    for _ in 0..3 {
        make_spare(&mut node.files);
    }
    let report = node.writer.perform(write(id(1, 2), commands(1, 3, 1, 9000))).unwrap();
    let LogDone::Written { rotated, .. } = report.done else { panic!("{report:?}") };
    assert_eq!((rotated, report.spares_wanted), (Rotated::No, 0));
    let report = node.writer.perform(write(id(1, 3), commands(1, 4, 1, 9000))).unwrap();
    let LogDone::Written { rotated, .. } = report.done else { panic!("{report:?}") };
    assert_eq!((rotated, report.spares_wanted), (Rotated::OntoSpare, 1));
    let report = node.writer.perform(write(id(1, 4), commands(1, 5, 1, 100))).unwrap();
    assert_eq!(report.spares_wanted, 1, "until it is there");
    make_spare(&mut node.files);
    let report = node.writer.perform(write(id(1, 5), commands(1, 6, 1, 100))).unwrap();
    assert_eq!(report.spares_wanted, 0);
}

/// Makes a spare, and returns in how many steps.
fn make_spare<D: Disk>(files: &mut FileWorker<D>) -> usize {
    let mut steps = 1;
    while let FileReport::SpareBegun = files.perform(FileWork::MakeSpare).unwrap() {
        steps += 1;
    }
    steps
}

#[test]
fn a_long_spare_is_filled_in_steps_unless_blocks_are_long() {
    const MIB: usize = 1 << 20;
    let disk = MemoryDisk::default();
    let mut node = bootstrapped(&disk, OpenOptions { segment_bytes: 4 * MIB as u64, ..options() });
    assert_eq!(make_spare(&mut node.files), 1, "the log may need the only one at once");
    assert_eq!(make_spare(&mut node.files), 32);
    assert_eq!(make_spare(&mut node.files), 1, "there are enough");
    let mut last = id(0, 1);
    for _ in 0..5 {
        let batch = commands(1, last.index.0 + 1, 1, MIB);
        append(&mut node.writer, last, batch.clone());
        last = batch.last();
    }
    assert_eq!(make_spare(&mut node.files), 1, "the first segment had long blocks");
}

/// The lengths of the log's files in ascending order, including spares.
fn lengths<D: Disk>(disk: &D) -> Vec<u64> {
    let log = root().join("log");
    let length = |name: &String| disk.open(&log.join(name), Access::Read).unwrap().length();
    let mut found: Vec<u64> =
        disk.list(&log).unwrap().iter().map(|name| length(name).unwrap()).collect();
    found.sort_unstable();
    found
}

#[test]
fn a_new_log_takes_little_room_and_its_segments_grow_with_it() {
    const MIB: u64 = 1 << 20;
    let disk = MemoryDisk::default();
    let mut node = bootstrapped(&disk, OpenOptions { segment_bytes: 16 * MIB, ..options() });
    let stock = |files: &mut FileWorker<MemoryDisk>| {
        for _ in 0..2 {
            make_spare(files);
        }
    };
    stock(&mut node.files);
    assert_eq!(lengths(&disk), [4 * MIB; 3]);
    for index in 2..30 {
        let term = if index == 2 { 0 } else { 1 };
        let batch = commands(1, index, 1, MIB as usize);
        append(&mut node.writer, id(term, index - 1), batch);
        stock(&mut node.files);
    }
    // Those of the first start, then each as long as the log was when it was made, rounded up.
    assert_eq!(lengths(&disk), [4, 4, 4, 8, 8, 16, 16, 16].map(|length| length * MIB));
}

#[test]
fn spares_that_are_too_short_for_a_block_give_way_to_longer_ones() {
    const MIB: u64 = 1 << 20;
    let disk = MemoryDisk::default();
    let mut node = bootstrapped(&disk, OpenOptions { segment_bytes: 16 * MIB, ..options() });
    for index in 2..7 {
        for _ in 0..2 {
            make_spare(&mut node.files);
        }
        let term = if index == 2 { 0 } else { 1 };
        let batch = commands(1, index, 1, 5 << 20);
        let work = write(Some(in_term(1)), id(term, index - 1), vec![batch]);
        let report = node.writer.perform(work).unwrap();
        let LogDone::Written { rotated, .. } = report.done else { panic!("{report:?}") };
        // The log must have grown first: the spares are no longer than it is.
        assert_eq!(rotated == Rotated::WithoutSpare, index < 4, "entry {index}");
    }
}

#[test]
fn without_syncs_the_log_is_still_whole_up_to_its_last_rotation_mark_or_stop() {
    let rarely = OpenOptions { sync: SyncMode::Rarely, ..options() };
    let disk = LosableDisk::new();
    let mut node = bootstrapped(&disk, rarely.clone());
    append(&mut node.writer, id(0, 1), commands(1, 2, 5, 100));
    append(&mut node.writer, id(1, 6), commands(1, 7, 5, 100));
    assert!(disk.losable() > 0);
    let lost = disk.after_power_cut(&mut || false);
    assert_eq!(start_with(&lost, rarely.clone()).unwrap().restored.last, Index(1));
    // The first block is lost and the second isn't. There was no sync between them, so it isn't
    // damage.
    let mut sectors = 0;
    let holed = disk.after_power_cut(&mut || {
        sectors += 1;
        sectors > 2
    });
    assert_eq!(start_with(&holed, rarely.clone()).unwrap().restored.last, Index(1));
    node.writer.perform(LogWork::Mark).unwrap();
    let marked = disk.after_power_cut(&mut || false);
    assert_eq!(start_with(&marked, rarely).unwrap().restored.last, Index(11));
}

#[test]
fn without_syncs_a_new_segment_still_stands_on_a_durable_one() {
    let rarely = OpenOptions { sync: SyncMode::Rarely, ..options() };
    let disk = LosableDisk::new();
    let mut node = bootstrapped(&disk, rarely.clone());
    append(&mut node.writer, id(0, 1), commands(1, 2, 5, 1000));
    append(&mut node.writer, id(1, 6), commands(1, 7, 5, 1000));
    append(&mut node.writer, id(1, 11), commands(1, 12, 5, 1000));
    let lost = disk.after_power_cut(&mut || false);
    let recovered = start_with(&lost, rarely).unwrap();
    assert_eq!((recovered.restored.last, recovered.segments), (Index(11), 2));
}

#[test]
fn a_bootstrap_can_be_given_up_for_another_while_only_elections_follow_it() {
    let (disk, mut node) = with_commands(1, 10);
    append(&mut node.writer, id(1, 2), commands(3, 3, 1, 10));
    node.writer.perform(save(vote(9, 2), id(3, 3))).unwrap();
    let work = LogWork::Rebootstrap { bootstrap: bootstrap(3) };
    assert_eq!(node.writer.perform(work).unwrap().done, LogDone::Rebootstrapped);
    assert_eq!(all_entries(&mut node.files, 1, Index(1)), entries_of(bootstrap(3).batch()));
    append_in_term(&mut node.writer, id(0, 1), commands(9, 2, 1, 10));
    let recovered = start(&disk.after_power_cut(&mut || false)).unwrap();
    assert_eq!(recovered.cluster, ClusterId(3));
    assert_eq!((recovered.restored.hard_state, recovered.restored.last), (vote(9, 2), Index(2)));
}

#[test]
#[should_panic(expected = "can't be given up")]
fn a_bootstrap_that_something_follows_is_not_given_up() {
    let (_, mut node) = with_commands(2, 10);
    let _ = node.writer.perform(LogWork::Rebootstrap { bootstrap: bootstrap(3) });
}

#[test]
#[should_panic(expected = "isn't in the log")]
fn a_kept_entry_must_be_one_of_the_log() {
    let (_, mut node) = with_commands(3, 10);
    append(&mut node.writer, id(2, 3), commands(2, 4, 1, 10));
}

#[test]
fn the_memory_disk_runs_the_same_code() {
    let disk = MemoryDisk::default();
    let mut node = bootstrapped(&disk, options());
    let batch = commands(1, 2, 40, 900);
    append(&mut node.writer, id(0, 1), batch.clone());
    assert!(matches!(node.files.perform(FileWork::MakeSpare).unwrap(), FileReport::SpareReady));
    append(&mut node.writer, id(1, 41), commands(1, 42, 1, 900));
    assert_eq!(all_entries(&mut node.files, 2, Index(41)), entries_of(&batch));
    node.writer.perform(LogWork::Stop).unwrap();
    drop(node);
    let node = start(&disk).unwrap();
    assert_eq!((node.restored.last, node.report.clean), (Index(42), true));
}
