//! Restores from the bucket (the simulated storage of the backup archive), and checks the result
//! against the states that the cluster actually went through.

use std::io::Read;
use std::time::Duration;

use bytes::Bytes;
use raft_archive::{
    ArchiveError, ArchiveTarget, Decrypt, FileError, FileName, FileReadResult, Replayable,
    Replayer, RestorePoint, Timeline, WallTime,
};
use raft_model::Batch;

use super::cluster::{ValidityPeriod, next_hash, wall_time};
use super::process::SimProcess;

/// How long after losing a file the archive may still be reported as healthy.
const LOSS_DETECTION_TIME: Duration = Duration::from_secs(60);

/// The maximum error of a point-in-time restore: slightly more than the archive's
/// `CLOCK_TOLERANCE`.
const TIME_TOLERANCE: Duration = Duration::from_millis(305);

/// How far into the past point-in-time restores reach.
const MAX_LOOKBACK_MS: u64 = 200_000;

const RESTORE_INTERVAL: Duration = Duration::from_secs(10);

#[derive(Default)]
pub(super) struct RestoreChecker {
    /// The time and timeline of each successful point-in-time restore. The archive starts a new
    /// *timeline* after each rollback of the cluster.
    restored_points: Vec<(WallTime, u32)>,
}

/// A state machine whose state is a running hash of the applied entries.
struct HashMachine(u128);

struct NoopDecryptor;

struct RestoredState {
    /// The period during which this was the cluster's current state.
    validity: ValidityPeriod,
    outcome: raft_archive::RestoreOutcome,
}

impl RestoreChecker {
    pub(super) fn run(&mut self, process: &SimProcess) {
        let result = check_latest_restore(process)
            .and_then(|()| self.check_point_in_time(process))
            .and_then(|()| self.check_retention(process));
        if let Err(message) = result {
            process.sim().report_violation(message);
        }
    }

    /// Checks that a point-in-time restore either yields the state at that time, warns of missing
    /// entries, or fails.
    fn check_point_in_time(&mut self, process: &SimProcess) -> Result<(), String> {
        let lookback = Duration::from_millis(process.sim().rng.log_uniform(1000, MAX_LOOKBACK_MS));
        let time = wall_time(process.scheduler.now()).saturating_sub(lookback);
        let Ok(RestoredState { validity, outcome }) = restore(process, Some(time), None)? else {
            return Ok(());
        };
        let is_too_old = validity.until.is_some_and(|until| time.since(until) > TIME_TOLERANCE);
        // The archive can't contain writes that were rolled back before they were archived.
        let may_be_stale = outcome.may_lack_entries || process.sim().rollback_count > 0;
        if validity.from.since(time) > TIME_TOLERANCE || is_too_old && !may_be_stale {
            return Err(format!(
                "a restore to {time:?} yields a state from {validity:?}: {outcome:?}"
            ));
        }
        self.restored_points.push((time, outcome.timeline));
        Ok(())
    }

    /// Checks that a point in time stays restorable for the retention period, unless the bucket
    /// loses files.
    fn check_retention(&mut self, process: &SimProcess) -> Result<(), String> {
        let mut sim = process.sim();
        let cutoff = wall_time(process.scheduler.now()).saturating_sub(sim.retention_period);
        self.restored_points
            .retain(|(time, _)| *time > cutoff && sim.bucket.last_loss_at.is_none());
        let Some(&(time, timeline)) = sim.rng.pick(&self.restored_points) else { return Ok(()) };
        drop(sim);
        let result = restore(process, Some(time), Some(timeline))?;
        result.map(drop).map_err(|error| {
            format!("a time within the retention period is no longer restorable: {error:?}")
        })
    }
}

/// Checks that, while the archive is reported as healthy, a restore yields a state no older than
/// `max_archive_age`.
fn check_latest_restore(process: &SimProcess) -> Result<(), String> {
    let started_at = process.scheduler.now();
    let was_healthy = process.sim().cluster.is_archive_healthy(started_at);
    let outcome = restore(process, None, None)?;
    let mut sim = process.sim();
    let has_recent_loss =
        sim.bucket.last_loss_at.is_some_and(|at| started_at.since(at) < LOSS_DETECTION_TIME);
    // If a restore takes longer than the retention period, the files that it needs may expire.
    let exceeded_retention = process.scheduler.now().since(started_at) >= sim.retention_period;
    if !was_healthy || has_recent_loss || exceeded_retention {
        return Ok(());
    }
    let RestoredState { validity, outcome } = match outcome {
        Err(ArchiveError::Storage { .. }) => return Ok(()),
        result => result.map_err(|error| {
            format!("the archive is reported as healthy, but a restore fails: {error:?}")
        })?,
    };
    sim.mark("restores an archive that is green");
    let age = validity.until.map_or(Duration::ZERO, |until| wall_time(started_at).since(until));
    if age > sim.cluster.max_archive_age {
        return Err(format!(
            "the archive is reported as healthy, but the restored state is {age:?} old: \
             {outcome:?}"
        ));
    }
    Ok(())
}

/// Restores repeatedly, with simulated latency, while the archivers merge and delete files.
pub(super) fn run_concurrent_restores(process: SimProcess) {
    while process.wait(RESTORE_INTERVAL).is_ok() {
        if let Err(message) = check_latest_restore(&process) {
            process.sim().report_violation(format!("concurrent restore: {message}"));
        }
    }
}

/// Runs a restore. The inner error is an ordinary restore failure. The outer error is a violation:
/// whether or not the archive is healthy, a restore must never yield a state that the cluster never
/// had.
fn restore(
    process: &SimProcess,
    target_time: Option<WallTime>,
    timeline: Option<u32>,
) -> Result<Result<RestoredState, ArchiveError>, String> {
    let mut replayer = Replayer::new(HashMachine(0));
    let result = Timeline::read_all(&process.archive_target()).and_then(|mut timelines| {
        timelines.retain(|candidate| timeline.is_none_or(|number| number == candidate.number()));
        if timelines.is_empty() {
            return Err(ArchiveError::Empty("the timeline".to_owned()));
        }
        raft_archive::restore(
            &timelines,
            target_time.map(RestorePoint::Time),
            &NoopDecryptor,
            &mut replayer,
            &mut |_, _| {},
        )
    });
    let outcome = match result {
        Ok(outcome) => outcome,
        Err(error) => return Ok(Err(error)),
    };
    match process.sim().cluster.states.get(&replayer.machine.0) {
        Some(&validity) => Ok(Ok(RestoredState { validity, outcome })),
        None => Err(format!("a restore gives a state that never existed: {outcome:?}")),
    }
}

impl Replayable for HashMachine {
    fn load(&mut self, target: &ArchiveTarget, backup: &FileName) -> FileReadResult<()> {
        let Some(mut input) = target.open(backup)? else {
            return Ok(Err(FileError::deleted(backup)));
        };
        let mut hash = [0; size_of::<u128>()];
        input.read_exact(&mut hash).map_err(|error| target.read_error(backup, error))?;
        self.0 = u128::from_le_bytes(hash);
        Ok(Ok(()))
    }

    fn apply(&mut self, entries: Batch, _: &FileName) -> Result<(), ArchiveError> {
        self.0 = entries.iter().fold(self.0, |hash, entry| next_hash(hash, entry.bytes()));
        Ok(())
    }

    fn state_hash(&mut self) -> Result<u128, ArchiveError> {
        Ok(self.0)
    }
}

impl Decrypt for NoopDecryptor {
    fn decrypt(&self, _: &FileName, content: Bytes) -> FileReadResult<Bytes> {
        Ok(Ok(content))
    }
}
