//! The commands that check this machine.

use std::path::PathBuf;
use std::time::Duration;

use clap::Subcommand;

use super::parse;

/// Check whether this machine is fit for a node.
#[derive(Subcommand, Debug)]
pub enum CheckCommand {
    /// Measure a disk the way a node's log uses it
    ///
    /// Writes blocks to a preallocated file below DIR and syncs each. Prints how long that
    /// takes, how much space is free, and the smallest sensible ElectionTimeout. Leaves nothing
    /// behind. Exit code 1 if a node can't rely on the disk, for example on btrfs or ZFS.
    Disk {
        /// Directory for the node's files
        dir: PathBuf,
        /// Measure for this long
        #[arg(long, value_name = "TIME", default_value = "5s", value_parser = parse::duration)]
        time: Duration,
    },
}
