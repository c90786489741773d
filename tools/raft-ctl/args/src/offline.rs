//! The options of commands that read a data directory.

use std::path::{Path, PathBuf};

use clap::{Args, Subcommand};

use super::entries::{FilterArgs, ListingArgs, RestorePoint, parse_restore_point};
use super::{GroupingArgs, parse};

/// Read a log on disk, also while its node runs. Changes nothing.
#[derive(Subcommand, Debug)]
#[command(after_long_help = LOG_HELP)]
pub enum LogCommand {
    /// List the segments
    #[command(alias = "list")]
    Ls(DataDirArgs),
    /// Print entries, one per line
    ///
    /// On a terminal, long values are cut to its width, and their length is shown.
    Dump(DumpArgs),
    /// Print everything about one entry
    Show(LogShowArgs),
    /// Check every byte, and tell damage from the torn end that a crash leaves
    ///
    /// Checks the snapshots too. Exit code 0 if all is intact or the log has a torn end, 7 if
    /// data that was durable is damaged.
    Verify(DataDirArgs),
    /// Count entries by type, prefix and user
    Stat(StatArgs),
    /// Compare the logs of two nodes
    ///
    /// Exit code 0 if all entries that both hold are equal, 1 if not or if the logs are of
    /// different clusters, 7 if one is damaged.
    Diff(DiffArgs),
    /// Print the last entries
    Tail(TailArgs),
    /// Decode the messages of a captured connection
    Wire(super::WireArgs),
}

const LOG_HELP: &str = "\
DIR is the data directory of one node, such as datasets/raft/3, or one of its .seg files. \
Without DIR, --node names a node of the configuration. Entries that a running node writes after \
the command has started are left out. Each command reads on after damage, names it, and exits \
with 7.";

/// `log ls`, `log verify`
#[derive(Args, Debug)]
pub struct DataDirArgs {
    /// Data directory of the node, or a segment [default: that of --node]
    pub dir: Option<PathBuf>,
}

#[derive(Args, Debug)]
pub struct EntryRangeArgs {
    /// Begin with this entry, or at this time, such as 2026-12-28T14:05:00Z
    #[arg(long, value_name = "TIME|INDEX", value_parser = parse_restore_point)]
    pub from: Option<RestorePoint>,
    /// End with this entry, or at this time
    #[arg(long, alias = "until", value_name = "TIME|INDEX", value_parser = parse_restore_point)]
    pub to: Option<RestorePoint>,
}

/// `log dump`
#[derive(Args, Debug)]
pub struct DumpArgs {
    #[command(flatten)]
    pub source: DataDirArgs,
    #[command(flatten)]
    pub range: EntryRangeArgs,
    #[command(flatten)]
    pub listing: ListingArgs,
}

/// `log stat`
#[derive(Args, Debug)]
pub struct StatArgs {
    #[command(flatten)]
    pub source: DataDirArgs,
    #[command(flatten)]
    pub range: EntryRangeArgs,
    #[command(flatten)]
    pub filter: FilterArgs,
    #[command(flatten)]
    pub grouping: GroupingArgs,
}

/// `log show`
#[derive(Args, Debug)]
#[command(override_usage = "raft-ctl log show [OPTIONS] [DIR] <INDEX>")]
pub struct LogShowArgs {
    /// Data directory of the node, or a segment [default: that of --node]
    dir: Option<PathBuf>,
    /// Index of the entry
    #[arg(value_parser = parse::index)]
    index: Option<u64>,
    /// Print whole values and all bytes of the payload
    #[arg(long)]
    pub full: bool,
}

impl LogShowArgs {
    /// A single argument is the index. clap's own way to omit the first one fails if an option stands
    /// between the two.
    pub fn dir_and_index(&self) -> Option<(Option<&Path>, u64)> {
        let first = self.dir.as_deref()?;
        match self.index {
            Some(index) => Some((Some(first), index)),
            None => Some((None, first.to_str()?.parse().ok()?)),
        }
    }
}

/// `log diff`
#[derive(Args, Debug)]
pub struct DiffArgs {
    /// Data directory of one node
    pub dir: PathBuf,
    /// Data directory of another node, or a copy of it [default: that of --node]
    pub other: Option<PathBuf>,
}

/// `log tail`
#[derive(Args, Debug)]
pub struct TailArgs {
    #[command(flatten)]
    pub source: DataDirArgs,
    /// Print this many entries
    #[arg(long, value_name = "N", default_value = "10", value_parser = parse::index)]
    pub lines: u64,
    /// Print new entries as they are written, until interrupted
    #[arg(short, long)]
    pub follow: bool,
    #[command(flatten)]
    pub listing: ListingArgs,
}

/// Read the identity, term and vote of a node on disk.
#[derive(Subcommand, Debug)]
pub enum MetaCommand {
    /// Print identity, term and vote
    Show(MetaShowArgs),
}

/// `meta show`
#[derive(Args, Debug)]
pub struct MetaShowArgs {
    /// Data directory of the node [default: that of --node]
    pub dir: Option<PathBuf>,
}
