//! `--all`: runs every node of this host in its own process, with one log for all.

mod child;
mod readiness;

use std::io;
use std::os::unix::process::ExitStatusExt;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, channel};
use std::thread;
use std::time::{Duration, Instant};

use crate::client::Access;
use crate::config::{Config, Node, StorageClass};
use crate::daemon::{self, Log, LogFormat, ONE_REQUEST};
use log::{Level, error, info, warn};
use rustix::process::Signal;
use signal_hook::consts::{SIGCHLD, SIGHUP, SIGINT, SIGTERM};
use signal_hook::iterator::Signals;

use super::arguments::Arguments;
use super::{exit, local};
use child::Child;
use readiness::{Readiness, Watch};

/// How much longer than `ShutdownTimeout` to wait before the nodes are killed.
const STOP_RESERVE: Duration = Duration::from_secs(5);

enum Event {
    /// A signal arrived.
    Signal(i32),
    /// The search for the nodes of this host is finished.
    Found(LocalNodes),
    /// The process of the child at this index has ended, and all of its output is written to the
    /// log.
    Ended(usize),
    /// The watch with this number has found out whether the cluster serves.
    Looked(u64, Readiness),
}

/// The nodes whose host is this machine.
struct LocalNodes {
    nodes: Vec<Node>,
    /// Those of `nodes` that can't listen, and why.
    busy: Vec<(Node, String)>,
}

/// The supervisor's events. Signals are kept from the moment when this is created.
pub(crate) struct Events {
    sender: Sender<Event>,
    receiver: Receiver<Event>,
}

impl Events {
    /// Starts to keep signals, which would otherwise end the process.
    pub(crate) fn begin() -> io::Result<Events> {
        let (sender, receiver) = channel();
        forward_signals(sender.clone())?;
        Ok(Events { sender, receiver })
    }
}

/// Runs the nodes of `config` whose host is this machine until all of them have ended, and asks them
/// with this access whether they serve. Returns the exit code.
pub(crate) fn run(
    arguments: &Arguments,
    config: &Config,
    access: Access,
    log: &Log,
    events: Events,
) -> u8 {
    let is_calm = arguments.is_calm(config);
    if is_calm {
        crate::node::warnings(config)
            .iter()
            .for_each(|warning| log.lines().report(Level::Warn, &format!("WARNING {warning}\n")));
    }
    let Events { sender, receiver } = events;
    let mut supervisor = Supervisor {
        arguments,
        config,
        log,
        sender,
        is_calm,
        is_looking_for_nodes: true,
        children: Vec::new(),
        readiness: Watch::new(access),
        last_ended: None,
        kill_after: config.cluster.shutdown_timeout + STOP_RESERVE,
        has_terminal: daemon::is_attached(),
        stopping: None,
        exit: exit::CLEAN,
    };
    if let Err(error) = supervisor.look_for_nodes() {
        error!(reason = "no thread can be started", error:%; "not_started");
        return exit::UNAVAILABLE;
    }
    supervisor.watch(&receiver);
    supervisor.exit
}

/// Finds the nodes of this host, and logs that the others aren't started.
fn local_nodes(config: &Config) -> LocalNodes {
    let mut nodes = Vec::new();
    for node in &config.nodes {
        let Node { id, label, host, .. } = node;
        match local::is_local(node) {
            Ok(true) => nodes.push(node.clone()),
            Ok(false) => {
                let reason = "its host is another machine";
                info!(node:% = id, label, host, reason; "not_started");
            }
            Err(error) => {
                let reason = "its host can't be looked up";
                warn!(node:% = id, label, host, reason, error:%; "not_started");
            }
        }
    }
    let busy = nodes.iter().filter_map(|node| Some((node.clone(), local::why_busy(node)?)));
    LocalNodes { busy: busy.collect(), nodes }
}

fn forward_signals(sender: Sender<Event>) -> io::Result<()> {
    // If the parent process ignores SIGCHLD, this one inherits that, and the kernel keeps no exit
    // codes of the nodes. Any handler undoes it.
    signal_hook::flag::register(SIGCHLD, Arc::default())?;
    let mut signals = Signals::new([SIGINT, SIGTERM, SIGHUP])?;
    thread::Builder::new().name("signals".to_owned()).spawn(move || {
        for signal in signals.forever() {
            if sender.send(Event::Signal(signal)).is_err() {
                return;
            }
        }
    })?;
    Ok(())
}

#[derive(Clone, Copy)]
struct Stopping {
    /// When the nodes were asked to stop.
    since: Instant,
    /// When the nodes that are still running are killed.
    kill_at: Instant,
}

struct Supervisor<'a> {
    arguments: &'a Arguments,
    config: &'a Config,
    log: &'a Log,
    /// Where all events are sent.
    sender: Sender<Event>,
    /// Whether people read the log, and haven't asked for every event.
    is_calm: bool,
    /// True until the nodes of this host are known.
    is_looking_for_nodes: bool,
    /// The processes of the nodes, including those that have ended.
    children: Vec<Child>,
    /// Finds out whether the cluster serves.
    readiness: Watch,
    /// The last node that has ended while others continued.
    last_ended: Option<String>,
    /// How long the nodes may take to stop.
    kill_after: Duration,
    /// Whether standard error was a terminal at the start.
    has_terminal: bool,
    /// Set once the nodes were asked to stop.
    stopping: Option<Stopping>,
    exit: u8,
}

impl Supervisor<'_> {
    /// Looks up the hosts on another thread, so that the supervisor can handle signals meanwhile.
    fn look_for_nodes(&self) -> io::Result<()> {
        let (config, to, lines) = (self.config.clone(), self.sender.clone(), self.log.lines());
        let path = self.arguments.config_path();
        let look = move || {
            let found = local_nodes(&config);
            local::warn_of_cut_off(&path, &config, &found.nodes, &lines);
            // This fails only if the supervisor has ended.
            let _ = to.send(Event::Found(found));
        };
        thread::Builder::new().name("host names".to_owned()).spawn(look).map(drop)
    }

    fn found(&mut self, found: &LocalNodes) {
        self.is_looking_for_nodes = false;
        if self.stopping.is_some() {
            return;
        }
        if found.nodes.is_empty() {
            let reason = "no node of the file is of this host";
            error!(reason, hint = "start a node with -n"; "not_started");
            self.exit = exit::CONFIGURATION;
            return;
        }
        let all_run = found.busy.len() == found.nodes.len();
        if all_run || !found.busy.is_empty() && self.would_be_new(&found.nodes) {
            for (Node { id, label, .. }, reason) in &found.busy {
                error!(node:% = id, label, reason; "not_started");
            }
            let hint = match all_run {
                true => {
                    "nothing was started or changed: the nodes run already, or another program uses \
                     their ports"
                }
                false => {
                    "nothing was started or changed, since a new cluster needs all of its nodes: stop \
                     the process that uses these ports (another raft --all?), or change the ports in \
                     raft.ini"
                }
            };
            self.log.lines().report(Level::Error, &format!("error: {hint}\n"));
            self.exit = exit::UNAVAILABLE;
            return;
        }
        self.start(&found.nodes);
        self.look_whether_it_serves();
    }

    /// Whether none of these nodes has a directory yet, so that a start would create all of them.
    fn would_be_new(&self, nodes: &[Node]) -> bool {
        let exists = |node| self.config.data_directory(node).exists();
        self.config.cluster.storage_class == StorageClass::File && !nodes.iter().any(exists)
    }

    fn start(&mut self, nodes: &[Node]) {
        for (place, node) in nodes.iter().enumerate() {
            let to = self.sender.clone();
            let lines = self.log.lines_of(place, &node.label);
            // This fails only if the supervisor has ended.
            let when_ended = move || drop(to.send(Event::Ended(place)));
            match Child::start(self.arguments, self.is_calm, node, lines, when_ended) {
                Ok(child) => {
                    let process = child.pid().as_raw_pid();
                    info!(node:% = node.id, label = node.label, process; "started");
                    self.children.push(child);
                }
                Err(error) => {
                    error!(node:% = node.id, label = node.label, error:%; "not_started");
                    self.exit = exit::UNAVAILABLE;
                    self.stop(Signal::TERM);
                    return;
                }
            }
        }
    }

    /// Starts to ask the running nodes whether the cluster serves. The result arrives as
    /// [`Event::Looked`].
    fn look_whether_it_serves(&mut self) {
        let running = self.children.iter().filter(|child| child.runs());
        let running: Vec<&str> = running.map(|child| child.id.as_str()).collect();
        let nodes =
            self.config.nodes.iter().filter(|node| running.contains(&&*node.id.to_string()));
        let to = self.sender.clone();
        self.readiness.begin(self.config, nodes.cloned().collect(), move |number, found| {
            to.send(Event::Looked(number, found)).is_ok()
        });
    }

    fn looked(&self, number: u64, found: &Readiness) {
        if self.stopping.is_some() || !self.readiness.is_latest(number) {
            return;
        }
        let text = match found {
            Readiness::Serves { nodes, leader } => {
                if self.log.format() == LogFormat::Json {
                    return info!(nodes, leader; "cluster_serves");
                }
                let own = self.arguments.machine.and_then(|machine| machine.name);
                let example = if own.is_some() { "status" } else { "put greeting hello" };
                let next = match &self.last_ended {
                    None => format!("try: raft-ctl{} {example}", self.arguments.config_flag()),
                    Some(id) => {
                        let path = self.arguments.config_path();
                        let program = own.unwrap_or("raft");
                        format!("to start node {id} again: {program} -c {} -n {id}", path.display())
                    }
                };
                let is_or_are = if *nodes == 1 { "node is" } else { "nodes are" };
                format!("{nodes} {is_or_are} up, {leader} leads; {next}\n")
            }
            Readiness::Waits(reason) => {
                if self.log.format() == LogFormat::Json {
                    return warn!(reason; "cluster_waits");
                }
                format!("no leader yet: {reason}\n")
            }
        };
        self.log.say(&text);
    }

    /// Handles events until all nodes have ended.
    fn watch(&mut self, events: &Receiver<Event>) {
        while self.is_looking_for_nodes && self.stopping.is_none()
            || self.children.iter().any(Child::runs)
        {
            let event = match self.stopping {
                None => events.recv().map_err(|_| RecvTimeoutError::Disconnected),
                Some(Stopping { kill_at, .. }) => {
                    events.recv_timeout(kill_at.saturating_duration_since(Instant::now()))
                }
            };
            match event {
                Ok(Event::Signal(signal)) => self.signalled(signal),
                Ok(Event::Found(found)) => self.found(&found),
                Ok(Event::Ended(place)) => self.ended(place),
                Ok(Event::Looked(number, found)) => self.looked(number, &found),
                Err(RecvTimeoutError::Timeout) => self.kill("they didn't stop in time"),
                // This can't happen, since the supervisor itself holds a sender.
                Err(RecvTimeoutError::Disconnected) => return,
            }
        }
    }

    fn signalled(&mut self, signal: i32) {
        // SIGHUP also arrives when the terminal is closed. Then it stops the nodes, because Ctrl-C
        // can't stop them any more.
        let hung_up = self.has_terminal && !daemon::is_attached();
        match (signal, self.stopping) {
            (SIGHUP, _) if !hung_up => {
                info!("reload");
                self.signal_all(Signal::HUP);
            }
            (SIGINT, None) => self.stop(Signal::INT),
            (_, None) => self.stop(Signal::TERM),
            (_, Some(stopping)) if stopping.since.elapsed() < ONE_REQUEST => {}
            (_, Some(_)) => self.kill("a second signal arrived"),
        }
    }

    fn stop(&mut self, signal: Signal) {
        if self.has_terminal {
            self.log.say("SHUTTING DOWN, PLEASE WAIT FOR FULL STOP\n");
        }
        let since = Instant::now();
        self.stopping = Some(Stopping { since, kill_at: since + self.kill_after });
        self.signal_all(signal);
    }

    /// Kills all nodes. Those that keep their data in files lose nothing that they have
    /// acknowledged.
    fn kill(&mut self, reason: &str) {
        let left = self.children.iter().filter(|child| child.runs()).count();
        warn!(nodes = left, reason; "killed");
        if let Some(stopping) = &mut self.stopping {
            // A process that survives this is waiting for a disk. It is killed again later.
            stopping.kill_at = Instant::now() + self.kill_after;
        }
        self.signal_all(Signal::KILL);
    }

    fn signal_all(&self, signal: Signal) {
        for child in &self.children {
            child.signal(signal);
        }
    }

    fn ended(&mut self, place: usize) {
        let child = &mut self.children[place];
        let asked = [SIGINT, SIGTERM].map(Some);
        let (code, how) = match child.end() {
            Ok(status) if self.stopping.is_some() && asked.contains(&status.signal()) => {
                (exit::CLEAN, "stopped before it had started".to_owned())
            }
            Ok(status) => (exit::code(status), exit::describe(status)),
            Err(error) => (exit::UNAVAILABLE, format!("unknown: {error}")),
        };
        let (node, label) = (child.id.clone(), child.label.clone());
        let left = self.children.iter().filter(|child| child.runs()).count();
        if self.stopping.is_some() && code == exit::CLEAN {
            info!(node, label, how, left; "ended");
        } else {
            warn!(node, label, how, left; "ended");
        }
        if self.stopping.is_none() && left > 0 {
            self.last_ended = Some(self.children[place].id.clone());
            self.look_whether_it_serves();
        }
        // A node that ended while the others continued has been reported already, and doesn't
        // affect the exit code.
        if self.exit == exit::CLEAN && (self.stopping.is_some() || left == 0) {
            self.exit = code;
        }
    }
}
