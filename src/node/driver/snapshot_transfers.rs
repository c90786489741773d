//! Snapshot transfers between members, and the compaction of the log.

use std::mem;
use std::time::Duration;

use bytes::{Bytes, BytesMut};

use super::disk_reads::{DiskRead, Reader, Source};
use super::files::Removal;
use super::{Driver, DriverOutput, Notice};
use crate::model::{Body, Chunk, Index, LogId, Member, SnapshotId, Term, Time};
use crate::raft::Input;
use crate::storage::FileReport;
use crate::wire::{Reply, ReplyBody, encode_message};

/// After the last chunk of a snapshot, a member gets this long to load it and to fetch the entries
/// that follow it, and a second more for each `CATCH_UP_BYTES_PER_SECOND` of the snapshot.
const CATCH_UP_TIME: Duration = Duration::from_secs(60);
const CATCH_UP_BYTES_PER_SECOND: u64 = 16 << 20;

impl Driver {
    /// Reads a chunk of a snapshot for a member. While the snapshot is disputed, the read waits.
    pub(super) fn read_chunk_for_peer(
        &mut self,
        peer: Member,
        snapshot: SnapshotId,
        read: DiskRead,
    ) {
        // A member that needs another chunk no longer needs the one before.
        self.snapshots.held_back.remove(&peer);
        if self.is_disputed(snapshot) {
            self.snapshots.held_back.insert(peer, (snapshot, read));
        } else {
            self.files.reads.push(read);
        }
    }

    /// Whether the snapshot may contain the wrong state: at its last entry or an earlier
    /// checkpoint, the members report different states, and none has a majority.
    pub(super) fn is_disputed(&self, snapshot: SnapshotId) -> bool {
        self.replica.checkpoints.disputed().is_some_and(|since| since <= snapshot.last.index)
    }

    /// Begins the reads that were held back if the dispute has ended.
    pub(super) fn retry_held_back(&mut self) {
        for (peer, (snapshot, read)) in mem::take(&mut self.snapshots.held_back) {
            self.read_chunk_for_peer(peer, snapshot, read);
        }
    }

    fn chunk_read(&mut self, ticket: u64, bytes: Bytes) {
        let read = self.files.read_done(ticket);
        match (read.reader, read.source) {
            (Reader::Client { client, request }, Source::Snapshot { id, offset }) => {
                let is_last = offset.saturating_add(bytes.len() as u64) >= id.bytes;
                if let Some(pinned) = &mut self.snapshots.pinned
                    && pinned.id == id
                    && is_last
                {
                    pinned.until = self.now;
                }
                self.reply(client, Reply { id: request, body: ReplyBody::Piece(bytes) });
            }
            (Reader::Peer { peer, ticket }, Source::Snapshot { id: snapshot, offset }) => {
                let length = bytes.len() as u64;
                let for_size = Duration::from_secs(snapshot.bytes / CATCH_UP_BYTES_PER_SECOND);
                self.snapshots.catch_up_until = self.now + CATCH_UP_TIME + for_size;
                self.peers.keep_chunk(peer, Chunk { snapshot, offset, bytes });
                self.core(Input::ChunkRead { peer, ticket, bytes: length });
            }
            _ => unreachable!("{read:?} isn't for a chunk of a snapshot"),
        }
    }

    fn chunk_lost(&mut self, ticket: u64) {
        match self.files.read_done(ticket).reader {
            Reader::Client { client, request } => self.tell_snapshot_gone(client, request),
            Reader::Peer { peer, ticket } => self.core(Input::ChunkLost { peer, ticket }),
            reader => unreachable!("{reader:?} reads no snapshots"),
        }
    }

    /// Sends the chunk that was read for a member.
    pub(super) fn send_chunk(&mut self, to: Member, term: Term, chunk: (SnapshotId, u64, u64)) {
        let (snapshot, offset, length) = chunk;
        let Some(chunk) = self.peers.take_chunk(to, snapshot, offset, length) else {
            // It was read for an earlier connection.
            return;
        };
        let mut frame = BytesMut::new();
        encode_message(term, &Body::Piece(chunk), &mut frame);
        let (head, entries) = (frame.freeze(), Bytes::new());
        self.outputs.push_back(DriverOutput::EntriesToPeer { peer: to, head, entries });
    }

    /// Releases the longer log once its time is over. Without writes, nothing else would.
    pub(super) fn check_catch_up(&mut self) {
        let until = self.snapshots.catch_up_until;
        if until != Time::ZERO && until <= self.now {
            self.snapshots.catch_up_until = Time::ZERO;
            self.raft.compact_again();
        }
    }

    pub(super) fn compact(&mut self, through: Index, wanted: Index) {
        let max_bytes = if self.now < self.snapshots.catch_up_until {
            self.snapshots.schedule.max_catch_up_bytes()
        } else {
            self.snapshots.schedule.max_lag_bytes()
        };
        // The archiver counts as a member that lags. Followers keep its entries, too, since they may soon lead.
        let wanted = self.archive.wanted_after().map_or(wanted, |last| wanted.min(last));
        self.files.remove(Removal { through, wanted, max_bytes });
    }

    fn compacted(&mut self, segments: usize, more: bool, base: LogId, log_bytes: u64) {
        self.files.removed(more);
        self.facts.log_removed(segments, log_bytes);
        if segments > 0 {
            self.notice(Notice::Compacted { segments, base, log_bytes });
            self.core(Input::Compacted { base });
        }
    }

    pub(super) fn keep_snapshots(&mut self, mut keep: Vec<SnapshotId>) {
        self.snapshots.schedule.retain(&keep);
        let pinned = self.snapshots.pinned.map(|pinned| pinned.id).filter(|id| !keep.contains(id));
        keep.extend(pinned);
        self.files.keep_only(keep);
    }

    /// Handles the file thread's reports about snapshots and the removal of segments.
    pub(super) fn snapshot_work_done(&mut self, report: FileReport) {
        match report {
            FileReport::SnapshotWritten { used, .. } => self.continue_snapshot(used),
            FileReport::SnapshotSaved { snapshot } => self.snapshot_saved(snapshot),
            FileReport::NoRoomForSnapshot(error) => self.no_space_for_snapshot(&error),
            FileReport::Chunk { ticket, bytes } => self.chunk_read(ticket, bytes),
            FileReport::ChunkLost { ticket } => self.chunk_lost(ticket),
            FileReport::ChunkStored { snapshot, has } => {
                self.files.other_done();
                self.core(Input::ChunkStored { snapshot, has });
            }
            FileReport::NoRoomForChunk { snapshot, has, error } => {
                // The leader sends the chunk again after a while.
                self.files.other_done();
                self.notice(Notice::NoRoomForChunk(error.to_string()));
                self.core(Input::ChunkStored { snapshot, has });
            }
            FileReport::Loading { .. } => self.continue_loading(),
            FileReport::Received { snapshot, head, sink } => self.received(snapshot, head, sink),
            FileReport::KeptLoaded { head, sink } => self.kept_snapshot_read(head, sink),
            FileReport::ReceivedBad { snapshot, reason, has } => {
                self.files.other_done();
                self.notice(Notice::SnapshotBad { id: snapshot, text: reason.to_string() });
                self.core(Input::SnapshotRefused { snapshot, has });
            }
            FileReport::SnapshotsDropped { .. }
            | FileReport::ReceivedDiscarded
            | FileReport::Freed => self.files.other_done(),
            FileReport::Removed { segments, more, base, log_bytes } => {
                self.compacted(segments, more, base, log_bytes);
            }
            other => unreachable!("{other:?} isn't about snapshots"),
        }
    }
}
