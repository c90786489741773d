//! `AUTH` and `HELLO ... AUTH`: Redis clients log in as users of the cluster, with their tokens as
//! passwords.

use bytes::Bytes;
use raft_client::ClientAuth;
use raft_commands::redis::{Database, Reply, RespVersion};
use raft_model::LoginReason;
use raft_state::kv::{TokenHash, UserQueryResponse};

use super::Gate;
use super::clients::{PendingLogin, ReplyMode};
use super::logins::{DEFAULT_USER_NAME, accept_login};
use super::types::{ClientId, LoginBatch, NOT_LOGGED_IN, login_required_reply};
use super::users::UserId;
use crate::audit;

impl Gate {
    /// Handles the cluster's response, which names the owner of each token.
    pub(super) fn handle_login_response(&mut self, batch: LoginBatch, response: &[u8]) {
        match UserQueryResponse::decode(response) {
            Ok(users) if users.owners.len() == batch.query.tokens.len() => {
                let rechecked =
                    batch.query.tokens.iter().zip(&users.owners).skip(batch.clients.len());
                for (token, _) in rechecked.filter(|(_, owner)| owner.is_none()) {
                    self.disconnect_logins(token);
                }
                for (id, owner) in batch.clients.iter().zip(users.owners) {
                    self.finish_login(*id, owner, users.is_enabled);
                }
                self.logins.on_batch_finished();
            }
            _ => self.logins.fail_logins(&batch, &Reply::UNREADABLE, &mut self.clients, &self.env),
        }
    }

    /// Records whether the gate's own user is an admin, and applies that to the open connections.
    pub(super) fn set_admin(&mut self, is_admin: bool) {
        if self.env.is_gate_admin() == is_admin {
            return;
        }
        self.env.set_gate_admin(is_admin);
        let anonymous = self
            .clients
            .iter()
            .filter(|(_, client)| client.user == UserId::GATE && !client.is_on_sentinel_port);
        for slot in Vec::from_iter(anonymous.map(|(slot, _)| slot)) {
            self.clients.require_login(slot, &self.env);
        }
    }

    /// Rejects the command `name` of a client that must log in first. It may have begun a
    /// transaction before the gate's user became an admin, of which no part may then run.
    pub(super) fn reject_anonymous(
        &mut self,
        slot: usize,
        name: &str,
        reason: LoginReason,
    ) -> Reply {
        self.clients.poison_transaction(slot);
        let client = &mut self.clients[slot];
        if matches!(name, "exec" | "discard") {
            client.transaction = None;
            client.watched.clear();
        }
        let prefix =
            if name == "exec" { "EXECABORT Transaction discarded because of: " } else { "" };
        login_required_reply(&format!("{prefix}{NOT_LOGGED_IN}"), reason)
    }

    /// Disconnects the clients that have logged in with a token that no user has any more.
    fn disconnect_logins(&mut self, token: &TokenHash) {
        let Some(user) = self.clients.users().find_by_token(token) else { return };
        let clients = self.clients.iter().filter(|(_, client)| client.user == user);
        let ids: Vec<ClientId> = clients.map(|(_, client)| client.id).collect();
        for id in ids {
            self.clients[id.slot].kill("its token was removed");
            self.clients.wake(id);
        }
    }

    /// Completes a client's login. `owner` is the user to whom its token belongs.
    fn finish_login(&mut self, id: ClientId, owner: Option<String>, permissions_enabled: bool) {
        let Some(login) = self.clients.client_mut(id).and_then(|client| client.state.take_login())
        else {
            return;
        };
        let PendingLogin { name, token_hash, auth, hello } = *login;
        let has_explicit_user = name.as_ref().is_some_and(|name| name != DEFAULT_USER_NAME);
        let needs_token = has_explicit_user
            || permissions_enabled
            || self.clients.login_reason(id.slot, &self.env).is_some();
        let user = match (owner, auth) {
            (Some(owner), Some(auth))
                if !has_explicit_user || name.as_deref() == Some(owner.as_bytes()) =>
            {
                self.log_in(owner, auth, token_hash)
            }
            // As in a Redis without a password, `AUTH default` succeeds with any password. The
            // client acts as the gate's own user, like one that hasn't logged in.
            _ if !needs_token && name.is_some() => UserId::GATE,
            (owner, _) => {
                self.clients.counters_mut().rejected_logins += 1;
                let name = name.filter(|_| has_explicit_user).unwrap_or_default();
                let address = &self.clients[id.slot].address;
                audit::record_wrong_password(&name, address, owner.as_deref());
                return self.finish_command(id, &login_error(needs_token));
            }
        };
        self.switch_user(id.slot, user);
        let reply = accept_login(id.slot, hello, &mut self.clients, &self.env);
        self.finish_command(id, &reply);
    }

    /// Makes a client act as `user` from now on.
    fn switch_user(&mut self, slot: usize, user: UserId) {
        // Subscriptions were authorized for the previous user, so they end. The client is disconnected,
        // because it would otherwise wait for messages that never arrive.
        if user != self.clients[slot].user {
            let was_subscribed =
                self.caches.unsubscribe_all(slot, &mut self.clients, &mut self.registries);
            if was_subscribed {
                let reason =
                    "it has logged in with another token while it was subscribed or tracking keys";
                self.clients[slot].kill(reason);
            }
        }
        let previous_user = std::mem::replace(&mut self.clients[slot].user, user);
        self.log_out(previous_user);
    }

    /// Registers one more client for the user with this token.
    fn log_in(&mut self, name: String, auth: ClientAuth, token_hash: TokenHash) -> UserId {
        let user = self.clients.add_login(name, auth, token_hash);
        self.registries.add_user(user);
        self.outboxes.add_user(user);
        self.caches.add_user(user);
        user
    }

    /// Unregisters a client from this user. All state of the user goes with its last client.
    pub(super) fn log_out(&mut self, user: UserId) {
        if self.clients.remove_login(user) {
            self.registries.remove_user(user);
            self.outboxes.remove_user(user);
            self.caches.remove_user(user);
        }
    }

    /// Executes `RESET`, which restores a connection's initial state.
    pub(super) fn reset_connection(&mut self, slot: usize) {
        self.caches.unsubscribe_all(slot, &mut self.clients, &mut self.registries);
        self.switch_user(slot, UserId::GATE);
        self.clients.require_login(slot, &self.env);
        let client = &mut self.clients[slot];
        client.version = RespVersion::Resp2;
        client.reply_mode = ReplyMode::On;
        client.database = Database::default();
        client.name = Bytes::new();
        client.transaction = None;
        client.watched.clear();
    }
}

/// The reply to a failed login, worded as in Redis.
fn login_error(needs_token: bool) -> Reply {
    if needs_token {
        Reply::Error("WRONGPASS invalid username-password pair or user is disabled.".into())
    } else {
        Reply::error(
            "AUTH <password> called without any password configured for the default user. Are you \
             sure your configuration is correct?",
        )
    }
}
