//! Copies of data directories: an old one that is restored, and one that runs as a second process
//! of the same node.
//!
//! Only other nodes can recognise a copy, by what they know of the original (see
//! docs/membership-protocol.md). A node that admits a copy it could have recognised is reported, and so
//! is a copy that is ready to vote although a member has told it of its loss. A copy is removed only
//! when it is about to vote or acknowledge, and nobody who knows better has reached it.

use raft_node::model::Configuration;
use raft_node::wire::Party;

use super::admission::{Admission, MatchReport};
use super::host::{Host, State};
use super::invariants::{Broken, Seen};
use super::journal;
use super::process::Death;
use super::queue::Event;
use super::tap::Heard;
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
        self.put_back(machine, &copy);
    }

    pub(super) fn put_back(&mut self, machine: usize, copy: &SimulatedDisk) {
        let host = &mut self.hosts[machine];
        host.disk.put_back(copy);
        host.may_end = true;
        // The copy may be from a time before the node belonged to a cluster.
        self.seen[machine] = Seen::default();
        self.ledgers[machine].lose();
        journal::mark("world", "copy put back");
        self.note(Some(machine), || "has an older copy of its directory put back".to_owned());
    }

    pub(super) fn copy_of(&mut self, machine: usize) -> SimulatedDisk {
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
        self.install_copy(spare, machine, &copy);
        let Host { id, place, .. } = self.hosts[machine];
        if takes_address {
            self.network.borrow_mut().homes[place] = Some(spare);
        }
        journal::mark("world", "copy runs as well");
        self.note(Some(spare), || {
            let at = if takes_address { ", at its address" } else { "" };
            format!("has a copy of the directory of node {id}{at}")
        });
        let length = self.length();
        self.queue.push(self.now + length, Event::Start { machine: spare });
    }

    /// Gives the spare machine this directory, and the node of `machine`.
    pub(super) fn install_copy(&mut self, spare: usize, machine: usize, copy: &SimulatedDisk) {
        let Host { id, config, begin, .. } = &self.hosts[machine];
        let (id, config, begin) = (*id, config.clone(), begin.clone());
        let host = &mut self.hosts[spare];
        if host.is_copy && host.id != id {
            journal::mark_case("has copies of two nodes on one machine");
        }
        host.disk.put_back(copy);
        (host.id, host.config, host.begin, host.state) = (id, config, begin, State::Off);
        (host.is_copy, host.may_end) = (true, true);
        self.seen[spare] = Seen::default();
        self.ledgers.forget(spare);
        self.network.borrow_mut().machines[spare].node = machine;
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
        self.hosts[machine].process.witnesses = self.witnesses_against(machine);
        Ok(())
    }

    /// The running processes that can prove a loss to the node of this machine, with their epochs.
    fn witnesses_against(&self, machine: usize) -> Vec<(usize, u64)> {
        // In such worlds, a hello may be meant for another node or incarnation.
        let is_addressed = !self.scenario.has(Fault::Moves) && !self.scenario.has(Fault::Changes);
        let raft = self.hosts[machine].raft().filter(|_| is_addressed);
        let Some((raft, member)) = raft.zip(self.ledgers.member(machine)) else {
            return Vec::new();
        };
        let (term, last) = raft.written();
        let knows = |(_, host): &(usize, &Host)| {
            host.id != member.id && host.process.admission.proves_loss(member, term, last.index)
        };
        self.hosts
            .iter()
            .enumerate()
            .filter(knows)
            .map(|(other, host)| (other, host.epoch))
            .collect()
    }

    /// Judges a copy that is ready to vote, or follows a leader.
    pub(super) fn check_copy(&mut self, machine: usize) {
        let host = &self.hosts[machine];
        let Some(raft) = host.raft().filter(|_| !self.scenario.has(Fault::Accidents)) else {
            return;
        };
        let takes_part = !raft.abstains() || raft.term_and_leader().1.is_some();
        if host.process.is_told_of_loss && !raft.abstains() {
            self.found(format!("node {} may vote, though it was told of its loss", machine + 1));
        } else if host.process.is_admitted_copy && takes_part {
            journal::mark("world", "a copy that can't be told");
            self.take_away(machine);
        }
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
                Heard::Greeted { machine: other, party } => {
                    greeted = Some((*other, party));
                    let sender = (*other, self.hosts[*other].epoch);
                    let process = &mut self.hosts[machine].process;
                    process.is_told_of_loss |=
                        process.witnesses.contains(&sender) && !heard.contains(&Heard::ReadFailed);
                }
                Heard::DoubtsItself
                    if !self.hosts[machine].may_end && !self.is_no_member(machine) =>
                {
                    return Err("a false alarm: a sound member stops voting".to_owned());
                }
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
        learn: fn(&mut Admission, &MatchReport<'_>, Option<&Configuration>),
    ) {
        for one in heard {
            if let Heard::Matches { term, commit, matches } = one {
                let Host { process, server, .. } = &mut self.hosts[machine];
                let driver = server.as_ref().and_then(|server| server.driver());
                let members = driver.map(|driver| driver.raft().configuration().1);
                learn(
                    &mut process.admission,
                    &MatchReport { term: *term, commit: *commit, matches },
                    members,
                );
            }
        }
    }

    fn admits(&mut self, machine: usize, other: usize, party: &Party) -> Result<(), Broken> {
        if let Some(text) = self.hosts[machine].process.admission.admits(party) {
            return Err(format!("a copy that can be told: {text}"));
        }
        if self.hosts[other].is_copy && !self.hosts[machine].is_copy {
            // This node will object to the original's start.
            let original = self.hosts[other].number();
            self.hosts[original].may_end = true;
            self.hosts[other].process.is_admitted_copy = true;
            self.check_copy(other);
        }
        Ok(())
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
            if self.will_be_replaced(machine) {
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
