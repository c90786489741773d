//! The fault `Moves`: nodes restart at a different address. A known address is only a hint: dialing
//! it may fail or reach another node. Peers find a moved node again because it dials them.

use crate::simulation::event_queue::SimEvent;
use crate::simulation::host::build_config;
use crate::simulation::host::process::CrashKind;
use crate::simulation::report::recorder;
use crate::simulation::{Fault, Simulation};

/// The number of initially unused addresses in a simulation where nodes move.
pub(crate) const FREE_ADDRESS_COUNT: usize = 2;

impl Simulation {
    /// Moves a host to a free address, or swaps its address with another host's. Only the raft.ini
    /// files of the moved hosts are updated with the current addresses.
    pub(super) fn move_host(&mut self, host_id: usize) {
        // During the bootstrap, all raft.ini files must be equal. A node that accepts no inbound
        // connections must be able to dial all its peers, so only that node may move.
        let firewalled_host =
            self.network.borrow().hosts.iter().position(|host| host.is_firewalled);
        let host_id = firewalled_host.unwrap_or(host_id);
        if !self.is_bootstrapped() || !self.can_move(host_id) {
            return;
        }
        let node_count = self.node_count() as u64;
        let rng = &mut self.faults.rng;
        let should_swap = rng.permille(500) && firewalled_host.is_none();
        let other_host = rng.below(node_count) as usize;
        if should_swap && other_host != host_id && self.can_move(other_host) {
            // The restarts are only scheduled, so both nodes come up at their new addresses.
            self.crash_and_restart(other_host, CrashKind::ProcessKill);
            self.crash_and_restart(host_id, CrashKind::ProcessKill);
            let (address, other_address) =
                (self.hosts[host_id].address_index, self.hosts[other_host].address_index);
            recorder::mark("world", "addresses exchanged");
            self.assign_address(host_id, other_address);
            self.assign_address(other_host, address);
            self.update_configured_addresses(other_host);
        } else {
            let occupants = self.network.borrow().host_by_address.clone();
            let free_addresses: Vec<usize> =
                (0..occupants.len()).filter(|index| occupants[*index].is_none()).collect();
            let Some(address_index) = self.faults.rng.pick(&free_addresses).copied() else {
                return;
            };
            self.crash_and_restart(host_id, CrashKind::ProcessKill);
            recorder::mark("world", "moved to another address");
            self.network.borrow_mut().host_by_address[self.hosts[host_id].address_index] = None;
            self.assign_address(host_id, address_index);
        }
        self.update_configured_addresses(host_id);
    }

    /// Whether the host runs a node that has a log, isn't a clone (a second process on a copied
    /// directory), and still owns its address.
    fn can_move(&self, host_id: usize) -> bool {
        let Some(host) = self.hosts.get(host_id).filter(|_| host_id < self.node_count()) else {
            return false;
        };
        let owns_address =
            self.network.borrow().host_by_address[host.address_index] == Some(host_id);
        owns_address && !host.is_retired() && !host.is_clone && self.ledgers[host_id].has_entries()
    }

    fn assign_address(&mut self, host_id: usize, address_index: usize) {
        self.hosts[host_id].address_index = address_index;
        self.network.borrow_mut().host_by_address[address_index] = Some(host_id);
        self.log_event(Some(host_id), || {
            format!("is reached at address {} from now on", address_index + 1)
        });
    }

    /// Updates a host's raft.ini to list all nodes at their current addresses.
    pub(super) fn update_configured_addresses(&mut self, host_id: usize) {
        let address_indexes: Vec<usize> =
            self.hosts[..self.node_count()].iter().map(|peer| peer.address_index).collect();
        let host = &mut self.hosts[host_id];
        host.config = build_config(&self.scenario, host.node_index(), &address_indexes);
    }

    /// Fixes the raft.ini of each empty node that knows no member's current address, and restarts
    /// the node, as an operator would after the faults. Such a node couldn't request to join.
    pub(crate) fn fix_joiner_configs(&mut self) {
        for host_id in 0..self.node_count() {
            let is_empty = self.is_running(host_id) && self.hosts[host_id].driver().is_none();
            if is_empty && !self.knows_member_address(host_id) {
                recorder::mark_regression("has an applicant that knows no address");
                self.log_event(Some(host_id), || "gets the current addresses".to_owned());
                self.update_configured_addresses(host_id);
                self.kill(host_id, CrashKind::ProcessKill);
                self.queue.push(self.now, SimEvent::StartProcess { host_id });
            }
        }
    }

    fn knows_member_address(&self, host_id: usize) -> bool {
        let mut members =
            (0..self.node_count()).filter(|other| *other != host_id && self.is_member(*other));
        members.any(|member| {
            let member = &self.hosts[member];
            let configured = self.hosts[host_id].config.node_by_id(member.node_id);
            configured.is_some_and(|node| node.address().to_string() == member.address())
        })
    }

    pub(crate) fn add_free_addresses(&mut self) {
        if self.scenario.has_fault(Fault::Moves) {
            let mut network = self.network.borrow_mut();
            let count = network.host_by_address.len() + FREE_ADDRESS_COUNT;
            network.host_by_address.resize(count, None);
        }
    }
}
