//! Acts when peers reject this node as removed, replaced or cloned: see [`crate::identity::rejections`].

use raft_model::Index;
use raft_storage::Judgement;
use raft_wire::{HelloAnswer, HelloRefusal, IdentityTags, Seat, Verdict};

use super::Server;
use super::parts::joining::refused;
use super::parts::phase::Phase;
use crate::exit::Exit;
use crate::identity::rejections::{Consequence, RejectionContext};
use crate::outside::Outside;

impl<O: Outside> Server<O> {
    /// A node of a cluster has refused this one with a guard.
    pub(super) fn refused_by_guard(
        &mut self,
        answer: &HelloAnswer,
        tags: &IdentityTags,
    ) -> Result<(), Exit> {
        let Verdict::Refused { code, index, text } = &answer.verdict else { return Ok(()) };
        let Some(by) = answer.party.member.map(|member| member.id) else { return Ok(()) };
        if self.phase.is_forming() {
            return self.joining.refused_while_empty(&mut self.phase, by, *code, text, tags);
        }
        let is_listed = !self.is_not_listed_yet();
        let is_lagging = !is_listed || self.is_in_newer_configuration(*index);
        let Phase::Serving(serving) = &mut self.phase else { return Ok(()) };
        let raft = serving.driver.raft();
        let seat = tags.seat.filter(|_| tags.history == Some(serving.history));
        let (is_removed, is_taken) = (*code == HelloRefusal::REMOVED, seat == Some(Seat::Taken));
        let is_temporary = match *code {
            HelloRefusal::REMOVED => false,
            HelloRefusal::WIPED => is_lagging,
            // The peer admits this node once it is in doubt.
            _ => !is_taken && tags.known_progress.is_some(),
        };
        if is_temporary || by == self.me || !serving.protection.trusts_peer(raft, by) {
            return Ok(());
        }
        let peer_serves = tags.state.as_ref().is_some_and(|state| state.serves);
        let is_decisive =
            is_removed || is_taken && peer_serves && !serving.protection.reaches_quorum(raft);
        let members = raft.configuration().1.members().iter();
        let voters = members.filter(|member| is_listed && member.standing.votes());
        let voters = &Vec::from_iter(voters.map(|member| member.id));
        let context =
            RejectionContext { by, seat, is_decisive, auto_join: self.joining.auto_join(), voters };
        match serving.rejections.on_rejected(self.now, context) {
            Consequence::Wait => {}
            Consequence::Exit => self.exit_when_durable(None, refused(by, text)),
            Consequence::SetAside => {
                let why = format!("the leader, node {by}, has a majority without this directory");
                self.exit_when_durable(Some(Judgement::Superseded), Exit::Restart(why));
            }
        }
        Ok(())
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
}
