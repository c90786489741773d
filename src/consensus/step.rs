//! Validates and dispatches incoming messages, applies the term rules (dissertation, section 3.3),
//! and tracks peer connections.

use std::time::Duration;

use raft_model::events::RoleChangeReason;
use raft_model::{
    AppendEntries, Boot, Index, InstallSnapshot, LogId, MAX_CHUNK_BYTES, Member, Message,
    MessageBody, Round, Term,
};

use super::core::{PeerConnectionState, Raft, Role};
use super::peer_health::RepeatedSilences;

/// How far a message's term may exceed the current term. The limit keeps a corrupt or foreign
/// message from exhausting the term space. It must not lock out a node that is new or was offline
/// for a long time: with an election every millisecond, a cluster needs 34 years to get this far.
/// Reaching the maximum term would take 2^24 such messages.
pub(super) const MAX_TERM_JUMP: u64 = 1 << 40;

/// The maximum last index of a snapshot, which leaves space for the log to continue after it. At a
/// million entries per second, a log needs more than 100,000 years to get there.
const MAX_SNAPSHOT_INDEX: u64 = 1 << 62;

impl Raft {
    /// Handles a message from a peer. A term above `currentTerm` makes this node a follower (paper,
    /// figure 2), with the exceptions below.
    pub(super) fn step(&mut self, message: Message) {
        let Message { from, to: _, term, ref body } = message;
        if let Some(reason) = self.drop_reason(&message) {
            return self.report_dropped(from, reason);
        }
        if let MessageBody::PreVote { last, .. } | MessageBody::Vote { last, .. } = *body {
            // A node that may have lost state defers vote requests; see abstention.rs.
            if let Some(deferred_requests) = &mut self.abstention {
                deferred_requests.insert(from.id, message);
                return;
            }
            // Such a candidate may force even a learner to campaign; see `is_promotable`.
            self.has_seen_stale_candidate |= last < self.log.last_log_id();
        }
        match *body {
            // A PreVote request never changes the term, whether or not it is granted.
            MessageBody::PreVote { candidate_term, last } => {
                return self.on_pre_vote(from, candidate_term, last);
            }
            // Dropped before its term is adopted, so that a removed or partitioned node can't
            // depose a working leader (dissertation, section 4.2.3).
            MessageBody::Vote { transfer: false, .. }
                if term > self.durability.current_term() && self.protects_leader_from(from)
                    || term == self.durability.current_term() && self.has_granted_lease() =>
            {
                return self.report_dropped(from, "asks for a vote while a leader is heard");
            }
            _ => {}
        }
        if term > self.durability.current_term() {
            self.become_follower(term, None, RoleChangeReason::HigherTerm);
        }
        match message.body {
            // The response may come from a node with a lower term.
            MessageBody::PreVoteReply { candidate_term, granted } => {
                self.on_pre_vote_reply(from, candidate_term, granted);
            }
            body if term < self.durability.current_term() => self.step_stale_term(from, body),
            body => self.step_current_term(from, body),
        }
    }

    /// Returns the reason to drop a message before its term is processed, if there is one.
    fn drop_reason(&self, message: &Message) -> Option<&'static str> {
        if message.to != self.config.local_member {
            return Some("addressed to another incarnation");
        }
        if message.from == self.config.local_member {
            return Some("it claims to come from this node");
        }
        if message.term.0.saturating_sub(self.durability.current_term().0) > MAX_TERM_JUMP {
            return Some("its term is absurdly high");
        }
        malformed_reason(message)
    }

    /// Handles a message from an earlier term. It changes no state, but a stale candidate, leader
    /// or follower must learn the current term.
    fn step_stale_term(&mut self, from: Member, body: MessageBody) {
        match body {
            MessageBody::Vote { .. } => self.send(from, MessageBody::VoteReply { granted: false }),
            // The sender may be the leader of the current term by the time this response arrives.
            // The heartbeat's round (its sequence number) belongs to the earlier term, so respond
            // with round zero to avoid confirming a round of the current term.
            MessageBody::Heartbeat { .. } => {
                let (round, matched, durable) = (Round::ZERO, Index::ZERO, Index::ZERO);
                let lease_grant = Duration::ZERO;
                self.send(
                    from,
                    MessageBody::HeartbeatReply { round, matched, durable, pledge: lease_grant },
                );
            }
            MessageBody::ReadIndex(request_id) => {
                self.send(
                    from,
                    MessageBody::ReadIndexReply { question: request_id, confirmed: None },
                );
            }
            _ => {}
        }
    }

    fn step_current_term(&mut self, from: Member, body: MessageBody) {
        match body {
            MessageBody::Vote { last, .. } => self.on_request_vote(from, last),
            MessageBody::VoteReply { granted } => self.on_request_vote_reply(from, granted),
            MessageBody::Append(request) => self.on_append_entries(from, request),
            MessageBody::AppendReply(reply) => self.on_append_entries_reply(from, reply),
            MessageBody::Heartbeat { round, commit, log_time, levels: _ } => {
                self.on_heartbeat(from, round, commit, log_time);
            }
            MessageBody::HeartbeatReply { round, matched, durable, pledge: lease_grant } => {
                self.on_heartbeat_reply(from, round, (matched, durable), lease_grant);
            }
            MessageBody::TimeoutNow => self.on_timeout_now(from),
            MessageBody::Piece(chunk) => self.on_install_snapshot(from, chunk),
            MessageBody::PieceReply(reply) => self.on_install_snapshot_reply(from, reply),
            MessageBody::ReadIndex(request_id) => self.on_read_index(from, request_id),
            MessageBody::ReadIndexReply { question: request_id, confirmed } => {
                self.on_read_index_reply(from, request_id, confirmed);
            }
            // `step` has handled these.
            MessageBody::PreVote { .. } | MessageBody::PreVoteReply { .. } => {}
        }
    }

    /// Handles a new connection to `peer`. A higher boot count shows that the peer has restarted.
    pub(super) fn on_connected(&mut self, peer: Member, boot: Boot) {
        let connection = self.connections.entry(peer).or_default();
        let was_restarted = connection.boot != Boot::default() && boot > connection.boot;
        *connection = PeerConnectionState {
            boot: boot.max(connection.boot),
            is_connected: true,
            ..*connection
        };
        if was_restarted {
            connection.silences = RepeatedSilences::default();
        }
        let base = self.log.base().index;
        if let Role::Leader(leader_state) = &mut self.role {
            if let Some(progress) = leader_state.peer_mut(peer) {
                progress.restart_probing(base, None);
            }
        } else if peer != self.config.local_member
            && self.configurations.current().member(peer).is_some()
        {
            // A candidate's earlier request may have been lost with the previous connection.
            self.send_request_vote(peer);
        }
        if self.leader() == Some(peer) && was_restarted {
            self.suspect_leader(RoleChangeReason::LeaderRestarted);
        }
        if self.leader() == Some(peer) {
            self.retry_read_index();
        }
    }

    pub(super) fn is_connected(&self, peer: Member) -> bool {
        self.connections.get(&peer).is_some_and(|connection| connection.is_connected)
    }

    pub(super) fn on_disconnected(&mut self, peer: Member) {
        let (base, now) = (self.log.base().index, self.now);
        if let Role::Leader(leader_state) = &mut self.role
            && let Some(progress) = leader_state.peer_mut(peer)
        {
            progress.restart_probing(base, Some(now));
            progress.is_disconnected = true;
        }
        self.retarget_transfer_on_disconnect(peer);
        if self.leader() == Some(peer) {
            self.reject_follower_reads();
        }
        if let Some(connection) = self.connections.get_mut(&peer) {
            connection.is_connected = false;
        }
        self.prune_connections();
    }

    /// Removes the state of nodes that are neither members nor connected.
    pub(super) fn prune_connections(&mut self) {
        let configuration = self.configurations.current();
        self.connections.retain(|peer, connection| {
            connection.is_connected || configuration.member(*peer).is_some()
        });
    }
}

/// Returns a reason if the message is malformed, so that no correct member could have sent it.
fn malformed_reason(message: &Message) -> Option<&'static str> {
    let has_future_term = |id: LogId| id.term > message.term;
    match &message.body {
        MessageBody::PreVote { candidate_term, last } => {
            (candidate_term.0.checked_sub(1) != Some(message.term.0) || has_future_term(*last))
                .then_some("malformed pre-vote")
        }
        MessageBody::Vote { last, .. } => has_future_term(*last).then_some("malformed vote"),
        MessageBody::Append(request) => {
            is_malformed_append(message.term, request).then_some("malformed append")
        }
        MessageBody::Piece(chunk) => (has_future_term(chunk.snapshot.last)
            || is_malformed_chunk(chunk))
        .then_some("malformed chunk"),
        _ => None,
    }
}

/// A snapshot must end with an entry, and a chunk must lie within its file.
fn is_malformed_chunk(chunk: &InstallSnapshot) -> bool {
    let InstallSnapshot { snapshot, offset, bytes } = chunk;
    let end = offset.checked_add(bytes.len() as u64);
    snapshot.last.index == Index::ZERO
        || snapshot.last.index.0 > MAX_SNAPSHOT_INDEX
        || snapshot.bytes == 0
        || bytes.len() > MAX_CHUNK_BYTES
        || end.is_none_or(|end| end > snapshot.bytes)
}

/// The entries must directly follow `prevLogIndex`, and none may have a later term than the
/// message.
fn is_malformed_append(term: Term, request: &AppendEntries) -> bool {
    let is_batch_valid = request.batch.as_ref().is_none_or(|batch| {
        let first = batch.first();
        request.prev.index.0.checked_add(1) == Some(first.index.0)
            && request.prev.term <= first.term
            && batch.last().term <= term
            && batch.last().index.0 < u64::MAX
    });
    !is_batch_valid || request.prev.term > term
}
