//! Restores from the bucket, and compares the result with the states that the cluster has had.

use std::io::Read;
use std::time::Duration;

use bytes::Bytes;
use raft_archive::{
    ArchiveError, ArchiveTarget, CheckedResult, Decrypt, FileError, FileName, Replayable, Replayer,
    RestorePoint, Timeline, WallTime,
};
use raft_model::Batch;

use super::cluster::{ValidityPeriod, next_hash, wall_time};
use super::process::SimProcess;

/// For so long after a loss, health may still be green.
const LOSS_DETECTION_TIME: Duration = Duration::from_secs(60);

/// How exact a restore by time must be.
const TIME_TOLERANCE: Duration = Duration::from_millis(305);

/// How far back the restores by time go.
const MAX_LOOKBACK_MS: u64 = 200_000;

const RESTORE_INTERVAL: Duration = Duration::from_secs(10);

#[derive(Default)]
pub(super) struct RestoreChecker {
    /// Times that were restored, each with its timeline.
    restored_points: Vec<(WallTime, u32)>,
}

/// The state is a hash.
struct HashMachine(u128);

struct NoopDecryptor;

struct RestoredState {
    validity: ValidityPeriod,
    outcome: raft_archive::RestoreOutcome,
}

impl RestoreChecker {
    pub(super) fn run(&mut self, process: &SimProcess) {
        let result = check_latest(process)
            .and_then(|()| self.check_point_in_time(process))
            .and_then(|()| self.check_retention(process));
        if let Err(message) = result {
            process.sim().report_violation(message);
        }
    }

    /// A restore by time gives the state of that time, or warns, or fails.
    fn check_point_in_time(&mut self, process: &SimProcess) -> Result<(), String> {
        let lookback = Duration::from_millis(process.sim().rng.log_uniform(1000, MAX_LOOKBACK_MS));
        let time = wall_time(process.scheduler.now()).saturating_sub(lookback);
        let Ok(RestoredState { validity, outcome }) = restore(process, Some(time), None)? else {
            return Ok(());
        };
        let is_too_old = validity.until.is_some_and(|until| time.since(until) > TIME_TOLERANCE);
        // The archive can't know of the writes that were rolled back before it had them.
        let may_be_stale = outcome.may_lack_entries || process.sim().rollback_count > 0;
        if validity.from.since(time) > TIME_TOLERANCE || is_too_old && !may_be_stale {
            return Err(format!(
                "a restore to {time:?} gives the state of {validity:?}: {outcome:?}"
            ));
        }
        self.restored_points.push((time, outcome.timeline));
        Ok(())
    }

    /// What could be restored stays so for the kept time, unless the bucket loses files.
    fn check_retention(&mut self, process: &SimProcess) -> Result<(), String> {
        let mut sim = process.sim();
        let cutoff = wall_time(process.scheduler.now()).saturating_sub(sim.retention_period);
        self.restored_points
            .retain(|(time, _)| *time > cutoff && sim.bucket.last_loss_at.is_none());
        let Some(&(time, timeline)) = sim.rng.pick(&self.restored_points) else { return Ok(()) };
        drop(sim);
        let result = restore(process, Some(time), Some(timeline))?;
        result.map(drop).map_err(|error| format!("a kept moment is gone: {error:?}"))
    }
}

/// While health is green, a restore gives a state that is no older than promised.
fn check_latest(process: &SimProcess) -> Result<(), String> {
    let started_at = process.scheduler.now();
    let was_healthy = process.sim().cluster.is_archive_healthy(started_at);
    let outcome = restore(process, None, None)?;
    let mut sim = process.sim();
    let has_recent_loss =
        sim.bucket.last_loss_at.is_some_and(|at| started_at.since(at) < LOSS_DETECTION_TIME);
    // A restore that takes longer than the kept time may find its files expired.
    let exceeded_retention = process.scheduler.now().since(started_at) >= sim.retention_period;
    if !was_healthy || has_recent_loss || exceeded_retention {
        return Ok(());
    }
    let RestoredState { validity, outcome } = match outcome {
        Err(ArchiveError::Storage { .. }) => return Ok(()),
        result => {
            result.map_err(|error| format!("health is green, but a restore fails: {error:?}"))?
        }
    };
    sim.mark("restores an archive that is green");
    let age = validity.until.map_or(Duration::ZERO, |until| wall_time(started_at).since(until));
    if age > sim.cluster.max_age {
        return Err(format!("health is green, but the restored state is {age:?} old: {outcome:?}"));
    }
    Ok(())
}

/// Restores again and again, slowly, while the archivers merge and delete.
pub(super) fn run_concurrent_restores(process: SimProcess) {
    while process.wait(RESTORE_INTERVAL).is_ok() {
        if let Err(message) = check_latest(&process) {
            process.sim().report_violation(format!("beside the archiver, {message}"));
        }
    }
}

/// Whatever health says, a restore never gives a state that the cluster didn't have.
fn restore(
    process: &SimProcess,
    until: Option<WallTime>,
    timeline: Option<u32>,
) -> Result<Result<RestoredState, ArchiveError>, String> {
    let mut replayer = Replayer::new(HashMachine(0));
    let result = Timeline::read_all(&process.target()).and_then(|mut timelines| {
        timelines.retain(|candidate| timeline.is_none_or(|number| number == candidate.number()));
        if timelines.is_empty() {
            return Err(ArchiveError::Empty("the timeline".to_owned()));
        }
        raft_archive::restore(
            &timelines,
            until.map(RestorePoint::Time),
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
    fn load(&mut self, target: &ArchiveTarget, backup: &FileName) -> CheckedResult<()> {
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
    fn decrypt(&self, _: &FileName, content: Bytes) -> CheckedResult<Bytes> {
        Ok(Ok(content))
    }
}
