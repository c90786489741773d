//! Who may do what: the users and roles of a cluster. They are a part of the replicated state.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use raft_model::{ByteReader, Hash128, Malformed, PutBytes};

use super::change::{
    MAX_ROLES, MAX_TOKENS, MAX_USERS, PermissionChange, PermissionRefusal, put_names, read_name,
    read_names, read_token,
};
use super::role::Role;
use super::token::TokenHash;
use crate::machine::fields::read_up_to;

/// The tag of their element in the state hash.
const ELEMENT: u8 = 9;

/// The first byte of the query for them, and that of its answer.
const QUERY: u8 = 8;
const ANSWER: u8 = 39;

/// The users and roles of a cluster, and whether they are in force.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Permissions {
    is_enabled: bool,
    roles: BTreeMap<String, Arc<Role>>,
    users: BTreeMap<String, User>,
    /// The user of each token.
    owners: BTreeMap<TokenHash, String>,
}

/// A user of a cluster.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
#[non_exhaustive]
pub struct User {
    /// The names of the user's roles. Together they say what the user may do.
    pub roles: BTreeSet<String>,
    /// The hashes of the user's tokens.
    pub tokens: BTreeSet<TokenHash>,
}

impl Permissions {
    /// The query for the users and roles. It is answered with what [`Permissions::decode_answer`]
    /// reads.
    #[must_use]
    pub fn query() -> Vec<u8> {
        vec![QUERY]
    }

    /// Whether an encoded query is [`Permissions::query`].
    #[must_use]
    pub fn is_query(query: &[u8]) -> bool {
        query == [QUERY]
    }

    /// Whether users may only do what their roles permit. Otherwise everybody may do everything.
    #[must_use]
    pub const fn is_enabled(&self) -> bool {
        self.is_enabled
    }

    /// The roles by name.
    pub fn roles(&self) -> impl ExactSizeIterator<Item = (&str, &Arc<Role>)> {
        self.roles.iter().map(|(name, role)| (name.as_str(), role))
    }

    /// The users by name.
    pub fn users(&self) -> impl ExactSizeIterator<Item = (&str, &User)> {
        self.users.iter().map(|(name, user)| (name.as_str(), user))
    }

    /// The user of this name.
    #[must_use]
    pub fn user(&self, name: &str) -> Option<&User> {
        self.users.get(name)
    }

    /// The name of the user to whom this token belongs.
    #[must_use]
    pub fn owner(&self, token: &TokenHash) -> Option<&str> {
        self.owners.get(token).map(String::as_str)
    }

    /// The roles of a user. `None` if there is no such user.
    #[must_use]
    pub fn roles_of(&self, user: &str) -> Option<Vec<Arc<Role>>> {
        let user = self.users.get(user)?;
        Some(user.roles.iter().filter_map(|name| self.roles.get(name)).cloned().collect())
    }

    /// The users and roles after a change.
    #[doc(hidden)]
    pub fn changed(&self, change: &PermissionChange<'_>) -> Result<Permissions, PermissionRefusal> {
        let mut changed = self.clone();
        changed.carry_out(change)?;
        let (before, after) = (self.admins(), changed.admins());
        if changed.is_enabled && (!after.exist || (before.have_token && !after.have_token)) {
            return Err(PermissionRefusal::LastAdmin);
        }
        Ok(changed)
    }

    /// A copy without privileges, which clients before version 0.8 can't read.
    #[doc(hidden)]
    pub fn unprivileged(&self) -> Permissions {
        let mut plain = self.clone();
        for role in plain.roles.values_mut() {
            *role = Arc::new(role.unprivileged());
        }
        plain
    }

    /// How many users, roles and tokens there are. Each change copies them.
    pub(crate) fn size(&self) -> usize {
        self.users.len() + self.roles.len() + self.owners.len()
    }

    fn carry_out(&mut self, change: &PermissionChange<'_>) -> Result<(), PermissionRefusal> {
        match change {
            PermissionChange::SetRole { name, role } => {
                self.roles.insert((*name).to_owned(), Arc::new(role.clone()));
            }
            PermissionChange::RemoveRole { name } => {
                if self.users.values().any(|user| user.roles.contains(*name)) {
                    return Err(PermissionRefusal::RoleInUse);
                }
                self.roles.remove(*name).ok_or(PermissionRefusal::NoSuchRole)?;
            }
            PermissionChange::SetUser { name, roles } => {
                if !roles.iter().all(|role| self.roles.contains_key(*role)) {
                    return Err(PermissionRefusal::NoSuchRole);
                }
                let user = self.users.entry((*name).to_owned()).or_default();
                user.roles = roles.iter().map(|role| (*role).to_owned()).collect();
            }
            PermissionChange::RemoveUser { name } => {
                self.users.remove(*name).ok_or(PermissionRefusal::NoSuchUser)?;
                self.owners.retain(|_, owner| owner != name);
            }
            PermissionChange::AddToken { user, token } => {
                let found = self.users.get_mut(*user).ok_or(PermissionRefusal::NoSuchUser)?;
                if self.owners.get(token).is_some_and(|owner| owner != user) {
                    return Err(PermissionRefusal::TokenInUse);
                }
                found.tokens.insert(*token);
                self.owners.insert(*token, (*user).to_owned());
                if found.tokens.len() > usize::from(MAX_TOKENS) {
                    return Err(PermissionRefusal::TooMany);
                }
            }
            PermissionChange::RemoveToken { user, token } => {
                let found = self.users.get_mut(*user).ok_or(PermissionRefusal::NoSuchUser)?;
                if found.tokens.remove(token) {
                    self.owners.remove(token);
                }
            }
            PermissionChange::Enable { by } => {
                let roles = self.roles_of(by).ok_or(PermissionRefusal::NoSuchUser)?;
                if !roles.iter().any(|role| role.is_admin()) {
                    return Err(PermissionRefusal::NotAdmin);
                }
                self.is_enabled = true;
            }
            PermissionChange::Disable => self.is_enabled = false,
        }
        let is_full =
            self.users.len() > usize::from(MAX_USERS) || self.roles.len() > usize::from(MAX_ROLES);
        if is_full { Err(PermissionRefusal::TooMany) } else { Ok(()) }
    }

    fn admins(&self) -> Admins {
        let is_admin = |role: &String| self.roles.get(role).is_some_and(|role| role.is_admin());
        let admins = self.users.values().filter(|user| user.roles.iter().any(is_admin));
        admins.fold(Admins::default(), |found, user| Admins {
            exist: true,
            have_token: found.have_token || !user.tokens.is_empty(),
        })
    }

    /// Whether the cluster has never had any users or roles, or has none left.
    #[doc(hidden)]
    pub fn is_empty(&self) -> bool {
        !self.is_enabled && self.roles.is_empty() && self.users.is_empty()
    }

    /// Their part of the state hash. 0 if there are none, so a cluster that doesn't use them has the
    /// hash that it had in earlier versions.
    pub(crate) fn sum(&self) -> u128 {
        if self.is_empty() {
            return 0;
        }
        let mut encoded = Vec::new();
        self.encode(&mut encoded);
        element(&encoded)
    }

    /// Appends the encoding to `out`. docs/state-machine.md describes it byte by byte.
    pub(crate) fn encode(&self, out: &mut impl PutBytes) {
        out.put_bool(self.is_enabled);
        out.put_u16_le(self.roles.len() as u16);
        for (name, role) in &self.roles {
            out.put_short_bytes(name.as_bytes());
            role.encode(out);
        }
        out.put_u16_le(self.users.len() as u16);
        for (name, user) in &self.users {
            out.put_short_bytes(name.as_bytes());
            put_names(user.roles.iter().map(String::as_str), out);
            out.put_u8(user.tokens.len() as u8);
            user.tokens.iter().for_each(|token| out.put_slice(&token.0));
        }
    }

    /// Reads what [`Permissions::encode`] wrote; nothing may follow it. Only what changes can lead to
    /// is accepted.
    pub(crate) fn decode(bytes: &[u8]) -> Result<Permissions, Malformed> {
        let mut reader = ByteReader::new(bytes);
        let mut read = Permissions { is_enabled: reader.bool("enabled")?, ..Default::default() };
        for _ in 0..read_count(&mut reader, "roles", MAX_ROLES)? {
            let name = read_name(&mut reader)?;
            if read.roles.last_key_value().is_some_and(|(last, _)| last.as_str() >= name) {
                return Err(reader.invalid("role", name.len(), 0));
            }
            read.roles.insert(name.to_owned(), Arc::new(Role::decode(&mut reader)?));
        }
        for _ in 0..read_count(&mut reader, "users", MAX_USERS)? {
            let name = read_name(&mut reader)?;
            if read.users.last_key_value().is_some_and(|(last, _)| last.as_str() >= name) {
                return Err(reader.invalid("user", name.len(), 0));
            }
            let roles = read_names(&mut reader)?;
            if !roles.iter().all(|role| read.roles.contains_key(*role)) {
                return Err(reader.invalid("role of a user", 0, 0));
            }
            let roles = roles.into_iter().map(str::to_owned).collect();
            let tokens = read.read_tokens(name, &mut reader)?;
            read.users.insert(name.to_owned(), User { roles, tokens });
        }
        reader.finish()?;
        Ok(read)
    }

    /// Reads the tokens of a user, which come in order and belong to nobody else.
    fn read_tokens(
        &mut self,
        user: &str,
        reader: &mut ByteReader<'_>,
    ) -> Result<BTreeSet<TokenHash>, Malformed> {
        let count = read_up_to(MAX_TOKENS, "tokens", reader)?;
        let mut tokens = BTreeSet::new();
        for _ in 0..count {
            let token = read_token(reader)?;
            let is_in_order = tokens.last().is_none_or(|last| *last < token);
            if !is_in_order || self.owners.insert(token, user.to_owned()).is_some() {
                return Err(reader.invalid("token", TokenHash::BYTES, 0));
            }
            tokens.insert(token);
        }
        Ok(tokens)
    }

    /// Appends the answer to [`Permissions::query`].
    #[doc(hidden)]
    pub fn encode_answer(&self, out: &mut impl PutBytes) {
        out.put_u8(ANSWER);
        self.encode(out);
    }

    /// Reads the answer to [`Permissions::query`].
    pub fn decode_answer(answer: &[u8]) -> Result<Permissions, Malformed> {
        match answer.split_first() {
            Some((&ANSWER, encoded)) => {
                Permissions::decode(encoded).map_err(|error| error.shifted(1))
            }
            other => {
                let found = other.map_or(0, |(kind, _)| u64::from(*kind));
                Err(Malformed::Invalid { field: "answer", offset: 0, found })
            }
        }
    }
}

/// Whether anybody can change users and roles while they are in force.
#[derive(Clone, Copy, Debug, Default)]
struct Admins {
    exist: bool,
    have_token: bool,
}

/// The hash of the element with these encoded users and roles.
pub(crate) fn element(encoded: &[u8]) -> u128 {
    Hash128::element(ELEMENT).bytes(encoded).finish()
}

fn read_count(
    reader: &mut ByteReader<'_>,
    field: &'static str,
    bound: u16,
) -> Result<u16, Malformed> {
    match reader.u16(field)? {
        count if count <= bound => Ok(count),
        found => Err(Malformed::TooLarge {
            field,
            offset: reader.offset() - 2,
            found: found.into(),
            bound: bound.into(),
        }),
    }
}
