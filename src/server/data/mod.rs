//! Prepares the data directory before the node serves: opening it, restoring a backup, starting a
//! new epoch, and repairing corruption.

mod continuation;
pub(super) mod custom_machine;
pub mod directory;
pub(super) mod new_epoch;
pub(super) mod repair;
pub(super) mod restore;
