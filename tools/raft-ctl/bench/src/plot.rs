//! Renders the latency distribution as an SVG percentile plot. Its frame also serves the
//! [curve](super::curve).

use std::fmt::Write;

use hdrhistogram::Histogram;
use raft_ctl_core::output::{self, Svg};

use super::report::BenchReport;
use super::runner::Measurement;
use super::timeline::LatencyKind;

const WIDTH: f64 = 800.0;
const HEIGHT: f64 = 440.0;

/// The edges of the plot area.
pub(super) const LEFT: f64 = 76.0;
pub(super) const RIGHT: f64 = WIDTH - 36.0;
const TOP: f64 = 84.0;
const BOTTOM: f64 = HEIGHT - 52.0;

const POINTS_PER_CURVE: u32 = 240;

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

/// The colours of the curves on a light and on a dark page.
const STYLES: (&str, &str) = (
    ".curve{fill:none;stroke-width:2}.c0{stroke:#0969da}.c1{stroke:#bc4c00}.c2{stroke:#1a7f37}\
     .c3{stroke:#8250df}.c4{stroke:#bf3989}.c5{stroke:#59636e}",
    ".c0{stroke:#4493f8}.c1{stroke:#f0883e}.c2{stroke:#3fb950}\
     .c3{stroke:#ab7df8}.c4{stroke:#db61a2}.c5{stroke:#9198a1}",
);
const COLOUR_COUNT: usize = 6;

/// The logarithmic vertical axis.
#[derive(Clone, Copy)]
pub(super) struct LatencyAxis {
    /// The logarithms of the lowest and highest latency in microseconds.
    min_log: f64,
    max_log: f64,
}

impl LatencyAxis {
    pub(super) fn covering(min_us: f64, max_us: f64) -> LatencyAxis {
        // Extends the range to whole ticks, so that the curve doesn't touch the frame.
        let min_log = tick_below(min_us.max(1e-3).log10());
        let max_log = tick_above(max_us.max(1e-3).log10());
        // The axis spans at least a factor of 2, whose logarithm is about 0.3.
        LatencyAxis { min_log, max_log: max_log.max(min_log + 0.3) }
    }

    pub(super) fn y(&self, microseconds: f64) -> f64 {
        let height =
            (microseconds.max(1e-3).log10() - self.min_log) / (self.max_log - self.min_log);
        BOTTOM - height.clamp(0.0, 1.0) * (BOTTOM - TOP)
    }
}

/// Maps quantiles and latencies to plot coordinates.
struct PlotScale {
    /// `-log10(1 - q)` for the highest plotted quantile `q`.
    max_nines: f64,
    axis: LatencyAxis,
}

impl PlotScale {
    fn from_histogram(histogram: &Histogram<u64>) -> PlotScale {
        let axis =
            LatencyAxis::covering(histogram.min() as f64 / 1e3, histogram.max() as f64 / 1e3);
        // N samples resolve quantiles only up to 1 - 1/N.
        PlotScale { max_nines: (histogram.len().max(10) as f64).log10().min(5.5), axis }
    }

    /// The horizontal position of a quantile. Each additional nine takes the same width.
    fn x(&self, quantile: f64) -> f64 {
        LEFT - (1.0 - quantile).log10() / self.max_nines * (RIGHT - LEFT)
    }
}

/// Formats a latency without decimal places.
fn format_axis_label(microseconds: f64) -> String {
    if microseconds < 1e3 {
        format!("{microseconds:.0} us")
    } else if microseconds < 1e6 {
        format!("{:.0} ms", microseconds / 1e3)
    } else {
        format!("{:.0} s", microseconds / 1e6)
    }
}

/// Rounds a logarithm down to that of 1, 2 or 5 times a power of ten.
fn tick_below(logarithm: f64) -> f64 {
    let decade = logarithm.floor();
    let steps = [0.0, 2_f64.log10(), 5_f64.log10()];
    decade + steps.into_iter().rfind(|step| decade + step <= logarithm).unwrap_or(0.0)
}

/// The ticks are symmetric under negation.
pub(super) fn tick_above(logarithm: f64) -> f64 {
    -tick_below(-logarithm)
}

pub(super) fn start_svg(name: &str, title: &str, subtitle: &str) -> Svg {
    let mut svg = Svg::new((WIDTH, HEIGHT), name, STYLES);
    svg.add_text((LEFT, 28.0), "class=\"title\"", &title.replace("  ", ", "));
    svg.add_text((LEFT, 48.0), "", subtitle);
    svg
}

/// Renders the plot as a complete SVG document.
pub(super) fn render_svg(report: &BenchReport, measurement: &Measurement) -> String {
    let combined = measurement.latencies();
    let reads = measurement.totals.latencies(&[LatencyKind::Read]);
    let writes = measurement.totals.latencies(&[LatencyKind::Write]);
    let scale = PlotScale::from_histogram(&combined);
    let mut curves = vec![("all", &combined)];
    if !reads.is_empty() && !writes.is_empty() {
        curves.extend([("put", &writes), ("get", &reads)]);
    }
    let rate = output::format_count(report.ops_per_second.round() as u64);
    let subtitle = format!("{rate} ops/s; {}", report.format_conditions());
    let mut svg = start_svg("Latency", &report.format_title(), &subtitle);
    let ticks =
        QUANTILE_TICKS.iter().map(|(quantile, label)| (scale.x(*quantile), label.to_string()));
    draw_grid(&mut svg, &scale.axis, ticks.filter(|(x, _)| *x <= RIGHT), "percentile of requests");
    for (series, (name, histogram)) in curves.iter().enumerate() {
        draw_curve(&mut svg, &scale, series, histogram);
        if curves.len() > 1 {
            draw_legend(&mut svg, series, name);
        }
    }
    svg.finish()
}

/// `ticks` are the positions and labels on the horizontal axis.
pub(super) fn draw_grid(
    svg: &mut Svg,
    scale: &LatencyAxis,
    ticks: impl Iterator<Item = (f64, String)>,
    axis_title: &str,
) {
    for (x, label) in ticks {
        svg.add_line("grid", (x, TOP), (x, BOTTOM));
        svg.add_text((x, BOTTOM + 20.0), "text-anchor=\"middle\"", &label);
    }
    let middle = f64::midpoint(LEFT, RIGHT);
    svg.add_text((middle, BOTTOM + 40.0), "text-anchor=\"middle\"", axis_title);
    for power in scale.min_log.floor() as i32..=scale.max_log.ceil() as i32 {
        for step in [1.0, 2.0, 5.0] {
            let microseconds = step * 10_f64.powi(power);
            let logarithm = microseconds.log10();
            if (scale.min_log - 0.01..=scale.max_log + 0.01).contains(&logarithm) {
                let y = scale.y(microseconds);
                svg.add_line("grid", (LEFT, y), (RIGHT, y));
                let label = format_axis_label(microseconds);
                svg.add_text((LEFT - 8.0, y + 4.0), "text-anchor=\"end\"", &label);
            }
        }
    }
}

fn draw_curve(svg: &mut Svg, scale: &PlotScale, series: usize, histogram: &Histogram<u64>) {
    let mut points = String::new();
    for point in 0..=POINTS_PER_CURVE {
        let quantile =
            1.0 - 10_f64.powf(-scale.max_nines * f64::from(point) / f64::from(POINTS_PER_CURVE));
        let latency = histogram.value_at_quantile(quantile) as f64 / 1000.0;
        write!(points, "{:.1},{:.1} ", scale.x(quantile), scale.axis.y(latency))
            .expect("writing to a String can't fail");
    }
    let (class, points) = (curve_class(series), points.trim_end());
    svg.add_element(format_args!("<polyline {class} points=\"{points}\"/>\n"));
}

pub(super) fn curve_class(series: usize) -> String {
    format!("class=\"curve c{}\"", series % COLOUR_COUNT)
}

pub(super) fn draw_legend(svg: &mut Svg, series: usize, name: &str) {
    let x = LEFT + 116.0 * series as f64;
    let y = TOP - 14.0;
    svg.add_element(format_args!("<path {} d=\"M{x} {}h18\"/>\n", curve_class(series), y - 4.0));
    svg.add_text((x + 24.0, y), "", name);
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
        let scale = PlotScale::from_histogram(&histogram);
        assert!((scale.axis.y(100.0) - BOTTOM).abs() < 0.1, "the tick below the fastest");
        assert!((scale.axis.y(100_000.0) - TOP).abs() < 0.1, "the tick above the slowest");
        assert_eq!(scale.x(0.0), LEFT);
        let width = scale.x(0.9) - scale.x(0.0);
        assert!((scale.x(0.99) - scale.x(0.9) - width).abs() < 0.1, "each nine has the same width");
        assert!(scale.x(0.9999) <= RIGHT);
    }
}
