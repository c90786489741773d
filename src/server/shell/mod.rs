//! The server around a node's driver: it owns the connections, does the handshakes, forms the
//! cluster, and carries out what the driver asks for.
//!
//! It reaches sockets, clocks and threads only through [`Outside`], so the simulator runs it too. A
//! turn is:
//!
//! 1. [`Server::begin_turn`];
//! 2. [`Server::note`], [`Server::take_report`] and [`Server::may_accept`] for each event;
//! 3. [`Server::end_turn`], which reads the streams, each within a budget, tells the driver the
//!    time, carries out its outputs, and writes to the streams.
//!
//! The state is in the [`parts`]. Only the files beside this one see the whole [`Server`].

mod parts;

mod auto_join;
mod bootstrap;
mod claims;
mod connect;
mod encryption;
mod flush;
mod hellos;
mod inbound;
mod member;
mod monitoring;
mod rejections;
mod reload;
mod rollbacks;
mod shutdown;
mod teardown;

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use raft_model::{NodeId, StartNumber, Time};
use raft_ops::config::{Config, StorageClass};

pub use self::flush::Unsent;
use self::hellos::MAX_NODES;
use self::inbound::MAX_OVER_LIMIT;
use self::parts::budget::RequestBudget;
use self::parts::clocks::Clocks;
use self::parts::connection_table::{ConnectionTable, MAX_CLOSING};
use self::parts::joining::JoinPolicy;
use self::parts::listener::{Listener, MAX_BEFORE_HELLO};
use self::parts::phase::{FormingNode, Phase};
use self::parts::priority::Priority;
use self::parts::settings::NodeSettings;
use self::parts::timers::Due;
use self::parts::tls::Tls;
use crate::bootstrap::{Begin, Forming};
use crate::connections::calls::Calls;
use crate::connections::connection::{ConnectionId, ConnectionStage};
use crate::connections::deadlines::Deadlines;
use crate::connections::handshake::{Handshake, LocalNode};
use crate::connections::links::Links;
use crate::data::directory::{Store, exit_of};
use crate::driver::{Driver, DriverInput, MachineType};
use crate::exit::Exit;
use crate::monitoring::journal::Journal;
use crate::outside::{Outside, Readiness, Report};

/// The most connections that don't count towards `MaxConnections`, which limits only clients.
pub(super) const MAX_OTHERS: usize = MAX_NODES + MAX_OVER_LIMIT + MAX_BEFORE_HELLO + MAX_CLOSING;

/// How long a connection may take until the handshake is complete.
const HELLO_TIMEOUT: Duration = Duration::from_secs(2);

/// How long a connection with waiting data may go without accepting any of it.
const STALLED: Duration = Duration::from_secs(30);

/// A node without its operating system: everything around the driver.
pub struct Server<O: Outside> {
    pub(super) outside: O,
    pub(super) now: Time,
    pub(super) journal: Journal,
    me: NodeId,
    machine: MachineType,
    phase: Phase,
    settings: NodeSettings,
    joining: JoinPolicy,
    priority: Priority,
    clocks: Clocks,
    deadlines: Deadlines<Due>,
    connections: ConnectionTable<O::Stream>,
    budget: RequestBudget,
    listener: Listener,
    calls: Calls,
    links: Links,
    handshake: Handshake,
    tls: Tls,
    /// When the node began to shut down.
    stopping_since: Option<Time>,
}

impl<O: Outside> Server<O> {
    /// Creates the server of node `me`, whose data directory is open as `store`. `begin` says what
    /// it does if the directory is empty.
    pub fn new(
        mut outside: O,
        config: Config,
        me: NodeId,
        store: &Store,
        begin: &Begin,
    ) -> Server<O> {
        let member = store.member();
        let (boot, restores) = match store {
            Store::Unformed(blank) => (blank.boot, blank.restores.as_ref()),
            Store::Formed(formed) => (formed.restored.boot, None),
        };
        let own = config.node_by_id(me);
        let machine = store.machine_type();
        let joining = JoinPolicy::new(member, &config, begin, restores, &machine);
        let handshake = Handshake::new(LocalNode {
            member,
            boot,
            start: StartNumber(outside.random() as u64),
            cluster_name: config.cluster.name.clone(),
            nodes_hash: config.nodes_hash(),
            restores: restores.map(|restores| restores.id),
            address: own.map(|node| node.address().to_string()).unwrap_or_default(),
            joins: joining.plan().joins,
            keeps_nothing: config.cluster.storage_class == StorageClass::Memory,
            feature_level: outside.feature_level(),
        });
        let calls = Calls::new(outside.random() as u64);
        Server {
            outside,
            now: Time::ZERO,
            journal: Journal::new(),
            me,
            machine,
            phase: Phase::Between,
            settings: NodeSettings::new(config),
            joining,
            priority: Priority::default(),
            clocks: Clocks::default(),
            deadlines: Deadlines::new(),
            connections: ConnectionTable::new(),
            budget: RequestBudget::default(),
            listener: Listener::new(),
            calls,
            links: Links::default(),
            handshake,
            tls: Tls::off(),
            stopping_since: None,
        }
    }

    /// Starts to call the other nodes, and to serve if the directory holds a log.
    pub fn start(&mut self, store: Store) -> Result<(), Exit> {
        self.now = self.outside.now();
        self.call_configured_nodes();
        match store {
            Store::Formed(formed) if formed.judgement.is_some() => {
                Err(Exit::Restart("data is yet to be set aside".to_owned()))
            }
            Store::Formed(formed) => {
                self.serve(*formed, false)?;
                self.await_objections();
                Ok(())
            }
            Store::Unformed(blank) => {
                let member = self.handshake.me().member;
                let forming = Forming::new(member, self.joining.plan().clone(), self.now);
                self.phase = Phase::Forming(Box::new(FormingNode { forming, blank }));
                self.note_own_levels();
                self.joining.apply_auto_join(&mut self.phase);
                Ok(())
            }
        }
    }

    /// The operating system, or what the simulator puts in its place.
    pub const fn outside(&mut self) -> &mut O {
        &mut self.outside
    }

    /// The node's driver, once it is a member of a cluster.
    #[must_use]
    pub fn driver(&self) -> Option<&Driver> {
        self.phase.driver()
    }

    pub(crate) const fn config(&self) -> &Config {
        self.settings.config()
    }

    pub(crate) const fn join_policy(&self) -> &JoinPolicy {
        &self.joining
    }

    const fn is_stopping(&self) -> bool {
        self.stopping_since.is_some()
    }

    fn system_time(&self) -> SystemTime {
        UNIX_EPOCH + Duration::from_nanos(self.outside.wall_time().0)
    }

    /// Gives the driver an input, if there is a driver.
    fn tell_driver(&mut self, input: DriverInput) {
        if let Phase::Serving(serving) = &mut self.phase {
            serving.driver.handle(self.now, input);
        }
    }

    /// Begins a turn. `waited` is the last result of [`Server::timeout`].
    pub fn begin_turn(&mut self, waited: Option<Duration>) {
        let patience = self.settings.config().cluster.election_timeout / 2;
        let Server { clocks, outside, phase, journal, .. } = self;
        self.now = clocks.read(outside, phase, journal, (self.now, waited), patience);
        self.handshake.set_time(self.now);
    }

    /// Notes that a connection may be waiting to be accepted.
    pub const fn may_accept(&mut self) {
        self.listener.set_ready(true);
    }

    /// Ends the turn, after all its events were noted: reads, handles timeouts, and writes.
    pub fn end_turn(&mut self) -> Result<(), Exit> {
        self.tls.begin_turn();
        self.verify_certificates();
        // First the hellos: they free places for connections that haven't sent one.
        self.read_ready()?;
        self.accept();
        // After a suspension, timeouts wait until the next turn, so that the node first reads what
        // has arrived. Otherwise it would take its own absence for the silence of the others.
        if !self.clocks.was_away() {
            self.handle_timeouts()?;
        }
        if self.settings.config().cluster.lease_reads
            && let Phase::Serving(serving) = &mut self.phase
        {
            serving.driver.handle(self.outside.now(), DriverInput::Clock);
        }
        self.carry_out()?;
        self.write_dirty();
        self.resume_paused();
        self.exit_if_due()
    }

    /// How long to wait for events. Zero if there is work left.
    pub fn timeout(&mut self) -> Option<Duration> {
        if self.connections.has_work() || self.tls.has_work() || self.listener.is_ready() {
            return Some(Duration::ZERO);
        }
        let next = [
            self.deadlines.next(),
            self.phase.deadline(),
            (!self.phase.is_changing()).then(|| self.calls.deadline()).flatten(),
            self.phase.is_forming().then(|| self.journal.waits_deadline()).flatten(),
        ];
        let next = next.into_iter().flatten().min()?;
        Some(next.since(self.outside.now()))
    }

    /// Notes what has happened to a stream.
    pub fn note(&mut self, id: ConnectionId, readiness: Readiness) {
        let Some(connection) = self.connections.get_mut(id) else { return };
        connection.is_writable |= readiness.writable;
        let (stage, is_flushed) = (connection.stage, connection.is_flushed());
        if readiness.readable {
            connection.is_readable = true;
            connection.has_ended |= readiness.ended;
            self.connections.mark_ready(id);
        }
        if readiness.writable {
            if let ConnectionStage::Connecting(_) = stage {
                self.connected(id);
            } else if !is_flushed {
                self.connections.mark_dirty(id);
            }
        }
    }

    pub fn take_report(&mut self, report: Report) -> Result<(), Exit> {
        match report {
            Report::Log(result, took) => self.log_reports(result, took)?,
            Report::File(result) => {
                self.tell_driver(DriverInput::FileDone(result.map_err(exit_of)?))
            }
            Report::Executed(report) => self.tell_driver(DriverInput::JobDone(report)),
            Report::SnapshotJob(report) => self.tell_driver(DriverInput::SnapshotJobDone(report)),
            Report::Addresses(callee, found) => match found {
                Ok(addresses) if !addresses.is_empty() => {
                    self.calls.found(callee, addresses, self.now);
                }
                Ok(_) => self.call_failed(callee, "the host name has no address"),
                Err(error) => self.call_failed(callee, &error.to_string()),
            },
        }
        Ok(())
    }

    /// Does what is due at this time.
    fn handle_timeouts(&mut self) -> Result<(), Exit> {
        while let Some(due) = self.deadlines.pop(self.now) {
            match due {
                Due::Hello(id) => {
                    self.close(id, "the other side didn't send its hello or answer within 2 s");
                }
                Due::Closing(id) => self.close(id, "the other side didn't read the last frames"),
                Due::Stalled(id) => self.close(id, "the other side has read nothing for 30 s"),
                Due::Encrypting(id) => self.call_with_tls(id),
                Due::Probe(id) => {
                    self.close(id, "the node is silent, and another process has its number")
                }
                Due::CommitWrite => self.write_commit(),
                Due::CommitSync => self.sync_commit(),
                Due::Accepting => self.listener.set_ready(true),
                Due::PermissionsIgnored => self.warn_of_ignored_permissions(),
                Due::Shutdown => return Err(Exit::Clean),
            }
        }
        self.check_priority();
        while !self.phase.is_changing()
            && let Some(callee) = self.calls.due(self.now)
        {
            self.call(callee);
        }
        self.form()?;
        self.announce_election();
        self.log_missing_votes();
        self.rebootstrap();
        self.call_members();
        self.tell_driver(DriverInput::Tick);
        Ok(())
    }
}
