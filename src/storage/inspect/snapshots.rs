//! Read-only inspection of a directory's snapshots, which is safe while the node is running.

use std::io;

use raft_model::{LogId, SnapshotId};

use super::Inspector;
use crate::directory::layout::{SNAPSHOT_SUFFIX, snapshot_name};
use crate::snapshot;
use crate::{Corruption, Disk, SnapshotFile, SnapshotFileError, SnapshotHeader, StorageError};

/// A snapshot file in a data directory.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct StoredSnapshot {
    pub name: String,
    /// The last entry that the snapshot covers, according to the file name.
    pub last: LogId,
    /// The snapshot's id and header, or the error from decoding its header or footer.
    pub metadata: Result<(SnapshotId, SnapshotHeader), SnapshotFileError>,
}

impl<D: Disk> Inspector<D> {
    /// Lists the complete snapshots, newest first. Only their headers and footers are read.
    pub fn snapshots(&self) -> Result<Vec<StoredSnapshot>, StorageError> {
        let mut snapshots = Vec::new();
        for last in snapshot::list(&self.disk, &self.layout, self.access_mode())?.complete {
            if let Some(file) = self.open_snapshot(last)? {
                snapshots.push(describe_snapshot(last, &file));
            }
        }
        Ok(snapshots)
    }

    /// Fully verifies every snapshot, and checks that one of them covers `base`, the entry that
    /// precedes the log.
    pub fn verify_snapshots(&self, base: LogId) -> Result<Vec<Corruption>, StorageError> {
        let mut corruptions = Vec::new();
        let last_ids = snapshot::list(&self.disk, &self.layout, self.access_mode())?.complete;
        if base != LogId::ORIGIN && last_ids.iter().all(|last| last.index < base.index) {
            let reason = format!("the snapshot with the entries up to {base} is missing");
            corruptions.push(self.layout.corruption(&self.layout.snapshots, 0, reason));
        }
        for last in last_ids {
            let result = match self.open_snapshot(last)? {
                Some(Ok(file)) => file.read(&mut |_| Ok(()))?,
                Some(Err(error)) => Err(error),
                None => continue,
            };
            corruptions.extend(result.err().map(|error| self.snapshot_corruption(last, error)));
        }
        Ok(corruptions)
    }

    pub(crate) fn snapshot_corruption(
        &self,
        last: LogId,
        file_error: SnapshotFileError,
    ) -> Corruption {
        let (offset, reason) = match file_error {
            SnapshotFileError::Damaged { offset, what: reason } => (offset, reason),
            SnapshotFileError::Refused(error) => (0, error.to_string()),
        };
        self.layout.corruption(&self.layout.snapshot(last), offset, reason)
    }

    /// Opens the snapshot that ends at `last`. Returns `None` if the running node has removed it.
    fn open_snapshot(
        &self,
        last: LogId,
    ) -> Result<Option<Result<SnapshotFile<D>, SnapshotFileError>>, StorageError> {
        match snapshot::open(&self.disk, &self.layout, last, self.access_mode()) {
            Ok(file) => Ok(Some(file)),
            Err(StorageError::Disk { source, .. })
                if self.is_live() && source.kind() == io::ErrorKind::NotFound =>
            {
                Ok(None)
            }
            Err(error) => Err(error),
        }
    }
}

fn describe_snapshot<D: Disk>(
    last: LogId,
    file: &Result<SnapshotFile<D>, SnapshotFileError>,
) -> StoredSnapshot {
    let metadata = match file {
        Ok(file) => Ok((file.id(), file.header().clone())),
        Err(error) => Err(error.clone()),
    };
    StoredSnapshot { name: snapshot_name(last, SNAPSHOT_SUFFIX), last, metadata }
}
