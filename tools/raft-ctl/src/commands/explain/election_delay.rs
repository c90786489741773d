//! Explains what delayed the election of a new leader after the old one was lost.
//!
//! A `LeaderChange` goes from the `old` leader to the `new` one, which is `None` if there has been
//! no leader since. It ends with the election. Its `timeline` holds the events of all nodes, and
//! times are in milliseconds.

use raft_model::events::LogEvent;

use super::formatting::{format_millis, format_nodes, to_sentence};
use super::leader_change::LeaderChange;
use super::silence::REACTION_TIME_MILLIS;
use super::time_span::TimeSpan;
use super::timeline::is_majority;

/// Sentences that describe the faults during the leaderless period.
pub(super) struct ElectionObstacles {
    /// Faults of individual voters.
    pub(super) node_faults: Vec<String>,
    /// Faults of the connections between voters.
    pub(super) network_faults: Vec<String>,
}

impl LeaderChange<'_> {
    /// What was wrong from `lost_at`, when the old leader was lost, until a new one was elected.
    /// Returns `None` if there is no delay to explain.
    pub(super) fn find_obstacles(&self, lost_at: i64) -> Option<ElectionObstacles> {
        let old = self.old?;
        let last_event_at = self.timeline.last_event_time().unwrap_or(lost_at);
        let leaderless_span = TimeSpan { start: lost_at, end: self.ended_at().min(last_event_at) };
        if self.new.is_some() && leaderless_span.duration_millis() < REACTION_TIME_MILLIS {
            return None;
        }
        let mut other_voters = self.timeline.voters_at(self.ended_at());
        other_voters.retain(|node| *node != old.leader);

        // A node that is down now appears to have exited at its last event. That event may be its
        // vote for the new leader, in which case the node was no obstacle. So only faults in the
        // first half of the period count.
        let first_half =
            TimeSpan { start: lost_at, end: lost_at + leaderless_span.duration_millis() / 2 };
        let mut node_faults = Vec::new();
        for &node in &other_voters {
            let inactivity = self.timeline.inactivity_fault(node, first_half);
            if let Some(fault) = inactivity.or_else(|| self.timeline.disk_fault(node, first_half)) {
                node_faults.push(format!("Meanwhile {}.", fault.describe(&format!("node {node}"))));
            }
        }
        let mut network_faults = self.timeline.describe_link_failures(
            &other_voters,
            TimeSpan { start: lost_at, end: self.ended_at() },
        );
        if node_faults.is_empty() && network_faults.is_empty() {
            network_faults.extend(self.describe_unanswered_requests(&other_voters));
        }
        Some(ElectionObstacles { node_faults, network_faults })
    }

    /// Returns a sentence if a majority requested votes for a long time without any response, not
    /// even a rejection.
    fn describe_unanswered_requests(&self, other_voters: &[u16]) -> Option<String> {
        let requests =
            other_voters.iter().filter_map(|&node| Some((node, self.first_pre_vote_at(node)?)));
        let (pre_candidates, start_times): (Vec<u16>, Vec<i64>) = requests.unzip();
        // The period in which all pre-candidates were campaigning, from when the last one started.
        let campaign_span =
            TimeSpan { start: start_times.into_iter().max()?, end: self.ended_at() };

        // Ignore the responses just before the end, which elected the new leader.
        let before_election = campaign_span.start..campaign_span.end - REACTION_TIME_MILLIS;
        let got_response = self.timeline.all_events().any(|event| {
            let is_response = event.is(LogEvent::VoteRefused) || event.is(LogEvent::Voted);
            is_response && before_election.contains(&event.at)
        });
        // Estimate the election timeout from how long the old leader had been silent when a peer
        // gave up on it.
        let election_timeout = self.most_reliable_silence()?.span.duration_millis();
        let took_long = campaign_span.duration_millis() > 2 * election_timeout;
        let voter_count = self.timeline.voters_at(campaign_span.end).len();
        if got_response || !took_long || !is_majority(pre_candidates.len(), voter_count) {
            return None;
        }
        let pre_candidates = format_nodes(&pre_candidates);
        Some(to_sentence(&match self.new {
            Some(_) => format!(
                "{pre_candidates} asked for votes for {}, but no event shows that they heard each \
                 other",
                format_millis(campaign_span.duration_millis())
            ),
            None => format!(
                "{pre_candidates} ask for votes, but no event shows that they hear each other: \
                 check the network between them"
            ),
        }))
    }

    /// When a node first requested pre-votes.
    fn first_pre_vote_at(&self, node: u16) -> Option<i64> {
        // While there is no leader, the sentence describes the present, and a node that is down is
        // no longer campaigning.
        if self.new.is_none() && !self.timeline.is_running(node) {
            return None;
        }
        let events = self.events_since_following(node);
        events.iter().find(|event| event.is_role_change_to("pre_candidate")).map(|event| event.at)
    }

    /// For a cluster that still has no leader, describes what must happen before writes succeed
    /// again.
    pub(super) fn describe_recovery_requirement(&self) -> String {
        if let Some(advice) = self.timeline.advice_for_lost_majority() {
            return advice;
        }
        let voters = self.timeline.voters_at(self.ended_at());
        let running_voters = voters.iter().filter(|node| self.timeline.is_running(**node));
        let eligible_voters = running_voters.filter(|node| !self.timeline.has_lost_data(**node));
        if is_majority(eligible_voters.count(), voters.len()) {
            "A majority of the voters is up, but writes fail until it has elected a leader."
                .to_owned()
        } else {
            "Writes fail until a majority of the voters is up.".to_owned()
        }
    }
}
