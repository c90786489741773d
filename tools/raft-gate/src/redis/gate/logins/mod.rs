//! The logins that wait for the cluster to look up their tokens. At most one query is in flight.

use std::collections::VecDeque;
use std::time::Duration;

use bytes::Bytes;
use raft_commands::redis::{ArgError, Args, Reply, RespVersion, truncate_for_error};
use raft_model::Time;
use raft_state::kv::{MAX_KEYS, TokenHash, UserQuery};

use super::clients::{Client, ClientState, Clients, HelloOptions, PendingLogin};
use super::environment::Environment;
use super::local::{hello_role, parse_name};
use super::types::{
    ClientId, Disposition, HandlerResult, LoginBatch, WorkItem, login_required_reply,
    timed_out_reply,
};

/// The version in the reply to `HELLO`. redis-py doesn't allow client-side caching with a lower
/// one. `INFO` reports the lower `REDIS_VERSION`, which applications use to choose their commands.
const HELLO_REDIS_VERSION: &str = "7.4.0";

/// The name that clients send if they have only a password.
pub(crate) const DEFAULT_USER_NAME: &[u8] = b"default";

/// How often the tokens of logged-in clients are looked up again while permissions are off.
const RECHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The logins on their way to the cluster.
#[derive(Debug, Default)]
pub(crate) struct Logins {
    /// The clients whose logins have not been sent yet, with their deadlines, oldest first.
    pending_logins: VecDeque<(ClientId, Time)>,
    /// Whether a login batch is in flight. Later logins wait for it, so that a client that guesses
    /// passwords can't flood the cluster.
    is_login_in_flight: bool,
    /// The tokens of logged-in clients that are due to be looked up again.
    tokens_to_recheck: Vec<TokenHash>,
    last_recheck_at: Option<Time>,
}

impl Logins {
    /// Executes `HELLO [version [AUTH user token] [SETNAME name]]`.
    pub(crate) fn handle_hello(
        &mut self,
        slot: usize,
        args: &mut Args<'_>,
        clients: &mut Clients,
        env: &Environment,
    ) -> HandlerResult {
        let client = &mut clients[slot];
        let version_error = ArgError::Other("Protocol version is not an integer or out of range");
        let requested_version =
            (!args.is_empty()).then(|| args.next_integer().map_err(|_| version_error));
        let version = match requested_version.transpose()? {
            None => client.version,
            Some(2) => RespVersion::Resp2,
            Some(3) => RespVersion::Resp3,
            _ => return Ok(Reply::Error("NOPROTO unsupported protocol version".into()).into()),
        };
        let mut name = None;
        let mut credentials = None;
        while !args.is_empty() {
            let option = args.next()?;
            if option.eq_ignore_ascii_case(b"AUTH") && args.len() >= 2 {
                credentials = Some((args.next()?, args.next()?));
            } else if option.eq_ignore_ascii_case(b"SETNAME") && !args.is_empty() {
                name = Some(parse_name(args, "Client names")?);
            } else {
                return Err(ArgError::InvalidHelloOption(truncate_for_error(&option)));
            }
        }
        let hello = HelloOptions { version, name };
        match credentials {
            Some((user, token)) => {
                self.start_login(slot, Some(&user), &token, Some(hello), clients, env)
            }
            None => Ok(match client.needs_login {
                Some(reason) => login_required_reply(HELLO_NEEDS_LOGIN, reason).into(),
                None => client.apply_hello(hello, env).into(),
            }),
        }
    }

    /// When the oldest unsent login times out.
    pub(crate) fn deadline(&self) -> Option<Time> {
        self.pending_logins.front().map(|(_, deadline)| *deadline)
    }

    /// Fails the logins that have timed out before they were sent.
    pub(crate) fn expire(&mut self, clients: &mut Clients, env: &Environment) {
        while let Some(&(id, deadline)) = self.pending_logins.front()
            && deadline <= env.now()
        {
            self.pending_logins.pop_front();
            clients.finish_command(id, &timed_out_reply(env.health()), env);
        }
    }

    pub(crate) const fn on_batch_finished(&mut self) {
        self.is_login_in_flight = false;
    }

    /// Starts a client's login.
    pub(crate) fn start_login(
        &mut self,
        slot: usize,
        name: Option<&[u8]>,
        password: &[u8],
        hello: Option<HelloOptions>,
        clients: &mut Clients,
        env: &Environment,
    ) -> HandlerResult {
        let auth = env.settings().auth.clone().token(password).ok();
        // A password that isn't a well-formed token is replaced by an empty one, which no user has.
        let token_hash = TokenHash::from_token(if auth.is_some() { password } else { b"" });
        if name.is_none_or(|name| name == DEFAULT_USER_NAME)
            && clients.is_sentinel_password(slot, token_hash, env)
        {
            return Ok(accept_login(slot, hello, clients, env).into());
        }
        let name = name.map(Bytes::copy_from_slice);
        let client = &mut clients[slot];
        client.state =
            ClientState::LoggingIn(Box::new(PendingLogin { name, token_hash, auth, hello }));
        self.pending_logins.push_back((client.id, env.now() + env.timeout()));
        Ok(Disposition::Started)
    }

    /// Takes the pending logins as one query for the cluster, unless another login batch is in
    /// flight.
    pub(crate) fn poll_logins(&mut self, clients: &Clients, env: &Environment) -> Option<WorkItem> {
        if self.is_login_in_flight {
            return None;
        }
        self.schedule_recheck(clients, env);
        let deadline = self.pending_logins.front().map_or(env.now() + env.timeout(), |it| it.1);
        let mut ids = Vec::new();
        let mut tokens = Vec::new();
        while tokens.len() < MAX_KEYS as usize
            && let Some((id, _)) = self.pending_logins.pop_front()
        {
            if let Some(ClientState::LoggingIn(login)) =
                clients.find(id).map(|client| &client.state)
            {
                tokens.push(login.token_hash);
                ids.push(id);
            }
        }
        let room = MAX_KEYS as usize - tokens.len();
        tokens.extend(self.tokens_to_recheck.drain(..room.min(self.tokens_to_recheck.len())));
        if tokens.is_empty() {
            return None;
        }
        self.is_login_in_flight = true;
        Some(WorkItem::Logins(LoginBatch { clients: ids, query: UserQuery { tokens }, deadline }))
    }

    /// While permissions are off, the nodes serve a removed token too, so the gate must notice.
    fn schedule_recheck(&mut self, clients: &Clients, env: &Environment) {
        let is_due = self.last_recheck_at.is_none_or(|last| last + RECHECK_INTERVAL <= env.now());
        if is_due && !env.nodes_check_tokens() && self.tokens_to_recheck.is_empty() {
            self.last_recheck_at = Some(env.now());
            self.tokens_to_recheck.extend(clients.users().tokens());
        }
    }

    pub(crate) fn fail_logins(
        &mut self,
        batch: &LoginBatch,
        error: &Reply,
        clients: &mut Clients,
        env: &Environment,
    ) {
        self.is_login_in_flight = false;
        for id in &batch.clients {
            clients.finish_command(*id, error, env);
        }
    }
}

impl Client {
    /// Applies the options of `HELLO`, and returns the reply, which describes the server.
    fn apply_hello(&mut self, hello: HelloOptions, env: &Environment) -> Reply {
        let role = hello_role(self, env);
        self.version = hello.version;
        if let Some(name) = hello.name {
            self.name = name;
        }
        let mode = if self.is_on_sentinel_port { "sentinel" } else { "standalone" };
        let fields = [
            ("server", Reply::bulk("redis")),
            ("version", Reply::bulk(HELLO_REDIS_VERSION)),
            ("proto", Reply::Integer(self.version as i64)),
            ("id", Reply::Integer(self.id.serial.cast_signed())),
            ("mode", Reply::bulk(mode)),
            ("role", Reply::bulk(role)),
            ("modules", Reply::Array(Vec::new())),
        ];
        // A Sentinel has no role.
        Reply::map(
            fields.into_iter().filter(|(name, _)| !(self.is_on_sentinel_port && *name == "role")),
        )
    }
}

/// Marks a client as logged in, and returns its reply.
pub(crate) fn accept_login(
    slot: usize,
    hello: Option<HelloOptions>,
    clients: &mut Clients,
    env: &Environment,
) -> Reply {
    let client = &mut clients[slot];
    client.needs_login = None;
    hello.map_or(Reply::OK, |hello| client.apply_hello(hello, env))
}

/// The reply to `HELLO` without `AUTH` from a client that must log in, worded as in Redis.
const HELLO_NEEDS_LOGIN: &str = "\
    NOAUTH HELLO must be called with the client already authenticated, otherwise the HELLO AUTH \
    <user> <pass> option can be used to authenticate the client and select the RESP protocol version \
    at the same time";
