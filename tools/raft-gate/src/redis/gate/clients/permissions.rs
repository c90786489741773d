//! Permission checks for the commands that the gate handles locally, and audit events for denied
//! requests.
//!
//! `SCRIPT FLUSH`, `SLOWLOG GET|RESET` and `CONFIG SET|RESETSTAT` require an admin.
//! `CLIENT KILL|LIST|UNBLOCK` applies to all connections for an admin, and otherwise only to the
//! user's own. Only the nodes know a user's roles, which may change at any time. So before each of
//! these commands, the gate queries the nodes with the internal command `RAFT.ADMIN`.

use std::net::SocketAddr;

use raft_commands::redis::{DENIAL_REASON, ErrorCode, NOT_PERMITTED, Reply};
use raft_model::{AuditKind, LoginReason};

use super::Clients;
use super::connection::Client;
use crate::audit;
use crate::login_policy::is_other_host;
use crate::redis::gate::environment::Environment;
use crate::redis::gate::types::{ClientId, Denial};
use crate::redis::gate::users::UserId;

/// The reason in the audit event for a client that should have logged in.
const NOT_LOGGED_IN_REASON: &str = "a Redis client hasn't logged in";

impl Clients {
    /// Why this connection is served only after a login, if it is.
    pub(crate) fn login_reason(&self, slot: usize, env: &Environment) -> Option<LoginReason> {
        let client = &self.connections[slot];
        // That port gives no access to data, and some libraries can't send it a password.
        if client.is_on_sentinel_port {
            return env.settings().sentinel.password.map(|_| LoginReason::Configured);
        }
        let gate = client.local_address.parse::<SocketAddr>().ok().map(|address| address.ip());
        let is_remote = client.host().is_some_and(|host| is_other_host(host, gate));
        env.settings().login_policy.reason(is_remote, env.is_gate_admin())
    }

    /// Decides whether a client that hasn't logged in must do so.
    pub(crate) fn require_login(&mut self, slot: usize, env: &Environment) {
        self.connections[slot].needs_login = self.login_reason(slot, env);
    }

    /// Whether the client in `slot` may list, kill or unblock the `other` connection.
    pub(crate) fn can_manage(&self, slot: usize, other: &Client) -> bool {
        let caller = &self.connections[slot];
        !other.is_on_sentinel_port && (caller.is_admin || self.have_same_user(caller, other))
    }

    pub(crate) fn have_same_user(&self, client: &Client, other: &Client) -> bool {
        self.login_name(client) == self.login_name(other)
    }

    /// The name of the user as which a client has logged in. `None` if it acts as the gate's own user.
    fn login_name(&self, client: &Client) -> Option<&str> {
        (client.user != UserId::GATE).then(|| self.users[client.user].name.as_str())
    }

    /// Records an audit event, unless the client has disconnected.
    pub(crate) fn audit_denial(&self, id: ClientId, denial: Denial) {
        if let Some(client) = self.find(id) {
            self.record_denial(client, denial.audit_reason());
        }
    }

    /// Records an audit event if this reply reports the nodes' denial, or a missing login. The nodes
    /// deny a call with an ordinary Redis error, which a script may have written too. So the event
    /// has a fixed reason and never quotes the reply.
    pub(crate) fn audit_if_denied(&self, slot: usize, reply: &Reply) {
        let Reply::Error(text) = reply else { return };
        let client = &self.connections[slot];
        if text == NOT_PERMITTED {
            self.record_denial(client, DENIAL_REASON);
        } else if client.needs_login.is_some() && reply.error_code() == Some(ErrorCode::NoAuth) {
            // A client that must still log in can't run scripts, so this error is the gate's own.
            self.record_denial(client, NOT_LOGGED_IN_REASON);
        }
    }

    fn record_denial(&self, client: &Client, reason: &str) {
        let user = self.login_name(client).unwrap_or_default();
        audit::record_denial(AuditKind::Request, user, &client.address, reason);
    }

    /// Records an audit event if `error` means that the nodes don't know the client's user. Pass
    /// only errors that the gate has built from a failed request, since a script could forge a
    /// `NOAUTH` reply.
    pub(crate) fn audit_if_unknown_user(&self, id: ClientId, error: &Reply) {
        if error.error_code() != Some(ErrorCode::NoAuth) || self.find(id).is_none() {
            return;
        }
        let client = &self.connections[id.slot];
        match self.login_name(client) {
            Some(user) => {
                audit::record_denial(AuditKind::Login, user, &client.address, audit::UNKNOWN_TOKEN)
            }
            None => self.record_denial(client, NOT_LOGGED_IN_REASON),
        }
    }
}
