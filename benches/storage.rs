//! Measures the processor time of the log: appending blocks to a file in memory, and a start that
//! finds a full segment in the page cache. `raft-ctl check disk` measures what a real disk adds.

use std::hint::black_box;
use std::path::Path;
use std::time::{Duration, Instant};

use criterion::{Criterion, Throughput, criterion_group, criterion_main};
use mimalloc::MiMalloc;
use raft_node::model::{
    Batch, BatchBuilder, BootstrapEntry, EntryHeader, EntryKind, HardState, LogId, LogTime, Term,
    WriteSeq,
};
use raft_node::storage::{
    Directory, Disk, LogWork, LogWriter, MemoryDisk, OpenOptions, Opened, RealDisk, SnapshotSink,
    SyncMode,
};

#[path = "../tests/lone_driver/mod.rs"]
#[expect(dead_code, reason = "other benchmarks need more of it")]
mod lone_driver;

/// The same allocator as in `raft`.
#[global_allocator]
static ALLOCATOR: MiMalloc = MiMalloc;

const SEGMENT_BYTES: u64 = 64 << 20;

/// The size of a group commit, and how many of them fit into a segment.
const BLOCK_BYTES: usize = 64 << 10;
const BLOCKS: usize = 1000;

/// The size of a put of a 256-byte value under a 16-byte key.
const COMMAND_BYTES: usize = 2 + 4 + 16 + 4 + 256;

const HARD_STATE: HardState = HardState { term: Term(1), vote: None, pledge: Duration::ZERO };

fn open<D: Disk>(disk: D, path: &Path) -> Opened<D> {
    let options = OpenOptions {
        node: lone_driver::member().id,
        incarnation: lone_driver::member().incarnation,
        seed: 1,
        segment_bytes: SEGMENT_BYTES,
        sync: SyncMode::Rarely,
        min_free_bytes: 0,
    };
    let mut sinks = || -> Box<dyn SnapshotSink> { unreachable!("there are no snapshots") };
    Directory::open(disk, path, options, &mut sinks).expect("the disk is good")
}

/// The batches that fill a segment after the bootstrap entry.
fn blocks() -> Vec<Batch> {
    let mut builder = BatchBuilder::default();
    let mut last = BootstrapEntry::ID.index;
    let mut block = || {
        while builder.bytes_len() < BLOCK_BYTES {
            last = last.next();
            let id = LogId::new(HARD_STATE.term, last);
            let header = EntryHeader { kind: EntryKind::COMMAND, id, time: LogTime(last.0) };
            builder.push(header, &[7; COMMAND_BYTES]);
        }
        builder.take().expect("there are entries")
    };
    (0..BLOCKS).map(|_| block()).collect()
}

/// The writer of a log that contains only its bootstrap entry.
fn writer<D: Disk>(disk: D, path: &Path) -> LogWriter<D> {
    match open(disk, path) {
        Opened::Unformed(unformed) => {
            unformed.bootstrap(&lone_driver::bootstrap()).expect("the disk is good").writer
        }
        Opened::Formed(_) => unreachable!("the disk is new"),
    }
}

/// Appends these blocks, and returns how long that took.
fn append<D: Disk>(writer: &mut LogWriter<D>, blocks: &[Batch]) -> Duration {
    let mut keep = BootstrapEntry::ID;
    let works: Vec<LogWork> = (1..)
        .zip(blocks)
        .map(|(seq, block)| {
            let hard_state = (seq == 1).then_some(HARD_STATE);
            let before = std::mem::replace(&mut keep, block.last());
            let batches = vec![block.clone()];
            LogWork::Write { seq: WriteSeq(seq), hard_state, keep: before, batches }
        })
        .collect();
    let start = Instant::now();
    for work in works {
        black_box(writer.perform(work).expect("the disk is good"));
    }
    start.elapsed()
}

fn storage(criterion: &mut Criterion) {
    let blocks = blocks();
    let block_bytes = blocks[0].bytes_len() as u64;
    let mut group = criterion.benchmark_group("log");
    group.throughput(Throughput::Bytes(block_bytes));
    group.bench_function("append_64_kib", |bencher| {
        bencher.iter_custom(|iterations| {
            let (mut left, mut took) = (iterations as usize, Duration::ZERO);
            while left > 0 {
                let count = left.min(BLOCKS);
                took += append(
                    &mut writer(MemoryDisk::default(), Path::new("/data")),
                    &blocks[..count],
                );
                left -= count;
            }
            took
        });
    });
    let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).expect("there is room");
    append(&mut writer(RealDisk, directory.path()), &blocks);
    group.throughput(Throughput::Bytes(block_bytes * BLOCKS as u64));
    group.sample_size(10);
    group.bench_function("recover_64_mib", |bencher| {
        bencher.iter(|| match open(RealDisk, directory.path()) {
            Opened::Formed(recovered) => {
                assert_eq!(recovered.restored.last, blocks[BLOCKS - 1].last().index)
            }
            Opened::Unformed(_) => unreachable!("it was bootstrapped"),
        });
    });
    group.finish();
}

criterion_group!(benches, storage);
criterion_main!(benches);
