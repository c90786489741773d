//! Checks that nothing expires early, measured by the simulator's true clock ("world time").
//!
//! A lifetime, such as that of a lock, counts from the log time of the entry A that grants it, and ends
//! with the first entry B whose log time is that much later. But the client counts from when it sent its
//! request. So for each acknowledged entry A and each later entry B:
//!
//! ```text
//! log time of B - log time of A  <=  world time when B is written - world time when A was requested
//! ```
//!
//! That covers lifetimes of any length, whether or not a client has asked for one.

use std::collections::BTreeMap;
use std::time::Duration;

use raft_model::{Batch, LogId, LogTime};

const MILLION: i128 = 1_000_000;

/// The check tolerates this much, because each simulated clock rounds to a nanosecond.
const TOLERANCE_NANOS: i128 = 1000;

/// When entries were requested and written. World times are in nanoseconds.
#[derive(Clone, Debug, Default)]
pub(crate) struct ExpiryChecker {
    /// Each entry's log time, and when a node first began to write it.
    write_times: BTreeMap<LogId, (LogTime, u64)>,
    /// When the client of an acknowledged entry began its call.
    call_times: BTreeMap<LogId, u64>,
}

impl ExpiryChecker {
    /// Records that a node begins to write these entries. Only the first such call for an entry counts.
    pub(crate) fn record_write(&mut self, batch: &Batch, now: u64) {
        for entry in batch.iter() {
            self.write_times.entry(entry.id()).or_insert((entry.time(), now));
        }
    }

    /// Records that a client, which began its call at `called_at`, was told that this entry has carried it out.
    pub(crate) fn record_ack(&mut self, id: LogId, called_at: u64) {
        self.call_times.insert(id, called_at);
    }

    /// Checks the committed entries. Clocks may run fast by `drift_ppm` millionths.
    pub(crate) fn check(
        &self,
        is_committed: impl Fn(LogId) -> bool,
        drift_ppm: u64,
    ) -> Result<(), String> {
        // How far a log time is ahead of the fastest permitted clock. In these terms, the rule at the top
        // says that the lead of B at its writing must not exceed the lead of A at its request.
        let skew = |time: LogTime, sim_time: u64| {
            let fastest_clock = i128::from(sim_time) * (MILLION + i128::from(drift_ppm)) / MILLION;
            i128::from(time.0) - fastest_clock
        };
        // Of the acknowledged entries so far, the one with the least lead sets the limit for later ones. This is
        // that lead, and that entry.
        let mut strictest: Option<(i128, LogId)> = None;
        for (&id, &(time, written_at)) in
            self.write_times.iter().filter(|(id, _)| is_committed(**id))
        {
            // Each entry is checked as B, and then becomes an A for the entries after it.
            if let Some((max_skew, granting_entry)) = strictest
                && skew(time, written_at) > max_skew + TOLERANCE_NANOS
            {
                let early_by = Duration::from_nanos((skew(time, written_at) - max_skew) as u64);
                return Err(format!(
                    "nothing expires early: entry {id} would end a lifetime that entry \
                     {granting_entry} has granted {early_by:?} before its time"
                ));
            }
            if let Some(&called_at) = self.call_times.get(&id) {
                let limit = (skew(time, called_at), id);
                strictest = Some(strictest.map_or(limit, |earlier| earlier.min(limit)));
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

    /// A lock is asked for at 100 s and gets the log time 50 s. The next entry is written at 110 s.
    fn check(next_log_seconds: u64, drift_ppm: u64) -> Result<(), String> {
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
        assert_eq!(check(55, 0), Ok(()));
        assert_eq!(check(60, 0), Ok(()));
        assert!(check(61, 0).unwrap_err().contains("1s before its time"));
        assert_eq!(check(61, 100_000), Ok(()));
    }
}
