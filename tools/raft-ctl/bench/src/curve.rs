//! Latency against throughput, from one run for each combination of `--clients` and `--rate`.

use raft_ctl_core::error::CliError;
use raft_ctl_core::output::{self, BOLD, Output, Svg, Table, WARNING_STYLE, or_dash, styled};

use super::chart::{self, LatencyAxis, LinearAxis, Panel, TOP};
use super::latency::LatencySummary;
use super::print::{CLOSED_LOOP_NOTE, format_micros, format_rounded};
use super::report::BenchReport;

/// The plot has about this many ticks for the throughput.
const THROUGHPUT_TICKS: f64 = 8.0;

const PANEL: Panel = Panel { top: TOP + 16.0, bottom: 404.0 };

/// `reports` must not be empty.
pub(super) fn print_table(reports: &[BenchReport], out: &mut Output) -> Result<(), CliError> {
    out.print_line(styled(BOLD, format_title(&reports[0])))?;
    out.print_wrapped(&format!("  {}", reports[0].format_conditions()), 2)?;
    let mut table = Table::new(&[
        ">CLIENTS", ">RATE", ">OPS/S", ">P50", ">P99", ">P99.9", ">ERRORS", "LIMIT", "CAVEATS",
    ]);
    for report in reports {
        let LatencySummary { p50_us, p99_us, p999_us, .. } = report.latency;
        let mut cells = vec![report.clients.to_string(), or_dash(report.rate, format_rounded)];
        cells.push(format_rounded(report.ops_per_second));
        cells.extend([p50_us, p99_us, p999_us].map(format_micros));
        cells.push(output::format_count(report.errors));
        cells.push(report.bottleneck.resource.describe().to_owned());
        let caveats = report.caveats();
        cells.push(caveats.join(", "));
        table.add_row(cells, (!caveats.is_empty()).then_some(WARNING_STYLE));
    }
    if reports[0].closed_loop {
        table.remove_column("RATE");
    }
    if reports.iter().all(|report| report.caveats().is_empty()) {
        table.remove_column("CAVEATS");
    }
    out.print_table(&table)?;
    let peak = reports.iter().max_by(|a, b| a.ops_per_second.total_cmp(&b.ops_per_second));
    let peak = peak.expect("there are reports");
    out.print_line(format!("at the peak, {}:", describe_run(peak)))?;
    peak.print_bottleneck(out)?;
    let failed = reports.iter().find(|it| it.check.as_ref().is_some_and(|check| !check.is_ok()));
    failed.or(reports.last()).map_or(Ok(()), |report| report.print_readback_check(out))?;
    if reports[0].closed_loop {
        out.print_wrapped(&format!("note: {CLOSED_LOOP_NOTE}"), 2)?;
    }
    let label = styled(WARNING_STYLE, "warning:");
    let common = common_warnings(reports);
    for warning in &common {
        out.print_wrapped(&format!("{label} {warning}"), 2)?;
    }
    for report in reports {
        for warning in report.warnings.iter().filter(|warning| !common.contains(warning)) {
            out.print_wrapped(&format!("{label} {}: {warning}", describe_run(report)), 2)?;
        }
    }
    Ok(())
}

/// The warnings that all runs have.
fn common_warnings(reports: &[BenchReport]) -> Vec<String> {
    let is_common = |warning: &&String| reports.iter().all(|it| it.warnings.contains(warning));
    reports[0].warnings.iter().filter(is_common).cloned().collect()
}

fn format_clients(report: &BenchReport) -> String {
    output::pluralize(report.clients.into(), "client", "clients")
}

fn describe_run(report: &BenchReport) -> String {
    let rate = report.rate.map(|rate| format!(" at {}/s", format_rounded(rate)));
    format_clients(report) + &rate.unwrap_or_default()
}

fn format_title(report: &BenchReport) -> String {
    let BenchReport { op, depth, key_size, value_size, .. } = report;
    let nodes = report.format_nodes();
    format!("{op}{nodes}  depth {depth}  keys {key_size} B  values {value_size} B")
}

/// Draws the median and the p99. With several rates, each number of clients has its own curves.
pub(super) fn render_svg(reports: &[BenchReport]) -> String {
    let fold = |value: fn(&BenchReport) -> f64, choose: fn(f64, f64) -> f64| {
        reports.iter().map(value).reduce(choose).unwrap_or_default()
    };
    let axis = LatencyAxis::covering(
        fold(|it| it.latency.p50_us, f64::min),
        fold(|it| it.latency.p99_us, f64::max),
        PANEL,
    );
    let rate_axis = LinearAxis::covering(fold(|it| it.ops_per_second, f64::max), THROUGHPUT_TICKS);
    let titles = (&format_title(&reports[0])[..], &reports[0].format_conditions()[..]);
    let mut svg =
        chart::start_svg("Latency by throughput", titles, PANEL, &common_warnings(reports));
    let ticks = rate_axis.ticks().map(|(share, label)| (chart::x(share), label));
    PANEL.draw_x_axis(&mut svg, ticks, "ops/s (p99 solid, p50 dashed)");
    axis.draw(&mut svg);
    let place = |report: &BenchReport, latency| {
        (chart::x(rate_axis.share(report.ops_per_second)), axis.y(latency))
    };
    let has_rates = reports.iter().any(|report| report.rate != reports[0].rate);
    let groups = Vec::from_iter(reports.chunk_by(|a, b| !has_rates || a.clients == b.clients));
    for (series, group) in groups.iter().enumerate() {
        draw_points(&mut svg, series, "", group.iter().map(|it| place(it, it.latency.p99_us)));
        let medians = group.iter().map(|it| place(it, it.latency.p50_us));
        draw_points(&mut svg, series, " stroke-dasharray=\"5 4\"", medians);
        if groups.len() > 1 {
            PANEL.draw_legend(&mut svg, series, &format_clients(&group[0]));
        }
    }
    draw_labels(&mut svg, reports.iter().map(|it| (place(it, it.latency.p99_us), it)), has_rates);
    svg.finish()
}

fn draw_points(
    svg: &mut Svg,
    series: usize,
    attributes: &str,
    points: impl Iterator<Item = (f64, f64)> + Clone,
) {
    let class = chart::curve_class(series);
    for (x, y) in points.clone() {
        svg.add_element(format_args!("<circle {class} cx=\"{x:.1}\" cy=\"{y:.1}\" r=\"3\"/>\n"));
    }
    chart::draw_line(svg, series, attributes, points);
}

/// Names the load and the caveats of each point. Rates that weren't reached lie close together, so a
/// label moves down until it is free.
fn draw_labels<'a>(
    svg: &mut Svg,
    points: impl Iterator<Item = ((f64, f64), &'a BenchReport)>,
    has_rates: bool,
) {
    const CHARACTER_WIDTH: f64 = 6.0;
    const HEIGHT: f64 = 13.0;
    let mut taken: Vec<(f64, f64, f64)> = Vec::new();
    for (point @ (x, y), report) in points {
        let rate = report.rate.filter(|_| has_rates).map(|rate| format_rounded(rate) + "/s");
        let mut parts = vec![rate.unwrap_or_else(|| format_clients(report))];
        parts.extend(report.caveats());
        let text = parts.join(", ");
        let width = text.len() as f64 * CHARACTER_WIDTH;
        let (left, mut y) = ((x - 6.0 - width).max(chart::LEFT + 4.0), y - 7.0);
        let covers = |y: f64, &(start, end, other_y): &(f64, f64, f64)| {
            left < end && start < left + width && (y - other_y).abs() < HEIGHT - 1.0
        };
        while taken.iter().any(|label| covers(y, label)) {
            y += HEIGHT;
        }
        svg.add_line("dotted", point, (x.min(left + width), y));
        taken.push((left, left + width, y));
        let class = if parts.len() > 1 { "class=\"small warning\"" } else { "class=\"small\"" };
        svg.add_text((left, y), class, &text);
    }
}
