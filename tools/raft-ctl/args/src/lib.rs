//! The command-line definition of `raft-ctl`. It is a separate crate so that it can be compiled
//! without optimization.
//!
//! The doc comments of commands and options are their `--help` texts.

#![allow(missing_docs, reason = "the doc comments are help texts")]

mod backup;
mod bench;
mod check;
mod cluster;
mod datetime;
mod du;
mod entries;
mod events;
mod examples;
mod explain;
mod export;
mod global;
mod help;
mod hosts;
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
pub use bench::{BenchArgs, RateList, Workload};
pub use check::CheckCommand;
use clap::{CommandFactory, Parser, Subcommand};
pub use cluster::{
    HashArgs, HealthArgs, LogLevelArgs, PingArgs, StatusArgs, TopArgs, TransferArgs, WaitArgs,
};
pub use du::{DuArgs, GroupingArgs};
pub use entries::{FilterArgs, ListingArgs, RestorePoint, unix_time_hint, warn_if_out_of_range};
pub use events::EventsArgs;
pub use examples::{EXAMPLES, command_with_examples};
pub use explain::ExplainArgs;
pub use export::{ExportArgs, ExportFormat};
pub use global::{Consistency, GlobalArgs, OutputFormat};
pub use help::help_command;
pub use hosts::{Host, HostCommand, InitArgs};
pub use import_export::ImportArgs;
pub use key_value::{
    CasArgs, DeleteArgs, GetArgs, HistoryArgs, IncrementArgs, KeyRangeArgs, PutArgs, ScanArgs,
    TtlArgs, TxnArgs,
};
pub use lock::{ElectArgs, LockArgs, LockOptions};
pub use members::{MembersCommand, MembershipChangeOptions};
pub use offline::{
    DataDirArgs, DiffArgs, DumpArgs, LogCommand, LogShowArgs, MetaCommand, StatArgs, TailArgs,
    as_node_name,
};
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

/// Send requests to a raft cluster, see its status, read its log and benchmark it.
///
/// Node addresses are read from raft.ini (./raft.ini, else /etc/raft/raft.ini) or from --endpoints.
/// Each global option can also be set in the environment, for example RAFT_TIMEOUT=10s for
/// --timeout. The command line takes precedence, and an empty variable counts as unset. But a
/// command changes nothing if the variable that would select its cluster is empty, or if
/// RAFT_ENDPOINTS has nodes that --config doesn't list. A command warns about options on the
/// command line that it ignores.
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

/// Builds the clap command that parses arguments. [`help_command`] renders `--help`.
pub fn command() -> clap::Command {
    Cli::command()
}

const AFTER_HELP: &str = "\
Exit codes:
  0  success
  1  negative result: no such key, not swapped, unhealthy, states differ
  2  invalid command line, configuration or input
  3  no node could be reached
  4  temporary failure, nothing written; try again
  5  unknown outcome: the request may have taken effect
  6  rejected to protect the data, nothing changed; the message says what to run
  7  data is corrupt
  8  local I/O error";

/// The top-level subcommands.
#[derive(Subcommand, Debug)]
pub enum Command {
    /// Print the values of keys
    ///
    /// If a key doesn't exist, the exit code is 1. With --json, one object is printed per key, and
    /// "value" is null for a missing key.
    Get(GetArgs),
    /// List the recent changes of a key
    ///
    /// Prints each change that the leader still retains, oldest first, with the index of its log
    /// entry. `get KEY --at INDEX` prints the value after any of these entries. Exit code 1 if the
    /// key doesn't exist and has no recorded changes.
    History(HistoryArgs),
    /// Set the value of a key
    #[command(alias = "set")]
    Put(PutArgs),
    /// Delete keys
    ///
    /// Deleting a missing key is not an error; the output shows whether the key existed.
    #[command(name = "del", visible_alias = "delete")]
    Delete(DeleteArgs),
    /// Replace a value if it is the expected one (compare and swap)
    Cas(CasArgs),
    /// Increment an integer value
    ///
    /// The value is a 64-bit decimal integer; a missing key counts as 0. Retrying after an unknown
    /// outcome may increment it twice. To prevent that, use --client-id and --seq.
    #[command(name = "incr", visible_alias = "increment")]
    Increment(IncrementArgs),
    /// Update several keys atomically, if conditions hold
    ///
    /// All writes take effect in a single log entry: no other write comes between them, and no
    /// client sees a partial result.
    Txn(TxnArgs),
    /// Show or set the time to live (TTL) of a key
    Ttl(TtlArgs),
    /// Run a command while holding a lock
    Lock(LockArgs),
    /// Show the winner of an election, or campaign in it
    Elect(ElectArgs),
    /// List keys in order
    ///
    /// Keys are sorted bytewise. All keys are read as of the same log entry, regardless of
    /// concurrent writes. If the node fails before the last key, so does the command.
    ///
    /// --at replays a node's snapshot and log. That needs the backup privilege, and as much memory
    /// as the data uses on a node.
    #[command(aliases = ["ls", "list"])]
    Scan(ScanArgs),
    /// Show which prefixes take the most space
    ///
    /// Counts keys and bytes, grouped by the leading components of the keys and all as of the same
    /// log entry. A component ends with / or :, and keys without a further component count toward
    /// PREFIX itself. Only the lengths of the values are transferred.
    ///
    /// The size of a collection is the memory that its elements use on the node.
    Du(DuArgs),
    /// Watch keys for changes
    ///
    /// Prints every change in log order, or runs a command for each. If a node fails, the watch
    /// resumes on another node without missing a change.
    Watch(WatchArgs),
    /// Import keys from a file, Redis or etcd
    ///
    /// Reads one JSON object per line: {"key":"user:1","value":"ann"}. Bytes that aren't UTF-8 are
    /// written as {"b64":"..."}. The output of `export` can be imported, including collections and
    /// TTLs. Every line takes effect exactly once, even across leader changes. Lines with the same
    /// key are applied in order.
    ///
    /// Without --overwrite, no existing key changes. If some differ from the source, the others are
    /// imported, and the exit code is 1.
    ///
    /// The command also recognizes a dump.rdb and the output of `etcdctl get -w json` and
    /// `consul kv export`. These formats, and any source given with --from, are validated before
    /// anything is written, and compared with the cluster afterwards.
    ///
    /// The import fails if it makes no progress for --timeout (30s for this command). It is always
    /// safe to run it again from the start.
    Import(ImportArgs),
    /// Print all keys as JSON lines
    ///
    /// Prints one JSON object per line, sorted bytewise by key and all as of the same log entry. If
    /// the node fails before the last key, so does the command, and its output ends with an
    /// unfinished record. A hash, list, set, sorted set or stream takes one line per 1,000 elements.
    ///
    /// Keys keep their expiry times and etcd leases. The keys of locks and elections are omitted.
    /// PREFIX covers only Redis database 0; for database 1, use --escaped '\xff1/PREFIX'.
    ///
    /// --at replays a node's snapshot and log. That needs the backup privilege, and as much memory
    /// as the data uses on a node.
    Export(ExportArgs),
    /// Open, list and close sessions
    ///
    /// A request in a session takes effect only once, even if it is retried: pass the session name
    /// as --client-id and a sequence number as --seq. Keys can be bound to a session and are
    /// deleted with it.
    #[command(subcommand)]
    Session(SessionCommand),
    /// Show the outcome of a request in a session
    ///
    /// Takes the --client-id and --seq of the request. Exit code 0 if it was executed, 1 if it
    /// wasn't, 5 if the cluster no longer has a record of it.
    Outcome,
    /// Show every node: role, log, lag
    ///
    /// Works without a leader. Exit code 0 if any node responded, else 3.
    Status(StatusArgs),
    /// Check whether anything needs attention
    Health(HealthArgs),
    /// Show the recent events of the nodes
    ///
    /// Every node keeps about 1 MiB of recent events, and also stores them in its data directory.
    /// This command merges the events of all nodes, ordered by the clocks of their hosts.
    Events(EventsArgs),
    /// Explain why there was an election, and why writes stopped
    ///
    /// Reads the events of all reachable nodes and explains the last leader change: what was wrong
    /// with the old leader, which nodes campaigned and why, which nodes voted, and how long writes
    /// were unavailable. For nodes that are down, pass their data directories. Exit code 1 if the
    /// events contain no leader change.
    Explain(ExplainArgs),
    /// Print diagnostics for a bug report, without data or secrets
    ///
    /// Combines status, settings, metrics, events and the output of `explain` in one text:
    /// `raft-ctl report > report.txt`. Works without a leader, and lists the nodes that don't
    /// respond. The report contains no keys, values, tokens or private keys, but it does contain
    /// host names, addresses and paths.
    Report(ReportArgs),
    /// Show the load of the nodes and their busiest clients
    ///
    /// The screen is refreshed every second; press q or Ctrl-C to quit. Without a terminal, or with
    /// --json, a sample is printed every second until the command is interrupted.
    ///
    /// SYNC is the p99 sync latency, and CPU is the utilization of one CPU. Each node reports its
    /// 20 busiest clients. In JSON, read_seconds and write_seconds are mean latencies.
    Top(TopArgs),
    /// Show the cluster and its keys in a browser
    ///
    /// Serves a read-only web page on this host until interrupted, and prints a link to it. The
    /// page shows the nodes, their elections, their load, and the keys that you are permitted to
    /// read. Each link works for one browser; once it is used, a new link is printed.
    Ui(UiArgs),
    /// Print the metrics of every node in Prometheus format
    ///
    /// The output includes nodes that are down. Exit code 0 if any node responded, else 3.
    ///
    /// While a node is being replaced, two nodes share its id. The metrics of the non-voting one
    /// then have the additional label `address`.
    Metrics,
    /// Wait for a leader or for an entry to be applied
    ///
    /// Gives up after --timeout with exit code 4.
    Wait(WaitArgs),
    /// Measure the round-trip time to each node
    ///
    /// Sends requests over one connection per node. The result covers the network and the event
    /// loop, but not the disk. Exit code 0 if any node responded, else 3.
    Ping(PingArgs),
    /// Show or set the log level of running nodes
    ///
    /// Applies to all nodes, or to the one selected by --node, until they are restarted. Exit code
    /// 1 if the request fails on a running node, 3 if no node responds.
    LogLevel(LogLevelArgs),
    /// List, add, replace and remove the nodes of the cluster
    ///
    /// NODE is a node id or a label from the configuration; a new node can also be given as
    /// HOST:PORT. Commands wait until the membership change is complete, for up to an hour or
    /// --timeout. It is safe to repeat a command: if its change has already started, it only waits.
    /// --dry-run shows the result and changes nothing.
    #[command(subcommand, alias = "member")]
    Members(MembersCommand),
    /// List, add and remove users, and enable permissions
    ///
    /// Until you run `user enable`, every client that the nodes serve has full access.
    #[command(subcommand)]
    User(UserCommand),
    /// List, set and remove roles, which grant permissions
    #[command(subcommand)]
    Role(RoleCommand),
    /// Transfer leadership to another node
    ///
    /// Waits until another node is the leader. Writes continue while that node catches up, and are
    /// then delayed while it stores the rest (normally up to half an election timeout) and is elected.
    TransferLeader(TransferArgs),
    /// Set up a new cluster with TLS, permissions and an admin
    ///
    /// Writes into the current directory: raft.ini, tls/ with the CA and the credentials of the
    /// user admin, and node-N/ for each host. Copy node-N to its host, and run `raft -c raft.ini
    /// -n N` in it. No host gets the key of the CA or of admin. If any of these files exists,
    /// nothing is written. A host that is given by name listens on all IPv4 addresses; for IPv6,
    /// change its Listen to ::.
    Init(InitArgs),
    /// Make empty nodes bootstrap a new cluster, once
    ///
    /// Empty nodes wait for this if FormCluster is off, or if their host has been a member before.
    /// If the cluster had data, mount its volumes or restore a backup instead.
    ///
    /// Waits until all nodes are up, for up to --timeout (30s for this command). If any node is in
    /// a cluster already, nothing is changed, and the exit code is 0 too. A node forgets the
    /// request when it restarts. With TLS, any certificate of the cluster may send it.
    Bootstrap,
    /// Write the directory for an added or replaced host
    #[command(subcommand)]
    Host(HostCommand),
    /// Issue, renew and revoke certificates
    #[command(subcommand)]
    Tls(TlsCommand),
    /// Compare the state of the nodes
    ///
    /// Every node keeps a running hash of its keys, values and sessions. Nodes that have applied
    /// the same entry must have equal hashes. Exit code 1 if any differ, 4 if several nodes
    /// were asked and none could be compared.
    Hash(HashArgs),
    /// Take, list and save snapshots, and read their files
    #[command(subcommand)]
    Snapshot(SnapshotCommand),
    /// Back up continuously, and restore to any point in time
    #[command(subcommand)]
    Backup(BackupCommand),
    /// Inspect a node's log or a captured connection (read-only)
    #[command(subcommand)]
    Log(LogCommand),
    /// Read the identity, term and vote of a node on disk
    #[command(subcommand)]
    Meta(MetaCommand),
    /// Repair the damaged log of a stopped node from its peers
    #[command(subcommand)]
    Repair(RepairCommand),
    /// Recover from the permanent loss of a majority (offline)
    #[command(subcommand)]
    Recover(RecoverCommand),
    /// Measure throughput and latency
    ///
    /// By default the load is a closed loop: --clients connections, each with --depth requests in
    /// flight. With --rate it is an open loop: requests start on schedule even if the cluster can't
    /// keep up, and latency is measured from the scheduled time.
    ///
    /// The benchmark also measures the limits of this host (the disk of the data directory and a
    /// loopback round trip) and reports the result relative to them. The keys that it writes start
    /// with "bench:", and remain until you run `raft-ctl bench clean`. It doesn't start if it would
    /// overwrite another program's key, or take over half of the store's free space.
    ///
    /// Ctrl-C prints the result so far, and exits with 130. --max-p99 measures several rates for
    /// --seconds each, and exits with 1 if none is within the limit. If most requests fail, the
    /// exit code is that of their error.
    ///
    /// --check uses 16 bytes of memory per key and thread, and requires that no other client writes
    /// these keys during the run. Exit code 1 if it finds a wrong value.
    Bench(BenchArgs),
    /// Check whether this host is suitable for running a node
    #[command(subcommand)]
    Check(CheckCommand),
    /// Run commands from a prompt, a file or a pipe
    ///
    /// Type commands without `raft-ctl`, in upper or lower case, using shell-style quoting.
    /// Requests share one connection.
    /// The options given here apply to all commands. At the prompt, Tab completes commands, options
    /// and keys, and Ctrl-C cancels a command. When reading from a file or pipe, the shell stops at
    /// the first command that fails, and exits with its exit code.
    ///
    /// The last 1,000 lines are saved in raft-ctl/history under XDG_STATE_HOME or ~/.local/state.
    /// Lines that may contain secrets are not saved: those with put, cas, txn, --, a token or a
    /// URL with a login, those that aren't valid commands, and those that start with a space.
    /// Commands from a pipe can't read values from standard input.
    Shell(ShellArgs),
    /// Print a shell completion script
    ///
    /// For bash: raft-ctl completions bash > /etc/bash_completion.d/raft-ctl, or save it in
    /// ~/.local/share/bash-completion/completions for the current user only.
    Completions(CompletionsArgs),
    /// Print the manual page, or write one for each command
    ///
    /// To read it without installing: raft-ctl man > raft-ctl.1 && man ./raft-ctl.1
    Man(ManArgs),
}

#[cfg(test)]
mod tests {
    use super::*;

    fn assert_no_shadowing(command: &mut clap::Command, path: &str) {
        for help in [command.render_help(), command.render_long_help()] {
            for line in help.to_string().lines() {
                assert!(line.chars().count() <= 80, "{path}: {line}");
            }
        }
        for subcommand in command.get_subcommands_mut() {
            let path = format!("{path} {}", subcommand.get_name());
            assert_no_shadowing(subcommand, &path);
        }
    }

    #[test]
    fn all_help_texts_fit_in_80_columns() {
        assert_no_shadowing(&mut help_command(), "raft-ctl");
    }

    #[test]
    fn no_argument_shadows_a_global_option() {
        fn assert_no_shadowing(command: &clap::Command, global_ids: &[String]) {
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
                .for_each(|subcommand| assert_no_shadowing(subcommand, global_ids));
        }
        let command = command();
        let global_ids = command.get_arguments().filter(|argument| argument.is_global_set());
        let global_ids: Vec<String> =
            global_ids.map(|argument| argument.get_id().to_string()).collect();
        assert!(global_ids.iter().any(|id| id == "node"), "{global_ids:?}");
        assert_no_shadowing(&command, &global_ids);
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
            assert!(raft_ops::config::OPTION_VARIABLES.contains(&expected.as_str()), "{expected}");
        }
    }
}
