//! A full disk.

use super::*;

fn write_one(hard_state: HardState, keep: LogId, first: u64, bytes: usize) -> LogWork {
    write(Some(hard_state), keep, vec![commands(1, first, 1, bytes)])
}

#[test]
fn a_full_disk_refuses_entries_but_no_vote_and_takes_them_when_there_is_room() {
    let (disk, mut node) = with_commands(1, 9000);
    disk.leave_free(10_000);
    let before = disk.files();
    let mut hard_state = in_term(1);
    for _ in 0..3 {
        hard_state.term = hard_state.term.next();
        let error = node.writer.perform(write_one(hard_state, id(1, 2), 3, 9000)).unwrap_err();
        assert_eq!(error.class(), ErrorClass::NoSpace, "{error}");
        assert!(error.to_string().contains("nothing is lost"), "{error}");
    }
    assert_eq!(disk.files(), before, "what was begun is taken away again");
    let started = start(&disk.after_power_cut(&mut || false)).unwrap();
    assert_eq!((started.restored.last, started.restored.hard_state.term), (Index(2), Term(4)));
    // An entry that fits into the open segment can still be written.
    node.writer.perform(write_one(hard_state, id(1, 2), 3, 100)).unwrap();
    disk.make_room();
    let report = node.writer.perform(write_one(hard_state, id(1, 3), 4, 9000)).unwrap();
    let LogDone::Written { rotated, .. } = report.done else { panic!("{report:?}") };
    assert_eq!(rotated, Rotated::WithoutSpare);
    assert_eq!(all_entries(&mut node.files, 2, Index(4)).len(), 3);
}

#[test]
fn the_log_grows_only_while_enough_stays_free() {
    let disk = LosableDisk::new();
    let mut node = bootstrapped(&disk, OpenOptions { min_free_bytes: 50_000, ..options() });
    append(&mut node.writer, id(0, 1), commands(1, 2, 1, 9000));
    let hard_state = in_term(1);
    disk.leave_free(60_000);
    let report = node.files.perform(FileWork::MakeSpare).unwrap();
    assert!(matches!(report, FileReport::NoRoomForSpare(_)), "{report:?}");
    let error = node.writer.perform(write_one(hard_state, id(1, 2), 3, 9000)).unwrap_err();
    assert_eq!(error.class(), ErrorClass::NoSpace, "{error}");
    disk.leave_free(70_000);
    node.writer.perform(write_one(hard_state, id(1, 2), 3, 9000)).unwrap();
    disk.leave_free(70_000);
    let report = node.files.perform(FileWork::MakeSpare).unwrap();
    assert!(matches!(report, FileReport::SpareReady), "{report:?}");
}

#[test]
fn a_node_starts_on_a_full_disk_as_often_as_it_must_votes_and_takes_entries_when_there_is_room() {
    let mut disk = with_commands(1, 10).0.after_process_end();
    disk.leave_free(0);
    for term in 2..6 {
        let mut node = start(&disk).unwrap();
        assert_eq!(node.restored.last, Index(2));
        assert!(node.report.notes.concat().contains("until there is room"), "{:?}", node.report);
        let error = node.writer.perform(write_one(vote(term, 2), id(1, 2), 3, 10)).unwrap_err();
        assert_eq!(error.class(), ErrorClass::NoSpace, "{error}");
        node.writer.perform(LogWork::Mark).unwrap();
        if term == 4 {
            node.writer.perform(LogWork::Stop).unwrap();
        }
        disk = disk.after_power_cut(&mut || false);
    }
    let mut node = start(&disk).unwrap();
    assert_eq!(node.restored.hard_state, vote(5, 2));
    disk.make_room();
    node.writer.perform(write_one(vote(5, 2), id(1, 2), 3, 10)).unwrap();
    let mut node = start(&disk.after_power_cut(&mut || false)).unwrap();
    assert_eq!(all_entries(&mut node.files, 2, Index(3)).len(), 2);
}

#[test]
fn a_fresh_directory_on_a_full_disk_is_formatted_when_there_is_room() {
    let disk = LosableDisk::new();
    disk.leave_free(10_000);
    let error = open(&disk, options()).unwrap_err();
    assert_eq!(error.class(), ErrorClass::NoSpace, "{error}");
    disk.make_room();
    drop(bootstrapped(&disk, options()));
}
