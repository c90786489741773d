//! The options of `events`.

use std::path::PathBuf;
use std::time::SystemTime;

use clap::Args;
use log::Level;

use super::{datetime, parse};

/// `events`
#[derive(Args, Debug)]
pub struct EventsArgs {
    /// Also read the data directories of these stopped nodes
    #[arg(value_name = "DIR")]
    pub directories: Vec<PathBuf>,
    /// Only events since this time, such as 10m, 2d or 2026-12-28T14:05Z
    #[arg(long, value_name = "TIME", value_parser = datetime::parse_since)]
    pub since: Option<SystemTime>,
    /// Minimum severity of the events: error, warn, info or debug
    #[arg(long, value_name = "LEVEL", default_value = "info", value_parser = parse::level)]
    pub level: Level,
    /// Print the last ten events, then new ones as they occur, until interrupted
    #[arg(short, long)]
    pub follow: bool,
    /// Plot the leader election to this SVG file instead of printing events
    #[arg(long, value_name = "FILE", conflicts_with = "follow")]
    pub plot: Option<PathBuf>,
}
