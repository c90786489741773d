//! Restores from the bucket, and compares the result with the states that the cluster has had.

use std::io::Read;
use std::time::Duration;

use bytes::Bytes;
use raft_archive::{
    Checked, Decrypt, Error, Finding, Name, Point, Replayable, Replayer, Target, Timeline, WallTime,
};
use raft_model::Batch;

use super::cluster::{Lifetime, next_hash, wall_time};
use super::process::Process;

/// For so long after a loss, health may still be green.
const DETECTION_TIME: Duration = Duration::from_secs(60);

/// How exact a restore by time must be.
const TIME_TOLERANCE: Duration = Duration::from_millis(305);

/// How far back the restores by time go.
const MAX_LOOK_BACK_MS: u64 = 200_000;

const READER_PAUSE: Duration = Duration::from_secs(10);

#[derive(Default)]
pub(super) struct Checks {
    /// Times that were restored, each with its timeline.
    restored: Vec<(WallTime, u32)>,
}

/// The state is a hash.
struct Hashing(u128);

struct NoKeys;

struct State {
    lifetime: Lifetime,
    restored: raft_archive::Restored,
}

impl Checks {
    pub(super) fn run(&mut self, process: &Process) {
        let result = check_present(process)
            .and_then(|()| self.check_past(process))
            .and_then(|()| self.check_kept(process));
        if let Err(text) = result {
            process.world().found(text);
        }
    }

    /// A restore by time gives the state of that time, or warns, or fails.
    fn check_past(&mut self, process: &Process) -> Result<(), String> {
        let ago = Duration::from_millis(process.world().random.spread(1000, MAX_LOOK_BACK_MS));
        let time = wall_time(process.scheduler.now()).earlier_by(ago);
        let Ok(State { lifetime, restored }) = restore(process, Some(time), None)? else {
            return Ok(());
        };
        let is_too_old = lifetime.until.is_some_and(|until| time.since(until) > TIME_TOLERANCE);
        // The archive can't know of the writes that were rolled back before it had them.
        let is_excused = restored.may_lack_entries || process.world().rollbacks > 0;
        if lifetime.from.since(time) > TIME_TOLERANCE || is_too_old && !is_excused {
            return Err(format!(
                "a restore to {time:?} gives the state of {lifetime:?}: {restored:?}"
            ));
        }
        self.restored.push((time, restored.timeline));
        Ok(())
    }

    /// What could be restored stays so for the kept time, unless the bucket loses files.
    fn check_kept(&mut self, process: &Process) -> Result<(), String> {
        let mut world = process.world();
        let limit = wall_time(process.scheduler.now()).earlier_by(world.keep);
        self.restored.retain(|(time, _)| *time > limit && world.bucket.lost_at.is_none());
        let Some(&(time, timeline)) = world.random.pick(&self.restored) else { return Ok(()) };
        drop(world);
        let restored = restore(process, Some(time), Some(timeline))?;
        restored.map(drop).map_err(|error| format!("a kept moment is gone: {error:?}"))
    }
}

/// While health is green, a restore gives a state that is no older than promised.
fn check_present(process: &Process) -> Result<(), String> {
    let now = process.scheduler.now();
    let was_green = process.world().cluster.is_green(now);
    let restored = restore(process, None, None)?;
    let mut world = process.world();
    let has_lost = world.bucket.lost_at.is_some_and(|at| now.since(at) < DETECTION_TIME);
    // A restore that takes longer than the kept time may find its files expired.
    let is_overtaken = process.scheduler.now().since(now) >= world.keep;
    if !was_green || has_lost || is_overtaken {
        return Ok(());
    }
    let State { lifetime, restored } = match restored {
        Err(Error::Target { .. }) => return Ok(()),
        result => {
            result.map_err(|error| format!("health is green, but a restore fails: {error:?}"))?
        }
    };
    world.mark("restores an archive that is green");
    let age = lifetime.until.map_or(Duration::ZERO, |until| wall_time(now).since(until));
    if age > world.cluster.max_age {
        return Err(format!(
            "health is green, but the restored state is {age:?} old: {restored:?}"
        ));
    }
    Ok(())
}

/// Restores again and again, slowly, while the archivers merge and delete.
pub(super) fn run_reader(process: Process) {
    while process.pause(READER_PAUSE).is_ok() {
        if let Err(text) = check_present(&process) {
            process.world().found(format!("beside the archiver, {text}"));
        }
    }
}

/// Whatever health says, a restore never gives a state that the cluster didn't have.
fn restore(
    process: &Process,
    until: Option<WallTime>,
    timeline: Option<u32>,
) -> Result<Result<State, Error>, String> {
    let mut replayer = Replayer::new(Hashing(0));
    let result = Timeline::read_all(&process.target()).and_then(|mut timelines| {
        timelines.retain(|listed| timeline.is_none_or(|wanted| wanted == listed.number()));
        if timelines.is_empty() {
            return Err(Error::Empty("the timeline".to_owned()));
        }
        raft_archive::restore(
            &timelines,
            until.map(Point::Time),
            &NoKeys,
            &mut replayer,
            &mut |_, _| {},
        )
    });
    let restored = match result {
        Ok(restored) => restored,
        Err(error) => return Ok(Err(error)),
    };
    match process.world().cluster.states.get(&replayer.machine.0) {
        Some(&lifetime) => Ok(Ok(State { lifetime, restored })),
        None => Err(format!("a restore gives a state that never existed: {restored:?}")),
    }
}

impl Replayable for Hashing {
    fn load(&mut self, target: &Target, base: &Name) -> Checked<()> {
        let Some(mut input) = target.open(base)? else { return Ok(Err(Finding::deleted(base))) };
        let mut hash = [0; size_of::<u128>()];
        input.read_exact(&mut hash).map_err(|error| target.unreadable(base, error))?;
        self.0 = u128::from_le_bytes(hash);
        Ok(Ok(()))
    }

    fn apply(&mut self, entries: Batch, _: &Name) -> Result<(), Error> {
        self.0 = entries.iter().fold(self.0, |hash, entry| next_hash(hash, entry.bytes()));
        Ok(())
    }

    fn hash(&mut self) -> Result<u128, Error> {
        Ok(self.0)
    }
}

impl Decrypt for NoKeys {
    fn decrypt(&self, _: &Name, content: Bytes) -> Checked<Bytes> {
        Ok(Ok(content))
    }
}
