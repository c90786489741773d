//! Role-based access control: users, roles, tokens, revoked certificates, and the log entries that
//! refer to them.

mod change;
mod command;
mod permissions;
mod query;
mod range;
mod revocations;
mod role;
mod token;

pub use change::{
    MAX_ROLES, MAX_ROLES_PER_USER, MAX_TOKENS, MAX_USERS, PERMISSIONS_LEVEL, PermissionChange,
    PermissionRejection,
};
pub use command::FOREIGN_SESSION_RESPONSE;
pub use command::UserCommand;
pub use command::{SESSION_OWNERS_FEATURE_LEVEL, extract_command};
pub(super) use permissions::permissions_hash;
pub use permissions::{Permissions, User};
pub use query::{UserQuery, UserQueryResponse};
pub(super) use raft_model::names::read_name;
pub use raft_model::names::{MAX_NAME_BYTES, is_valid_name};
pub use range::KeyRange;
pub use revocations::{
    Holder, MAX_REVOCATIONS, REVOCATIONS_FEATURE_LEVEL, Revocation, Revocations,
};
pub use role::PRIVILEGES_FEATURE_LEVEL;
pub use role::{AccessRight, MAX_PREFIX_BYTES, MAX_PREFIXES, Privilege, Role};
pub use token::TokenHash;
