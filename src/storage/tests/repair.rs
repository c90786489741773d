//! Repair of damaged logs with the help of other nodes.

use super::damage::{Held, outcome, small, started_twice};
use super::*;

/// Segments of three starts. A suffix of the log was replaced, and the last block is a mark.
fn directory() -> (LosableDisk, Held) {
    let (disk, mut node) = started_twice();
    append(&mut node.writer, id(3, 9), commands(3, 10, 2, 2500));
    append(&mut node.writer, id(3, 11), commands(3, 12, 3, 400));
    node.writer.perform(LogWork::Mark).unwrap();
    append(&mut node.writer, id(3, 14), commands(3, 15, 1, 100));
    let log = all_entries(&mut node.files, 1, Index(15));
    node.writer.perform(LogWork::Stop).unwrap();
    (disk.after_process_end(), (vote(3, 2), log))
}

/// Checks that a start finds everything that the directory held before.
fn assert_holds(disk: &LosableDisk, held: &Held, what: &str) {
    let found = outcome(disk).unwrap_or_else(|class| panic!("{what}: refused as {class:?}"));
    let ids = |log: &[Vec<u8>]| log.iter().map(|entry| entry_id(entry)).collect::<Vec<_>>();
    assert_eq!((found.0, ids(&found.1)), (held.0, ids(&held.1)), "{what}");
    assert!(found.1 == held.1, "{what}: the same ids, and other entries");
}

fn holds(log: &[Vec<u8>], id: LogId) -> bool {
    match id.index.0.checked_sub(1) {
        None => id == LogId::ORIGIN,
        Some(at) => log.get(at as usize).is_some_and(|entry| entry_id(entry) == id),
    }
}

/// The entries after `behind` up to `until`, in small batches.
fn entries(log: &[Vec<u8>], behind: LogId, until: LogId) -> Vec<Batch> {
    let wanted = &log[behind.index.0 as usize..until.index.0 as usize];
    wanted.chunks(2).map(|few| Batch::parse(Bytes::from(few.concat())).unwrap()).collect()
}

/// Another node, which leads in a term. Its log begins after `base`, which is the last entry of its
/// snapshot if it has one.
struct Peer<'a> {
    term: Term,
    log: &'a [Vec<u8>],
    base: LogId,
    snapshot: Option<(SnapshotId, Vec<u8>)>,
    /// How often it answers a question for its log before it is gone.
    answers: u32,
}

impl Holder for Peer<'_> {
    fn name(&self) -> String {
        "peer".to_owned()
    }

    fn log(&mut self, behind: &[LogId], until: Option<LogId>) -> Result<HeldLog, String> {
        self.answers = self.answers.checked_sub(1).ok_or("it is gone")?;
        let last = entry_id(self.log.last().unwrap());
        let is_held = until.is_none_or(|until| holds(self.log, until));
        let is_there = |id: &LogId| id.index >= self.base.index && holds(self.log, *id);
        let behind = behind.iter().copied().find(|id| is_held && is_there(id));
        // Only a few in each answer.
        let given = behind.and_then(|behind| {
            entries(self.log, behind, until.unwrap_or(last)).first().map(Batch::bytes)
        });
        let entries = given.unwrap_or_default();
        Ok(HeldLog { term: self.term, leads: true, last, behind, entries })
    }

    fn newest_snapshot(&mut self) -> Result<Option<SnapshotId>, String> {
        Ok(self.snapshot.as_ref().map(|(id, _)| *id))
    }

    fn piece(&mut self, id: SnapshotId, offset: u64) -> Result<Bytes, String> {
        let (known, bytes) = self.snapshot.as_ref().ok_or("there is none")?;
        assert_eq!(*known, id);
        let from = offset as usize;
        Ok(Bytes::copy_from_slice(&bytes[from..bytes.len().min(from + 3000)]))
    }

    fn wait(&mut self) {
        panic!("all is on disk");
    }
}

fn whole(term: Term, log: &[Vec<u8>]) -> Peer<'_> {
    Peer { term, log, base: LogId::ORIGIN, snapshot: None, answers: u32::MAX }
}

/// A leader whose log begins after `base`, with a snapshot of this many bytes up to there.
fn compacted(term: Term, log: &[Vec<u8>], base: LogId, bytes: usize) -> Peer<'_> {
    Peer { base, snapshot: Some(snapshot_of(base, bytes)), ..whole(term, log) }
}

fn look(disk: &LosableDisk) -> Result<Looked<LosableDisk>, StorageError> {
    Repair::look(disk.clone(), &root(), &small(), sink)
}

/// The directory, locked for a repair. Fails if there is nothing to repair.
#[track_caller]
fn damaged(disk: &LosableDisk) -> Repair<LosableDisk> {
    match look(disk).unwrap() {
        Looked::Damaged(repair) => *repair,
        other => panic!("{other:?}"),
    }
}

/// Repairs the log from that of another node, which leads in the term of the hard state. Returns
/// how many segments were replaced, and how often the whole log was. `None`: repair isn't possible.
fn repair(disk: &LosableDisk, log: &[Vec<u8>]) -> Result<Option<[u64; 2]>, StorageError> {
    let mut made = [0, 0];
    while let Looked::Damaged(mut repair) = look(disk)? {
        let term = repair.term();
        let is_known = match repair.lack() {
            Lack::Entries(lost) => holds(log, lost.until),
            Lack::Nothing => true,
            Lack::Everything => false,
        };
        let mut said = Vec::new();
        match repair.attempt(&mut [whole(term, log)], &mut said)? {
            Attempt::Done(_) => made[usize::from(!is_known)] += 1,
            Attempt::Waits(_) => panic!("{said:?}"),
        }
        assert!(made[0] + made[1] < 10, "it isn't repaired by being repaired");
    }
    Ok((made != [0, 0]).then_some(made))
}

/// Damages a copy of a directory, repairs it and checks the result.
fn damage_and_repair(
    (disk, held): &(LosableDisk, Held),
    what: &str,
    damage: &dyn Fn(&LosableDisk),
) -> Option<[u64; 2]> {
    let damaged = disk.copy();
    damage(&damaged);
    let made = repair(&damaged, &held.1).unwrap_or_else(|error| panic!("{what}: {error}"));
    assert_holds(&damaged, held, what);
    made
}

#[test]
fn wherever_a_bit_of_a_segment_is_flipped_the_log_is_as_it_was_after_a_repair() {
    let directory = directory();
    assert_holds(&directory.0.copy(), &directory.1, "untouched");
    let mut made = [0, 0];
    for path in directory.0.files_with("seg") {
        for at in (0..directory.0.bytes(&path).len()).step_by(3) {
            let flip = |disk: &LosableDisk| disk.damage(&path, |bytes| bytes[at] ^= 1 << (at % 8));
            let what = format!("{} byte {at}", path.display());
            let times = damage_and_repair(&directory, &what, &flip).unwrap_or_default();
            made = [made[0] + times[0], made[1] + times[1]];
        }
    }
    let entry_bytes: usize = directory.1.1.iter().map(Vec::len).sum();
    assert!(made[0] > entry_bytes as u64 / 3, "{made:?}");
}

#[test]
fn a_segment_that_is_missing_is_made_anew() {
    let directory = directory();
    let segments = directory.0.files_with("seg");
    assert!(segments.len() >= 4, "{segments:?}");
    for path in &segments {
        let take = |disk: &LosableDisk| disk.take_away(path);
        let made = damage_and_repair(&directory, &path.display().to_string(), &take);
        let is_middle = *path != segments[0] && path != segments.last().unwrap();
        assert_eq!(made, Some(if is_middle { [1, 0] } else { [0, 1] }), "{}", path.display());
    }
    let middle = [&segments[1], &segments[2]];
    let take = |disk: &LosableDisk| middle.iter().for_each(|path| disk.take_away(path));
    assert_eq!(damage_and_repair(&directory, "two of them", &take), Some([2, 0]));
}

#[test]
fn neighbouring_segments_with_bad_heads_are_made_anew() {
    let directory = directory();
    let segments = directory.0.files_with("seg");
    for count in 2..=segments.len() {
        for bad in segments.windows(count) {
            for missing in [None, bad.first(), bad.last()] {
                let spoil = |disk: &LosableDisk| {
                    bad.iter().for_each(|path| disk.damage(path, |bytes| bytes[20] ^= 1));
                    missing.into_iter().for_each(|path| disk.take_away(path));
                };
                let what = format!("{count} from {} on, without {missing:?}", bad[0].display());
                assert!(damage_and_repair(&directory, &what, &spoil).is_some(), "{what}");
            }
        }
    }
}

#[test]
fn several_holes_in_one_segment_are_filled_at_once() {
    let directory = directory();
    let path = directory.0.files_with("seg").pop().unwrap();
    let last = directory.0.bytes(&path);
    let flip = |disk: &LosableDisk| {
        disk.damage(&path, |bytes| {
            (4096 + 80..last.len()).step_by(1100).for_each(|at| bytes[at] ^= 1)
        });
    };
    let made = damage_and_repair(&directory, "many bytes", &flip).expect("there is damage");
    assert!(made[0] + made[1] == 1, "{made:?}");
}

#[test]
fn a_range_of_zeros_anywhere_is_repaired() {
    let directory = directory();
    for path in directory.0.files_with("seg") {
        let length = directory.0.bytes(&path).len();
        for from in (0..length).step_by(512) {
            for sectors in [1, 3, 8] {
                let zero = |disk: &LosableDisk| {
                    let to = (from + sectors * 512).min(length);
                    disk.damage(&path, |bytes| bytes[from..to].fill(0));
                };
                let what = format!("{} from {from} on {sectors} sectors", path.display());
                damage_and_repair(&directory, &what, &zero);
            }
        }
    }
}

#[test]
fn the_damaged_segment_is_kept_and_so_is_one_of_that_name_from_before() {
    let (disk, held) = directory();
    let path = disk.files_with("seg").pop().unwrap();
    for number in 1..=2 {
        disk.damage(&path, |bytes| bytes[4096 + 70] ^= 1);
        let damaged = disk.bytes(&path);
        assert!(repair(&disk, &held.1).unwrap().is_some());
        let kept = disk.files_with("bad");
        assert_eq!(kept.len(), number);
        assert!(kept.iter().any(|kept| disk.bytes(kept) == damaged), "{kept:?}");
        assert_holds(&disk.copy(), &held, "after a repair");
    }
}

#[test]
fn a_crash_at_every_step_of_a_repair_leaves_what_can_be_repaired_or_is() {
    let (disk, held) = directory();
    let paths = disk.files_with("seg");
    let flip = |path: &PathBuf, at: usize| {
        let (path, damaged) = (path.clone(), disk.copy());
        damaged.damage(&path, |bytes| bytes[at] ^= 1);
        damaged
    };
    let missing = disk.copy();
    missing.take_away(&paths[1]);
    let end_is_lost = disk.copy();
    end_is_lost.take_away(paths.last().unwrap());
    let damaged = [flip(&paths[0], 4200), flip(paths.last().unwrap(), 4200), missing, end_is_lost];
    let mut steps = 0;
    for (case, damaged) in damaged.iter().enumerate() {
        for (number, disk) in interrupted(damaged, Trouble::PowerGoes, |disk| repair(disk, &held.1))
        {
            steps += 1;
            for after in outcomes(&disk, 0..8) {
                let what = format!("case {case}, step {number}");
                repair(&after, &held.1).unwrap_or_else(|error| panic!("{what}: {error}"));
                assert_holds(&after, &held, &what);
                assert_holds(&after.after_process_end(), &held, &what);
            }
        }
    }
    assert!(steps > 40, "{steps}");
}

#[test]
fn an_error_at_every_step_of_a_repair_is_reported_and_nothing_is_lost() {
    let (disk, held) = directory();
    let path = disk.files_with("seg")[0].clone();
    disk.damage(&path, |bytes| bytes[4200] ^= 1);
    for (number, disk, error) in attempts(&disk, Trouble::Fails, |disk| repair(disk, &held.1)) {
        let Some(error) = error else { break };
        assert_eq!(error.class(), ErrorClass::Disk, "step {number}: {error}");
        let disk = disk.after_process_end();
        repair(&disk, &held.1).unwrap();
        assert_holds(&disk, &held, &format!("step {number}"));
    }
}

#[test]
fn what_others_give_is_taken_only_if_it_leads_from_what_is_left_to_what_follows() {
    let (disk, (_, log)) = directory();
    let path = disk.files_with("seg")[0].clone();
    disk.damage(&path, |bytes| bytes[4200] ^= 1);
    let Lack::Entries(lost) = damaged(&disk.copy()).lack() else { panic!("entries are lacking") };
    let (behind, until) = (lost.behind[0], lost.until);
    let count = until.index.0 - behind.index.0;
    let wrong = [
        (behind, commands(until.term.0, behind.index.0 + 2, 1, 10)),
        (id(9, behind.index.0), entries(&log, behind, until).remove(0)),
        (behind, commands(until.term.0 + 1, behind.index.0 + 1, 1, 10)),
        (behind, commands(until.term.0 + 1, behind.index.0 + 1, count, 10)),
        (behind, commands(until.term.0, behind.index.0 + 1, count + 1, 10)),
    ];
    for (behind, batch) in wrong {
        let mut repair = damaged(&disk.copy());
        assert!(repair.fill(behind, &batch).unwrap().is_err(), "{behind}: {batch:?}");
        assert_eq!(repair.lack(), Lack::Entries(lost.clone()), "nothing was changed");
    }
}

#[test]
fn where_one_node_stops_to_give_entries_another_goes_on_at_once_or_later() {
    let (disk, held) = directory();
    disk.files_with("seg")[1..3].iter().for_each(|path| disk.take_away(path));
    let fading = |answers| Peer { answers, ..whole(Term(0), &held.1) };
    for later in [false, true] {
        let disk = disk.copy();
        let mut begun = damaged(&disk);
        if later {
            let attempt = begun.attempt(&mut [fading(1)], &mut Vec::new()).unwrap();
            let Attempt::Waits(Some(left)) = attempt else { panic!("{attempt:?}") };
            begun = *left;
        }
        let attempt = begun.attempt(&mut [fading(1), fading(100)], &mut Vec::new()).unwrap();
        let Attempt::Done(done) = attempt else { panic!("{attempt:?}") };
        assert!(done.fetched > 2, "{done:?}");
        repair(&disk, &held.1).unwrap();
        assert_holds(&disk, &held, "after a repair");
    }
}

#[test]
fn a_log_that_says_more_than_its_hard_state_is_not_repaired() {
    // The hard state is older than the log. So the node has forgotten a term, and perhaps a vote.
    let (disk, _) = directory();
    let path = root().join("hardstate");
    let bytes = fresh().0.bytes(&path);
    disk.damage(&path, |now| now.copy_from_slice(&bytes));
    assert_eq!(outcome(&disk.copy()).unwrap_err(), ErrorClass::Corrupt);
    assert!(matches!(look(&disk).unwrap(), Looked::BeyondRepair));
}

#[test]
fn a_leader_of_an_earlier_term_is_not_believed() {
    let (disk, (_, log)) = directory();
    disk.take_away(disk.files_with("seg").last().unwrap());
    let repair = damaged(&disk.copy());
    let before = Term(repair.term().0 - 1);
    let (mut said, mut peer) = (Vec::new(), [whole(before, &log)]);
    let attempt = repair.attempt(&mut peer, &mut said).unwrap();
    assert!(matches!(attempt, Attempt::Waits(Some(_))), "{attempt:?}");
    assert!(said[0].contains("raft-ctl transfer-leader"), "{said:?}");
    assert_eq!(outcome(&disk).unwrap_err(), ErrorClass::Corrupt);
}

#[test]
fn where_the_log_of_the_leader_begins_later_its_snapshot_is_taken_and_its_term() {
    let (disk, (hard_state, log)) = directory();
    disk.take_away(disk.files_with("seg").last().unwrap());
    let last = entry_id(&log[11]);
    let (id, _) = snapshot_of(last, 100_000);
    let term = hard_state.term.0 + 4;
    let peer = || [compacted(Term(term), &log, last, 100_000)];
    let work = |disk: &LosableDisk| {
        let Looked::Damaged(repair) = look(disk)? else { panic!("it is damaged") };
        repair.attempt(&mut peer(), &mut Vec::new())
    };
    for (number, disk, _) in attempts(&disk, Trouble::PowerGoes, work) {
        for after in outcomes(&disk, 0..4) {
            if let Looked::Damaged(repair) = look(&after).unwrap() {
                let again = repair.attempt(&mut peer(), &mut Vec::new()).unwrap();
                assert!(matches!(again, Attempt::Done(_)), "step {number}: {again:?}");
            }
            let mut node = start_with(&after, small()).unwrap();
            let loaded = node.snapshot.take().expect("there is one");
            assert_eq!((loaded.id, node.restored.base, node.restored.last), (id, last, Index(15)));
            assert_eq!(node.restored.hard_state, in_term(term));
            assert!(contents(loaded.sink) == payload(last, 100_000));
            assert!(all_entries(&mut node.files, 13, node.restored.last) == log[12..]);
        }
    }
}

#[test]
fn whose_state_is_not_that_of_the_others_gets_it_from_them() {
    let (disk, log) = after_a_snapshot();
    assert_eq!(Directory::set_snapshots_aside(&disk, &root()).unwrap(), 2);
    assert_eq!(disk.files_with("bad").len(), 2);
    assert!(matches!(start(&disk), Err(StorageError::Corrupt(_))));
    let mut repair = damaged(&disk);
    assert_eq!(repair.lack(), Lack::Everything);
    let mut peer = [compacted(repair.term(), &log, id(1, 30), 500)];
    let attempt = repair.attempt(&mut peer, &mut Vec::new()).unwrap();
    assert!(matches!(attempt, Attempt::Done(_)), "{attempt:?}");
    let Restored { base, last, snapshots, .. } = start(&disk).unwrap().restored;
    assert_eq!((base, last, snapshots.len()), (id(1, 30), Index(40), 1));
}

#[test]
fn where_only_the_state_was_lost_the_snapshot_of_a_leader_that_is_gone_then_is_enough() {
    let (disk, log) = after_a_snapshot();
    Directory::set_snapshots_aside(&disk, &root()).unwrap();
    let repair = damaged(&disk);
    let leader = Peer { answers: 2, ..compacted(repair.term(), &log, id(1, 30), 500) };
    let attempt = repair.attempt(&mut [leader], &mut Vec::new()).unwrap();
    assert!(matches!(attempt, Attempt::Waits(None)), "{attempt:?}");
    assert!(matches!(look(&disk).unwrap(), Looked::Whole));
    let mut node = start(&disk).unwrap();
    assert!(all_entries(&mut node.files, 31, Index(40)) == log[30..]);
}

#[test]
fn a_snapshot_that_cannot_be_loaded_is_damaged_whatever_its_checksums_say() {
    let (disk, _) = after_a_snapshot();
    let look = |sinks: fn() -> _| Repair::look(disk.clone(), &root(), &options(), sinks).unwrap();
    assert!(matches!(look(sink), Looked::Whole));
    let refusing = || Box::new(Loaded { refuses: true, ..Default::default() }) as _;
    let Looked::Damaged(repair) = look(refusing) else { panic!("it is damaged") };
    assert!(repair.snapshots().unwrap().is_empty());
}
