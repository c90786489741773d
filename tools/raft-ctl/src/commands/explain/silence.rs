//! When the followers last heard the old leader.
//!
//! A follower that gives up on its leader records `leader_silent`, with the length of the silence.
//! The start of that silence is the best estimate of when writes stopped, with two exceptions: the
//! leader went on with a majority of other followers, or the follower itself had been paused.

use super::change::LeaderChange;
use super::span::Span;
use super::timeline::TimedEvent;

/// How long a node may take to read what has arrived, or to notice a timeout.
pub(super) const REACTION_MILLIS: i64 = 250;

/// A time in which a follower heard nothing from the old leader, until it gave up on it.
#[derive(Clone, Copy, Debug)]
pub(super) struct Silence {
    pub(super) follower: u16,
    pub(super) span: Span,
    /// Whether the follower still had a connection to the leader at the end.
    pub(super) is_connected: bool,
    /// `None` if the follower has waited for its election timeout.
    pub(super) sign_of_end: Option<SignOfEnd>,
    /// Whether `span.from` is the time at which the whole cluster lost the leader, not only this
    /// follower.
    pub(super) start_is_time_of_loss: bool,
}

/// What showed a follower before its timeout that the leader's process had ended.
#[derive(Clone, Copy, Debug)]
pub(super) enum SignOfEnd {
    /// The leader's port has refused a new connection.
    PortClosed,
    /// A new process of the leader has connected.
    Restarted,
}

impl LeaderChange<'_> {
    /// The silence after which this follower didn't hear the old leader again.
    pub(super) fn silence_at(&self, follower: u16) -> Option<Silence> {
        let old = self.old?;
        let report = self.events_since_following(follower).iter().rfind(|event| {
            event.is("leader_silent")
                && event.term() == old.term
                && event.node("leader") == Some(old.leader)
        })?;
        let span = Span::ending_at(report.at, report.millis("seconds")?.max(0));
        let is_connected = report.flag("connected").unwrap_or_default();
        let sign_of_end = match report.text("reason") {
            "the leader's port is closed" => Some(SignOfEnd::PortClosed),
            "the leader was restarted" => Some(SignOfEnd::Restarted),
            _ => None,
        };
        // If the leader has really ended, it doesn't matter how long others went on following it. Nodes of
        // an earlier version do that until their timeout.
        let has_led_since =
            self.events_while_leading().any(|event| event.at >= span.to + REACTION_MILLIS);
        let has_leader_ended = sign_of_end.is_some() && !has_led_since;
        let was_lost_for_all = has_leader_ended || !self.leader_kept_majority(follower, span);
        let start_is_time_of_loss = was_lost_for_all && !self.begins_after_pause(follower, span);
        Some(Silence { follower, span, is_connected, sign_of_end, start_is_time_of_loss })
    }

    /// The silence that shows best when the old leader was lost.
    pub(super) fn silence(&self) -> Option<Silence> {
        let silences = self.timeline.nodes().filter_map(|node| self.silence_at(node));
        // The best one starts at the time of the loss. Among equals, the new leader's is preferred,
        // and then the first to end. (`false` sorts before `true`.)
        let best = silences.min_by_key(|silence| {
            let is_of_new_leader = self.new.is_some_and(|new| new.leader == silence.follower);
            (!silence.start_is_time_of_loss, !is_of_new_leader, silence.span.to)
        })?;
        if best.start_is_time_of_loss {
            return Some(best);
        }
        // No silence shows when the leader was lost, but it was surely silent just before the last
        // follower gave up. So the span is moved to end there, or at the new leader's election if
        // that came first. It never moves backwards.
        let last_gave_up_at = self.timeline.nodes().filter_map(|node| self.gave_up_at(node)).max();
        let end = last_gave_up_at.map_or(best.span.to, |at| at.min(self.end()).max(best.span.to));
        Some(Silence { span: Span::ending_at(end, best.span.length()), ..best })
    }

    /// When a node stopped following the old leader. `None` for that leader itself.
    pub(super) fn gave_up_at(&self, node: u16) -> Option<i64> {
        if self.old?.leader == node {
            return None;
        }
        let loss =
            self.events_since_following(node).iter().find(|event| event.is("leader_lost"))?;
        Some(loss.at)
    }

    /// Whether the silence begins when a pause of the follower ends. Then the last messages that it heard
    /// had waited for it, and the leader may have been lost at any time during the pause.
    fn begins_after_pause(&self, follower: u16, silence: Span) -> bool {
        let events = self.events_since_old_term(follower);
        events.iter().filter_map(TimedEvent::standstill).any(|standstill| {
            let pause = standstill.span;
            // The times of events are rounded, so the silence may seem to begin within the pause.
            let earliest = pause.to - REACTION_MILLIS.min(pause.length() / 2);
            let latest = pause.to + REACTION_MILLIS;
            (earliest..=latest).contains(&silence.from)
        })
    }

    /// Whether enough other voters for a majority still followed the leader after this follower's silence.
    fn leader_kept_majority(&self, follower: u16, silence: Span) -> bool {
        // No election timeout is more than twice as long as another. So a node that had lost the leader at
        // the same time would have given up by now.
        let deadline = silence.to + silence.length() + REACTION_MILLIS;
        let still_follows = |node: u16| {
            let is_active = self.timeline.inactivity(node, Span::instant(deadline)).is_none();
            is_active && self.gave_up_at(node).is_some_and(|at| at > deadline)
        };
        let voters = self.timeline.voters_at(silence.to);
        let remaining_followers =
            voters.iter().filter(|node| **node != follower && still_follows(**node));
        // The leader itself completes the majority.
        let needed_followers = (voters.len() / 2).max(1);
        remaining_followers.count() >= needed_followers
    }
}
