//! Connects the [`RollbackProtection`](crate::identity::RollbackProtection) to the handshakes, the peers and the disk.

use std::time::Duration;

use log::Level;
use raft_consensus::Input;
use raft_model::{Doubt, Member, NodeId};
use raft_ops::config::SyncPolicy;
use raft_storage::{Judgement, Memo, SetAside};
use raft_wire::{HelloRefusal, IdentityTags, Party, PeerState, Seat};

use super::Server;
use super::parts::phase::{Phase, Serving};
use super::parts::timers::Due;
use crate::connections::connection::{ConnectionId, ConnectionStage};
use crate::connections::handshake::{Rejection, Relation, reject};
use crate::exit::Exit;
use crate::identity::loss::describe_loss;
use crate::identity::{Evidence, PeerVerdict};
use crate::outside::Outside;

/// How soon the commit index is written, so that it survives a crash of the process.
const COMMIT_WRITE_DELAY: Duration = Duration::from_millis(50);

/// How soon after that it is synced. A sync for each commit would double the latency of a write.
const COMMIT_SYNC_DELAY: Duration = Duration::from_secs(1);

impl<O: Outside> Server<O> {
    /// What this node tells the node `to`, which may not be known yet, about both of them.
    pub(super) fn identity_tags(&mut self, to: Option<Member>) -> IdentityTags {
        let addresses = self.joining.configured_addresses(&self.phase, self.settings.config());
        let Phase::Serving(serving) = &mut self.phase else {
            return IdentityTags { addresses, ..IdentityTags::default() };
        };
        let can_spare = to.is_some_and(|to| serving.driver.can_spare_member(self.now, to.id));
        let state = serving.protection.state(serving.driver.raft());
        IdentityTags {
            history: Some(serving.history),
            lineage: Some(state.lineage.clone()),
            known_progress: to.map(|to| (to.incarnation, self.handshake.known_progress(to))),
            seat: can_spare.then_some(Seat::Free),
            state: Some(PeerState { configuration: None, ..state }),
            admitted_start: to.and_then(|to| self.handshake.admitted_start(to)),
            ..IdentityTags::default()
        }
    }

    /// Begins with a directory that has run before, and so may be a copy.
    pub(super) fn await_objections(&mut self) {
        let Phase::Serving(serving) = &mut self.phase else { return };
        let (_, configuration) = serving.driver.raft().configuration();
        for member in configuration.members().iter().filter(|member| member.id != self.me) {
            serving.protection.await_member(member.id, self.now);
        }
        match serving.protection.provenance().doubt {
            Some(Doubt::Regressed) => {
                self.log_doubt(
                    Doubt::Regressed,
                    &describe_loss(self.me, "an earlier start has found that out"),
                );
            }
            Some(doubt) => self.log_doubt(doubt, "the log may lack acknowledged entries"),
            None => {}
        }
        self.update_protection();
    }

    /// `member` has answered this node's call with this refusal, or its port is closed.
    pub(super) fn on_member_answer(&mut self, member: NodeId, refusal: Option<HelloRefusal>) {
        let Phase::Serving(serving) = &mut self.phase else { return };
        if refusal != Some(HelloRefusal::CONTESTED) {
            serving.protection.stop_awaiting(member);
        } else if serving.protection.trusts_peer(serving.driver.raft(), member) {
            serving.protection.await_member(member, self.now);
        }
    }

    /// Judges the hello or answer of `peer`, which is authenticated and no clone. `refusal` is its verdict on this node.
    pub(super) fn check_evidence(
        &mut self,
        id: ConnectionId,
        (peer, party): (Member, &Party),
        refusal: Option<HelloRefusal>,
    ) -> Result<(), Rejection> {
        let Some(connection) = self.connections.get(id) else { return Ok(()) };
        let Phase::Serving(serving) = &mut self.phase else { return Ok(()) };
        let (tags, me) = (connection.reader.identity(), self.handshake.me());
        let about_me =
            tags.known_progress.filter(|(incarnation, _)| *incarnation == me.member.incarnation);
        let progress = about_me.map(|(_, known)| known).unwrap_or_default();
        let knows_other_process = match refusal {
            Some(HelloRefusal::CLONE)
                if tags.seat == Some(Seat::Taken) || progress.boot == me.boot =>
            {
                true
            }
            // Releases up to 0.9 send no evidence with their verdict.
            Some(HelloRefusal::CLONE | HelloRefusal::REGRESSED) if about_me.is_none() => true,
            // Another incarnation has this node's number.
            Some(HelloRefusal::REMOVED) if self.joining.auto_join() && tags.seat.is_some() => true,
            _ if progress.boot == me.boot => {
                tags.admitted_start.is_some_and(|start| start != me.start)
            }
            _ => progress.boot > me.boot,
        };
        let is_boot_taken = knows_other_process && progress.boot >= me.boot;
        let has_quorum_without_me = tags.seat == Some(Seat::Free);
        let evidence = Evidence { progress, knows_other_process, has_quorum_without_me };
        let state = tags.peer_state(party);
        let Serving { protection, driver, .. } = &mut **serving;
        if protection.outdates_progress(driver.raft(), peer, &state) {
            self.handshake.forget_match(peer, &state);
        }
        let verdict =
            protection.on_handshake(self.now, driver.raft_mut(), (peer, &state), evidence);
        if is_boot_taken {
            // The higher boot ends the evidence, so the doubt must be durable first.
            driver.remember(Memo::Provenance(protection.provenance().clone()));
            driver.remember(Memo::Boot(self.handshake.raise_boot_above(progress.boot)));
        }
        self.apply_verdict(peer.id, verdict)
    }

    /// Both sides of a new connection between members begin with their state.
    pub(super) fn exchange_states(&mut self, id: ConnectionId, peer: Member, party: &Party) {
        let Some(connection) = self.connections.get_mut(id) else { return };
        let Phase::Serving(serving) = &mut self.phase else { return };
        let tags = connection.reader.identity();
        if tags.state.is_some() {
            let own = serving.protection.state(serving.driver.raft());
            self.send(id, |out| own.encode_frame(out));
        } else {
            let state = tags.peer_state(party);
            self.take_peer_state(id, peer, state);
        }
    }

    pub(super) fn take_peer_state(&mut self, id: ConnectionId, peer: Member, state: PeerState) {
        let Some(connection) = self.connections.get_mut(id) else { return };
        let Phase::Serving(serving) = &mut self.phase else { return };
        if serving.protection.outdates_progress(serving.driver.raft(), peer, &state) {
            self.handshake.forget_match(peer, &state);
        }
        let verdict = serving.protection.on_state(serving.driver.raft_mut(), peer, &state);
        connection.peer_state = Some(Box::new(state));
        self.disconnect_unless_accepted(peer, verdict);
    }

    pub(super) fn disconnect_unless_accepted(&mut self, peer: Member, verdict: PeerVerdict) {
        if let Err(rejection) = self.apply_verdict(peer.id, verdict) {
            self.disconnect(peer, &rejection.text);
        }
    }

    pub(super) fn disconnect(&mut self, peer: Member, reason: &str) {
        for id in Vec::from_iter(self.links.all_to(peer)) {
            self.close(id, reason);
        }
    }

    fn apply_verdict(&mut self, peer: NodeId, verdict: PeerVerdict) -> Result<(), Rejection> {
        let me = self.me;
        match verdict {
            PeerVerdict::Accept => {}
            PeerVerdict::Doubt(doubt, why) => {
                self.log_doubt(doubt, &why);
                self.disconnect_peers("this node needs a new report of each peer's state");
            }
            PeerVerdict::Dispute => {
                let text =
                    format!("node {me} serves, and lacks what node {peer} has seen it acknowledge");
                return Err(reject(HelloRefusal::OUTDATED, text));
            }
            PeerVerdict::Fork(first) | PeerVerdict::Yield(first) => {
                let text =
                    format!("the logs of nodes {me} and {peer} differ from entry {first} on");
                if verdict == PeerVerdict::Yield(first) {
                    let why = format!("{text}. Node {peer} leads, so this log must be set aside");
                    self.exit_when_durable(Some(Judgement::Forked(first)), Exit::Restart(why));
                }
                return Err(reject(HelloRefusal::FORKED, text));
            }
            PeerVerdict::Restart => {
                let why =
                    format!("node {peer} is the second leader of a term that this node knows");
                self.exit_when_durable(None, Exit::Restart(why));
            }
        }
        Ok(())
    }

    fn log_doubt(&mut self, doubt: Doubt, why: &str) {
        let detail = format!("{why}. This node has no vote until the other voters have answered");
        match doubt {
            Doubt::Regressed => self.journal.error("regressed", &detail),
            Doubt::Suspended => self.journal.warn("suspended", &detail),
        }
    }

    /// Must precede the driver's outputs: a term is stored before its entries, and reported before its messages.
    pub(super) fn update_protection(&mut self) {
        let Phase::Serving(serving) = &mut self.phase else { return };
        let Serving { protection, driver, exit: None, written_commit, .. } = &mut **serving else {
            return;
        };
        let update = protection.update(self.now, driver.raft_mut());
        driver.set_rollback_reasons(protection.health_reasons(driver.raft()));
        if let Some(provenance) = update.store {
            driver.remember(Memo::Provenance(provenance));
        }
        if *written_commit != protection.provenance().committed
            && !self.deadlines.is_set(Due::CommitWrite)
        {
            self.deadlines.set(Due::CommitWrite, self.now + COMMIT_WRITE_DELAY);
        }
        if update.has_recovered {
            self.journal.info("vote_restored", "this node has caught up with the other voters");
        }
        let Some(state) = update.report else { return };
        for id in self.connections.in_stage(|stage| {
            matches!(stage, ConnectionStage::Node { relation: Relation::Members, .. })
        }) {
            if self.connections.identity_on(id).is_some_and(|tags| tags.state.is_some()) {
                self.send(id, |out| state.encode_frame(out));
            }
        }
    }

    pub(super) fn write_commit(&mut self) {
        let Phase::Serving(serving) = &mut self.phase else { return };
        let lineage = serving.protection.lineage(serving.driver.raft());
        serving.written_commit = lineage.committed();
        serving.driver.remember(Memo::Lineage(lineage));
        if self.settings.config().storage.sync == SyncPolicy::Always
            && !self.deadlines.is_set(Due::CommitSync)
        {
            self.deadlines.set(Due::CommitSync, self.now + COMMIT_SYNC_DELAY);
        }
    }

    pub(super) fn sync_commit(&mut self) {
        if let Phase::Serving(serving) = &mut self.phase {
            serving.driver.remember(Memo::Provenance(serving.protection.provenance().clone()));
        }
    }

    /// Leaves the cluster at once, and exits when everything that the next start must know is durable.
    pub(super) fn exit_when_durable(&mut self, judgement: Option<Judgement>, exit: Exit) {
        self.disconnect_peers("this node is about to exit");
        self.update_protection();
        if let Phase::Serving(serving) = &mut self.phase
            && serving.exit.is_none()
        {
            judgement.into_iter().for_each(|it| serving.driver.remember(Memo::Judgement(it)));
            serving.driver.raft_mut().handle(self.now, Input::Abstain(true));
            serving.exit = Some(exit);
        }
    }

    pub(super) fn exit_if_due(&mut self) -> Result<(), Exit> {
        let Phase::Serving(serving) = &mut self.phase else { return Ok(()) };
        match serving.exit.take_if(|_| !serving.driver.has_unwritten_memos()) {
            Some(Exit::Restart(_)) if self.is_stopping() => Err(Exit::Clean),
            Some(exit) => Err(exit),
            None => Ok(()),
        }
    }

    fn disconnect_peers(&mut self, reason: &str) {
        for id in self.connections.in_stage(|stage| matches!(stage, ConnectionStage::Node { .. })) {
            self.close_at(Level::Debug, id, reason);
        }
    }

    /// Takes in which folders the data directory has in `set-aside/`.
    pub(crate) fn note_set_aside(&mut self, folders: Vec<SetAside>) {
        if let Phase::Serving(serving) = &mut self.phase {
            serving.driver.note_set_aside(folders);
        }
    }
}
