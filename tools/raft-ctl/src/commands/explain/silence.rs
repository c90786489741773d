//! Determines when the followers last received a message from the old leader.
//!
//! A follower that gives up on its leader records `leader_silent`, with the length of the silence.
//! The start of that silence is the best estimate of when writes stopped, unless the leader kept a
//! majority of other followers, or the follower itself had been stalled.
//!
//! In a `LeaderChange`, `old` and `new` are the leaderships before and after the change, if any,
//! and `timeline` holds the events of all nodes. Times are Unix times in milliseconds.

use raft_model::events::{LogEvent, RoleChangeReason};

use super::leader_change::LeaderChange;
use super::time_span::TimeSpan;
use super::timeline::TimedEvent;
use crate::commands::events::field;

/// How long a node may take to process a received message, or to notice a timeout.
pub(super) const REACTION_TIME_MILLIS: i64 = 250;

/// A period in which a follower received nothing from the old leader. It ends when the follower
/// gives up on the leader.
#[derive(Clone, Copy, Debug)]
pub(super) struct LeaderSilence {
    pub(super) follower: u16,
    pub(super) span: TimeSpan,
    /// Whether the follower still had a connection to the leader at the end.
    pub(super) is_connected: bool,
    /// `None` if the follower waited for its full election timeout.
    pub(super) exit_evidence: Option<ExitEvidence>,
    /// Whether `span.start` is the time at which the whole cluster, not just this follower, lost
    /// the leader.
    pub(super) starts_at_leader_loss: bool,
}

/// How a follower detected, before its election timeout, that the leader's process had exited.
#[derive(Clone, Copy, Debug)]
pub(super) enum ExitEvidence {
    /// The leader's port has refused a new connection.
    PortClosed,
    /// A new process connected with the leader's id.
    Restarted,
}

impl LeaderChange<'_> {
    /// The final silence of the old leader, as `follower` observed it.
    pub(super) fn silence_seen_by(&self, follower: u16) -> Option<LeaderSilence> {
        let old = self.old?;
        let report = self.events_since_following(follower).iter().rfind(|event| {
            event.is(LogEvent::LeaderSilent)
                && event.term() == old.term
                && event.node_detail(field!(LeaderSilent, leader)) == Some(old.leader)
        })?;
        let span = TimeSpan::ending_at(
            report.at,
            report.millis_detail(field!(LeaderSilent, seconds))?.max(0),
        );
        let is_connected = report.bool_detail(field!(LeaderSilent, connected)).unwrap_or_default();
        let exit_evidence = match report.role_change_reason() {
            Some(RoleChangeReason::LeaderPortClosed) => Some(ExitEvidence::PortClosed),
            Some(RoleChangeReason::LeaderRestarted) => Some(ExitEvidence::Restarted),
            _ => None,
        };
        // If the leader really exited, it doesn't matter how long other nodes kept following it.
        // Nodes of an earlier version do so until their election timeout.
        let has_led_since =
            self.events_while_leading().any(|event| event.at >= span.end + REACTION_TIME_MILLIS);
        let has_leader_exited = exit_evidence.is_some() && !has_led_since;
        let was_lost_for_all = has_leader_exited || !self.leader_kept_majority(follower, span);
        let starts_at_leader_loss = was_lost_for_all && !self.starts_after_stall(follower, span);
        Some(LeaderSilence { follower, span, is_connected, exit_evidence, starts_at_leader_loss })
    }

    /// The silence that shows best when the old leader was lost.
    pub(super) fn most_reliable_silence(&self) -> Option<LeaderSilence> {
        let silences = self.timeline.nodes().filter_map(|node| self.silence_seen_by(node));
        // The best one starts at the time of the loss. Among equals, the new leader's is preferred,
        // and then the first to end. (`false` sorts before `true`.)
        let best = silences.min_by_key(|silence| {
            let is_from_new_leader = self.new.is_some_and(|new| new.leader == silence.follower);
            (!silence.starts_at_leader_loss, !is_from_new_leader, silence.span.end)
        })?;
        if best.starts_at_leader_loss {
            return Some(best);
        }
        // No silence shows when the leader was lost, but it was surely silent just before the last
        // follower gave up. So the span is moved to end there, or at the new leader's election if
        // that came first. It never moves backwards.
        let last_follower_left_at =
            self.timeline.nodes().filter_map(|node| self.stopped_following_at(node)).max();
        let end = last_follower_left_at
            .map_or(best.span.end, |at| at.min(self.ended_at()).max(best.span.end));
        Some(LeaderSilence { span: TimeSpan::ending_at(end, best.span.duration_millis()), ..best })
    }

    /// When a node stopped following the old leader. `None` for that leader itself.
    pub(super) fn stopped_following_at(&self, node: u16) -> Option<i64> {
        if self.old?.leader == node {
            return None;
        }
        let loss = self
            .events_since_following(node)
            .iter()
            .find(|event| event.is(LogEvent::LeaderLost))?;
        Some(loss.at)
    }

    /// Whether the silence starts when a stall of the follower ends. In that case the last messages
    /// that it processed had been queued, and the leader may have been lost at any time during the
    /// stall.
    fn starts_after_stall(&self, follower: u16, silence: TimeSpan) -> bool {
        let events = self.events_since_old_term(follower);
        events.iter().filter_map(TimedEvent::event_loop_stall).any(|stall| {
            let stall_span = stall.span;
            // Event times are rounded, so the silence may seem to start within the stall.
            let earliest =
                stall_span.end - REACTION_TIME_MILLIS.min(stall_span.duration_millis() / 2);
            let latest = stall_span.end + REACTION_TIME_MILLIS;
            (earliest..=latest).contains(&silence.start)
        })
    }

    /// Whether a majority still followed the leader after this follower's silence.
    fn leader_kept_majority(&self, follower: u16, silence: TimeSpan) -> bool {
        // No election timeout is more than twice as long as another. So a node that had lost the
        // leader at the same time would have given up by this deadline.
        let deadline = silence.end + silence.duration_millis() + REACTION_TIME_MILLIS;
        let still_follows = |node: u16| {
            let is_active =
                self.timeline.inactivity_fault(node, TimeSpan::instant(deadline)).is_none();
            is_active && self.stopped_following_at(node).is_some_and(|at| at > deadline)
        };
        let voters = self.timeline.voters_at(silence.end);
        let remaining_followers =
            voters.iter().filter(|node| **node != follower && still_follows(**node));
        // The leader itself completes the majority.
        let needed_followers = (voters.len() / 2).max(1);
        remaining_followers.count() >= needed_followers
    }
}
