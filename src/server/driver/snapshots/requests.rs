//! Clients that ask for a new snapshot, or download one.

use std::time::Duration;

use raft_model::{Index, MAX_CHUNK_BYTES, SnapshotId, Time};

use super::Snapshots;
use crate::driver::clients::{Clients, RequestRefusal};
use crate::driver::core::{Core, Waiter};
use crate::driver::log::{DiskRead, FileQueue, Log, Reader, Source};
use crate::driver::replica::Replica;

/// The most reads of snapshots that may wait for clients.
const MAX_READS: usize = 64;

/// A client that hasn't read a chunk for this long has given up its download.
const DOWNLOAD_PATIENCE: Duration = Duration::from_secs(30);

/// A snapshot that a client downloads. Its file stays even if newer snapshots replace it.
#[derive(Clone, Copy, Debug)]
pub(super) struct PinnedSnapshot {
    pub(super) id: SnapshotId,
    pub(super) until: Time,
}

impl Snapshots {
    pub(crate) fn take_for_client(
        &mut self,
        core: &Core,
        log: &Log,
        waiter: Waiter,
    ) -> Result<(), RequestRefusal> {
        if !core.is_leader() {
            return Err(RequestRefusal::not_leader(core));
        }
        if log.writes().is_full() {
            return Err(RequestRefusal::DiskFullBeforeSnapshot);
        }
        self.schedule.wait(waiter, core.raft().last().index);
        Ok(())
    }

    /// Refuses the clients whose snapshots wait for the log, because the disk has no space for it.
    pub(crate) fn refuse_for_full_log(&mut self, core: &Core, clients: &mut Clients) {
        let waiters = self.schedule.take_unserved(core.raft().durable());
        clients.refuse_all(waiters, &RequestRefusal::DiskFullBeforeSnapshot);
    }

    /// Refuses the clients that wait for another checkpoint, because this node no longer leads.
    pub(crate) fn refuse_for_lost_leadership(&mut self, core: &Core, clients: &mut Clients) {
        let waiters = self.schedule.take_unserved(Index(u64::MAX));
        clients.refuse_all(waiters, &RequestRefusal::leadership_lost(core));
    }

    pub(crate) fn expire_requests(&mut self, core: &Core, clients: &mut Clients) {
        clients.refuse_all(self.schedule.expired(core.now()), &RequestRefusal::SnapshotNotFinished);
    }

    pub(crate) fn read_chunk_for_client(
        &mut self,
        core: &Core,
        files: &mut FileQueue,
        replica: &Replica,
        Waiter { client, request, .. }: Waiter,
        snapshot: SnapshotId,
        offset: u64,
    ) -> Result<(), RequestRefusal> {
        let is_pinned = self.pinned.is_some_and(|pinned| pinned.id == snapshot);
        if !is_pinned && !self.schedule.keeps(snapshot) {
            return Err(RequestRefusal::SnapshotGone);
        }
        if replica.is_disputed(snapshot) {
            return Err(RequestRefusal::SnapshotDisputed);
        }
        if files.reads().of_snapshots_for_clients() >= MAX_READS {
            return Err(RequestRefusal::busy(core));
        }
        // Only one is pinned, so that downloads take a bounded space.
        if is_pinned || self.pinned.is_none() {
            let until = core.now() + DOWNLOAD_PATIENCE;
            self.pinned = Some(PinnedSnapshot { id: snapshot, until });
        }
        let reader = Reader::Client { client, request };
        let source = Source::Snapshot { id: snapshot, offset };
        files.read(DiskRead { reader, source, max_bytes: MAX_CHUNK_BYTES as u64 });
        Ok(())
    }

    /// Releases the pinned snapshot if its download has ended, or if the volume needs its space.
    pub(super) fn check_download(&mut self, core: &Core, files: &mut FileQueue) {
        let Some(PinnedSnapshot { id, until }) = self.pinned else { return };
        let schedule = &self.schedule;
        if core.now() < until && schedule.has_room_for_another(id.bytes) {
            return;
        }
        self.pinned = None;
        if !schedule.keeps(id) {
            files.keep_only(schedule.kept().iter().map(|kept| kept.id).collect());
        }
    }
}
