//! Sends snapshots to other members, and keeps what these need to catch up.

use std::mem;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use raft_consensus::Input;
use raft_model::{Body, Chunk, Member, SnapshotId, Term, Time};
use raft_wire::{ReplyBody, encode_message};

use super::Snapshots;
use crate::driver::clients::{Clients, RequestRefusal};
use crate::driver::core::{Core, DriverOutput, Outbox};
use crate::driver::log::{DiskRead, FileQueue, Reader, Source};
use crate::driver::replica::Replica;

/// After the last chunk of a snapshot, a member gets this long to load it and to fetch the entries
/// that follow it, and a second more for each `CATCH_UP_BYTES_PER_SECOND` of the snapshot.
const CATCH_UP_TIME: Duration = Duration::from_secs(60);
const CATCH_UP_BYTES_PER_SECOND: u64 = 16 << 20;

impl Snapshots {
    /// Reads a chunk of a snapshot for a member. While the snapshot is disputed, the read waits.
    pub(crate) fn read_chunk_for_peer(
        &mut self,
        files: &mut FileQueue,
        replica: &Replica,
        peer: Member,
        snapshot: SnapshotId,
        read: DiskRead,
    ) {
        // A member that needs another chunk no longer needs the one before.
        self.held_back.remove(&peer);
        if replica.is_disputed(snapshot) {
            self.held_back.insert(peer, (snapshot, read));
        } else {
            files.read(read);
        }
    }

    /// Begins the reads that were held back if the dispute has ended.
    pub(crate) fn release_undisputed(&mut self, files: &mut FileQueue, replica: &Replica) {
        if self.held_back.is_empty() {
            return;
        }
        for (peer, (snapshot, read)) in mem::take(&mut self.held_back) {
            self.read_chunk_for_peer(files, replica, peer, snapshot, read);
        }
    }

    pub(super) fn chunk_read(
        &mut self,
        core: &mut Core,
        clients: &mut Clients,
        files: &mut FileQueue,
        ticket: u64,
        bytes: Bytes,
    ) {
        let read = files.read_done(ticket);
        match (read.reader, read.source) {
            (Reader::Client { client, request }, Source::Snapshot { id, offset }) => {
                let is_last = offset.saturating_add(bytes.len() as u64) >= id.bytes;
                if let Some(pinned) = &mut self.pinned
                    && pinned.id == id
                    && is_last
                {
                    pinned.until = core.now();
                }
                clients.reply_body(client, request, ReplyBody::Piece(bytes));
            }
            (Reader::Peer { peer, ticket }, Source::Snapshot { id: snapshot, offset }) => {
                let length = bytes.len() as u64;
                let for_size = Duration::from_secs(snapshot.bytes / CATCH_UP_BYTES_PER_SECOND);
                self.catch_up_until = core.now() + CATCH_UP_TIME + for_size;
                if core.peers().is_connected(peer) {
                    self.chunks.insert(peer, Chunk { snapshot, offset, bytes });
                }
                core.handle(Input::ChunkRead { peer, ticket, bytes: length });
            }
            _ => unreachable!("{read:?} isn't for a chunk of a snapshot"),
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
        length: u64,
    ) {
        let Some(chunk) = self.take_chunk(to, snapshot, offset, length) else {
            // It was read for an earlier connection.
            return;
        };
        let mut frame = BytesMut::new();
        encode_message(term, &Body::Piece(chunk), &mut frame);
        outbox.output(DriverOutput::EntriesToPeer {
            peer: to,
            head: frame.freeze(),
            entries: Bytes::new(),
        });
    }

    /// Takes the chunk that was kept for a member, cut to `length` bytes. `None` if another one was
    /// kept, or none.
    fn take_chunk(
        &mut self,
        peer: Member,
        snapshot: SnapshotId,
        offset: u64,
        length: u64,
    ) -> Option<Chunk> {
        let chunk = self.chunks.remove(&peer)?;
        let length = usize::try_from(length).ok().filter(|length| *length <= chunk.bytes.len())?;
        let is_it = chunk.snapshot == snapshot && chunk.offset == offset;
        is_it.then(|| Chunk { bytes: chunk.bytes.slice(..length), ..chunk })
    }

    /// The member's connection has ended, or was replaced.
    pub(crate) fn forget_chunk(&mut self, peer: Member) {
        self.chunks.remove(&peer);
    }

    /// The most bytes of log that compaction leaves for members that lag.
    pub(crate) fn max_lag_bytes(&self, now: Time) -> u64 {
        if now < self.catch_up_until {
            self.schedule.max_catch_up_bytes()
        } else {
            self.schedule.max_lag_bytes()
        }
    }

    /// Releases the longer log once its time is over. Without writes, nothing else would.
    pub(super) fn check_catch_up(&mut self, core: &mut Core) {
        let until = self.catch_up_until;
        if until != Time::ZERO && until <= core.now() {
            self.catch_up_until = Time::ZERO;
            core.compact_again();
        }
    }

    pub(crate) fn keep_only(&mut self, files: &mut FileQueue, mut keep: Vec<SnapshotId>) {
        self.schedule.retain(&keep);
        let pinned = self.pinned.map(|pinned| pinned.id).filter(|id| !keep.contains(id));
        keep.extend(pinned);
        files.keep_only(keep);
    }
}

pub(super) fn chunk_lost(
    core: &mut Core,
    clients: &mut Clients,
    files: &mut FileQueue,
    ticket: u64,
) {
    match files.read_done(ticket).reader {
        Reader::Client { client, request } => {
            clients.refuse(client, request, &RequestRefusal::SnapshotGone)
        }
        Reader::Peer { peer, ticket } => core.handle(Input::ChunkLost { peer, ticket }),
        reader => unreachable!("{reader:?} reads no snapshots"),
    }
}
