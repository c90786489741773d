//! The users and roles of a cluster, which are part of the replicated state.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use raft_model::{ByteReader, DecodeError, Hash128, PutBytes};

use super::change::{
    MAX_ROLES, MAX_TOKENS, MAX_USERS, PermissionChange, PermissionRejection, put_role_names,
    read_role_names, read_token_hash,
};
use super::read_name;
use super::revocations::{MAX_REVOCATIONS, REVOCATIONS_FEATURE_LEVEL, Revocations};
use super::role::{PRIVILEGES_FEATURE_LEVEL, Role};
use super::token::TokenHash;
use crate::machine::fields::read_bounded_u8;

/// The tag of the permissions element in the state hash, which is a sum of per-element hashes.
const HASH_TAG: u8 = 9;

/// The first bytes of the permissions query and of its response.
const QUERY_TAG: u8 = 8;
const RESPONSE_TAG: u8 = 39;

/// The users and roles of a cluster, and whether they are enforced.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Permissions {
    is_enabled: bool,
    roles: BTreeMap<String, Arc<Role>>,
    users: BTreeMap<String, User>,
    /// The user of each token.
    token_owners: BTreeMap<TokenHash, String>,
    revocations: Arc<Revocations>,
}

/// A user of a cluster.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
#[non_exhaustive]
pub struct User {
    /// The names of the user's roles. The user has the union of their permissions.
    pub roles: BTreeSet<String>,
    /// The hashes of the user's tokens.
    pub tokens: BTreeSet<TokenHash>,
}

impl Permissions {
    /// Encodes the query for the users and roles. Decode its response with
    /// [`Permissions::decode_response`].
    #[must_use]
    pub fn query() -> Vec<u8> {
        vec![QUERY_TAG]
    }

    /// Whether an encoded query is [`Permissions::query`].
    #[must_use]
    pub fn is_query(query: &[u8]) -> bool {
        query == [QUERY_TAG]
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

    /// Looks up a user by name.
    #[must_use]
    pub fn user(&self, name: &str) -> Option<&User> {
        self.users.get(name)
    }

    /// The name of the user to whom this token belongs.
    #[must_use]
    pub fn owner(&self, token: &TokenHash) -> Option<&str> {
        self.token_owners.get(token).map(String::as_str)
    }

    /// The roles of a user. `None` if there is no such user.
    #[must_use]
    pub fn user_roles(&self, user: &str) -> Option<Vec<Arc<Role>>> {
        let user = self.users.get(user)?;
        Some(user.roles.iter().filter_map(|name| self.roles.get(name)).cloned().collect())
    }

    /// The revoked certificates. Only a revocation replaces the `Arc`.
    #[doc(hidden)]
    #[must_use]
    pub const fn revocations(&self) -> &Arc<Revocations> {
        &self.revocations
    }

    /// Returns a copy with `change` applied.
    #[doc(hidden)]
    pub fn with_change(
        &self,
        change: &PermissionChange<'_>,
    ) -> Result<Permissions, PermissionRejection> {
        let mut updated = self.clone();
        updated.apply_change(change)?;
        // While permissions are enforced, a change must remove neither the last admin nor the last
        // admin token.
        let (before, after) = (self.admin_status(), updated.admin_status());
        if updated.is_enabled
            && (!after.has_admin || (before.has_admin_token && !after.has_admin_token))
        {
            return Err(PermissionRejection::LastAdmin);
        }
        Ok(updated)
    }

    /// Returns a copy without what a client of this feature level can't decode.
    #[doc(hidden)]
    pub fn for_feature_level(&self, level: u32) -> Permissions {
        let mut stripped = self.clone();
        if level < REVOCATIONS_FEATURE_LEVEL {
            stripped.revocations = Arc::default();
        }
        if level < PRIVILEGES_FEATURE_LEVEL {
            for role in stripped.roles.values_mut() {
                *role = Arc::new(role.without_privileges());
            }
        }
        stripped
    }

    /// The total number of users, roles, tokens and revocations. A change may copy all of them.
    pub(crate) fn item_count(&self) -> usize {
        self.users.len() + self.roles.len() + self.token_owners.len() + self.revocations.len()
    }

    /// Applies `change` in place. A rejection may leave it partially applied, so call this on a
    /// copy.
    fn apply_change(&mut self, change: &PermissionChange<'_>) -> Result<(), PermissionRejection> {
        match change {
            PermissionChange::SetRole { name, role } => {
                self.roles.insert((*name).to_owned(), Arc::new(role.clone()));
            }
            PermissionChange::RemoveRole { name } => {
                if self.users.values().any(|user| user.roles.contains(*name)) {
                    return Err(PermissionRejection::RoleInUse);
                }
                self.roles.remove(*name).ok_or(PermissionRejection::NoSuchRole)?;
            }
            PermissionChange::SetUser { name, roles } => {
                if !roles.iter().all(|role| self.roles.contains_key(*role)) {
                    return Err(PermissionRejection::NoSuchRole);
                }
                let user = self.users.entry((*name).to_owned()).or_default();
                user.roles = roles.iter().map(|role| (*role).to_owned()).collect();
            }
            PermissionChange::RemoveUser { name } => {
                self.users.remove(*name).ok_or(PermissionRejection::NoSuchUser)?;
                self.token_owners.retain(|_, owner| owner != name);
            }
            PermissionChange::AddToken { user, token } => {
                let account = self.users.get_mut(*user).ok_or(PermissionRejection::NoSuchUser)?;
                if self.token_owners.get(token).is_some_and(|owner| owner != user) {
                    return Err(PermissionRejection::TokenInUse);
                }
                account.tokens.insert(*token);
                self.token_owners.insert(*token, (*user).to_owned());
                if account.tokens.len() > usize::from(MAX_TOKENS) {
                    return Err(PermissionRejection::TooMany);
                }
            }
            PermissionChange::RemoveToken { user, token } => {
                let account = self.users.get_mut(*user).ok_or(PermissionRejection::NoSuchUser)?;
                if account.tokens.remove(token) {
                    self.token_owners.remove(token);
                }
            }
            PermissionChange::Enable { by } => {
                let roles = self.user_roles(by).ok_or(PermissionRejection::NoSuchUser)?;
                if !roles.iter().any(|role| role.is_admin()) {
                    return Err(PermissionRejection::NotAdmin);
                }
                self.is_enabled = true;
            }
            PermissionChange::Disable => self.is_enabled = false,
            PermissionChange::RevokeCertificates(added) => {
                let revocations = Arc::make_mut(&mut self.revocations);
                added.iter().for_each(|revocation| revocations.insert(revocation.certificate));
                if revocations.len() > usize::from(MAX_REVOCATIONS) {
                    return Err(PermissionRejection::TooManyRevocations);
                }
            }
        }
        let exceeds_limit =
            self.users.len() > usize::from(MAX_USERS) || self.roles.len() > usize::from(MAX_ROLES);
        if exceeds_limit { Err(PermissionRejection::TooMany) } else { Ok(()) }
    }

    fn admin_status(&self) -> AdminStatus {
        let is_admin = |role: &String| self.roles.get(role).is_some_and(|role| role.is_admin());
        let admins = self.users.values().filter(|user| user.roles.iter().any(is_admin));
        admins.fold(AdminStatus::default(), |status, user| AdminStatus {
            has_admin: true,
            has_admin_token: status.has_admin_token || !user.tokens.is_empty(),
        })
    }

    /// Whether permissions are disabled and there are no users, roles or revocations.
    #[doc(hidden)]
    pub fn is_empty(&self) -> bool {
        !self.is_enabled
            && self.roles.is_empty()
            && self.users.is_empty()
            && self.revocations.is_empty()
    }

    /// The contribution to the state hash. It is 0 for empty permissions, so a cluster that doesn't
    /// use them has the same hash as in earlier versions.
    pub(crate) fn hash_sum(&self) -> u128 {
        if self.is_empty() {
            return 0;
        }
        let mut encoded = Vec::new();
        self.encode(&mut encoded);
        permissions_hash(&encoded)
    }

    /// Appends the encoding to `out`. docs/specs/state-machine.md describes it byte by byte.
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
            put_role_names(user.roles.iter().map(String::as_str), out);
            out.put_u8(user.tokens.len() as u8);
            user.tokens.iter().for_each(|token| out.put_slice(&token.0));
        }
        self.revocations.encode(out);
    }

    /// Decodes the output of [`Permissions::encode`]. Rejects trailing bytes, unsorted or duplicate
    /// names, and states that no sequence of changes can produce.
    pub(crate) fn decode(bytes: &[u8]) -> Result<Permissions, DecodeError> {
        let mut reader = ByteReader::new(bytes);
        let mut permissions =
            Permissions { is_enabled: reader.bool("enabled")?, ..Default::default() };
        for _ in 0..read_count(&mut reader, "roles", MAX_ROLES)? {
            let name = read_name(&mut reader)?;
            if permissions.roles.last_key_value().is_some_and(|(last, _)| last.as_str() >= name) {
                return Err(reader.invalid("role", name.len(), 0));
            }
            permissions.roles.insert(name.to_owned(), Arc::new(Role::decode(&mut reader)?));
        }
        for _ in 0..read_count(&mut reader, "users", MAX_USERS)? {
            let name = read_name(&mut reader)?;
            if permissions.users.last_key_value().is_some_and(|(last, _)| last.as_str() >= name) {
                return Err(reader.invalid("user", name.len(), 0));
            }
            let roles = read_role_names(&mut reader)?;
            if !roles.iter().all(|role| permissions.roles.contains_key(*role)) {
                return Err(reader.invalid("role of a user", 0, 0));
            }
            let roles = roles.into_iter().map(str::to_owned).collect();
            let tokens = permissions.read_tokens(name, &mut reader)?;
            permissions.users.insert(name.to_owned(), User { roles, tokens });
        }
        if reader.offset() < bytes.len() {
            permissions.revocations = Arc::new(Revocations::decode(&mut reader)?);
        }
        reader.finish()?;
        Ok(permissions)
    }

    /// Reads a user's tokens, which must be sorted and must not belong to another user.
    fn read_tokens(
        &mut self,
        user: &str,
        reader: &mut ByteReader<'_>,
    ) -> Result<BTreeSet<TokenHash>, DecodeError> {
        let count = read_bounded_u8(MAX_TOKENS, "tokens", reader)?;
        let mut tokens = BTreeSet::new();
        for _ in 0..count {
            let token = read_token_hash(reader)?;
            let is_in_order = tokens.last().is_none_or(|last| *last < token);
            if !is_in_order || self.token_owners.insert(token, user.to_owned()).is_some() {
                return Err(reader.invalid("token", TokenHash::BYTES, 0));
            }
            tokens.insert(token);
        }
        Ok(tokens)
    }

    /// Appends the response to [`Permissions::query`].
    #[doc(hidden)]
    pub fn encode_response(&self, out: &mut impl PutBytes) {
        out.put_u8(RESPONSE_TAG);
        self.encode(out);
    }

    /// Decodes the response to [`Permissions::query`].
    pub fn decode_response(response: &[u8]) -> Result<Permissions, DecodeError> {
        match response.split_first() {
            Some((&RESPONSE_TAG, encoded)) => {
                Permissions::decode(encoded).map_err(|error| error.shifted(1))
            }
            other => {
                let found = other.map_or(0, |(tag, _)| u64::from(*tag));
                Err(DecodeError::Invalid { field: "answer", offset: 0, found })
            }
        }
    }
}

/// Whether any user could still change users and roles while they are enforced.
#[derive(Clone, Copy, Debug, Default)]
struct AdminStatus {
    has_admin: bool,
    has_admin_token: bool,
}

/// Hashes the encoded users and roles as an element of the state hash.
pub(crate) fn permissions_hash(encoded: &[u8]) -> u128 {
    Hash128::element(HASH_TAG).bytes(encoded).finish()
}

fn read_count(
    reader: &mut ByteReader<'_>,
    field: &'static str,
    max: u16,
) -> Result<u16, DecodeError> {
    match reader.u16(field)? {
        count if count <= max => Ok(count),
        found => Err(DecodeError::TooLarge {
            field,
            offset: reader.offset() - 2,
            found: found.into(),
            bound: max.into(),
        }),
    }
}
