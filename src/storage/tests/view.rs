//! Tests `LogView` on corrupt logs and alongside a running node.

use std::ops::ControlFlow;

use super::corruption::{recover_state, restarted_node};
use super::*;

/// The entries from `first` on. A corrupt one is `None`.
fn read_view(view: &LogView<FaultyDisk>, first: u64) -> Vec<Option<Vec<u8>>> {
    let mut entries = Vec::new();
    let result = view.read(Index(first)..=Index(u64::MAX), &mut |item| {
        match item {
            LogItem::Entry(located) => entries.push(Some(located.entry.bytes().to_vec())),
            LogItem::Corrupt { first, last } => entries.extend((first.0..=last.0).map(|_| None)),
            LogItem::Compacted { .. } => panic!("{item:?}"),
        }
        ControlFlow::Continue(())
    });
    result.unwrap();
    entries
}

fn entry_ids(view: &LogView<FaultyDisk>, first: Index) -> Vec<LogId> {
    read_view(view, first.0).iter().map(|entry| entry_id(entry.as_ref().unwrap())).collect()
}

#[test]
fn bit_flip_hides_at_most_one_entry_and_view_agrees_with_recovery() {
    let (disk, mut node) = restarted_node();
    node.writer.perform(LogWork::Stop).unwrap();
    let log = read_entries(&mut node.file_worker, 1, Index(9));
    let disk = disk.after_process_exit();
    for path in disk.files_with_extension("seg") {
        for offset in 0..disk.device_bytes(&path).len() {
            let corrupted = disk.deep_clone();
            corrupted.corrupt(&path, |bytes| bytes[offset] ^= 1 << (offset % 8));
            let view = inspect(&corrupted).view().unwrap();
            let actual = read_view(&view, 0);
            let context = format!("{} byte {offset}: {:?}", path.display(), view.corruptions());
            assert_eq!(actual.len(), log.len(), "{context}");
            for (actual, expected) in actual.iter().zip(&log) {
                assert!(actual.as_ref().is_none_or(|actual| actual == expected), "{context}");
            }
            let hidden_count = actual.iter().filter(|entry| entry.is_none()).count();
            assert!(hidden_count <= view.corruptions().len(), "{context}");
            assert_eq!(
                view.corruptions().len(),
                usize::from(recover_state(&corrupted).is_err()),
                "{context}"
            );
        }
    }
}

#[test]
fn entry_embedded_in_corrupt_payload_is_not_salvaged() {
    let (disk, mut node) = new_node();
    let mut batch = BatchBuilder::default();
    let value = [b"prefix", &commands(1, 2, 2, 10).bytes()[..]].concat();
    for index in [2, 3] {
        let header =
            EntryHeader { kind: EntryKind::COMMAND, id: log_id(1, index), time: LogTime(2000) };
        batch.push(header, &value);
    }
    append(&mut node.writer, log_id(0, 1), batch.take().unwrap());
    node.writer.perform(LogWork::Stop).unwrap();
    let disk = disk.after_process_exit();
    for _ in [2, 3] {
        disk.corrupt(&disk.files_with_extension("seg")[0], |bytes| {
            let offset = bytes.windows(6).position(|window| window == b"prefix").unwrap();
            bytes[offset] = b'x';
        });
    }
    assert_eq!(read_view(&inspect(&disk).view().unwrap(), 2), [None, None]);
}

#[test]
fn entries_after_a_missing_segment_are_read() {
    let (disk, log) = compacted_disk();
    disk.delete_file(&disk.files_with_extension("seg")[1]);
    let view = inspect(&disk).view().unwrap();
    let [corruption] = view.corruptions() else { panic!("{view:?}") };
    assert_eq!(corruption.entries, Some((Index(21), Some(Index(30)))));
    let expected_entry =
        |index: usize| (!(21..=30).contains(&index)).then(|| log[index - 1].clone());
    assert_eq!(read_view(&view, 0), (12..=40).map(expected_entry).collect::<Vec<_>>());
}

#[test]
fn advance_sees_new_segments_and_overwritten_entries() {
    let (disk, mut node) = node_with_commands(3, 100);
    let inspector = inspect(&disk);
    let mut view = inspector.view().unwrap();
    let mut advance = || {
        let first = view.advance(&inspector).unwrap();
        assert_eq!(view.corruptions(), []);
        entry_ids(&view, first)
    };
    assert_eq!(advance(), []);
    for last in 4..10 {
        append(&mut node.writer, log_id(1, last), commands(1, last + 1, 1, 5000));
        assert_eq!(advance(), [log_id(1, last + 1)]);
    }
    assert!(disk.files_with_extension("seg").len() > 2);
    append(&mut node.writer, log_id(1, 3), commands(2, 4, 2, 100));
    assert_eq!(advance(), [log_id(2, 4), log_id(2, 5)]);
    assert_eq!(advance(), []);
}

#[test]
fn entries_removed_during_read_are_reported_as_compacted() {
    let (disk, _) = compacted_disk();
    let view = inspect(&disk).view().unwrap();
    disk.delete_file(&disk.files_with_extension("seg")[0]);
    let mut items = Vec::new();
    let result = view.read(Index(15)..=Index(21), &mut |item| {
        items.push(match item {
            LogItem::Entry(located) => located.entry.id().to_string(),
            LogItem::Compacted { first, last } => format!("compacted {first}..{last}"),
            LogItem::Corrupt { .. } => panic!("{item:?}"),
        });
        ControlFlow::Continue(())
    });
    result.unwrap();
    assert_eq!(items, ["compacted 15..20", "21@1"]);
}

#[test]
fn corrupt_and_missing_snapshots_are_detected() {
    let (disk, _) = compacted_disk();
    let corrupt_files = || {
        let corruptions = inspect(&disk).verify_snapshots(log_id(1, 11)).unwrap();
        corruptions.iter().map(|corruption| data_dir().join(&corruption.file)).collect::<Vec<_>>()
    };
    assert!(corrupt_files().is_empty());
    let snapshots = disk.files_with_extension("snap");
    disk.corrupt(&snapshots[0], |bytes| bytes[4100] ^= 1);
    assert_eq!(corrupt_files(), snapshots[..1]);
    snapshots.iter().for_each(|path| disk.delete_file(path));
    assert_eq!(corrupt_files(), [data_dir().join("snapshots")]);
}

#[test]
fn lost_block_of_later_term_marks_entries_as_possibly_stale() {
    for (term, prev_index, may_be_stale) in [(1, 4, false), (2, 2, true)] {
        let (disk, mut node) = node_with_commands(3, 10);
        append(&mut node.writer, log_id(1, prev_index), commands(term, prev_index + 1, 3, 10));
        node.writer.perform(LogWork::Stop).unwrap();
        let disk = disk.after_process_exit();
        // Zero the third block, which was just appended.
        disk.corrupt(&disk.files_with_extension("seg")[0], |bytes| bytes[5120..5632].fill(0));
        let view = inspect(&disk).view().unwrap();
        assert_eq!((view.corruptions().len(), view.may_have_stale_entries()), (1, may_be_stale));
    }
}

#[test]
fn invalid_tail_of_standalone_segment_is_corruption() {
    let disk = node_with_commands(3, 10).0.after_process_exit();
    let path = &disk.files_with_extension("seg")[0];
    // Flip a bit in the first entry of the second block.
    disk.corrupt(path, |bytes| bytes[4608 + 64 + 40] ^= 1);
    let view = LogView::open_segment(disk, path).unwrap();
    assert_eq!((view.corruptions().len(), view.torn_tail()), (1, None));
}
