//! Prints the benchmark report in human-readable form.

use std::time::Duration;

use raft_ctl_core::error::CliError;
use raft_ctl_core::output::{
    self, BOLD, DIM, ERROR_STYLE, Output, SUCCESS_STYLE, Table, WARNING_STYLE, or_dash, styled,
};

use super::bottleneck::Bottleneck;
use super::latency::LatencySummary;
use super::observer::{ClusterChange, ClusterEvent};
use super::report::BenchReport;
use super::search::{RateSearch, SearchStep, StepVerdict};
use super::sparkline::sparkline;
use super::timeline::SecondSummary;

/// The maximum number of snapshots listed, and separately of other events.
const MAX_LISTED_EVENTS: usize = 8;

/// The column at which the values start.
const VALUE_COLUMN: usize = 14;

pub(super) const CLOSED_LOOP_NOTE: &str = "closed loop: clients wait for replies, so the percentiles hide \
                                stalls of the cluster (coordinated omission); --rate shows them";

impl LatencySummary {
    fn describe(&self) -> String {
        format!(
            "p50 {}  p90 {}  p99 {}  p99.9 {}  max {}",
            format_micros(self.p50_us),
            format_micros(self.p90_us),
            format_micros(self.p99_us),
            format_micros(self.p999_us),
            format_micros(self.max_us)
        )
    }
}

impl ClusterChange {
    pub(super) fn describe(self) -> String {
        match self {
            ClusterChange::Election { node, term } => format!("node {node} elected in term {term}"),
            ClusterChange::Snapshot { .. } => "snapshot".to_owned(),
            ClusterChange::NodeDown { node } => format!("node {node} down"),
            ClusterChange::NodeUp { node } => format!("node {node} up"),
        }
    }
}

impl ClusterEvent {
    fn format_time(&self) -> String {
        match self.at_seconds {
            ..0.0 => "in the warm-up".to_owned(),
            seconds => format!("at {seconds:.1} s"),
        }
    }
}

/// Prints the result of one rate of a `--max-p99` search as soon as it is measured.
pub(super) fn print_step(step: &SearchStep, out: &mut Output) -> Result<(), CliError> {
    if out.is_json() {
        return Ok(());
    }
    let verdict = match step.verdict {
        StepVerdict::Ok => styled(SUCCESS_STYLE, "ok"),
        StepVerdict::TooSlow => styled(WARNING_STYLE, "too slow"),
        StepVerdict::Errors => styled(WARNING_STYLE, "errors"),
        StepVerdict::FellBehind => styled(WARNING_STYLE, "fell behind"),
    };
    let cause = if step.generator_delayed { " (generator delayed)" } else { "" };
    let target_rate = format_rounded(step.rate);
    let actual_rate = format_rounded(step.ops_per_second);
    let p99 = format_micros(step.p99_us);
    out.print_line(format!(
        "{target_rate:>9}/s requested  {actual_rate:>9}/s done  p99 {p99:>7}  {verdict}{cause}"
    ))?;
    out.flush()
}

impl RateSearch {
    fn format_conclusion(&self) -> String {
        let limit = format!("with p99 within {}", format_micros(self.max_p99_us));
        match (self.rate.map(format_rounded), self.lowest_failed_rate()) {
            (Some(rate), Some(_)) => format!("highest rate {limit}: {rate}/s"),
            (Some(rate), None) => format!("highest rate {limit}: at least {rate}/s"),
            (None, _) => format!("found no rate {limit}"),
        }
    }
}

impl BenchReport {
    pub(super) fn print(
        &self,
        seconds: &[SecondSummary],
        out: &mut Output,
    ) -> Result<(), CliError> {
        if let Some(search) = &self.search {
            let suffix = if self.interrupted { " (so far)" } else { "" };
            out.print_line(styled(BOLD, search.format_conclusion() + suffix))?;
            out.print_line("")?;
        }
        out.print_line(styled(BOLD, self.format_title()))?;
        out.print_wrapped(&format!("  {}", self.format_conditions()), 2)?;
        self.print_stats(out)?;
        self.print_sparklines(seconds, out)?;
        self.print_errors(out)?;
        self.print_events(out)?;
        self.print_readback_check(out)?;
        self.print_bottleneck(out)?;
        self.print_per_second(out)?;
        self.print_limits(out)?;
        if self.closed_loop {
            out.print_wrapped(&format!("note: {CLOSED_LOOP_NOTE}"), 2)?;
        }
        for warning in &self.warnings {
            out.print_wrapped(&format!("{} {warning}", styled(WARNING_STYLE, "warning:")), 2)?;
        }
        Ok(())
    }

    pub(super) fn print_bottleneck(&self, out: &mut Output) -> Result<(), CliError> {
        let Bottleneck { resource, evidence, advice } = &self.bottleneck;
        let name = styled(BOLD, resource.describe());
        out.print_wrapped(&format!("  limit       {name}: {evidence}"), VALUE_COLUMN)?;
        out.print_wrapped(&format!("{:VALUE_COLUMN$}{advice}", ""), VALUE_COLUMN)
    }

    /// The part of a title about the nodes, with its leading spaces.
    pub(super) fn format_nodes(&self) -> String {
        match (self.nodes, self.nodes_down.len()) {
            (None, _) => String::new(),
            (Some(nodes), 0) => format!("  {}", output::pluralize(nodes as u64, "node", "nodes")),
            (Some(nodes), down_count) => {
                format!("  {} of {nodes} nodes", nodes.saturating_sub(down_count))
            }
        }
    }

    /// Formats the workload parameters as a title line.
    pub(super) fn format_title(&self) -> String {
        let nodes = self.format_nodes();
        let rate = self
            .rate
            .map_or(String::new(), |rate| format!("  {}/s requested", format_rounded(rate)));
        let clients = if self.clients == 1 { "client" } else { "clients" };
        format!(
            "{}{nodes}  {} {clients} x {}  keys {} B  values {} B  {:.1} s{rate}",
            self.op, self.clients, self.depth, self.key_size, self.value_size, self.seconds
        )
    }

    /// Other conditions that influence the result.
    pub(super) fn format_conditions(&self) -> String {
        let zipf = self.zipf.map_or(String::new(), |exponent| format!(" by Zipf ({exponent})"));
        let order = if self.sequential { " in order" } else { "" };
        let load = if self.closed_loop { "closed loop" } else { "open loop" };
        let keys = output::pluralize(self.keys, "key", "keys");
        let mut parts = vec![format!("{load}, {keys}{zipf}{order}")];
        let reads = match (self.consistency, self.lease_reads) {
            ("lease", Some(false)) => "linearizable reads".to_owned(),
            ("lease", None) => "lease or linearizable reads".to_owned(),
            (consistency, _) => format!("{consistency} reads"),
        };
        match self.op {
            "get" => parts.push(reads),
            "mixed" => parts.push(format!("{:.0} % {reads}", self.read_ratio * 100.0)),
            "scan" => parts.push(format!("up to {} in each scan, {reads}", self.keys_per_request)),
            "txn" => parts.push(format!("{} in each transaction", self.keys_per_request)),
            _ => {}
        }
        parts.extend(self.session.then(|| "with sessions".to_owned()));
        parts.extend(self.storage.map(|storage| format!("log {storage}")));
        parts.push(format!("{} s of warm-up before", self.warm_up_seconds));
        parts.join(", ")
    }

    fn print_stats(&self, out: &mut Output) -> Result<(), CliError> {
        let suffix =
            if self.interrupted && self.search.is_none() { ", then interrupted" } else { "" };
        out.print_line(format!("  requests    {}{suffix}", output::format_count(self.ops)))?;
        if self.read_ratio > 0.0 {
            out.print_line(format!("  misses      {}", output::format_count(self.misses)))?;
        }
        let rate = styled(BOLD, format_rounded(self.ops_per_second));
        let key_rate = match self.keys_per_request {
            1 => String::new(),
            _ => format!("   {} keys/s", format_rounded(self.keys_per_second)),
        };
        let value_rate = output::format_bytes(self.value_bytes_per_second as u64);
        out.print_line(format!("  throughput  {rate} ops/s{key_rate}   {value_rate}/s of values"))?;
        if let Some(watch) = &self.watch {
            let watchers = output::pluralize(u64::from(watch.watchers), "watcher", "watchers");
            out.print_line(format!(
                "  events      {} to {watchers}",
                output::format_count(watch.events)
            ))?;
        }
        let label = if self.watch.is_some() { "delay" } else { "latency" };
        out.print_line(format!("  {label:12}{}", self.latency.describe()))?;
        for (label, latency) in [("put", &self.put), ("get", &self.get)] {
            if let Some(latency) = latency {
                out.print_line(format!("    {label:10}{}", latency.describe()))?;
            }
        }
        let Some(entries) = self.entries_per_write else { return Ok(()) };
        out.print_line(format!(
            "  batches     {entries:.1} entries in each write of the leader's log"
        ))
    }

    fn print_sparklines(
        &self,
        seconds: &[SecondSummary],
        out: &mut Output,
    ) -> Result<(), CliError> {
        // An incomplete last second would look like a drop.
        let seconds = &seconds[..seconds.len().min(self.seconds as usize)];
        if seconds.len() < 2 {
            return Ok(());
        }
        let ops: Vec<f64> = seconds.iter().map(|second| second.ops as f64).collect();
        let range = format_range(ops.iter().copied(), format_rounded);
        out.print_line(format!("  each second {}  {range} ops", sparkline(&ops, f64::min)))?;
        let p99s =
            seconds.iter().map(|second| second.latency.as_ref().map(|latency| latency.p99_us));
        let range = format_range(p99s.clone().flatten(), format_micros);
        let p99s: Vec<f64> = p99s.map(Option::unwrap_or_default).collect();
        out.print_line(format!("    p99       {}  {range}", sparkline(&p99s, f64::max)))
    }

    fn print_events(&self, out: &mut Output) -> Result<(), CliError> {
        let is_snapshot =
            |event: &ClusterEvent| matches!(event.change, ClusterChange::Snapshot { .. });
        let (snapshots, other_events): (Vec<_>, Vec<_>) =
            self.events.iter().copied().partition(is_snapshot);
        let mut lines = format_events(&other_events, |event| {
            format!("{} {}", event.change.describe(), event.format_time())
        });
        if !snapshots.is_empty() {
            let count = output::pluralize(snapshots.len() as u64, "snapshot", "snapshots");
            lines.push(format!(
                "{count}, finished {}",
                format_events(&snapshots, ClusterEvent::format_time).join(", ")
            ));
        }
        if lines.is_empty() {
            lines.push("no election, no snapshot".to_owned());
        }
        for (i, line) in lines.iter().enumerate() {
            let label = if i == 0 { "  meanwhile" } else { "" };
            out.print_wrapped(&format!("{label:VALUE_COLUMN$}{line}"), VALUE_COLUMN)?;
        }
        Ok(())
    }

    fn print_per_second(&self, out: &mut Output) -> Result<(), CliError> {
        let Some(seconds) = &self.per_second else { return Ok(()) };
        let mut table =
            Table::new(&[">SECOND", ">OPS", ">P50", ">P99", ">MAX", ">ERRORS", "EVENTS"]);
        let events_before =
            |second: u64| self.events.partition_point(|event| event.at_seconds < second as f64);
        for SecondSummary { second, ops, errors, latency, .. } in seconds {
            let events = &self.events[events_before(second - 1)..events_before(*second)];
            let cells = vec![
                second.to_string(),
                output::format_count(*ops),
                or_dash(latency.as_ref(), |latency| format_micros(latency.p50_us)),
                or_dash(latency.as_ref(), |latency| format_micros(latency.p99_us)),
                or_dash(latency.as_ref(), |latency| format_micros(latency.max_us)),
                output::format_count(*errors),
                format_events(events, |event| event.change.describe()).join(", "),
            ];
            table.add_row(cells, (*errors > 0).then_some(WARNING_STYLE));
        }
        out.print_line("")?;
        out.print_table(&table)
    }

    fn print_errors(&self, out: &mut Output) -> Result<(), CliError> {
        if self.errors == 0 {
            return out.print_line("  errors      0");
        }
        let counts_by_code: Vec<String> = self
            .errors_by_code
            .iter()
            .map(|(code, count)| format!("{code} {}", output::format_count(*count)))
            .collect();
        let count = styled(WARNING_STYLE, output::format_count(self.errors));
        let retries = output::format_count(self.retries);
        out.print_wrapped(
            &format!("  errors      {count} ({}), {retries} retried", counts_by_code.join(", ")),
            VALUE_COLUMN,
        )
    }

    pub(super) fn print_readback_check(&self, out: &mut Output) -> Result<(), CliError> {
        let Some(check) = &self.check else { return Ok(()) };
        let keys = output::pluralize(check.keys, "key", "keys");
        if check.is_ok() {
            return out.print_line(format!("  check       {keys} read back, all as acknowledged"));
        }
        let lost = output::format_count(check.lost);
        let wrong = output::format_count(check.wrong);
        let text = format!("{lost} lost and {wrong} wrong");
        out.print_line(format!("  check       {keys} read back: {}", styled(ERROR_STYLE, text)))?;
        for violation in &check.findings {
            out.print_wrapped(&format!("    {violation}"), 6)?;
        }
        out.print_wrapped(
            "    another benchmark that runs at the same time writes to the same keys",
            6,
        )
    }

    /// Prints the measured disk and loopback limits of this host, and compares the result with
    /// them.
    fn print_limits(&self, out: &mut Output) -> Result<(), CliError> {
        if self.limits.disk.is_none() && self.limits.loopback.is_none() {
            return Ok(());
        }
        out.print_line("")?;
        out.print_line("this machine")?;
        if let Some(disk) = &self.limits.disk {
            out.print_line(format!(
                "  disk        4 KiB synced: p50 {}, p99 {}",
                format_micros(disk.sync_p50_us),
                format_micros(disk.sync_p99_us)
            ))?;
            out.print_line(format!(
                "              durable: {}/s, and {}/s each with three writers",
                output::format_bytes(disk.durable_bytes_per_second as u64),
                output::format_bytes(disk.shared_bytes_per_second as u64)
            ))?;
            out.print_line(format!(
                "              {}",
                styled(DIM, format!("in {}", disk.directory))
            ))?;
        }
        if let Some(loopback) = &self.limits.loopback {
            out.print_line(format!(
                "  loopback    round trip: p50 {}, p99 {}",
                format_micros(loopback.round_trip_p50_us),
                format_micros(loopback.round_trip_p99_us)
            ))?;
        }
        let Some(shares) = &self.shares else { return Ok(()) };
        out.print_line(format!(
            "  so          the median write took {:.1} x (one sync + two round trips);",
            shares.least_latencies
        ))?;
        out.print_line(format!(
            "              throughput was {:.0} % of one node's share of the disk bandwidth",
            shares.bandwidth * 100.0
        ))
    }
}

/// Formats the first events, followed by a count of the omitted ones.
fn format_events(
    events: &[ClusterEvent],
    format_event: impl Fn(&ClusterEvent) -> String,
) -> Vec<String> {
    let omitted = (events.len() > MAX_LISTED_EVENTS)
        .then(|| format!("and {} more", events.len() - MAX_LISTED_EVENTS));
    events.iter().take(MAX_LISTED_EVENTS).map(format_event).chain(omitted).collect()
}

fn format_range(
    values: impl Iterator<Item = f64> + Clone,
    format_value: fn(f64) -> String,
) -> String {
    let min = or_dash(values.clone().reduce(f64::min), format_value);
    let max = or_dash(values.reduce(f64::max), format_value);
    format!("{min} to {max}")
}

pub(super) fn format_rounded(value: f64) -> String {
    output::format_count(value.round() as u64)
}

pub(super) fn format_micros(micros: f64) -> String {
    output::format_duration(Duration::from_secs_f64(micros / 1e6))
}

#[cfg(test)]
mod tests {
    use super::super::report::tests::SAMPLE_LATENCY;

    #[test]
    fn latencies_fit_eighty_columns() {
        assert!(
            "  latency     ".len() + SAMPLE_LATENCY.describe().len() <= 80,
            "{}",
            SAMPLE_LATENCY.describe()
        );
    }
}
