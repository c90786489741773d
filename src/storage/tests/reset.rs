//! Logs that don't begin at the first entry.

use super::*;

/// Starts with a durable snapshot up to `last` in the directory.
fn start_after(disk: &LosableDisk, last: LogId) -> Result<Recovered<LosableDisk>, StorageError> {
    put(disk, last, 100);
    start(disk)
}

fn reset(node: &mut Recovered<LosableDisk>, base: LogId) -> Result<(), StorageError> {
    let last = LogId::new(node.restored.runs[0].term, node.restored.last);
    node.writer.perform(save(in_term(base.term.0), last))?;
    let report =
        node.writer.perform(LogWork::Reset { seq: WriteSeq(2), hard_state: None, base })?;
    assert!(matches!(report.done, LogDone::Written { seq: WriteSeq(2), .. }));
    Ok(())
}

#[test]
fn a_reset_voids_what_was_before_and_the_log_goes_on_after_its_base() {
    let (disk, mut node) = fresh();
    reset(&mut node, id(4, 500)).unwrap();
    let gone = FileWork::Read { ticket: 1, first: Index(1), last: Index(1), max_bytes: 10 };
    assert!(matches!(node.files.perform(gone).unwrap(), FileReport::NotHeld { ticket: 1 }));
    append(&mut node.writer, id(4, 500), commands(4, 501, 3, 100));
    let removed = node.files.perform(remove_through(500)).unwrap();
    assert!(matches!(removed, FileReport::Removed { segments: 1, more: false, .. }));
    let disk = disk.after_power_cut(&mut || false);
    let mut node = start_after(&disk, id(4, 500)).unwrap();
    assert_eq!((node.restored.base, node.restored.last), (id(4, 500), Index(503)));
    assert_eq!(node.restored.configurations, [head(id(4, 500)).configuration]);
    assert_eq!(node.restored.last_time, LogTime(1503));
    assert_eq!(all_entries(&mut node.files, 501, Index(503)).len(), 3);
    let disk = disk.after_process_end();
    disk.take_away(&path(id(4, 500)));
    let error = start(&disk).unwrap_err();
    assert_eq!(error.class(), ErrorClass::Corrupt, "{error}");
}

#[test]
fn a_reset_without_entries_is_kept_by_later_starts() {
    let (disk, mut node) = fresh();
    reset(&mut node, id(4, 500)).unwrap();
    drop(node);
    for _ in 0..3 {
        let disk = disk.after_process_end();
        let node = start_after(&disk, id(4, 500)).unwrap();
        assert_eq!((node.restored.base, node.restored.last), (id(4, 500), Index(500)));
        assert_eq!(node.segments, 1);
        assert_eq!(node.restored.last_time, LogTime(1500));
    }
}

#[test]
fn a_crash_at_every_operation_of_the_start_after_a_reset_keeps_the_reset() {
    let (disk, mut node) = fresh();
    reset(&mut node, id(4, 500)).unwrap();
    drop(node);
    put(&disk, id(4, 500), 100);
    for (_, disk, _) in attempts(&disk, Trouble::PowerGoes, start) {
        for keep in [false, true] {
            let after = disk.after_power_cut(&mut || keep);
            let node = start(&after).unwrap();
            assert_eq!((node.restored.base, node.restored.last), (id(4, 500), Index(500)));
        }
    }
}

#[test]
fn a_snapshot_that_the_log_does_not_hold_makes_a_start_reset_the_log() {
    for snapshot in [id(1, 40), id(3, 5), id(2, 9)] {
        let (disk, mut node) = with_commands(8, 100);
        node.writer.perform(save(in_term(3), id(1, 9))).unwrap();
        let disk = disk.after_process_end();
        let node = start_after(&disk, snapshot).unwrap();
        assert_eq!((node.restored.base, node.restored.last), (snapshot, snapshot.index));
        assert!(node.report.notes[0].contains("begins anew"));
    }
}

#[test]
fn a_snapshot_that_the_log_holds_changes_nothing() {
    let (disk, _) = with_commands(8, 100);
    let node = start_after(&disk.after_process_end(), id(1, 5)).unwrap();
    assert_eq!((node.restored.base, node.restored.last), (LogId::ORIGIN, Index(9)));
}

/// A log of several segments. One of its blocks replaces entries of an earlier segment.
fn reaching_back() -> (LosableDisk, Recovered<LosableDisk>) {
    let (disk, mut node) = with_commands(10, 1000);
    append(&mut node.writer, id(1, 11), commands(1, 12, 5, 1000));
    append(&mut node.writer, id(1, 12), commands(2, 13, 2, 1000));
    append(&mut node.writer, id(2, 14), commands(2, 15, 9, 1000));
    append(&mut node.writer, id(2, 20), commands(3, 21, 9, 1000));
    append(&mut node.writer, id(3, 29), commands(3, 30, 9, 1000));
    for last in [id(3, 37), id(3, 38)] {
        build(&mut node.files, last, 100).unwrap();
    }
    (disk, node)
}

#[test]
fn segments_are_removed_in_order_and_only_when_nothing_builds_on_them() {
    let (disk, mut node) = reaching_back();
    let mut before = all_entries(&mut node.files, 1, Index(38));
    let mut removed = 0;
    for through in 1..=37 {
        let report = node.files.perform(remove_through(through)).unwrap();
        let FileReport::Removed { segments, base, log_bytes, .. } = report else {
            panic!("{report:?}")
        };
        removed += segments;
        let after = disk.after_power_cut(&mut || false);
        let mut again = start(&after).unwrap();
        assert_eq!((again.restored.base, again.restored.snapshots.len()), (base, 2));
        assert_eq!(again.log_bytes - 4096, log_bytes, "a start adds the head of a segment");
        assert!(base.index <= Index(through), "{base} through {through}");
        assert_eq!(again.restored.last, Index(38));
        let kept = whole_log(&mut again);
        assert_eq!(kept, before[before.len() - kept.len()..]);
    }
    assert!(removed >= 3, "{removed}");
    let base = start(&disk.after_process_end()).unwrap().restored.base;
    before.drain(..base.index.0 as usize);
    assert_eq!(all_entries(&mut node.files, base.index.0 + 1, Index(38)), before);
}

/// A log in which the head of a segment names a later entry than the next head does, because a
/// block between them has removed entries.
fn shrinking() -> (LosableDisk, Recovered<LosableDisk>) {
    let (disk, mut node) = with_commands(10, 1000);
    append(&mut node.writer, id(1, 11), commands(1, 12, 10, 1000));
    append(&mut node.writer, id(1, 5), commands(2, 6, 10, 1000));
    append(&mut node.writer, id(2, 15), commands(2, 16, 10, 1000));
    append(&mut node.writer, id(2, 25), commands(2, 26, 13, 100));
    (disk, node)
}

#[test]
fn the_terms_of_what_stays_are_known_when_several_segments_are_removed() {
    let (disk, mut node) = shrinking();
    for last in [id(2, 16), id(2, 17)] {
        build(&mut node.files, last, 100).unwrap();
    }
    node.files.perform(remove_through(16)).unwrap();
    append(&mut node.writer, id(2, 18), commands(3, 19, 5, 100));
    let node = start(&disk.after_power_cut(&mut || false)).unwrap();
    assert_eq!((node.restored.base, node.restored.last), (id(2, 15), Index(23)));
}

#[test]
fn what_is_wanted_stays_while_the_log_is_short_enough() {
    let (_, mut node) = reaching_back();
    let mut remove = |wanted, max_bytes| {
        let (through, wanted) = (Index(37), Index(wanted));
        let work = FileWork::RemoveThrough { through, wanted, max_bytes };
        match node.files.perform(work).unwrap() {
            FileReport::Removed { segments, base, log_bytes, more: false } => {
                (segments, base.index.0, log_bytes)
            }
            other => panic!("{other:?}"),
        }
    };
    let (segments, base, whole) = remove(10, u64::MAX);
    assert_eq!((segments, base), (0, 0));
    assert_eq!(remove(13, u64::MAX).1, 11, "segments go whole");
    // The log is too long by one segment. It can next begin after 14.
    let (segments, base, bytes) = remove(13, whole - 16_384 + 1);
    assert_eq!((segments, base), (1, 14));
    assert_eq!(remove(13, bytes), (0, 14, bytes));
    // After that, it can only begin with the last segment.
    assert_eq!(remove(13, bytes - 1).1, 29);
    assert_eq!(remove(13, 0).0, 0, "the open segment stays");
}

#[test]
fn many_segments_are_removed_in_several_steps() {
    let (_, mut node) = with_blocks(9, 10, 1000);
    for last in [id(1, 90), id(1, 91)] {
        build(&mut node.files, last, 100).unwrap();
    }
    let mut steps = Vec::new();
    loop {
        let report = node.files.perform(remove_through(90)).unwrap();
        let FileReport::Removed { segments, more, .. } = report else { panic!("{report:?}") };
        steps.push(segments);
        if !more {
            break;
        }
    }
    assert_eq!(steps, [4, 4]);
}

#[test]
fn a_log_that_was_voided_is_removed_in_several_steps() {
    let (disk, mut node) = with_blocks(8, 10, 1000);
    let hard_state = Some(in_term(4));
    let base = id(4, 500);
    node.writer.perform(LogWork::Reset { seq: WriteSeq(9), hard_state, base }).unwrap();
    let mut steps = Vec::new();
    loop {
        let report = node.files.perform(remove_through(0)).unwrap();
        let FileReport::Removed { segments, more, base: found, .. } = report else {
            panic!("{report:?}")
        };
        assert_eq!(found, base);
        steps.push(segments);
        let after = start_after(&disk.after_power_cut(&mut || false), base).unwrap();
        assert_eq!((after.restored.base, after.restored.last), (base, base.index));
        if !more {
            break;
        }
    }
    assert_eq!(steps, [4, 4]);
}

#[test]
fn a_crash_while_segments_are_removed_leaves_a_log_that_starts() {
    for number in 1.. {
        let (disk, node) = reaching_back();
        if remove_into(&disk, node, number) {
            break;
        }
    }
    for number in 1.. {
        let (disk, mut node) = shrinking();
        for last in [id(2, 37), id(2, 38)] {
            build(&mut node.files, last, 100).unwrap();
        }
        if remove_into(&disk, node, number) {
            break;
        }
    }
}

/// Removes segments until the power goes before the operation with this number.
fn remove_into(disk: &LosableDisk, mut node: Recovered<LosableDisk>, number: u64) -> bool {
    let before = all_entries(&mut node.files, 1, Index(38));
    disk.set_trouble(Trouble::PowerGoes(number));
    let done = node.files.perform(remove_through(37)).is_ok();
    drop(node);
    for pattern in 0..8_u32 {
        let mut next = pattern;
        let after = disk.after_power_cut(&mut || {
            next = next.rotate_right(1);
            next >> 31 == 1
        });
        let mut again = start(&after).unwrap();
        assert_eq!(again.restored.last, Index(38));
        let kept = whole_log(&mut again);
        assert_eq!(kept, before[before.len() - kept.len()..]);
    }
    done
}

#[test]
fn a_crash_at_every_operation_of_a_reset_gives_the_old_log_or_the_new_one() {
    let base = id(4, 500);
    for number in 1.. {
        let (disk, mut node) = fresh();
        disk.set_trouble(Trouble::PowerGoes(number));
        let done = reset(&mut node, base).is_ok();
        drop(node);
        for keep in [false, true] {
            let after = disk.after_power_cut(&mut || keep);
            // Without the snapshot, which may not be durable yet, only the old log is right.
            if let Ok(mut old) = start(&after.copy()) {
                assert!(!done);
                let log = all_entries(&mut old.files, 1, old.restored.last);
                assert_eq!(log, [bootstrap(5).batch().bytes().to_vec()]);
            }
            match start_after(&after, base) {
                Ok(new) => assert_eq!((new.restored.base, new.restored.last), (base, Index(500))),
                Err(error) => panic!("operation {number}: {error}"),
            }
        }
        if done {
            break;
        }
    }
}
