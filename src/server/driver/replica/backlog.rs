//! Decides whether this node has a *backlog*: so much to apply that it couldn't serve clients as a leader.
//!
//! Entries differ too much in their cost to be counted for that. So a node has a backlog
//!
//! - during its *replay*: until it has applied the log that it found at its start,
//! - while it loads a snapshot in place of its data, and
//! - while it *lags*: committed entries wait for longer than an election timeout to be applied.

use std::fmt;
use std::time::Duration;

use raft_model::{Append, Body, Index, Message, Time};

use super::Replica;
use crate::driver::core::{Core, Notice, Outbox, Problem};

/// A replay that lasts longer is logged at this interval.
const REPORT_INTERVAL: Duration = Duration::from_secs(2);

/// A node that is behind the leader by more than both of these should get no new clients: reads at
/// this node would wait for long.
const LAGGING_ENTRIES: u64 = 1000;
const LAGGING_TIME: Duration = Duration::from_secs(5);

/// How many entries a node has to replay if its state is as of `applied` and its log ends at `last`. The
/// bootstrap entry alone needs no replay.
pub(crate) fn entries_to_replay(applied: Index, last: Index) -> u64 {
    if last > Index(1) { last.0.saturating_sub(applied.0) } else { 0 }
}

/// How far the replay is.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct ReplayProgress {
    applied: u64,
    entries: u64,
}

impl fmt::Display for ReplayProgress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "replays its log: {} of {} entries are applied", self.applied, self.entries)
    }
}

#[derive(Debug)]
pub(super) struct Backlog {
    /// The last entry of the state that the node started with.
    replay_after: Index,
    /// When the replay is logged next.
    report_at: Time,
    /// Whether the replay still lasted at the last check.
    was_replaying: bool,
    /// The laps behind the node's own commit index, which ends where its log ends.
    own_laps: Laps,
    /// The laps behind the commit index that the leader has announced.
    announced_laps: Laps,
    /// The highest index that a leader has announced as committed.
    announced: Index,
}

/// Measures how long committed entries wait to be applied.
#[derive(Debug, Default)]
struct Laps {
    /// `None` while everything that is committed is applied.
    lap: Option<Lap>,
}

/// A lap lasts until the node has applied what was committed when the lap began.
#[derive(Clone, Copy, Debug)]
struct Lap {
    goal: Index,
    began: Time,
    /// Whether the lap before took too long. The node then lags until it has finished a lap in time.
    follows_slow_lap: bool,
}

impl Backlog {
    pub(super) fn new(applied: Index, now: Time) -> Backlog {
        Backlog {
            replay_after: applied,
            report_at: now + REPORT_INTERVAL,
            was_replaying: false,
            own_laps: Laps::default(),
            announced_laps: Laps::default(),
            announced: Index::ZERO,
        }
    }
}

impl Laps {
    /// Begins the next lap if the present one is finished.
    fn count(&mut self, applied: Index, commit: Index, now: Time, patience: Duration) {
        if applied >= commit {
            self.lap = None;
        } else if self.lap.is_none_or(|lap| applied >= lap.goal) {
            let follows_slow_lap = self.lap.is_some_and(|lap| now.since(lap.began) > patience);
            self.lap = Some(Lap { goal: commit, began: now, follows_slow_lap });
        }
    }

    fn lags(&self, now: Time, patience: Duration) -> bool {
        self.lap.is_some_and(|lap| lap.follows_slow_lap || now.since(lap.began) > patience)
    }
}

impl Replica {
    /// Notes how far the leader has committed, and that a follower has reads.
    pub(crate) fn note_message(&mut self, now: Time, message: &Message) {
        match &message.body {
            Body::Heartbeat { commit, .. } | Body::Append(Append { commit, .. }) => {
                self.backlog.announced = self.backlog.announced.max(*commit);
            }
            Body::ReadIndex(_) => self.checkpoints.read(now),
            _ => {}
        }
    }

    /// Whether entries are left that were in the log when the node started.
    pub(crate) fn is_replaying(&self) -> bool {
        self.applying.is_replaying()
    }

    /// How far the replay is, while it lasts.
    pub(crate) fn replay(&self) -> Option<ReplayProgress> {
        let applying = &self.applying;
        let entries = entries_to_replay(self.backlog.replay_after, applying.last_at_start());
        let applied = applying.applied().0 - self.backlog.replay_after.0;
        (applied < entries).then_some(ReplayProgress { applied, entries })
    }

    /// Whether committed entries wait for longer than an election timeout to be applied.
    pub(crate) fn lags(&self, core: &Core) -> bool {
        self.backlog.own_laps.lags(core.now(), core.election_timeout())
    }

    /// Whether this node lags behind another one that leads, also with entries that it hasn't received yet.
    fn lags_behind_leader(&self, core: &Core) -> bool {
        core.raft().leads().is_none()
            && self.backlog.announced_laps.lags(core.now(), core.election_timeout())
    }

    /// Whether a linearizable read would wait long for this node to catch up with a leader that it knows.
    pub(super) fn is_far_from_leader(&self, core: &Core) -> bool {
        let (_, leader) = core.raft().term_and_leader();
        let follows = leader.is_some_and(|leader| leader != core.me());
        // A follower that is merely slow goes on answering: its client may reach no other node.
        let replays_long = self.lags_behind_leader(core) && self.replay().is_some();
        follows && (core.raft().is_receiving_snapshot() || replays_long)
    }

    /// Tells the core whether there is a backlog, after a turn has applied what it could.
    pub(crate) fn check_backlog(&mut self, core: &mut Core) {
        self.applying.log_ends_at(core.raft().last().index);
        self.report_end_of_replay(core.outbox());
        let applied = self.applied();
        let announced = self.announced_commit(core);
        let patience = core.election_timeout();
        self.backlog.own_laps.count(applied, core.raft().commit(), core.now(), patience);
        self.backlog.announced_laps.count(applied, announced, core.now(), patience);
        let has_backlog = self.replay().is_some() || self.is_loading_in_place() || self.lags(core);
        core.note_backlog(has_backlog);
    }

    /// Logs how far the replay is, if that is due. A replay that waits for a leader isn't logged.
    pub(crate) fn report_replay(&mut self, outbox: &mut Outbox) {
        if self.backlog.report_at <= outbox.now()
            && self.backlog.own_laps.lap.is_some()
            && let Some(ReplayProgress { applied, entries }) = self.replay()
        {
            self.backlog.report_at = outbox.now() + REPORT_INTERVAL;
            outbox.notice(Notice::Replaying { applied, entries });
        }
    }

    /// Logs that the replay has ended: its entries are applied, replaced, or covered by a received snapshot.
    fn report_end_of_replay(&mut self, outbox: &mut Outbox) {
        let is_replaying = self.replay().is_some();
        if self.backlog.was_replaying && !is_replaying {
            let last = self.applying.last_at_start();
            let entries = entries_to_replay(self.backlog.replay_after, last);
            outbox.notice(Notice::CaughtUp { entries });
        }
        self.backlog.was_replaying = is_replaying;
    }

    /// The highest index that this node knows to be committed, even if it lacks that entry.
    fn announced_commit(&self, core: &Core) -> Index {
        core.raft().commit().max(self.backlog.announced)
    }

    /// How many committed entries the node hasn't applied, and how much log time has passed since
    /// the last one that it has. No time if that isn't known.
    pub(crate) fn behind(&self, core: &Core) -> (u64, Duration) {
        let commit = self.announced_commit(core);
        let entries = commit.0.saturating_sub(self.state().applied().index.0);
        // This is 0 until the first entry is applied.
        let applied_time = self.state().log_time().0;
        if entries == 0 || applied_time == 0 {
            return (entries, Duration::ZERO);
        }
        (entries, Duration::from_nanos(core.raft().log_time().0.saturating_sub(applied_time)))
    }

    /// Why new clients should use another node for now, if this one is far behind.
    pub(crate) fn lag_reason(&self, core: &Core) -> Option<String> {
        let (entries, time) = self.behind(core);
        let has_state = self.state().log_time().0 > 0;
        let is_far_behind = entries > LAGGING_ENTRIES && (time > LAGGING_TIME || !has_state);
        (is_far_behind || self.lags_behind_leader(core))
            .then(|| format!("the node is {entries} entries behind the leader"))
    }

    pub(crate) fn replay_problem(&self) -> Option<Problem> {
        let text = match self.is_loading_in_place {
            true => "the node loads a snapshot in place of its data".to_owned(),
            false => format!("the node {}", self.replay()?),
        };
        Some(("replaying", text))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_lags_from_a_slow_lap_until_a_fast_one() {
        let patience = Duration::from_millis(100);
        let mut laps = Laps::default();
        for (milliseconds, applied, commit, lags) in [
            (0, 1, 50, false),
            (100, 49, 90, false),
            (101, 49, 90, true),
            (150, 50, 99, true),
            (200, 99, 120, false),
            (900, 120, 120, false),
            (2000, 120, 121, false),
        ] {
            let now = Time::ZERO + Duration::from_millis(milliseconds);
            laps.count(Index(applied), Index(commit), now, patience);
            assert_eq!(laps.lags(now, patience), lags, "after {milliseconds} ms");
        }
    }
}
