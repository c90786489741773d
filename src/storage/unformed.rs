//! A directory without a log. The log begins with a bootstrap entry or after a restored state.

use raft_model::{Boot, Bootstrap, BootstrapEntry, Epoch, LogId, LogTime, PermissionEntries};

use super::block::BLOCK_HEAD_BYTES;
use super::hard_state::{Floor, HardStateFile};
use super::identity::{self, Identity};
use super::open_segment::OpenSegment;
use super::recovered::RecoveredParts;
use super::segment::NewSegment;
use super::shared::Shared;
use super::snapshot;
use super::{
    Disk, LoadedSnapshot, Recovered, RecoveryReport, SnapshotHead, SnapshotSink, SnapshotSource,
    StorageError,
};

/// A directory that was opened and is locked for this process.
#[derive(Debug)]
pub enum Opened<D: Disk> {
    /// The node is part of no cluster yet.
    Unformed(Box<Unformed<D>>),
    /// The node has a log.
    Formed(Box<Recovered<D>>),
}

/// A directory without a log.
#[derive(Debug)]
pub struct Unformed<D: Disk> {
    pub(super) shared: Shared<D>,
    pub(super) hard_state: HardStateFile<D>,
    pub(super) report: RecoveryReport,
}

/// The state that a restored cluster begins with.
#[derive(Debug)]
pub struct Beginning {
    /// The last entry whose effects the state contains. The log continues after it.
    pub last: LogId,
    /// The log time of that entry.
    pub time: LogTime,
    pub source: Box<dyn SnapshotSource>,
    /// The state, already loaded.
    pub sink: Box<dyn SnapshotSink>,
}

impl<D: Disk> Unformed<D> {
    /// The node that the directory belongs to.
    #[must_use]
    pub fn identity(&self) -> Identity {
        self.hard_state.record().identity
    }

    /// The number of this start, already durable.
    #[must_use]
    pub fn boot(&self) -> Boot {
        self.hard_state.record().boot
    }

    /// What the start found and did.
    #[must_use]
    pub fn report(&self) -> &RecoveryReport {
        &self.report
    }

    /// Durably begins the log with `bootstrap`.
    pub fn bootstrap(self, bootstrap: &BootstrapEntry) -> Result<Recovered<D>, StorageError> {
        self.bootstrap_in(bootstrap, bootstrap.bootstrap().epoch)
    }

    /// Durably begins the log with the first entry of a cluster that has reached this epoch. This
    /// is [`Unformed::bootstrap`] for a node that joins after a later epoch has begun.
    pub fn bootstrap_in(
        mut self,
        bootstrap: &BootstrapEntry,
        epoch: Epoch,
    ) -> Result<Recovered<D>, StorageError> {
        let open = self.begin_log(LogId::ORIGIN, (bootstrap, epoch))?;
        let Unformed { shared, hard_state, report } = self;
        let parts = RecoveredParts {
            shared,
            hard_state,
            open,
            bootstrap: bootstrap.clone(),
            last_time: bootstrap.time(),
            configurations: vec![(
                BootstrapEntry::ID.index,
                bootstrap.bootstrap().configuration.clone(),
            )],
            permissions: PermissionEntries::default(),
            snapshot: None,
            snapshots: Vec::new(),
            older_time: None,
            receipt: None,
            report,
        };
        parts.assemble()
    }

    /// Durably begins the directory with the state of a restored cluster.
    ///
    /// After a crash before the snapshot gets its final name, the directory has no log. After a
    /// later crash, the next start finishes the restore.
    pub fn restore(
        self,
        beginning: Beginning,
        bootstrap: &BootstrapEntry,
    ) -> Result<Recovered<D>, StorageError> {
        let Beginning { last, time, source, sink } = beginning;
        let Bootstrap { cluster, epoch, configuration, .. } = bootstrap.bootstrap().clone();
        let configuration = (BootstrapEntry::ID.index, configuration);
        let bootstrap = bootstrap.clone();
        let head = SnapshotHead { cluster, epoch, last, time, configuration, founding: bootstrap };
        let id = snapshot::build(&self.shared, head.clone(), source)?;
        self.continue_after(LoadedSnapshot { id, head, sink })
    }

    /// Begins the log after the durable snapshot that a restored cluster begins with.
    pub(super) fn continue_after(
        mut self,
        snapshot: LoadedSnapshot,
    ) -> Result<Recovered<D>, StorageError> {
        let LoadedSnapshot { id, head, .. } = &snapshot;
        let (id, bootstrap, last_time) = (*id, head.founding.clone(), head.time);
        let configurations = vec![head.configuration.clone()];
        let open = self.begin_log(id.last, (&bootstrap, bootstrap.bootstrap().epoch))?;
        let Unformed { shared, hard_state, report } = self;
        let parts = RecoveredParts {
            shared,
            hard_state,
            open,
            bootstrap,
            last_time,
            configurations,
            permissions: PermissionEntries::default(),
            snapshot: Some(snapshot),
            snapshots: vec![id],
            older_time: None,
            receipt: None,
            report,
        };
        parts.assemble()
    }

    /// Publishes the first segment, which begins after `before`. After the origin, it contains the
    /// bootstrap entry. The segment names its cluster. So if a crash interrupts what follows, the
    /// next start can finish it.
    fn begin_log(
        &mut self,
        before: LogId,
        (bootstrap, epoch): (&BootstrapEntry, Epoch),
    ) -> Result<OpenSegment<D>, StorageError> {
        let Unformed { shared, hard_state, .. } = self;
        let first = Some(bootstrap.batch()).filter(|_| before == LogId::ORIGIN);
        let entry_bytes = first.map_or(0, |first| BLOCK_HEAD_BYTES + first.bytes_len());
        let spare = shared.make_spare(shared.segment_bytes_for(entry_bytes as u64))?;
        let record = hard_state.record();
        let cluster = Some((bootstrap.bootstrap().cluster, epoch));
        let identity = Identity { cluster, ..record.identity };
        let ordinal = record.floor.ordinal + 1;
        let new = NewSegment { identity, ordinal, before, reset: true, boot: record.boot };
        let open = OpenSegment::begin(shared, spare, new, first)?;
        hard_state.save(|record| {
            record.floor = Floor { ordinal, offset: open.end() };
            record.identity = identity;
            // No vote was given in this term yet.
            record.hard_state.term = record.hard_state.term.max(before.term);
        })?;
        identity::write(&shared.disk, &shared.layout, &identity)?;
        Ok(open)
    }
}
