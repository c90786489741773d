//! A child process of the supervisor: a node or a gate. The supervisor forwards the child's log
//! from a pipe, and receives its state as sd_notify(3) notifications.

use std::io::{self, BufRead, BufReader, PipeReader, Read, Write, pipe};
use std::mem;
use std::os::fd::OwnedFd;
use std::os::unix::process::CommandExt;
use std::process::{self, Command, ExitStatus};
use std::sync::mpsc::Sender;
use std::thread;

use raft_ops::daemon::{self, SUPERVISOR_PID_VARIABLE};
use rustix::process::{Pid, Signal, kill_process};
use socket2::{Domain, Socket, Type};

use super::events::SupervisorEvent;

/// Longer lines of a child's log are split into lines of this many bytes.
const MAX_LINE_BYTES: u64 = 64 << 10;

/// The maximum size of a child's sd_notify(3) notification.
const MAX_NOTIFICATION_BYTES: usize = 4096;

/// The state that a child last reported.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum ChildPhase {
    /// Also used during a reload, for which a gate may re-execute itself.
    Starting,
    Ready,
    Stopping,
}

/// The process of a node or a gate.
pub(super) struct ChildProcess {
    pub(super) pid: Pid,
    pub(super) phase: ChildPhase,
    /// Set when the process is reaped. From then on, its id may belong to another process.
    pub(super) status: Option<ExitStatus>,
    pub(super) is_output_closed: bool,
    /// Whether to send SIGHUP once the child is ready.
    is_reload_pending: bool,
}

impl ChildProcess {
    /// Spawns the command in its own process group, so that Ctrl-C on a terminal reaches it only
    /// through the supervisor. Its output goes to `log_writer`. The caller must reap the child.
    pub(super) fn spawn(
        mut command: Command,
        log_writer: impl Write + Send + 'static,
        event_tx: &Sender<SupervisorEvent>,
    ) -> io::Result<ChildProcess> {
        let (pipe_reader, pipe_writer) = pipe()?;
        let (notify_rx, notify_tx) = Socket::pair(Domain::UNIX, Type::SEQPACKET, None)?;
        command.env(SUPERVISOR_PID_VARIABLE, process::id().to_string());
        // systemd tracks the supervisor, not its children.
        command.env_remove("NOTIFY_SOCKET").env_remove("WATCHDOG_PID");
        daemon::inherit_journal_stream(&mut command, &pipe_writer);
        // The child receives its notification socket as standard input.
        command
            .stdin(OwnedFd::from(notify_tx))
            .stdout(pipe_writer.try_clone()?)
            .stderr(pipe_writer);
        let pid = Pid::from_child(&command.process_group(0).spawn()?);
        let child = ChildProcess {
            pid,
            phase: ChildPhase::Starting,
            status: None,
            is_output_closed: false,
            is_reload_pending: false,
        };

        let sender = event_tx.clone();
        let copy_log = move || {
            forward_output(pipe_reader, log_writer);
            // This fails only if the supervisor has exited.
            let _ = sender.send(SupervisorEvent::OutputClosed(pid));
        };
        let sender = event_tx.clone();
        let read_notifications = move || forward_notifications(notify_rx, pid, &sender);
        let named_thread = |name: &str| thread::Builder::new().name(name.to_owned());
        let spawn_result = named_thread("child's log").spawn(copy_log);
        let spawn_result =
            spawn_result.and_then(|_| named_thread("child notify").spawn(read_notifications));
        spawn_result.inspect_err(|_| child.send_signal(Signal::KILL))?;
        Ok(child)
    }

    /// Returns the exit status, once the child is reaped and all its output has been forwarded.
    pub(super) fn exit_status(&self) -> Option<ExitStatus> {
        self.status.filter(|_| self.is_output_closed)
    }

    /// Updates the phase from a notification. Returns whether a start or reload has just finished.
    pub(super) fn handle_notification(&mut self, notification: &str) -> bool {
        let contains = |expected| notification.lines().any(|line| line == expected);
        if contains("STOPPING=1") {
            self.phase = ChildPhase::Stopping;
        } else if contains("RELOADING=1") && self.phase == ChildPhase::Ready {
            self.phase = ChildPhase::Starting;
        }
        let became_ready = contains("READY=1") && self.phase != ChildPhase::Stopping;
        if became_ready {
            self.phase = ChildPhase::Ready;
            if mem::take(&mut self.is_reload_pending) {
                self.reload();
            }
        }
        became_ready
    }

    pub(super) fn reload(&mut self) {
        match self.phase {
            // The signal would kill a process that has no handler yet.
            ChildPhase::Starting => self.is_reload_pending = true,
            ChildPhase::Ready => self.send_signal(Signal::HUP),
            ChildPhase::Stopping => {}
        }
    }

    /// Sends SIGTERM, unless the child is already stopping: a service manager may have signalled
    /// all processes, and a second signal would cut the shutdown short.
    pub(super) fn stop(&self) {
        if self.phase != ChildPhase::Stopping {
            self.send_signal(Signal::TERM);
        }
    }

    /// Sends a signal, unless the process has been reaped.
    pub(super) fn send_signal(&self, signal: Signal) {
        if self.status.is_none() {
            // The process may have just exited, in which case it needs no signal.
            let _ = kill_process(self.pid, signal);
        }
    }
}

/// Copies a child's output line by line until EOF.
fn forward_output(output: PipeReader, mut log_writer: impl Write) {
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
        let _ = log_writer.write_all(&line);
    }
}

/// Turns each of a child's notifications into an event, until the child exits.
fn forward_notifications(mut notify_rx: Socket, pid: Pid, event_tx: &Sender<SupervisorEvent>) {
    let mut buffer = [0; MAX_NOTIFICATION_BYTES];
    while let Ok(length @ 1..) = notify_rx.read(&mut buffer) {
        let notification = String::from_utf8_lossy(&buffer[..length]).into_owned();
        if event_tx.send(SupervisorEvent::Notification(pid, notification)).is_err() {
            return;
        }
    }
}
