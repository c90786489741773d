//! Diagnoses why a leader was lost, by trying the possible causes from most to least certain.
//!
//! `old` and `new` are the leaderships before and after the change (see `leader_change.rs`). Times
//! are Unix times in milliseconds.

use raft_model::events::LogEvent;

use super::cause::{Cause, CauseCode};
use super::condition::{NodeCondition, describe_conditions};
use super::departure::DepartureKind;
use super::fd_limit;
use super::formatting::format_leader;
use super::leader_change::{LeaderChange, Leadership};
use super::node_fault::NodeFault;
use super::time_span::TimeSpan;
use super::timeline::{TimedEvent, unix_millis};
use crate::commands::events::field;

/// How long a shutdown may take, from the leadership transfer until the connections are closed.
pub(super) const MAX_SHUTDOWN_MILLIS: i64 = 5000;

impl<'a> LeaderChange<'a> {
    /// Why the old leader was lost. Each attempt returns `None` if the events don't show its cause.
    pub(super) fn diagnose(&self) -> Cause {
        let Some(old) = self.old else {
            return Cause::for_cluster(CauseCode::Formed, "the cluster was formed".to_owned());
        };
        self.diagnose_majority_exit(&old)
            .or_else(|| self.diagnose_transfer(&old))
            .or_else(|| self.diagnose_step_down(&old))
            .or_else(|| self.diagnose_quorum_loss(&old))
            .or_else(|| self.diagnose_leader_silence(&old))
            .or_else(|| self.diagnose_unnoticed_failure(&old))
            .unwrap_or_else(|| self.diagnose_from_connections(&old))
    }

    /// Returns the cause if a majority that includes the leader exited, as in a cluster restart or
    /// a power loss.
    fn diagnose_majority_exit(&self, old: &Leadership) -> Option<Cause> {
        let last_led_at = self.last_led_at()?;
        let exited_nodes: Vec<u16> =
            self.timeline.nodes().filter(|node| self.has_exited(*node, old, last_led_at)).collect();
        if !exited_nodes.contains(&old.leader) {
            return None;
        }
        let majority_text = self.timeline.describe_majority(&exited_nodes)?;

        let exit_conditions: Vec<_> =
            exited_nodes.iter().map(|node| (*node, self.exit_condition(*node))).collect();
        let leader_condition = self.exit_condition(old.leader);
        let all_exited_alike =
            exit_conditions.iter().all(|(_, condition)| *condition == leader_condition);
        let mut message = match leader_condition {
            _ if !all_exited_alike => describe_conditions(exit_conditions),
            NodeCondition::ShutDown => format!("{majority_text} were told to stop"),
            NodeCondition::Killed => {
                format!("{majority_text} exited without shutting down, as when the power fails")
            }
            other => format!("{majority_text} {}", other.phrase()),
        };
        if self.new.is_some() {
            message += ", and were restarted";
        }
        // One error is quoted, if possible the leader's.
        let first_error = || exited_nodes.iter().find_map(|node| self.fatal_error(*node));
        if let Some(error) = self.fatal_error(old.leader).or_else(first_error) {
            let reason = fd_limit::rewrite_advice(error.str_detail(field!(Stopped, reason)));
            message += &format!("; node {} said: {reason}", error.node_id());
        }

        // If the leader was the last to exit, writes had already stopped when it lost its quorum.
        let leader_exited_at = self.stop_event(old.leader).map(|event| event.at);
        let quorum_lost_at = self.quorum_loss(old).map(|loss| loss.silence.start);
        let writes_stopped_at = leader_exited_at.into_iter().chain(quorum_lost_at).min();
        let writes_stopped_at = writes_stopped_at.or_else(|| self.seen_exit_at(old));
        let code = if self.new.is_some() { CauseCode::Restart } else { CauseCode::Down };
        Some(Cause { code, node: None, message, writes_stopped_at })
    }

    /// When polls saw the old leader exit, within the bounds that the events give.
    fn seen_exit_at(&self, old: &Leadership) -> Option<i64> {
        let seen_at =
            unix_millis(self.timeline.sighting(old.term).filter(|it| it.has_exited)?.seen_at);
        Some(seen_at.max(self.last_led_at()?).min(self.ended_at()))
    }

    /// Whether the node's process exited between the old leader's last event and the new leader's
    /// election.
    fn has_exited(&self, node: u16, old: &Leadership, last_led_at: i64) -> bool {
        let window = last_led_at..=self.ended_at();
        let events = self.timeline.node_events(node).iter();
        // A start doesn't count if the node has followed the old leader again after it.
        let last_relevant = events.filter(|event| window.contains(&event.at)).rfind(|event| {
            event.is(LogEvent::NodeStarted) || event.reports_leader_in_term(old.term)
        });
        let was_restarted = last_relevant.is_some_and(|event| event.is(LogEvent::NodeStarted));
        let is_still_down = self.new.is_none() && self.timeline.is_down(node);
        was_restarted || is_still_down
    }

    /// The first event in which a node announced its exit. It may be from an earlier term, if the
    /// node was still down at the old leader's last event.
    fn stop_event(&self, node: u16) -> Option<&'a TimedEvent<'a>> {
        let old = self.old?;
        let last_led_at = self.last_led_at()?;
        let events = self.events_until_new_leader(node);
        let search_from = events.iter().rposition(|event| {
            let starts_before_loss = event.is(LogEvent::NodeStarted) && event.at < last_led_at;
            starts_before_loss || event.reports_leader_in_term(old.term)
        });
        let later_events = &events[search_from.unwrap_or(0)..];
        later_events
            .iter()
            .find(|event| event.is(LogEvent::Stopping) || event.is(LogEvent::Stopped))
    }

    /// The node's `stop_event`, if it has a non-zero exit code.
    fn fatal_error(&self, node: u16) -> Option<&'a TimedEvent<'a>> {
        self.stop_event(node)
            .filter(|event| event.u64_detail(field!(Stopped, code)).is_some_and(|code| code != 0))
    }

    fn exit_condition(&self, node: u16) -> NodeCondition {
        if self.fatal_error(node).is_some() {
            NodeCondition::Failed
        } else if self.stop_event(node).is_some() {
            NodeCondition::ShutDown
        } else {
            NodeCondition::Killed
        }
    }

    /// Returns the cause if the leader's own events show that it exited or stalled, but no follower
    /// noticed, because there were no followers or all had failed.
    fn diagnose_unnoticed_failure(&self, old: &Leadership) -> Option<Cause> {
        let last_led_at = self.last_led_at()?;
        let fault = self
            .timeline
            .inactivity_fault(old.leader, TimeSpan { start: last_led_at, end: self.ended_at() })?;
        let writes_stopped_at = match fault {
            NodeFault::Stopped { at, .. } | NodeFault::Failed { at, .. } => Some(at),
            NodeFault::Killed { .. } => self.seen_exit_at(old),
            _ => None,
        };
        Some(Cause { writes_stopped_at, ..fault.to_leader_cause(old.leader, last_led_at) })
    }

    /// The last resort: infers the cause from how the connections to the leader ended.
    fn diagnose_from_connections(&self, old: &Leadership) -> Cause {
        let leader = old.leader;
        let unknown_cause = || {
            let message = format!("{} was lost; no event says why", format_leader(leader));
            Cause::for_node(CauseCode::Unknown, leader, message)
        };
        let losses = self.timeline.nodes().filter_map(|node| {
            let events = self.events_since_following(node);
            events.iter().find(|event| event.is(LogEvent::LeaderLost))
        });
        let Some(last_loss) = losses.max_by_key(|loss| loss.at) else { return unknown_cause() };
        // A leader that has recorded an event since then hasn't exited.
        let last_leader_event = self.timeline.node_events(leader).last();
        if last_leader_event.is_some_and(|event| event.at >= last_loss.at) {
            return unknown_cause();
        }
        // The connections may have ended some time before the last node noticed the loss.
        let before_loss =
            TimeSpan { start: last_loss.at.saturating_sub(MAX_SHUTDOWN_MILLIS), end: last_loss.at };
        if let Some(cause) = self.certificate_cause(leader, last_loss.node_id(), before_loss) {
            // The start of that span is arbitrary, so it doesn't show when writes stopped.
            return Cause { writes_stopped_at: None, ..cause };
        }
        match self.infer_departure(leader, before_loss) {
            DepartureKind::Silent => unknown_cause(),
            departure => departure.to_cause(leader),
        }
    }
}
