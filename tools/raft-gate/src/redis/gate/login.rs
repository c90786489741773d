//! `AUTH` and `HELLO ... AUTH`: Redis clients log in as users of the cluster, with their tokens as
//! passwords. A client's *slot* is its index in `Gate::clients`.

use bytes::Bytes;
use raft_client::ClientAuth;
use raft_commands::redis::{Database, Reply, RespVersion};
use raft_model::Time;
use raft_state::kv::{MAX_KEYS, TokenHash, UserQuery, UserQueryResponse};

use super::clients::{ClientId, ClientState, ReplyMode};
use super::requests::{Disposition, HandlerResult};
use super::users::UserId;
use super::{ClockReading, Gate, WorkItem};
use crate::audit;

/// The name that clients send if they have only a password.
const DEFAULT_USER_NAME: &[u8] = b"default";

/// The credentials with which a client is logging in.
#[derive(Debug)]
pub(super) struct PendingLogin {
    /// The name of the user, if the client has sent one.
    name: Option<Bytes>,
    token_hash: TokenHash,
    /// Proves to the nodes that the gate acts for this user. `None` if the password is not a
    /// well-formed token.
    auth: Option<ClientAuth>,
    /// The options to apply on success, if the client logs in with `HELLO`.
    hello: Option<HelloOptions>,
}

/// The connection settings that `HELLO` changes.
#[derive(Debug)]
pub(super) struct HelloOptions {
    pub(super) version: RespVersion,
    /// The connection name from `SETNAME`, if given.
    pub(super) name: Option<Bytes>,
}

/// The clients that are logging in, and a query with their tokens in the same order.
#[derive(Debug)]
pub(crate) struct LoginBatch {
    clients: Vec<ClientId>,
    pub(crate) query: UserQuery,
    pub(super) deadline: Time,
}

impl Gate {
    /// Starts a client's login.
    pub(super) fn start_login(
        &mut self,
        slot: usize,
        name: Option<&[u8]>,
        password: &[u8],
        hello: Option<HelloOptions>,
        now: ClockReading,
    ) -> HandlerResult {
        let auth = self.settings.auth.clone().token(password).ok();
        // A password that isn't a well-formed token is replaced by an empty one, which no user has.
        let token_hash = TokenHash::from_token(if auth.is_some() { password } else { b"" });
        if name.is_none_or(|name| name == DEFAULT_USER_NAME)
            && self.is_sentinel_password(slot, token_hash)
        {
            return Ok(self.accept_login(slot, hello).into());
        }
        let name = name.map(Bytes::copy_from_slice);
        let client = &mut self.clients[slot];
        client.state =
            ClientState::LoggingIn(Box::new(PendingLogin { name, token_hash, auth, hello }));
        self.pending_logins.push_back((client.id, now.time + self.settings.timeout));
        Ok(Disposition::Started)
    }

    /// Takes the pending logins as one query for the cluster, unless another login batch is in
    /// flight.
    pub(super) fn poll_logins(&mut self) -> Option<WorkItem> {
        if self.is_login_in_flight {
            return None;
        }
        let deadline = self.pending_logins.front()?.1;
        let mut clients = Vec::new();
        let mut tokens = Vec::new();
        while tokens.len() < MAX_KEYS as usize
            && let Some((id, _)) = self.pending_logins.pop_front()
        {
            if let Some(ClientState::LoggingIn(login)) =
                self.client_mut(id).map(|client| &client.state)
            {
                tokens.push(login.token_hash);
                clients.push(id);
            }
        }
        if clients.is_empty() {
            return None;
        }
        self.is_login_in_flight = true;
        Some(WorkItem::Logins(LoginBatch { clients, query: UserQuery { tokens }, deadline }))
    }

    /// Handles the cluster's response, which names the owner of each token.
    pub(super) fn handle_login_response(&mut self, logins: LoginBatch, response: &[u8]) {
        match UserQueryResponse::decode(response) {
            Ok(users) if users.owners.len() == logins.clients.len() => {
                for (id, owner) in logins.clients.iter().zip(users.owners) {
                    self.finish_login(*id, owner, users.is_enabled);
                }
                self.is_login_in_flight = false;
            }
            _ => self.fail_logins(&logins, &Reply::UNREADABLE),
        }
    }

    pub(super) fn fail_logins(&mut self, logins: &LoginBatch, error: &Reply) {
        self.is_login_in_flight = false;
        for id in &logins.clients {
            self.finish_command(*id, error);
        }
    }

    /// Completes a client's login. `owner` is the user to whom its token belongs.
    fn finish_login(&mut self, id: ClientId, owner: Option<String>, permissions_enabled: bool) {
        let Some(login) = self.client_mut(id).and_then(|client| client.state.take_login()) else {
            return;
        };
        let PendingLogin { name, token_hash, auth, hello } = *login;
        let has_explicit_user = name.as_ref().is_some_and(|name| name != DEFAULT_USER_NAME);
        let needs_token = has_explicit_user || permissions_enabled || self.requires_login(id.slot);
        let user = match (owner, auth) {
            (Some(owner), Some(auth))
                if !has_explicit_user || name.as_deref() == Some(owner.as_bytes()) =>
            {
                self.users.log_in(owner, auth, token_hash)
            }
            // As in a Redis without a password, `AUTH default` succeeds with any password. The
            // client acts as the gate's own user, like one that hasn't logged in.
            _ if !needs_token && name.is_some() => UserId::GATE,
            (owner, _) => {
                self.counters.rejected_logins += 1;
                let name = name.filter(|_| has_explicit_user).unwrap_or_default();
                audit::record_wrong_password(
                    &name,
                    &self.clients[id.slot].address,
                    owner.as_deref(),
                );
                return self.finish_command(id, &login_error(needs_token));
            }
        };
        self.switch_user(id.slot, user);
        let reply = self.accept_login(id.slot, hello);
        self.finish_command(id, &reply);
    }

    /// Marks a client as logged in, and returns its reply.
    fn accept_login(&mut self, slot: usize, hello: Option<HelloOptions>) -> Reply {
        let role = self.hello_role();
        let client = &mut self.clients[slot];
        client.needs_login = false;
        hello.map_or(Reply::OK, |hello| client.apply_hello(hello, role))
    }

    /// Makes a client act as `user` from now on.
    fn switch_user(&mut self, slot: usize, user: UserId) {
        // Subscriptions were authorized for the previous user, so they end. The client is disconnected,
        // because it would otherwise wait for messages that never arrive.
        if user != self.clients[slot].user {
            let was_subscribed = self.unsubscribe_all(slot);
            if was_subscribed {
                let reason =
                    "it has logged in with another token while it was subscribed or tracking keys";
                self.clients[slot].kill(reason);
            }
        }
        let previous_user = std::mem::replace(&mut self.clients[slot].user, user);
        self.users.log_out(previous_user);
    }

    /// Executes `RESET`, which restores a connection's initial state.
    pub(super) fn reset_connection(&mut self, slot: usize) {
        self.unsubscribe_all(slot);
        self.switch_user(slot, UserId::GATE);
        let needs_login = self.requires_login(slot);
        let client = &mut self.clients[slot];
        client.needs_login = needs_login;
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

/// The reply to `HELLO` without `AUTH` from a client that must log in, worded as in Redis.
pub(super) const HELLO_NEEDS_LOGIN: &str = "\
    NOAUTH HELLO must be called with the client already authenticated, otherwise the HELLO AUTH \
    <user> <pass> option can be used to authenticate the client and select the RESP protocol version \
    at the same time";
