//! Begins a new epoch in a directory, with crashes and errors at every operation.

use super::*;

const CLUSTER: ClusterId = ClusterId(5);
const OLD: Epoch = Epoch(0);
const NEW: Epoch = Epoch(1);
const RECORD: &[u8] = b"{\"why\":\"a majority is lost\"}\n";

const NEW_ADDRESS: &str = "10.0.0.9:3111";

const LAST: LogId = LogId::new(Term(2), Index(9));
const TERM: Term = Term(4);

fn order(first: bool) -> NewEpoch {
    NewEpoch {
        member: Member { id: node(1), incarnation: Incarnation(0xabcd) },
        cluster: CLUSTER,
        from: OLD,
        to: NEW,
        last: LAST,
        term: TERM,
        first: first.then(|| configured(id(TERM.0, 10), LogTime(5000), NEW_ADDRESS)),
        record: RECORD.to_vec(),
        seed: 99,
    }
}

/// A directory whose log ends with `9@2`, and whose node has voted in term 3.
fn before() -> LosableDisk {
    let (disk, mut node) = with_commands(5, 900);
    append(&mut node.writer, id(1, 6), commands(2, 7, 3, 900));
    node.writer.perform(save(vote(3, 2), LAST)).unwrap();
    disk.after_process_end()
}

fn begin(disk: &LosableDisk, order: &NewEpoch) -> Result<EpochBegun, StorageError> {
    Directory::begin_epoch(disk.clone(), &root(), order)
}

fn epoch_of(node: &Recovered<LosableDisk>) -> Epoch {
    assert_eq!(node.identity.cluster, Some((CLUSTER, node.epoch)));
    node.epoch
}

/// Checks that a start finds the old epoch or the new one, but no mixture. Returns the epoch.
fn check(node: &mut Recovered<LosableDisk>, first: bool) -> Epoch {
    let epoch = epoch_of(node);
    let entries = all_entries(&mut node.files, 1, node.restored.last);
    let last = entry_id(entries.last().unwrap());
    match (epoch, first) {
        (NEW, true) => {
            assert_eq!(last, LogId::new(TERM, LAST.index + 1));
            let first = (last.index, configuration(NEW_ADDRESS));
            assert_eq!(node.restored.configurations.last(), Some(&first));
        }
        _ => {
            assert_eq!(last, LAST);
            assert_eq!(node.restored.configurations.len(), 1);
        }
    }
    let is_raised = node.restored.hard_state == in_term(TERM.0);
    assert!(is_raised || (epoch == OLD && node.restored.hard_state == vote(3, 2)));
    epoch
}

/// Checks that the node can continue in its epoch.
fn go_on(mut node: Recovered<LosableDisk>, disk: &LosableDisk) {
    let epoch = epoch_of(&node);
    let last = all_entries(&mut node.files, 1, node.restored.last).pop().unwrap();
    let last = entry_id(&last);
    let end = last.index.0 + 30;
    append(&mut node.writer, last, commands(6, last.index.0 + 1, 30, 900));
    append_in_term(&mut node.writer, id(6, end), commands(6, end + 1, 1, 9));
    let mut node = start(&disk.after_power_cut(&mut || false)).unwrap();
    assert_eq!(epoch_of(&node), epoch);
    assert_eq!(node.restored.last, last.index + 31);
    all_entries(&mut node.files, 1, node.restored.last);
}

#[test]
fn the_log_is_kept_and_goes_on_in_the_new_epoch() {
    for first in [true, false] {
        let disk = before();
        let inspection = inspect(&disk);
        let survey = inspection.survey().unwrap();
        assert_eq!((survey.last, survey.last_time), (LAST, LogTime(1009)));
        assert_eq!(survey.cut_short, None);
        assert_eq!(begin(&disk, &order(first)).unwrap(), EpochBegun::Now);
        assert_eq!(inspection.verify().unwrap().verdict, Integrity::Ok);
        let survey = inspection.survey().unwrap();
        assert_eq!(survey.meta.identity.cluster, Some((CLUSTER, NEW)));
        assert_eq!(survey.meta.hard_state, in_term(TERM.0));
        let mut node = start(&disk).unwrap();
        assert_eq!(check(&mut node, first), NEW);
        assert_eq!(node.report.notes, [] as [&str; 0]);
        go_on(node, &disk);
    }
}

#[test]
fn the_files_that_are_changed_are_kept_and_so_is_why_they_were() {
    let disk = before();
    let files = ["identity", "hardstate"].map(|name| root().join(name));
    let old = files.clone().map(|path| disk.bytes(&path));
    begin(&disk, &order(true)).unwrap();
    assert_eq!(begin(&disk, &order(true)).unwrap(), EpochBegun::Before);
    let disk = disk.after_power_cut(&mut || false);
    for (path, old) in files.iter().zip(old) {
        assert!(disk.bytes(path) != old, "{path:?}");
        assert!(disk.bytes(&path.with_extension("epoch-0")) == old, "{path:?}");
    }
    assert_eq!(disk.bytes(&root().join("recovery-1.json")), RECORD);
}

/// Returns to the old epoch by hand, as the documentation says.
fn go_back_by_hand(disk: &LosableDisk, order: &NewEpoch) {
    let check = || Directory::check_epoch(disk.clone(), &root(), order).unwrap();
    assert_eq!(check(), EpochBegun::Before);
    for name in ["identity", "hardstate"] {
        let path = root().join(name);
        disk.rename(&path.with_extension("epoch-0"), &path).unwrap();
        disk.sync_directory(&root()).unwrap();
    }
    disk.take_away(&disk.files_with("seg").pop().unwrap());
    assert_eq!(check(), EpochBegun::Now);
}

#[test]
fn going_back_by_hand_as_the_page_says_leads_to_the_old_epoch() {
    let disk = before();
    begin(&disk, &order(true)).unwrap();
    go_back_by_hand(&disk, &order(true));
    let mut node = start(&disk).unwrap();
    assert_eq!(check(&mut node, true), OLD);
    assert_eq!(node.restored.hard_state, vote(3, 2));
}

#[test]
fn going_back_forgets_no_vote_that_was_given_since_an_earlier_attempt() {
    let disk = before();
    begin(&disk, &order(false)).unwrap();
    // The saved files are copied back. The copies stay.
    for name in ["identity", "hardstate"] {
        let path = root().join(name);
        put_file(&disk, &path, &disk.bytes(&path.with_extension("epoch-0")));
    }
    disk.take_away(&disk.files_with("seg").pop().unwrap());
    let mut node = start(&disk).unwrap();
    node.writer.perform(save(vote(7, 3), LAST)).unwrap();
    let disk = disk.after_process_end();
    let again = NewEpoch { term: Term(8), ..order(false) };
    begin(&disk, &again).unwrap();
    go_back_by_hand(&disk, &again);
    assert_eq!(start(&disk).unwrap().restored.hard_state, vote(7, 3));
}

#[test]
fn after_a_crash_at_every_operation_a_start_finds_the_old_epoch_or_the_new_one() {
    for first in [true, false] {
        let work = |disk: &LosableDisk| begin(disk, &order(first));
        let crashes: Vec<_> = interrupted(&before(), Trouble::PowerGoes, work).collect();
        assert!(crashes.len() > 30, "{}", crashes.len());
        let mut found = [0, 0];
        for (number, disk) in crashes {
            for after in outcomes(&disk, 0..12) {
                let mut node =
                    start(&after).unwrap_or_else(|error| panic!("operation {number}: {error}"));
                found[check(&mut node, first).0 as usize] += 1;
                go_on(node, &after);
            }
        }
        assert!(found[0] > 0 && found[1] > 0, "{found:?}");
    }
}

#[test]
fn after_a_crash_or_an_error_at_every_operation_the_same_order_finishes_it() {
    for first in [true, false] {
        let work = |disk: &LosableDisk| begin(disk, &order(first));
        for trouble in [Trouble::PowerGoes, Trouble::Fails] {
            for (number, disk) in interrupted(&before(), trouble, work) {
                for after in outcomes(&disk, 0..6) {
                    work(&after).unwrap_or_else(|error| panic!("operation {number}: {error}"));
                    let mut node = start(&after.after_power_cut(&mut || false)).unwrap();
                    assert_eq!(check(&mut node, first), NEW);
                }
            }
        }
    }
}

#[test]
fn a_crash_at_every_operation_of_the_start_that_follows_a_crash_changes_nothing() {
    let work = |disk: &LosableDisk| begin(disk, &order(true));
    for (number, disk) in interrupted(&before(), Trouble::PowerGoes, work).step_by(3) {
        for crashed in outcomes(&disk, number % 5..number % 5 + 2) {
            for (second, disk) in interrupted(&crashed, Trouble::PowerGoes, start) {
                let after = disk.after_power_cut(&mut Bits::keeper(number + second));
                check(&mut start(&after).unwrap(), true);
            }
        }
    }
}

#[test]
fn a_directory_that_is_not_what_was_planned_for_is_left_as_it_is() {
    let disk = before();
    let other_life = Member { id: node(1), incarnation: Incarnation(7) };
    let other_node = Member { id: node(2), incarnation: Incarnation(0xabcd) };
    let orders = [
        NewEpoch { member: other_life, ..order(true) },
        NewEpoch { member: other_node, ..order(true) },
        NewEpoch { cluster: ClusterId(6), ..order(true) },
        NewEpoch { from: Epoch(1), to: Epoch(2), ..order(true) },
        NewEpoch { last: id(2, 8), first: None, ..order(true) },
        NewEpoch { last: id(1, 9), first: None, ..order(true) },
    ];
    for order in orders {
        let error = begin(&disk, &order).unwrap_err();
        assert!(matches!(error, StorageError::Changed { .. }), "{error}");
        assert!(error.to_string().contains("nothing was changed here"), "{error}");
        assert!(Directory::check_epoch(disk.clone(), &root(), &order).is_err());
    }
    assert_eq!(check(&mut start(&disk).unwrap(), true), OLD);
}

#[test]
fn what_another_plan_has_begun_is_not_taken_for_done() {
    let disk = before();
    begin(&disk, &order(true)).unwrap();
    let other = NewEpoch { record: b"another".to_vec(), ..order(true) };
    let error = begin(&disk, &other).unwrap_err();
    assert!(error.to_string().contains("by another plan"), "{error}");
    assert_eq!(disk.bytes(&root().join("recovery-1.json")), RECORD);
    assert_eq!(begin(&disk, &order(true)).unwrap(), EpochBegun::Before);
}

#[test]
fn a_directory_in_use_is_neither_looked_at_nor_changed() {
    let disk = before();
    let node = start(&disk).unwrap();
    let error = begin(&disk, &order(true)).unwrap_err();
    assert!(matches!(error, StorageError::InUse { .. }), "{error}");
    let error = inspect(&disk).survey().unwrap_err();
    assert!(matches!(error, StorageError::InUse { .. }), "{error}");
    drop(node);
    assert_eq!(begin(&disk, &order(true)).unwrap(), EpochBegun::Now);
}

#[test]
fn a_look_whether_it_can_be_done_changes_nothing() {
    let disk = before();
    let check =
        |disk: &LosableDisk| Directory::check_epoch(disk.clone(), &root(), &order(true)).unwrap();
    assert_eq!(check(&disk), EpochBegun::Now);
    assert_eq!(epoch_of(&start(&disk).unwrap()), OLD);
    begin(&disk, &order(true)).unwrap();
    assert_eq!(check(&disk), EpochBegun::Before);
}

#[test]
fn a_torn_end_is_cut_off_and_an_empty_last_segment_is_left_behind() {
    let disk = before();
    drop(start(&disk).unwrap());
    let crashed = disk.after_process_end();
    let mut node = start(&crashed).unwrap();
    append(&mut node.writer, LAST, commands(4, 10, 1, 2000));
    drop(node);
    // The block of the last entry is torn, so the entry was never acknowledged.
    let segments = inspect(&crashed).verify().unwrap().segments;
    let last = segments.iter().rfind(|segment| segment.blocks > 0).unwrap();
    crashed.damage(&root().join("log").join(&last.name), |bytes| bytes[4096 + 1000] ^= 1);
    for disk in [disk.after_process_end(), crashed] {
        begin(&disk, &order(true)).unwrap();
        let mut node = start(&disk.after_power_cut(&mut || false)).unwrap();
        assert_eq!(check(&mut node, true), NEW);
    }
}

#[test]
fn snapshots_of_the_epoch_before_go_on_counting_and_those_of_a_later_one_do_not() {
    let disk = before();
    put(&disk, id(1, 5), 100);
    begin(&disk, &order(true)).unwrap();
    let mut node = start(&disk).unwrap();
    assert_eq!(node.snapshot.take().map(|loaded| loaded.id.last), Some(id(1, 5)));
    // A member that lags far behind may receive a snapshot of the old epoch, too.
    let (snapshot, bytes) = snapshot_of(id(3, 500), 100);
    assert_eq!(store(&mut node.files, snapshot, 0, &bytes), snapshot.bytes);

    let old = before();
    let later = SnapshotHead { epoch: NEW, ..head(id(1, 5)) };
    put_file(&old, &path(id(1, 5)), &file(&later, &payload(id(1, 5), 100)));
    let error = start(&old).unwrap_err();
    assert!(error.to_string().contains("of another cluster"), "{error}");
}

#[test]
fn who_comes_in_later_begins_in_the_epoch_of_that_time_whatever_interrupts_it() {
    let later = Epoch(3);
    let join = |disk: &LosableDisk| unformed(disk, options())?.bootstrap_in(&bootstrap(5), later);
    for (_, disk, error) in attempts(&LosableDisk::new(), Trouble::PowerGoes, join) {
        for after in outcomes(&disk, 0..6) {
            match open(&after, options()).unwrap() {
                Opened::Unformed(node) => {
                    assert!(error.is_some() && node.identity().cluster.is_none())
                }
                Opened::Formed(node) => assert_eq!(epoch_of(&node), later),
            }
        }
    }
}

#[test]
fn a_survey_tells_the_configuration_in_force_and_what_was_cut_short() {
    let disk = before();
    let survey = |disk: &LosableDisk| inspect(disk).survey();
    let found = survey(&disk).unwrap();
    assert_eq!(found.configuration, Some((Index(1), configuration("127.0.0.1:3111"))));
    assert_eq!(found.runs.len(), 3);
    let snapshot = put(&disk, id(1, 5), 100);
    assert_eq!(survey(&disk).unwrap().snapshots, [snapshot]);
    begin(&disk, &order(true)).unwrap();
    let found = survey(&disk).unwrap();
    assert_eq!(found.configuration, Some((LAST.index + 1, configuration(NEW_ADDRESS))));
    assert_eq!((found.last, found.last_time), (LogId::new(TERM, Index(10)), LogTime(5000)));
    // A received snapshot goes beyond the log. A start would begin the log anew after it.
    put(&disk, id(5, 50), 100);
    let found = survey(&disk).unwrap();
    assert!(found.cut_short.is_some_and(|what| what.contains("snapshot")), "{found:?}");
    // A damaged snapshot is reported instead.
    disk.damage(&path(id(5, 50)), |bytes| bytes[4096 + 20] ^= 4);
    let error = survey(&disk).unwrap_err();
    assert!(matches!(error, StorageError::Corrupt(_)), "{error}");
}
