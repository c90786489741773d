//! The data directory before the node serves: opening it, restoring a backup, beginning an epoch,
//! repairing damage.

mod continuation;
pub mod directory;
pub(super) mod new_epoch;
pub(super) mod own_machine;
pub(super) mod repair;
pub(super) mod restore;
