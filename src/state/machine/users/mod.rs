//! Users, their roles and tokens, and the entries that name them.

mod change;
mod command;
mod permissions;
mod query;
mod range;
mod role;
mod token;

pub(super) use change::read_name;
pub use change::{
    MAX_ROLES, MAX_ROLES_OF_USER, MAX_TOKENS, MAX_USERS, PERMISSIONS_LEVEL, PermissionChange,
    PermissionRefusal,
};
pub use command::FOREIGN_SESSION_ANSWER;
pub use command::UserCommand;
pub use command::{OWNERS_LEVEL, command_of};
pub(super) use permissions::element;
pub use permissions::{Permissions, User};
pub use query::{KnownUsers, UserQuery};
pub use raft_model::names::{MAX_NAME_BYTES, is_name};
pub use range::KeyRange;
pub use role::PRIVILEGES_LEVEL;
pub use role::{MAX_PREFIX_BYTES, MAX_PREFIXES, Privilege, Right, Role};
pub use token::TokenHash;
