//! The follower's side of the InstallSnapshot RPC (paper, section 7): receives a snapshot in chunks
//! and installs it.
//!
//! The core does no I/O. It outputs `StoreChunk` for each chunk that it accepts, and `LoadSnapshot`
//! once the caller has stored them all. When the caller has verified and loaded the file,
//! `RestoreSnapshot` installs it. A leader *offers* a snapshot by sending any chunk of it, even an
//! empty one.

use raft_model::{
    Configuration, Index, InstallSnapshot, InstallSnapshotReply, LogId, LogTime, Member,
    MessageBody, SnapshotId, SnapshotProgress,
};

use super::core::{Raft, Role};
use super::event::Event;
use super::interface::Output;
use super::snapshot_window::BASE_WINDOW_BYTES;

/// The maximum number of chunks that wait for the disk. It bounds the overhead of tiny chunks, and
/// is more than the largest window holds of full ones.
const MAX_PENDING_CHUNKS: u64 = 1 << 15;

/// A snapshot that this node is receiving. It survives a leader change: any leader that has the
/// same snapshot can resume the transfer.
#[derive(Clone, Copy, Debug)]
pub(super) struct IncomingSnapshot {
    snapshot: SnapshotId,
    /// The number of bytes that the caller has reported as stored.
    stored_bytes: u64,
    /// The number of bytes handed to the caller to store.
    accepted_bytes: u64,
    /// The number of chunks handed to the caller and not yet reported as stored.
    pending_chunks: u64,
    /// Whether a leader has offered this snapshot since the node started.
    is_offered: bool,
    /// Whether all bytes have arrived and the file is being verified and loaded.
    is_loading: bool,
}

/// The snapshot that the current leader offers, and the progress that this node last reported.
#[derive(Clone, Copy, Debug)]
pub(super) struct OfferedSnapshot {
    snapshot: SnapshotId,
    /// The snapshot and the number of stored bytes in the last reply.
    last_reported: Option<(SnapshotId, u64)>,
    /// Whether to reply even if the progress hasn't changed.
    needs_reply: bool,
}

/// How the log relates to a snapshot.
enum SnapshotMatch {
    /// The log holds the snapshot's last entry, or is committed beyond it. The snapshot isn't
    /// needed.
    AlreadyPresent,
    /// The log lacks entries that the snapshot covers.
    Missing,
    /// The snapshot contradicts the log. No leader of this cluster has it.
    Conflict,
}

impl IncomingSnapshot {
    /// Creates the state for a snapshot of which `stored_bytes` are already on disk, possibly from
    /// before a restart.
    pub(super) fn new(snapshot: SnapshotId, stored_bytes: u64) -> IncomingSnapshot {
        let stored_bytes = stored_bytes.min(snapshot.bytes);
        IncomingSnapshot {
            snapshot,
            stored_bytes,
            accepted_bytes: stored_bytes,
            pending_chunks: 0,
            is_offered: false,
            is_loading: false,
        }
    }

    /// The snapshot and the number of its bytes that are stored.
    pub(super) const fn progress(&self) -> (SnapshotId, u64) {
        (self.snapshot, self.stored_bytes)
    }

    const fn is_complete(&self) -> bool {
        self.stored_bytes == self.snapshot.bytes
    }

    pub(super) fn check_invariants(&self) {
        assert!(
            self.stored_bytes <= self.accepted_bytes && self.accepted_bytes <= self.snapshot.bytes,
            "{self:?}"
        );
        assert!(!self.is_loading || self.is_complete(), "loading an incomplete snapshot: {self:?}");
    }
}

impl Raft {
    /// Handles the InstallSnapshot RPC (paper, figure 13).
    pub(super) fn on_install_snapshot(&mut self, from: Member, chunk: InstallSnapshot) {
        if !self.accept_leader(from) {
            return self.report_dropped(from, "a second leader in one term");
        }
        let snapshot = chunk.snapshot;
        let last_included_index = snapshot.last.index;
        match self.check_snapshot_match(snapshot.last) {
            SnapshotMatch::Conflict => {
                return self
                    .report_dropped(from, "a snapshot contradicts what is committed or matched");
            }
            // A snapshot covers only committed entries, so its last index is also a commit index.
            SnapshotMatch::AlreadyPresent => {
                self.advance_match_and_commit(last_included_index, last_included_index)
            }
            SnapshotMatch::Missing => {}
        }
        self.record_snapshot_offer(snapshot, chunk.bytes.is_empty());
        if last_included_index <= self.commit_index {
            return;
        }
        match self.incoming_snapshot {
            Some(incoming) if incoming.snapshot == snapshot => {}
            // A complete snapshot is installed before this node receives another one.
            Some(incoming) if incoming.is_loading => return,
            // The reply names the snapshot that this node has partially received, so the leader may
            // resume that one instead.
            Some(incoming) if incoming.accepted_bytes > 0 && chunk.bytes.is_empty() => return,
            Some(_) | None if chunk.offset > 0 => return,
            previous => self.start_receiving(snapshot, previous),
        }
        self.accept_chunk(chunk);
    }

    /// How the log relates to a snapshot that ends with `last`. A snapshot covers only committed
    /// entries. So if the log holds the last of them, it holds all (log matching: paper, section
    /// 5.3).
    fn check_snapshot_match(&self, last: LogId) -> SnapshotMatch {
        let local_term = self.log.term(last.index);
        if local_term == Some(last.term) || local_term.is_none() && last.index <= self.commit_index
        {
            SnapshotMatch::AlreadyPresent
        } else if last.index <= self.immutable_index() {
            SnapshotMatch::Conflict
        } else {
            SnapshotMatch::Missing
        }
    }

    /// Records the leader's offer, so that this node reports its progress. A probe (an empty chunk)
    /// always gets a reply; the reply to a chunk with data follows once the chunk is stored.
    fn record_snapshot_offer(&mut self, snapshot: SnapshotId, is_probe: bool) {
        let Role::Follower(follower_state) = &mut self.role else { return };
        let previous = follower_state.offered_snapshot.take();
        let (last_reported, is_reply_pending) =
            previous.map_or((None, false), |offer| (offer.last_reported, offer.needs_reply));
        follower_state.offered_snapshot = Some(Box::new(OfferedSnapshot {
            snapshot,
            last_reported,
            needs_reply: is_reply_pending || is_probe,
        }));
    }

    fn start_receiving(&mut self, snapshot: SnapshotId, previous: Option<IncomingSnapshot>) {
        if let Some(IncomingSnapshot { snapshot, stored_bytes, .. }) = previous {
            let status = "is dropped for another snapshot";
            self.emit_event(Event::ReceivingSnapshot { snapshot, stored_bytes, status });
        }
        self.incoming_snapshot = Some(IncomingSnapshot::new(snapshot, 0));
        self.emit_event(Event::ReceivingSnapshot { snapshot, stored_bytes: 0, status: "begins" });
    }

    fn accept_chunk(&mut self, chunk: InstallSnapshot) {
        let Some(incoming) = &mut self.incoming_snapshot else { return };
        let (snapshot, stored_bytes) = incoming.progress();
        let is_resuming = !incoming.is_offered && stored_bytes > 0;
        incoming.is_offered = true;
        let chunk_len = chunk.bytes.len() as u64;
        let pending_bytes = incoming.accepted_bytes - incoming.stored_bytes;
        let window_bytes = self.config.max_inflight_bytes.max(BASE_WINDOW_BYTES);
        let has_capacity = pending_bytes + chunk_len <= window_bytes
            && incoming.pending_chunks < MAX_PENDING_CHUNKS;
        if chunk_len > 0
            && chunk.offset == incoming.accepted_bytes
            && has_capacity
            && !incoming.is_loading
        {
            incoming.accepted_bytes += chunk_len;
            incoming.pending_chunks += 1;
            let InstallSnapshot { snapshot, offset, bytes } = chunk;
            self.outputs.push_back(Output::StoreChunk { snapshot, offset, bytes });
        } else if chunk_len > 0 {
            self.queue_snapshot_reply();
        }
        if is_resuming {
            self.emit_event(Event::ReceivingSnapshot { snapshot, stored_bytes, status: "goes on" });
        }
    }

    fn queue_snapshot_reply(&mut self) {
        if let Role::Follower(follower_state) = &mut self.role
            && let Some(offer) = &mut follower_state.offered_snapshot
        {
            offer.needs_reply = true;
        }
    }

    pub(super) fn on_chunk_stored(&mut self, snapshot: SnapshotId, stored_bytes: u64) {
        if let Some(incoming) = &mut self.incoming_snapshot
            && incoming.snapshot == snapshot
            && !incoming.is_loading
            && stored_bytes <= incoming.accepted_bytes
        {
            incoming.stored_bytes = stored_bytes;
            incoming.pending_chunks = incoming.pending_chunks.saturating_sub(1);
            // Any missing bytes were corrupt, or there was no space for them. The leader must
            // resend them.
            if incoming.pending_chunks == 0 {
                incoming.accepted_bytes = stored_bytes;
            }
        }
    }

    /// Whether this node is receiving a snapshot that a leader has offered since this node started.
    #[must_use]
    pub fn is_receiving_snapshot(&self) -> bool {
        self.incoming_snapshot.is_some_and(|incoming| incoming.is_offered)
    }

    /// Discards an incoming snapshot that is no longer needed, or requests that a complete one be
    /// loaded. Loading waits until the current term is durable: it renames the file to its final
    /// name, which could otherwise put an entry on disk before that entry's term.
    pub(super) fn load_or_discard_snapshot(&mut self) {
        let Some(incoming) = self.incoming_snapshot.filter(|incoming| !incoming.is_loading) else {
            return;
        };
        if !matches!(self.check_snapshot_match(incoming.snapshot.last), SnapshotMatch::Missing) {
            self.incoming_snapshot = None;
            self.outputs.push_back(Output::DiscardSnapshot(incoming.snapshot));
        } else if incoming.is_complete() && incoming.is_offered && self.durability.is_term_durable()
        {
            self.incoming_snapshot = Some(IncomingSnapshot { is_loading: true, ..incoming });
            self.outputs.push_back(Output::LoadSnapshot(incoming.snapshot));
        }
    }

    pub(super) fn on_snapshot_load_failed(&mut self, snapshot: SnapshotId, stored_bytes: u64) {
        self.finish_loading(snapshot);
        // If it isn't known which bytes are corrupt, all of them must be resent.
        let stored_bytes = if stored_bytes < snapshot.bytes { stored_bytes } else { 0 };
        self.incoming_snapshot = Some(IncomingSnapshot {
            is_offered: true,
            ..IncomingSnapshot::new(snapshot, stored_bytes)
        });
        self.emit_event(Event::ReceivingSnapshot { snapshot, stored_bytes, status: "is damaged" });
        self.queue_snapshot_reply();
    }

    /// Clears the incoming snapshot after loading has succeeded or failed.
    fn finish_loading(&mut self, snapshot: SnapshotId) {
        let loading = self
            .incoming_snapshot
            .take()
            .filter(|incoming| incoming.is_loading && incoming.snapshot == snapshot);
        assert!(loading.is_some(), "snapshot {snapshot} was loaded without a request");
    }

    pub(super) fn on_snapshot_loaded(
        &mut self,
        snapshot: SnapshotId,
        configuration: (Index, Configuration),
        log_time: LogTime,
    ) {
        self.finish_loading(snapshot);
        let last_included = snapshot.last;
        let snapshot_match = self.check_snapshot_match(last_included);
        let is_missing = matches!(snapshot_match, SnapshotMatch::Missing);
        let is_leader = matches!(self.role, Role::Leader(_));
        let is_inconsistent = matches!(snapshot_match, SnapshotMatch::Conflict)
            || configuration.0 > last_included.index;
        if is_inconsistent || is_missing && is_leader {
            self.snapshots.mark_received_obsolete();
            let (stored_bytes, status) = (snapshot.bytes, "contradicts the log");
            return self.emit_event(Event::ReceivingSnapshot { snapshot, stored_bytes, status });
        }
        self.snapshots.add(snapshot);
        // The entries themselves arrived first and are being applied. The state machine must not
        // move backwards.
        if last_included.index <= self.last_apply_issued {
            return;
        }
        let applied_before = self.last_applied;
        self.outputs.push_back(Output::RestoreSnapshot { snapshot, resets_log: is_missing });
        if is_missing {
            let last_kept = self.immutable_index();
            self.log.reset(last_included);
            self.durability.on_log_reset(last_kept, last_included);
            self.reset_configurations(configuration);
        }
        self.observe_log_time(last_included.term, log_time);
        self.commit_index = self.commit_index.max(last_included.index);
        self.last_apply_issued = last_included.index;
        self.on_applied(last_included.index);
        self.emit_event(Event::SnapshotInstalled { snapshot, applied_before });
        if let Role::Follower(follower_state) = &self.role
            && follower_state
                .offered_snapshot
                .as_ref()
                .is_some_and(|offer| offer.snapshot == snapshot)
        {
            self.advance_match_and_commit(last_included.index, last_included.index);
        }
    }

    /// Reports to the leader how much of the snapshot is stored, if that has changed or a reply is
    /// pending.
    pub(super) fn send_snapshot_reply(&mut self) {
        let (commit_index, durable_index) = (self.commit_index, self.durability.durable_index());
        let Role::Follower(follower_state) = &mut self.role else { return };
        let (Some(leader), Some(offer)) =
            (follower_state.leader, &mut follower_state.offered_snapshot)
        else {
            return;
        };
        if !self.durability.is_term_durable() {
            return;
        }
        let last_included_index = offer.snapshot.last.index;
        let reply = if last_included_index <= commit_index {
            // The leader counts `Done` as an acknowledgement, so the entries must be durable.
            if durable_index.min(follower_state.match_index) < last_included_index {
                return;
            }
            let snapshot = offer.snapshot;
            follower_state.offered_snapshot = None;
            follower_state.acked_index = follower_state.acked_index.max(last_included_index);
            InstallSnapshotReply { snapshot, receipt: SnapshotProgress::Done }
        } else {
            let Some(incoming) = &self.incoming_snapshot else { return };
            let progress = Some(incoming.progress());
            if offer.last_reported == progress && !offer.needs_reply {
                return;
            }
            (offer.last_reported, offer.needs_reply) = (progress, false);
            InstallSnapshotReply {
                snapshot: incoming.snapshot,
                receipt: SnapshotProgress::Has(incoming.stored_bytes),
            }
        };
        self.send(leader, MessageBody::PieceReply(reply));
    }
}
