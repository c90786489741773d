//! `--all`, `--gate` and `--single`: runs nodes and a gate, each in its own process, with one log for all.
//!
//! The supervisor ends with its last node, and with that node's exit code. So a service manager or a
//! container engine can treat a node with a gate like a node alone.

mod announcements;
mod child;
mod events;
mod gate;
mod own_cluster;
mod plan;
mod readiness;
mod search;

use std::os::unix::process::ExitStatusExt;
use std::process::ExitStatus;
use std::sync::mpsc::{Receiver, Sender};
use std::time::{Duration, Instant};
use std::{slice, thread};

use child::{Child, ChildPhase};
use events::Event;
pub(crate) use events::Events;
use gate::Gate;
use log::{Level, error, info, log, warn};
pub(crate) use plan::Plan;
use raft_model::NodeId;
use raft_model::log_target;
use raft_ops::config::Node;
use raft_ops::daemon::{self, Log, ONE_REQUEST, ServiceManager};
use readiness::{Readiness, Watch};
use rustix::process::{Pid, Signal, WaitOptions, wait};
use search::LocalNodes;
use signal_hook::consts::{SIGCHLD, SIGHUP, SIGINT, SIGTERM, SIGUSR2};

use super::{exit, local};

/// How much longer than its own timeouts a child may take to stop, before it is killed.
const STOP_RESERVE: Duration = Duration::from_secs(5);

/// Runs the processes of the plan until all of them have ended. Returns the exit code.
pub(crate) fn run(plan: &Plan<'_>, log: &Log, events: Events) -> u8 {
    if plan.is_terse {
        for warning in raft_server::warnings(&plan.loaded.config) {
            log.lines().report(Level::Warn, &format!("WARNING {warning}\n"));
        }
    }
    let mut manager = ServiceManager::find();
    let watchdog = if plan.node.is_some() { manager.take_watchdog() } else { None };
    let mut supervisor = Supervisor {
        plan,
        log,
        sender: events.sender,
        manager,
        watchdog,
        is_looking_for_nodes: false,
        nodes: Vec::new(),
        gate: Gate::default(),
        readiness: plan.arguments.runs_cluster().then(|| Watch::new(plan.loaded, &log.lines())),
        unannounced: None,
        last_ended: None,
        has_terminal: daemon::is_attached(),
        signalled_at: None,
        kill_at: None,
        exit: exit::CLEAN,
    };
    match &plan.node {
        Some(node) => supervisor.start(slice::from_ref(node)),
        None => supervisor.resolve_nodes(),
    }
    supervisor.watch(&events.receiver);
    supervisor.exit
}

struct Supervisor<'a> {
    plan: &'a Plan<'a>,
    log: &'a Log,
    /// Where all events are sent.
    sender: Sender<Event>,
    manager: ServiceManager,
    /// The timeout of systemd's watchdog, if the only node feeds it. The gate has the same timeout.
    watchdog: Option<Duration>,
    /// True until the nodes of this host are known.
    is_looking_for_nodes: bool,
    /// The nodes that haven't ended.
    nodes: Vec<(Node, Child)>,
    gate: Gate,
    /// Finds out whether the cluster serves. One node of a cluster says that itself.
    readiness: Option<Watch>,
    /// What the watch has found while the gate was starting.
    unannounced: Option<Readiness>,
    /// The last node that has ended while others continued.
    last_ended: Option<NodeId>,
    /// Whether standard error was a terminal at the start.
    has_terminal: bool,
    /// When the first signal to stop arrived.
    signalled_at: Option<Instant>,
    /// During the shutdown: when the children that were asked to stop are killed.
    kill_at: Option<Instant>,
    exit: u8,
}

impl Supervisor<'_> {
    /// Looks up the hosts on another thread, so that the supervisor can handle signals meanwhile.
    fn resolve_nodes(&mut self) {
        let config = self.plan.loaded.config.clone();
        let path = self.plan.arguments.config_path();
        let (to, lines) = (self.sender.clone(), self.log.lines());
        let look = move || {
            let found = search::local_nodes(&config);
            local::warn_of_cut_off(&path, &config, &found.nodes, &lines);
            // This fails only if the supervisor has ended.
            let _ = to.send(Event::Found(found));
        };
        match thread::Builder::new().name("host names".to_owned()).spawn(look) {
            Ok(_) => self.is_looking_for_nodes = true,
            Err(error) => {
                error!(target: log_target::CLI, reason = "no thread can be started", error:%; "not_started");
                self.set_exit(exit::UNAVAILABLE);
            }
        }
    }

    fn found(&mut self, found: &LocalNodes) {
        self.is_looking_for_nodes = false;
        match found.check(&self.plan.loaded.config, &self.log.lines()) {
            Ok(()) => self.start(&found.nodes),
            Err(code) => self.set_exit(code),
        }
    }

    fn start(&mut self, nodes: &[Node]) {
        for (place, node) in nodes.iter().enumerate() {
            let lines = self.log.lines_of(place, &node.label);
            let command = self.plan.node_command(node);
            match command.and_then(|command| Child::start(command, lines, &self.sender)) {
                Ok(child) => {
                    let process = child.pid.as_raw_pid();
                    info!(target: log_target::CLI, node:% = node.id, label = node.label, process; "started");
                    self.nodes.push((node.clone(), child));
                }
                Err(error) => {
                    error!(target: log_target::CLI, node:% = node.id, label = node.label, error:%; "not_started");
                    self.set_exit(exit::UNAVAILABLE);
                    self.stop();
                    return;
                }
            }
        }
        match self.readiness {
            Some(_) => self.probe_readiness(),
            // The gate can use the other nodes while this one reads its data.
            None => self.start_gate(),
        }
    }

    /// Handles events until all children have ended.
    fn watch(&mut self, events: &Receiver<Event>) {
        while self.is_looking_for_nodes || self.children().next().is_some() {
            match events.recv_timeout(self.max_wait()) {
                Ok(Event::Signal(SIGCHLD)) => self.reap(),
                Ok(Event::Signal(SIGUSR2)) => self.upgrade_gate(),
                Ok(Event::Signal(signal)) => self.signalled(signal),
                Ok(Event::Found(found)) => self.found(&found),
                Ok(Event::OwnCluster(cluster)) => self.launch_gate(cluster),
                Ok(Event::Reported(pid, report)) => self.reported(pid, &report),
                Ok(Event::LogEnded(pid)) => {
                    if let Some(child) = self.child(pid) {
                        child.has_log_ended = true;
                    }
                }
                Ok(Event::Probed(number, found)) => self.handle_probe(number, found),
                // It can't be disconnected, since the supervisor itself holds a sender.
                Err(_) => self.timed_out(),
            }
            self.remove_ended();
            self.manager.feed();
        }
    }

    /// How long to wait for the next event.
    fn max_wait(&self) -> Duration {
        let due = self.kill_at.or(self.gate.due);
        let left = due.map(|due| due.saturating_duration_since(Instant::now()));
        left.into_iter().chain(self.manager.max_wait()).min().unwrap_or(Duration::MAX)
    }

    fn timed_out(&mut self) {
        let now = Instant::now();
        match (self.kill_at, self.gate.due) {
            (Some(kill_at), _) if kill_at <= now => {
                // A process that survives this is waiting for a disk. It is killed again later.
                self.kill_at = Some(now + STOP_RESERVE);
                match self.gate.child {
                    Some(_) => self.kill_gate("it didn't stop in time"),
                    None => self.kill_nodes("they didn't stop in time"),
                }
            }
            (None, Some(due)) if due <= now => self.gate_timed_out(),
            _ => {}
        }
    }

    fn children(&mut self) -> impl Iterator<Item = &mut Child> {
        self.nodes.iter_mut().map(|(_, child)| child).chain(&mut self.gate.child)
    }

    fn child(&mut self, pid: Pid) -> Option<&mut Child> {
        self.children().find(|child| child.pid == pid)
    }

    /// Reaps all processes that have ended. As process 1 of a container, the supervisor also inherits
    /// orphans, which would otherwise stay zombies.
    fn reap(&mut self) {
        while let Ok(Some((pid, status))) = wait(WaitOptions::NOHANG) {
            if let Some(child) = self.child(pid) {
                child.status.get_or_insert(ExitStatus::from_raw(status.as_raw()));
            }
        }
    }

    fn reported(&mut self, pid: Pid, report: &str) {
        let Some(child) = self.child(pid) else { return };
        let is_ready = child.note(report);
        match &self.gate.child {
            Some(gate) if gate.pid == pid => self.gate_reported(gate.phase),
            _ if self.plan.node.is_some() => self.manager.pass_on(report),
            _ => {}
        }
        if is_ready {
            self.report_if_ready();
            self.announce();
        }
    }

    /// Tells systemd if all children have started.
    fn report_if_ready(&mut self) {
        let are_nodes_ready = self.nodes.iter().all(|(_, child)| child.phase == ChildPhase::Ready);
        if are_nodes_ready && !self.waits_for_gate() && !self.is_stopping() {
            self.manager.ready();
        }
    }

    fn signalled(&mut self, signal: i32) {
        // SIGHUP also arrives when the terminal is closed. Then it stops the children, because Ctrl-C
        // can't stop them any more.
        let hung_up = self.has_terminal && !daemon::is_attached();
        match self.signalled_at {
            _ if signal == SIGHUP && !hung_up => {
                info!(target: log_target::CLI, "reload");
                self.children().for_each(Child::reload);
            }
            None => {
                self.signalled_at = Some(Instant::now());
                if self.has_terminal {
                    self.log.say("SHUTTING DOWN, PLEASE WAIT FOR FULL STOP\n");
                }
                self.stop();
            }
            Some(first) if first.elapsed() < ONE_REQUEST => {}
            Some(_) => {
                let reason = "a second signal arrived";
                self.kill_gate(reason);
                self.kill_nodes(reason);
            }
        }
    }

    const fn is_stopping(&self) -> bool {
        self.kill_at.is_some()
    }

    /// Begins the shutdown, unless it has begun.
    fn stop(&mut self) {
        if !self.is_stopping() {
            self.is_looking_for_nodes = false;
            self.manager.stopping();
            self.stop_next();
        }
    }

    /// Asks the gate to stop or, once it is gone, the nodes: it needs them for its last answers.
    fn stop_next(&mut self) {
        let loaded = self.plan.loaded;
        let timeout = if let Some(gate) = &self.gate.child {
            gate.stop();
            // It waits for the rest of a pipeline, and then for the answers.
            loaded.gate().timeout * 2
        } else {
            self.nodes.iter().for_each(|(_, child)| child.stop());
            loaded.config.cluster.shutdown_timeout
        };
        self.kill_at = Some(Instant::now() + timeout + STOP_RESERVE);
    }

    /// Nodes that keep their data in files lose nothing by this that they have acknowledged.
    fn kill_nodes(&self, reason: &str) {
        warn!(target: log_target::CLI, nodes = self.nodes.len(), reason; "killed");
        self.nodes.iter().for_each(|(_, child)| child.signal(Signal::KILL));
    }

    fn remove_ended(&mut self) {
        for place in (0..self.nodes.len()).rev() {
            let (_, child) = &self.nodes[place];
            if let Some(status) = child.end() {
                let (node, _) = self.nodes.remove(place);
                self.node_ended(&node, status);
            }
        }
        if let Some(status) = self.gate.child.as_ref().and_then(Child::end) {
            self.gate_ended(status);
        }
    }

    fn node_ended(&mut self, node: &Node, status: ExitStatus) {
        let (code, how) = self.judge(status);
        let left = self.nodes.len();
        log!(target: log_target::CLI, self.level_of_end(code), node:% = node.id, label = node.label, how, left; "ended");
        if self.is_stopping() || left == 0 {
            self.set_exit(code);
            self.stop();
        } else {
            // The others continue, so this node doesn't affect the exit code.
            self.last_ended = Some(node.id);
            self.report_if_ready();
            self.probe_readiness();
        }
    }

    /// The exit code of a child, and how it has ended in words.
    fn judge(&self, status: ExitStatus) -> (u8, String) {
        match status.signal() {
            Some(SIGINT | SIGTERM) if self.is_stopping() => {
                (exit::CLEAN, "stopped before it had started".to_owned())
            }
            _ => (exit::code(status), exit::describe(status)),
        }
    }

    const fn level_of_end(&self, code: u8) -> Level {
        if self.is_stopping() && code == exit::CLEAN { Level::Info } else { Level::Warn }
    }

    /// The first failure decides the exit code.
    const fn set_exit(&mut self, code: u8) {
        if self.exit == exit::CLEAN {
            self.exit = code;
        }
    }
}
