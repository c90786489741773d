//! The event loop: drives a node's server with real sockets, clocks, signals and disk threads.

mod system_io;

use std::env;
use std::fs::File;
use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, Sender, TryRecvError, channel};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use mio::net::TcpListener;
use mio::{Events, Interest, Poll, Registry, Token, Waker};
use raft_model::events::LogEvent;
use raft_model::{Index, LogTime, NodeId, Term};
use raft_ops::config::{self, Diagnostics, Overrides, TlsMode};
use raft_ops::daemon::{EventRecorder, ServiceManager};
use raft_ops::daemon::{SIGNAL_DEBOUNCE, TERMINAL_TARGET};
use rustix::time::{ClockId, clock_gettime};
use signal_hook::consts::{SIGHUP, SIGINT, SIGKILL, SIGTERM};

use super::certificates::{self, CERTIFICATE_CHECK_INTERVAL, CertificateCheck, CertificateWatcher};
use super::cut_off::CutOff;
use super::directory_watcher::DirectoryWatcher;
use super::fd_limit::clamp_max_connections;
use super::memory_rlimit::MemoryRlimit;
use super::precise_timer::PreciseTimer;
use super::signals::{EmbeddedRequest, Signals};
use super::threads::{ReportSender, WorkerThreads};
use crate::connections::connection::ConnectionId;
use crate::connections::tcp_info;
use crate::driver::{Driver, STALL_TIMEOUT};
use crate::exit::ExitReason;
use crate::io_trait::{Readiness, WorkerReport};
use crate::memory::{self, MemorySampler};
use crate::monitoring::http::{self, HttpServer};
use crate::shell::{NodeSettings, Server};

const LISTENER_TOKEN: Token = Token(0);
/// Only ends the wait, for a worker thread or the timer.
const WAKER_TOKEN: Token = Token(1);
const SIGNALS_TOKEN: Token = Token(2);

/// The lineage thread gets at least this long to exit, even if the log was closed at the last moment.
const MIN_LINEAGE_WAIT: Duration = Duration::from_millis(500);

/// The maximum number of readiness events per loop iteration.
const MAX_EVENTS: usize = 1024;

const PANIC_MESSAGE: &str =
    "the node or its state machine has panicked; what was acknowledged is on disk";

/// The state needed to reload the configuration on SIGHUP.
pub(super) struct ReloadState {
    pub(super) config_path: PathBuf,
    pub(super) overrides: Overrides,
    pub(super) local_id: NodeId,
    /// The number of nodes that share the host's memory.
    pub(super) nodes_on_host: u64,
    pub(super) certificate_watcher: CertificateWatcher,
    /// The background check of the certificate files, if one is running.
    pub(super) certificate_check: Option<CertificateCheck>,
}

pub(super) struct EventLoop {
    pub(super) resources: LoopResources,
    pub(super) server: Server<SystemIo>,
    /// `None` if the node keeps nothing on disk.
    pub(super) directory_watcher: Option<DirectoryWatcher>,
}

/// The event sources of the loop, and the state that it needs to handle signals.
pub(super) struct LoopResources {
    poll: Poll,
    timer: PreciseTimer,
    http: HttpServer,
    /// The source of signals. In a node that is embedded in an application, it also holds the
    /// application's callbacks.
    signals: Signals,
    reports: Receiver<WorkerReport>,
    reload: ReloadState,
    memory_sampler: MemorySampler,
    /// Sends readiness, status and watchdog notifications to systemd.
    service_manager: ServiceManager,
    /// The role and term last reported to the service manager.
    notified_role: Option<(&'static str, Term)>,
    /// The applied index last reported to the embedding application.
    notified_applied: Index,
    /// Whether standard error is a terminal.
    is_terminal: bool,
    cut_off: Option<CutOff>,
}

/// The server's I/O interface, implemented with the real operating system.
pub(super) struct SystemIo {
    /// The node's start time, measured from host boot. `Io::now` counts from here.
    origin: Duration,
    registry: Registry,
    listeners: Vec<TcpListener>,
    report_sender: ReportSender,
    threads: Option<WorkerThreads>,
    recorder: EventRecorder,
    /// The scheduler statistics of the event loop thread.
    schedstat_file: Option<File>,
    /// How long the event loop has had nothing to do.
    idle_time: Duration,
}

/// Creates the loop's event sources and the server's I/O interface. Moves the monitoring server
/// `http` to the new poll instance.
pub(super) fn create_resources(
    (mut listeners, http): (Vec<TcpListener>, HttpServer),
    mut signals: Signals,
    reload: ReloadState,
    service_manager: ServiceManager,
    is_terminal: bool,
    recorder: EventRecorder,
) -> Result<(LoopResources, SystemIo), ExitReason> {
    let system_error = |resource| move |error| ExitReason::System { resource, error };
    let poll = Poll::new().map_err(system_error("to wait for events"))?;
    let registry = poll.registry().try_clone().map_err(system_error("to wait for events"))?;
    let (report_tx, reports) = channel();
    let waker = Waker::new(&registry, WAKER_TOKEN).map_err(system_error("to be woken"))?;
    let timer = PreciseTimer::register(&registry, WAKER_TOKEN).map_err(system_error("a timer"))?;
    let report_sender = ReportSender { report_tx, waker: Arc::new(waker) };
    for listener in &mut listeners {
        let registered = registry.register(listener, LISTENER_TOKEN, Interest::READABLE);
        registered.map_err(system_error("to listen"))?;
    }
    signals.register(&registry, SIGNALS_TOKEN).map_err(system_error("signals"))?;
    let http = registry.try_clone().and_then(|registry| http.move_to(registry));
    let http = http.map_err(system_error("to listen"))?;
    let system_io = SystemIo {
        origin: time_since_boot(),
        registry,
        listeners,
        report_sender,
        threads: None,
        recorder,
        schedstat_file: None,
        idle_time: Duration::ZERO,
    };
    let memory_sampler = MemorySampler::default();
    let resources = LoopResources {
        poll,
        timer,
        http,
        signals,
        reports,
        reload,
        memory_sampler,
        service_manager,
        notified_role: None,
        notified_applied: Index::ZERO,
        is_terminal,
        cut_off: None,
    };
    Ok((resources, system_io))
}

impl EventLoop {
    /// Runs until the node stops.
    pub(super) fn run(mut self) -> ExitReason {
        let mut events = Events::with_capacity(MAX_EVENTS);
        self.resources.service_manager.notify_ready();
        self.notify_service_manager();
        // Signals that arrived during startup may already have been read, in which case they
        // trigger no event.
        let mut result = self.handle_signals();
        let mut exit = loop {
            if let Err(exit) = result {
                break exit;
            }
            // A panic unwinds to here only in an embedding application. The standalone node's panic
            // hook aborts first.
            let iteration = catch_unwind(AssertUnwindSafe(|| self.run_iteration(&mut events)));
            result = iteration.unwrap_or_else(|_| Err(ExitReason::Panic(PANIC_MESSAGE.to_owned())));
        };
        if let Some(watcher) = &self.directory_watcher {
            exit = watcher.explain_exit(exit, self.server.join_policy().is_auto_join_enabled());
        }
        self.resources.signals.stopping_notifier()(&exit);
        let (_, term) = self.server.logger.role_and_term();
        self.resources.signals.notify_not_leader(term);
        if self.resources.cut_off.is_none() {
            self.server.send_goodbyes(&exit);
        }
        let exit = self.stop_threads(exit);
        if self.resources.signals.owns_process() {
            match exit {
                ExitReason::Clean if self.server.has_custom_machine() => self.drop_custom_machine(),
                _ => self.server.close_and_leak_state(),
            }
        }
        exit
    }

    /// Waits for the worker threads as far as necessary. A shutdown isn't clean if one of those is
    /// blocked on the disk, even though the log is closed.
    fn stop_threads(&mut self, exit: ExitReason) -> ExitReason {
        let Some(threads) = self.server.io().threads.take().map(WorkerThreads::stop) else {
            return exit;
        };
        let is_clean = matches!(exit, ExitReason::Clean);
        let timeout = self.remaining_shutdown_time().max(MIN_LINEAGE_WAIT);
        if is_clean && !threads.wait_for_lineage(timeout) {
            return ExitReason::ShutdownTimedOut;
        }
        // An application keeps running and may reopen the directory, so all files must be closed.
        let must_join = !self.resources.signals.owns_process() && !exit.is_disk_stall();
        if must_join && !threads.join(STALL_TIMEOUT) && is_clean {
            return ExitReason::DiskStalled(STALL_TIMEOUT);
        }
        exit
    }

    fn remaining_shutdown_time(&self) -> Duration {
        let timeout = self.server.config().cluster.shutdown_timeout;
        timeout.saturating_sub(self.server.shutdown_elapsed().unwrap_or_default())
    }

    /// Drops the server, so that a custom state machine is dropped before the process exits. A job
    /// on a worker thread may still hold the state machine, and gets the rest of `ShutdownTimeout`
    /// to finish.
    fn drop_custom_machine(self) {
        let deadline = time_since_boot() + self.remaining_shutdown_time();
        drop(self.server);
        // The channel closes when the last thread has exited.
        while self
            .resources
            .reports
            .recv_timeout(deadline.saturating_sub(time_since_boot()))
            .is_ok()
        {}
    }

    /// Waits for an event or a deadline. Returns the longest time that this should have taken.
    fn wait(&mut self, events: &mut Events) -> io::Result<Duration> {
        let certificate_timeout = (self.resources.reload.certificate_watcher.settings.mode
            != TlsMode::Off)
            .then_some(CERTIFICATE_CHECK_INTERVAL);
        let timeouts = [
            self.server.poll_timeout(),
            certificate_timeout,
            self.resources.http.timeout(self.server.now),
            self.resources.service_manager.max_wait(),
        ];
        // A process pause is detected only if it outlasts the poll timeout, and any pause long
        // enough to cause a leader change must be detected.
        let max_sleep = self.server.config().cluster.election_timeout / 4;
        let timeout = timeouts.into_iter().flatten().fold(max_sleep, Duration::min);
        let poll_timeout = self.resources.timer.prepare_wait(timeout)?;
        let started_at = time_since_boot();
        match self.resources.poll.poll(events, Some(poll_timeout)) {
            Ok(()) => {
                self.server.io().idle_time +=
                    time_since_boot().saturating_sub(started_at).min(timeout)
            }
            // The wait ends like this if the process was stopped or frozen, so it wasn't idle.
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
        Ok(timeout)
    }

    /// Waits for an event or a deadline, and lets the server handle it.
    fn run_iteration(&mut self, events: &mut Events) -> Result<(), ExitReason> {
        let timeout = self
            .wait(events)
            .map_err(|error| ExitReason::System { resource: "to wait for events", error })?;
        if let Some(watcher) = &self.directory_watcher
            && let Some(quarantines) =
                watcher.check(self.server.join_policy().is_auto_join_enabled())?
        {
            self.server.record_quarantines(quarantines);
        }
        self.server.start_iteration(Some(timeout));
        self.handle_events(events)?;
        let metrics_requests = self.handle_embedded_requests()?;
        while let Ok(report) = self.resources.reports.try_recv() {
            self.server.handle_report(report)?;
        }
        let sampler = &mut self.resources.memory_sampler;
        if let Some(used_bytes) = sampler.sample(self.server.now, self.server.max_memory()) {
            self.server.record_memory_usage(used_bytes);
            if self.resources.signals.owns_process()
                && self.server.driver().is_some_and(Driver::is_defragmenting)
            {
                sampler.disable_huge_pages();
            }
        }
        if self.server.is_link_check_due() {
            self.server.check_links(tcp_info::read_counters);
        }
        if let Some(reads) = self.resources.signals.waiting_local_reads() {
            self.server.schedule_local_reads(reads);
        }
        self.server.finish_iteration()?;
        self.notify_applied();
        let server = &self.server;
        self.resources.signals.notify_ready_term(|| server.driver()?.ready_leader_term());
        let view = || server.monitoring_view(self.resources.signals.custom_metrics());
        self.resources.http.run_round(server.now, |endpoint| {
            let progress =
                server.driver().and_then(Driver::replay_progress).map(|replay| replay.to_string());
            http::respond(endpoint, progress.as_deref(), || server.not_ready_reason(), view)
        });
        let mut page = None;
        for response_tx in metrics_requests {
            // The caller is waiting for the response, so this doesn't fail.
            let _ =
                response_tx.send(page.get_or_insert_with(|| http::metrics_page(&view())).clone());
        }
        self.check_certificates();
        self.notify_service_manager();
        Ok(())
    }

    fn handle_events(&mut self, events: &Events) -> Result<(), ExitReason> {
        for event in events {
            match event.token() {
                LISTENER_TOKEN if self.resources.cut_off.is_none() => {
                    self.server.on_listener_ready()
                }
                LISTENER_TOKEN | WAKER_TOKEN => {}
                SIGNALS_TOKEN => self.handle_signals()?,
                _ if self.resources.http.handle_event(event) => {}
                Token(id) => {
                    let closed = event.is_read_closed() || event.is_error();
                    let readable = event.is_readable() || closed;
                    let readiness = Readiness { readable, closed, writable: event.is_writable() };
                    match &mut self.resources.cut_off {
                        None => self.server.on_readiness(ConnectionId(id), readiness),
                        Some(cut_off) => cut_off.hold_back(ConnectionId(id), readiness),
                    }
                }
            }
        }
        Ok(())
    }

    /// Returns the requests for metrics, which are served at the end of the iteration.
    fn handle_embedded_requests(&mut self) -> Result<Vec<Sender<String>>, ExitReason> {
        let (mut metrics_requests, cut_off) = (Vec::new(), &mut self.resources.cut_off);
        for request in self.resources.signals.take_requests() {
            match request {
                EmbeddedRequest::Metrics(response_tx) => metrics_requests.push(response_tx),
                EmbeddedRequest::Awaits(index) => self.server.hasten_commit(index),
                EmbeddedRequest::SetCutOff(true, _done) => {
                    cut_off.get_or_insert_with(|| CutOff::start(&mut self.server));
                }
                EmbeddedRequest::SetCutOff(false, _done) => {
                    cut_off.take().into_iter().for_each(|cut_off| cut_off.end(&mut self.server));
                }
                EmbeddedRequest::Crash => {
                    cut_off.get_or_insert_default();
                    return Err(ExitReason::Forced { signal: SIGKILL });
                }
            }
        }
        Ok(metrics_requests)
    }

    fn notify_applied(&mut self) {
        let Some(driver) = self.server.driver() else { return };
        let applied = driver.state().applied().index;
        if self.resources.notified_applied < applied {
            self.resources.notified_applied = applied;
            self.resources.signals.notify_applied(applied);
        }
    }

    /// Notifies the service manager that the event loop is alive, and of any role change.
    fn notify_service_manager(&mut self) {
        let manager = &mut self.resources.service_manager;
        let (role, term) = self.server.logger.role_and_term();
        if self.resources.notified_role.replace((role, term)) != Some((role, term)) {
            self.resources.signals.notify_role(role == "leader", term);
            // A node that restores a backup writes the entire backup on the event loop during
            // bootstrap. The watchdog must not interrupt that.
            manager.set_watchdog_enabled(self.server.driver().is_some());
            manager.set_status(&match self.server.driver() {
                Some(_) => format!("{} in term {term}", role.replace('_', "-")),
                None => self.server.join_policy().describe_wait().to_owned(),
            });
        }
        manager.feed_watchdog();
    }

    fn handle_signals(&mut self) -> Result<(), ExitReason> {
        for signal in self.resources.signals.take_pending() {
            match signal {
                SIGTERM | SIGINT => match self.server.shutdown_elapsed() {
                    None => {
                        self.resources.service_manager.notify_stopping();
                        if self.resources.is_terminal {
                            // Print through the logging thread: writing to a stopped or closed
                            // terminal would block or kill the node.
                            log::info!(
                                target: TERMINAL_TARGET, "SHUTTING DOWN, PLEASE WAIT FOR FULL STOP"
                            );
                        }
                        self.resources.signals.stopping_notifier()(&ExitReason::Clean);
                        self.server.start_shutdown()?;
                    }
                    Some(elapsed) if elapsed < SIGNAL_DEBOUNCE => {}
                    // A second signal forces the exit, unless it closely follows the first.
                    Some(_) => return Err(ExitReason::Forced { signal }),
                },
                SIGHUP => {
                    self.resources.service_manager.notify_reloading();
                    self.reload();
                    self.resources.service_manager.notify_ready();
                }
                _ => {}
            }
        }
        Ok(())
    }

    /// Reloads the configuration and the TLS files. They take effect together or not at all.
    fn reload(&mut self) {
        let ReloadState { config_path, overrides, local_id, nodes_on_host, .. } =
            &self.resources.reload;
        // A reload doesn't change the cluster name.
        let cluster_name = &self.server.config().cluster.name;
        let loaded = config::load(config_path, overrides, env::vars_os());
        let format_errors = |errors: Diagnostics| {
            format!("{}\nthe previous settings stay in force", errors.format_list())
        };
        let loaded = loaded.map_err(format_errors).and_then(|loaded| {
            let watcher = CertificateWatcher::new(loaded.tls().clone(), *local_id, self.server.now);
            let credentials =
                certificates::load_credentials(loaded.tls(), cluster_name, *local_id)?;
            self.server.check_tls_mode(loaded.tls().mode)?;
            Ok((loaded, credentials, watcher))
        });
        let (loaded, credentials, watcher) = match loaded {
            Ok(loaded) => loaded,
            Err(errors) => {
                self.server.logger.log(LogEvent::NotReloaded, &errors);
                return;
            }
        };
        let mut settings = NodeSettings::new(loaded.node_settings(*local_id));
        let memory_rlimit = MemoryRlimit::find(self.server.config().storage.segment_size);
        let memory_warning = fit_to_host(&mut settings, *nodes_on_host, memory_rlimit);
        if self.server.reload(settings, credentials) {
            if let Some(warning) = memory_warning {
                self.server.logger.log(LogEvent::MaxMemoryLowered, &warning);
            }
            (self.resources.reload.certificate_watcher, self.resources.reload.certificate_check) =
                (watcher, None);
        }
    }

    /// Warns if the node's certificate expires soon, and reloads the TLS files if they have
    /// changed. A separate thread reads them, since the event loop must never block on the disk.
    fn check_certificates(&mut self) {
        let ReloadState { local_id, certificate_watcher, certificate_check, .. } =
            &mut self.resources.reload;
        if let Some(received) = certificate_check.as_ref().map(Receiver::try_recv)
            && !matches!(received, Err(TryRecvError::Empty))
        {
            *certificate_check = None;
            // If the thread failed, wait for the next check.
            let Ok((watcher, load_result)) = received else { return };
            *certificate_watcher = watcher;
            match load_result {
                None => {}
                Some(Ok(credentials)) => {
                    self.server.logger.log(
                        LogEvent::CertificatesLoaded,
                        "new connections use the new certificates",
                    );
                    self.server.set_credentials(credentials);
                }
                Some(Err(error)) => {
                    self.server.logger.log(LogEvent::CertificatesNotLoaded, &error);
                }
            }
            self.server.set_certificate_load_error(certificate_watcher.load_error.clone());
        } else if certificate_check.is_none()
            && certificate_watcher.poll_check_timer(self.server.now)
        {
            *certificate_check = certificate_watcher
                .spawn_check(self.server.config().cluster.name.clone(), *local_id);
            self.server.check_certificate_expiry();
        }
    }
}

/// Adapts the settings to the limits of the process and to the host's memory. Returns a warning if a
/// limit of the process has lowered `MaxMemory`.
pub(super) fn fit_to_host(
    settings: &mut NodeSettings,
    nodes_on_host: u64,
    memory_rlimit: Option<MemoryRlimit>,
) -> Option<String> {
    settings.fd_warning = clamp_max_connections(&mut settings.ini.config.client);
    settings.ini.max_memory = memory::effective_limit(settings.ini.max_memory, nodes_on_host);
    memory_rlimit?.clamp(&mut settings.ini.max_memory)
}

/// Returns the time since the host booted. This clock keeps running while the host is suspended, so
/// a leader that resumes knows that its lease has expired.
fn time_since_boot() -> Duration {
    let time = clock_gettime(ClockId::Boottime);
    Duration::try_from(time).unwrap_or_default()
}

pub(super) fn wall_time() -> LogTime {
    let elapsed = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    LogTime(u64::try_from(elapsed.as_nanos()).unwrap_or(u64::MAX))
}
