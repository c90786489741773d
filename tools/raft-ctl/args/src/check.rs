//! The options of `check`.

use std::path::PathBuf;
use std::time::Duration;

use clap::Subcommand;

use super::parse;

/// Check whether this host is suitable for running a node.
#[derive(Subcommand, Debug)]
pub enum CheckCommand {
    /// Benchmark a disk with the write pattern of a node's log
    ///
    /// Writes blocks to a preallocated file in DIR and syncs each one. Prints the sync latency, the
    /// free space, and the minimum recommended ElectionTimeout. Leaves no files behind. Exit code 1
    /// if a node can't rely on the disk, for example on btrfs or ZFS.
    Disk {
        /// Directory for the node's files
        dir: PathBuf,
        /// Measure for this long
        #[arg(long, value_name = "TIME", default_value = "5s", value_parser = parse::duration)]
        time: Duration,
    },
}
