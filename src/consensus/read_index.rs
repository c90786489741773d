//! ReadIndex: linearizable reads without a log entry (dissertation, section 6.4). All pending reads
//! share one heartbeat round. A follower requests the read index from its leader.

use std::collections::VecDeque;
use std::time::Duration;

use raft_model::{Index, LogTime, Member, MessageBody, ReadIndexId, Round, Time};

use super::core::{Raft, Role};
use super::follower::FollowerState;
use super::freshness::ConfirmedCommit;
use super::interface::{Output, RaftError, RequestToken};
use super::replication::LeaderState;

/// The maximum number of ReadIndex requests that a follower has in flight. Reads that arrive at the
/// limit share the next request.
const MAX_INFLIGHT_REQUESTS: u64 = 16;

/// A read that waits for a quorum to acknowledge `round`, which starts after the read arrived.
#[derive(Clone, Copy, Debug)]
pub(super) struct PendingReadIndex {
    pub(super) origin: ReadOrigin,
    pub(super) round: Round,
}

impl PendingReadIndex {
    /// Whether no client waits for the response; see freshness.rs.
    pub(super) fn is_probe(&self) -> bool {
        matches!(self.origin, ReadOrigin::Follower(_, id) if id.probe_time().is_some())
    }
}

/// The requester of a read index.
#[derive(Clone, Copy, Debug)]
pub(super) enum ReadOrigin {
    /// A client of this node.
    Local(RequestToken),
    /// A follower, on behalf of its clients.
    Follower(Member, ReadIndexId),
}

/// The pending reads of a follower's clients, and the ReadIndex requests sent for them.
///
/// Requests have sequence numbers, which keep increasing across leaders. A request is sent only
/// after all reads with the same or a lower sequence number have arrived. The index in its response
/// is therefore valid for all of these reads, even if the response is delayed or duplicated.
#[derive(Clone, Debug, Default)]
pub(super) struct FollowerReads {
    /// Each read with the sequence number of its request, which has been sent or is the next to be
    /// sent.
    reads: VecDeque<(RequestToken, u64)>,
    last_sent_seq: u64,
    last_acked_seq: u64,
    /// When the follower started waiting for the next response. `None` if a request may have been
    /// lost.
    waiting_since: Option<Time>,
}

impl FollowerReads {
    /// Returns the sequence number of the request to send now, if any: a new request for reads that
    /// arrived since the last one, or a retry after `timeout` without a response.
    fn poll_request(&mut self, now: Time, timeout: Duration) -> Option<u64> {
        let (_, newest_seq) = self.reads.back()?;
        let can_send_new = *newest_seq > self.last_sent_seq
            && self.last_sent_seq - self.last_acked_seq < MAX_INFLIGHT_REQUESTS;
        let needs_retry = self.waiting_since.is_none_or(|since| now >= since + timeout);
        if !can_send_new && !needs_retry {
            return None;
        }
        self.last_sent_seq = *newest_seq;
        self.waiting_since = Some(now);
        Some(self.last_sent_seq)
    }

    /// Removes and returns the reads that the response to request `seq` completes.
    fn take_completed(&mut self, seq: u64, now: Time) -> impl Iterator<Item = RequestToken> {
        self.last_acked_seq = self.last_acked_seq.max(seq);
        self.waiting_since = Some(now);
        let count = self.reads.iter().take_while(|(_, read_seq)| *read_seq <= seq).count();
        self.reads.drain(..count).map(|(token, _)| token)
    }

    /// Removes and returns all reads, when no response can arrive any more. Outstanding requests
    /// stop counting against the inflight limit.
    fn take_all(&mut self) -> impl Iterator<Item = RequestToken> {
        self.last_acked_seq = self.last_sent_seq;
        self.reads.drain(..).map(|(token, _)| token)
    }

    /// Whether no read is waiting.
    pub(super) fn is_empty(&self) -> bool {
        self.reads.is_empty()
    }

    pub(super) fn check_invariants(&self) {
        assert!(
            self.last_acked_seq <= self.last_sent_seq,
            "received a response to an unsent ReadIndex request"
        );
        let seqs = self.reads.iter().map(|(_, seq)| *seq);
        assert!(seqs.clone().is_sorted() && seqs.max() <= Some(self.last_sent_seq + 1));
    }
}

impl Raft {
    /// Handles a read by a local client. A follower with a connected leader requests the read index
    /// from it, unless this is a lease read.
    pub(super) fn on_read(&mut self, token: RequestToken, allow_lease: bool) {
        // A leader with a backlog of entries to apply is about to transfer leadership.
        if self.needs_handoff() {
            return self
                .complete_read(ReadOrigin::Local(token), Err(RaftError::TransferInProgress));
        }
        if allow_lease {
            return self.on_lease_read(token);
        }
        if !self.can_request_read_index() {
            self.queue_leader_read(ReadOrigin::Local(token));
        } else if self.follower_reads.reads.len() < self.config.max_pending_reads {
            self.follower_reads.reads.push_back((token, self.follower_reads.last_sent_seq + 1));
        } else {
            self.complete_read(ReadOrigin::Local(token), Err(RaftError::Busy));
        }
    }

    /// Completes the read immediately if the lease rules out another leader. The read sees
    /// everything that is committed now. It arrived earlier, so the response is linearizable
    /// however late it is sent.
    ///
    /// The lease isn't used if `lease_reads` is disabled locally, even if the peers enable it: this
    /// node then doesn't re-read the clock after handling the inputs of an event loop iteration.
    fn on_lease_read(&mut self, token: RequestToken) {
        match &self.role {
            Role::Leader(leader_state)
                if self.config.lease_reads
                    && self.commit_index >= leader_state.term_start_index
                    && self.has_lease(leader_state) =>
            {
                self.complete_read(ReadOrigin::Local(token), Ok(self.commit_index));
            }
            _ => self.queue_leader_read(ReadOrigin::Local(token)),
        }
    }

    /// Handles a follower's ReadIndex request.
    pub(super) fn on_read_index(&mut self, from: Member, request_id: ReadIndexId) {
        self.queue_leader_read(ReadOrigin::Follower(from, request_id));
    }

    /// Queues a read for the next heartbeat round. Rejects it if this node isn't the leader, or has
    /// too many pending reads.
    fn queue_leader_read(&mut self, origin: ReadOrigin) {
        let error = match &mut self.role {
            Role::Leader(leader_state)
                if leader_state.pending_reads.len() < self.config.max_pending_reads =>
            {
                let round = leader_state.round.next();
                return leader_state.pending_reads.push_back(PendingReadIndex { origin, round });
            }
            Role::Leader(_) => RaftError::Busy,
            _ => RaftError::NotLeader(self.leader()),
        };
        self.complete_read(origin, Err(error));
    }

    /// The latest heartbeat round acknowledged by a quorum, including this node. A peer only
    /// acknowledges a round to the leader of its own term, so no member of that quorum had a newer
    /// leader when it responded.
    pub(super) fn confirmed_round(&self, leader_state: &LeaderState) -> Round {
        let local_member = self.config.local_member;
        self.configurations.voters().quorum_value(Round::ZERO, |voter| {
            if voter == local_member {
                return leader_state.round;
            }
            leader_state.peer(voter).map_or(Round::ZERO, |progress| progress.round)
        })
    }

    /// Completes the reads whose round is confirmed. This waits until an entry of the leader's own
    /// term is committed, because until then its commit index may be lower than one that an earlier
    /// leader exposed to clients.
    pub(super) fn complete_confirmed_reads(&mut self) {
        let Role::Leader(leader_state) = &self.role else { return };
        if leader_state.pending_reads.is_empty()
            || self.commit_index < leader_state.term_start_index
        {
            return;
        }
        let confirmed_round = self.confirmed_round(leader_state);
        while let Role::Leader(leader_state) = &mut self.role
            && leader_state.pending_reads.front().is_some_and(|read| read.round <= confirmed_round)
            && let Some(read) = leader_state.pending_reads.pop_front()
        {
            self.complete_read(read.origin, Ok(self.commit_index));
        }
    }

    /// Delivers the read index, or the error, to the requester.
    pub(super) fn complete_read(&mut self, origin: ReadOrigin, result: Result<Index, RaftError>) {
        match (origin, result) {
            (ReadOrigin::Local(token), Ok(index)) => {
                self.outputs.push_back(Output::ReadAt { token, index });
            }
            (ReadOrigin::Local(token), Err(reason)) => {
                self.outputs.push_back(Output::Rejected { token, reason });
            }
            (ReadOrigin::Follower(member, request_id), result) => {
                let confirmed = result.ok().map(|index| (index, self.clock.read()));
                self.send(member, MessageBody::ReadIndexReply { question: request_id, confirmed });
            }
        }
    }

    /// Whether this node follows a leader that hasn't disconnected.
    fn can_request_read_index(&self) -> bool {
        let connection = self.followed_leader().map(|leader| self.connections.get(&leader));
        connection
            .is_some_and(|connection| connection.is_none_or(|connection| connection.is_connected))
    }

    fn followed_leader(&self) -> Option<Member> {
        match &self.role {
            Role::Follower(FollowerState { leader, .. }) => *leader,
            _ => None,
        }
    }

    /// Sends a ReadIndex request to the leader if one is needed. One request serves all reads in a
    /// batch of inputs.
    pub(super) fn maybe_request_read_index(&mut self) {
        let Some(leader) = self.followed_leader().filter(|_| self.durability.is_term_durable())
        else {
            return;
        };
        if let Some(seq) = self.follower_reads.poll_request(self.now, self.config.election_timeout)
        {
            let request_id = ReadIndexId { boot: self.boot, number: seq };
            self.send(leader, MessageBody::ReadIndex(request_id));
        }
    }

    /// Handles the leader's ReadIndex response. A response to a request from before this node
    /// restarted is ignored, because it may predate the pending reads.
    pub(super) fn on_read_index_reply(
        &mut self,
        from: Member,
        request_id: ReadIndexId,
        confirmed: Option<(Index, LogTime)>,
    ) {
        let ReadIndexId { boot, number: seq } = request_id;
        if self.followed_leader() != Some(from) || boot != self.boot {
            return;
        }
        if let (Some(at), Some((index, _))) = (request_id.probe_time(), confirmed) {
            return self.record_confirmation(ConfirmedCommit { index, at });
        }
        if seq > self.follower_reads.last_sent_seq {
            return;
        }
        if let Some((index, log_time)) = confirmed {
            // Otherwise the reads would wait for the next AppendEntries, which may be held.
            self.advance_match_and_commit(Index::ZERO, index);
            self.observe_log_time(self.durability.current_term(), log_time);
        }
        let read_index = confirmed.map(|(index, _)| index);
        self.outputs.extend(self.follower_reads.take_completed(seq, self.now).map(|token| {
            match read_index {
                Some(index) => Output::ReadAt { token, index },
                None => Output::Rejected { token, reason: RaftError::LeadershipLost },
            }
        }));
    }

    /// Rejects the pending reads after losing the leader.
    pub(super) fn reject_follower_reads(&mut self) {
        let reason = RaftError::LeadershipLost;
        let rejections =
            self.follower_reads.take_all().map(|token| Output::Rejected { token, reason });
        self.outputs.extend(rejections);
    }

    /// Schedules a retry after reconnecting to the leader, since requests on the old connection may
    /// have been lost.
    pub(super) fn retry_read_index(&mut self) {
        self.follower_reads.waiting_since = None;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn requests_to_old_leader_do_not_delay_requests_to_new_leader() {
        let (now, timeout) = (Time::from_nanos(1), Duration::from_secs(1));
        let mut follower_reads = FollowerReads::default();
        let submit_read = |follower_reads: &mut FollowerReads, token| {
            follower_reads.reads.push_back((RequestToken(token), follower_reads.last_sent_seq + 1));
            follower_reads.poll_request(now, timeout)
        };
        for seq in 1..=MAX_INFLIGHT_REQUESTS {
            assert_eq!(submit_read(&mut follower_reads, seq), Some(seq));
        }
        assert_eq!(submit_read(&mut follower_reads, 17), None, "too many requests are in flight");
        assert_eq!(follower_reads.take_all().count(), 17);
        assert_eq!(submit_read(&mut follower_reads, 18), Some(17));
    }
}
