//! Histograms of durations.

use std::fmt::Write;
use std::time::Duration;

use super::{Labels, Metric};

/// The upper bounds of the buckets, in nanoseconds. A sync of a fast disk and a round trip in a LAN
/// take some tens of microseconds, and a write that takes longer than ten seconds has timed out.
const BOUNDS: [u64; 18] = [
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

/// How often something took how long. Recording costs a few comparisons and no allocation.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Histogram {
    /// The durations up to each bound and above the one before; the last are above all bounds.
    counts: [u64; BOUNDS.len() + 1],
    sum: Duration,
}

impl Histogram {
    #[inline]
    pub fn record(&mut self, took: Duration) {
        let nanos = u64::try_from(took.as_nanos()).unwrap_or(u64::MAX);
        let place = BOUNDS.partition_point(|bound| *bound < nanos);
        self.counts[place] += 1;
        self.sum = self.sum.saturating_add(took);
    }

    /// How many durations were counted.
    #[must_use]
    pub fn count(&self) -> u64 {
        self.counts.iter().sum()
    }

    /// All durations together.
    #[must_use]
    pub const fn sum(&self) -> Duration {
        self.sum
    }

    /// Appends the description and the type of a metric that is a histogram.
    pub fn describe(metric: Metric, page: &mut String) {
        let Metric { name, help } = metric;
        write!(page, "# HELP {name} {help}\n# TYPE {name} histogram\n").expect(TAKES_TEXT);
    }

    /// Appends the samples.
    pub fn write(&self, metric: Metric, labels: &Labels, page: &mut String) {
        let (name, labels) = (metric.name, labels.to_string());
        let comma = if labels.is_empty() { "" } else { "," };
        let bounds = BOUNDS.iter().map(|bound| Duration::from_nanos(*bound).as_secs_f64());
        let mut sum = 0;
        for (bound, count) in bounds.zip(self.counts) {
            sum += count;
            writeln!(page, "{name}_bucket{{{labels}{comma}le=\"{bound}\"}} {sum}")
                .expect(TAKES_TEXT);
        }
        let (count, seconds) = (self.count(), self.sum.as_secs_f64());
        let all = if labels.is_empty() { String::new() } else { format!("{{{labels}}}") };
        write!(
            page,
            "{name}_bucket{{{labels}{comma}le=\"+Inf\"}} {count}\n{name}_sum{all} {seconds}\n\
             {name}_count{all} {count}\n"
        )
        .expect(TAKES_TEXT);
    }
}

const TAKES_TEXT: &str = "a string takes any text";

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_bucket_counts_all_durations_up_to_its_bound() {
        let mut histogram = Histogram::default();
        for micros in [0, 25, 26, 1_000, 60_000_000] {
            histogram.record(Duration::from_micros(micros));
        }
        let mut page = String::new();
        let metric = Metric::new("x_seconds", "How long x takes.");
        histogram.write(metric, &Labels::default().and("node", 1), &mut page);
        let lines: Vec<&str> = page.lines().collect();
        assert_eq!(lines.len(), BOUNDS.len() + 3);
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
            assert!(lines.contains(&line), "{line}\n{page}");
        }
    }

    #[test]
    fn a_histogram_without_labels_has_none_but_the_bound() {
        let mut page = String::new();
        Histogram::default().write(Metric::new("x", "X."), &Labels::default(), &mut page);
        assert!(page.starts_with("x_bucket{le=\"0.000025\"} 0\n"), "{page}");
        assert!(page.ends_with("x_sum 0\nx_count 0\n"), "{page}");
    }
}
