//! `AutoJoin` handling in the handshake. A node with an empty directory includes a join request in
//! each hello, which makes it an *applicant*. Members reject it like any unknown node, but the
//! leader also starts adding it. Once that membership change is committed, the node is admitted and
//! receives the bootstrap entry.

use raft_model::Member;
use raft_ops::config::Address;
use raft_wire::cause_text::JOIN_PENDING_MARKER;
use raft_wire::{HelloRejection, JoinRequest, PeerInfo};

use super::Server;
use super::parts::join_policy::BACKUP_MISMATCH_REASON;
use super::parts::phase::NodePhase;
use crate::connections::connection::{ConnectionId, DialTarget};
use crate::connections::dialer::AddressSource;
use crate::connections::handshake::{HandshakeError, reject};
use crate::driver::{DataLoss, JoiningNode};
use crate::io_trait::Io;

impl<I: Io> Server<I> {
    /// Dials the leader that a member named in its rejection.
    pub(super) fn dial_leader_hint(&mut self, id: ConnectionId) {
        if let Some(connection) = self.connections.get(id)
            && let Some((leader, address)) = connection.reader.leader()
            && let Ok(address) = address.parse()
            && *leader != self.local_id
        {
            self.dialer.set_address(
                DialTarget::Node(*leader),
                AddressSource::Follower,
                &address,
                self.now,
            );
        }
    }

    /// Rejects an applicant whose addition could still be undone by another leader. A node that has
    /// the bootstrap entry stops sending join requests, so it would then never become a member.
    pub(super) fn check_addition_is_committed(
        &self,
        id: ConnectionId,
        peer_info: &PeerInfo,
    ) -> Result<(), HandshakeError> {
        let Some(driver) = self.driver() else { return Ok(()) };
        let Some(applicant) = self.connections.join_request(id).and(peer_info.member) else {
            return Ok(());
        };
        let (_, latest) = driver.raft().configuration();
        let (_, committed) = driver.raft().committed_configuration();
        if latest.member(applicant).is_some() && !committed.has_slot_for(applicant) {
            return Err(reject(HelloRejection::OUTDATED, join_in_progress_message(applicant)));
        }
        Ok(())
    }

    /// Handles the rejection of an empty node that isn't a member, and ignores other rejections. If
    /// the node sent a join request, updates the rejection text with the status of that request.
    pub(super) fn on_empty_node_rejected(
        &mut self,
        id: ConnectionId,
        peer_info: &PeerInfo,
        rejection: &mut HandshakeError,
    ) {
        let requested_cluster =
            self.connections.join_request(id).and_then(|join_request| join_request.cluster);
        let NodePhase::Serving(serving) = &mut self.phase else { return };
        let Some(member) = peer_info.member.filter(|_| peer_info.cluster.is_none()) else { return };
        let (_, configuration) = serving.driver.raft().configuration();
        // The handshake uses `WIPED` and `REMOVED` only for a node that has passed all other
        // checks. `WIPED` is recorded as a member's data loss, unless the node has requested a
        // different cluster.
        match rejection.code {
            _ if configuration.was_removed(member) => return,
            HelloRejection::WIPED
                if requested_cluster
                    .is_some_and(|requested_cluster| requested_cluster != serving.cluster) => {}
            HelloRejection::WIPED => serving.driver.record_data_loss(
                member.id,
                &peer_info.address,
                DataLoss::EmptyDirectory,
            ),
            HelloRejection::REMOVED => {}
            _ => return,
        }
        // The node was started with a `--restore` file from which this cluster wasn't restored.
        let has_other_backup =
            peer_info.restores.is_some() && peer_info.restores != serving.history.restored;
        let Some(join_request) = self.connections.join_request(id) else { return };
        if has_other_backup {
            return BACKUP_MISMATCH_REASON.clone_into(&mut rejection.message);
        }
        if !self.join_policy.is_auto_join_enabled() {
            rejection.message += &format!(". AutoJoin is off at node {}", self.local_id);
            return;
        }
        let applicant =
            JoiningNode { member, address: &peer_info.address, is_voter: join_request.is_voter };
        rejection.message = match self.add_applicant(id, &applicant, join_request) {
            Ok(()) => join_in_progress_message(member),
            Err(reason) => {
                format!("node {} is empty, and {JOIN_PENDING_MARKER}: {reason}", member.id)
            }
        };
    }

    fn add_applicant(
        &mut self,
        id: ConnectionId,
        applicant: &JoiningNode<'_>,
        join_request: JoinRequest,
    ) -> Result<(), String> {
        // If there is a certificate, the handshake has verified that it belongs to the applicant.
        if self.tls.lacks_certificate(self.connections.get(id)) {
            return Err(
                "it must present its certificate: set [Tls] Mode = prefer or require".to_owned()
            );
        }
        if applicant.address.parse::<Address>().is_err() {
            return Err("its address is malformed".to_owned());
        }
        let NodePhase::Serving(serving) = &mut self.phase else {
            unreachable!("only a member rejects a node as a non-member")
        };
        if join_request
            .cluster
            .is_some_and(|requested_cluster| requested_cluster != serving.cluster)
        {
            return Err("its ClusterId isn't that of this cluster".to_owned());
        }
        serving.driver.start_auto_join(self.now, applicant).map_err(|error| error.to_string())
    }
}

fn join_in_progress_message(applicant: Member) -> String {
    format!("node {} is being added to the cluster; it reconnects by itself", applicant.id)
}
