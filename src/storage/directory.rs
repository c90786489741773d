//! The entry points to a data directory.

use std::path::Path;

use super::{Disk, EpochPlan, EpochStart, OpenOptions, OpenOutcome, SnapshotSink, StorageError};
use super::{epoch, snapshot, startup};

/// The functions that open a data directory or change it as a whole.
#[derive(Debug)]
pub struct StorageDirectory;

impl StorageDirectory {
    /// Opens the directory at `path`: locks it, formats it if it is empty, reads and checks
    /// everything, and begins a new segment if there is a log.
    ///
    /// The newest snapshot is loaded into a sink from `make_sink`. If an older snapshot has to be used
    /// instead, `make_sink` is called again. Without a snapshot it isn't called.
    pub fn open<D: Disk>(
        disk: D,
        path: &Path,
        options: OpenOptions,
        make_sink: &mut dyn FnMut() -> Box<dyn SnapshotSink>,
    ) -> Result<OpenOutcome<D>, StorageError> {
        startup::open(disk, path, options, make_sink)
    }

    /// Durably sets aside all snapshots of the directory at `path`, the newest first, and returns
    /// their number. This is for a node whose state differs from that of the others and that is
    /// about to exit: its next start rebuilds the state from the log, or gets it from the others.
    /// Only this process may still be working on the directory.
    pub fn quarantine_snapshots<D: Disk>(disk: &D, path: &Path) -> Result<usize, StorageError> {
        snapshot::quarantine_all(disk, path)
    }

    /// Checks whether [`StorageDirectory::start_epoch`] is possible, and whether it was already done.
    /// Changes nothing.
    pub fn check_epoch<D: Disk>(
        disk: D,
        path: &Path,
        plan: &EpochPlan,
    ) -> Result<EpochStart, StorageError> {
        epoch::check(disk, path, plan)
    }

    /// Begins a new epoch in the directory at `path`, durably. If this is interrupted, the
    /// directory is in the old epoch or in the new one, and the same order can be given again.
    ///
    /// # Panics
    ///
    /// If the order is invalid: its epoch isn't a later one, or its first entry isn't a
    /// configuration of its term that directly follows its last entry.
    pub fn start_epoch<D: Disk>(
        disk: D,
        path: &Path,
        plan: &EpochPlan,
    ) -> Result<EpochStart, StorageError> {
        epoch::start(disk, path, plan)
    }
}
