//! Measures the limits of this host (the disk of the data directory and a loopback round trip) as a
//! baseline for benchmark results. Also provides helpers for latency histograms.

use std::fs::{File, OpenOptions};
use std::io::{self, Read, Write};
use std::net::{Ipv4Addr, TcpListener, TcpStream};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::thread;
use std::time::{Duration, Instant};

use hdrhistogram::Histogram;
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use serde::Serialize;

/// The latency of a durable write, and the throughput of such writes.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct DiskLimits {
    pub(crate) directory: String,
    pub(crate) sync_p50_us: f64,
    pub(crate) sync_p99_us: f64,
    /// The number of concurrent writers with which the sync latency was measured.
    pub(crate) sync_writers: u16,
    /// The throughput of large writes to one file.
    pub(crate) durable_bytes_per_second: f64,
    /// The per-file throughput with three concurrent writers, which models three nodes on one disk.
    pub(crate) shared_bytes_per_second: f64,
}

/// The round trip of a message between two threads over loopback.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct LoopbackLimits {
    pub(crate) round_trip_p50_us: f64,
    pub(crate) round_trip_p99_us: f64,
}

/// The duration of each disk measurement.
const MEASUREMENT_DURATION: Duration = Duration::from_millis(300);

/// The size of a small group commit.
const SMALL_WRITE_BYTES: usize = 4096;

/// The size of a large group commit.
const LARGE_WRITE_BYTES: usize = 4 << 20;

/// The size of the scratch file, which is overwritten cyclically. It is a multiple of both write
/// sizes.
const SCRATCH_FILE_BYTES: u64 = 64 << 20;

/// The number of concurrent writers, which models three nodes on one disk.
const WRITER_COUNT: u16 = 3;

const ROUND_TRIP_COUNT: usize = 2000;

/// Measures the disk that holds `directory` or its nearest existing ancestor. Like the log, it
/// writes to preallocated space and syncs the data after each write.
pub(crate) fn measure_disk(directory: &Path) -> io::Result<DiskLimits> {
    let directory = nearest_existing_dir(directory);
    // A busy disk may respond faster than one that becomes idle between syncs.
    let single = measure_sync_latency(&directory, 1)?;
    let concurrent = measure_sync_latency(&directory, WRITER_COUNT)?;
    let is_concurrent_faster = concurrent.value_at_quantile(0.5) < single.value_at_quantile(0.5);
    let (writer_count, latencies) =
        if is_concurrent_faster { (WRITER_COUNT, concurrent) } else { (1, single) };
    Ok(DiskLimits {
        sync_p50_us: quantile_us(&latencies, 0.5),
        sync_p99_us: quantile_us(&latencies, 0.99),
        sync_writers: writer_count,
        durable_bytes_per_second: round_to_tenth(measure_bandwidth(&directory, 1)?),
        shared_bytes_per_second: round_to_tenth(measure_bandwidth(&directory, WRITER_COUNT)?),
        directory: directory.display().to_string(),
    })
}

/// Measures the latency of small durable writes to `writer_count` files concurrently.
fn measure_sync_latency(directory: &Path, writer_count: u16) -> io::Result<Histogram<u64>> {
    let results = run_writers(directory, writer_count, SMALL_WRITE_BYTES)?;
    Ok(results.into_iter().fold(latency_histogram(), |sum, (latencies, _)| sum + latencies))
}

/// Measures the per-file throughput, in bytes per second, of large durable writes to `writer_count`
/// files concurrently.
fn measure_bandwidth(directory: &Path, writer_count: u16) -> io::Result<f64> {
    let results = run_writers(directory, writer_count, LARGE_WRITE_BYTES)?;
    let write_rates =
        results.iter().map(|(latencies, elapsed)| latencies.len() as f64 / elapsed.as_secs_f64());
    Ok(write_rates.sum::<f64>() * LARGE_WRITE_BYTES as f64 / f64::from(writer_count))
}

/// Makes durable writes of `size` bytes to several files concurrently. Returns the latencies and
/// the total elapsed time for each file.
fn run_writers(
    directory: &Path,
    writer_count: u16,
    size: usize,
) -> io::Result<Vec<(Histogram<u64>, Duration)>> {
    let run_writer = |writer_id| {
        let file = create_scratch_file(directory, writer_id)?;
        // Repeated bytes would flatter a disk that compresses.
        let mut noise = vec![0_u8; LARGE_WRITE_BYTES];
        SmallRng::seed_from_u64(u64::from(writer_id)).fill(&mut noise[..]);
        let mut latencies = latency_histogram();
        let run_start = Instant::now();
        while run_start.elapsed() < MEASUREMENT_DURATION {
            let offset = latencies.len() * size as u64 % SCRATCH_FILE_BYTES;
            let start = Instant::now();
            file.write_all_at(&noise[offset as usize % LARGE_WRITE_BYTES..][..size], offset)?;
            file.sync_data()?;
            record_latency(&mut latencies, start.elapsed());
        }
        Ok((latencies, run_start.elapsed()))
    };
    thread::scope(|scope| {
        let threads: Vec<_> =
            (0..writer_count).map(|writer| scope.spawn(move || run_writer(writer))).collect();
        let join_error = |_| io::Error::other("a writing thread failed");
        threads.into_iter().map(|thread| thread.join().map_err(join_error)?).collect()
    })
}

fn nearest_existing_dir(directory: &Path) -> PathBuf {
    let ancestor = directory.ancestors().find(|path| path.is_dir());
    match ancestor {
        Some(path) if path != Path::new("") => path.to_owned(),
        _ => PathBuf::from("."),
    }
}

/// Creates an unlinked file, so that nothing is left behind however the process exits. Its space is
/// preallocated rather than zero-filled, since writing zeros through the page cache would slow down
/// every later sync.
fn create_scratch_file(directory: &Path, writer_id: u16) -> io::Result<File> {
    let path = directory.join(format!(".raft-ctl-bench-{}-{writer_id}", std::process::id()));
    let file = OpenOptions::new().write(true).create_new(true).open(&path)?;
    std::fs::remove_file(&path)?;
    raft_storage::preallocate(&file, SCRATCH_FILE_BYTES)?;
    file.sync_all()?;
    Ok(file)
}

/// Measures a round trip of 64 bytes between two threads.
pub(crate) fn measure_loopback() -> io::Result<LoopbackLimits> {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
    let address = listener.local_addr()?;
    let echo_thread =
        thread::Builder::new().name("echo".to_owned()).spawn(move || -> io::Result<()> {
            let (mut stream, _) = listener.accept()?;
            stream.set_nodelay(true)?;
            let mut message = [0; 64];
            for _ in 0..ROUND_TRIP_COUNT {
                stream.read_exact(&mut message)?;
                stream.write_all(&message)?;
            }
            Ok(())
        })?;
    let mut stream = TcpStream::connect(address)?;
    stream.set_nodelay(true)?;
    stream.set_read_timeout(Some(Duration::from_secs(1)))?;
    let mut latencies = latency_histogram();
    let mut message = [0; 64];
    for _ in 0..ROUND_TRIP_COUNT {
        let start = Instant::now();
        stream.write_all(&message)?;
        stream.read_exact(&mut message)?;
        record_latency(&mut latencies, start.elapsed());
    }
    echo_thread.join().map_err(|_| io::Error::other("the echoing thread failed"))??;
    Ok(LoopbackLimits {
        round_trip_p50_us: quantile_us(&latencies, 0.5),
        round_trip_p99_us: quantile_us(&latencies, 0.99),
    })
}

/// The highest recordable latency. Larger values are clamped to it.
const MAX_LATENCY: Duration = Duration::from_secs(600);

/// Creates a latency histogram in nanoseconds, with a lower bound of 100 ns and three significant
/// digits.
pub(crate) fn latency_histogram() -> Histogram<u64> {
    Histogram::new_with_bounds(100, MAX_LATENCY.as_nanos() as u64, 3)
        .expect("the bounds are in order and three digits are allowed")
}

/// Records a latency.
pub(crate) fn record_latency(histogram: &mut Histogram<u64>, latency: Duration) {
    record_latency_n(histogram, latency, 1);
}

/// Records the same latency `count` times.
pub(super) fn record_latency_n(histogram: &mut Histogram<u64>, latency: Duration, count: u64) {
    histogram.saturating_record_n(u64::try_from(latency.as_nanos()).unwrap_or(u64::MAX), count);
}

/// Returns the latency at `quantile`, in microseconds.
pub(crate) fn quantile_us(histogram: &Histogram<u64>, quantile: f64) -> f64 {
    round_to_tenth(histogram.value_at_quantile(quantile) as f64 / 1000.0)
}

/// Rounds to one decimal place, since the histogram is no more precise than that.
pub(crate) fn round_to_tenth(value: f64) -> f64 {
    (value * 10.0).round() / 10.0
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn disk_measurement_uses_nearest_ancestor_and_leaves_no_files() {
        let directory = tempfile::tempdir().unwrap();
        let limits = measure_disk(&directory.path().join("not/yet/there")).unwrap();
        assert_eq!(limits.directory, directory.path().display().to_string());
        assert!(limits.sync_p50_us > 0.0 && limits.sync_p50_us <= limits.sync_p99_us);
        assert!(limits.durable_bytes_per_second > 0.0 && limits.shared_bytes_per_second > 0.0);
        assert_eq!(std::fs::read_dir(directory.path()).unwrap().count(), 0);
    }

    #[test]
    fn loopback_latency_is_positive() {
        let limits = measure_loopback().unwrap();
        assert!(limits.round_trip_p50_us > 0.0);
        assert!(limits.round_trip_p50_us <= limits.round_trip_p99_us);
    }
}
