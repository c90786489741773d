//! Warns about options on the command line that the command ignores. Environment variables are
//! defaults for all commands, so they cause no warning.
//!
//! The check is exhaustive: a new command doesn't compile until `command_traits` describes it, and
//! a new global option doesn't until `global_options` says which commands use it.

#![deny(clippy::wildcard_enum_match_arm, clippy::match_wildcard_for_single_variants)]

use std::path::Path;

use raft_ctl_args::{
    BackupCommand, BenchArgs, CheckCommand, Cli, Command, EventsArgs, ExplainArgs, ExportFormat,
    GlobalArgs, LockOptions, LogCommand, MembersCommand, MetaCommand, OutputFormat, RecoverCommand,
    RepairCommand, ReportArgs, RoleCommand, SessionCommand, SnapshotCommand, TlsCommand,
    UserCommand, Workload, as_node_name,
};
use raft_ops::config;

use crate::key_escapes;

/// Why an option is ignored, or `None` if the command uses or rejects it.
type IgnoreReason = Option<&'static str>;

const USED: IgnoreReason = None;

fn used_if(is_used: bool, reason: &'static str) -> IgnoreReason {
    (!is_used).then_some(reason)
}

/// Pairs the clap id of each option of a struct with its [`IgnoreReason`]. It fails to compile
/// unless all fields are listed.
macro_rules! each_option {
    ($args:ident { $($($field:ident)|+ => $reason:expr,)* }) => {{
        let _ = |$args { $($($field: _,)+)* }: $args| ();
        vec![$($((stringify!($field), $reason),)+)*]
    }};
}

/// What a command does, as far as global options are concerned.
#[derive(Clone, Copy)]
struct CommandTraits {
    reads_config: bool,
    connects: bool,
    endpoints: IgnoreReason,
    node: IgnoreReason,
    chooses_consistency: bool,
    is_sequenced: bool,
    prompts: bool,
    has_dry_run: bool,
    /// The output format, if the command has only one.
    fixed_format: Option<OutputFormat>,
}

/// Uses only local files.
const OFFLINE: CommandTraits = CommandTraits {
    reads_config: false,
    connects: false,
    endpoints: Some("it contacts no node"),
    node: Some("it contacts no node"),
    chooses_consistency: false,
    is_sequenced: false,
    prompts: false,
    has_dry_run: false,
    fixed_format: None,
};
/// Reads the data directory that it is given.
const IN_DIRECTORY: CommandTraits = CommandTraits { node: Some("DIR selects the node"), ..OFFLINE };
const ONLINE: CommandTraits =
    CommandTraits { reads_config: true, connects: true, endpoints: USED, node: USED, ..OFFLINE };
const READ: CommandTraits = CommandTraits { chooses_consistency: true, ..ONLINE };
const CHANGE: CommandTraits = CommandTraits { has_dry_run: true, ..ONLINE };
/// Sends one write, which can belong to a session.
const WRITE: CommandTraits = CommandTraits { is_sequenced: true, ..CHANGE };

impl CommandTraits {
    fn without_json_if(self, condition: bool) -> CommandTraits {
        CommandTraits { fixed_format: condition.then_some(OutputFormat::Text), ..self }
    }
}

/// Returns a warning for each ignored option for whose clap id `is_given` returns `true`. Clears
/// an ignored `--node`, which would otherwise still have to name a node.
pub(super) fn warnings(
    cli: &mut Cli,
    command_name: &str,
    is_given: impl Fn(&str) -> bool,
) -> Vec<String> {
    let options = global_options(cli).into_iter().chain(command_options(&cli.command));
    if command_traits(&cli.command, &cli.global).node.is_some() {
        cli.global.node = None;
    }
    let warning = |(id, reason): (&str, IgnoreReason)| {
        let reason = reason.filter(|_| is_given(id))?;
        Some(format!("`{command_name}` ignores --{}: {reason}", id.replace('_', "-")))
    };
    options.filter_map(warning).collect()
}

/// Whether the command changes the cluster that the global options select, or its files.
pub(super) fn changes_cluster(cli: &Cli) -> bool {
    let traits = command_traits(&cli.command, &cli.global);
    traits.has_dry_run && traits.reads_config
}

fn global_options(cli: &mut Cli) -> Vec<(&'static str, IgnoreReason)> {
    let traits = command_traits(&cli.command, &cli.global);
    let takes_keys = matches!(cli.command, Command::Shell(_))
        || !key_escapes::key_args_mut(&mut cli.command).is_empty();
    let has_format = traits.fixed_format.is_none_or(|format| format == cli.global.format());
    each_option!(GlobalArgs {
        config => used_if(traits.reads_config, "it reads no configuration"),
        endpoints => traits.endpoints,
        timeout | ca | node_names | cert | cert_key | token_file =>
            used_if(traits.connects, "it contacts no node"),
        node => traits.node,
        output | json => used_if(has_format, "only its errors have a choice of format"),
        consistency => used_if(traits.chooses_consistency, "it has no choice of read consistency"),
        client_id | seq => used_if(traits.is_sequenced, "it isn't a single write of keys"),
        escaped => used_if(takes_keys, "no argument is a key or prefix"),
        yes => used_if(traits.prompts, "it asks for no confirmation"),
        dry_run => used_if(traits.has_dry_run, "it changes no data, and runs as usual"),
    })
}

fn command_traits(command: &Command, global: &GlobalArgs) -> CommandTraits {
    match command {
        Command::Get(args) => {
            CommandTraits { chooses_consistency: args.at.is_none() || args.prefix, ..ONLINE }
        }
        Command::Ttl(args) if args.time.is_none() => READ,
        Command::Elect(args) if args.candidate.is_none() => READ,
        Command::Scan(_) | Command::Du(_) | Command::Ui(_) => READ,
        Command::Put(_) | Command::Delete(_) | Command::Cas(_) => WRITE,
        Command::Increment(_) | Command::Txn(_) | Command::Ttl(_) => WRITE,
        Command::Lock(_) | Command::Elect(_) | Command::TransferLeader(_) => CHANGE,
        Command::History(_) | Command::Status(_) | Command::Health(_) | Command::Top(_) => ONLINE,
        Command::Metrics | Command::Wait(_) | Command::Ping(_) | Command::Hash(_) => ONLINE,
        Command::Bootstrap => CommandTraits { node: Some("it needs all nodes"), ..CHANGE },
        Command::Outcome => CommandTraits { is_sequenced: true, ..READ },
        Command::Watch(args) => {
            let has_command = !args.command.is_empty();
            CommandTraits { has_dry_run: has_command, ..ONLINE }.without_json_if(has_command)
        }
        Command::Import(args) => CommandTraits { prompts: args.replace, ..CHANGE },
        Command::Export(args) if args.format == ExportFormat::Redis => READ.without_json_if(true),
        Command::Export(_) => CommandTraits { fixed_format: Some(OutputFormat::Json), ..READ },
        Command::Events(EventsArgs { directories, plot, .. }) => {
            let traits = event_traits(!directories.is_empty(), global);
            CommandTraits { has_dry_run: plot.is_some(), ..traits }.without_json_if(plot.is_some())
        }
        Command::Explain(ExplainArgs { directories, .. })
        | Command::Report(ReportArgs { directories, .. }) => {
            event_traits(!directories.is_empty(), global)
        }
        Command::LogLevel(args) => {
            CommandTraits { has_dry_run: args.spec.is_some() || args.reset, ..ONLINE }
        }
        Command::Session(SessionCommand::Ls) | Command::Role(RoleCommand::Ls) => READ,
        Command::Session(SessionCommand::Open { .. } | SessionCommand::Close { .. }) => CHANGE,
        Command::Role(RoleCommand::Set(_) | RoleCommand::Remove { .. }) => CHANGE,
        Command::User(UserCommand::Ls | UserCommand::Whoami) => READ,
        Command::User(
            UserCommand::Add { .. }
            | UserCommand::Remove { .. }
            | UserCommand::Token { .. }
            | UserCommand::Enable { .. }
            | UserCommand::Disable,
        ) => CHANGE,
        Command::Members(MembersCommand::Ls) => ONLINE,
        Command::Members(
            MembersCommand::Add(_)
            | MembersCommand::Promote(_)
            | MembersCommand::Demote(_)
            | MembersCommand::Remove(_)
            | MembersCommand::Replace(_)
            | MembersCommand::Set(_),
        ) => CommandTraits { prompts: true, ..CHANGE },
        Command::Init(_) | Command::Host(_) => {
            CommandTraits { reads_config: true, has_dry_run: true, ..OFFLINE }
        }
        Command::Tls(command) => tls_traits(command),
        Command::Snapshot(SnapshotCommand::Ls) => ONLINE,
        Command::Snapshot(SnapshotCommand::Trigger | SnapshotCommand::Save(_)) => CHANGE,
        Command::Snapshot(SnapshotCommand::Show(_) | SnapshotCommand::Verify(_)) => OFFLINE,
        Command::Backup(command) => backup_traits(command),
        Command::Log(command) => log_traits(command),
        Command::Meta(MetaCommand::Show(args)) => file_traits(args.dir.as_deref()),
        Command::Repair(RepairCommand::Plan { .. }) => ONLINE,
        Command::Repair(RepairCommand::Apply { .. }) => CHANGE,
        Command::Recover(command) => recover_traits(command),
        Command::Bench(args) => bench_traits(args),
        Command::Check(CheckCommand::Disk { .. }) => OFFLINE,
        // The shell passes its options on to its commands.
        Command::Shell(_) => CommandTraits { chooses_consistency: true, prompts: true, ..WRITE },
        Command::Completions(_) => OFFLINE.without_json_if(true),
        Command::Man(args) => {
            CommandTraits { has_dry_run: args.dir.is_some(), ..OFFLINE }.without_json_if(true)
        }
    }
}

/// With data directories, events are also read from the nodes only if any are configured.
fn event_traits(has_directories: bool, global: &GlobalArgs) -> CommandTraits {
    let has_nodes = global.config.is_some() || !global.endpoints.is_empty();
    if !has_directories || has_nodes || config::find_default_file().is_some() {
        ONLINE
    } else {
        OFFLINE
    }
}

fn tls_traits(command: &TlsCommand) -> CommandTraits {
    let has_dry_run = match command {
        TlsCommand::Revoke { offline: false, .. } => return CHANGE,
        TlsCommand::Init { .. }
        | TlsCommand::Issue { .. }
        | TlsCommand::Renew { .. }
        | TlsCommand::Revoke { .. } => true,
        TlsCommand::Show => false,
    };
    CommandTraits { has_dry_run, node: Some("it concerns all nodes"), ..ONLINE }
}

fn backup_traits(command: &BackupCommand) -> CommandTraits {
    match command {
        BackupCommand::Follow(_) | BackupCommand::Base(_) => CHANGE,
        BackupCommand::Ls(_) | BackupCommand::Log(_) | BackupCommand::Verify(_) => OFFLINE,
        BackupCommand::Restore(_) => CommandTraits { has_dry_run: true, ..OFFLINE },
        BackupCommand::Export(_) => {
            CommandTraits { fixed_format: Some(OutputFormat::Json), ..OFFLINE }
        }
    }
}

fn log_traits(command: &LogCommand) -> CommandTraits {
    match command {
        LogCommand::Ls(args) | LogCommand::Verify(args) => file_traits(args.dir.as_deref()),
        LogCommand::Dump(args) => source_traits(args.source.dir.as_deref()),
        LogCommand::Stat(args) => source_traits(args.source.dir.as_deref()),
        LogCommand::Show(args) => source_traits(args.dir_and_index().and_then(|(dir, _)| dir)),
        LogCommand::Diff(args) => match &args.other {
            Some(other) if other.exists() && args.log.exists() => IN_DIRECTORY,
            Some(_) => CommandTraits { node: Some("the arguments select the nodes"), ..ONLINE },
            None => ONLINE,
        },
        LogCommand::Tail(args) if args.source.dir.is_some() => {
            let node = Some(
                "the argument selects the node; for the number of entries, use --lines, not -n",
            );
            CommandTraits { node, ..source_traits(args.source.dir.as_deref()) }
        }
        LogCommand::Tail(_) => ONLINE,
        LogCommand::Wire(_) => OFFLINE,
    }
}

/// A command that reads the given directory or node, or else `--node`. Even to read a node's files,
/// it may ask the node whether they are its own.
fn source_traits(argument: Option<&Path>) -> CommandTraits {
    match argument.map(as_node_name) {
        Some(Some(_)) => CommandTraits { node: Some("the argument selects the node"), ..ONLINE },
        Some(None) => IN_DIRECTORY,
        None => ONLINE,
    }
}

/// Like [`source_traits`], for a command that can't use the network instead of the files.
fn file_traits(argument: Option<&Path>) -> CommandTraits {
    let endpoints = Some("it reads the files on this host");
    CommandTraits { endpoints, ..source_traits(argument) }
}

fn recover_traits(command: &RecoverCommand) -> CommandTraits {
    let has_dry_run = match command {
        RecoverCommand::Survey { save, .. } => save.is_some(),
        RecoverCommand::Plan(args) => args.save.is_some(),
        RecoverCommand::Apply(_) => true,
    };
    CommandTraits { has_dry_run, ..IN_DIRECTORY }
}

fn bench_traits(args: &BenchArgs) -> CommandTraits {
    let (reads, uses_node) = match args.operation {
        Workload::Put | Workload::Txn => (false, false),
        Workload::Mixed => (args.read_ratio > 0.0, args.read_ratio >= 1.0),
        Workload::Get | Workload::Scan => (true, true),
        // `--node` selects the node of the watchers.
        Workload::Watch | Workload::Clean => (false, true),
    };
    let node = used_if(
        uses_node,
        "writes always go to the leader; for the number of requests, use --requests, not -n",
    );
    CommandTraits { node, chooses_consistency: reads, ..CHANGE }
}

/// The command's own options that only some of its modes use.
fn command_options(command: &Command) -> Vec<(&'static str, IgnoreReason)> {
    if let Command::Elect(args) = command {
        return each_option!(LockOptions {
            ttl | wait => used_if(args.candidate.is_some(), "there is no CANDIDATE"),
            command => USED,
        });
    }
    let Command::Bench(args) = command else { return Vec::new() };
    let load = used_if(args.operation != Workload::Clean, "`clean` deletes all benchmark keys");
    let only = |workload| used_if(args.operation == workload, "it belongs to another workload");
    each_option!(BenchArgs {
        operation => USED,
        clients | depth | threads | key_size | value_size | keys | sequential | zipf => load,
        seconds | requests | warm_up | rate | max_p99 | session => load,
        check | per_second | histogram | plot | no_limits => load,
        disk => load.or(used_if(!args.no_limits, "--no-limits skips the disk")),
        txn_keys => only(Workload::Txn),
        scan_keys => only(Workload::Scan),
        watchers => only(Workload::Watch),
        read_ratio => only(Workload::Mixed),
    })
}

#[cfg(test)]
mod tests {
    /// Returns the options that a command line warns about.
    fn ignored(line: &str) -> String {
        let args = format!("raft-ctl {line}").split(' ').map(Into::into).collect();
        let warnings = crate::arguments::parse(args).expect(line).warnings;
        let names = warnings
            .iter()
            .filter_map(|text| text.split([' ', ':']).find(|word| word.starts_with("--")));
        names.collect::<Vec<_>>().join(" ")
    }

    #[test]
    fn examples_in_the_help_are_valid_and_ignore_no_option() {
        for line in raft_ctl_args::EXAMPLES {
            assert_eq!(ignored(line), "", "{line}");
        }
    }

    #[test]
    fn ignored_options_depend_on_the_command_and_its_arguments() {
        for (line, expected) in [
            ("-n 2 -c f log tail data/1", "--config --node"),
            ("-n 2 -c f -e a:1 log tail 3", "--node"),
            ("-e a:1 log show 3 5", ""),
            ("-c f log ls 3", ""),
            ("-n 2 -c f log tail -t 1s", ""),
            ("log show -n 2 5", ""),
            ("-e a:1 -n 2 log dump", ""),
            ("-e a:1 -n 2 log verify -t 1s", "--endpoints"),
            ("-e a:1 -n 2 log ls", "--endpoints"),
            ("-e a:1 -n 2 meta show", "--endpoints"),
            ("log diff -n 2 a b", "--node"),
            ("-n 2 bench put --read-ratio 1", "--node --read-ratio"),
            ("-n 2 bench get --consistency stale", ""),
            ("bench clean --keys 5 --dry-run", "--keys"),
            ("get k --at 5 --consistency stale", "--consistency"),
            ("ttl k --client-id a --seq 1 --dry-run", "--client-id --seq --dry-run"),
            ("ttl k 1s --client-id a --seq 1 --dry-run", ""),
            ("status --escaped -y", "--escaped --yes"),
            ("export --json", ""),
            ("export -o text", "--output"),
            ("man --json -e a:1", "--endpoints --json"),
            ("tls show --ca f --cert f -n 1", "--node"),
            ("check disk d --ca f --cert f --cert-key f", "--ca --cert --cert-key"),
            ("check disk d --node-names n --token-file f", "--node-names --token-file"),
            ("elect e --ttl 5s", "--ttl"),
            ("shell --escaped -y --dry-run --consistency stale", ""),
        ] {
            assert_eq!(ignored(line), expected, "{line}");
        }
    }
}
