//! The options of `watch`.

use std::ffi::OsString;

use clap::Args;

use super::parse;

#[derive(Args, Debug)]
#[command(
    override_usage = "raft-ctl watch [OPTIONS] [PREFIX] [-- COMMAND [ARGUMENTS]...]",
    after_help = WATCH_HELP
)]
pub struct WatchArgs {
    /// Only keys with this prefix
    #[arg(conflicts_with_all = ["key", "from", "to"])]
    pub prefix: Option<OsString>,
    /// Only this key
    #[arg(long, value_name = "KEY", conflicts_with_all = ["from", "to"])]
    pub key: Option<OsString>,
    /// Start of the key range (inclusive)
    #[arg(long, value_name = "KEY")]
    pub from: Option<OsString>,
    /// End of the key range (exclusive)
    #[arg(long, value_name = "KEY")]
    pub to: Option<OsString>,
    /// Start with the changes made by this log entry [default: new changes only]
    #[arg(long, value_name = "INDEX", value_parser = parse::entry_index)]
    pub since: Option<u64>,
    /// Don't truncate values to fit the terminal
    #[arg(long)]
    pub full: bool,
    /// Run COMMAND once for all changes of a log entry, such as a transaction
    #[arg(long, requires = "command")]
    pub per_transaction: bool,
    /// Run this command for each change; --dry-run prints the changes instead
    #[arg(last = true, value_name = "COMMAND")]
    pub command: Vec<OsString>,
}

const WATCH_HELP: &str = "\
COMMAND runs once for each change, in log order. Its environment holds RAFT_EVENT (put, \
deleted or expired), RAFT_KEY, RAFT_INDEX, and after a put RAFT_VALUE and RAFT_VERSION; the \
value is also its standard input. A variable is omitted if it would contain a NUL byte or more \
than 64 KiB. If COMMAND fails, the watch ends with its exit code.

With --per-transaction, COMMAND gets only RAFT_INDEX. Its standard input has the changes, as \
--json prints them. There, \"last\" marks the last change of each entry.

Nodes retain only recent changes. If --since is older than that, or COMMAND is too slow, \
the exit code is 1: read the state, then watch from the entry after its read_index. If the log \
hasn't reached --since yet, for example after a restore from a backup, a line on standard \
error says so, and changes before it aren't printed.";
