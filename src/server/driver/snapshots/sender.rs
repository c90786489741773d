//! Sends snapshots to other members, and retains the log entries that they need to catch up.
//!
//! A chunk takes three steps: `read_chunk_for_peer` queues the disk read, `on_chunk_read` buffers
//! the result in `peer_chunks` and notifies the Raft core, and `send_chunk` sends it at the core's
//! request. Each chunk extends `catch_up_until`, the time until which extra log is retained
//! (`Time::ZERO` if none is).
//!
//! Clients download snapshots too. Such a snapshot is *pinned*, so that its file isn't removed
//! meanwhile.

use std::mem;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use raft_consensus::Input;
use raft_model::{InstallSnapshot, Member, MessageBody, SnapshotId, Term, Time};
use raft_wire::{ReplyBody, encode_message};

use super::SnapshotManager;
use crate::driver::clients::{Clients, RequestError};
use crate::driver::consensus::{DriverOutput, Outbox, RaftHandle};
use crate::driver::log::{DiskRead, FileQueue, ReadRequester, ReadSource};
use crate::driver::replica::Replica;

/// After the last chunk, a member has `CATCH_UP_TIME + snapshot size / CATCH_UP_BYTES_PER_SECOND`
/// to load the snapshot and fetch the entries that follow it.
const CATCH_UP_TIME: Duration = Duration::from_secs(60);
const CATCH_UP_BYTES_PER_SECOND: u64 = 16 << 20;

impl SnapshotManager {
    /// Reads a snapshot chunk for a member. The read is deferred while the snapshot's state is
    /// *disputed*: the members report different state hashes, and none has a majority.
    pub(crate) fn read_chunk_for_peer(
        &mut self,
        files: &mut FileQueue,
        replica: &Replica,
        peer: Member,
        snapshot: SnapshotId,
        read: DiskRead,
    ) {
        // A member that needs another chunk no longer needs the previous one.
        self.deferred_reads.remove(&peer);
        if replica.is_snapshot_state_disputed(snapshot) {
            self.deferred_reads.insert(peer, (snapshot, read));
        } else {
            files.queue_read(read);
        }
    }

    /// Starts the deferred reads whose dispute has been resolved.
    pub(crate) fn resume_deferred_reads(&mut self, files: &mut FileQueue, replica: &Replica) {
        if self.deferred_reads.is_empty() {
            return;
        }
        for (peer, (snapshot, read)) in mem::take(&mut self.deferred_reads) {
            self.read_chunk_for_peer(files, replica, peer, snapshot, read);
        }
    }

    pub(super) fn on_chunk_read(
        &mut self,
        consensus: &mut RaftHandle,
        clients: &mut Clients,
        read: DiskRead,
        bytes: Bytes,
    ) {
        match (read.requester, read.source) {
            (ReadRequester::Client { client, request_id }, ReadSource::Snapshot { id, offset }) => {
                let is_last = offset.saturating_add(bytes.len() as u64) >= id.bytes;
                if let Some(pinned) = &mut self.pinned
                    && pinned.id == id
                    && is_last
                {
                    pinned.expires_at = consensus.now();
                }
                clients.reply_body(client, request_id, ReplyBody::Piece(bytes));
            }
            (
                ReadRequester::Peer { peer, ticket },
                ReadSource::Snapshot { id: snapshot, offset },
            ) => {
                let len = bytes.len() as u64;
                let extra_time = Duration::from_secs(snapshot.bytes / CATCH_UP_BYTES_PER_SECOND);
                self.catch_up_until = consensus.now() + CATCH_UP_TIME + extra_time;
                if consensus.peers().is_connected(peer) {
                    self.peer_chunks.insert(peer, InstallSnapshot { snapshot, offset, bytes });
                }
                consensus.handle(Input::ChunkRead { peer, ticket, bytes: len });
            }
            _ => unreachable!("{read:?} isn't a snapshot chunk read"),
        }
    }

    /// Sends the chunk that was read for a member.
    pub(crate) fn send_chunk(
        &mut self,
        outbox: &mut Outbox,
        to: Member,
        term: Term,
        snapshot: SnapshotId,
        offset: u64,
        len: u64,
    ) {
        let Some(chunk) = self.take_chunk(to, snapshot, offset, len) else {
            // The chunk was read for an earlier connection.
            return;
        };
        let mut frame = BytesMut::new();
        encode_message(term, &MessageBody::Piece(chunk), &mut frame);
        outbox.push_output(DriverOutput::SendEntries {
            peer: to,
            header: frame.freeze(),
            entries: Bytes::new(),
        });
    }

    /// Takes the chunk that is buffered for a member, truncated to `len` bytes. `None` if no
    /// matching chunk is buffered.
    fn take_chunk(
        &mut self,
        peer: Member,
        snapshot: SnapshotId,
        offset: u64,
        len: u64,
    ) -> Option<InstallSnapshot> {
        let chunk = self.peer_chunks.remove(&peer)?;
        let len = usize::try_from(len).ok().filter(|len| *len <= chunk.bytes.len())?;
        let is_match = chunk.snapshot == snapshot && chunk.offset == offset;
        is_match.then(|| InstallSnapshot { bytes: chunk.bytes.slice(..len), ..chunk })
    }

    /// Drops the chunk that is buffered for a member whose connection was closed or replaced.
    pub(crate) fn discard_chunk(&mut self, peer: Member) {
        self.peer_chunks.remove(&peer);
    }

    /// The maximum log size that compaction retains for lagging members.
    pub(crate) fn max_lag_bytes(&self, now: Time) -> u64 {
        if now < self.catch_up_until {
            self.schedule.max_catch_up_bytes()
        } else {
            self.schedule.max_lag_bytes()
        }
    }

    /// Compacts the extra log once the catch-up period has ended. Without writes, nothing else
    /// would trigger that.
    pub(super) fn expire_catch_up(&mut self, consensus: &mut RaftHandle) {
        let until = self.catch_up_until;
        if until != Time::ZERO && until <= consensus.now() {
            self.catch_up_until = Time::ZERO;
            consensus.retry_compaction();
        }
    }

    /// Removes all snapshots except those in `keep` and the pinned one.
    pub(crate) fn retain_snapshots(&mut self, files: &mut FileQueue, mut keep: Vec<SnapshotId>) {
        self.schedule.retain(|id| keep.contains(&id));
        let pinned = self.pinned.map(|pinned| pinned.id).filter(|id| !keep.contains(id));
        keep.extend(pinned);
        files.retain_snapshots(keep);
    }
}

/// Notifies the requester of a chunk that its snapshot was removed or is corrupt.
pub(super) fn on_chunk_unavailable(
    consensus: &mut RaftHandle,
    clients: &mut Clients,
    files: &mut FileQueue,
    read_id: u64,
) {
    match files.finish_read(read_id).requester {
        ReadRequester::Client { client, request_id } => {
            clients.reject(client, request_id, &RequestError::SnapshotGone)
        }
        ReadRequester::Peer { peer, ticket } => {
            consensus.handle(Input::ChunkReadFailed { peer, ticket })
        }
        requester => unreachable!("{requester:?} reads no snapshots"),
    }
}
