//! Who the other side of a connection is, by its certificate or token.

use std::time::SystemTime;

use raft_client::tls::{Certificate, Holder, cluster_label};
use raft_model::Member;
use raft_ops::config::TlsMode;
use raft_state::machine::users::TokenHash;
use raft_wire::{Hello, HelloRefusal, Purpose};

use super::phase::Phase;
use super::tls::Tls;
use crate::connections::connection::ConnectionId;
use crate::connections::handshake::{LocalNode, Rejection, reject};
use crate::connections::transport::Transport;
use crate::driver::Identity;

/// What is needed to authenticate the other side of one connection.
pub(crate) struct Authenticator<'a> {
    pub(crate) tls: &'a Tls,
    pub(crate) phase: &'a Phase,
    pub(crate) me: &'a LocalNode,
    pub(crate) now: SystemTime,
    pub(crate) id: ConnectionId,
    /// `None` if the connection is closed.
    pub(crate) transport: Option<&'a Transport>,
}

impl Authenticator<'_> {
    /// Checks that the sender of a hello may be what it says. Whether it may act as another user is
    /// decided for each request.
    pub(crate) fn identify(&self, hello: &Hello) -> Result<Identity, Rejection> {
        let proved = self.proved_identity(hello)?;
        Ok(match hello.authentication.claim().and_then(|claim| claim.on_behalf_of) {
            Some(user) => Identity::OnBehalf { proved: Box::new(proved), user: user.to_owned() },
            None => proved,
        })
    }

    /// How a client has proved who it is: with a token, or else with its certificate.
    fn proved_identity(&self, hello: &Hello) -> Result<Identity, Rejection> {
        let by_token = self.token_of(hello);
        let Some(transport) = self.transport else {
            return Ok(Identity::Unknown);
        };
        let is_required = self.tls.mode() == TlsMode::Require;
        let refused = |text| Err(reject(HelloRefusal::AUTHENTICATION, text));
        let Transport::Tls(session) = transport else {
            return match is_required {
                true => refused(format!(
                    "node {} accepts only TLS connections: use TLS, with a certificate of this cluster",
                    self.me.member.id
                )),
                false => {
                    Ok(by_token.map_or(Identity::Unknown, |(token, _)| Identity::Token(token)))
                }
            };
        };
        // The handshake may have begun with earlier credentials.
        if self.tls.is_outdated(self.id, session) {
            let text =
                "the caller's certificate was revoked, or its CA or its name is no longer trusted";
            return refused(text.to_owned());
        }
        if session.peer().is_some_and(|peer| peer.has_ended(self.now)) {
            return refused("the caller's certificate has expired: renew it".to_owned());
        }
        let cluster = &self.me.cluster_name;
        let is_enough = |(_, is_known)| is_known || self.phase.waits_to_be_added();
        let needs_certificate = is_required && !by_token.is_some_and(is_enough);
        match (identify(cluster, hello, session.peer(), needs_certificate), by_token) {
            (Err(text), _) => refused(text),
            (Ok(_), Some((token, _))) => Ok(Identity::Token(token)),
            (Ok(identity), None) => Ok(identity),
        }
    }

    /// The token in a client's hello, and whether this node knows a user with it. A node that lags
    /// may not know a new one yet, so an unknown token is no reason to refuse the client: each of its
    /// requests is decided when it is carried out.
    fn token_of(&self, hello: &Hello) -> Option<(TokenHash, bool)> {
        let claim = hello.authentication.claim().filter(|_| hello.purpose == Purpose::Client)?;
        let token = TokenHash::of(claim.token?);
        Some((token, self.phase.knows_token(&token)))
    }

    /// Checks that the node that answers this one may be `member`, as far as TLS tells.
    pub(crate) fn identify_called(&self, member: Option<Member>) -> Result<(), Rejection> {
        let Some(transport) = self.transport else { return Ok(()) };
        let refused = |text| Err(reject(HelloRefusal::AUTHENTICATION, text));
        let Transport::Tls(session) = transport else {
            // The mode may have changed since the call.
            return match self.tls.mode() {
                TlsMode::Require => refused("it was called without TLS".to_owned()),
                _ => Ok(()),
            };
        };
        let cluster = cluster_label(&self.me.cluster_name).unwrap_or_default();
        match (session.peer(), member) {
            (Some(certificate), Some(member)) if !certificate.is_for_node(&cluster, member.id) => {
                refused(format!(
                    "it says that it is node {}, but its certificate names {certificate}",
                    member.id
                ))
            }
            _ => Ok(()),
        }
    }
}

/// Compares a hello with the certificate of its sender, which was verified. Returns what the
/// certificate of a client says.
fn identify(
    cluster: &str,
    hello: &Hello,
    certificate: Option<&Certificate>,
    is_required: bool,
) -> Result<Identity, String> {
    let label = cluster_label(cluster).map_err(|error| error.to_string())?;
    let node = hello.party.member.filter(|_| hello.purpose == Purpose::Peer);
    let Some(certificate) = certificate else {
        return match node {
            Some(_) => Err("a node needs a certificate to connect with TLS".to_owned()),
            None if is_required => Err(format!(
                "a client needs a certificate for a user of the cluster {cluster}, or a token of a user \
                 that this node knows: if the token is new, try again in a moment"
            )),
            None => Ok(Identity::Unknown),
        };
    };
    if let Some(node) = node {
        return match certificate.is_for_node(&label, node.id) {
            true => Ok(Identity::Unknown),
            false => Err(format!(
                "the sender says that it is node {} of the cluster {cluster}, but its certificate \
                 names {certificate}: use the certificate of that node there, or see NodeNames in [Tls]",
                node.id
            )),
        };
    }
    match certificate.holders(Some(&label)).next() {
        Some(Holder::User(user)) => Ok(Identity::User(user.clone())),
        // A node that repairs its log connects as a client of the others.
        Some(Holder::Node(_)) => Ok(Identity::Node),
        None => Err(format!(
            "the certificate names {certificate}, but this is the cluster {cluster}: use a \
             certificate of this cluster, or add its name to UserNames in [Tls] of the nodes"
        )),
    }
}
