//! The cases about snapshots under "What a start finds" in docs/file-formats.md.

use super::*;

/// A log with the entries up to 1@9 that begins at the origin.
fn crashed() -> LosableDisk {
    with_commands(8, 100).0.after_process_end()
}

/// A log that begins after 1@11 and ends with 1@40.
fn compacted() -> LosableDisk {
    let (disk, _) = after_a_snapshot();
    for last in [id(1, 19), id(1, 25)] {
        disk.take_away(&path(last));
    }
    disk
}

fn damage(disk: &LosableDisk, last: LogId) {
    disk.damage(&path(last), |bytes| bytes[4096 + 20] ^= 4);
}

/// The last entry of the snapshot that a start has loaded. Also checks that the log is complete.
fn loaded(node: &mut Recovered<LosableDisk>) -> Option<LogId> {
    whole_log(node);
    let loaded = node.snapshot.take()?;
    assert!(contents(loaded.sink) == payload(loaded.id.last, 100));
    Some(loaded.id.last)
}

fn snapshot_files(disk: &LosableDisk) -> Vec<PathBuf> {
    let below = root().join("snapshots");
    disk.files().into_iter().filter(|path| path.starts_with(&below)).collect()
}

#[test]
fn without_a_snapshot_the_state_is_made_from_the_log() {
    let mut node = start(&crashed()).unwrap();
    assert_eq!((loaded(&mut node), node.restored.snapshots.len()), (None, 0));
}

#[test]
fn the_newest_whole_snapshot_is_loaded_and_one_before_it_is_kept() {
    let disk = compacted();
    let ids: Vec<SnapshotId> =
        [id(1, 14), id(1, 22), id(1, 33)].map(|last| put(&disk, last, 100)).into();
    let mut node = start(&disk).unwrap();
    assert_eq!(node.restored.snapshots, [ids[2], ids[1]]);
    assert_eq!(loaded(&mut node), Some(id(1, 33)));
    assert_eq!((node.restored.base, node.restored.last), (id(1, 11), Index(40)));
    assert_eq!(node.restored.last_time, LogTime(1040));
    assert_eq!(snapshot_files(&disk), [path(id(1, 22)), path(id(1, 33))]);
}

#[test]
fn a_damaged_newest_one_is_set_aside_where_the_log_reaches_from_an_older_one_to_it() {
    let disk = compacted();
    let older = put(&disk, id(1, 14), 100);
    for newest in [id(1, 22), id(1, 40)] {
        let disk = disk.copy();
        put(&disk, newest, 100);
        damage(&disk, newest);
        let mut node = start(&disk).unwrap();
        assert_eq!(loaded(&mut node), Some(id(1, 14)));
        assert_eq!(node.restored.snapshots, [older]);
        let note = &node.report.notes[0];
        assert!(note.contains("offset 0x1000") && note.contains("14@1 was loaded"), "{note}");
        let bad = path(newest).with_extension("bad");
        assert_eq!(snapshot_files(&disk), [path(id(1, 14)), bad]);
        let again = start(&disk.after_process_end()).unwrap();
        assert_eq!((&again.restored.snapshots[..], again.report.notes.len()), (&[older][..], 0));
    }
}

#[test]
fn a_damaged_newest_one_is_refused_where_the_log_does_not_reach_to_it() {
    let disk = compacted();
    put(&disk, id(1, 14), 100);
    put(&disk, id(1, 41), 100);
    damage(&disk, id(1, 41));
    let before = disk.all_bytes();
    let damage = refusal(&disk);
    assert_eq!(root().join(&damage.file), path(id(1, 41)));
    assert_eq!(damage.offset, 4096);
    assert!(damage.command().starts_with("raft-ctl snapshot verify "), "{damage}");
    assert_eq!(before, disk.all_bytes(), "nothing was changed");
}

#[test]
fn a_damaged_newest_one_is_refused_where_the_log_does_not_hold_the_older_one() {
    for older in [id(1, 9), id(2, 14)] {
        let disk = compacted();
        put(&disk, older, 100);
        put(&disk, id(1, 22), 100);
        damage(&disk, id(1, 22));
        assert_eq!(root().join(refusal(&disk).file), path(id(1, 22)));
    }
}

#[test]
fn two_damaged_ones_are_refused_where_the_log_does_not_begin_at_its_first_entry() {
    let disk = compacted();
    for last in [id(1, 14), id(1, 22)] {
        put(&disk, last, 100);
        damage(&disk, last);
    }
    assert_eq!(root().join(refusal(&disk).file), path(id(1, 22)));
}

#[test]
fn damaged_ones_are_set_aside_where_the_log_holds_everything() {
    let disk = crashed();
    for last in [id(1, 4), id(1, 7)] {
        put(&disk, last, 100);
        damage(&disk, last);
    }
    let mut node = start(&disk).unwrap();
    assert_eq!((loaded(&mut node), node.restored.last), (None, Index(9)));
    assert_eq!(node.report.notes.len(), 2);
    assert!(node.report.notes[0].contains("from the log alone"), "{:?}", node.report.notes);
    assert!(snapshot_files(&disk).iter().all(|path| path.extension().unwrap() == "bad"));
}

#[test]
fn an_older_one_with_a_bad_head_or_foot_is_set_aside() {
    let disk = compacted();
    put(&disk, id(1, 14), 100);
    let newest = put(&disk, id(1, 22), 100);
    for at in [40, 4096 + 108 + 20] {
        let disk = disk.copy();
        disk.damage(&path(id(1, 14)), |bytes| bytes[at] ^= 4);
        let mut node = start(&disk).unwrap();
        assert_eq!(loaded(&mut node), Some(id(1, 22)));
        assert_eq!(node.restored.snapshots, [newest]);
        assert!(node.report.notes[0].contains("is damaged"), "{:?}", node.report.notes);
    }
}

#[test]
fn older_ones_that_the_log_can_not_be_gone_on_with_are_removed() {
    let disk = compacted();
    for older in [id(1, 3), id(1, 9), id(2, 13)] {
        put(&disk, older, 100);
    }
    let newest = put(&disk, id(1, 22), 100);
    let node = start(&disk).unwrap();
    assert_eq!(node.restored.snapshots, [newest]);
    assert_eq!(snapshot_files(&disk), [path(id(1, 22))]);
}

#[test]
fn a_snapshot_under_the_name_of_another_is_a_damaged_one() {
    let disk = compacted();
    put(&disk, id(1, 14), 100);
    put_file(&disk, &path(id(1, 22)), &snapshot_of(id(1, 21), 100).1);
    let node = start(&disk).unwrap();
    assert!(node.report.notes[0].contains("it is the snapshot up to"), "{:?}", node.report.notes);
}

#[test]
fn a_snapshot_of_another_cluster_is_refused() {
    let disk = crashed();
    put(&disk, id(1, 4), 100);
    let other = SnapshotHead { cluster: ClusterId(6), founding: bootstrap(6), ..head(id(1, 7)) };
    put_file(&disk, &path(id(1, 7)), &file(&other, &payload(id(1, 7), 100)));
    let damage = refusal(&disk);
    assert!(damage.what.contains("another cluster"), "{damage}");
}

#[test]
fn a_log_that_does_not_hold_the_snapshots_last_entry_is_begun_anew_after_it() {
    for last in [id(1, 40), id(2, 5)] {
        let disk = crashed();
        put(&disk, id(1, 3), 100);
        let kept = put(&disk, last, 100);
        let mut node = start(&disk).unwrap();
        assert_eq!((node.restored.base, node.restored.last), (last, last.index));
        assert_eq!(loaded(&mut node), Some(last));
        assert_eq!(node.restored.last_time, LogTime(1000 + last.index.0));
        assert_eq!(node.restored.snapshots, [kept]);
        assert_eq!(snapshot_files(&disk), [path(last)]);
        assert!(node.report.notes.iter().any(|note| note.contains("begins anew")));
    }
}

#[test]
fn a_snapshot_of_a_term_above_the_hard_states_raises_the_term() {
    let disk = crashed();
    put(&disk, id(9, 40), 100);
    let node = start(&disk).unwrap();
    assert_eq!(node.restored.hard_state, in_term(9));
    assert!(node.report.notes.iter().any(|note| note.contains("the term was raised")));
    let again = start(&disk.after_power_cut(&mut || false)).unwrap();
    assert_eq!(again.restored.hard_state.term, Term(9));
}

#[test]
fn a_snapshot_without_a_log_is_refused() {
    let disk = crashed();
    put(&disk, id(1, 4), 100);
    disk.files_with("seg").iter().for_each(|segment| disk.take_away(segment));
    assert!(refusal(&disk).what.contains("missing"));
    let fresh = LosableDisk::new();
    drop(open(&fresh, options()).unwrap());
    let fresh = fresh.after_process_end();
    put(&fresh, id(1, 4), 100);
    let error = start(&fresh).unwrap_err();
    assert!(error.to_string().contains("part of no cluster"), "{error}");
    fresh.take_away(&root().join("identity"));
    fresh.take_away(&root().join("hardstate"));
    let error = start(&fresh).unwrap_err();
    assert!(error.to_string().contains("there is a snapshot"), "{error}");
}

#[test]
fn a_newest_one_that_is_gone_is_missed_where_the_log_begins_after_the_older_one() {
    let disk = compacted();
    put(&disk, id(1, 9), 100);
    let damage = refusal(&disk);
    assert!(damage.what.contains("no snapshot reaches"), "{damage}");
}

#[test]
fn configurations_are_those_of_the_snapshot_and_of_what_follows_it() {
    let (disk, mut node) = fresh();
    let configured = |index, address| configured(id(1, index), LogTime(1), address);
    append(&mut node.writer, id(0, 1), configured(2, "one:1"));
    append(&mut node.writer, id(1, 2), configured(3, "two:2"));
    append(&mut node.writer, id(1, 3), configured(4, "three:3"));
    let disk = disk.after_process_end();
    let mut head = head(id(1, 3));
    head.configuration = (Index(3), configuration("two:2"));
    put_file(&disk, &path(id(1, 3)), &file(&head, b"state"));
    let node = start(&disk).unwrap();
    let expected = vec![(Index(3), configuration("two:2")), (Index(4), configuration("three:3"))];
    assert_eq!(node.restored.configurations, expected);
}

#[test]
fn newer_snapshots_are_named_and_nothing_is_touched() {
    let disk = crashed();
    put(&disk, id(1, 4), 100);
    put(&disk, id(1, 7), 100);
    disk.damage(&path(id(1, 7)), |bytes| {
        bytes[8] = 2;
        reseal(&mut bytes[..4096], 12);
    });
    let before = disk.all_bytes();
    let error = start(&disk).unwrap_err();
    assert_eq!(error.class(), ErrorClass::Configuration, "{error}");
    assert_eq!(before, disk.all_bytes());
}

#[test]
fn a_state_that_can_not_be_understood_is_a_damaged_snapshot() {
    let disk = crashed();
    put(&disk, id(1, 4), 100);
    put(&disk, id(1, 7), 100);
    let mut first = true;
    let mut sinks = || -> Box<dyn SnapshotSink> {
        Box::new(Loaded { refuses: std::mem::take(&mut first), ..Loaded::default() })
    };
    let opened = Directory::open(disk.clone(), &root(), options(), &mut sinks).unwrap();
    let Opened::Formed(mut node) = opened else { panic!("it has a log") };
    assert_eq!(loaded(&mut node), Some(id(1, 4)));
    assert!(node.report.notes[0].contains("a key is missing"), "{:?}", node.report.notes);
}

/// Begins to receive a snapshot and stores this many bytes of it.
fn receiving(disk: &LosableDisk, last: LogId, bytes: usize) -> SnapshotId {
    let mut node = start(disk).unwrap();
    let (snapshot, file) = snapshot_of(last, 200_000);
    receive(&mut node.files, snapshot, &file[..bytes], 0, 60_000).unwrap();
    snapshot
}

#[test]
fn a_receipt_goes_on_while_it_is_newer_than_the_newest_snapshot() {
    let disk = crashed();
    let snapshot = receiving(&disk, id(1, 500), 190_000);
    let disk = disk.after_process_end();
    let node = start(&disk).unwrap();
    assert_eq!(node.restored.receiving, Some((snapshot, 4096 + 3 * 61_440)));
    drop(node);
    for newest in [id(1, 500), id(1, 501)] {
        let disk = disk.after_process_end();
        put(&disk, newest, 100);
        assert_eq!(start(&disk).unwrap().restored.receiving, None);
        assert_eq!(snapshot_files(&disk), [path(newest)]);
    }
}

#[test]
fn what_is_left_of_a_receipt_is_removed() {
    let disk = crashed();
    receiving(&disk, id(1, 500), 100_000);
    let disk = disk.after_process_end();
    let part = path(id(1, 500)).with_extension("part");
    let record = root().join("snapshots/receipt");
    for gone in [&part, &record] {
        let disk = disk.copy();
        disk.take_away(gone);
        assert_eq!(start(&disk).unwrap().restored.receiving, None);
        assert_eq!(snapshot_files(&disk), [] as [PathBuf; 0]);
    }
    let rotten = disk.copy();
    rotten.damage(&record, |bytes| (0..2).for_each(|copy| bytes[copy * 4096 + 30] ^= 1));
    assert_eq!(start(&rotten).unwrap().restored.receiving, None);
    assert_eq!(snapshot_files(&rotten), [] as [PathBuf; 0]);
    // One good copy is enough to know how much has been received at least.
    for copy in [0, 4096] {
        let disk = disk.copy();
        disk.damage(&record, |bytes| bytes[copy + 30] ^= 1);
        assert!(start(&disk).unwrap().restored.receiving.is_some());
    }
}

#[test]
fn unfinished_files_are_removed_and_strange_ones_are_told_of() {
    let disk = crashed();
    let below = root().join("snapshots");
    put_file(&disk, &below.join("00000000000000000004-1.snap.tmp"), b"RAFTSNAP");
    put_file(&disk, &below.join("notes.txt"), b"hello");
    let node = start(&disk).unwrap();
    assert!(node.report.notes[0].contains("snapshots/notes.txt"), "{:?}", node.report.notes);
    assert_eq!(snapshot_files(&disk), [below.join("notes.txt")]);
}

#[test]
fn snapshots_can_be_looked_at_and_verified_while_their_node_runs() {
    let disk = crashed();
    let snapshot = put(&disk, id(1, 4), 100);
    put(&disk, id(1, 7), 100);
    let _running = start(&disk).unwrap();
    let inspection = inspect(&disk);
    assert!(inspection.is_live());
    let operations = disk.operations();
    let stored = inspection.snapshots().unwrap();
    assert_eq!(stored.iter().map(|stored| stored.last).collect::<Vec<_>>(), [id(1, 7), id(1, 4)]);
    assert_eq!(stored[1].name, "00000000000000000004-1.snap");
    assert_eq!(stored[1].about, Ok((snapshot, head(id(1, 4)))));
    let faults = |last| SnapshotFile::examine(&disk, &path(last), &mut |_| Ok(())).unwrap();
    assert_eq!(faults(id(1, 4)), []);
    assert_eq!(disk.operations(), operations, "looking changes nothing");
    damage(&disk, id(1, 4));
    assert_eq!(faults(id(1, 7)), []);
    let damaged = faults(id(1, 4));
    assert!(matches!(damaged[..], [SnapshotFault::Damaged { offset: 4096, .. }]), "{damaged:?}");
    drop(start_with(&disk.after_process_end(), options()).unwrap());
}
