//! Describes a leader change, both as structured data and as sentences. In a `LeaderChange`,
//! `timeline` holds the events of all nodes. `old` is `None` for the cluster's first leader, and
//! `new` is `None` if there has been no leader since.
//!
//! An [`Election`] has four timestamps, all Unix times in milliseconds:
//!
//! ```text
//! --- worked_until ------- lost_at ----------- at ------------- ready_at --->
//!     the old leader's     the old leader      the new term     writes succeed
//!     last known work      is lost             begins           again
//! ```
//!
//! Several of them may be equal, as when the events show only one.

use raft_ctl_core::output::{Seconds, pluralize};
use raft_model::events::LogEvent;
use serde::Serialize;

use super::cause::{Cause, CauseCode};
use super::formatting::{format_millis, format_time_of_day, format_timestamp};
use super::leader_change::LeaderChange;
use super::silence::ExitEvidence;
use super::timeline::unix_millis;
use super::votes::Vote;
use crate::commands::events::field;

/// How many lost elections get a sentence each. Further ones are counted.
const MAX_LISTED_LOSERS: usize = 3;

/// A clock step is mentioned if it happened at most this long before the election.
const CLOCK_STEP_WINDOW_MILLIS: i64 = 600_000;

/// A leader change, or the loss of a leader that has no successor yet.
#[derive(Serialize, Debug)]
pub(super) struct Election {
    /// `at` as a timestamp.
    time: String,
    /// The new leader's term.
    pub(super) term: Option<u64>,
    pub(super) leader: Option<u16>,
    pub(super) previous_term: Option<u64>,
    previous_leader: Option<u16>,
    pub(super) cause: Cause,
    votes: Vec<Vote>,
    /// How long clients' writes failed or waited. `None` if that is unknown, or ongoing.
    pub(super) writes_stopped_seconds: Option<Seconds>,
    /// The human-readable description. The first sentence states the cause.
    pub(super) sentences: Vec<String>,
    /// When the new leader's term began. If there is none, when the old leader was lost.
    #[serde(skip)]
    pub(super) at: i64,
    /// The last time at which the old leader is known to have worked.
    #[serde(skip)]
    pub(super) worked_until: i64,
    /// If nothing shows when writes stopped: the last time at which they are known to have worked.
    #[serde(skip)]
    pub(super) unknown_since: Option<i64>,
    /// When the old leader was lost.
    #[serde(skip)]
    pub(super) lost_at: i64,
    /// When the new leader could serve writes. `None` if there is none.
    #[serde(skip)]
    pub(super) ready_at: Option<i64>,
}

impl LeaderChange<'_> {
    pub(super) fn to_election(self) -> Election {
        let cause = self.diagnose();
        let candidacy_at = self.candidacy().map(|candidacy| candidacy.at);
        // The values of `lost_at` and `at`, as far as the events show them.
        let known_lost_at = cause.writes_stopped_at.or(candidacy_at);
        let known_time = match self.new {
            Some(new) => Some(candidacy_at.unwrap_or(new.elected_at)),
            None => known_lost_at,
        };
        // If no event shows when the leader was lost, the loss came after the last recorded event.
        let at = known_time.or_else(|| self.timeline.last_event_time()).unwrap_or_default();
        let lost_at = known_lost_at.unwrap_or(at);
        let votes = self.collect_votes(lost_at);
        let downtime_millis = self.downtime_millis(&cause);

        let mut sentences = vec![self.headline(&cause, known_time)];
        sentences.extend(self.describe_candidacy());
        sentences.extend(self.describe_lost_elections());
        sentences.extend(self.describe_votes(&votes));
        sentences.extend(self.describe_obstacles(&cause, lost_at));
        for node in self.timeline.nodes() {
            sentences.extend(self.describe_clock_step(node, lost_at));
        }
        sentences.extend(self.describe_downtime(downtime_millis));

        let last_led_at = self.events_while_leading().map(|event| event.at).max();
        let worked_until = cause.writes_stopped_at.or(last_led_at).unwrap_or(i64::MIN);
        let unknown_since = self.old.filter(|_| cause.writes_stopped_at.is_none()).map(|old| {
            let seen_at = self.timeline.sighting(old.term).map(|it| unix_millis(it.seen_at));
            seen_at.unwrap_or(i64::MIN).max(worked_until).max(old.elected_at).min(lost_at)
        });
        Election {
            unknown_since,
            time: format_timestamp(at),
            term: self.new.map(|new| new.term),
            leader: self.new.map(|new| new.leader),
            previous_term: self.old.map(|old| old.term),
            previous_leader: self.old.map(|old| old.leader),
            cause,
            votes,
            writes_stopped_seconds: downtime_millis.map(Seconds::from_millis),
            sentences,
            at,
            worked_until: worked_until.min(lost_at),
            lost_at,
            ready_at: self.new.map(|new| new.ready_at.unwrap_or(new.elected_at)),
        }
    }

    /// How long writes were unavailable, if the events show both the start and the end.
    fn downtime_millis(&self, cause: &Cause) -> Option<i64> {
        let stopped_at = cause.writes_stopped_at?;
        let resumed_at = self.new?.ready_at?;
        if self.old_leader_never_served() {
            // Writes had already stopped before that leader was elected, and not at `stopped_at`.
            return None;
        }
        Some((resumed_at - stopped_at).max(0))
    }

    /// Whether the old leader was replaced before it had committed anything.
    fn old_leader_never_served(&self) -> bool {
        let Some(old) = self.old else { return false };
        // `ready_at` comes from the `leader_ready` event. Its absence is proof only if the leader's
        // events are complete from its election to its replacement. A killed leader may not have
        // persisted its last events.
        let has_recorded_election =
            self.events_while_leading().any(|event| event.is(LogEvent::Role));
        let has_recorded_replacement = self
            .events_since_following(old.leader)
            .iter()
            .any(|event| event.is(LogEvent::LeaderLost));
        old.ready_at.is_none() && has_recorded_election && has_recorded_replacement
    }

    fn headline(&self, cause: &Cause, at: Option<i64>) -> String {
        let reason = &cause.message;
        match (self.new, at.map(format_timestamp)) {
            (Some(new), Some(time)) => format!("term {} began at {time}: {reason}.", new.term),
            (None, Some(time)) => format!("There has been no leader since {time}: {reason}."),
            (_, None) => format!("There is no leader: {reason}."),
        }
    }

    /// Describes why the new leader campaigned.
    fn describe_candidacy(&self) -> Option<String> {
        let winner = self.new?.leader;
        let old_leader = self.old?.leader;
        let Some(candidacy) = self.candidacy() else {
            return Some(format!("Node {winner} took over; its events are missing."));
        };
        if candidacy.is_by_transfer() {
            return Some(format!("Node {winner} took over from node {old_leader}."));
        }
        let Some(silence) = self.silence_seen_by(winner) else {
            if winner == old_leader {
                return Some(format!("Node {winner} was elected again."));
            }
            return Some(format!("Node {winner} campaigned because it knew no leader."));
        };
        let connection = format!("its connection to node {old_leader}");
        let reason = match silence.exit_evidence {
            Some(ExitEvidence::PortClosed) => {
                format!("{connection} had ended, and the port refused a new one")
            }
            Some(ExitEvidence::Restarted) => {
                format!("{connection} had been replaced by one from a new process")
            }
            None => {
                let silence_duration = format_millis(silence.span.duration_millis());
                format!("it had heard nothing from node {old_leader} for {silence_duration}")
            }
        };
        Some(format!("Node {winner} campaigned because {reason}."))
    }

    /// The candidates that weren't elected.
    fn describe_lost_elections(&self) -> Vec<String> {
        let candidacies =
            self.timeline.all_events().filter(|event| event.is_role_change_to("candidate"));
        let mut losers: Vec<(u64, u16)> = candidacies
            .map(|event| (event.term(), event.node_id()))
            .filter(|&(term, node)| self.covers_term(term) && !self.is_winner(node, term))
            .collect();
        losers.sort_unstable();

        let mut sentences = Vec::new();
        for (term, node) in losers.iter().take(MAX_LISTED_LOSERS) {
            sentences.push(format!("Node {node} campaigned in term {term}, but wasn't elected."));
        }
        if losers.len() > MAX_LISTED_LOSERS {
            let unlisted_count = (losers.len() - MAX_LISTED_LOSERS) as u64;
            let elections = pluralize(unlisted_count, "more election", "more elections");
            sentences.push(format!("{elections} had no winner."));
        }
        sentences
    }

    /// What delayed the election.
    fn describe_obstacles(&self, cause: &Cause, lost_at: i64) -> Vec<String> {
        let Some(obstacles) = self.find_obstacles(lost_at) else { return Vec::new() };
        // For these causes, the headline already describes the followers' faults.
        let cause_names_followers = cause.node.is_none() || cause.code == CauseCode::LostMajority;
        let mut sentences = if cause_names_followers { Vec::new() } else { obstacles.node_faults };
        sentences.extend(obstacles.network_faults);
        sentences
    }

    /// A clock step causes no election, but is mentioned because it makes the logs confusing.
    fn describe_clock_step(&self, node: u16, lost_at: i64) -> Option<String> {
        let step_event =
            self.events_since_old_term(node).iter().rfind(|event| event.is(LogEvent::ClockSet))?;
        if step_event.at < lost_at - CLOCK_STEP_WINDOW_MILLIS {
            return None;
        }
        let step_millis = step_event.millis_detail(field!(ClockSet, by_seconds))?;
        let direction = if step_millis < 0 { "back" } else { "forward" };
        let step = format_millis(step_millis.saturating_abs());
        Some(format!(
            "The clock of node {node} was set {direction} by {step}. Elections don't depend on it."
        ))
    }

    /// Describes the impact on client writes.
    fn describe_downtime(&self, downtime_millis: Option<i64>) -> Option<String> {
        let Some(new) = self.new else { return Some(self.describe_recovery_requirement()) };
        match downtime_millis {
            Some(0) => None,
            Some(millis) => Some(format!("Writes stopped for {}.", format_millis(millis))),
            // There were no writes before the first leader.
            None if self.old.is_none() => None,
            None => {
                let resumed_at = format_time_of_day(new.ready_at?);
                Some(format!(
                    "Writes were possible again at {resumed_at}; the start of the outage is \
                     unknown."
                ))
            }
        }
    }
}
