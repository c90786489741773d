//! Compares the dates in the log with this machine's clock.
//!
//! Log time begins as the wall time of the node that forms the cluster, and advances only while a
//! node leads. If a cluster was off for a month, all later dates in its log are a month too early.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use crate::output;

/// Smaller differences come from the clocks, or from an entry that was just written.
const WORTH_TELLING: Duration = Duration::from_secs(60);

/// Prints how far the time of an entry, in nanoseconds, is from this machine's clock. The entry may
/// be that old, or log time may differ: only a running node can tell.
pub(crate) fn compare_entry(index: u64, time: u64) {
    if let Some(difference) = difference(time, now()) {
        let entry = output::count(index);
        output::note(&format!(
            "note: log time isn't wall time: the time of entry {entry} is {difference} this clock"
        ));
    }
}

/// Prints how far the present log time of a cluster, in nanoseconds, is from this machine's clock.
pub fn compare_present(time: u64) {
    if let Some(difference) = difference(time, now()) {
        output::note(&format!("note: log time isn't wall time: it is now {difference} this clock"));
    }
}

/// Says how far `time` is from `now`, for example `30d 0h behind`; `None` if they are close.
fn difference(time: u64, now: u64) -> Option<String> {
    let apart = Duration::from_nanos(time.abs_diff(now));
    let direction = if time < now { "behind" } else { "ahead of" };
    (apart >= WORTH_TELLING).then(|| format!("{} {direction}", output::duration(apart)))
}

/// Nanoseconds since 1970 by this machine's clock.
fn now() -> u64 {
    let passed = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    u64::try_from(passed.as_nanos()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_difference_is_told_from_a_minute_on_in_both_directions() {
        let seconds = |count: u64| count * 1_000_000_000;
        let month = seconds(30 * 86_400);
        assert_eq!(difference(month, month + seconds(59)), None);
        assert_eq!(difference(month, month + seconds(60)), Some("1m 0s behind".to_owned()));
        assert_eq!(difference(0, month), Some("30d 0h behind".to_owned()));
        assert_eq!(difference(month, 0), Some("30d 0h ahead of".to_owned()));
    }
}
