//! The command line of `raft`, for any state machine: options, help, and the supervisor of `--all`.
//!
//! Programs use it as `raft_node::cli`. It runs only around the node, so it is compiled without optimization.
//!
//! # Guarantees
//!
//! - Options and raft.ini are validated before the node opens its data directory.
//! - Options and exit codes keep their meaning in later versions.

mod arguments;
mod certificates;
mod exit;
mod local;
mod supervisor;

use std::env;
use std::ffi::OsString;
use std::fs;
use std::io::{self, Write, stdout};
use std::os::unix::fs::DirBuilderExt;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode};
use std::slice;
use std::thread;

use arguments::Arguments;
use clap::{CommandFactory, FromArgMatches};
use log::Level;
use raft_model::log_target;
use raft_ops::config::{self, Config, Loaded, Node};
use raft_ops::daemon::{self, Lines, Log, Speaker};
use raft_server::replay::{self, Replay};
use raft_server::{MachineType, Signals, Start};
use raft_state::machine::{Error, Machine, StateMachine};
use raft_storage::{Disk, MACHINE_DIRECTORY, RealDisk};
use supervisor::{Events, Plan};

const GATE_PROGRAM: &str = "raft-gate";

/// Makes this program a node with the command line of `raft`: `-c raft.ini -n 3`, `--all` and the rest. It takes
/// over signals, the logger and panics, and returns the exit code when the node has stopped.
///
/// `open` makes the machine, if the command line needs one. It gets a directory for the machine's files: `machine`
/// in the node's data directory, or a temporary one while the program serves `raft-ctl backup`. Another process may
/// still be using these files, so leave all deleting to [`Machine::clear`]. If the files are damaged, return an
/// [`io::Error`] of the kind `InvalidData`: the program then exits with 65, and says how to rebuild them.
///
/// A clean shutdown drops the machine, unless one of its calls outlasts `ShutdownTimeout`.
#[must_use]
pub fn run_with<M: Machine>(open: impl FnOnce(&Path) -> Result<M, Error>) -> ExitCode {
    let open = |directory: &Path| {
        RealDisk.create_directory(directory)?;
        open(directory).map(MachineType::own)
    };
    run_program(Some(M::NAME), Box::new(open), env::args_os())
}

/// Like [`run_with`], for a machine that begins as its `Default`.
#[must_use]
pub fn run<M: StateMachine>() -> ExitCode {
    run_as(MachineType::of::<M>(), env::args_os())
}

#[doc(hidden)]
#[must_use]
pub fn run_as(machine: MachineType, words: impl IntoIterator<Item = OsString>) -> ExitCode {
    run_program(machine.name, Box::new(|_| Ok(machine)), words)
}

/// Makes the machine, with its files in this directory.
type Open<'a> = Box<dyn FnOnce(&Path) -> Result<MachineType, Error> + 'a>;

fn run_program(
    machine_name: Option<&'static str>,
    open: Open<'_>,
    words: impl IntoIterator<Item = OsString>,
) -> ExitCode {
    let words: Vec<OsString> = words.into_iter().collect();
    if matches!(&words[..], [_, only] if only == replay::OPTION) {
        return replay_archive(open);
    }
    let mut command = Arguments::command();
    if let Some(name) = machine_name {
        command = command.name(name).about(format!("Run a node of the replicated {name}"));
    }
    let matches = command.try_get_matches_from(words).map_err(arguments::with_advice);
    let parsed = matches.and_then(|matches| Arguments::from_arg_matches(&matches));
    let mut arguments = parsed.unwrap_or_else(|error| error.exit());
    arguments.machine_name = machine_name;
    arguments.expand_single();
    daemon::run(arguments.log_format, |lines| {
        carry_out(&arguments, open, lines).unwrap_or_else(|code| code)
    })
}

/// Serves `raft-ctl backup`, which has started this process.
fn replay_archive(open: Open<'_>) -> ExitCode {
    let directory = env::temp_dir().join(format!("raft-replay-{:032x}", rand::random::<u128>()));
    // Other users must not read the state. If this fails, so does a machine that needs the directory.
    let _ = fs::DirBuilder::new().mode(0o700).create(&directory);
    let opened = open_machine(open, &directory).map_err(|exit| exit.to_string());
    let served = opened.and_then(|machine| {
        let misused =
            |error| format!("{} is only for `raft-ctl backup --program`: {error}", replay::OPTION);
        Replay::new(machine).serve().map_err(misused)
    });
    let _ = fs::remove_dir_all(&directory);
    let Err(text) = served else { return ExitCode::SUCCESS };
    eprintln!("error: {text}");
    ExitCode::FAILURE
}

fn open_machine(open: Open<'_>, directory: &Path) -> Result<MachineType, raft_server::Exit> {
    open(directory).map_err(|error| {
        let place = directory.display();
        match error.downcast_ref().map(io::Error::kind) {
            Some(io::ErrorKind::InvalidData) => raft_server::Exit::Corrupt(format!(
                "the state machine in {place} is damaged: {error}; nothing was started. Move that \
                 directory out of the data directory, and start the node again: it rebuilds the \
                 machine from its snapshot and its log"
            )),
            _ => raft_server::Exit::InUse(format!(
                "can't open the state machine in {place}: {error}; nothing was started"
            )),
        }
    })
}

/// Returns the exit code: as an error if nothing was started.
fn carry_out(arguments: &Arguments, open: Open<'_>, lines: &Lines) -> Result<u8, u8> {
    match arguments {
        Arguments { pages: Some(directory), .. } => {
            Err(daemon::write_pages(Arguments::command(), directory, lines))
        }
        Arguments { check_config: true, .. } => check_config(arguments, lines),
        Arguments { all: true, .. } | Arguments { gate: true, .. } => supervise(arguments, lines),
        _ => run_node(arguments, open, lines),
    }
}

/// Reads the configuration, and prints its mistakes.
fn load(arguments: &Arguments, lines: &Lines) -> Result<Loaded, u8> {
    let path = arguments.config_path();
    let loaded =
        config::load(&path, &arguments.overrides(), env::vars_os().chain(arguments.variables()));
    let loaded = loaded.and_then(|loaded| match daemon::is_supervised() {
        true => Ok(loaded),
        false => loaded.check_start(
            arguments.node.as_deref(),
            // The cluster may have its name for long: on other hosts.
            arguments.join.is_some() || arguments.check_config,
            raft_server::holds_data,
        ),
    });
    let loaded = loaded.map_err(|mistakes| {
        lines.report(Level::Error, &format!("{mistakes}\n"));
        exit::CONFIGURATION
    })?;
    // The supervisor has printed them already, once for all nodes.
    for warning in loaded.warnings.iter().filter(|_| !daemon::is_supervised()) {
        lines.report(Level::Warn, &format!("{warning}\n"));
    }
    Ok(loaded)
}

fn named_node(arguments: &Arguments, config: &Config, lines: &Lines) -> Result<Option<Node>, u8> {
    let Some(name) = arguments.node.as_deref() else { return Ok(None) };
    let found = raft_server::find_node(config, name).map_err(|message| {
        let path = arguments.config_path();
        lines.report(
            Level::Error,
            &format!("{}: error: {message}; nothing was started\n", path.display()),
        );
        exit::CONFIGURATION
    });
    found.cloned().map(Some)
}

fn check_config(arguments: &Arguments, lines: &Lines) -> Result<u8, u8> {
    let loaded = load(arguments, lines)?;
    let node = named_node(arguments, &loaded.config, lines)?;
    let nodes = node.as_ref().map_or(&loaded.config.nodes[..], slice::from_ref);
    local::warn_of_cut_off(&arguments.config_path(), &loaded.config, nodes, lines);
    // If the reader closes the pipe, it has read enough.
    let _ = stdout().write_all(loaded.effective().as_bytes());
    match certificates::check(&loaded, node.as_ref(), lines) {
        true => Ok(exit::CLEAN),
        false => Err(exit::CONFIGURATION),
    }
}

fn supervise(arguments: &Arguments, lines: &Lines) -> Result<u8, u8> {
    let events = Events::begin().map_err(|error| {
        lines.report(
            Level::Error,
            &format!("error: signals can't be handled: {error}; nothing was started\n"),
        );
        exit::UNAVAILABLE
    })?;
    let loaded = load(arguments, lines)?;
    let node = named_node(arguments, &loaded.config, lines)?;
    let gate = arguments.gate.then(|| find_gate(arguments, lines)).transpose()?;
    let mut options = arguments.log_options(&loaded.config, Speaker::Process);
    // With --gate, a node logs as much as without.
    options.is_terse &= arguments.runs_cluster();
    let plan = Plan { arguments, loaded: &loaded, node, gate, is_terse: options.is_terse };
    let log = Log::start(lines, options);
    Ok(supervisor::run(&plan, &log, events))
}

/// Finds `raft-gate`: beside this program, so that both have the same version, or else on the `PATH`.
fn find_gate(arguments: &Arguments, lines: &Lines) -> Result<PathBuf, u8> {
    let refuse = |code, why: &str| {
        lines.report(Level::Error, &format!("error: {why}; nothing was started\n"));
        code
    };
    if arguments.machine_name.is_some() {
        return Err(refuse(exit::USAGE, "--gate and --single work only with the key-value store"));
    }
    let beside = env::current_exe().map(|own| own.with_file_name(GATE_PROGRAM));
    let path = env::var_os("PATH").unwrap_or_default();
    let directories = env::split_paths(&path).filter(|directory| directory.is_absolute());
    let on_path = directories.map(|directory| directory.join(GATE_PROGRAM));
    let found = beside.into_iter().chain(on_path).find(|program| program.is_file());
    let why = "raft-gate is missing: install it beside this program or on the PATH";
    found.ok_or_else(|| refuse(exit::CONFIGURATION, why))
}

fn run_node(arguments: &Arguments, open: Open<'_>, lines: &Lines) -> Result<u8, u8> {
    let report = |exit: raft_server::Exit| {
        lines.report(Level::Error, &format!("error: {exit}\n"));
        exit.code()
    };
    // This comes first, since SIGHUP would end a process without a handler.
    let signals = Signals::keep().map_err(report)?;
    let loaded = load(arguments, lines)?;
    let Some(node) = named_node(arguments, &loaded.config, lines)? else {
        unreachable!("the command line names a node, unless it asks for all or for a check")
    };
    let config = &loaded.config;
    let directory = config.data_directory(&node).join(MACHINE_DIRECTORY);
    let machine = open_machine(open, &directory).map_err(report)?;
    let speaker = Speaker::Node { id: node.id, label: node.label.clone() };
    let log = Log::start(lines, arguments.log_options(config, speaker));
    if !arguments.one_of_all {
        let (path, config, node) = (arguments.config_path(), config.clone(), node.clone());
        let lines = lines.clone();
        // If no thread can be started for this, the node itself will report the problem.
        let _ = thread::Builder::new()
            .name("host names".to_owned())
            .spawn(move || local::warn_of_cut_off(&path, &config, [&node], &lines));
    }
    // The nodes of `--all` have one limit together.
    let is_here = |other: &&Node| arguments.one_of_all && local::share_machine(&node, other);
    let nodes_here = config.nodes.iter().filter(is_here).count().max(1) as u64;
    let is_brief =
        daemon::is_supervised() && !log::log_enabled!(target: log_target::CLI, Level::Info);
    let banner_log = log.clone();
    let start = Start {
        nodes_here,
        begin: arguments.begin(),
        restore: arguments.restore.clone(),
        no_repair: arguments.no_repair,
        ignore_permissions: arguments.ignore_permissions,
        terminal: daemon::is_attached(),
        recorder: log.recorder(),
        banner: Box::new(move |banner| match is_brief {
            true => banner.show_briefly(&banner_log),
            false => banner.show(&banner_log),
        }),
        ..Start::new(machine, loaded, node.id, arguments.config_path(), arguments.overrides())
    };
    let why = raft_server::run_with(start, signals);
    log.end(why.code(), &why);
    // A program with a machine of its own may do anything before it gets here, so it isn't run twice.
    if matches!(why, raft_server::Exit::Restart(_)) && arguments.machine_name.is_none() {
        lines.finish();
        restart();
    }
    Ok(why.code())
}

/// Runs this program anew in this process. If that fails, the exit code asks the service manager to.
fn restart() {
    if let Ok(program) = env::current_exe() {
        let _ = Command::new(program).args(env::args_os().skip(1)).exec();
    }
}
