//! Finds, terminates and kills the processes that descend from this one.
//!
//! They are found by their parents, not by their process group, because `timeout`, `sudo` and
//! shells with job control start new groups. This process must be a subreaper, so that it becomes
//! the parent of those whose own parent has exited.

use std::fs;
use std::os::unix::process::ExitStatusExt;
use std::process::ExitStatus;
use std::thread;
use std::time::{Duration, Instant};

use raft_ctl_core::commands::child::POLL_INTERVAL;
use raft_ctl_core::output;
use rustix::io::Errno;
use rustix::process::{Pid, Signal, WaitOptions, getpid, kill_process, wait};

/// The time in which the kernel normally kills everything that it can.
const KILL_TIME: Duration = Duration::from_millis(500);

struct Process {
    pid: Pid,
    parent: Option<Pid>,
    /// `None` if it belongs to another container.
    session: Option<Pid>,
}

impl Process {
    /// Parses a line of `/proc/PID/stat`. Returns `None` for a process that has exited, too.
    fn read(line: &str) -> Option<Process> {
        let pid = |field: &str| field.parse().ok().and_then(Pid::from_raw);
        let (own, rest) = line.split_once(' ')?;
        // The name, in parentheses, can hold anything.
        let mut fields = rest.rsplit_once(") ")?.1.split(' ');
        let state = fields.next()?;
        let parent = fields.next()?;
        let _group = fields.next()?;
        let session = fields.next()?;
        let own = pid(own)?;
        let runs = !["Z", "X"].contains(&state);
        runs.then(|| Process { pid: own, parent: pid(parent), session: pid(session) })
    }
}

/// The descendants of this process, parents before their children. Those that have left its
/// session, as daemons do, aren't included: they are meant to continue.
pub(super) fn running() -> Vec<Pid> {
    let files = fs::read_dir("/proc").into_iter().flatten().flatten();
    let lines = files.filter_map(|file| fs::read(file.path().join("stat")).ok());
    let all: Vec<Process> =
        lines.filter_map(|line| Process::read(&String::from_utf8_lossy(&line))).collect();
    let own = all.iter().find(|process| process.pid == getpid());
    let session = own.and_then(|own| own.session);
    let mut found = vec![getpid()];
    let mut next = 0;
    while let Some(parent) = found.get(next).copied() {
        let is_child =
            |process: &&Process| process.parent == Some(parent) && process.session == session;
        found.extend(all.iter().filter(is_child).map(|process| process.pid));
        next += 1;
    }
    found.split_off(1)
}

/// Sends SIGTERM to each descendant once.
pub(super) fn terminate() {
    // All are stopped first. Otherwise one could start another process before it gets its signal,
    // and the processes that it starts to clean up would get SIGTERM, too.
    let mut found: Vec<Pid> = Vec::new();
    let mut is_denied = false;
    loop {
        let new: Vec<Pid> = running().into_iter().filter(|pid| !found.contains(pid)).collect();
        if new.is_empty() {
            break;
        }
        for pid in new {
            is_denied |= kill_process(pid, Signal::STOP) == Err(Errno::PERM);
            found.push(pid);
        }
    }
    // Parents come last, so that they don't see their children stopped. A process that has exited
    // needs no signal.
    for pid in found.into_iter().rev() {
        let _ = kill_process(pid, Signal::TERM);
        let _ = kill_process(pid, Signal::CONT);
    }
    if is_denied {
        output::note(
            "the command runs as another user and can't be terminated: waiting until it ends",
        );
    }
}

/// Kills all descendants, and waits until they have exited. Gives up if all that are left belong to
/// another user.
pub(super) fn kill() {
    let deadline = Instant::now() + KILL_TIME;
    loop {
        reap(|_, _| {});
        let left = running();
        if left.is_empty() {
            return;
        }
        // This process becomes the parent of a killed process's children, so the next round finds
        // them.
        let denied = |pid: &Pid| kill_process(*pid, Signal::KILL) == Err(Errno::PERM);
        let denied = left.iter().filter(|pid| denied(pid)).count();
        if denied == left.len() && Instant::now() >= deadline {
            output::note(
                "the command runs as another user and can't be killed: it is still running",
            );
            return;
        }
        thread::sleep(POLL_INTERVAL);
    }
}

/// Collects the exit status of each child that has exited.
pub(super) fn reap(mut ended: impl FnMut(Pid, ExitStatus)) {
    loop {
        match wait(WaitOptions::NOHANG) {
            Ok(Some((pid, status))) => ended(pid, ExitStatus::from_raw(status.as_raw())),
            Err(Errno::INTR) => {}
            // None has exited, or there are none.
            Ok(None) | Err(_) => return,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_name_of_a_process_can_hold_anything() {
        let process = Process::read("812 (a) S 1 (b)) T 77 812 5 0 -1 4194560").unwrap();
        let pid = |number| Pid::from_raw(number);
        let found = (Some(process.pid), process.parent, process.session);
        assert_eq!(found, (pid(812), pid(77), pid(5)));
        assert!(Process::read("812 (sh) Z 77 812 5 0 -1 4194560").is_none(), "it has ended");
    }
}
