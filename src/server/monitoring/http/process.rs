//! Process metrics from the OS.

use std::fs;
use std::time::Duration;

use raft_ops::metrics::{Metric, MetricValue};
use raft_ops::proc_memory::resident_bytes;
use rustix::process::{Resource, getrlimit};
use rustix::time::{ClockId, clock_gettime};

/// Returns the metrics of this process. A value is `None` if the OS doesn't provide it.
pub(super) fn metrics() -> [(Metric, Option<MetricValue>); 4] {
    [
        (Metric::RESIDENT_MEMORY, resident_bytes().map(MetricValue::Integer)),
        (
            Metric::CPU_SECONDS,
            Duration::try_from(clock_gettime(ClockId::ProcessCPUTime))
                .ok()
                .map(MetricValue::Duration),
        ),
        (Metric::OPEN_FDS, open_file_count().map(MetricValue::Integer)),
        (Metric::MAX_FDS, getrlimit(Resource::Nofile).current.map(MetricValue::Integer)),
    ]
}

/// Formats the process metrics as `NAME=VALUE` lines.
pub(crate) fn format_process_metrics() -> String {
    let available = metrics().into_iter().filter_map(|(metric, value)| Some((metric.name, value?)));
    available.map(|(name, value)| format!("{name}={value}\n")).collect()
}

/// Returns the number of open files. Since version 6.2, Linux reports it as the size of
/// `/proc/self/fd`. Counting the directory entries would be slow with many clients.
fn open_file_count() -> Option<u64> {
    let size = fs::metadata("/proc/self/fd").ok()?.len();
    (size > 0).then_some(size)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn resident_memory_size_is_plausible() {
        let resident = resident_bytes().expect("Linux reports the resident set size");
        assert!((1 << 20..1 << 40).contains(&resident), "{resident}");
    }
}
