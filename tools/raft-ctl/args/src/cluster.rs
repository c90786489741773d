//! The options of commands that inspect or manage the cluster as a whole.

use std::path::PathBuf;
use std::time::Duration;

use clap::{ArgGroup, Args};
use raft_ops::daemon::LogFilter;

use super::parse;

/// `status`
#[derive(Args, Debug)]
pub struct StatusArgs {
    /// Repeat every TIME (default: 1s) until interrupted
    #[arg(long, value_name = "TIME", num_args = 0..=1, default_missing_value = "1s",
          value_parser = parse::duration)]
    pub watch: Option<Duration>,
}

/// `health`
#[derive(Args, Debug)]
pub struct HealthArgs {
    /// Also check that the newest backup in this directory is less than two days old
    ///
    /// Backups are files whose names end in .snap. `snapshot save` gives a file its final name only
    /// once it is complete.
    #[arg(long, value_name = "DIR")]
    pub backups: Option<PathBuf>,
}

/// `wait`
#[derive(Args, Debug)]
#[command(group = ArgGroup::new("what").required(true).args(["leader", "applied"]))]
pub struct WaitArgs {
    /// Wait until a quorum follows a leader
    #[arg(long)]
    pub leader: bool,
    /// Wait until this entry is applied on every member, or on the one selected by --node
    #[arg(long, value_name = "INDEX", value_parser = parse::index)]
    pub applied: Option<u64>,
}

/// `ping`
#[derive(Args, Debug)]
pub struct PingArgs {
    /// How many requests to send to each node
    #[arg(long, value_name = "N", default_value_t = 10,
          value_parser = clap::value_parser!(u32).range(1..=100_000))]
    pub count: u32,
}

/// `transfer-leader`
#[derive(Args, Debug)]
pub struct TransferArgs {
    /// New leader (node id or label) [default: the most up-to-date node]
    #[arg(value_name = "N")]
    pub to: Option<String>,
}

/// `top`
#[derive(Args, Debug)]
pub struct TopArgs {
    /// Measure for a second, print the result and exit
    #[arg(long)]
    pub once: bool,
}

/// `log-level`
#[derive(Args, Debug)]
pub struct LogLevelArgs {
    /// New levels, for example info,wire=debug
    #[arg(
        long_help = "New levels: off, error, warn, info, debug or trace, optionally per component \
                     (node, raft, storage, wire, heartbeat), as in wire=trace,heartbeat=off"
    )]
    pub spec: Option<LogFilter>,
    /// Restore the log levels that the nodes were started with
    #[arg(long, conflicts_with = "spec")]
    pub reset: bool,
}

/// `hash`
#[derive(Args, Debug)]
pub struct HashArgs {}
