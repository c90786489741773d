//! The supervisor for `--all`, `--gate` and `--single`. It runs nodes and a gate as child
//! processes, and merges their logs.
//!
//! The supervisor exits when its last node does, with that node's exit code. So a service manager
//! or container engine can treat a node with a gate like a plain node.

mod announcements;
mod child;
mod cluster_identity;
mod discovery;
mod events;
mod gate;
mod plan;
mod readiness;

use std::os::unix::process::ExitStatusExt;
use std::process::ExitStatus;
use std::sync::mpsc::{Receiver, Sender};
use std::time::{Duration, Instant};
use std::{slice, thread};

use child::{ChildPhase, ChildProcess};
use discovery::LocalNodes;
pub(crate) use events::EventChannel;
use events::SupervisorEvent;
use gate::GateState;
use log::Level;
pub(crate) use plan::LaunchPlan;
use raft_model::NodeId;
use raft_model::events::{SupervisorLogEvent, log_event};
use raft_ops::config::NodeConfig;
use raft_ops::daemon::{self, LogHandle, SIGNAL_DEBOUNCE, ServiceManager};
use readiness::{Readiness, ReadinessProbe};
use rustix::process::{Pid, Signal, WaitOptions, wait};
use signal_hook::consts::{SIGCHLD, SIGHUP, SIGINT, SIGTERM, SIGUSR2};

use super::{exit, local_host};

/// How long a stopping child may exceed its own timeouts before it is killed.
const STOP_GRACE_PERIOD: Duration = Duration::from_secs(5);

/// Runs the processes in `plan` until all have exited. Returns the exit code.
pub(crate) fn run(plan: &LaunchPlan<'_>, log: &LogHandle, events: EventChannel) -> u8 {
    if plan.is_terse {
        for warning in raft_server::durability_warnings(&plan.loaded.config) {
            log.queue().print_with_level(Level::Warn, &format!("WARNING {warning}\n"));
        }
    }
    let mut service_manager = ServiceManager::from_env();
    let watchdog_timeout =
        if plan.node.is_some() { service_manager.take_watchdog_timeout() } else { None };
    let mut supervisor = Supervisor {
        plan,
        log,
        event_tx: events.sender,
        service_manager,
        watchdog_timeout,
        is_resolving_nodes: false,
        nodes: Vec::new(),
        gate: GateState::default(),
        readiness_probe: plan
            .args
            .runs_cluster()
            .then(|| ReadinessProbe::new(plan.loaded, &log.queue())),
        pending_announcement: None,
        last_exited_node: None,
        has_terminal: daemon::stderr_is_terminal(),
        signalled_at: None,
        kill_deadline: None,
        exit_code: exit::CLEAN,
    };
    match &plan.node {
        Some(node) => supervisor.start_nodes(slice::from_ref(node)),
        None => supervisor.resolve_nodes(),
    }
    supervisor.run_event_loop(&events.receiver);
    supervisor.exit_code
}

struct Supervisor<'a> {
    plan: &'a LaunchPlan<'a>,
    log: &'a LogHandle,
    event_tx: Sender<SupervisorEvent>,
    service_manager: ServiceManager,
    /// The timeout of systemd's watchdog, if there is only one node (`plan.node`), which then feeds
    /// the watchdog. The gate has the same timeout.
    watchdog_timeout: Option<Duration>,
    /// True until the nodes of this host are known.
    is_resolving_nodes: bool,
    /// The nodes that haven't exited.
    nodes: Vec<(NodeConfig, ChildProcess)>,
    gate: GateState,
    /// Detects when the cluster is ready. `None` when running one member of a cluster, since that
    /// node reports its own readiness.
    readiness_probe: Option<ReadinessProbe>,
    /// A probe result that is held back while the gate is starting.
    pending_announcement: Option<Readiness>,
    /// The last node that exited while others kept running.
    last_exited_node: Option<NodeId>,
    /// Whether standard error was a terminal at the start.
    has_terminal: bool,
    /// When the first shutdown signal arrived.
    signalled_at: Option<Instant>,
    /// During shutdown, the deadline after which the stopping children are killed.
    kill_deadline: Option<Instant>,
    exit_code: u8,
}

impl Supervisor<'_> {
    /// Resolves the host names on another thread, so that the supervisor can handle signals
    /// meanwhile.
    fn resolve_nodes(&mut self) {
        let config = self.plan.loaded.config.clone();
        let path = self.plan.args.config_path();
        let (event_tx, output) = (self.event_tx.clone(), self.log.queue());
        let resolve = move || {
            let local_nodes = discovery::find_local_nodes(&config);
            local_host::warn_if_unreachable(&path, &config, &local_nodes.nodes, &output);
            // This fails only if the supervisor has exited.
            let _ = event_tx.send(SupervisorEvent::NodesResolved(local_nodes));
        };
        match thread::Builder::new().name("host names".to_owned()).spawn(resolve) {
            Ok(_) => self.is_resolving_nodes = true,
            Err(error) => {
                log_event!(SupervisorLogEvent::NotStarted; reason = "no thread can be started",
                    error:%);
                self.record_exit_code(exit::UNAVAILABLE);
            }
        }
    }

    fn handle_local_nodes(&mut self, local_nodes: &LocalNodes) {
        self.is_resolving_nodes = false;
        match local_nodes.check_can_start(&self.plan.loaded.config, &self.log.queue()) {
            Ok(()) => self.start_nodes(&local_nodes.nodes),
            Err(code) => self.record_exit_code(code),
        }
    }

    fn start_nodes(&mut self, nodes: &[NodeConfig]) {
        for (index, node) in nodes.iter().enumerate() {
            let output = self.log.child_writer(index, &node.label);
            let command = self.plan.node_command(node);
            match command.and_then(|command| ChildProcess::spawn(command, output, &self.event_tx)) {
                Ok(child) => {
                    let process = child.pid.as_raw_pid();
                    log_event!(SupervisorLogEvent::Started; node:% = node.id, label = node.label,
                        process);
                    self.nodes.push((node.clone(), child));
                }
                Err(error) => {
                    log_event!(SupervisorLogEvent::NotStarted; node:% = node.id,
                        label = node.label, error:%);
                    self.record_exit_code(exit::UNAVAILABLE);
                    self.start_shutdown();
                    return;
                }
            }
        }
        match self.readiness_probe {
            Some(_) => self.probe_readiness(),
            // The gate can use the other nodes while the local node loads its data.
            None => self.start_gate(),
        }
    }

    /// Handles events until all children have exited.
    fn run_event_loop(&mut self, events: &Receiver<SupervisorEvent>) {
        while self.is_resolving_nodes || self.children_mut().next().is_some() {
            match events.recv_timeout(self.max_wait()) {
                Ok(SupervisorEvent::Signal(SIGCHLD)) => self.reap_children(),
                Ok(SupervisorEvent::Signal(SIGUSR2)) => self.upgrade_gate(),
                Ok(SupervisorEvent::Signal(signal)) => self.handle_signal(signal),
                Ok(SupervisorEvent::NodesResolved(local_nodes)) => {
                    self.handle_local_nodes(&local_nodes)
                }
                Ok(SupervisorEvent::ClusterIdentified(cluster)) => self.spawn_gate(cluster),
                Ok(SupervisorEvent::Notification(pid, notification)) => {
                    self.handle_notification(pid, &notification)
                }
                Ok(SupervisorEvent::OutputClosed(pid)) => {
                    if let Some(child) = self.child_mut(pid) {
                        child.is_output_closed = true;
                    }
                }
                Ok(SupervisorEvent::ProbeResult(generation, readiness)) => {
                    self.handle_probe_result(generation, readiness)
                }
                // The channel can't be disconnected, since the supervisor holds a sender.
                Err(_) => self.handle_timeout(),
            }
            self.remove_exited_children();
            self.service_manager.feed_watchdog();
        }
    }

    /// How long to wait for the next event.
    fn max_wait(&self) -> Duration {
        let deadline = self.kill_deadline.or(self.gate.deadline);
        let remaining = deadline.map(|deadline| deadline.saturating_duration_since(Instant::now()));
        remaining.into_iter().chain(self.service_manager.max_wait()).min().unwrap_or(Duration::MAX)
    }

    fn handle_timeout(&mut self) {
        let now = Instant::now();
        match (self.kill_deadline, self.gate.deadline) {
            (Some(kill_deadline), _) if kill_deadline <= now => {
                // A process that survives this is waiting for a disk. It is killed again later.
                self.kill_deadline = Some(now + STOP_GRACE_PERIOD);
                match self.gate.child {
                    Some(_) => self.kill_gate("it didn't stop in time"),
                    None => self.kill_nodes("they didn't stop in time"),
                }
            }
            (None, Some(deadline)) if deadline <= now => self.handle_gate_timeout(),
            _ => {}
        }
    }

    fn children_mut(&mut self) -> impl Iterator<Item = &mut ChildProcess> {
        self.nodes.iter_mut().map(|(_, child)| child).chain(&mut self.gate.child)
    }

    fn child_mut(&mut self, pid: Pid) -> Option<&mut ChildProcess> {
        self.children_mut().find(|child| child.pid == pid)
    }

    /// Reaps all processes that have exited. As PID 1 in a container, the supervisor also inherits
    /// orphans, which would otherwise remain zombies.
    fn reap_children(&mut self) {
        while let Ok(Some((pid, status))) = wait(WaitOptions::NOHANG) {
            if let Some(child) = self.child_mut(pid) {
                child.status.get_or_insert(ExitStatus::from_raw(status.as_raw()));
            }
        }
    }

    /// Handles an `sd_notify` message from a child.
    fn handle_notification(&mut self, pid: Pid, notification: &str) {
        let Some(child) = self.child_mut(pid) else { return };
        let became_ready = child.handle_notification(notification);
        match &self.gate.child {
            Some(gate) if gate.pid == pid => self.handle_gate_notification(gate.phase),
            _ if self.plan.node.is_some() => self.service_manager.forward(notification),
            _ => {}
        }
        if became_ready {
            self.notify_if_ready();
            self.announce_readiness();
        }
    }

    /// Notifies systemd once all children have started.
    fn notify_if_ready(&mut self) {
        let are_nodes_ready = self.nodes.iter().all(|(_, child)| child.phase == ChildPhase::Ready);
        if are_nodes_ready && !self.is_waiting_for_gate() && !self.is_stopping() {
            self.service_manager.notify_ready();
        }
    }

    fn handle_signal(&mut self, signal: i32) {
        // SIGHUP also arrives when the terminal is closed. Then it stops the children, because Ctrl-C
        // can't stop them any more.
        let is_terminal_closed = self.has_terminal && !daemon::stderr_is_terminal();
        match self.signalled_at {
            _ if signal == SIGHUP && !is_terminal_closed => {
                log_event!(SupervisorLogEvent::Reload);
                self.children_mut().for_each(ChildProcess::reload);
            }
            None => {
                self.signalled_at = Some(Instant::now());
                if self.has_terminal {
                    self.log.print("SHUTTING DOWN, PLEASE WAIT FOR FULL STOP\n");
                }
                self.start_shutdown();
            }
            Some(first_signal_at) if first_signal_at.elapsed() < SIGNAL_DEBOUNCE => {}
            Some(_) => {
                let reason = "a second signal arrived";
                self.kill_gate(reason);
                self.kill_nodes(reason);
            }
        }
    }

    const fn is_stopping(&self) -> bool {
        self.kill_deadline.is_some()
    }

    /// Starts the shutdown, unless it is already in progress.
    fn start_shutdown(&mut self) {
        if !self.is_stopping() {
            self.is_resolving_nodes = false;
            self.service_manager.notify_stopping();
            self.stop_gate_or_nodes();
        }
    }

    /// Stops the gate or, once it has exited, the nodes. The gate needs the nodes for its last
    /// responses.
    fn stop_gate_or_nodes(&mut self) {
        let loaded = self.plan.loaded;
        let timeout = if let Some(gate) = &self.gate.child {
            gate.stop();
            // The gate waits for the rest of a pipeline, and then for the responses.
            loaded.gate().timeout * 2
        } else {
            self.nodes.iter().for_each(|(_, child)| child.stop());
            loaded.config.cluster.shutdown_timeout
        };
        self.kill_deadline = Some(Instant::now() + timeout + STOP_GRACE_PERIOD);
    }

    /// Sends SIGKILL to all nodes. Nodes with file storage lose no acknowledged writes.
    fn kill_nodes(&self, reason: &str) {
        log_event!(SupervisorLogEvent::Killed; nodes = self.nodes.len(), reason);
        self.nodes.iter().for_each(|(_, child)| child.send_signal(Signal::KILL));
    }

    fn remove_exited_children(&mut self) {
        for index in (0..self.nodes.len()).rev() {
            let (_, child) = &self.nodes[index];
            if let Some(status) = child.exit_status() {
                let (node, _) = self.nodes.remove(index);
                self.handle_node_exit(&node, status);
            }
        }
        if let Some(status) = self.gate.child.as_ref().and_then(ChildProcess::exit_status) {
            self.handle_gate_exit(status);
        }
    }

    fn handle_node_exit(&mut self, node: &NodeConfig, status: ExitStatus) {
        let (code, description) = self.classify_exit(status);
        let remaining_nodes = self.nodes.len();
        log_event!(SupervisorLogEvent::Ended, level: self.exit_log_level(code); node:% = node.id,
            label = node.label, how = description, left = remaining_nodes);
        if self.is_stopping() || remaining_nodes == 0 {
            self.record_exit_code(code);
            self.start_shutdown();
        } else {
            // The other nodes keep running, so this node doesn't affect the exit code.
            self.last_exited_node = Some(node.id);
            self.notify_if_ready();
            self.probe_readiness();
        }
    }

    /// Returns a child's exit code, and a description of how it exited.
    fn classify_exit(&self, status: ExitStatus) -> (u8, String) {
        match status.signal() {
            // A child only dies from these signals before it has installed its handlers.
            Some(SIGINT | SIGTERM) if self.is_stopping() => {
                (exit::CLEAN, "stopped before it had started".to_owned())
            }
            _ => (exit::shell_code(status), exit::describe_status(status)),
        }
    }

    const fn exit_log_level(&self, code: u8) -> Level {
        if self.is_stopping() && code == exit::CLEAN { Level::Info } else { Level::Warn }
    }

    /// The first failure decides the exit code.
    const fn record_exit_code(&mut self, code: u8) {
        if self.exit_code == exit::CLEAN {
            self.exit_code = code;
        }
    }
}
