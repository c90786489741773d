//! Finds out why a leader was lost. It tries the possible causes from the most certain to the least.

use super::cause::{Cause, CauseCode};
use super::change::{LeaderChange, Leadership};
use super::condition::{Condition, describe_all};
use super::departure::Departure;
use super::descriptors;
use super::span::Span;
use super::timeline::TimedEvent;
use super::trouble::Trouble;
use super::words::the_leader;

/// How long a shutdown may take, from the transfer of leadership to the end of the connections.
pub(super) const SHUTDOWN_MILLIS: i64 = 5000;

impl<'a> LeaderChange<'a> {
    /// Why the old leader was lost. Each attempt returns `None` if the events don't show its cause.
    pub(super) fn cause(&self) -> Cause {
        let Some(old) = self.old else {
            return Cause::of_cluster(CauseCode::Formed, "the cluster was formed".to_owned());
        };
        self.most_nodes_ended(&old)
            .or_else(|| self.leader_transferred(&old))
            .or_else(|| self.leader_stepped_down(&old))
            .or_else(|| self.leader_lost_quorum(&old))
            .or_else(|| self.leader_fell_silent(&old))
            .or_else(|| self.leader_ended_unnoticed(&old))
            .unwrap_or_else(|| self.cause_by_connections(&old))
    }

    /// A majority of the nodes, with the leader among them, has ended: a restart, or a power failure.
    fn most_nodes_ended(&self, old: &Leadership) -> Option<Cause> {
        let last_led_at = self.last_led_at()?;
        let ended: Vec<u16> =
            self.timeline.nodes().filter(|node| self.has_ended(*node, old, last_led_at)).collect();
        if !ended.contains(&old.leader) {
            return None;
        }
        let majority = self.timeline.name_majority(&ended)?;

        let endings: Vec<_> = ended.iter().map(|node| (*node, self.how_it_ended(*node))).collect();
        let leader_ending = self.how_it_ended(old.leader);
        let are_alike = endings.iter().all(|(_, ending)| *ending == leader_ending);
        let mut message = match leader_ending {
            _ if !are_alike => describe_all(endings),
            Condition::ShutDown => format!("{majority} were told to stop"),
            Condition::Killed => {
                format!("{majority} ended without shutting down, as when the power fails")
            }
            other => format!("{majority} {}", other.phrase()),
        };
        if self.new.is_some() {
            message += ", and were started again";
        }
        // One error is quoted, if possible the leader's.
        let first_error = || ended.iter().find_map(|node| self.fatal_error(*node));
        if let Some(error) = self.fatal_error(old.leader).or_else(first_error) {
            let reason = descriptors::corrected(error.text("reason"));
            message += &format!("; node {} said: {reason}", error.author());
        }

        // If the leader was the last to end, writes had stopped when it lost its quorum.
        let leader_ended_at = self.stop_event(old.leader).map(|event| event.at);
        let quorum_lost_at = self.quorum_loss(old).map(|loss| loss.silence.from);
        let writes_stopped_at = leader_ended_at.into_iter().chain(quorum_lost_at).min();
        let code = if self.new.is_some() { CauseCode::Restart } else { CauseCode::Down };
        Some(Cause { code, node: None, message, writes_stopped_at })
    }

    /// Whether the node's process ended between the old leader's last event and the new leader.
    fn has_ended(&self, node: u16, old: &Leadership, last_led_at: i64) -> bool {
        let window = last_led_at..=self.end();
        let events = self.timeline.events_of(node).iter();
        // A start doesn't count if the node has followed the old leader again after it.
        let last_sign = events
            .filter(|event| window.contains(&event.at))
            .rfind(|event| event.is("node_started") || event.names_leader_of(old.term));
        let was_started_again = last_sign.is_some_and(|event| event.is("node_started"));
        let is_still_down = self.new.is_none() && self.timeline.is_down(node);
        was_started_again || is_still_down
    }

    /// The first event with which a node announced its end. It may lie in an earlier term, if the node
    /// was still down at the old leader's last event.
    fn stop_event(&self, node: u16) -> Option<&'a TimedEvent<'a>> {
        let old = self.old?;
        let last_led_at = self.last_led_at()?;
        let events = self.events_until_new_leader(node);
        let search_from = events.iter().rposition(|event| {
            let starts_before_loss = event.is("node_started") && event.at < last_led_at;
            starts_before_loss || event.names_leader_of(old.term)
        });
        let since_then = &events[search_from.unwrap_or(0)..];
        since_then.iter().find(|event| event.is("stopping") || event.is("stopped"))
    }

    /// The node's `stop_event`, if that has an exit code other than 0.
    fn fatal_error(&self, node: u16) -> Option<&'a TimedEvent<'a>> {
        self.stop_event(node).filter(|event| event.number("code").is_some_and(|code| code != 0))
    }

    fn how_it_ended(&self, node: u16) -> Condition {
        if self.fatal_error(node).is_some() {
            Condition::Failed
        } else if self.stop_event(node).is_some() {
            Condition::ShutDown
        } else {
            Condition::Killed
        }
    }

    /// The leader's own events show that it ended or stood still, but no follower has missed it: it had
    /// none, or all of them had failed.
    fn leader_ended_unnoticed(&self, old: &Leadership) -> Option<Cause> {
        let last_led_at = self.last_led_at()?;
        let trouble =
            self.timeline.inactivity(old.leader, Span { from: last_led_at, to: self.end() })?;
        let writes_stopped_at = match trouble {
            Trouble::Stopped { at, .. } | Trouble::Failed { at, .. } => Some(at),
            _ => None,
        };
        Some(Cause { writes_stopped_at, ..trouble.cause_at_leader(old.leader, last_led_at) })
    }

    /// The last resort: only the connections to the leader may show what happened to it.
    fn cause_by_connections(&self, old: &Leadership) -> Cause {
        let leader = old.leader;
        let unknown = || {
            let message = format!("{} was lost; no event says why", the_leader(leader));
            Cause::of_node(CauseCode::Unknown, leader, message)
        };
        let losses = self.timeline.nodes().filter_map(|node| {
            let events = self.events_since_following(node);
            events.iter().find(|event| event.is("leader_lost"))
        });
        let Some(last_loss) = losses.max_by_key(|loss| loss.at) else { return unknown() };
        // A leader that has recorded something since then hasn't ended.
        let last_own_event = self.timeline.events_of(leader).last();
        if last_own_event.is_some_and(|event| event.at >= last_loss.at) {
            return unknown();
        }
        // The connections may have ended some time before the last node noticed the loss.
        let before_loss =
            Span { from: last_loss.at.saturating_sub(SHUTDOWN_MILLIS), to: last_loss.at };
        if let Some(cause) = self.certificate_cause(leader, last_loss.author(), before_loss) {
            // The start of that span is arbitrary, so it doesn't show when writes stopped.
            return Cause { writes_stopped_at: None, ..cause };
        }
        match self.departure(leader, before_loss) {
            Departure::Silent => unknown(),
            departure => departure.cause(leader),
        }
    }
}
