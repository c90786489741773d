//! The product's storage on the simulated disk, through many crashes: whatever was reported as
//! durable is there again.

use std::path::Path;

use raft_model::{
    BootstrapEntry, EntryHeader, EntryKind, HardState, Incarnation, Index, LogId, LogTime, NodeId,
    Term, WriteSeq,
};
use raft_storage::{
    Directory, FileWork, LogWork, OpenOptions, Opened, Recovered, SnapshotSink, SyncMode,
};

use super::{DiskFaults, Random, SimulatedDisk};
use crate::script::{Stored, batch_of, bootstrapped, voters};

fn options(seed: u64) -> OpenOptions {
    OpenOptions {
        node: NodeId::new(1).unwrap(),
        incarnation: Incarnation(1),
        seed,
        segment_bytes: 16_384,
        sync: SyncMode::Always,
        min_free_bytes: 0,
    }
}

fn bootstrap() -> BootstrapEntry {
    BootstrapEntry::new(batch_of(&bootstrapped(&voters(1)).entries)).unwrap()
}

fn start(disk: &SimulatedDisk, seed: u64) -> Box<Recovered<SimulatedDisk>> {
    let mut sinks = || -> Box<dyn SnapshotSink> { unreachable!("there is no snapshot") };
    let path = Path::new("/data/1");
    match Directory::open(disk.clone(), path, options(seed), &mut sinks).unwrap() {
        Opened::Formed(recovered) => recovered,
        Opened::Unformed(unformed) => Box::new(unformed.bootstrap(&bootstrap()).unwrap()),
    }
}

#[test]
fn nothing_that_a_finished_report_covered_is_lost_by_any_crash() {
    for seed in 0..60 {
        let mut random = Random::of_disk(seed);
        let faults = DiskFaults { writeback: 200_000, ..DiskFaults::default() };
        let disk = SimulatedDisk::new(seed, faults);
        let mut acknowledged = Index(0);
        let mut now = 0;
        for process_generation in 0..8 {
            disk.begin(now);
            let mut node = start(&disk, seed * 100 + process_generation);
            let restored = node.restored.last;
            assert!(restored >= acknowledged, "seed {seed}: {restored} of {acknowledged}");
            acknowledged = restored;
            now = disk.end();
            let mut last = LogId::new(node.restored.runs.last().unwrap().term, node.restored.last);
            let mut reports = Vec::new();
            let mut files_free = now;
            for _ in 0..1 + random.below(20) {
                disk.begin(now);
                let id = LogId::new(Term(1), last.index + 1);
                let hard_state = HardState { term: Term(1), ..HardState::default() };
                let hard_state = (last.term < Term(1)).then_some(hard_state);
                let payload = vec![3; random.below(4000) as usize];
                let header = EntryHeader { kind: EntryKind::COMMAND, id, time: LogTime(1000) };
                let batches = vec![batch_of(&[Stored { header, payload }])];
                let work = LogWork::Write { seq: WriteSeq(1), hard_state, keep: last, batches };
                node.writer.perform(work).unwrap();
                if files_free <= now && random.coin() {
                    let log_ends = disk.end();
                    disk.begin(now);
                    node.files.perform(FileWork::MakeSpare).unwrap();
                    files_free = disk.end();
                    now = log_ends;
                } else {
                    now = disk.end();
                }
                last = id;
                reports.push((now, id.index));
            }
            let begun = reports.len().checked_sub(2).map_or(0, |at| reports[at].0);
            let crash = begun + random.below(now.saturating_sub(begun) + 50_000);
            let crash = crash.max(reports.iter().rev().nth(1).map_or(now, |report| report.0));
            for (end, index) in reports {
                if end <= crash {
                    acknowledged = acknowledged.max(index);
                }
            }
            now = crash;
            match random.below(3) {
                0 => disk.process_crash(now),
                _ => disk.power_cut(now),
            }
        }
    }
}
