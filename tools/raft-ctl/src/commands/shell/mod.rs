//! `shell`: run commands one after the other, from a prompt, a file or a pipe.
//!
//! Requests run in this process, over a connection that is kept. All other commands run as processes
//! of their own: some handle signals, or end the process when they are done.

mod completion;
mod prompt;
mod script;
mod words;

use std::env;
use std::ffi::OsString;
use std::io::{self, IsTerminal};
use std::os::unix::process::CommandExt;
use std::process::{self, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{RecvTimeoutError, channel};
use std::thread;

use raft_ctl_args::{Cli, Command, Global, ShellArgs};
use raft_ctl_core::commands::child::{self, POLL_INTERVAL, THIS_PROGRAM, cannot_run};
use raft_ctl_core::error::CliError;
use raft_ctl_core::exit::Exit;
use raft_ctl_core::kept::Kept;
use raft_ctl_core::notices;
use raft_ctl_core::output::{self, Output};
use raft_ctl_core::signals;
use signal_hook::consts::SIGINT;

/// The exit code of a command that Ctrl-C has ended.
const INTERRUPTED: Exit = Exit::Of(130);

/// What the commands of a shell share.
struct Shell {
    kept: Kept,
    /// Whether a request was left alone after Ctrl-C. Its client tries again until this process ends.
    has_left_request: bool,
    /// Set by Ctrl-C. No further command begins then until the prompt is back.
    interrupted: Arc<AtomicBool>,
    /// Whether standard input has the commands, so that none of them may read it.
    reads_input: bool,
}

pub(super) fn run(args: &ShellArgs, global: &Global) -> Result<Exit, CliError> {
    if global.client_id.is_some() {
        return Err(CliError::usage("--seq numbers a single request, not those of a shell")
            .hint("give --client-id and --seq with the commands in the shell"));
    }
    pass_options_on(args)?;
    let interrupted = Arc::new(AtomicBool::new(false));
    // The prompt comes back after Ctrl-C. Other processes get the signal themselves.
    if !signals::ignored().contains(&SIGINT) {
        signal_hook::flag::register(SIGINT, Arc::clone(&interrupted)).map_err(cannot_run)?;
    }
    let is_prompt = args.file.is_none() && io::stdin().is_terminal();
    let reads_input = args.file.is_none() && !is_prompt;
    let kept = Kept::default();
    let has_left_request = false;
    let mut shell = Shell { kept, has_left_request, interrupted, reads_input };
    match is_prompt {
        true => prompt::run(&mut shell, global),
        false => script::run(args, &mut shell),
    }
}

/// The options of the shell hold for all of its commands, like variables of the environment. So if
/// there are any, the program begins anew with these variables.
fn pass_options_on(args: &ShellArgs) -> Result<(), CliError> {
    let variables = crate::arguments::as_variables(&env::args_os().collect::<Vec<_>>());
    if variables.is_empty() {
        return Ok(());
    }
    let mut again = anew();
    again.args(args.file.iter().flat_map(|file| ["--file".as_ref(), file.as_os_str()]));
    again.args(args.keep_going.then_some("--keep-going"));
    for (name, value) in variables {
        match value {
            Some(value) => again.env(name, value),
            None => again.env_remove(name),
        };
    }
    Err(cannot_run(again.exec()))
}

/// A shell in place of this process, with the same environment. Its threads end.
fn anew() -> process::Command {
    let mut again = process::Command::new(THIS_PROGRAM);
    again.arg0("raft-ctl").arg("shell");
    again
}

impl Shell {
    /// Runs a command line without the name of the program, and returns its exit code.
    fn run(&mut self, words: Vec<OsString>) -> Exit {
        let mut arguments: Vec<OsString> = vec!["raft-ctl".into()];
        // Examples may be pasted as they are.
        arguments.extend(words.into_iter().skip_while(|word| word == "raft-ctl"));
        let cli = match crate::arguments::read(arguments.clone()) {
            Ok(cli) => cli,
            Err(error) => return crate::report_unparsed(&error, &arguments),
        };
        let format = cli.global.format();
        let result = match &cli.command {
            Command::Shell(_) => Err(CliError::usage("this is a shell already")),
            command if is_request(command) => self.request(cli),
            _ => self.process(&arguments[1..]),
        };
        result.unwrap_or_else(|error| {
            error.report(format == raft_ctl_args::Format::Json);
            error.exit()
        })
    }

    /// Runs a command in a thread, which isn't waited for after Ctrl-C.
    fn request(&mut self, cli: Cli) -> Result<Exit, CliError> {
        let format = cli.global.format();
        notices::limit(format);
        let kept = self.kept.clone();
        let (sender, receiver) = channel();
        thread::spawn(move || {
            let mut out = Output::standard(format);
            let result = super::run(cli, &kept, &mut out);
            // After Ctrl-C, nobody waits for this.
            let _ = sender.send(out.flush().and(result));
        });
        loop {
            match receiver.recv_timeout(POLL_INTERVAL) {
                Ok(result) => {
                    if result.is_err() {
                        self.kept = Kept::default();
                    }
                    return result;
                }
                Err(RecvTimeoutError::Timeout) if self.interrupted.load(Ordering::Relaxed) => {
                    self.has_left_request = true;
                    // The terminal has shown ^C on this line.
                    let text = "\ninterrupted; if it was a change, it may have been carried out";
                    output::note(text);
                    return Ok(INTERRUPTED);
                }
                Err(RecvTimeoutError::Timeout) => {}
                Err(RecvTimeoutError::Disconnected) => panic!("the command ended without a result"),
            }
        }
    }

    /// Runs a command as a process of its own.
    fn process(&self, arguments: &[OsString]) -> Result<Exit, CliError> {
        let mut command = process::Command::new(THIS_PROGRAM);
        command.arg0("raft-ctl").args(arguments);
        if self.reads_input {
            command.stdin(Stdio::null());
        }
        let status = child::spawn(&mut command)?.wait().map_err(cannot_run)?;
        if self.interrupted.load(Ordering::Relaxed) {
            // The terminal has shown ^C on this line.
            output::note("");
        }
        Ok(child::exit_of(status))
    }
}

/// Whether these words end the shell.
fn is_end(words: &[OsString]) -> bool {
    words.first().is_some_and(|word| word == "exit" || word == "quit")
}

/// Whether the command only sends requests with the client of its context.
fn is_request(command: &Command) -> bool {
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
