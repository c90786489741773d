//! Starts the gate, and restarts it. A gate keeps no data, so its end needn't cost the cluster a node.

use std::process::ExitStatus;
use std::thread;
use std::time::{Duration, Instant};

use log::{error, info, log, warn};
use raft_model::log_target;
use rustix::process::Signal;

use super::child::{Child, ChildPhase};
use super::events::Event;
use super::own_cluster::OwnCluster;
use super::{Supervisor, own_cluster};
use crate::exit;

/// What its lines in the log begin with.
const LABEL: &str = "gate";

/// The pause before a gate is started again.
const RESTART_PAUSE: Duration = Duration::from_secs(1);

/// The state of the gate.
#[derive(Default)]
pub(super) struct Gate {
    pub(super) child: Option<Child>,
    /// Whether it has ever listened for clients.
    pub(super) has_served: bool,
    /// When to start it again or, while it runs, by when it must feed the watchdog.
    pub(super) due: Option<Instant>,
}

impl Supervisor<'_> {
    /// Whether a gate is wanted, and hasn't listened yet.
    pub(super) const fn waits_for_gate(&self) -> bool {
        self.plan.gate.is_some() && !self.gate.has_served
    }

    /// Starts the gate, if one is wanted and none runs.
    pub(super) fn start_gate(&mut self) {
        let Some(directory) = self.plan.node_directory() else { return self.launch_gate(None) };
        // A thread reads the directory, so that a stalled disk doesn't keep signals from being handled.
        let to = self.sender.clone();
        let read = move || {
            // This fails only if the supervisor has ended.
            let _ = to.send(Event::OwnCluster(own_cluster::read(&directory)));
        };
        if let Err(error) = thread::Builder::new().name("own cluster".to_owned()).spawn(read) {
            error!(target: log_target::CLI, reason = "no thread can be started", error:%; "not_started");
            self.gate_failed(exit::UNAVAILABLE);
        }
    }

    /// Starts the process of a gate that uses only this cluster, or else the first one that serves it.
    pub(super) fn launch_gate(&mut self, cluster: Option<OwnCluster>) {
        let Some(program) = &self.plan.gate else { return };
        if self.gate.child.is_some() || self.is_stopping() {
            return;
        }
        self.gate.due = None;
        let lines = self.log.lines_of(self.plan.loaded.config.nodes.len(), LABEL);
        match Child::start(self.plan.gate_command(program, cluster), lines, &self.sender) {
            Ok(child) => {
                info!(target: log_target::CLI, process = child.pid.as_raw_pid(); "gate_started");
                self.gate.child = Some(child);
            }
            Err(error) => {
                error!(target: log_target::CLI, program:% = program.display(), error:%; "gate_not_started");
                self.gate_failed(exit::UNAVAILABLE);
            }
        }
    }

    /// Any report of a gate that listens shows that its event loop turns.
    pub(super) fn gate_reported(&mut self, phase: ChildPhase) {
        self.gate.has_served |= phase != ChildPhase::Starting;
        let timeout = self.watchdog.filter(|_| phase == ChildPhase::Ready);
        self.gate.due = timeout.map(|timeout| Instant::now() + timeout);
    }

    /// Does what is due at [`Gate::due`].
    pub(super) fn gate_timed_out(&mut self) {
        self.gate.due = None;
        match self.gate.child {
            Some(_) => self.kill_gate("it didn't feed the watchdog"),
            None => self.start_gate(),
        }
    }

    /// Lets the gate execute its program again. One that is starting has just done so.
    pub(super) fn upgrade_gate(&self) {
        if let Some(child) =
            self.gate.child.as_ref().filter(|child| child.phase == ChildPhase::Ready)
        {
            child.signal(Signal::USR2);
        }
    }

    pub(super) fn kill_gate(&self, reason: &str) {
        if let Some(child) = &self.gate.child {
            warn!(target: log_target::CLI, reason; "gate_killed");
            child.signal(Signal::KILL);
        }
    }

    pub(super) fn gate_ended(&mut self, status: ExitStatus) {
        self.gate.child = None;
        let (code, how) = self.judge(status);
        log!(target: log_target::CLI, self.level_of_end(code), how; "gate_ended");
        if self.is_stopping() {
            self.set_exit(code);
            self.stop_next();
        } else {
            self.gate_failed(code);
        }
    }

    /// A gate that has never served is probably set up wrongly, so the whole start fails.
    fn gate_failed(&mut self, code: u8) {
        if self.gate.has_served {
            self.gate.due = Some(Instant::now() + RESTART_PAUSE);
            return;
        }
        let hint =
            "the gate takes its options from [Gate], for example --set Gate.Redis=127.0.0.1:6390";
        error!(target: log_target::CLI, reason = "the gate has failed", hint; "not_started");
        self.set_exit(code);
        self.stop();
    }
}
