//! Summarizes latency histograms as quantiles, and exports them in HdrHistogram format.

use hdrhistogram::Histogram;
use serde::Serialize;

use super::limits::{quantile_us, round_to_tenth};

/// The number of lines for each halving of the distance to 100 %, as in wrk2.
const TICKS_PER_HALF_DISTANCE: u32 = 5;

const NANOSECONDS_PER_MILLISECOND: f64 = 1e6;

/// Quantiles of latency in microseconds.
#[derive(Clone, Debug, Serialize)]
pub(super) struct LatencySummary {
    pub(super) mean_us: f64,
    pub(super) p50_us: f64,
    pub(super) p90_us: f64,
    pub(super) p99_us: f64,
    pub(super) p999_us: f64,
    pub(super) max_us: f64,
}

impl LatencySummary {
    pub(super) fn from_histogram(histogram: &Histogram<u64>) -> LatencySummary {
        LatencySummary {
            mean_us: round_to_tenth(histogram.mean() / 1000.0),
            p50_us: quantile_us(histogram, 0.5),
            p90_us: quantile_us(histogram, 0.9),
            p99_us: quantile_us(histogram, 0.99),
            p999_us: quantile_us(histogram, 0.999),
            max_us: round_to_tenth(histogram.max() as f64 / 1000.0),
        }
    }
}

/// The percentile distribution in HdrHistogram's text format, in milliseconds.
pub(super) fn format_hgrm(histogram: &Histogram<u64>) -> String {
    let mut text = "       Value     Percentile TotalCount 1/(1-Percentile)\n\n".to_owned();
    let mut total_count = 0;
    for step in histogram.iter_quantiles(TICKS_PER_HALF_DISTANCE) {
        total_count += step.count_since_last_iteration();
        let value = step.value_iterated_to() as f64 / NANOSECONDS_PER_MILLISECOND;
        let quantile = step.quantile_iterated_to();
        text += &format!("{value:12.3} {quantile:14.12} {total_count:10}");
        if quantile < 1.0 {
            text += &format!(" {:14.2}", 1.0 / (1.0 - quantile));
        }
        text.push('\n');
    }
    let mean = histogram.mean() / NANOSECONDS_PER_MILLISECOND;
    let deviation = histogram.stdev() / NANOSECONDS_PER_MILLISECOND;
    let max = histogram.max() as f64 / NANOSECONDS_PER_MILLISECOND;
    text += &format!("#[Mean    = {mean:12.3}, StdDeviation   = {deviation:12.3}]\n");
    text += &format!("#[Max     = {max:12.3}, Total count    = {total_count:12}]\n");
    text
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::super::limits::{latency_histogram, record_latency_n};
    use super::*;

    #[test]
    fn hgrm_has_milliseconds_and_cumulative_counts() {
        let mut histogram = latency_histogram();
        record_latency_n(&mut histogram, Duration::from_micros(100), 3);
        record_latency_n(&mut histogram, Duration::from_micros(500), 1);
        let text = format_hgrm(&histogram);
        for line in [
            "       0.100 0.500000000000          3           2.00\n",
            "       0.500 1.000000000000          4\n",
            "#[Mean    =        0.200, StdDeviation   =        0.173]\n",
        ] {
            assert!(text.contains(line), "{text}");
        }
    }
}
