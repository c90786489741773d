//! Authenticates etcd clients, and finds the cluster connections that act on their behalf.
//!
//! A call's user is identified by a token or a client certificate; with neither, the call acts as
//! the gate's own user, if the login policy allows it. The gate checks no permissions itself. Each
//! user gets an upstream with that user's identity, and the nodes authorize each request on them.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use raft_client::{AsyncClient, ClientRequest};
use raft_commands::etcd::Request;
use raft_commands::etcd::error::{
    AUTH_FAILED, AUTH_NOT_ENABLED, EtcdError, INVALID_AUTH_TOKEN, NO_LEADER, PERMISSION_DENIED,
    USER_EMPTY,
};
use raft_model::{AuditKind, Index, LoginReason};
use raft_ops::daemon;
use raft_state::kv::{TokenHash, UserQuery, UserQueryResponse};
use raft_wire::{Consistency, ReplyBody};

use super::api::{ApiState, CallContext, UserIdentity};
use super::errors::{invalid_response_error, to_etcd_error};
use super::messages::{AuthenticateRequest, AuthenticateResponse, TxnRequest};
use super::retries::RequestSize;
use super::upstream::Upstream;
use crate::audit;

/// The result of looking up a token in the cluster.
struct TokenOwner {
    /// `None` if no user has the token.
    name: Option<String>,
    /// Whether the cluster enforces permissions.
    is_auth_enabled: bool,
}

impl ApiState {
    /// Writes an audit record if `error` is an authentication or permission error.
    pub(super) fn audit_denial(&self, user: &UserIdentity, address: SocketAddr, error: &EtcdError) {
        // `UserIdentity::Gate` means that the client presented neither a token nor a certificate.
        let is_anonymous = error.login_reason.is_some()
            || (*error == INVALID_AUTH_TOKEN && *user == UserIdentity::Gate);
        let (kind, reason) = if *error == PERMISSION_DENIED {
            (AuditKind::Request, "an etcd request uses a key or lease without permission")
        } else if is_anonymous {
            (AuditKind::Request, "an etcd client hasn't logged in")
        } else if *error == INVALID_AUTH_TOKEN {
            (AuditKind::Login, audit::UNKNOWN_TOKEN)
        } else {
            return;
        };
        let name = match user {
            UserIdentity::Certificate(name, _) => name.to_string(),
            _ => self.upstreams.user_name(user),
        };
        audit::record_denial(kind, &name, &address.to_string(), reason);
    }
}

/// The error for a client that must log in. It begins with etcd's own message.
fn login_error(reason: LoginReason) -> EtcdError {
    let message = match reason.advice() {
        Some(advice) => format!("{}. {advice}", USER_EMPTY.message).into(),
        None => USER_EMPTY.message,
    };
    EtcdError { code: USER_EMPTY.code, message, login_reason: Some(reason) }
}

impl CallContext {
    /// Why this client is served only with a token or certificate, if it is.
    fn login_reason(&self) -> Option<LoginReason> {
        self.api.login_policy.reason(self.is_other_host, self.api.cluster.is_gate_admin())
    }

    /// Creates a cluster client for the call's user, with a dedicated connection and no session.
    pub(super) async fn dedicated_client(&self) -> Result<AsyncClient, EtcdError> {
        Ok(self.api.upstreams.connect(&self.upstream().await?.auth))
    }

    /// Returns the upstream that all calls of this user share, creating it if necessary.
    pub(super) async fn upstream(&self) -> Result<Arc<Upstream>, EtcdError> {
        self.upstream_with(Consistency::Linearizable).await
    }

    /// Like [`CallContext::upstream`], but looks up a new token with this consistency.
    pub(super) async fn upstream_with(
        &self,
        consistency: Consistency,
    ) -> Result<Arc<Upstream>, EtcdError> {
        if self.user == UserIdentity::Gate
            && let Some(reason) = self.login_reason()
        {
            return Err(login_error(reason));
        }
        let needs_check = self.user.needs_token_check(&self.api.cluster);
        match self.api.upstreams.find(&self.user)?.filter(|_| !needs_check) {
            Some(upstream) if !upstream.is_provisional.load(Ordering::Relaxed) => Ok(upstream),
            // Boxed, so that the common path doesn't carry this large future.
            _ => Box::pin(self.create_upstream(consistency)).await,
        }
    }

    /// Creates the upstream of a user that has none, or confirms a provisional one.
    ///
    /// A token is verified first. The nodes reject an unknown token only while permissions are
    /// enabled, and the number of upstreams is limited, so made-up tokens could evict real users.
    async fn create_upstream(&self, consistency: Consistency) -> Result<Arc<Upstream>, EtcdError> {
        let gate_upstream = &self.api.upstreams.gate_user;
        let (name, auth) = match &self.user {
            UserIdentity::Gate => return Ok(Arc::clone(gate_upstream)),
            UserIdentity::Token(token) => {
                let auth = gate_upstream
                    .auth
                    .clone()
                    .token(token.as_bytes())
                    .map_err(|_| INVALID_AUTH_TOKEN)?;
                let owner = self.look_up_token(token, consistency).await?;
                let name =
                    owner.name.ok_or_else(|| self.map_denial(INVALID_AUTH_TOKEN, consistency))?;
                // The process now holds a valid token in memory, so core dumps must be disabled.
                daemon::disable_core_dumps();
                (name, auth)
            }
            // The nodes decide for each request whether the gate may act as this user.
            UserIdentity::Certificate(name, certificate) => {
                let auth = gate_upstream.auth.clone().user_certificate(*certificate);
                (name.to_string(), auth.on_behalf_of(name).map_err(|_| PERMISSION_DENIED)?)
            }
        };
        self.api.upstreams.add(&self.user, name, auth, consistency == Consistency::Stale)
    }

    /// Replaces a stale read's denial of a token with `no leader`, and audits it. The token may be
    /// newer than the node's state, and clients don't retry a failed login.
    pub(super) fn map_denial(&self, error: EtcdError, consistency: Consistency) -> EtcdError {
        let has_token = matches!(self.user, UserIdentity::Token(_));
        if consistency != Consistency::Stale || !has_token || error != INVALID_AUTH_TOKEN {
            return error;
        }
        self.api.audit_denial(&self.user, self.client_addr, &error);
        NO_LEADER
    }

    async fn look_up_token(
        &self,
        token: &str,
        consistency: Consistency,
    ) -> Result<TokenOwner, EtcdError> {
        let tokens = vec![TokenHash::from_token(token.as_bytes())];
        let (_, users) = self.query_users(tokens, consistency).await?;
        let name = users.owners.into_iter().next().flatten();
        Ok(TokenOwner { name, is_auth_enabled: users.is_enabled })
    }

    /// Looks up the owners of these tokens as the gate's own user, and also returns the read index.
    /// This read needs no permission.
    pub(super) async fn query_users(
        &self,
        tokens: Vec<TokenHash>,
        consistency: Consistency,
    ) -> Result<(Index, UserQueryResponse), EtcdError> {
        let query = UserQuery { tokens };
        let build_request = || ClientRequest::known_users(&query, consistency);
        let upstream = &self.api.upstreams.gate_user;
        let reply = if consistency == Consistency::Stale {
            let served_index = self.api.cluster.served_index.get();
            upstream.stale_client.execute_at_least(build_request(), served_index).await
        } else if self.user.needs_token_check(&self.api.cluster) {
            // This precedes each call of the user, and so needs a call's retries.
            self.send_with_retry(&upstream.client, || Ok(build_request()), RequestSize::Small).await
        } else {
            upstream.client.execute(build_request()).await
        };
        let reply = reply.map_err(to_etcd_error)?;
        let ReplyBody::Answer { read_index, answer: response, .. } = reply else {
            return Err(invalid_response_error());
        };
        Ok((
            read_index,
            UserQueryResponse::decode(&response).map_err(|_| invalid_response_error())?,
        ))
    }

    /// Handles etcd's `Authenticate` call. A user's password is its token, so the gate only
    /// verifies that the token belongs to the named user, and returns it for use in later calls.
    /// This works without a leader, because clients log in before a serializable read.
    pub(super) async fn authenticate(
        &self,
        request: AuthenticateRequest,
    ) -> Result<AuthenticateResponse, EtcdError> {
        self.read_serializable(|consistency| self.verify_login(&request, consistency)).await
    }

    async fn verify_login(
        &self,
        AuthenticateRequest { name, password: token }: &AuthenticateRequest,
        consistency: Consistency,
    ) -> Result<AuthenticateResponse, EtcdError> {
        let TokenOwner { name: owner, is_auth_enabled } =
            self.look_up_token(token, consistency).await?;
        // Some clients never ask again if they are told that they need no token. They would be
        // locked out as soon as permissions are turned on.
        let may_need_token = self.api.may_require_login_later && owner.as_ref() == Some(name);
        if !is_auth_enabled && self.login_reason().is_none() && !may_need_token {
            return Err(AUTH_NOT_ENABLED);
        }
        if owner.as_ref() != Some(name) {
            audit::record_wrong_password(
                name.as_bytes(),
                &self.client_addr.to_string(),
                owner.as_deref(),
            );
            let may_be_new = owner.is_none() && consistency == Consistency::Stale;
            return Err(if may_be_new { NO_LEADER } else { AUTH_FAILED });
        }
        let call = CallContext { user: UserIdentity::Token(token.as_str().into()), ..self.clone() };
        let empty_read = Request { txn: Some(TxnRequest::default()), ..Request::default() };
        let header = call.execute_read(&empty_read, consistency).await?.header;
        Ok(AuthenticateResponse { header, token: token.clone() })
    }
}
