//! Measures the CPU time of event loop iterations, and the jitter that the host adds to any
//! program.

use std::hint::black_box;
use std::time::{Duration, Instant};

use rustix::time::{ClockId, clock_gettime};

/// Only iterations with at least this many entries are used to compute the cost of one entry.
const MIN_SAMPLE_ENTRIES: u64 = 64;

/// The measurements of one event loop iteration.
#[derive(Clone, Copy, Default)]
pub(crate) struct Iteration {
    pub(crate) cpu_time: Duration,
    pub(crate) applied_entries: u64,
}

/// The median, 99.9th percentile and maximum of a set of durations.
#[derive(Clone, Copy, Default)]
pub(crate) struct Percentiles {
    pub(crate) median: Duration,
    pub(crate) p999: Duration,
    pub(crate) max: Duration,
}

impl Percentiles {
    pub(crate) fn from_samples(mut samples: Vec<Duration>) -> Percentiles {
        samples.sort();
        let sample_at = |index: usize| samples.get(index).copied().unwrap_or_default();
        let last = samples.len().saturating_sub(1);
        Percentiles {
            median: sample_at(last / 2),
            p999: sample_at(last - last / 1000),
            max: sample_at(last),
        }
    }
}

pub(crate) fn cpu_time_percentiles(iterations: &[Iteration]) -> Percentiles {
    Percentiles::from_samples(iterations.iter().map(|iteration| iteration.cpu_time).collect())
}

/// Returns the median CPU time per applied entry.
pub(crate) fn time_per_entry(iterations: &[Iteration]) -> Duration {
    let large_iterations =
        iterations.iter().filter(|iteration| iteration.applied_entries >= MIN_SAMPLE_ENTRIES);
    Percentiles::from_samples(
        large_iterations
            .map(|iteration| iteration.cpu_time / iteration.applied_entries as u32)
            .collect(),
    )
    .median
}

/// Returns the percentiles of `cpu_time - entry_cost * applied_entries`.
pub(crate) fn overhead_percentiles(iterations: &[Iteration], entry_cost: Duration) -> Percentiles {
    let overhead = |iteration: &Iteration| {
        iteration.cpu_time.saturating_sub(entry_cost * iteration.applied_entries as u32)
    };
    Percentiles::from_samples(iterations.iter().map(overhead).collect())
}

/// Returns the CPU time that this thread has used, which excludes the time given to other programs.
pub(crate) fn thread_cpu_time() -> Duration {
    let time = clock_gettime(ClockId::ThreadCPUTime);
    Duration::new(time.tv_sec as u64, time.tv_nsec as u32)
}

/// Repeats a fixed computation that takes about `sample_time`, for a total of `duration`. Any
/// variation between the samples is caused by the host.
pub(crate) fn measure_host_jitter(sample_time: Duration, duration: Duration) -> Percentiles {
    let time_steps = |step_count: u64| {
        let start = thread_cpu_time();
        black_box((0..step_count).fold(1, |value: u64, step| mix64(value ^ step)));
        thread_cpu_time() - start
    };
    let trials = (0..9).map(|_| time_steps(100_000)).collect();
    let secs_per_step = Percentiles::from_samples(trials).median.as_secs_f64() / 1e5;
    let step_count = (sample_time.as_secs_f64() / secs_per_step) as u64;
    let start = Instant::now();
    let mut samples = Vec::new();
    while start.elapsed() < duration {
        samples.push(time_steps(step_count));
    }
    Percentiles::from_samples(samples)
}

/// A pseudorandom permutation of the 64-bit integers.
pub(crate) fn mix64(mut value: u64) -> u64 {
    for factor in [0xbf58_476d_1ce4_e5b9, 0x94d0_49bb_1331_11eb] {
        value = (value ^ (value >> 30)).wrapping_mul(factor);
    }
    value ^ (value >> 31)
}
