//! The leader's side of the InstallSnapshot RPC (dissertation, chapter 5; paper, section 7). A peer
//! gets a snapshot if it needs entries that the leader has compacted.
//!
//! The leader first probes, with an empty chunk, how much of the snapshot the peer has. It then
//! sends the rest, staying a [window](super::snapshot_window) ahead of what the peer has stored. It
//! probes again whenever a message may have been lost.

use std::time::Duration;

use bytes::Bytes;
use raft_model::{
    InstallSnapshot, InstallSnapshotReply, Member, Message, MessageBody, SnapshotId,
    SnapshotProgress, Time,
};

use super::append_sender::Replicator;
use super::core::{Raft, Role};
use super::event::Event;
use super::interface::{Config, Output};
use super::progress::{Progress, ProgressState};
use super::snapshot_window::SnapshotWindow;

/// After this many election timeouts without progress, the leader switches to its newest snapshot.
/// Until then, the snapshot being sent is retained on disk. The limit keeps a peer that never
/// returns from filling the disk.
const MAX_STALLED_TIMEOUTS: u32 = 10;

/// The state of a snapshot transfer to one peer.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct OutgoingSnapshot {
    pub(super) snapshot: SnapshotId,
    /// The number of bytes that the peer has stored.
    pub(super) acked_bytes: u64,
    pub(super) sent_bytes: u64,
    state: TransferState,
    /// When the peer last stored more bytes. `None` before its first response. This decides when to
    /// switch snapshots, whereas `last_advanced_at` decides when to probe again.
    last_progress_at: Option<Time>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum TransferState {
    /// The leader doesn't know how much the peer has. `last_sent_at` is the time of the last probe.
    Probing { last_sent_at: Option<Time> },
    /// The leader is sending chunks. `last_advanced_at` is when the peer last stored a chunk, or
    /// when the leader sent the first unacknowledged one.
    Sending { last_advanced_at: Time, window: SnapshotWindow },
}

impl OutgoingSnapshot {
    pub(super) const fn new(snapshot: SnapshotId) -> OutgoingSnapshot {
        let state = TransferState::Probing { last_sent_at: None };
        OutgoingSnapshot { snapshot, acked_bytes: 0, sent_bytes: 0, state, last_progress_at: None }
    }

    /// Returns to probing because inflight chunks may have been lost. The next probe is timed from
    /// `last_sent_at`, or sent immediately for `None`.
    pub(super) const fn restart_probing(&mut self, last_sent_at: Option<Time>) {
        self.state = TransferState::Probing { last_sent_at };
        self.sent_bytes = self.acked_bytes;
    }

    /// Records that the peer has stored the first `stored_bytes` bytes. Returns whether this resets
    /// the offset of the next chunk. `peer_limit` is the window that the peer has advertised.
    fn on_ack(
        &mut self,
        stored_bytes: u64,
        peer_limit: Option<u64>,
        config: &Config,
        now: Time,
    ) -> bool {
        let stored_bytes = stored_bytes.min(self.snapshot.bytes);
        let was_probing = matches!(self.state, TransferState::Probing { .. });
        let needs_seek =
            was_probing || stored_bytes < self.acked_bytes || stored_bytes > self.sent_bytes;
        // A peer that has all bytes is busy loading them, which counts as progress.
        if self.last_progress_at.is_none()
            || stored_bytes > self.acked_bytes
            || stored_bytes == self.snapshot.bytes
        {
            self.last_progress_at = Some(now);
        }
        if needs_seek {
            let window = SnapshotWindow::new(config.max_inflight_bytes, peer_limit, now);
            self.state = TransferState::Sending { last_advanced_at: now, window };
            self.sent_bytes = stored_bytes;
        } else if stored_bytes > self.acked_bytes
            && let TransferState::Sending { last_advanced_at, window } = &mut self.state
        {
            *last_advanced_at = now;
            let (bytes, inflight_bytes) =
                (stored_bytes - self.acked_bytes, self.sent_bytes - stored_bytes);
            window.on_ack(bytes, inflight_bytes, now, config.election_timeout);
        }
        self.acked_bytes = stored_bytes;
        needs_seek
    }

    fn on_chunk_sent(&mut self, bytes: u64, now: Time) {
        if self.acked_bytes == self.sent_bytes
            && let TransferState::Sending { last_advanced_at, .. } = &mut self.state
        {
            *last_advanced_at = now;
        }
        self.sent_bytes += bytes;
        assert!(
            self.sent_bytes <= self.snapshot.bytes,
            "a chunk from beyond the end of {}",
            self.snapshot
        );
    }

    /// Whether an expected response is overdue.
    fn has_timed_out(&self, now: Time, election_timeout: Duration) -> bool {
        let TransferState::Sending { last_advanced_at, window } = self.state else { return false };
        let inflight_bytes = self.sent_bytes - self.acked_bytes;
        let expects_reply = inflight_bytes > 0 || self.sent_bytes == self.snapshot.bytes;
        expects_reply
            && now >= last_advanced_at + window.resend_timeout(inflight_bytes, election_timeout)
    }

    /// Whether the leader may switch to another snapshot, because the peer has stalled or has never
    /// responded.
    fn can_switch_snapshot(&self, now: Time, election_timeout: Duration) -> bool {
        self.last_progress_at
            .is_none_or(|progress_at| now >= progress_at + election_timeout * MAX_STALLED_TIMEOUTS)
    }

    /// The number of bytes to read next, or `None` if no chunk can be sent now.
    fn next_chunk_size(&self) -> Option<u64> {
        let TransferState::Sending { window, .. } = self.state else { return None };
        window
            .next_chunk_size(self.sent_bytes - self.acked_bytes)
            .filter(|_| self.sent_bytes < self.snapshot.bytes)
    }
}

impl Raft {
    pub(super) fn set_snapshot_window(&mut self, peer: Member, bytes: Option<u64>) {
        if let Some(connection) = self.connections.get_mut(&peer) {
            connection.snapshot_window = bytes;
        }
    }

    pub(super) fn on_install_snapshot_reply(&mut self, from: Member, reply: InstallSnapshotReply) {
        let (now, last_included) = (self.now, reply.snapshot.last);
        let local_term = self.log.term(last_included.index);
        let matches_log = local_term.is_none_or(|term| term == last_included.term);
        let is_retained = self.snapshots.contains(&reply.snapshot);
        let Role::Leader(leader_state) = &mut self.role else { return };
        let Some(progress) = leader_state.peer_mut(from) else { return };
        progress.record_contact(now);
        let stored_bytes = match reply.receipt {
            SnapshotProgress::Done if matches_log => {
                return self.on_ack(from, last_included.index, last_included.index);
            }
            SnapshotProgress::Done => return,
            SnapshotProgress::Has(stored_bytes) => stored_bytes,
        };
        let ProgressState::Snapshot(transfer) = progress.state else { return };
        if reply.snapshot == transfer.snapshot {
            self.on_snapshot_ack(from, transfer, stored_bytes);
        } else if is_retained && stored_bytes > 0 {
            // The peer has part of another snapshot that this leader also has, so resume that one.
            self.on_snapshot_ack(from, OutgoingSnapshot::new(reply.snapshot), stored_bytes);
        } else {
            self.on_snapshot_ack(from, transfer, 0);
        }
    }

    fn on_snapshot_ack(&mut self, from: Member, mut transfer: OutgoingSnapshot, stored_bytes: u64) {
        let now = self.now;
        let Role::Leader(leader_state) = &mut self.role else { return };
        let Some(progress) = leader_state.peer_mut(from) else { return };
        let was_probing = matches!(transfer.state, TransferState::Probing { .. });
        let peer_limit = self.connections.get(&from).and_then(|peer| peer.snapshot_window);
        if transfer.on_ack(stored_bytes, peer_limit, &self.config, now) {
            // Any pending disk read is for the old offset, so ignore its result.
            progress.pending_read_ticket = None;
        }
        if let TransferState::Sending { window, .. } = &mut transfer.state
            && let Some(round_trip) = progress.round_trip
        {
            window.record_round_trip(round_trip);
        }
        progress.state = ProgressState::Snapshot(transfer);
        let (snapshot, stored_bytes) = (transfer.snapshot, transfer.acked_bytes);
        if was_probing && stored_bytes < snapshot.bytes {
            let status = if stored_bytes == 0 { "begins" } else { "goes on" };
            self.emit_event(Event::SendingSnapshot { to: from, snapshot, stored_bytes, status });
        }
    }

    /// Sends a chunk that has been read from disk. `ticket` is the id of the read.
    pub(super) fn on_chunk_read(&mut self, peer: Member, ticket: u64, bytes: u64) {
        let Some(mut transfer) = self.finish_chunk_read(peer, ticket) else { return };
        assert!(bytes > 0, "read an empty chunk of snapshot {}", transfer.snapshot);
        let (snapshot, offset) = (transfer.snapshot, transfer.sent_bytes);
        transfer.on_chunk_sent(bytes, self.now);
        let term = self.durability.current_term();
        self.outputs.push_back(Output::SendChunk { to: peer, term, snapshot, offset, bytes });
        let Role::Leader(leader_state) = &mut self.role else { return };
        let Some(progress) = leader_state.peer_mut(peer) else { return };
        progress.state = ProgressState::Snapshot(transfer);
    }

    /// Handles a missing or corrupt snapshot file. Peers that were receiving it get another
    /// snapshot.
    pub(super) fn on_chunk_read_failed(&mut self, peer: Member, ticket: u64) {
        if let Some(transfer) = self.finish_chunk_read(peer, ticket) {
            self.on_snapshot_lost(transfer.snapshot);
        }
    }

    /// Clears the pending read `ticket` and returns its transfer, or `None` if the read is stale.
    fn finish_chunk_read(&mut self, peer: Member, ticket: u64) -> Option<OutgoingSnapshot> {
        let Role::Leader(leader_state) = &mut self.role else { return None };
        let progress = leader_state.peer_mut(peer)?;
        // The transfer was restarted or aborted during the disk read.
        if progress.pending_read_ticket != Some(ticket) {
            return None;
        }
        let transfer = progress.outgoing_snapshot()?;
        progress.pending_read_ticket = None;
        Some(transfer)
    }
}

/// The sending side. `Replicator` borrows the parts of `Raft` that sending needs, separately from
/// the peers' progress.
impl Replicator<'_> {
    /// Starts sending the newest snapshot. If all snapshots are corrupt, reports that once.
    pub(super) fn start_snapshot_transfer(&mut self, progress: &mut Progress) {
        match self.snapshots.newest() {
            Some(newest) => progress.become_snapshot(OutgoingSnapshot::new(newest)),
            None if progress.is_missing_snapshot_reported => {}
            None => {
                progress.is_missing_snapshot_reported = true;
                let (peer, base) = (progress.member, self.log.base());
                self.outputs.push_back(Output::Event(Event::SnapshotUnavailable { peer, base }));
            }
        }
    }

    /// Sends a probe, or requests a disk read of the next chunk.
    pub(super) fn drive_snapshot_transfer(
        &mut self,
        progress: &mut Progress,
        transfer: OutgoingSnapshot,
    ) {
        let election_timeout = self.config.election_timeout;
        let can_switch = transfer.can_switch_snapshot(self.now, election_timeout);
        let mut transfer = match self.snapshots.newest() {
            _ if self.snapshots.contains(&transfer.snapshot) && !can_switch => transfer,
            Some(newest) if newest == transfer.snapshot => transfer,
            Some(newest) => self.switch_snapshot(progress, transfer, newest),
            None => return progress.abort_snapshot(self.now),
        };
        if transfer.has_timed_out(self.now, election_timeout) {
            transfer.restart_probing(None);
            progress.pending_read_ticket = None;
        }
        if let TransferState::Probing { last_sent_at } = &mut transfer.state {
            if last_sent_at
                .is_none_or(|last_sent_at| self.has_heartbeat_interval_elapsed(last_sent_at))
            {
                *last_sent_at = Some(self.now);
                self.send_snapshot_probe(progress.member, transfer.snapshot);
            }
        } else if progress.pending_read_ticket.is_none()
            && let Some(max_bytes) = transfer.next_chunk_size()
        {
            *self.last_ticket += 1;
            let (peer, ticket) = (progress.member, *self.last_ticket);
            progress.pending_read_ticket = Some(ticket);
            let (snapshot, offset) = (transfer.snapshot, transfer.sent_bytes);
            self.outputs.push_back(Output::ReadChunk { peer, ticket, snapshot, offset, max_bytes });
        }
        progress.state = ProgressState::Snapshot(transfer);
    }

    fn switch_snapshot(
        &mut self,
        progress: &mut Progress,
        transfer: OutgoingSnapshot,
        newest: SnapshotId,
    ) -> OutgoingSnapshot {
        progress.pending_read_ticket = None;
        if transfer.last_progress_at.is_some() {
            let (to, snapshot, stored_bytes) =
                (progress.member, transfer.snapshot, transfer.acked_bytes);
            let status = "is dropped for another snapshot";
            self.outputs.push_back(Output::Event(Event::SendingSnapshot {
                to,
                snapshot,
                stored_bytes,
                status,
            }));
        }
        OutgoingSnapshot::new(newest)
    }

    fn send_snapshot_probe(&mut self, to: Member, snapshot: SnapshotId) {
        let body = MessageBody::Piece(InstallSnapshot { snapshot, offset: 0, bytes: Bytes::new() });
        let (from, term) = (self.config.local_member, self.term);
        self.outputs.push_back(Output::Send(Message { from, to, term, body }));
    }
}
