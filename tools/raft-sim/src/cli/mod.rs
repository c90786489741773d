//! The command-line interface of `raft-sim`. The doc comments of the clap types are the `--help`
//! text.

mod explore;
mod mutants;
mod output;
mod parse;
mod pool;
mod run;
mod shrink;
mod subprocess;
mod sweep;
mod worker;

use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use clap::{Args, Parser, Subcommand};
use raft_sim::simulation::{Fault, ScenarioOverrides};

use self::parse::{Seed, SeedRange};

/// A hash of the sources. It is printed as the tag of each seed, because a seed reproduces a run
/// only with the same sources.
pub(crate) const SOURCE_HASH: &str = env!("RAFT_SIM_TAG");

/// No violation was found.
pub(crate) const EXIT_OK: u8 = 0;

/// A check failed.
pub(crate) const EXIT_VIOLATION: u8 = 1;

/// The command line is invalid, or the simulator can't run in this environment.
pub(crate) const EXIT_USAGE: u8 = 2;

/// A sweep was interrupted before it found a violation.
pub(crate) const EXIT_INTERRUPTED: u8 = 130;

/// The exit code of a command, or an error message if the command could not run.
type CommandResult = Result<u8, String>;

/// Simulate whole clusters deterministically from a seed
///
/// A seed is a number, or NUMBER@TAG as printed by an earlier run. The tag identifies the version
/// that printed it.
#[derive(Parser, Debug)]
#[command(
    name = "raft-sim",
    version,
    max_term_width = 80,
    disable_help_subcommand = true,
    after_help = "Exit codes:\n    0  no violation was found\n    1  a check failed\n    2  the command \
         line is invalid\n  130  a sweep was interrupted before it found a violation"
)]
struct Cli {
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand, Debug)]
enum Command {
    /// Simulate one seed
    Run(RunArgs),
    /// Simulate one seed and print what happened
    Replay(ReplayArgs),
    /// Simulate many seeds
    Sweep(SweepArgs),
    /// Search for a smaller simulation in which a seed still fails
    Shrink(RunArgs),
    /// Model-check a small cluster of consensus cores by trying every order of events
    Explore(ExploreArgs),
    /// Run a script, such as one printed by `explore`, on consensus cores and print the output
    Script(ScriptArgs),
    /// Inject known bugs (mutants) into a copy of the source, and report which are detected
    Mutants(MutantsArgs),
    #[command(hide = true)]
    Worker(WorkerArgs),
}

/// Overrides for parameters that the seed would otherwise choose.
#[derive(Args, Clone, Debug)]
pub(crate) struct OverrideArgs {
    /// Number of nodes, 1 to 9 [default: random, 3 or 5]
    #[arg(long, value_parser = clap::value_parser!(u8).range(1..=9))]
    nodes: Option<u8>,
    /// Number of clients, 0 to 64 [default: random, 2 to 8]
    #[arg(long, value_parser = clap::value_parser!(u8).range(0..=64))]
    clients: Option<u8>,
    /// Simulated time during which faults are injected, for example 20s or 500ms [default: random]
    #[arg(long, value_parser = parse::parse_duration)]
    time: Option<Duration>,
    /// Faults that may happen: all, none, or names separated by commas [default: all]
    #[arg(long, value_parser = parse::parse_faults)]
    faults: Option<FaultList>,
    /// Allow more data loss than a cluster can survive. Nodes must still never return wrong
    /// results, but the cluster needn't recover at the end
    #[arg(long)]
    no_atlas: bool,
}

/// The kinds of faults that may be injected.
#[derive(Clone, Debug)]
pub(crate) struct FaultList(Vec<Fault>);

#[derive(Args, Debug)]
pub(crate) struct RunArgs {
    /// The seed to simulate
    #[arg(long)]
    seed: Seed,
    #[command(flatten)]
    overrides: OverrideArgs,
    /// Print one JSON object
    #[arg(long)]
    json: bool,
}

#[derive(Args, Debug)]
pub(crate) struct ReplayArgs {
    /// The seed to simulate
    #[arg(long)]
    seed: Seed,
    #[command(flatten)]
    overrides: OverrideArgs,
    /// Also print the nodes' log lines
    #[arg(long, short)]
    verbose: bool,
}

#[derive(Args, Debug)]
pub(crate) struct SweepArgs {
    /// The range of seeds, from A up to but not including B
    #[arg(long, value_name = "A..B")]
    seeds: SeedRange,
    /// Number of parallel processes [default: one per CPU]
    #[arg(long, value_parser = clap::value_parser!(u16).range(1..=256))]
    jobs: Option<u16>,
    /// Continue after the first violation
    #[arg(long)]
    all: bool,
    #[command(flatten)]
    overrides: OverrideArgs,
    /// Print one JSON object
    #[arg(long)]
    json: bool,
}

#[derive(Args, Debug)]
pub(crate) struct MutantsArgs {
    /// Use only the mutants whose name contains this text; may be repeated
    #[arg(long, value_name = "NAME")]
    only: Vec<String>,
    /// Try at most this many seeds for each mutant, besides the seed in its patch
    #[arg(long, default_value_t = 5000, value_parser = clap::value_parser!(u64).range(1..))]
    seeds: u64,
    /// Number of parallel processes
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u16).range(1..=256))]
    jobs: u16,
    /// Root of the source tree
    #[arg(long, default_value = ".")]
    tree: PathBuf,
    /// Directory in which the copy is built [default: target/mutants in the tree]
    #[arg(long)]
    work: Option<PathBuf>,
    /// Skip the mutants that an earlier run in the work directory has tested, if neither the
    /// sources nor the patch have changed
    #[arg(long)]
    resume: bool,
    /// Write the seed that detected a mutant into its patch. Later runs try that seed first
    #[arg(long, conflicts_with_all = ["explore", "refresh"])]
    record: bool,
    /// Test the mutants of the consensus core with the model checker instead of seeds. The shortest
    /// scripts that expose them are written to `explored` in the work directory
    #[arg(long, conflicts_with_all = ["seeds", "jobs", "resume", "refresh", "json"])]
    explore: bool,
    /// Only update the context lines of the patches that no longer apply
    #[arg(long, conflicts_with_all = ["seeds", "jobs", "work", "resume", "json"])]
    refresh: bool,
    /// Print one JSON object
    #[arg(long)]
    json: bool,
}

#[derive(Args, Debug)]
pub(crate) struct ExploreArgs {
    /// Scopes to explore. A scope defines the initial cluster and limits the events [default: all]
    scopes: Vec<String>,
    /// List the scopes
    #[arg(long)]
    list: bool,
    /// Set up the cluster with a script such as those in tests/data/scripts
    #[arg(long, value_name = "FILE", conflicts_with = "scopes")]
    setup: Option<PathBuf>,
    #[command(flatten)]
    limits: ScopeArgs,
    /// Deliver messages together if they were sent in the same event loop iteration
    #[arg(long)]
    together: bool,
    /// Stop after this many states in each scope
    #[arg(long, default_value_t = 1_000_000_000)]
    states: usize,
    /// Print one JSON object
    #[arg(long)]
    json: bool,
}

/// Overrides for the limits of a scope.
#[derive(Args, Debug)]
pub(crate) struct ScopeArgs {
    /// Maximum number of election timeouts
    #[arg(long, value_parser = clap::value_parser!(u8).range(0..=5))]
    elections: Option<u8>,
    /// Maximum number of entries that clients propose
    #[arg(long, value_parser = clap::value_parser!(u8).range(0..=4))]
    entries: Option<u8>,
    /// Maximum number of lost messages
    #[arg(long)]
    losses: Option<u8>,
    /// Maximum number of duplicated messages
    #[arg(long)]
    doubles: Option<u8>,
    /// Maximum number of messages that overtake earlier ones from the same sender
    #[arg(long)]
    reorderings: Option<u8>,
    /// Maximum number of heartbeats, not counting each leader's first
    #[arg(long)]
    heartbeats: Option<u8>,
    /// Maximum number of crashes, each followed by a restart
    #[arg(long)]
    crashes: Option<u8>,
    /// Maximum number of client reads
    #[arg(long, value_parser = clap::value_parser!(u8).range(0..=2))]
    reads: Option<u8>,
    /// Maximum number of leadership transfer requests
    #[arg(long, value_parser = clap::value_parser!(u8).range(0..=2))]
    transfers: Option<u8>,
    /// Maximum number of membership change requests
    #[arg(long)]
    changes: Option<u8>,
    /// Maximum number of stalls of a leader's disk
    #[arg(long)]
    stalls: Option<u8>,
    /// Maximum number of times that a disk has space for the term and vote, but not for entries
    #[arg(long)]
    full_disks: Option<u8>,
    /// Maximum number of times that a follower loses the connection to its leader and finds the
    /// leader's port closed
    #[arg(long)]
    closed_ports: Option<u8>,
    /// Maximum number of snapshots
    #[arg(long)]
    snapshots: Option<u8>,
    /// Check that the cluster recovers from every N-th state; 0 disables the check
    #[arg(long, value_name = "N")]
    recovery: Option<u32>,
}

#[derive(Args, Debug)]
pub(crate) struct ScriptArgs {
    /// The script file
    file: PathBuf,
}

// The seeds of a worker process: every `step`-th seed in `first..=last`.
#[derive(Args, Debug)]
pub(crate) struct WorkerArgs {
    first: u64,
    last: u64,
    step: usize,
    #[command(flatten)]
    overrides: OverrideArgs,
}

impl OverrideArgs {
    pub(crate) fn to_overrides(&self) -> ScenarioOverrides {
        ScenarioOverrides {
            node_count: self.nodes.map(usize::from),
            client_count: self.clients.map(usize::from),
            duration: self.time,
            faults: self.faults.clone().map(|list| list.0),
            allows_any_data_loss: self.no_atlas,
        }
    }
}

/// Converts overrides back to command-line arguments.
pub(crate) fn overrides_to_args(overrides: &ScenarioOverrides) -> Vec<String> {
    let mut args = Vec::new();
    let mut push_flag = |name: &str, value: String| args.extend([format!("--{name}"), value]);
    if let Some(nodes) = overrides.node_count {
        push_flag("nodes", nodes.to_string());
    }
    if let Some(clients) = overrides.client_count {
        push_flag("clients", clients.to_string());
    }
    if let Some(time) = overrides.duration {
        push_flag("time", format!("{}ms", time.as_millis()));
    }
    if let Some(faults) = &overrides.faults {
        let names: Vec<String> = faults.iter().map(|fault| fault.name()).collect();
        push_flag("faults", if names.is_empty() { "none".to_owned() } else { names.join(",") });
    }
    if overrides.allows_any_data_loss {
        args.push("--no-atlas".to_owned());
    }
    args
}

/// Parses the command line and runs the command.
pub(crate) fn main() -> ExitCode {
    let cli = match Cli::try_parse() {
        Ok(cli) => cli,
        Err(error) => {
            let code = if error.use_stderr() { EXIT_USAGE } else { EXIT_OK };
            // If printing fails, the exit code still reports the result.
            let _ = error.print();
            return ExitCode::from(code);
        }
    };
    let result = match cli.command {
        Command::Run(args) => Ok(run::run(&args)),
        Command::Replay(args) => Ok(run::replay(&args)),
        Command::Sweep(args) => sweep::sweep(&args),
        Command::Shrink(args) => shrink::shrink(&args),
        Command::Explore(args) => explore::explore(&args),
        Command::Script(args) => explore::run_script_file(&args),
        Command::Mutants(args) => mutants::run_mutants(&args).map_err(|error| error.to_string()),
        Command::Worker(args) => Ok(worker::run_worker(&args)),
    };
    ExitCode::from(result.inspect_err(|message| output::print_error(message)).unwrap_or(EXIT_USAGE))
}
