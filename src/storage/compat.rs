//! The names that earlier releases used. They keep old programs compiling; new code must not use
//! them.

use std::path::Path;

use raft_model::*;

use super::*;
pub use super::{
    AccessMode as Access, Diagnosis as Looked, DirectoryMetadata as Meta,
    DirectorySummary as Survey, EpochPlan as NewEpoch, EpochStart as EpochBegun,
    Inspector as Inspection, Integrity as Verdict, LogProvider as Holder, LogRepair as Repair,
    MappedRegion as Region, PayloadError as Refusal, REJOIN_ADVICE as COME_IN_ANEW,
    RemoteLog as HeldLog, RepairNeed as Lack, RepairOutcome as Attempt, RepairReport as Repaired,
    SnapshotFileError as SnapshotFault, SnapshotHeader as SnapshotHead,
    StorageDirectory as Directory, VerifyIssue as Finding, VerifyReport as Verification,
};

#[doc(hidden)]
impl Corruption {
    pub fn command(&self) -> String {
        self.verify_command()
    }
}

#[doc(hidden)]
impl StorageDirectory {
    pub fn begin_epoch<D: Disk>(
        disk: D,
        path: &Path,
        plan: &EpochPlan,
    ) -> Result<EpochStart, StorageError> {
        Self::start_epoch::<D>(disk, path, plan)
    }
}

#[doc(hidden)]
impl<D: Disk> Inspector<D> {
    pub fn meta(&self) -> Result<DirectoryMetadata, StorageError> {
        self.metadata()
    }

    pub fn entries(
        &self,
        first: Index,
        last: Index,
        visit: &mut dyn FnMut(StoredEntry) -> bool,
    ) -> Result<(), StorageError> {
        self.for_each_entry(first, last, visit)
    }

    pub fn survey(&self) -> Result<DirectorySummary, StorageError> {
        self.summarize()
    }
}

#[doc(hidden)]
impl<D: Disk> LogRepair<D> {
    pub fn damage(&self) -> &Corruption {
        self.corruption()
    }

    pub fn look(
        disk: D,
        path: &Path,
        options: &OpenOptions,
        make_sink: impl Fn() -> Box<dyn SnapshotSink> + 'static,
    ) -> Result<Diagnosis<D>, StorageError> {
        Self::diagnose(disk, path, options, make_sink)
    }

    pub fn lack(&mut self) -> RepairNeed {
        self.next_need()
    }

    pub fn snapshots(&self) -> Result<Vec<LogId>, StorageError> {
        self.valid_snapshots()
    }
}

#[doc(hidden)]
impl<D: Disk> SnapshotFile<D> {
    pub fn examine(
        disk: &D,
        path: &Path,
        visit: &mut dyn FnMut(&[u8]) -> Result<(), PayloadError>,
    ) -> Result<Vec<SnapshotFileError>, StorageError> {
        Self::find_errors(disk, path, visit)
    }

    pub fn contents(&self) -> (u64, u64) {
        self.chunk_stats()
    }

    pub fn head(&self) -> &SnapshotHeader {
        self.header()
    }
}
