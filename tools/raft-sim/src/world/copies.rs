//! Copies of data directories: an old one that is restored, and one that runs as a second process
//! of the same node.
//!
//! Only other nodes can recognise a copy, by what they know of the original (see
//! docs/rollback-protocol.md). A node that admits a copy it could have recognised is reported, and so
//! is a copy that isn't in doubt after a member has told it of its loss. An unexposed copy votes, and
//! [`super::branches`] checks what follows.

use raft_model::Configuration;
use raft_wire::Party;

use super::accidents::Accident;
use super::admission::{Admission, MatchReport};
use super::branches::DirectoryView;
use super::host::{Host, State};
use super::invariants::{Broken, Seen};
use super::journal;
use super::process::Death;
use super::queue::Event;
use super::tap::Heard;
use super::{Fault, Scenario, World};
use crate::disk::SimulatedDisk;

impl Scenario {
    /// Whether a node may lose durable state without knowing it.
    pub(super) fn has_copies(&self) -> bool {
        let faults = [Fault::Backups, Fault::Clones, Fault::Misdirects];
        let is_one_cluster = |accident| accident != Accident::OtherHistory;
        faults.iter().any(|fault| self.has(*fault)) || self.accident().is_some_and(is_one_cluster)
    }
}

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
        host.directory = DirectoryView::of_copy();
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
        host.directory = DirectoryView::of_copy();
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
            host.directory = DirectoryView::of_copy();
        }
        if lacks.is_none() {
            self.ledgers[machine].found_again();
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

    /// Whether the process on `witness` has just proved a loss to a node that hasn't counted towards a quorum yet.
    fn is_told_of_loss(&self, machine: usize, witness: usize) -> bool {
        let (host, other) = (&self.hosts[machine], &self.hosts[witness]);
        let Some((raft, member)) = host.raft().zip(self.ledgers.member(machine)) else {
            return false;
        };
        host.process.witnesses.contains(&(witness, other.epoch))
            && !host.process.view.has_counted
            && other.process.admission.proves_loss(
                member,
                raft.hard_state().term,
                raft.last().index,
            )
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
                    let is_told = self.is_told_of_loss(machine, *other)
                        && !heard.contains(&Heard::ReadFailed);
                    if is_told && !self.hosts[machine].directory.was_in_doubt {
                        return Err(
                            "it isn't in doubt, although it was told of its loss".to_owned()
                        );
                    }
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
        if let Some(member) = party.member.filter(|_| self.hosts[other].directory.was_in_doubt) {
            self.hosts[machine].process.admission.forget_match(member);
        }
        if let Some(text) = self.hosts[machine].process.admission.admits(party) {
            return Err(format!("a copy that can be told: {text}"));
        }
        if self.hosts[other].is_copy {
            // This node will object to the original's start.
            let original = self.hosts[other].number();
            self.hosts[original].may_end = true;
        }
        Ok(())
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
