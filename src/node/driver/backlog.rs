//! Decides whether this node has a *backlog*: so much to apply that it couldn't serve clients as a leader.
//!
//! Entries differ too much in their cost to be counted for that. So a node has a backlog
//!
//! - during its *replay*: until it has applied the log that it found at its start,
//! - while it loads a snapshot [in place](super::snapshot_install) of its data, and
//! - while it *lags*: committed entries wait for longer than an election timeout to be applied.

use std::fmt;
use std::time::Duration;

use super::{Driver, Notice};
use crate::model::{Index, Time};

/// A replay that lasts longer is logged at this interval.
const REPORT_INTERVAL: Duration = Duration::from_secs(2);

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

impl Driver {
    /// How far the replay is, while it lasts.
    pub(crate) fn replay(&self) -> Option<ReplayProgress> {
        let applying = &self.replica.applying;
        let entries = entries_to_replay(self.backlog.replay_after, applying.last_at_start());
        let applied = applying.applied().0 - self.backlog.replay_after.0;
        (applied < entries).then_some(ReplayProgress { applied, entries })
    }

    /// Whether committed entries wait for longer than an election timeout to be applied.
    pub(super) fn lags(&self) -> bool {
        self.backlog.own_laps.lags(self.now, self.about.election_timeout)
    }

    /// Whether this node lags behind another one that leads, also with entries that it hasn't received yet.
    pub(super) fn lags_behind_leader(&self) -> bool {
        self.raft.leads().is_none()
            && self.backlog.announced_laps.lags(self.now, self.about.election_timeout)
    }

    /// Whether a linearizable read would wait long for this node to catch up with a leader that it knows.
    pub(super) fn is_far_from_leader(&self) -> bool {
        let (_, leader) = self.raft.term_and_leader();
        let follows = leader.is_some_and(|leader| leader != self.about.me);
        // A follower that is merely slow goes on answering: its client may reach no other node.
        let replays_long = self.lags_behind_leader() && self.replay().is_some();
        follows && (self.raft.is_receiving_snapshot() || replays_long)
    }

    /// Tells the core whether there is a backlog, after a turn has applied what it could.
    pub(super) fn check_backlog(&mut self) {
        self.replica.applying.log_ends_at(self.raft.last().index);
        self.report_end_of_replay();
        let applied = self.replica.applying.applied();
        let announced = self.announced_commit();
        let patience = self.about.election_timeout;
        self.backlog.own_laps.count(applied, self.raft.commit(), self.now, patience);
        self.backlog.announced_laps.count(applied, announced, self.now, patience);
        let has_backlog = self.replay().is_some() || self.is_loading_in_place() || self.lags();
        self.raft.note_backlog(has_backlog);
    }

    /// Sends the waiting reads to the leader once this node is far from it.
    pub(super) fn refer_waiting_reads(&mut self) {
        if self.is_far_from_leader() {
            for read in self.requests.reads.take_waiting() {
                self.refer_to_leader(&read);
            }
        }
    }

    /// Logs how far the replay is, if that is due. A replay that waits for a leader isn't logged.
    pub(super) fn report_replay(&mut self) {
        if self.backlog.report_at <= self.now
            && self.backlog.own_laps.lap.is_some()
            && let Some(ReplayProgress { applied, entries }) = self.replay()
        {
            self.backlog.report_at = self.now + REPORT_INTERVAL;
            self.notice(Notice::Replaying { applied, entries });
        }
    }

    /// Logs that the replay has ended: its entries are applied, replaced, or covered by a received snapshot.
    fn report_end_of_replay(&mut self) {
        let is_replaying = self.replay().is_some();
        if self.backlog.was_replaying && !is_replaying {
            let last = self.replica.applying.last_at_start();
            let entries = entries_to_replay(self.backlog.replay_after, last);
            self.notice(Notice::CaughtUp { entries });
        }
        self.backlog.was_replaying = is_replaying;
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
