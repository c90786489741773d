//! Restores from the bucket (the simulated storage of the backup archive), and checks the result
//! against the states that the cluster actually went through.

use std::io::Read;
use std::slice;
use std::time::Duration;

use bytes::Bytes;
use raft_archive::{
    ArchiveError, ArchiveTarget, Decrypt, FileError, FileErrorKind, FileName, FileReadResult,
    Replayable, Replayer, RestorePoint, Timeline, WallTime,
};
use raft_model::Batch;

use super::cluster::{ValidityPeriod, next_hash, shift, wall_time};
use super::process::{ENCRYPTION_HEADER, SimProcess};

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
    /// The date, true time and timeline of each successful point-in-time restore. The archive
    /// starts a new timeline after each rollback of the cluster.
    restored_points: Vec<(WallTime, WallTime, u32)>,
}

/// A state machine whose state is a running hash of the applied entries.
pub(super) struct HashMachine(pub(super) u128);

struct HeaderDecryptor;

struct RestoredState {
    /// The period during which this was the cluster's current state.
    validity: ValidityPeriod,
    outcome: raft_archive::RestoreOutcome,
}

/// The inner error is an ordinary restore failure. The outer error is a violation: whether or not
/// the archive is healthy, a restore must never yield a state that the cluster never had.
type RestoreResult = Result<Result<RestoredState, ArchiveError>, String>;

impl RestoreChecker {
    pub(super) fn run(&mut self, process: &SimProcess) {
        // This process takes no simulated time, so one listing serves all checks.
        let timelines = &read_timelines(process).unwrap_or_default();
        let result = check_latest_restore(process, || restore(process, timelines, None))
            .and_then(|()| self.check_point_in_time(process, timelines))
            .and_then(|()| check_offered_time(process, timelines))
            .and_then(|()| self.check_retention(process, timelines));
        if let Err(message) = result {
            process.sim().report_violation(message);
        }
    }

    /// Checks that a point-in-time restore either yields the state at which the leader's clock showed
    /// that time, warns of missing entries, or fails.
    fn check_point_in_time(
        &mut self,
        process: &SimProcess,
        timelines: &[Timeline],
    ) -> Result<(), String> {
        let lookback = Duration::from_millis(process.sim().rng.log_uniform(1000, MAX_LOOKBACK_MS));
        let mut date = wall_time(process.scheduler.now()).saturating_sub(lookback);
        if process.sim().rng.flip_coin() {
            date = shift(date, process.sim().cluster.skew_ms);
        }
        let RestoredState { validity, outcome } = match restore(process, timelines, Some(date))? {
            Ok(restored) => restored,
            Err(error) => return check_rejection(process, &error),
        };
        let time = shift(date, -validity.skew_ms);
        let is_too_old = validity.until.is_some_and(|until| time.since(until) > TIME_TOLERANCE);
        // The archive can't contain writes that were rolled back before they were archived.
        let last_rollback_at = process.sim().last_rollback_at;
        let precedes_rollback = last_rollback_at.is_some_and(|at| validity.from <= wall_time(at));
        let may_be_stale = outcome.may_lack_entries || precedes_rollback;
        if validity.from.since(time) > TIME_TOLERANCE || is_too_old && !may_be_stale {
            return Err(format!(
                "a restore to {time:?} yields a state from {validity:?}: {outcome:?}"
            ));
        }
        if process.sim().archiver_skew_ms != 0 {
            process.sim().mark("restores an archive by time despite a wrong clock");
        }
        self.restored_points.push((date, time, outcome.timeline));
        Ok(())
    }

    /// Checks that a point in time stays restorable for the retention period, unless the bucket
    /// loses files or the leader's clock repeats it.
    fn check_retention(
        &mut self,
        process: &SimProcess,
        timelines: &[Timeline],
    ) -> Result<(), String> {
        let mut sim = process.sim();
        let cutoff = wall_time(process.scheduler.now()).saturating_sub(sim.retention_period);
        self.restored_points
            .retain(|(_, time, _)| *time > cutoff && sim.bucket.last_loss_at.is_none());
        let Some(&(date, time, timeline)) = sim.rng.pick(&self.restored_points) else {
            return Ok(());
        };
        drop(sim);
        let timeline = timelines.iter().find(|candidate| candidate.number() == timeline);
        match restore(process, timeline.map_or(&[], slice::from_ref), Some(date))? {
            Ok(RestoredState { validity, .. }) if shift(time, validity.skew_ms) == date => Ok(()),
            Ok(RestoredState { outcome, .. }) => {
                Err(format!("{date} has changed its meaning: {outcome:?}"))
            }
            Err(error @ ArchiveError::AmbiguousTime { .. }) => check_rejection(process, &error),
            Err(error) => Err(format!(
                "a time within the retention period is no longer restorable: {error:?}"
            )),
        }
    }
}

/// Checks that a time is ambiguous only if the leader's clock was stepped, the dates were lost, or
/// no archiver could rule a step out.
fn check_rejection(process: &SimProcess, error: &ArchiveError) -> Result<(), String> {
    let mut sim = process.sim();
    if let ArchiveError::AmbiguousTime { step, .. } = error {
        // A new archiver has only its wall clock to tell an outage from a leader whose clock is
        // ahead. If that clock is behind, the two look the same, and rejecting is the safe choice.
        let is_undecidable =
            sim.undecidable_steps.iter().any(|index| step.is_forward_after(*index));
        if sim.cluster.clock_step_count == 0 && sim.bucket.last_loss_at.is_none() && !is_undecidable
        {
            return Err(format!("the leader's clock is right, but {error}"));
        }
        sim.mark("rejects a time that the archived log skips or repeats");
    }
    Ok(())
}

/// Checks that a time that the listing of an undamaged archive offers can be restored.
fn check_offered_time(process: &SimProcess, timelines: &[Timeline]) -> Result<(), String> {
    let Some(timeline) = timelines.last() else {
        return Ok(());
    };
    let mut sim = process.sim();
    let times = sim.rng.pick(&timeline.periods()).and_then(|period| period.times);
    let Some((from, until)) = times.filter(|_| !sim.bucket.has_damaged_files) else {
        return Ok(());
    };
    let time = if sim.rng.flip_coin() { from } else { until };
    drop(sim);
    let result = restore(process, slice::from_ref(timeline), Some(time))?;
    result.map(drop).map_err(|error| format!("{time} is offered, but: {error:?}"))
}

fn read_timelines(process: &SimProcess) -> Result<Vec<Timeline>, ArchiveError> {
    let mut timelines = Timeline::read_all(&process.archive_target())?;
    timelines.iter_mut().try_for_each(|timeline| timeline.read_dates(&HeaderDecryptor))?;
    Ok(timelines)
}

/// Checks that, while the archive is reported as healthy, a restore yields a state no older than
/// `max_archive_age`.
fn check_latest_restore(
    process: &SimProcess,
    restore_latest: impl FnOnce() -> RestoreResult,
) -> Result<(), String> {
    let started_at = process.scheduler.now();
    let was_healthy = process.sim().cluster.is_archive_healthy(started_at);
    let outcome = restore_latest()?;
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
    if sim.bucket.has_damaged_files {
        sim.mark("restores an archive that had damaged files");
    }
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
        let restore_latest = || match read_timelines(&process) {
            Ok(timelines) => restore(&process, &timelines, None),
            Err(error) => Ok(Err(error)),
        };
        if let Err(message) = check_latest_restore(&process, restore_latest) {
            process.sim().report_violation(format!("concurrent restore: {message}"));
        }
    }
}

fn restore(process: &SimProcess, timelines: &[Timeline], time: Option<WallTime>) -> RestoreResult {
    if timelines.is_empty() {
        return Ok(Err(ArchiveError::Empty("the bucket".to_owned())));
    }
    let mut replayer = Replayer::new(HashMachine(0));
    let until = time.map(RestorePoint::Time);
    let result =
        raft_archive::restore(timelines, until, &HeaderDecryptor, &mut replayer, &mut |_, _| {});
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
        let mut content = Vec::new();
        input.read_to_end(&mut content).map_err(|error| target.read_error(backup, error))?;
        let start = if backup.is_encrypted() { ENCRYPTION_HEADER.len() } else { 0 };
        let Some(hash) = content.get(start..).and_then(<[u8]>::first_chunk) else {
            return Ok(Err(FileError::new(FileErrorKind::Corrupt, backup, "it is truncated")));
        };
        self.0 = u128::from_le_bytes(*hash);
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

impl Decrypt for HeaderDecryptor {
    fn has_keys(&self) -> bool {
        true
    }

    fn decrypt(&self, _: &FileName, content: Bytes) -> FileReadResult<Bytes> {
        Ok(Ok(content.slice(content.len().min(ENCRYPTION_HEADER.len())..)))
    }
}
