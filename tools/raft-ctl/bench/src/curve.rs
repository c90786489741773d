//! Latency against throughput, from one run for each combination of `--clients` and `--rate`.

use std::fmt::Write;

use raft_ctl_core::error::CliError;
use raft_ctl_core::output::{self, BOLD, Output, Svg, Table, WARNING_STYLE, or_dash, styled};

use super::latency::LatencySummary;
use super::plot::{self, LEFT, LatencyAxis, RIGHT};
use super::print::{CLOSED_LOOP_NOTE, format_micros, format_rounded};
use super::report::BenchReport;

/// The plot has about this many ticks for the throughput.
const THROUGHPUT_TICKS: f64 = 8.0;

/// `reports` must not be empty.
pub(super) fn print_table(reports: &[BenchReport], out: &mut Output) -> Result<(), CliError> {
    out.print_line(styled(BOLD, format_title(&reports[0])))?;
    out.print_wrapped(&format!("  {}", reports[0].format_conditions()), 2)?;
    let mut table =
        Table::new(&[">CLIENTS", ">RATE", ">OPS/S", ">P50", ">P99", ">P99.9", ">ERRORS", "LIMIT"]);
    for report in reports {
        let LatencySummary { p50_us, p99_us, p999_us, .. } = report.latency;
        let mut cells = vec![report.clients.to_string(), or_dash(report.rate, format_rounded)];
        cells.push(format_rounded(report.ops_per_second));
        cells.extend([p50_us, p99_us, p999_us].map(format_micros));
        cells.push(output::format_count(report.errors));
        cells.push(report.bottleneck.resource.describe().to_owned());
        table.add_row(cells, (report.errors > 0).then_some(WARNING_STYLE));
    }
    if reports[0].closed_loop {
        table.remove_column("RATE");
    }
    out.print_table(&table)?;
    let peak = reports.iter().max_by(|a, b| a.ops_per_second.total_cmp(&b.ops_per_second));
    let peak = peak.expect("there are reports");
    out.print_line(format!("at the peak, {}:", describe_run(peak)))?;
    peak.print_bottleneck(out)?;
    let failed = reports.iter().find(|it| it.check.as_ref().is_some_and(|check| !check.is_ok()));
    failed.or(reports.last()).map_or(Ok(()), |report| report.print_readback_check(out))?;
    print_warnings(reports, out)
}

/// Prints a warning only once if all runs have it.
fn print_warnings(reports: &[BenchReport], out: &mut Output) -> Result<(), CliError> {
    if reports[0].closed_loop {
        out.print_wrapped(&format!("note: {CLOSED_LOOP_NOTE}"), 2)?;
    }
    let label = styled(WARNING_STYLE, "warning:");
    for (position, report) in reports.iter().enumerate() {
        for warning in &report.warnings {
            if !reports.iter().all(|other| other.warnings.contains(warning)) {
                out.print_wrapped(&format!("{label} {}: {warning}", describe_run(report)), 2)?;
            } else if position == 0 {
                out.print_wrapped(&format!("{label} {warning}"), 2)?;
            }
        }
    }
    Ok(())
}

fn describe_run(report: &BenchReport) -> String {
    let clients = output::pluralize(report.clients.into(), "client", "clients");
    let rate = report.rate.map(|rate| format!(" at {}/s", format_rounded(rate)));
    clients + &rate.unwrap_or_default()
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
    );
    let peak = fold(|it| it.ops_per_second, f64::max).max(THROUGHPUT_TICKS);
    let tick = 10_f64.powf(plot::tick_above((peak / THROUGHPUT_TICKS).log10())).round();
    let tick_count = (peak / tick).ceil();
    let x = |rate: f64| LEFT + rate / (tick * tick_count) * (RIGHT - LEFT);

    let subtitle = reports[0].format_conditions();
    let mut svg = plot::start_svg("Latency by throughput", &format_title(&reports[0]), &subtitle);
    let ticks = (0..=tick_count as u32).map(|step| f64::from(step) * tick);
    let ticks = ticks.map(|rate| (x(rate), format_rounded(rate)));
    plot::draw_grid(&mut svg, &axis, ticks, "ops/s (p99 solid, p50 dashed)");
    let has_rates = reports.iter().any(|report| report.rate != reports[0].rate);
    let groups = Vec::from_iter(reports.chunk_by(|a, b| !has_rates || a.clients == b.clients));
    for (series, group) in groups.iter().enumerate() {
        let points = |latency: fn(&LatencySummary) -> f64| {
            group.iter().map(move |it| (x(it.ops_per_second), axis.y(latency(&it.latency))))
        };
        draw_points(&mut svg, series, "", points(|it| it.p99_us));
        draw_points(&mut svg, series, " stroke-dasharray=\"5 4\"", points(|it| it.p50_us));
        if groups.len() > 1 {
            let name = output::pluralize(group[0].clients.into(), "client", "clients");
            plot::draw_legend(&mut svg, series, &name);
        }
    }
    svg.finish()
}

fn draw_points(
    svg: &mut Svg,
    series: usize,
    attributes: &str,
    points: impl Iterator<Item = (f64, f64)>,
) {
    let (class, mut line) = (plot::curve_class(series), String::new());
    for (x, y) in points {
        svg.add_element(format_args!("<circle {class} cx=\"{x:.1}\" cy=\"{y:.1}\" r=\"3\"/>\n"));
        write!(line, "{x:.1},{y:.1} ").expect("writing to a String can't fail");
    }
    let line = line.trim_end();
    svg.add_element(format_args!("<polyline {class}{attributes} points=\"{line}\"/>\n"));
}
