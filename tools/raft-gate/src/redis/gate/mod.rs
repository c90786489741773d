//! The sans-I/O state machine with which the *gate*, the cluster's proxy, serves Redis clients. It
//! has no sockets or clocks: it parses client requests and produces a [`WorkItem`] for each request
//! to the cluster.
//!
//! The event loop drives a command through these steps:
//!
//! 1. [`Gate::receive`] reads a client's bytes, and [`Gate::serve`] starts its requests. The gate
//!    handles some locally. The remaining requests join a [batch], along with commands from other
//!    clients of the same user.
//! 2. [`Gate::poll_write`] or [`Gate::poll_read`] hands the batch to a cluster connection.
//! 3. [`Gate::handle_response`] takes the result, writes each reply to its client's output buffer,
//!    and adds the client to `woken`, so that the event loop serves it again.
//!
//! A client's commands take effect in order, because the client has commands in only one batch at a
//! time. Its next commands start once that batch has completed.
//!
//! Throughout this module, a client's *slot* is its index in `Gate::clients`, and a *write* is a
//! command that needs a log entry.

mod batch;
mod blocking;
mod caches;
mod calls;
mod clients;
mod config;
mod durability;
mod flow_control;
mod health;
mod info;
mod invalidations;
mod links;
mod local_commands;
mod login;
mod lookahead;
mod memory;
mod once;
mod outbox;
mod permissions;
mod pipeline;
mod pubsub;
mod registry;
mod requests;
mod resend;
mod responses;
mod sentinel;
mod slow_log;
mod statistics;
#[cfg(test)]
mod tests;
mod tracking;
mod tracking_table;
mod transactions;
mod users;

use std::collections::{BTreeSet, VecDeque};
use std::net::IpAddr;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

pub(crate) use batch::{Batch, BatchKind};
pub(crate) use clients::{Client, ClientId};
pub(crate) use info::GateCounters;
pub(crate) use login::LoginBatch;
use lru::LruCache;
use raft_client::{ClientAuth, ClientError, RejectionReason};
use raft_commands::redis::report::{REPORTS_LEVEL, ReportRequest};
use raft_commands::redis::{
    CursorCache, ErrorCode, MEMORY_FULL, NOT_PERMITTED, Reply, VOLUME_FULL,
};
use raft_model::Time;
use raft_wire::{GateInfo, HelloRejection, RejectionCause};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
pub(crate) use sentinel::SentinelSettings;
use slab::Slab;
pub(crate) use users::{UserId, UserTable};

use self::clients::ClientTimer;
use self::config::ConfigParameters;
use self::slow_log::SlowLog;
use self::statistics::Statistics;
use self::users::User;
use crate::cluster::{ClusterHealth, ClusterInfo};
use crate::etcd::EtcdMetrics;
use crate::redis::scripts::ScriptCache;

/// The range from which the first client id is drawn at random, so that an id from another gate, or
/// from before a restart, matches no client here. Ids stay below 2^53, so JavaScript represents
/// them exactly.
const INITIAL_CLIENT_SERIAL_RANGE: Range<u64> = 1..1 << 52;

/// The settings that are fixed while the gate runs.
#[derive(Clone, Debug)]
pub(crate) struct GateSettings {
    /// The command timeout.
    pub(crate) timeout: Duration,
    /// The maximum value size that the cluster accepts, if known.
    pub(crate) max_value_bytes: Option<u64>,
    /// The memory budget that all clients share, in bytes.
    pub(crate) max_client_memory: usize,
    /// Whether `FLUSHDB` and `FLUSHALL` may be used.
    pub(crate) allows_flush: bool,
    /// Whether only clients that have logged in are served.
    pub(crate) requires_login: bool,
    /// The credentials with which the gate itself connects to the cluster.
    pub(crate) auth: ClientAuth,
    /// The port on which the gate accepts Redis clients.
    pub(crate) port: u16,
    pub(crate) sentinel: SentinelSettings,
    /// The metrics of the etcd side, if the gate serves etcd clients.
    pub(crate) etcd_metrics: Option<Arc<EtcdMetrics>>,
}

/// The monotonic and wall-clock time of one event loop iteration.
#[derive(Clone, Copy, Debug)]
pub struct ClockReading {
    /// The monotonic time.
    pub time: Time,
    /// The wall-clock time, in milliseconds since the Unix epoch.
    pub unix_millis: i64,
}

/// A request to send to the cluster.
#[derive(Debug)]
#[expect(clippy::large_enum_variant, reason = "nearly all work is a batch")]
pub(crate) enum WorkItem {
    Batch(Batch),
    /// A lookup of the tokens with which clients are logging in.
    Logins(LoginBatch),
}

impl WorkItem {
    /// When the oldest command of this item times out.
    pub(crate) const fn deadline(&self) -> Time {
        match self {
            WorkItem::Batch(batch) => batch.deadline,
            WorkItem::Logins(logins) => logins.deadline,
        }
    }

    /// The user on whose behalf the work is sent.
    pub(crate) const fn user(&self) -> UserId {
        match self {
            WorkItem::Batch(batch) => batch.user,
            WorkItem::Logins(_) => UserId::GATE,
        }
    }
}

/// The state of all Redis clients of the gate. Its methods are grouped by subject in the
/// submodules.
#[derive(Debug)]
pub(crate) struct Gate {
    settings: GateSettings,
    parameters: ConfigParameters,
    health: Arc<ClusterHealth>,
    /// The hosts that most recently queried `SENTINEL` for a master.
    sentinel_hosts: LruCache<IpAddr, ()>,
    /// The gates that have a Sentinel port and can reach the leader. The first one is the master.
    roster: Vec<GateInfo>,
    /// Whether no leader has confirmed `roster` within the timeout.
    is_roster_stale: bool,
    confirmation: sentinel::MasterConfirmation,
    /// The Sentinel clients that `prompt_new_subscribers` has yet to notify.
    new_pattern_subscribers: BTreeSet<ClientId>,
    /// When an unknown master name may be logged again.
    next_name_warning_at: Time,
    /// How many of the clients are on the Sentinel port.
    sentinel_client_count: usize,
    /// Whether all nodes are known to support the feature level [`REPORTS_LEVEL`], from which they
    /// report execution statistics with a batch's response.
    nodes_support_reports: bool,
    /// The number of voters that form a majority, once known.
    quorum_size: Option<usize>,
    /// The clients whose command waits for another thread: `WAIT` for `quorum_size`, and
    /// `SENTINEL MASTER` for a roster.
    deferred_waits: BTreeSet<ClientId>,
    pub(crate) clients: Slab<Client>,
    next_client_serial: u64,
    /// The per-user state, including the `outbox` of unsent batches and the `registry` of blocked
    /// and subscribed clients.
    pub(crate) users: UserTable,
    /// The clients whose logins have not been sent yet, with their deadlines, oldest first.
    pending_logins: VecDeque<(ClientId, Time)>,
    /// Whether a login batch is in flight. Later logins wait for it, so that a client that guesses
    /// passwords can't flood the cluster.
    is_login_in_flight: bool,
    /// The timers of the clients that are blocked or wait for a subscription, earliest first.
    timers: BTreeSet<ClientTimer>,
    /// Whether the gate is shutting down. Commands such as `BLPOP` then no longer block.
    is_stopping: bool,
    /// When a write batch last had to wait because no node could accept it.
    writes_delayed_at: Option<Time>,
    next_batch_id: u64,
    scripts: ScriptCache,
    /// Maps numeric `SCAN` cursors to keys.
    cursors: CursorCache,
    /// The clients that have new output or can make progress. The event loop drains this list.
    pub(crate) woken: Vec<ClientId>,
    /// The clients that may have unsent invalidations.
    clients_to_invalidate: BTreeSet<ClientId>,
    /// The approximate memory usage of all clients: the sum of their `Client::memory_bytes`.
    client_memory: usize,
    pub(crate) counters: GateCounters,
    statistics: Statistics,
    /// `None` until a leader has reported its memory usage.
    cluster_memory: Option<memory::ClusterMemory>,
    slow_log: SlowLog,
    started_at: Time,
    /// The time of the current event loop iteration.
    now: ClockReading,
    /// The source of the seeds with which nodes execute commands such as `SPOP`.
    rng: StdRng,
}

impl Gate {
    pub(crate) fn new(settings: GateSettings, now: ClockReading) -> Gate {
        Gate {
            users: UserTable::new(settings.auth.clone()),
            settings,
            parameters: ConfigParameters::default(),
            health: Arc::default(),
            sentinel_hosts: LruCache::sparse(sentinel::MAX_HOSTS),
            roster: Vec::new(),
            is_roster_stale: false,
            confirmation: sentinel::MasterConfirmation::default(),
            new_pattern_subscribers: BTreeSet::new(),
            next_name_warning_at: Time::ZERO,
            sentinel_client_count: 0,
            nodes_support_reports: false,
            quorum_size: None,
            deferred_waits: BTreeSet::new(),
            clients: Slab::new(),
            next_client_serial: rand::random_range(INITIAL_CLIENT_SERIAL_RANGE),
            pending_logins: VecDeque::new(),
            is_login_in_flight: false,
            timers: BTreeSet::new(),
            is_stopping: false,
            writes_delayed_at: None,
            next_batch_id: 1,
            scripts: ScriptCache::default(),
            cursors: CursorCache::default(),
            woken: Vec::new(),
            clients_to_invalidate: BTreeSet::new(),
            client_memory: 0,
            counters: GateCounters::default(),
            statistics: Statistics::default(),
            cluster_memory: None,
            slow_log: SlowLog::default(),
            started_at: now.time,
            now,
            rng: StdRng::from_seed(rand::random()),
        }
    }

    /// Sets the source of the health that `PING`, `ROLE` and `INFO` report.
    pub(crate) fn with_health(self, health: Arc<ClusterHealth>) -> Gate {
        Gate { health, ..self }
    }

    /// Records the results of the cluster probes.
    pub(crate) fn update_cluster_info(&mut self, cluster: &ClusterInfo) {
        self.nodes_support_reports |= cluster.has_level(REPORTS_LEVEL);
        self.quorum_size = cluster.quorum_size();
    }

    /// Makes a simulation deterministic: seeds the RNG, and stops the nodes from timing commands.
    pub(crate) fn with_seed(self, seed: u64) -> Gate {
        let parameters = self.parameters.without_slow_log();
        Gate { rng: StdRng::seed_from_u64(seed), next_client_serial: 1, parameters, ..self }
    }

    /// Describes any one resource that the gate holds for clients. Once the last client has
    /// disconnected, such a resource is a leak.
    pub(crate) fn find_client_resource(&self) -> Option<&'static str> {
        let resources = [
            (!self.clients.is_empty(), "a connection"),
            (
                self.users.iter().any(|user| user.caches.tracking_table.key_count() > 0),
                "tracked keys",
            ),
            (self.client_memory > 0, "memory"),
            (self.next_deadline().is_some(), "a timer or a batch"),
            (self.users.iter().any(|user| !user.registry.is_empty()), "a waiter or a subscription"),
        ];
        resources.into_iter().find_map(|(is_held, description)| is_held.then_some(description))
    }

    /// Adds a client that has connected from this address.
    pub(crate) fn connect(&mut self, address: String) -> ClientId {
        let entry = self.clients.vacant_entry();
        let id = ClientId { slot: entry.key(), serial: self.next_client_serial };
        entry.insert(Client::new(id, address, self.settings.requires_login));
        self.next_client_serial += 1;
        self.counters.connections += 1;
        id
    }

    /// Removes a connection. Its commands may still take effect if they were sent already, or if they share
    /// a batch with those of other clients.
    pub(crate) fn disconnect(&mut self, slot: usize) {
        self.abandon_wait(slot);
        self.unsubscribe_all(slot);
        let client = self.clients.remove(slot);
        self.client_memory -= client.memory_bytes;
        self.sentinel_client_count -= usize::from(client.is_on_sentinel_port);
        self.new_pattern_subscribers.remove(&client.id);
        // The client had commands in progress. Drop any unsent batch that has no connected client
        // left.
        if !client.is_idle() {
            let clients = &self.clients;
            let is_connected =
                |id: ClientId| clients.get(id.slot).is_some_and(|client| client.id == id);
            self.users[client.user].outbox.drop_abandoned(is_connected);
        }
        self.users.log_out(client.user);
    }

    /// The command timeout.
    pub(crate) const fn timeout(&self) -> Duration {
        self.settings.timeout
    }

    /// Takes the user's next write batch that is ready to be sent. `in_flight` returns the number
    /// of the user's in-flight batches of a given kind.
    pub(crate) fn poll_write(
        &mut self,
        user: UserId,
        in_flight: impl Fn(BatchKind) -> usize,
    ) -> Option<WorkItem> {
        // The subscription changes that the leader hasn't confirmed yet.
        let unconfirmed = self.users[user].registry.unconfirmed_range();
        loop {
            let mut batch =
                self.users[user].outbox.poll_write(&in_flight, unconfirmed, self.now.time)?;
            self.withdraw_abandoned_attempts(&mut batch);
            // If all its commands were withdrawn, the next batch is tried.
            if batch.command_count() > 0 {
                self.counters.write_batches += 1;
                return Some(self.seal_batch(batch));
            }
        }
    }

    /// Takes the user's oldest read batch. For the gate's own user, pending logins come first.
    pub(crate) fn poll_read(&mut self, user: UserId) -> Option<WorkItem> {
        let logins = if user == UserId::GATE { self.poll_logins() } else { None };
        let work = match logins {
            Some(logins) => logins,
            None => {
                let batch = self.users[user].outbox.reads.pop_front()?;
                self.seal_batch(batch)
            }
        };
        self.counters.read_batches += 1;
        Some(work)
    }

    /// Completes a batch for sending: adds the wall clock and a random seed for its commands.
    fn seal_batch(&mut self, mut batch: Batch) -> WorkItem {
        batch.calls.wall_clock_ms = self.now.unix_millis;
        batch.calls.seed = self.rng.random();
        batch.calls.wants_log =
            !batch.calls.scripts.is_empty() && responses::is_script_log_enabled();
        batch.report_request =
            ReportRequest { slow_threshold: self.parameters.slow_log_threshold() };
        batch.calls.report = self.nodes_support_reports.then_some(batch.report_request);
        WorkItem::Batch(batch)
    }

    /// Fails the logins and batches that timed out before they were sent, and fires the expired
    /// timers.
    pub(crate) fn handle_timeouts(&mut self, now: ClockReading) {
        self.now = now;
        while let Some(&(id, deadline)) = self.pending_logins.front()
            && deadline <= now.time
        {
            self.pending_logins.pop_front();
            self.finish_command(id, &not_ready_reply());
        }
        while let Some(batch) = self.users.pop_expired_batch(now.time) {
            self.fail_batch(batch, &not_ready_reply(), now);
        }
        while let Some(&ClientTimer { deadline: fires_at, client, .. }) = self.timers.first()
            && fires_at <= now.time
        {
            // This also removes the timer.
            self.fire_timer(client);
        }
        self.maintain_caches(now.time);
        self.woken.extend(std::mem::take(&mut self.deferred_waits));
    }

    /// When [`Gate::handle_timeouts`] or [`Gate::poll_write`] next needs to be called.
    pub(crate) fn next_deadline(&self) -> Option<Time> {
        let batch_deadlines = self.users.iter().filter_map(|user| user.outbox.deadline());
        let timer_deadline = self.timers.first().map(|timer| timer.deadline);
        let login_deadline = self.pending_logins.front().map(|(_, deadline)| *deadline);
        let cache_deadlines = self.users.iter().filter_map(User::cache_deadline);
        // If the tracked keys exceed their limit, eviction is due immediately.
        let eviction_deadline = self.user_to_evict_from().map(|_| Time::ZERO);
        let linger_deadline =
            self.users.iter().filter_map(|user| user.outbox.linger_deadline(self.now.time)).min();
        let other_deadlines = [
            login_deadline,
            timer_deadline,
            linger_deadline,
            eviction_deadline,
            self.deferred_wait_deadline(),
        ];
        batch_deadlines.chain(cache_deadlines).chain(other_deadlines.into_iter().flatten()).min()
    }

    /// The client with this id, unless it has disconnected.
    fn client_mut(&mut self, id: ClientId) -> Option<&mut Client> {
        self.clients.get_mut(id.slot).filter(|client| client.id == id)
    }

    fn allocate_batch_id(&mut self) -> u64 {
        self.next_batch_id += 1;
        self.next_batch_id - 1
    }
}

/// The reply if the cluster is unavailable and the command had no effect. Redis clients retry such
/// a command automatically.
fn not_ready_reply() -> Reply {
    Reply::Error("LOADING the cluster isn't ready; nothing was done, try again".into())
}

/// The reply to a command that the cluster has rejected, or whose outcome is unknown.
fn error_reply(error: &ClientError, user: UserId) -> Reply {
    match error.cause() {
        Some(RejectionCause::UnknownUser) => return Reply::Error(NOT_LOGGED_IN.into()),
        Some(RejectionCause::ForeignSession) => return Reply::Error(FOREIGN_SESSION.into()),
        Some(RejectionCause::MissingPermission) => return Reply::Error(NOT_PERMITTED.into()),
        Some(RejectionCause::MemoryFull) => return Reply::Error(MEMORY_FULL.into()),
        Some(RejectionCause::VolumeFull) => return Reply::Error(VOLUME_FULL.into()),
        _ => {}
    }
    match error {
        ClientError::Refused(rejection) => match &rejection.reason {
            // No client retries a command after this error code.
            _ if error.may_have_crashed_node() => ErrorCode::NotReady.reply(rejection),
            RejectionReason::Node { code, text } if !code.retry_safe() => Reply::error(text),
            RejectionReason::TooLarge { .. } => Reply::error(rejection),
            // The nodes reject the handshake (`Door`) with this user's token.
            RejectionReason::Door { code: HelloRejection::AUTHENTICATION, text }
                if user != UserId::GATE =>
            {
                Reply::Error(format!("NOAUTH {text}").into())
            }
            // Nothing was done, and a later attempt may succeed. `LOADING` makes Redis clients retry.
            _ => Reply::Error(format!("LOADING {rejection}").into()),
        },
        ClientError::Unknown(unknown) => Reply::Error(format!("UNKNOWN {unknown}").into()),
    }
}

/// The reply to a client that must log in first, worded as in Redis.
const NOT_LOGGED_IN: &str = "NOAUTH Authentication required.";

/// The reply to `RAFT.ONCE` in another user's session.
const FOREIGN_SESSION: &str = "NOPERM the session belongs to another user; nothing was done";
