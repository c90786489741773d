//! Decides whether a client may make a request. This is the only place that does, except that the
//! state machine refuses a write to another user's session (`kv/user_command.rs`).
//!
//! docs/permissions.md lists what each request needs.

use std::fmt;
use std::sync::Arc;

use crate::kv::{
    Action, Command, Comparand, Condition, Inspection, KeyRange, Lookup, Operation,
    PermissionChange, Permissions, Query, Right, Role, State, TokenHash, Transaction, UserCommand,
    UserQuery, WatchQuery,
};
use crate::model::Malformed;
use crate::wire::{FOREIGN_SESSION, NOT_A_USER, NodeQuestion, PERMISSION_DENIED, RequestBody};

/// The longest part of a key in a refusal, in bytes.
const SHOWN_BYTES: usize = 64;

/// How a client has proved who it is.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub enum Identity {
    /// It has proved nothing.
    #[default]
    Unknown,
    /// It has sent a token.
    Token(TokenHash),
    /// Its certificate names this user.
    User(String),
    /// It has the certificate of a node, which fetches what it has lost.
    Node,
}

/// A client, as the users and roles of the cluster know it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Requester {
    /// The name of its user, if there is such a user.
    user: Option<String>,
    roles: Vec<Arc<Role>>,
    is_node: bool,
    /// What a client that isn't a user can do about it.
    advice: &'static str,
}

/// Why a request isn't carried out.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Denial {
    /// It can't be read, so nobody knows what it needs.
    Malformed(Malformed),
    /// The client lacks a permission.
    Denied(String),
}

impl Requester {
    /// The client with this identity.
    pub(crate) fn new(identity: &Identity, permissions: &Permissions) -> Requester {
        let user = match identity {
            Identity::Unknown | Identity::Node => None,
            Identity::Token(token) => permissions.owner(token),
            Identity::User(name) => Some(name.as_str()),
        };
        let found = user.and_then(|user| Some((user.to_owned(), permissions.roles_of(user)?)));
        let (user, roles) = found.unzip();
        let is_node = *identity == Identity::Node;
        let advice = match identity {
            Identity::Unknown | Identity::Node => "connect with a user's token or certificate",
            Identity::Token(_) => {
                "no user has this token, which was removed or is of another cluster; `raft-ctl user \
                 token` creates a new one"
            }
            Identity::User(_) => "the cluster has no user with the name in the certificate",
        };
        Requester { user, roles: roles.unwrap_or_default(), is_node, advice }
    }

    /// The name of its user, if it is one.
    pub(crate) fn user(&self) -> Option<&str> {
        self.user.as_deref()
    }

    fn key(&self, right: Right, key: &[u8]) -> Result<(), Denial> {
        match self.roles.iter().any(|role| role.permits_key(right, key)) {
            true => Ok(()),
            false => Err(self.denied(format_args!("{} {}", verb(right), Shown(key)))),
        }
    }

    fn keys(&self, right: Right, keys: &KeyRange) -> Result<(), Denial> {
        if self.roles.iter().any(|role| role.permits_range(right, keys)) {
            return Ok(());
        }
        let (verb, from) = (verb(right), Shown(keys.from()));
        Err(match keys.to() {
            None if keys.from().is_empty() => self.denied(format_args!("{verb} all keys")),
            None => self.denied(format_args!("{verb} the keys from {from} on")),
            Some(to) => self.denied(format_args!("{verb} the keys from {from} to {}", Shown(to))),
        })
    }

    /// The command with this user's name, by which the state machine keeps users out of each other's
    /// sessions. `None` for an admin's closing of a session, which may be anybody's.
    pub(crate) fn sign<'a>(&'a self, command: &'a [u8]) -> Option<UserCommand<'a>> {
        let (user, decoded) = (self.user()?, Command::decode(command).ok()?);
        let opens_shared = decoded.session_name().is_some_and(is_of_gate);
        let is_exempt = self.is_admin() && matches!(decoded, Command::CloseSession(_));
        (!is_exempt).then_some(UserCommand { opens_shared, user, command })
    }

    fn is_admin(&self) -> bool {
        self.roles.iter().any(|role| role.is_admin())
    }

    fn admin(&self, what: &str) -> Result<(), Denial> {
        match self.is_admin() {
            true => Ok(()),
            false => Err(self.denied(format_args!("{what}, which needs `admin`"))),
        }
    }

    fn any_user(&self, what: &str) -> Result<(), Denial> {
        match self.user {
            Some(_) => Ok(()),
            None => Err(self.denied(format_args!("{what}"))),
        }
    }

    /// Only the owner of a session and admins learn the answers to its requests.
    fn session_answers(&self, name: &[u8], state: &State) -> Result<(), Denial> {
        self.session_name(name, state)?;
        match state.session_owner(name) {
            Some(owner) if self.user() != Some(owner) && !self.is_admin() => {
                Err(Denial::Denied(FOREIGN_SESSION.to_owned()))
            }
            _ => Ok(()),
        }
    }

    /// A name that begins with a user's name and `/` is reserved for that user. Of other sessions,
    /// every user may learn whether they are open: the clients of a lock need that.
    fn session_name(&self, name: &[u8], state: &State) -> Result<(), Denial> {
        self.any_user("use sessions")?;
        // The user after whom it is named may have been added later.
        if state.session_owner(name) == self.user() {
            return Ok(());
        }
        let owner = name.iter().position(|byte| *byte == b'/').map(|end| &name[..end]);
        match owner.and_then(|owner| str::from_utf8(owner).ok()) {
            Some(owner)
                if self.user() != Some(owner) && state.permissions().user(owner).is_some() =>
            {
                self.admin(&format!("use a session of user {owner}"))
            }
            _ => Ok(()),
        }
    }

    /// Any command of a session can bring about its end, and that deletes its keys. So it needs `write`
    /// for them.
    fn session(&self, right: Right, name: &[u8], state: &State) -> Result<(), Denial> {
        self.session_name(name, state)?;
        let mut from = Some(Vec::new());
        while let Some(key) = from.and_then(|from| state.key_of_session(name, &from)) {
            let permitted = self.roles.iter().find_map(|role| {
                let range = role.permitted_around(right, key)?;
                Some(range.to().map(<[u8]>::to_vec))
            });
            // The user may not know the key, so the text doesn't name it.
            let verb = verb(right);
            let text = format_args!("use this session, because some of its keys need `{verb}`");
            from = permitted.ok_or_else(|| self.denied(text))?;
        }
        Ok(())
    }

    fn denied(&self, what: fmt::Arguments<'_>) -> Denial {
        Denial::Denied(match &self.user {
            Some(user) => {
                format!("{PERMISSION_DENIED}user {user} may not {what}; nothing was done")
            }
            None => format!("{NOT_A_USER} may not {what}; nothing was done: {}", self.advice),
        })
    }
}

/// Decides whether a client may make this request, by the users, roles and sessions in `state`. The
/// permissions must be in force.
pub(crate) fn authorize(
    requester: &Requester,
    request: &RequestBody,
    state: &State,
) -> Result<(), Denial> {
    match request {
        RequestBody::Ping | RequestBody::Status => Ok(()),
        RequestBody::Write(command) => authorize_command(requester, command, state),
        RequestBody::Read { query, .. } | RequestBody::Scan { query, .. } => {
            authorize_query(requester, query, state)
        }
        RequestBody::Watch { keys, .. } => {
            requester.keys(Right::Read, &WatchQuery::decode(keys)?.keys)
        }
        RequestBody::Log(_) | RequestBody::Snapshots | RequestBody::SnapshotPiece { .. } => {
            match requester.is_node {
                true => Ok(()),
                false => requester.admin("read logs and snapshots"),
            }
        }
        RequestBody::Transfer(_) => requester.admin("transfer leadership"),
        RequestBody::TakeSnapshot => requester.admin("take snapshots"),
        RequestBody::ChangeMembers { .. } => requester.admin("change the members"),
    }
}

fn authorize_command(requester: &Requester, command: &[u8], state: &State) -> Result<(), Denial> {
    if PermissionChange::is_kind_of(command) {
        return requester.admin("change users and roles");
    }
    let command = Command::decode(command)?;
    match &command {
        Command::Change { operation, .. } => authorize_operation(requester, operation)?,
        Command::Transact { transaction, .. } => {
            authorize_transaction(requester, transaction, state)?;
        }
        Command::OpenSession { .. } | Command::CloseSession(_) => {}
    }
    // A transaction may have no keys.
    requester.any_user("write")?;
    command.session_name().map_or(Ok(()), |name| requester.session(Right::Write, name, state))
}

fn authorize_transaction(
    requester: &Requester,
    transaction: &Transaction<'_>,
    state: &State,
) -> Result<(), Denial> {
    for Condition { key, operand, .. } in transaction.conditions() {
        match operand {
            Comparand::Range { to, .. } => {
                requester.keys(Right::Read, &KeyRange::between(key, to))?;
            }
            Comparand::SessionOpened(_) => requester.session_name(key, state)?,
            Comparand::Value(_)
            | Comparand::Number(_)
            | Comparand::Version(_)
            | Comparand::ModIndex(_)
            | Comparand::State { .. } => requester.key(Right::Read, key)?,
        }
    }
    for action in transaction.actions(true).chain(transaction.actions(false)) {
        match action {
            Action::Get { key } => requester.key(Right::Read, key)?,
            Action::Change(operation) | Action::Attempt(operation) => {
                authorize_operation(requester, &operation)?;
            }
            Action::Replace { key, .. } => requester.key(Right::Write, key)?,
            Action::PutWithSession { key, session, .. } => {
                requester.key(Right::Write, key)?;
                requester.session(Right::Write, session, state)?;
            }
            Action::DeleteRange { from, to, .. } => {
                requester.keys(Right::Write, &KeyRange::between(from, to))?;
            }
            Action::Nested(nested) => authorize_transaction(requester, &nested, state)?,
        }
    }
    Ok(())
}

fn authorize_operation(requester: &Requester, operation: &Operation<'_>) -> Result<(), Denial> {
    match operation {
        Operation::Put { key, .. }
        | Operation::PutFor { key, .. }
        | Operation::Delete { key }
        | Operation::SetLifetime { key, .. } => requester.key(Right::Write, key),
        // The answers to these tell the value.
        Operation::CompareAndSwap { key, .. } | Operation::Increment { key, .. } => {
            requester.key(Right::Write, key)?;
            requester.key(Right::Read, key)
        }
    }
}

fn authorize_query(requester: &Requester, query: &[u8], state: &State) -> Result<(), Denial> {
    if NodeQuestion::is_kind_of(query) {
        return match NodeQuestion::decode(query)? {
            NodeQuestion::Events { .. } => requester.admin("read the events of nodes"),
            NodeQuestion::LogLevels { .. } => requester.admin("change what nodes log"),
            NodeQuestion::Clients => requester.admin("list the clients of nodes"),
        };
    }
    if Permissions::is_query(query) {
        return requester.admin("list users and roles");
    }
    if UserQuery::is_kind_of(query) {
        return Ok(());
    }
    if let Ok(lookup) = Lookup::decode(query) {
        return lookup.keys.iter().try_for_each(|key| requester.key(Right::Read, key));
    }
    if Inspection::is_kind_of(query) {
        let Inspection { ranges, sessions } = Inspection::decode(query)?;
        requester.any_user("inspect keys and sessions")?;
        ranges.iter().try_for_each(|range| requester.keys(Right::Read, &range.range()))?;
        return sessions.iter().try_for_each(|name| requester.session(Right::Read, name, state));
    }
    match Query::decode(query)? {
        Query::Get { keys } => keys.iter().try_for_each(|key| requester.key(Right::Read, key)),
        Query::Scan(scan) => requester.keys(Right::Read, &scan.range()),
        Query::Lifetime { key } => requester.key(Right::Read, key),
        Query::Session { name } => requester.session_name(name, state),
        Query::Outcome { name, .. } => requester.session_answers(name, state),
        Query::Sessions { .. } => requester.admin("list sessions"),
    }
}

/// Whether this is a session in which `raft-gate` numbers its own requests. It sends those of one user
/// after another in it, so it can't have an owner. Its name has 64 random bits that only admins learn.
fn is_of_gate(name: &[u8]) -> bool {
    let rest = name.strip_prefix(b"gate-etcd-").or_else(|| name.strip_prefix(b"gate-"));
    let random = rest.and_then(|rest| rest.split(|byte| *byte == b'-').next());
    random.is_some_and(|it| it.len() == 16 && it.iter().all(u8::is_ascii_hexdigit))
}

impl From<Malformed> for Denial {
    fn from(error: Malformed) -> Denial {
        Denial::Malformed(error)
    }
}

const fn verb(right: Right) -> &'static str {
    match right {
        Right::Read => "read",
        Right::Write => "write",
    }
}

/// A key in a text, cut if it is long.
struct Shown<'a>(&'a [u8]);

impl fmt::Display for Shown<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let shown = &self.0[..self.0.len().min(SHOWN_BYTES)];
        let more = if shown.len() < self.0.len() { "..." } else { "" };
        write!(f, "\"{}{more}\"", shown.escape_ascii())
    }
}
