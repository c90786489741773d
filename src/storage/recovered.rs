//! The state of a node after its start.

use std::sync::Arc;

use raft_model::{
    BootstrapEntry, ClusterId, Configuration, Epoch, Index, LogTime, PermissionEntries, Provenance,
    Restored, SnapshotId,
};

use super::hard_state::HardStateFile;
use super::identity::Identity;
use super::open_segment::OpenSegment;
use super::shared::Shared;
use super::snapshot::ReceiptFound;
use super::{
    Disk, FileWorker, Judgement, LoadedSnapshot, LogWriter, RecoveryReport, StorageError, lineage,
};

/// The state of a node after its start, and the workers that continue from there.
#[derive(Debug)]
pub struct Recovered<D: Disk> {
    /// The node and the cluster that the directory belongs to.
    pub identity: Identity,
    pub cluster: ClusterId,
    pub epoch: Epoch,
    pub bootstrap: BootstrapEntry,
    /// What the core begins with.
    pub restored: Restored,
    pub provenance: Provenance,
    pub judgement: Option<Judgement>,
    /// The snapshot that was loaded. The log continues after it.
    pub snapshot: Option<LoadedSnapshot>,
    /// The log time of the last entry of the older snapshot, if the log continues from there as well.
    pub older_time: Option<LogTime>,
    /// Where the log changes users and roles.
    pub permissions: PermissionEntries,
    /// Bytes that the log takes on disk.
    pub log_bytes: u64,
    pub segments: usize,
    /// What the start found and did.
    pub report: RecoveryReport,
    /// Does the work of the log thread.
    pub writer: LogWriter<D>,
    /// Does the work of the file thread.
    pub files: FileWorker<D>,
}

pub(super) struct RecoveredParts<D: Disk> {
    pub(super) shared: Shared<D>,
    pub(super) hard_state: HardStateFile<D>,
    pub(super) open: OpenSegment<D>,
    pub(super) bootstrap: BootstrapEntry,
    pub(super) last_time: LogTime,
    pub(super) configurations: Vec<(Index, Configuration)>,
    pub(super) permissions: PermissionEntries,
    pub(super) snapshot: Option<LoadedSnapshot>,
    pub(super) snapshots: Vec<SnapshotId>,
    pub(super) older_time: Option<LogTime>,
    pub(super) receipt: Option<ReceiptFound>,
    pub(super) report: RecoveryReport,
}

impl<D: Disk> RecoveredParts<D> {
    pub(super) fn assemble(self) -> Result<Recovered<D>, StorageError> {
        let record = self.hard_state.record().clone();
        let (cluster, epoch) = record.identity.cluster.expect("a node with a log is in a cluster");
        let shared = Arc::new(self.shared);
        let map = shared.map();
        let (base, last, runs) = (map.base(), map.last().index, map.runs().to_vec());
        let (log_bytes, segments) = (map.bytes(), map.segments().len());
        drop(map);
        let receipt = self.receipt.as_ref();
        let files = FileWorker::new(shared.clone(), self.snapshots.clone(), receipt)?;
        let restored = Restored {
            hard_state: record.hard_state,
            base,
            runs,
            last,
            last_time: self.last_time,
            configurations: self.configurations,
            applied: self.snapshots.first().map_or(base.index, |newest| newest.last.index),
            snapshots: self.snapshots,
            receiving: self.receipt.map(|receipt| (receipt.id, receipt.good)),
            boot: record.boot,
        };
        Ok(Recovered {
            identity: record.identity,
            cluster,
            epoch,
            bootstrap: self.bootstrap,
            restored,
            provenance: lineage::provenance(&shared.disk, &shared.layout, &record),
            judgement: record.judgement,
            snapshot: self.snapshot,
            older_time: self.older_time,
            permissions: self.permissions,
            log_bytes,
            segments,
            report: self.report,
            writer: LogWriter::new(shared, self.hard_state, self.open),
            files,
        })
    }
}
