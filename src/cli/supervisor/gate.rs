//! Starts and restarts the gate. A gate stores no data, so its failure needn't take a node down.

use std::process::ExitStatus;
use std::thread;
use std::time::{Duration, Instant};

use raft_model::events::{SupervisorLogEvent, log_event};
use rustix::process::Signal;

use super::child::{ChildPhase, ChildProcess};
use super::cluster_identity::ClusterIdentity;
use super::events::SupervisorEvent;
use super::{Supervisor, cluster_identity};
use crate::exit;

/// The prefix of the gate's log lines.
const LOG_LABEL: &str = "gate";

const RESTART_DELAY: Duration = Duration::from_secs(1);

/// The state of the supervised gate process.
#[derive(Default)]
pub(super) struct GateState {
    pub(super) child: Option<ChildProcess>,
    /// Whether the gate has ever listened for clients.
    pub(super) has_served: bool,
    /// When to restart the gate or, while it is running, its watchdog deadline.
    pub(super) deadline: Option<Instant>,
}

impl Supervisor<'_> {
    /// Whether a gate was requested and hasn't started listening yet.
    pub(super) const fn is_waiting_for_gate(&self) -> bool {
        self.plan.gate_executable.is_some() && !self.gate.has_served
    }

    /// Starts the gate, if one was requested and none is running. If a single node with a data
    /// directory is supervised, its cluster identity is read first, and the resulting event leads
    /// to `spawn_gate`.
    pub(super) fn start_gate(&mut self) {
        let Some(directory) = self.plan.node_directory() else { return self.spawn_gate(None) };
        // A thread reads the directory, so that a stalled disk doesn't keep signals from being handled.
        let event_tx = self.event_tx.clone();
        let read_identity = move || {
            // This fails only if the supervisor has exited.
            let _ = event_tx
                .send(SupervisorEvent::ClusterIdentified(cluster_identity::read(&directory)));
        };
        if let Err(error) =
            thread::Builder::new().name("cluster identity".to_owned()).spawn(read_identity)
        {
            log_event!(SupervisorLogEvent::NotStarted; reason = "no thread can be started",
                error:%);
            self.handle_gate_failure(exit::UNAVAILABLE);
        }
    }

    /// Spawns a gate that is pinned to `cluster` or, if that is `None`, to the first cluster that
    /// serves it.
    pub(super) fn spawn_gate(&mut self, cluster: Option<ClusterIdentity>) {
        let Some(program) = &self.plan.gate_executable else { return };
        if self.gate.child.is_some() || self.is_stopping() {
            return;
        }
        self.gate.deadline = None;
        // The index selects the label's color: the first one after those of the nodes.
        let log_writer = self.log.child_writer(self.plan.loaded.config.nodes.len(), LOG_LABEL);
        match ChildProcess::spawn(
            self.plan.gate_command(program, cluster),
            log_writer,
            &self.event_tx,
        ) {
            Ok(child) => {
                log_event!(SupervisorLogEvent::GateStarted; process = child.pid.as_raw_pid());
                self.gate.child = Some(child);
            }
            Err(error) => {
                log_event!(SupervisorLogEvent::GateNotStarted; program:% = program.display(),
                    error:%);
                self.handle_gate_failure(exit::UNAVAILABLE);
            }
        }
    }

    /// Resets the watchdog: any notification from a listening gate shows that its event loop is
    /// running.
    pub(super) fn handle_gate_notification(&mut self, phase: ChildPhase) {
        self.gate.has_served |= phase != ChildPhase::Starting;
        let timeout = self.watchdog_timeout.filter(|_| phase == ChildPhase::Ready);
        self.gate.deadline = timeout.map(|timeout| Instant::now() + timeout);
    }

    /// Kills or restarts the gate when [`GateState::deadline`] has passed.
    pub(super) fn handle_gate_timeout(&mut self) {
        self.gate.deadline = None;
        match self.gate.child {
            Some(_) => self.kill_gate("it didn't feed the watchdog"),
            None => self.start_gate(),
        }
    }

    /// Makes the gate re-execute itself. A gate that is still starting has just done so.
    pub(super) fn upgrade_gate(&self) {
        if let Some(child) =
            self.gate.child.as_ref().filter(|child| child.phase == ChildPhase::Ready)
        {
            child.send_signal(Signal::USR2);
        }
    }

    pub(super) fn kill_gate(&self, reason: &str) {
        if let Some(child) = &self.gate.child {
            log_event!(SupervisorLogEvent::GateKilled; reason);
            child.send_signal(Signal::KILL);
        }
    }

    pub(super) fn handle_gate_exit(&mut self, status: ExitStatus) {
        self.gate.child = None;
        let (code, description) = self.classify_exit(status);
        log_event!(SupervisorLogEvent::GateEnded, level: self.exit_log_level(code);
            how = description);
        if self.is_stopping() {
            self.record_exit_code(code);
            self.stop_gate_or_nodes();
        } else {
            self.handle_gate_failure(code);
        }
    }

    /// Schedules a restart. But a gate that has never served is probably misconfigured, so then the
    /// whole startup fails.
    fn handle_gate_failure(&mut self, code: u8) {
        if self.gate.has_served {
            self.gate.deadline = Some(Instant::now() + RESTART_DELAY);
            return;
        }
        let hint =
            "the gate takes its options from [Gate], for example --set Gate.Redis=127.0.0.1:6390";
        log_event!(SupervisorLogEvent::NotStarted; reason = "the gate has failed", hint);
        self.record_exit_code(code);
        self.start_shutdown();
    }
}
