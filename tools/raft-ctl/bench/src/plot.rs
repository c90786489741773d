//! Plots a single run: its throughput and latency over time, with the cluster's events, and its
//! latency by percentile.

use hdrhistogram::Histogram;
use raft_ctl_core::output::Svg;

use super::chart::{self, AXIS_HEIGHT, LINE_HEIGHT, LatencyAxis, LinearAxis, Panel, RIGHT, TOP};
use super::observer::{ClusterChange, ClusterEvent};
use super::print::format_rounded;
use super::report::BenchReport;
use super::runner::Measurement;
use super::timeline::{LatencyKind, SLICES_PER_SECOND, SecondSummary, Slice};

const THROUGHPUT_PANEL: Panel = Panel { top: TOP + 10.0, bottom: 240.0 };
const LATENCY_PANEL: Panel = Panel { top: 285.0, bottom: 430.0 };
const PERCENTILE_PANEL: Panel =
    Panel { top: LATENCY_PANEL.bottom + AXIS_HEIGHT + 40.0, bottom: 740.0 };

const POINTS_PER_CURVE: u32 = 240;

/// The slices of a long run are merged into at most this many points.
const MAX_TIME_POINTS: usize = 600;

/// Later events are only marked by their lines.
const MAX_LABELLED_EVENTS: usize = 8;

/// The quantiles on the horizontal axis, with their labels.
const QUANTILE_TICKS: [(f64, &str); 7] = [
    (0.0, "0 %"),
    (0.5, "50 %"),
    (0.9, "90 %"),
    (0.99, "99 %"),
    (0.999, "99.9 %"),
    (0.9999, "99.99 %"),
    (0.99999, "99.999 %"),
];

/// Renders the plot as a complete SVG document.
pub(super) fn render_svg(report: &BenchReport, measurement: &Measurement) -> String {
    let rate = format_rounded(report.ops_per_second);
    let shortfall = if report.rate_reached == Some(false) { ", below the rate" } else { "" };
    let subtitle = format!("{rate} ops/s{shortfall}; {}", report.format_conditions());
    let titles = (&report.format_title()[..], &subtitle[..]);
    let mut svg = chart::start_svg("Latency", titles, PERCENTILE_PANEL, &report.warnings);
    let time_axis = LinearAxis::covering(report.seconds, 10.0);
    let ticks = time_axis.ticks().map(|(share, label)| (chart::x(share), label));
    let both_panels = Panel { bottom: LATENCY_PANEL.bottom, ..THROUGHPUT_PANEL };
    both_panels.draw_x_axis(&mut svg, ticks, "seconds");
    draw_over_time(
        &mut svg,
        time_axis,
        &time_points(&measurement.second_summaries, report.seconds),
    );
    draw_events(&mut svg, time_axis, &report.events);
    draw_percentiles(&mut svg, measurement);
    svg.finish()
}

/// The requests that finished in an interval.
#[derive(PartialEq, Debug)]
struct TimePoint {
    end_seconds: f64,
    ops_per_second: f64,
    /// `None` if there were none.
    max_latency_us: Option<f64>,
}

fn time_points(summaries: &[SecondSummary], seconds: f64) -> Vec<TimePoint> {
    let slices = Vec::from_iter(summaries.iter().flat_map(|second| second.slices));
    let slice_seconds = 1.0 / SLICES_PER_SECOND as f64;
    let run_slices = ((seconds / slice_seconds).round() as usize).max(1);
    let step = run_slices.div_ceil(MAX_TIME_POINTS);
    let point_count = (run_slices / step).max(1);
    let to_point = |number: usize| {
        // The last point also has the requests that finished after the end.
        let is_last = number + 1 == point_count;
        let merged =
            slices.iter().skip(number * step).take(if is_last { usize::MAX } else { step });
        let Slice { op_count, max_latency } = merged.copied().fold(Slice::default(), Slice::merge);
        let start = (number * step) as f64 * slice_seconds;
        let end_seconds = if is_last { seconds } else { start + step as f64 * slice_seconds };
        TimePoint {
            end_seconds,
            ops_per_second: op_count as f64 / (end_seconds - start).max(1e-6),
            max_latency_us: (!max_latency.is_zero()).then_some(max_latency.as_secs_f64() * 1e6),
        }
    };
    (0..point_count).map(to_point).collect()
}

fn draw_over_time(svg: &mut Svg, time_axis: LinearAxis, points: &[TimePoint]) {
    let x = |point: &TimePoint| chart::x(time_axis.share(point.end_seconds));
    let peak = points.iter().map(|point| point.ops_per_second).fold(0.0, f64::max);
    let rate_axis = LinearAxis::covering(peak, 4.0);
    for (share, label) in rate_axis.ticks() {
        chart::draw_y_tick(svg, THROUGHPUT_PANEL.y(share), &label);
    }
    let rate_y = |point: &TimePoint| THROUGHPUT_PANEL.y(rate_axis.share(point.ops_per_second));
    chart::draw_line(svg, 0, "", points.iter().map(|point| (x(point), rate_y(point))));
    THROUGHPUT_PANEL.draw_legend(svg, 0, "ops/s");

    let latencies = points.iter().filter_map(|point| point.max_latency_us);
    let min_us = latencies.clone().reduce(f64::min).unwrap_or_default();
    let axis = LatencyAxis::covering(min_us, latencies.fold(0.0, f64::max), LATENCY_PANEL);
    axis.draw(svg);
    // While no request finished, the next ones were waiting.
    let mut latency = None;
    let line = points.iter().rev().filter_map(|point| {
        latency = point.max_latency_us.or(latency);
        Some((x(point), axis.y(latency?)))
    });
    chart::draw_line(svg, 0, "", line);
    LATENCY_PANEL.draw_legend(svg, 0, "slowest request; dotted lines mark finished snapshots");
}

/// An event of the warm-up stands at the start, since it may affect the first requests.
fn draw_events(svg: &mut Svg, time_axis: LinearAxis, events: &[ClusterEvent]) {
    let mut rows = 1..=MAX_LABELLED_EVENTS;
    for ClusterEvent { at_seconds, change } in events {
        let share = time_axis.share(*at_seconds).clamp(0.0, 1.0);
        let x = chart::x(share);
        let is_snapshot = matches!(change, ClusterChange::Snapshot { .. });
        let class = if is_snapshot { "dotted" } else { "event" };
        svg.add_line(class, (x, THROUGHPUT_PANEL.top), (x, LATENCY_PANEL.bottom));
        if !is_snapshot && let Some(row) = rows.next() {
            let (x, anchor) = if share < 0.7 { (x + 4.0, "start") } else { (x - 4.0, "end") };
            let y = THROUGHPUT_PANEL.top + LINE_HEIGHT * row as f64;
            let attributes = format!("class=\"warning\" text-anchor=\"{anchor}\"");
            svg.add_text((x, y), &attributes, &change.describe());
        }
    }
}

/// Maps quantiles and latencies to plot coordinates.
struct PercentileScale {
    /// `-log10(1 - q)` for the highest plotted quantile `q`.
    max_nines: f64,
    axis: LatencyAxis,
}

impl PercentileScale {
    fn from_histogram(histogram: &Histogram<u64>) -> PercentileScale {
        let (min_us, max_us) = (histogram.min() as f64 / 1e3, histogram.max() as f64 / 1e3);
        let axis = LatencyAxis::covering(min_us, max_us, PERCENTILE_PANEL);
        // N samples resolve quantiles only up to 1 - 1/N.
        PercentileScale { max_nines: (histogram.len().max(10) as f64).log10().min(5.5), axis }
    }

    /// The horizontal position of a quantile. Each additional nine takes the same width.
    fn x(&self, quantile: f64) -> f64 {
        chart::x(-(1.0 - quantile).log10() / self.max_nines)
    }
}

fn draw_percentiles(svg: &mut Svg, measurement: &Measurement) {
    let combined = measurement.latencies();
    let reads = measurement.totals.latencies(&[LatencyKind::Read]);
    let writes = measurement.totals.latencies(&[LatencyKind::Write]);
    let scale = PercentileScale::from_histogram(&combined);
    let mut curves = vec![("all", &combined)];
    if !reads.is_empty() && !writes.is_empty() {
        curves.extend([("put", &writes), ("get", &reads)]);
    }
    let ticks =
        QUANTILE_TICKS.iter().map(|(quantile, label)| (scale.x(*quantile), label.to_string()));
    PERCENTILE_PANEL.draw_x_axis(svg, ticks.filter(|(x, _)| *x <= RIGHT), "percentile of requests");
    scale.axis.draw(svg);
    for (series, (name, histogram)) in curves.iter().enumerate() {
        let points = (0..=POINTS_PER_CURVE).map(|point| {
            let nines = scale.max_nines * f64::from(point) / f64::from(POINTS_PER_CURVE);
            let quantile = 1.0 - 10_f64.powf(-nines);
            (scale.x(quantile), scale.axis.y(histogram.value_at_quantile(quantile) as f64 / 1e3))
        });
        chart::draw_line(svg, series, "", points);
        PERCENTILE_PANEL.draw_legend(svg, series, name);
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::super::limits::{latency_histogram, record_latency};
    use super::*;

    #[test]
    fn scale_covers_all_latencies_and_expands_the_tail() {
        let mut histogram = latency_histogram();
        for i in 1..=10_000 {
            record_latency(&mut histogram, Duration::from_micros(130 + i / 10));
        }
        record_latency(&mut histogram, Duration::from_millis(70));
        let scale = PercentileScale::from_histogram(&histogram);
        let Panel { top, bottom } = PERCENTILE_PANEL;
        assert!((scale.axis.y(100.0) - bottom).abs() < 0.1, "the tick below the fastest");
        assert!((scale.axis.y(100_000.0) - top).abs() < 0.1, "the tick above the slowest");
        assert_eq!(scale.x(0.0), chart::LEFT);
        let width = scale.x(0.9) - scale.x(0.0);
        assert!((scale.x(0.99) - scale.x(0.9) - width).abs() < 0.1, "each nine has the same width");
        assert!(scale.x(0.9999) <= RIGHT);
    }

    #[test]
    fn points_keep_every_request_and_the_slowest_of_a_run_of_any_length() {
        for seconds in [0.004, 0.25, 6.0, 61.37, 4000.0] {
            let slices = [Slice { op_count: 3, max_latency: Duration::from_millis(1) }; 10];
            let summary =
                |second| SecondSummary { second, ops: 30, errors: 0, latency: None, slices };
            let mut summaries = Vec::from_iter((1..=f64::ceil(seconds) as u64).map(summary));
            summaries.last_mut().unwrap().slices[9].max_latency = Duration::from_secs(2);
            let points = time_points(&summaries, seconds);
            assert!(points.len() <= MAX_TIME_POINTS);
            let (mut start, mut total) = (0.0, 0.0);
            for point in &points {
                total += point.ops_per_second * (point.end_seconds - start);
                start = point.end_seconds;
            }
            assert_eq!((start, total.round() as usize), (seconds, 30 * summaries.len()));
            assert_eq!(points.last().unwrap().max_latency_us, Some(2e6));
        }
    }
}
