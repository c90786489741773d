//! The command line of `raft-ctl`, in a crate of its own so that it is compiled without optimization.

#![allow(missing_docs, reason = "the doc comments are help texts")]

mod backup;
mod bench;
mod check;
mod cluster;
mod datetime;
mod du;
mod entries;
mod events;
mod explain;
mod global;
mod help;
mod import_export;
mod key_value;
mod lock;
mod members;
mod offline;
mod parse;
mod permissions;
mod recover;
mod repair;
mod report;
mod session;
mod shell;
mod snapshot;
mod tls;
mod ui;
mod watch;
mod wire;

pub use backup::{
    ArchiveReadArgs, ArchiveWriteArgs, BackupCommand, BackupExportArgs, BackupLogArgs,
    BackupVerifyArgs, FollowArgs, RestoreArgs, TargetArgs,
};
pub use bench::{BenchArgs, Workload};
pub use check::CheckCommand;
use clap::{CommandFactory, Parser, Subcommand};
pub use cluster::{
    HashArgs, HealthArgs, LogLevelArgs, PingArgs, StatusArgs, TopArgs, TransferArgs, WaitArgs,
};
pub use du::{DuArgs, GroupingArgs};
pub use entries::{FilterArgs, ListingArgs, RestorePoint, unix_time_hint, warn_if_out_of_range};
pub use events::EventsArgs;
pub use explain::ExplainArgs;
pub use global::{Consistency, GlobalArgs, OutputFormat};
pub use import_export::{ExportArgs, ExportFormat, ImportArgs};
pub use key_value::{
    CasArgs, DeleteArgs, GetArgs, HistoryArgs, IncrementArgs, KeyRangeArgs, PutArgs, ScanArgs,
    TtlArgs, TxnArgs,
};
pub use lock::{ElectArgs, LockArgs, LockOptions};
pub use members::{MembersCommand, MembershipChangeOptions};
pub use offline::{
    DataDirArgs, DiffArgs, DumpArgs, LogCommand, LogShowArgs, MetaCommand, StatArgs, TailArgs,
};
pub use parse::duration_with_unit;
pub use permissions::{RoleCommand, RoleSetArgs, UserCommand};
pub use recover::{RecoverApplyArgs, RecoverCommand, RecoverPlanArgs};
pub use repair::RepairCommand;
pub use report::ReportArgs;
pub use session::SessionCommand;
pub use shell::{CompletionsArgs, ManArgs, ShellArgs};
pub use snapshot::{SnapshotCommand, SnapshotFileArgs, SnapshotSaveArgs, SnapshotShowArgs};
pub use tls::TlsCommand;
pub use ui::UiArgs;
pub use watch::WatchArgs;
pub use wire::WireArgs;

/// Use and inspect a cluster of raft nodes.
///
/// The nodes come from raft.ini (./raft.ini, else /etc/raft/raft.ini) or from
/// --endpoints. Each global option can also be set in the environment, as
/// RAFT_TIMEOUT=10s for --timeout. The command line takes precedence, and an empty
/// variable counts as unset.
#[derive(Parser, Debug)]
#[command(
    name = "raft-ctl",
    version,
    max_term_width = 80,
    disable_help_subcommand = true,
    after_help = AFTER_HELP,
    override_usage = "raft-ctl [OPTIONS] COMMAND"
)]
pub struct Cli {
    #[command(flatten)]
    pub global: GlobalArgs,
    #[command(subcommand)]
    pub command: Command,
}

/// Describes the command line, for `--help`, the manual and shell completion.
pub fn command() -> clap::Command {
    help::group_subcommands(Cli::command())
}

const AFTER_HELP: &str = "\
Exit codes:
  0  done
  1  a negative answer: no such key, not swapped, unhealthy, states differ
  2  the command line, the configuration or the input is wrong
  3  no node could be reached
  4  not done, nothing written; try again
  5  unknown whether it was done
  6  refused to protect the data, nothing changed; the message says what to run
  7  data is corrupt
  8  reading or writing on this machine failed";

/// The commands.
#[derive(Subcommand, Debug)]
pub enum Command {
    /// Print the values of keys
    ///
    /// If a key doesn't exist, the exit code is 1. With --json, one object is printed per key, and
    /// "value" is null for a missing key.
    Get(GetArgs),
    /// List the recent changes of a key
    ///
    /// Prints each change that the leader still knows, the oldest first, with the index of its log
    /// entry. `get KEY --at INDEX` prints the value after any of these entries. Exit code 1 if the
    /// key doesn't exist and no change is known.
    History(HistoryArgs),
    /// Set the value of a key
    #[command(alias = "set")]
    Put(PutArgs),
    /// Delete keys
    ///
    /// A key that doesn't exist is no error; the answer says whether there was one.
    #[command(name = "del", visible_alias = "delete")]
    Delete(DeleteArgs),
    /// Replace a value if it is the expected one (compare and swap)
    Cas(CasArgs),
    /// Add to a number
    ///
    /// The value is a decimal number of 64 bits; a missing key counts as 0. If the outcome is
    /// unknown, repeating it may add twice. To prevent that, use --client-id and --seq.
    #[command(name = "incr", visible_alias = "increment")]
    Increment(IncrementArgs),
    /// Change several keys together, if conditions hold
    ///
    /// All changes take effect at one entry of the log: no other change comes between them, and no
    /// client sees only a part of them.
    Txn(TxnArgs),
    /// Show or set how long a key lives
    Ttl(TtlArgs),
    /// Run a command while holding a lock
    Lock(LockArgs),
    /// Show who is elected, or stand for election
    Elect(ElectArgs),
    /// List keys in order
    ///
    /// Keys are ordered by their bytes. The list shows all of them as of one entry of the log,
    /// whatever is written meanwhile. If a node fails and this isn't possible, a note on standard
    /// error says so.
    #[command(aliases = ["ls", "list"])]
    Scan(ScanArgs),
    /// Show which prefixes take the most space
    ///
    /// Counts keys and bytes by the first parts of the keys, all as of one entry of the log. A part
    /// ends with / or :, and keys without another part count for PREFIX itself. The values stay on
    /// the nodes: only their lengths are read.
    ///
    /// A collection counts with the memory that its elements take on the node.
    Du(DuArgs),
    /// Follow the changes of keys
    ///
    /// Prints every change, in the order of the log, or runs a command for each. If a node fails,
    /// it continues at another one and misses nothing.
    Watch(WatchArgs),
    /// Put many keys from a file, Redis or etcd
    ///
    /// Takes one JSON object per line: {"key":"user:1","value":"ann"}. Bytes that aren't UTF-8 are
    /// written as {"b64":"..."}. The output of `export` can be imported, with its collections and times
    /// to live. Every line takes effect exactly once, even if leaders change meanwhile. Lines with the
    /// same key take effect in their order.
    ///
    /// It also recognizes a dump.rdb and the output of `etcdctl get -w json` and `consul kv export`.
    /// These, and whatever --from names, are checked before anything is written, and compared with the
    /// cluster afterwards.
    ///
    /// If nothing could be written for --timeout (30s here), the command gives up. You can always run
    /// it again from the start.
    Import(ImportArgs),
    /// Print all keys as JSON lines
    ///
    /// Prints one JSON object per line, in the order of the keys' bytes, all as of one entry of the
    /// log. If a node fails in the middle, another one continues with a later state, and a note on
    /// standard error says so. A hash, list, set, sorted set or stream takes one line for each 1,000
    /// elements.
    ///
    /// Without --ttl, an import makes all keys permanent. A PREFIX covers only database 0 of Redis;
    /// that of database 1 is --escaped '\xff1/PREFIX'.
    Export(ExportArgs),
    /// Open, list and close sessions
    ///
    /// A request in a session takes effect once, even if it is repeated: give the session's name as
    /// --client-id, and a number as --seq. Keys can be bound to a session and are deleted with it.
    #[command(subcommand)]
    Session(SessionCommand),
    /// Show the outcome of a numbered request
    ///
    /// Takes the --client-id and --seq of the request. Exit code 0 if it was done, 1 if it wasn't,
    /// 5 if the cluster no longer remembers.
    Outcome,
    /// Show every node: role, log, lag
    ///
    /// Works without a leader. Exit code 0 if any node answered, else 3.
    Status(StatusArgs),
    /// Check whether anything needs attention
    Health(HealthArgs),
    /// Show what happened on the nodes
    ///
    /// Every node keeps its latest events, about 1 MiB of them, also in its data directory. This
    /// prints those of all nodes together, ordered by the clocks of their hosts.
    Events(EventsArgs),
    /// Say why there was an election, and why writes stopped
    ///
    /// Reads the events of all nodes that answer and explains the last change of the leader: what was
    /// wrong with the old one, who stood and why, who voted, and for how long writes stopped. For
    /// nodes that are down, add their data directories. Exit code 1 if no event tells of a change.
    Explain(ExplainArgs),
    /// Print what a bug report needs, without data or secrets
    ///
    /// Packs status, settings, metrics, events and the sentences of `explain` into one text:
    /// `raft-ctl report > report.txt`. It needs no leader, and says which nodes don't answer. It has no
    /// keys, values, tokens or private keys, but it has host names, addresses and paths.
    Report(ReportArgs),
    /// Show the load of the nodes and their busiest clients
    ///
    /// The screen is drawn again each second; q or Ctrl-C ends it. Without a terminal, or with
    /// --json, the same is printed each second until the command is interrupted.
    ///
    /// SYNC is the p99 of the sync latency, and CPU a share of one processor. Each node reports its
    /// 20 busiest clients. In JSON, read_seconds and write_seconds are mean latencies.
    Top(TopArgs),
    /// Show the cluster and its keys in a browser
    ///
    /// Serves a page on this machine until it is interrupted, and prints a link to it. The page
    /// shows the nodes, their elections, their load and the keys, as far as you may see them. It
    /// only reads. A link admits one browser; then the next link is printed.
    Ui(UiArgs),
    /// Print the state of every node for Prometheus
    ///
    /// The output includes nodes that are down. Exit code 0 if any node answered, else 3.
    ///
    /// While a node is being replaced, two nodes have its number. The figures of the one that
    /// doesn't vote then also have the label `address`.
    Metrics,
    /// Wait for a leader or for an entry to be applied
    ///
    /// Gives up after --timeout with exit code 4.
    Wait(WaitArgs),
    /// Measure the round trip to each node
    ///
    /// Measures requests and answers over one connection to each node: network and
    /// event loop, no disk. Exit code 0 if any node answered, else 3.
    Ping(PingArgs),
    /// Show or set what running nodes log
    ///
    /// Applies to all nodes, or to the one of --node, until they are restarted. Exit code 1 if a
    /// node that is up can't do it, 3 if no node answers.
    LogLevel(LogLevelArgs),
    /// List, add, replace and remove the nodes of the cluster
    ///
    /// NODE is the number of a node or its label in the configuration; a new node can also be given
    /// as HOST:PORT. Commands wait until their change is complete, up to an hour or --timeout. You
    /// can repeat a command: if its change has already begun, it only waits. --dry-run shows the
    /// result and changes nothing.
    #[command(subcommand)]
    Members(MembersCommand),
    /// List, add and remove users, and turn permissions on
    ///
    /// Until `user enable`, whoever reaches the nodes may do everything.
    #[command(subcommand)]
    User(UserCommand),
    /// List, set and remove roles, which say what users may do
    #[command(subcommand)]
    Role(RoleCommand),
    /// Transfer leadership to another node
    ///
    /// Waits until another node leads. Clients' requests are delayed by about one round trip.
    TransferLeader(TransferArgs),
    /// Make, renew and revoke certificates
    #[command(subcommand)]
    Tls(TlsCommand),
    /// Compare the state of the nodes
    ///
    /// Every node keeps a running hash of its keys, values and sessions. Nodes that have applied
    /// the same entry must have equal hashes. Exit code 1 if any differ.
    Hash(HashArgs),
    /// Take, list and save snapshots, and read their files
    #[command(subcommand)]
    Snapshot(SnapshotCommand),
    /// Back up continuously, and restore any moment
    #[command(subcommand)]
    Backup(BackupCommand),
    /// Read a log on disk, or a captured connection; changes nothing
    #[command(subcommand)]
    Log(LogCommand),
    /// Read the identity, term and vote of a node on disk
    #[command(subcommand)]
    Meta(MetaCommand),
    /// Repair the damaged log of a stopped node from the others
    #[command(subcommand)]
    Repair(RepairCommand),
    /// Restart a cluster that lost its majority for good (offline)
    #[command(subcommand)]
    Recover(RecoverCommand),
    /// Measure throughput and latency
    ///
    /// Closed loop: --clients connections, each with --depth requests in flight. With --rate, open
    /// loop: requests start on schedule, even if the cluster can't keep up, and latency counts from
    /// the scheduled time.
    ///
    /// The same run measures the limits of this machine (the disk of the data directory, a round
    /// trip over loopback) and prints the result as a share of them. The keys that it writes begin
    /// with "bench:", and stay until `raft-ctl bench clean`.
    ///
    /// Ctrl-C prints the result so far, and exits with 130. --max-p99 measures several rates for
    /// --seconds each, and exits with 1 if none is within the limit.
    ///
    /// --check takes 16 bytes of memory for each key and thread, and no other client may write
    /// these keys meanwhile. Exit code 1 if it finds a wrong value.
    Bench(BenchArgs),
    /// Check whether this machine is fit for a node
    #[command(subcommand)]
    Check(CheckCommand),
    /// Run commands from a prompt, a file or a pipe
    ///
    /// Commands are typed without `raft-ctl`, with the quotation marks of a shell. Requests share one
    /// connection. The options given here hold for all commands. At the prompt, Tab completes
    /// commands, options and keys, and Ctrl-C ends a command. The commands of a file or pipe end
    /// with the first one that fails, and with its exit code.
    ///
    /// The last 1,000 lines are kept in raft-ctl/history below XDG_STATE_HOME or ~/.local/state.
    /// Lines with put, cas or txn are left out, since they may hold secrets, and so are lines that
    /// begin with a space. Commands from a pipe can't read values from standard input.
    Shell(ShellArgs),
    /// Print a shell completion script
    ///
    /// For bash: raft-ctl completions bash > /etc/bash_completion.d/raft-ctl, or below
    /// ~/.local/share/bash-completion/completions for yourself.
    Completions(CompletionsArgs),
    /// Print the manual page, or write one for each command
    ///
    /// To read it at once: raft-ctl man > raft-ctl.1 && man ./raft-ctl.1
    Man(ManArgs),
}

#[cfg(test)]
mod tests {
    use super::*;

    fn assert_help_fits(command: &mut clap::Command, path: &str) {
        for help in [command.render_help(), command.render_long_help()] {
            for line in help.to_string().lines() {
                assert!(line.chars().count() <= 80, "{path}: {line}");
            }
        }
        for subcommand in command.get_subcommands_mut() {
            let path = format!("{path} {}", subcommand.get_name());
            assert_help_fits(subcommand, &path);
        }
    }

    #[test]
    fn all_help_texts_fit_in_80_columns() {
        let mut command = command();
        command.build();
        assert_help_fits(&mut command, "raft-ctl");
    }

    #[test]
    fn no_argument_shadows_a_global_option() {
        fn assert_help_fits(command: &clap::Command, global_ids: &[String]) {
            for argument in command.get_arguments().filter(|argument| !argument.is_global_set()) {
                let id = argument.get_id().as_str();
                assert!(
                    !global_ids.iter().any(|global_id| global_id == id),
                    "{} {id}",
                    command.get_name()
                );
            }
            command
                .get_subcommands()
                .for_each(|subcommand| assert_help_fits(subcommand, global_ids));
        }
        let command = command();
        let global_ids = command.get_arguments().filter(|argument| argument.is_global_set());
        let global_ids: Vec<String> =
            global_ids.map(|argument| argument.get_id().to_string()).collect();
        assert!(global_ids.iter().any(|id| id == "node"), "{global_ids:?}");
        assert_help_fits(&command, &global_ids);
    }

    #[test]
    fn every_global_option_has_an_env_var() {
        let mut command = command();
        command.build();
        for argument in command.get_arguments().filter(|argument| argument.is_global_set()) {
            let Some(long) = argument.get_long() else { continue };
            let expected = format!("RAFT_{}", long.to_uppercase().replace('-', "_"));
            let variable = argument.get_env().and_then(|variable| variable.to_str());
            assert_eq!(variable, Some(expected.as_str()));
        }
    }
}
