//! The options of `export`.

use clap::{Args, ValueEnum};
use raft_state::kv::ExpiryPolicy;

use super::{KeyRangeArgs, parse};

#[derive(Args, Debug)]
pub struct ExportArgs {
    #[command(flatten)]
    pub keys: KeyRangeArgs,
    /// Print the keys as of this log entry; exit code 1 if they are no longer retained
    #[arg(long, value_name = "INDEX", value_parser = parse::entry_index)]
    pub at: Option<u64>,
    /// With --at, also print keys that have since expired, with this new TTL; "ever" for no expiry
    #[arg(long, value_name = "TIME", value_parser = parse::expiry_policy, requires = "at")]
    pub expired: Option<ExpiryPolicy>,
    /// Include TTLs, which is the default
    #[arg(long)]
    ttl: bool,
    /// Omit TTLs, so that an import makes the keys permanent; keys of a session or lease still expire
    #[arg(long, conflicts_with_all = ["ttl", "expired"])]
    pub no_ttl: bool,
    /// json: lines for import; redis: commands for redis-cli --pipe
    #[arg(long, value_name = "FORMAT", default_value = "json", hide_possible_values = true)]
    pub format: ExportFormat,
}

#[derive(ValueEnum, Clone, Copy, PartialEq, Eq, Debug)]
pub enum ExportFormat {
    Json,
    Redis,
}
