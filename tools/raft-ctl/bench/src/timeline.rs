//! Collects per-second statistics and their totals.
//!
//! A worker records each request once, in its stats for the current second. The main thread merges
//! these stats, so that merging delays no request, and keeps only the quantiles of past seconds.

use std::collections::BTreeMap;
use std::mem;
use std::sync::mpsc::{self, Receiver, Sender};
use std::time::{Duration, Instant};

use hdrhistogram::Histogram;
use serde::Serialize;

use super::latency::LatencySummary;
use super::limits::{latency_histogram, record_latency_n};

const SECOND: Duration = Duration::from_secs(1);

/// A failover takes less than a second, so the plot needs shorter intervals.
pub(super) const SLICES_PER_SECOND: usize = 10;
const SLICE: Duration = Duration::from_millis(1000 / SLICES_PER_SECOND as u64);

/// The requests that have finished in a fraction of a second.
#[derive(Clone, Copy, Default, Debug)]
pub(super) struct Slice {
    pub(super) op_count: u64,
    pub(super) max_latency: Duration,
}

impl Slice {
    pub(super) fn merge(self, other: Slice) -> Slice {
        let max_latency = self.max_latency.max(other.max_latency);
        Slice { op_count: self.op_count + other.op_count, max_latency }
    }
}

/// The times that delimit the measurement.
#[derive(Clone, Copy)]
pub(super) struct RunWindow {
    /// When the first requests start.
    pub(super) start: Instant,
    /// Only requests that finish after this time are counted.
    pub(super) warm_up_end: Instant,
    /// No request starts after this time.
    pub(super) end: Instant,
}

/// The operation that a latency was measured for.
#[derive(Clone, Copy)]
pub(super) enum LatencyKind {
    Read,
    Write,
    /// The delay from the start of a write until a watch reports it.
    WatchEvent,
}

/// The statistics of a time interval.
#[derive(Default)]
pub(super) struct IntervalStats {
    /// Indexed by [`LatencyKind`]. Histograms are large, so they are allocated lazily.
    histograms: [Option<Histogram<u64>>; 3],
    pub(super) op_count: u64,
    /// The number of keys read or written.
    pub(super) key_count: u64,
    /// The size of the values written or received.
    pub(super) value_bytes: u64,
    /// The number of reads that found no key. They are included in `op_count`.
    pub(super) miss_count: u64,
    /// The number of requests that never succeeded.
    pub(super) failed_count: u64,
    /// The failed attempts, including retried ones.
    pub(super) errors_by_code: BTreeMap<&'static str, u64>,
    /// Meaningful only for a single second.
    slices: [Slice; SLICES_PER_SECOND],
}

impl IntervalStats {
    fn merge(&mut self, other: IntervalStats) {
        for (histogram, other) in self.histograms.iter_mut().zip(other.histograms) {
            *histogram = histogram.take().into_iter().chain(other).reduce(|sum, next| sum + next);
        }
        for (slice, other) in self.slices.iter_mut().zip(other.slices) {
            *slice = slice.merge(other);
        }
        self.op_count += other.op_count;
        self.key_count += other.key_count;
        self.value_bytes += other.value_bytes;
        self.miss_count += other.miss_count;
        self.failed_count += other.failed_count;
        for (code, count) in other.errors_by_code {
            *self.errors_by_code.entry(code).or_default() += count;
        }
    }

    /// Returns the merged histogram of `kinds`.
    pub(super) fn latencies(&self, kinds: &[LatencyKind]) -> Histogram<u64> {
        let selected = kinds.iter().filter_map(|kind| self.histograms[*kind as usize].clone());
        selected.reduce(|sum, next| sum + next).unwrap_or_else(latency_histogram)
    }

    pub(super) fn error_count(&self) -> u64 {
        self.errors_by_code.values().sum()
    }
}

/// The statistics of one second, as `--json` prints them.
#[derive(Clone, Debug, Serialize)]
pub(super) struct SecondSummary {
    /// The number of the second, starting at 1.
    pub(super) second: u64,
    pub(super) ops: u64,
    pub(super) errors: u64,
    /// `None` if no request finished in this second.
    pub(super) latency: Option<LatencySummary>,
    #[serde(skip)]
    pub(super) slices: [Slice; SLICES_PER_SECOND],
}

/// The pseudo-second that collects the errors of the warm-up.
const WARM_UP_SECOND: u64 = 0;

/// Records the measurements of one thread. Flushes the last second on drop.
pub(super) struct StatsRecorder {
    sender: Sender<(u64, IntervalStats)>,
    stats: IntervalStats,
    second: u64,
    second_end: Instant,
    /// The current one within the second.
    slice: usize,
    /// A request that finishes after this time adds its latency or error to the last second, but
    /// doesn't count toward throughput.
    pub(super) end: Instant,
    is_past_end: bool,
}

impl StatsRecorder {
    /// Advances the recorder's clock to `now`, and flushes each completed second.
    pub(super) fn advance(&mut self, now: Instant) {
        while now >= self.second_end && self.second_end < self.end {
            self.flush();
            self.second += 1;
            self.second_end += SECOND;
        }
        let remaining = self.second_end.saturating_duration_since(now);
        let later_slices = (remaining.as_nanos().saturating_sub(1) / SLICE.as_nanos()) as usize;
        self.slice = (SLICES_PER_SECOND - 1).saturating_sub(later_slices);
        self.is_past_end = now > self.end;
    }

    fn flush(&mut self) {
        // Without a receiver, the benchmark has failed already.
        let _ = self.sender.send((self.second, mem::take(&mut self.stats)));
    }

    pub(super) fn record_latency(&mut self, kind: LatencyKind, latency: Duration, count: u64) {
        if self.second != WARM_UP_SECOND {
            let histogram =
                self.stats.histograms[kind as usize].get_or_insert_with(latency_histogram);
            record_latency_n(histogram, latency, count);
            let slice = &mut self.stats.slices[self.slice];
            slice.max_latency = slice.max_latency.max(latency);
        }
    }

    /// Counts a request that has read or written this many keys. A miss has no `value_bytes`.
    pub(super) fn record_completion(&mut self, key_count: u64, value_bytes: Option<usize>) {
        if self.second != WARM_UP_SECOND && !self.is_past_end {
            self.stats.op_count += 1;
            self.stats.slices[self.slice].op_count += 1;
            self.stats.key_count += key_count;
            self.stats.value_bytes += value_bytes.unwrap_or(0) as u64;
            self.stats.miss_count += u64::from(value_bytes.is_none());
        }
    }

    /// Counts a request that hasn't succeeded and won't be retried.
    pub(super) fn record_failure(&mut self) {
        if self.second != WARM_UP_SECOND {
            self.stats.failed_count += 1;
        }
    }

    pub(super) fn record_error(&mut self, code: &'static str) {
        *self.stats.errors_by_code.entry(code).or_default() += 1;
    }
}

impl Drop for StatsRecorder {
    fn drop(&mut self) {
        self.flush();
    }
}

/// Merges the statistics of all recorders.
pub(super) struct Timeline {
    /// The latency kinds included in the per-second summaries.
    kinds: &'static [LatencyKind],
    sender: Sender<(u64, IntervalStats)>,
    receiver: Receiver<(u64, IntervalStats)>,
    recorder_count: usize,
    /// Incomplete seconds, with the number of recorders that have sent them.
    incomplete_seconds: BTreeMap<u64, (usize, IntervalStats)>,
    second_summaries: Vec<SecondSummary>,
    totals: IntervalStats,
}

impl Timeline {
    pub(super) fn new(kinds: &'static [LatencyKind]) -> Timeline {
        let (sender, receiver) = mpsc::channel();
        Timeline {
            kinds,
            sender,
            receiver,
            recorder_count: 0,
            incomplete_seconds: BTreeMap::new(),
            second_summaries: Vec::new(),
            totals: IntervalStats::default(),
        }
    }

    pub(super) fn new_recorder(&mut self, window: RunWindow) -> StatsRecorder {
        self.recorder_count += 1;
        StatsRecorder {
            sender: self.sender.clone(),
            stats: IntervalStats::default(),
            second: WARM_UP_SECOND,
            second_end: window.warm_up_end,
            slice: 0,
            end: window.end,
            is_past_end: false,
        }
    }

    /// Merges the statistics that the recorders have sent so far.
    pub(super) fn merge_received(&mut self) {
        while let Ok((second, stats)) = self.receiver.try_recv() {
            let (sender_count, mut sum) =
                self.incomplete_seconds.remove(&second).unwrap_or_default();
            sum.merge(stats);
            if sender_count + 1 == self.recorder_count {
                self.finish_second(second, sum);
            } else {
                self.incomplete_seconds.insert(second, (sender_count + 1, sum));
            }
        }
    }

    fn finish_second(&mut self, second: u64, stats: IntervalStats) {
        if second != WARM_UP_SECOND {
            let latencies = stats.latencies(self.kinds);
            let latency =
                (!latencies.is_empty()).then(|| LatencySummary::from_histogram(&latencies));
            self.second_summaries.push(SecondSummary {
                second,
                ops: stats.op_count,
                errors: stats.error_count(),
                latency,
                slices: stats.slices,
            });
        }
        self.totals.merge(stats);
    }

    /// Returns the totals and the per-second summaries. All recorders must have been dropped.
    pub(super) fn finish(mut self) -> (IntervalStats, Vec<SecondSummary>) {
        self.merge_received();
        for (second, (_, stats)) in mem::take(&mut self.incomplete_seconds) {
            self.finish_second(second, stats);
        }
        (self.totals, self.second_summaries)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn request_is_counted_in_the_second_it_finishes() {
        let start = Instant::now();
        let window = RunWindow { start, warm_up_end: start + SECOND, end: start + 4 * SECOND };
        let mut timeline = Timeline::new(&[LatencyKind::Write]);
        let recorders = [timeline.new_recorder(window), timeline.new_recorder(window)];
        // For each recorder, the completion times of its requests in milliseconds.
        let end_times = [&[500, 1100, 3500, 6000][..], &[1900]];
        for (mut recorder, end_times) in recorders.into_iter().zip(end_times) {
            recorder.record_error("cut");
            for &end in end_times {
                recorder.advance(start + Duration::from_millis(end));
                recorder.record_latency(LatencyKind::Write, Duration::from_micros(end / 100), 1);
                recorder.record_completion(2, Some(0));
                timeline.merge_received();
            }
        }
        let (totals, seconds) = timeline.finish();
        let row = |second: SecondSummary| {
            (second.ops, second.latency.map(|latency| latency.max_us as u64))
        };
        assert_eq!(seconds[0].slices.map(|slice| slice.op_count), [0, 1, 0, 0, 0, 0, 0, 0, 0, 1]);
        let rows: Vec<_> = seconds.into_iter().map(row).collect();
        // Per second: (completed requests, maximum latency in microseconds).
        assert_eq!(rows, [(2, Some(19)), (0, None), (1, Some(60))]);
        assert_eq!((totals.op_count, totals.key_count, totals.error_count()), (3, 6, 2));
        assert_eq!(
            totals.latencies(&[LatencyKind::Write]).len(),
            4,
            "includes the late request but not the warm-up"
        );
    }
}
