//! Copies of data directories: an old one that is restored, and one that runs as a second process
//! of the same node.
//!
//! Only other nodes can recognise a copy, by what they know of the original (see
//! docs/membership-protocol.md). A node that admits a copy it could have recognised is reported. If
//! no node could, the copy is removed at once: it may break any promise of the original.

use raft_node::model::Configuration;
use raft_node::wire::Party;

use super::admission::{Admission, Told};
use super::ear::Heard;
use super::host::{Host, State};
use super::invariants::{Broken, Seen};
use super::journal;
use super::process::Death;
use super::queue::Event;
use super::{Fault, World};
use crate::disk::SimulatedDisk;

impl World {
    /// Copies a machine's directory, or restores its last copy.
    pub(super) fn back_up(&mut self) {
        let Some(machine) = self.victim() else { return };
        if !self.ledgers[machine].has_begun() || self.hosts[machine].is_copy {
            return;
        }
        let puts_back = self.faults.random.permille(500);
        let Some(copy) = self.backups.get(&machine).filter(|_| puts_back).cloned() else {
            let copy = self.copy_of(machine);
            self.backups.insert(machine, copy);
            return self.note(Some(machine), || "has its directory copied".to_owned());
        };
        self.crash(machine, Death::Killed);
        let host = &mut self.hosts[machine];
        host.disk.put_back(&copy);
        host.may_end = true;
        host.is_restored = true;
        // The copy may be from a time before the node belonged to a cluster.
        self.seen[machine] = Seen::default();
        self.ledgers[machine].lose();
        journal::mark("world", "copy put back");
        self.note(Some(machine), || "has an older copy of its directory put back".to_owned());
    }

    fn copy_of(&mut self, machine: usize) -> SimulatedDisk {
        let seed = self.faults.random.next();
        self.hosts[machine].disk.clone_files(self.now, seed)
    }

    /// A copy of a machine's directory, present or old, will run on another machine. Sometimes that
    /// machine takes over the address of the first.
    pub(super) fn clone_node(&mut self) {
        let Some(spare) = self.spare.filter(|spare| self.hosts[*spare].is_gone()) else {
            return;
        };
        let Some(machine) = self.victim() else { return };
        if !self.ledgers[machine].has_begun() || self.hosts[machine].is_copy {
            return;
        }
        let is_old = self.faults.random.permille(300);
        let backup = self.backups.get(&machine).filter(|_| is_old).cloned();
        let copy = backup.unwrap_or_else(|| self.copy_of(machine));
        let takes_address = self.faults.random.permille(400);
        let Host { id, place, config, begin, .. } = &self.hosts[machine];
        let (id, place, config, begin) = (*id, *place, config.clone(), begin.clone());
        let host = &mut self.hosts[spare];
        if host.is_copy && host.id != id {
            journal::mark_case("has copies of two nodes on one machine");
        }
        host.disk.put_back(&copy);
        (host.id, host.config, host.begin, host.state) = (id, config, begin, State::Off);
        (host.is_copy, host.may_end) = (true, true);
        self.seen[spare] = Seen::default();
        self.ledgers.forget(spare);
        let mut network = self.network.borrow_mut();
        network.machines[spare].node = machine;
        if takes_address {
            network.homes[place] = Some(spare);
        }
        drop(network);
        journal::mark("world", "copy runs as well");
        self.note(Some(spare), || {
            let at = if takes_address { ", at its address" } else { "" };
            format!("has a copy of the directory of node {id}{at}")
        });
        let length = self.length();
        self.queue.push(self.now + length, Event::Start { machine: spare });
    }

    /// A process begins with the content of its disk. If that was restored or damaged, it may lack
    /// something that the other nodes have to notice.
    pub(super) fn begins_with(&mut self, machine: usize) -> Result<(), Broken> {
        let host = &mut self.hosts[machine];
        host.astray += host.disk.take_astray();
        let Some(raft) = host.raft() else { return Ok(()) };
        let ledger = &mut self.ledgers[machine];
        let before = ledger.lost().unwrap_or(ledger);
        let lacks = before.lacks(raft);
        if lacks.is_some() && ledger.lost().is_none() {
            // The end of a log looks like the result of a crash. So a node can't tell that it lacks
            // the last write, or what a misdirected write has overwritten.
            let is_explained = host.astray > 0
                && before.term() <= raft.status().term
                && before.lost_only_writes(raft.last(), 2 * host.astray);
            if !is_explained {
                return lacks.map_or(Ok(()), Err);
            }
            journal::mark("world", "the last write is gone");
            ledger.lose();
        }
        if lacks.is_none() {
            self.ledgers[machine].found_again();
        } else {
            host.is_copy = true;
        }
        (host.astray, host.lacks_file) = (0, false);
        Ok(())
    }

    /// Checks which nodes this one has admitted in a turn.
    pub(super) fn check_admissions(
        &mut self,
        machine: usize,
        heard: &[Heard],
    ) -> Result<(), Broken> {
        // A node may have heard the leader's match indexes before or after a handshake in the same
        // turn. So removed members are forgotten before it, and match indexes are learned after it.
        self.learn(machine, heard, Admission::forget_others);
        let mut greeted = None;
        for one in heard {
            match one {
                Heard::Greeted { machine, party } => greeted = Some((*machine, party)),
                Heard::Admitted => {
                    // A handshake is judged as soon as it is read.
                    if let Some((other, party)) = greeted.take() {
                        self.admits(machine, other, party)?;
                    }
                }
                _ => {}
            }
        }
        // With a broken connection, a node drops the frames that it has read just before the failure.
        if !heard.contains(&Heard::ReadFailed) {
            self.learn(machine, heard, Admission::learn);
        } else if heard.iter().any(|one| matches!(one, Heard::Matches { .. })) {
            journal::mark_case("drops heartbeats with a connection");
        }
        Ok(())
    }

    fn learn(
        &mut self,
        machine: usize,
        heard: &[Heard],
        learn: fn(&mut Admission, &Told<'_>, Option<&Configuration>),
    ) {
        for one in heard {
            if let Heard::Matches { term, commit, matches } = one {
                let Host { process, server, .. } = &mut self.hosts[machine];
                let driver = server.as_ref().and_then(|server| server.driver());
                let members = driver.map(|driver| driver.raft().configuration().1);
                learn(
                    &mut process.admission,
                    &Told { term: *term, commit: *commit, matches },
                    members,
                );
            }
        }
    }

    fn admits(&mut self, machine: usize, other: usize, party: &Party) -> Result<(), Broken> {
        if let Some(text) = self.hosts[machine].process.admission.admits(party) {
            return Err(format!("a copy that can be told: {text}"));
        }
        self.hosts[other].process.admitted_as = Some(party.clone());
        let is_there = !self.hosts[other].is_gone();
        if self.hosts[other].is_copy && !self.hosts[machine].is_copy && is_there {
            journal::mark("world", "a copy that can't be told");
            self.take_away(other);
        }
        Ok(())
    }

    /// A restored directory that lacks no entry or vote keeps running, and may be elected. A member that has
    /// seen another start rightly refuses it, and so has no leader until an operator stops the copy.
    pub(super) fn stop_leading_copy(&mut self) {
        let Some(leader) = self.leader().filter(|leader| self.hosts[*leader].is_restored) else {
            return;
        };
        let Some(party) = &self.hosts[leader].process.admitted_as else { return };
        let must_refuse = |machine: usize| {
            let objection = self.hosts[machine].process.admission.objection(party);
            objection.is_some() && self.is_up(machine) && self.is_member(machine)
        };
        if (0..self.machines()).any(must_refuse) {
            journal::mark_case("elects a copy that a member refuses");
            self.take_away(leader);
        }
    }

    /// A node couldn't recognise the copy on this machine. It is removed, and so is the original if it
    /// is on another machine, because nobody knows which is which. In a world with member changes,
    /// the node is added again as a new member.
    fn take_away(&mut self, machine: usize) {
        let original = self.hosts[machine].number();
        let changes = self.scenario.loses_members();
        let is_original = |one: &usize| {
            // The first directory may have been lost since.
            !changes || self.ledgers.member(*one) == self.ledgers.member(machine)
        };
        let other = Some(original).filter(|one| *one != machine && is_original(one));
        for machine in [Some(machine), other].into_iter().flatten() {
            self.kill_if_alive(machine, Death::Killed);
            self.note(Some(machine), || "is removed for good".to_owned());
            if self.comes_in_anew(machine) {
                self.throw_away(machine);
            } else {
                self.gone(machine, "it can't be told from its copy".to_owned());
            }
        }
    }

    /// A machine doesn't return.
    pub(super) fn gone(&mut self, machine: usize, reason: String) {
        self.hosts[machine].state = State::Gone(reason);
        if self.scenario.has(Fault::Changes) {
            journal::mark_case("ends for good while members change");
        }
        if let Some(member) = self.ledgers.member(machine).filter(|_| !self.hosts[machine].is_copy)
        {
            self.operators().for_each(|operator| operator.sees_no_more(member));
        }
        // If it had taken over an address, the original gets it back.
        let place = |host: &Host| (!host.is_copy).then_some(host.place);
        let places: Vec<Option<usize>> = self.hosts.iter().map(place).collect();
        for (place, home) in self.network.borrow_mut().homes.iter_mut().enumerate() {
            if *home == Some(machine) {
                let owner = places.iter().position(|one| *one == Some(place));
                *home = owner.or(*home);
            }
        }
    }
}
