//! Measures the key-value state machine: applying writes, serving reads and scans, and serializing
//! a snapshot.

use std::hint::black_box;
use std::time::{Duration, Instant};

use bytes::BytesMut;
use criterion::{Criterion, Throughput, criterion_group, criterion_main};
use mimalloc::MiMalloc;
use raft_model::{Batch, BatchBuilder, EntryHeader, EntryKind, LogId, LogTime, Term};
use raft_state::kv::{Command, Machine, Operation, Query, Scan, SessionHeader, SessionId, State};

/// The same allocator as in `raft`.
#[global_allocator]
static ALLOCATOR: MiMalloc = MiMalloc;

/// How many keys the state machine holds before the measurements.
const KEY_COUNT: u64 = 100_000;

const VALUE_BYTES: usize = 256;

/// How many entries are encoded at a time, outside the measured time.
const BATCH_ENTRIES: u64 = 4096;

/// A state machine, with the buffers needed to feed it entries.
struct Fixture {
    machine: Machine,
    builder: BatchBuilder,
    rng_state: u64,
    response: BytesMut,
}

impl Fixture {
    fn prefilled() -> Fixture {
        let mut fixture = Fixture {
            machine: Machine::new(),
            builder: BatchBuilder::default(),
            rng_state: 0x2545_f491_4f6c_dd1d,
            response: BytesMut::new(),
        };
        let mut key_count = 0;
        while key_count < KEY_COUNT {
            let batch = fixture.next_batch(
                |_| {
                    key_count += 1;
                    key(key_count - 1)
                },
                None,
            );
            fixture.apply(&batch);
        }
        fixture
    }

    fn next_random(&mut self) -> u64 {
        self.rng_state ^= self.rng_state << 13;
        self.rng_state ^= self.rng_state >> 7;
        self.rng_state ^= self.rng_state << 17;
        self.rng_state
    }

    /// Encodes the next batch of puts. `choose_key` maps a random number to a key.
    fn next_batch(
        &mut self,
        mut choose_key: impl FnMut(u64) -> [u8; 16],
        session: Option<SessionId<'_>>,
    ) -> Batch {
        let applied = self.machine.applied().index;
        let mut command = Vec::new();
        for offset in 1..=BATCH_ENTRIES {
            let index = applied + offset;
            let key = choose_key(self.next_random());
            let value = [index.0 as u8; VALUE_BYTES];
            let session = session.map(|id| {
                // The log index serves as the sequence number, and the lowest pending one is 64
                // behind it.
                let lowest_seq = index.0.saturating_sub(64).max(1);
                SessionHeader { id, number: index.0, lowest: lowest_seq }
            });
            let operation = Operation::Put { key: &key, value: &value };
            command.clear();
            Command::Change { session, operation }.encode(&mut command);
            let id = LogId::new(Term(1), index);
            let header = EntryHeader { kind: EntryKind::COMMAND, id, time: LogTime(index.0) };
            self.builder.push(header, &command);
        }
        self.builder.take().expect("the batch is not empty")
    }

    fn apply(&mut self, batch: &Batch) {
        for entry in batch.iter() {
            self.response.clear();
            let result =
                self.machine.apply(entry, &mut self.response).expect("the command is valid");
            black_box(result);
        }
    }
}

fn key(number: u64) -> [u8; 16] {
    let text = format!("user:{number:011}");
    *text.as_bytes().first_chunk().expect("the key has 16 bytes")
}

/// Returns the time taken to apply `entry_count` entries. `make_batch` runs outside the measured
/// time.
fn time_apply(
    fixture: &mut Fixture,
    entry_count: u64,
    mut make_batch: impl FnMut(&mut Fixture) -> Batch,
) -> Duration {
    let mut remaining = entry_count;
    let mut elapsed = Duration::ZERO;
    while remaining > 0 {
        let batch = make_batch(fixture);
        let batch = batch
            .slice(batch.first().index, batch.first().index + (remaining.min(BATCH_ENTRIES) - 1))
            .expect("the slice is not empty");
        remaining -= batch.len() as u64;
        let start = Instant::now();
        fixture.apply(&batch);
        elapsed += start.elapsed();
    }
    elapsed
}

fn apply(criterion: &mut Criterion) {
    let mut group = criterion.benchmark_group("apply");
    group.throughput(Throughput::Elements(1));
    let existing_key = |random: u64| key(random % KEY_COUNT);
    group.bench_function("put_existing", |bencher| {
        let mut fixture = Fixture::prefilled();
        bencher.iter_custom(|entry_count| {
            time_apply(&mut fixture, entry_count, |fixture| fixture.next_batch(existing_key, None))
        });
    });
    group.bench_function("put_new", |bencher| {
        let mut fixture = Fixture::prefilled();
        bencher.iter_custom(|entry_count| {
            time_apply(&mut fixture, entry_count, |fixture| {
                fixture.next_batch(|random| key(random % 10_000_000_000), None)
            })
        });
    });
    group.bench_function("put_existing_in_session", |bencher| {
        let id = SessionId { name: b"bench", opened_at: LogTime(1) };
        let mut fixture = Fixture::prefilled();
        open_session(&mut fixture, id);
        bencher.iter_custom(|entry_count| {
            time_apply(&mut fixture, entry_count, |fixture| {
                fixture.next_batch(existing_key, Some(id))
            })
        });
    });
    // A view is a copy-on-write clone of the state. While one is alive, puts must copy shared tree
    // nodes.
    group.bench_function("put_existing_beside_views", |bencher| {
        let mut fixture = Fixture::prefilled();
        let mut view: Option<State> = None;
        bencher.iter_custom(|entry_count| {
            time_apply(&mut fixture, entry_count, |fixture| {
                view = Some(fixture.machine.view());
                fixture.next_batch(existing_key, None)
            })
        });
        drop(view);
    });
    group.finish();
}

fn open_session(fixture: &mut Fixture, id: SessionId<'_>) {
    let mut command = Vec::new();
    Command::OpenSession { id, timeout: None }.encode(&mut command);
    let index = fixture.machine.applied().index.next();
    let header = EntryHeader {
        kind: EntryKind::COMMAND,
        id: LogId::new(Term(1), index),
        time: LogTime(index.0),
    };
    fixture.builder.push(header, &command);
    let batch = fixture.builder.take().expect("the batch is not empty");
    fixture.apply(&batch);
}

fn read(criterion: &mut Criterion) {
    let mut fixture = Fixture::prefilled();
    let mut group = criterion.benchmark_group("read");
    group.bench_function("view", |bencher| bencher.iter(|| black_box(fixture.machine.view())));
    for (name, keys_only) in [("scan_1000", false), ("scan_1000_keys_only", true)] {
        group.throughput(Throughput::Elements(1000));
        group.bench_function(name, |bencher| {
            let mut response = BytesMut::new();
            let mut query = Vec::new();
            bencher.iter(|| {
                let from = key(fixture.next_random() % (KEY_COUNT - 1000));
                query.clear();
                response.clear();
                Query::Scan(Scan {
                    prefix: b"user:",
                    from: &from,
                    limit: 1000,
                    keys_only,
                    ..Scan::ALL
                })
                .encode(&mut query);
                fixture.machine.view().query(&query, &mut response).expect("the query is valid");
                black_box(response.len())
            });
        });
    }
    group.throughput(Throughput::Elements(1));
    group.bench_function("get", |bencher| {
        let mut response = BytesMut::new();
        let mut query = Vec::new();
        bencher.iter(|| {
            let key = key(fixture.next_random() % KEY_COUNT);
            query.clear();
            response.clear();
            Query::Get { keys: vec![&key] }.encode(&mut query);
            fixture.machine.query(&query, &mut response).expect("the query is valid");
            black_box(response.len())
        });
    });
    group.finish();
}

/// The number of snapshot bytes that the file thread requests in one step.
const CHUNK_BYTES: usize = 1 << 20;

fn snapshot(criterion: &mut Criterion) {
    let fixture = Fixture::prefilled();
    let mut group = criterion.benchmark_group("snapshot");
    group.throughput(Throughput::Bytes(CHUNK_BYTES as u64));
    group.bench_function("slice_1_mib", |bencher| {
        let mut image = fixture.machine.image();
        let mut chunk = BytesMut::with_capacity(CHUNK_BYTES);
        bencher.iter(|| {
            chunk.clear();
            if !image.next_chunk(&mut chunk, CHUNK_BYTES) {
                image = fixture.machine.image();
            }
            black_box(chunk.len())
        });
    });
    group.finish();
}

criterion_group!(benches, apply, read, snapshot);
criterion_main!(benches);
