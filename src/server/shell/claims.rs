//! Checks who another node claims to be: whether it holds this history, and whether another process has its seat.
//!
//! A restarted member and a clone send the same hello. So the process that is connected gets a *probe*. It stays if
//! it answers, and is disconnected if it is silent for an election timeout. The probe is an offer of the bootstrap
//! entry, which a member has already.

use raft_model::{Member, NodeId, StartNumber};
use raft_wire::{HelloRefusal, Party, Seat};

use super::Server;
use super::parts::phase::Phase;
use super::parts::timers::Due;
use crate::connections::connection::{ConnectionId, ConnectionStage};
use crate::connections::handshake::{Rejection, reject};
use crate::driver::Loss;
use crate::identity::claimants::Claim;
use crate::identity::loss::{describe_loss, lost_state};
use crate::identity::strangers::{Home, address_hash};
use crate::outside::Outside;

/// Whether another process is connected under the number of a node that calls.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
enum Incumbent {
    Absent,
    Probed,
    /// It has answered since that node's start.
    Answers,
}

impl<O: Outside> Server<O> {
    /// Whether the other side has this cluster's id and bootstrap entry. Earlier versions tell only the id.
    pub(super) fn shares_history(&self, id: ConnectionId, party: &Party) -> bool {
        let Phase::Serving(serving) = &self.phase else { return false };
        let theirs = self.connections.identity_on(id).and_then(|tags| tags.history);
        party.cluster == Some(serving.cluster)
            && theirs.is_none_or(|theirs| theirs.hash == serving.history.hash)
    }

    /// The other side, if it is another node of this history and epoch.
    pub(super) fn fellow_member(&self, id: ConnectionId, party: &Party) -> Option<Member> {
        let Phase::Serving(serving) = &self.phase else { return None };
        let is_fellow = self.shares_history(id, party) && party.epoch == serving.epoch;
        party.member.filter(|member| is_fellow && member.id != self.me)
    }

    /// Refuses a node or client of another cluster with the same `ClusterId`.
    pub(super) fn check_history(&self, id: ConnectionId, party: &Party) -> Result<(), Rejection> {
        let Phase::Serving(serving) = &self.phase else { return Ok(()) };
        if party.cluster != Some(serving.cluster) || self.shares_history(id, party) {
            return Ok(());
        }
        let text = format!(
            "this is cluster {}, but it was formed separately from the other one with that \
             ClusterId: check that all volumes are mounted",
            serving.cluster
        );
        Err(reject(HelloRefusal::WRONG_CLUSTER, text))
    }

    /// The checks of another node that come before the handshake's own, which would remember its start.
    pub(super) fn check_claim(&mut self, id: ConnectionId, party: &Party) -> Result<(), Rejection> {
        self.check_history(id, party)?;
        if let Some(member) = self.fellow_member(id, party) {
            // A clone's evidence must not count, so this check comes first.
            self.check_incumbent(id, member, party.start)?;
            self.check_evidence(id, (member, party), None)?;
            if self.connections.identity_on(id).is_some_and(|tags| tags.is_regressed) {
                let text = describe_loss(member.id, "it lacks what it has acknowledged");
                return Err(reject(HelloRefusal::REGRESSED, text));
            }
        }
        if party.cluster.is_none() {
            self.joining.check_may_form(&self.phase)?;
            self.check_is_no_stranger(id, party)?;
        }
        if self.phase.is_withdrawn() {
            let text = format!("node {} can't take part with its present directory", self.me);
            return Err(reject(HelloRefusal::WITHDRAWN, text));
        }
        Ok(())
    }

    pub(super) fn check_incumbent(
        &mut self,
        id: ConnectionId,
        member: Member,
        start: StartNumber,
    ) -> Result<(), Rejection> {
        // A clone that has reached this node first must not keep it from a leader that the others follow.
        if let Phase::Serving(serving) = &self.phase
            && self
                .connections
                .state_in_handshake(id)
                .is_some_and(|state| serving.protection.can_evict(member, state))
        {
            self.disconnect(
                member,
                "the node is in doubt, and another process serves in its place",
            );
        }
        let node = member.id;
        let (code, text) = match self.probe(start, |other| other == member) {
            Incumbent::Absent => return Ok(()),
            Incumbent::Probed => {
                let text = format!("an earlier start of node {node} is still connected");
                (HelloRefusal::CONTESTED, text)
            }
            Incumbent::Answers => {
                let text = format!(
                    "another process is node {node}, and still answers: the second one runs on a \
                     copy of its directory. Stop the second one, and never start it again"
                );
                (HelloRefusal::CLONE, text)
            }
        };
        Err(reject(code, text))
    }

    /// Probes the chosen members on all connections that don't lead to the process `rival`.
    fn probe(&mut self, rival: StartNumber, is_chosen: impl Fn(Member) -> bool) -> Incumbent {
        let is_incumbent = |stage| matches!(stage, ConnectionStage::Node { member, start, .. } if is_chosen(member) && start != rival);
        let mut connections = self.connections.in_stage(is_incumbent);
        connections.retain(|id| self.connections.takes_probes(*id));
        let mut incumbent = Incumbent::Absent;
        for id in connections {
            let Some(connection) = self.connections.get_mut(id) else { continue };
            let has_answered = connection.outlived == Some(rival);
            incumbent =
                incumbent.max(if has_answered { Incumbent::Answers } else { Incumbent::Probed });
            if connection.probed_for.is_none() {
                connection.probed_for = Some(rival);
                let silent_at = self.now + self.settings.config().cluster.election_timeout;
                self.deadlines.set(Due::Probe(id), silent_at);
                self.offer_bootstrap(id);
            }
        }
        incumbent
    }

    /// Takes the answer to an offer of the bootstrap entry. Returns whether that was a probe.
    pub(super) fn take_probe_answer(&mut self, id: ConnectionId) -> bool {
        let Some(connection) = self.connections.get_mut(id) else { return false };
        self.deadlines.clear(Due::Probe(id));
        connection.outlived = connection.probed_for.take();
        connection.outlived.is_some()
    }

    fn check_is_no_stranger(&self, id: ConnectionId, party: &Party) -> Result<(), Rejection> {
        let (Some(driver), Some(member)) = (self.driver(), party.member) else { return Ok(()) };
        let Some(connection) = self.connections.get(id) else { return Ok(()) };
        let (_, present) = driver.raft().configuration();
        let is_known = present.member(member).is_some() || connection.transport.has_certificate();
        if is_known || party.cluster_name != self.settings.config().cluster.name {
            return Ok(());
        }
        let initial = &driver.bootstrap().bootstrap().configuration;
        let listed = [present, initial].into_iter().flat_map(|members| members.members());
        let configured = self.settings.config().nodes.iter().map(|node| node.address().to_string());
        let addresses = listed.map(|info| info.address.clone()).chain(configured);
        let home = Home {
            name: &self.settings.config().cluster.name,
            configured_id: self.joining.plan().cluster,
            addresses: addresses.map(|address| address_hash(&address)).collect(),
        };
        let reader = &connection.reader;
        let Some(why) = home.objection(reader.application(), &reader.identity().addresses) else {
            return Ok(());
        };
        let text =
            format!("node {} is meant for another cluster with the default name: {why}", member.id);
        Err(reject(HelloRefusal::WRONG_CLUSTER, text))
    }

    /// Notes for `health` that a node was refused with `code`. Returns the state of the seat that it has claimed.
    pub(super) fn note_claim(
        &mut self,
        id: ConnectionId,
        party: &Party,
        code: HelloRefusal,
    ) -> Option<Seat> {
        let node = party.member?.id;
        let (_, configuration) = self.driver()?.raft().configuration();
        configuration.goal().iter().find(|info| info.id == node)?;
        let is_empty = party.cluster.is_none();
        if code == HelloRefusal::WRONG_CLUSTER && !is_empty {
            self.report_claimant(id, node, party, Claim::OtherCluster);
        }
        if !code.is_guard() {
            return None;
        }
        if self.probe(party.start, |other| other.id == node) == Incumbent::Answers {
            self.report_claimant(
                id,
                node,
                party,
                if is_empty { Claim::Empty } else { Claim::Copy },
            );
            return Some(Seat::Taken);
        }
        let lost =
            lost_state(&self.handshake.known_progress(party.member?), party.term, party.last.index);
        // A node of a later release than 0.10 reports its loss itself, and recovers.
        let tags = self.connections.identity_on(id)?;
        let is_regressed = tags.is_regressed || tags.state.is_none() && lost.is_some();
        let Phase::Serving(serving) = &mut self.phase else { return None };
        if code == HelloRefusal::REGRESSED && is_regressed {
            serving.driver.note_loss(node, &party.address, Loss::Regressed);
        }
        Some(if serving.driver.can_spare_member(self.now, node) {
            Seat::Free
        } else {
            Seat::Listed
        })
    }

    fn report_claimant(&mut self, id: ConnectionId, node: NodeId, party: &Party, claim: Claim) {
        let Phase::Serving(serving) = &mut self.phase else { return };
        let Some(connection) = self.connections.get(id) else { return };
        // A clone has the original's raft.ini, so only its connection may show where it is.
        let place = format!("at {} (connected from {})", party.address, connection.remote.ip());
        if let Some(new) = serving.driver.note_claimant(self.now, node, claim, &place) {
            self.journal.warn(&new.code, &new.message);
        }
    }
}
