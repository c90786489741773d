//! The command line. The comments of these types are what `--help` prints.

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

/// Distinguishes the seeds of this version from those of others.
pub(crate) const VERSION_TAG: &str = env!("RAFT_SIM_TAG");

/// Nothing was found.
pub(crate) const EXIT_OK: u8 = 0;

/// A check has failed.
pub(crate) const EXIT_VIOLATION: u8 = 1;

/// The command line is wrong, or the simulator can't work here.
pub(crate) const EXIT_USAGE: u8 = 2;

/// A sweep was interrupted before it found anything.
pub(crate) const EXIT_INTERRUPTED: u8 = 130;

/// The exit code of a command, or why it can't work.
type CommandResult = Result<u8, String>;

/// Simulate whole clusters, with everything decided by one seed
///
/// A seed is a number, or NUMBER@TAG as printed by an earlier run. The tag names the version that
/// printed it.
#[derive(Parser, Debug)]
#[command(
    name = "raft-sim",
    version,
    max_term_width = 80,
    disable_help_subcommand = true,
    after_help = "Exit codes:\n    0  nothing was found\n    1  a finding: a check has failed\n    2  the command line is wrong\n  130  a sweep was interrupted before it found something"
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
    /// Look for a smaller simulation in which a seed still finds something
    Shrink(RunArgs),
    /// Try everything that can happen to a small cluster of consensus cores, in every order
    Explore(ExploreArgs),
    /// Run a script of consensus cores, such as `explore` prints, and print what happens
    Script(ScriptArgs),
    /// Plant known bugs into a copy of the source, and see which are found
    Mutants(MutantsArgs),
    #[command(hide = true)]
    Worker(WorkerArgs),
}

/// Values that the user chose instead of random ones.
#[derive(Args, Clone, Debug)]
pub(crate) struct OverrideArgs {
    /// Number of nodes, 1 to 9 [default: random, 3 or 5]
    #[arg(long, value_parser = clap::value_parser!(u8).range(1..=9))]
    nodes: Option<u8>,
    /// Number of clients, 0 to 64 [default: random, 2 to 8]
    #[arg(long, value_parser = clap::value_parser!(u8).range(0..=64))]
    clients: Option<u8>,
    /// How long faults happen in simulated time, for example 20s or 500ms [default: random]
    #[arg(long, value_parser = parse::parse_duration)]
    time: Option<Duration>,
    /// Faults that may happen: all, none, or names separated by commas [default: all]
    #[arg(long, value_parser = parse::parse_faults)]
    faults: Option<FaultList>,
    /// Allow more damage than a cluster can survive. Nodes must then refuse to work, but the
    /// cluster needn't recover at the end
    #[arg(long)]
    no_atlas: bool,
}

/// Faults that may happen.
#[derive(Clone, Debug)]
pub(crate) struct FaultList(Vec<Fault>);

#[derive(Args, Debug)]
pub(crate) struct RunArgs {
    /// The seed to simulate
    #[arg(long)]
    seed: Seed,
    #[command(flatten)]
    choices: OverrideArgs,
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
    choices: OverrideArgs,
    /// Print everything that the nodes write into their logs
    #[arg(long, short)]
    verbose: bool,
}

#[derive(Args, Debug)]
pub(crate) struct SweepArgs {
    /// The range of seeds, from A up to but not including B
    #[arg(long, value_name = "A..B")]
    seeds: SeedRange,
    /// Number of parallel processes [default: one for each processor]
    #[arg(long, value_parser = clap::value_parser!(u16).range(1..=256))]
    jobs: Option<u16>,
    /// Continue after the first finding
    #[arg(long)]
    all: bool,
    #[command(flatten)]
    choices: OverrideArgs,
    /// Print one JSON object
    #[arg(long)]
    json: bool,
}

#[derive(Args, Debug)]
pub(crate) struct MutantsArgs {
    /// Use only the bugs with this text in their name; may be repeated
    #[arg(long, value_name = "NAME")]
    only: Vec<String>,
    /// Try at most this many seeds for each bug, besides the one in its patch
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
    /// Skip the bugs that an earlier run there has judged, if neither the sources nor the patch
    /// have changed
    #[arg(long)]
    resume: bool,
    /// Write the seed that has found a bug into its patch. Later runs try that seed first
    #[arg(long, conflicts_with_all = ["explore", "refresh"])]
    record: bool,
    /// Explore small clusters instead of simulating seeds, for the bugs of the consensus core. The
    /// shortest scripts that show them are written to `explored` in the work directory
    #[arg(long, conflicts_with_all = ["seeds", "jobs", "resume", "refresh", "json"])]
    explore: bool,
    /// Only update the patches that no longer fit the source, with the lines that now surround the
    /// change
    #[arg(long, conflicts_with_all = ["seeds", "jobs", "work", "resume", "json"])]
    refresh: bool,
    /// Print one JSON object
    #[arg(long)]
    json: bool,
}

#[derive(Args, Debug)]
pub(crate) struct ExploreArgs {
    /// Names of scopes: what the cluster begins with, and how much may happen [default: all]
    scopes: Vec<String>,
    /// List the scopes
    #[arg(long)]
    list: bool,
    /// Begin with a script such as those in tests/data/scripts
    #[arg(long, value_name = "FILE", conflicts_with = "scopes")]
    setup: Option<PathBuf>,
    #[command(flatten)]
    limits: ScopeArgs,
    /// Let messages that were sent in one turn arrive in one turn
    #[arg(long)]
    together: bool,
    /// Stop after this many states in each scope
    #[arg(long, default_value_t = 1_000_000_000)]
    states: usize,
    /// Print one JSON object
    #[arg(long)]
    json: bool,
}

/// Values that replace those of a scope.
#[derive(Args, Debug)]
pub(crate) struct ScopeArgs {
    /// How often a node waits in vain for a leader
    #[arg(long, value_parser = clap::value_parser!(u8).range(0..=5))]
    elections: Option<u8>,
    /// How many entries clients propose
    #[arg(long, value_parser = clap::value_parser!(u8).range(0..=4))]
    entries: Option<u8>,
    /// How many messages are lost
    #[arg(long)]
    losses: Option<u8>,
    /// How many messages arrive twice
    #[arg(long)]
    doubles: Option<u8>,
    /// How many messages overtake earlier ones of the same sender
    #[arg(long)]
    reorderings: Option<u8>,
    /// How many heartbeats leaders send after their first one
    #[arg(long)]
    heartbeats: Option<u8>,
    /// How often a node crashes and starts again
    #[arg(long)]
    crashes: Option<u8>,
    /// How many reads clients ask for
    #[arg(long, value_parser = clap::value_parser!(u8).range(0..=2))]
    reads: Option<u8>,
    /// How often a leader is asked to transfer leadership
    #[arg(long, value_parser = clap::value_parser!(u8).range(0..=2))]
    transfers: Option<u8>,
    /// How often a leader is asked to change the members
    #[arg(long)]
    changes: Option<u8>,
    /// How often a leader's disk stands still
    #[arg(long)]
    stalls: Option<u8>,
    /// How often a disk has room for term and vote, but not for entries
    #[arg(long)]
    full_disks: Option<u8>,
    /// How often a follower loses the connection to its leader and finds its port closed
    #[arg(long)]
    closed_ports: Option<u8>,
    /// How many snapshots are taken
    #[arg(long)]
    snapshots: Option<u8>,
    /// Try from every N-th state whether the cluster recovers; 0 for never
    #[arg(long, value_name = "N")]
    recovery: Option<u32>,
}

#[derive(Args, Debug)]
pub(crate) struct ScriptArgs {
    /// The file with the script
    file: PathBuf,
}

#[derive(Args, Debug)]
pub(crate) struct WorkerArgs {
    first: u64,
    last: u64,
    step: usize,
    #[command(flatten)]
    choices: OverrideArgs,
}

impl OverrideArgs {
    pub(crate) fn to_overrides(&self) -> ScenarioOverrides {
        ScenarioOverrides {
            nodes: self.nodes.map(usize::from),
            clients: self.clients.map(usize::from),
            duration: self.time,
            faults: self.faults.clone().map(|list| list.0),
            no_atlas: self.no_atlas,
        }
    }
}

/// The same choices in the form of command-line arguments.
pub(crate) fn overrides_to_args(overrides: &ScenarioOverrides) -> Vec<String> {
    let mut args = Vec::new();
    let mut push_flag = |name: &str, value: String| args.extend([format!("--{name}"), value]);
    if let Some(nodes) = overrides.nodes {
        push_flag("nodes", nodes.to_string());
    }
    if let Some(clients) = overrides.clients {
        push_flag("clients", clients.to_string());
    }
    if let Some(time) = overrides.duration {
        push_flag("time", format!("{}ms", time.as_millis()));
    }
    if let Some(faults) = &overrides.faults {
        let names: Vec<String> = faults.iter().map(|fault| fault.name()).collect();
        push_flag("faults", if names.is_empty() { "none".to_owned() } else { names.join(",") });
    }
    if overrides.no_atlas {
        args.push("--no-atlas".to_owned());
    }
    args
}

/// Carries out the command line.
pub(crate) fn main() -> ExitCode {
    let cli = match Cli::try_parse() {
        Ok(cli) => cli,
        Err(error) => {
            let code = if error.use_stderr() { EXIT_USAGE } else { EXIT_OK };
            // If this can't be written, the exit code still tells.
            let _ = error.print();
            return ExitCode::from(code);
        }
    };
    let code = match cli.command {
        Command::Run(args) => Ok(run::run(&args)),
        Command::Replay(args) => Ok(run::replay(&args)),
        Command::Sweep(args) => sweep::sweep(&args),
        Command::Shrink(args) => shrink::shrink(&args),
        Command::Explore(args) => explore::explore(&args),
        Command::Script(args) => explore::run_script_file(&args),
        Command::Mutants(args) => mutants::run_mutants(&args).map_err(|error| error.to_string()),
        Command::Worker(args) => Ok(worker::run_worker(&args)),
    };
    ExitCode::from(code.inspect_err(|message| output::print_error(message)).unwrap_or(EXIT_USAGE))
}
