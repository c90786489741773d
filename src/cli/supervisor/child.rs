//! A node or a gate in its own process.

use std::io::{self, BufRead, BufReader, PipeReader, Read, Write, pipe};
use std::mem;
use std::os::fd::OwnedFd;
use std::os::unix::process::CommandExt;
use std::process::{self, Command, ExitStatus};
use std::sync::mpsc::Sender;
use std::thread;

use raft_ops::daemon::{self, SUPERVISOR_VARIABLE};
use rustix::process::{Pid, Signal, kill_process};
use socket2::{Domain, Socket, Type};

use super::events::Event;

/// Longer lines of a child's log are split into lines of this many bytes.
const MAX_LINE_BYTES: u64 = 64 << 10;

/// The longest report of a child.
const MAX_REPORT_BYTES: usize = 4096;

/// What a child has last reported.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum ChildPhase {
    /// Also during a reload, for which a gate may execute its program again.
    Starting,
    Ready,
    Stopping,
}

/// The process of a node or a gate.
pub(super) struct Child {
    pub(super) pid: Pid,
    pub(super) phase: ChildPhase,
    /// Set when the process is reaped. From then on, its id may belong to another process.
    pub(super) status: Option<ExitStatus>,
    pub(super) has_log_ended: bool,
    /// Whether it gets SIGHUP once it is ready.
    is_reload_due: bool,
}

impl Child {
    /// Starts the program in its own process group, so that Ctrl-C on a terminal reaches it only
    /// through the supervisor. Its output goes to `lines`. The caller must reap it.
    pub(super) fn start(
        mut command: Command,
        lines: impl Write + Send + 'static,
        events: &Sender<Event>,
    ) -> io::Result<Child> {
        let (output, input) = pipe()?;
        let (reports, reporter) = Socket::pair(Domain::UNIX, Type::SEQPACKET, None)?;
        command.env(SUPERVISOR_VARIABLE, process::id().to_string());
        // The service is this process, and not one of its children.
        command.env_remove("NOTIFY_SOCKET").env_remove("WATCHDOG_PID");
        daemon::pass_on_journal(&mut command, &input);
        command.stdin(OwnedFd::from(reporter)).stdout(input.try_clone()?).stderr(input);
        let pid = Pid::from_child(&command.process_group(0).spawn()?);
        let child = Child {
            pid,
            phase: ChildPhase::Starting,
            status: None,
            has_log_ended: false,
            is_reload_due: false,
        };

        let sender = events.clone();
        let copy_log = move || {
            follow(output, lines);
            // This fails only if the supervisor has ended.
            let _ = sender.send(Event::LogEnded(pid));
        };
        let sender = events.clone();
        let read_reports = move || forward_reports(reports, pid, &sender);
        let named = |name: &str| thread::Builder::new().name(name.to_owned());
        let followed = named("child's log").spawn(copy_log);
        let followed = followed.and_then(|_| named("child's reports").spawn(read_reports));
        followed.inspect_err(|_| child.signal(Signal::KILL))?;
        Ok(child)
    }

    /// How it has ended, once all of its output is in the log, too.
    pub(super) fn end(&self) -> Option<ExitStatus> {
        self.status.filter(|_| self.has_log_ended)
    }

    /// Takes note of a report. Returns whether it says that a start or a reload is finished.
    pub(super) fn note(&mut self, report: &str) -> bool {
        let says = |wanted| report.lines().any(|line| line == wanted);
        if says("STOPPING=1") {
            self.phase = ChildPhase::Stopping;
        } else if says("RELOADING=1") && self.phase == ChildPhase::Ready {
            self.phase = ChildPhase::Starting;
        }
        let is_ready = says("READY=1") && self.phase != ChildPhase::Stopping;
        if is_ready {
            self.phase = ChildPhase::Ready;
            if mem::take(&mut self.is_reload_due) {
                self.reload();
            }
        }
        is_ready
    }

    pub(super) fn reload(&mut self) {
        match self.phase {
            // The signal would kill a process that has no handler yet.
            ChildPhase::Starting => self.is_reload_due = true,
            ChildPhase::Ready => self.signal(Signal::HUP),
            ChildPhase::Stopping => {}
        }
    }

    /// Asks it to stop, unless it does already: a service manager may have signalled all processes,
    /// and a second signal would cut the shutdown short.
    pub(super) fn stop(&self) {
        if self.phase != ChildPhase::Stopping {
            self.signal(Signal::TERM);
        }
    }

    /// Sends a signal, unless the process has ended.
    pub(super) fn signal(&self, signal: Signal) {
        if self.status.is_none() {
            // The process may have ended a moment ago. Then it needs no signal.
            let _ = kill_process(self.pid, signal);
        }
    }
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

/// Turns each report of a child into an event, until the child has ended.
fn forward_reports(mut reports: Socket, pid: Pid, events: &Sender<Event>) {
    let mut buffer = [0; MAX_REPORT_BYTES];
    while let Ok(length @ 1..) = reports.read(&mut buffer) {
        let report = String::from_utf8_lossy(&buffer[..length]).into_owned();
        if events.send(Event::Reported(pid, report)).is_err() {
            return;
        }
    }
}
