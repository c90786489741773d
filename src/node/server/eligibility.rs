//! Acts on what other nodes say about this node's directory: see [`crate::identity`].

use std::time::Duration;

use log::Level;

use super::phase::Phase;
use super::{Due, Server};
use crate::identity::eligibility::{Consequence, Ground, Objection, Situation};
use crate::identity::loss::{describe_loss, lost_state};
use crate::model::{BootstrapEntry, Index, Member, NodeId};
use crate::node::connections::connection::{ConnectionId, ConnectionStage};
use crate::node::driver::{DriverInput, Loss};
use crate::node::exit::Exit;
use crate::node::outside::Outside;
use crate::storage::{Judgement, Memo, SetAside};
use crate::wire::{HelloAnswer, HelloRefusal, IdentityTags, Party, Seat, Verdict};

/// How long after a commit the lineage is written at the latest.
const LINEAGE_DELAY: Duration = Duration::from_millis(50);

impl<O: Outside> Server<O> {
    /// What this node tells the node `to`, which may not be known yet, about both of them.
    pub(super) fn identity_tags(&mut self, to: Option<Member>) -> IdentityTags {
        let addresses = self.configured_addresses();
        let Phase::Serving(serving) = &mut self.phase else {
            return IdentityTags { addresses, ..IdentityTags::default() };
        };
        IdentityTags {
            history: Some(serving.history),
            lineage: Some(serving.forks.lineage(serving.driver.raft()).clone()),
            testimony: to.map(|to| (to.incarnation, self.handshake.testimony(to))),
            is_regressed: serving.eligibility.is_regressed(),
            ..IdentityTags::default()
        }
    }

    /// Begins with a directory that has run before, and so may be a copy.
    pub(super) fn await_confirmation(&mut self, judgement: Option<Judgement>) -> Result<(), Exit> {
        let Phase::Serving(serving) = &mut self.phase else { return Ok(()) };
        let (_, configuration) = serving.driver.raft().configuration();
        for member in configuration.members().iter().filter(|member| member.id != self.me) {
            serving.eligibility.await_member(member.id, self.now);
        }
        match judgement {
            None => self.apply_eligibility(),
            Some(Judgement::Regressed) => self.withdraw("an earlier start has found that out"),
            Some(_) => return Err(Exit::Restart("data is yet to be set aside".to_owned())),
        }
        Ok(())
    }

    /// Compares this node's log with what an authenticated hello or answer says of it. The present log counts, so a
    /// delayed message never condemns a sound node.
    pub(super) fn take_testimony(&mut self, id: ConnectionId, party: &Party) {
        let Some(witness) = self.fellow_member(id, party) else { return };
        let Some(connection) = self.state.connections.get(&id) else { return };
        let Phase::Serving(serving) = &mut self.phase else { return };
        let tags = connection.reader.identity();
        if let Some(lineage) = tags.lineage.as_ref().filter(|_| !tags.is_regressed) {
            serving.driver.note_committed(lineage.committed());
        }
        if serving.fork_from(tags).is_some() {
            // It is too late for testimony, and the cluster needs its voters while one branch is set aside.
            return self.handshake.forget_matches();
        }
        let Some((incarnation, known)) = tags.testimony else { return };
        if incarnation != self.handshake.me().member.incarnation || serving.is_withdrawn() {
            return;
        }
        let raft = serving.driver.raft();
        let (term, _) = raft.term_and_leader();
        if let Some(lost) = lost_state(&known, term, raft.last().index) {
            serving.driver.remember(Memo::Judgement(Judgement::Regressed));
            self.withdraw(&format!("node {} knows that {lost}", witness.id));
        }
    }

    /// Ends this node's part in the cluster, since it has lost durable state.
    fn withdraw(&mut self, lost: &str) {
        let Phase::Serving(serving) = &mut self.phase else { return };
        serving.eligibility.regress();
        serving.driver.note_loss(self.me, &self.handshake.me().address, Loss::Regressed);
        let detail = format!("{}. It no longer votes", describe_loss(self.me, lost));
        self.journal.error("regressed", &detail);
        self.apply_eligibility();
    }

    /// `member` has answered this node's call with this refusal, or its port is closed.
    pub(super) fn note_verdict(&mut self, member: NodeId, refusal: Option<HelloRefusal>) {
        let Phase::Serving(serving) = &mut self.phase else { return };
        match refusal {
            Some(HelloRefusal::CONTESTED) => serving.eligibility.await_member(member, self.now),
            _ => serving.eligibility.stop_awaiting(member),
        }
    }

    /// Tells the core whether it may vote, and disconnects a node that has withdrawn.
    pub(super) fn apply_eligibility(&mut self) {
        let Phase::Serving(serving) = &mut self.phase else { return };
        if !serving.eligibility.is_settled() {
            serving.eligibility.expire(self.now, serving.driver.raft().has_committed_in_term());
        }
        let is_withdrawn = serving.is_withdrawn();
        let abstains = is_withdrawn || !serving.eligibility.may_vote();
        if abstains != serving.driver.raft().abstains() {
            serving.driver.handle(self.now, DriverInput::Abstain(abstains));
        }
        let suspension = serving.eligibility.suspension().filter(|_| !is_withdrawn);
        if suspension.is_some() != serving.driver.is_suspended() {
            let reason = suspension.map(|(by, text)| describe_suspension(by, text));
            if let Some(detail) = &reason {
                self.journal.warn("suspended", detail);
            }
            serving.driver.note_suspension(reason);
        }
        if is_withdrawn {
            for id in self.connections_in(|stage| matches!(stage, ConnectionStage::Node { .. })) {
                self.close_at(Level::Debug, id, "this node takes no part any more");
            }
        }
    }

    /// A node of a cluster has refused this one with a guard.
    pub(super) fn refused_by_guard(
        &mut self,
        answer: &HelloAnswer,
        tags: &IdentityTags,
    ) -> Result<(), Exit> {
        let Verdict::Refused { code, index, text } = &answer.verdict else { return Ok(()) };
        let Some(by) = answer.party.member.map(|member| member.id) else { return Ok(()) };
        if self.phase.is_forming() {
            return self.refused_while_empty(by, *code, text, tags);
        }
        let is_lagging = self.is_not_listed_yet() || self.is_in_newer_configuration(*index);
        let Phase::Serving(serving) = &mut self.phase else { return Ok(()) };
        let known_boot = tags.testimony.map(|(_, known)| known.boot);
        let ground = Ground::of(*code, known_boot, self.handshake.me().boot);
        if ground == Ground::Replaced && is_lagging {
            return Ok(());
        }
        let raft = serving.driver.raft();
        let seat = tags.seat.filter(|_| tags.history == Some(serving.history));
        let is_in_its_term = seat == Some(Seat::Free) && answer.party.term == raft.last().term;
        let is_current = is_in_its_term || raft.has_committed_in_term();
        let objection = Objection { ground, text: text.clone(), seat, at: self.now };
        let situation = Situation { auto_join: self.auto_join, is_current };
        match serving.eligibility.weigh(by, objection, situation) {
            Consequence::Wait => {}
            Consequence::ExitIfMostAgree => self.stop_if_most_refuse(),
            Consequence::Exit if ground == Ground::Removed || seat == Some(Seat::Taken) => {
                self.end_with(None, refused(by, text));
            }
            Consequence::Exit => {
                let text = format!("{text}. {}", serving.driver.remedy_for(self.me));
                self.end_with(None, refused(by, &text));
            }
            Consequence::Outnumber(boot) => {
                let why = "another copy of this directory has run, but nothing is lost";
                self.end_with(Some(Memo::Boot(boot)), Exit::Restart(why.to_owned()));
            }
            Consequence::SetAside => {
                // Writes that the cluster has lost come first, since they need an alarm.
                if let Some(first) = serving.fork_from(tags) {
                    self.give_way_to_fork(by, first);
                    return Ok(());
                }
                let why = format!("the leader, node {by}, has a majority without this directory");
                self.end_with(Some(Memo::Judgement(Judgement::Superseded)), Exit::Restart(why));
            }
        }
        self.apply_eligibility();
        Ok(())
    }

    /// An empty node stops at the first refusal, unless it waits to be added.
    fn refused_while_empty(
        &mut self,
        by: NodeId,
        code: HelloRefusal,
        text: &str,
        tags: &IdentityTags,
    ) -> Result<(), Exit> {
        let restored = tags.history.and_then(|history| history.restored);
        self.has_met_restored_cluster |= restored.is_some() && restored == self.plan.restores;
        let is_applying = self.is_applying();
        match &mut self.phase {
            Phase::Forming(node) if node.forming.joins() || is_applying => {
                node.forming.refused(by, code, text);
                Ok(())
            }
            _ if self.auto_join => Err(refused(by, OTHER_BACKUP)),
            _ => Err(refused(by, text)),
        }
    }

    /// Stops the node if more than half of the voters refuse it, themselves or through their
    /// leader.
    pub(super) fn stop_if_most_refuse(&mut self) {
        let Phase::Serving(serving) = &self.phase else { return };
        if self.is_not_listed_yet() {
            return;
        }
        let raft = serving.driver.raft();
        let (_, configuration) = raft.configuration();
        let (_, leader) = raft.term_and_leader();
        let voters = configuration.members().iter().filter(|member| member.standing.votes());
        let voters: Vec<NodeId> = voters.map(|member| member.id).collect();
        if let Some((by, text)) = serving.eligibility.refusal_by_most(&voters, leader.is_some()) {
            self.end_with(None, refused(by, text));
        }
    }

    /// Whether this node follows a leader but isn't in the configuration that it knows. Then a
    /// newer configuration lists it, and the nodes that refuse this one may not know it yet: they
    /// may know its number with an earlier incarnation, or may have left long ago. A node that
    /// still refuses it later will say so again.
    fn is_not_listed_yet(&self) -> bool {
        let Phase::Serving(serving) = &self.phase else { return false };
        let (_, configuration) = serving.driver.raft().configuration();
        let me = self.handshake.me().member;
        configuration.member(me).is_none() && !configuration.was_removed(me)
    }

    /// Whether this node is in a configuration that is newer than the one at `index`. Who judges by
    /// the older one may know an earlier incarnation of this node, and is about to learn of the
    /// newer one.
    fn is_in_newer_configuration(&self, index: Index) -> bool {
        let Phase::Serving(serving) = &self.phase else { return false };
        let (own_index, configuration) = serving.driver.raft().configuration();
        own_index > index && configuration.member(self.handshake.me().member).is_some()
    }

    /// The log has forked from that of `leader` at the entry `first`.
    pub(super) fn give_way_to_fork(&mut self, leader: NodeId, first: Index) {
        // Nodes of one history share the bootstrap entry.
        let first = first.max(BootstrapEntry::ID.index.next());
        let why = format!(
            "the leader, node {leader}, lacks this node's entries from {first} on, which must be \
             set aside"
        );
        self.end_with(Some(Memo::Judgement(Judgement::Forked(first))), Exit::Restart(why));
    }

    /// Withdraws at once, and exits when everything that the next start must know is durable.
    fn end_with(&mut self, memo: Option<Memo>, exit: Exit) {
        let Phase::Serving(serving) = &mut self.phase else { return };
        if serving.exit.is_none() {
            memo.into_iter().for_each(|memo| serving.driver.remember(memo));
            serving.exit = Some(exit);
            self.apply_eligibility();
        }
    }

    /// Ends a turn: exits if that is due, and plans to store the lineage.
    pub(super) fn settle_memos(&mut self) -> Result<(), Exit> {
        let Phase::Serving(serving) = &mut self.phase else { return Ok(()) };
        match serving.exit.take_if(|_| !serving.driver.has_unwritten_memos()) {
            Some(Exit::Restart(_)) if self.state.is_stopping() => return Err(Exit::Clean),
            Some(exit) => return Err(exit),
            None => {}
        }
        let has_progress = serving.forks.has_unstored_progress(serving.driver.raft());
        if has_progress && !self.state.deadlines.is_set(Due::Lineage) {
            self.state.deadlines.set(Due::Lineage, self.now + LINEAGE_DELAY);
        }
        Ok(())
    }

    pub(super) fn store_lineage(&mut self) {
        if let Phase::Serving(serving) = &mut self.phase {
            let lineage = serving.forks.take_for_storing(serving.driver.raft());
            serving.driver.remember(Memo::Lineage(lineage));
        }
    }

    /// Takes in which folders the data directory has in `set-aside/`.
    pub(in crate::node) fn note_set_aside(&mut self, folders: Vec<SetAside>) {
        if let Phase::Serving(serving) = &mut self.phase {
            serving.driver.note_set_aside(folders);
        }
    }
}

/// Why a node with `--restore` doesn't join by `AutoJoin`.
pub(super) const OTHER_BACKUP: &str = "its cluster isn't known to be restored from the file of --restore. To join \
                            it all the same, start without --restore";

fn describe_suspension(by: NodeId, text: &str) -> String {
    format!(
        "it doesn't vote while node {by} objects: {text}. Start all other members, and their leader \
         decides. If that is impossible, and this is the latest directory, restart node {by}"
    )
}

fn refused(by: NodeId, text: &str) -> Exit {
    Exit::Refused(format!("node {by} refuses this node: {text}. Nothing was changed here"))
}
