//! Sends AppendEntries to the followers. The leader pipelines the messages, up to an inflight limit
//! for each peer, in parallel with writing the entries to its own disk (dissertation, section
//! 10.2.1).

use std::collections::VecDeque;

use raft_model::{
    AppendEntries, Index, IndexRange, LogId, Member, Message, MessageBody, Term, Time,
};

use super::compaction::SnapshotRetention;
use super::core::{Raft, Role};
use super::interface::{Config, Output};
use super::log_view::LogView;
use super::progress::{Progress, ProgressState};
use super::replication::LeaderState;

/// Limits one disk read to this many messages' worth of entries.
const MAX_MESSAGES_PER_READ: u64 = 16;

impl Raft {
    /// Sends each peer the entries that it is missing, up to its inflight limit.
    pub(super) fn broadcast_append_entries(&mut self) {
        let Some((leader_state, mut replicator)) = self.split_replicator() else { return };
        for progress in &mut leader_state.peers {
            replicator.replicate_to(progress);
        }
    }

    /// Handles the completion of a disk read for `peer`. `ticket` is the id of the read, by which a
    /// stale result is recognized.
    pub(super) fn on_log_read(
        &mut self,
        peer: Member,
        ticket: u64,
        first: Index,
        entry_sizes: &[u32],
    ) {
        let Some((leader_state, mut replicator)) = self.split_replicator() else { return };
        let Some(progress) = leader_state.peer_mut(peer) else { return };
        if progress.pending_read_ticket != Some(ticket) {
            return;
        }
        progress.pending_read_ticket = None;
        if progress.next_index == first {
            replicator.send_loaded_entries(progress, entry_sizes);
        }
    }

    /// On the leader, splits `self` into disjoint borrows: the leader state and a [`Replicator`].
    fn split_replicator(&mut self) -> Option<(&mut LeaderState, Replicator<'_>)> {
        let released_index = self.released_index();
        let Role::Leader(leader_state) = &mut self.role else { return None };
        self.durability.assert_term_durable();
        let replicator = Replicator {
            config: &self.config,
            log: &self.log,
            snapshots: &self.snapshots,
            term: self.durability.current_term(),
            commit_index: self.commit_index,
            released_index,
            now: self.now,
            last_ticket: &mut self.last_ticket,
            outputs: &mut self.outputs,
        };
        Some((leader_state, replicator))
    }
}

/// The parts of the core that are needed to send entries and snapshots, borrowed separately from
/// the peers' progress.
pub(super) struct Replicator<'a> {
    pub(super) config: &'a Config,
    pub(super) log: &'a LogView,
    pub(super) snapshots: &'a SnapshotRetention,
    pub(super) term: Term,
    commit_index: Index,
    released_index: Index,
    pub(super) now: Time,
    /// The id of the most recent disk read.
    pub(super) last_ticket: &'a mut u64,
    pub(super) outputs: &'a mut VecDeque<Output>,
}

impl Replicator<'_> {
    fn replicate_to(&mut self, progress: &mut Progress) {
        // Fall back to probing if nothing in flight was acknowledged for an election timeout. On an
        // ordered connection, this only happens if something is stalled.
        let election_timeout = self.config.election_timeout;
        if progress
            .inflights
            .waiting_since()
            .is_some_and(|since| self.now >= since + election_timeout)
        {
            progress.restart_probing(self.log.base().index, None);
        }
        // The peer needs entries that have been compacted.
        if progress.outgoing_snapshot().is_none() && self.prev_log_id(progress).is_none() {
            self.start_snapshot_transfer(progress);
        }
        match progress.state {
            ProgressState::Probe { last_sent_at } => {
                if last_sent_at
                    .is_none_or(|last_sent_at| self.has_heartbeat_interval_elapsed(last_sent_at))
                {
                    progress.state = ProgressState::Probe { last_sent_at: Some(self.now) };
                    self.send_probe(progress);
                }
            }
            // The peer is dropping entries because its disk is slow, so throttle the messages.
            ProgressState::Busy { last_sent_at } => {
                if self.has_heartbeat_interval_elapsed(last_sent_at) {
                    progress.state = ProgressState::Busy { last_sent_at: self.now };
                    self.maybe_send_append_entries(progress);
                }
            }
            ProgressState::Replicate => {
                while self.has_inflight_capacity(progress)
                    && self.maybe_send_append_entries(progress)
                {}
            }
            ProgressState::Snapshot(transfer) => self.drive_snapshot_transfer(progress, transfer),
        }
    }

    pub(super) fn has_heartbeat_interval_elapsed(&self, since: Time) -> bool {
        self.now >= since + self.config.heartbeat_interval
    }

    fn has_inflight_capacity(&self, progress: &Progress) -> bool {
        let inflights = &progress.inflights;
        inflights.count() < self.config.max_inflight_messages
            && inflights.bytes() < self.config.max_inflight_bytes
            || inflights.count() == 0
    }

    /// Sends an empty AppendEntries to check whether the follower's log contains the entry before
    /// `next_index`.
    fn send_probe(&mut self, progress: &Progress) {
        let Some(prev_log_id) = self.prev_log_id(progress) else { return };
        let body = MessageBody::Append(AppendEntries {
            prev: prev_log_id,
            commit: self.commit_index,
            batch: None,
        });
        let (from, to, term) = (self.config.local_member, progress.member, self.term);
        self.outputs.push_back(Output::Send(Message { from, to, term, body }));
    }

    /// The paper's `prevLogIndex` and `prevLogTerm`: the entry before `next_index`, or `None` if it
    /// has been compacted.
    fn prev_log_id(&self, progress: &Progress) -> Option<LogId> {
        self.log.log_id_at(progress.next_index.previous())
    }

    /// Sends the next AppendEntries, or requests a disk read if the entries aren't in memory.
    /// Returns whether a message was sent.
    fn maybe_send_append_entries(&mut self, progress: &mut Progress) -> bool {
        let first = progress.next_index;
        if first > self.released_index {
            return false;
        }
        if first < self.log.first_in_memory() {
            self.request_log_read(progress);
            return false;
        }
        let inflight_bytes = progress.inflights.bytes();
        let available_bytes = self.config.max_inflight_bytes.saturating_sub(inflight_bytes);
        let (range, bytes) =
            self.log.batch_range(first, self.config.max_batch_bytes.min(available_bytes));
        self.send_append_entries(progress, range, bytes)
    }

    fn request_log_read(&mut self, progress: &mut Progress) {
        if progress.pending_read_ticket.is_some() || self.prev_log_id(progress).is_none() {
            return;
        }
        *self.last_ticket += 1;
        progress.pending_read_ticket = Some(*self.last_ticket);
        let available_bytes =
            self.config.max_inflight_bytes.saturating_sub(progress.inflights.bytes());
        self.outputs.push_back(Output::ReadLog {
            peer: progress.member,
            ticket: *self.last_ticket,
            first: progress.next_index,
            last: self.log.first_in_memory().previous(),
            max_bytes: available_bytes.min(self.config.max_batch_bytes * MAX_MESSAGES_PER_READ),
        });
    }

    /// Sends entries that were read from disk, given the encoded size of each.
    fn send_loaded_entries(&mut self, progress: &mut Progress, entry_sizes: &[u32]) {
        let mut remaining_sizes = entry_sizes;
        let is_probing = matches!(progress.state, ProgressState::Probe { .. });
        while !remaining_sizes.is_empty() && !is_probing && self.has_inflight_capacity(progress) {
            let mut batch_bytes = 0;
            let mut entry_count = 0;
            for size in remaining_sizes {
                if entry_count > 0 && batch_bytes + u64::from(*size) > self.config.max_batch_bytes {
                    break;
                }
                batch_bytes += u64::from(*size);
                entry_count += 1;
            }
            remaining_sizes = &remaining_sizes[entry_count..];
            let first = progress.next_index;
            let last = Index(first.0 + entry_count as u64 - 1).min(self.log.last_index());
            // Only `Replicate` pipelines messages. In any other state, stop after the first one.
            let is_replicating = progress.state == ProgressState::Replicate;
            if first > last
                || !self.send_append_entries(progress, IndexRange { first, last }, batch_bytes)
                || !is_replicating
            {
                return;
            }
        }
    }

    /// Sends the entries in `range`. Returns `false` if the entry before them has been compacted.
    fn send_append_entries(
        &mut self,
        progress: &mut Progress,
        range: IndexRange,
        bytes: u64,
    ) -> bool {
        let Some(prev_log_id) = self.prev_log_id(progress) else { return false };
        if progress.state == ProgressState::Replicate {
            progress.inflights.push(range, bytes, self.now);
            progress.next_index = range.last.next();
        }
        let (to, term, leader_commit) = (progress.member, self.term, self.commit_index);
        self.outputs.push_back(Output::SendAppendEntries {
            to,
            term,
            prev_log_id,
            leader_commit,
            range,
        });
        true
    }
}
