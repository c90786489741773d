//! Crashes and errors at every operation on snapshots.

use super::*;

const BYTES: usize = 100_000;

/// The snapshots that count one after the other. The first exists from the beginning, the next two
/// are built, and the last is received and goes beyond the log.
fn stages() -> [LogId; 4] {
    [id(1, 10), id(2, 20), id(2, 30), id(3, 500)]
}

/// A directory with the first snapshot and a log of several segments up to 2@30.
fn before() -> LosableDisk {
    let (disk, mut node) = with_commands(12, 1000);
    append(&mut node.writer, id(1, 13), commands(1, 14, 8, 1000));
    append(&mut node.writer, id(1, 18), commands(2, 19, 3, 1000));
    append(&mut node.writer, id(1, 18), commands(2, 19, 12, 1000));
    node.writer.perform(LogWork::Mark).unwrap();
    let disk = disk.after_process_end();
    put(&disk, stages()[0], BYTES);
    disk
}

/// What was reported as done.
#[derive(Clone, Copy, Debug)]
struct Acknowledged {
    /// The index of the newest complete snapshot in [`stages`].
    stage: usize,
    /// The last durable entry.
    last: LogId,
    /// Whether the log certainly begins after the last snapshot.
    is_reset: bool,
}

/// Goes from one stage to the next until an operation fails.
fn go_through(node: Recovered<LosableDisk>, acked: &mut Acknowledged) -> Result<(), StorageError> {
    let Recovered { mut writer, mut files, restored: Restored { mut snapshots, .. }, .. } = node;
    for stage in [1, 2] {
        snapshots.insert(0, build(&mut files, stages()[stage], BYTES)?);
        acked.stage = stage;
        snapshots.truncate(2);
        files.perform(FileWork::DropSnapshots { keep: snapshots.clone() })?;
        compact(&mut files, snapshots[1].last.index)?;
    }
    let base = stages()[3];
    let snapshot = fetch(&mut files, base, 0)?;
    acked.stage = 3;
    writer.perform(save(in_term(3), acked.last))?;
    writer.perform(LogWork::Reset { seq: WriteSeq(1), hard_state: None, base })?;
    (acked.last, acked.is_reset) = (base, true);
    files.perform(FileWork::DropSnapshots { keep: vec![snapshot] })?;
    compact(&mut files, base.index)?;
    writer.perform(write(None, base, vec![commands(3, 501, 3, 1000)]))?;
    acked.last = id(3, 503);
    Ok(())
}

fn compact(files: &mut FileWorker<LosableDisk>, through: Index) -> Result<(), StorageError> {
    loop {
        match files.perform(remove_through(through.0))? {
            FileReport::Removed { more: true, .. } => {}
            FileReport::Removed { .. } => return Ok(()),
            other => panic!("{other:?}"),
        }
    }
}

/// Receives and loads the snapshot up to `last`, beginning at the offset `from`.
fn fetch(
    files: &mut FileWorker<LosableDisk>,
    last: LogId,
    from: u64,
) -> Result<SnapshotId, StorageError> {
    let (snapshot, file) = snapshot_of(last, BYTES);
    receive(files, snapshot, &file, from, 40_000)?;
    let report = load_into(files, snapshot, sink(), 70_000)?;
    let FileReport::Received { sink, .. } = report else { panic!("{report:?}") };
    assert!(contents(sink) == payload(last, BYTES));
    Ok(snapshot)
}

/// Checks that a start finds what was reported, perhaps with the operation in progress. Returns the
/// last entry of the log.
fn check(node: &mut Recovered<LosableDisk>, acked: &Acknowledged) -> LogId {
    let loaded = node.snapshot.take().expect("there was a snapshot all the time");
    let stage = stages().iter().position(|last| *last == loaded.id.last).unwrap();
    assert!((acked.stage..=acked.stage + 1).contains(&stage), "{stage} after {acked:?}");
    assert_eq!(loaded.head, head(loaded.id.last));
    assert!(contents(loaded.sink) == payload(loaded.id.last, BYTES));
    let Restored { base, last, runs, configurations, snapshots, .. } = &node.restored;
    assert_eq!(*configurations, [head(loaded.id.last).configuration]);
    assert_eq!(snapshots[0], loaded.id);
    for older in snapshots {
        assert!(base.index <= older.last.index, "{base} {older}");
    }
    let last = LogId::new(runs.last().map_or(base.term, |run| run.term), *last);
    if stage == 3 {
        assert_eq!(*base, stages()[3]);
        assert!(last.index >= acked.last.index || !acked.is_reset, "{last} {acked:?}");
    } else {
        let covered = stages()[stage.saturating_sub(1)].index;
        assert!(base.index <= covered, "{base} {stage} {acked:?} {snapshots:?}");
        assert_eq!(last, acked.last);
    }
    whole_log(node);
    last
}

/// Checks that the directory still works: the transfer is completed, a snapshot is built, entries
/// are appended, and the next start finds all of it.
fn go_on(mut node: Recovered<LosableDisk>, acked: &Acknowledged, disk: &LosableDisk) {
    let mut last = check(&mut node, acked);
    let built = build(&mut node.files, last, BYTES).unwrap();
    if let Some((snapshot, has)) = node.restored.receiving {
        assert!(has <= snapshot.bytes && last.index < snapshot.last.index);
        assert_eq!(fetch(&mut node.files, snapshot.last, has).unwrap(), snapshot);
        node.writer.perform(save(in_term(3), last)).unwrap();
        last = snapshot.last;
        let reset = LogWork::Reset { seq: WriteSeq(1), hard_state: None, base: last };
        node.writer.perform(reset).unwrap();
        append_in_term(&mut node.writer, last, commands(3, last.index.0 + 1, 2, 100));
    } else {
        append(&mut node.writer, last, commands(4, last.index.0 + 1, 2, 100));
    }
    let mut node = start(&disk.after_power_cut(&mut || false)).unwrap();
    assert_eq!(node.restored.last, last.index + 2);
    assert_eq!(node.restored.receiving, None);
    let newest = node.restored.snapshots[0];
    assert!(newest == built || newest.last == stages()[3], "{newest} {built}");
    whole_log(&mut node);
}

const AT_FIRST: Acknowledged =
    Acknowledged { stage: 0, last: LogId::new(Term(2), Index(30)), is_reset: false };

/// Goes through the stages until the trouble ends it. Returns the disk, and what was reported.
fn run_into(disk: &LosableDisk, trouble: Trouble) -> (LosableDisk, Acknowledged) {
    let (disk, mut acked) = (disk.with_trouble(trouble), AT_FIRST);
    let done = start(&disk).and_then(|node| go_through(node, &mut acked));
    assert!(done.is_err(), "nobody noticed {trouble:?}");
    (disk, acked)
}

/// The number of operations from the start to the end.
fn operations(disk: &LosableDisk) -> u64 {
    let disk = disk.copy();
    let first = disk.operations();
    go_through(start(&disk).unwrap(), &mut AT_FIRST.clone()).unwrap();
    disk.operations() - first
}

fn go_on_after_each(trouble: fn(u64) -> Trouble, power_cuts: u64) {
    let before = before();
    let count = operations(&before);
    assert!(count > 80, "{count}");
    for number in 1..=count {
        let (disk, acked) = run_into(&before, trouble(number));
        for after in outcomes(&disk, 0..power_cuts) {
            let node = start(&after).unwrap_or_else(|error| panic!("operation {number}: {error}"));
            go_on(node, &acked, &after);
        }
    }
}

#[test]
fn what_counts_after_a_crash_at_every_operation_is_the_old_or_the_new() {
    go_on_after_each(Trouble::PowerGoes, 6);
}

#[test]
fn an_error_of_any_operation_is_reported_and_what_counts_is_the_old_or_the_new() {
    go_on_after_each(Trouble::Fails, 3);
}

#[test]
fn a_crash_at_every_operation_of_the_start_that_follows_changes_nothing() {
    let before = before();
    for number in (1..=operations(&before)).step_by(3) {
        let (disk, acked) = run_into(&before, Trouble::PowerGoes(number));
        for crashed in outcomes(&disk, number % 5..number % 5 + 1) {
            for (second, disk) in interrupted(&crashed, Trouble::PowerGoes, start) {
                let after = disk.after_power_cut(&mut Bits::keeper(number + second));
                check(&mut start(&after).unwrap(), &acked);
            }
        }
    }
}

#[test]
fn a_crash_while_a_damaged_snapshot_is_set_aside_leaves_one_to_start_from() {
    let before = before();
    put(&before, stages()[1], BYTES);
    before.damage(&path(stages()[1]), |bytes| bytes[5000] ^= 1);
    for (_, disk, _) in attempts(&before, Trouble::PowerGoes, start) {
        for after in outcomes(&disk, 0..6) {
            let node = start(&after).unwrap();
            assert_eq!(node.restored.snapshots.len(), 1);
            go_on(node, &AT_FIRST, &after);
        }
    }
}

#[test]
fn a_long_receipt_never_comes_back_with_bytes_that_it_did_not_get() {
    let last = id(3, 500);
    let (snapshot, file) = snapshot_of(last, 2_500_000);
    let before = before();
    for number in (20..110).step_by(3) {
        let disk = before.with_trouble(Trouble::PowerGoes(number));
        let Ok(mut node) = start(&disk) else { continue };
        let mut has = 0;
        for chunk in file.chunks(61_440) {
            let Ok(now) = try_store(&mut node.files, snapshot, has, chunk) else { break };
            has = now;
        }
        drop(node);
        for after in outcomes(&disk, number..number + 3) {
            let node = start(&after).unwrap();
            let Some((found, there)) = node.restored.receiving else { continue };
            assert!(found == snapshot && there <= has + 61_440);
            let part = path(last).with_extension("part");
            let there = there as usize;
            assert!(after.bytes(&part)[..there] == file[..there], "operation {number}");
        }
    }
}
