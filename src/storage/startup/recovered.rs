//! The result of startup recovery.

use std::sync::Arc;

use raft_model::{
    BootstrapEntry, ClusterId, Configuration, Epoch, Index, InitialState, LogId, LogTime,
    PermissionEntries, Provenance, SnapshotId, StoredCommit,
};

use crate::log::open_segment::OpenSegment;
use crate::metadata::hard_state::{HardStateFile, SharedHardState};
use crate::metadata::identity::DirectoryIdentity;
use crate::snapshot::PartialSnapshot;
use crate::threads::shared::SharedStorage;
use crate::{
    Disk, FileWorker, LoadedSnapshot, LogWriter, QuarantineReason, RecoveryReport, StorageError,
};

/// A node's recovered state, and the workers that perform its I/O from now on.
#[derive(Debug)]
pub struct RecoveredStorage<D: Disk> {
    /// The node and the cluster that the directory belongs to.
    pub identity: DirectoryIdentity,
    pub cluster: ClusterId,
    /// The cluster's generation, which increases when it is recovered from a lost majority.
    pub epoch: Epoch,
    /// The first entry of the cluster's log.
    pub bootstrap: BootstrapEntry,
    /// The initial state of the Raft core.
    pub initial_state: InitialState,
    /// The state that is needed to detect a rolled-back directory; see docs/internals/rollback-protocol.md.
    pub provenance: Provenance,
    pub stored_commit: StoredCommit,
    /// Set if an earlier run has requested that data be moved to `set-aside/`.
    pub pending_quarantine: Option<QuarantineReason>,
    /// The snapshot that was loaded. The log continues after it.
    pub snapshot: Option<LoadedSnapshot>,
    /// The log time of the older snapshot's last entry, if the log also continues from that
    /// snapshot.
    pub older_snapshot_time: Option<LogTime>,
    /// The log entries that change users and roles.
    pub permissions: PermissionEntries,
    /// The size of the log on disk.
    pub log_bytes: u64,
    pub segment_count: usize,
    /// What recovery found and repaired.
    pub report: RecoveryReport,
    /// The worker for the log thread.
    pub writer: LogWriter<D>,
    /// The worker for the file thread.
    pub file_worker: FileWorker<D>,
}

/// The inputs from which a `RecoveredStorage` is assembled.
pub(crate) struct RecoveredParts<D: Disk> {
    pub(crate) shared: SharedStorage<D>,
    pub(crate) hard_state: HardStateFile<D>,
    pub(crate) open_segment: OpenSegment<D>,
    pub(crate) bootstrap: BootstrapEntry,
    pub(crate) last_time: LogTime,
    pub(crate) configurations: Vec<(Index, Configuration)>,
    pub(crate) permissions: PermissionEntries,
    pub(crate) snapshot: Option<LoadedSnapshot>,
    pub(crate) snapshots: Vec<SnapshotId>,
    pub(crate) older_snapshot_time: Option<LogTime>,
    pub(crate) partial_snapshot: Option<PartialSnapshot>,
    pub(crate) report: RecoveryReport,
}

impl<D: Disk> RecoveredParts<D> {
    pub(crate) fn assemble(self) -> Result<RecoveredStorage<D>, StorageError> {
        let record = self.hard_state.record().clone();
        let (cluster, epoch) = record.identity.cluster.expect("a node with a log is in a cluster");
        let shared = Arc::new(self.shared);
        let map = shared.log_map();
        let (base, last, runs) = (map.base(), map.last(), map.runs().to_vec());
        let (log_bytes, segment_count) = (map.total_bytes(), map.segments().len());
        drop(map);
        let partial = self.partial_snapshot.as_ref();
        let hard_state = SharedHardState::new(self.hard_state);
        let file_worker =
            FileWorker::new(shared.clone(), hard_state.clone(), self.snapshots.clone(), partial)?;
        let initial_state = InitialState {
            hard_state: record.hard_state,
            base,
            runs,
            last: last.index,
            last_time: record.resumed_log_time(last.term, self.last_time),
            configurations: self.configurations,
            applied: self.snapshots.first().map_or(base.index, |newest| newest.last.index),
            snapshots: self.snapshots,
            receiving: self.partial_snapshot.map(|partial| (partial.id, partial.verified_bytes)),
            boot: record.boot,
        };
        let provenance = record.provenance;
        let stored_commit = StoredCommit {
            // Without the term of the commit, which release 0.10 didn't store, a leader that lacks
            // the entry proves no fork. The node must then remain able to follow it.
            entry: provenance.commit_term.map_or(LogId::ORIGIN, |_| provenance.committed),
            index: record.last_stop.commit_index,
        };
        Ok(RecoveredStorage {
            identity: record.identity,
            cluster,
            epoch,
            bootstrap: self.bootstrap,
            initial_state,
            provenance,
            stored_commit,
            pending_quarantine: record.pending_quarantine,
            snapshot: self.snapshot,
            older_snapshot_time: self.older_snapshot_time,
            permissions: self.permissions,
            log_bytes,
            segment_count,
            report: self.report,
            writer: LogWriter::new(shared, hard_state, self.open_segment),
            file_worker,
        })
    }
}
