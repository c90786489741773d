//! The follower's side of log replication (dissertation, section 3.5).

use std::time::Duration;

use raft_model::{
    Append, AppendReply, Batch, Body, Configuration, EntryKind, Index, LogId, LogTime, Member,
    Round,
};

use super::core::{Raft, Role};
use super::event::Event;
use super::fitness::EarlyPreVote;
use super::io::Output;
use super::membership::configuration_of;
use super::snapshot_receiver::OfferedSnapshot;

/// What a follower knows of its leader's log, and which answers it owes the leader.
#[derive(Clone, Debug)]
pub(super) struct Following {
    /// The leader of the current term, if it is known.
    pub(super) leader: Option<Member>,
    /// The last index up to which the log is known to equal the leader's. Zero until something
    /// matched.
    pub(super) matched: Index,
    /// The durable index that the leader was last told.
    pub(super) acknowledged: Index,
    pub(super) offered: Option<Box<OfferedSnapshot>>,
    /// The leader that it has lost, while it lets others stand first because it has a backlog.
    pub(super) holds_back_after: Option<Member>,
    /// The request that it answers again when it begins to hold back.
    pub(super) early_pre_vote: Option<EarlyPreVote>,
    owed: Owed,
}

/// Answers that are sent once all inputs of the turn are handled. Their content is read at that
/// time, so it is never out of date.
#[derive(Clone, Debug, Default)]
struct Owed {
    /// The matched and durable index, even if they haven't risen.
    indexes: bool,
    /// Entries were dropped because too much isn't durable yet.
    busy: bool,
    /// The lowest [`Append::prev`] that isn't in the log.
    conflict: Option<LogId>,
    round: Option<Round>,
}

impl Following {
    pub(super) fn new(leader: Option<Member>) -> Following {
        let (matched, acknowledged) = (Index::ZERO, Index::ZERO);
        Following {
            leader,
            matched,
            acknowledged,
            offered: None,
            holds_back_after: None,
            early_pre_vote: None,
            owed: Owed::default(),
        }
    }
}

/// How a part of the leader's log fits this node's log.
enum Fit {
    /// The log already holds everything up to this index.
    Held(Index),
    /// The entries from this index on are new, or replace others.
    New(Index),
    /// The log doesn't hold the entry before the first one.
    Conflict,
    /// No leader of this cluster sends this. The text says why.
    Impossible(&'static str),
}

impl Raft {
    pub(super) fn on_append(&mut self, from: Member, append: Append) {
        if !self.follow(from) {
            return self.dropped(from, "a second leader in one term");
        }
        let first_new = match self.fit(&append) {
            Fit::Impossible(reason) => return self.dropped(from, reason),
            Fit::Conflict => return self.owe_conflict(append.prev),
            Fit::Held(last) => {
                self.owe(|owed| owed.indexes = true);
                self.matched_to(last, append.commit);
                return;
            }
            Fit::New(first) => first,
        };
        let Some(batch) = append.batch.and_then(|batch| batch.slice(first_new, Index(u64::MAX)))
        else {
            return;
        };
        let waiting = self.log.bytes_above(self.gates.durable_index());
        // With nothing waiting, a batch is taken whatever its size: otherwise it might never fit.
        if waiting > 0 && waiting + batch.bytes_len() as u64 > self.config.max_unpersisted_bytes {
            self.owe(|owed| owed.busy = true);
            return self.matched_to(first_new.previous(), append.commit);
        }
        match configurations_of(&batch) {
            Some(configurations) => {
                let last = batch.last().index;
                self.take_entries(batch, configurations);
                self.matched_to(last, append.commit);
            }
            None => self.dropped(from, "a configuration entry can't be read"),
        }
    }

    pub(super) fn on_heartbeat(
        &mut self,
        from: Member,
        round: Round,
        commit: Index,
        log_time: LogTime,
    ) {
        if !self.follow(from) {
            return self.dropped(from, "a second leader in one term");
        }
        self.observe_log_time(self.gates.term(), log_time);
        self.owe(|owed| owed.round = owed.round.max(Some(round)));
        // A heartbeat proves no match, so it commits only what has matched before.
        self.matched_to(Index::ZERO, commit);
    }

    /// Follows `from`, which sent a message that only a leader sends. Returns `false` if another
    /// node already leads this term.
    pub(super) fn follow(&mut self, from: Member) -> bool {
        if self.leader().is_some_and(|leader| leader != from) {
            return false;
        }
        if self.leader().is_none() {
            self.become_follower(self.gates.term(), Some(from), "heard a leader");
        }
        self.leader_heard = Some(self.now);
        self.has_newer_log = false;
        self.await_leader(from);
        true
    }

    fn owe(&mut self, debt: impl FnOnce(&mut Owed)) {
        if let Role::Follower(following) = &mut self.role {
            debt(&mut following.owed);
        }
    }

    fn owe_conflict(&mut self, prev: LogId) {
        self.owe(|owed| {
            let lowest = owed.conflict.filter(|lowest| lowest.index <= prev.index);
            owed.conflict = lowest.or(Some(prev));
        });
    }

    /// Compares a part of the leader's log with this node's log. Committed entries are in every
    /// leader's log (paper, section 5.4), so they match without a comparison, even if this log no
    /// longer holds them. The log is only cut where it holds an entry with a different term.
    fn fit(&self, append: &Append) -> Fit {
        let fixed = self.fixed();
        let prev = append.prev;
        let differs = |id: LogId| self.log.term(id.index).is_some_and(|term| term != id.term);
        if prev.index <= fixed {
            if differs(prev) {
                return Fit::Impossible("the preceding entry contradicts the log");
            }
        } else if !self.log.holds(prev) {
            return Fit::Conflict;
        }
        let Some(batch) = &append.batch else { return Fit::Held(prev.index) };
        let (first, last) = (batch.first().index, batch.last().index);
        let end = self.log.last_index();
        if prev.index == end {
            return Fit::New(first);
        }
        let mut marks = batch.marks().iter();
        match marks.find(|mark| mark.id.index > end || differs(mark.id)) {
            Some(mark) if mark.id.index <= fixed => {
                Fit::Impossible("an entry contradicts what is committed or matched")
            }
            Some(_) if marks.any(|later| self.log.holds(later.id)) => {
                Fit::Impossible("an entry contradicts the log and a later one doesn't")
            }
            Some(mark) => Fit::New(mark.id.index),
            None => Fit::Held(last),
        }
    }

    /// The last index up to which no entry is ever replaced: those entries are committed, or known
    /// to equal the leader's.
    pub(super) fn fixed(&self) -> Index {
        let matched = match &self.role {
            Role::Follower(following) => following.matched,
            _ => Index::ZERO,
        };
        self.commit.max(matched).max(self.configurations.oldest_index())
    }

    /// Appends entries to the log. They replace existing ones from their first index on.
    fn take_entries(&mut self, batch: Batch, configurations: Vec<(Index, Configuration)>) {
        let keep = batch.first().index.previous();
        let dropped = self.log.last_index();
        if keep < dropped {
            assert!(keep >= self.commit, "a committed entry is never cut off");
            self.log.truncate(keep);
            self.gates.truncated(keep);
            self.event(Event::Replaced { keep, dropped });
            self.leave_configurations_above(keep);
        }
        for (position, mark) in batch.marks().iter().enumerate() {
            self.log.push(mark.id.term, batch.entry_bytes(position) as u64);
        }
        for (index, configuration) in configurations {
            self.enter_configuration(index, configuration);
        }
        if let Some(entry) = batch.entry(batch.last().index) {
            self.observe_log_time(entry.id().term, entry.time());
        }
        self.outputs.push_back(Output::Extend { keep, batch });
    }

    /// The log equals the leader's up to `matched`, and the leader has committed up to `commit`.
    pub(super) fn matched_to(&mut self, matched: Index, commit: Index) {
        if let Role::Follower(following) = &mut self.role {
            following.matched = following.matched.max(matched);
            // Entries after `matched` may be left from another leader, and must not be committed.
            self.commit = self.commit.max(commit.min(following.matched));
        }
    }

    /// Sends the leader the answers it is owed, and the durable index if that has risen.
    pub(super) fn answer_leader(&mut self) {
        let (log, durable) = (&self.log, self.gates.durable_index());
        // An acknowledgement of committed entries shows the progress, and decides nothing.
        let durable = if self.abstains() { durable.min(self.commit) } else { durable };
        let Role::Follower(following) = &mut self.role else { return };
        let Some(leader) = following.leader else { return };
        if !self.gates.term_is_durable() {
            return;
        }
        let owed = std::mem::take(&mut following.owed);
        let matched = following.matched;
        // Durable entries that aren't known to be this leader's must not count for its quorum.
        let durable = matched.min(durable);
        // A later message of this turn may have brought the missing entry.
        let conflict = owed.conflict.filter(|prev| prev.index > matched && !log.holds(*prev));
        let reply = if owed.busy {
            // Entries that arrived after the dropped ones have a gap before them. That isn't a
            // conflict, which would make the leader send them again at once.
            Some(AppendReply::Busy { matched, durable })
        } else if let Some(prev) = conflict {
            let hint = log.last_within(prev).unwrap_or(log.base());
            Some(AppendReply::Conflict { rejected: prev.index, hint })
        } else if owed.indexes || owed.conflict.is_some() || durable > following.acknowledged {
            Some(AppendReply::Accepted { matched, durable })
        } else {
            None
        };
        if !matches!(reply, None | Some(AppendReply::Conflict { .. })) {
            following.acknowledged = durable;
        }
        if let Some(round) = owed.round {
            self.decline_if_unfit(leader);
            let (round, pledge) = if self.abstains() {
                (Round::ZERO, Duration::ZERO)
            } else {
                (round, self.lease_grant())
            };
            self.send(leader, Body::HeartbeatReply { round, matched, durable, pledge });
        }
        if let Some(reply) = reply {
            self.send(leader, Body::AppendReply(reply));
        }
    }
}

/// The configurations in a batch with their indexes, or `None` if one can't be read.
fn configurations_of(batch: &Batch) -> Option<Vec<(Index, Configuration)>> {
    let mut found = Vec::new();
    for mark in batch.marks() {
        if !matches!(mark.kind, EntryKind::CONFIGURATION | EntryKind::BOOTSTRAP) {
            continue;
        }
        let entry = batch.entry(mark.id.index)?;
        found.push((mark.id.index, configuration_of(entry).ok()??));
    }
    Some(found)
}
