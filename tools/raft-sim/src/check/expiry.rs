//! Checks that nothing expires early, as measured by the simulator's true clock ("sim time").
//!
//! A TTL, such as a lock's, starts at the log time of the entry A that grants it, and expires with
//! the first entry B whose log time is that much later. But the client measures the TTL from when
//! it sent its request. So for each acknowledged entry A and each later entry B:
//!
//! ```text
//! log time of B - log time of A  <=  sim time when B is written - sim time when A was requested
//! ```
//!
//! This covers TTLs of any length, whether or not a client requested one.

use std::collections::BTreeMap;
use std::time::Duration;

use raft_model::{Batch, LogId, LogTime};

const MILLION: i128 = 1_000_000;

/// The check needs a tolerance because each simulated clock rounds to a nanosecond.
const TOLERANCE_NANOS: i128 = 1000;

/// Records when entries were requested and written, in nanoseconds of sim time.
#[derive(Clone, Debug, Default)]
pub(crate) struct ExpiryChecker {
    /// Each entry's log time, and when a node first started to write the entry.
    write_times: BTreeMap<LogId, (LogTime, u64)>,
    /// For each acknowledged entry, when its client started the call.
    call_times: BTreeMap<LogId, u64>,
}

impl ExpiryChecker {
    /// Records that a node starts to write these entries. Only the first write of an entry counts.
    pub(crate) fn record_write(&mut self, batch: &Batch, now_nanos: u64) {
        for entry in batch.iter() {
            self.write_times.entry(entry.id()).or_insert((entry.time(), now_nanos));
        }
    }

    /// Records that a call, started at `called_at`, was acknowledged as executed by the entry `id`.
    pub(crate) fn record_ack(&mut self, id: LogId, called_at: u64) {
        self.call_times.insert(id, called_at);
    }

    /// Checks the committed entries. Clocks may run fast by up to `drift_ppm` parts per million.
    pub(crate) fn check(
        &self,
        is_committed: impl Fn(LogId) -> bool,
        drift_ppm: u64,
    ) -> Result<(), String> {
        // The skew is how far a log time is ahead of the fastest permitted clock. The module's rule
        // then becomes: skew(B, when written) <= skew(A, when requested).
        let skew = |log_time: LogTime, sim_time: u64| {
            let fastest_clock = i128::from(sim_time) * (MILLION + i128::from(drift_ppm)) / MILLION;
            i128::from(log_time.0) - fastest_clock
        };
        // The smallest skew among the acknowledged entries so far, which limits all later entries,
        // and the id of that entry.
        let mut min_skew: Option<(i128, LogId)> = None;
        for (&id, &(log_time, written_at)) in
            self.write_times.iter().filter(|(id, _)| is_committed(**id))
        {
            // Each entry is checked as B, and then becomes an A for the entries after it.
            if let Some((allowed_skew, granting_entry)) = min_skew
                && skew(log_time, written_at) > allowed_skew + TOLERANCE_NANOS
            {
                let early_by =
                    Duration::from_nanos((skew(log_time, written_at) - allowed_skew) as u64);
                return Err(format!(
                    "nothing expires early: entry {id} would expire a TTL granted by entry \
                     {granting_entry} {early_by:?} too early"
                ));
            }
            if let Some(&called_at) = self.call_times.get(&id) {
                let limit = (skew(log_time, called_at), id);
                min_skew = Some(min_skew.map_or(limit, |earlier| earlier.min(limit)));
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use raft_model::{BatchBuilder, EntryHeader, EntryKind, Index, Term};

    use super::*;

    const NANOS_PER_SECOND: u64 = 1_000_000_000;

    /// A lock is requested at sim time 100 s, is written at 101 s, and gets the log time 50 s. The
    /// next entry is written at 110 s, with the log time `next_log_seconds`.
    fn check_next_entry(next_log_seconds: u64, drift_ppm: u64) -> Result<(), String> {
        let mut checker = ExpiryChecker::default();
        for (index, log_seconds, sim_seconds) in [(1, 50, 101), (2, next_log_seconds, 110)] {
            let id = LogId::new(Term(1), Index(index));
            let time = LogTime(log_seconds * NANOS_PER_SECOND);
            let mut builder = BatchBuilder::default();
            builder.push(EntryHeader { kind: EntryKind::COMMAND, id, time }, b"x");
            checker.record_write(&builder.take().unwrap(), sim_seconds * NANOS_PER_SECOND);
        }
        checker.record_ack(LogId::new(Term(1), Index(1)), 100 * NANOS_PER_SECOND);
        checker.check(|_| true, drift_ppm)
    }

    #[test]
    fn log_time_may_lag_but_not_run_ahead_of_the_fastest_clock() {
        assert_eq!(check_next_entry(55, 0), Ok(()));
        assert_eq!(check_next_entry(60, 0), Ok(()));
        assert!(check_next_entry(61, 0).unwrap_err().contains("1s too early"));
        assert_eq!(check_next_entry(61, 100_000), Ok(()));
    }
}
