//! A client's identity, and the permission checks against its roles.

use std::sync::Arc;

use raft_model::{AnonymousClients, DecodeError};
use raft_state::machine::command::Envelope;
use raft_state::machine::sessions::GATE_SESSION_PREFIX;
use raft_state::machine::state::CommonState;
use raft_state::machine::users::{
    AccessRight, KeyRange, Permissions, Privilege, Role, TokenHash, UserCommand,
};

use super::denial::{Denial, DeniedAction, DisplayKey, right_verb};

/// How a client has authenticated.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub enum ClientIdentity {
    /// The client presented no credentials.
    #[default]
    Anonymous,
    /// The client sent a token.
    Token(TokenHash),
    /// The client's certificate names this user.
    User(String),
    /// The client has a node certificate: it is a node that fetches lost data.
    Node,
    /// The client acts on behalf of another user. This works only while it is an admin; otherwise
    /// it has no user.
    OnBehalfOf {
        /// The client's own identity.
        authenticated: Box<ClientIdentity>,
        /// The name of the other user, who may not exist.
        user: String,
    },
    /// The client is a gate, and passes on the requests of clients that haven't logged in.
    Gate {
        /// The gate's own identity.
        authenticated: Box<ClientIdentity>,
        /// Which of its rights they get.
        clients: AnonymousClients,
    },
}

/// A client's identity, resolved to a user and its roles.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Requester {
    /// The user name, if that user exists.
    user: Option<String>,
    roles: Vec<Arc<Role>>,
    is_node: bool,
    /// Advice for a client that isn't authenticated as a user.
    advice: &'static str,
}

/// Why a request isn't authorized.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum AuthorizeError {
    /// The request can't be decoded, so the permissions that it needs are unknown.
    Malformed(DecodeError),
    /// The client lacks a permission.
    Denied(Denial),
}

impl ClientIdentity {
    /// Adds what a gate has said about its clients. That matters only if the gate may be a user.
    #[must_use]
    pub fn with_anonymous_clients(self, clients: Option<&AnonymousClients>) -> ClientIdentity {
        match (&self, clients) {
            (ClientIdentity::Token(_) | ClientIdentity::User(_), Some(clients)) => {
                ClientIdentity::Gate { authenticated: Box::new(self), clients: clients.clone() }
            }
            _ => self,
        }
    }

    /// The client's own identity, even if it acts on behalf of others.
    pub(crate) fn authenticated(&self) -> &ClientIdentity {
        match self {
            ClientIdentity::OnBehalfOf { authenticated, .. }
            | ClientIdentity::Gate { authenticated, .. } => authenticated,
            _ => self,
        }
    }

    /// The listen address of a gate whose anonymous clients get all of its rights.
    pub(crate) fn unrestricted_gate(&self) -> Option<&str> {
        match self {
            ClientIdentity::Gate { clients: AnonymousClients::Unrestricted { gate }, .. } => {
                Some(gate)
            }
            _ => None,
        }
    }
}

impl Requester {
    pub fn new(identity: &ClientIdentity, permissions: &Permissions) -> Requester {
        let user = match identity {
            ClientIdentity::Anonymous | ClientIdentity::Node => None,
            ClientIdentity::Token(token) => permissions.owner(token),
            ClientIdentity::User(name) => Some(name.as_str()),
            ClientIdentity::OnBehalfOf { authenticated, user } => {
                Requester::new(authenticated, permissions).is_admin().then_some(user.as_str())
            }
            ClientIdentity::Gate { authenticated, clients } => {
                let gate = Requester::new(authenticated, permissions);
                if !gate.is_admin() || *clients != AnonymousClients::NeverAdmin {
                    return gate;
                }
                None
            }
        };
        let has_user_name = user.is_some();
        let user_and_roles =
            user.and_then(|user| Some((user.to_owned(), permissions.user_roles(user)?)));
        let (user, roles) = user_and_roles.unzip();
        let is_node = *identity == ClientIdentity::Node;
        let advice = match identity {
            ClientIdentity::Anonymous | ClientIdentity::Node => {
                "connect with a user's token or certificate"
            }
            ClientIdentity::Token(_) => {
                "no user has this token, which was removed or is of another cluster; `raft-ctl \
                 user token` creates a new one"
            }
            ClientIdentity::User(_) => "the cluster has no user with the name in the certificate",
            ClientIdentity::OnBehalfOf { .. } if has_user_name => {
                "it acts as a user that doesn't exist"
            }
            ClientIdentity::OnBehalfOf { .. } => "only an admin may act as another user",
            ClientIdentity::Gate { .. } => "log in at the gate, because its own user is an admin",
        };
        Requester { user, roles: roles.unwrap_or_default(), is_node, advice }
    }

    /// The user name, if the client is authenticated as a user.
    pub fn user(&self) -> Option<&str> {
        self.user.as_deref()
    }

    pub(crate) const fn is_node(&self) -> bool {
        self.is_node
    }

    pub fn into_roles(self) -> Vec<Arc<Role>> {
        self.roles
    }

    /// Like [`Requester::check_key`], for a caller that doesn't need the error.
    #[inline]
    pub fn permits_key(&self, right: AccessRight, key: &[u8]) -> bool {
        self.roles.iter().any(|role| role.permits_key(right, key))
    }

    #[inline]
    pub fn check_key(&self, right: AccessRight, key: &[u8]) -> Result<(), AuthorizeError> {
        if self.permits_key(right, key) {
            Ok(())
        } else {
            Err(self.denial_error(DeniedAction::Key(right, DisplayKey::new(key))))
        }
    }

    pub fn check_range(&self, right: AccessRight, keys: &KeyRange) -> Result<(), AuthorizeError> {
        if self.roles.iter().any(|role| role.permits_range(right, keys)) {
            return Ok(());
        }
        let from = DisplayKey::new(keys.start());
        let action = match keys.end() {
            None if keys.start().is_empty() => {
                DeniedAction::Other(format!("{} all keys", right_verb(right)))
            }
            None => DeniedAction::KeysFrom(right, from),
            Some(to) => DeniedAction::KeysBetween(right, from, DisplayKey::new(to)),
        };
        Err(self.denial_error(action))
    }

    /// Tags the command with this user's name, which the state machine uses to keep users out of
    /// each other's sessions. Returns `None` when an admin closes a session, since admins may close
    /// any session.
    pub fn attach_user<'a>(&'a self, command: &'a [u8]) -> Option<UserCommand<'a>> {
        let user = self.user()?;
        let envelope = Envelope::decode(command).ok()?;
        let opens_unowned_session = envelope.session_name().is_some_and(is_gate_session);
        let is_exempt = self.is_admin() && matches!(envelope, Envelope::Close(_));
        (!is_exempt).then_some(UserCommand::new(user, command, opens_unowned_session))
    }

    pub fn is_admin(&self) -> bool {
        self.roles.iter().any(|role| role.is_admin())
    }

    pub(crate) fn require_admin(&self, action: &str) -> Result<(), AuthorizeError> {
        if self.is_admin() {
            Ok(())
        } else {
            Err(self.denial_error(DeniedAction::Other(format!("{action}, which needs `admin`"))))
        }
    }

    pub(crate) fn has_privilege(&self, privilege: Privilege) -> bool {
        self.roles.iter().any(|role| role.is_admin() || role.has_privilege(privilege))
    }

    pub(crate) fn require_privilege(
        &self,
        privilege: Privilege,
        action: &str,
    ) -> Result<(), AuthorizeError> {
        if self.has_privilege(privilege) {
            return Ok(());
        }
        let action = format!("{action}, which needs `{}`", privilege.name());
        Err(self.denial_error(DeniedAction::Other(action)))
    }

    #[inline]
    pub fn require_user(&self, action: &str) -> Result<(), AuthorizeError> {
        match self.user {
            Some(_) => Ok(()),
            None => Err(self.denial_error(DeniedAction::Other(action.to_owned()))),
        }
    }

    /// Checks access to a session's stored responses, which only its owner and admins may read.
    pub(crate) fn check_session_responses(
        &self,
        name: &[u8],
        state: &CommonState,
    ) -> Result<(), AuthorizeError> {
        self.check_session_name(name, state)?;
        match state.session_owner(name) {
            Some(owner) if self.user() != Some(owner) && !self.is_admin() => {
                Err(AuthorizeError::Denied(Denial::ForeignSession))
            }
            _ => Ok(()),
        }
    }

    /// Checks access to a session name. Names that start with `<user>/` are reserved for that user.
    /// Any user may find out whether other sessions are open, since lock clients need that.
    pub fn check_session_name(
        &self,
        name: &[u8],
        state: &CommonState,
    ) -> Result<(), AuthorizeError> {
        self.require_user("use sessions")?;
        // The owner keeps access even if a user that matches the prefix was added later.
        if state.session_owner(name) == self.user() {
            return Ok(());
        }
        let owner = name.iter().position(|byte| *byte == b'/').map(|end| &name[..end]);
        match owner.and_then(|owner| str::from_utf8(owner).ok()) {
            Some(owner)
                if self.user() != Some(owner) && state.permissions().user(owner).is_some() =>
            {
                self.require_admin(&format!("use a session of user {owner}"))
            }
            _ => Ok(()),
        }
    }

    /// Checks access to a session without an owner. Such a session is protected only by its name,
    /// which appears in snapshots, so the `backup` privilege alone must not grant access. Other
    /// read-only users need such sessions to run scripts through the gate.
    pub(crate) fn check_unowned_session(
        &self,
        name: &[u8],
        state: &CommonState,
    ) -> Result<(), AuthorizeError> {
        let can_write = |role: &Arc<Role>| {
            role.is_admin() || role.prefixes(AccessRight::Write).next().is_some()
        };
        if !self.has_privilege(Privilege::Backup) || self.roles.iter().any(can_write) {
            return Ok(());
        }
        if is_gate_session(name)
            || (state.session(name).is_some() && state.session_owner(name).is_none())
        {
            let action = "use a session without an owner, because the user has `backup` but no \
                          write permission";
            return Err(self.denial_error(DeniedAction::Other(action.to_owned())));
        }
        Ok(())
    }

    /// Checks access to a key that belongs to a session. Returns a surrounding range that is also
    /// permitted.
    pub fn check_session_key(
        &self,
        right: AccessRight,
        key: &[u8],
    ) -> Result<KeyRange, AuthorizeError> {
        self.roles.iter().find_map(|role| role.permitted_range(right, key)).ok_or_else(|| {
            // The user may not know the key, so the message omits it.
            let action =
                format!("use this session, because some of its keys need `{}`", right_verb(right));
            self.denial_error(DeniedAction::Other(action))
        })
    }

    fn denial_error(&self, action: DeniedAction) -> AuthorizeError {
        AuthorizeError::Denied(match &self.user {
            Some(user) => Denial::MissingPermission { user: user.clone(), action },
            None => Denial::UnknownUser { action, advice: self.advice },
        })
    }
}

/// Whether `raft-gate` uses this session to sequence its own requests. It carries the requests of
/// different users, so it can't have an owner. Its name contains 64 random bits that only admins
/// and snapshot readers can learn.
fn is_gate_session(name: &[u8]) -> bool {
    const RANDOM_HEX_DIGITS: usize = 16;
    // `GATE_SESSION_PREFIX` is for the sessions of etcd clients, and "gate-" for those of Redis
    // clients.
    let rest =
        name.strip_prefix(GATE_SESSION_PREFIX.as_bytes()).or_else(|| name.strip_prefix(b"gate-"));
    let random_part = rest.and_then(|rest| rest.split(|byte| *byte == b'-').next());
    random_part.is_some_and(|digits| {
        digits.len() == RANDOM_HEX_DIGITS && digits.iter().all(u8::is_ascii_hexdigit)
    })
}

impl From<DecodeError> for AuthorizeError {
    fn from(error: DecodeError) -> AuthorizeError {
        AuthorizeError::Malformed(error)
    }
}
