//! Measures the delays that the load generator itself adds, so that they aren't mistaken for the
//! cluster's.
//!
//! A *stall* is a period in which a worker could neither start a request nor notice a reply,
//! whatever the reason: the thread was busy, blocked, paused or waiting for a CPU.

use std::fs;
use std::time::{Duration, Instant};

use hdrhistogram::Histogram;
use raft_ctl_core::output::format_duration;
use rustix::time::{ClockId, clock_gettime};
use serde::Serialize;

use super::limits::{latency_histogram, record_latency};

/// Shorter delays are part of the normal operation of an event loop.
pub(super) const MIN_DELAY: Duration = Duration::from_millis(1);

/// A stall of this length is reported even if the cluster was much slower.
const LONG_STALL: Duration = Duration::from_millis(250);

/// A thread that needs a CPU for this share of the time is saturated.
pub(super) const SATURATED_SHARE: f64 = 0.85;

/// A thread that waits for a CPU for more than this fraction of the time is considered starved.
const STARVED_SHARE: f64 = 0.25;

/// The fractions of a period in which a thread was on a CPU, and waiting for one.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct CpuUsage {
    pub(super) busy_share: f64,
    pub(super) wait_share: f64,
}

impl CpuUsage {
    /// Keeps the higher of each fraction.
    pub(super) fn merge(&mut self, other: CpuUsage) {
        self.busy_share = self.busy_share.max(other.busy_share);
        self.wait_share = self.wait_share.max(other.wait_share);
    }
}

/// A sample of the scheduler's counters for the calling thread.
pub(super) struct CpuSample {
    taken_at: Instant,
    busy: Duration,
    waiting: Duration,
}

impl CpuSample {
    pub(super) fn now() -> CpuSample {
        // The second field is the time on a run queue. Not every kernel has the file.
        let schedstat = fs::read_to_string("/proc/thread-self/schedstat").unwrap_or_default();
        let waiting_ns = schedstat.split(' ').nth(1).and_then(|field| field.parse().ok());
        CpuSample {
            taken_at: Instant::now(),
            busy: clock_gettime(ClockId::ThreadCPUTime).try_into().unwrap_or_default(),
            waiting: Duration::from_nanos(waiting_ns.unwrap_or(0)),
        }
    }

    /// The usage of the calling thread since this sample.
    pub(super) fn usage_since(&self) -> CpuUsage {
        let now = CpuSample::now();
        let elapsed = (now.taken_at - self.taken_at).max(Duration::from_nanos(1));
        let share = |time: Duration| (time.div_duration_f64(elapsed) * 1000.0).round() / 1000.0;
        CpuUsage {
            busy_share: share(now.busy.saturating_sub(self.busy)),
            wait_share: share(now.waiting.saturating_sub(self.waiting)),
        }
    }
}

/// The delays of one thread, or of several after a merge.
#[derive(Default)]
pub(super) struct GeneratorOverhead {
    pub(super) cpu: CpuUsage,
    /// The lengths of the stalls. Histograms are large, so it is allocated lazily.
    stalls: Option<Histogram<u64>>,
    max_stall: Duration,
    /// The longest time for which an open-loop request was due while no connection had a free slot.
    pub(super) max_queue_wait: Duration,
}

impl GeneratorOverhead {
    pub(super) fn record_stall(&mut self, stall: Duration) {
        record_latency(self.stalls.get_or_insert_with(latency_histogram), stall);
        self.max_stall = self.max_stall.max(stall);
    }

    pub(super) fn merge(&mut self, other: GeneratorOverhead) {
        self.cpu.merge(other.cpu);
        self.stalls =
            self.stalls.take().into_iter().chain(other.stalls).reduce(|sum, next| sum + next);
        self.max_stall = self.max_stall.max(other.max_stall);
        self.max_queue_wait = self.max_queue_wait.max(other.max_queue_wait);
    }

    /// Whether the stalls account for at least half of any reported latency quantile. `thread_time`
    /// is the length of the run * the number of workers.
    fn stalls_explain(&self, latencies: &Histogram<u64>, thread_time: Duration) -> bool {
        let Some(stalls) = &self.stalls else { return false };
        [0.5, 0.9, 0.99, 0.999, 1.0].into_iter().any(|quantile| {
            // A request is delayed by more than `delay` if it is due in the first `stall - delay`
            // of a stall.
            let delay = latencies.value_at_quantile(quantile) / 2;
            let exposed_ns = stalls.iter_recorded().map(|stall| {
                stall.value_iterated_to().saturating_sub(delay) * stall.count_at_value()
            });
            Duration::from_nanos(exposed_ns.sum()) > thread_time.mul_f64(1.0 - quantile)
        })
    }
}

/// The load generator's influence on a result, as `--json` prints it.
#[derive(Clone, Debug, Serialize)]
pub(super) struct GeneratorStats {
    threads: u16,
    /// The CPU utilization of the busiest thread, from 0 to 1.
    busy_share: f64,
    bottleneck: bool,
    pub(super) debug_build: bool,
    /// The highest fraction of the time that a thread waited for a CPU.
    cpu_wait_share: f64,
    max_stall_us: u64,
    max_queue_wait_us: u64,
    /// Whether the generator itself has distorted the result.
    pub(super) delayed: bool,
    #[serde(skip)]
    pub(super) warnings: Vec<String>,
}

impl GeneratorStats {
    pub(super) fn new(
        overhead: &GeneratorOverhead,
        threads: u16,
        duration: Duration,
        latencies: &Histogram<u64>,
    ) -> GeneratorStats {
        let GeneratorOverhead { cpu, max_stall, max_queue_wait, .. } = *overhead;
        let mut warnings = Vec::new();
        if max_stall >= LONG_STALL || overhead.stalls_explain(latencies, duration * threads.into())
        {
            warnings.push(format!(
                "the load generator itself stalled for up to {} (paused, busy or without a CPU): \
                 the result includes that delay, which isn't the cluster's",
                format_duration(max_stall)
            ));
        }
        let bottleneck = cpu.busy_share >= SATURATED_SHARE;
        if bottleneck {
            warnings.push(format!(
                "the load generator was busy {:.0} % of the time and limited the result: use \
                 --threads {}",
                cpu.busy_share * 100.0,
                threads + 1
            ));
        }
        if cpu.wait_share > STARVED_SHARE {
            warnings.push(format!(
                "the load generator waited for a CPU {:.0} % of the time: run it on a host with \
                 idle CPUs",
                cpu.wait_share * 100.0
            ));
        }
        let delayed = !warnings.is_empty();
        // Either side can cause a queue. So can a stall, which has its own warning.
        let p99 = Duration::from_nanos(latencies.value_at_quantile(0.99));
        if max_queue_wait > (p99 / 2).max(max_stall * 2).max(MIN_DELAY) {
            warnings.push(format!(
                "requests waited up to {} in the load generator for a free connection, which \
                 counts as latency: --clients x --depth is too low, connections were \
                 reopening, or the cluster didn't keep up",
                format_duration(max_queue_wait)
            ));
        }
        GeneratorStats {
            threads,
            busy_share: cpu.busy_share,
            bottleneck,
            debug_build: cfg!(debug_assertions),
            cpu_wait_share: cpu.wait_share,
            max_stall_us: max_stall.as_micros() as u64,
            max_queue_wait_us: max_queue_wait.as_micros() as u64,
            delayed,
            warnings,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::limits::record_latency_n;
    use super::*;

    /// Evaluates a run of 10 s in which all requests took 10 ms, except for one.
    fn evaluate(overhead: &GeneratorOverhead, max_latency_ms: u64) -> GeneratorStats {
        let mut latencies = latency_histogram();
        record_latency_n(&mut latencies, Duration::from_millis(10), 10_000);
        record_latency(&mut latencies, Duration::from_millis(max_latency_ms));
        GeneratorStats::new(overhead, 1, Duration::from_secs(10), &latencies)
    }

    #[test]
    fn stalls_are_reported_if_long_or_if_they_explain_a_quantile() {
        let is_reported = |count, stall_ms, max_latency_ms| {
            let mut worker = GeneratorOverhead::default();
            (0..count).for_each(|_| worker.record_stall(Duration::from_millis(stall_ms)));
            let mut total = GeneratorOverhead::default();
            total.merge(worker);
            evaluate(&total, max_latency_ms).delayed
        };
        assert!(is_reported(1, 80, 100), "explains the maximum");
        assert!(is_reported(100, 9, 2000), "explains the p99");
        assert!(is_reported(1, 300, 2000));
        assert!(!is_reported(1, 9, 2000), "the cluster was slow");
        assert!(!is_reported(1000, 2, 10), "small compared with each latency");
    }

    #[test]
    fn busy_or_starved_generator_is_reported() {
        let verdict = |busy_share, wait_share| {
            let cpu = CpuUsage { busy_share, wait_share };
            let stats = evaluate(&GeneratorOverhead { cpu, ..GeneratorOverhead::default() }, 10);
            (stats.bottleneck, stats.delayed)
        };
        assert_eq!(verdict(0.86, 0.0), (true, true));
        assert_eq!(verdict(0.5, 0.4), (false, true));
        assert_eq!(verdict(0.5, 0.1), (false, false));
    }

    #[test]
    fn queue_is_reported_without_blaming_the_generator() {
        let max_queue_wait = Duration::from_millis(8);
        let stats =
            evaluate(&GeneratorOverhead { max_queue_wait, ..GeneratorOverhead::default() }, 10);
        assert!(!stats.delayed && stats.warnings[0].contains("--clients x --depth"), "{stats:?}");
    }
}
