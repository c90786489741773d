//! Reconstructs the leader of each term, and the changes from one leader to the next, from the
//! nodes' events. Times are Unix times in milliseconds.

use std::collections::BTreeMap;

use raft_model::events::{LogEvent, RoleChangeReason};

use super::time_span::ONGOING;
use super::timeline::{TimedEvent, Timeline};
use crate::commands::events::field;

/// A term that had a leader.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Leadership {
    pub(super) term: u64,
    pub(super) leader: u16,
    /// When the leader was elected. If its events are missing, this is the earliest time at which
    /// it is known to have been the leader.
    pub(super) elected_at: i64,
    /// When the leader had committed its first entry, and could serve writes.
    pub(super) ready_at: Option<i64>,
}

/// The transition from one leader to the next. Sibling modules add further methods.
#[derive(Clone, Copy, Debug)]
pub(super) struct LeaderChange<'a> {
    pub(super) timeline: &'a Timeline<'a>,
    /// `None` for the first leader of the cluster.
    pub(super) old: Option<Leadership>,
    /// `None` if there has been no leader since.
    pub(super) new: Option<Leadership>,
}

/// When and why a node campaigned.
#[derive(Clone, Copy, Debug)]
pub(super) struct Candidacy {
    pub(super) node: u16,
    /// When the node became a candidate, or a pre-candidate if it got no further.
    pub(super) at: i64,
    reason: Option<RoleChangeReason>,
}

impl Candidacy {
    /// Whether the campaign was triggered by a leadership transfer.
    pub(super) fn is_by_transfer(&self) -> bool {
        self.reason == Some(RoleChangeReason::TimeoutNow)
    }
}

/// All leaderships that the events show, ordered by term.
pub(super) fn find_leaderships(timeline: &Timeline<'_>) -> Vec<Leadership> {
    let mut by_term: BTreeMap<u64, Leadership> = BTreeMap::new();
    for inferred in timeline.all_events().filter_map(infer_leadership) {
        let merged = by_term.entry(inferred.term).or_insert(inferred);
        merged.elected_at = merged.elected_at.min(inferred.elected_at);
    }
    // A leader's own events override what was inferred from other nodes.
    for event in timeline.all_events().filter(|event| event.role() == "leader") {
        let Some(leadership) = by_term.get_mut(&event.term()) else { continue };
        if event.is(LogEvent::Role) {
            leadership.leader = event.node_id();
            leadership.elected_at = event.at;
        } else if event.is(LogEvent::LeaderReady) {
            leadership.ready_at = Some(event.at);
        }
    }
    by_term.into_values().collect()
}

/// What a single event proves about the leader of its term.
fn infer_leadership(event: &TimedEvent<'_>) -> Option<Leadership> {
    if event.term() == 0 {
        return None;
    }
    let (leader, led_at) = match event.kind() {
        Some(LogEvent::Leader) => (event.node_detail(field!(Leader, leader))?, event.at),
        Some(LogEvent::LeaderSilent) => {
            let last_contact_at =
                event.at - event.millis_detail(field!(LeaderSilent, seconds)).unwrap_or_default();
            (event.node_detail(field!(LeaderSilent, leader))?, last_contact_at)
        }
        _ if event.role() == "leader" => (event.node_id(), event.at),
        _ => return None,
    };
    Some(Leadership { term: event.term(), leader, elected_at: led_at, ready_at: None })
}

/// All leader changes, oldest first.
pub(super) fn find_leader_changes<'a>(timeline: &'a Timeline<'a>) -> Vec<LeaderChange<'a>> {
    let mut changes = Vec::new();
    let mut latest = None;
    for leadership in find_leaderships(timeline) {
        changes.push(LeaderChange { timeline, old: latest, new: Some(leadership) });
        latest = Some(leadership);
    }
    if latest.is_some_and(|latest| is_leader_lost(timeline, &latest)) {
        changes.push(LeaderChange { timeline, old: latest, new: None });
    }
    // Unless the events reach back to the bootstrap, they don't show how the first leader was
    // elected.
    let has_bootstrap = timeline.all_events().any(|event| event.is(LogEvent::Founding));
    if !changes.is_empty() && !has_bootstrap {
        changes.remove(0);
    }
    changes
}

/// Whether the latest leader has been lost, as far as the nodes know.
fn is_leader_lost(timeline: &Timeline<'_>, latest: &Leadership) -> bool {
    let leader_events = timeline.node_events(latest.leader);
    // With only a follower's directory and no node to query, nothing shows whether the leader is
    // running.
    let has_evidence = !leader_events.is_empty()
        || !timeline.missing_events().is_empty()
        || timeline.nodes().any(|node| timeline.is_running(node));
    let is_gone = has_stepped_down(leader_events)
        || has_restarted(leader_events)
        || !timeline.is_running(latest.leader);
    let is_still_followed = timeline
        .nodes()
        .filter(|node| *node != latest.leader && timeline.is_running(*node))
        .any(|node| follows_leader_since_term(timeline.node_events(node), latest.term));
    has_evidence && is_gone && !is_still_followed
}

/// Whether a node has changed its role, or has stopped, since its last event as the leader.
fn has_stepped_down(events: &[TimedEvent<'_>]) -> bool {
    let Some(last_as_leader) = events.iter().rposition(|event| event.role() == "leader") else {
        return false;
    };
    events[last_as_leader..].iter().any(|event| {
        let takes_other_role = event.is(LogEvent::Role) && event.role() != "leader";
        takes_other_role || event.is(LogEvent::Stopped)
    })
}

/// Whether a node hasn't been the leader since its last start. A wiped node has no earlier events.
fn has_restarted(events: &[TimedEvent<'_>]) -> bool {
    let last_relevant =
        events.iter().rfind(|event| event.is(LogEvent::NodeStarted) || event.role() == "leader");
    last_relevant.is_some_and(|event| event.is(LogEvent::NodeStarted))
}

/// Whether a node's latest events show that it follows the leader of `term` or of a later term.
fn follows_leader_since_term(events: &[TimedEvent<'_>], term: u64) -> bool {
    let last_relevant = events.iter().rfind(|event| {
        matches!(event.kind(), Some(LogEvent::Leader | LogEvent::LeaderLost | LogEvent::Stopped))
    });
    last_relevant.is_some_and(|event| event.is(LogEvent::Leader) && event.term() >= term)
}

impl<'a> LeaderChange<'a> {
    /// When the new leader was elected; [`ONGOING`] if there is none.
    pub(super) fn ended_at(&self) -> i64 {
        self.new.map_or(ONGOING, |new| new.elected_at)
    }

    /// Whether `old.term < term <= new.term`. An absent leader imposes no bound.
    pub(super) fn covers_term(&self, term: u64) -> bool {
        self.old.is_none_or(|old| term > old.term) && self.new.is_none_or(|new| term <= new.term)
    }

    /// Whether this node has won this term, and so is the new leader.
    pub(super) fn is_winner(&self, node: u16, term: u64) -> bool {
        self.new.is_some_and(|new| new.leader == node && new.term == term)
    }

    /// The events of a node until it learned of the new leader.
    pub(super) fn events_until_new_leader(&self, node: u16) -> &'a [TimedEvent<'a>] {
        let events = self.timeline.node_events(node);
        let last_index = self.new.and_then(|new| {
            events
                .iter()
                .position(|event| event.reports_leader_in_term(new.term) || event.term() > new.term)
        });
        last_index.map_or(events, |last_index| &events[..=last_index])
    }

    /// Like `events_until_new_leader`, but without the events before the old leader's term.
    pub(super) fn events_since_old_term(&self, node: u16) -> &'a [TimedEvent<'a>] {
        let events = self.events_until_new_leader(node);
        let first_index =
            self.old.and_then(|old| events.iter().position(|event| event.term() >= old.term));
        &events[first_index.unwrap_or(0)..]
    }

    /// Like `events_since_old_term`, but only the events after the node last started following the
    /// old leader. Earlier events may report faults from which the cluster had recovered.
    pub(super) fn events_since_following(&self, node: u16) -> &'a [TimedEvent<'a>] {
        let events = self.events_since_old_term(node);
        let last_follow_index = self.old.and_then(|old| {
            events.iter().rposition(|event| event.reports_leader_in_term(old.term))
        });
        &events[last_follow_index.map_or(0, |index| index + 1)..]
    }

    /// The events that the old leader recorded as the leader of its term.
    pub(super) fn events_while_leading(&self) -> impl Iterator<Item = &TimedEvent<'_>> {
        self.old.into_iter().flat_map(|old| {
            let leader_events = self.timeline.node_events(old.leader).iter();
            leader_events.filter(move |event| event.role() == "leader" && event.term() == old.term)
        })
    }

    /// The time of the old leader's last event as the leader.
    pub(super) fn last_led_at(&self) -> Option<i64> {
        self.events_while_leading().last().map(|event| event.at)
    }

    /// The candidacy of the new leader. Without a new leader, the first candidacy of any node.
    pub(super) fn candidacy(&self) -> Option<Candidacy> {
        match self.new {
            Some(new) => self.node_candidacy(new.leader),
            None => {
                let candidacies =
                    self.timeline.nodes().filter_map(|node| self.node_candidacy(node));
                candidacies.min_by_key(|candidacy| candidacy.at)
            }
        }
    }

    fn node_candidacy(&self, node: u16) -> Option<Candidacy> {
        let events = self.events_since_following(node);
        let role_changes: Vec<&TimedEvent<'a>> =
            events.iter().filter(|event| event.is(LogEvent::Role)).collect();
        let index = match self.new {
            Some(new) => role_changes
                .iter()
                .rposition(|event| event.role() == "candidate" && event.term() == new.term)?,
            None => role_changes.iter().position(|event| match event.role() {
                // A pre-candidate requests pre-votes for the next term, without entering it.
                "pre_candidate" => self.covers_term(event.term() + 1),
                "candidate" => self.covers_term(event.term()),
                _ => false,
            })?,
        };
        let campaign_event = role_changes[index];
        let mut reason = campaign_event.role_change_reason();
        // After a pre-vote, the underlying reason is the one recorded for the pre-vote.
        if reason == Some(RoleChangeReason::WonPreVote)
            && let Some(previous) = role_changes[..index].last()
            && previous.role() == "pre_candidate"
        {
            reason = previous.role_change_reason();
        }
        Some(Candidacy { node, at: campaign_event.at, reason })
    }
}
