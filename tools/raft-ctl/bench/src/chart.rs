//! The parts that all SVG plots share: the page, axes, lines and legends.

use std::fmt::Write;

use raft_ctl_core::output::{Svg, wrap_text};

use super::print::format_rounded;

const WIDTH: f64 = 800.0;

/// Where titles and warnings begin.
const MARGIN: f64 = 16.0;

/// The edges of a panel.
pub(super) const LEFT: f64 = 76.0;
pub(super) const RIGHT: f64 = WIDTH - 36.0;

/// Where the first panel begins, and the room below a panel for the labels of its axis.
pub(super) const TOP: f64 = 84.0;
pub(super) const AXIS_HEIGHT: f64 = 52.0;

pub(super) const LINE_HEIGHT: f64 = 17.0;

/// A longer note is wrapped.
const NOTE_COLUMNS: usize = 105;

/// The colours on a light and on a dark page.
const STYLES: (&str, &str) = (
    ".curve{fill:none;stroke-width:2}.c0{stroke:#0969da}.c1{stroke:#bc4c00}.c2{stroke:#1a7f37}\
     .c3{stroke:#8250df}.c4{stroke:#bf3989}.c5{stroke:#59636e}.small{font-size:11px}\
     .warning{fill:#cf222e}.event{stroke:#cf222e}.dotted{stroke:#59636e;stroke-dasharray:2 3}",
    ".c0{stroke:#4493f8}.c1{stroke:#f0883e}.c2{stroke:#3fb950}\
     .c3{stroke:#ab7df8}.c4{stroke:#db61a2}.c5{stroke:#9198a1}\
     .warning{fill:#f85149}.event{stroke:#f85149}.dotted{stroke:#9198a1}",
);
const COLOUR_COUNT: usize = 6;

/// The vertical extent of a plot area.
#[derive(Clone, Copy)]
pub(super) struct Panel {
    pub(super) top: f64,
    pub(super) bottom: f64,
}

impl Panel {
    /// The position of a share of the height.
    pub(super) fn y(self, share: f64) -> f64 {
        self.bottom - share.clamp(0.0, 1.0) * (self.bottom - self.top)
    }

    /// `ticks` are the positions and labels on the horizontal axis.
    pub(super) fn draw_x_axis(
        self,
        svg: &mut Svg,
        ticks: impl Iterator<Item = (f64, String)>,
        title: &str,
    ) {
        for (x, label) in ticks {
            svg.add_line("grid", (x, self.top), (x, self.bottom));
            svg.add_text((x, self.bottom + 20.0), "text-anchor=\"middle\"", &label);
        }
        let middle = f64::midpoint(LEFT, RIGHT);
        svg.add_text((middle, self.bottom + 40.0), "text-anchor=\"middle\"", title);
    }

    pub(super) fn draw_legend(self, svg: &mut Svg, series: usize, name: &str) {
        let (x, y) = (LEFT + 116.0 * series as f64, self.top - 14.0);
        let class = curve_class(series);
        svg.add_element(format_args!("<path {class} d=\"M{x} {}h18\"/>\n", y - 4.0));
        svg.add_text((x + 24.0, y), "", name);
    }
}

/// The horizontal position of a share of the width.
pub(super) fn x(share: f64) -> f64 {
    LEFT + share * (RIGHT - LEFT)
}

pub(super) fn draw_y_tick(svg: &mut Svg, y: f64, label: &str) {
    svg.add_line("grid", (LEFT, y), (RIGHT, y));
    svg.add_text((LEFT - 8.0, y + 4.0), "text-anchor=\"end\"", label);
}

/// An axis from zero, with whole numbers as ticks.
#[derive(Clone, Copy)]
pub(super) struct LinearAxis {
    step: f64,
    step_count: u32,
}

impl LinearAxis {
    /// It has at most about `tick_count` ticks.
    pub(super) fn covering(max: f64, tick_count: f64) -> LinearAxis {
        let step = 10_f64.powf(tick_above((max / tick_count).max(1.0).log10())).round();
        LinearAxis { step, step_count: (max / step).ceil().max(1.0) as u32 }
    }

    pub(super) fn share(self, value: f64) -> f64 {
        value / (self.step * f64::from(self.step_count))
    }

    /// The share and the label of each tick.
    pub(super) fn ticks(self) -> impl Iterator<Item = (f64, String)> {
        let values = (0..=self.step_count).map(move |step| f64::from(step) * self.step);
        values.map(move |value| (self.share(value), format_rounded(value)))
    }
}

/// A logarithmic vertical axis.
#[derive(Clone, Copy)]
pub(super) struct LatencyAxis {
    panel: Panel,
    /// The logarithms of the lowest and highest latency in microseconds.
    min_log: f64,
    max_log: f64,
}

impl LatencyAxis {
    pub(super) fn covering(min_us: f64, max_us: f64, panel: Panel) -> LatencyAxis {
        // Extends the range to whole ticks, so that the curve doesn't touch the frame.
        let min_log = tick_below(min_us.max(1e-3).log10());
        let max_log = tick_above(max_us.max(1e-3).log10());
        // The axis spans at least a factor of 2, whose logarithm is about 0.3.
        LatencyAxis { panel, min_log, max_log: max_log.max(min_log + 0.3) }
    }

    pub(super) fn y(&self, microseconds: f64) -> f64 {
        let logarithm = microseconds.max(1e-3).log10();
        self.panel.y((logarithm - self.min_log) / (self.max_log - self.min_log))
    }

    pub(super) fn draw(&self, svg: &mut Svg) {
        let has_room = self.y(10_f64.powf(self.min_log + 0.29)) + LINE_HEIGHT <= self.panel.bottom;
        let steps: &[f64] = if has_room { &[1.0, 2.0, 5.0] } else { &[1.0] };
        for power in self.min_log.floor() as i32..=self.max_log.ceil() as i32 {
            for microseconds in steps.iter().map(|step| step * 10_f64.powi(power)) {
                if (self.min_log - 0.01..=self.max_log + 0.01).contains(&microseconds.log10()) {
                    draw_y_tick(svg, self.y(microseconds), &format_axis_label(microseconds));
                }
            }
        }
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
fn tick_above(logarithm: f64) -> f64 {
    -tick_below(-logarithm)
}

/// Starts a page whose last panel is `last`. The warnings stand below it, since a picture is often
/// passed on without the report.
pub(super) fn start_svg(
    name: &str,
    (title, subtitle): (&str, &str),
    last: Panel,
    warnings: &[String],
) -> Svg {
    let wrap = |warning: &String| wrap_text(&format!("warning: {warning}"), 0, NOTE_COLUMNS);
    let paragraphs = Vec::from_iter(warnings.iter().map(wrap));
    let lines = Vec::from_iter(paragraphs.iter().flat_map(|paragraph| paragraph.lines()));
    let line_y = |line: usize| last.bottom + AXIS_HEIGHT + LINE_HEIGHT * line as f64;
    let mut svg = Svg::new((WIDTH, line_y(lines.len()) + 10.0), name, STYLES);
    svg.add_text((MARGIN, 28.0), "class=\"title\"", &title.replace("  ", ", "));
    svg.add_text((MARGIN, 48.0), "", subtitle);
    for (number, line) in (1..).zip(&lines) {
        svg.add_text((MARGIN, line_y(number)), "class=\"warning\"", line);
    }
    svg
}

pub(super) fn draw_line(
    svg: &mut Svg,
    series: usize,
    attributes: &str,
    points: impl Iterator<Item = (f64, f64)>,
) {
    let mut line = String::new();
    for (x, y) in points {
        write!(line, "{x:.1},{y:.1} ").expect("writing to a String can't fail");
    }
    let (class, line) = (curve_class(series), line.trim_end());
    svg.add_element(format_args!("<polyline {class}{attributes} points=\"{line}\"/>\n"));
}

pub(super) fn curve_class(series: usize) -> String {
    format!("class=\"curve c{}\"", series % COLOUR_COUNT)
}
