//! Runs a command that must not outlive the lock that it needs, even if raft-ctl is killed.
//!
//! A process can't clean up after SIGKILL, and the kernel signals only a direct child that has
//! opted in (`PR_SET_PDEATHSIG`), not that child's descendants. So raft-ctl starts the command
//! through a *watchdog*: a second instance of this program, under another name so that
//! `pkill raft-ctl` doesn't match it. When raft-ctl exits, the kernel signals the watchdog, which
//! terminates the command and all its descendants. If the watchdog is killed instead, raft-ctl
//! kills them.
//!
//! With a controlling terminal, the command stays in raft-ctl's process group. Only the foreground
//! group may read from the terminal, which ssh and getpass do regardless of standard input. A
//! separate foreground group would take the terminal away from other programs that need it, as in
//! `raft-ctl lock NAME -- CMD | less`. Ctrl-C and Ctrl-Z reach all these processes directly.
//! Without a terminal, the command gets its own group, so that a script that kills its group
//! (`kill 0`) kills nothing else.

use std::env;
use std::ffi::{OsStr, OsString};
use std::fs::{self, File};
use std::os::unix::process::{CommandExt, ExitStatusExt};
use std::process::{self, Child, Command, ExitCode};
use std::thread;
use std::time::{Duration, Instant};

use raft_ctl_core::commands::child::{
    self, CURRENT_EXE, POLL_INTERVAL, exit_from_status, spawn_error,
};
use raft_ctl_core::error::CliError;
use raft_ctl_core::exit::Exit;
use raft_ctl_core::signals::filter_for_nohup;
use rustix::process::{
    Pid, Signal, getpid, getppid, kill_process, set_child_subreaper,
    set_parent_process_death_signal,
};
use signal_hook::consts::{SIGALRM, SIGCHLD, SIGHUP, SIGINT, SIGQUIT, SIGTERM, SIGUSR1, SIGUSR2};
use signal_hook::iterator::Signals;

use super::descendants;

/// The `argv[0]` that makes the program run as a watchdog.
const WATCHDOG_NAME: &str = "lock-watchdog";

/// The command gets SIGTERM this long before its lock expires, and is killed when the lock expires.
/// If the lock is lost earlier, the command still gets this time between the two signals.
pub(super) const GRACE_PERIOD: Duration = Duration::from_millis(500);

/// The signals that would otherwise terminate the watchdog before the command. Terminal signals
/// reach the command directly, and have their usual effect there.
const CAUGHT_SIGNALS: &[i32] =
    &[SIGALRM, SIGCHLD, SIGHUP, SIGINT, SIGQUIT, SIGTERM, SIGUSR1, SIGUSR2];

/// A running command, with its watchdog.
pub(super) struct SupervisedCommand {
    watchdog: Child,
}

impl SupervisedCommand {
    /// Spawns the command. If it can't be run, the watchdog prints the error and exits with the
    /// corresponding code.
    pub(super) fn spawn(
        program: &OsStr,
        args: &[OsString],
        fencing_token: u64,
        is_json: bool,
    ) -> Result<SupervisedCommand, CliError> {
        // If the watchdog is killed, its children become children of this process.
        set_child_subreaper(Some(getpid())).map_err(spawn_error)?;
        let mut command = Command::new(CURRENT_EXE);
        command.arg0(WATCHDOG_NAME).arg(process::id().to_string());
        command.arg(if is_json { "json" } else { "text" });
        command.arg(program).args(args).env("RAFT_LOCK_TOKEN", fencing_token.to_string());
        if !has_terminal() {
            // A signal to the group of raft-ctl doesn't reach the watchdog then.
            command.process_group(0);
        }
        Ok(SupervisedCommand { watchdog: child::spawn(&mut command)? })
    }

    /// Terminates the command and all its descendants.
    pub(super) fn terminate(&self) {
        let pid = Pid::from_child(&self.watchdog);
        // This fails only if the watchdog has exited. If it is stopped, it gets SIGTERM when it
        // continues.
        let _ = kill_process(pid, Signal::TERM);
        let _ = kill_process(pid, Signal::CONT);
    }

    /// Sends SIGUSR1 or SIGUSR2 to the command, but not to its descendants.
    pub(super) fn forward_signal(&self, signal: i32) {
        forward_user_signal(signal, Pid::from_child(&self.watchdog));
    }

    /// Returns the command's exit code if it has exited. After [`Self::terminate`], this implies
    /// that all its descendants have exited too.
    pub(super) fn try_wait(&mut self) -> Option<Exit> {
        let status = self.watchdog.try_wait().ok()??;
        // If the watchdog was killed, the command may still be running.
        if status.signal().is_some() {
            descendants::kill_all();
        }
        Some(exit_from_status(status))
    }

    /// Kills the command and all its descendants.
    pub(super) fn kill(mut self) {
        // The watchdog may already have exited.
        let _ = self.watchdog.kill();
        let _ = self.watchdog.wait();
        descendants::kill_all();
    }
}

/// Runs as a watchdog, if this process was started as one:
/// `lock-watchdog PARENT_PID json|text PROGRAM [ARGS]`. Otherwise returns `None`.
pub(crate) fn run() -> Option<ExitCode> {
    let mut args = env::args_os();
    if args.next()? != WATCHDOG_NAME {
        return None;
    }
    let parent_pid = args.next()?.to_str()?.parse().ok().and_then(Pid::from_raw)?;
    let is_json = args.next()? == "json";
    let program = args.next()?;
    let args: Vec<OsString> = args.collect();
    let exit = supervise(parent_pid, &program, &args).unwrap_or_else(|error| {
        error.report(is_json);
        error.exit_code()
    });
    Some(exit.into())
}

/// Runs the command, and terminates it if the parent process sends SIGTERM or exits.
fn supervise(parent_pid: Pid, program: &OsStr, args: &[OsString]) -> Result<Exit, CliError> {
    // Sets the name that `killall` and `ps` see. If that fails, they see `exe`, the last part of
    // the path by which this process was started.
    let _ = fs::write("/proc/self/comm", WATCHDOG_NAME);
    // A signal that `nohup` ignores isn't caught, so that the command ignores it, too.
    let mut signals = Signals::new(filter_for_nohup(CAUGHT_SIGNALS)).map_err(spawn_error)?;
    set_parent_process_death_signal(Some(Signal::TERM)).map_err(spawn_error)?;
    set_child_subreaper(Some(getpid())).map_err(spawn_error)?;
    let is_orphaned = || getppid() != Some(parent_pid);
    if is_orphaned() {
        // raft-ctl was killed before the parent-death signal was set.
        return Ok(Exit::UnknownOutcome);
    }
    let mut command = Command::new(program);
    command.args(args);
    if !has_terminal() {
        command.process_group(0);
    }
    let command_pid = Pid::from_child(&child::spawn(&mut command)?);
    let mut exit = None;
    let mut is_terminating = false;
    loop {
        let mut reap = || {
            descendants::reap_children(|pid, status| {
                if pid == command_pid {
                    exit = Some(exit_from_status(status));
                }
            });
            exit
        };
        let command_exit = reap();
        if let Some(exit) = command_exit
            && (!is_terminating || descendants::list_running().is_empty())
        {
            return Ok(exit);
        }
        let received = Vec::from_iter(signals.wait());
        // Once the command has been reaped, its id may belong to another process.
        if command_exit.is_none() {
            received.iter().for_each(|signal| forward_user_signal(*signal, command_pid));
        }
        if (received.contains(&SIGTERM) || is_orphaned()) && !is_terminating {
            is_terminating = true;
            descendants::terminate_all();
        }
        if is_orphaned() {
            // Nothing keeps the lock alive any more.
            let deadline = Instant::now() + GRACE_PERIOD;
            while !descendants::list_running().is_empty() && Instant::now() < deadline {
                reap();
                thread::sleep(POLL_INTERVAL);
            }
            descendants::kill_all();
            return Ok(reap().unwrap_or(Exit::UnknownOutcome));
        }
    }
}

/// Sends `signal` to a child if it is SIGUSR1 or SIGUSR2.
fn forward_user_signal(signal: i32, child: Pid) {
    if let Some(signal @ (Signal::USR1 | Signal::USR2)) = Signal::from_named_raw(signal) {
        // This fails only if the child belongs to another user.
        let _ = kill_process(child, signal);
    }
}

/// Whether this process has a controlling terminal.
fn has_terminal() -> bool {
    File::open("/dev/tty").is_ok()
}
