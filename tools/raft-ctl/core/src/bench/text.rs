//! The report of a benchmark as text.

use std::time::Duration;

use super::latency::Latency;
use super::observer::{Change, Event};
use super::report::Report;
use super::search::{Search, Step, Verdict};
use super::sparkline::sparkline;
use super::timeline::Second;
use crate::error::CliError;
use crate::output::{self, BAD, BOLD, DIM, GOOD, Output, Table, WARN, or_dash, styled};

/// How many snapshots, and how many other events, are listed.
const MAX_LISTED: usize = 8;

/// The column in which the figures begin.
const INDENT: usize = 14;

impl Latency {
    fn text(&self) -> String {
        format!(
            "p50 {}  p90 {}  p99 {}  p99.9 {}  max {}",
            microseconds(self.p50_us),
            microseconds(self.p90_us),
            microseconds(self.p99_us),
            microseconds(self.p999_us),
            microseconds(self.max_us)
        )
    }
}

impl Change {
    fn text(self) -> String {
        match self {
            Change::Election { node, term } => format!("node {node} elected in term {term}"),
            Change::Snapshot { .. } => "snapshot".to_owned(),
            Change::NodeDown { node } => format!("node {node} down"),
            Change::NodeUp { node } => format!("node {node} up"),
        }
    }
}

impl Event {
    fn time(&self) -> String {
        match self.at_seconds {
            ..0.0 => "in the warm-up".to_owned(),
            seconds => format!("at {seconds:.1} s"),
        }
    }
}

/// Prints a step of a search as soon as it is measured.
pub(super) fn print_step(step: &Step, out: &mut Output) -> Result<(), CliError> {
    if out.is_json() {
        return Ok(());
    }
    let verdict = match step.verdict {
        Verdict::Ok => styled(GOOD, "ok"),
        Verdict::TooSlow => styled(WARN, "too slow"),
        Verdict::Errors => styled(WARN, "errors"),
        Verdict::FellBehind => styled(WARN, "fell behind"),
    };
    let asked = whole(step.rate);
    let done = whole(step.ops_per_second);
    let p99 = microseconds(step.p99_us);
    out.line(format!("{asked:>9}/s asked for  {done:>9}/s done  p99 {p99:>7}  {verdict}"))?;
    out.flush()
}

impl Search {
    fn conclusion(&self) -> String {
        let limit = format!("with p99 within {}", microseconds(self.max_p99_us));
        match (self.rate.map(whole), self.failed_rate()) {
            (Some(rate), Some(_)) => format!("highest rate {limit}: {rate}/s"),
            (Some(rate), None) => format!("highest rate {limit}: at least {rate}/s"),
            (None, _) => format!("found no rate {limit}"),
        }
    }
}

impl Report {
    pub(super) fn print(&self, seconds: &[Second], out: &mut Output) -> Result<(), CliError> {
        if let Some(search) = &self.search {
            let unfinished = if self.interrupted { " (so far)" } else { "" };
            out.line(styled(BOLD, search.conclusion() + unfinished))?;
            out.line("")?;
        }
        out.line(styled(BOLD, self.head()))?;
        out.words(&format!("  {}", self.conditions()), 2)?;
        self.print_figures(out)?;
        self.print_plot(seconds, out)?;
        self.print_errors(out)?;
        self.print_events(out)?;
        self.print_check(out)?;
        self.print_seconds(out)?;
        self.print_limits(out)?;
        for warning in &self.warnings {
            out.words(&format!("{} {warning}", styled(WARN, "warning:")), 2)?;
        }
        Ok(())
    }

    /// The parameters of the load.
    pub(super) fn head(&self) -> String {
        let nodes = match (self.nodes, self.nodes_down.len()) {
            (None, _) => String::new(),
            (Some(nodes), 0) => format!("  {}", output::counted(nodes as u64, "node", "nodes")),
            (Some(nodes), down) => format!("  {} of {nodes} nodes", nodes.saturating_sub(down)),
        };
        let rate = self.rate.map_or(String::new(), |rate| format!("  {}/s asked for", whole(rate)));
        let clients = if self.clients == 1 { "client" } else { "clients" };
        format!(
            "{}{nodes}  {} {clients} x {}  keys {} B  values {} B  {:.1} s{rate}",
            self.op, self.clients, self.depth, self.key_size, self.value_size, self.seconds
        )
    }

    /// Other conditions that influence the result.
    pub(super) fn conditions(&self) -> String {
        let zipf = self.zipf.map_or(String::new(), |exponent| format!(" by Zipf ({exponent})"));
        let mut parts = vec![format!("{}{zipf}", output::counted(self.keys, "key", "keys"))];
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
        parts.push(format!("{:.0} s of warm-up before", self.warm_up_seconds));
        parts.join(", ")
    }

    fn print_figures(&self, out: &mut Output) -> Result<(), CliError> {
        let early =
            if self.interrupted && self.search.is_none() { ", then interrupted" } else { "" };
        out.line(format!("  requests    {}{early}", output::count(self.ops)))?;
        let rate = styled(BOLD, whole(self.ops_per_second));
        let keys = match self.keys_per_request {
            1 => String::new(),
            _ => format!("   {} keys/s", whole(self.keys_per_second)),
        };
        let values = output::bytes(self.value_bytes_per_second as u64);
        out.line(format!("  throughput  {rate} ops/s{keys}   {values}/s of values"))?;
        if let Some(watch) = &self.watch {
            let watchers = output::counted(u64::from(watch.watchers), "watcher", "watchers");
            out.line(format!("  events      {} to {watchers}", output::count(watch.events)))?;
        }
        let name = if self.watch.is_some() { "delay" } else { "latency" };
        out.line(format!("  {name:12}{}", self.latency.text()))?;
        for (name, latency) in [("put", &self.put), ("get", &self.get)] {
            if let Some(latency) = latency {
                out.line(format!("    {name:10}{}", latency.text()))?;
            }
        }
        let Some(entries) = self.entries_per_write else { return Ok(()) };
        out.line(format!("  batches     {entries:.1} entries in each write of the leader's log"))
    }

    fn print_plot(&self, seconds: &[Second], out: &mut Output) -> Result<(), CliError> {
        // An incomplete last second would look like a drop.
        let seconds = &seconds[..seconds.len().min(self.seconds as usize)];
        if seconds.len() < 2 {
            return Ok(());
        }
        let ops: Vec<f64> = seconds.iter().map(|second| second.ops as f64).collect();
        let range = range_of(ops.iter().copied(), whole);
        out.line(format!("  each second {}  {range} ops", sparkline(&ops, f64::min)))?;
        let p99s = seconds.iter().map(|second| second.latency.as_ref().map(|all| all.p99_us));
        let range = range_of(p99s.clone().flatten(), microseconds);
        let p99s: Vec<f64> = p99s.map(Option::unwrap_or_default).collect();
        out.line(format!("    p99       {}  {range}", sparkline(&p99s, f64::max)))
    }

    fn print_events(&self, out: &mut Output) -> Result<(), CliError> {
        let is_snapshot = |event: &Event| matches!(event.change, Change::Snapshot { .. });
        let (snapshots, others): (Vec<_>, Vec<_>) =
            self.events.iter().copied().partition(is_snapshot);
        let mut lines =
            listed(&others, |event| format!("{} {}", event.change.text(), event.time()));
        if !snapshots.is_empty() {
            let count = output::counted(snapshots.len() as u64, "snapshot", "snapshots");
            lines.push(format!("{count}, finished {}", listed(&snapshots, Event::time).join(", ")));
        }
        if lines.is_empty() {
            lines.push("no election, no snapshot".to_owned());
        }
        for (number, line) in lines.iter().enumerate() {
            let name = if number == 0 { "  meanwhile" } else { "" };
            out.words(&format!("{name:INDENT$}{line}"), INDENT)?;
        }
        Ok(())
    }

    fn print_seconds(&self, out: &mut Output) -> Result<(), CliError> {
        let Some(seconds) = &self.per_second else { return Ok(()) };
        let mut table =
            Table::new(&[">SECOND", ">OPS", ">P50", ">P99", ">MAX", ">ERRORS", "EVENTS"]);
        let events_before =
            |second: u64| self.events.partition_point(|event| event.at_seconds < second as f64);
        for Second { second, ops, errors, latency } in seconds {
            let events = &self.events[events_before(second - 1)..events_before(*second)];
            let cells = vec![
                second.to_string(),
                output::count(*ops),
                or_dash(latency.as_ref(), |latency| microseconds(latency.p50_us)),
                or_dash(latency.as_ref(), |latency| microseconds(latency.p99_us)),
                or_dash(latency.as_ref(), |latency| microseconds(latency.max_us)),
                output::count(*errors),
                listed(events, |event| event.change.text()).join(", "),
            ];
            table.row(cells, (*errors > 0).then_some(WARN));
        }
        out.line("")?;
        out.table(&table)
    }

    fn print_errors(&self, out: &mut Output) -> Result<(), CliError> {
        if self.errors == 0 {
            return out.line("  errors      0");
        }
        let kinds: Vec<String> = self
            .errors_by_code
            .iter()
            .map(|(code, count)| format!("{code} {}", output::count(*count)))
            .collect();
        let count = styled(WARN, output::count(self.errors));
        let retries = output::count(self.retries);
        out.words(
            &format!("  errors      {count} ({}), {retries} retried", kinds.join(", ")),
            INDENT,
        )
    }

    fn print_check(&self, out: &mut Output) -> Result<(), CliError> {
        let Some(check) = &self.check else { return Ok(()) };
        let keys = output::counted(check.keys, "key", "keys");
        if check.is_good() {
            return out.line(format!("  check       {keys} read back, all as acknowledged"));
        }
        let lost = output::count(check.lost);
        let wrong = output::count(check.wrong);
        let text = format!("{lost} lost and {wrong} wrong");
        out.line(format!("  check       {keys} read back: {}", styled(BAD, text)))?;
        for finding in &check.findings {
            out.words(&format!("    {finding}"), 6)?;
        }
        out.words("    another benchmark that runs at the same time writes to the same keys", 6)
    }

    fn print_limits(&self, out: &mut Output) -> Result<(), CliError> {
        if self.limits.disk.is_none() && self.limits.loopback.is_none() {
            return Ok(());
        }
        out.line("")?;
        out.line("this machine")?;
        if let Some(disk) = &self.limits.disk {
            out.line(format!(
                "  disk        4 KiB synced: p50 {}, p99 {}",
                microseconds(disk.sync_p50_us),
                microseconds(disk.sync_p99_us)
            ))?;
            out.line(format!(
                "              durable: {}/s, and {}/s each of three at a time",
                output::bytes(disk.durable_bytes_per_second as u64),
                output::bytes(disk.shared_bytes_per_second as u64)
            ))?;
            out.line(format!("              {}", styled(DIM, format!("in {}", disk.directory))))?;
        }
        if let Some(loopback) = &self.limits.loopback {
            out.line(format!(
                "  loopback    round trip: p50 {}, p99 {}",
                microseconds(loopback.round_trip_p50_us),
                microseconds(loopback.round_trip_p99_us)
            ))?;
        }
        let Some(shares) = &self.shares else { return Ok(()) };
        out.line(format!(
            "  so          the median write took {:.1} times a sync and two round trips;",
            shares.least_latencies
        ))?;
        out.line(format!(
            "              values came at {:.0} % of what each of three could store",
            shares.bandwidth * 100.0
        ))
    }
}

/// The texts of the first events, and how many more there are.
fn listed(events: &[Event], text: impl Fn(&Event) -> String) -> Vec<String> {
    let more =
        (events.len() > MAX_LISTED).then(|| format!("and {} more", events.len() - MAX_LISTED));
    events.iter().take(MAX_LISTED).map(text).chain(more).collect()
}

fn range_of(values: impl Iterator<Item = f64> + Clone, text: fn(f64) -> String) -> String {
    let lowest = or_dash(values.clone().reduce(f64::min), text);
    let highest = or_dash(values.reduce(f64::max), text);
    format!("{lowest} to {highest}")
}

fn whole(number: f64) -> String {
    output::count(number.round() as u64)
}

fn microseconds(number: f64) -> String {
    output::duration(Duration::from_secs_f64(number / 1e6))
}

#[cfg(test)]
mod tests {
    use super::super::report::tests::LATENCY;

    #[test]
    fn latencies_fit_eighty_columns() {
        assert!("  latency     ".len() + LATENCY.text().len() <= 80, "{}", LATENCY.text());
    }
}
