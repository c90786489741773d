//! Rejects and closes the connections whose certificate the log has revoked, or belongs to a removed
//! member.
//!
//! Both rules name what to reject, and accept everything else. A node that lags has to accept a
//! leader of which it has never heard, or it would never receive the entry that admits that leader.
//! For the same reason, a removal rejects only clients: the node may have been added again.

use log::Level;
use raft_model::{Configuration, MAX_REMOVED, NodeId};
use raft_net::tls::{Certificate, CertificateSubject, cluster_label};
use raft_wire::{ConnectionKind, HelloRejection, encode_goodbye};

use super::Server;
use super::inbound::client_id;
use super::parts::phase::{NodePhase, ServingState};
use crate::connections::connection::{ConnectionId, ConnectionStage};
use crate::connections::handshake::{HandshakeError, reject};
use crate::connections::transport::Transport;
use crate::driver::{ClientCertificates, DriverInput};
use crate::io_trait::Io;

impl<I: Io> Server<I> {
    /// Checks the certificates of a connection against the node's state.
    pub(super) fn check_revocation(
        &self,
        id: ConnectionId,
        kind: ConnectionKind,
    ) -> Result<(), HandshakeError> {
        let NodePhase::Serving(serving) = &self.phase else { return Ok(()) };
        if let Some(certificate) = self.remote_certificate(id) {
            if serving.driver.is_revoked(certificate.id()) {
                let text = format!("the certificate was revoked: {certificate} needs a new one");
                return Err(reject(HelloRejection::AUTHENTICATION, text));
            }
            let label = cluster_label(&self.config().cluster.name).unwrap_or_default();
            let is_removed = |subject: &CertificateSubject| match subject {
                CertificateSubject::Node(node) => was_removed(serving, *node),
                CertificateSubject::User(_) => false,
            };
            if kind == ConnectionKind::Client && certificate.subjects(Some(&label)).all(is_removed)
            {
                let text =
                    format!("the certificate names {certificate}, which is no longer a member");
                return Err(reject(HelloRejection::AUTHENTICATION, text));
            }
        }
        if self.client_certificates(id).forwarded.is_some_and(|it| serving.driver.is_revoked(it)) {
            let text = "the certificate of the gate's client was revoked".to_owned();
            return Err(reject(HelloRejection::USER_REVOKED, text));
        }
        Ok(())
    }

    /// Closes the connections that new revocations or removals reject.
    pub(super) fn close_revoked_connections(&mut self) {
        let NodePhase::Serving(serving) = &mut self.phase else { return };
        let (index, _) = serving.driver.raft().committed_configuration();
        if !serving.driver.take_revocation_change() && self.certificates_checked_index == index {
            return;
        }
        self.certificates_checked_index = index;
        let rejections = self.connections.iter().filter_map(|(id, connection)| {
            let kind = match connection.stage {
                ConnectionStage::Peer { .. } => ConnectionKind::Peer,
                ConnectionStage::Client(_) => ConnectionKind::Client,
                // The hello is checked when it arrives.
                _ => return None,
            };
            let reason = self.check_revocation(*id, kind).err()?.message;
            Some((*id, kind, connection.remote_addr, reason))
        });
        for (id, kind, remote, reason) in rejections.collect::<Vec<_>>() {
            if kind == ConnectionKind::Peer {
                self.close_with_level(Level::Warn, id, &reason);
                continue;
            }
            self.logger.log_connection_rejected(Level::Warn, self.now, Some(remote), None, &reason);
            self.send(id, |out| encode_goodbye(&reason, out));
            self.close_after_sending(id);
        }
    }

    /// Tells the driver the certificates of a connection that was just admitted.
    pub(super) fn report_certificates(&mut self, id: ConnectionId) {
        let certificates = self.client_certificates(id);
        self.notify_driver(match self.connections.get(id).map(|connection| connection.stage) {
            Some(ConnectionStage::Peer { member, .. }) => {
                DriverInput::NodeCertificate { node: member, certificate: certificates.own }
            }
            _ => DriverInput::ClientCertificates { client: client_id(id), certificates },
        });
    }

    /// Tells the driver which certificate this node uses.
    pub(super) fn report_local_certificate(&mut self) {
        let certificate = self.tls.credentials().and_then(|credentials| credentials.certificate());
        let certificate = certificate.map(Certificate::id);
        let node = self.handshaker.local_node().member;
        self.notify_driver(DriverInput::NodeCertificate { node, certificate });
    }

    fn remote_certificate(&self, id: ConnectionId) -> Option<&Certificate> {
        let Transport::Tls(session) = &self.connections.get(id)?.transport else { return None };
        session.peer()
    }

    fn client_certificates(&self, id: ConnectionId) -> ClientCertificates {
        ClientCertificates {
            own: self.remote_certificate(id).map(Certificate::id),
            forwarded: self.connections.get(id).and_then(|it| it.reader.user_certificate()),
        }
    }
}

/// Whether `node` has been a member, as far as this node can tell, and is none now.
fn was_removed(serving: &ServingState, node: NodeId) -> bool {
    let raft = serving.driver.raft();
    let (latest, committed) = (raft.configuration().1, raft.committed_configuration().1);
    let lists_node =
        |configuration: &Configuration| configuration.members().iter().any(|it| it.id == node);
    // A configuration forgets old removals, and `raft-ctl recover` records none.
    let may_have_forgotten = committed.removed().len() >= MAX_REMOVED as usize
        || serving.epoch != serving.driver.bootstrap_entry().bootstrap().epoch;
    let is_recorded = committed.removed().iter().any(|member| member.id == node);
    (is_recorded || may_have_forgotten) && !lists_node(latest) && !lists_node(committed)
}
