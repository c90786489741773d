//! `check disk`: measure a disk the way a node's log uses it.

use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::time::{Duration, Instant};
use std::{fs, io};

use hdrhistogram::Histogram;
use raft_ctl_args::CheckCommand;
use raft_storage::{Access, Disk, DiskFile, RealDisk, Region};
use rustix::fs::statfs;
use serde::Serialize;

use crate::bench::limits::{microseconds, quantile_us, record};
use crate::error::CliError;
use crate::exit::Exit;
use crate::output::{self, BAD, Blob, GOOD, Output, VERSION, styled};
use crate::progress::Progress;

/// The size of a log segment, and the space that a node needs at least: for one open segment and two
/// spare ones.
const SEGMENT_BYTES: u64 = 64 << 20;
const LEAST_FREE_BYTES: u64 = 3 * SEGMENT_BYTES;

/// The alignment of blocks, as in docs/file-formats.md.
const ALIGNMENT: usize = 512;

/// The sizes of a small group commit and of one under load.
const BLOCKS: [(&str, usize); 2] = [("small", 320), ("large", 65_536)];

/// The election timeout is at least this multiple of the 99.9th percentile of all syncs, and this
/// multiple of the longest one: a slow disk must not be taken for one that has stopped.
const QUANTILE_TIMES: u32 = 20;
const MAX_TIMES: u32 = 3;
const LEAST_TIMEOUT: Duration = Duration::from_millis(150);
const ROUNDED_TO: Duration = Duration::from_millis(50);

#[derive(Serialize)]
struct CheckObject<'a> {
    v: u32,
    fit: bool,
    directory: Blob<'a>,
    free_bytes: u64,
    preallocates: bool,
    syncs: Vec<SyncObject>,
    election_timeout_ms: u64,
    reasons: Vec<String>,
}

/// How long it takes to store and sync a block.
#[derive(Serialize)]
struct SyncObject {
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
    let failed = |error: io::Error| CliError::file(dir, "measured", &error);
    let free_bytes = RealDisk.free_bytes(dir).map_err(failed)?;
    let file_system = statfs(dir).map_err(|error| failed(error.into()))?.f_type as u32;
    let mut progress = Progress::waiting("measuring the disk");
    let measured = measure(dir, *time);
    progress.clear();
    let (preallocates, all) = measured.map_err(failed)?;
    let object = judge(dir, free_bytes, (file_system, preallocates), &all);
    match out.is_json() {
        true => out.json(&object)?,
        false => text(&object, out)?,
    }
    Ok(if object.fit { Exit::Done } else { Exit::Negative })
}

/// Creates a file to measure with, and removes its name at once, so that nothing is left however
/// the process ends. The second handle shows how much space the file takes.
fn scratch(directory: &Path) -> io::Result<(impl DiskFile, fs::File)> {
    let path = directory.join(format!(".raft-ctl-check-{}", std::process::id()));
    let created = fs::File::options().write(true).create_new(true).open(&path)?;
    let opened = RealDisk.open(&path, Access::Write);
    fs::remove_file(&path)?;
    Ok((opened?, created))
}

/// Whether the file system preallocates space, and how long each size of block takes.
fn measure(directory: &Path, time: Duration) -> io::Result<(bool, Vec<Histogram<u64>>)> {
    let (file, same) = scratch(directory)?;
    file.allocate(SEGMENT_BYTES)?;
    file.sync()?;
    // In units of 512 bytes, whatever the block size of the file system is.
    let preallocates = same.metadata()?.blocks() * 512 >= SEGMENT_BYTES;
    let mut region = file.map(SEGMENT_BYTES as usize)?;
    let mut all = Vec::new();
    let mut at = 0;
    for (_, bytes) in BLOCKS {
        let block = vec![0xa5; bytes];
        let mut took = microseconds();
        let begun = Instant::now();
        while begun.elapsed() < time / BLOCKS.len() as u32 {
            if at + bytes > SEGMENT_BYTES as usize {
                at = 0;
            }
            let start = Instant::now();
            region.store(at, &block)?;
            region.sync(at, bytes)?;
            record(&mut took, start.elapsed());
            at = (at + bytes).next_multiple_of(ALIGNMENT);
        }
        all.push(took);
    }
    Ok((preallocates, all))
}

/// Why a node can't rely on a file system of this type, if it can't. This covers requirements of
/// docs/file-formats.md and docs/containers.md that can't be measured.
fn unsupported(file_system: u32) -> Option<String> {
    // The magic numbers are those that `statfs(2)` lists.
    let (name, why) = match file_system {
        0xca45_1a4e => ("bcachefs", COPIES_ON_WRITE),
        0x9123_683e => ("btrfs", COPIES_ON_WRITE),
        0x2fc1_2fc1 => ("ZFS", COPIES_ON_WRITE),
        0x00c3_6400 => ("Ceph", OVER_NETWORK),
        // CIFS, SMB and SMB2.
        0xff53_4d42 | 0x517b | 0xfe53_4d42 => ("SMB", OVER_NETWORK),
        0x6969 => ("NFS", OVER_NETWORK),
        0x8584_58f6 => ("ramfs", IN_MEMORY),
        0x0102_1994 => ("tmpfs", IN_MEMORY),
        _ => return None,
    };
    Some(format!("{name} isn't supported: {why}"))
}

const COPIES_ON_WRITE: &str = "it doesn't write to the blocks that it has preallocated, so a \
                               full disk would kill the node in the middle of a write. Use ext4 or \
                               XFS";
const OVER_NETWORK: &str = "a network file system can't promise that synced data is on the disk. \
                            Use a local disk";
const IN_MEMORY: &str = "it keeps files in memory, and a restart of the host loses them";

fn judge<'a>(
    directory: &'a Path,
    free_bytes: u64,
    (file_system, preallocates): (u32, bool),
    all: &[Histogram<u64>],
) -> CheckObject<'a> {
    let mut reasons = Vec::from_iter(unsupported(file_system));
    if !preallocates {
        reasons.push(
            "the file system doesn't preallocate space: a full disk would kill the node in the \
             middle of a write"
                .to_owned(),
        );
    }
    if free_bytes < LEAST_FREE_BYTES {
        let free = output::bytes(free_bytes);
        let least = output::bytes(LEAST_FREE_BYTES);
        reasons.push(format!("{free} are free, and the log alone needs {least}"));
    }
    let syncs = BLOCKS.iter().zip(all).map(|((blocks, bytes), took)| SyncObject {
        blocks,
        bytes: *bytes,
        count: took.len(),
        p50_us: quantile_us(took, 0.5),
        p99_us: quantile_us(took, 0.99),
        p999_us: quantile_us(took, 0.999),
        max_us: quantile_us(took, 1.0),
    });
    CheckObject {
        v: VERSION,
        fit: reasons.is_empty(),
        directory: Blob(directory.as_os_str().as_bytes()),
        free_bytes,
        preallocates,
        syncs: syncs.collect(),
        election_timeout_ms: election_timeout(all).as_millis() as u64,
        reasons,
    }
}

/// The smallest sensible election timeout.
fn election_timeout(all: &[Histogram<u64>]) -> Duration {
    let at = |took: &Histogram<u64>, share| Duration::from_nanos(took.value_at_quantile(share));
    let wanted =
        all.iter().flat_map(|took| [at(took, 0.999) * QUANTILE_TIMES, at(took, 1.0) * MAX_TIMES]);
    let wanted = wanted.max().unwrap_or_default().max(LEAST_TIMEOUT);
    let steps = wanted.as_nanos().div_ceil(ROUNDED_TO.as_nanos());
    ROUNDED_TO * u32::try_from(steps).unwrap_or(u32::MAX)
}

fn text(object: &CheckObject<'_>, out: &mut Output) -> Result<(), CliError> {
    for sync in &object.syncs {
        out.line(format!(
            "store and sync of {:>6} bytes  p50 {:.0} us  p99 {:.0} us  p99.9 {:.0} us  longest \
             {:.0} us  ({} of them)",
            output::count(sync.bytes as u64),
            sync.p50_us,
            sync.p99_us,
            sync.p999_us,
            sync.max_us,
            output::count(sync.count),
        ))?;
    }
    let does = if object.preallocates { "preallocates" } else { "doesn't preallocate" };
    out.line(format!("{} free, the file system {does} space", output::bytes(object.free_bytes)))?;
    let timeout = object.election_timeout_ms;
    out.words(&format!("ElectionTimeout: {timeout} ms or more for this disk"), 2)?;
    for reason in &object.reasons {
        out.words(&format!("{}  {reason}", styled(BAD, "not fit")), 2)?;
    }
    if object.fit {
        out.line(styled(GOOD, "fit"))?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn took(milliseconds: &[u64]) -> Histogram<u64> {
        let mut took = microseconds();
        milliseconds.iter().for_each(|one| record(&mut took, Duration::from_millis(*one)));
        took
    }

    #[test]
    fn a_file_system_that_a_node_cannot_rely_on_is_not_fit_however_fast_it_is() {
        let measured = [took(&[1]), took(&[1])];
        let judged =
            |file_system| judge(Path::new("/data"), u64::MAX, (file_system, true), &measured);
        for (file_system, name) in [(0x9123_683e, "btrfs"), (0x2fc1_2fc1, "ZFS"), (0x6969, "NFS")] {
            let object = judged(file_system);
            assert!(!object.fit && object.reasons[0].starts_with(name), "{:?}", object.reasons);
        }
        let ext4 = 0xef53;
        let xfs = 0x5846_5342;
        for file_system in [ext4, xfs] {
            assert!(judged(file_system).fit);
        }
    }

    #[test]
    fn the_timeout_follows_the_slow_syncs_and_is_never_tiny() {
        assert_eq!(election_timeout(&[took(&[0, 0, 1])]), LEAST_TIMEOUT);
        // Twenty times what nearly all stay below.
        let all = election_timeout(&[took(&[1]), took(&vec![20; 2000])]);
        assert!((400..=450).contains(&all.as_millis()), "{all:?}");
        // One that is far off counts less.
        let mut mostly_fast = vec![1; 5000];
        mostly_fast.push(300);
        let all = election_timeout(&[took(&mostly_fast)]);
        assert!((900..=950).contains(&all.as_millis()), "{all:?}");
    }
}
