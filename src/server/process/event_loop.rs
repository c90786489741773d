//! The event loop: runs a node's server with the operating system's sockets, clocks and signals,
//! and with the disk threads.

use std::env;
use std::fs::File;
use std::io;
use std::net::{Shutdown, SocketAddr};
use std::os::unix::fs::FileExt;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, TryRecvError, channel};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use mio::net::{TcpListener, TcpStream};
use mio::{Events, Interest, Poll, Registry, Token, Waker};
use raft_model::{Index, LogTime, NodeId, Term, Time};
use raft_ops::config::{self, Address, Diagnostics, Overrides, TlsMode};
use raft_ops::daemon::{ONE_REQUEST, TO_TERMINAL};
use raft_ops::daemon::{Recorder, ServiceManager, log_levels};
use raft_storage::{FileWork, LogWork};
use raft_wire::{EventPage, NodeQuestion};
use rustix::time::{ClockId, clock_gettime};
use signal_hook::consts::{SIGHUP, SIGINT, SIGTERM};

use super::certificates::{self, CHECK_INTERVAL, FileCheck, Watched};
use super::descriptors::bound_clients;
use super::directory_watch::DirectoryWatch;
use super::signals::Signals;
use super::threads::{Mailbox, Threads, look_up};
use crate::connections::connection::{Callee, ConnectionId};
use crate::connections::sockets;
use crate::driver::{Driver, Job};
use crate::exit::Exit;
use crate::memory::{self, MemoryWatch};
use crate::monitoring::http::{self, Http, process_lines};
use crate::outside::{Outside, Readiness, Report, ThreadTime, Workers};
use crate::shell::Server;

const LISTENER: Token = Token(0);
const WAKER: Token = Token(1);
const SIGNALS: Token = Token(2);

/// The most events that one turn takes from the system.
const EVENTS: usize = 1024;

const PANICKED: &str =
    "the node or its state machine has panicked; what was acknowledged is on disk";

/// What the node reads again after SIGHUP.
pub(super) struct Reload {
    pub(super) path: PathBuf,
    pub(super) overrides: Overrides,
    pub(super) me: NodeId,
    /// The address for monitoring that the node was started with. Only a restart changes it.
    pub(super) http: Option<Address>,
    /// How many nodes share the memory of the machine.
    pub(super) nodes_here: u64,
    pub(super) tls: Watched,
    /// The thread that is looking at the files of `tls`, if there is one.
    pub(super) file_check: Option<FileCheck>,
}

pub(super) struct EventLoop {
    pub(super) parts: Parts,
    pub(super) server: Server<System>,
    /// `None` if the node keeps nothing on disk.
    pub(super) directory: Option<DirectoryWatch>,
}

/// What the event loop waits for, and what it needs to handle signals.
pub(super) struct Parts {
    poll: Poll,
    http: Http,
    signals: Signals,
    reports: Receiver<Report>,
    reload: Reload,
    memory: MemoryWatch,
    manager: ServiceManager,
    /// The role and the term that the service manager knows.
    notified_role: Option<(&'static str, Term)>,
    /// The last applied entry that an embedding program knows.
    notified_applied: Index,
    /// Whether standard error is a terminal.
    is_terminal: bool,
}

/// The operating system, as the server uses it.
pub(super) struct System {
    /// When the node started, as the time since the machine booted. [`Outside::now`] counts from
    /// here.
    origin: Duration,
    registry: Registry,
    listeners: Vec<TcpListener>,
    mailbox: Mailbox,
    threads: Option<Threads>,
    recorder: Recorder,
    /// The file that says what the event loop's thread has done.
    thread_times: Option<File>,
}

/// Creates what the event loop waits for, and the operating system as the server uses it. `http` is
/// the port for monitoring.
pub(super) fn parts(
    (mut listeners, http): (Vec<TcpListener>, Http),
    mut signals: Signals,
    reload: Reload,
    manager: ServiceManager,
    is_terminal: bool,
    recorder: Recorder,
) -> Result<(Parts, System), Exit> {
    let refused = |what| move |error| Exit::System { what, error };
    let poll = Poll::new().map_err(refused("to wait for events"))?;
    let registry = poll.registry().try_clone().map_err(refused("to wait for events"))?;
    let (reports_in, reports) = channel();
    let waker = Waker::new(&registry, WAKER).map_err(refused("to be woken"))?;
    let mailbox = Mailbox { reports: reports_in, waker: Arc::new(waker) };
    for listener in &mut listeners {
        let registered = registry.register(listener, LISTENER, Interest::READABLE);
        registered.map_err(refused("to listen"))?;
    }
    signals.register(&registry, SIGNALS).map_err(refused("signals"))?;
    let http = registry.try_clone().and_then(|registry| http.move_to(registry));
    let http = http.map_err(refused("to listen"))?;
    let (origin, threads, thread_times) = (since_boot(), None, None);
    let system = System { origin, registry, listeners, mailbox, threads, recorder, thread_times };
    let memory = MemoryWatch::default();
    let parts = Parts {
        poll,
        http,
        signals,
        reports,
        reload,
        memory,
        manager,
        notified_role: None,
        notified_applied: Index::ZERO,
        is_terminal,
    };
    Ok((parts, system))
}

impl EventLoop {
    /// Runs until the node stops.
    pub(super) fn run(mut self) -> Exit {
        let mut events = Events::with_capacity(EVENTS);
        self.parts.manager.ready();
        self.notify_manager();
        // Signals that came during the start may have been read already, and then cause no event.
        let mut result = self.take_signals();
        let exit = loop {
            if let Err(exit) = result {
                break exit;
            }
            // Only in another program's process: our own hook aborts first.
            let turn = catch_unwind(AssertUnwindSafe(|| self.turn(&mut events)));
            result = turn.unwrap_or_else(|_| Err(Exit::Panic(PANICKED.to_owned())));
        };
        let (_, term) = self.server.journal.role_and_term();
        self.parts.signals.notify_not_leading(term);
        self.server.say_goodbye(&exit);
        if self.parts.signals.owns_process() {
            match exit {
                Exit::Clean if self.server.runs_own_machine() => self.release_machine(),
                _ => self.server.end(),
            }
            return exit;
        }
        // The process goes on, and may open the directory again. A stuck disk would never let go.
        let threads = self.server.outside().threads.take();
        if let Some(threads) = threads
            && !matches!(exit, Exit::DiskStill(_))
        {
            threads.join();
        }
        exit
    }

    /// Lets go of a program's own machine, so that it is dropped before the process ends. A job may still hold it,
    /// and gets the rest of `ShutdownTimeout`.
    fn release_machine(self) {
        let timeout = self.server.config().cluster.shutdown_timeout;
        let spent = self.server.leaves_for().unwrap_or_default();
        let deadline = since_boot() + timeout.saturating_sub(spent);
        drop(self.server);
        // The channel closes when the last thread has ended.
        while self.parts.reports.recv_timeout(deadline.saturating_sub(since_boot())).is_ok() {}
    }

    /// Waits until an event arrives or a deadline is due, and lets the server handle it.
    fn turn(&mut self, events: &mut Events) -> Result<(), Exit> {
        let file_check =
            (self.parts.reload.tls.settings.mode != TlsMode::Off).then_some(CHECK_INTERVAL);
        let http = self.parts.http.timeout(self.server.now);
        // A pause is noticed only if it lasts beyond the wait. One that can cost a leader must be.
        let awake = Some(self.server.config().cluster.election_timeout / 4);
        let timeouts =
            [self.server.timeout(), file_check, http, awake, self.parts.manager.max_wait()];
        let timeout = timeouts.into_iter().flatten().min();
        if let Err(error) = self.parts.poll.poll(events, timeout)
            && error.kind() != io::ErrorKind::Interrupted
        {
            return Err(Exit::System { what: "to wait for events", error });
        }
        if let Some(directory) = &self.directory
            && let Some(folders) = directory.check(self.server.join_policy().auto_join())?
        {
            self.server.note_set_aside(folders);
        }
        self.server.begin_turn(timeout);
        for event in events.iter() {
            match event.token() {
                LISTENER => self.server.may_accept(),
                WAKER => {}
                SIGNALS => self.take_signals()?,
                _ if self.parts.http.note(event) => {}
                Token(id) => {
                    let ended = event.is_read_closed() || event.is_error();
                    let readable = event.is_readable() || ended;
                    let readiness = Readiness { readable, ended, writable: event.is_writable() };
                    self.server.note(ConnectionId(id), readiness);
                }
            }
        }
        while let Ok(report) = self.parts.reports.try_recv() {
            self.server.take_report(report)?;
        }
        if let Some(taken) = self.parts.memory.sample(self.server.now) {
            self.server.note_memory(taken);
        }
        self.server.end_turn()?;
        self.notify_applied();
        let server = &self.server;
        let view = || server.view(self.parts.signals.own_metrics());
        self.parts.http.turn(server.now, |question| {
            let progress =
                server.driver().and_then(Driver::replay).map(|replay| replay.to_string());
            http::answer(question, progress.as_deref(), || server.unready(), view)
        });
        self.parts.signals.provide_metrics(|| http::metrics_page(&view()));
        self.watch_certificates();
        self.notify_manager();
        Ok(())
    }

    fn notify_applied(&mut self) {
        let Some(driver) = self.server.driver() else { return };
        let applied = driver.state().applied().index;
        if self.parts.notified_applied < applied {
            self.parts.notified_applied = applied;
            self.parts.signals.notify_applied(applied);
        }
    }

    /// Tells the service manager that the event loop runs, and the node's role when it changes.
    fn notify_manager(&mut self) {
        let manager = &mut self.parts.manager;
        let (role, term) = self.server.journal.role_and_term();
        if self.parts.notified_role.replace((role, term)) != Some((role, term)) {
            self.parts.signals.notify_role(role == "leader", term);
            // A node that restores a backup stores all of it on the event loop when its cluster
            // forms. The watchdog must not interrupt that.
            manager.watch(self.server.driver().is_some());
            manager.status(&match self.server.driver() {
                Some(_) => format!("{} in term {term}", role.replace('_', "-")),
                None if self.server.join_policy().plan().joins => {
                    "waiting for a cluster to add it".to_owned()
                }
                None => "waiting for the other nodes of a new cluster".to_owned(),
            });
        }
        manager.feed();
    }

    fn take_signals(&mut self) -> Result<(), Exit> {
        for signal in self.parts.signals.take() {
            match signal {
                SIGTERM | SIGINT => match self.server.leaves_for() {
                    None => {
                        self.parts.manager.stopping();
                        if self.parts.is_terminal {
                            // Through the log thread: writing to a terminal that is stopped or
                            // gone would block or end the node.
                            log::info!(
                                target: TO_TERMINAL, "SHUTTING DOWN, PLEASE WAIT FOR FULL STOP"
                            );
                        }
                        self.server.begin_to_leave()?;
                    }
                    Some(time) if time < ONE_REQUEST => {}
                    Some(_) => return Err(Exit::AtOnce { signal }),
                },
                SIGHUP => {
                    self.parts.manager.reloading();
                    self.reload();
                    self.parts.manager.ready();
                }
                _ => {}
            }
        }
        Ok(())
    }

    /// Reads the configuration and the files of TLS again. They take effect together, or not at
    /// all.
    fn reload(&mut self) {
        let Reload { path, overrides, me, http, nodes_here, .. } = &self.parts.reload;
        // A reload doesn't change the name.
        let name = &self.server.config().cluster.name;
        let loaded = config::load(path, overrides, env::vars_os());
        let refused = |mistakes: Diagnostics| {
            format!("{}\nthe previous settings stay in force", mistakes.listing())
        };
        let loaded = loaded.map_err(refused).and_then(|loaded| {
            let watched = Watched::new(loaded.tls().clone(), *me, self.server.now);
            let credentials = certificates::load(loaded.tls(), name, *me)?;
            self.server.check_tls_mode(loaded.tls().mode)?;
            Ok((loaded, credentials, watched))
        });
        let (mut loaded, credentials, watched) = match loaded {
            Ok(loaded) => loaded,
            Err(mistakes) => {
                self.server.journal.error("not_reloaded", &mistakes);
                return;
            }
        };
        let needs_restart = loaded.http(*me) != http.as_ref();
        let few_descriptors = bound_clients(&mut loaded.config.client);
        let max_memory = memory::limit(loaded.max_memory(), *nodes_here);
        let max_script_time = loaded.max_script_time();
        let priority = loaded.priority(*me);
        if self.server.reload(loaded.config, needs_restart) {
            self.server.note_descriptors(few_descriptors.as_deref());
            self.server.set_max_memory(max_memory);
            self.server.set_max_script_time(max_script_time);
            self.server.set_auto_join(loaded.auto_join);
            self.server.set_max_feature_level(loaded.max_feature_level);
            self.server.set_max_archive_age(loaded.max_archive_age);
            self.server.set_priority(priority);
            self.server.set_tls(watched.settings.mode, credentials);
            self.server.note_unloaded_certificates(None);
            (self.parts.reload.tls, self.parts.reload.file_check) = (watched, None);
        }
    }

    /// Warns if the node's certificate ends soon, and loads the files of TLS again if they have
    /// changed. A thread does the reading, since the event loop never waits for a disk.
    fn watch_certificates(&mut self) {
        let Reload { me, tls, file_check, .. } = &mut self.parts.reload;
        if let Some(found) = file_check.as_ref().map(Receiver::try_recv)
            && !matches!(found, Err(TryRecvError::Empty))
        {
            *file_check = None;
            // The thread may have failed; then the next look follows.
            let Ok((watched, loaded)) = found else { return };
            *tls = watched;
            match loaded {
                None => {}
                Some(Ok(credentials)) => {
                    self.server.journal.info("certificates_loaded", "new connections use them");
                    self.server.set_tls(tls.settings.mode, credentials);
                }
                Some(Err(problem)) => {
                    self.server.journal.error("certificates_not_loaded", &problem);
                }
            }
            self.server.note_unloaded_certificates(tls.problem.clone());
        } else if file_check.is_none() && tls.is_due(self.server.now) {
            *file_check = tls.spawn_check(self.server.config().cluster.name.clone(), *me);
            self.server.watch_certificate();
        }
    }
}

/// The time since the machine booted. This clock also runs while the machine is suspended, so a
/// leader that wakes up knows that its lease has expired.
fn since_boot() -> Duration {
    let time = clock_gettime(ClockId::Boottime);
    Duration::try_from(time).unwrap_or_default()
}

pub(super) fn wall_time() -> LogTime {
    let passed = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    LogTime(u64::try_from(passed.as_nanos()).unwrap_or(u64::MAX))
}

impl Outside for System {
    type Stream = TcpStream;

    fn now(&self) -> Time {
        let passed = since_boot().saturating_sub(self.origin);
        Time::from_nanos(u64::try_from(passed.as_nanos()).unwrap_or(u64::MAX))
    }

    fn wall_time(&self) -> LogTime {
        wall_time()
    }

    fn thread_time(&mut self) -> Option<ThreadTime> {
        if self.thread_times.is_none() {
            self.thread_times = File::open("/proc/thread-self/schedstat").ok();
        }
        let mut text = [0; 64];
        let length = self.thread_times.as_ref()?.read_at(&mut text, 0).ok()?;
        let mut times = str::from_utf8(&text[..length]).ok()?.split(' ');
        let mut next = || times.next()?.parse().ok().map(Duration::from_nanos);
        Some(ThreadTime { ran: next()?, waited: next()? })
    }

    fn random(&mut self) -> u128 {
        rand::random()
    }

    fn tell(&mut self, question: &NodeQuestion) -> Result<Vec<u8>, String> {
        match question {
            NodeQuestion::Events { from } => {
                let (numbers, lines) = self.recorder.page(*from);
                let mut answer = Vec::new();
                EventPage { first: numbers.start, next: numbers.end, lines: lines.into() }
                    .encode(&mut answer);
                Ok(answer)
            }
            NodeQuestion::LogLevels { set } => log_levels(set.as_deref()).map(String::into_bytes),
            NodeQuestion::Clients => Ok(process_lines().into_bytes()),
            _ => unreachable!("the shell or the driver answers"),
        }
    }

    fn look_up(&mut self, callee: Callee, address: &Address) -> Option<SocketAddr> {
        look_up(callee, address, &self.mailbox)
    }

    fn connect(&mut self, address: SocketAddr, ack_timeout: Duration) -> io::Result<TcpStream> {
        sockets::connect(address, ack_timeout)
    }

    fn has_connected(&mut self, stream: &TcpStream) -> io::Result<bool> {
        match stream.take_error()? {
            Some(error) => Err(error),
            None => Ok(stream.peer_addr().is_ok()),
        }
    }

    fn accept(&mut self) -> io::Result<(TcpStream, SocketAddr)> {
        for _ in 0..self.listeners.len() {
            // The listeners take turns, so that a busy one can't starve the others.
            self.listeners.rotate_left(1);
            match self.listeners.last().map(TcpListener::accept) {
                Some(Err(error)) if error.kind() == io::ErrorKind::WouldBlock => {}
                Some(accepted) => return accepted,
                None => break,
            }
        }
        Err(io::ErrorKind::WouldBlock.into())
    }

    fn prepare(&mut self, stream: &TcpStream, ack_timeout: Duration) -> io::Result<()> {
        sockets::prepare(stream, ack_timeout)
    }

    fn register(&mut self, stream: &mut TcpStream, id: ConnectionId) -> io::Result<()> {
        self.registry.register(stream, Token(id.0), Interest::READABLE | Interest::WRITABLE)
    }

    fn finish(&mut self, stream: &mut TcpStream) -> io::Result<()> {
        stream.shutdown(Shutdown::Write)
    }

    fn deregister(&mut self, stream: &mut TcpStream) {
        // Closing a socket removes it from the poll anyway, so a failure changes nothing.
        let _ = self.registry.deregister(stream);
    }

    fn start_disk(&mut self, workers: Workers) -> io::Result<()> {
        self.threads = Some(Threads::start(workers, self.mailbox.clone())?);
        Ok(())
    }

    fn log(&mut self, work: LogWork) {
        if let Some(threads) = &self.threads {
            let _ = threads.log.send(work);
        }
    }

    fn file(&mut self, work: FileWork) {
        if let Some(threads) = &self.threads {
            let _ = threads.files.send(work);
        }
    }

    fn execute(&mut self, job: Job) {
        if let Some(threads) = &self.threads {
            let _ = threads.jobs.send(job);
        }
    }

    fn snapshot_job(&mut self, job: Job) {
        if let Some(threads) = &self.threads {
            let _ = threads.snapshot_jobs.send(job);
        }
    }
}
