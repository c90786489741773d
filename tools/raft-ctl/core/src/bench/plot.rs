//! Draws the latencies: how long the fastest, the median and the slowest requests took.

use std::fmt::Write;

use hdrhistogram::Histogram;

use super::report::Report;
use super::runner::Measurement;
use super::timeline::Kind;
use crate::output::{self, Svg};

const WIDTH: f64 = 800.0;
const HEIGHT: f64 = 440.0;

/// The edges of the diagram.
const LEFT: f64 = 76.0;
const RIGHT: f64 = WIDTH - 24.0;
const TOP: f64 = 84.0;
const BOTTOM: f64 = HEIGHT - 52.0;

/// The number of points of a curve.
const POINTS: u32 = 240;

/// The shares of all requests that label the horizontal axis.
const SHARES: [(f64, &str); 7] = [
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
    ".curve{fill:none;stroke-width:2}.c0{stroke:#0969da}.c1{stroke:#bc4c00}.c2{stroke:#1a7f37}",
    ".c0{stroke:#4493f8}.c1{stroke:#f0883e}.c2{stroke:#3fb950}",
);

/// Converts values to positions.
struct Scale {
    /// The logarithm of the slowest share, given as one in this many.
    rarest: f64,
    /// The logarithms of the lowest and highest latency in microseconds.
    low: f64,
    high: f64,
}

impl Scale {
    fn of(all: &Histogram<u64>) -> Scale {
        let logarithm = |nanoseconds: u64| (nanoseconds.max(1) as f64 / 1000.0).log10();
        // Extends the range to whole ticks, so that the curve doesn't touch the frame.
        let low = tick_below(logarithm(all.min()));
        let high = -tick_below(-logarithm(all.max()));
        let rarest = (all.len().max(10) as f64).log10().min(5.5);
        Scale { rarest, low, high: high.max(low + 0.3) }
    }

    /// The position of a share of all requests. Each further nine takes the same width.
    fn x(&self, share: f64) -> f64 {
        LEFT - (1.0 - share).log10() / self.rarest * (RIGHT - LEFT)
    }

    fn y(&self, microseconds: f64) -> f64 {
        let height = (microseconds.max(1e-3).log10() - self.low) / (self.high - self.low);
        BOTTOM - height.clamp(0.0, 1.0) * (BOTTOM - TOP)
    }
}

/// A latency without decimal places, for an axis.
fn latency(microseconds: f64) -> String {
    match microseconds {
        short if short < 1e3 => format!("{short:.0} us"),
        short if short < 1e6 => format!("{:.0} ms", short / 1e3),
        long => format!("{:.0} s", long / 1e6),
    }
}

/// The next lower logarithm of 1, 2 or 5 times a power of ten. They are the same with the sign
/// changed, so this also finds the next higher one.
fn tick_below(logarithm: f64) -> f64 {
    let whole = logarithm.floor();
    let steps = [0.0, 2_f64.log10(), 5_f64.log10()];
    whole + steps.into_iter().rfind(|step| whole + step <= logarithm).unwrap_or(0.0)
}

/// The picture as a complete SVG file.
pub(super) fn svg(report: &Report, measured: &Measurement) -> String {
    let all = measured.latencies();
    let reads = measured.total.latencies(&[Kind::Read]);
    let writes = measured.total.latencies(&[Kind::Write]);
    let scale = Scale::of(&all);
    let mut curves = vec![("all", &all)];
    if !reads.is_empty() && !writes.is_empty() {
        curves.extend([("put", &writes), ("get", &reads)]);
    }
    let mut svg = Svg::new((WIDTH, HEIGHT), "Latency", STYLES);
    let rate = output::count(report.ops_per_second.round() as u64);
    svg.text((LEFT, 28.0), "class=\"title\"", &report.head().replace("  ", ", "));
    svg.text((LEFT, 48.0), "", &format!("{rate} ops/s; {}", report.conditions()));
    grid(&mut svg, &scale);
    for (number, (name, histogram)) in curves.iter().enumerate() {
        curve(&mut svg, &scale, number, histogram);
        if curves.len() > 1 {
            legend(&mut svg, number, name);
        }
    }
    svg.end()
}

fn grid(svg: &mut Svg, scale: &Scale) {
    for (share, name) in SHARES {
        let x = scale.x(share);
        if x <= RIGHT {
            svg.line("grid", (x, TOP), (x, BOTTOM));
            svg.text((x, BOTTOM + 20.0), "text-anchor=\"middle\"", name);
        }
    }
    let middle = f64::midpoint(LEFT, RIGHT);
    let below = "of the requests took no longer";
    svg.text((middle, BOTTOM + 40.0), "text-anchor=\"middle\"", below);
    for power in scale.low.floor() as i32..=scale.high.ceil() as i32 {
        for step in [1.0, 2.0, 5.0] {
            let microseconds = step * 10_f64.powi(power);
            let logarithm = microseconds.log10();
            if (scale.low - 0.01..=scale.high + 0.01).contains(&logarithm) {
                let y = scale.y(microseconds);
                svg.line("grid", (LEFT, y), (RIGHT, y));
                let name = latency(microseconds);
                svg.text((LEFT - 8.0, y + 4.0), "text-anchor=\"end\"", &name);
            }
        }
    }
}

fn curve(svg: &mut Svg, scale: &Scale, number: usize, histogram: &Histogram<u64>) {
    let mut points = String::new();
    for point in 0..=POINTS {
        let share = 1.0 - 10_f64.powf(-scale.rarest * f64::from(point) / f64::from(POINTS));
        let latency = histogram.value_at_quantile(share) as f64 / 1000.0;
        write!(points, "{:.1},{:.1} ", scale.x(share), scale.y(latency))
            .expect("it takes any text");
    }
    let points = points.trim_end();
    svg.add(format_args!("<polyline class=\"curve c{number}\" points=\"{points}\"/>\n"));
}

fn legend(svg: &mut Svg, number: usize, name: &str) {
    let x = LEFT + 70.0 * number as f64;
    let y = TOP - 14.0;
    svg.add(format_args!("<path class=\"curve c{number}\" d=\"M{x} {}h18\"/>\n", y - 4.0));
    svg.text((x + 24.0, y), "", name);
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::super::limits::{microseconds, record};
    use super::*;

    #[test]
    fn all_latencies_lie_within_the_frame_and_slow_ones_have_room() {
        let mut all = microseconds();
        for number in 1..=10_000 {
            record(&mut all, Duration::from_micros(130 + number / 10));
        }
        record(&mut all, Duration::from_millis(70));
        let scale = Scale::of(&all);
        assert!((scale.y(100.0) - BOTTOM).abs() < 0.1, "the tick below the fastest");
        assert!((scale.y(100_000.0) - TOP).abs() < 0.1, "the tick above the slowest");
        assert_eq!(scale.x(0.0), LEFT);
        let width = scale.x(0.9) - scale.x(0.0);
        assert!((scale.x(0.99) - scale.x(0.9) - width).abs() < 0.1, "each nine is as wide");
        assert!(scale.x(0.9999) <= RIGHT);
    }
}
