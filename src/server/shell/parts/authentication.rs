//! Authenticates the remote side of a connection by its certificate or token.

use std::time::SystemTime;

use raft_model::Member;
use raft_net::tls::{Certificate, CertificateSubject, cluster_label};
use raft_ops::config::TlsMode;
use raft_state::machine::users::TokenHash;
use raft_wire::{ConnectionKind, Hello, HelloRejection};

use super::phase::NodePhase;
use super::tls::TlsState;
use crate::connections::connection::ConnectionId;
use crate::connections::handshake::{HandshakeError, LocalNode, reject};
use crate::connections::transport::Transport;
use crate::driver::ClientIdentity;

/// The context needed to authenticate the remote side of one connection.
pub(crate) struct Authenticator<'a> {
    pub(crate) tls: &'a TlsState,
    pub(crate) phase: &'a NodePhase,
    pub(crate) local_node: &'a LocalNode,
    pub(crate) now: SystemTime,
    pub(crate) connection_id: ConnectionId,
    /// `None` if the connection is closed.
    pub(crate) transport: Option<&'a Transport>,
}

impl Authenticator<'_> {
    /// Verifies the identity claimed in a hello. Whether the sender may act on behalf of another
    /// user is decided per request.
    pub(crate) fn authenticate_inbound(
        &self,
        hello: &Hello,
    ) -> Result<ClientIdentity, HandshakeError> {
        let authenticated = self.authenticated_identity(hello)?;
        Ok(match hello.authentication.claim().and_then(|claim| claim.on_behalf_of) {
            Some(user) => ClientIdentity::OnBehalfOf {
                authenticated: Box::new(authenticated),
                user: user.to_owned(),
            },
            None => authenticated,
        })
    }

    /// Returns the identity proven by the client's token, or else by its certificate.
    fn authenticated_identity(&self, hello: &Hello) -> Result<ClientIdentity, HandshakeError> {
        let client_token = self.client_token(hello);
        let Some(transport) = self.transport else {
            return Ok(ClientIdentity::Anonymous);
        };
        let is_tls_required = self.tls.mode() == TlsMode::Require;
        let auth_error = |text| Err(reject(HelloRejection::AUTHENTICATION, text));
        let Transport::Tls(session) = transport else {
            return if is_tls_required {
                auth_error(format!(
                    "node {} accepts only TLS connections: use TLS, with a certificate of this cluster",
                    self.local_node.member.id
                ))
            } else {
                Ok(client_token
                    .map_or(ClientIdentity::Anonymous, |(token, _)| ClientIdentity::Token(token)))
            };
        };
        // The TLS handshake may have started with previous credentials.
        if self.tls.is_no_longer_trusted(self.connection_id, session) {
            let text =
                "the presented certificate was revoked, or its CA or its name is no longer trusted";
            return auth_error(text.to_owned());
        }
        if session.peer().is_some_and(|peer| peer.is_expired(self.now)) {
            return auth_error("the presented certificate has expired: renew it".to_owned());
        }
        let cluster_name = &self.local_node.cluster_name;
        // A node that is waiting to join has no users or data yet, so any token suffices.
        let is_token_sufficient = |(_, is_known)| is_known || self.phase.is_waiting_to_join();
        let needs_certificate = is_tls_required && !client_token.is_some_and(is_token_sufficient);
        match (
            check_certificate(cluster_name, hello, session.peer(), needs_certificate),
            client_token,
        ) {
            (Err(text), _) => auth_error(text),
            (Ok(_), Some((token, _))) => Ok(ClientIdentity::Token(token)),
            (Ok(identity), None) => Ok(identity),
        }
    }

    /// Whether the sender has shown a certificate, or a known token over TLS.
    pub(crate) fn has_credential(&self, hello: &Hello) -> bool {
        let Some(Transport::Tls(session)) = self.transport else { return false };
        session.peer().is_some() || self.client_token(hello).is_some_and(|(_, is_known)| is_known)
    }

    /// Returns the token in a client's hello, and whether it belongs to a known user. A lagging
    /// node may not know a new token yet, so an unknown token is no reason to reject the client:
    /// each request is authorized when it is executed.
    fn client_token(&self, hello: &Hello) -> Option<(TokenHash, bool)> {
        let claim =
            hello.authentication.claim().filter(|_| hello.purpose == ConnectionKind::Client)?;
        let token = TokenHash::from_token(claim.token?);
        Some((token, self.phase.is_known_token(&token)))
    }

    /// Verifies, as far as TLS allows, that the peer on an outbound connection is `member`.
    pub(crate) fn authenticate_outbound(
        &self,
        member: Option<Member>,
    ) -> Result<(), HandshakeError> {
        let Some(transport) = self.transport else { return Ok(()) };
        let auth_error = |text| Err(reject(HelloRejection::AUTHENTICATION, text));
        let Transport::Tls(session) = transport else {
            // The mode may have changed since the connection was dialed.
            return match self.tls.mode() {
                TlsMode::Require => auth_error("the connection was opened without TLS".to_owned()),
                _ => Ok(()),
            };
        };
        let label = cluster_label(&self.local_node.cluster_name).unwrap_or_default();
        match (session.peer(), member) {
            (Some(certificate), Some(member)) if !certificate.is_for_node(&label, member.id) => {
                auth_error(format!(
                    "it claims to be node {}, but its certificate names {certificate}",
                    member.id
                ))
            }
            _ => Ok(()),
        }
    }
}

/// Checks a hello against its sender's already verified certificate. For a client, returns the
/// identity in the certificate. A peer has no client identity, so it gets `Anonymous`.
fn check_certificate(
    cluster_name: &str,
    hello: &Hello,
    certificate: Option<&Certificate>,
    needs_certificate: bool,
) -> Result<ClientIdentity, String> {
    let label = cluster_label(cluster_name).map_err(|error| error.to_string())?;
    let node = hello.party.member.filter(|_| hello.purpose == ConnectionKind::Peer);
    let Some(certificate) = certificate else {
        return match node {
            Some(_) => Err("a node needs a certificate to connect with TLS".to_owned()),
            None if needs_certificate => Err(format!(
                "a client needs a certificate for a user of the cluster {cluster_name}, or a token of \
                 a user that this node knows: if the token is new, try again once the node has \
                 caught up with a leader"
            )),
            None => Ok(ClientIdentity::Anonymous),
        };
    };
    if let Some(node) = node {
        return if certificate.is_for_node(&label, node.id) {
            Ok(ClientIdentity::Anonymous)
        } else {
            Err(format!(
                "the sender claims to be node {} of the cluster {cluster_name}, but its certificate \
                 names {certificate}: use the certificate of that node there, or see NodeNames \
                 in [Tls]",
                node.id
            ))
        };
    }
    match certificate.subjects(Some(&label)).next() {
        Some(CertificateSubject::User(user)) => Ok(ClientIdentity::User(user.clone())),
        // A node that is repairing its log connects to its peers as a client.
        Some(CertificateSubject::Node(_)) => Ok(ClientIdentity::Node),
        None => Err(format!(
            "the certificate names {certificate}, but this is the cluster {cluster_name}: use a \
             certificate of this cluster, or add its name to UserNames in [Tls] of the nodes"
        )),
    }
}
