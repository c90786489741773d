//! Passes the event loop's calls on to the components, which document them.

use raft_model::Time;

use super::Gate;
use super::blocking::{on_hangup, on_input_closed, withdraw_abandoned_attempts};
use super::sentinel::fail_over_sentinel_clients;
use super::types::{Batch, ClientId};
use crate::cluster::{ClusterInfo, RosterUpdate};

impl Gate {
    pub(crate) fn connect(&mut self, address: String) -> ClientId {
        self.clients.connect(address, &self.env)
    }

    pub(crate) fn connect_sentinel_client(
        &mut self,
        address: String,
        max_clients: usize,
    ) -> Option<ClientId> {
        self.sentinel.connect_sentinel_client(address, max_clients, &mut self.clients, &self.env)
    }

    pub(crate) fn on_hangup(&mut self, slot: usize) {
        on_hangup(slot, &mut self.clients, &mut self.registries, &mut self.outboxes, &self.env)
    }

    pub(crate) fn on_input_closed(&mut self, slot: usize, now: Time) {
        let Gate { env, clients, registries, outboxes, .. } = self;
        on_input_closed(slot, now, clients, registries, outboxes, env)
    }

    pub(crate) fn on_writes_delayed(&mut self, now: Time) {
        self.outboxes.on_writes_delayed(now)
    }

    pub(crate) fn withdraw_abandoned_attempts(&mut self, batch: &mut Batch) -> bool {
        let Gate { env, clients, registries, outboxes, .. } = self;
        withdraw_abandoned_attempts(batch, clients, registries, outboxes, env)
    }

    pub(crate) fn may_be_in_pipeline(&self, slot: usize, now: Time) -> bool {
        self.clients.may_be_in_pipeline(slot, now, &self.env)
    }

    pub(crate) fn has_held_responses(&self) -> bool {
        self.caches.has_held_responses()
    }

    pub(crate) fn update_cluster_info(&mut self, cluster: &ClusterInfo) {
        self.env.update_cluster_info(cluster)
    }

    pub(crate) fn on_roster_update(&mut self, update: &RosterUpdate, now: Time) {
        let Gate { env, clients, registries, outboxes, sentinel, .. } = self;
        sentinel.on_roster_update(update, now, clients, registries, outboxes, env)
    }

    pub(crate) fn requested_refresh(&self) -> u64 {
        self.sentinel.requested_refresh()
    }

    pub(crate) fn next_refresh(&mut self) -> u64 {
        self.sentinel.next_refresh()
    }

    pub(crate) fn id_if_master(&self) -> Option<u64> {
        self.sentinel.id_if_master(&self.env)
    }

    pub(crate) fn is_awaiting_roster(&self) -> bool {
        self.sentinel.is_awaiting_roster()
    }

    pub(crate) fn fail_over_sentinel_clients(&mut self) {
        let Gate { env, clients, registries, outboxes, .. } = self;
        fail_over_sentinel_clients(clients, registries, outboxes, env)
    }
}
