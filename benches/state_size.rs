//! Measures a large state: the resident memory per key, and the CPU time needed to build the state,
//! serialize it as a snapshot, and load it.
//!
//! `cargo bench --bench state_size -- 10000000` sets the number of keys (one million by default).
//! Each insertion order runs in its own process, so that its memory can be measured.
//!
//! `cargo bench --bench state_size -- turns 10000000` measures how much a live copy-on-write
//! snapshot image slows down an event loop iteration, with the host's jitter filtered out.

#[path = "snapshots/timing.rs"]
#[expect(dead_code, reason = "only the snapshots benchmark uses the whole module")]
mod timing;

use std::process::Command as Process;
use std::time::Duration;
use std::{env, fs, process};

use bytes::BytesMut;
use mimalloc::MiMalloc;
use raft_model::{
    Batch, BatchBuilder, EntryHeader, EntryKind, LogId, LogTime, MAX_CHUNK_BYTES, Term,
};
use raft_state::kv::{Command, Loader, Machine, Operation};
use timing::{mix64, thread_cpu_time};

/// The same allocator as in `raft`.
#[global_allocator]
static ALLOCATOR: MiMalloc = MiMalloc;

const VALUE_BYTES: usize = 100;

/// How many entries are encoded at a time, outside the measured time.
const BATCH_ENTRIES: u64 = 4096;

/// The order in which keys are written.
#[derive(Clone, Copy)]
enum KeyOrder {
    Random,
    Ascending,
    Descending,
}

impl KeyOrder {
    const ALL: [(&str, KeyOrder); 3] = [
        ("random", KeyOrder::Random),
        ("ascending", KeyOrder::Ascending),
        ("descending", KeyOrder::Descending),
    ];

    /// Returns a unique 16-byte key for `position`.
    fn key(self, position: u64) -> [u8; 16] {
        let text = match self {
            KeyOrder::Random => format!("{:016x}", mix64(position)),
            KeyOrder::Ascending => format!("{position:016}"),
            KeyOrder::Descending => format!("{:016}", u64::from(u32::MAX) - position),
        };
        *text.as_bytes().first_chunk().expect("the key has 16 bytes")
    }
}

/// A state machine, with the buffers needed to feed it entries.
#[derive(Default)]
struct Fixture {
    machine: Machine,
    builder: BatchBuilder,
    response: BytesMut,
}

impl Fixture {
    /// Puts `count` keys, and returns the CPU time taken to apply them.
    fn put_keys(&mut self, count: u64, mut key_at: impl FnMut(u64) -> [u8; 16]) -> Duration {
        let mut elapsed = Duration::ZERO;
        let mut position = 0;
        while position < count {
            let batch_end = count.min(position + BATCH_ENTRIES);
            let batch = self.encode_batch((position..batch_end).map(&mut key_at));
            position = batch_end;
            let start = thread_cpu_time();
            for entry in batch.iter() {
                self.response.clear();
                self.machine.apply(entry, &mut self.response).expect("the command is valid");
            }
            elapsed += thread_cpu_time() - start;
        }
        elapsed
    }

    fn encode_batch(&mut self, keys: impl Iterator<Item = [u8; 16]>) -> Batch {
        let mut command = Vec::new();
        let mut index = self.machine.applied().index;
        for key in keys {
            index = index.next();
            let value = [index.0 as u8; VALUE_BYTES];
            command.clear();
            let operation = Operation::Put { key: &key, value: &value };
            Command::Change { session: None, operation }.encode(&mut command);
            let id = LogId::new(Term(1), index);
            let header = EntryHeader { kind: EntryKind::COMMAND, id, time: LogTime(index.0) };
            self.builder.push(header, &command);
        }
        self.builder.take().expect("the batch is not empty")
    }
}

/// The resident memory of this process, in bytes.
fn resident_bytes() -> f64 {
    let text = fs::read_to_string("/proc/self/statm").expect("failed to read /proc/self/statm");
    let pages = text.split(' ').nth(1).and_then(|pages| pages.parse::<u64>().ok());
    pages.expect("the second number is the resident pages") as f64 * 4096.0
}

fn nanos_per_op(elapsed: Duration, count: u64) -> f64 {
    elapsed.as_nanos() as f64 / count as f64
}

fn measure_key_order(name: &str, order: KeyOrder, key_count: u64) {
    let per_key = |snapshot_bytes: f64| snapshot_bytes / key_count as f64;
    let rss_before_fill = resident_bytes();
    let mut fixture = Fixture::default();
    let elapsed = fixture.put_keys(key_count, |position| order.key(position));
    let rss_after_fill = resident_bytes();
    println!(
        "{name}: {:.0} ns per put, {:.1} resident bytes per key",
        nanos_per_op(elapsed, key_count),
        per_key(rss_after_fill - rss_before_fill)
    );

    let (mut image, mut loader) = (fixture.machine.image(), Loader::new());
    let (mut write_time, mut load_time, mut snapshot_bytes) = (Duration::ZERO, Duration::ZERO, 0);
    let mut chunk = BytesMut::new();
    let mut has_more = true;
    while has_more {
        chunk.clear();
        let start = thread_cpu_time();
        has_more = image.next_chunk(&mut chunk, MAX_CHUNK_BYTES);
        write_time += thread_cpu_time() - start;
        snapshot_bytes += chunk.len();
        let start = thread_cpu_time();
        loader.feed(&chunk).expect("the snapshot is valid");
        load_time += thread_cpu_time() - start;
    }
    let loaded_state = loader.finish().expect("the snapshot is complete");
    println!(
        "  snapshot, per key: {:.1} bytes; {:.0} ns to write, {:.0} ns to load; {:.1} resident \
         bytes after loading",
        per_key(snapshot_bytes as f64),
        nanos_per_op(write_time, key_count),
        nanos_per_op(load_time, key_count),
        per_key(resident_bytes() - rss_after_fill)
    );

    // Drop the image, so that the baseline puts don't pay for copy-on-write.
    drop(image);
    let put_count = key_count / 10;
    let random_key = |position: u64| order.key(mix64(position + 1) % key_count);
    let time_without_view = fixture.put_keys(put_count, random_key);
    let rss_before_view = resident_bytes();
    let view = fixture.machine.view();
    let time_with_view = fixture.put_keys(put_count, random_key);
    println!(
        "  puts of a tenth of the keys: {:.0} ns each; with a live image {:.0} ns and {:.0} \
         extra resident bytes each",
        nanos_per_op(time_without_view, put_count),
        nanos_per_op(time_with_view, put_count),
        (resident_bytes() - rss_before_view) / put_count as f64
    );
    drop((view, loaded_state));
}

/// The number of iterations measured after an image is taken, and the number of entries that the
/// event loop applies in one iteration.
const ITERATION_COUNT: u64 = 200;
const ENTRIES_PER_ITERATION: u64 = 512;

/// How often the same iterations are measured.
const REPETITION_COUNT: usize = 15;

/// Repeatedly measures the same iterations, both without an image and with one taken in the first
/// iteration. The host's jitter hits different iterations each time, so an iteration's minimum time
/// is its real cost. Reports the most expensive iteration.
fn measure_iterations(key_count: u64) {
    let mut fixture = Fixture::default();
    fixture.put_keys(key_count, |position| KeyOrder::Random.key(position));
    let mut min_times_by_mode = [
        vec![Duration::MAX; ITERATION_COUNT as usize],
        vec![Duration::MAX; ITERATION_COUNT as usize],
    ];
    for _ in 0..REPETITION_COUNT {
        for (has_image, min_times) in min_times_by_mode.iter_mut().enumerate() {
            let mut image = None;
            for (iteration, min_time) in (0..).zip(min_times.iter_mut()) {
                let start = thread_cpu_time();
                if has_image == 1 && iteration == 0 {
                    image = Some(fixture.machine.image());
                }
                let elapsed = thread_cpu_time() - start;
                let first_position = iteration * ENTRIES_PER_ITERATION;
                let random_key = |position| {
                    KeyOrder::Random.key(mix64(first_position + position + 1) % key_count)
                };
                *min_time =
                    (*min_time).min(elapsed + fixture.put_keys(ENTRIES_PER_ITERATION, random_key));
            }
            drop(image);
        }
    }
    let [without_image, with_image] = min_times_by_mode;
    let longest = |times: &[Duration]| times.iter().max().copied().unwrap_or_default();
    let overhead: Vec<Duration> = with_image
        .iter()
        .zip(&without_image)
        .map(|(with_image, without_image)| with_image.saturating_sub(*without_image))
        .collect();
    println!(
        "longest iteration of {ENTRIES_PER_ITERATION} puts: {} us, with a live image {} us; the \
         image adds at most {} us",
        longest(&without_image).as_micros(),
        longest(&with_image).as_micros(),
        longest(&overhead).as_micros()
    );
}

fn main() {
    let args: Vec<String> = env::args().skip(1).filter(|arg| !arg.starts_with("--")).collect();
    let key_count = args.iter().find_map(|arg| arg.parse().ok()).unwrap_or(1_000_000);
    if args.iter().any(|arg| arg == "turns") {
        return measure_iterations(key_count);
    }
    let selected_order = KeyOrder::ALL.iter().find(|(name, _)| args.iter().any(|arg| arg == name));
    if let Some((name, order)) = selected_order {
        return measure_key_order(name, *order, key_count);
    }
    println!("{key_count} keys of 16 bytes with values of {VALUE_BYTES} bytes");
    for (name, _) in KeyOrder::ALL {
        let program = env::current_exe().expect("failed to locate the current executable");
        let status = Process::new(program).arg(name).arg(key_count.to_string()).status();
        if !status.is_ok_and(|status| status.success()) {
            process::exit(1);
        }
    }
}
