//! The options of `report`.

use std::path::PathBuf;

use clap::Args;

/// `report`
#[derive(Args, Debug)]
pub struct ReportArgs {
    /// Also read events from the data directories of these stopped nodes
    #[arg(value_name = "DIR")]
    pub directories: Vec<PathBuf>,
}
