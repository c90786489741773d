//! Chooses the index at which the log continues after a restore or a recovery, when its tail may
//! have been lost.
//!
//! Indexes serve as revisions and fencing tokens, so they must never be reused, but the lost
//! cluster's last index is unknown. The log therefore continues at the wall-clock time in
//! microseconds. The lost cluster can't have reached that index: it started at index 1, or at an
//! earlier time by this same rule, and appended fewer than a million entries per second on average.
//!
//! Such an index is exactly representable as a double, as used by JSON and Lua, until the
//! year 2255.

use raft_model::{Index, LogTime};

const NANOS_PER_INDEX: u64 = 1000;

/// How many indexes to skip if the wall clock is obviously wrong. This covers three years at 10,000
/// entries per second.
const FALLBACK_INDEX_GAP: u64 = 1 << 40;

/// Returns the index at which a state continues whose log ended at `last_applied`.
pub(super) fn continuation_index(last_applied: Index, wall_time: LogTime) -> Index {
    let clock_index = wall_time.0 / NANOS_PER_INDEX;
    // A host without a real-time clock boots in 1970.
    let is_plausible = clock_index > last_applied.0.max(FALLBACK_INDEX_GAP);
    if is_plausible { Index(clock_index) } else { last_applied + FALLBACK_INDEX_GAP }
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
        for backup_index in [Index(211), first + 500] {
            let second = continuation_index(backup_index, TODAY + Duration::from_secs(10));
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
