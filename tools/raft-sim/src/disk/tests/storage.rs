//! Runs the real storage layer on the simulated disk through many crashes, and checks that
//! everything it reported as durable is recovered.

use std::path::Path;

use raft_model::{
    BootstrapEntry, EntryHeader, EntryKind, HardState, Incarnation, Index, LogId, LogTime, NodeId,
    Term, WriteSeq,
};
use raft_storage::{
    FileWork, LogWork, OpenOptions, OpenOutcome, RecoveredStorage, SnapshotSink, StorageDirectory,
    SyncMode,
};

use super::{DiskFaults, Random, SimulatedDisk};
use crate::script::{StoredEntry, bootstrapped_disk, build_batch, voters};

fn open_options(seed: u64) -> OpenOptions {
    OpenOptions {
        node: NodeId::new(1).unwrap(),
        incarnation: Incarnation(1),
        seed,
        segment_bytes: 16_384,
        sync: SyncMode::Always,
        maps_all_appends: false,
        min_free_bytes: 0,
    }
}

fn bootstrap_entry() -> BootstrapEntry {
    BootstrapEntry::new(build_batch(&bootstrapped_disk(&voters(1)).entries)).unwrap()
}

fn open_storage(disk: &SimulatedDisk, seed: u64) -> Box<RecoveredStorage<SimulatedDisk>> {
    let mut make_sink = || -> Box<dyn SnapshotSink> { unreachable!("there is no snapshot") };
    let path = Path::new("/data/1");
    match StorageDirectory::open(disk.clone(), path, open_options(seed), &mut make_sink).unwrap() {
        OpenOutcome::Recovered(recovered) => recovered,
        OpenOutcome::Empty(empty) => Box::new(empty.bootstrap(&bootstrap_entry()).unwrap()),
    }
}

#[test]
fn acknowledged_entries_survive_any_crash() {
    for seed in 0..60 {
        let mut rng = Random::for_disk(seed);
        let faults = DiskFaults { writeback_ppm: 200_000, ..DiskFaults::default() };
        let disk = SimulatedDisk::new(seed, faults);
        let mut acked_index = Index(0);
        let mut now = 0;
        for process_generation in 0..8 {
            disk.start_work(now);
            let mut storage = open_storage(&disk, seed * 100 + process_generation);
            let recovered_index = storage.initial_state.last;
            assert!(
                recovered_index >= acked_index,
                "seed {seed}: recovered up to {recovered_index}, but {acked_index} was \
                 acknowledged"
            );
            acked_index = recovered_index;
            now = disk.completion_time();
            let mut last_id = LogId::new(
                storage.initial_state.runs.last().unwrap().term,
                storage.initial_state.last,
            );
            // The completion time and the index of each write.
            let mut completions = Vec::new();
            let mut file_thread_free_at = now;
            for _ in 0..1 + rng.below(20) {
                disk.start_work(now);
                let id = LogId::new(Term(1), last_id.index + 1);
                let hard_state = HardState { term: Term(1), ..HardState::default() };
                let hard_state = (last_id.term < Term(1)).then_some(hard_state);
                let payload = vec![3; rng.below(4000) as usize];
                let header = EntryHeader { kind: EntryKind::COMMAND, id, time: LogTime(1000) };
                let batches = vec![build_batch(&[StoredEntry { header, payload }])];
                let work = LogWork::Write { seq: WriteSeq(1), hard_state, prev: last_id, batches };
                storage.writer.perform(work).unwrap();
                // Sometimes the file thread creates a spare segment concurrently with the write.
                if file_thread_free_at <= now && rng.flip_coin() {
                    let log_completed_at = disk.completion_time();
                    disk.start_work(now);
                    storage.file_worker.perform(FileWork::PrepareSpares).unwrap();
                    file_thread_free_at = disk.completion_time();
                    now = log_completed_at;
                } else {
                    now = disk.completion_time();
                }
                last_id = id;
                completions.push((now, id.index));
            }
            // Crash during the last write, or up to 50 microseconds after it.
            let last_write_start =
                completions.len().checked_sub(2).map_or(0, |position| completions[position].0);
            let crash_at =
                last_write_start + rng.below(now.saturating_sub(last_write_start) + 50_000);
            let crash_at = crash_at
                .max(completions.iter().rev().nth(1).map_or(now, |completion| completion.0));
            for (completed_at, index) in completions {
                if completed_at <= crash_at {
                    acked_index = acked_index.max(index);
                }
            }
            now = crash_at;
            match rng.below(3) {
                0 => disk.crash_process(now),
                _ => disk.lose_power(now),
            }
        }
    }
}
