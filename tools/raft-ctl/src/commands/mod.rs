//! Dispatches a parsed command line to its subcommand.

mod bootstrap;
mod closed_pipe;
mod comparisons;
mod descendants;
mod events;
mod explain;
mod generate;
mod get;
mod hash;
mod health;
mod history;
mod lock;
mod lock_cleaner;
mod log_level;
mod members;
mod metrics;
mod network;
mod permissions;
mod ping;
mod prefix;
pub(crate) mod report;
mod session;
mod shell;
mod status;
mod tls;
mod top;
mod transfer;
mod ttl;
mod txn;
mod ui;
mod wait;
mod watchdog;
mod write;

pub(crate) use lock_cleaner::run as run_as_lock_cleaner;
use raft_ctl_args::{Cli, Command, SnapshotCommand};
use raft_ctl_bench::{self as bench, check};
use raft_ctl_core::client_cache::ClientCache;
use raft_ctl_core::commands::{backup, du, log, meta, recover, repair, scan, snapshot, watch};
use raft_ctl_core::context::Context;
use raft_ctl_core::error::CliError;
use raft_ctl_core::exit::Exit;
use raft_ctl_core::output::Output;
use raft_ctl_import::commands::{export, import};
pub(crate) use watchdog::run as run_as_watchdog;

/// Runs the selected subcommand. Its requests reuse the client in `client_cache` where possible.
pub(crate) fn run(
    cli: Cli,
    client_cache: &ClientCache,
    out: &mut Output,
) -> Result<Exit, CliError> {
    out.on_closed_pipe(closed_pipe::reaction(&cli.command));
    // Only commands that use the nodes need a configuration.
    let context = || match Context::new(cli.global.clone()) {
        Ok(context) => Ok(client_cache.attach(context)),
        Err(error) => Err(crate::tips::add_value_tip(error, &cli)),
    };
    match &cli.command {
        Command::Get(args) if args.prefix => prefix::get(args, &context()?, out),
        Command::Get(args) => get::run(args, &context()?, out),
        Command::History(args) => history::run(args, &context()?, out),
        Command::Put(args) => write::put(args, &context()?, out),
        Command::Delete(args) if args.prefix => prefix::delete(args, &context()?, out),
        Command::Delete(args) => write::delete(args, &context()?, out),
        Command::Cas(args) => write::cas(args, &context()?, out),
        Command::Increment(args) => write::increment(args, &context()?, out),
        Command::Txn(args) => txn::run(args, &context()?, out),
        Command::Ttl(args) => ttl::run(args, &context()?, out),
        Command::Lock(args) => lock::run_lock(args, &context()?, out),
        Command::Elect(args) => lock::run_elect(args, &context()?, out),
        Command::Scan(args) => scan::run(args, &context()?, out),
        Command::Du(args) => du::run(args, &context()?, out),
        Command::Import(args) => import::run(args, &context()?, out),
        Command::Watch(args) => watch::run(args, &context()?, out),
        Command::Export(args) => export::run(args, &context()?, out),
        Command::Session(command) => session::run(command, &context()?, out),
        Command::Outcome => session::run_outcome(&context()?, out),
        Command::Status(args) => status::run(args, &context()?, out),
        Command::Health(args) => health::run(args, &context()?, out),
        Command::Top(args) => top::run(args, &context()?, out),
        Command::Ui(args) => ui::run(args, context()?, out),
        Command::Metrics => metrics::run(&context()?, out),
        Command::Wait(args) => wait::run(args, &context()?, out),
        Command::Ping(args) => ping::run(args, &context()?, out),
        Command::LogLevel(args) => log_level::run(args, &context()?, out),
        Command::Members(command) => members::run(command, &context()?, out),
        Command::User(command) => permissions::run_user(command, &context()?, out),
        Command::Role(command) => permissions::run_role(command, &context()?, out),
        Command::TransferLeader(args) => transfer::run(args, &context()?, out),
        Command::Hash(_) => hash::run(&context()?, out),
        Command::Repair(command) => repair::run(command, &context()?, out),
        Command::Snapshot(SnapshotCommand::Show(args)) => snapshot::show(args, out),
        Command::Snapshot(SnapshotCommand::Verify(args)) => snapshot::verify(args, out),
        Command::Snapshot(command) => snapshot::run(command, &context()?, out),
        Command::Backup(command) => backup::run(command, cli.global, out),
        Command::Bench(args) => {
            // Each connection needs a file descriptor.
            raft_ops::daemon::raise_fd_limit();
            bench::run(args, &context()?, out)
        }
        Command::Log(command) => log::run(command, &cli.global, out),
        Command::Meta(command) => meta::run(command, &cli.global, out),
        Command::Recover(command) => recover::run(command, &cli.global, out),
        Command::Check(command) => check::run(command, out),
        Command::Events(args) => events::run(args, cli.global, out),
        Command::Explain(args) => explain::run(args, cli.global, out),
        Command::Report(args) => report::run(args, cli.global, out),
        Command::Init(args) => tls::hosts::run_init(args, &cli.global, out),
        Command::Bootstrap => bootstrap::run(&context()?, out),
        Command::Host(command) => tls::hosts::run_host(command, &cli.global, out),
        Command::Tls(command) => tls::run(command, &cli.global, out),
        Command::Shell(args) => shell::run(args, &cli.global),
        Command::Completions(args) => generate::run_completions(args, out),
        Command::Man(args) => generate::run_man(args, cli.global.dry_run, out),
    }
}
