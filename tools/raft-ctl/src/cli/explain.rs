//! The options of `explain`.

use std::path::PathBuf;
use std::time::Duration;

use clap::Args;

use super::parse;

/// `explain`
#[derive(Args, Debug)]
pub(crate) struct ExplainArgs {
    /// Also read these data directories, of nodes that are stopped
    #[arg(value_name = "DIR")]
    pub(crate) directories: Vec<PathBuf>,
    /// Explain how this term began
    #[arg(long, value_name = "TERM", value_parser = parse::index)]
    pub(crate) term: Option<u64>,
    /// Explain all changes of this last time, for example 10m or 2d
    #[arg(long, value_name = "TIME", value_parser = parse::lifetime)]
    pub(crate) since: Option<Duration>,
    /// List every incident, the oldest first, instead of ranking and grouping them
    #[arg(long)]
    pub(crate) all: bool,
}
