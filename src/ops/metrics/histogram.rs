//! Latency histograms in the Prometheus text format.

use std::fmt::Write;
use std::time::Duration;

use super::{Labels, Metric};

/// The upper bounds of the buckets, in nanoseconds. A sync of a fast disk and a round trip in a LAN
/// take some tens of microseconds, and a write that takes longer than ten seconds has timed out.
const BUCKET_BOUNDS_NANOS: [u64; 18] = [
    25_000,
    50_000,
    100_000,
    250_000,
    500_000,
    1_000_000,
    2_500_000,
    5_000_000,
    10_000_000,
    25_000_000,
    50_000_000,
    100_000_000,
    250_000_000,
    500_000_000,
    1_000_000_000,
    2_500_000_000,
    5_000_000_000,
    10_000_000_000,
];

/// A latency histogram with fixed buckets. Recording costs a few comparisons and no allocation.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Histogram {
    /// The non-cumulative count of each bucket. The last bucket counts durations above all bounds.
    counts: [u64; BUCKET_BOUNDS_NANOS.len() + 1],
    sum: Duration,
}

impl Histogram {
    #[inline]
    pub fn record(&mut self, duration: Duration) {
        self.record_many(duration, 1);
    }

    /// Records the same duration `count` times.
    #[doc(hidden)]
    #[inline]
    pub fn record_many(&mut self, duration: Duration, count: u32) {
        let nanos = u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX);
        let bucket = BUCKET_BOUNDS_NANOS.partition_point(|bound| *bound < nanos);
        self.counts[bucket] += u64::from(count);
        self.sum = self.sum.saturating_add(duration.saturating_mul(count));
    }

    /// The number of recorded durations.
    #[must_use]
    pub fn count(&self) -> u64 {
        self.counts.iter().sum()
    }

    /// The sum of the recorded durations.
    #[must_use]
    pub const fn sum(&self) -> Duration {
        self.sum
    }

    /// The upper bound of the lowest bucket that isn't empty.
    #[doc(hidden)]
    #[must_use]
    pub fn lowest_bound(&self) -> Option<Duration> {
        let mut buckets = BUCKET_BOUNDS_NANOS.into_iter().zip(self.counts);
        buckets.find(|(_, count)| *count > 0).map(|(bound, _)| Duration::from_nanos(bound))
    }

    /// Appends the samples.
    pub fn write_samples(&self, metric: Metric, labels: &Labels, output: &mut String) {
        let (name, labels) = (metric.name, labels.to_string());
        let comma = if labels.is_empty() { "" } else { "," };
        let bounds =
            BUCKET_BOUNDS_NANOS.iter().map(|bound| Duration::from_nanos(*bound).as_secs_f64());
        let mut cumulative_count = 0;
        for (bound, count) in bounds.zip(self.counts) {
            cumulative_count += count;
            writeln!(output, "{name}_bucket{{{labels}{comma}le=\"{bound}\"}} {cumulative_count}")
                .expect(INFALLIBLE_WRITE);
        }
        let (count, sum_seconds) = (self.count(), self.sum.as_secs_f64());
        let braced_labels = if labels.is_empty() { String::new() } else { format!("{{{labels}}}") };
        write!(
            output,
            "{name}_bucket{{{labels}{comma}le=\"+Inf\"}} {count}\n{name}_sum{braced_labels} {sum_seconds}\n\
             {name}_count{braced_labels} {count}\n"
        )
        .expect(INFALLIBLE_WRITE);
    }
}

const INFALLIBLE_WRITE: &str = "writing to a String can't fail";

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_bucket_counts_all_durations_up_to_its_bound() {
        let mut histogram = Histogram::default();
        for micros in [0, 25, 26, 1_000, 60_000_000] {
            histogram.record(Duration::from_micros(micros));
        }
        let mut output = String::new();
        let metric = Metric::new("", "x_seconds", "How long x takes.");
        histogram.write_samples(metric, &Labels::default().with("node", 1), &mut output);
        let lines: Vec<&str> = output.lines().collect();
        // The other 3 lines are the `+Inf` bucket, the sum and the count.
        assert_eq!(lines.len(), BUCKET_BOUNDS_NANOS.len() + 3);
        for line in [
            "x_seconds_bucket{node=\"1\",le=\"0.000025\"} 2",
            "x_seconds_bucket{node=\"1\",le=\"0.00005\"} 3",
            "x_seconds_bucket{node=\"1\",le=\"0.0005\"} 3",
            "x_seconds_bucket{node=\"1\",le=\"0.001\"} 4",
            "x_seconds_bucket{node=\"1\",le=\"10\"} 4",
            "x_seconds_bucket{node=\"1\",le=\"+Inf\"} 5",
            "x_seconds_sum{node=\"1\"} 60.001051",
            "x_seconds_count{node=\"1\"} 5",
        ] {
            assert!(lines.contains(&line), "{line}\n{output}");
        }
    }

    #[test]
    fn unlabeled_histogram_has_only_le_label() {
        let mut output = String::new();
        Histogram::default().write_samples(
            Metric::new("", "x", "X."),
            &Labels::default(),
            &mut output,
        );
        assert!(output.starts_with("x_bucket{le=\"0.000025\"} 0\n"), "{output}");
        assert!(output.ends_with("x_sum 0\nx_count 0\n"), "{output}");
    }
}
