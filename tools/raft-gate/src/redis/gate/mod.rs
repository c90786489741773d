//! The sans-I/O state machine with which the gate serves Redis clients. It has no sockets or
//! clocks: it parses client requests and produces a [`WorkItem`] for each request to the cluster.
//!
//! The event loop drives a command through these steps:
//!
//! 1. [`Clients::receive`] reads a client's bytes, and [`Gate::serve`] starts its requests. The gate
//!    handles some locally. The remaining requests join a [`Batch`], along with commands from other
//!    clients of the same user.
//! 2. [`Gate::poll_write`] or [`Gate::poll_read`] hands the batch to a cluster connection.
//! 3. [`Gate::handle_response`] takes the result, writes each reply to its client's output buffer,
//!    and wakes the client, so that the event loop serves it again.
//!
//! A client's commands take effect in order, because the client has commands in only one batch at a
//! time. Its next commands start once that batch has completed.
//!
//! Each directory is a *component*, as `docs/architecture.md` describes. It may use only the
//! components below it, and gets them as arguments. Only the files beside this one see the whole
//! [`Gate`].
//!
//! Throughout this module, a client's *slot* is its index in `Clients`, and a *write* is a
//! command that needs a log entry.

mod authentication;
mod blocking;
mod caches;
mod calls;
mod clients;
mod continuations;
mod environment;
mod links;
mod local;
mod local_commands;
mod logins;
mod outbox;
mod registry;
mod requests;
mod resend;
mod responses;
mod sentinel;
#[cfg(test)]
mod tests;
mod types;
mod users;

use std::sync::Arc;
use std::time::Duration;

use raft_client::ClientAuth;
use raft_commands::redis::Reply;
use raft_model::{Index, Time};

use self::blocking::BlockingContext;
use self::caches::Caches;
use self::calls::Calls;
pub(crate) use self::clients::Client;
use self::clients::Clients;
pub use self::environment::ClockReading;
use self::environment::Environment;
pub(crate) use self::environment::{GateSettings, SentinelSettings};
use self::local::{LocalContext, SlowLog};
use self::logins::Logins;
use self::outbox::Outboxes;
use self::registry::Registries;
use self::sentinel::{Sentinel, fail_over_sentinel_clients, reconnect_clients_of_replica};
pub(crate) use self::types::{Batch, BatchKind, BatchWeight, WorkItem};
use self::types::{ClientId, behind_others_reply, timed_out_reply};
pub(crate) use self::users::UserId;
use crate::cluster::{ClusterHealth, ClusterInfo, RosterUpdate};

/// The state of all Redis clients of the gate, divided into components.
#[derive(Debug)]
pub(crate) struct Gate {
    env: Environment,
    /// The event loop moves the bytes between this component and the sockets.
    pub(crate) clients: Clients,
    registries: Registries,
    outboxes: Outboxes,
    caches: Caches,
    calls: Calls,
    slow_log: SlowLog,
    logins: Logins,
    pub(crate) sentinel: Sentinel,
    /// The entry up to which clients were just sent messages or invalidations. The event loop takes
    /// it.
    pub(crate) notified_through: Option<Index>,
}

impl Gate {
    pub(crate) fn new(settings: GateSettings, now: ClockReading) -> Gate {
        Gate {
            clients: Clients::new(&settings),
            env: Environment::new(settings, now),
            registries: Registries::default(),
            outboxes: Outboxes::new(),
            caches: Caches::default(),
            calls: Calls::default(),
            slow_log: SlowLog::default(),
            logins: Logins::default(),
            sentinel: Sentinel::default(),
            notified_through: None,
        }
    }

    /// Sets the source of the health that `PING`, `ROLE` and `INFO` report.
    pub(crate) fn with_health(self, health: Arc<ClusterHealth>) -> Gate {
        Gate { env: self.env.with_health(health), ..self }
    }

    /// Makes a simulation deterministic: seeds the RNG, and stops the nodes from timing commands.
    pub(crate) fn with_seed(mut self, seed: u64) -> Gate {
        self.outboxes.make_deterministic(seed);
        self.clients.number_from_one();
        self
    }

    pub(crate) const fn disable_gathering(&mut self) {
        self.outboxes.gathers_writes = false;
    }

    /// Describes any one resource that the gate holds for clients. Once the last client has
    /// disconnected, such a resource is a leak.
    pub(crate) fn find_client_resource(&self) -> Option<&'static str> {
        let resources = [
            (!self.clients.is_empty(), "a connection"),
            (self.caches.tables().any(|table| table.key_count() > 0), "tracked keys"),
            (self.clients.client_memory() > 0, "memory"),
            (self.next_deadline().is_some(), "a timer or a batch"),
            (!self.registries.tickets.is_empty(), "a ticket"),
            (
                self.registries.iter().any(|registry| !registry.is_empty()),
                "a waiter or a subscription",
            ),
        ];
        resources.into_iter().find_map(|(is_held, description)| is_held.then_some(description))
    }

    pub(crate) const fn blocking(&mut self) -> BlockingContext<'_> {
        let Gate { env, clients, registries, outboxes, .. } = self;
        BlockingContext { clients, registries, outboxes, env }
    }

    const fn local(&mut self) -> LocalContext<'_> {
        let Gate { env, clients, registries, outboxes, caches, .. } = self;
        LocalContext { clients, registries, outboxes, caches, env }
    }

    pub(crate) fn connect(&mut self, address: String) -> ClientId {
        self.clients.connect(address, &self.env)
    }

    /// Records the address to which a new client has connected.
    pub(crate) fn set_local_address(&mut self, slot: usize, address: String) {
        self.clients[slot].local_address = address;
        self.clients.require_login(slot, &self.env);
    }

    /// Adds a client of the Sentinel port, unless that port is closed or full.
    pub(crate) fn connect_sentinel_client(
        &mut self,
        address: String,
        max_clients: usize,
    ) -> Option<ClientId> {
        if self.sentinel.is_port_closed() {
            return None;
        }
        self.clients.connect_on_sentinel_port(address, max_clients, &self.env)
    }

    /// Removes a connection. Its commands may still take effect if they were sent already, or if they share
    /// a batch with those of other clients.
    pub(crate) fn disconnect(&mut self, slot: usize) {
        self.blocking().abandon_wait(slot);
        self.caches.unsubscribe_all(slot, &mut self.clients, &mut self.registries);
        let client = self.clients.remove(slot);
        self.registries.on_disconnect(client.id);
        // The client had commands in progress. Drop any unsent batch that has no connected client
        // left.
        if !client.is_idle() {
            self.outboxes.drop_abandoned(client.user, &self.clients);
        }
        self.log_out(client.user);
    }

    pub(crate) const fn now(&self) -> Time {
        self.env.now()
    }

    /// The command timeout.
    pub(crate) const fn timeout(&self) -> Duration {
        self.env.timeout()
    }

    /// Takes the user's next write batch that is ready to be sent. `in_flight` is explained at
    /// [`Outboxes::poll_write`].
    pub(crate) fn poll_write(
        &mut self,
        user: UserId,
        in_flight: impl Fn(&Batch) -> Option<usize>,
    ) -> Option<WorkItem> {
        // The subscription changes that the leader hasn't confirmed yet.
        let unconfirmed = self.registries[user].unconfirmed_range();
        loop {
            let mut batch = self.outboxes.poll_write(user, &in_flight, unconfirmed, &self.env)?;
            self.blocking().withdraw_abandoned_attempts(&mut batch);
            // If all its commands were withdrawn, the next batch is tried.
            if batch.command_count() > 0 {
                self.clients.counters_mut().write_batches += 1;
                self.outboxes.on_write_sent(&mut batch, self.env.now());
                return Some(self.outboxes.seal_batch(batch, &self.env));
            }
        }
    }

    /// Takes the user's next read batch. For the gate's own user, pending logins come first.
    pub(crate) fn poll_read(&mut self, user: UserId) -> Option<WorkItem> {
        let logins = if user == UserId::GATE {
            self.logins.poll_logins(&self.clients, &self.env)
        } else {
            None
        };
        let work = match logins {
            Some(logins) => logins,
            None => {
                let batch = self.outboxes.poll_read(user, &self.env)?;
                self.outboxes.seal_batch(batch, &self.env)
            }
        };
        self.clients.counters_mut().read_batches += 1;
        Some(work)
    }

    /// Takes a read batch that should pass the others; see `outbox/reads.rs`.
    pub(crate) fn poll_express_read(&mut self, user: UserId) -> Option<WorkItem> {
        let batch = self.outboxes.poll_express_read(user, &self.env)?;
        self.clients.counters_mut().read_batches += 1;
        Some(self.outboxes.seal_batch(batch, &self.env))
    }

    /// Fails the logins and batches that timed out before they were sent, and fires the expired
    /// timers.
    pub(crate) fn handle_timeouts(&mut self, now: ClockReading) {
        self.env.set_clock(now);
        self.logins.expire(&mut self.clients, &self.env);
        while let Some(batch) = self.outboxes.pop_expired(now.time) {
            let lacked_leader = self
                .outboxes
                .writes_delayed_at()
                .is_some_and(|at| at + self.env.timeout() >= now.time);
            let is_behind_others = batch.weight() == BatchWeight::Slow
                || (batch.kind == BatchKind::Read && batch.is_bulk);
            let reply = if is_behind_others && !lacked_leader {
                behind_others_reply(batch.kind)
            } else {
                timed_out_reply(self.env.health())
            };
            self.fail_batch(batch, &reply);
        }
        while let Some(client) = self.clients.due_timer(now.time) {
            // This also removes the timer.
            self.blocking().fire_timer(client);
        }
        self.maintain_caches(now.time);
        self.clients.wake_deferred();
    }

    /// When [`Gate::handle_timeouts`] or [`Gate::poll_write`] next needs to be called.
    pub(crate) fn next_deadline(&self) -> Option<Time> {
        let deadlines = [
            self.clients.deadline(&self.env),
            self.outboxes.deadline(&self.env),
            self.caches.deadline(&self.registries, &self.env),
            self.logins.deadline(),
        ];
        deadlines.into_iter().flatten().min()
    }

    /// Ends all blocking commands, because the gate shuts down.
    pub(crate) fn unblock_all(&mut self) {
        self.env.begin_shutdown();
        let slots: Vec<usize> = self.clients.iter().map(|(slot, _)| slot).collect();
        for slot in slots {
            self.blocking().unblock(slot, Reply::NullArray);
        }
    }

    /// The credentials with which the gate acts for this user.
    pub(crate) fn user_auth(&self, user: UserId) -> &ClientAuth {
        &self.clients.users()[user].auth
    }

    /// The logged-in users that have unsent batches, in round-robin order starting after
    /// `last_served`.
    pub(crate) fn users_with_unsent_batches(&self, last_served: UserId) -> Vec<UserId> {
        self.outboxes.users_with_unsent_batches(last_served)
    }

    pub(crate) fn on_writes_delayed(&mut self, now: Time) {
        self.outboxes.on_writes_delayed(now)
    }

    pub(crate) fn may_be_in_pipeline(&self, slot: usize, now: Time) -> bool {
        self.clients.may_be_in_pipeline(slot, now, &self.env)
    }

    pub(crate) fn has_held_responses(&self) -> bool {
        self.caches.has_held_responses()
    }

    pub(crate) fn update_cluster_info(&mut self, cluster: &ClusterInfo) {
        self.env.update_cluster_info(cluster);
        self.set_admin(cluster.is_gate_admin());
    }

    pub(crate) fn id_if_master(&self) -> Option<u64> {
        self.sentinel.id_if_master(&self.env)
    }

    pub(crate) fn on_roster_update(&mut self, update: &RosterUpdate, now: Time) {
        let Gate { env, clients, registries, outboxes, sentinel, .. } = self;
        let mut context = BlockingContext { clients, registries, outboxes, env };
        sentinel.on_roster_update(update, now, &mut context)
    }

    /// Disconnects the clients whose idea of the gate's role is outdated.
    pub(crate) fn reconnect_outdated_clients(&mut self) {
        fail_over_sentinel_clients(&mut self.blocking());
        reconnect_clients_of_replica(&mut self.blocking());
    }
}
