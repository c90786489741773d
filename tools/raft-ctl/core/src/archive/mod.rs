//! The real files, keys and clock for the rules in [`raft_archive`].

mod base;
mod errors;
mod keys;
mod target;

use std::time::SystemTime;

pub(crate) use raft_archive::WallTime;

pub(crate) use self::base::Base;
pub(crate) use self::keys::{ADD_KEYS, Identities, Recipients};
pub(crate) use self::target::target_at;

/// The present time, rounded up, so that no entry seems older than it is.
pub(crate) fn wall_time() -> WallTime {
    WallTime(WallTime::from(SystemTime::now()).0 + 1)
}
