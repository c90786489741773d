//! Reports the skew between log timestamps and the local clock.
//!
//! *Log time* is the timestamp that the leader puts into each entry. It starts at the wall time of
//! the node that bootstraps the cluster, and advances only while there is a leader. If a cluster
//! was down for a month, all later timestamps in its log are a month behind.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use crate::output;

/// Smaller differences are due to clock inaccuracy, or to the age of a recently written entry.
const MIN_REPORTED_SKEW: Duration = Duration::from_secs(60);

/// Prints how far an entry's timestamp, in nanoseconds, is from the local clock. The entry may
/// really be that old, or log time may be skewed; only a running node can distinguish the two.
pub(crate) fn report_entry_skew(index: u64, log_time_ns: u64) {
    if let Some(skew) = format_skew(log_time_ns, now_nanos()) {
        let index_text = output::format_count(index);
        output::print_note(&format!(
            "note: log time isn't wall time: the time of entry {index_text} is {skew} this clock"
        ));
    }
}

/// Prints how far a cluster's current log time, in nanoseconds, is from the local clock.
pub fn report_current_skew(log_time_ns: u64) {
    if let Some(skew) = format_skew(log_time_ns, now_nanos()) {
        output::print_note(&format!("note: log time isn't wall time: it is now {skew} this clock"));
    }
}

/// Formats the distance of `log_time_ns` from `now_ns`, for example `30d 0h behind`. Returns `None`
/// if it is negligible.
fn format_skew(log_time_ns: u64, now_ns: u64) -> Option<String> {
    let skew = Duration::from_nanos(log_time_ns.abs_diff(now_ns));
    let direction = if log_time_ns < now_ns { "behind" } else { "ahead of" };
    (skew >= MIN_REPORTED_SKEW).then(|| format!("{} {direction}", output::format_duration(skew)))
}

/// Nanoseconds since the Unix epoch, according to the local clock.
fn now_nanos() -> u64 {
    let since_epoch = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    u64::try_from(since_epoch.as_nanos()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn skew_of_a_minute_or_more_is_reported_in_both_directions() {
        let seconds = |count: u64| count * 1_000_000_000;
        let month = seconds(30 * 86_400);
        assert_eq!(format_skew(month, month + seconds(59)), None);
        assert_eq!(format_skew(month, month + seconds(60)), Some("1m 0s behind".to_owned()));
        assert_eq!(format_skew(0, month), Some("30d 0h behind".to_owned()));
        assert_eq!(format_skew(month, 0), Some("30d 0h ahead of".to_owned()));
    }
}
