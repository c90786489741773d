//! `shell`: run commands one after the other, from a prompt, a file or a pipe.
//!
//! Client requests run in this process and share a cached connection. All other commands run as
//! child processes, because some of them handle signals, or exit the process when they are done.

mod completion;
mod prompt;
mod script;
mod splitter;

use std::env;
use std::ffi::OsString;
use std::io::{self, IsTerminal};
use std::iter;
use std::os::unix::process::CommandExt;
use std::process::{self, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{RecvTimeoutError, channel};
use std::thread;

use raft_ctl_args::{Cli, Command, GlobalArgs, ShellArgs};
use raft_ctl_core::client_cache::ClientCache;
use raft_ctl_core::commands::child::{self, CURRENT_EXE, POLL_INTERVAL, spawn_error};
use raft_ctl_core::error::CliError;
use raft_ctl_core::exit::Exit;
use raft_ctl_core::logger;
use raft_ctl_core::output::{self, Output};
use raft_ctl_core::signals;
use signal_hook::consts::SIGINT;

/// The exit code of a command that was interrupted by Ctrl-C.
const EXIT_INTERRUPTED: Exit = Exit::Custom(130);

/// The state shared by the commands of a shell.
struct Shell {
    client_cache: ClientCache,
    /// Whether a request was abandoned after Ctrl-C. Its client keeps retrying until this process
    /// exits.
    has_abandoned_request: bool,
    /// Set by Ctrl-C. No further command starts until the prompt is shown again.
    interrupted: Arc<AtomicBool>,
    /// Whether the commands come from standard input, in which case no command may read from it.
    is_script_on_stdin: bool,
}

pub(super) fn run(args: &ShellArgs, global: &GlobalArgs) -> Result<Exit, CliError> {
    // `--client-id` and `--seq` are only valid together.
    if global.client_id.is_some() {
        return Err(CliError::usage("--seq applies to a single request, not to a whole shell")
            .hint("give --client-id and --seq with the commands in the shell"));
    }
    reexec_with_options_in_env(args, global)?;
    let interrupted = Arc::new(AtomicBool::new(false));
    // Ctrl-C returns to the prompt. Child processes receive the signal themselves.
    if !signals::ignored_signals().contains(&SIGINT) {
        signal_hook::flag::register(SIGINT, Arc::clone(&interrupted)).map_err(spawn_error)?;
    }
    let is_interactive = args.file.is_none() && io::stdin().is_terminal();
    let is_script_on_stdin = args.file.is_none() && !is_interactive;
    let client_cache = ClientCache::default();
    let has_abandoned_request = false;
    let mut shell = Shell { client_cache, has_abandoned_request, interrupted, is_script_on_stdin };
    if is_interactive { prompt::run(&mut shell, global) } else { script::run(args, &mut shell) }
}

/// The shell's options apply to all of its commands, like environment variables. If any options are
/// given, this re-executes the program with the equivalent variables.
fn reexec_with_options_in_env(args: &ShellArgs, global: &GlobalArgs) -> Result<(), CliError> {
    let env_vars = crate::arguments::to_env_vars(&env::args_os().collect::<Vec<_>>());
    if env_vars.is_empty() {
        return Ok(());
    }
    let mut command = reexec_command();
    command.args(args.file.iter().flat_map(|file| ["--file".as_ref(), file.as_os_str()]));
    command.args(args.keep_going.then_some("--keep-going"));
    for (name, value) in env_vars {
        match value {
            Some(value) => command.env(name, value),
            None => command.env_remove(name),
        };
    }
    command.envs(crate::cluster_selection::no_file_variable(global));
    Err(spawn_error(command.exec()))
}

/// Returns the command to `exec` in order to replace this process, and all of its threads, with a
/// new shell in the same environment.
fn reexec_command() -> process::Command {
    let mut command = process::Command::new(CURRENT_EXE);
    command.arg0("raft-ctl").arg("shell");
    command
}

impl Shell {
    /// Runs a command line, given without the program name, and returns its exit code.
    fn run_command(&mut self, args: Vec<OsString>) -> Exit {
        let argv = to_argv(args);
        let parsed = match crate::arguments::parse(argv.clone()) {
            Ok(parsed) => parsed,
            Err(error) => {
                let exit = crate::report_parse_error(&error, &argv);
                if error.use_stderr() && argv.iter().any(is_posix_operator) {
                    output::print_note("note: this shell has no pipes or redirections");
                }
                return exit;
            }
        };
        let format = parsed.cli.global.format();
        let result = match &parsed.cli.command {
            Command::Shell(_) => Err(CliError::usage("this is a shell already")),
            command if is_client_request(command) => self.run_in_thread(parsed.print_warnings()),
            _ => self.run_in_subprocess(&argv[1..]),
        };
        result.unwrap_or_else(|error| {
            error.report(format == raft_ctl_args::OutputFormat::Json);
            error.exit_code()
        })
    }

    /// Runs a command in a thread, which is abandoned on Ctrl-C.
    fn run_in_thread(&mut self, cli: Cli) -> Result<Exit, CliError> {
        let format = cli.global.format();
        logger::set_level_for(format);
        let client_cache = self.client_cache.clone();
        let (sender, receiver) = channel();
        thread::spawn(move || {
            let mut out = Output::stdout(format);
            let result = super::run(cli, &client_cache, &mut out);
            let flushed = out.flush();
            // The receiver is gone after Ctrl-C.
            let _ = sender.send(result.and_then(|exit| flushed.map(|()| exit)));
        });
        loop {
            match receiver.recv_timeout(POLL_INTERVAL) {
                Ok(result) => {
                    if result.is_err() {
                        self.client_cache = ClientCache::default();
                    }
                    return result;
                }
                Err(RecvTimeoutError::Timeout) if self.interrupted.load(Ordering::Relaxed) => {
                    self.has_abandoned_request = true;
                    // Start a new line, since the terminal has echoed ^C on this one.
                    let text = "\ninterrupted; if it was a write, it may have been applied";
                    output::print_note(text);
                    return Ok(EXIT_INTERRUPTED);
                }
                Err(RecvTimeoutError::Timeout) => {}
                Err(RecvTimeoutError::Disconnected) => panic!("the command ended without a result"),
            }
        }
    }

    fn run_in_subprocess(&self, args: &[OsString]) -> Result<Exit, CliError> {
        let mut command = process::Command::new(CURRENT_EXE);
        command.arg0("raft-ctl").args(args);
        if self.is_script_on_stdin {
            command.stdin(Stdio::null());
        }
        let status = child::spawn(&mut command)?.wait().map_err(spawn_error)?;
        if self.interrupted.load(Ordering::Relaxed) {
            // Start a new line, since the terminal has echoed ^C on this one.
            output::print_note("");
        }
        Ok(child::exit_from_status(status))
    }
}

/// Prepends the program's name, unless it is there, so that examples can be pasted verbatim.
fn to_argv(args: Vec<OsString>) -> Vec<OsString> {
    let args = args.into_iter().skip_while(|arg| arg == "raft-ctl");
    iter::once("raft-ctl".into()).chain(args).collect()
}

/// Whether a POSIX shell would take the word for a pipe or a redirection.
fn is_posix_operator(word: &OsString) -> bool {
    ["|", "<", ">", ">>"].iter().any(|operator| word == operator)
}

fn is_exit_command(args: &[OsString]) -> bool {
    args.first()
        .is_some_and(|name| name.eq_ignore_ascii_case("exit") || name.eq_ignore_ascii_case("quit"))
}

/// Whether the command only sends requests with the client of its context.
fn is_client_request(command: &Command) -> bool {
    matches!(
        command,
        Command::Get(_)
            | Command::History(_)
            | Command::Put(_)
            | Command::Delete(_)
            | Command::Cas(_)
            | Command::Increment(_)
            | Command::Txn(_)
            | Command::Ttl(_)
            | Command::Scan(_)
            | Command::Du(_)
            | Command::Session(_)
            | Command::Outcome
            | Command::User(_)
            | Command::Role(_)
    )
}
