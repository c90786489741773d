//! Tests the storage layer on a full disk. Segments are 16 KiB, so a second 9000-byte entry needs a
//! new one.

use super::*;

fn single_entry_work(hard_state: HardState, prev: LogId, index: u64, bytes: usize) -> LogWork {
    write_work(Some(hard_state), prev, vec![commands(1, index, 1, bytes)])
}

#[test]
fn full_disk_rejects_entries_but_persists_hard_state() {
    let (disk, mut node) = node_with_commands(1, 9000);
    disk.set_free_space(10_000);
    let files_before = disk.files();
    let mut hard_state = hard_state_in_term(1);
    for _ in 0..3 {
        hard_state.term = hard_state.term.next();
        let error =
            node.writer.perform(single_entry_work(hard_state, log_id(1, 2), 3, 9000)).unwrap_err();
        assert_eq!(error.class(), ErrorClass::NoSpace, "{error}");
        assert!(error.to_string().contains("nothing is lost"), "{error}");
    }
    assert_eq!(disk.files(), files_before, "partially created files are removed");
    let restarted = start(&disk.after_power_loss(&mut || false)).unwrap();
    assert_eq!(
        (restarted.initial_state.last, restarted.initial_state.hard_state.term),
        (Index(2), Term(4))
    );
    // An entry that fits into the open segment can still be written.
    node.writer.perform(single_entry_work(hard_state, log_id(1, 2), 3, 100)).unwrap();
    disk.clear_space_limit();
    let report = node.writer.perform(single_entry_work(hard_state, log_id(1, 3), 4, 9000)).unwrap();
    let LogOutcome::Written { rotation, .. } = report.outcome else { panic!("{report:?}") };
    assert_eq!(rotation, SegmentRotation::WithoutSpare);
    assert_eq!(read_entries(&mut node.file_worker, 2, Index(4)).len(), 3);
}

#[test]
fn log_growth_respects_min_free_space() {
    let disk = FaultyDisk::new();
    let mut node = bootstrap_node(&disk, OpenOptions { min_free_bytes: 50_000, ..options() });
    append(&mut node.writer, log_id(0, 1), commands(1, 2, 1, 9000));
    let hard_state = hard_state_in_term(1);
    disk.set_free_space(60_000);
    let report = node.file_worker.perform(FileWork::PrepareSpares).unwrap();
    assert!(matches!(report, FileReport::NoSpaceForSpare(_)), "{report:?}");
    let error =
        node.writer.perform(single_entry_work(hard_state, log_id(1, 2), 3, 9000)).unwrap_err();
    assert_eq!(error.class(), ErrorClass::NoSpace, "{error}");
    disk.set_free_space(70_000);
    node.writer.perform(single_entry_work(hard_state, log_id(1, 2), 3, 9000)).unwrap();
    disk.set_free_space(70_000);
    let report = node.file_worker.perform(FileWork::PrepareSpares).unwrap();
    assert!(matches!(report, FileReport::SparesPending), "{report:?}");
}

#[test]
fn node_restarts_and_votes_on_full_disk() {
    let mut disk = node_with_commands(1, 10).0.after_process_exit();
    disk.set_free_space(0);
    for term in 2..6 {
        let mut node = start(&disk).unwrap();
        assert_eq!(node.initial_state.last, Index(2));
        assert!(node.report.notes.concat().contains("until space is freed"), "{:?}", node.report);
        let error =
            node.writer.perform(single_entry_work(vote(term, 2), log_id(1, 2), 3, 10)).unwrap_err();
        assert_eq!(error.class(), ErrorClass::NoSpace, "{error}");
        node.writer.perform(LogWork::Mark).unwrap();
        if term == 4 {
            node.writer.perform(LogWork::Stop).unwrap();
        }
        disk = disk.after_power_loss(&mut || false);
    }
    let mut node = start(&disk).unwrap();
    assert_eq!(node.initial_state.hard_state, vote(5, 2));
    disk.clear_space_limit();
    node.writer.perform(single_entry_work(vote(5, 2), log_id(1, 2), 3, 10)).unwrap();
    let mut node = start(&disk.after_power_loss(&mut || false)).unwrap();
    assert_eq!(read_entries(&mut node.file_worker, 2, Index(3)).len(), 2);
}

#[test]
fn formatting_succeeds_once_space_is_freed() {
    let disk = FaultyDisk::new();
    disk.set_free_space(10_000);
    let error = open(&disk, options()).unwrap_err();
    assert_eq!(error.class(), ErrorClass::NoSpace, "{error}");
    disk.clear_space_limit();
    drop(bootstrap_node(&disk, options()));
}
