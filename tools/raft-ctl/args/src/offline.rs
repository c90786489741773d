//! The options of `log` and `meta`, which read a node's log or its data directory.

use std::path::{Path, PathBuf};

use clap::{Args, Subcommand};

use super::entries::{FilterArgs, ListingArgs, RestorePoint, parse_end_point, parse_restore_point};
use super::{GroupingArgs, parse};

/// Inspect a node's log, on disk or over the network. Read-only.
#[derive(Subcommand, Debug)]
#[command(after_long_help = LOG_HELP)]
pub enum LogCommand {
    /// List the segment files
    #[command(alias = "list")]
    Ls(DataDirArgs),
    /// Print entries, one per line
    ///
    /// On a terminal, long values are truncated to fit, and their length is shown.
    Dump(DumpArgs),
    /// Print all details of one entry
    Show(LogShowArgs),
    /// Verify every byte, and distinguish corruption from a torn tail left by a crash
    ///
    /// Also verifies the snapshots. Exit code 0 if everything is intact or the log only has a torn
    /// tail, 7 if durable data is corrupt.
    Verify(DataDirArgs),
    /// Count entries by type, prefix and user
    Stat(StatArgs),
    /// Compare the logs of two nodes
    ///
    /// Exit code 0 if all entries present in both logs are equal, 1 if they differ or the logs
    /// belong to different clusters, 7 if a log is corrupt, 8 if part of a log couldn't be read and
    /// the rest is equal.
    Diff(DiffArgs),
    /// Print the last entries
    Tail(TailArgs),
    /// Decode the messages of a captured connection
    Wire(super::WireArgs),
}

const LOG_HELP: &str = "\
DIR is the data directory of one node, such as datasets/raft/3, a copy of its log directory, or \
one of its .seg files. NODE is a node's id, label or HOST:PORT; one of --endpoints is enough to \
find a node by its id. Without either, --node or --endpoints selects a node. If this host doesn't \
have that node's directory, the log is read over the network, which needs the backup privilege; \
ls, verify and --offsets need the files. Entries that aren't known to be committed are marked \
UNCOMMITTED?. Entries that a running node writes after the command has started are omitted. In \
files, each command continues past corruption, reports it, and exits with 7.";

/// Returns a `DIR|NODE` argument if it may name a node. An existing path takes precedence.
pub fn as_node_name(argument: &Path) -> Option<&str> {
    argument.to_str().filter(|name| !name.contains('/') && !argument.exists())
}

/// `log ls`, `log verify`
#[derive(Args, Debug)]
pub struct DataDirArgs {
    /// A data directory, a segment or a node [default: --node]
    #[arg(value_name = "DIR|NODE")]
    pub dir: Option<PathBuf>,
}

#[derive(Args, Debug)]
pub struct EntryRangeArgs {
    /// Start at this entry or time, such as 2026-12-28 or 2026-12-28T14:05:00Z
    #[arg(long, value_name = "TIME|INDEX", value_parser = parse_restore_point)]
    pub from: Option<RestorePoint>,
    /// Stop at this entry or time, or at the end of this day in UTC
    #[arg(long, alias = "until", value_name = "TIME|INDEX", value_parser = parse_end_point)]
    pub to: Option<RestorePoint>,
}

/// `log dump`
#[derive(Args, Debug)]
pub struct DumpArgs {
    #[command(flatten)]
    pub source: DataDirArgs,
    #[command(flatten)]
    pub range: EntryRangeArgs,
    /// Print at most this many entries
    #[arg(long, value_name = "N", value_parser = parse::count)]
    pub limit: Option<u64>,
    #[command(flatten)]
    pub listing: ListingArgs,
    /// Also print the size, CRC, segment and offset of each entry
    #[arg(long)]
    pub offsets: bool,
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
#[command(override_usage = "raft-ctl log show [OPTIONS] [DIR|NODE] <INDEX>")]
pub struct LogShowArgs {
    /// A data directory, a segment or a node [default: --node]
    #[arg(value_name = "DIR|NODE")]
    dir: Option<PathBuf>,
    /// Index of the entry
    #[arg(value_parser = parse::index)]
    index: Option<u64>,
    /// Don't truncate values or the payload
    #[arg(long)]
    pub full: bool,
}

impl LogShowArgs {
    /// Resolves the positional arguments; a single argument is the index. clap's built-in support
    /// for omitting the first argument fails if an option comes between the two.
    pub fn dir_and_index(&self) -> Option<(Option<&Path>, u64)> {
        let first_arg = self.dir.as_deref()?;
        match self.index {
            Some(index) => Some((Some(first_arg), index)),
            None => Some((None, parse::index(first_arg.to_str()?).ok()?)),
        }
    }
}

/// `log diff`
#[derive(Args, Debug)]
pub struct DiffArgs {
    /// A data directory, or a node: its id, its label or HOST:PORT
    #[arg(value_name = "DIR|NODE")]
    pub log: PathBuf,
    /// Another directory or node [default: --node]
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
    /// Also print the size, CRC, segment and offset of each entry
    #[arg(long)]
    pub offsets: bool,
}

/// Read the identity, term and vote of a node on disk.
#[derive(Subcommand, Debug)]
pub enum MetaCommand {
    /// Print identity, term, vote and commit index
    Show(MetaShowArgs),
}

/// `meta show`
#[derive(Args, Debug)]
pub struct MetaShowArgs {
    /// A data directory, or a node on this host [default: --node]
    #[arg(value_name = "DIR|NODE")]
    pub dir: Option<PathBuf>,
}
