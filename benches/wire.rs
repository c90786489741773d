//! Measures frame encoding and decoding, for 64 KiB of entries and for small client frames.

use std::hint::black_box;

use bytes::{Bytes, BytesMut};
use criterion::{Criterion, Throughput, criterion_group, criterion_main};
use mimalloc::MiMalloc;
use raft_model::{
    AppendEntries, Batch, BatchBuilder, EntryHeader, EntryKind, Index, LogId, LogTime, Term,
};
use raft_wire::{
    FrameReader, MAX_BULK_FRAME_BYTES, TrafficKind, encode_append_header, encode_write,
    encode_write_reply, split_append,
};

/// The same allocator as in `raft`.
#[global_allocator]
static ALLOCATOR: MiMalloc = MiMalloc;

const TERM: Term = Term(3);

/// The size of a put of a 256-byte value under a 16-byte key.
const COMMAND_BYTES: usize = 2 + 4 + 16 + 4 + 256;

/// The number of requests and replies in one event loop iteration of a busy node.
const FRAMES_PER_ITERATION: u64 = 64;

/// Returns a message with as many entries as fit into one frame.
fn frame_sized_append() -> AppendEntries {
    let mut builder = BatchBuilder::default();
    let mut index = Index(0);
    while builder.bytes_len() < 2 * MAX_BULK_FRAME_BYTES {
        index = index.next();
        let id = LogId::new(TERM, index);
        let header = EntryHeader { kind: EntryKind::COMMAND, id, time: LogTime(1) };
        builder.push(header, &[7; COMMAND_BYTES]);
    }
    let batch = builder.take().expect("the batch is not empty");
    split_append(LogId::ORIGIN, Index(0), batch).next().expect("there is a first frame")
}

fn clone_batch(append: &AppendEntries) -> Batch {
    append.batch.clone().expect("the message has entries")
}

fn decode_all(reader: &mut FrameReader, mut stream: &[u8]) {
    while !stream.is_empty() {
        reader.fill(&mut stream, usize::MAX).expect("reading from a slice can't fail");
        while let Some(frame) = reader.next_frame().expect("the frame is valid") {
            black_box(frame.decode().expect("the frame is valid"));
        }
    }
}

fn append(criterion: &mut Criterion) {
    let append = frame_sized_append();
    let bytes = clone_batch(&append).bytes();
    let mut stream = BytesMut::new();
    encode_append_header(TERM, &append, &mut stream);
    stream.extend_from_slice(&bytes);

    let mut group = criterion.benchmark_group("append_64_kib");
    group.throughput(Throughput::Bytes(stream.len() as u64));
    let mut headers = BytesMut::new();
    group.bench_function("encode", |bencher| {
        bencher.iter(|| {
            encode_append_header(TERM, &append, &mut headers);
            let queued: (Bytes, Bytes) = (headers.split().freeze(), clone_batch(&append).bytes());
            black_box(queued)
        });
    });
    let mut reader = FrameReader::after_handshake(TrafficKind::Peers);
    group.bench_function("decode", |bencher| {
        bencher.iter(|| decode_all(&mut reader, &stream));
    });
    group.finish();
}

fn clients(criterion: &mut Criterion) {
    let command = [7; COMMAND_BYTES];
    let log_id = LogId::new(TERM, Index(9));
    let mut out = BytesMut::new();
    let mut group = criterion.benchmark_group("clients");
    group.throughput(Throughput::Elements(FRAMES_PER_ITERATION));
    group.bench_function("encode_reply", |bencher| {
        bencher.iter(|| {
            out.clear();
            for id in 0..FRAMES_PER_ITERATION {
                encode_write_reply(id, log_id, &[1; 9], &mut out);
            }
            black_box(out.len())
        });
    });
    let mut stream = BytesMut::new();
    for id in 0..FRAMES_PER_ITERATION {
        encode_write(id, 5_000, &command, &mut stream);
    }
    let mut reader = FrameReader::after_handshake(TrafficKind::Requests);
    group.bench_function("decode_request", |bencher| {
        bencher.iter(|| decode_all(&mut reader, &stream));
    });
    group.finish();
}

criterion_group!(benches, append, clients);
criterion_main!(benches);
