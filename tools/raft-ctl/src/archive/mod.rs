//! The real files and keys for the rules in [`raft_node::archive`].

mod base;
mod errors;
mod keys;
mod target;

pub(crate) use raft_node::archive::WallTime;

pub(crate) use self::base::Base;
pub(crate) use self::keys::{ADD_KEYS, Identities, Recipients};
pub(crate) use self::target::target_at;
