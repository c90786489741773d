//! The shell: the I/O layer around a node's driver, which runs the Raft core and handles requests
//! without doing I/O. The shell owns the connections, performs handshakes, bootstraps the cluster,
//! and processes the driver's outputs.
//!
//! It accesses sockets, clocks and threads only through [`Io`], so the simulator can run it too.
//! One event loop iteration consists of:
//!
//! 1. [`Server::start_iteration`];
//! 2. [`Server::on_readiness`], [`Server::handle_report`] or [`Server::on_listener_ready`] for each
//!    event;
//! 3. [`Server::finish_iteration`], which reads each stream within a budget, advances the driver's
//!    clock, processes its outputs, and writes to the streams.
//!
//! The state lives in [`parts`]. Only the files in this directory have access to the whole
//! [`Server`].

mod parts;

mod auto_join;
mod bootstrap;
mod connect;
mod encryption;
mod flush;
mod handshakes;
mod inbound;
mod link_quality;
mod monitoring;
mod peer_identity;
mod receive_buffers;
mod rejections;
mod reload;
mod revocations;
mod rollback_protection;
mod serving;
mod shutdown;
mod strangers;
mod teardown;

use std::collections::BTreeSet;
use std::mem;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use raft_model::{Index, NodeId, StartNumber, Time};
use raft_net::tls::Credentials;
use raft_ops::config::{Config, StorageClass};

pub use self::flush::SendQueueStats;
use self::handshakes::MAX_PEER_CONNECTIONS;
use self::inbound::MAX_OVER_LIMIT_CLIENTS;
use self::parts::budget::RequestBudget;
use self::parts::clock_monitor::ClockMonitor;
use self::parts::connection_table::{ConnectionTable, MAX_CLOSING_CONNECTIONS};
use self::parts::join_policy::JoinPolicy;
use self::parts::listener::{ListenerState, MAX_PENDING_HANDSHAKES};
use self::parts::own_hosts::OwnHosts;
use self::parts::packet_loss::LossDetector;
use self::parts::phase::{BootstrappingState, NodePhase};
use self::parts::priority::LeaderPriority;
use self::parts::receive_budget::ReceiveBudget;
pub use self::parts::settings::NodeSettings;
use self::parts::timers::TimerKind;
use self::parts::tls::TlsState;
use crate::bootstrap::{BootstrapMode, Bootstrapper};
use crate::connections::connection::{ConnectionId, ConnectionStage};
use crate::connections::deadlines::Deadlines;
use crate::connections::dialer::Dialer;
use crate::connections::handshake::{Handshaker, LocalNode};
use crate::connections::links::PeerLinks;
use crate::data::directory::DataDirectory;
use crate::driver::{Driver, DriverInput, LocalReads, MachineType};
use crate::exit::{ExitReason, storage_error_to_exit};
use crate::io_trait::{Io, Readiness, WorkerReport};
use crate::memory::MemoryLimit;
use crate::monitoring::event_log::EventLogger;

/// The maximum number of connections that don't count towards `MaxConnections`, which limits only
/// clients.
pub(super) const MAX_EXTRA_CONNECTIONS: usize = MAX_PEER_CONNECTIONS
    + MAX_OVER_LIMIT_CLIENTS
    + MAX_PENDING_HANDSHAKES
    + MAX_CLOSING_CONNECTIONS;

/// The time limit for completing a handshake.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(2);

/// How long a connection with queued data may go without write progress.
const WRITE_STALL_TIMEOUT: Duration = Duration::from_secs(30);

/// Everything around a node's driver, independent of the operating system.
pub struct Server<I: Io> {
    pub(super) io: I,
    pub(super) now: Time,
    pub(super) logger: EventLogger,
    local_id: NodeId,
    machine_type: MachineType,
    phase: NodePhase,
    settings: NodeSettings,
    memory: MemoryLimit,
    join_policy: JoinPolicy,
    priority: LeaderPriority,
    clock_monitor: ClockMonitor,
    deadlines: Deadlines<TimerKind>,
    connections: ConnectionTable<I::Stream>,
    budget: RequestBudget,
    receive_budget: ReceiveBudget,
    /// Whether `deadlines` has a `BufferCheck`, which saves a lookup for each read.
    is_buffer_check_scheduled: bool,
    listener: ListenerState,
    dialer: Dialer,
    /// The established connections to each member.
    links: PeerLinks,
    loss_detector: LossDetector,
    handshaker: Handshaker,
    tls: TlsState,
    own_hosts: OwnHosts,
    /// Some of the hosts that were served only because the node is open to all.
    served_strangers: BTreeSet<IpAddr>,
    /// The members' hosts when they were last probed, and whether all of them are this host.
    probed_members: Option<(Vec<String>, bool)>,
    /// The committed configuration that the certificates of clients were last checked against.
    certificates_checked_index: Index,
    /// When the node started shutting down.
    stopping_since: Option<Time>,
}

impl<I: Io> Server<I> {
    /// Creates the server for node `local_id` with an opened data directory. `mode` determines what
    /// the node does if the directory is empty. Call `start` next, which sets the initial phase.
    pub fn new(
        mut io: I,
        settings: NodeSettings,
        credentials: Option<Credentials>,
        local_id: NodeId,
        data_dir: &DataDirectory,
        mode: &BootstrapMode,
    ) -> Server<I> {
        let member = data_dir.member();
        let (boot, backup) = match data_dir {
            DataDirectory::Blank(blank) => (blank.boot, blank.restore_info.as_ref()),
            DataDirectory::Bootstrapped(bootstrapped) => (bootstrapped.initial_state.boot, None),
        };
        let config = settings.config();
        let node_config = config.node_by_id(local_id);
        let machine_type = data_dir.machine_type();
        let join_policy = JoinPolicy::new(member, &settings, mode, backup, &machine_type);
        let handshaker = Handshaker::new(LocalNode {
            member,
            boot,
            start: StartNumber(io.random() as u64),
            cluster_name: config.cluster.name.clone(),
            nodes_hash: config.nodes_hash(),
            restore_snapshot: backup.map(|backup| backup.id),
            address: node_config.map(|node| node.address().to_string()).unwrap_or_default(),
            join_only: matches!(mode, BootstrapMode::Join(_)),
            is_in_memory: config.cluster.storage_class == StorageClass::Memory,
            feature_levels: io.feature_levels(),
        });
        let dialer = Dialer::new(io.random() as u64);
        let mut server = Server {
            io,
            now: Time::ZERO,
            logger: EventLogger::new(),
            local_id,
            machine_type,
            phase: NodePhase::Transitioning,
            memory: MemoryLimit { limit: settings.ini.max_memory, over_limit_usage: None },
            priority: LeaderPriority::new(settings.ini.priority),
            settings,
            join_policy,
            clock_monitor: ClockMonitor::default(),
            deadlines: Deadlines::new(),
            connections: ConnectionTable::new(),
            budget: RequestBudget::default(),
            receive_budget: ReceiveBudget::default(),
            is_buffer_check_scheduled: false,
            listener: ListenerState::new(),
            dialer,
            links: PeerLinks::default(),
            loss_detector: LossDetector::default(),
            handshaker,
            tls: TlsState::disabled(),
            own_hosts: OwnHosts::default(),
            served_strangers: BTreeSet::new(),
            probed_members: None,
            certificates_checked_index: Index::ZERO,
            stopping_since: None,
        };
        server.warn_of_fd_limit();
        if server.settings.ignore_permissions {
            server.warn_of_ignored_permissions();
        }
        server.set_credentials(credentials);
        server
    }

    /// Starts dialing the other nodes, and starts serving if the directory holds a log.
    pub fn start(&mut self, data_dir: DataDirectory) -> Result<(), ExitReason> {
        self.now = self.io.now();
        self.dial_configured_nodes();
        match data_dir {
            DataDirectory::Bootstrapped(bootstrapped)
                if bootstrapped.pending_quarantine.is_some() =>
            {
                // The next startup quarantines the data: it moves the data to `set-aside/`.
                Err(ExitReason::Restart("data has yet to be quarantined".to_owned()))
            }
            DataDirectory::Bootstrapped(bootstrapped) => {
                self.start_serving(*bootstrapped, false)?;
                // The directory may be an old copy, so count towards no quorum until the peers have
                // had the chance to detect that.
                self.await_objections();
                Ok(())
            }
            DataDirectory::Blank(blank) => {
                let member = self.handshaker.local_node().member;
                let bootstrapper =
                    Bootstrapper::new(member, self.join_policy.plan().clone(), self.now);
                self.phase = NodePhase::Bootstrapping(Box::new(BootstrappingState {
                    bootstrapper,
                    directory: blank,
                }));
                self.record_local_feature_levels();
                self.join_policy.apply_auto_join(&mut self.phase);
                Ok(())
            }
        }
    }

    /// Returns the I/O interface, real or simulated.
    pub const fn io(&mut self) -> &mut I {
        &mut self.io
    }

    /// Returns the driver, which exists once the node is a cluster member.
    #[must_use]
    pub fn driver(&self) -> Option<&Driver> {
        self.phase.driver()
    }

    /// Lets the driver serve the embedding application's reads. Without a driver, they keep waiting.
    pub(crate) fn schedule_local_reads(&mut self, reads: Arc<dyn LocalReads>) {
        if let NodePhase::Serving(serving) = &mut self.phase {
            serving.driver.schedule_local_reads(reads);
        }
    }

    /// Makes a follower learn soon whether the entry at `index` is committed.
    pub(crate) fn hasten_commit(&mut self, index: Index) {
        if let NodePhase::Serving(serving) = &mut self.phase {
            serving.driver.hasten_commit(index);
        }
    }

    pub(crate) const fn config(&self) -> &Config {
        self.settings.config()
    }

    pub(crate) const fn join_policy(&self) -> &JoinPolicy {
        &self.join_policy
    }

    const fn is_stopping(&self) -> bool {
        self.stopping_since.is_some()
    }

    fn system_time(&self) -> SystemTime {
        UNIX_EPOCH + Duration::from_nanos(self.io.wall_time().0)
    }

    /// Passes an input to the driver, if there is one.
    fn notify_driver(&mut self, input: DriverInput) {
        if let NodePhase::Serving(serving) = &mut self.phase {
            serving.driver.handle(self.now, input);
        }
    }

    /// Starts a loop iteration. `poll_timeout` is the last result of [`Server::poll_timeout`].
    pub fn start_iteration(&mut self, poll_timeout: Option<Duration>) {
        let pause_threshold = self.settings.config().cluster.election_timeout / 2;
        let Server { clock_monitor, io, phase, logger, .. } = self;
        self.now =
            clock_monitor.read_clocks(io, phase, logger, (self.now, poll_timeout), pause_threshold);
        self.handshaker.set_time(self.now);
    }

    /// Records that a connection may be waiting to be accepted.
    pub const fn on_listener_ready(&mut self) {
        self.listener.set_ready(true);
    }

    /// Finishes the iteration after all its events have been passed in: reads, handles timeouts,
    /// and writes.
    pub fn finish_iteration(&mut self) -> Result<(), ExitReason> {
        self.tls.start_iteration();
        self.reverify_certificates();
        // A worker's report may have changed the state.
        self.close_revoked_connections();
        // Read before accepting: each hello frees a slot for another pending handshake.
        self.read_ready_connections()?;
        self.accept_connections();
        self.listener.finish_iteration(self.now, self.deadlines.contains(TimerKind::AcceptRetry));
        // After a process pause, defer timeouts to the next iteration, so that the node first reads
        // what has arrived. Otherwise it would mistake its own pause for silence from its peers.
        if !self.clock_monitor.was_paused() {
            self.handle_timeouts()?;
        }
        // Leases are measured from a clock reading that follows all inputs of this iteration.
        if self.settings.config().cluster.lease_reads
            && let NodePhase::Serving(serving) = &mut self.phase
        {
            serving.driver.handle(self.io.now(), DriverInput::Clock);
        }
        self.process_driver_outputs()?;
        self.close_revoked_connections();
        self.flush_all();
        self.resume_paused_clients();
        self.check_pending_exit()
    }

    /// Returns how long to wait for events, which is zero if work remains.
    pub fn poll_timeout(&mut self) -> Option<Duration> {
        if self.connections.has_work()
            || self.tls.has_pending_reverifications()
            || self.listener.is_ready()
        {
            return Some(Duration::ZERO);
        }
        let deadlines = [
            self.deadlines.earliest(),
            self.phase.deadline(),
            (!self.phase.is_rebootstrapping()).then(|| self.dialer.deadline()).flatten(),
            self.phase.is_bootstrapping().then(|| self.logger.missing_nodes_deadline()).flatten(),
        ];
        let deadline = deadlines.into_iter().flatten().min()?;
        Some(deadline.since(self.io.now()))
    }

    /// Handles a readiness event for a connection.
    pub fn on_readiness(&mut self, id: ConnectionId, readiness: Readiness) {
        let Some(connection) = self.connections.get_mut(id) else { return };
        connection.is_writable |= readiness.writable;
        let (stage, is_flushed) = (connection.stage, connection.is_flushed());
        if readiness.readable {
            connection.is_readable = true;
            connection.is_read_closed |= readiness.closed;
            self.connections.mark_ready(id);
        }
        if readiness.writable {
            if let ConnectionStage::Connecting(_) = stage {
                self.finish_connect(id);
            } else if !is_flushed {
                self.connections.mark_dirty(id);
            }
        }
    }

    /// Forgets which sockets are ready, so that none is used until its next event.
    pub(crate) fn take_readiness(&mut self) -> Vec<(ConnectionId, Readiness)> {
        let connections = self.connections.iter_mut().map(|(id, connection)| {
            let (readable, writable) =
                (mem::take(&mut connection.is_readable), mem::take(&mut connection.is_writable));
            (*id, Readiness { readable, closed: false, writable })
        });
        connections.collect()
    }

    /// Handles a result from a worker thread.
    pub fn handle_report(&mut self, report: WorkerReport) -> Result<(), ExitReason> {
        match report {
            WorkerReport::Log(result, elapsed) => self.handle_log_report(result, elapsed)?,
            WorkerReport::File(result) => {
                self.notify_driver(DriverInput::FileDone(result.map_err(storage_error_to_exit)?))
            }
            WorkerReport::Lineage(result) => {
                self.handle_lineage_report(result.map_err(storage_error_to_exit)?)
            }
            WorkerReport::Executed(report) => self.notify_driver(DriverInput::JobDone(report)),
            WorkerReport::SnapshotJob(report) => {
                self.notify_driver(DriverInput::SnapshotJobDone(report))
            }
            WorkerReport::Resolved(target, resolved) => self.on_resolved(target, resolved),
            WorkerReport::HostResolved(name, result) => self.on_host_resolved(&name, result)?,
        }
        Ok(())
    }

    /// Handles expired timers and runs the periodic checks.
    fn handle_timeouts(&mut self) -> Result<(), ExitReason> {
        while let Some(timer) = self.deadlines.pop_expired(self.now) {
            match timer {
                TimerKind::Handshake(id) => self.on_handshake_timeout(id),
                TimerKind::Closing(id) => {
                    self.close(id, "the other side didn't read the last frames")
                }
                TimerKind::WriteStall(id) => {
                    self.close(id, "the other side has read nothing for 30 s")
                }
                TimerKind::TlsUpgrade(id) => self.redial_with_tls(id),
                TimerKind::Probe(id) => {
                    self.close(id, "the node is silent, and another process claims its id")
                }
                TimerKind::HostLookup(id) => self.handle_waiting_hello(id)?,
                TimerKind::SourceCheck => self.check_announced_sources(),
                TimerKind::BufferCheck => self.check_receive_buffers(),
                TimerKind::CommitWrite => self.write_commit_index(),
                TimerKind::CommitSync => self.sync_commit_index(),
                TimerKind::AcceptRetry => self.listener.set_ready(true),
                TimerKind::PermissionsWarning => self.warn_of_ignored_permissions(),
                TimerKind::Shutdown => return Err(self.exit_at_shutdown_timeout()),
            }
        }
        self.update_advertised_priority();
        // A node doesn't dial while it is *rebootstrapping*: replacing its bootstrap entry with a
        // competing one.
        while !self.phase.is_rebootstrapping()
            && let Some(target) = self.dialer.ready_target(self.now)
        {
            self.dial(target);
        }
        self.maybe_bootstrap()?;
        self.reconnect_after_election();
        self.log_missing_votes();
        self.maybe_rebootstrap();
        self.dial_members();
        self.notify_driver(DriverInput::Tick);
        Ok(())
    }
}
