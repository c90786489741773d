//! Runs a command that must not outlive the lock that it needs, even if raft-ctl is killed.
//!
//! Nothing can run after SIGKILL. The kernel can end only a child that has asked for it
//! (`PR_SET_PDEATHSIG`), not the processes that the child has started. So raft-ctl starts the
//! command through a *watchdog*: this program once more, under another name, so that `pkill
//! raft-ctl` doesn't reach it. The kernel signals the end of raft-ctl to the watchdog, which then
//! ends the command and everything that the command has started. If the watchdog itself is killed,
//! raft-ctl does that.
//!
//! With a terminal, the command stays in the process group of raft-ctl. Only the foreground group
//! may read from the terminal, as ssh and getpass do whatever standard input is. A group of its own
//! in the foreground would take the terminal from other programs that need it, as in `raft-ctl lock
//! NAME -- CMD | less`. Ctrl-C and Ctrl-Z reach all of them directly. Without a terminal, the
//! command has a group of its own, so that a script that kills its group (`kill 0`) kills nothing
//! else.

use std::env;
use std::ffi::{OsStr, OsString};
use std::fs::{self, File};
use std::os::unix::process::{CommandExt, ExitStatusExt};
use std::process::{self, Child, Command, ExitCode};
use std::thread;
use std::time::{Duration, Instant};

use raft_ctl_core::commands::child::{self, POLL_INTERVAL, THIS_PROGRAM, cannot_run, exit_of};
use raft_ctl_core::error::CliError;
use raft_ctl_core::exit::Exit;
use raft_ctl_core::signals::unless_nohup;
use rustix::process::{
    Pid, Signal, getpid, getppid, kill_process, set_child_subreaper,
    set_parent_process_death_signal,
};
use signal_hook::consts::{SIGALRM, SIGCHLD, SIGHUP, SIGINT, SIGQUIT, SIGTERM, SIGUSR1, SIGUSR2};
use signal_hook::iterator::Signals;

use super::descendants;

/// The name by which the program recognises that it runs as a watchdog.
const NAME: &str = "lock-watchdog";

/// The command gets SIGTERM this long before its lock expires, and is killed when the lock expires.
/// If the lock is lost earlier, the command still gets this time between the two signals.
pub(super) const NOTICE: Duration = Duration::from_millis(500);

/// The signals that would end the watchdog before the command. Signals of a terminal reach the
/// command directly, and have their usual effect there.
const CAUGHT: &[i32] = &[SIGALRM, SIGCHLD, SIGHUP, SIGINT, SIGQUIT, SIGTERM, SIGUSR1, SIGUSR2];

/// A running command, with its watchdog.
pub(super) struct Guarded {
    watchdog: Child,
}

impl Guarded {
    /// Starts the command. If it can't be run, the watchdog prints why, and exits with the code for
    /// that.
    pub(super) fn start(
        program: &OsStr,
        arguments: &[OsString],
        token: u64,
        is_json: bool,
    ) -> Result<Guarded, CliError> {
        // If the watchdog is killed, its children become children of this process.
        set_child_subreaper(Some(getpid())).map_err(cannot_run)?;
        let mut command = Command::new(THIS_PROGRAM);
        command.arg0(NAME).arg(process::id().to_string());
        command.arg(if is_json { "json" } else { "text" });
        command.arg(program).args(arguments).env("RAFT_LOCK_TOKEN", token.to_string());
        if !has_terminal() {
            // A signal to the group of raft-ctl doesn't reach the watchdog then.
            command.process_group(0);
        }
        Ok(Guarded { watchdog: child::spawn(&mut command)? })
    }

    /// Terminates the command, and everything that it has started.
    pub(super) fn terminate(&self) {
        let pid = Pid::from_child(&self.watchdog);
        // This fails only if it has exited. If it is stopped, it gets the signal when it continues.
        let _ = kill_process(pid, Signal::TERM);
        let _ = kill_process(pid, Signal::CONT);
    }

    /// The exit code of the command, once it has exited. After [`Self::terminate`], everything that
    /// it has started has exited, too.
    pub(super) fn ended(&mut self) -> Option<Exit> {
        let status = self.watchdog.try_wait().ok()??;
        if status.signal().is_some() {
            descendants::kill();
        }
        Some(exit_of(status))
    }

    /// Kills the command, and everything that it has started.
    pub(super) fn kill(mut self) {
        // It may have exited meanwhile.
        let _ = self.watchdog.kill();
        let _ = self.watchdog.wait();
        descendants::kill();
    }
}

/// Runs as a watchdog, if this process was started as one.
pub(crate) fn run() -> Option<ExitCode> {
    let mut arguments = env::args_os();
    if arguments.next()? != NAME {
        return None;
    }
    let parent = arguments.next()?.to_str()?.parse().ok().and_then(Pid::from_raw)?;
    let is_json = arguments.next()? == "json";
    let program = arguments.next()?;
    let arguments: Vec<OsString> = arguments.collect();
    let exit = guard(parent, &program, &arguments).unwrap_or_else(|error| {
        error.report(is_json);
        error.exit()
    });
    Some(exit.into())
}

/// Runs the command, and ends it if `parent` asks for that or has exited.
fn guard(parent: Pid, program: &OsStr, arguments: &[OsString]) -> Result<Exit, CliError> {
    // Sets the name that `killall` and `ps` see. If that fails, they see `exe`, the last part of
    // the path by which this process was started.
    let _ = fs::write("/proc/self/comm", NAME);
    // A signal that `nohup` ignores isn't caught, so that the command ignores it, too.
    let mut signals = Signals::new(unless_nohup(CAUGHT)).map_err(cannot_run)?;
    set_parent_process_death_signal(Some(Signal::TERM)).map_err(cannot_run)?;
    set_child_subreaper(Some(getpid())).map_err(cannot_run)?;
    let is_alone = || getppid() != Some(parent);
    if is_alone() {
        // raft-ctl was killed before this process asked for a signal.
        return Ok(Exit::Unknown);
    }
    let mut command = Command::new(program);
    command.args(arguments);
    if !has_terminal() {
        command.process_group(0);
    }
    let command = Pid::from_child(&child::spawn(&mut command)?);
    let mut exit = None;
    let mut is_ending = false;
    loop {
        let mut reap = || {
            descendants::reap(|pid, status| {
                if pid == command {
                    exit = Some(exit_of(status));
                }
            });
            exit
        };
        if let Some(exit) = reap()
            && (!is_ending || descendants::running().is_empty())
        {
            return Ok(exit);
        }
        let is_asked = signals.wait().any(|signal| signal == SIGTERM);
        if (is_asked || is_alone()) && !is_ending {
            is_ending = true;
            descendants::terminate();
        }
        if is_alone() {
            // Nothing keeps the lock alive any more.
            let deadline = Instant::now() + NOTICE;
            while !descendants::running().is_empty() && Instant::now() < deadline {
                reap();
                thread::sleep(POLL_INTERVAL);
            }
            descendants::kill();
            return Ok(reap().unwrap_or(Exit::Unknown));
        }
    }
}

/// Whether there is a terminal that sends signals to this process's session.
fn has_terminal() -> bool {
    File::open("/dev/tty").is_ok()
}
