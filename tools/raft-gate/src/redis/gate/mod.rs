//! The gate without sockets or clocks: it takes the requests of clients, and makes [`Work`] for the cluster.
//!
//! The event loop drives a command through these steps:
//!
//! 1. [`Gate::receive`] reads a client's bytes, and [`Gate::serve`] begins its requests. The gate answers
//!    some itself. The others join a [batch], with the commands of other clients of the same user.
//! 2. [`Gate::next_change`] or [`Gate::next_read`] hands the batch to a connection to the cluster.
//! 3. [`Gate::answered`] takes the result, writes each reply into its client's output, and lists the client
//!    in `woken`, so that the event loop serves it again.
//!
//! The commands of a client take effect in their order, because it has commands in only one batch at a time.
//! Its next ones begin when that batch is answered.
//!
//! Throughout this module, a client's *place* is its index in `Gate::clients`, and a *change* is a command
//! that needs an entry of the log. To *hold* bytes is to keep them in memory.

mod answers;
mod batch;
mod caches;
mod calls;
mod clients;
mod config;
mod connection;
mod durability;
mod health;
mod info;
mod invalidations;
mod links;
mod login;
mod memory;
mod once;
mod outbox;
mod parts;
mod pipeline;
mod pubsub;
mod read_table;
mod registry;
mod requests;
mod rights;
mod sentinel;
mod slow_log;
mod statistics;
#[cfg(test)]
mod tests;
mod tracking;
mod transactions;
mod turns;
mod users;
mod waiting;

use std::collections::{BTreeSet, VecDeque};
use std::net::IpAddr;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

pub(crate) use batch::{Batch, Kind};
pub(crate) use clients::{Client, ClientId};
pub(crate) use info::Counters;
pub(crate) use login::Logins;
use lru::LruCache;
use raft_client::{Access, Failure, Reason};
use raft_commands::redis::report::{REPORTS_LEVEL, ReportRequest};
use raft_commands::redis::{Cursors, ErrorCode, MEMORY_FULL, NOT_PERMITTED, Reply, VOLUME_FULL};
use raft_model::Time;
use raft_wire::{HelloRefusal, ListedGate, RefusalCause};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
pub(crate) use sentinel::SentinelSettings;
use slab::Slab;
pub(crate) use users::{UserId, Users};

use self::clients::Timer;
use self::config::Parameters;
use self::slow_log::SlowLog;
use self::statistics::Statistics;
use self::users::User;
use crate::cluster::{Cluster, Health};
use crate::etcd::Metrics;
use crate::redis::scripts::Scripts;

/// Each gate numbers its clients from a random start, so that the id from another gate, or from before a restart,
/// names nobody here. Ids stay below 2^53, and so exact in JavaScript.
const FIRST_CLIENT_NUMBERS: Range<u64> = 1..1 << 52;

/// What doesn't change while the gate runs.
#[derive(Clone, Debug)]
pub(crate) struct Settings {
    /// How long a command may take.
    pub(crate) timeout: Duration,
    /// The longest value that the cluster accepts, if it is known.
    pub(crate) max_value_bytes: Option<u64>,
    /// The most memory that all clients together may take.
    pub(crate) max_held_bytes: usize,
    /// Whether `FLUSHDB` and `FLUSHALL` may be used.
    pub(crate) allows_flush: bool,
    /// Whether only clients that have logged in are served.
    pub(crate) requires_login: bool,
    /// How the gate itself connects to the cluster.
    pub(crate) access: Access,
    /// Where clients connect.
    pub(crate) port: u16,
    pub(crate) sentinel: SentinelSettings,
    /// The metrics of the etcd side, if the gate serves etcd clients.
    pub(crate) etcd: Option<Arc<Metrics>>,
}

/// The clock of one turn.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Now {
    pub(crate) time: Time,
    /// The wall clock, in milliseconds since 1970.
    pub(crate) wall: i64,
}

/// Something to ask the cluster.
#[derive(Debug)]
#[expect(clippy::large_enum_variant, reason = "nearly all work is a batch")]
pub(crate) enum Work {
    Batch(Batch),
    /// Who the clients are that log in.
    Logins(Logins),
}

impl Work {
    /// When the oldest command of this work times out.
    pub(crate) const fn deadline(&self) -> Time {
        match self {
            Work::Batch(batch) => batch.deadline,
            Work::Logins(logins) => logins.deadline,
        }
    }

    /// The user on whose behalf the work is sent.
    pub(crate) const fn user(&self) -> UserId {
        match self {
            Work::Batch(batch) => batch.user,
            Work::Logins(_) => UserId::GATE,
        }
    }
}

/// All that the gate knows of its Redis clients. The files of this folder add its methods, by subject.
#[derive(Debug)]
pub(crate) struct Gate {
    settings: Settings,
    parameters: Parameters,
    health: Arc<Health>,
    /// The hosts that have most recently asked `SENTINEL` for a master.
    sentinel_hosts: LruCache<IpAddr, ()>,
    /// The gates with a Sentinel port that reach the leader, the master first.
    roster: Vec<ListedGate>,
    /// Whether no leader has confirmed that list within the timeout.
    is_roster_stale: bool,
    /// How many of the clients are on the Sentinel port.
    sentinel_connections: usize,
    /// Whether all nodes are known to have [`REPORTS_LEVEL`].
    nodes_report: bool,
    /// How many voters are a majority, once that is known.
    majority: Option<usize>,
    /// The clients whose `WAIT` needs that number.
    deferred_waits: BTreeSet<ClientId>,
    pub(crate) clients: Slab<Client>,
    /// The number of the next connection.
    next_client: u64,
    pub(crate) users: Users,
    /// The clients whose login waits to be sent, each with its deadline, the oldest first.
    logins: VecDeque<(ClientId, Time)>,
    /// Whether a check of logins is in flight. Later logins wait for it, so that a client that guesses
    /// passwords can't flood the cluster.
    checks_logins: bool,
    /// The timers of the clients that are blocked or wait for a subscription, earliest first.
    timers: BTreeSet<Timer>,
    /// Whether the gate is shutting down. Commands such as `BLPOP` then no longer block.
    is_stopping: bool,
    /// The number of the next batch. A client finds the batch with its earlier commands by that number.
    next_batch: u64,
    scripts: Scripts,
    /// The keys for which the numeric cursors of `SCAN` stand.
    cursors: Cursors,
    /// The clients that have new output, or can go on. The event loop empties this list.
    pub(crate) woken: Vec<ClientId>,
    /// The clients that may have unsent invalidations.
    invalidated: BTreeSet<ClientId>,
    /// About how much memory all clients take: the sum of their `Client::held_bytes`.
    held_bytes: usize,
    pub(crate) counters: Counters,
    statistics: Statistics,
    /// `None` until a leader has told it.
    cluster_memory: Option<memory::ClusterMemory>,
    slow_log: SlowLog,
    started: Time,
    /// The clock of the present turn.
    now: Now,
    /// The source of the seeds with which nodes execute commands such as `SPOP`.
    random: StdRng,
}

impl Gate {
    pub(crate) fn new(settings: Settings, now: Now) -> Gate {
        Gate {
            users: Users::new(settings.access.clone()),
            settings,
            parameters: Parameters::default(),
            health: Arc::default(),
            sentinel_hosts: LruCache::sparse(sentinel::MAX_HOSTS),
            roster: Vec::new(),
            is_roster_stale: false,
            sentinel_connections: 0,
            nodes_report: false,
            majority: None,
            deferred_waits: BTreeSet::new(),
            clients: Slab::new(),
            next_client: rand::random_range(FIRST_CLIENT_NUMBERS),
            logins: VecDeque::new(),
            checks_logins: false,
            timers: BTreeSet::new(),
            is_stopping: false,
            next_batch: 1,
            scripts: Scripts::default(),
            cursors: Cursors::default(),
            woken: Vec::new(),
            invalidated: BTreeSet::new(),
            held_bytes: 0,
            counters: Counters::default(),
            statistics: Statistics::default(),
            cluster_memory: None,
            slow_log: SlowLog::default(),
            started: now.time,
            now,
            random: StdRng::from_seed(rand::random()),
        }
    }

    /// Sets the source of the health that `PING`, `ROLE` and `INFO` report.
    pub(crate) fn with_health(self, health: Arc<Health>) -> Gate {
        Gate { health, ..self }
    }

    /// Takes over what the probes of the cluster have found.
    pub(crate) fn note_cluster(&mut self, cluster: &Cluster) {
        self.nodes_report |= cluster.has_level(REPORTS_LEVEL);
        self.majority = cluster.majority();
    }

    /// Lets a simulation be repeated: seeds the random numbers, and keeps the nodes from timing commands.
    pub(super) fn with_seed(self, seed: u64) -> Gate {
        let parameters = self.parameters.without_slow_log();
        Gate { random: StdRng::seed_from_u64(seed), next_client: 1, parameters, ..self }
    }

    /// Names something that the gate keeps for clients. After the last one has gone, that is a leak.
    pub(super) fn kept_for_clients(&self) -> Option<&'static str> {
        let kept = [
            (!self.clients.is_empty(), "a connection"),
            (self.users.iter().any(|user| user.caches.table.keys() > 0), "tracked keys"),
            (self.held_bytes > 0, "memory"),
            (self.deadline().is_some(), "a timer or a batch"),
            (self.users.iter().any(|user| !user.registry.is_empty()), "a waiter or a subscription"),
        ];
        kept.into_iter().find_map(|(is_kept, what)| is_kept.then_some(what))
    }

    /// Adds a client that has connected from this address.
    pub(crate) fn connect(&mut self, address: String) -> ClientId {
        let entry = self.clients.vacant_entry();
        let id = ClientId { place: entry.key(), number: self.next_client };
        entry.insert(Client::new(id, address, self.settings.requires_login));
        self.next_client += 1;
        self.counters.connections += 1;
        id
    }

    /// Removes a connection. Its commands may still take effect if they were sent already, or if they share
    /// a batch with those of other clients.
    pub(crate) fn disconnect(&mut self, place: usize) {
        self.abandon_wait(place);
        self.unsubscribe_all(place);
        let client = self.clients.remove(place);
        self.held_bytes -= client.held_bytes;
        self.sentinel_connections -= usize::from(client.is_on_sentinel_port);
        // The client had commands under way. An unsent batch that now serves nobody is dropped.
        if !client.is_free() {
            let clients = &self.clients;
            let is_connected =
                |id: ClientId| clients.get(id.place).is_some_and(|client| client.id == id);
            self.users[client.user].outbox.drop_abandoned(is_connected);
        }
        self.users.log_out(client.user);
    }

    /// How long a command may take.
    pub(crate) const fn timeout(&self) -> Duration {
        self.settings.timeout
    }

    /// Takes the user's next batch of changes that is due. `under_way` counts the user's batches of a kind
    /// that are in flight.
    pub(crate) fn next_change(
        &mut self,
        user: UserId,
        under_way: impl Fn(Kind) -> usize,
    ) -> Option<Work> {
        let unconfirmed = self.users[user].registry.unconfirmed();
        loop {
            let mut batch =
                self.users[user].outbox.next_change(&under_way, unconfirmed, self.now.time)?;
            self.withdraw_unwanted(&mut batch);
            // If all its commands were withdrawn, the next batch is tried.
            if batch.commands() > 0 {
                self.counters.changes += 1;
                return Some(self.seal(batch));
            }
        }
    }

    /// Takes the user's oldest batch of reads. For the gate's own user, waiting logins come first.
    pub(crate) fn next_read(&mut self, user: UserId) -> Option<Work> {
        let logins = if user == UserId::GATE { self.next_logins() } else { None };
        let work = match logins {
            Some(logins) => logins,
            None => {
                let batch = self.users[user].outbox.reads.pop_front()?;
                self.seal(batch)
            }
        };
        self.counters.reads += 1;
        Some(work)
    }

    /// Completes a batch for sending: adds the wall clock and a random seed for its commands.
    fn seal(&mut self, mut batch: Batch) -> Work {
        batch.calls.wall = self.now.wall;
        batch.calls.seed = self.random.random();
        batch.calls.wants_log = !batch.calls.scripts.is_empty() && answers::logs_scripts();
        batch.wanted_report = ReportRequest { slow_after: self.parameters.slow_after() };
        batch.calls.report = self.nodes_report.then_some(batch.wanted_report);
        Work::Batch(batch)
    }

    /// Fails the logins and batches that have timed out before they were sent, and fires the due timers.
    pub(crate) fn expire(&mut self, now: Now) {
        self.now = now;
        while let Some(&(id, deadline)) = self.logins.front()
            && deadline <= now.time
        {
            self.logins.pop_front();
            self.finish(id, &not_ready());
        }
        while let Some(batch) = self.users.take_late(now.time) {
            self.fail(batch, &not_ready(), now);
        }
        while let Some(&Timer { due, client, .. }) = self.timers.first()
            && due <= now.time
        {
            // This also removes the timer.
            self.fire_timer(client);
        }
        self.maintain_caches(now.time);
        self.woken.extend(std::mem::take(&mut self.deferred_waits));
    }

    /// When [`Gate::expire`] or [`Gate::next_change`] has something to do.
    pub(crate) fn deadline(&self) -> Option<Time> {
        let users = self.users.iter().filter_map(|user| user.outbox.deadline());
        let timer = self.timers.first().map(|timer| timer.due);
        let login = self.logins.front().map(|(_, deadline)| *deadline);
        let caches = self.users.iter().filter_map(User::deadline_of_caches);
        let eviction = self.user_to_evict_from().map(|_| Time::ZERO);
        let linger =
            self.users.iter().filter_map(|user| user.outbox.linger_deadline(self.now.time)).min();
        let others = [login, timer, linger, eviction, self.deadline_of_waits()];
        users.chain(caches).chain(others.into_iter().flatten()).min()
    }

    /// The client with this id, unless it has disconnected.
    fn client(&mut self, id: ClientId) -> Option<&mut Client> {
        self.clients.get_mut(id.place).filter(|client| client.id == id)
    }

    /// Returns an unused number for a new batch.
    fn number_batch(&mut self) -> u64 {
        self.next_batch += 1;
        self.next_batch - 1
    }
}

/// The reply if the cluster can't do anything at the moment, and nothing was done. Redis clients
/// repeat such a command by themselves.
fn not_ready() -> Reply {
    Reply::Error("LOADING the cluster isn't ready; nothing was done, try again".into())
}

/// The reply to a command that the cluster has refused, or whose outcome is unknown.
fn failed(failure: &Failure, user: UserId) -> Reply {
    match failure.cause() {
        Some(RefusalCause::UnknownUser) => return Reply::Error(NOT_LOGGED_IN.into()),
        Some(RefusalCause::ForeignSession) => return Reply::Error(NOT_OWN_SESSION.into()),
        Some(RefusalCause::MissingPermission) => return Reply::Error(NOT_PERMITTED.into()),
        Some(RefusalCause::MemoryFull) => return Reply::Error(MEMORY_FULL.into()),
        Some(RefusalCause::VolumeFull) => return Reply::Error(VOLUME_FULL.into()),
        _ => {}
    }
    match failure {
        Failure::Refused(refused) => match &refused.reason {
            // No client repeats a command after this code.
            _ if failure.may_have_ended_node() => ErrorCode::NotReady.reply(refused),
            Reason::Node { code, text } if !code.retry_safe() => Reply::error(text),
            Reason::TooLarge { .. } => Reply::error(refused),
            // No node lets the gate connect with the token of this user.
            Reason::Door { code: HelloRefusal::AUTHENTICATION, text } if user != UserId::GATE => {
                Reply::Error(format!("NOAUTH {text}").into())
            }
            // Nothing was done, and a later attempt may succeed. `LOADING` makes Redis clients retry.
            _ => Reply::Error(format!("LOADING {refused}").into()),
        },
        Failure::Unknown(unknown) => Reply::Error(format!("UNKNOWN {unknown}").into()),
    }
}

/// The reply to a client that must log in first, in the words of Redis.
const NOT_LOGGED_IN: &str = "NOAUTH Authentication required.";

/// The reply to `RAFT.ONCE` in another user's session.
const NOT_OWN_SESSION: &str = "NOPERM the session belongs to another user; nothing was done";
