//! `AutoJoin` in the handshake. A node with an empty directory *applies* in each hello. Members refuse it
//! as they do any stranger, but the leader also begins to add it. Once that is committed, the node is
//! admitted, and gets the bootstrap entry.

use raft_model::Member;
use raft_ops::config::Address;
use raft_wire::{Application, HelloRefusal, Party};

use super::Server;
use super::parts::joining::OTHER_BACKUP;
use super::parts::phase::Phase;
use crate::connections::calls::Source;
use crate::connections::connection::{Callee, ConnectionId};
use crate::connections::handshake::{Rejection, reject};
use crate::driver::{Applicant, Loss};
use crate::outside::Outside;

impl<O: Outside> Server<O> {
    /// Applies to the leader that a member has named in its refusal.
    pub(super) fn call_named_leader(&mut self, id: ConnectionId) {
        if let Some(connection) = self.connections.get(id)
            && let Some((leader, address)) = connection.reader.leader()
            && let Ok(address) = address.parse()
            && *leader != self.me
        {
            self.calls.set(Callee::Node(*leader), Source::Follower, &address, self.now);
        }
    }

    /// Refuses an applicant whose addition may still be undone by another leader. A node that has the
    /// bootstrap entry no longer applies, so it would then be left outside.
    pub(super) fn check_addition_is_committed(
        &self,
        id: ConnectionId,
        party: &Party,
    ) -> Result<(), Rejection> {
        let Some(driver) = self.driver() else { return Ok(()) };
        let Some(applicant) = self.connections.application_on(id).and(party.member) else {
            return Ok(());
        };
        let (_, latest) = driver.raft().configuration();
        let (_, committed) = driver.raft().committed_configuration();
        if latest.member(applicant).is_some() && !committed.has_place_for(applicant) {
            return Err(reject(HelloRefusal::OUTDATED, being_added(applicant)));
        }
        Ok(())
    }

    /// Acts on a refusal if it concerns an empty node that isn't a member. If that node applies, the text
    /// of the refusal says how its application stands.
    pub(super) fn consider_empty_node(
        &mut self,
        id: ConnectionId,
        party: &Party,
        rejection: &mut Rejection,
    ) {
        let wanted =
            self.connections.application_on(id).and_then(|application| application.cluster);
        let Phase::Serving(serving) = &mut self.phase else { return };
        let Some(member) = party.member.filter(|_| party.cluster.is_none()) else { return };
        let (_, configuration) = serving.driver.raft().configuration();
        // The handshake gives these two reasons only to a node that has passed its other checks.
        match rejection.code {
            _ if configuration.was_removed(member) => return,
            HelloRefusal::WIPED if wanted.is_some_and(|wanted| wanted != serving.cluster) => {}
            HelloRefusal::WIPED => {
                serving.driver.note_loss(member.id, &party.address, Loss::Emptied)
            }
            HelloRefusal::REMOVED => {}
            _ => return,
        }
        let has_other_backup =
            party.restores.is_some() && party.restores != serving.history.restored;
        let Some(application) = self.connections.application_on(id) else { return };
        if has_other_backup {
            return OTHER_BACKUP.clone_into(&mut rejection.text);
        }
        if !self.joining.auto_join() {
            rejection.text += &format!(". AutoJoin is off at node {}", self.me);
            return;
        }
        let applicant = Applicant { member, address: &party.address, votes: application.votes };
        rejection.text = match self.add_applicant(id, &applicant, application) {
            Ok(()) => being_added(member),
            Err(why) => format!("node {} is empty, and waits to be added: {why}", member.id),
        };
    }

    fn add_applicant(
        &mut self,
        id: ConnectionId,
        applicant: &Applicant<'_>,
        application: Application,
    ) -> Result<(), String> {
        // If there is a certificate, the handshake has checked that it is this node's.
        if self.tls.lacks_certificate(self.connections.get(id)) {
            return Err(
                "it must show its certificate: set [Tls] Mode = prefer or require".to_owned()
            );
        }
        if applicant.address.parse::<Address>().is_err() {
            return Err("its address is malformed".to_owned());
        }
        let Phase::Serving(serving) = &mut self.phase else {
            unreachable!("only a member refuses a node for not being one")
        };
        if application.cluster.is_some_and(|wanted| wanted != serving.cluster) {
            return Err(format!("its ClusterId isn't that of this cluster, {}", serving.cluster));
        }
        serving.driver.add_applicant(self.now, applicant).map_err(|refusal| refusal.to_string())
    }
}

fn being_added(applicant: Member) -> String {
    format!("node {} is being added to the cluster; it reconnects by itself", applicant.id)
}
