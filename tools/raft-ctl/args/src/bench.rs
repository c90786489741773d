//! The options of `bench`.

use std::path::PathBuf;
use std::time::Duration;

use clap::builder::ArgPredicate;
use clap::{ArgAction, Args, ValueEnum};
use raft_state::kv::MAX_STEPS;

use super::parse;

/// The kind of requests that the benchmark sends.
#[derive(Clone, Copy, PartialEq, Eq, Debug, ValueEnum)]
pub enum Workload {
    /// Write only
    Put,
    /// Read only; the keys are written first
    Get,
    /// Write and read; --read-ratio sets the fraction of reads
    Mixed,
    /// Compare and write --txn-keys keys in each transaction
    Txn,
    /// Read --scan-keys consecutive keys; the keys are written first
    Scan,
    /// Write, and measure the delay until --watchers watches report it
    Watch,
    /// Delete the keys that benchmarks have written
    Clean,
}

impl Workload {
    pub const fn name(self) -> &'static str {
        match self {
            Workload::Put => "put",
            Workload::Get => "get",
            Workload::Mixed => "mixed",
            Workload::Txn => "txn",
            Workload::Scan => "scan",
            Workload::Watch => "watch",
            Workload::Clean => "clean",
        }
    }
}

/// The value of `--rate`, in requests per second. Never empty.
#[derive(Clone, PartialEq, Debug)]
pub struct RateList(pub Vec<f64>);

/// `bench`
#[derive(Args, Debug)]
pub struct BenchArgs {
    /// Workload to run
    #[arg(value_enum)]
    pub operation: Workload,
    /// Number of connections; a list, such as 1,8,64, measures each [default: 64, or fewer for large
    /// values]
    #[arg(long, value_name = "N", value_delimiter = ',', action = ArgAction::Set,
          value_parser = clap::value_parser!(u16).range(1..=10_000))]
    pub clients: Vec<u16>,
    /// Number of requests in flight on each connection [default: 32, or fewer if they are large]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u16).range(1..=10_000))]
    pub depth: Option<u16>,
    /// Size of a key, for example 16 or 1KiB
    #[arg(long, value_name = "SIZE", default_value = "16", value_parser = parse::size)]
    pub key_size: usize,
    /// Size of a value, for example 256, 4KiB or 1MiB
    #[arg(long, value_name = "SIZE", default_value = "256", value_parser = parse::size)]
    pub value_size: usize,
    /// Number of distinct keys [default: 100k, or fewer for large values]
    #[arg(long, value_name = "N", value_parser = parse::count)]
    pub keys: Option<u64>,
    /// Use the keys in order, starting over after --keys; with --requests, --keys defaults to one
    /// key per put
    #[arg(long, conflicts_with = "zipf")]
    pub sequential: bool,
    /// Choose keys from a Zipf distribution with this exponent (default: uniform)
    #[arg(long, value_name = "S", value_parser = parse::zipf_exponent)]
    pub zipf: Option<f64>,
    /// Measure for this long, for example 30s or 5m; a bare number means seconds
    #[arg(long, value_name = "TIME", default_value = "10s", value_parser = parse::run_time)]
    pub seconds: Duration,
    /// Measure this many requests instead, for example 100k; --warm-up then defaults to 0
    #[arg(long, value_name = "N", value_parser = parse::count,
          conflicts_with_all = ["seconds", "max_p99"])]
    pub requests: Option<u64>,
    /// Run for this long first, without measuring
    #[arg(long, value_name = "TIME", default_value = "1s", value_parser = parse::warm_up_time,
          default_value_if("requests", ArgPredicate::IsPresent, "0"))]
    pub warm_up: Duration,
    /// Send this many requests per second (open loop); a list, such as 5k,10k,20k, measures each
    #[arg(long, value_name = "N", value_parser = parse::rates)]
    pub rate: Option<RateList>,
    /// Find the highest rate, up to --rate, with a p99 latency within this limit, for example 10ms
    #[arg(long, value_name = "TIME", value_parser = parse::latency)]
    pub max_p99: Option<Duration>,
    /// Use one session per connection, so that a retried write takes effect only once
    #[arg(long)]
    pub session: bool,
    /// Number of keys per transaction in the txn workload
    #[arg(long, value_name = "N", default_value_t = 2,
          value_parser = clap::value_parser!(u32).range(1..=MAX_STEPS as i64))]
    pub txn_keys: u32,
    /// Number of keys per request in the scan workload
    #[arg(long, value_name = "N", default_value_t = 100,
          value_parser = clap::value_parser!(u32).range(1..=10_000))]
    pub scan_keys: u32,
    /// Number of watches in the watch workload, spread over the nodes; each reports all writes
    #[arg(long, value_name = "N", default_value_t = 3,
          value_parser = clap::value_parser!(u16).range(1..=1000))]
    pub watchers: u16,
    /// Fraction of reads in the mixed workload, from 0 to 1
    #[arg(long, value_name = "SHARE", default_value = "0.9", value_parser = parse::fraction)]
    pub read_ratio: f64,
    /// Number of threads that generate load
    #[arg(long, value_name = "N", default_value_t = 1,
          value_parser = clap::value_parser!(u16).range(1..=64))]
    pub threads: u16,
    /// Read every key back at the end, and compare it with what was acknowledged
    #[arg(long)]
    pub check: bool,
    /// Print statistics for each second
    #[arg(long)]
    pub per_second: bool,
    /// Write the latency percentiles to this file, in HdrHistogram format (.hgrm, milliseconds)
    #[arg(long, value_name = "FILE")]
    pub histogram: Option<PathBuf>,
    /// Plot the run to this SVG file: over time and by percentile, or with a list by throughput
    #[arg(long, value_name = "FILE")]
    pub plot: Option<PathBuf>,
    /// Measure the disk that holds this directory (default: DataDirectory, if all nodes run here)
    #[arg(long, value_name = "DIR")]
    pub disk: Option<PathBuf>,
    /// Don't measure the disk and loopback limits of this host
    #[arg(long)]
    pub no_limits: bool,
}
