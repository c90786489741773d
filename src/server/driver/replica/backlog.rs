//! Decides whether this node has a *backlog*: so much to apply that it couldn't serve clients as a leader.
//!
//! Entries vary too much in cost for their number to be a useful measure. Instead, a node has a
//! backlog
//!
//! - during *replay*, until it has applied the log that it found at startup,
//! - while it loads a snapshot in place of its data, and
//! - while it *lags*: committed entries wait longer than an election timeout to be applied.

use std::fmt;
use std::time::Duration;

use raft_model::events::HealthCode;
use raft_model::{AppendEntries, Index, Message, MessageBody, Time};

use super::Replica;
use crate::driver::consensus::{HealthProblem, NodeEvent, Outbox, RaftHandle};

/// The interval at which the progress of a long replay is logged.
const REPORT_INTERVAL: Duration = Duration::from_secs(2);

/// A node that is behind the leader by more than both limits shouldn't get new clients, because its
/// reads would be slow.
const MAX_LAG_ENTRIES: u64 = 1000;
const MAX_LAG_TIME: Duration = Duration::from_secs(5);

/// How many entries a node has to replay if its state is as of `applied` and its log ends at `last`. The
/// bootstrap entry alone needs no replay.
pub(crate) fn entries_to_replay(applied: Index, last: Index) -> u64 {
    if last > Index(1) { last.0.saturating_sub(applied.0) } else { 0 }
}

/// The progress of the log replay after startup.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct ReplayProgress {
    applied_entries: u64,
    total_entries: u64,
}

impl fmt::Display for ReplayProgress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "is replaying its log: {} of {} entries are applied",
            self.applied_entries, self.total_entries
        )
    }
}

#[derive(Debug)]
pub(super) struct BacklogTracker {
    applied_at_start: Index,
    /// When the replay progress is logged next.
    next_report_at: Time,
    /// Whether the replay was still running at the last check.
    was_replaying: bool,
    /// The lag behind the local commit index, which can't exceed the end of the local log.
    local_lag: LagTracker,
    /// The lag behind the commit index that the leader has announced.
    leader_lag: LagTracker,
    /// The highest index that a leader has announced as committed.
    leader_commit: Index,
}

/// Measures how long committed entries wait to be applied.
#[derive(Debug, Default)]
struct LagTracker {
    /// `None` while everything that is committed is applied.
    round: Option<CatchUpRound>,
}

/// A round lasts until the node has applied everything that was committed when the round started.
#[derive(Clone, Copy, Debug)]
struct CatchUpRound {
    target: Index,
    started_at: Time,
    /// Whether the previous round took too long. The node then counts as lagging until it finishes
    /// a round in time.
    previous_was_slow: bool,
}

impl BacklogTracker {
    pub(super) fn new(applied: Index, now: Time) -> BacklogTracker {
        BacklogTracker {
            applied_at_start: applied,
            next_report_at: now + REPORT_INTERVAL,
            was_replaying: false,
            local_lag: LagTracker::default(),
            leader_lag: LagTracker::default(),
            leader_commit: Index::ZERO,
        }
    }
}

impl LagTracker {
    /// Starts the next round if the current one has finished.
    fn update(&mut self, applied: Index, commit: Index, now: Time, timeout: Duration) {
        if applied >= commit {
            self.round = None;
        } else if self.round.is_none_or(|round| applied >= round.target) {
            let previous_was_slow =
                self.round.is_some_and(|round| now.since(round.started_at) > timeout);
            self.round = Some(CatchUpRound { target: commit, started_at: now, previous_was_slow });
        }
    }

    fn is_lagging(&self, now: Time, timeout: Duration) -> bool {
        self.round
            .is_some_and(|round| round.previous_was_slow || now.since(round.started_at) > timeout)
    }
}

impl Replica {
    /// Records the leader's commit index, or a follower's read activity, from an inbound message.
    pub(crate) fn observe_message(&mut self, now: Time, message: &Message) {
        match &message.body {
            MessageBody::Heartbeat { commit, .. }
            | MessageBody::Append(AppendEntries { commit, .. }) => {
                self.backlog.leader_commit = self.backlog.leader_commit.max(*commit);
            }
            MessageBody::ReadIndex(id) if id.probe_time().is_none() => {
                self.checkpoints.on_read(now)
            }
            _ => {}
        }
    }

    /// Whether any entries that were in the log at startup are still unapplied.
    pub(crate) fn is_replaying(&self) -> bool {
        self.apply_queue.is_replaying()
    }

    /// The progress of the replay, or `None` once it has finished.
    pub(crate) fn replay_progress(&self) -> Option<ReplayProgress> {
        let queue = &self.apply_queue;
        let total_entries = entries_to_replay(self.backlog.applied_at_start, queue.replay_end());
        let applied_entries = queue.applied().0 - self.backlog.applied_at_start.0;
        (applied_entries < total_entries)
            .then_some(ReplayProgress { applied_entries, total_entries })
    }

    /// Whether committed entries wait for longer than an election timeout to be applied.
    pub(crate) fn is_lagging(&self, consensus: &RaftHandle) -> bool {
        self.backlog.local_lag.is_lagging(consensus.now(), consensus.election_timeout())
    }

    /// Whether this node is lagging behind the leader, counting entries that it hasn't received
    /// yet.
    fn is_lagging_behind_leader(&self, consensus: &RaftHandle) -> bool {
        consensus.raft().leadership_term().is_none()
            && self.backlog.leader_lag.is_lagging(consensus.now(), consensus.election_timeout())
    }

    /// Whether a linearizable read would wait a long time for this node to catch up with a known
    /// leader.
    pub(super) fn would_stall_reads(&self, consensus: &RaftHandle) -> bool {
        let (_, leader) = consensus.raft().term_and_leader();
        let follows_leader = leader.is_some_and(|leader| leader != consensus.local_member());
        // A follower that is merely slow keeps serving reads, since its client may be unable to
        // reach another node.
        let is_replay_slow =
            self.is_lagging_behind_leader(consensus) && self.replay_progress().is_some();
        follows_leader && (consensus.raft().is_receiving_snapshot() || is_replay_slow)
    }

    /// Notifies the Raft core of whether there is a backlog. Called after an iteration has applied
    /// what it could.
    pub(crate) fn check_backlog(&mut self, consensus: &mut RaftHandle) {
        self.apply_queue.clamp_replay_end(consensus.raft().last_log_id().index);
        self.report_end_of_replay(consensus.outbox());
        self.update_read_floor(consensus);
        let applied = self.applied_index();
        let known_commit = self.highest_known_commit(consensus);
        let timeout = consensus.election_timeout();
        self.backlog.local_lag.update(
            applied,
            consensus.raft().commit_index(),
            consensus.now(),
            timeout,
        );
        self.backlog.leader_lag.update(applied, known_commit, consensus.now(), timeout);
        let has_backlog = self.replay_progress().is_some()
            || self.is_loading_in_place()
            || self.is_lagging(consensus);
        consensus.set_apply_backlog(has_backlog);
    }

    /// Logs the replay progress periodically. A replay that is waiting for a leader isn't logged.
    pub(crate) fn report_replay(&mut self, outbox: &mut Outbox) {
        if self.backlog.next_report_at <= outbox.now()
            && self.backlog.local_lag.round.is_some()
            && let Some(ReplayProgress { applied_entries, total_entries }) = self.replay_progress()
        {
            self.backlog.next_report_at = outbox.now() + REPORT_INTERVAL;
            outbox.emit_event(NodeEvent::Replaying {
                applied: applied_entries,
                entries: total_entries,
            });
        }
    }

    /// Logs that the replay has ended: its entries are applied, replaced, or covered by a received snapshot.
    fn report_end_of_replay(&mut self, outbox: &mut Outbox) {
        let is_replaying = self.replay_progress().is_some();
        if self.backlog.was_replaying && !is_replaying {
            let last = self.apply_queue.replay_end();
            let entries = entries_to_replay(self.backlog.applied_at_start, last);
            outbox.emit_event(NodeEvent::ReplayFinished { entries });
        }
        self.backlog.was_replaying = is_replaying;
    }

    /// The highest index that this node knows to be committed, even if it lacks that entry.
    pub(super) fn highest_known_commit(&self, consensus: &RaftHandle) -> Index {
        consensus.raft().commit_index().max(self.backlog.leader_commit)
    }

    /// Returns the number of unapplied committed entries, and the log time elapsed since the last
    /// applied entry (zero if unknown).
    pub(crate) fn apply_lag(&self, consensus: &RaftHandle) -> (u64, Duration) {
        let commit = self.highest_known_commit(consensus);
        let lag_entries = commit.0.saturating_sub(self.common_state().applied().index.0);
        // This is 0 until the first entry is applied.
        let applied_time = self.common_state().log_time().0;
        if lag_entries == 0 || applied_time == 0 {
            return (lag_entries, Duration::ZERO);
        }
        (
            lag_entries,
            Duration::from_nanos(consensus.raft().log_time().0.saturating_sub(applied_time)),
        )
    }

    /// Why new clients should use another node for now, if this one is far behind.
    pub(crate) fn lag_reason(&self, consensus: &RaftHandle) -> Option<String> {
        let (lag_entries, lag_time) = self.apply_lag(consensus);
        let has_state = self.common_state().log_time().0 > 0;
        let is_far_behind =
            lag_entries > MAX_LAG_ENTRIES && (lag_time > MAX_LAG_TIME || !has_state);
        (is_far_behind || self.is_lagging_behind_leader(consensus))
            .then(|| format!("the node is {lag_entries} entries behind the leader"))
    }

    pub(crate) fn replay_problem(&self) -> Option<HealthProblem> {
        let message = if self.is_loading_in_place {
            "the node is replacing its data with a snapshot".to_owned()
        } else {
            format!("the node {}", self.replay_progress()?)
        };
        Some((HealthCode::Replaying, message))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lag_starts_with_slow_round_and_ends_with_fast_round() {
        let timeout = Duration::from_millis(100);
        let mut tracker = LagTracker::default();
        for (milliseconds, applied, commit, is_lagging) in [
            (0, 1, 50, false),
            (100, 49, 90, false),
            (101, 49, 90, true),
            (150, 50, 99, true),
            (200, 99, 120, false),
            (900, 120, 120, false),
            (2000, 120, 121, false),
        ] {
            let now = Time::ZERO + Duration::from_millis(milliseconds);
            tracker.update(Index(applied), Index(commit), now, timeout);
            assert_eq!(tracker.is_lagging(now, timeout), is_lagging, "after {milliseconds} ms");
        }
    }
}
