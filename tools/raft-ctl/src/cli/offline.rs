//! The options of commands that read a data directory.

use std::path::PathBuf;

use clap::{Args, Subcommand};

use super::parse;

/// Read a log on disk, also while its node runs. Changes nothing.
#[derive(Subcommand, Debug)]
#[command(after_long_help = LOG_HELP)]
pub(crate) enum LogCommand {
    /// List the segments
    #[command(alias = "list")]
    Ls(DirArgs),
    /// Print entries, one per line
    ///
    /// On a terminal, long values are cut to its width, and their length is shown.
    Dump(DumpArgs),
    /// Print everything about one entry
    Show(ShowArgs),
    /// Check every byte, and tell damage from the torn end that a crash leaves
    ///
    /// Exit code 0 if the log is intact or has a torn end, 7 if data that was durable is
    /// damaged.
    Verify(DirArgs),
    /// Count entries by type
    Stat(DirArgs),
    /// Compare the logs of two nodes
    ///
    /// Exit code 0 if all entries that both hold are equal, else 1.
    Diff(DiffArgs),
    /// Print the last entries
    Tail(TailArgs),
}

const LOG_HELP: &str = "\
DIR is the data directory of one node, such as datasets/raft/3. Entries that a running node \
writes after the command has started are left out.";

/// `log ls`, `log verify`, `log stat`
#[derive(Args, Debug)]
pub(crate) struct DirArgs {
    /// Data directory of the node
    pub(crate) dir: PathBuf,
}

/// `log dump`
#[derive(Args, Debug)]
pub(crate) struct DumpArgs {
    /// Data directory of the node
    pub(crate) dir: PathBuf,
    /// Begin at this index
    #[arg(long, value_name = "INDEX", value_parser = parse::index)]
    pub(crate) from: Option<u64>,
    /// End with this index
    #[arg(long, value_name = "INDEX", value_parser = parse::index)]
    pub(crate) to: Option<u64>,
    /// Print whole values and all columns, even if the terminal is too narrow
    #[arg(long)]
    pub(crate) full: bool,
}

/// `log show`
#[derive(Args, Debug)]
pub(crate) struct ShowArgs {
    /// Data directory of the node
    pub(crate) dir: PathBuf,
    /// Index of the entry
    #[arg(value_parser = parse::index)]
    pub(crate) index: u64,
    /// Print whole values and all bytes of the payload
    #[arg(long)]
    pub(crate) full: bool,
}

/// `log diff`
#[derive(Args, Debug)]
pub(crate) struct DiffArgs {
    /// Data directory of one node
    pub(crate) dir: PathBuf,
    /// Data directory of another node, or a copy of it
    pub(crate) other: PathBuf,
}

/// `log tail`
#[derive(Args, Debug)]
pub(crate) struct TailArgs {
    /// Data directory of the node
    pub(crate) dir: PathBuf,
    /// Print this many entries
    #[arg(long, value_name = "N", default_value = "10", value_parser = parse::index)]
    pub(crate) lines: u64,
    /// Print new entries as they are written, until interrupted
    #[arg(short, long)]
    pub(crate) follow: bool,
    /// Print whole values and all columns, even if the terminal is too narrow
    #[arg(long)]
    pub(crate) full: bool,
}

/// Read the identity, term and vote of a node on disk.
#[derive(Subcommand, Debug)]
pub(crate) enum MetaCommand {
    /// Print identity, term and vote
    Show(MetaShowArgs),
}

/// `meta show`
#[derive(Args, Debug)]
pub(crate) struct MetaShowArgs {
    /// Data directory of the node
    pub(crate) dir: PathBuf,
}
