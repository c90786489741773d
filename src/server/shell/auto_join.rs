//! `AutoJoin` in the handshake. A node with an empty directory *applies* in each hello. Members refuse it
//! as they do any stranger, but the leader also begins to add it. Once that is committed, the node is
//! admitted, and gets the bootstrap entry.

use raft_model::{Bootstrap, Member};
use raft_ops::config::{Address, Role};
use raft_wire::{Application, HelloRefusal, Party};

use super::Server;
use super::phase::Phase;
use super::rejections::OTHER_BACKUP;
use crate::connections::calls::Source;
use crate::connections::connection::{Callee, ConnectionId};
use crate::connections::handshake::{Rejection, reject};
use crate::driver::{Applicant, Loss};
use crate::monitoring::http::AutoJoined;
use crate::outside::Outside;

impl<O: Outside> Server<O> {
    /// Sets `AutoJoin`. Call it before [`Server::start`], and after each reload.
    pub fn set_auto_join(&mut self, is_on: bool) {
        self.auto_join = is_on;
        self.apply_auto_join();
    }

    /// With `AutoJoin`, an empty quorum may be the majority of a cluster that has lost its data.
    pub(super) fn apply_auto_join(&mut self) {
        if self.auto_join
            && let Phase::Forming(node) = &mut self.phase
        {
            node.forming.require_all_nodes();
        }
    }

    /// Whether this node asks the others to make it a member. One that restores a backup wants a new cluster,
    /// unless that exists already.
    pub(super) fn is_applying(&self) -> bool {
        let may_join = self.plan.restores.is_none() || self.has_met_restored_cluster;
        self.auto_join && self.phase.is_forming() && may_join
    }

    /// What this node asks for in its hellos.
    pub(super) fn own_application(&self) -> Option<Application> {
        let node = self.config.node_by_id(self.me).filter(|_| self.is_applying())?;
        Some(Application { votes: node.role == Role::Voter, cluster: self.plan.cluster })
    }

    /// What the other side of a connection asks for.
    fn application_on(&self, id: ConnectionId) -> Option<Application> {
        self.state.connections.get(&id)?.reader.application()
    }

    /// Applies to the leader that a member has named in its refusal.
    pub(super) fn call_named_leader(&mut self, id: ConnectionId) {
        if let Some(connection) = self.state.connections.get(&id)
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
        let Some(applicant) = self.application_on(id).and(party.member) else { return Ok(()) };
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
        let wanted = self.application_on(id).and_then(|application| application.cluster);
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
        let Some(application) = self.application_on(id) else { return };
        if has_other_backup {
            return OTHER_BACKUP.clone_into(&mut rejection.text);
        }
        if !self.auto_join {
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
        if self.lacks_certificate(id) {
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

    /// Tells the operator that this node has entered a cluster with an empty directory. A volume that
    /// isn't mounted looks the same.
    pub(super) fn report_auto_join(&mut self, bootstrap: &Bootstrap) {
        let is_initial = bootstrap.configuration.member(self.handshake.me().member).is_some();
        let kind = if is_initial { "formed" } else { "joined" };
        let detail = format!(
            "the data directory was empty, so this node has {kind} cluster {}. If it should have \
             had data, check that its volume is mounted",
            bootstrap.cluster
        );
        self.journal.warn("auto_joined", &detail);
        self.auto_joined = Some(AutoJoined { kind, at: self.system_time() });
    }
}

fn being_added(applicant: Member) -> String {
    format!("node {} is being added to the cluster; it reconnects by itself", applicant.id)
}
