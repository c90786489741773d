//! Provides storage, encryption and a clock for the backup logic in [`raft_archive`].

mod encryption;
mod errors;
mod full_backup;
mod target;

use std::time::SystemTime;

pub(crate) use raft_archive::WallTime;

pub(crate) use self::encryption::{Identities, MISSING_KEY_HINT, Recipients};
pub(crate) use self::errors::PACKED_FILES_HINT;
pub(crate) use self::full_backup::FullBackupFile;
pub(crate) use self::target::open_target;

/// The current time, rounded up to the next millisecond, so that no entry appears older than it is.
pub(crate) fn wall_time() -> WallTime {
    WallTime(WallTime::from(SystemTime::now()).0 + 1)
}
