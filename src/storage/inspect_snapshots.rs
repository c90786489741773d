//! Reads the snapshots of a directory without changing them, even while its node runs.

use std::io;

use raft_model::{LogId, SnapshotId};

use super::inspect::Inspection;
use super::layout::{SNAPSHOT, snapshot_name};
use super::snapshot;
use super::{Corruption, Disk, SnapshotFault, SnapshotFile, SnapshotHead, StorageError};

/// A snapshot file in a data directory.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct StoredSnapshot {
    pub name: String,
    /// The last entry that the snapshot covers, according to the name.
    pub last: LogId,
    /// The id and the head of the snapshot, or what is wrong with its head or foot.
    pub about: Result<(SnapshotId, SnapshotHead), SnapshotFault>,
}

impl<D: Disk> Inspection<D> {
    /// The complete snapshots, the newest first. Only their heads and feet are read.
    pub fn snapshots(&self) -> Result<Vec<StoredSnapshot>, StorageError> {
        let mut stored = Vec::new();
        for last in snapshot::find(&self.disk, &self.layout, self.access())?.files {
            if let Some(file) = self.open_snapshot(last)? {
                stored.push(about(last, &file));
            }
        }
        Ok(stored)
    }

    /// Reads every byte of the snapshots, and checks that one has the entries up to `base`, after which
    /// the log begins.
    pub fn verify_snapshots(&self, base: LogId) -> Result<Vec<Corruption>, StorageError> {
        let mut damage = Vec::new();
        let names = snapshot::find(&self.disk, &self.layout, self.access())?.files;
        if base != LogId::ORIGIN && names.iter().all(|last| last.index < base.index) {
            let what = format!("the snapshot with the entries up to {base} is missing");
            damage.push(self.layout.damage(&self.layout.snapshots, 0, what));
        }
        for last in names {
            let read = match self.open_snapshot(last)? {
                Some(Ok(file)) => file.read(&mut |_| Ok(()))?,
                Some(Err(fault)) => Err(fault),
                None => continue,
            };
            damage.extend(read.err().map(|fault| self.snapshot_damage(last, fault)));
        }
        Ok(damage)
    }

    pub(super) fn snapshot_damage(&self, last: LogId, fault: SnapshotFault) -> Corruption {
        let (offset, what) = match fault {
            SnapshotFault::Damaged { offset, what } => (offset, what),
            SnapshotFault::Refused(refusal) => (0, refusal.to_string()),
        };
        self.layout.damage(&self.layout.snapshot(last), offset, what)
    }

    /// Opens the snapshot with this name; `None` if the running node has removed it.
    fn open_snapshot(
        &self,
        last: LogId,
    ) -> Result<Option<Result<SnapshotFile<D>, SnapshotFault>>, StorageError> {
        match snapshot::open(&self.disk, &self.layout, last, self.access()) {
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

fn about<D: Disk>(last: LogId, file: &Result<SnapshotFile<D>, SnapshotFault>) -> StoredSnapshot {
    let about = match file {
        Ok(file) => Ok((file.id(), file.head().clone())),
        Err(fault) => Err(fault.clone()),
    };
    StoredSnapshot { name: snapshot_name(last, SNAPSHOT), last, about }
}
