//! `AUTH` and `HELLO ... AUTH`: clients log in as users of the cluster, with their tokens.

use bytes::Bytes;
use raft_client::Access;
use raft_commands::redis::{Database, Reply, Version};
use raft_model::Time;
use raft_state::kv::{KnownUsers, MAX_KEYS, TokenHash, UserQuery};

use super::clients::{Activity, ClientId, ReplyMode};
use super::requests::{Disposition, Handled};
use super::users::UserId;
use super::{Gate, Now, Work};
use crate::audit;

/// The name that clients send if they have only a password.
const NO_NAME: &[u8] = b"default";

/// What a client has sent to log in.
#[derive(Debug)]
pub(super) struct Login {
    /// The name of the user, if the client has sent one.
    name: Option<Bytes>,
    token: TokenHash,
    /// Proves to the nodes that the gate acts for this user. `None` if it can't be a token.
    access: Option<Access>,
    /// What the client wants besides.
    hello: Option<Hello>,
}

/// What `HELLO` changes.
#[derive(Debug)]
pub(super) struct Hello {
    pub(super) version: Version,
    /// The name that the client gives itself, if it does.
    pub(super) name: Option<Bytes>,
}

/// Clients that log in, and their tokens, in the same order.
#[derive(Debug)]
pub(crate) struct Logins {
    clients: Vec<ClientId>,
    pub(crate) query: UserQuery,
    pub(super) deadline: Time,
}

impl Gate {
    /// Begins to log a client in.
    pub(super) fn log_in(
        &mut self,
        place: usize,
        name: Option<&[u8]>,
        token: &[u8],
        hello: Option<Hello>,
        now: Now,
    ) -> Handled {
        let access = self.settings.access.clone().token(token).ok();
        // A password that isn't a well-formed token is replaced by an empty one, which no user has.
        let token = TokenHash::of(if access.is_some() { token } else { b"" });
        if name.is_none_or(|name| name == NO_NAME) && self.is_password_of_port(place, token) {
            return Ok(self.welcome(place, hello).into());
        }
        let name = name.map(Bytes::copy_from_slice);
        let client = &mut self.clients[place];
        client.activity = Activity::Login(Box::new(Login { name, token, access, hello }));
        self.logins.push_back((client.id, now.time + self.settings.timeout));
        Ok(Disposition::Begun)
    }

    /// Takes the waiting logins as one question for the cluster, unless another check is in flight.
    pub(super) fn next_logins(&mut self) -> Option<Work> {
        if self.checks_logins {
            return None;
        }
        let deadline = self.logins.front()?.1;
        let mut clients = Vec::new();
        let mut tokens = Vec::new();
        while tokens.len() < MAX_KEYS as usize
            && let Some((id, _)) = self.logins.pop_front()
        {
            if let Some(Activity::Login(login)) = self.client(id).map(|client| &client.activity) {
                tokens.push(login.token);
                clients.push(id);
            }
        }
        if clients.is_empty() {
            return None;
        }
        self.checks_logins = true;
        Some(Work::Logins(Logins { clients, query: UserQuery { tokens }, deadline }))
    }

    /// The cluster has told whose tokens these are.
    pub(super) fn checked(&mut self, logins: Logins, answer: &[u8]) {
        match KnownUsers::decode_answer(answer) {
            Ok(known) if known.owners.len() == logins.clients.len() => {
                for (id, owner) in logins.clients.iter().zip(known.owners) {
                    self.finish_login(*id, owner, known.is_enabled);
                }
                self.checks_logins = false;
            }
            _ => self.fail_logins(&logins, &Reply::UNREADABLE),
        }
    }

    pub(super) fn fail_logins(&mut self, logins: &Logins, error: &Reply) {
        self.checks_logins = false;
        for id in &logins.clients {
            self.finish(*id, error);
        }
    }

    /// Ends the login of a client, given the user who has its token.
    fn finish_login(&mut self, id: ClientId, owner: Option<String>, has_permissions: bool) {
        let Some(login) = self.client(id).and_then(|client| client.activity.login()) else {
            return;
        };
        let Login { name, token, access, hello } = *login;
        let is_named = name.as_ref().is_some_and(|name| name != NO_NAME);
        let needs_token = is_named || has_permissions || self.requires_login(id.place);
        let user = match (owner, access) {
            (Some(owner), Some(access))
                if !is_named || name.as_deref() == Some(owner.as_bytes()) =>
            {
                self.users.log_in(owner, access, token)
            }
            // As in a Redis without a password, `AUTH default` succeeds with any password.
            _ if !needs_token && name.is_some() => UserId::GATE,
            (owner, _) => {
                self.counters.refused_logins += 1;
                let name = name.filter(|_| is_named).unwrap_or_default();
                audit::wrong_password(&name, &self.clients[id.place].address, owner.as_deref());
                return self.finish(id, &refused(needs_token));
            }
        };
        self.act_as(id.place, user);
        let reply = self.welcome(id.place, hello);
        self.finish(id, &reply);
    }

    /// Notes that a client has logged in, and returns its reply.
    fn welcome(&mut self, place: usize, hello: Option<Hello>) -> Reply {
        let role = self.hello_role();
        let client = &mut self.clients[place];
        client.needs_login = false;
        hello.map_or(Reply::OK, |hello| client.greet(hello, role))
    }

    /// Lets a client act as this user from now on.
    fn act_as(&mut self, place: usize, user: UserId) {
        // Subscriptions were authorized for the previous user, so they end. The client is disconnected,
        // because it would otherwise wait for messages in vain.
        if user != self.clients[place].user {
            let was_subscribed = self.unsubscribe_all(place);
            if was_subscribed {
                let reason =
                    "it has logged in with another token while it was subscribed or tracking keys";
                self.clients[place].expel(reason);
            }
        }
        let before = std::mem::replace(&mut self.clients[place].user, user);
        self.users.log_out(before);
    }

    /// Puts a connection into the state of a new one, as `RESET` asks.
    pub(super) fn reset(&mut self, place: usize) {
        self.unsubscribe_all(place);
        self.act_as(place, UserId::GATE);
        let needs_login = self.requires_login(place);
        let client = &mut self.clients[place];
        client.needs_login = needs_login;
        client.version = Version::Two;
        client.reply_mode = ReplyMode::On;
        client.database = Database::default();
        client.name = Bytes::new();
        client.queue = None;
        client.watched.clear();
    }
}

/// The reply to a login that fails, in the words of Redis.
fn refused(needs_token: bool) -> Reply {
    match needs_token {
        true => {
            Reply::Error("WRONGPASS invalid username-password pair or user is disabled.".into())
        }
        false => Reply::error(
            "AUTH <password> called without any password configured for the default user. Are you \
             sure your configuration is correct?",
        ),
    }
}

/// The reply to a `HELLO` without `AUTH` of a client that must log in, in the words of Redis.
pub(super) const HELLO_NEEDS_LOGIN: &str = "\
    NOAUTH HELLO must be called with the client already authenticated, otherwise the HELLO AUTH \
    <user> <pass> option can be used to authenticate the client and select the RESP protocol version \
    at the same time";
