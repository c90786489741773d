//! Worlds that are run for every change: some fixed ones, and those that once had a finding.
//! `tools/soak` runs fresh ones.

use std::fs;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::Path;
use std::time::Duration;

use raft_sim::world::{Choices, Fault, Outcome, Scenario, run};

/// Seeds that once had a finding, each with the seconds that it needs. There were only 23 kinds of faults
/// then. With others, the seeds would lead to other worlds.
const REGRESSIONS: &[(u64, u64)] = &[
    // A vote that a crash had forgotten before it was durable, and so before it was given, was taken for a
    // first one (by the simulator).
    (667, 4),
    // A machine had a copy of one node's directory and then of another's, and a node that had stood still
    // let in the second and was taken to let in the first (by the simulator).
    (1832, 10),
    // A copy from before the cluster was founded was put back, and what the node had committed was held
    // against it (by the simulator).
    (3727, 20),
    // A piece of a snapshot that found no room on the disk was never stored, and the transfer stood still
    // for ever.
    (2643, 8),
    // A write that was to replace entries failed late and was on the disk all the same, and those that it
    // had replaced were missed (by the simulator).
    (7195, 9),
    // A process was killed behind a cut link, and a node that can't be called never heard of it, not even
    // by keepalive (by the simulator).
    (5154, 18),
    // A bit flipped in the last block of a log whose next segment was still to be made by a disk that
    // stood still, where rot can't be told from a torn end (by the simulator).
    (5981, 16),
    // A founder that had crashed before it stored the founding entry came back when the others had let
    // that entry go, and was never given it.
    (4945, 5),
    // A directory that was still being made held a hard state that couldn't be read for a moment, which
    // was taken for damage.
    (1758, 20),
    // The same, and without that founder the others were no majority.
    (8941, 18),
    // A node whose founding was to give way was started again, and that founding was taken for the one
    // that had stayed (by the simulator).
    (32651, 14),
    // A copy that only the leader could tell was let in by the others, who followed it, and was led by
    // nobody for ever.
    (1533, 4),
    // The same, with a node that had moved.
    (3510, 16),
    // The word to take over came long after the hand-over was given up, and was taken for an end of a
    // leadership that is heard (by the simulator).
    (1135, 5),
    // Operators added a node that had ended for good (by the simulator).
    (4686, 13),
    // A node's files were lost one after the other until it began as a new member, and what the last one
    // had was missed (by the simulator).
    (707, 18),
    // A node that had been paused was taken to know what it had dropped with a broken connection (by the
    // simulator).
    (2047, 266),
];

/// The same for seeds that need certain faults.
const WITH_FAULTS: &[(u64, u64, &[Fault])] = &[
    // A node that took its founding entry on a call of its own never called that node again.
    (3, 4, &[Fault::Walls]),
    // A node that had just replaced its earlier incarnation exited, refused by a new voter that hadn't got
    // the entry about it.
    (150_793_856_641_263, 4, &[Fault::Clones, Fault::Changes, Fault::Losses]),
    // A leader with a stalled disk was to hand over, though all other disks had stalled too (by the
    // simulator).
    (5_000_148, 4, FEW),
    // A client that seldom calls was always told that its session had ended, and was taken not to be
    // served (by the simulator).
    (5_000_433, 4, FEW),
    // A worker kept repeating a write that the cluster's feature level never allowed, and was taken not
    // to be served (by the simulator).
    (70_361, 7, LEVEL_NEVER_RISES),
];

/// Like [`REGRESSIONS`], with 32 kinds of faults.
const LATER_REGRESSIONS: &[(u64, u64)] = &[
    // A leader that was paused twice in a row was blamed for leading alone (by the simulator).
    (910_780, 13),
    // A leader gave up a stalled snapshot transfer in due time, and was blamed for it (by the simulator).
    (911_893, 125),
    // A node that was stopping gave up its founding entry after it had closed its log.
    (911_920, 9),
];

/// The same with 33 kinds, of which `auto-joins` is the last.
const WITH_AUTO_JOINS: &[(u64, u64)] = &[
    // All members had moved before a new node had joined, and it was blamed for not finding them (by the
    // simulator).
    (222_056_822_548_638, 20),
    // The same for a node that had lost its directory.
    (222_056_822_547_710, 20),
    // A follower had room for only one chunk of a snapshot, and never caught up.
    (222_056_822_547_841, 20),
    // The same without short logs.
    (127_786_911_460_679, 20),
    // A client kept transferring the leadership, so no leader lasted long enough to replace a member (by the
    // simulator).
    (61_809_345_368_016, 20),
    // A leader and its successor both had a full disk, and the leader was blamed for trying again and again
    // (by the simulator).
    (160_884_008_046_106, 16),
    // A leader with a small volume refused a put of etcd, which the model didn't allow (by the simulator).
    (160_884_008_046_843, 20),
    // A follower that took long to apply a heavy entry was expected to take over (by the simulator).
    (770_000_721, 10),
    // A node was taken to know heartbeats of its own term that it had dropped with a broken connection (by
    // the simulator).
    (771_004_784, 251),
    // A node had moved and didn't call a new member, which needed its vote.
    (103_147_112_543_621, 20),
    // A copy of a directory was elected. The only node that could recognise it was blamed for not following it
    // (by the simulator).
    (239_318_277_848_752, 16),
    // A node gave up a bootstrap entry that it knew to be committed.
    (28_103_122_443_615, 7),
];

/// With these faults, a founder is lost before it has told the others which levels it supports.
const LEVEL_NEVER_RISES: &[Fault] = &[
    Fault::Delays,
    Fault::PowerCuts,
    Fault::DiskErrors,
    Fault::FullDisks,
    Fault::Losses,
    Fault::Latecomers,
    Fault::Upgrades,
    Fault::Etcd,
    Fault::Priorities,
    Fault::Dispatchers,
];

/// Of few faults, more worlds have none or one.
const FEW: &[Fault] =
    &[Fault::PowerCuts, Fault::Pauses, Fault::Clocks, Fault::SlowDisks, Fault::Changes];

/// The worlds in tests are short.
fn short() -> Choices {
    Choices { time: Some(Duration::from_secs(4)), ..Choices::default() }
}

fn run_short(seed: u64) -> Outcome {
    let scenario = Scenario::draw(seed, &short());
    catch_unwind(AssertUnwindSafe(|| run(&scenario, false))).unwrap_or_else(|_| {
        panic!("replay it with: raft-sim replay --seed {seed} --time 4000ms");
    })
}

fn finds_nothing(seed: u64) -> Outcome {
    let outcome = run_short(seed);
    if let Some(finding) = &outcome.finding {
        panic!("{finding}\nreplay it with: raft-sim replay --seed {seed} --time 4000ms");
    }
    outcome
}

#[test]
fn the_same_worlds_as_ever_find_nothing() {
    let executes = |outcome: &Outcome| outcome.markers.contains_key("executes a batch");
    let with_batches = (0..24).map(finds_nothing).filter(executes).count();
    assert!(with_batches >= 5, "only {with_batches} of them run the executor");
}

#[test]
fn what_was_found_once_is_not_found_again() {
    let mut worlds = WITH_FAULTS.to_vec();
    for (seeds, kinds) in [(REGRESSIONS, 23), (LATER_REGRESSIONS, 32), (WITH_AUTO_JOINS, 33)] {
        let faults = &Fault::all()[..kinds];
        worlds.extend(seeds.iter().map(|&(seed, seconds)| (seed, seconds, faults)));
    }
    for (seed, seconds, faults) in worlds {
        let time = Some(Duration::from_secs(seconds));
        let choices = Choices { faults: Some(faults.to_vec()), time, ..Choices::default() };
        assert_eq!(run(&Scenario::draw(seed, &choices), false).finding, None, "seed {seed}");
    }
}

#[test]
fn a_seed_leads_to_the_same_course_of_events_each_time() {
    for seed in 100..106 {
        let (first, second) = (run_short(seed), run_short(seed));
        assert_eq!((first.hash, first.steps), (second.hash, second.steps), "seed {seed}");
    }
}

/// Both profiles use the same directory for the files of tests. The second run compares its result
/// with the first.
#[test]
fn a_seed_leads_to_the_same_course_of_events_in_each_profile() {
    let seeds: Vec<String> =
        (400..404).map(|seed| format!("{seed} {:016x}", run_short(seed).hash)).collect();
    let found = seeds.join("\n");
    let directory = Path::new(env!("CARGO_TARGET_TMPDIR"));
    let file = directory.join(concat!("traces-", env!("RAFT_SIM_TAG")));
    match fs::read_to_string(&file) {
        Ok(known) => assert_eq!(known, found, "{} is of another run", file.display()),
        Err(_) => fs::write(&file, found).expect("the directory is there for this"),
    }
}

#[test]
fn different_seeds_lead_to_different_courses() {
    assert_ne!(run_short(200).hash, run_short(201).hash);
}

#[test]
fn clients_are_served_and_entries_committed_where_nothing_goes_wrong() {
    let choices = Choices { faults: Some(Vec::new()), ..short() };
    for seed in 300..304 {
        let outcome = run(&Scenario::draw(seed, &choices), false);
        assert!(outcome.finding.is_none(), "{:?}", outcome.finding);
        assert!(outcome.answered > 20 && outcome.commits > 10, "{outcome:?}");
    }
}
