//! Who a client is, and which rights its roles give it.

use std::sync::Arc;

use raft_model::Malformed;
use raft_state::machine::command::Envelope;
use raft_state::machine::sessions::GATE_SESSION_PREFIX;
use raft_state::machine::state::Common;
use raft_state::machine::users::{
    KeyRange, Permissions, Privilege, Right, Role, TokenHash, UserCommand,
};

use super::denial::{Denial, Forbidden, ShownKey, verb};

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
    /// It wants to act as another user, which it does while it is an admin. Otherwise it is nobody.
    OnBehalf {
        /// Who it is itself.
        proved: Box<Identity>,
        /// The name of the other user, who may not exist.
        user: String,
    },
}

/// A client, as the users and roles of the cluster know it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Requester {
    /// The name of its user, if there is such a user.
    user: Option<String>,
    roles: Vec<Arc<Role>>,
    is_node: bool,
    /// What a client that isn't a user can do about it.
    advice: &'static str,
}

/// Why a request isn't authorized.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum AuthorizeError {
    /// It can't be read, so nobody knows what it needs.
    Malformed(Malformed),
    /// The client lacks a permission.
    Denied(Denial),
}

impl Identity {
    /// Who the client is itself.
    pub(crate) fn proved(&self) -> &Identity {
        if let Identity::OnBehalf { proved, .. } = self { proved } else { self }
    }
}

impl Requester {
    pub fn new(identity: &Identity, permissions: &Permissions) -> Requester {
        let user = match identity {
            Identity::Unknown | Identity::Node => None,
            Identity::Token(token) => permissions.owner(token),
            Identity::User(name) => Some(name.as_str()),
            Identity::OnBehalf { proved, user } => {
                Requester::new(proved, permissions).is_admin().then_some(user.as_str())
            }
        };
        let is_named = user.is_some();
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
            Identity::OnBehalf { .. } if is_named => "it acts as a user that doesn't exist",
            Identity::OnBehalf { .. } => "only an admin may act as another user",
        };
        Requester { user, roles: roles.unwrap_or_default(), is_node, advice }
    }

    /// The name of its user, if it is one.
    pub fn user(&self) -> Option<&str> {
        self.user.as_deref()
    }

    pub(crate) const fn is_node(&self) -> bool {
        self.is_node
    }

    pub fn into_roles(self) -> Vec<Arc<Role>> {
        self.roles
    }

    /// Like [`Requester::key`], for a caller that needs no reason.
    pub fn permits_key(&self, right: Right, key: &[u8]) -> bool {
        self.roles.iter().any(|role| role.permits_key(right, key))
    }

    pub fn key(&self, right: Right, key: &[u8]) -> Result<(), AuthorizeError> {
        match self.permits_key(right, key) {
            true => Ok(()),
            false => Err(self.denied(Forbidden::Key(right, ShownKey::of(key)))),
        }
    }

    pub fn keys(&self, right: Right, keys: &KeyRange) -> Result<(), AuthorizeError> {
        if self.roles.iter().any(|role| role.permits_range(right, keys)) {
            return Ok(());
        }
        let from = ShownKey::of(keys.from());
        let what = match keys.to() {
            None if keys.from().is_empty() => Forbidden::Other(format!("{} all keys", verb(right))),
            None => Forbidden::KeysFrom(right, from),
            Some(to) => Forbidden::KeysBetween(right, from, ShownKey::of(to)),
        };
        Err(self.denied(what))
    }

    /// The command with this user's name, by which the state machine keeps users out of each other's
    /// sessions. `None` for an admin's closing of a session, which may be anybody's.
    pub fn sign<'a>(&'a self, command: &'a [u8]) -> Option<UserCommand<'a>> {
        let user = self.user()?;
        let decoded = Envelope::of(command).ok()?;
        let opens_shared = decoded.session_name().is_some_and(is_of_gate);
        let is_exempt = self.is_admin() && matches!(decoded, Envelope::Close(_));
        (!is_exempt).then_some(UserCommand::new(user, command, opens_shared))
    }

    pub fn is_admin(&self) -> bool {
        self.roles.iter().any(|role| role.is_admin())
    }

    pub(crate) fn admin(&self, what: &str) -> Result<(), AuthorizeError> {
        match self.is_admin() {
            true => Ok(()),
            false => Err(self.denied(Forbidden::Other(format!("{what}, which needs `admin`")))),
        }
    }

    pub(crate) fn has(&self, privilege: Privilege) -> bool {
        self.roles.iter().any(|role| role.is_admin() || role.has(privilege))
    }

    pub(crate) fn privileged(
        &self,
        privilege: Privilege,
        what: &str,
    ) -> Result<(), AuthorizeError> {
        if self.has(privilege) {
            return Ok(());
        }
        let what = format!("{what}, which needs `{}`", privilege.name());
        Err(self.denied(Forbidden::Other(what)))
    }

    pub fn any_user(&self, what: &str) -> Result<(), AuthorizeError> {
        match self.user {
            Some(_) => Ok(()),
            None => Err(self.denied(Forbidden::Other(what.to_owned()))),
        }
    }

    /// Only the owner of a session and admins learn the answers to its requests.
    pub(crate) fn session_answers(
        &self,
        name: &[u8],
        state: &Common,
    ) -> Result<(), AuthorizeError> {
        self.session_name(name, state)?;
        match state.session_owner(name) {
            Some(owner) if self.user() != Some(owner) && !self.is_admin() => {
                Err(AuthorizeError::Denied(Denial::ForeignSession))
            }
            _ => Ok(()),
        }
    }

    /// A name that begins with a user's name and `/` is reserved for that user. Of other sessions,
    /// every user may learn whether they are open: the clients of a lock need that.
    pub fn session_name(&self, name: &[u8], state: &Common) -> Result<(), AuthorizeError> {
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

    /// Only its name protects a session without an owner, and snapshots have that name. So `backup` alone
    /// must not reach it. Other users who write no key need it for their scripts at a gate.
    pub(crate) fn unowned_session(
        &self,
        command: &[u8],
        state: &Common,
    ) -> Result<(), AuthorizeError> {
        let writes =
            |role: &Arc<Role>| role.is_admin() || role.prefixes(Right::Write).next().is_some();
        if !self.has(Privilege::Backup) || self.roles.iter().any(writes) {
            return Ok(());
        }
        let is_unowned = |name: &[u8]| {
            is_of_gate(name)
                || (state.session(name).is_some() && state.session_owner(name).is_none())
        };
        if Envelope::of(command)?.session_name().is_some_and(is_unowned) {
            let what = "use a session without an owner, having `backup` and no right to write";
            return Err(self.denied(Forbidden::Other(what.to_owned())));
        }
        Ok(())
    }

    /// Decides about a key of a session. Returns a range around it that is permitted, too.
    pub fn session_key(&self, right: Right, key: &[u8]) -> Result<KeyRange, AuthorizeError> {
        self.roles.iter().find_map(|role| role.permitted_around(right, key)).ok_or_else(|| {
            // The user may not know the key, so the text doesn't name it.
            let what = format!("use this session, because some of its keys need `{}`", verb(right));
            self.denied(Forbidden::Other(what))
        })
    }

    fn denied(&self, what: Forbidden) -> AuthorizeError {
        AuthorizeError::Denied(match &self.user {
            Some(user) => Denial::MissingPermission { user: user.clone(), what },
            None => Denial::UnknownUser { what, advice: self.advice },
        })
    }
}

/// Whether this is a session in which `raft-gate` numbers its own requests. It sends those of one user
/// after another in it, so it can't have an owner. Its name has 64 random bits that only admins and
/// the readers of snapshots learn.
fn is_of_gate(name: &[u8]) -> bool {
    const RANDOM_HEX_DIGITS: usize = 16;
    let rest =
        name.strip_prefix(GATE_SESSION_PREFIX.as_bytes()).or_else(|| name.strip_prefix(b"gate-"));
    let random = rest.and_then(|rest| rest.split(|byte| *byte == b'-').next());
    random.is_some_and(|digits| {
        digits.len() == RANDOM_HEX_DIGITS && digits.iter().all(u8::is_ascii_hexdigit)
    })
}

impl From<Malformed> for AuthorizeError {
    fn from(error: Malformed) -> AuthorizeError {
        AuthorizeError::Malformed(error)
    }
}
