//! The options of `report`.

use std::path::PathBuf;

use clap::Args;

/// `report`
#[derive(Args, Debug)]
pub struct ReportArgs {
    /// Also read the events in these data directories, of nodes that are stopped
    #[arg(value_name = "DIR")]
    pub directories: Vec<PathBuf>,
}
