//! Tracks the certificates that are in use. Finds the clients whose certificates the state has
//! revoked, and rejects a revocation that would lock a voter or the last admin out.
//!
//! The driver forgets such a client as soon as it has applied the revocation, so that none of the
//! client's waiting requests sees or changes a later state. The shell closes the connections
//! (`shell/revocations.rs`).

use std::collections::BTreeMap;
use std::mem;
use std::sync::Arc;

use raft_model::{CertificateId, Member, MemberRole, NodeId};
use raft_state::machine::users::{Holder, PermissionChange, Revocation, Revocations};

use super::access::AccessControl;
use super::clients::{ClientIdentity, Clients, RequestError};
use super::consensus::{ClientId, RaftHandle};
use super::replica::Replica;

/// The certificates on which a client's connection relies.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct ClientCertificates {
    /// The certificate from the TLS handshake.
    pub own: Option<CertificateId>,
    /// If the client is a gate: the certificate of the user on whose behalf it acts.
    pub forwarded: Option<CertificateId>,
}

/// The certificates that are in use at this node, and those that it rejects.
#[derive(Debug, Default)]
pub(crate) struct CertificateTracker {
    clients: BTreeMap<ClientId, ClientCertificates>,
    /// This node's certificate, and that of each peer's latest handshake. During a replacement, two
    /// members have the same id.
    nodes: BTreeMap<Member, CertificateId>,
    /// The revocations that `clients` were last checked against.
    enforced: Arc<Revocations>,
    /// Whether the shell has yet to check its connections against `enforced`.
    has_changed: bool,
}

impl ClientCertificates {
    fn any(self, predicate: impl FnMut(CertificateId) -> bool) -> bool {
        self.own.into_iter().chain(self.forwarded).any(predicate)
    }
}

/// Enforcing revocations.
impl CertificateTracker {
    pub(crate) fn new(replica: &Replica) -> CertificateTracker {
        let enforced = Arc::clone(replica.common_state().permissions().revocations());
        // The shell may have admitted connections before the node had a state.
        CertificateTracker { enforced, has_changed: true, ..CertificateTracker::default() }
    }

    /// Whether this node rejects the certificate. `--ignore-permissions` is the way back if the
    /// revoked certificates are the only ones left.
    pub(crate) fn is_revoked(&self, access: &AccessControl, certificate: CertificateId) -> bool {
        !access.is_bypassed() && self.enforced.contains(certificate)
    }

    /// Whether there are new revocations since the last call.
    pub(crate) fn take_change(&mut self) -> bool {
        mem::take(&mut self.has_changed)
    }

    pub(crate) fn set_node(
        &mut self,
        consensus: &RaftHandle,
        node: Member,
        certificate: Option<CertificateId>,
    ) {
        let raft = consensus.raft();
        let configurations = [raft.configuration().1, raft.committed_configuration().1];
        // Forget earlier incarnations that are no longer members.
        self.nodes.retain(|other, _| {
            other.id != node.id || configurations.iter().any(|it| it.member(*other).is_some())
        });
        match certificate {
            Some(certificate) => self.nodes.insert(node, certificate),
            None => self.nodes.remove(&node),
        };
    }

    /// Records a client's certificates. Returns whether the client may stay.
    pub(crate) fn add_client(
        &mut self,
        access: &AccessControl,
        client: ClientId,
        certificates: ClientCertificates,
    ) -> bool {
        self.clients.insert(client, certificates);
        !certificates.any(|certificate| self.is_revoked(access, certificate))
    }

    pub(crate) fn remove_client(&mut self, client: ClientId) {
        self.clients.remove(&client);
    }

    /// Picks up new revocations, and returns the clients that they concern.
    pub(crate) fn refresh(&mut self, replica: &Replica, access: &AccessControl) -> Vec<ClientId> {
        let revocations = replica.common_state().permissions().revocations();
        if Arc::ptr_eq(revocations, &self.enforced) {
            return Vec::new();
        }
        (self.enforced, self.has_changed) = (Arc::clone(revocations), true);
        let is_revoked = |certificate| self.is_revoked(access, certificate);
        let clients = self.clients.iter().filter(|(_, certificates)| certificates.any(is_revoked));
        clients.map(|(client, _)| *client).collect()
    }
}

/// Admitting revocations.
impl CertificateTracker {
    /// Rejects a command that revokes a certificate which the cluster needs. Other commands pass.
    pub(crate) fn check_command(
        &self,
        consensus: &RaftHandle,
        clients: &Clients,
        replica: &Replica,
        client: ClientId,
        command: &[u8],
    ) -> Result<(), RequestError> {
        let Ok(PermissionChange::RevokeCertificates(revocations)) =
            PermissionChange::decode(command)
        else {
            return Ok(());
        };
        let permissions = replica.common_state().permissions();
        let has_token = matches!(
            clients.identity(client).authenticated(),
            ClientIdentity::Token(token) if permissions.owner(token).is_some()
        );
        let certificates = self.clients.get(&client).copied().unwrap_or_default();
        for revocation in &revocations {
            if let Some(voter) = self.find_affected_voter(consensus, revocation) {
                return Err(RequestError::RevokesVoter(voter));
            }
            // The cluster doesn't know which certificates exist. But only an admin may revoke one,
            // so an admin remains if the client's own credential does.
            if !has_token && certificates.any(|it| revocation.certificate.covers(it)) {
                return Err(RequestError::RevokesOwnCertificate);
            }
        }
        Ok(())
    }

    fn find_affected_voter(
        &self,
        consensus: &RaftHandle,
        revocation: &Revocation<'_>,
    ) -> Option<NodeId> {
        // An uncommitted change of the members may still be undone.
        let raft = consensus.raft();
        let configurations = [raft.configuration().1, raft.committed_configuration().1];
        let members = configurations.into_iter().flat_map(|configuration| configuration.members());
        let voters = members.filter(|member| member.standing != MemberRole::Learner);
        let mut affected =
            voters.filter(|voter| match voter.identity().and_then(|it| self.nodes.get(&it)) {
                Some(current) => revocation.certificate.covers(*current),
                None => revocation.holder == Holder::Node(voter.id),
            });
        affected.next().map(|voter| voter.id)
    }
}
