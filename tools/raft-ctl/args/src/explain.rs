//! The options of `explain`.

use std::path::PathBuf;
use std::time::SystemTime;

use clap::Args;

use super::{datetime, parse};

/// `explain`
#[derive(Args, Debug)]
pub struct ExplainArgs {
    /// Also read the data directories of these stopped nodes
    #[arg(value_name = "DIR")]
    pub directories: Vec<PathBuf>,
    /// Explain how this term started
    #[arg(long, value_name = "TERM", value_parser = parse::index)]
    pub term: Option<u64>,
    /// Explain all leader changes since this time, such as 10m, 2d or 2026-12-28T14:05Z
    #[arg(long, value_name = "TIME", value_parser = datetime::parse_since)]
    pub since: Option<SystemTime>,
    /// List every incident, oldest first, instead of ranking and grouping them
    #[arg(long)]
    pub all: bool,
}
