//! The index at which the log continues after a restore or a recovery, when its end may have been lost.
//!
//! Indexes are revisions and fencing tokens, so none may be used twice, and nobody knows how far
//! the lost cluster had got. So the log continues at the wall time in microseconds. The lost
//! cluster can't have reached that: it began at index 1, or at an earlier wall time by this same
//! rule, and made less than a million entries a second on average.
//!
//! Such an index stays exact in a double, as in JSON and Lua, until the year 2255.

use raft_model::{Index, LogTime};

const NANOS_PER_INDEX: u64 = 1000;

/// How many indexes are skipped if the wall clock is plainly wrong. At 10,000 entries a second, they last
/// for three years.
const FALLBACK_INDEX_GAP: u64 = 1 << 40;

/// The index that the state as of entry `last` gets at this wall time.
pub(super) fn continuation_index(last: Index, wall_time: LogTime) -> Index {
    let clock_index = wall_time.0 / NANOS_PER_INDEX;
    // A host without a clock begins in 1970.
    let is_plausible = clock_index > last.0.max(FALLBACK_INDEX_GAP);
    if is_plausible { Index(clock_index) } else { last + FALLBACK_INDEX_GAP }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    const TODAY: LogTime = LogTime(1_800_000_000_000_000_000);

    #[test]
    fn later_restore_continues_at_higher_index_regardless_of_backup() {
        let first = continuation_index(Index(211), TODAY);
        assert_eq!(first, Index(1_800_000_000_000_000));
        for backup in [Index(211), first + 500] {
            let second = continuation_index(backup, TODAY + Duration::from_secs(10));
            assert_eq!(second, first + 10_000_000);
        }
    }

    #[test]
    fn fallback_gap_is_used_when_clock_is_behind() {
        let since_boot = LogTime(0) + Duration::from_secs(60);
        assert_eq!(continuation_index(Index(211), since_boot), Index(211 + (1 << 40)));
        let restored_tomorrow = Index(1_800_086_400_000_000);
        assert_eq!(continuation_index(restored_tomorrow, TODAY), restored_tomorrow + (1 << 40));
    }
}
