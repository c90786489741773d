//! Sends entries to other members, from memory or from disk.

use std::collections::BTreeMap;

use bytes::BytesMut;
use raft_consensus::Input;
use raft_model::{Batch, Index, IndexRange, LogId, Member, Term};
use raft_wire::{MAX_BULK_FRAME_BYTES, encode_append_header, split_append};

use super::Log;
use crate::driver::consensus::RaftHandle;

#[derive(Debug, Default)]
pub(super) struct ReplicationBuffers {
    /// The entries last read from disk for each member during its current connection.
    disk_batches: BTreeMap<Member, Batch>,
    /// A buffer for frame headers.
    header_buf: BytesMut,
}

/// The arguments of [`raft_consensus::Output::SendAppendEntries`]: send the entries in `range` to
/// one member.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct ReplicateRequest {
    pub(crate) to: Member,
    pub(crate) term: Term,
    /// The entry that precedes `range`.
    pub(crate) prev_log_id: LogId,
    pub(crate) leader_commit: Index,
    pub(crate) range: IndexRange,
}

impl Log {
    /// Sends entries to a member. All recipients share the entry buffers, except for small batches
    /// that are joined into one frame.
    pub(crate) fn replicate(&mut self, consensus: &mut RaftHandle, request: ReplicateRequest) {
        let ReplicateRequest { to, term, prev_log_id, leader_commit, range } = request;
        if !consensus.peers().is_connected(to) {
            return;
        }
        let ReplicationBuffers { disk_batches, header_buf } = &mut self.replication;
        if self.cache.contains(range.first) {
            disk_batches.remove(&to);
        }
        let disk_batch =
            disk_batches.get(&to).and_then(|batch| batch.slice(range.first, range.last));
        let is_available = self.cache.contains(range.first)
            || disk_batch.as_ref().is_some_and(|batch| batch.first().index == range.first);
        if !is_available {
            // The entries were read for an earlier connection. On the new one, the core first
            // probes the member's log.
            return;
        }
        // A follower would sync the first frames of a commit group without the others.
        let first_batch = disk_batch.or_else(|| self.cache.join(range, MAX_BULK_FRAME_BYTES));
        let mut last_sent = prev_log_id;
        for slice in first_batch.into_iter().chain(self.cache.slices(range)) {
            let Some(slice) = slice.slice(last_sent.index.next(), range.last) else { continue };
            assert!(
                slice.first().index == last_sent.index.next(),
                "the entries of {range:?} are in memory"
            );
            let last = slice.last();
            for append in split_append(last_sent, leader_commit, slice) {
                encode_append_header(term, &append, header_buf);
                let header = header_buf.split().freeze();
                let entries = append.batch.expect("a slice of a batch has entries").bytes();
                consensus.send_entries(to, header, entries);
            }
            last_sent = last;
        }
        assert!(last_sent.index == range.last, "the entries of {range:?} are in memory");
    }

    /// Stores the entries that were read from disk for a member, and reports their sizes to the
    /// core.
    pub(super) fn on_peer_read_done(
        &mut self,
        consensus: &mut RaftHandle,
        peer: Member,
        ticket: u64,
        batch: Batch,
    ) {
        let first = batch.first().index;
        let entry_sizes =
            (0..batch.len()).map(|position| batch.entry_bytes(position) as u32).collect();
        if consensus.peers().is_connected(peer) {
            self.replication.disk_batches.insert(peer, batch);
        }
        consensus.handle(Input::LogRead { peer, ticket, first, entry_sizes });
    }

    pub(crate) fn on_peer_connected(&mut self, peer: Member) {
        self.replication.disk_batches.remove(&peer);
    }

    pub(crate) fn on_peer_disconnected(&mut self, peer: Member) {
        self.replication.disk_batches.remove(&peer);
        self.files.reads.cancel_for_peer(peer);
    }
}
