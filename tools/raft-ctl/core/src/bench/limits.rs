//! Measures the limits of this machine (the disk of the data directory and a round trip over
//! loopback), so that a result can be read as a share of them.

use std::fs::{File, OpenOptions};
use std::io::{self, Read, Write};
use std::net::{Ipv4Addr, TcpListener, TcpStream};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::thread;
use std::time::{Duration, Instant};

use hdrhistogram::Histogram;
use rustix::fs::FallocateFlags;
use serde::Serialize;

/// The latency of a durable write, and the throughput of such writes.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct DiskLimits {
    pub(crate) directory: String,
    pub(crate) sync_p50_us: f64,
    pub(crate) sync_p99_us: f64,
    /// How many files were written at the same time in that measurement.
    pub(crate) sync_writers: u16,
    /// The throughput of large writes to one file.
    pub(crate) durable_bytes_per_second: f64,
    /// The throughput of each of three files that are written at the same time, as by three nodes
    /// on one disk.
    pub(crate) shared_bytes_per_second: f64,
}

/// The round trip of a message between two threads over loopback.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct LoopbackLimits {
    pub(crate) round_trip_p50_us: f64,
    pub(crate) round_trip_p99_us: f64,
}

/// The longest time for each measurement.
const EACH: Duration = Duration::from_millis(300);

/// The size of a small group commit.
const SMALL_BYTES: usize = 4096;

/// The size of a large group commit.
const LARGE_BYTES: usize = 4 << 20;

/// The size of the file, which is written repeatedly: a multiple of both sizes.
const FILE_BYTES: u64 = 64 << 20;

/// How many files are written at the same time, as by three nodes.
const WRITERS: u16 = 3;

const ROUND_TRIPS: usize = 2000;

/// Measures the disk that holds `directory`, or the nearest existing directory above it, in the way
/// the log uses it: each write goes to preallocated space, and is followed by a sync of the data.
pub(crate) fn disk(directory: &Path) -> io::Result<DiskLimits> {
    let directory = nearest(directory);
    // A busy disk may answer sooner than one that becomes idle between two syncs.
    let alone = syncs(&directory, 1)?;
    let together = syncs(&directory, WRITERS)?;
    let is_sooner = together.value_at_quantile(0.5) < alone.value_at_quantile(0.5);
    let (writers, syncs) = if is_sooner { (WRITERS, together) } else { (1, alone) };
    Ok(DiskLimits {
        sync_p50_us: quantile_us(&syncs, 0.5),
        sync_p99_us: quantile_us(&syncs, 0.99),
        sync_writers: writers,
        durable_bytes_per_second: rounded(bandwidth(&directory, 1)?),
        shared_bytes_per_second: rounded(bandwidth(&directory, WRITERS)?),
        directory: directory.display().to_string(),
    })
}

/// Measures small durable writes to this many files at the same time.
fn syncs(directory: &Path, writers: u16) -> io::Result<Histogram<u64>> {
    let all = side_by_side(directory, writers, SMALL_BYTES)?;
    Ok(all.into_iter().fold(microseconds(), |sum, (syncs, _)| sum + syncs))
}

/// Measures how many bytes per second large durable writes reach in each of this many files that
/// are written at the same time.
fn bandwidth(directory: &Path, writers: u16) -> io::Result<f64> {
    let all = side_by_side(directory, writers, LARGE_BYTES)?;
    let per_second = all.iter().map(|(syncs, time)| syncs.len() as f64 / time.as_secs_f64());
    Ok(per_second.sum::<f64>() * LARGE_BYTES as f64 / f64::from(writers))
}

/// Makes durable writes of this size to several files at the same time. Returns for each file the
/// latencies, and how long all of its writes took.
fn side_by_side(
    directory: &Path,
    writers: u16,
    size: usize,
) -> io::Result<Vec<(Histogram<u64>, Duration)>> {
    let write = |number| {
        let file = scratch(directory, number)?;
        let bytes = vec![0xa5; size];
        let mut syncs = microseconds();
        let began = Instant::now();
        while began.elapsed() < EACH {
            let start = Instant::now();
            file.write_all_at(&bytes, syncs.len() * size as u64 % FILE_BYTES)?;
            file.sync_data()?;
            record(&mut syncs, start.elapsed());
        }
        Ok((syncs, began.elapsed()))
    };
    thread::scope(|scope| {
        let threads: Vec<_> =
            (0..writers).map(|writer| scope.spawn(move || write(writer))).collect();
        let failed = |_| io::Error::other("a writing thread failed");
        threads.into_iter().map(|thread| thread.join().map_err(failed)?).collect()
    })
}

fn nearest(directory: &Path) -> PathBuf {
    let above = directory.ancestors().find(|path| path.is_dir());
    match above {
        Some(path) if path != Path::new("") => path.to_owned(),
        _ => PathBuf::from("."),
    }
}

/// A file without a name, so that nothing is left of it whatever happens. Its space is preallocated
/// and not written: zeros that are written through the page cache would make each later sync
/// slower.
fn scratch(directory: &Path, number: u16) -> io::Result<File> {
    let path = directory.join(format!(".raft-ctl-bench-{}-{number}", std::process::id()));
    let file = OpenOptions::new().write(true).create_new(true).open(&path)?;
    std::fs::remove_file(&path)?;
    rustix::fs::fallocate(&file, FallocateFlags::empty(), 0, FILE_BYTES)?;
    file.sync_all()?;
    Ok(file)
}

/// Measures a round trip of 64 bytes between two threads.
pub(crate) fn loopback() -> io::Result<LoopbackLimits> {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
    let address = listener.local_addr()?;
    let echo =
        thread::Builder::new().name("echo".to_owned()).spawn(move || -> io::Result<()> {
            let (mut stream, _) = listener.accept()?;
            stream.set_nodelay(true)?;
            let mut message = [0; 64];
            for _ in 0..ROUND_TRIPS {
                stream.read_exact(&mut message)?;
                stream.write_all(&message)?;
            }
            Ok(())
        })?;
    let mut stream = TcpStream::connect(address)?;
    stream.set_nodelay(true)?;
    stream.set_read_timeout(Some(Duration::from_secs(1)))?;
    let mut times = microseconds();
    let mut message = [0; 64];
    for _ in 0..ROUND_TRIPS {
        let start = Instant::now();
        stream.write_all(&message)?;
        stream.read_exact(&mut message)?;
        record(&mut times, start.elapsed());
    }
    echo.join().map_err(|_| io::Error::other("the echoing thread failed"))??;
    Ok(LoopbackLimits {
        round_trip_p50_us: quantile_us(&times, 0.5),
        round_trip_p99_us: quantile_us(&times, 0.99),
    })
}

/// The longest latency that can be recorded; longer ones count as this.
const MAX_TIME: Duration = Duration::from_secs(600);

/// Creates a histogram of latencies: nanoseconds from 100 on, with three significant digits.
pub(crate) fn microseconds() -> Histogram<u64> {
    Histogram::new_with_bounds(100, MAX_TIME.as_nanos() as u64, 3)
        .expect("the bounds are in order and three digits are allowed")
}

/// Records a latency.
pub(crate) fn record(histogram: &mut Histogram<u64>, latency: Duration) {
    record_many(histogram, latency, 1);
}

/// Records a latency that this many requests had.
pub(super) fn record_many(histogram: &mut Histogram<u64>, latency: Duration, count: u64) {
    histogram.saturating_record_n(u64::try_from(latency.as_nanos()).unwrap_or(u64::MAX), count);
}

/// The latency in microseconds that this share of all requests doesn't exceed.
pub(crate) fn quantile_us(histogram: &Histogram<u64>, share: f64) -> f64 {
    rounded(histogram.value_at_quantile(share) as f64 / 1000.0)
}

/// Rounds to one digit after the decimal point: the histogram isn't more exact.
pub(crate) fn rounded(number: f64) -> f64 {
    (number * 10.0).round() / 10.0
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_disk_is_measured_where_the_directory_will_be_and_nothing_is_left_there() {
        let directory = tempfile::tempdir().unwrap();
        let limits = disk(&directory.path().join("not/yet/there")).unwrap();
        assert_eq!(limits.directory, directory.path().display().to_string());
        assert!(limits.sync_p50_us > 0.0 && limits.sync_p50_us <= limits.sync_p99_us);
        assert!(limits.durable_bytes_per_second > 0.0 && limits.shared_bytes_per_second > 0.0);
        assert_eq!(std::fs::read_dir(directory.path()).unwrap().count(), 0);
    }

    #[test]
    fn a_round_trip_takes_some_time() {
        let limits = loopback().unwrap();
        assert!(limits.round_trip_p50_us > 0.0);
        assert!(limits.round_trip_p50_us <= limits.round_trip_p99_us);
    }
}
