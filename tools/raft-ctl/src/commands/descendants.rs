//! Finds, terminates and kills the descendants of this process.
//!
//! Descendants are found through their parent PIDs rather than their process group, because
//! `timeout`, `sudo` and shells with job control start new groups. This process must be a
//! subreaper, so that orphaned descendants are reparented to it.

use std::fs;
use std::os::unix::process::ExitStatusExt;
use std::process::ExitStatus;
use std::thread;
use std::time::{Duration, Instant};

use raft_ctl_core::commands::child::POLL_INTERVAL;
use raft_ctl_core::output;
use rustix::io::Errno;
use rustix::process::{Pid, Signal, WaitOptions, getpid, kill_process, wait};

/// How long the kernel normally needs to kill every process that it can.
const KILL_TIMEOUT: Duration = Duration::from_millis(500);

struct ProcessStat {
    pid: Pid,
    parent: Option<Pid>,
    /// `None` if the session belongs to another container.
    session: Option<Pid>,
}

impl ProcessStat {
    /// Parses the contents of `/proc/PID/stat`. Returns `None` if it is malformed, or if the
    /// process has exited.
    fn parse(line: &str) -> Option<ProcessStat> {
        let parse_pid = |field: &str| field.parse().ok().and_then(Pid::from_raw);
        let (pid, rest) = line.split_once(' ')?;
        // The parenthesized process name can contain any character.
        let mut fields = rest.rsplit_once(") ")?.1.split(' ');
        let state = fields.next()?;
        let parent = fields.next()?;
        let _group = fields.next()?;
        let session = fields.next()?;
        let pid = parse_pid(pid)?;
        // Z is a zombie, and X is a dead process.
        let is_running = !["Z", "X"].contains(&state);
        is_running.then(|| ProcessStat {
            pid,
            parent: parse_pid(parent),
            session: parse_pid(session),
        })
    }
}

/// Returns the descendants of this process, parents before children. Processes that have left its
/// session, such as daemons, are excluded, because they are meant to keep running.
pub(super) fn list_running() -> Vec<Pid> {
    let entries = fs::read_dir("/proc").into_iter().flatten().flatten();
    let lines = entries.filter_map(|file| fs::read(file.path().join("stat")).ok());
    let processes: Vec<ProcessStat> =
        lines.filter_map(|line| ProcessStat::parse(&String::from_utf8_lossy(&line))).collect();
    let this_process = processes.iter().find(|process| process.pid == getpid());
    let session = this_process.and_then(|this_process| this_process.session);
    let mut descendants = vec![getpid()];
    let mut index = 0;
    while let Some(parent) = descendants.get(index).copied() {
        let is_child =
            |process: &&ProcessStat| process.parent == Some(parent) && process.session == session;
        descendants.extend(processes.iter().filter(is_child).map(|process| process.pid));
        index += 1;
    }
    // The first element is this process itself.
    descendants.split_off(1)
}

/// Sends SIGTERM to each descendant once.
pub(super) fn terminate_all() {
    // Suspend all descendants first, so that the set is fixed. Otherwise one could spawn a process
    // that the scan misses. Rescanning after SIGTERM is no alternative: it would also terminate the
    // processes that were spawned to clean up.
    let mut stopped_pids: Vec<Pid> = Vec::new();
    let mut is_denied = false;
    loop {
        let new_pids: Vec<Pid> =
            list_running().into_iter().filter(|pid| !stopped_pids.contains(pid)).collect();
        if new_pids.is_empty() {
            break;
        }
        for pid in new_pids {
            is_denied |= kill_process(pid, Signal::STOP) == Err(Errno::PERM);
            stopped_pids.push(pid);
        }
    }
    // Parents come last, so that they don't see their children stopped. A process that has exited
    // needs no signal.
    for pid in stopped_pids.into_iter().rev() {
        let _ = kill_process(pid, Signal::TERM);
        let _ = kill_process(pid, Signal::CONT);
    }
    if is_denied {
        output::print_note(
            "the command runs as another user and can't be terminated: waiting until it exits",
        );
    }
}

/// Kills all descendants, and waits until they have exited. Gives up if all remaining ones belong
/// to another user.
pub(super) fn kill_all() {
    let deadline = Instant::now() + KILL_TIMEOUT;
    loop {
        reap_children(|_, _| {});
        let remaining_pids = list_running();
        if remaining_pids.is_empty() {
            return;
        }
        // This process becomes the parent of a killed process's children, so the next round finds
        // them.
        let is_kill_denied = |pid: &Pid| kill_process(*pid, Signal::KILL) == Err(Errno::PERM);
        let denied_count = remaining_pids.iter().filter(|pid| is_kill_denied(pid)).count();
        if denied_count == remaining_pids.len() && Instant::now() >= deadline {
            output::print_note(
                "the command runs as another user and can't be killed: it is still running",
            );
            return;
        }
        thread::sleep(POLL_INTERVAL);
    }
}

/// Collects the exit status of each child that has exited.
pub(super) fn reap_children(mut on_exit: impl FnMut(Pid, ExitStatus)) {
    loop {
        match wait(WaitOptions::NOHANG) {
            Ok(Some((pid, status))) => on_exit(pid, ExitStatus::from_raw(status.as_raw())),
            Err(Errno::INTR) => {}
            // No child has exited, or there are no children.
            Ok(None) | Err(_) => return,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn process_name_may_contain_spaces_and_parentheses() {
        let process = ProcessStat::parse("812 (a) S 1 (b)) T 77 812 5 0 -1 4194560").unwrap();
        let pid = |raw| Pid::from_raw(raw);
        let actual = (Some(process.pid), process.parent, process.session);
        assert_eq!(actual, (pid(812), pid(77), pid(5)));
        assert!(
            ProcessStat::parse("812 (sh) Z 77 812 5 0 -1 4194560").is_none(),
            "a zombie isn't running"
        );
    }
}
