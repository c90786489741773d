//! The follower's side of log replication: handles AppendEntries and heartbeats (dissertation,
//! section 3.5).

use std::time::Duration;

use raft_model::events::RoleChangeReason::HeardLeader;
use raft_model::{
    AppendEntries, AppendEntriesReply, Batch, Configuration, EntryKind, Index, LogId, LogTime,
    Member, MessageBody, Round, Time,
};

use super::apply_backlog::EarlyPreVote;
use super::core::{Raft, Role};
use super::event::Event;
use super::interface::Output;
use super::membership::decode_configuration;
use super::snapshot_receiver::OfferedSnapshot;

/// For how many election timeouts one incomplete message keeps the leader in office. If its link is
/// slower than that, another node may be a better leader.
const MAX_TIMEOUTS_PER_MESSAGE: u32 = 10;

/// How many times per election timeout a follower responds while a message is incomplete.
const PARTIAL_ACKS_PER_TIMEOUT: u32 = 4;

/// The state of a follower: how far its log matches the leader's, and its pending replies.
#[derive(Clone, Debug)]
pub(super) struct FollowerState {
    /// The leader of the current term, if it is known.
    pub(super) leader: Option<Member>,
    /// The highest index at which the log is known to match the leader's. Zero until the first
    /// match.
    pub(super) match_index: Index,
    /// The durable index that was last reported to the leader.
    pub(super) acked_index: Index,
    pub(super) offered_snapshot: Option<Box<OfferedSnapshot>>,
    /// The lost leader, while this node defers its campaign because it has too many entries to
    /// apply; see apply_backlog.rs.
    pub(super) deferred_failover_from: Option<Member>,
    /// The PreVote request to respond to again when this node defers its campaign.
    pub(super) early_pre_vote: Option<EarlyPreVote>,
    pending_replies: PendingReplies,
    /// When this node last responded to an incomplete message.
    pub(super) partial_ack_at: Option<Time>,
}

/// Replies that are sent once the current batch of inputs has been handled. Their content is
/// computed at that time, so it is never stale.
#[derive(Clone, Debug, Default)]
struct PendingReplies {
    /// Whether to report the match index and durable index even if they haven't advanced.
    needs_ack: bool,
    /// Whether entries were dropped because too much of the log isn't durable yet.
    is_busy: bool,
    /// The lowest [`AppendEntries::prev`] that isn't in the log.
    conflict: Option<LogId>,
    /// The latest heartbeat round to acknowledge.
    round: Option<Round>,
}

impl FollowerState {
    pub(super) fn new(leader: Option<Member>) -> FollowerState {
        FollowerState {
            leader,
            match_index: Index::ZERO,
            acked_index: Index::ZERO,
            offered_snapshot: None,
            deferred_failover_from: None,
            early_pre_vote: None,
            pending_replies: PendingReplies::default(),
            partial_ack_at: None,
        }
    }
}

/// The result of the AppendEntries consistency check.
enum LogMatch {
    /// The log already contains all entries up to this index.
    AlreadyPresent(Index),
    /// The entries from this index on are new, or overwrite conflicting ones.
    AppendFrom(Index),
    /// The log has no entry at `prevLogIndex` with the term `prevLogTerm`.
    Conflict,
    /// No leader of this cluster could have sent the request, for the given reason.
    Invalid(&'static str),
}

impl Raft {
    /// Handles the AppendEntries RPC (paper, figure 2). `from` is `leaderId`.
    pub(super) fn on_append_entries(&mut self, from: Member, request: AppendEntries) {
        if !self.accept_leader(from) {
            return self.report_dropped(from, "a second leader in one term");
        }
        let first_new = match self.check_log_match(&request) {
            LogMatch::Invalid(reason) => return self.report_dropped(from, reason),
            LogMatch::Conflict => return self.queue_conflict_reply(request.prev),
            LogMatch::AlreadyPresent(last_index) => {
                self.queue_reply(|pending| pending.needs_ack = true);
                self.advance_match_and_commit(last_index, request.commit);
                return;
            }
            LogMatch::AppendFrom(first) => first,
        };
        let Some(batch) = request.batch.and_then(|batch| batch.slice(first_new, Index(u64::MAX)))
        else {
            return;
        };
        let unpersisted_bytes = self.log.bytes_above(self.durability.durable_index());
        // If everything is durable, accept a batch of any size. Otherwise a large batch might never
        // fit.
        if unpersisted_bytes > 0
            && unpersisted_bytes + batch.bytes_len() as u64 > self.config.max_unpersisted_bytes
        {
            self.queue_reply(|pending| pending.is_busy = true);
            return self.advance_match_and_commit(first_new.previous(), request.commit);
        }
        match decode_configurations(&batch) {
            Some(configurations) => {
                let last_index = batch.last().index;
                self.append_entries(batch, configurations);
                self.advance_match_and_commit(last_index, request.commit);
            }
            None => self.report_dropped(from, "a configuration entry can't be read"),
        }
    }

    pub(super) fn on_heartbeat(
        &mut self,
        from: Member,
        round: Round,
        leader_commit: Index,
        log_time: LogTime,
    ) {
        if !self.accept_leader(from) {
            return self.report_dropped(from, "a second leader in one term");
        }
        self.observe_log_time(self.durability.current_term(), log_time);
        self.queue_reply(|pending| pending.round = pending.round.max(Some(round)));
        // A heartbeat doesn't prove a log match, so it only commits entries that have already
        // matched.
        self.advance_match_and_commit(Index::ZERO, leader_commit);
    }

    /// Keeps both ends from timing out while a large message arrives on a slow link, since the
    /// leader's heartbeats wait behind it. The response acknowledges no heartbeat round, so it
    /// neither confirms a read nor extends a lease.
    pub(super) fn on_partial_message(&mut self, from: Member) {
        let (now, timeout) = (self.now, self.config.election_timeout);
        let Role::Follower(follower_state) = &mut self.role else { return };
        let Some(last_contact) = self.last_leader_contact else { return };
        let last_response = follower_state.partial_ack_at.unwrap_or(Time::ZERO).max(last_contact);
        if follower_state.leader == Some(from)
            && self.leader_down_reason.is_none()
            && now >= last_response + timeout / PARTIAL_ACKS_PER_TIMEOUT
            && now < last_contact + timeout * MAX_TIMEOUTS_PER_MESSAGE
        {
            follower_state.partial_ack_at = Some(now);
            follower_state.pending_replies.needs_ack = true;
            self.reset_leader_timeout(from);
        }
    }

    /// Accepts `from` as the leader, after a message that only a leader sends. Returns `false` if
    /// this term already has a different leader.
    pub(super) fn accept_leader(&mut self, from: Member) -> bool {
        if self.leader().is_some_and(|leader| leader != from) {
            return false;
        }
        if self.leader().is_none() {
            self.become_follower(self.durability.current_term(), Some(from), HeardLeader);
        }
        self.last_leader_contact = Some(self.now);
        self.has_seen_stale_candidate = false;
        self.reset_leader_timeout(from);
        true
    }

    fn queue_reply(&mut self, update: impl FnOnce(&mut PendingReplies)) {
        if let Role::Follower(follower_state) = &mut self.role {
            update(&mut follower_state.pending_replies);
        }
    }

    fn queue_conflict_reply(&mut self, prev_log_id: LogId) {
        self.queue_reply(|pending| {
            let lowest = pending.conflict.filter(|lowest| lowest.index <= prev_log_id.index);
            pending.conflict = lowest.or(Some(prev_log_id));
        });
    }

    /// Runs the AppendEntries consistency check and finds the first new entry. Committed entries
    /// are in every leader's log (paper, section 5.4), so they match without a comparison, even if
    /// they have been compacted. The log is only truncated at an entry whose term conflicts.
    fn check_log_match(&self, request: &AppendEntries) -> LogMatch {
        let immutable_index = self.immutable_index();
        let prev_log_id = request.prev;
        let has_conflict = |id: LogId| self.log.term(id.index).is_some_and(|term| term != id.term);
        if prev_log_id.index <= immutable_index {
            if has_conflict(prev_log_id) {
                return LogMatch::Invalid("the preceding entry contradicts the log");
            }
        } else if !self.log.contains(prev_log_id) {
            return LogMatch::Conflict;
        }
        let Some(batch) = &request.batch else {
            return LogMatch::AlreadyPresent(prev_log_id.index);
        };
        let (first, last) = (batch.first().index, batch.last().index);
        let local_last_index = self.log.last_index();
        if prev_log_id.index == local_last_index {
            return LogMatch::AppendFrom(first);
        }
        let mut metadata = batch.metadata().iter();
        match metadata.find(|meta| meta.id.index > local_last_index || has_conflict(meta.id)) {
            Some(meta) if meta.id.index <= immutable_index => {
                LogMatch::Invalid("an entry contradicts what is committed or matched")
            }
            // By the Log Matching Property, no entry after a conflict can match.
            Some(_) if metadata.any(|later| self.log.contains(later.id)) => {
                LogMatch::Invalid("an entry contradicts the log and a later one doesn't")
            }
            Some(meta) => LogMatch::AppendFrom(meta.id.index),
            None => LogMatch::AlreadyPresent(last),
        }
    }

    /// The index up to which entries are never overwritten, because they are committed or known to
    /// match the leader's.
    pub(super) fn immutable_index(&self) -> Index {
        let match_index = match &self.role {
            Role::Follower(follower_state) => follower_state.match_index,
            _ => Index::ZERO,
        };
        self.commit_index.max(match_index).max(self.configurations.oldest_index())
    }

    /// Appends `batch` to the log, first truncating any existing entries from its first index on.
    fn append_entries(&mut self, batch: Batch, configurations: Vec<(Index, Configuration)>) {
        let last_kept = batch.first().index.previous();
        let last_dropped = self.log.last_index();
        if last_kept < last_dropped {
            assert!(last_kept >= self.commit_index, "attempted to truncate a committed entry");
            self.log.truncate(last_kept);
            self.durability.on_log_truncated(last_kept);
            self.emit_event(Event::LogTruncated { last_kept, last_dropped });
            self.truncate_configurations(last_kept);
        }
        for (position, meta) in batch.metadata().iter().enumerate() {
            self.log.push(meta.id.term, batch.entry_bytes(position) as u64);
        }
        for (index, configuration) in configurations {
            self.push_configuration(index, configuration);
        }
        if let Some(entry) = batch.entry(batch.last().index) {
            self.observe_log_time(entry.id().term, entry.time());
        }
        self.outputs.push_back(Output::ExtendLog { last_kept, batch });
    }

    /// Records that the log matches the leader's up to `match_index`, and advances `commitIndex` to
    /// `min(leaderCommit, match_index)`.
    pub(super) fn advance_match_and_commit(&mut self, match_index: Index, leader_commit: Index) {
        if let Role::Follower(follower_state) = &mut self.role {
            follower_state.match_index = follower_state.match_index.max(match_index);
            // Entries after the match index may be left over from another leader, and must not be
            // committed.
            self.commit_index =
                self.commit_index.max(leader_commit.min(follower_state.match_index));
        }
    }

    /// Sends the pending replies to the leader, and the durable index if it has advanced.
    pub(super) fn send_pending_replies(&mut self) {
        let (log, durable) = (&self.log, self.durability.durable_index());
        // An abstaining node only acknowledges committed entries. That reports its progress without
        // affecting any commit.
        let durable = if self.is_abstaining() { durable.min(self.commit_index) } else { durable };
        let Role::Follower(follower_state) = &mut self.role else { return };
        let Some(leader) = follower_state.leader else { return };
        if !self.durability.is_term_durable() {
            return;
        }
        let pending = std::mem::take(&mut follower_state.pending_replies);
        let matched = follower_state.match_index;
        // Durable entries that aren't known to be this leader's must not count for its quorum.
        let durable = matched.min(durable);
        // A later message in the same batch of inputs may have supplied the missing entry.
        let conflict = pending
            .conflict
            .filter(|prev_log_id| prev_log_id.index > matched && !log.contains(*prev_log_id));
        let reply = if pending.is_busy {
            // Entries that arrived after the dropped ones have a gap before them. That isn't a
            // conflict, which would make the leader send them again at once.
            Some(AppendEntriesReply::Busy { matched, durable })
        } else if let Some(prev_log_id) = conflict {
            let hint = log.find_conflict_by_term(prev_log_id).unwrap_or(log.base());
            Some(AppendEntriesReply::Conflict { rejected: prev_log_id.index, hint })
        } else if pending.needs_ack
            || pending.conflict.is_some()
            || durable > follower_state.acked_index
        {
            Some(AppendEntriesReply::Accepted { matched, durable })
        } else {
            None
        };
        if !matches!(reply, None | Some(AppendEntriesReply::Conflict { .. })) {
            follower_state.acked_index = durable;
        }
        if let Some(round) = pending.round {
            self.maybe_decline_leadership(leader);
            // Round zero, directly after declining leadership, signals that this node abstains.
            let (round, lease_grant) = if self.is_abstaining() {
                (Round::ZERO, Duration::ZERO)
            } else {
                (round, self.grant_lease())
            };
            self.send(
                leader,
                MessageBody::HeartbeatReply { round, matched, durable, pledge: lease_grant },
            );
        }
        if let Some(reply) = reply {
            self.send(leader, MessageBody::AppendReply(reply));
        }
    }
}

/// Decodes the configurations in a batch, with their indexes. Returns `None` if one is malformed.
fn decode_configurations(batch: &Batch) -> Option<Vec<(Index, Configuration)>> {
    let mut configurations = Vec::new();
    for meta in batch.metadata() {
        if !matches!(meta.kind, EntryKind::CONFIGURATION | EntryKind::BOOTSTRAP) {
            continue;
        }
        let entry = batch.entry(meta.id.index)?;
        configurations.push((meta.id.index, decode_configuration(entry).ok()??));
    }
    Some(configurations)
}
