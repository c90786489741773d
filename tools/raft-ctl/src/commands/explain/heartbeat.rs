//! Detects a leader whose heartbeat interval is at least as long as a follower's election timeout.
//! That can happen because each host has its own raft.ini, and nodes don't know each other's
//! settings.

use raft_model::events::LogEvent;

use super::formatting::{format_leader, format_millis, to_sentence};
use super::timeline::{TimedEvent, Timeline};
use crate::commands::events::field;

impl Timeline<'_> {
    /// Returns a description if `follower` timed out on the leader of `term`, and their settings
    /// made that inevitable.
    pub(super) fn describe_heartbeat_mismatch(&self, follower: u16, term: u64) -> Option<String> {
        let last_in_term = |node: u16, kind| {
            self.node_events(node).iter().rfind(|event| event.is(kind) && event.term() == term)
        };
        let silence = last_in_term(follower, LogEvent::LeaderSilent)?;
        let leader = silence.node_detail(field!(LeaderSilent, leader))?;
        let leader_ready = last_in_term(leader, LogEvent::LeaderReady)?;
        // Nodes of earlier versions record neither of these details.
        let heartbeat_interval =
            leader_ready.millis_detail(field!(LeaderReady, heartbeat_seconds))?;
        let election_timeout =
            silence.millis_detail(field!(LeaderSilent, election_timeout_seconds))?;
        if heartbeat_interval < election_timeout {
            return None;
        }
        Some(format!(
            "{} has a HeartbeatInterval of {}, but node {follower} has an ElectionTimeout of only \
             {}: give all nodes the same values in raft.ini",
            format_leader(leader),
            format_millis(heartbeat_interval),
            format_millis(election_timeout)
        ))
    }

    /// A sentence for each node that has such a mismatch with the current leader, but hasn't
    /// replaced it.
    pub(super) fn heartbeat_warnings(&self) -> Vec<String> {
        let current_term = self.all_events().map(TimedEvent::term).max().unwrap_or_default();
        let mismatches =
            self.nodes().filter_map(|node| self.describe_heartbeat_mismatch(node, current_term));
        mismatches.map(|mismatch| to_sentence(&mismatch)).collect()
    }
}
