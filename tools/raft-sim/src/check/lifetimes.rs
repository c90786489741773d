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
const ROUNDING_NANOS: i128 = 1000;

/// When entries were requested and written. World times are in nanoseconds.
#[derive(Clone, Debug, Default)]
pub(crate) struct Lifetimes {
    /// Each entry's log time, and when a node first began to write it.
    written: BTreeMap<LogId, (LogTime, u64)>,
    /// When the client of an acknowledged entry began its call.
    called: BTreeMap<LogId, u64>,
}

impl Lifetimes {
    /// Records that a node begins to write these entries. Only the first such call for an entry counts.
    pub(crate) fn written(&mut self, batch: &Batch, now: u64) {
        for entry in batch.iter() {
            self.written.entry(entry.id()).or_insert((entry.time(), now));
        }
    }

    /// Records that a client, which began its call at `called_at`, was told that this entry has carried it out.
    pub(crate) fn acknowledged(&mut self, id: LogId, called_at: u64) {
        self.called.insert(id, called_at);
    }

    /// Checks the committed entries. Clocks may run fast by `drift_ppm` millionths.
    pub(crate) fn check(
        &self,
        is_committed: impl Fn(LogId) -> bool,
        drift_ppm: u64,
    ) -> Result<(), String> {
        // How far a log time is ahead of the fastest permitted clock. In these terms, the rule at the top
        // says that the lead of B at its writing must not exceed the lead of A at its request.
        let lead = |time: LogTime, world_time: u64| {
            let fastest = i128::from(world_time) * (MILLION + i128::from(drift_ppm)) / MILLION;
            i128::from(time.0) - fastest
        };
        // Of the acknowledged entries so far, the one with the least lead sets the limit for later ones. This is
        // that lead, and that entry.
        let mut strictest: Option<(i128, LogId)> = None;
        for (&id, &(time, written_at)) in self.written.iter().filter(|(id, _)| is_committed(**id)) {
            // Each entry is checked as B, and then becomes an A for the entries after it.
            if let Some((allowed, granted)) = strictest
                && lead(time, written_at) > allowed + ROUNDING_NANOS
            {
                let early = Duration::from_nanos((lead(time, written_at) - allowed) as u64);
                return Err(format!(
                    "nothing expires early: entry {id} would end a lifetime that entry {granted} \
                     has granted {early:?} before its time"
                ));
            }
            if let Some(&called_at) = self.called.get(&id) {
                let limit = (lead(time, called_at), id);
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

    const SECOND: u64 = 1_000_000_000;

    /// A lock is asked for at 100 s and gets the log time 50 s. The next entry is written at 110 s.
    fn check(next_log_seconds: u64, drift_ppm: u64) -> Result<(), String> {
        let mut lifetimes = Lifetimes::default();
        for (index, log_seconds, world_seconds) in [(1, 50, 101), (2, next_log_seconds, 110)] {
            let id = LogId::new(Term(1), Index(index));
            let time = LogTime(log_seconds * SECOND);
            let mut builder = BatchBuilder::default();
            builder.push(EntryHeader { kind: EntryKind::COMMAND, id, time }, b"x");
            lifetimes.written(&builder.take().unwrap(), world_seconds * SECOND);
        }
        lifetimes.acknowledged(LogId::new(Term(1), Index(1)), 100 * SECOND);
        lifetimes.check(|_| true, drift_ppm)
    }

    #[test]
    fn log_time_may_lag_but_not_run_ahead_of_the_fastest_clock() {
        assert_eq!(check(55, 0), Ok(()));
        assert_eq!(check(60, 0), Ok(()));
        assert!(check(61, 0).unwrap_err().contains("1s before its time"));
        assert_eq!(check(61, 100_000), Ok(()));
    }
}
