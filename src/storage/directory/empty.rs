//! A data directory that has no log yet, and the two ways to create one: bootstrap and restore.

use raft_model::{Boot, Bootstrap, BootstrapEntry, Epoch, LogId, LogTime, PermissionEntries};

use crate::log::block::BLOCK_HEADER_BYTES;
use crate::log::open_segment::OpenSegment;
use crate::log::segment::SegmentSpec;
use crate::metadata::hard_state::{DurableFloor, HardStateFile};
use crate::metadata::identity::{self, DirectoryIdentity};
use crate::snapshot;
use crate::startup::recovered::RecoveredParts;
use crate::threads::shared::SharedStorage;
use crate::{
    Disk, LoadedSnapshot, RecoveredStorage, RecoveryReport, SnapshotHeader, SnapshotSink,
    SnapshotSource, StorageError,
};

/// The result of opening a data directory, which is now locked by this process.
#[derive(Debug)]
pub enum OpenOutcome<D: Disk> {
    /// The node isn't part of a cluster yet.
    Empty(Box<EmptyDirectory<D>>),
    /// The node has a log.
    Recovered(Box<RecoveredStorage<D>>),
}

/// A directory without a log.
#[derive(Debug)]
pub struct EmptyDirectory<D: Disk> {
    pub(crate) shared: SharedStorage<D>,
    pub(crate) hard_state: HardStateFile<D>,
    pub(crate) report: RecoveryReport,
}

/// The initial state of a cluster that is restored from a backup.
#[derive(Debug)]
pub struct RestoreState {
    /// The last entry that was applied to the state. The log continues after it.
    pub last: LogId,
    /// The log time of that entry.
    pub time: LogTime,
    /// Produces the state for the initial snapshot.
    pub source: Box<dyn SnapshotSource>,
    /// A sink into which the state has already been loaded.
    pub sink: Box<dyn SnapshotSink>,
}

impl<D: Disk> EmptyDirectory<D> {
    /// The node that the directory belongs to.
    #[must_use]
    pub fn identity(&self) -> DirectoryIdentity {
        self.hard_state.record().identity
    }

    /// The number of times the node has started on this directory. The count is already durable.
    #[must_use]
    pub fn boot(&self) -> Boot {
        self.hard_state.record().boot
    }

    /// What recovery found and repaired.
    #[must_use]
    pub fn report(&self) -> &RecoveryReport {
        &self.report
    }

    /// Durably creates the log, with `bootstrap` as its first entry.
    pub fn bootstrap(
        self,
        bootstrap: &BootstrapEntry,
    ) -> Result<RecoveredStorage<D>, StorageError> {
        self.bootstrap_in_epoch(bootstrap, bootstrap.bootstrap().epoch)
    }

    /// Like [`EmptyDirectory::bootstrap`], but for a node that joins a cluster that has since
    /// advanced to a later `epoch`.
    pub fn bootstrap_in_epoch(
        mut self,
        bootstrap: &BootstrapEntry,
        epoch: Epoch,
    ) -> Result<RecoveredStorage<D>, StorageError> {
        let open_segment = self.create_log(LogId::ORIGIN, (bootstrap, epoch))?;
        let EmptyDirectory { shared, hard_state, report } = self;
        let parts = RecoveredParts {
            shared,
            hard_state,
            open_segment,
            bootstrap: bootstrap.clone(),
            last_time: bootstrap.time(),
            configurations: vec![(
                BootstrapEntry::ID.index,
                bootstrap.bootstrap().configuration.clone(),
            )],
            permissions: PermissionEntries::default(),
            snapshot: None,
            snapshots: Vec::new(),
            older_snapshot_time: None,
            partial_snapshot: None,
            report,
        };
        parts.assemble()
    }

    /// Durably initializes the directory with the state of a restored cluster.
    ///
    /// After a crash before the snapshot gets its final name, the directory has no log. After a
    /// later crash, the next startup finishes the restore.
    pub fn restore(
        self,
        state: RestoreState,
        bootstrap: &BootstrapEntry,
    ) -> Result<RecoveredStorage<D>, StorageError> {
        let RestoreState { last, time, source, sink } = state;
        let Bootstrap { cluster, epoch, configuration, .. } = bootstrap.bootstrap().clone();
        let configuration = (BootstrapEntry::ID.index, configuration);
        let bootstrap = bootstrap.clone();
        let header =
            SnapshotHeader { cluster, epoch, last, time, configuration, founding: bootstrap };
        let id = snapshot::build(&self.shared, header.clone(), source)?;
        self.create_log_after(LoadedSnapshot { id, head: header, sink })
    }

    /// Creates the log after the initial snapshot of a restored cluster, which must be durable.
    pub(crate) fn create_log_after(
        mut self,
        snapshot: LoadedSnapshot,
    ) -> Result<RecoveredStorage<D>, StorageError> {
        let LoadedSnapshot { id, head: header, .. } = &snapshot;
        let (id, bootstrap, last_time) = (*id, header.founding.clone(), header.time);
        let configurations = vec![header.configuration.clone()];
        let open_segment = self.create_log(id.last, (&bootstrap, bootstrap.bootstrap().epoch))?;
        let EmptyDirectory { shared, hard_state, report } = self;
        let parts = RecoveredParts {
            shared,
            hard_state,
            open_segment,
            bootstrap,
            last_time,
            configurations,
            permissions: PermissionEntries::default(),
            snapshot: Some(snapshot),
            snapshots: vec![id],
            older_snapshot_time: None,
            partial_snapshot: None,
            report,
        };
        parts.assemble()
    }

    /// Creates the log in three steps:
    ///
    /// - Publish the first segment, which starts after `prev`. If `prev` is `LogId::ORIGIN`, the
    ///   segment contains the bootstrap entry.
    /// - Update the hard state file, including its `floor`: the position up to which the log is
    ///   known to be durable.
    /// - Write the identity file.
    ///
    /// The segment's header records the cluster, so the next startup can complete the other two
    /// steps after a crash.
    fn create_log(
        &mut self,
        prev: LogId,
        (bootstrap, epoch): (&BootstrapEntry, Epoch),
    ) -> Result<OpenSegment<D>, StorageError> {
        let EmptyDirectory { shared, hard_state, .. } = self;
        let first_batch = Some(bootstrap.batch()).filter(|_| prev == LogId::ORIGIN);
        let block_bytes =
            first_batch.map_or(0, |first_batch| BLOCK_HEADER_BYTES + first_batch.bytes_len());
        let preallocated_file = shared.create_first_spare(block_bytes as u64)?;
        let record = hard_state.record();
        let cluster = Some((bootstrap.bootstrap().cluster, epoch));
        let identity = DirectoryIdentity { cluster, ..record.identity };
        let ordinal = record.floor.ordinal + 1;
        let spec = SegmentSpec { identity, ordinal, prev, reset: true, boot: record.boot };
        let segment = OpenSegment::create(shared, preallocated_file, spec, first_batch)?;
        hard_state.update(|record| {
            record.floor = DurableFloor { ordinal, offset: segment.end() };
            record.identity = identity;
            // No vote has been cast in this term yet.
            record.hard_state.term = record.hard_state.term.max(prev.term);
        })?;
        identity::write(&shared.disk, &shared.layout, &identity)?;
        Ok(segment)
    }
}
