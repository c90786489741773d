//! Nodes that return at another address. A known address is only a hint: a call there fails, or
//! another node answers. The others find a moved node again because it calls them itself.

use super::host::configuration;
use super::process::Death;
use super::queue::Event;
use super::{Fault, World, journal};

/// How many addresses are free at first if nodes move.
pub(super) const FREE_PLACES: usize = 2;

impl World {
    /// Moves a machine to a free address, or exchanges its address with that of another machine.
    /// The raft.ini files of these machines then have all present addresses, and the other files
    /// stay as they are.
    pub(super) fn move_machine(&mut self, machine: usize) {
        // While a cluster forms, all files must be equal. A node that can't be called must find all
        // others, so these stay where they are.
        let walled = self.network.borrow().machines.iter().position(|machine| machine.is_walled);
        let machine = walled.unwrap_or(machine);
        if !self.has_formed() || !self.may_move(machine) {
            return;
        }
        let machines = self.machines() as u64;
        let random = &mut self.faults.random;
        let swaps = random.permille(500) && walled.is_none();
        let other = random.below(machines) as usize;
        if swaps && other != machine && self.may_move(other) {
            self.crash(other, Death::Killed);
            self.crash(machine, Death::Killed);
            let (one, two) = (self.hosts[machine].place, self.hosts[other].place);
            journal::mark("world", "addresses exchanged");
            self.settle_at(machine, two);
            self.settle_at(other, one);
            self.update_addresses(other);
        } else {
            let places = self.network.borrow().homes.clone();
            let free: Vec<usize> = (0..places.len()).filter(|at| places[*at].is_none()).collect();
            let Some(place) = self.faults.random.pick(&free).copied() else { return };
            self.crash(machine, Death::Killed);
            journal::mark("world", "moved to another address");
            self.network.borrow_mut().homes[self.hosts[machine].place] = None;
            self.settle_at(machine, place);
        }
        self.update_addresses(machine);
    }

    /// Whether the machine runs a node, at the node's own address.
    fn may_move(&self, machine: usize) -> bool {
        let Some(host) = self.hosts.get(machine).filter(|_| machine < self.machines()) else {
            return false;
        };
        let is_home = self.network.borrow().homes[host.place] == Some(machine);
        is_home && !host.is_gone() && !host.is_copy && self.ledgers[machine].has_begun()
    }

    fn settle_at(&mut self, machine: usize, place: usize) {
        self.hosts[machine].place = place;
        self.network.borrow_mut().homes[place] = Some(machine);
        self.note(Some(machine), || format!("is reached at address {} from now on", place + 1));
    }

    /// The raft.ini of a machine now names all nodes, at their present addresses.
    pub(super) fn update_addresses(&mut self, machine: usize) {
        let places: Vec<usize> = self.hosts[..self.machines()].iter().map(|it| it.place).collect();
        let host = &mut self.hosts[machine];
        host.config = configuration(&self.scenario, host.number(), &places);
    }

    /// An empty node can't apply if its raft.ini has the present address of no member. After the faults, somebody
    /// corrects such a file and restarts the node.
    pub(super) fn correct_files_of_applicants(&mut self) {
        for machine in 0..self.machines() {
            let is_empty = self.is_up(machine) && self.hosts[machine].driver().is_none();
            if is_empty && !self.knows_a_member(machine) {
                journal::mark_case("has an applicant that knows no address");
                self.note(Some(machine), || "gets the present addresses".to_owned());
                self.update_addresses(machine);
                self.kill(machine, Death::Killed);
                self.queue.push(self.now, Event::Start { machine });
            }
        }
    }

    fn knows_a_member(&self, machine: usize) -> bool {
        let mut members =
            (0..self.machines()).filter(|other| *other != machine && self.is_member(*other));
        members.any(|member| {
            let member = &self.hosts[member];
            let known = self.hosts[machine].config.node_by_id(member.id);
            known.is_some_and(|node| node.address().to_string() == member.address())
        })
    }

    /// Adds free addresses after the present ones.
    pub(super) fn add_free_places(&mut self) {
        if self.scenario.has(Fault::Moves) {
            let mut network = self.network.borrow_mut();
            let count = network.homes.len() + FREE_PLACES;
            network.homes.resize(count, None);
        }
    }
}
