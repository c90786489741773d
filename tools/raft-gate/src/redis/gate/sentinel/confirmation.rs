//! Decides whether this gate vouches for the master.
//!
//! node-redis asks for the master as soon as it has lost it, and then dials the address that it
//! gets forever. The roster is up to 200 ms old at that point. So `SENTINEL MASTER` waits for a
//! *refresh*, a roster that was requested after the command arrived, and flags the master as
//! `disconnected` unless the leader lists it there.

use std::time::Duration;

use bytes::Bytes;
use raft_model::Time;

use super::Sentinel;
use crate::cluster::RosterUpdate;
use crate::redis::gate::blocking::BlockingContext;
use crate::redis::gate::clients::{AwaitedRefresh, Clients};
use crate::redis::gate::environment::Environment;

/// A command waits at most `timeout / REFRESH_TIMEOUT_DIVISOR` for a refresh.
const REFRESH_TIMEOUT_DIVISOR: u32 = 3;

/// Lower timeouts would expire between two periodic rosters.
const MIN_REFRESH_TIMEOUT: Duration = Duration::from_millis(500);

#[derive(Debug, Default)]
pub(crate) struct MasterConfirmation {
    requested_refresh: u64,
    completed_refresh: u64,
    /// When the last roster arrived, if the leader listed the master in it.
    confirmed_at: Option<Time>,
}

impl Sentinel {
    pub(crate) fn on_roster_update(
        &mut self,
        update: &RosterUpdate,
        now: Time,
        context: &mut BlockingContext<'_>,
    ) {
        self.confirmation.completed_refresh = update.refresh;
        self.confirmation.confirmed_at = update.is_master_confirmed.then_some(now);
        match &update.gates {
            Some(gates) => self.update_roster(gates, context.clients, context.env),
            None => self.on_roster_lost(context),
        }
        if update.is_master_confirmed {
            self.prompt_new_subscribers(context.clients, context.registries, context.env);
        }
    }

    /// The number of the last refresh that the gate needs.
    pub(crate) const fn requested_refresh(&self) -> u64 {
        self.confirmation.requested_refresh
    }

    /// Requests another refresh, and returns its number.
    pub(crate) const fn next_refresh(&mut self) -> u64 {
        self.confirmation.requested_refresh += 1;
        self.confirmation.requested_refresh
    }

    /// This gate's id, if it is the master.
    pub(crate) fn id_if_master(&self, env: &Environment) -> Option<u64> {
        let master = self.roster.first().filter(|_| !self.is_roster_stale)?;
        (!env.settings().sentinel.is_other_gate(master)).then_some(master.id)
    }

    pub(super) fn is_master_confirmed(&self, env: &Environment) -> bool {
        self.confirmation.confirmed_at.is_some_and(|at| env.now() < at + refresh_timeout(env))
    }

    /// Defers a `SENTINEL` command with these arguments if it needs a refresh, and returns whether
    /// it did. The client is woken later to retry.
    pub(crate) fn defer_until_refreshed(
        &mut self,
        slot: usize,
        args: &[Bytes],
        clients: &mut Clients,
        env: &Environment,
    ) -> bool {
        let is_master_query = args.first().is_some_and(|arg| arg.eq_ignore_ascii_case(b"master"));
        if !is_master_query || !clients[slot].is_on_sentinel_port {
            return false;
        }
        let awaited = clients[slot].awaited_refresh.take().unwrap_or_else(|| AwaitedRefresh {
            number: self.next_refresh(),
            deadline: env.now() + refresh_timeout(env),
        });
        if awaited.number <= self.confirmation.completed_refresh {
            return false;
        }
        if env.now() >= awaited.deadline {
            self.confirmation.confirmed_at = None;
            return false;
        }
        clients[slot].awaited_refresh = Some(awaited);
        clients.defer(slot);
        true
    }
}

fn refresh_timeout(env: &Environment) -> Duration {
    (env.timeout() / REFRESH_TIMEOUT_DIVISOR).max(MIN_REFRESH_TIMEOUT)
}
