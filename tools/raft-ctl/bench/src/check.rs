//! `check disk`: benchmarks a disk with the write pattern of a node's log.

use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::time::{Duration, Instant};
use std::{fs, io};

use hdrhistogram::Histogram;
use raft_ctl_args::CheckCommand;
use raft_ctl_core::error::CliError;
use raft_ctl_core::exit::Exit;
use raft_ctl_core::output::{self, Blob, ERROR_STYLE, JSON_VERSION, Output, SUCCESS_STYLE, styled};
use raft_ctl_core::progress::Progress;
use raft_storage::{AccessMode, Disk, DiskFile, FileSystemType, MappedRegion, RealDisk};
use serde::Serialize;

use crate::limits::{latency_histogram, quantile_us, record_latency};
use crate::values::{ValueGenerator, ValueTag};

/// The size of a log segment. A node needs free space for at least one open segment and two spares.
const SEGMENT_BYTES: u64 = 64 << 20;
const MIN_FREE_BYTES: u64 = 3 * SEGMENT_BYTES;

/// The alignment of blocks, as in docs/specs/file-formats.md.
const BLOCK_ALIGNMENT: usize = 512;

/// The sizes of a small group commit and of one under load.
const BLOCK_SIZES: [(&str, usize); 2] = [("small", 320), ("large", 65_536)];

/// Election timeout >= max(p99.9 sync latency * `P999_SYNC_FACTOR`, longest sync *
/// `MAX_SYNC_FACTOR`), so that a slow disk isn't mistaken for a stalled one.
const P999_SYNC_FACTOR: u32 = 20;
const MAX_SYNC_FACTOR: u32 = 3;
const MIN_ELECTION_TIMEOUT: Duration = Duration::from_millis(150);
const TIMEOUT_GRANULARITY: Duration = Duration::from_millis(50);

#[derive(Serialize)]
struct DiskReport<'a> {
    v: u32,
    /// Whether the disk is suitable for a node. If it isn't, `reasons` says why.
    fit: bool,
    directory: Blob<'a>,
    free_bytes: u64,
    preallocates: bool,
    syncs: Vec<SyncStats>,
    election_timeout_ms: u64,
    reasons: Vec<String>,
}

/// The latency of writing and syncing blocks of one size.
#[derive(Serialize)]
struct SyncStats {
    /// The name of the block size: `small` or `large`.
    blocks: &'static str,
    bytes: usize,
    count: u64,
    p50_us: f64,
    p99_us: f64,
    p999_us: f64,
    max_us: f64,
}

pub fn run(command: &CheckCommand, out: &mut Output) -> Result<Exit, CliError> {
    let CheckCommand::Disk { dir, time } = command;
    let io_error = |error: io::Error| CliError::file_io(dir, "measured", &error);
    let free_bytes = RealDisk.free_bytes(dir).map_err(io_error)?;
    let file_system = FileSystemType::of(dir).map_err(io_error)?;
    let mut progress = Progress::spinner("measuring the disk");
    let result = measure_disk(dir, *time);
    progress.clear();
    let (preallocates, histograms) = result.map_err(io_error)?;
    let report = build_report(dir, free_bytes, (file_system, preallocates), &histograms);
    if let Some(warning) = file_system.warning().filter(|_| file_system.depends_on_backing()) {
        output::print_note(&format!("{} {warning}", styled(output::WARNING_STYLE, "warning:")));
    }
    if out.is_json() {
        out.print_json(&report)?
    } else {
        print_report(&report, out)?
    }
    Ok(if report.fit { Exit::Success } else { Exit::NegativeResult })
}

/// Creates a scratch file and unlinks it immediately, so that nothing is left behind however the
/// process exits. The handles are for writes, for direct reads, and for querying the allocated size.
fn create_scratch_file(directory: &Path) -> io::Result<(impl DiskFile, impl DiskFile, fs::File)> {
    let path = directory.join(format!(".raft-ctl-check-{}", std::process::id()));
    let std_file = fs::File::options().write(true).create_new(true).open(&path)?;
    let disk_file = RealDisk.open(&path, AccessMode::Write);
    let direct_file = RealDisk.open(&path, AccessMode::ReadDirect);
    fs::remove_file(&path)?;
    Ok((disk_file?, direct_file?, std_file))
}

/// Returns whether the file system preallocates space, and a latency histogram for each block size.
fn measure_disk(directory: &Path, duration: Duration) -> io::Result<(bool, Vec<Histogram<u64>>)> {
    let (file, direct_file, std_file) = create_scratch_file(directory)?;
    file.allocate(SEGMENT_BYTES)?;
    file.sync()?;
    // A node can't start unless this works.
    direct_file.read_at(0, &mut [0; BLOCK_ALIGNMENT])?;
    // `st_blocks` is in units of 512 bytes, regardless of the file system's block size.
    let preallocates = std_file.metadata()?.blocks() * 512 >= SEGMENT_BYTES;
    let mut region = file.map(SEGMENT_BYTES as usize)?;
    let mut histograms = Vec::new();
    let mut offset = 0;
    for (_, block_size) in BLOCK_SIZES {
        let mut blocks = ValueGenerator::new(block_size);
        let mut latencies = latency_histogram();
        let phase_start = Instant::now();
        while phase_start.elapsed() < duration / BLOCK_SIZES.len() as u32 {
            if offset + block_size > SEGMENT_BYTES as usize {
                offset = 0;
            }
            let block = blocks.value(ValueTag(latencies.len()));
            let start = Instant::now();
            region.store(offset, block)?;
            region.sync(offset, block_size)?;
            record_latency(&mut latencies, start.elapsed());
            offset = (offset + block_size).next_multiple_of(BLOCK_ALIGNMENT);
        }
        histograms.push(latencies);
    }
    Ok((preallocates, histograms))
}

fn build_report<'a>(
    directory: &'a Path,
    free_bytes: u64,
    (file_system, preallocates): (FileSystemType, bool),
    histograms: &[Histogram<u64>],
) -> DiskReport<'a> {
    let mut reasons =
        Vec::from_iter(file_system.warning().filter(|_| !file_system.depends_on_backing()));
    if !preallocates {
        reasons.push(
            "the file system doesn't preallocate space: a full disk would kill the node in the \
             middle of a write"
                .to_owned(),
        );
    }
    if free_bytes < MIN_FREE_BYTES {
        let free = output::format_bytes(free_bytes);
        let required = output::format_bytes(MIN_FREE_BYTES);
        reasons.push(format!("{free} are free, and the log alone needs {required}"));
    }
    let syncs = BLOCK_SIZES.iter().zip(histograms).map(|((blocks, bytes), latencies)| SyncStats {
        blocks,
        bytes: *bytes,
        count: latencies.len(),
        p50_us: quantile_us(latencies, 0.5),
        p99_us: quantile_us(latencies, 0.99),
        p999_us: quantile_us(latencies, 0.999),
        max_us: quantile_us(latencies, 1.0),
    });
    DiskReport {
        v: JSON_VERSION,
        fit: reasons.is_empty(),
        directory: Blob(directory.as_os_str().as_bytes()),
        free_bytes,
        preallocates,
        syncs: syncs.collect(),
        election_timeout_ms: recommended_election_timeout(histograms).as_millis() as u64,
        reasons,
    }
}

/// The minimum election timeout that is recommended for these sync latencies.
fn recommended_election_timeout(histograms: &[Histogram<u64>]) -> Duration {
    let latency_at = |latencies: &Histogram<u64>, quantile| {
        Duration::from_nanos(latencies.value_at_quantile(quantile))
    };
    let lower_bounds = histograms.iter().flat_map(|latencies| {
        [
            latency_at(latencies, 0.999) * P999_SYNC_FACTOR,
            latency_at(latencies, 1.0) * MAX_SYNC_FACTOR,
        ]
    });
    let timeout = lower_bounds.max().unwrap_or_default().max(MIN_ELECTION_TIMEOUT);
    let steps = timeout.as_nanos().div_ceil(TIMEOUT_GRANULARITY.as_nanos());
    TIMEOUT_GRANULARITY * u32::try_from(steps).unwrap_or(u32::MAX)
}

fn print_report(report: &DiskReport<'_>, out: &mut Output) -> Result<(), CliError> {
    for sync in &report.syncs {
        out.print_line(format!(
            "store and sync of {:>6} bytes  p50 {:.0} us  p99 {:.0} us  p99.9 {:.0} us  longest \
             {:.0} us  ({} of them)",
            output::format_count(sync.bytes as u64),
            sync.p50_us,
            sync.p99_us,
            sync.p999_us,
            sync.max_us,
            output::format_count(sync.count),
        ))?;
    }
    let verb = if report.preallocates { "preallocates" } else { "doesn't preallocate" };
    out.print_line(format!(
        "{} free, the file system {verb} space",
        output::format_bytes(report.free_bytes)
    ))?;
    let timeout = report.election_timeout_ms;
    out.print_wrapped(&format!("ElectionTimeout: {timeout} ms or more for this disk"), 2)?;
    for reason in &report.reasons {
        out.print_wrapped(&format!("{}  {reason}", styled(ERROR_STYLE, "not fit")), 2)?;
    }
    if report.fit {
        out.print_line(styled(SUCCESS_STYLE, "fit"))?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn histogram_from_millis(milliseconds: &[u64]) -> Histogram<u64> {
        let mut latencies = latency_histogram();
        milliseconds
            .iter()
            .for_each(|millis| record_latency(&mut latencies, Duration::from_millis(*millis)));
        latencies
    }

    #[test]
    fn unsupported_file_system_is_unfit_even_if_fast() {
        let histograms = [histogram_from_millis(&[1]), histogram_from_millis(&[1])];
        let report_for = |fs_magic| {
            build_report(
                Path::new("/data"),
                u64::MAX,
                (FileSystemType(fs_magic), true),
                &histograms,
            )
        };
        for (fs_magic, name) in [(0x9123_683e, "btrfs"), (0x2fc1_2fc1, "ZFS"), (0x6969, "NFS")] {
            let report = report_for(fs_magic);
            assert!(!report.fit && report.reasons[0].starts_with(name), "{:?}", report.reasons);
        }
        let ext4 = 0xef53;
        let xfs = 0x5846_5342;
        let (overlayfs, fuse) = (0x794c_7630, 0x6573_5546);
        assert!([overlayfs, fuse].iter().all(|magic| FileSystemType(*magic).warning().is_some()));
        for fs_magic in [ext4, xfs, overlayfs, fuse] {
            assert!(report_for(fs_magic).fit);
        }
    }

    #[test]
    fn election_timeout_scales_with_tail_latency_and_has_a_minimum() {
        assert_eq!(
            recommended_election_timeout(&[histogram_from_millis(&[0, 0, 1])]),
            MIN_ELECTION_TIMEOUT
        );
        // 20 * p99.9.
        let timeout = recommended_election_timeout(&[
            histogram_from_millis(&[1]),
            histogram_from_millis(&vec![20; 2000]),
        ]);
        assert!((400..=450).contains(&timeout.as_millis()), "{timeout:?}");
        // A single outlier gets the smaller factor.
        let mut mostly_fast = vec![1; 5000];
        mostly_fast.push(300);
        let timeout = recommended_election_timeout(&[histogram_from_millis(&mostly_fast)]);
        assert!((900..=950).contains(&timeout.as_millis()), "{timeout:?}");
    }
}
