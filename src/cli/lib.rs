//! The `raft` command line, for any state machine: options, help, and the process supervisor behind
//! `--all`. The [`repair`] of a corrupt log is here too, because it needs both the server and a client.
//!
//! Programs use this crate as `raft_node::cli`. It is never on the request path, so it is compiled
//! without optimization.
//!
//! # Guarantees
//!
//! - Options and raft.ini are validated before the node opens its data directory.
//! - Options and exit codes keep their meaning in later versions.

mod args;
mod certificates;
mod exit;
mod local_host;
pub mod repair;
mod secret_files;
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

use args::CliArgs;
use clap::{CommandFactory, FromArgMatches};
use log::Level;
use raft_model::log_target;
use raft_ops::config::{self, Config, LoadedConfig, NodeConfig};
use raft_ops::daemon::{self, EventSource, LineQueue, LogHandle};
use raft_server::replay::{self, ReplayEngine};
use raft_server::{MachineType, Signals, StartOptions};
use raft_state::machine::{Error, Machine, StateMachine};
use raft_storage::{Disk, MACHINE_DIRECTORY, RealDisk};
use supervisor::{EventChannel, LaunchPlan};

/// The executable of the gate.
const GATE_PROGRAM: &str = "raft-gate";

/// Runs this program as a node with the `raft` command line: `-c raft.ini -n 3`, `--all` and so on.
/// Installs signal handlers, the global logger and a panic hook, and returns the exit code when the
/// node has stopped.
///
/// `open` creates the state machine, if the command needs one. It receives a directory for the
/// state machine's files: `machine` in the node's data directory, or a temporary directory while
/// the program serves `raft-ctl backup`. Another process may still be using these files, so only
/// delete them in [`Machine::clear`]. If the files are corrupt, return an [`io::Error`] of kind
/// `InvalidData`: the program then exits with code 65, and explains how to rebuild them.
///
/// A clean shutdown drops the state machine, unless a call into it outlasts `ShutdownTimeout`.
#[must_use]
pub fn run_with<M: Machine>(open: impl FnOnce(&Path) -> Result<M, Error>) -> ExitCode {
    let open = |directory: &Path| {
        RealDisk.create_directory(directory)?;
        open(directory).map(MachineType::custom)
    };
    run_program(Some(M::NAME), Box::new(open), env::args_os())
}

/// Like [`run_with`], for a state machine whose initial state is its `Default`.
#[must_use]
pub fn run<M: StateMachine>() -> ExitCode {
    run_as(MachineType::of::<M>(), env::args_os())
}

/// Runs the command line `argv` with the given state machine.
#[doc(hidden)]
#[must_use]
pub fn run_as(machine: MachineType, argv: impl IntoIterator<Item = OsString>) -> ExitCode {
    run_program(machine.name, Box::new(|_| Ok(machine)), argv)
}

/// Opens the state machine, with its files in the given directory.
type OpenMachineFn<'a> = Box<dyn FnOnce(&Path) -> Result<MachineType, Error> + 'a>;

fn run_program(
    machine_name: Option<&'static str>,
    open: OpenMachineFn<'_>,
    argv: impl IntoIterator<Item = OsString>,
) -> ExitCode {
    let argv: Vec<OsString> = argv.into_iter().collect();
    if matches!(&argv[..], [_, flag] if flag == replay::REPLAY_FLAG) {
        return replay_archive(open);
    }
    let mut command = CliArgs::command();
    if let Some(name) = machine_name {
        command = command.name(name).about(format!("Run a node of the replicated {name}"));
    }
    let matches = command.try_get_matches_from(argv).map_err(args::add_runtime_tip);
    let parsed = matches.and_then(|matches| CliArgs::from_arg_matches(&matches));
    let mut args = parsed.unwrap_or_else(|error| daemon::exit_with_usage_error(&error));
    args.machine_name = machine_name;
    args.expand_single();
    daemon::run(args.log_format, |output| dispatch(&args, open, output).unwrap_or_else(|code| code))
}

/// Replays a backup archive on behalf of `raft-ctl backup`, which spawned this process.
fn replay_archive(open: OpenMachineFn<'_>) -> ExitCode {
    let directory = env::temp_dir().join(format!("raft-replay-{:032x}", rand::random::<u128>()));
    // Other users must not read the state. If this fails, a state machine that needs the directory
    // fails too.
    let _ = fs::DirBuilder::new().mode(0o700).create(&directory);
    let open_result = open_machine(open, &directory).map_err(|reason| reason.to_string());
    let result = open_result.and_then(|machine| {
        let usage_error = |error| {
            format!("{} is only for `raft-ctl backup --program`: {error}", replay::REPLAY_FLAG)
        };
        ReplayEngine::new(machine).serve().map_err(usage_error)
    });
    let _ = fs::remove_dir_all(&directory);
    let Err(message) = result else { return ExitCode::SUCCESS };
    eprintln!("error: {message}");
    ExitCode::FAILURE
}

fn open_machine(
    open: OpenMachineFn<'_>,
    directory: &Path,
) -> Result<MachineType, raft_server::ExitReason> {
    open(directory).map_err(|error| {
        let path = directory.display();
        match error.downcast_ref().map(io::Error::kind) {
            Some(io::ErrorKind::InvalidData) => raft_server::ExitReason::Corrupt(format!(
                "the state machine in {path} is damaged: {error}; nothing was started. Move that \
                 directory out of the data directory, and start the node again: it rebuilds the \
                 machine from its snapshot and its log"
            )),
            _ => raft_server::ExitReason::Unavailable(format!(
                "can't open the state machine in {path}: {error}; nothing was started"
            )),
        }
    })
}

/// Runs the selected mode and returns the exit code. Here and below, `Err` is also an exit code,
/// and means that nothing was started.
fn dispatch(args: &CliArgs, open: OpenMachineFn<'_>, output: &LineQueue) -> Result<u8, u8> {
    daemon::check_environment(output)?;
    if let Some(message) = args.misused_pipe() {
        output.print_with_level(Level::Error, &format!("error: {message}; nothing was started\n"));
        return Err(exit::CONFIGURATION);
    }
    match args {
        CliArgs { pages: Some(directory), .. } => {
            Err(daemon::write_man_and_completions(CliArgs::command(), directory, output))
        }
        CliArgs { check_config: true, .. } => check_config(args, output),
        CliArgs { all: true, .. } | CliArgs { gate: true, .. } => supervise(args, output),
        _ => run_node(args, open, output),
    }
}

/// Loads the configuration, and prints its errors and warnings.
fn load_config(args: &CliArgs, output: &LineQueue) -> Result<LoadedConfig, u8> {
    let path = args.config_path();
    let loaded = config::load(&path, &args.overrides(), env::vars_os().chain(args.extra_env()));
    let loaded = loaded.and_then(|loaded| {
        // For a child process, the supervisor has already run the startup checks.
        if daemon::is_supervised() {
            Ok(loaded)
        } else {
            loaded.check_start(
                args.node.as_deref(),
                // In these cases, the cluster name may already be in use on other hosts.
                args.join.is_some() || args.check_config,
                raft_server::holds_data,
            )
        }
    });
    let loaded = loaded.map_err(|errors| {
        output.print_with_level(Level::Error, &format!("{errors}\n"));
        exit::CONFIGURATION
    })?;
    // A supervisor has already printed the warnings, once for all nodes.
    for warning in loaded.warnings.iter().filter(|_| !daemon::is_supervised()) {
        output.print_with_level(Level::Warn, &format!("{warning}\n"));
    }
    Ok(loaded)
}

fn selected_node(
    args: &CliArgs,
    config: &Config,
    output: &LineQueue,
) -> Result<Option<NodeConfig>, u8> {
    let Some(name) = args.node.as_deref() else { return Ok(None) };
    let node = raft_server::find_node(config, name).map_err(|message| {
        let path = args.config_path();
        output.print_with_level(
            Level::Error,
            &format!("{}: error: {message}; nothing was started\n", path.display()),
        );
        exit::CONFIGURATION
    });
    node.cloned().map(Some)
}

fn check_config(args: &CliArgs, output: &LineQueue) -> Result<u8, u8> {
    let loaded = load_config(args, output)?;
    let node = selected_node(args, &loaded.config, output)?;
    let nodes = node.as_ref().map_or(&loaded.config.nodes[..], slice::from_ref);
    local_host::warn_if_unreachable(&args.config_path(), &loaded.config, nodes, output);
    // If the reader closes the pipe, it has read enough.
    let _ = stdout().write_all(loaded.effective().as_bytes());
    secret_files::warn_if_exposed(&loaded, output);
    loaded.gate_login_notes().iter().for_each(|note| output.print(note));
    if certificates::check_tls_files(&loaded, node.as_ref(), output) {
        Ok(exit::CLEAN)
    } else {
        Err(exit::CONFIGURATION)
    }
}

/// Runs the nodes and the gate as child processes.
fn supervise(args: &CliArgs, output: &LineQueue) -> Result<u8, u8> {
    let events = EventChannel::new().map_err(|error| {
        output.print_with_level(
            Level::Error,
            &format!("error: signals can't be handled: {error}; nothing was started\n"),
        );
        exit::UNAVAILABLE
    })?;
    let loaded = load_config(args, output)?;
    let node = selected_node(args, &loaded.config, output)?;
    let gate_executable = args.gate.then(|| find_gate_executable(args, output)).transpose()?;
    let mut options = args.log_options(&loaded.config, EventSource::Process);
    // `--gate` alone doesn't make the node's log any terser.
    options.is_terse &= args.runs_cluster();
    let plan =
        LaunchPlan { args, loaded: &loaded, node, gate_executable, is_terse: options.is_terse };
    let log = LogHandle::start(output, options);
    Ok(supervisor::run(&plan, &log, events))
}

/// Looks for `raft-gate` next to this executable first, so that both have the same version, and
/// then on the `PATH`.
fn find_gate_executable(args: &CliArgs, output: &LineQueue) -> Result<PathBuf, u8> {
    let fail = |code, message: &str| {
        output.print_with_level(Level::Error, &format!("error: {message}; nothing was started\n"));
        code
    };
    if args.machine_name.is_some() {
        return Err(fail(exit::USAGE, "--gate and --single work only with the key-value store"));
    }
    let sibling = env::current_exe().map(|current_exe| current_exe.with_file_name(GATE_PROGRAM));
    let path = env::var_os("PATH").unwrap_or_default();
    let directories = env::split_paths(&path).filter(|directory| directory.is_absolute());
    let on_path = directories.map(|directory| directory.join(GATE_PROGRAM));
    let executable = sibling.into_iter().chain(on_path).find(|program| program.is_file());
    let message = "raft-gate is missing: install it beside this program or on the PATH";
    executable.ok_or_else(|| fail(exit::CONFIGURATION, message))
}

fn run_node(args: &CliArgs, open: OpenMachineFn<'_>, output: &LineQueue) -> Result<u8, u8> {
    let report_error = |reason: raft_server::ExitReason| {
        output.print_with_level(Level::Error, &format!("error: {reason}\n"));
        reason.code()
    };
    // This comes first, since SIGHUP would terminate a process without a handler.
    let signals = Signals::install().map_err(report_error)?;
    let loaded = load_config(args, output)?;
    let Some(node) = selected_node(args, &loaded.config, output)? else {
        unreachable!("clap requires a node unless another mode is selected")
    };
    let config = &loaded.config.clone();
    let directory = config.data_directory(&node).join(MACHINE_DIRECTORY);
    let machine = open_machine(open, &directory).map_err(report_error)?;
    let source = EventSource::Node { id: node.id, label: node.label.clone() };
    let log = LogHandle::start(output, args.log_options(config, source));
    // `one_of_all` marks a child process of `--all`. Any other node checks its own address, in the
    // background.
    if !args.one_of_all {
        let (path, config, node) = (args.config_path(), config.clone(), node.clone());
        let output = output.clone();
        // If no thread can be started for this, the node itself will report the problem.
        let _ = thread::Builder::new()
            .name("host names".to_owned())
            .spawn(move || local_host::warn_if_unreachable(&path, &config, [&node], &output));
    }
    // The nodes that `--all` starts share one memory limit.
    let is_colocated =
        |other: &&NodeConfig| args.one_of_all && local_host::is_same_host(&node, other);
    let nodes_on_host = config.nodes.iter().filter(is_colocated).count().max(1) as u64;
    let is_brief =
        daemon::is_supervised() && !log::log_enabled!(target: log_target::CLI, Level::Info);
    let banner_log = log.clone();
    let mut start_options = StartOptions {
        nodes_on_host,
        bootstrap_mode: args.bootstrap_mode(),
        restore_path: args.restore.clone(),
        is_disposable: args.disposable,
        repair: (!args.no_repair).then_some(repair::repair_from_peers),
        is_terminal: daemon::stderr_is_terminal(),
        recorder: log.recorder(),
        on_started: Box::new(move |banner| {
            if is_brief { banner.print_brief(&banner_log) } else { banner.print(&banner_log) }
        }),
        ..StartOptions::new(machine, loaded, node.id, args.config_path(), args.overrides())
    };
    start_options.settings.ignore_permissions = args.ignore_permissions;
    let mut exit_reason = raft_server::run_with_signals(start_options, signals);
    if args.host.is_none() {
        exit_reason = local_host::blame_node_number(exit_reason, config, &node);
    }
    log.log_exit(exit_reason.code(), &exit_reason);
    // A program with a custom state machine may have had side effects before it got here, so it
    // isn't re-executed.
    if matches!(exit_reason, raft_server::ExitReason::Restart(_)) && args.machine_name.is_none() {
        output.finish();
        reexec();
    }
    Ok(exit_reason.code())
}

/// Re-executes this program in the current process. If that fails, the exit code prompts the
/// service manager to restart it.
fn reexec() {
    if let Ok(program) = env::current_exe() {
        let _ = Command::new(program).args(env::args_os().skip(1)).exec();
    }
}
