//! Formats the gate's metrics, and measures its CPU time.

use std::fs;
use std::time::Duration;

use raft_ops::metrics::Metric;

/// Formats metrics in the Prometheus text format.
pub(crate) fn format_prometheus(metrics: &[(Metric, u64)]) -> String {
    metrics.iter().map(|(metric, value)| format!("{metric}\n{} {value}\n", metric.name)).collect()
}

/// The CPU time of this process in user mode and in the kernel; see proc_pid_stat(5).
pub(crate) fn cpu_times() -> Option<[Duration; 2]> {
    /// The number of fields between the program's name and `utime`.
    const SKIPPED_FIELDS: usize = 11;
    /// Linux counts in `USER_HZ`, which is 100 on all architectures that Rust supports.
    const TICK_MILLIS: u64 = 10;
    let stat = fs::read_to_string("/proc/self/stat").ok()?;
    let mut fields = stat.rsplit_once(')')?.1.split_whitespace().skip(SKIPPED_FIELDS);
    let mut next =
        || Some(Duration::from_millis(fields.next()?.parse::<u64>().ok()? * TICK_MILLIS));
    Some([next()?, next()?])
}
