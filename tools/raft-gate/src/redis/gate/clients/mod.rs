//! The connections, their users and their replies. Each request gets one reply, in order, and all
//! clients together use bounded memory.
//!
//! [`Client`] is the record of one connection. The components above keep their per-connection state
//! in it too. Whatever spans connections is private to [`Clients`].

mod connection;
mod flow_control;
mod invalidations;
mod permissions;
mod pipeline;
mod sentinel;
mod statistics;
mod subscriber;
mod tracking;
mod transactions;

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::ops::Range;
use std::time::Duration;

use lru::LruCache;
use raft_client::ClientAuth;
use raft_commands::redis::{ErrorCode, Reply};
use raft_model::Time;
use raft_state::kv::TokenHash;
use slab::Slab;

use self::connection::ClientTimer;
pub(crate) use self::connection::{
    Client, ClientState, HelloOptions, InputBacklog, PendingLogin, ReplyMode,
};
pub(crate) use self::invalidations::{INVALIDATION_CHANNEL, Invalidation};
pub(crate) use self::sentinel::AwaitedRefresh;
use self::sentinel::MAX_HOSTS;
pub(crate) use self::statistics::GateCounters;
use self::statistics::Statistics;
pub(crate) use self::subscriber::{
    SubscriptionAction, SubscriptionChange, SubscriptionCommand, SubscriptionPurpose,
    subscription_command,
};
pub(crate) use self::transactions::{PreparedTransaction, TransactionQueue, WatchedKeys};
use super::environment::{Environment, GateSettings};
use super::types::{ClientId, rest_of_pipeline_reply};
use super::users::{UserId, UserTable};

/// How often the commands in `Clients::deferred_waits` are retried.
const RETRY_INTERVAL: Duration = Duration::from_millis(10);

/// The range from which the first client id is drawn at random, so that an id from another gate, or
/// from before a restart, matches no client here. Ids stay below 2^53, so JavaScript represents
/// them exactly.
const INITIAL_CLIENT_SERIAL_RANGE: Range<u64> = 1..1 << 52;

/// The connections, indexed by slot.
#[derive(Debug)]
pub(crate) struct Clients {
    connections: Slab<Client>,
    next_client_serial: u64,
    users: UserTable,
    /// The clients that have new output or can make progress. The event loop drains this list.
    woken: Vec<ClientId>,
    /// The timers of the clients that are blocked or wait for a subscription, earliest first.
    timers: BTreeSet<ClientTimer>,
    /// The clients whose command waits for another thread: `WAIT` for the quorum size, and
    /// `SENTINEL MASTER` for a roster.
    deferred_waits: BTreeSet<ClientId>,
    /// The clients that may have unsent invalidations.
    clients_to_invalidate: BTreeSet<ClientId>,
    /// The approximate memory usage of all clients: the sum of their `Client::memory_bytes`.
    client_memory: usize,
    max_client_memory: usize,
    /// How many of the clients are on the Sentinel port.
    sentinel_client_count: usize,
    /// The hosts that most recently queried `SENTINEL` for a master.
    sentinel_hosts: LruCache<IpAddr, ()>,
    counters: GateCounters,
    statistics: Statistics,
}

impl Clients {
    pub(crate) fn new(settings: &GateSettings) -> Clients {
        Clients {
            connections: Slab::new(),
            next_client_serial: rand::random_range(INITIAL_CLIENT_SERIAL_RANGE),
            users: UserTable::new(settings.auth.clone()),
            woken: Vec::new(),
            timers: BTreeSet::new(),
            deferred_waits: BTreeSet::new(),
            clients_to_invalidate: BTreeSet::new(),
            client_memory: 0,
            max_client_memory: settings.max_client_memory,
            sentinel_client_count: 0,
            sentinel_hosts: LruCache::sparse(MAX_HOSTS),
            counters: GateCounters::default(),
            statistics: Statistics::default(),
        }
    }

    /// Makes the client ids deterministic.
    pub(crate) const fn number_from_one(&mut self) {
        self.next_client_serial = 1;
    }

    pub(crate) fn len(&self) -> usize {
        self.connections.len()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.connections.is_empty()
    }

    pub(crate) fn get(&self, slot: usize) -> Option<&Client> {
        self.connections.get(slot)
    }

    /// The client with this id, unless it has disconnected.
    pub(crate) fn find(&self, id: ClientId) -> Option<&Client> {
        self.get(id.slot).filter(|client| client.id == id)
    }

    /// All clients, with their slots.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (usize, &Client)> {
        self.connections.iter()
    }

    pub(crate) fn iter_mut(&mut self) -> impl Iterator<Item = (usize, &mut Client)> {
        self.connections.iter_mut()
    }

    /// Removes a connection that has no timer. The caller must then log it out.
    pub(crate) fn remove(&mut self, slot: usize) -> Client {
        let client = self.connections.remove(slot);
        self.client_memory -= client.memory_bytes;
        self.sentinel_client_count -= usize::from(client.is_on_sentinel_port);
        client
    }

    pub(crate) const fn users(&self) -> &UserTable {
        &self.users
    }

    /// See [`UserTable::log_in`].
    pub(crate) fn add_login(&mut self, name: String, auth: ClientAuth, token: TokenHash) -> UserId {
        self.users.log_in(name, auth, token)
    }

    /// See [`UserTable::log_out`].
    pub(crate) fn remove_login(&mut self, user: UserId) -> bool {
        self.users.log_out(user)
    }

    pub(crate) const fn client_memory(&self) -> usize {
        self.client_memory
    }

    pub(crate) const fn counters(&self) -> GateCounters {
        self.counters
    }

    pub(crate) const fn counters_mut(&mut self) -> &mut GateCounters {
        &mut self.counters
    }

    pub(crate) const fn statistics(&self) -> &Statistics {
        &self.statistics
    }

    pub(crate) const fn statistics_mut(&mut self) -> &mut Statistics {
        &mut self.statistics
    }

    pub(crate) const fn has_woken(&self) -> bool {
        !self.woken.is_empty()
    }

    /// Takes the client that was woken last. It may have disconnected since.
    pub(crate) fn pop_woken(&mut self) -> Option<ClientId> {
        self.woken.pop()
    }

    /// Has the client woken shortly, to retry its command.
    pub(crate) fn defer(&mut self, slot: usize) {
        self.deferred_waits.insert(self.connections[slot].id);
    }

    pub(crate) fn wake_deferred(&mut self) {
        self.woken.extend(std::mem::take(&mut self.deferred_waits));
    }

    /// The client with the earliest timer, if that has expired.
    pub(crate) fn due_timer(&self, now: Time) -> Option<ClientId> {
        self.timers.first().filter(|timer| timer.deadline <= now).map(|timer| timer.client)
    }

    /// When the next timer expires, or the deferred commands are retried.
    pub(crate) fn deadline(&self, env: &Environment) -> Option<Time> {
        let retry_at = self.deferred_waits.first().map(|_| env.now() + RETRY_INTERVAL);
        self.timers.first().map(|timer| timer.deadline).into_iter().chain(retry_at).min()
    }

    /// Adds a client that has connected from this address.
    pub(crate) fn connect(&mut self, address: String, env: &Environment) -> ClientId {
        let entry = self.connections.vacant_entry();
        let id = ClientId { slot: entry.key(), serial: self.next_client_serial };
        entry.insert(Client::new(id, address));
        self.require_login(id.slot, env);
        self.next_client_serial += 1;
        self.counters.connections += 1;
        id
    }

    /// The client with this id, unless it has disconnected.
    pub(crate) fn client_mut(&mut self, id: ClientId) -> Option<&mut Client> {
        self.connections.get_mut(id.slot).filter(|client| client.id == id)
    }

    /// Sets or clears a client's timer. Timers with the same time fire in ticket order.
    pub(crate) fn set_timer(&mut self, slot: usize, time: Option<Time>) {
        let client = &mut self.connections[slot];
        let ticket = client.waiter().map(|waiter| waiter.ticket).unwrap_or_default();
        if let Some(old_timer) = client.timer.take() {
            self.timers.remove(&old_timer);
        }
        client.timer = time.map(|deadline| ClientTimer { deadline, ticket, client: client.id });
        self.timers.extend(client.timer);
    }

    /// Accounts for the memory of a request that is now in flight.
    pub(crate) fn record_in_flight(&mut self, slot: usize, request_bytes: usize) {
        let client = &mut self.connections[slot];
        client.uses_cluster = true;
        client.in_flight_bytes += request_bytes;
    }

    /// If the client is inside `MULTI`, makes its `EXEC` fail, because one of the commands was
    /// rejected.
    pub(crate) fn poison_transaction(&mut self, slot: usize) {
        if let Some(transaction) = &mut self.connections[slot].transaction {
            transaction.is_poisoned = true;
        }
    }

    /// Replies to a client, unless it has disconnected, and lets its next commands start.
    pub(crate) fn finish_command(&mut self, id: ClientId, reply: &Reply, env: &Environment) {
        self.counters.errors += u64::from(matches!(reply, Reply::Error(_)));
        let now = env.now();
        let Some(client) = self.client_mut(id) else { return };
        // The cluster isn't responding, so each later command of the pipeline would also wait for
        // its timeout. The client would give up and resend everything, so reject the rest of the
        // pipeline immediately.
        if reply.error_code() == Some(ErrorCode::Unknown) {
            client.reject_rest_of_pipeline(rest_of_pipeline_reply());
            client.has_unknown_outcome = true;
        }
        client.state = ClientState::Idle;
        client.last_reply_at = now;
        client.record_rejection(reply, now);
        self.count_reply(id.slot, reply, env);
        self.deliver_reply(id.slot, reply, env);
        self.wake(id);
    }

    /// Schedules a connection in the event loop, because it can make progress or uses more memory.
    pub(crate) fn wake(&mut self, id: ClientId) {
        if self.woken.last() != Some(&id) {
            self.woken.push(id);
        }
    }
}

impl std::ops::Index<usize> for Clients {
    type Output = Client;

    fn index(&self, slot: usize) -> &Client {
        &self.connections[slot]
    }
}

impl std::ops::IndexMut<usize> for Clients {
    fn index_mut(&mut self, slot: usize) -> &mut Client {
        &mut self.connections[slot]
    }
}

#[cfg(test)]
impl Clients {
    pub(super) const fn set_memory_budget(&mut self, bytes: usize) {
        self.max_client_memory = bytes;
    }
}
