//! Diagnoses why the leader and its followers lost contact.
//!
//! `diagnosis.rs` uses two entry points, depending on which side noticed the silence:
//!
//! - `diagnose_quorum_loss`: the leader got no responses from a majority, and stepped down.
//! - `diagnose_leader_silence`: a follower received nothing from the leader, and gave up on it.
//!
//! Both first look for a node that was *inactive* during the silence: its process had exited, or
//! its event loop was stalled. Then they look for rejected certificates. The network is blamed
//! last, since no event can prove that it was at fault.

use raft_model::events::LogEvent;
use raft_wire::cause_text::split_node_ids;

use super::cause::{Cause, CauseCode};
use super::condition::{NodeCondition, describe_conditions};
use super::departure::DepartureKind;
use super::formatting::{format_leader, format_nodes, format_time_of_day};
use super::leader_change::{LeaderChange, Leadership};
use super::node_fault::NodeFault;
use super::silence::{LeaderSilence, REACTION_TIME_MILLIS};
use super::time_span::TimeSpan;
use crate::commands::events::field;

/// An old leader that learns of the new leader within this time is considered able to receive, even
/// if the silence was shorter.
const MIN_RECEIVE_WINDOW_MILLIS: i64 = 1000;

/// The details that a leader recorded when it stepped down because no majority responded.
pub(super) struct QuorumLoss {
    /// From the leader's last contact with a majority until it stepped down.
    pub(super) silence: TimeSpan,
    /// The voters that didn't respond.
    silent_nodes: Vec<u16>,
}

/// A `LeaderChange` is the transition from the `old` leader to the `new` one, if any. Its
/// `timeline` holds the events that the nodes have recorded. Nodes are identified by `u16` ids, and
/// times are in milliseconds.
impl LeaderChange<'_> {
    /// `None` unless the old leader has recorded the event `quorum_lost` in its term.
    pub(super) fn quorum_loss(&self, old: &Leadership) -> Option<QuorumLoss> {
        let leader_events = self.events_since_old_term(old.leader);
        let event = leader_events
            .iter()
            .rfind(|event| event.is(LogEvent::QuorumLost) && event.term() == old.term)?;
        let silence =
            TimeSpan::ending_at(event.at, event.millis_detail(field!(QuorumLost, seconds))?.max(0));
        let node_ids = split_node_ids(event.str_detail(field!(QuorumLost, silent)));
        let silent_nodes = node_ids.filter_map(|id| id.parse().ok()).collect();
        Some(QuorumLoss { silence, silent_nodes })
    }

    /// Returns the cause if the leader stepped down because no majority responded. The fault may
    /// lie with the leader, its followers or the network.
    pub(super) fn diagnose_quorum_loss(&self, old: &Leadership) -> Option<Cause> {
        let leader = old.leader;
        let QuorumLoss { silence, silent_nodes } = self.quorum_loss(old)?;
        if let Some(fault) = self.timeline.inactivity_fault(leader, silence) {
            return Some(self.inactive_leader_cause(leader, &fault, silence));
        }

        // The leader was active, so the silent followers are examined.
        let mut conditions = Vec::new();
        let mut unexplained_followers = Vec::new();
        for follower in silent_nodes {
            match self.silent_follower_condition(follower, leader, silence) {
                Some(condition) => conditions.push((follower, condition)),
                None => unexplained_followers.push(follower),
            }
        }
        let Some(&(first_follower, _)) = conditions.first() else {
            return Some(self.cause_between_healthy_nodes(leader, &unexplained_followers, silence));
        };
        let only_certificate_errors =
            conditions.iter().all(|(_, condition)| *condition == NodeCondition::BadCertificate);
        if only_certificate_errors && unexplained_followers.is_empty() {
            return self.certificate_cause(leader, first_follower, silence);
        }
        conditions.extend(
            unexplained_followers.iter().map(|follower| (*follower, NodeCondition::DidNotRespond)),
        );
        let reasons = describe_conditions(conditions);
        let message = format!("{} lost its majority, because {reasons}", format_leader(leader));
        Some(
            Cause::for_node(CauseCode::LostMajority, leader, message)
                .with_writes_stopped_at(silence.start),
        )
    }

    /// The cause of a quorum loss where no event shows a fault at the leader or at the silent
    /// `followers`.
    fn cause_between_healthy_nodes(
        &self,
        leader: u16,
        followers: &[u16],
        silence: TimeSpan,
    ) -> Cause {
        let presumed_leader_dead = |follower: &u16| {
            self.silence_seen_by(*follower)
                .is_some_and(|follower_silence| follower_silence.exit_evidence.is_some())
        };
        if followers.iter().any(presumed_leader_dead) {
            return port_refused_cause(leader, silence);
        }
        self.network_cause(leader, followers, silence)
    }

    /// Why a follower was silent, or `None` if it was alive and no event shows a fault.
    fn silent_follower_condition(
        &self,
        follower: u16,
        leader: u16,
        silence: TimeSpan,
    ) -> Option<NodeCondition> {
        if let Some(condition) = self.wiped_follower_condition(follower, silence) {
            return Some(condition);
        }
        if let Some(fault) = self.timeline.inactivity_fault(follower, silence) {
            return Some(fault.condition());
        }
        if self.timeline.describe_certificate_error(leader, follower, silence).is_some() {
            return Some(NodeCondition::BadCertificate);
        }
        let last_event = self.timeline.node_events(follower).last();
        let has_later_events = last_event.is_some_and(|event| event.at > silence.end);
        let was_alive = has_later_events || self.timeline.is_running(follower);
        if was_alive { None } else { Some(NodeCondition::IsUnreachable) }
    }

    /// Returns the cause if a follower stopped receiving messages from the leader.
    pub(super) fn diagnose_leader_silence(&self, old: &Leadership) -> Option<Cause> {
        let silence = self.most_reliable_silence()?;
        let cause = self.silent_leader_cause(old.leader, &silence);
        if cause.code.is_fallback()
            && silence.is_connected
            && let Some(message) =
                self.timeline.describe_heartbeat_mismatch(silence.follower, old.term)
        {
            // The leader was healthy, so writes went on until the follower gave up on it.
            let cause = Cause::for_node(CauseCode::HeartbeatInterval, old.leader, message);
            return Some(cause.with_writes_stopped_at(silence.span.end));
        }
        let writes_stopped_at = silence.starts_at_leader_loss.then_some(silence.span.start);
        Some(Cause { writes_stopped_at, ..cause })
    }

    /// Tries the causes that an event states, and then infers one from the leader's connections.
    fn silent_leader_cause(&self, leader: u16, silence: &LeaderSilence) -> Cause {
        let span = silence.span;
        if let Some(cause) = self.wiped_leader_cause(leader, span.start) {
            return cause;
        }
        let departure = self.infer_departure(leader, span);
        // Disk faults aren't considered: a leader with a slow or full disk still sends heartbeats.
        if let Some(fault) = self.timeline.inactivity_fault(leader, span) {
            return self.reconcile_fault_and_departure(&fault, leader, departure, silence);
        }
        if let Some(cause) = self.certificate_cause(leader, silence.follower, span) {
            return cause;
        }
        // The leader kept running if it has events both before the silence and well after its start.
        let leader_events = self.timeline.node_events(leader);
        let kept_running = leader_events.first().is_some_and(|first| first.at <= span.start)
            && leader_events.last().is_some_and(|last| last.at > span.end_of_first_third());
        let was_presumed_dead = silence.exit_evidence.is_some();
        if kept_running && was_presumed_dead {
            port_refused_cause(leader, span)
        } else if kept_running {
            self.network_cause(leader, &[silence.follower], span)
        } else if was_presumed_dead {
            departure.with_closed_port().to_cause(leader)
        } else {
            departure.to_cause(leader)
        }
    }

    /// Combines `fault`, from the leader's own events, with `departure`, which its peers observed.
    /// A leader whose events simply stop counts as `Killed`, in which case the peers may have
    /// better evidence.
    fn reconcile_fault_and_departure(
        &self,
        fault: &NodeFault<'_>,
        leader: u16,
        departure: DepartureKind,
        silence: &LeaderSilence,
    ) -> Cause {
        match (fault, departure) {
            // The leader notified its peers that it was exiting, but didn't persist its last
            // events.
            (NodeFault::Killed { .. }, DepartureKind::Stopped | DepartureKind::Failed) => {
                departure.to_cause(leader)
            }
            // Only the closed port suggests that the leader exited, and the port may be another
            // host's.
            (NodeFault::Killed { restarted_at: None }, DepartureKind::Vanished) => {
                departure.to_cause(leader)
            }
            // The kernel would have closed the connections of a process that was simply killed.
            (NodeFault::Killed { restarted_at }, DepartureKind::Silent) if silence.is_connected => {
                let Some(restarted_at) = restarted_at else { return departure.to_cause(leader) };
                let message = format!(
                    "{} fell silent, and was restarted at {}: its host had crashed, or its \
                     process hung and was killed",
                    format_leader(leader),
                    format_time_of_day(*restarted_at)
                );
                Cause::for_node(CauseCode::Killed, leader, message)
            }
            _ => self.inactive_leader_cause(leader, fault, silence.span),
        }
    }

    /// The cause for a leader with this fault. If a majority stalled at the same time, the cause
    /// lists all stalled nodes.
    fn inactive_leader_cause(&self, leader: u16, fault: &NodeFault<'_>, period: TimeSpan) -> Cause {
        let cause = fault.to_leader_cause(leader, period.start);
        if !fault.is_stall() {
            return cause;
        }
        let stalled_nodes: Vec<u16> =
            self.timeline.nodes().filter(|node| self.timeline.was_stalled(*node, period)).collect();
        let Some(majority) = self.timeline.describe_majority(&stalled_nodes) else { return cause };
        let message = format!("{majority} stalled at once; {}", cause.message);
        Cause { node: None, message, ..cause }
    }

    /// Returns the cause if a certificate error disconnected the leader and `follower`.
    pub(super) fn certificate_cause(
        &self,
        leader: u16,
        follower: u16,
        period: TimeSpan,
    ) -> Option<Cause> {
        let certificate_error =
            self.timeline.describe_certificate_error(leader, follower, period)?;
        let message = format!(
            "{} lost its connections because of a certificate; {certificate_error}",
            format_leader(leader)
        );
        Some(
            Cause::for_node(CauseCode::Certificate, leader, message)
                .with_writes_stopped_at(period.start),
        )
    }

    /// The fallback if no event shows a fault at the leader. `followers` are the nodes that lost
    /// contact with it, in either direction. The network is blamed only if all nodes involved were
    /// provably active.
    fn network_cause(&self, leader: u16, followers: &[u16], silence: TimeSpan) -> Cause {
        // An active leader notices and records the lack of responses before it is replaced.
        let window = silence.end_of_first_third()..=self.ended_at() + REACTION_TIME_MILLIS;
        let leader_was_active =
            self.timeline.node_events(leader).iter().any(|event| window.contains(&event.at));
        let followers_were_active = followers.iter().all(|&node| {
            let first_event = self.timeline.node_events(node).first();
            let events_cover_silence = first_event.is_some_and(|first| first.at <= silence.start);
            events_cover_silence && self.timeline.inactivity_fault(node, silence).is_none()
        });

        let leader_name = format_leader(leader);
        let followers = format_nodes(followers);
        if !leader_was_active || !followers_were_active {
            let message =
                format!("{leader_name} lost contact with {followers}; the events don't show why");
            return Cause::for_node(CauseCode::Unknown, leader, message)
                .with_writes_stopped_at(silence.start);
        }
        let message = if self.is_one_way_partition(leader, silence) {
            format!(
                "the network lost what {leader_name} sent to {followers}; the other direction \
                 worked"
            )
        } else {
            format!(
                "the network between {leader_name} and {followers} seems to have lost or delayed \
                 messages: no event shows that any of them stalled"
            )
        };
        Cause::for_node(CauseCode::Network, leader, message).with_writes_stopped_at(silence.start)
    }

    /// Detects a one-way partition: the old leader soon learned of the new leader, while the new
    /// leader received nothing from the old one.
    fn is_one_way_partition(&self, old_leader: u16, silence: TimeSpan) -> bool {
        let Some(new) = self.new.filter(|new| new.leader != old_leader) else { return false };
        let events_in_new_term =
            |node| self.timeline.node_events(node).iter().filter(|event| event.term() == new.term);
        let receive_deadline =
            new.elected_at + silence.duration_millis().max(MIN_RECEIVE_WINDOW_MILLIS);
        let new_reached_old = events_in_new_term(old_leader)
            .any(|event| event.is(LogEvent::Leader) && event.at <= receive_deadline);
        let old_never_reached_new = events_in_new_term(new.leader)
            .filter(|event| event.is(LogEvent::PeerSilent) && event.has_peer(old_leader))
            .filter_map(|event| event.reported_span(field!(PeerSilent, seconds)))
            // A silence that begins well after the election has another cause.
            .any(|peer_silence| peer_silence.start <= new.elected_at + REACTION_TIME_MILLIS);
        new_reached_old && old_never_reached_new
    }
}

/// The cause if the followers presumed the leader dead, although it recorded later events.
fn port_refused_cause(leader: u16, silence: TimeSpan) -> Cause {
    let message = format!(
        "{} kept running, but its port refused connections, as when a firewall rejects them, a \
         proxy has exited, or another host has the same IP address",
        format_leader(leader)
    );
    Cause::for_node(CauseCode::Network, leader, message).with_writes_stopped_at(silence.start)
}
