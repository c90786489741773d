//! The command line of `raft`, for any state machine.

mod arguments;
mod certificates;
mod exit;
mod local;
mod supervisor;

use std::env;
use std::ffi::OsString;
use std::io::{Write, stdout};
use std::process::ExitCode;
use std::slice;
use std::thread;

use crate::client::{Access, AccessFiles};
use crate::config::{self, Config, Loaded, Node};
use crate::daemon::{self, Lines, Log, Speaker};
use crate::machine::StateMachine;
use crate::node::{self, MachineType, Signals, Start};
use clap::{CommandFactory, FromArgMatches};
use log::Level;
use rustix::process::{Signal, getppid, set_parent_process_death_signal};

use arguments::Arguments;
use supervisor::Events;

/// Makes this program a node with the state machine `M`, and with the command line of `raft`: `-c
/// raft.ini -n 3`, `--all` and the rest. It takes over signals, the logger and panics, and returns the
/// exit code when the node has stopped.
#[must_use]
pub fn run<M: StateMachine>() -> ExitCode {
    run_as(MachineType::of::<M>(), env::args_os())
}

#[doc(hidden)]
#[must_use]
pub fn run_as(machine: MachineType, words: impl IntoIterator<Item = OsString>) -> ExitCode {
    let mut command = Arguments::command();
    if let Some(name) = machine.name {
        command = command.name(name).about(format!("Run a node of the replicated {name}"));
    }
    let parsed = Arguments::from_arg_matches(&command.get_matches_from(words));
    let arguments = Arguments { machine: Some(machine), ..parsed.unwrap_or_else(|it| it.exit()) };
    daemon::run(arguments.log_format, |lines| {
        carry_out(&arguments, lines).unwrap_or_else(|code| code)
    })
}

/// Returns the exit code: as an error if nothing was started.
fn carry_out(arguments: &Arguments, lines: &Lines) -> Result<u8, u8> {
    match arguments {
        Arguments { pages: Some(directory), .. } => {
            Err(daemon::write_pages(Arguments::command(), directory, lines))
        }
        Arguments { check_config: true, .. } => check_config(arguments, lines),
        Arguments { all: true, .. } => run_all(arguments, lines),
        _ => run_node(arguments, lines),
    }
}

/// Reads the configuration, and prints its mistakes.
fn load(arguments: &Arguments, lines: &Lines) -> Result<Loaded, u8> {
    let path = arguments.config_path();
    let loaded = config::load(&path, &arguments.overrides(), env::vars_os());
    let loaded = loaded.and_then(|loaded| match arguments.supervisor {
        Some(_) => Ok(loaded),
        None => loaded.check_start(
            arguments.node.as_deref(),
            // The cluster may have its name for long: on other hosts.
            arguments.join.is_some() || arguments.check_config,
            node::holds_data,
        ),
    });
    let loaded = loaded.map_err(|mistakes| {
        lines.report(Level::Error, &format!("{mistakes}\n"));
        exit::CONFIGURATION
    })?;
    // The supervisor has printed them already, once for all nodes.
    for warning in loaded.warnings.iter().filter(|_| arguments.supervisor.is_none()) {
        lines.report(Level::Warn, &format!("{warning}\n"));
    }
    Ok(loaded)
}

fn named_node(arguments: &Arguments, config: &Config, lines: &Lines) -> Result<Option<Node>, u8> {
    let Some(name) = arguments.node.as_deref() else { return Ok(None) };
    let found = node::find_node(config, name).map_err(|message| {
        let path = arguments.config_path();
        lines.report(
            Level::Error,
            &format!("{}: error: {message}; nothing was started\n", path.display()),
        );
        exit::CONFIGURATION
    });
    found.cloned().map(Some)
}

/// Makes the kernel send this process a signal to stop when the supervisor ends, however that
/// happens. Returns whether the supervisor is still running.
fn ends_with(supervisor: i32) -> bool {
    let tied = set_parent_process_death_signal(Some(Signal::TERM));
    let parent = getppid().map(|parent| parent.as_raw_pid());
    tied.is_ok() && parent == Some(supervisor)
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

fn run_all(arguments: &Arguments, lines: &Lines) -> Result<u8, u8> {
    let events = Events::begin().map_err(|error| {
        lines.report(
            Level::Error,
            &format!("error: signals can't be handled: {error}; nothing was started\n"),
        );
        exit::UNAVAILABLE
    })?;
    let loaded = load(arguments, lines)?;
    let access = AccessFiles::default().load(Some(loaded.tls())).unwrap_or_else(|error| {
        // The nodes don't need the files of clients.
        lines.report(
            Level::Warn,
            &format!("warning: {error}; nobody will say when the cluster serves\n"),
        );
        Access::new()
    });
    let config = loaded.config;
    let access = access.cluster_id(config.cluster.cluster_id);
    let log = Log::start(lines, arguments.log_options(&config, Speaker::Process));
    Ok(supervisor::run(arguments, &config, access, &log, events))
}

fn run_node(arguments: &Arguments, lines: &Lines) -> Result<u8, u8> {
    // This comes first, since SIGHUP would end a process without a handler.
    let signals = Signals::keep().map_err(|exit| {
        lines.report(Level::Error, &format!("error: {exit}\n"));
        exit.code()
    })?;
    if let Some(supervisor) = arguments.supervisor
        && !ends_with(supervisor)
    {
        return Err(exit::CLEAN);
    }
    let loaded = load(arguments, lines)?;
    let Some(node) = named_node(arguments, &loaded.config, lines)? else {
        unreachable!("the command line names a node, unless it asks for all or for a check")
    };
    let config = &loaded.config;
    let speaker = Speaker::Node { id: node.id, label: node.label.clone() };
    let log = Log::start(lines, arguments.log_options(config, speaker));
    if arguments.supervisor.is_none() {
        let (path, config, node) = (arguments.config_path(), config.clone(), node.clone());
        let lines = lines.clone();
        // If no thread can be started for this, the node itself will report the problem.
        let _ = thread::Builder::new()
            .name("host names".to_owned())
            .spawn(move || local::warn_of_cut_off(&path, &config, [&node], &lines));
    }
    // The nodes of `--all` have one limit together.
    let is_here =
        |other: &&Node| arguments.supervisor.is_some() && local::share_machine(&node, other);
    let nodes_here = config.nodes.iter().filter(is_here).count().max(1) as u64;
    let is_brief = arguments.supervisor.is_some() && !log::log_enabled!(Level::Info);
    let (machine, banner_log) = (arguments.machine.expect("the program has set it"), log.clone());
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
    let why = node::run_with(start, signals);
    log.end(why.code(), &why);
    Ok(why.code())
}
