//! The production I/O of the archiver: real nodes, clocks and encryption keys.

use std::sync::mpsc::Sender;
use std::sync::{Mutex, MutexGuard, Once};
use std::time::{Duration, Instant};
use std::{io, thread};

use raft_archive::archiver::{self, ArchiverEvent, ArchiverIo, ByteSink};
use raft_archive::{ArchiveError, ArchiveTarget, FileName, FileReadResult, Upload};
use raft_model::{SnapshotId, Time};
use raft_wire::{ArchiverStatus, RetainedSnapshot};

use super::leader::LeaderClient;
use super::status;
use crate::archive::{FullBackupFile, Identities, Recipients};
use crate::commands::cluster_status::ClusterStatus;
use crate::commands::snapshot::{download, inventory::SnapshotInventory, trigger};
use crate::context::Context;

/// How long the leader may take to write a snapshot. `--timeout` is meant for shorter requests.
const SNAPSHOT_TIMEOUT: Duration = Duration::from_secs(3600);

pub(super) struct ClusterIo {
    /// The context's endpoints are updated as the membership changes.
    context: Mutex<Context>,
    /// The public keys for which uploads are encrypted.
    recipients: Recipients,
    event_tx: Sender<Result<ArchiverEvent, ArchiveError>>,
    started_at: Instant,
    config_warning: Once,
}

impl ClusterIo {
    pub(super) fn new(
        context: Context,
        recipients: Recipients,
        event_tx: Sender<Result<ArchiverEvent, ArchiveError>>,
    ) -> ClusterIo {
        let context = Mutex::new(context);
        ClusterIo {
            context,
            recipients,
            event_tx,
            started_at: Instant::now(),
            config_warning: Once::new(),
        }
    }

    fn lock_context(&self) -> MutexGuard<'_, Context> {
        self.context.lock().expect("the context mutex isn't poisoned")
    }

    fn context(&self) -> Context {
        self.lock_context().clone()
    }
}

impl ArchiverIo for ClusterIo {
    fn now(&self) -> Time {
        Time::ZERO + self.started_at.elapsed()
    }

    fn sleep(&self, duration: Duration) -> Result<(), ArchiveError> {
        thread::sleep(duration);
        Ok(())
    }

    fn find_leader(&self) -> Result<Box<dyn archiver::LeaderConnection>, ArchiveError> {
        Ok(Box::new(LeaderClient::find(&self.context())?))
    }

    fn take_snapshot(&self) -> Result<RetainedSnapshot, ArchiveError> {
        Ok(trigger::take_snapshot_with_timeout(SNAPSHOT_TIMEOUT, &self.context())?)
    }

    fn copy_snapshot(&self, id: SnapshotId, write: ByteSink<'_>) -> Result<(), ArchiveError> {
        let context = &self.context();
        let sources = SnapshotInventory::query(context)?.sources(id);
        if sources.is_empty() {
            return Err(ArchiveError::Transient("no reachable node has the new snapshot"));
        }
        download::download_snapshot(id, sources, write, context).map(drop)
    }

    fn verify_full_backup(&self, target: &ArchiveTarget, name: &FileName) -> FileReadResult<()> {
        Ok(FullBackupFile::download(target, name, &Identities::default(), &mut |_| {})?.map(drop))
    }

    fn report_status(&self, get_status: &(dyn Fn() -> ArchiverStatus + Sync)) {
        let context = self.context();
        let cluster = ClusterStatus::query(&context);
        // Over time, every node that raft.ini listed at startup may be replaced.
        if cluster.has_quorum() {
            self.lock_context().endpoints = status::member_endpoints(&cluster, &context.endpoints);
        }
        let responses =
            cluster.request_each(&context, |client| status::send_status(client, get_status()));
        let mut archive_states = responses.into_iter().filter_map(|response| response?.ok()?);
        if archive_states.any(|state| state.age.is_some() && !state.is_configured) {
            self.config_warning.call_once(|| {
                log::warn!(
                    "set MaxArchiveAge in [Cluster] of the nodes' raft.ini: below feature level \
                     14, a node without it that restarts while this backup is down neither reports \
                     the outage nor retains entries for it"
                );
            });
        }
    }

    fn encrypt<'a>(&self, upload: Box<dyn Upload + 'a>) -> io::Result<Box<dyn Upload + 'a>> {
        self.recipients.encrypt_upload(upload)
    }

    fn emit_event(&self, event: ArchiverEvent) {
        // The receiver is gone only while the process exits.
        let _ = self.event_tx.send(Ok(event));
    }
}
