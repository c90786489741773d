//! Which messages are accepted, and how they change the term (dissertation, section 3.3).

use std::time::Duration;

use raft_model::{
    Append, Body, Boot, Chunk, Index, LogId, MAX_CHUNK_BYTES, Member, Message, Round, Term,
};

use super::core::{PeerContact, Raft, Role};

/// How far the term of a message may be above this node's own. The limit keeps a damaged or foreign
/// message from using up the terms. It must not lock out a node that is new or was away for long:
/// with an election every millisecond, a cluster needs 34 years to get this far. Reaching the
/// highest term would take 2^24 such messages.
pub(super) const MAX_TERM_JUMP: u64 = 1 << 40;

/// The highest index with which a snapshot may end, since the log continues after it. With a
/// million entries a second, a log needs more than a hundred thousand years to get there.
const MAX_INDEX: u64 = 1 << 62;

impl Raft {
    pub(super) fn step(&mut self, message: Message) {
        let Message { from, to: _, term, ref body } = message;
        if let Some(reason) = self.reason_to_drop(&message) {
            return self.dropped(from, reason);
        }
        if let Body::PreVote { last, .. } | Body::Vote { last, .. } = *body {
            if let Some(held) = &mut self.abstention {
                held.insert(from.id, message);
                return;
            }
            self.has_newer_log |= last < self.log.last();
        }
        match *body {
            // A pre-vote request never changes the term, whatever the answer.
            Body::PreVote { candidate_term, last } => {
                return self.on_pre_vote(from, candidate_term, last);
            }
            // Dropped before its term is adopted, so that a removed or partitioned node can't
            // depose a working leader (dissertation, section 4.2.3).
            Body::Vote { transfer: false, .. }
                if term > self.gates.term() && self.has_heard_leader()
                    || term == self.gates.term() && self.has_granted_lease() =>
            {
                return self.dropped(from, "asks for a vote while a leader is heard");
            }
            _ => {}
        }
        if term > self.gates.term() {
            self.become_follower(term, None, "heard of a higher term");
        }
        match message.body {
            // The answer may come from a node with a lower term.
            Body::PreVoteReply { candidate_term, granted } => {
                self.on_pre_vote_reply(from, candidate_term, granted);
            }
            body if term < self.gates.term() => self.step_stale(from, body),
            body => self.step_current(from, body),
        }
    }

    /// Why a message is dropped, before its term is looked at.
    fn reason_to_drop(&self, message: &Message) -> Option<&'static str> {
        if message.to != self.config.me {
            return Some("addressed to another incarnation");
        }
        if message.from == self.config.me {
            return Some("it claims to come from this node");
        }
        if message.term.0.saturating_sub(self.gates.term().0) > MAX_TERM_JUMP {
            return Some("its term is absurdly high");
        }
        malformed(message)
    }

    /// Handles a message of an earlier term. It has no effect, but a sender that is a candidate,
    /// leads or follows in that term must learn the current one.
    fn step_stale(&mut self, from: Member, body: Body) {
        match body {
            Body::Vote { .. } => self.send(from, Body::VoteReply { granted: false }),
            // The sender may lead the current term by the time this answer arrives. The heartbeat's
            // round belongs to the earlier term, so round zero keeps the answer from confirming a
            // round of the current one.
            Body::Heartbeat { .. } => {
                let (round, matched, durable) = (Round::ZERO, Index::ZERO, Index::ZERO);
                let pledge = Duration::ZERO;
                self.send(from, Body::HeartbeatReply { round, matched, durable, pledge });
            }
            Body::ReadIndex(question) => {
                self.send(from, Body::ReadIndexReply { question, confirmed: None });
            }
            _ => {}
        }
    }

    fn step_current(&mut self, from: Member, body: Body) {
        match body {
            Body::Vote { last, .. } => self.on_vote(from, last),
            Body::VoteReply { granted } => self.on_vote_reply(from, granted),
            Body::Append(append) => self.on_append(from, append),
            Body::AppendReply(reply) => self.on_append_reply(from, reply),
            Body::Heartbeat { round, commit, log_time, levels: _ } => {
                self.on_heartbeat(from, round, commit, log_time);
            }
            Body::HeartbeatReply { round, matched, durable, pledge } => {
                self.on_heartbeat_reply(from, round, (matched, durable), pledge);
            }
            Body::TimeoutNow => self.on_timeout_now(from),
            Body::Piece(chunk) => self.on_chunk(from, chunk),
            Body::PieceReply(reply) => self.on_chunk_reply(from, reply),
            Body::ReadIndex(question) => self.on_read_index(from, question),
            Body::ReadIndexReply { question, confirmed } => {
                self.on_read_index_reply(from, question, confirmed);
            }
            Body::PreVote { .. } | Body::PreVoteReply { .. } => {}
        }
    }

    pub(super) fn connected(&mut self, peer: Member, boot: Boot) {
        let contact = self.contacts.entry(peer).or_default();
        let was_restarted = contact.boot != Boot::default() && boot > contact.boot;
        *contact = PeerContact { boot: boot.max(contact.boot), is_connected: true };
        let base = self.log.base().index;
        if let Role::Leader(leading) = &mut self.role {
            if let Some(progress) = leading.peer_mut(peer) {
                progress.reset(base, None);
            }
        } else if peer != self.config.me && self.configurations.current().member(peer).is_some() {
            // A candidate's earlier request may have been lost with the last connection.
            self.request_vote(peer);
        }
        if self.leader() == Some(peer) && was_restarted {
            self.give_up_leader("the leader was restarted");
        }
        if self.leader() == Some(peer) {
            self.ask_leader_again();
        }
    }

    pub(super) fn is_connected(&self, peer: Member) -> bool {
        self.contacts.get(&peer).is_some_and(|contact| contact.is_connected)
    }

    pub(super) fn disconnected(&mut self, peer: Member) {
        let (base, now) = (self.log.base().index, self.now);
        if let Role::Leader(leading) = &mut self.role
            && let Some(progress) = leading.peer_mut(peer)
        {
            progress.reset(base, Some(now));
            progress.is_gone = true;
        }
        self.successor_disconnected(peer);
        if self.leader() == Some(peer) {
            self.refuse_follower_reads();
        }
        if let Some(heard) = self.contacts.get_mut(&peer) {
            heard.is_connected = false;
        }
        self.forget_unknown_peers();
    }

    /// Forgets nodes that are neither members nor connected.
    pub(super) fn forget_unknown_peers(&mut self) {
        let configuration = self.configurations.current();
        self.contacts
            .retain(|peer, heard| heard.is_connected || configuration.member(*peer).is_some());
    }
}

/// Why a message can't be from a member, if something in it is impossible.
fn malformed(message: &Message) -> Option<&'static str> {
    let ahead = |id: LogId| id.term > message.term;
    match &message.body {
        Body::PreVote { candidate_term, last } => {
            (candidate_term.0.checked_sub(1) != Some(message.term.0) || ahead(*last))
                .then_some("malformed pre-vote")
        }
        Body::Vote { last, .. } => ahead(*last).then_some("malformed vote"),
        Body::Append(append) => {
            malformed_append(message.term, append).then_some("malformed append")
        }
        Body::Piece(chunk) => {
            (ahead(chunk.snapshot.last) || malformed_chunk(chunk)).then_some("malformed chunk")
        }
        _ => None,
    }
}

/// A snapshot must end with an entry, and a chunk must lie within its file.
fn malformed_chunk(chunk: &Chunk) -> bool {
    let Chunk { snapshot, offset, bytes } = chunk;
    let end = offset.checked_add(bytes.len() as u64);
    snapshot.last.index == Index::ZERO
        || snapshot.last.index.0 > MAX_INDEX
        || snapshot.bytes == 0
        || bytes.len() > MAX_CHUNK_BYTES
        || end.is_none_or(|end| end > snapshot.bytes)
}

/// Entries must follow the one before them, and none may have a later term than the message.
fn malformed_append(term: Term, append: &Append) -> bool {
    let follows = append.batch.as_ref().is_none_or(|batch| {
        let first = batch.first();
        append.prev.index.0.checked_add(1) == Some(first.index.0)
            && append.prev.term <= first.term
            && batch.last().term <= term
            && batch.last().index.0 < u64::MAX
    });
    !follows || append.prev.term > term
}
