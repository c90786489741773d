//! The report of a benchmark.

use std::collections::BTreeMap;
use std::time::Duration;

use hdrhistogram::Histogram;
use serde::Serialize;

use super::ledger::Checked;
use super::limits::{DiskLimits, LoopbackLimits, quantile_us, rounded};
use crate::error::CliError;
use crate::output::{self, BAD, BOLD, DIM, Output, WARN, styled};

/// A thread that is busy for a larger share of its time limits the result.
const BUSY_SHARE: f64 = 0.9;

/// The result, as `--json` prints it.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct Report {
    pub(crate) v: u32,
    pub(crate) system: &'static str,
    pub(crate) version: &'static str,
    pub(crate) op: &'static str,
    pub(crate) nodes: Option<usize>,
    pub(crate) storage: Option<&'static str>,
    pub(crate) consistency: &'static str,
    pub(crate) clients: u16,
    pub(crate) depth: u16,
    pub(crate) key_size: usize,
    pub(crate) value_size: usize,
    pub(crate) keys: u64,
    /// The exponent of Zipf's law for the choice of keys; null if all were equally likely.
    pub(crate) zipf: Option<f64>,
    pub(crate) rate: Option<f64>,
    pub(crate) read_ratio: f64,
    pub(crate) seconds: f64,
    pub(crate) warm_up_seconds: f64,
    pub(crate) ops: u64,
    pub(crate) ops_per_second: f64,
    pub(crate) value_bytes_per_second: f64,
    #[serde(flatten)]
    pub(crate) latency: Latency,
    /// Latencies of writes and of reads alone, if there were both.
    pub(crate) put: Option<Latency>,
    pub(crate) get: Option<Latency>,
    pub(crate) errors: u64,
    pub(crate) errors_by_code: BTreeMap<&'static str, u64>,
    pub(crate) reconnects: u64,
    /// Open-loop requests that were due and hadn't been sent at the end.
    pub(crate) unsent: u64,
    /// The average number of entries in each write of the leader's log.
    pub(crate) entries_per_write: Option<f64>,
    /// The result of reading everything back, if that was requested.
    pub(crate) check: Option<Checked>,
    pub(crate) limits: Limits,
    /// Only for writes, and if the limits were measured.
    pub(crate) shares: Option<Shares>,
    pub(crate) generator: Generator,
}

/// Quantiles of latency in microseconds.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct Latency {
    pub(crate) mean_us: f64,
    pub(crate) p50_us: f64,
    pub(crate) p90_us: f64,
    pub(crate) p99_us: f64,
    pub(crate) p999_us: f64,
    pub(crate) max_us: f64,
}

/// The limits of this machine.
#[derive(Clone, Debug, Default, Serialize)]
pub(crate) struct Limits {
    pub(crate) disk: Option<DiskLimits>,
    pub(crate) loopback: Option<LoopbackLimits>,
}

/// The result as a share of the limits of this machine.
#[derive(Clone, Copy, Debug, Serialize)]
pub(crate) struct Shares {
    /// The median latency as a multiple of the shortest possible write: a sync and two round trips,
    /// to the leader and from there to a follower.
    pub(crate) least_latencies: f64,
    /// The throughput of values as a share of what a node could store beside two others on this
    /// disk.
    pub(crate) bandwidth: f64,
}

/// The load of the generator itself.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct Generator {
    pub(crate) threads: u16,
    /// The share of its time in which the busiest thread was running.
    pub(crate) busy_share: f64,
    pub(crate) bottleneck: bool,
}

impl Latency {
    pub(crate) fn of(histogram: &Histogram<u64>) -> Latency {
        Latency {
            mean_us: rounded(histogram.mean() / 1000.0),
            p50_us: quantile_us(histogram, 0.5),
            p90_us: quantile_us(histogram, 0.9),
            p99_us: quantile_us(histogram, 0.99),
            p999_us: quantile_us(histogram, 0.999),
            max_us: rounded(histogram.max() as f64 / 1000.0),
        }
    }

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

impl Shares {
    pub(crate) fn of(latency: &Latency, bytes_per_second: f64, limits: &Limits) -> Option<Shares> {
        let disk = limits.disk.as_ref()?;
        let loopback = limits.loopback.as_ref()?;
        let least = disk.sync_p50_us + 2.0 * loopback.round_trip_p50_us;
        let hundredths = |number: f64| (number * 100.0).round() / 100.0;
        Some(Shares {
            least_latencies: hundredths(latency.p50_us / least),
            bandwidth: hundredths(bytes_per_second / disk.shared_bytes_per_second),
        })
    }
}

impl Generator {
    pub(crate) fn new(threads: u16, busy_share: f64) -> Generator {
        let busy_share = (busy_share * 1000.0).round() / 1000.0;
        Generator { threads, busy_share, bottleneck: busy_share > BUSY_SHARE }
    }
}

impl Report {
    pub(crate) fn print(&self, out: &mut Output) -> Result<(), CliError> {
        if out.is_json() {
            return out.json(self);
        }
        out.line(styled(BOLD, self.head()))?;
        out.line(format!("  {}", self.conditions()))?;
        let values = output::bytes(self.value_bytes_per_second as u64);
        let rate = output::count(self.ops_per_second.round() as u64);
        out.line(format!("  throughput  {} ops/s   {values}/s of values", styled(BOLD, rate)))?;
        out.line(format!("  latency     {}", self.latency.text()))?;
        if let (Some(put), Some(get)) = (&self.put, &self.get) {
            out.line(format!("    put       {}", put.text()))?;
            out.line(format!("    get       {}", get.text()))?;
        }
        if let Some(entries) = self.entries_per_write {
            out.line(format!(
                "  batches     {entries:.1} entries in each write of the leader's log"
            ))?;
        }
        self.print_errors(out)?;
        self.print_check(out)?;
        self.print_limits(out)?;
        self.print_warnings(out)
    }

    /// The parameters of the load.
    pub(super) fn head(&self) -> String {
        let nodes = self.nodes.map_or(String::new(), |nodes| format!("  {nodes} nodes"));
        let rate = self.rate.map_or(String::new(), |rate| {
            format!("  {}/s asked for", output::count(rate.round() as u64))
        });
        let clients = if self.clients == 1 { "client" } else { "clients" };
        format!(
            "{}{nodes}  {} {clients} x {}  keys {} B  values {} B  {:.1} s{rate}",
            self.op, self.clients, self.depth, self.key_size, self.value_size, self.seconds
        )
    }

    /// Other conditions that influence the result.
    pub(super) fn conditions(&self) -> String {
        let zipf = self.zipf.map_or(String::new(), |exponent| format!(" by Zipf ({exponent})"));
        let mut parts = vec![format!("{} keys{zipf}", output::count(self.keys))];
        let reads = format!("{} reads", self.consistency);
        match self.op {
            "get" => parts.push(reads),
            "mixed" => parts.push(format!("{:.0} % {reads}", self.read_ratio * 100.0)),
            _ => {}
        }
        parts.extend(self.storage.map(|storage| format!("log {storage}")));
        parts.push(format!("{:.0} s of warm-up before", self.warm_up_seconds));
        parts.join(", ")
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
        let count = output::count(self.errors);
        out.line(format!("  errors      {} ({})", styled(WARN, count), kinds.join(", ")))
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

    fn print_warnings(&self, out: &mut Output) -> Result<(), CliError> {
        let mut warnings = Vec::new();
        if self.generator.bottleneck {
            warnings.push(format!(
                "the load generator was busy {:.0} % of the time and limited the result: use \
                 --threads {}",
                self.generator.busy_share * 100.0,
                self.generator.threads + 1
            ));
        }
        if self.unsent > 0 {
            warnings.push(format!(
                "{} requests were due and couldn't be sent: more than --clients x --depth would \
                 have been under way",
                output::count(self.unsent)
            ));
        }
        if let Some(storage) = self.storage.filter(|storage| *storage != "synced") {
            warnings
                .push(format!("the log is {storage}: a power cut may lose acknowledged writes"));
        }
        for warning in warnings {
            out.words(&format!("{} {warning}", styled(WARN, "warning:")), 2)?;
        }
        Ok(())
    }
}

fn microseconds(number: f64) -> String {
    output::duration(Duration::from_secs_f64(number / 1e6))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_generator_that_hardly_rested_limited_the_result() {
        assert!(Generator::new(1, 0.95).bottleneck);
        assert!(!Generator::new(1, 0.5).bottleneck);
    }

    #[test]
    fn a_result_is_told_beside_what_the_machine_can_do() {
        let disk = DiskLimits {
            directory: "/data".to_owned(),
            sync_p50_us: 200.0,
            sync_p99_us: 300.0,
            sync_writers: 1,
            durable_bytes_per_second: 2e9,
            shared_bytes_per_second: 1e9,
        };
        let loopback = LoopbackLimits { round_trip_p50_us: 25.0, round_trip_p99_us: 50.0 };
        let latency = Latency { p50_us: 500.0, ..LATENCY };
        let limits = Limits { disk: Some(disk), loopback: Some(loopback) };
        let shares = Shares::of(&latency, 7e8, &limits).unwrap();
        assert_eq!((shares.least_latencies, shares.bandwidth), (2.0, 0.7));
        assert!(Shares::of(&latency, 7e8, &Limits::default()).is_none());
    }

    const LATENCY: Latency = Latency {
        mean_us: 25_100.0,
        p50_us: 25_100.0,
        p90_us: 25_100.0,
        p99_us: 25_100.0,
        p999_us: 25_100.0,
        max_us: 25_100.0,
    };

    #[test]
    fn latencies_fit_eighty_columns() {
        assert!("  latency     ".len() + LATENCY.text().len() <= 80, "{}", LATENCY.text());
    }
}
