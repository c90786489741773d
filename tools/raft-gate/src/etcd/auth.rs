//! Logs etcd's clients in, and finds the clients of the cluster that act for them.
//!
//! A call's user is named by a token or by a client certificate; with neither, the call acts as the gate's
//! own user. The gate checks no permissions itself. Each user gets an *upstream*, connections to the
//! cluster with that user's identity, and the nodes authorize each request on them.

use std::net::SocketAddr;
use std::sync::Arc;

use raft_client::{Ask, AsyncClient};
use raft_commands::etcd::problem::{AUTH_FAILED, AUTH_OFF, BAD_TOKEN, DENIED, Problem, USER_EMPTY};
use raft_model::{IncidentKind, Index};
use raft_ops::daemon;
use raft_state::kv::{KnownUsers, TokenHash, UserQuery};
use raft_wire::{Consistency, ReplyBody};

use super::api::{Api, Call, User};
use super::failure::{problem_of, unreadable};
use super::messages::{AuthenticateRequest, AuthenticateResponse};
use super::upstream::Upstream;
use crate::audit;

/// What the cluster says about a token.
struct TokenOwner {
    /// `None` if no user has the token.
    name: Option<String>,
    /// Whether permissions are on.
    has_permissions: bool,
}

impl Api {
    /// Records an incident if a client gets this error for lack of a login or a permission.
    pub(super) fn note_refusal(&self, user: &User, address: SocketAddr, problem: &Problem) {
        // `User::Own` means that the client has shown neither a token nor a certificate.
        let has_no_login = *problem == USER_EMPTY || (*problem == BAD_TOKEN && *user == User::Own);
        let (kind, reason) = if *problem == DENIED {
            (IncidentKind::Request, "a call of etcd uses a key or lease without permission")
        } else if has_no_login {
            (IncidentKind::Request, "an etcd client hasn't logged in")
        } else if *problem == BAD_TOKEN {
            (IncidentKind::Login, audit::UNKNOWN_TOKEN)
        } else {
            return;
        };
        let name = match user {
            User::Named(name) => name.to_string(),
            _ => self.upstreams.name_of(user),
        };
        audit::refused(kind, &name, &address.to_string(), reason);
    }
}

impl Call {
    /// A new client of the cluster for this user, with a connection of its own and no session.
    pub(super) async fn own_client(&self) -> Result<AsyncClient, Problem> {
        Ok(self.api.upstreams.connect(&self.upstream().await?.access))
    }

    /// The shared clients of this user.
    pub(super) async fn upstream(&self) -> Result<Arc<Upstream>, Problem> {
        if self.api.requires_login && self.user == User::Own {
            return Err(USER_EMPTY);
        }
        match self.api.upstreams.find(&self.user)? {
            Some(upstream) => Ok(upstream),
            // Boxed, so that the usual call doesn't carry this large future.
            None => Box::pin(self.admit()).await,
        }
    }

    /// Creates the upstream of a user that has none.
    ///
    /// A token is verified first. The nodes would refuse an unknown one only while permissions are on, and
    /// the number of upstreams is limited, so made-up tokens could evict real users.
    async fn admit(&self) -> Result<Arc<Upstream>, Problem> {
        let own = &self.api.upstreams.own;
        let (name, access) = match &self.user {
            User::Own => return Ok(Arc::clone(own)),
            User::Token(token) => {
                let access = own.access.clone().token(token.as_bytes()).map_err(|_| BAD_TOKEN)?;
                let name = self.owner(token).await?.name.ok_or(BAD_TOKEN)?;
                // The process now has a valid token in its memory, so it must leave no core file.
                daemon::keep_secrets();
                (name, access)
            }
            // The nodes decide for each request whether the gate may act as this user.
            User::Named(name) => {
                (name.to_string(), own.access.clone().on_behalf_of(name).map_err(|_| DENIED)?)
            }
        };
        self.api.upstreams.add(&self.user, name, access)
    }

    async fn owner(&self, token: &str) -> Result<TokenOwner, Problem> {
        let (_, known) = self.known_users(vec![TokenHash::of(token.as_bytes())]).await?;
        let name = known.owners.into_iter().next().flatten();
        Ok(TokenOwner { name, has_permissions: known.is_enabled })
    }

    /// Asks as the gate's own user who owns these tokens, and also returns the read index. That is a
    /// linearizable read, and needs no permission.
    pub(super) async fn known_users(
        &self,
        tokens: Vec<TokenHash>,
    ) -> Result<(Index, KnownUsers), Problem> {
        let ask = Ask::known_users(&UserQuery { tokens }, Consistency::Linearizable);
        let reply = self.api.upstreams.own.client.ask(ask).await.map_err(problem_of)?;
        let ReplyBody::Answer { read_index, answer, .. } = reply else { return Err(unreadable()) };
        Ok((read_index, KnownUsers::decode_answer(&answer).map_err(|_| unreadable())?))
    }

    /// etcd's call Authenticate. A user's password is its token, so the gate only verifies that it belongs to
    /// the name, and returns it as the token for later calls.
    pub(super) async fn authenticate(
        &self,
        request: AuthenticateRequest,
    ) -> Result<AuthenticateResponse, Problem> {
        let AuthenticateRequest { name, password: token } = request;
        let TokenOwner { name: owner, has_permissions } = self.owner(&token).await?;
        if !has_permissions && !self.api.requires_login {
            return Err(AUTH_OFF);
        }
        if owner.as_ref() != Some(&name) {
            audit::wrong_password(name.as_bytes(), &self.address.to_string(), owner.as_deref());
            return Err(AUTH_FAILED);
        }
        let call = Call { user: User::Token(token.as_str().into()), ..self.clone() };
        Ok(AuthenticateResponse { header: call.now().await?, token })
    }
}
