//! The data directory before the node serves: opening it, restoring a backup, repairing damage.

pub(crate) mod directory;
pub(super) mod repair;
pub(super) mod restore;
