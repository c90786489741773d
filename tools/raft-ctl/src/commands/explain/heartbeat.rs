//! Leaders whose heartbeats come later than other nodes wait for them. Each host has its own raft.ini, and
//! no node knows the settings of another one.

use super::timeline::{Moment, Timeline};
use super::words::{lasted, sentence};

/// The code of this cause.
pub(super) const RARE_HEARTBEATS: &str = "heartbeat_interval";

impl Timeline<'_> {
    /// Says so if a follower that has missed the leader of this term can't have heard it in time.
    pub(super) fn rare_heartbeats(&self, follower: u16, term: u64) -> Option<String> {
        let mut record = self.record(follower).iter();
        let silent = record.rfind(|moment| moment.is("leader_silent") && moment.term() == term)?;
        let leader = silent.node("leader")?;
        let mut record = self.record(leader).iter();
        let ready = record.rfind(|moment| moment.is("leader_ready") && moment.term() == term)?;
        // Earlier versions record neither.
        let interval = ready.millis("heartbeat_seconds")?;
        let timeout = silent.millis("election_timeout_seconds")?;
        (interval >= timeout).then(|| {
            format!(
                "node {leader}, the leader, has a HeartbeatInterval of {}, but node {follower} has an \
                 ElectionTimeout of only {}: give all nodes the same values in raft.ini",
                lasted(interval),
                lasted(timeout)
            )
        })
    }

    /// A sentence for each node that misses the present leader for that reason, but hasn't won an election.
    pub(super) fn heartbeat_warnings(&self) -> Vec<String> {
        let term = self.all().map(Moment::term).max().unwrap_or_default();
        let mismatches = self.nodes().filter_map(|node| self.rare_heartbeats(node, term));
        mismatches.map(|mismatch| sentence(&mismatch)).collect()
    }
}
