//! Faults with copies of data directories: restoring an old copy (a rollback), and running a copy
//! as a second process of the same node (a clone).
//!
//! Only peers can detect a copy, from what they know about the original (see
//! docs/internals/rollback-protocol.md). It is a violation if a node admits a copy that it could
//! have detected, or if a copy isn't in doubt after a member has notified it of its data loss. An
//! undetected copy votes, and [`crate::simulation::invariants::forks`] checks the consequences.
//!
//! A host's *ledger* is the simulator's record of what its node has reported as durable, and
//! `process.admission` tracks what the process must know about its peers. A *witness* is a process
//! that can prove another node's data loss.

use raft_model::{Configuration, Incarnation};
use raft_wire::PeerInfo;

use super::accidents::Accident;
use crate::disk::SimulatedDisk;
use crate::simulation::event_queue::SimEvent;
use crate::simulation::host::process::CrashKind;
use crate::simulation::host::{HostState, SimHost};
use crate::simulation::invariants::admission::{AdmissionChecker, MatchReport};
use crate::simulation::invariants::forks::DirectoryView;
use crate::simulation::invariants::tap::ObservedEvent;
use crate::simulation::invariants::{CheckError, ObservedState};
use crate::simulation::report::recorder;
use crate::simulation::{Fault, Scenario, Simulation};

impl Scenario {
    /// Whether a node may lose durable state without knowing it.
    pub(crate) fn has_copies(&self) -> bool {
        let faults = [Fault::Backups, Fault::Clones, Fault::Misdirects];
        let is_single_cluster = |accident| accident != Accident::ForeignHistory;
        faults.iter().any(|fault| self.has_fault(*fault))
            || self.accident().is_some_and(is_single_cluster)
    }
}

impl Simulation {
    /// Copies a host's directory, or restores its latest copy.
    pub(super) fn back_up_or_restore(&mut self) {
        let Some(host_id) = self.choose_corruption_victim() else { return };
        if !self.ledgers[host_id].has_entries() || self.hosts[host_id].is_clone {
            return;
        }
        let should_restore = self.faults.rng.permille(500);
        let Some(copy) = self.backups.get(&host_id).filter(|_| should_restore).cloned() else {
            let copy = self.copy_directory(host_id);
            self.backups.insert(host_id, copy);
            return self.log_event(Some(host_id), || "has its directory copied".to_owned());
        };
        self.crash_and_restart(host_id, CrashKind::ProcessKill);
        self.restore_directory(host_id, &copy);
    }

    pub(super) fn restore_directory(&mut self, host_id: usize, copy: &SimulatedDisk) {
        let host = &mut self.hosts[host_id];
        host.disk.restore_from(copy);
        host.is_tainted = true;
        host.directory = DirectoryView::for_copy();
        // The copy may predate the node's membership in a cluster.
        self.observed[host_id] = ObservedState::default();
        self.ledgers[host_id].mark_lost();
        recorder::mark("world", "copy put back");
        self.log_event(Some(host_id), || {
            "is restored from an older copy of its directory".to_owned()
        });
    }

    pub(crate) fn copy_directory(&mut self, host_id: usize) -> SimulatedDisk {
        let seed = self.faults.rng.next_u64();
        self.hosts[host_id].disk.clone_files(self.now, seed)
    }

    /// Schedules a current or old copy of a host's directory to run on the clone host, which
    /// sometimes takes over the original's address.
    pub(super) fn clone_node(&mut self) {
        let Some(clone_host) =
            self.clone_host.filter(|clone_host| self.hosts[*clone_host].is_retired())
        else {
            return;
        };
        let Some(host_id) = self.choose_corruption_victim() else { return };
        if !self.ledgers[host_id].has_entries() || self.hosts[host_id].is_clone {
            return;
        }
        let uses_backup = self.faults.rng.permille(300);
        let backup = self.backups.get(&host_id).filter(|_| uses_backup).cloned();
        let copy = backup.unwrap_or_else(|| self.copy_directory(host_id));
        let takes_address = self.faults.rng.permille(400);
        self.install_copy(clone_host, host_id, &copy);
        let SimHost { node_id, address_index, .. } = self.hosts[host_id];
        if takes_address {
            self.network.borrow_mut().host_by_address[address_index] = Some(clone_host);
        }
        recorder::mark("world", "copy runs as well");
        self.log_event(Some(clone_host), || {
            let suffix = if takes_address { ", at its address" } else { "" };
            format!("has a copy of the directory of node {node_id}{suffix}")
        });
        let delay = self.choose_fault_duration();
        self.queue.push(self.now + delay, SimEvent::StartProcess { host_id: clone_host });
    }

    /// Sets up `clone_host` with the directory `copy` and the node id and settings of `host_id`.
    pub(super) fn install_copy(&mut self, clone_host: usize, host_id: usize, copy: &SimulatedDisk) {
        let SimHost { node_id, config, bootstrap_mode, .. } = &self.hosts[host_id];
        let (node_id, config, bootstrap_mode) = (*node_id, config.clone(), bootstrap_mode.clone());
        let host = &mut self.hosts[clone_host];
        if host.is_clone && host.node_id != node_id {
            recorder::mark_regression("has copies of two nodes on one machine");
        }
        host.disk.restore_from(copy);
        (host.node_id, host.config, host.bootstrap_mode, host.state) =
            (node_id, config, bootstrap_mode, HostState::Stopped);
        (host.is_clone, host.is_tainted) = (true, true);
        host.directory = DirectoryView::for_copy();
        self.observed[clone_host] = ObservedState::default();
        self.ledgers.clear(clone_host);
        self.network.borrow_mut().hosts[clone_host].node_index = host_id;
    }

    /// Compares the state that a process recovered from its disk with its durability ledger. A
    /// restored or corrupted disk may lack state, which the other nodes have to detect.
    pub(crate) fn check_recovered_state(&mut self, host_id: usize) -> Result<(), CheckError> {
        let host = &mut self.hosts[host_id];
        host.misdirected_writes += host.disk.take_misdirected_segment_writes();
        let Some(raft) = host.raft() else { return Ok(()) };
        let ledger = &mut self.ledgers[host_id];
        let expected = ledger.lost_state().unwrap_or(ledger);
        let missing_state = expected.find_missing_state(raft);
        if missing_state.is_some() && ledger.lost_state().is_none() {
            // A damaged log tail looks like the result of a crash. So a node can't detect that it
            // lacks the last write, or data that a misdirected write overwrote.
            let is_explained = host.misdirected_writes > 0
                && expected.term() <= raft.status().term
                && expected.has_lost_at_most(raft.last_log_id(), 2 * host.misdirected_writes);
            if !is_explained {
                return missing_state.map_or(Ok(()), Err);
            }
            recorder::mark("world", "the last write is gone");
            ledger.mark_lost();
            host.directory = DirectoryView::for_copy();
        }
        if missing_state.is_none() {
            self.ledgers[host_id].unmark_lost();
        }
        (host.misdirected_writes, host.has_lost_file) = (0, false);
        self.hosts[host_id].process.loss_witnesses = self.find_loss_witnesses(host_id);
        Ok(())
    }

    /// Returns the host id and generation of each running process that can prove that this host's
    /// node has lost state.
    fn find_loss_witnesses(&self, host_id: usize) -> Vec<(usize, u64)> {
        let raft = self.hosts[host_id].raft();
        let Some((raft, member)) = raft.zip(self.ledgers.member(host_id)) else {
            return Vec::new();
        };
        let (term, last) = raft.on_disk_position();
        let can_prove_loss = |(_, host): &(usize, &SimHost)| {
            host.node_id != member.id
                && host.process.admission.proves_loss(member, term, last.index)
        };
        self.hosts
            .iter()
            .enumerate()
            .filter(can_prove_loss)
            .map(|(witness, host)| (witness, host.generation))
            .collect()
    }

    /// Whether the hello of the process on `witness` has just proved a data loss to this host's
    /// node, which hasn't counted towards a quorum yet.
    fn was_notified_of_loss(
        &self,
        host_id: usize,
        witness: usize,
        progress_of: Option<Incarnation>,
    ) -> bool {
        let (host, witness_host) = (&self.hosts[host_id], &self.hosts[witness]);
        let Some((raft, member)) = host.raft().zip(self.ledgers.member(host_id)) else {
            return false;
        };
        // With address or membership changes, a hello may be meant for another node, or for an
        // earlier directory of this one.
        let has_stable_peers =
            !self.scenario.has_fault(Fault::Moves) && !self.scenario.has_fault(Fault::Changes);
        let is_recipient = has_stable_peers || progress_of == Some(member.incarnation);
        is_recipient
            && host.process.loss_witnesses.contains(&(witness, witness_host.generation))
            && !host.process.view.has_counted_in_quorum
            && witness_host.process.admission.proves_loss(
                member,
                raft.hard_state().term,
                raft.last_log_id().index,
            )
    }

    /// Checks the peers that a node admitted during an event loop iteration.
    pub(crate) fn check_admissions(
        &mut self,
        host_id: usize,
        events: &[ObservedEvent],
    ) -> Result<(), CheckError> {
        // Within one iteration, the leader's match indexes may arrive before or after a handshake.
        // So former members are removed before the handshakes are checked, and match indexes are
        // recorded afterwards.
        self.apply_match_reports(host_id, events, AdmissionChecker::remove_former_members);
        let mut last_hello = None;
        let mut has_cluster = self.hosts[host_id].raft().is_some()
            && !events.contains(&ObservedEvent::StartedServing);
        for event in events {
            match event {
                ObservedEvent::HelloReceived {
                    host_id: peer_host,
                    peer,
                    progress_of,
                    is_in_doubt,
                } => {
                    last_hello = Some((*peer_host, peer, *is_in_doubt));
                    let was_notified = self.was_notified_of_loss(host_id, *peer_host, *progress_of)
                        && !events.contains(&ObservedEvent::ReadFailed);
                    if was_notified && !self.hosts[host_id].directory.was_in_doubt {
                        return Err(
                            "the node isn't in doubt, although it was notified of its data loss"
                                .to_owned(),
                        );
                    }
                }
                ObservedEvent::DoubtRaised
                    if !self.hosts[host_id].is_tainted && !self.is_known_non_member(host_id) =>
                {
                    return Err("false alarm: an intact member stopped voting".to_owned());
                }
                ObservedEvent::StartedServing => has_cluster = true,
                ObservedEvent::PeerAdmitted => {
                    // A node evaluates a handshake as soon as it reads it.
                    if let Some((peer_host, peer, is_in_doubt)) = last_hello.take() {
                        self.check_admission(host_id, has_cluster, peer_host, peer, is_in_doubt)?;
                    }
                }
                _ => {}
            }
        }
        // When a connection breaks, the node drops the frames that it read just before the failure.
        if !events.contains(&ObservedEvent::ReadFailed) {
            self.apply_match_reports(host_id, events, AdmissionChecker::record_matches);
        } else if events.iter().any(|event| matches!(event, ObservedEvent::MatchIndexes { .. })) {
            recorder::mark_regression("drops heartbeats with a connection");
        }
        Ok(())
    }

    fn apply_match_reports(
        &mut self,
        host_id: usize,
        events: &[ObservedEvent],
        apply: fn(&mut AdmissionChecker, &MatchReport<'_>, Option<&Configuration>),
    ) {
        for event in events {
            if let ObservedEvent::MatchIndexes { term, commit, matches } = event {
                let SimHost { process, server, .. } = &mut self.hosts[host_id];
                let driver = server.as_ref().and_then(|server| server.driver());
                let configuration = driver.map(|driver| driver.raft().configuration().1);
                apply(
                    &mut process.admission,
                    &MatchReport { term: *term, commit: *commit, matches },
                    configuration,
                );
            }
        }
    }

    fn check_admission(
        &mut self,
        host_id: usize,
        has_cluster: bool,
        peer_host: usize,
        peer: &PeerInfo,
        declares_doubt: bool,
    ) -> Result<(), CheckError> {
        let was_in_doubt = self.hosts[peer_host].directory.was_in_doubt;
        // The sender's directory may have been replaced while its hello was waiting to be read.
        if declares_doubt && !was_in_doubt {
            recorder::mark_regression("admits a node in doubt whose directory is gone");
        }
        if let Some(member) = peer.member.filter(|_| declares_doubt || was_in_doubt) {
            self.hosts[host_id].process.admission.remove_match(member);
        }
        // A joining node gets only the bootstrap entry from a member, and connects again for more.
        let is_joining = !has_cluster && peer.cluster.is_some();
        if is_joining && self.hosts[host_id].raft().is_some() {
            recorder::mark_regression("admits a member and joins in one iteration");
        }
        if let Some(message) = self.hosts[host_id].process.admission.record_admission(peer)
            && !is_joining
        {
            return Err(format!("a detectable copy was admitted: {message}"));
        }
        if self.hosts[peer_host].is_clone {
            // Having admitted the clone, this node will reject the original.
            let original = self.hosts[peer_host].node_index();
            self.hosts[original].is_tainted = true;
        }
        Ok(())
    }

    /// Takes a host out of service permanently.
    pub(crate) fn retire_host(&mut self, host_id: usize, reason: String) {
        self.hosts[host_id].state = HostState::Retired(reason);
        if self.scenario.has_fault(Fault::Changes) {
            recorder::mark_regression("ends for good while members change");
        }
        if let Some(member) = self.ledgers.member(host_id).filter(|_| !self.hosts[host_id].is_clone)
        {
            self.operators().for_each(|operator| operator.on_node_retired(member));
        }
        // If the host had taken over an address, return it to the original.
        let original_address = |host: &SimHost| (!host.is_clone).then_some(host.address_index);
        let addresses: Vec<Option<usize>> = self.hosts.iter().map(original_address).collect();
        for (address, occupant) in self.network.borrow_mut().host_by_address.iter_mut().enumerate()
        {
            if *occupant == Some(host_id) {
                let owner = addresses.iter().position(|candidate| *candidate == Some(address));
                *occupant = owner.or(*occupant);
            }
        }
    }
}
