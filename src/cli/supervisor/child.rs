//! A node in its own process.

use std::env;
use std::io::{self, BufRead, BufReader, PipeReader, Read, Write, pipe};
use std::os::unix::process::CommandExt;
use std::process::{self, Command, ExitStatus, Stdio};
use std::thread;

use crate::config::Node;
use crate::daemon::{self, LogFormat};
use rustix::process::{Pid, Signal, WaitId, WaitIdOptions, kill_process, waitid};

use crate::cli::arguments::Arguments;

/// Longer lines of a child's log are split into lines of this many bytes.
const MAX_LINE_BYTES: u64 = 64 << 10;

/// The process of a node.
pub(super) struct Child {
    process: process::Child,
    /// The node's number and label.
    pub(super) id: String,
    pub(super) label: String,
    /// Whether its exit code was read. Until then, no other process gets its id.
    has_ended: bool,
}

impl Child {
    /// Starts the node in its own process group, so that Ctrl-C on a terminal reaches it only
    /// through the supervisor. Its output goes to `lines`; when it has ended, `when_ended` is
    /// called.
    pub(super) fn start(
        arguments: &Arguments,
        is_calm: bool,
        node: &Node,
        lines: impl Write + Send + 'static,
        when_ended: impl FnOnce() + Send + 'static,
    ) -> io::Result<Child> {
        let (output, input) = pipe()?;
        let mut command = command(arguments, is_calm, node)?;
        command.stdin(Stdio::null()).stdout(input.try_clone()?).stderr(input).process_group(0);
        let process = command.spawn()?;
        // The command holds the write end of the pipe, and the pipe ends only when that is closed.
        drop(command);
        let (id, label) = (node.id.to_string(), node.label.clone());
        let mut child = Child { process, id, label, has_ended: false };
        let pid = child.pid();
        let follower = thread::Builder::new().name(format!("log of {}", child.label));
        let followed = follower.spawn(move || {
            follow(output, lines);
            wait_for_end(pid);
            when_ended();
        });
        if let Err(error) = followed {
            child.signal(Signal::KILL);
            child.end()?;
            return Err(error);
        }
        Ok(child)
    }

    pub(super) fn pid(&self) -> Pid {
        Pid::from_child(&self.process)
    }

    /// Whether it may still be running.
    pub(super) fn runs(&self) -> bool {
        !self.has_ended
    }

    /// Sends a signal, unless the process has ended.
    pub(super) fn signal(&self, signal: Signal) {
        if self.runs() {
            // The process may have ended a moment ago. Then it needs no signal.
            let _ = kill_process(self.pid(), signal);
        }
    }

    /// Waits for the process to end, and returns its exit status.
    pub(super) fn end(&mut self) -> io::Result<ExitStatus> {
        let status = self.process.wait();
        // This is true even if the status can't be read.
        self.has_ended = true;
        status
    }
}

fn command(arguments: &Arguments, is_calm: bool, node: &Node) -> io::Result<Command> {
    let Arguments {
        set,
        log,
        verbose,
        log_format,
        form,
        restore,
        no_repair,
        ignore_permissions,
        ..
    } = arguments;
    let mut command = Command::new(env::current_exe()?);
    command.arg("--config").arg(arguments.config_path());
    command.arg("--node").arg(node.id.to_string());
    command.arg("--supervisor").arg(process::id().to_string());
    command.args(set.iter().flat_map(|value| ["--set", value]));
    command.args(log.iter().flat_map(|filter| ["--log", filter.text()]));
    command.args(verbose.then_some("--verbose"));
    if is_calm {
        // The supervisor reports everything else once for all nodes.
        command.args(["--log", "error"]);
    }
    command.args(match log_format {
        LogFormat::Text => ["--log-format", "text"],
        LogFormat::Json => ["--log-format", "json"],
    });
    command.args(form.then_some("--form"));
    if let Some(file) = restore {
        command.arg("--restore").arg(file);
    }
    command.args(no_repair.then_some("--no-repair"));
    command.args(ignore_permissions.then_some("--ignore-permissions"));
    if daemon::has_colour() {
        command.env("CLICOLOR_FORCE", "1");
    }
    // The service is this process, and not one of its nodes.
    command.env_remove("NOTIFY_SOCKET");
    Ok(command)
}

/// Copies the output of a child line by line, until it has ended.
fn follow(output: PipeReader, mut lines: impl Write) {
    let mut output = BufReader::new(output);
    let mut line = Vec::new();
    loop {
        line.clear();
        match (&mut output).take(MAX_LINE_BYTES).read_until(b'\n', &mut line) {
            Ok(0) | Err(_) => return,
            Ok(_) => {}
        }
        if line.last() != Some(&b'\n') {
            line.push(b'\n');
        }
        // The child must not be blocked if the log's reader is gone.
        let _ = lines.write_all(&line);
    }
}

/// Waits until the process has ended, but leaves its exit status for [`Child::end`]. Until then,
/// its id isn't given to another process, which a signal could hit.
fn wait_for_end(pid: Pid) {
    let options = WaitIdOptions::EXITED | WaitIdOptions::NOWAIT;
    while let Err(rustix::io::Errno::INTR) = waitid(WaitId::Pid(pid), options) {}
}
