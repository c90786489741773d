//! Reconstructs how the nodes voted during a leader change, from the *timeline* of their recorded
//! events. Times are in milliseconds.

use raft_model::events::{LogEvent, VoteRejectionReason};
use serde::Serialize;

use super::clock_skew::MAX_VOTE_DELAY_MILLIS;
use super::formatting::{format_nodes, to_sentence};
use super::leader_change::LeaderChange;
use super::silence::REACTION_TIME_MILLIS;
use super::timeline::TimedEvent;
use crate::commands::events::field;

/// A node's response to a vote request.
#[derive(Clone, PartialEq, Eq, Serialize, Debug)]
pub(super) struct Vote {
    node: u16,
    candidate: u16,
    granted: bool,
    /// Why the node rejected the request.
    reason: Option<String>,
}

impl LeaderChange<'_> {
    /// The votes for the new leader, and the notable rejections since the old leader was lost,
    /// without duplicates.
    pub(super) fn collect_votes(&self, lost_at: i64) -> Vec<Vote> {
        let mut votes = Vec::new();
        for event in self.timeline.all_events() {
            let node = event.node_id();
            let Some(candidate) = event.node_detail(field!(Voted | VoteRefused, candidate)) else {
                continue;
            };
            let vote = if self.is_vote_for_winner(event, candidate) {
                Vote { node, candidate, granted: true, reason: None }
            } else if self.is_notable_rejection(event, lost_at) {
                let reason = Some(event.str_detail(field!(VoteRefused, reason)).to_owned());
                Vote { node, candidate, granted: false, reason }
            } else {
                continue;
            };
            if !votes.contains(&vote) {
                votes.push(vote);
            }
        }
        votes
    }

    fn is_vote_for_winner(&self, event: &TimedEvent<'_>, candidate: u16) -> bool {
        // A node that was paused may vote long after the election.
        let is_in_time = event.at <= self.ended_at() + MAX_VOTE_DELAY_MILLIS;
        event.is(LogEvent::Voted) && self.is_winner(candidate, event.term()) && is_in_time
    }

    fn is_notable_rejection(&self, event: &TimedEvent<'_>, lost_at: i64) -> bool {
        event.is(LogEvent::VoteRefused)
            && event.at >= lost_at
            && event
                .u64_detail(field!(VoteRefused, asked_term))
                .is_some_and(|term| self.covers_term(term))
            && !self.is_timing_race(event)
    }

    /// Whether a rejection is only due to timing, and reveals nothing about either node.
    fn is_timing_race(&self, rejection: &TimedEvent<'_>) -> bool {
        match VoteRejectionReason::parse(rejection.str_detail(field!(VoteRefused, reason))) {
            // Both nodes became candidates at the same time.
            Some(VoteRejectionReason::StaleTerm | VoteRejectionReason::Outranked) => true,
            // The candidate gave up on the leader just before the rejecting node did.
            Some(VoteRejectionReason::ActiveLeader) => {
                let race_window = rejection.at..rejection.at + REACTION_TIME_MILLIS;
                self.stopped_following_at(rejection.node_id())
                    .is_some_and(|at| race_window.contains(&at))
            }
            _ => false,
        }
    }

    /// One sentence for all supporters of the new leader, and one for each rejection.
    pub(super) fn describe_votes(&self, votes: &[Vote]) -> Vec<String> {
        let mut sentences = Vec::new();
        let supporters: Vec<u16> =
            votes.iter().filter(|vote| vote.granted).map(|vote| vote.node).collect();
        if let Some(new_leadership) = self.new
            && !supporters.is_empty()
        {
            let supporters = format_nodes(&supporters);
            sentences.push(to_sentence(&format!(
                "{supporters} voted for node {}",
                new_leadership.leader
            )));
        }
        for Vote { node, candidate, reason, .. } in votes.iter().filter(|vote| !vote.granted) {
            let reason = reason.as_deref().unwrap_or_default();
            // A vote for another node needs no sentence, since the first sentence already lists the
            // votes.
            if VoteRejectionReason::parse(reason) != Some(VoteRejectionReason::VotedForOther) {
                sentences.push(format!(
                    "Node {node} rejected the vote request of node {candidate}: {reason}."
                ));
            }
        }
        sentences
    }
}
