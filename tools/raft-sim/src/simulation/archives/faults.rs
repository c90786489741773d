//! The write workload and the faults of the continuous backup simulation, in which archivers copy
//! the cluster's log to a bucket (an object store).
//!
//! Each function is called in a loop by a simulated process. A wait fails when that process is
//! killed, so each function clears its fault before it returns the result of its wait.

use std::mem;
use std::time::Duration;

use raft_archive::ArchiveError;
use raft_archive::archiver::ArchiverConfig;

use super::bucket::{BucketFault, BucketOp};
use super::process::SimProcess;

/// Runs one cycle of a fault: waits, injects the fault, and clears it.
pub(super) type FaultFn = fn(&SimProcess) -> Result<(), ArchiveError>;

/// The faults that lose files or responses.
pub(super) const LOSSY_FAULTS: [FaultFn; 3] = [inject_bucket_fault, lose_files, unmount_bucket];
pub(super) const OTHER_FAULTS: [FaultFn; 3] = [fill_bucket, restart_cluster, roll_back_cluster];
pub(super) const CLOCK_FAULTS: [FaultFn; 2] = [skew_archiver_clock, skew_leader_clock];

const BUCKET_FAULTS: [BucketFault; 8] = [
    BucketFault::Slow,
    BucketFault::Flaky,
    BucketFault::DropsMergedFiles,
    BucketFault::Rejects(BucketOp::List),
    BucketFault::Rejects(BucketOp::Read),
    BucketFault::Rejects(BucketOp::WriteLog),
    BucketFault::Rejects(BucketOp::WriteFullBackup),
    BucketFault::Rejects(BucketOp::Delete),
];

/// Entries of this size fill more than one file after an outage.
const LARGE_COMMAND_BYTES: usize = 300 << 10;

impl SimProcess {
    /// Returns a clock error of ten seconds to a day, in either direction.
    fn random_skew_ms(&self) -> i64 {
        let rng = &mut self.sim().rng;
        let skew_ms = 10_000 * rng.log_uniform(1, 8640).cast_signed();
        if rng.flip_coin() { skew_ms } else { -skew_ms }
    }

    fn wait_random_secs(&self, min: u64, max: u64) -> Result<(), ArchiveError> {
        let millis = self.sim().rng.log_uniform(min * 1000, max * 1000);
        self.wait(Duration::from_millis(millis))
    }
}

/// Simulates a burst of client writes with occasional snapshots, followed by an idle period.
pub(super) fn write_burst(process: &SimProcess) -> Result<(), ArchiveError> {
    let is_large = process.sim().rng.permille(10);
    let write_count = process.sim().rng.log_uniform(1, 30);
    for _ in 0..write_count {
        let delay_nanos = process.sim().rng.log_uniform(100_000_000, 2_000_000_000);
        process.wait(Duration::from_nanos(delay_nanos))?;
        let mut sim = process.sim();
        let now = process.scheduler.now();
        let mut command = sim.rng.next_u64().to_le_bytes().to_vec();
        command.resize(if is_large { LARGE_COMMAND_BYTES } else { command.len() }, 0);
        let should_snapshot = sim.rng.permille(50);
        if !sim.cluster.is_up() {
            continue;
        }
        if should_snapshot {
            _ = sim.cluster.take_snapshot(now);
        } else {
            sim.cluster.write(&command, now);
        }
    }
    process.wait_random_secs(1, 40)
}

pub(super) fn run_and_kill_archiver(
    process: &SimProcess,
    config: ArchiverConfig,
) -> Result<(), ArchiveError> {
    let id = process.sim().rng.next_u64() as u32;
    let archiver = process.spawn(move |child| child.run_archiver(ArchiverConfig { id, ..config }));
    let result = process.wait_random_secs(10, 300);
    archiver.kill();
    process.sim().log_event(|| "an archiver is killed".to_owned());
    result?;
    process.wait_random_secs(1, 80)
}

fn inject_bucket_fault(process: &SimProcess) -> Result<(), ArchiveError> {
    process.wait_random_secs(5, 100)?;
    let fault = process.sim().rng.pick(&BUCKET_FAULTS).copied();
    process.sim().log_event(|| format!("bucket fault: {fault:?}"));
    process.sim().bucket.fault = fault;
    let result = process.wait_random_secs(3, 120);
    process.sim().bucket.fault = None;
    result
}

fn lose_files(process: &SimProcess) -> Result<(), ArchiveError> {
    process.wait_random_secs(50, 250)?;
    let sim = &mut *process.sim();
    let loss_permille = sim.rng.log_uniform(20, 1000);
    sim.bucket.files.retain(|_, _| !sim.rng.permille(loss_permille));
    sim.bucket.last_loss_at = Some(process.scheduler.now());
    sim.log_event(|| format!("the bucket loses {loss_permille} of 1000 files"));
    Ok(())
}

/// Empties some files or, if the archiver must know their sizes, cuts them at any length.
pub(super) fn truncate_files(
    process: &SimProcess,
    are_sizes_known: bool,
) -> Result<(), ArchiveError> {
    process.wait_random_secs(50, 250)?;
    let sim = &mut *process.sim();
    let damage_permille = sim.rng.log_uniform(20, 500);
    for content in sim.bucket.files.values_mut().filter(|content| !content.is_empty()) {
        if sim.rng.permille(damage_permille) {
            let max_length = if are_sizes_known { content.len() as u64 - 1 } else { 0 };
            content.truncate(sim.rng.between(0, max_length) as usize);
            sim.bucket.has_damaged_files = true;
        }
    }
    sim.bucket.last_loss_at = Some(process.scheduler.now());
    sim.log_event(|| format!("the bucket truncates {damage_permille} of 1000 files"));
    Ok(())
}

fn skew_archiver_clock(process: &SimProcess) -> Result<(), ArchiveError> {
    let skew_ms = if process.sim().rng.flip_coin() { 0 } else { process.random_skew_ms() };
    process.sim().log_event(|| format!("the archivers' clock is off by {skew_ms} ms"));
    process.sim().archiver_skew_ms = skew_ms;
    let result = process.wait_random_secs(2, 300);
    process.sim().archiver_skew_ms = 0;
    result
}

/// Steps the leader's clock. It stays wrong after the faults end, which must not prevent a recovery.
fn skew_leader_clock(process: &SimProcess) -> Result<(), ArchiveError> {
    process.wait_random_secs(2, 400)?;
    let skew_ms = if process.sim().cluster.skew_ms == 0 { process.random_skew_ms() } else { 0 };
    let mut sim = process.sim();
    if sim.cluster.is_up() {
        sim.log_event(|| format!("the leader's clock is off by {skew_ms} ms"));
        sim.cluster.step_clock(skew_ms, process.scheduler.now());
    }
    Ok(())
}

/// Unmounts the storage for a while. In the meantime, writes go to the empty directory under the
/// mount point.
fn unmount_bucket(process: &SimProcess) -> Result<(), ArchiveError> {
    let mount = |files| {
        let mut sim = process.sim();
        sim.log_event(|| "the mount changes".to_owned());
        sim.bucket.last_loss_at = Some(process.scheduler.now());
        mem::replace(&mut sim.bucket.files, files)
    };
    process.wait_random_secs(100, 300)?;
    let original_files = mount(Default::default());
    let result = process.wait_random_secs(1, 60);
    mount(original_files);
    result
}

fn fill_bucket(process: &SimProcess) -> Result<(), ArchiveError> {
    process.wait_random_secs(100, 300)?;
    let file_count = process.sim().bucket.files.len();
    process.sim().bucket.max_files = Some(file_count);
    let result = process.wait_random_secs(10, 200);
    process.sim().bucket.max_files = None;
    result
}

fn restart_cluster(process: &SimProcess) -> Result<(), ArchiveError> {
    process.wait_random_secs(20, 200)?;
    inject_outage(process, 0)
}

/// Simulates stopping the nodes to copy their data, running them for a while, and restarting them
/// from the copy, which reuses a term.
fn roll_back_cluster(process: &SimProcess) -> Result<(), ArchiveError> {
    process.wait_random_secs(50, 300)?;
    let copied_index = process.sim().cluster.last_id().index;
    inject_outage(process, 0)?;
    process.wait_random_secs(1, 40)?;
    let last_index = process.sim().cluster.last_id().index;
    inject_outage(process, last_index.0 - copied_index.0)
}

/// Stops the cluster for a while, and restarts it without its last `lost_entry_count` entries.
fn inject_outage(process: &SimProcess, lost_entry_count: u64) -> Result<(), ArchiveError> {
    let mut sim = process.sim();
    if !sim.cluster.is_up() {
        return Ok(());
    }
    sim.cluster.stop();
    let last_id = sim.cluster.last_id();
    sim.log_event(|| format!("the nodes stop at {last_id}, and lose {lost_entry_count} entries"));
    drop(sim);
    let result = process.wait_random_secs(1, 30);
    let mut sim = process.sim();
    let now = process.scheduler.now();
    if lost_entry_count > 0 {
        sim.cluster.roll_back(lost_entry_count, now);
        sim.last_rollback_at = Some(now);
    }
    sim.cluster.start(now);
    sim.log_event(|| "the nodes start".to_owned());
    result
}
