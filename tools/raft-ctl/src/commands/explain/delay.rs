//! What kept the other nodes from electing a leader, once the old one was lost.

use super::change::LeaderChange;
use super::silence::REACTION_MILLIS;
use super::span::Span;
use super::timeline::is_majority;
use super::words::{duration, node_list, sentence};

/// Sentences about what was wrong while there was no leader.
pub(super) struct Obstacles {
    /// About single voters.
    pub(super) at_nodes: Vec<String>,
    /// About the connections between them.
    pub(super) in_network: Vec<String>,
}

impl LeaderChange<'_> {
    /// What was wrong from `lost_at`, when the old leader was lost, until a new one was elected.
    /// Returns `None` if there is no delay to explain.
    pub(super) fn obstacles(&self, lost_at: i64) -> Option<Obstacles> {
        let old = self.old?;
        let last_time = self.timeline.last_time().unwrap_or(lost_at);
        let leaderless = Span { from: lost_at, to: self.end().min(last_time) };
        if self.new.is_some() && leaderless.length() < REACTION_MILLIS {
            return None;
        }
        let mut other_voters = self.timeline.voters_at(self.end());
        other_voters.retain(|node| *node != old.leader);

        // A node that is down now seems to have ended at its last event. That may be its vote for
        // the new leader, and then it was no obstacle. So only trouble in the first half of the
        // time counts.
        let first_half = Span { from: lost_at, to: lost_at + leaderless.length() / 2 };
        let mut at_nodes = Vec::new();
        for &node in &other_voters {
            let inactivity = self.timeline.inactivity(node, first_half);
            if let Some(trouble) =
                inactivity.or_else(|| self.timeline.disk_trouble(node, first_half))
            {
                at_nodes.push(format!("Meanwhile {}.", trouble.describe(&format!("node {node}"))));
            }
        }
        let mut in_network =
            self.timeline.describe_cuts(&other_voters, Span { from: lost_at, to: self.end() });
        if at_nodes.is_empty() && in_network.is_empty() {
            in_network.extend(self.describe_unanswered_requests(&other_voters));
        }
        Some(Obstacles { at_nodes, in_network })
    }

    /// A sentence if a majority asked for votes for a long time, and got no answer: not even a refusal.
    fn describe_unanswered_requests(&self, other_voters: &[u16]) -> Option<String> {
        let requests =
            other_voters.iter().filter_map(|&node| Some((node, self.first_asked_at(node)?)));
        let (pre_candidates, asked_times): (Vec<u16>, Vec<i64>) = requests.unzip();
        // The time in which all of them were asking: it begins when the last one has begun.
        let all_asking = Span { from: asked_times.into_iter().max()?, to: self.end() };

        // The answers just before the end are those that elected the new leader.
        let before_election = all_asking.from..all_asking.to - REACTION_MILLIS;
        let was_answered = self.timeline.all_events().any(|event| {
            let is_answer = event.is("vote_refused") || event.is("voted");
            is_answer && before_election.contains(&event.at)
        });
        // The silence before the loss is about one election timeout.
        let election_timeout = self.silence()?.span.length();
        let took_long = all_asking.length() > 2 * election_timeout;
        let voter_count = self.timeline.voters_at(all_asking.to).len();
        if was_answered || !took_long || !is_majority(pre_candidates.len(), voter_count) {
            return None;
        }
        let pre_candidates = node_list(&pre_candidates);
        Some(sentence(&match self.new {
            Some(_) => format!(
                "{pre_candidates} asked for votes for {}, but no event shows that they heard each \
                 other",
                duration(all_asking.length())
            ),
            None => format!(
                "{pre_candidates} ask for votes, but no event shows that they hear each other: \
                 check the network between them"
            ),
        }))
    }

    /// When a node began to ask for pre-votes.
    fn first_asked_at(&self, node: u16) -> Option<i64> {
        // While there is no leader, the sentence is about the present. A node that is down no longer asks.
        if self.new.is_none() && !self.timeline.is_running(node) {
            return None;
        }
        let events = self.events_since_following(node);
        events.iter().find(|event| event.takes_role("pre_candidate")).map(|event| event.at)
    }

    /// A sentence that says until when writes will fail. It is for a cluster that still has no
    /// leader.
    pub(super) fn outlook(&self) -> String {
        if let Some(advice) = self.timeline.advice_for_lost_majority() {
            return advice;
        }
        let voters = self.timeline.voters_at(self.end());
        let running = voters.iter().filter(|node| self.timeline.is_running(**node));
        let able_to_vote = running.filter(|node| !self.timeline.lacks_its_data(**node));
        if is_majority(able_to_vote.count(), voters.len()) {
            "A majority of the voters is up, but writes fail until it has elected a leader."
                .to_owned()
        } else {
            "Writes fail until a majority of the voters is up.".to_owned()
        }
    }
}
