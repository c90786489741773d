//! Determines the node's memory limit, and monitors the process's memory usage against it.

use std::fs;
use std::time::Duration;

use raft_model::Time;
use raft_ops::proc_memory::{anonymous_bytes, parse_proc_size, total_memory};

/// `total / RESERVE_DIVISOR` bytes are reserved for the kernel, for buffers, and for data that is
/// duplicated while a snapshot is written.
const RESERVE_DIVISOR: u64 = 5;

/// The process may exceed its limit by `max(limit / TOLERANCE_DIVISOR, MIN_TOLERANCE_BYTES)`,
/// because after startup it still holds memory that it freed after reading the log.
const TOLERANCE_DIVISOR: u64 = 16;
const MIN_TOLERANCE_BYTES: u64 = 24 << 20;

/// The node's memory limit in bytes. Unless it is `configured`, it is
/// `(total - reserve) / nodes_on_host`, where `total` is the memory available to this process.
/// Returns `None` if the system doesn't report that total.
pub(super) fn effective_limit(configured: Option<u64>, nodes_on_host: u64) -> Option<u64> {
    configured.or_else(|| {
        let total = total_memory()?;
        Some((total - total / RESERVE_DIVISOR) / nodes_on_host.max(1))
    })
}

/// Unless the node is idle, it samples its memory usage again before growth at this rate could take
/// it to its limit.
const MAX_GROWTH_BYTES_PER_MILLISECOND: u64 = 1 << 20;
const MIN_SAMPLE_INTERVAL: Duration = Duration::from_millis(20);
const MAX_SAMPLE_INTERVAL: Duration = Duration::from_millis(500);

/// Samples the memory usage of the process at a limited rate.
#[derive(Debug, Default)]
pub(super) struct MemorySampler {
    next_sample_at: Time,
    has_disabled_huge_pages: bool,
}

impl MemorySampler {
    /// Returns the memory usage in bytes, or `None` if the previous sample is too recent.
    ///
    /// File-backed pages don't count, since the kernel can evict them. Swapped-out memory does.
    pub(super) fn sample(&mut self, now: Time, limit: Option<u64>) -> Option<u64> {
        if now < self.next_sample_at {
            return None;
        }
        let usage = read_usage();
        let room = limit.zip(usage).map_or(u64::MAX, |(limit, usage)| limit.saturating_sub(usage));
        let interval = Duration::from_millis(room / MAX_GROWTH_BYTES_PER_MILLISECOND);
        self.next_sample_at = now + interval.clamp(MIN_SAMPLE_INTERVAL, MAX_SAMPLE_INTERVAL);
        usage
    }

    /// Keeps freed memory free. Otherwise `khugepaged` collapses a range with only one used page
    /// into a huge page, and so undoes defragmentation. Huge pages speed up lookups, so a node
    /// keeps them as long as it has room.
    pub(super) fn disable_huge_pages(&mut self) {
        if !std::mem::replace(&mut self.has_disabled_huge_pages, true) {
            // If a sandbox forbids this call, the only effect is higher memory use.
            let _ = rustix::thread::disable_transparent_huge_pages(true);
        }
    }
}

fn read_usage() -> Option<u64> {
    let status = fs::read_to_string("/proc/self/status").ok()?;
    Some(
        anonymous_bytes(&status, || fs::read_to_string("/proc/self/smaps").ok())?
            + parse_proc_size(&status, "VmSwap:").unwrap_or(0),
    )
}

/// The memory limit, and whether the process exceeds it anyway. Fragmentation can cause that: freed
/// memory may not fit new values of different sizes.
#[derive(Debug, Default)]
pub(super) struct MemoryLimit {
    pub(super) limit: Option<u64>,
    /// The memory usage of the process, if it exceeds the limit by more than the tolerance.
    pub(super) over_limit_usage: Option<u64>,
}

impl MemoryLimit {
    /// Sets the limit. Returns whether it changed.
    pub(super) fn set(&mut self, limit: Option<u64>) -> bool {
        let has_changed = self.limit != limit;
        if has_changed {
            *self = MemoryLimit { limit, over_limit_usage: None };
        }
        has_changed
    }

    /// Records the memory usage of the process, which may exceed the limit by a small tolerance.
    /// Returns whether the process entered or left the over-limit state.
    pub(super) fn record_usage(&mut self, usage: u64) -> bool {
        let Some(limit) = self.limit else { return false };
        let tolerance = (limit / TOLERANCE_DIVISOR).max(MIN_TOLERANCE_BYTES);
        // Hysteresis: to leave the over-limit state, usage must fall to within half the tolerance.
        let threshold =
            limit + if self.over_limit_usage.is_some() { tolerance / 2 } else { tolerance };
        let over_limit_usage = (usage > threshold).then_some(usage);
        let has_changed = over_limit_usage.is_some() != self.over_limit_usage.is_some();
        if has_changed {
            self.over_limit_usage = over_limit_usage;
        }
        has_changed
    }

    /// The limit that is advertised to peers: 0 if this node can't accept more data.
    pub(super) fn advertised_limit(&self) -> Option<u64> {
        self.limit.map(|limit| if self.over_limit_usage.is_some() { 0 } else { limit })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn over_limit_state_has_hysteresis() {
        let mut memory = MemoryLimit::default();
        assert!(!memory.record_usage(1 << 40), "there is no limit");
        let limit = 1600 << 20;
        assert!(memory.set(Some(limit)) && !memory.set(Some(limit)));
        // The tolerance is 100 MiB. Returns whether the state changed, and the advertised limit.
        let mut record_usage_mib =
            |mebibytes: u64| (memory.record_usage(mebibytes << 20), memory.advertised_limit());
        assert_eq!(record_usage_mib(1700), (false, Some(limit)));
        assert_eq!(record_usage_mib(1701), (true, Some(0)));
        assert_eq!(record_usage_mib(1651), (false, Some(0)));
        assert_eq!(record_usage_mib(1650), (true, Some(limit)));
        assert_eq!(record_usage_mib(1701), (true, Some(0)));
        assert!(!memory.set(Some(limit)), "a reload with the same limit");
        assert!(
            memory.record_usage(limit),
            "peers were sent a limit of 0, and must be notified of the recovery"
        );
        memory.set(Some(64 << 20));
        assert!(
            !memory.record_usage(88 << 20) && memory.record_usage(89 << 20),
            "the minimum tolerance applies"
        );
        let usage =
            MemorySampler::default().sample(Time::ZERO, None).expect("Linux reports memory usage");
        assert!((100 << 10..1 << 40).contains(&usage), "{usage}");
    }

    #[test]
    fn usage_is_sampled_more_often_near_limit() {
        for (limit, interval) in [(1, MIN_SAMPLE_INTERVAL), (1 << 50, MAX_SAMPLE_INTERVAL)] {
            let mut sampler = MemorySampler::default();
            let is_sampled = [Duration::ZERO, interval / 2, interval]
                .map(|time| sampler.sample(Time::ZERO + time, Some(limit)).is_some());
            assert_eq!(is_sampled, [true, false, true]);
        }
    }

    #[test]
    fn nodes_on_a_host_share_memory_unless_limit_is_configured() {
        assert_eq!(effective_limit(Some(5 << 30), 3), Some(5 << 30));
        let single_node_limit = effective_limit(None, 1).expect("Linux reports total memory");
        assert!((1 << 20..1 << 50).contains(&single_node_limit), "{single_node_limit}");
        assert_eq!(effective_limit(None, 3), Some(single_node_limit / 3));
    }
}
