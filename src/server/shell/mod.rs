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

mod auto_join;
mod bootstrap;
mod claims;
mod clocks;
mod dialer;
mod flush;
mod hellos;
mod inbound;
mod levels;
mod listener;
mod member;
mod monitoring;
mod not_formed;
mod over_limit;
mod phase;
mod priority;
mod questions;
mod rejections;
mod reload;
mod rollbacks;
mod shutdown;
mod sightings;
mod teardown;
mod tls;
mod trace;

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use bytes::BytesMut;
use raft_model::{Index, NodeId, StartNumber, Time};
use raft_ops::config::{Config, MaxArchiveAge, Node, Role, StorageClass, default_max_script_time};
use raft_state::machine::own::put_name;
use raft_state::machine::settings::Settings;

use self::clocks::Clocks;
pub use self::flush::Unsent;
use self::phase::{FormingNode, Phase};
use self::priority::Priority;
use self::tls::Tls;
use super::bootstrap::{Begin, Forming, InitialMember, Plan};
use super::connections::calls::Calls;
use super::connections::connection::{Connection, ConnectionId, ConnectionStage};
use super::connections::deadlines::Deadlines;
use super::connections::handshake::{Handshake, LocalNode};
use super::connections::links::Links;
use super::data::directory::{Store, exit_of};
use super::data::restore::Restores;
use super::driver::{Driver, DriverInput, MachineType};
use super::exit::Exit;
use super::memory::MemoryLimit;
use super::monitoring::http::AutoJoined;
use super::monitoring::journal::Journal;
use super::outside::{Outside, Readiness, Report};

/// The most connections that don't count towards `MaxConnections`, which limits only clients.
pub(super) const MAX_OTHERS: usize = hellos::MAX_NODES
    + over_limit::MAX_OVER_LIMIT
    + listener::MAX_BEFORE_HELLO
    + teardown::MAX_CLOSING;

/// The first connection id. The event loop uses the lower numbers.
const FIRST_CONNECTION: usize = 3;

/// How long a connection may take until the handshake is complete.
const HELLO_TIMEOUT: Duration = Duration::from_secs(2);

/// How long a connection with waiting data may go without accepting any of it.
const STALLED: Duration = Duration::from_secs(30);

/// How often the log repeats that permissions are ignored: the option is easily forgotten.
const REMINDER_INTERVAL: Duration = Duration::from_secs(600);

/// What a deadline is for.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
enum Due {
    /// The handshake must be complete.
    Hello(ConnectionId),
    /// The last frames must be sent and read.
    Closing(ConnectionId),
    /// The connection must have accepted some data.
    Stalled(ConnectionId),
    /// The node that was called without TLS is called again with it.
    Encrypting(ConnectionId),
    /// The member must have shown that it still runs.
    Probe(ConnectionId),
    /// The commit index is written.
    CommitWrite,
    /// The commit index is synced.
    CommitSync,
    /// The node tries to accept connections again.
    Accepting,
    /// The log says again that the node ignores permissions.
    PermissionsIgnored,
    /// The node stops, whatever is left to do.
    Shutdown,
}

/// A node without its operating system: everything around the driver.
pub struct Server<O: Outside> {
    pub(super) outside: O,
    pub(super) now: Time,
    pub(super) config: Config,
    pub(super) me: NodeId,
    pub(super) plan: Plan,
    begin: Begin,
    /// Whether empty nodes become members without an operator.
    pub(super) auto_join: bool,
    /// Whether the node takes part in a new cluster if it is empty.
    may_form: bool,
    /// Whether a cluster exists that was restored from the file of `--restore`.
    has_met_restored_cluster: bool,
    /// How this process has entered its cluster that way, if it has.
    auto_joined: Option<AutoJoined>,
    /// The feature level at which this node holds the cluster, if it does.
    max_feature_level: Option<u32>,
    machine: MachineType,
    pub(super) handshake: Handshake,
    pub(super) calls: Calls,
    pub(super) journal: Journal,
    pub(super) phase: Phase,
    /// Whether all clients may do everything, whatever the cluster's permissions are.
    ignores_permissions: bool,
    /// Whether the limit of open files allows fewer clients than `MaxConnections`.
    has_few_descriptors: bool,
    memory: MemoryLimit,
    max_script_time: Duration,
    max_archive_age: MaxArchiveAge,
    priority: Priority,
    pub(super) state: LoopState<O::Stream>,
}

/// The connections, and what the server keeps about them from turn to turn.
pub(super) struct LoopState<S> {
    connections: BTreeMap<ConnectionId, Connection<S>>,
    next_id: usize,
    /// Connections that may have data to read.
    ready: Vec<ConnectionId>,
    /// Connections with data to write.
    dirty: Vec<ConnectionId>,
    /// Clients from which no more is read until their requests are answered.
    paused: Vec<ConnectionId>,
    /// Connections that haven't sent a hello. Some have sent one since.
    before_hello: Vec<ConnectionId>,
    /// Connections that are closed after their last frames, the oldest first. Some are closed by
    /// now.
    closing: VecDeque<ConnectionId>,
    deadlines: Deadlines<Due>,
    links: Links,
    /// The index of the configuration whose members this node calls.
    called_as_of: Option<Index>,
    tls: Tls,
    /// How many more client requests this turn takes.
    requests_left: usize,
    /// The value of `requests_left` at which the present client has used up its share.
    requests_least: usize,
    accepts: bool,
    /// When the node began to shut down.
    stopping_since: Option<Time>,
    /// Whether the process was suspended or starved for long before this turn.
    was_away: bool,
    clocks: Clocks,
    /// The buffer in which frames are encoded.
    scratch: BytesMut,
}

impl<S> LoopState<S> {
    pub(super) fn new() -> LoopState<S> {
        LoopState {
            connections: BTreeMap::new(),
            next_id: FIRST_CONNECTION,
            ready: Vec::new(),
            dirty: Vec::new(),
            paused: Vec::new(),
            before_hello: Vec::new(),
            closing: VecDeque::new(),
            deadlines: Deadlines::new(),
            links: Links::default(),
            called_as_of: None,
            tls: Tls::off(),
            requests_left: 0,
            requests_least: 0,
            accepts: true,
            stopping_since: None,
            was_away: false,
            clocks: Clocks::default(),
            scratch: BytesMut::new(),
        }
    }

    /// Whether the node is shutting down.
    const fn is_stopping(&self) -> bool {
        self.stopping_since.is_some()
    }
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
        let plan = plan(&config, begin, restores, &machine);
        let handshake = Handshake::new(LocalNode {
            member,
            boot,
            start: StartNumber(outside.random() as u64),
            cluster_name: config.cluster.name.clone(),
            nodes_hash: config.nodes_hash(),
            restores: restores.map(|restores| restores.id),
            address: own.map(|node| node.address().to_string()).unwrap_or_default(),
            joins: plan.joins,
            keeps_nothing: config.cluster.storage_class == StorageClass::Memory,
            feature_level: outside.feature_level(),
        });
        let calls = Calls::new(outside.random() as u64);
        Server {
            now: Time::ZERO,
            plan,
            begin: begin.clone(),
            auto_join: false,
            may_form: true,
            has_met_restored_cluster: false,
            auto_joined: None,
            max_feature_level: None,
            machine,
            me,
            handshake,
            calls,
            journal: Journal::new(),
            phase: Phase::Between,
            ignores_permissions: false,
            has_few_descriptors: false,
            max_script_time: default_max_script_time(),
            max_archive_age: MaxArchiveAge::Unset,
            memory: MemoryLimit::default(),
            priority: Priority::default(),
            state: LoopState::new(),
            config,
            outside,
        }
    }

    /// Lets all clients of this node do everything, whatever the cluster's permissions are. This is
    /// for an operator who is locked out. Call it before [`Server::start`].
    pub fn ignore_permissions(&mut self) {
        self.ignores_permissions = true;
        self.warn_of_ignored_permissions();
    }

    fn warn_of_ignored_permissions(&mut self) {
        self.state.deadlines.set(Due::PermissionsIgnored, self.now + REMINDER_INTERVAL);
        let detail = "all clients of this node may do everything, because it was started with \
                      --ignore-permissions: restart it without";
        self.journal.warn("permissions_ignored", detail);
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
                let forming = Forming::new(member, self.plan.clone(), self.now);
                self.phase = Phase::Forming(Box::new(FormingNode { forming, blank }));
                self.note_own_levels();
                self.apply_auto_join();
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
        match &self.phase {
            Phase::Serving(serving) => Some(&serving.driver),
            _ => None,
        }
    }

    /// Gives the driver an input, if there is a driver.
    fn tell_driver(&mut self, input: DriverInput) {
        if let Phase::Serving(serving) = &mut self.phase {
            serving.driver.handle(self.now, input);
        }
    }

    /// The connections that are in one of these stages.
    fn connections_in(&self, is_chosen: impl Fn(ConnectionStage) -> bool) -> Vec<ConnectionId> {
        let chosen = self.state.connections.iter().filter(|(_, one)| is_chosen(one.stage));
        chosen.map(|(id, _)| *id).collect()
    }

    /// Begins a turn. `waited` is the last result of [`Server::timeout`].
    pub fn begin_turn(&mut self, waited: Option<Duration>) {
        self.read_clocks(waited);
    }

    /// Notes that a connection may be waiting to be accepted.
    pub const fn may_accept(&mut self) {
        self.state.accepts = true;
    }

    /// Ends the turn, after all its events were noted: reads, handles timeouts, and writes.
    pub fn end_turn(&mut self) -> Result<(), Exit> {
        self.state.tls.begin_turn();
        self.verify_certificates();
        // First the hellos: they free places for connections that haven't sent one.
        self.read_ready()?;
        self.accept();
        // After a suspension, timeouts wait until the next turn, so that the node first reads what
        // has arrived. Otherwise it would take its own absence for the silence of the others.
        if !self.state.was_away {
            self.handle_timeouts()?;
        }
        if self.config.cluster.lease_reads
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
        let state = &mut self.state;
        let has_work = !state.ready.is_empty() || !state.dirty.is_empty() || state.tls.has_work();
        if has_work || state.accepts {
            return Some(Duration::ZERO);
        }
        let next = [
            state.deadlines.next(),
            self.phase.deadline(),
            (!self.phase.is_changing()).then(|| self.calls.deadline()).flatten(),
            self.phase.is_forming().then(|| self.journal.waits_deadline()).flatten(),
        ];
        let next = next.into_iter().flatten().min()?;
        Some(next.since(self.outside.now()))
    }

    /// Notes what has happened to a stream.
    pub fn note(&mut self, id: ConnectionId, readiness: Readiness) {
        let Some(connection) = self.state.connections.get_mut(&id) else { return };
        if readiness.readable {
            connection.is_readable = true;
            connection.has_ended |= readiness.ended;
            if !connection.is_ready {
                connection.is_ready = true;
                self.state.ready.push(id);
            }
        }
        if readiness.writable {
            connection.is_writable = true;
            if let ConnectionStage::Connecting(_) = connection.stage {
                self.connected(id);
            } else if !connection.is_flushed() && !connection.is_dirty {
                connection.is_dirty = true;
                self.state.dirty.push(id);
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
        while let Some(due) = self.state.deadlines.pop(self.now) {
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
                Due::Accepting => self.state.accepts = true,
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

fn plan(
    config: &Config,
    begin: &Begin,
    restores: Option<&Restores>,
    machine: &MachineType,
) -> Plan {
    let mut settings = Vec::new();
    put_name(machine.name, &mut settings);
    match restores {
        Some(backup) => settings.extend(&backup.settings),
        None => settings.extend(Settings::default().encode()),
    }
    let initial = |node: &Node| InitialMember {
        id: node.id,
        address: node.address().to_string(),
        votes: node.role == Role::Voter,
    };
    let mut initial_members: Vec<InitialMember> = config.nodes.iter().map(initial).collect();
    initial_members.sort_by_key(|initial| initial.id);
    Plan {
        cluster_name: config.cluster.name.clone(),
        cluster: config.cluster.cluster_id,
        initial_members,
        // A quorum must not found a cluster with a fixed id or with a restored state. Two quorums
        // may each found a cluster at the same time, and then one of the clusters is given up. If
        // both had the same id, the nodes couldn't tell them apart, and giving up a cluster would
        // lose its restored state.
        quorum_is_enough: config.cluster.cluster_id.is_none()
            && restores.is_none()
            && (*begin == Begin::Quorum || config.cluster.storage_class == StorageClass::Memory),
        joins: matches!(begin, Begin::Join(_)),
        settings,
        restores: restores.map(|restores| restores.id),
    }
}
