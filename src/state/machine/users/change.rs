//! The commands that change users and roles, and their responses.

use std::collections::BTreeSet;

use raft_model::names::read_name;
use raft_model::{ByteReader, DecodeError, PermissionEntries, PutBytes};

use super::revocations::{MAX_REVOCATIONS, REVOCATIONS_FEATURE_LEVEL, Revocation};
use super::role::Role;
use super::token::TokenHash;
use crate::machine::fields::{read_bounded_u8, reader_after_tag};

/// The maximum number of users in a cluster.
pub const MAX_USERS: u16 = 1024;

/// The maximum number of roles in a cluster.
pub const MAX_ROLES: u16 = 256;

/// The maximum number of roles per user.
pub const MAX_ROLES_PER_USER: u8 = 16;

/// The maximum number of tokens per user.
pub const MAX_TOKENS: u8 = 8;

/// The feature level from which a snapshot may have users and roles.
pub const PERMISSIONS_LEVEL: u32 = 4;

/// The first bytes of the command and of its response.
const COMMAND_TAG: u8 = 9;
const RESPONSE_TAG: u8 = 18;

// The second byte of a command, which gives the kind of change.
const SET_ROLE: u8 = 1;
const REMOVE_ROLE: u8 = 2;
const SET_USER: u8 = 3;
const REMOVE_USER: u8 = 4;
const ADD_TOKEN: u8 = 5;
const REMOVE_TOKEN: u8 = 6;
const ENABLE: u8 = 7;
const DISABLE: u8 = 8;
const REVOKE_CERTIFICATES: u8 = 9;

const _: () = assert!(
    PermissionEntries::ENABLE_PREFIX[0] == COMMAND_TAG
        && PermissionEntries::ENABLE_PREFIX[1] == ENABLE,
    "the log must recognize the entries that enable permissions"
);

/// A change to the users, the roles or their enforcement, borrowed from its encoding.
///
/// If the outcome of a change is unknown, check the users and roles before retrying. Otherwise the
/// retry may undo a concurrent change, or report an already removed item as missing.
///
/// It is sent like a [`Command`](crate::kv::Command).
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum PermissionChange<'a> {
    /// Creates a role, or replaces its permissions.
    SetRole {
        /// The name of the role.
        name: &'a str,
        /// The role's permissions.
        role: Role,
    },
    /// Removes a role that no user has.
    RemoveRole {
        /// The name of the role.
        name: &'a str,
    },
    /// Creates a user, or replaces the user's roles.
    SetUser {
        /// The name of the user.
        name: &'a str,
        /// The names of the user's roles.
        roles: BTreeSet<&'a str>,
    },
    /// Removes a user, with all tokens.
    RemoveUser {
        /// The name of the user.
        name: &'a str,
    },
    /// Adds a token with which clients can authenticate as this user.
    AddToken {
        /// The name of the user.
        user: &'a str,
        /// The hash of the token.
        token: TokenHash,
    },
    /// Removes a token of a user.
    RemoveToken {
        /// The name of the user.
        user: &'a str,
        /// The hash of the token.
        token: TokenHash,
    },
    /// Enables access control: users may do only what their roles permit, and unauthenticated
    /// clients nothing. The request must come from the user `by`, who must be an admin.
    Enable {
        /// The name of the user.
        by: &'a str,
    },
    /// Disables access control, so that every client may do everything. Users and roles are kept.
    Disable,
    /// Makes all nodes reject these certificates, even while access control is disabled.
    #[doc(hidden)]
    RevokeCertificates(Vec<Revocation<'a>>),
}

/// The reason why a permission change was rejected.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum PermissionRejection {
    /// There is no user of this name.
    #[error("there is no such user; nothing was changed")]
    NoSuchUser,
    /// There is no role of this name.
    #[error("there is no such role; nothing was changed")]
    NoSuchRole,
    /// The role is still assigned to users.
    #[error("users have this role; nothing was changed: give them other roles first")]
    RoleInUse,
    /// The limit on users, roles or tokens is reached.
    #[error(
        "limit reached: a cluster has at most {MAX_USERS} users and {MAX_ROLES} roles, and a \
         user at most {MAX_TOKENS} tokens; nothing was changed"
    )]
    TooMany,
    /// The token belongs to another user.
    #[error("the token belongs to another user; nothing was changed: create a new one")]
    TokenInUse,
    /// The user isn't an admin.
    #[error("the user has no role with `admin`; nothing was changed")]
    NotAdmin,
    /// Permissions are enabled, and the change would lock out all admins.
    #[error(
        "this would leave no admin, or no admin with a token; nothing was changed: first give \
         another user an admin role and a token"
    )]
    LastAdmin,
    /// The limit on revoked certificates is reached.
    #[error(
        "limit reached: the log revokes at most {MAX_REVOCATIONS} certificates; nothing was \
         changed: use revoked.pem, or rotate the CA"
    )]
    TooManyRevocations,
}

impl PermissionRejection {
    /// All rejections, ordered by their code in a response, which starts at 1.
    const ALL: &[PermissionRejection] = &[
        PermissionRejection::NoSuchUser,
        PermissionRejection::NoSuchRole,
        PermissionRejection::RoleInUse,
        PermissionRejection::TooMany,
        PermissionRejection::TokenInUse,
        PermissionRejection::NotAdmin,
        PermissionRejection::LastAdmin,
        PermissionRejection::TooManyRevocations,
    ];

    /// The rejection's name in JSON.
    #[must_use]
    pub const fn name(&self) -> &'static str {
        match self {
            PermissionRejection::NoSuchUser => "no_such_user",
            PermissionRejection::NoSuchRole => "no_such_role",
            PermissionRejection::RoleInUse => "role_in_use",
            PermissionRejection::TooMany => "too_many",
            PermissionRejection::TokenInUse => "token_in_use",
            PermissionRejection::NotAdmin => "not_admin",
            PermissionRejection::LastAdmin => "last_admin",
            PermissionRejection::TooManyRevocations => "too_many_revocations",
        }
    }
}

impl<'a> PermissionChange<'a> {
    /// Whether an encoded command changes users or roles.
    #[must_use]
    pub fn matches_tag(command: &[u8]) -> bool {
        command.first() == Some(&COMMAND_TAG)
    }

    /// The change's name in log listings.
    #[must_use]
    pub const fn name(&self) -> &'static str {
        match self {
            PermissionChange::SetRole { .. } => "role_set",
            PermissionChange::RemoveRole { .. } => "role_rm",
            PermissionChange::SetUser { .. } => "user_add",
            PermissionChange::RemoveUser { .. } => "user_rm",
            PermissionChange::AddToken { .. } => "token_add",
            PermissionChange::RemoveToken { .. } => "token_rm",
            PermissionChange::Enable { .. } => "permissions_on",
            PermissionChange::Disable => "permissions_off",
            PermissionChange::RevokeCertificates(_) => "tls_revoke",
        }
    }

    /// The feature level that the cluster needs for this change.
    #[doc(hidden)]
    #[must_use]
    pub const fn required_feature_level(&self) -> u32 {
        match self {
            PermissionChange::RevokeCertificates(_) => REVOCATIONS_FEATURE_LEVEL,
            _ => PERMISSIONS_LEVEL,
        }
    }

    /// The user or role that is changed, or the admin who turns permissions on.
    #[must_use]
    pub const fn subject(&self) -> Option<&'a str> {
        match self {
            PermissionChange::SetRole { name, .. }
            | PermissionChange::RemoveRole { name }
            | PermissionChange::SetUser { name, .. }
            | PermissionChange::RemoveUser { name }
            | PermissionChange::AddToken { user: name, .. }
            | PermissionChange::RemoveToken { user: name, .. }
            | PermissionChange::Enable { by: name } => Some(name),
            PermissionChange::Disable | PermissionChange::RevokeCertificates(_) => None,
        }
    }

    /// Appends the encoding to `out`. docs/specs/state-machine.md describes it byte by byte.
    ///
    /// Names and counts aren't validated here: [`PermissionChange::decode`] rejects invalid ones.
    ///
    /// # Panics
    ///
    /// Panics if a name or prefix is longer than 255 bytes, or a list has more than 255 items.
    pub fn encode(&self, out: &mut impl PutBytes) {
        out.put_u8(COMMAND_TAG);
        out.put_u8(match self {
            PermissionChange::SetRole { .. } => SET_ROLE,
            PermissionChange::RemoveRole { .. } => REMOVE_ROLE,
            PermissionChange::SetUser { .. } => SET_USER,
            PermissionChange::RemoveUser { .. } => REMOVE_USER,
            PermissionChange::AddToken { .. } => ADD_TOKEN,
            PermissionChange::RemoveToken { .. } => REMOVE_TOKEN,
            PermissionChange::Enable { .. } => ENABLE,
            PermissionChange::Disable => DISABLE,
            PermissionChange::RevokeCertificates(_) => REVOKE_CERTIFICATES,
        });
        if let Some(name) = self.subject() {
            out.put_short_bytes(name.as_bytes());
        }
        match self {
            PermissionChange::SetRole { role, .. } => role.encode(out),
            PermissionChange::SetUser { roles, .. } => put_role_names(roles.iter().copied(), out),
            PermissionChange::AddToken { token, .. }
            | PermissionChange::RemoveToken { token, .. } => out.put_slice(&token.0),
            PermissionChange::RevokeCertificates(revocations) => {
                out.put_u8(u8::try_from(revocations.len()).expect("at most 255 revocations"));
                revocations.iter().for_each(|revocation| revocation.encode(out));
            }
            PermissionChange::RemoveRole { .. }
            | PermissionChange::RemoveUser { .. }
            | PermissionChange::Enable { .. }
            | PermissionChange::Disable => {}
        }
    }

    /// Decodes the output of [`PermissionChange::encode`]. Rejects trailing bytes.
    pub fn decode(bytes: &'a [u8]) -> Result<PermissionChange<'a>, DecodeError> {
        let mut reader = reader_after_tag(COMMAND_TAG, "operation", bytes)?;
        let change = PermissionChange::read(&mut reader)?;
        reader.finish()?;
        Ok(change)
    }

    /// Returns the payload of an entry that has this encoded change, and names its author.
    #[doc(hidden)]
    #[must_use]
    pub fn encode_entry(command: &[u8], author: &str) -> Vec<u8> {
        let mut payload = command.to_vec();
        payload.put_short_bytes(author.as_bytes());
        payload
    }

    /// Decodes an entry's payload: a change, and perhaps its author. Only the leader can add the
    /// author, because a client's command must pass [`PermissionChange::decode`].
    #[doc(hidden)]
    pub fn decode_entry(
        payload: &'a [u8],
    ) -> Result<(PermissionChange<'a>, Option<&'a str>), DecodeError> {
        let mut reader = reader_after_tag(COMMAND_TAG, "operation", payload)?;
        let change = PermissionChange::read(&mut reader)?;
        let has_author = reader.offset() < payload.len();
        let author = has_author.then(|| read_name(&mut reader)).transpose()?;
        reader.finish()?;
        Ok((change, author))
    }

    fn read(reader: &mut ByteReader<'a>) -> Result<PermissionChange<'a>, DecodeError> {
        let kind = reader.u8("change")?;
        if kind == DISABLE {
            return Ok(PermissionChange::Disable);
        }
        if kind == REVOKE_CERTIFICATES {
            let revocations = (0..reader.u8("revocations")?).map(|_| Revocation::decode(reader));
            return revocations.collect::<Result<_, _>>().map(PermissionChange::RevokeCertificates);
        }
        if !(SET_ROLE..=ENABLE).contains(&kind) {
            return Err(reader.invalid("change", 1, u64::from(kind)));
        }
        let name = read_name(reader)?;
        Ok(match kind {
            SET_ROLE => PermissionChange::SetRole { name, role: Role::decode(reader)? },
            REMOVE_ROLE => PermissionChange::RemoveRole { name },
            SET_USER => PermissionChange::SetUser { name, roles: read_role_names(reader)? },
            REMOVE_USER => PermissionChange::RemoveUser { name },
            ADD_TOKEN => PermissionChange::AddToken { user: name, token: read_token_hash(reader)? },
            REMOVE_TOKEN => {
                PermissionChange::RemoveToken { user: name, token: read_token_hash(reader)? }
            }
            _ => PermissionChange::Enable { by: name },
        })
    }

    /// Decodes the response to a change.
    pub fn decode_response(
        response: &[u8],
    ) -> Result<Result<(), PermissionRejection>, DecodeError> {
        let mut reader = reader_after_tag(RESPONSE_TAG, "answer", response)?;
        let result = match reader.u8("refusal")? {
            0 => Ok(()),
            code => match PermissionRejection::ALL.get(usize::from(code) - 1) {
                Some(rejection) => Err(*rejection),
                None => return Err(reader.invalid("refusal", 1, u64::from(code))),
            },
        };
        reader.finish()?;
        Ok(result)
    }

    pub(crate) fn encode_response(
        result: Result<(), PermissionRejection>,
        out: &mut impl PutBytes,
    ) {
        out.put_u8(RESPONSE_TAG);
        let code = result.err().map_or(0, |rejection| {
            let index =
                PermissionRejection::ALL.iter().position(|candidate| *candidate == rejection);
            1 + index.expect("`ALL` lists every rejection")
        });
        out.put_u8(code as u8);
    }
}

pub(crate) fn read_token_hash(reader: &mut ByteReader<'_>) -> Result<TokenHash, DecodeError> {
    let mut hash = [0; TokenHash::BYTES];
    hash.copy_from_slice(reader.take("token", TokenHash::BYTES)?);
    Ok(TokenHash(hash))
}

pub(crate) fn put_role_names<'a>(
    names: impl ExactSizeIterator<Item = &'a str>,
    out: &mut impl PutBytes,
) {
    out.put_u8(u8::try_from(names.len()).expect("a user has at most 255 roles"));
    names.for_each(|name| out.put_short_bytes(name.as_bytes()));
}

/// Reads a user's role names, which must be sorted.
pub(crate) fn read_role_names<'a>(
    reader: &mut ByteReader<'a>,
) -> Result<BTreeSet<&'a str>, DecodeError> {
    let count = read_bounded_u8(MAX_ROLES_PER_USER, "roles", reader)?;
    let mut names = BTreeSet::new();
    for _ in 0..count {
        let name = read_name(reader)?;
        if names.last().is_some_and(|last| *last >= name) {
            return Err(reader.invalid("role", name.len(), 0));
        }
        names.insert(name);
    }
    Ok(names)
}
