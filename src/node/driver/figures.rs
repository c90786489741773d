//! What monitoring shows besides the status: how long things took, and how often some went wrong.
//!
//! All times are those of the turns, so recording them reads no clock.

use std::collections::BTreeMap;
use std::time::Duration;

use super::audit::RefusalCounts;
use super::{Driver, Notice};
use crate::metrics::Histogram;
use crate::model::{Append, Body, Index, Member, Message, NodeId, Span, Term};

/// The health problems with which a node should get no new clients.
const UNREADY: &[&str] = &[
    "votes_missing",
    "no_leader",
    "disk_full",
    "disk_still",
    "commit_stalled",
    "writes_blocked",
    "clients_full",
    "replaying",
];

/// A node that is behind the leader by more than both of these should get no new clients: reads at
/// this node would wait for long.
const LAGGING_ENTRIES: u64 = 1000;
const LAGGING_TIME: Duration = Duration::from_secs(5);

/// A write that isn't committed sooner is reported.
const SLOW_COMMIT: Duration = Duration::from_millis(250);

/// Counters and histograms since the node was started.
#[derive(Debug, Default)]
pub struct Figures {
    /// How long the writes of the log took, with their sync.
    pub syncs: Histogram,
    /// How long it took from a client's write until its entry was committed.
    pub commits: Histogram,
    /// How long clients waited for the answers to reads.
    pub reads: Histogram,
    /// How long clients waited for the answers to writes.
    pub writes: Histogram,
    /// Writes whose clients were told that the outcome is unknown, or that another leader has
    /// replaced them.
    pub failed_writes: u64,
    /// How often the node has found another leader, or the same in another term.
    pub leader_changes: u64,
    /// What the node has refused.
    pub own_refusals: RefusalCounts,
    /// What gates have reported to it as refused.
    pub reported_refusals: RefusalCounts,
    /// The changes that it has written for clients, of users and roles.
    pub permission_changes: u64,
    /// The same of members.
    pub member_changes: u64,
    /// What was sent to each other member.
    pub peers: BTreeMap<NodeId, PeerFigures>,
    last_leader: Option<(Term, Member)>,
    /// The highest index that a leader has announced as committed.
    announced: Index,
}

/// What was sent to one other member.
#[derive(Debug, Default)]
pub struct PeerFigures {
    /// The round trips of heartbeats.
    pub round_trips: Histogram,
    /// Messages that weren't sent, because there was no connection.
    pub unsent: u64,
}

impl Driver {
    /// Counters and histograms since the node was started.
    #[must_use]
    pub const fn figures(&self) -> &Figures {
        &self.figures
    }

    /// The highest index that this node knows to be committed, even if it lacks that entry.
    pub(super) fn announced_commit(&self) -> Index {
        self.raft.commit().max(self.figures.announced)
    }

    /// How many committed entries the node hasn't applied, and how much log time has passed since
    /// the last one that it has. No time if that isn't known.
    #[must_use]
    pub fn behind(&self) -> (u64, Duration) {
        let commit = self.announced_commit();
        let entries = commit.0.saturating_sub(self.state().applied().index.0);
        // This is 0 until the first entry is applied.
        let applied_time = self.state().log_time().0;
        if entries == 0 || applied_time == 0 {
            return (entries, Duration::ZERO);
        }
        (entries, Duration::from_nanos(self.raft.log_time().0.saturating_sub(applied_time)))
    }

    /// Why new clients should use another node for now, if there is a reason.
    #[must_use]
    pub fn unready(&self) -> Option<String> {
        if self.stopping.is_stopping() {
            return Some("the node is shutting down".to_owned());
        }
        let mut reasons = self.reasons();
        if let Some(at) = reasons.iter().position(|one| UNREADY.contains(&one.code.as_str())) {
            return Some(reasons.swap_remove(at).message);
        }
        if self.is_still_joining() {
            return Some("the node is still joining the cluster".to_owned());
        }
        let (entries, time) = self.behind();
        let has_state = self.state().log_time().0 > 0;
        let is_far_behind = entries > LAGGING_ENTRIES && (time > LAGGING_TIME || !has_state);
        (is_far_behind || self.lags_behind_leader())
            .then(|| format!("the node is {entries} entries behind the leader"))
    }

    /// Notes what a message from another member says about the network and the leader.
    pub(super) fn note_message(&mut self, message: &Message) {
        match &message.body {
            Body::Heartbeat { commit, .. } | Body::Append(Append { commit, .. }) => {
                self.figures.announced = self.figures.announced.max(*commit);
            }
            Body::HeartbeatReply { round, .. } if self.raft.leads() == Some(message.term) => {
                if let Some(begun) = self.raft.round_began(*round) {
                    let peer = self.figures.peers.entry(message.from.id).or_default();
                    peer.round_trips.record(self.now.since(begun));
                }
            }
            _ => {}
        }
    }

    /// Notes that entries are committed, some of which may be clients' writes.
    pub(super) fn note_commit(&mut self, span: Span) {
        self.facts.uncommitted_since = (self.raft.durable() > span.last).then_some(self.now);
        let mut longest = Duration::ZERO;
        for since in self.requests.proposals.waiting_in(span) {
            let waited = self.now.since(since);
            self.figures.commits.record(waited);
            longest = longest.max(waited);
        }
        if longest >= SLOW_COMMIT {
            self.notice(Notice::SlowCommit(longest));
        }
    }

    pub(super) fn note_leader(&mut self) {
        let (term, leader) = self.raft.term_and_leader();
        let found = leader.map(|leader| (term, leader));
        if found.is_some() && found != self.figures.last_leader {
            self.figures.last_leader = found;
            self.figures.leader_changes += 1;
        }
    }
}
