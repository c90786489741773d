//! Entry points for opening and modifying a data directory.

pub(super) mod empty;
pub(super) mod layout;
pub(super) mod monitor;
pub(super) mod options;
pub(super) mod space;

use std::path::Path;

use super::{Disk, EpochPlan, EpochStart, OpenOptions, OpenOutcome, SnapshotSink, StorageError};
use super::{epoch, snapshot, startup};

/// A namespace for operations on a data directory as a whole.
#[derive(Debug)]
pub struct StorageDirectory;

impl StorageDirectory {
    /// Opens the directory at `path`: locks it, formats it if it is empty, verifies its contents,
    /// and starts a new segment if there is a log.
    ///
    /// The newest snapshot is loaded into a sink from `make_sink`, which is called again if
    /// recovery falls back to an older snapshot. It isn't called if there is no snapshot.
    pub fn open<D: Disk>(
        disk: D,
        path: &Path,
        options: OpenOptions,
        make_sink: &mut dyn FnMut() -> Box<dyn SnapshotSink>,
    ) -> Result<OpenOutcome<D>, StorageError> {
        startup::open(disk, path, options, make_sink)
    }

    /// Durably quarantines all snapshots in the directory at `path`, newest first, and returns how
    /// many there were.
    ///
    /// A node calls this just before it exits because its state has diverged from the rest of the
    /// cluster. On restart, it rebuilds the state from the log or fetches it from a peer. No other
    /// process may be using the directory.
    pub fn quarantine_snapshots<D: Disk>(disk: &D, path: &Path) -> Result<usize, StorageError> {
        snapshot::quarantine_all(disk, path)
    }

    /// A dry run of [`StorageDirectory::start_epoch`]: checks that the plan can be applied, and
    /// reports whether it already has been.
    pub fn check_epoch<D: Disk>(
        disk: D,
        path: &Path,
        plan: &EpochPlan,
    ) -> Result<EpochStart, StorageError> {
        epoch::check(disk, path, plan)
    }

    /// Durably starts a new epoch in the directory at `path`. An interrupted call leaves the
    /// directory in either the old or the new epoch, and can be retried with the same plan.
    ///
    /// # Panics
    ///
    /// Panics if the plan is invalid: the epoch doesn't increase, or its first entry isn't a
    /// configuration entry in the plan's term that directly follows the last log entry.
    pub fn start_epoch<D: Disk>(
        disk: D,
        path: &Path,
        plan: &EpochPlan,
    ) -> Result<EpochStart, StorageError> {
        epoch::start(disk, path, plan)
    }
}
