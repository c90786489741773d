//! Measures the CPU cost of the log: appending blocks to an in-memory file, and recovering a full
//! segment from the page cache. `raft-ctl check disk` measures what a real disk adds.

use std::hint::black_box;
use std::path::Path;
use std::time::{Duration, Instant};

use criterion::{Criterion, Throughput, criterion_group, criterion_main};
use mimalloc::MiMalloc;
use raft_model::{
    Batch, BatchBuilder, BootstrapEntry, EntryHeader, EntryKind, HardState, LogId, LogTime, Term,
    WriteSeq,
};
use raft_storage::{
    Disk, LogWork, LogWriter, MemoryDisk, OpenOptions, RealDisk, RecoveredStorage, SyncMode,
};
use raft_test_cluster::driver_setup;

/// The same allocator as in `raft`.
#[global_allocator]
static ALLOCATOR: MiMalloc = MiMalloc;

const SEGMENT_BYTES: u64 = 64 << 20;

/// The size of a group commit, and how many of them fit into a segment.
const BLOCK_BYTES: usize = 64 << 10;
const BLOCKS_PER_SEGMENT: usize = 1000;

/// The size of a put of a 256-byte value under a 16-byte key.
const COMMAND_BYTES: usize = 2 + 4 + 16 + 4 + 256;

const HARD_STATE: HardState = HardState { term: Term(1), vote: None, pledge: Duration::ZERO };

/// Opens a log. A new one contains only its bootstrap entry.
fn open_log<D: Disk>(disk: D, path: &Path) -> RecoveredStorage<D> {
    let options =
        OpenOptions { sync: SyncMode::Deferred, ..driver_setup::open_options(1, SEGMENT_BYTES) };
    driver_setup::open_storage(disk, path, options)
}

/// The batches that fill a segment after the bootstrap entry.
fn segment_blocks() -> Vec<Batch> {
    let mut builder = BatchBuilder::default();
    let mut last_index = BootstrapEntry::ID.index;
    let mut next_block = || {
        while builder.bytes_len() < BLOCK_BYTES {
            last_index = last_index.next();
            let id = LogId::new(HARD_STATE.term, last_index);
            let header = EntryHeader { kind: EntryKind::COMMAND, id, time: LogTime(last_index.0) };
            builder.push(header, &[7; COMMAND_BYTES]);
        }
        builder.take().expect("the batch is not empty")
    };
    (0..BLOCKS_PER_SEGMENT).map(|_| next_block()).collect()
}

/// Appends `blocks`, and returns the elapsed time.
fn time_appends<D: Disk>(writer: &mut LogWriter<D>, blocks: &[Batch]) -> Duration {
    let mut last_id = BootstrapEntry::ID;
    let jobs: Vec<LogWork> = (1..)
        .zip(blocks)
        .map(|(seq, block)| {
            let hard_state = (seq == 1).then_some(HARD_STATE);
            let prev_id = std::mem::replace(&mut last_id, block.last());
            let batches = vec![block.clone()];
            LogWork::Write { seq: WriteSeq(seq), hard_state, prev: prev_id, batches }
        })
        .collect();
    let start = Instant::now();
    for job in jobs {
        black_box(writer.perform(job).expect("the log write failed"));
    }
    start.elapsed()
}

fn storage(criterion: &mut Criterion) {
    let blocks = segment_blocks();
    let block_bytes = blocks[0].bytes_len() as u64;
    let mut group = criterion.benchmark_group("log");
    group.throughput(Throughput::Bytes(block_bytes));
    group.bench_function("append_64_kib", |bencher| {
        bencher.iter_custom(|iterations| {
            let (mut remaining, mut elapsed) = (iterations as usize, Duration::ZERO);
            while remaining > 0 {
                let count = remaining.min(BLOCKS_PER_SEGMENT);
                let mut writer = open_log(MemoryDisk::default(), Path::new("/data")).writer;
                elapsed += time_appends(&mut writer, &blocks[..count]);
                remaining -= count;
            }
            elapsed
        });
    });
    let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR"))
        .expect("failed to create a temporary directory");
    time_appends(&mut open_log(RealDisk, directory.path()).writer, &blocks);
    group.throughput(Throughput::Bytes(block_bytes * BLOCKS_PER_SEGMENT as u64));
    group.sample_size(10);
    group.bench_function("recover_64_mib", |bencher| {
        let last_index = blocks[BLOCKS_PER_SEGMENT - 1].last().index;
        bencher.iter(|| {
            assert_eq!(open_log(RealDisk, directory.path()).initial_state.last, last_index)
        });
    });
    group.finish();
}

criterion_group!(benches, storage);
criterion_main!(benches);
