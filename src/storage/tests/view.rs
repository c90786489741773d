//! The reader for tools, with damage and beside a running node.

use std::ops::ControlFlow;

use super::damage::{outcome, started_twice};
use super::*;

/// The entries from `first` on. A damaged one is `None`.
fn read(view: &LogView<LosableDisk>, first: u64) -> Vec<Option<Vec<u8>>> {
    let mut found = Vec::new();
    let read = view.read(Index(first)..=Index(u64::MAX), &mut |item| {
        match item {
            LogItem::Entry(placed) => found.push(Some(placed.entry.bytes().to_vec())),
            LogItem::Damaged { first, last } => found.extend((first.0..=last.0).map(|_| None)),
            LogItem::Compacted { .. } => panic!("{item:?}"),
        }
        ControlFlow::Continue(())
    });
    read.unwrap();
    found
}

fn ids(view: &LogView<LosableDisk>, first: Index) -> Vec<LogId> {
    read(view, first.0).iter().map(|entry| entry_id(entry.as_ref().unwrap())).collect()
}

#[test]
fn a_flipped_bit_hides_at_most_one_entry_and_is_damage_exactly_if_a_start_says_so() {
    let (disk, mut node) = started_twice();
    node.writer.perform(LogWork::Stop).unwrap();
    let log = all_entries(&mut node.files, 1, Index(9));
    let disk = disk.after_process_end();
    for path in disk.files_with("seg") {
        for at in 0..disk.bytes(&path).len() {
            let damaged = disk.copy();
            damaged.damage(&path, |bytes| bytes[at] ^= 1 << (at % 8));
            let view = inspect(&damaged).view().unwrap();
            let found = read(&view, 0);
            let note = format!("{} byte {at}: {:?}", path.display(), view.damage());
            assert_eq!(found.len(), log.len(), "{note}");
            for (found, written) in found.iter().zip(&log) {
                assert!(found.as_ref().is_none_or(|found| found == written), "{note}");
            }
            let hidden = found.iter().filter(|entry| entry.is_none()).count();
            assert!(hidden <= view.damage().len(), "{note}");
            assert_eq!(view.damage().len(), usize::from(outcome(&damaged).is_err()), "{note}");
        }
    }
}

#[test]
fn an_entry_within_the_value_of_a_damaged_one_is_not_shown() {
    let (disk, mut node) = fresh();
    let mut batch = BatchBuilder::default();
    let value = [b"prefix", &commands(1, 2, 2, 10).bytes()[..]].concat();
    for index in [2, 3] {
        let header =
            EntryHeader { kind: EntryKind::COMMAND, id: id(1, index), time: LogTime(2000) };
        batch.push(header, &value);
    }
    append(&mut node.writer, id(0, 1), batch.take().unwrap());
    node.writer.perform(LogWork::Stop).unwrap();
    let disk = disk.after_process_end();
    for _ in [2, 3] {
        disk.damage(&disk.files_with("seg")[0], |bytes| {
            let at = bytes.windows(6).position(|window| window == b"prefix").unwrap();
            bytes[at] = b'x';
        });
    }
    assert_eq!(read(&inspect(&disk).view().unwrap(), 2), [None, None]);
}

#[test]
fn entries_after_a_missing_segment_are_read() {
    let (disk, log) = after_a_snapshot();
    disk.take_away(&disk.files_with("seg")[1]);
    let view = inspect(&disk).view().unwrap();
    let [damage] = view.damage() else { panic!("{view:?}") };
    assert_eq!(damage.entries, Some((Index(21), Some(Index(30)))));
    let kept = |index: usize| (!(21..=30).contains(&index)).then(|| log[index - 1].clone());
    assert_eq!(read(&view, 0), (12..=40).map(kept).collect::<Vec<_>>());
}

#[test]
fn a_follower_of_the_log_sees_new_segments_and_replaced_entries() {
    let (disk, mut node) = with_commands(3, 100);
    let inspection = inspect(&disk);
    let mut view = inspection.view().unwrap();
    let mut advance = || {
        let first = view.advance(&inspection).unwrap();
        assert_eq!(view.damage(), []);
        ids(&view, first)
    };
    assert_eq!(advance(), []);
    for last in 4..10 {
        append(&mut node.writer, id(1, last), commands(1, last + 1, 1, 5000));
        assert_eq!(advance(), [id(1, last + 1)]);
    }
    assert!(disk.files_with("seg").len() > 2);
    append(&mut node.writer, id(1, 3), commands(2, 4, 2, 100));
    assert_eq!(advance(), [id(2, 4), id(2, 5)]);
    assert_eq!(advance(), []);
}

#[test]
fn entries_that_the_node_removes_before_they_are_read_are_named() {
    let (disk, _) = after_a_snapshot();
    let view = inspect(&disk).view().unwrap();
    disk.take_away(&disk.files_with("seg")[0]);
    let mut items = Vec::new();
    let read = view.read(Index(15)..=Index(21), &mut |item| {
        items.push(match item {
            LogItem::Entry(placed) => placed.entry.id().to_string(),
            LogItem::Compacted { first, last } => format!("compacted {first}..{last}"),
            LogItem::Damaged { .. } => panic!("{item:?}"),
        });
        ControlFlow::Continue(())
    });
    read.unwrap();
    assert_eq!(items, ["compacted 15..20", "21@1"]);
}

#[test]
fn damaged_and_missing_snapshots_are_found() {
    let (disk, _) = after_a_snapshot();
    let damaged_files = || {
        let damage = inspect(&disk).verify_snapshots(id(1, 11)).unwrap();
        damage.iter().map(|damage| root().join(&damage.file)).collect::<Vec<_>>()
    };
    assert!(damaged_files().is_empty());
    let snapshots = disk.files_with("snap");
    disk.damage(&snapshots[0], |bytes| bytes[4100] ^= 1);
    assert_eq!(damaged_files(), snapshots[..1]);
    snapshots.iter().for_each(|path| disk.take_away(path));
    assert_eq!(damaged_files(), [root().join("snapshots")]);
}

#[test]
fn a_lost_block_of_a_later_leader_casts_doubt_on_the_entries_before_it() {
    for (term, keep, is_doubtful) in [(1, 4, false), (2, 2, true)] {
        let (disk, mut node) = with_commands(3, 10);
        append(&mut node.writer, id(1, keep), commands(term, keep + 1, 3, 10));
        node.writer.perform(LogWork::Stop).unwrap();
        let disk = disk.after_process_end();
        disk.damage(&disk.files_with("seg")[0], |bytes| bytes[5120..5632].fill(0));
        let view = inspect(&disk).view().unwrap();
        assert_eq!((view.damage().len(), view.may_have_stale_entries()), (1, is_doubtful));
    }
}

#[test]
fn a_bad_end_of_a_single_segment_is_not_excused_as_torn() {
    let disk = with_commands(3, 10).0.after_process_end();
    let path = &disk.files_with("seg")[0];
    disk.damage(path, |bytes| bytes[4608 + 64 + 40] ^= 1);
    let view = LogView::of_segment(disk, path).unwrap();
    assert_eq!((view.damage().len(), view.torn()), (1, None));
}
