//! Handles client requests to take or download a snapshot.

use std::time::Duration;

use raft_model::{Index, MAX_CHUNK_BYTES, SnapshotId, Time};

use super::SnapshotManager;
use crate::driver::clients::{Clients, RequestError};
use crate::driver::consensus::{RaftHandle, Waiter};
use crate::driver::log::{DiskRead, FileQueue, Log, ReadRequester, ReadSource};
use crate::driver::replica::Replica;

/// The maximum number of queued snapshot reads for all clients, and for one. A download that reads
/// ahead uses all of its share. The share bounds the replies for a client that doesn't read them.
const MAX_QUEUED_READS: usize = 512;
const MAX_QUEUED_READS_PER_CLIENT: usize = 64;

/// A download counts as abandoned if the client hasn't read a chunk for this long.
const DOWNLOAD_IDLE_TIMEOUT: Duration = Duration::from_secs(30);

/// A snapshot that a client is downloading. Its file is retained even if newer snapshots replace
/// it.
#[derive(Clone, Copy, Debug)]
pub(super) struct PinnedSnapshot {
    pub(super) id: SnapshotId,
    pub(super) expires_at: Time,
}

impl SnapshotManager {
    /// Queues a client's request for a snapshot that covers the whole current log.
    pub(crate) fn request_snapshot(
        &mut self,
        consensus: &RaftHandle,
        log: &Log,
        waiter: Waiter,
    ) -> Result<(), RequestError> {
        if !consensus.is_leader() {
            return Err(RequestError::not_leader(consensus));
        }
        if log.writes().is_disk_full() {
            return Err(RequestError::DiskFullBeforeSnapshot);
        }
        self.schedule.add_waiter(waiter, consensus.raft().last_log_id().index);
        Ok(())
    }

    /// Rejects the clients whose snapshots depend on log writes for which the disk has no space.
    pub(crate) fn reject_on_disk_full(&mut self, consensus: &RaftHandle, clients: &mut Clients) {
        let waiters = self.schedule.take_unserved_waiters(consensus.raft().durable_index());
        clients.reject_all(waiters, &RequestError::DiskFullBeforeSnapshot);
    }

    /// Rejects the clients that need another checkpoint, because this node is no longer the leader.
    pub(crate) fn reject_on_leadership_loss(
        &mut self,
        consensus: &RaftHandle,
        clients: &mut Clients,
    ) {
        // No index limit: a snapshot that is already in progress still serves its clients.
        let waiters = self.schedule.take_unserved_waiters(Index(u64::MAX));
        clients.reject_all(waiters, &RequestError::leadership_lost(consensus));
    }

    pub(crate) fn expire_requests(&mut self, consensus: &RaftHandle, clients: &mut Clients) {
        clients.reject_all(
            self.schedule.take_expired_waiters(consensus.now()),
            &RequestError::SnapshotNotFinished,
        );
    }

    pub(crate) fn read_chunk_for_client(
        &mut self,
        consensus: &RaftHandle,
        files: &mut FileQueue,
        replica: &Replica,
        Waiter { client, request_id, .. }: Waiter,
        snapshot: SnapshotId,
        offset: u64,
    ) -> Result<(), RequestError> {
        let is_pinned = self.pinned.is_some_and(|pinned| pinned.id == snapshot);
        if !is_pinned && !self.schedule.is_retained(snapshot) {
            return Err(RequestError::SnapshotGone);
        }
        // The members report different states, and none has a majority, so the snapshot may be
        // wrong.
        if replica.is_snapshot_state_disputed(snapshot) {
            return Err(RequestError::SnapshotDisputed);
        }
        if files.reads().client_snapshot_read_count() >= MAX_QUEUED_READS
            || files.reads().snapshot_read_count_of(client) >= MAX_QUEUED_READS_PER_CLIENT
        {
            return Err(RequestError::busy(consensus));
        }
        // Only one snapshot is pinned, which bounds the disk space that downloads use.
        if is_pinned || self.pinned.is_none() {
            let expires_at = consensus.now() + DOWNLOAD_IDLE_TIMEOUT;
            self.pinned = Some(PinnedSnapshot { id: snapshot, expires_at });
        }
        let requester = ReadRequester::Client { client, request_id };
        let source = ReadSource::Snapshot { id: snapshot, offset };
        files.queue_read(DiskRead { requester, source, max_bytes: MAX_CHUNK_BYTES as u64 });
        Ok(())
    }

    /// Releases the pinned snapshot if its download has ended, or if the volume needs its space.
    pub(super) fn unpin_if_needed(&mut self, consensus: &RaftHandle, files: &mut FileQueue) {
        let Some(PinnedSnapshot { id, expires_at }) = self.pinned else { return };
        let schedule = &self.schedule;
        if consensus.now() < expires_at && schedule.has_space_for_snapshot(id.bytes) {
            return;
        }
        self.pinned = None;
        if !schedule.is_retained(id) {
            // Only the pin kept this file. Passing the list without it lets the file be deleted.
            files
                .retain_snapshots(schedule.retained().iter().map(|retained| retained.id).collect());
        }
    }
}
