//! Remembers which scripts and commands take the leader long to execute, which their size doesn't
//! show. They get batches of their own, and the leader gets only a few of those at a time. So other
//! clients' commands don't queue behind them.

use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::time::Duration;

use crate::redis::gate::types::CallJob;

/// The nodes report the calls that take at least this long.
pub(super) const MIN_SLOW_TIME: Duration = Duration::from_millis(1);

/// How much of the leader's time the slow batches in flight may need.
const MAX_TIME_IN_FLIGHT: Duration = Duration::from_millis(200);

/// The leader executes one batch while another one commits.
const MIN_BATCHES_IN_FLIGHT: usize = 2;

const MAX_KINDS: usize = 1024;

#[derive(Debug, Default)]
pub(crate) struct SlowCalls {
    /// The last two execution times, by `kind_of`. One slow run may only mean a busy host.
    times: BTreeMap<u64, [Duration; 2]>,
}

impl SlowCalls {
    /// `None` unless the call is known to be slow.
    pub(crate) fn expected_time(&self, job: &CallJob) -> Option<Duration> {
        if self.times.is_empty() {
            return None;
        }
        let [latest, previous] = *self.times.get(&kind_of(job))?;
        Some(latest.min(previous)).filter(|time| *time >= MIN_SLOW_TIME)
    }

    pub(crate) fn record(&mut self, job: &CallJob, reported_time: Option<Duration>) {
        if let Some(time) = reported_time.filter(|time| *time >= MIN_SLOW_TIME) {
            if self.times.len() == MAX_KINDS {
                self.times.clear();
            }
            let times = self.times.entry(kind_of(job)).or_default();
            *times = [time, times[0]];
        } else if !self.times.is_empty() {
            self.times.remove(&kind_of(job));
        }
    }
}

/// Whether a batch of calls that each take `time` may follow `in_flight` others. The leader ends a
/// batch after a slow call, and the gate resends the rest.
pub(super) fn has_room(in_flight: usize, time: Duration) -> bool {
    in_flight < MIN_BATCHES_IN_FLIGHT
        || (in_flight as u128) < MAX_TIME_IN_FLIGHT.as_nanos() / time.as_nanos()
}

/// A hash of a call's scripts and command names. A collision affects only the speed.
fn kind_of(job: &CallJob) -> u64 {
    let mut hasher = DefaultHasher::new();
    job.scripts.iter().for_each(|script| script.digest.hash(&mut hasher));
    job.call.commands.iter().for_each(|args| args[0].hash(&mut hasher));
    hasher.finish()
}
